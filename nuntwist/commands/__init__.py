"""What each command does: one method a command, one class a subject.

The method of a command, its *handler*, has the word of the command as its name: ``set_safe`` for
``set-safe``. Words, arguments and required rights are in the command table
(:mod:`nuntwist.language.commands`), which is checked before the handler is called.

A handler takes the session and the parsed arguments. It returns a Reply or a Listing, or, if the
table says that the command ``waits``, a Deferred that fires with a Reply. It raises CommandError to
refuse the command; it must not have changed anything then.

Every change of a key goes through ``Pipeline.change``, and every change of a database through
``StateMachine.decide``. Both apply it at once and add it to the batch of the turn, so several
changes of one command are in the log together. A command that has to hash a token decides after
that (``common.with_hash``).

To add a command: add its row to the table and to the reference, and write its handler. The table
checks one right: a command that writes and reads checks ``client.may(b"r", key)`` itself. Test it
in ``tests/unit/test_commands.py``. Add its answer to docs/guide/clients.md, an example of it to
``tests/unit/test_docs.py``, and a line to CHANGELOG.md.
"""

from __future__ import annotations

from collections.abc import Sequence

from nuntwist.engine.dispatch import Handler
from nuntwist.language.commands import TABLE


def handlers(*subjects: object) -> dict[str, Handler]:
    """The handler of each command, by its word.

    :param subjects: one object of each class in this package.
    """
    return {command.word: _method(command.word, subjects) for command in TABLE}


def _method(word: str, subjects: Sequence[object]) -> Handler:
    name = word.replace("-", "_")
    handler: Handler = next(getattr(one, name) for one in subjects if hasattr(one, name))
    return handler
