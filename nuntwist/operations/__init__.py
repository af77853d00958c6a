"""What each command does: one method a command, one class a subject.

The method of a command, its *handler*, has the word of the command as its name: ``set_safe`` for
``set-safe``. Words, arguments and required rights are in the command table
(:mod:`nuntwist.dialects.classic.commands`), which is checked before the handler is called.

A handler takes the session and the parsed arguments. It returns a Reply or a Listing, or, if the
table says that the command ``waits``, a Deferred that fires with a Reply. It raises CommandError to
refuse the command; it must not have changed anything then.

Every change of a key goes through ``Pipeline.change``, and every change of a database through
``StateMachine.decide``. Both apply it at once and add it to the batch of the turn, so several
changes of one command are in the log together. A command that has to hash a token decides after
that (``common.with_hash``).

To add a command, such as ``getset KEY VALUE``:

1. Add its row to the table: ``_row("getset KEY [VALUE...]", "database w writes", "…", answer=…)``.
2. Write ``getset(self, client, key, value)`` in the class of its subject, here ``writing.Writing``.
   The table checks one right, so this handler checks ``client.may(b"r", key)`` itself. It reads
   through ``common.depends_on``, and refuses ``$$`` keys: their values may be secret, and a write
   of one may wait for a hash.
3. Test it in ``tests/unit/operations/test_commands.py``.

Then ``make docs`` writes it into the reference. CHANGELOG.md gets a line.
"""

from __future__ import annotations

from nuntwist.dialects.classic.commands import TABLE
from nuntwist.engine.dispatch import Handler


def handlers(*subjects: object) -> dict[str, Handler]:
    """The handler of each command, by its word.

    :param subjects: one object of each class in this package.
    """
    names = {command.word: command.word.replace("-", "_") for command in TABLE}
    return {
        word: next(getattr(one, name) for one in subjects if hasattr(one, name))
        for word, name in names.items()
    }
