"""Runs one command up to its outcome: parse, authorise, decide.

    line ──parse──▶ request ──permissions──▶ ──are writes taken?──▶ handler ──▶ outcome
             │                    │                  │                 │
             └── error            └── error          └── error         └── error

The outcome of a handler is a Reply, a Listing that is sent in slices, or a Deferred that fires with
a Reply. A handler raises CommandError if it refuses the command; then nothing has changed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from twisted.internet.defer import Deferred

from nuntwist.database.listing import Listing
from nuntwist.dialects.classic import parser
from nuntwist.dialects.classic.commands import Command, Needs
from nuntwist.dialects.classic.framing import TOO_LONG
from nuntwist.dialects.classic.replies import (
    DENIED,
    NO_DATABASE,
    NOT_ADMIN,
    NOT_CAUGHT_UP,
    SECURE_KEY,
    TOO_LONG_MESSAGE,
    Reply,
    failure,
)
from nuntwist.engine.journal import Currency, Journal
from nuntwist.errors import CommandError
from nuntwist.sessions.audit import Audit
from nuntwist.sessions.session import Session

Outcome = Reply | Listing | Deferred[Reply]
Handler = Callable[..., Outcome]
_ADMIN, _DATABASE = int(Needs.ADMIN), int(Needs.DATABASE)
_ADMIN_OR_DATABASE = int(Needs.ADMIN_OR_DATABASE)


class Dispatcher:
    """Parses, authorises and runs single commands.

    :param longest: the limit of a line, in bytes.
    :param refusal: gives the error for a command that would write while the journal refuses writes.
    :ivar handlers: the function of each command, by its word in the command table; set by
        :mod:`nuntwist.server.node`.
    :ivar parse_message: parses a message of the JSON dialect.
    :ivar audit: records logins and the commands of admins; None if that is off.
    """

    def __init__(self, longest: int, journal: Journal, refusal: Callable[[Command], bytes]) -> None:
        self._longest = longest
        self._journal = journal
        self._refusal = refusal
        self.handlers: dict[str, Handler] = {}
        self.parse_message: Callable[[bytes], parser.Request] = parser.parse
        self.audit: Audit | None = None

    def parse(self, line: bytes, is_json: bool = False) -> parser.Request | Reply:
        """Parse a line; a Reply is the error that answers it."""
        if line == TOO_LONG:
            return failure(TOO_LONG_MESSAGE % self._longest)
        try:
            return self.parse_message(line) if is_json else parser.parse(line)
        except CommandError as error:
            return failure(error.message)

    def outcome(self, client: Session, request: parser.Request) -> Outcome:
        """Authorise and run a command."""
        command = request.command
        outcome: Outcome | None = refusal_of(client, command, request.arguments)
        if self._journal.currency is Currency.STARTING and _needs_current_state(client, command):
            outcome = failure(NOT_CAUGHT_UP)
        if outcome is None and command.writes and command.word != "rp":
            # The command inside rp is checked by itself.
            outcome = None if self._journal.refusal is None else failure(self._refusal(command))
        if outcome is None:
            outcome = self._decide(client, request)
        return outcome if self.audit is None else self.audit.outcome(client, request, outcome)

    def _decide(self, client: Session, request: parser.Request) -> Outcome:
        command = request.command
        try:
            outcome = self.handlers[command.word](client, *request.arguments)
        except CommandError as error:
            outcome = failure(error.message)
        if command.writes and client.needed < self._journal.index:
            # A refusal, too, may depend on an operation that is not visible yet.
            client.needed = self._journal.index
        return outcome

    def reply(self, client: Session, request: parser.Request) -> Reply:
        """Authorise and run a command that is not blocking, so it is answered at once."""
        outcome = self.outcome(client, request)
        if isinstance(outcome, Reply):
            return outcome
        raise TypeError(f"{request.command.word} is a blocking command")

    def carried(self, client: Session, text: bytes) -> Outcome:
        """Run a command that came inside another one (``rp``)."""
        request = self.parse(text)
        return request if isinstance(request, Reply) else self.outcome(client, request)


def _needs_current_state(client: Session, command: Command) -> bool:
    """Whether a command uses the keys or the rights that this node holds. Logins check that
    themselves, and the primary decides the writes of an admin."""
    if command.needs & Needs.ADMIN or (client.admin and command.writes):
        return False
    return command.needs is not Needs.NOTHING


def refusal_of(client: Session, command: Command, arguments: Sequence[bytes | int]) -> Reply | None:
    """Return the error that refuses a command; None if it is allowed."""
    # As plain numbers, because each operation on flags takes a microsecond.
    needs = int(command.needs)
    if needs & _ADMIN and not client.admin:
        # Commands that need both read or write "$$" keys of the selected database.
        return SECURE_KEY if needs & _DATABASE else NOT_ADMIN
    if needs & _DATABASE and client.database is None:
        return NO_DATABASE
    if needs & _ADMIN_OR_DATABASE and client.database is None and not client.admin:
        return NO_DATABASE
    if not command.right:
        return None
    key = arguments[0]
    if not isinstance(key, bytes) or client.admin:
        return None
    if key.startswith(b"$$"):
        return SECURE_KEY
    return None if client.may(command.right.encode(), key) else DENIED
