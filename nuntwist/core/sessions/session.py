"""The state of one session: its rights, its selected database, and its input and output.

Its input, its output and its closing state are separate objects. Any code may read their
attributes, but only their own methods change them.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, Protocol

from nuntwist.core.sessions.closing import ClosingStatus
from nuntwist.core.sessions.flow_control import FlowControl
from nuntwist.core.sessions.identity import SessionIdentity
from nuntwist.core.sessions.input import Input, InputTransport
from nuntwist.core.sessions.output import Output
from nuntwist.core.sessions.watch_set import ReadScope, WatchSet

if TYPE_CHECKING:
    from nuntwist.core.protocol.calls.call import Call
    from nuntwist.core.protocol.calls.requests import Concern
    from nuntwist.core.protocol.calls.results import Notice
    from nuntwist.core.protocol.jsonrpc.encoding import Notify
    from nuntwist.errors import Error


NODE_FULL: Final = b"the node is full: try again later"
"""The reason for closing a session that is beyond the connection limit."""
SIGNED_OUT: Final = b"signed out"
REPLACED: Final = b"the database was replaced"
DROPPED: Final = b"the database was dropped"
FULL_SYNC: Final = b"the node got a full sync: connect and watch again"
SILENT: Final = b"silent for too long"
"""The reasons that a client is sent when the node closes its connection, except at shutdown."""


class SessionTransport(InputTransport, Protocol):
    """The transport of a session."""

    def write(self, data: bytes) -> None:
        """Send bytes, or buffer them."""

    def set_lagging(self, is_lagging: bool) -> None:
        """Say whether the client's watches lag. Their changes wait where sessions share them, so
        the transport then need not buffer much."""

    def end(self) -> None:
        """Send what is buffered, then close."""

    def abort(self, reason: str) -> None:
        """Close at once; what is buffered is lost."""


class ConnectionSlot(Protocol):
    """The slot that a session's socket occupies in the node's limit on open connections."""

    def admit_login(self, *, is_admin: bool) -> bool:
        """Return whether there is room for a login. A full node admits only the admin."""

    def warnings(self) -> list[str]:
        """Return what the node's status says about the limit."""

    def note_login(self, identity: SessionIdentity) -> None:
        """Record that the client has logged in. Its identity decides whether the socket may be
        closed to make room for new connections."""


class Encoding(Protocol):
    """Encodes the output of a session, in its dialect and for its transport."""

    def response(self, call: Call, result: Any) -> bytes:
        """Encode the result of a call, or its error."""

    def again(self, errors: Sequence[Error]) -> bytes:
        """Encode errors that replace the unsent responses to the last ``len(errors)`` calls."""

    def notice(self, notice: Notice) -> bytes:
        """Encode a notice."""


def takes_nothing(data: bytes) -> int:
    """The default ``Session.send``: accept no bytes, so that all go through the transport."""
    return 0


class _Gone:
    """A null object that replaces the connection of a disconnected session."""

    def write(self, data: bytes) -> None:
        """Do nothing."""

    def pause_reading(self) -> None:
        """Do nothing."""

    def resume_reading(self) -> None:
        """Do nothing."""

    def release_input(self) -> None:
        """Do nothing."""

    def set_lagging(self, is_lagging: bool) -> None:
        """Do nothing."""

    def end(self) -> None:
        """Do nothing."""

    def abort(self, reason: str) -> None:
        """Do nothing."""


GONE = _Gone()


@dataclass(slots=True, weakref_slot=True, eq=False, repr=False)
class Session:
    """The state of one session.

    :param connection: its transport.
    :param encoding: how responses and events are encoded for that transport.
    :param identity: who the client is.

    :ivar watches: its subscriptions.
    :ivar input: the requests that have not run yet, and why they wait.
    :ivar output: the responses and events that were not sent yet.
    :ivar status: whether it is being closed, and why.
    :ivar write: passes bytes to the transport, which sends or buffers them.
    :ivar send: writes directly to the socket and returns the number of bytes accepted; the caller
        passes the rest to ``write``. An OSError means that none were accepted.
    :ivar speaks_json: whether it uses the JSON dialect, as REST and plugins also do. False for the
        classic dialect.
    :ivar concern: its own write concern; None for the node's default.
    :ivar linearizable: whether its reads are linearizable.
    :ivar has_concern: whether ``concern`` or ``linearizable`` is set, which disables the fast
        paths.
    :ivar slot: its socket's slot in the connection limit; None if the session has no socket of its
        own.
    :ivar new_flow_control: creates its flow control; None if its transport has no pings.
    :ivar is_browser: whether its client is a web browser.
    """

    connection: SessionTransport
    encoding: Encoding
    identity: SessionIdentity
    watches: WatchSet = field(default_factory=WatchSet, init=False)
    input: Input = field(init=False)
    output: Output = field(default_factory=Output, init=False)
    status: ClosingStatus = field(default_factory=ClosingStatus, init=False)
    write: Callable[[bytes], None] = field(init=False)
    send: Callable[[bytes], int] = takes_nothing
    speaks_json: bool = False
    concern: Concern | None = None
    linearizable: bool = False
    has_concern: bool = False
    slot: ConnectionSlot | None = None
    new_flow_control: Callable[[], FlowControl] | None = None
    is_browser: bool = False

    def __post_init__(self) -> None:
        self.input = Input(self.connection)
        self.write = self.connection.write

    def use_slot(self, slot: ConnectionSlot | None) -> None:
        """Attach the slot that the session's socket occupies in the connection limit, so that
        logins are reported to it."""
        self.slot = slot

    def use_json(self, notify: Notify) -> None:
        """Switch a new session to the JSON dialect.

        :param notify: encodes a notification for its transport.
        """
        self.speaks_json = True
        self.watches.set_scope(ReadScope(notify))

    def allow_flow_control(self, create: Callable[[], FlowControl], *, is_browser: bool) -> None:
        """Record that the transport can send pings; :meth:`begin_flow_control` begins them."""
        self.new_flow_control = create
        self.is_browser = is_browser

    def begin_flow_control(self) -> None:
        """Send a visitor or a browser the first ping of flow control, unless it has had that.

        A back end gets none. Its pongs would wait behind its large writes, and some libraries stop
        reading, or disconnect, while they cannot send a pong.
        """
        output = self.output
        if self.new_flow_control is None or output.flow is not None or output.discarded:
            return
        if self.is_browser or self.identity.principal.is_visitor:
            self.write(output.begin_pings(self.new_flow_control()))

    def abort(self, reason: str) -> None:
        """Revoke the session and close its connection at once; unsent output is lost."""
        self.status.revoke()
        self.connection.abort(reason)

    def detach(self) -> None:
        """Drop the references to the transport, so that no reference cycle is left."""
        self.input.detach()
        self.slot = None
        self.connection = GONE
        self.write = GONE.write
        self.send = takes_nothing

    def set_concerns(self, concern: Concern | None, linearizable: bool) -> None:
        """Set the write concern and the read concern of this session."""
        self.concern = concern
        self.linearizable = linearizable
        self.has_concern = linearizable or concern is not None
