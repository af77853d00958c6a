"""A session inside the process: it calls operations directly, and gets their results as values.

REST, server-sent events and the node itself use such sessions. Their calls take the same path as
any client's: writes are forwarded to the primary, and a response is held back until clients may see
the log entries that it depends on.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final, override

from twisted.internet.defer import Deferred

from nuntwist.core.pipeline.pipeline import Pipeline
from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.protocol.calls.results import Notice
from nuntwist.core.protocol.classic.encoding import LINES
from nuntwist.core.protocol.jsonrpc.encoding import Notify, notification_of
from nuntwist.core.sessions.identity import SessionIdentity
from nuntwist.core.sessions.session import Session
from nuntwist.core.sessions.watch_set import ReadScope
from nuntwist.errors import CommandError, Error, outcome_unknown
from nuntwist.model.access.policy import UNRESTRICTED, Principal
from nuntwist.model.database import StoredDatabase

_RESPONSE: Final = b"\xff"
"""A placeholder for a response in the session's output. Valid UTF-8 never contains this byte."""


def _no_bytes(method: bytes, position: bytes, fields: bytes) -> bytes:
    return b""


class LocalSession:
    """A session without a socket. This object stands in for the session's connection and for the
    encoder of its responses. Subclasses receive the results by overriding :meth:`on_response` and
    :meth:`notified`.

    :param peer: the address of the client, for logs.
    :param notify: encodes notifications for :meth:`notified`; by default they are dropped.
    :ivar receive: the function that submits the session's calls to the pipeline.
    """

    is_own = False

    def __init__(self, pipeline: Pipeline, peer: str, notify: Notify = _no_bytes) -> None:
        self.pipeline = pipeline
        self.notify = notify
        self.session = Session(self, self, SessionIdentity(peer))
        self.session.use_json(notify)
        self.receive: Callable[[Session, tuple[tuple[Call, ...], bool]], None] = pipeline.receive
        self._unsent: deque[tuple[Call, Any]] = deque()
        pipeline.session_manager.connect(self.session, self.is_own)

    def send(self, *calls: Call) -> None:
        """Submit calls, which run in order."""
        self.receive(self.session, (calls, False))

    def on_response(self, call: Call, result: Any) -> None:
        """Receive the result or the Error of a call. An override must not call the pipeline."""

    def notified(self, data: bytes) -> None:
        """Receive encoded notifications. An override must not call the pipeline."""

    # -- the encoding of the session -----------------------------------------------------------

    def response(self, call: Call, result: Any) -> bytes:
        self._unsent.append((call, result))
        return _RESPONSE

    def again(self, errors: Sequence[Error]) -> bytes:
        for place, error in enumerate(errors, -len(errors)):
            self._unsent[place] = self._unsent[place][0], error
        return _RESPONSE * len(errors)

    def notice(self, notice: Notice) -> bytes:
        return self.notify(*notification_of(notice))

    # -- the connection of the session ---------------------------------------------------------

    def write(self, data: bytes) -> None:
        for place, notifications in enumerate(data.split(_RESPONSE)):
            if place:
                self.on_response(*self._unsent.popleft())
            if notifications:
                self.notified(notifications)

    def pause_reading(self) -> None:
        """Do nothing, because there is no socket to stop reading from."""

    def release_input(self) -> None:
        """Do nothing, because there is no buffered socket input to release."""

    def resume_reading(self) -> None:
        """Do nothing, because there is no socket to resume reading from."""

    def end(self) -> None:
        self.pipeline.session_manager.disconnect(self.session)
        # Break the reference cycle between the session and this object: the garbage collector
        # ignores frozen objects, so it might never free them (see nuntwist.base.log_entry).
        self.session.encoding = LINES

    def set_lagging(self, is_lagging: bool) -> None:
        """Do nothing, because this transport has no send buffer of its own."""

    def abort(self, reason: str) -> None:
        self.end()


def _changes_only(method: bytes, position: bytes, fields: bytes) -> bytes:
    # A zero byte separates the messages; JSON text never contains one.
    return b'{"position":"%b",%b}\0' % (position, fields) if method == b"changes" else b""


class NodeSession(LocalSession):
    """A session of the node itself, for plugins and for the program that embeds the node.

    It has admin rights, is not counted in ``$connections``, and does not delay a shutdown. It
    delivers results and notifications in order, but in a later reactor iteration, so that plugin or
    application code never runs in the middle of request processing.

    :param heard: is called with the JSON parameters of each ``changes`` notification, and with None
        when the session has ended.
    :ivar unanswered: the Deferreds of its calls that have no result yet.
    """

    is_own = True

    def __init__(
        self, pipeline: Pipeline, heard: Callable[[bytes | None], None] | None = None
    ) -> None:
        super().__init__(pipeline, "this node", _changes_only)
        self.session.identity.authenticate(Principal(admin=True))
        self._heard = heard or (lambda message: None)
        self.unanswered: deque[Deferred[Any]] = deque()
        self._reports: deque[tuple[Callable[[Any], None], Any]] = deque()

    def select(self, database: StoredDatabase) -> None:
        """Select the database for all calls that have not run yet."""
        if self.session.identity.database is not database:
            self.session.identity.select(database)
            self.session.watches.set_scope(
                ReadScope(self.notify, b"%d" % database.number, UNRESTRICTED)
            )

    def ask(self, call: Call) -> Deferred[Any]:
        """Submit a call, which runs after all earlier ones.

        :return: a Deferred with the result; it fails with CommandError. Cancelling the Deferred
            does not stop the call.
        """
        self.unanswered.append(Deferred())
        self.session.input.add((call,))
        self.pipeline.scheduler.enqueue(self.session)
        return self.unanswered[-1]

    @override
    def on_response(self, call: Call, result: Any) -> None:
        if self.unanswered:
            done = self.unanswered.popleft()
            if isinstance(result, Error):
                self._report(done.errback, CommandError(result))
            else:
                self._report(done.callback, result)

    @override
    def notified(self, data: bytes) -> None:
        for message in data.split(b"\0")[:-1]:
            self._report(self._heard, message)

    @override
    def end(self) -> None:
        if not self.session.status.closed:
            super().end()
            while self.unanswered:
                self.on_response(Call(""), outcome_unknown(b"the node has stopped"))
            self._report(self._heard, None)

    def _report(self, function: Callable[[Any], None], argument: Any) -> None:
        if not self._reports:
            self.pipeline.scheduler.call_later(0.0, self.flush)
        self._reports.append((function, argument))

    def flush(self) -> None:
        """Deliver all queued results and notifications."""
        reports, self._reports = self._reports, deque()
        for function, argument in reports:
            function(argument)
