"""Timeouts of client connections, and how connections are closed.

========== ========================================== ==========================================
timeout    starts                                     when it expires
========== ========================================== ==========================================
handshake  when the connection is accepted            the connection is closed
command    at the first byte of a command; restarts   the client gets an error, and the
           when paused reading resumes                connection is closed
download   when the socket of a download is full      the connection is closed
ping       when a WebSocket opens, and at each ping   the next ping is sent; the connection is
                                                      closed if it was silent since the last one
closing    when the node closes the connection        it is aborted if the client reads nothing
========== ========================================== ==========================================

Each kind is one :class:`ConnectionTimeout`, which uses a single timer for all connections, and none
when no connection is waiting. Receiving a few bytes does not extend a timeout, so a client that
sends one byte per second is closed too.

TCP keep-alive detects clients that vanish without closing (:func:`set_socket_options`).
"""

import contextlib
import select
import socket
from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final

from twisted.protocols.tls import TLSMemoryBIOProtocol

from nuntwist.base.addresses import peer_name
from nuntwist.base.clock import IClock, cancel_timer

CHECKS: Final = 20
"""The maximum number of times that expired connections are looked for in one timeout period. A
timeout may therefore fire late by this fraction of the period."""
EXPIRED_AT_ONCE: Final = 64
"""The maximum number of connections that time out in one reactor iteration. Closing thousands at
once would delay other work."""
PING_SECONDS: Final = 25.0
"""The time between two pings to a WebSocket. Proxies close connections that are idle for 60 s."""
PONG_SECONDS: Final = 10.0
"""The time in which a client of the JSON dialect has to respond to a ping."""
EXTRA_WAIT_BYTES: Final = 64 << 10
MAX_EXTRA_WAITS: Final = 3
"""A ping may be queued behind other output, even in a proxy. So ``PONG_SECONDS`` is granted again
for each ``EXTRA_WAIT_BYTES`` that may precede the ping, at most this many times."""
PAUSED_DOWNLOAD_SECONDS: Final = 600.0
"""How long a client may read nothing of a file. A proxy's buffers can hide minutes of reading."""
LINGER_SECONDS: Final = 1.0
"""How long the node keeps reading from a connection after half-closing it."""
CLOSING_SECONDS: Final = 15.0
"""How long a closing connection is kept while the client reads none of the remaining output."""
KEEP_ALIVE: Final = (
    ("TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE", 30),
    ("TCP_KEEPINTVL", 10),
    ("TCP_KEEPCNT", 3),
)
"""The TCP keep-alive options: idle seconds before the first probe (macOS names this option
differently), seconds between probes, and the number of probes. The defaults take over two hours."""
VANISHED_MS: Final = 60_000
"""TCP_USER_TIMEOUT: the kernel drops a client that does not acknowledge or read data for this long.
Keep-alive does not cover that case, because no probes are sent while data is in flight."""


class ConnectionTimeout:
    """Calls a function for each connection whose timeout has expired.

    All connections have the same time limit, so they expire in the order in which they were
    started. One delayed call for the first of them is enough.

    :param limit: in seconds; 0 for no timeout.
    :param expire: called with the expired connection; it may restart the timeout.
    """

    def __init__(self, limit: float, clock: IClock, expire: Callable[[Any], object]) -> None:
        self.limit = limit
        self._call_later = clock.callLater
        self._seconds = clock.seconds
        self._expire = expire
        # Unlike a dict, an OrderedDict finds its first key in constant time after many removals.
        self._since: OrderedDict[Any, float] = OrderedDict()
        self._call: Any = None

    def __contains__(self, connection: object) -> bool:
        return connection in self._since

    def start(self, connection: object) -> None:
        """Start or restart the timeout of a connection."""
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
        cancel_timer(self._call)
        self._call = None

    def _check(self) -> None:
        now = self._seconds()
        try:
            for _ in range(EXPIRED_AT_ONCE):
                connection, since = next(iter(self._since.items()), (None, now))
                if connection is None or since + self.limit > now:
                    return
                # The callback may cancel or start other timeouts, so the timer is set only after
                # the loop.
                del self._since[connection]
                self._expire(connection)
        finally:
            self._call = None
            if self._since:
                left = next(iter(self._since.values())) + self.limit - self._seconds()
                delay = 0.0 if left <= 0.0 else max(left, self.limit / CHECKS)
                self._call = self._call_later(delay, self._check)


