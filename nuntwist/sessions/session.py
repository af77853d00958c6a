"""The state of one session: its rights, its selected database, and its input and output.

A command adds its reply to ``out``. When the batch is in the log, ``out`` is joined and sent, or it
waits: in ``held`` until the operations it depends on are visible, or in ``ready`` for a turn in
which less is sent. A command that cannot run yet waits in ``backlog``, and the transport stops
reading.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias

from nuntwist.access.policy import ADMIN, NO_RIGHTS, Policy, Principal, policy_of
from nuntwist.access.rules.visitor_policy import VisitorPolicy
from nuntwist.database.database import SERVER_PREFIXES
from nuntwist.sessions.accounts import Account

if TYPE_CHECKING:
    from twisted.internet.interfaces import IDelayedCall

    from nuntwist.database.database import Database
    from nuntwist.errors import Error
    from nuntwist.protocol.calls.call import Call
    from nuntwist.protocol.calls.requests import Concern
    from nuntwist.protocol.calls.results import Notice
    from nuntwist.protocol.jsonrpc.encoding import Notify
    from nuntwist.sessions.topics import WindowTopic

Input: TypeAlias = "bytes | Call"
"""A line or a message of a client; or a call, from a session inside the process."""
Inputs: TypeAlias = "list[bytes] | tuple[Call, ...]"
"""Input that arrived together: a list of texts, or a tuple of calls. Any session may have calls,
because forwarded writes that the primary did not run return to the backlog already parsed. The
container tells the two apart, so the fast paths, which take only texts, check once for a list."""
NOBODY: Final = Principal()


class Event(bytes):
    """A message that answers no command.

    :ivar needed: the index of the operation that it tells of; 0 if it depends on none.
    """

    needed: int


class ReadAnswers(bytes):
    """The answers to some consecutive calls that have written nothing, if they may be held.

    :ivar place: how many answers of the session's batch come before them.
    :ivar calls: how many calls they answer.
    :ivar is_watch: whether that is a ``watch`` of the JSON dialect.
    """

    place: int
    calls: int
    is_watch: bool

    @classmethod
    def of(cls, data: bytes, place: int, calls: int, is_watch: bool = False) -> ReadAnswers:
        """Mark encoded answers."""
        marked = cls(data)
        marked.place, marked.calls, marked.is_watch = place, calls, is_watch
        return marked


class ParkedAnswers(bytes):
    """The answers to some consecutive calls that have waited for the changes of their session.
    Those changes may include later operations, on which the answers do not depend.

    :ivar place: how many answers of the session's batch come before them.
    :ivar calls: how many calls they answer.
    :ivar needed: the index of the last operation on which they depend.
    """

    place: int
    calls: int
    needed: int


Held: TypeAlias = tuple[int, bytes, int, list[Event | ReadAnswers | ParkedAnswers]]
"""Output of one batch that waits: the index that must be visible first, the bytes, how many
commands they answer, and the parts that are treated differently if those answers are lost. It
is a plain tuple, because with the durability ``disk`` every answer is one."""


SIGNED_OUT: Final = b"signed out"
REPLACED: Final = b"the database was replaced"
DROPPED: Final = b"the database was dropped"
FULL_SYNC: Final = b"the node got a full sync: connect and watch again"
SILENT: Final = b"silent for too long"
"""Reasons why the node closes a connection, other than its own stop."""


class Connection(Protocol):
    """The transport of a session."""

    def write(self, data: bytes) -> None:
        """Send bytes, or buffer them."""

    def pause_reading(self) -> None:
        """Stop reading from the connection."""

    def resume_reading(self) -> None:
        """Read from the connection again."""

    def end(self) -> None:
        """Send what is buffered, then close."""

    def abort(self, reason: str) -> None:
        """Close at once; what is buffered is lost."""


class Encoding(Protocol):
    """Lays out what a session is sent, in its dialect and for its transport."""

    def answer(self, call: Call, result: Any) -> bytes:
        """Encode the result of a call, or its error."""

    def again(self, errors: Sequence[Error]) -> bytes:
        """Answer the last calls with an error each, because their own answers were never sent."""

    def notice(self, notice: Notice) -> bytes:
        """Encode a notice."""


def takes_nothing(data: bytes) -> int:
    """The value of ``Session.send`` if bytes may not bypass the transport's own buffer."""
    return 0


