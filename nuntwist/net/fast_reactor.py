"""Faster replacements for parts of Twisted.

:class:`FastTransport` sends at once. Twisted's ``write`` queues the bytes, and the reactor sends
them in its next iteration: two more system calls and a pass through the reactor for every reply,
which is half of the time of a server of small replies. With nothing queued, this transport gives
the bytes to the socket right away; what the socket does not take goes through Twisted's queue.

:class:`FastLoop` replaces the iteration of the epoll reactor (wait for what is ready, read all of
it); with other reactors a node runs without it. Two things make Twisted's own expensive for small
requests:

- A node commits its batch at the end of an iteration. Asking for that with ``callLater(0)`` builds,
  sorts and times a delayed call in every iteration. Here the iteration is wrapped, so its end is
  known.
- Every event goes through four calls that set up a logging context and examine all kinds of
  descriptors. Nearly every event means that a :class:`FastTransport` has something to read and
  nothing else. It is read directly; everything else goes through the reactor's own code.

On a busy node several iterations are run before the reactor looks at its timers again, which it
still does within a few milliseconds.

Other services in the process are served by the reactor's own code as before. An iteration that
somebody else has replaced is left alone, and the reactor gets its own back when the node stops.
"""

from __future__ import annotations

import select
from collections.abc import Callable, Iterator
from itertools import chain
from time import monotonic
from typing import Any

from twisted.internet import tcp
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.main import CONNECTION_DONE, CONNECTION_LOST
from twisted.python import log

from nuntwist.base.clock import IClock
from nuntwist.sessions.session import Session, takes_nothing

SMALL_READ = 16 << 10
LARGE_READ = 64 << 10
ITERATIONS = 4
"""Iterations run in a row while there is something to read."""
ACCEPTS = 8
"""Connections that a port accepts in one iteration. Each brings a handshake and a login; if
thousands came at once after a restart, all other clients would wait for seconds."""
BULK_READS = 8
"""How many connections with much input one iteration reads, which takes about 3 ms. Reading
thousands of them would take half a second and delay every client. So they take turns, after the
connections with little input."""
MANY_EVENTS = 32
READ_SECONDS = 0.02
"""With more events than ``MANY_EVENTS``, an iteration reads for this long, and postpones the other
clients. Thousands of handshakes or disconnections at once would otherwise stop the heartbeats."""
EVENT_SECONDS = 8e-6
"""It reads at least this long for each event, because epoll reports all of them each time."""
_READABLE = 1
"""``select.EPOLLIN``, a name that exists only on Linux."""


class CountedTransport:
    """The server side of a connection that counts towards the limit of connections. A mixin that
    goes before Twisted's own class, for ports of :mod:`nuntwist.net.listeners`.
    """

    server: Any
    _client: IPv4Address | IPv6Address | None = None

    def set_client(self, client: IPv4Address | IPv6Address) -> bool:
        """Set the address of the client that a proxy has named with the PROXY protocol.

        :return: False where that client has too many connections.
        """
        factory = self.server.factory
        if not factory.limit.add_client(client.host, factory.spare):
            return False
        self._client = client
        return True

    def getPeer(self) -> Any:
        return self._client or super().getPeer()  # type: ignore[misc]  # of Twisted's

    def connectionLost(self, reason: Any) -> None:
        limit = self.server.factory.limit
        limit.remove(getattr(super().getPeer(), "host", None))  # type: ignore[misc]  # of Twisted's
        if self._client is not None:
            limit.remove_client(self._client.host)
        super().connectionLost(reason)  # type: ignore[misc]  # of Twisted's


