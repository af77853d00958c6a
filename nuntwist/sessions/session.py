"""The state of one session: its rights, its selected database, and its input and output.

A command appends its answer to ``out``. When the batch is in the log, ``out`` is sent. Otherwise it
waits: in ``held`` until the log entries that it depends on are visible (durable and replicated as
configured), or in ``ready`` if this turn has reached its limit of sends. A command that cannot run
yet waits in ``backlog``, and the transport stops reading.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias

from nuntwist.sessions.identity import Identity
from nuntwist.sessions.watch_set import ReadScope, WatchSet

if TYPE_CHECKING:
    from nuntwist.errors import Error
    from nuntwist.protocol.calls.call import Call
    from nuntwist.protocol.calls.requests import Concern
    from nuntwist.protocol.calls.results import Notice
    from nuntwist.protocol.jsonrpc.encoding import Notify

Input: TypeAlias = "bytes | Call"
"""One request: the raw line or message of a client, or an already parsed call."""
Inputs: TypeAlias = "list[bytes] | tuple[Call, ...]"
"""Requests that arrived together: a list of raw texts, or a tuple of calls. Any session may have
calls, because forwarded writes that the primary did not run return to the backlog already parsed.
The type of the container distinguishes the two, so the fast paths need only one check for a
list."""


class Event(bytes):
    """An encoded message that is not the answer to a command.

    :ivar needed: the log index that must be visible before it is sent; 0 for none.
    """

    needed: int


class ReadAnswers(bytes):
    """The encoded answers to consecutive read-only calls. They are marked so that, if the commit
    that they wait for stalls, they can be treated differently from the answers to writes.

    :ivar place: how many answers of the session's batch come before them.
    :ivar calls: how many calls they answer.
    :ivar is_watch: whether the call is a ``watch`` of the JSON dialect.
    """

    place: int
    calls: int
    is_watch: bool

    @classmethod
    def of(cls, data: bytes, place: int, calls: int, is_watch: bool = False) -> ReadAnswers:
        """Wrap encoded answers in this class."""
        marked = cls(data)
        marked.place = place
        marked.calls = calls
        marked.is_watch = is_watch
        return marked


class ParkedAnswers(bytes):
    """The encoded answers to consecutive calls that were delayed until their session had been sent
    its watched changes. Those changes may include later log entries, on which the answers do not
    depend.

    :ivar place: how many answers of the session's batch come before them.
    :ivar calls: how many calls they answer.
    :ivar needed: the index of the last log entry on which they depend.
    """

    place: int
    calls: int
    needed: int


Held: TypeAlias = tuple[int, bytes, int, list[Event | ReadAnswers | ParkedAnswers]]
"""The output of one batch that waits for the log: the index that must be visible first, the bytes,
the number of answers, and the parts that need special handling if those answers must be replaced by
errors. It is a plain tuple for speed: with the durability ``disk`` every answer is held."""


SIGNED_OUT: Final = b"signed out"
REPLACED: Final = b"the database was replaced"
DROPPED: Final = b"the database was dropped"
FULL_SYNC: Final = b"the node got a full sync: connect and watch again"
SILENT: Final = b"silent for too long"
"""Reasons that a client is given when the node closes its connection, except at shutdown."""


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
    """Encodes the output of a session, in its dialect and for its transport."""

    def answer(self, call: Call, result: Any) -> bytes:
        """Encode the result of a call, or its error."""

    def again(self, errors: Sequence[Error]) -> bytes:
        """Encode errors that replace the unsent answers to the last ``len(errors)`` calls."""

    def notice(self, notice: Notice) -> bytes:
        """Encode a notice."""


def takes_nothing(data: bytes) -> int:
    """The default ``Session.send``: accept no bytes, so that all go through the transport."""
    return 0


class _Gone:
    """A null object that replaces the connection of a disconnected session."""

    def write(self, data: bytes) -> None:
        """Do nothing."""

    pause_reading = resume_reading = end = lambda self: None

    def abort(self, reason: str) -> None:
        """Do nothing."""


GONE = _Gone()


@dataclass(slots=True)
class ForwardedCommands:
    """The commands of a session that were forwarded to the primary.

    :ivar count: how many of them are not answered yet.
    :ivar size: their bytes.
    :ivar alone: whether the only one is a blocking call, which must not overlap with other calls.
    """

    count: int = 0
    size: int = 0
    alone: bool = False


@dataclass(slots=True, weakref_slot=True, eq=False, repr=False)
class Session:
    """The state of one session.

    :param connection: its transport.
    :param encoding: how answers and events are encoded for that transport.
    :param identity: who the client is.

    :ivar watches: its subscriptions.
    :ivar write: gives bytes to the transport, which sends or buffers them.
    :ivar send: writes directly to the socket and returns the number of bytes accepted; the caller
        passes the rest to ``write``. An OSError means that none were accepted.
    :ivar speaks_json: whether it uses the JSON dialect, as REST and plugins also do. False for the
        classic dialect.
    :ivar has_left: whether it was closed cleanly, so that its ephemeral keys need not wait for a
        reconnect.
    :ivar parked: encoded answers to writes, delayed until it was sent the changes that they caused.
    :ivar parked_needed: the index of the last log entry on which those answers depend.
    :ivar out: the encoded answers and events of the current batch.
    :ivar needed: the log index that must be visible before ``out`` is sent.
    :ivar held: output of earlier batches that waits until its log entries are visible.
    :ivar ready: output that is queued for a later reactor iteration.
    :ivar answers: how many commands ``out`` answers.
    :ivar stalled: reading is paused because too much output is held, until all of that is sent.
    :ivar backlog: input that has not run yet, as tuples: the requests, the index of the next one,
        and whether the classic fast path may take them.
    :ivar waiting: a command is blocked: on password hashing, the disk, a long listing, the primary,
        or the delivery of its own changes (see ``parked``).
    :ivar forwards: commands that were sent to the primary; None if there are none.
    :ivar streaming: a long answer is being sent; nothing else may be written meanwhile.
    :ivar paused: the buffer of the transport is full.
    :ivar concern: its own write concern; None for the node's default.
    :ivar linearizable: whether its reads are linearizable.
    :ivar has_concern: whether ``concern`` or ``linearizable`` is set, which disables the fast
        paths.
    :ivar direct: output may be written at once: it is neither paused nor streaming, and nothing
        waits in ``held`` or ``ready``.
    :ivar dirty: the current batch has output for it.
    :ivar queued: the scheduler has a task that will run its ``backlog``.
    :ivar room: how many more bytes of answers it may produce before it must yield to other
        sessions.
    :ivar unsent: the bytes of its output that are held, ready, or buffered by a full transport.
    :ivar revoked: it has lost the right to be connected.
    :ivar ending: no more commands are accepted; it is closed when all earlier ones are answered.
    :ivar close_reason: why the node closes it, for transports that can report a reason; None at
        shutdown, or if the client has closed.
    """

    connection: Connection
    encoding: Encoding
    identity: Identity
    watches: WatchSet = field(default_factory=WatchSet, init=False)
    write: Callable[[bytes], None] = field(init=False)
    send: Callable[[bytes], int] = takes_nothing
    speaks_json: bool = False
    has_left: bool = False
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
        self.speaks_json = True
        self.watches.set_scope(ReadScope(notify))

    def detach(self) -> None:
        """Drop the references to the transport, so that no reference cycle is left."""
        self.connection = GONE
        self.write = GONE.write
        self.send = takes_nothing

    def set_concerns(self, concern: Concern | None, linearizable: bool) -> None:
        """Set the write concern and the read concern of this session."""
        self.concern = concern
        self.linearizable = linearizable
        self.has_concern = linearizable or concern is not None