class _Gone:
    """The connection of a session that has no transport any more."""

    def write(self, data: bytes) -> None:
        """Do nothing."""

    pause_reading = resume_reading = end = lambda self: None

    def abort(self, reason: str) -> None:
        """Do nothing."""


GONE = _Gone()


@dataclass(slots=True)
class ForwardedCommands:
    """The commands of a session that were forwarded to the primary.

    :ivar count: how many are not answered.
    :ivar size: their bytes.
    :ivar alone: whether it is one exclusive command.
    """

    count: int = 0
    size: int = 0
    alone: bool = False


@dataclass(frozen=True, slots=True)
class ReadScope:
    """What a session of the JSON dialect is shown. Watchers with equal ones share their messages.

    :ivar notify: lays out a notification for the transport.
    :ivar fingerprint: names the database and the policy.
    """

    notify: Notify
    fingerprint: bytes = b""
    policy: Policy = field(default=NO_RIGHTS, compare=False)

    def shows(self, key: bytes, is_named: bool) -> bool:
        """Whether a key is shown, as :meth:`Policy.shows` says. The server's records never are."""
        return self.policy.shows(key, is_named) and not key.startswith(SERVER_PREFIXES)


_NO_SCOPE: Final = ReadScope(lambda method, position, fields: b"")


@dataclass(slots=True)
class SignedToken:
    """The end of a signed token, by which a session has access to a database.

    :ivar expires: in seconds since 1970.
    :ivar warn_at: when ``token-expiring`` is due, likewise; None if it was sent.
    """

    expires: float
    warn_at: float | None = None
    timer: IDelayedCall | None = None


