"""The operations on the connection itself: write and read concerns, ``ping`` and ``help``."""

from dataclasses import dataclass
from typing import Final

from nuntwist.core.commit.concerns import WriteConcerns
from nuntwist.core.pipeline.registry import Registry
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.requests import Concern
from nuntwist.core.protocol.classic.commands import help_line
from nuntwist.core.sessions.session import Session
from nuntwist.errors import CommandError, shorten
from nuntwist.model.json_values import whole_number

MAX_MS: Final = 3_600_000
"""The longest timeout of a write concern, in milliseconds."""


@dataclass(eq=False)
class ConnectionOperations:
    """The operations that configure or test the client's connection, and need no database."""

    registry: Registry
    concerns: WriteConcerns

    @operation(Needs.NOTHING, reads=False)
    def ping(self, session: Session) -> None:
        """Do nothing, so that the response shows that the connection works."""

    @operation(Needs.NOTHING, reads=False)
    def help(self, session: Session, word: bytes) -> list[str]:
        """Explain one command, or all, with one line each."""
        commands = self.registry.commands
        if word and word not in commands:
            raise CommandError(b"unknown command: " + shorten(word))
        return list(dict.fromkeys(map(help_line, [commands[word]] if word else commands.values())))

    @operation(Needs.ADMIN, reads=False)
    def list_commands(self, session: Session) -> list[bytes]:
        """Return the names of all classic commands."""
        return list(self.registry.commands)

    @operation(Needs.NOTHING, waits=True, reads=False)
    def write_concern(self, session: Session, text: bytes) -> Concern | None:
        """Set the session's write concern, which says whether a write is acknowledged by the
        primary alone or by a majority. Without an argument, return the current one."""
        if not text:
            return self.concerns.of(session)
        concern = None if text == b"default" else parse_concern(text)
        if concern is not None and not (concern.majority or self.concerns.allows_primary):
            raise CommandError(
                b"this replica set keeps its log in an engine, so each write waits for the engine"
            )
        session.set_concerns(concern, session.linearizable)
        return None

    @operation(Needs.NOTHING, waits=True, reads=False)
    def read_concern(self, session: Session, word: bytes) -> None:
        """Set the session's read concern: ``local`` reads this node's state, and ``linearizable``
        also guarantees that a read sees every acknowledged write."""
        if word not in (b"local", b"linearizable"):
            raise CommandError(b"a read concern is local or linearizable: " + shorten(word))
        session.set_concerns(session.concern, word == b"linearizable")


def parse_concern(text: bytes) -> Concern:
    """Parse ``primary`` or ``majority``, optionally followed by milliseconds.

    :raise CommandError: if the text is not a valid write concern.
    """
    word, _, rest = text.strip().partition(b" ")
    if word not in (b"primary", b"majority"):
        raise CommandError(b"a write concern is primary or majority")
    milliseconds = None
    if rest:
        milliseconds = whole_number(rest, 1, MAX_MS) if rest.isdigit() else None
        if milliseconds is None:
            raise CommandError(b"a write concern waits 1 to %d milliseconds" % MAX_MS)
    return Concern(word == b"majority", milliseconds)