class Closing:
    """Tracks the connections that the node is closing, until they are closed (lingering close).

    Closing a socket with unread input sends a TCP reset, which can destroy the last reply. So the
    node half-closes first, and reads and discards input for a moment.

    Some clients never read their remaining output, or never respond to the TLS shutdown. Twisted
    would wait for them forever, so they are aborted after a time.

    :param aborted: called with the address of each client whose connection had to be aborted.
    """

    def __init__(self, clock: IClock, aborted: Callable[[str], object]) -> None:
        self._timeout = ConnectionTimeout(LINGER_SECONDS, clock, self._check)
        self._aborted = aborted
        self._progress: dict[Any, tuple[int, int]] = {}

    def __len__(self) -> int:
        return len(self._progress)

    def close(self, transport: Any) -> None:
        """Begin a lingering close of a connection on which input may still arrive."""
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
        """Stop tracking a connection that has closed; ignore one that was not tracked."""
        if self._progress.pop(transport, None) is not None:
            self._timeout.cancel(transport)

    def leave_to_exit(self) -> None:
        """Stop polling the remaining connections, because the process is about to exit. The kernel
        then closes them, which is much faster than the reactor's cleanup of each connection."""
        for transport in tuple(self._progress):
            below = below_tls(transport)
            if hasattr(below, "stopReading") and not unsent_bytes(transport):
                below.stopReading()
                below.stopWriting()
                self.gone(transport)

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
        self._progress[transport] = left, stalled
        self._timeout.start(transport)
        # The transport closes when all output has been sent. This call comes last, because a
        # half-closed transport closes within it, which calls ``gone``.
        below_tls(transport).loseConnection()


def below_tls(transport: Any) -> Any:
    """Return the underlying socket transport, below any TLS layers."""
    while isinstance(transport, TLSMemoryBIOProtocol):
        transport = transport.transport
    return transport


def unsent_bytes(transport: Any) -> int:
    """Return the size of Twisted's send buffer; 0 for a transport of an unknown type."""
    below = below_tls(transport)
    waiting = len(getattr(below, "dataBuffer", b"")) - getattr(below, "offset", 0)
    return int(waiting + getattr(below, "_tempDataLen", 0))


def has_unread_input(transport: Any) -> bool:
    """Whether the socket has input that the node has not read, or not decrypted, yet."""
    if getattr(transport, "queued_input", b""):
        return True
    below = below_tls(transport)
    if not hasattr(below, "getHandle") or not below.connected:
        return False
    try:
        return bool(below.getHandle().recv(1, socket.MSG_PEEK))
    except OSError:
        return False


def abort_if_abandoned(transport: Any) -> bool:
    """Abort a connection that its client has closed, and return whether it did.

    A client may give up while it waits in the listen backlog. The reactor then reads its request
    first, and would see the end of the stream only after the request has been served.
    """
    below = below_tls(transport)
    if not hasattr(below, "getHandle") or not below.connected:
        return False
    try:
        is_abandoned = not below.getHandle().recv(1, socket.MSG_PEEK)
    except OSError as error:
        is_abandoned = isinstance(error, ConnectionError)
    if is_abandoned:
        transport.abortConnection()
    return is_abandoned


def is_quiet(transport: Any) -> bool:
    """Whether a transport can close at once, without losing input, output or a TLS handshake."""
    if getattr(transport, "is_handshaking", False):
        return False
    if unsent_bytes(transport) or has_unread_input(transport):
        return False
    below = below_tls(transport)
    if not (hasattr(below, "getHandle") and below.connected and hasattr(select, "poll")):
        return True
    # Twisted closes a socket only when it is writable, which a client can prevent by not reading.
    poller = select.poll()
    poller.register(below.getHandle(), select.POLLOUT)
    return bool(poller.poll(0))


def set_socket_options(transport: Any, vanished_ms: int = VANISHED_MS) -> None:
    """Enable TCP_NODELAY, and the options that detect a vanished client.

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