@dataclass(slots=True, weakref_slot=True, eq=False, repr=False)
class Session:
    """The state of one session.

    :param connection: its transport.
    :param encoding: how replies and events are encoded for that transport.
    :param peer: the address of the client, for logs.

    :ivar write: gives bytes to the transport, which sends or buffers them.
    :ivar send: offers bytes to the socket and returns how many it took; the rest goes to ``write``.
        It may raise OSError, which means none.
    :ivar address: that of the client, as limits count it; empty for a session inside the process.
    :ivar account: pays for its processor time; None for a client with a token, and for the admin.
    :ivar database: the selected database.
    :ivar principal: who it is in that database.
    :ivar name: its public name, a hash of the secret one in its login; empty if it has none.
    :ivar owner: its name with the address of its node, which owns its ephemeral keys.
    :ivar speaks_json: whether it uses the JSON dialect, as REST and plugins also do. False for the
        classic dialect.
    :ivar read_scope: the keys that it may be sent; unused in the classic dialect. It is replaced
        only while nothing is watched.
    :ivar has_left: whether its client has closed the connection in order.
    :ivar watching: the watched keys, by database.
    :ivar windows: its live queries, by the name under which they are watched.
    :ivar watched_as: the principal as which it watches keys, by database.
    :ivar watched_bytes: the memory that its subscriptions take, without the windows.
    :ivar known: the sequence number up to which it was sent the changes of its watches, or these
        were collected for it (:mod:`nuntwist.sessions.topics`).
    :ivar parked: encoded answers that wait until it was sent the changes that they caused.
    :ivar parked_needed: the index of the last operation on which those answers depend.
    :ivar tokens: its signed tokens, by database.
    :ivar out: encoded replies and events of the current batch.
    :ivar needed: the index that must be visible before ``out`` is sent.
    :ivar held: output of earlier batches that waits until its operations are visible.
    :ivar ready: output that is sent in a later turn.
    :ivar answers: how many commands ``out`` answers.
    :ivar stalled: so much is held that nothing is read until all of it is sent.
    :ivar backlog: input that waits, as (items, next, plain).
    :ivar waiting: a command waits for a hash, a disk, a slice of a long listing, the primary or
        its own changes.
    :ivar forwards: commands that were sent to the primary; None if there are none.
    :ivar streaming: a long answer is being sent; nothing else may be written meanwhile.
    :ivar paused: the buffer of the transport is full.
    :ivar concern: its own write concern; None for that of the node.
    :ivar linearizable: whether its reads are linearizable.
    :ivar has_concern: whether one of these two is set; it does not use the fast path then.
    :ivar direct: output may be written at once: it is neither paused nor streaming, and nothing is
        held or ready.
    :ivar dirty: the current batch sends it something.
    :ivar queued: a later turn will run its backlog.
    :ivar room: bytes of replies that it may still produce in this run.
    :ivar unsent: bytes that wait for it, held or in a full transport.
    :ivar revoked: it has lost the right to be connected.
    :ivar ending: it sends no more commands; it is closed when everything is answered.
    :ivar close_reason: why the node closes it, for transports that can tell; None if the node stops
        or the client has closed.
    """

    connection: Connection
    encoding: Encoding
    peer: str
    write: Callable[[bytes], None] = field(init=False)
    send: Callable[[bytes], int] = takes_nothing
    address: str = ""
    account: Account | None = None
    database: Database | None = None
    principal: Principal = NOBODY
    _visitor_policy: VisitorPolicy | None = field(default=None, init=False)
    name: bytes = b""
    owner: bytes = b""
    speaks_json: bool = False
    read_scope: ReadScope = _NO_SCOPE
    has_left: bool = False
    watching: dict[Database, set[bytes]] = field(default_factory=dict)
    windows: dict[bytes, WindowTopic] = field(default_factory=dict)
    watched_as: dict[Database, Principal] = field(default_factory=dict)
    tokens: dict[Database, SignedToken] = field(default_factory=dict)
    watch_count: int = 0
    watched_bytes: int = 0
    known: int = 0
    parked: list[bytes] = field(default_factory=list)
    parked_needed: int = 0
    out: list[bytes] = field(default_factory=list)
    needed: int = 0
    held: deque[Held] = field(default_factory=deque)
    ready: list[bytes] = field(default_factory=list)
    answers: int = 0
    backlog: deque[tuple[Inputs, int, bool]] = field(default_factory=deque)
    waiting: bool = False
    forwards: ForwardedCommands | None = None
    streaming: bool = False
    paused: bool = False
    direct: bool = True
    dirty: bool = False
    queued: bool = False
    closed: bool = False
    ending: bool = False
    revoked: bool = False
    close_reason: bytes | None = None
    room: int = 0
    unsent: int = 0
    stalled: bool = False
    concern: Concern | None = None
    linearizable: bool = False
    has_concern: bool = False

    def __post_init__(self) -> None:
        self.write = self.connection.write

    def use_json(self, notify: Notify) -> None:
        """Switch a new session to the JSON dialect.

        :param notify: encodes a notification for its transport.
        """
        self.speaks_json, self.read_scope = True, ReadScope(notify)

    def detach(self) -> None:
        """Drop the references to the transport, so that no reference cycle is left."""
        self.connection = GONE
        self.write = GONE.write
        self.send = takes_nothing

    @property
    def admin(self) -> bool:
        """Whether it has given the credentials of the node."""
        return self.principal.admin

    @property
    def idempotency_name(self) -> bytes:
        """The name under which the answers to its numbered writes are kept. That of a visitor's
        session has the user in it, because a session belongs to its user."""
        user = self.principal.user
        return b"%b/%b" % (user, self.name) if user and self.principal.is_visitor else self.name

    @property
    def policy(self) -> Policy:
        """What it may do now with the keys of the selected database."""
        if self.database is None:
            return ADMIN if self.principal.admin else NO_RIGHTS
        if self.principal.rules:  # is_visitor, inlined because the fast paths come through here
            policy = self._visitor_policy
            if (
                policy is None
                or policy.principal is not self.principal
                or not policy.is_current_for(self.database)
            ):
                policy = self._visitor_policy = VisitorPolicy(self.database, self.principal)
            return policy
        return policy_of(self.principal, self.database.permissions)

    def forget_database(self) -> None:
        """Select no database, and be nobody in it; an admin stays one."""
        self.database, self.principal = None, Principal(admin=self.admin)
        self._visitor_policy = None

    def drop_token(self, database: Database) -> None:
        """End the access that it has to a database by a signed token, if any."""
        signed = self.tokens.pop(database, None)
        if signed is not None and signed.timer is not None:
            signed.timer.cancel()

    def set_concerns(self, concern: Concern | None, linearizable: bool) -> None:
        """Set the write concern and the read concern of this session."""
        self.concern, self.linearizable = concern, linearizable
        self.has_concern = linearizable or concern is not None