class FastTransport(CountedTransport, tcp.Server):
    """The server side of a TCP connection, which sends at once.

    :ivar expected: the size of the next read; ``LARGE_READ`` if the last read filled its buffer.
    :ivar is_peer: whether the other side is a node; its input never waits for that of clients.
    """

    expected = SMALL_READ
    is_peer = _queued = _is_paused = False
    _sender: Session | None = None

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        # Look these methods up once for each connection, not for each call.
        self._recv = self.socket.recv
        self._send = self.socket.send

    def attach_sender(self, sender: Session) -> None:
        """Let a session write directly to the socket, which saves a call for each watcher."""
        self._sender = sender
        sender.send = takes_nothing if self._queued else self._send

    def detach_sender(self) -> None:
        if self._sender is not None:
            self._sender.send = takes_nothing
            self._sender = None

    def startWriting(self) -> None:
        """Stop direct writes while the reactor has queued output, or an error to detect."""
        self._queued = True
        if self._sender is not None:
            self._sender.send = takes_nothing
        super().startWriting()

    def stopWriting(self) -> None:
        self._queued = False
        if self._sender is not None and self.connected:
            self._sender.send = self._send
        super().stopWriting()

    def abortConnection(self) -> None:
        """Send no more: what is queued is lost, so nothing may follow it."""
        super().abortConnection()
        self._queued = True
        if self._sender is not None:
            self._sender.send = takes_nothing

    def connectionLost(self, reason: Any) -> None:
        self.detach_sender()
        super().connectionLost(reason)
        # Free the queued output, which can no longer be sent.
        self.dataBuffer, self._tempDataBuffer, self._tempDataLen = b"", [], 0

    def pauseProducing(self) -> None:
        """Read no more. The reactor is told only if input comes: most clients wait for their
        answers, and two system calls for each wait would take a tenth of a busy node's time."""
        self._is_paused = True

    def resumeProducing(self) -> None:
        self._is_paused = False
        super().resumeProducing()

    def doRead(self) -> Any:
        return self.stopReading() if self._is_paused else super().doRead()

    def read_ready(self) -> BaseException | None:
        """Read what is there and give it to the protocol; called by :class:`FastLoop`.

        :return: why the connection is over; None where it is not.
        """
        if self._is_paused:
            self.stopReading()
            return None
        try:
            data = self._recv(self.expected)
        except BlockingIOError:
            return None
        except OSError:
            return CONNECTION_LOST
        if not data:
            return CONNECTION_DONE
        # A buffer of 64 KiB for a request of 30 bytes costs more than the request.
        self.expected = LARGE_READ if len(data) == self.expected else SMALL_READ
        try:
            self.protocol.dataReceived(data)
        except Exception as error:
            log.err()
            return error
        return None

    def write(self, data: bytes) -> None:
        """Send now if nothing is queued; queue what is left."""
        if self._queued or self.TLS:
            tcp.Server.write(self, data)
            return
        try:
            sent = self._send(data)
        except OSError:
            # The socket is full, broken or closed. Twisted's own write finds out which, and tells
            # the protocol as usual.
            sent = 0
        if sent < len(data):
            tcp.Server.write(self, data[sent:])


class FastPort(tcp.Port):
    """A TCP port whose connections are :class:`FastTransport`."""

    transport: type[tcp.Server] = FastTransport

    def doRead(self) -> None:
        """Accept a few connections. Twisted raises their number while more wait."""
        self.numberAccepts = ACCEPTS
        super().doRead()


def fast_loop(reactor: Any, clock: IClock) -> FastLoop | None:
    """Make the replacement for the loop of a reactor; None where it is not the epoll reactor."""
    if not hasattr(select, "epoll"):
        return None
    from twisted.internet.epollreactor import EPollReactor

    # A subclass may have an iteration of its own.
    return FastLoop(reactor, clock) if type(reactor) is EPollReactor else None


def _is_client(selectable: object) -> bool:
    return type(selectable) is FastTransport and not selectable.is_peer


