"""Timeouts of client connections, and how connections are closed.

========== ========================================== ==========================================
timeout    begins                                     ends
========== ========================================== ==========================================
handshake  with the connection                        the connection is closed
command    with a command that has not ended; anew    the client is told, and the connection is
           when the node reads the connection again   closed
ping       when a WebSocket opens, and with each      the next ping is sent; the connection is
           ping                                       closed if nothing came since the last one
closing    when the node closes the connection        it is aborted if the client takes nothing
========== ========================================== ==========================================

All are a :class:`Timeout`: one delayed call for all connections, and none while there is nothing to
wait for. Bytes of a handshake or a command do not extend its time, so a client that sends one a
second is closed as well.

The operating system finds clients that have vanished without closing (:func:`set_socket_options`).
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable
from typing import Any, Final

from twisted.protocols.tls import TLSMemoryBIOProtocol

from nuntwist.base.addresses import peer_name
from nuntwist.base.clock import IClock

CHECKS: Final = 20
"""The most checks within one timeout period. A connection may expire one check late."""
EXPIRED_AT_ONCE: Final = 64
"""Connections that expire in one turn: thousands that came together would hold up all others."""
PING_SECONDS: Final = 25.0
"""The time between two pings to a WebSocket. Proxies close connections that are idle for 60 s."""
PONG_SECONDS: Final = 10.0
"""The time in which a client of the JSON dialect has to answer a ping."""
LINGER_SECONDS: Final = 1.0
"""How long a connection is read after the node has closed its own side."""
CLOSING_SECONDS: Final = 15.0
"""How long a closed connection stays open while the client takes nothing of what is left for it."""
KEEP_ALIVE: Final = (
    ("TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE", 30),
    ("TCP_KEEPINTVL", 10),
    ("TCP_KEEPCNT", 3),
)
"""When the system probes a silent client (seconds; macOS has another name for this option), the
time between probes (seconds), and their number. Its own defaults take over two hours."""
VANISHED_MS: Final = 60_000
"""Milliseconds after which the system drops a client that does not acknowledge or read its data.
Keep-alive probes do not cover this, because none are sent while data is in flight."""


class Timeout:
    """Calls a function for each connection that is not done in time.

    All connections have the same time limit, so they expire in the order in which they were
    started. One delayed call for the first of them is enough.

    :param limit: in seconds; 0 for no timeout.
    :param expire: is given the connection, which it may start again.
    """

    def __init__(
        self,
        limit: float,
        clock: IClock,
        expire: Callable[[Any], object],
    ) -> None:
        self.limit = limit
        self._call_later = clock.callLater
        self._seconds = clock.seconds
        self._expire = expire
        self._since: dict[Any, float] = {}
        self._call: Any = None

    def __contains__(self, connection: object) -> bool:
        return connection in self._since

    def start(self, connection: object) -> None:
        """Start the time of a connection, or restart it."""
        if self.limit:
            self._since.pop(connection, None)
            self._since[connection] = self._seconds()
            if self._call is None:
                self._call = self._call_later(self.limit, self._check)

    def cancel(self, connection: object) -> None:
        """Cancel the timeout of a connection that has finished in time or is closed."""
        self._since.pop(connection, None)

    def stop(self) -> None:
        """Cancel all timeouts, and ignore further calls of ``start``."""
        self.limit = 0.0
        self._since.clear()
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def _check(self) -> None:
        now = self._seconds()
        try:
            for _ in range(EXPIRED_AT_ONCE):
                connection, since = next(iter(self._since.items()), (None, now))
                if connection is None or since + self.limit > now:
                    return
                # Expiring may cancel or start other timeouts. The delayed call is set after the
                # loop.
                del self._since[connection]
                self._expire(connection)
        finally:
            self._call = None
            if self._since:
                left = next(iter(self._since.values())) + self.limit - self._seconds()
                delay = 0.0 if left <= 0.0 else max(left, self.limit / CHECKS)
                self._call = self._call_later(delay, self._check)


class Closing:
    """Connections that the node has closed, and that are not gone yet.

    A socket that is closed with unread input sends a reset, and the last answer is lost. So the
    node closes its own side first, and reads on for a moment; the protocol ignores what comes.

    Some clients never read their remaining output, or never answer the TLS shutdown. Twisted would
    wait for them forever, so they are aborted after a time.

    :param aborted: is given the address of each client that was not waited for any longer.
    """

    def __init__(
        self,
        clock: IClock,
        aborted: Callable[[str], object],
    ) -> None:
        self._timeout = Timeout(LINGER_SECONDS, clock, self._check)
        self._aborted = aborted
        self._progress: dict[Any, tuple[int, int]] = {}

    def __len__(self) -> int:
        return len(self._progress)

    def close(self, transport: Any) -> None:
        """Close a connection on which input may still come."""
        if below_tls(transport) is transport and hasattr(transport, "loseWriteConnection"):
            transport.loseWriteConnection()
            transport.resumeProducing()
        else:
            transport.loseConnection()
        self.watch(transport)

    def watch(self, transport: Any) -> None:
        """Abort a closing connection later, unless it has ended by then."""
        if transport not in self._progress:
            self._progress[transport] = unsent_bytes(transport), 0
            self._timeout.start(transport)

    def gone(self, transport: Any) -> None:
        """A connection is gone, whether it was closed here or not."""
        if self._progress.pop(transport, None) is not None:
            self._timeout.cancel(transport)

    def stop(self) -> None:
        """Stop waiting for connections to close."""
        self._timeout.stop()

    def _check(self, transport: Any) -> None:
        before, stalled = self._progress[transport]
        left = unsent_bytes(transport)
        stalled = stalled + 1 if left == before else 0
        if stalled * LINGER_SECONDS >= CLOSING_SECONDS:
            self.gone(transport)
            self._aborted(peer_name(transport))
            transport.abortConnection()
            return
        # The transport closes when all output has been sent.
        below_tls(transport).loseConnection()
        self._progress[transport] = left, stalled
        self._timeout.start(transport)


def below_tls(transport: Any) -> Any:
    """The transport that has the socket."""
    while isinstance(transport, TLSMemoryBIOProtocol):
        transport = transport.transport
    return transport


def unsent_bytes(transport: Any) -> int:
    """Bytes that wait for the socket, as far as that is known."""
    below = below_tls(transport)
    waiting = len(getattr(below, "dataBuffer", b"")) - getattr(below, "offset", 0)
    return int(waiting + getattr(below, "_tempDataLen", 0))


def has_unread_input(transport: Any) -> bool:
    """Whether bytes have arrived that the node has not read; then the client is not silent."""
    below = below_tls(transport)
    if not hasattr(below, "getHandle") or not below.connected:
        return False
    try:
        return bool(below.getHandle().recv(1, socket.MSG_PEEK))
    except OSError:
        return False


def set_socket_options(transport: Any, vanished_ms: int = VANISHED_MS) -> None:
    """Send small writes at once, and notice that the other side has vanished.

    :param vanished_ms: see :data:`VANISHED_MS`.
    """
    below = below_tls(transport)
    handle: Any = below.getHandle() if hasattr(below, "getHandle") else None
    if getattr(handle, "family", None) not in (socket.AF_INET, socket.AF_INET6):
        return
    transport.setTcpNoDelay(True)
    transport.setTcpKeepAlive(True)
    with contextlib.suppress(OSError):
        for name, value in (*KEEP_ALIVE, ("TCP_USER_TIMEOUT", vanished_ms)):
            # Not every system has all of these options.
            if hasattr(socket, name):
                handle.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