class FastLoop:
    """The iterations of one epoll reactor.

    :param reactor: left as it is until :meth:`install`.
    """

    def __init__(self, reactor: Any, clock: IClock) -> None:
        self._reactor = reactor
        self._call_later = clock.callLater
        self._is_running = False
        self._next_bulk = 0
        self._postponed: dict[int, None] = {}
        self._calls: list[Callable[[], None]] = []

    def install(self) -> None:
        """Replace the reactor's iteration, from the next one on, unless it is replaced already."""
        vars(self._reactor).setdefault("doIteration", self._run)

    def uninstall(self) -> None:
        """Give the reactor its own iteration back."""
        if self._reactor.doIteration == self._run:
            del self._reactor.doIteration

    def call_at_end(self, call: Callable[[], None]) -> None:
        """Call at the end of this iteration; soon, if none is running."""
        if self._is_running:
            self._calls.append(call)
        else:
            self._call_later(0.0, call)

    def _run(self, delay: float | None) -> None:
        self._is_running = True
        try:
            for _ in range(ITERATIONS):
                is_busy = self._read_ready(delay)
                if self._calls:
                    # Calls that these calls add run at the end of the next iteration.
                    calls, self._calls = self._calls, []
                    for call in calls:
                        call()
                is_due = self._postponed or self._reactor.threadCallQueue
                if not is_busy or is_due or not self._reactor.running:
                    return
                delay = 0.0
        finally:
            self._is_running = False
            if self._calls:
                calls, self._calls = self._calls, []
                for call in calls:
                    self._call_later(0.0, call)

    def _read_ready(self, delay: float | None) -> bool:
        reactor = self._reactor
        selectables = reactor._selectables
        events = reactor._poller.poll(-1 if delay is None else delay, len(selectables) or 1)
        bulk: list[int] = []
        are_many = len(events) > MANY_EVENTS or self._postponed
        for descriptor, event in self._in_time(dict(events)) if are_many else events:
            selectable = selectables.get(descriptor)
            if event == _READABLE and type(selectable) is FastTransport:
                if selectable.expected == LARGE_READ and not selectable.is_peer:
                    bulk.append(descriptor)
                    continue
                reason = selectable.read_ready()
                if reason is not None:
                    reactor._disconnectSelectable(selectable, reason, True)
            elif selectable is not None:
                log.callWithLogger(
                    selectable, reactor._doReadOrWrite, selectable, descriptor, event
                )
        if bulk:
            self._read_bulk(bulk)
        return bool(events)

    def _in_time(self, events: dict[int, int]) -> Iterator[tuple[int, int]]:
        """Yield the events for which there is time; epoll reports the others again. New events go
        first, so that one request does not wait for a burst of thousands."""
        selectables, earlier = self._reactor._selectables, self._postponed
        late: list[int] = []
        seconds = max(READ_SECONDS, len(events) * EVENT_SECONDS)
        deadline = monotonic() + seconds
        for descriptor, event in events.items():
            if descriptor not in earlier:
                if monotonic() > deadline and _is_client(selectables.get(descriptor)):
                    late.append(descriptor)
                else:
                    yield descriptor, event
        waiting = (descriptor for descriptor in earlier if descriptor in events)
        deadline = monotonic() + seconds
        for descriptor in waiting:
            yield descriptor, events[descriptor]
            if monotonic() > deadline:
                break
        self._postponed = dict.fromkeys(chain(waiting, late))

    def _read_bulk(self, descriptors: list[int]) -> None:
        """Read some of the connections with much input. If there are many, they take turns."""
        reactor, count = self._reactor, len(descriptors)
        if count > BULK_READS:
            self._next_bulk = start = (self._next_bulk + BULK_READS) % count
            descriptors = (descriptors + descriptors)[start : start + BULK_READS]
        for descriptor in descriptors:
            selectable = reactor._selectables.get(descriptor)
            # The connection may have closed meanwhile, and another one may have its descriptor.
            if type(selectable) is FastTransport and selectable.expected == LARGE_READ:
                reason = selectable.read_ready()
                if reason is not None:
                    reactor._disconnectSelectable(selectable, reason, True)
