"""What all client connections of a node share: limits, timeouts, and the log of refusals.

Each transport is given the same :class:`ConnectionPolicy`. It also counts what is refused or closed
and logs it. Any client can cause such log lines, so the first event is logged at once, and the next
ones once a minute with their number (:class:`LogThrottle`).

A connection is the protocol of a client. Besides its ``transport`` it has two methods: ``abort``
closes it at once, and ``timed_out`` closes it because a handshake or a command takes too long.
``timed_out`` returns the address of the client for the log, or None if the connection stays.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from typing import Any, Final

from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.access.tokens.login_throttle import address_of
from nuntwist.base.addresses import peer_name
from nuntwist.base.clock import IClock
from nuntwist.base.metrics import Counters
from nuntwist.net.proxy import TrustedProxies, headers_in
from nuntwist.net.timeouts import CLOSING_SECONDS, PONG_SECONDS, Closing, Timeout, has_unread_input
from nuntwist.net.tls import failed_tls
from nuntwist.sessions.eviction import VISITOR, Holder, holder_of, victims

LOG_SECONDS: Final = 60.0
"""Time between two log lines for the same reason."""
MOST_REASONS: Final = 16
"""Reasons that are logged separately."""
OTHER_REASONS: Final = "other reasons"
COUNTED_BYTES: Final = 16 << 10
"""Unfinished commands up to this length are not counted in :class:`BufferMemory`."""
LONGEST_HEAD: Final = 16 << 10
"""Bytes of the head of an HTTP request."""
EVENTS: Final = {
    "refused_connections": (
        "connections refused as there were too many (NUN_MAX_CONNECTIONS,"
        " NUN_MAX_CONNECTIONS_PER_ADDRESS, ulimit -n)"
    ),
    "slowed": "connections slowed down to {rate:g} commands a second (NUN_COMMAND_RATE)",
    "unfinished_closed": (
        "connections closed as unfinished commands had over {input_total:,} bytes in total"
    ),
    "unread_closed": (
        "connections closed as unread answers had over {input_total:,} bytes in total"
    ),
    "late_handshakes": "connections closed as their handshake took over {handshake:g} s",
    "late_commands": "connections closed as a command had not ended after {command:g} s",
    "idle_closed": "WebSocket connections closed as they did not answer a ping in time",
    "cut_off": f"closed connections aborted as the client took nothing for {CLOSING_SECONDS:g} s",
    "proxies_refused": "connections refused on a port for proxies (haproxy:)",
    "pages_refused": "web pages refused because of their origin (NUN_ALLOWED_ORIGINS)",
    "nodes_refused": "connections of nodes refused because of their certificate (NUN_PEER_CA)",
    "failed_downloads": "files of the public directory that could not be sent (NUN_PUBLIC_DIR)",
    "failed_handshakes": "failed TLS handshakes",
}
"""What the log says of each event, by its counter."""

_log = Logger()


class LogThrottle:
    """Logs frequent events: the first one at once, then once a minute, for each reason.

    There is no timer, so the last events are not logged if none follows.

    :param log: is given the number of events, the address of the last one, and the reason.
    """

    def __init__(self, clock: IClock, log: Callable[[int, str, str], object]) -> None:
        self._seconds = clock.seconds
        self._write = log
        self._next: dict[str, float] = {}
        self._events: dict[str, int] = {}

    def add(self, address: str, reason: str = "") -> None:
        now = self._seconds()
        if reason not in self._next and len(self._next) >= MOST_REASONS:
            for old in [old for old, until in self._next.items() if until <= now]:
                del self._next[old]
                self._events.pop(old, None)
            if len(self._next) >= MOST_REASONS:
                reason = OTHER_REASONS
        events = self._events[reason] = self._events.get(reason, 0) + 1
        if now >= self._next.get(reason, now):
            self._next[reason] = now + LOG_SECONDS
            del self._events[reason]
            self._write(events, address, reason)


class ConnectionLimit:
    """Limits how many connections there are, in total and from one address.

    Connections over a limit are closed as they are accepted, before any memory is used for them. A
    port may take a few more (``spare``), which need not be clients.

    A connection of a trusted proxy counts towards the total, and towards the limit of an address
    once its client is known (:meth:`add_client`). A unix socket has no address.

    :param total: the limit of all connections; 0 for any number.
    :param per_address: the limit for one address; 0 for any number.
    :param refused: is told of each connection that was refused.
    :param trusted: the proxies, whose own address has no limit.
    """

    def __init__(
        self,
        total: int,
        per_address: int,
        refused: Callable[[str], object],
        trusted: TrustedProxies,
    ) -> None:
        self._total, self._per_address = total, per_address
        self._refused = refused
        self._trusted = trusted
        self._count = 0
        self._by_address = Counter[str]()

    def add(self, host: str | None, spare: int = 0) -> bool:
        """Count a connection, if it is within the limits.

        :param host: None for a unix socket.
        :param spare: how many connections beyond the limits there may be.
        """
        if self._total and self._count >= self._total + spare:
            self.refuse(host)
            return False
        if not self.add_client(host, spare):
            return False
        self._count += 1
        return True

    def remove(self, host: str | None) -> None:
        """Stop counting a closed connection."""
        self._count -= 1
        self.remove_client(host)

    def add_client(self, host: str | None, spare: int = 0) -> bool:
        """Count the address of a client, if it is within the limit; as for :meth:`add`."""
        if host is None or self._trusted.includes(host):
            return True
        address = address_of(host)
        if self._per_address and self._by_address[address] >= self._per_address + spare:
            self.refuse(host)
            return False
        self._by_address[address] += 1
        return True

    def remove_client(self, host: str | None) -> None:
        """Stop counting a client that has disconnected."""
        if host is None or self._trusted.includes(host):
            return
        address = address_of(host)
        self._by_address[address] -= 1
        if not self._by_address[address]:
            del self._by_address[address]

    def is_over(self, host: str | None) -> bool:
        """Whether a connection that was counted is one of the spare ones."""
        of_address = self._by_address[address_of(host or "")]
        return 0 < self._total < self._count or 0 < self._per_address < of_address

    def refuse(self, host: str | None) -> None:
        """Report that a connection was refused."""
        self._refused(f"{host or 'a unix socket'}, with {self._count} connected")


class BufferMemory:
    """The memory of one kind of buffer of all connections: for input that has not run, or for
    answers that the clients have not read.

    Each command has a limit, but thousands of connections may each hold back the end of a long one.
    Where the sum is over the limit, connections are closed (:mod:`nuntwist.sessions.eviction`).
    Small buffers are not counted.

    :param limit: the most bytes that all connections may hold together.
    :param closed: is told of each connection that was closed.
    """

    def __init__(self, limit: int, closed: Callable[[str], object]) -> None:
        self._limit = limit
        self._closed = closed
        self._sizes: dict[Any, int] = {}
        self.total = 0

    def set_size(self, connection: Any, size: int) -> None:
        """Set the bytes that a connection holds; 0 if it is gone."""
        self.total -= self._sizes.pop(connection, 0)
        if size > COUNTED_BYTES:
            self._sizes[connection] = size
            self.total += size
            if self.total > self._limit:
                self._close_largest()

    def _close_largest(self) -> None:
        sizes = self._sizes.copy()
        for connection in victims(sizes, self.total, self._limit, _holder):
            self.set_size(connection, 0)
            self._closed(f"{_peer_of(connection)}, which held {sizes[connection]} bytes")
            connection.abort("the buffers of all connections take too much memory")


def _peer_of(connection: Any) -> str:
    """Prefer the session's address; the transport's may be a proxy's."""
    session = getattr(connection, "session", None)
    return peer_name(connection.transport) if session is None else session.peer


def _holder(connection: Any) -> Holder:
    """An HTTP request has no session before its body is complete."""
    session = getattr(connection, "session", None)
    return holder_of(session) if session else Holder(VISITOR, address_of(_peer_of(connection)))


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicySettings:
    """The settings of a :class:`ConnectionPolicy`; see docs/reference/settings.md.

    :ivar connections: the limit of all connections; 0 for any number.
    :ivar per_address: connections from one address; 0 for any number.
    :ivar handshake: seconds for a handshake, or for the head of an HTTP request; 0 for any time.
    :ivar command: seconds for a command, message or body that has begun; 0 for any time.
    :ivar ping: seconds between two pings to a WebSocket; 0 for none.
    :ivar rate: commands a second of a connection; 0 for any number.
    :ivar proxies: addresses and networks of trusted proxies.
    :ivar input_total: bytes of unfinished commands, of all connections.
    """

    connections: int = 0
    per_address: int = 0
    handshake: float = 10.0
    command: float = 60.0
    ping: float = 0.0
    rate: int = 0
    proxies: tuple[str, ...] = ()
    input_total: int = 128 << 20


class ConnectionPolicy:
    """What the transports share.

    :ivar trusted: the proxies that may name the address of a client.
    """

    def __init__(
        self,
        counters: Counters,
        clock: IClock,
        settings: PolicySettings | None = None,
    ) -> None:
        settings = settings or PolicySettings()
        self._counters = counters
        self._throttles = {name: LogThrottle(clock, partial(self._log, name)) for name in EVENTS}
        self.settings, self.call_later, self.seconds = settings, clock.callLater, clock.seconds
        self.trusted = TrustedProxies(settings.proxies)
        self.connections = ConnectionLimit(
            settings.connections,
            settings.per_address,
            partial(self.report, "refused_connections"),
            self.trusted,
        )
        self.input_memory = BufferMemory(
            settings.input_total, partial(self.report, "unfinished_closed")
        )
        self.output_memory = BufferMemory(
            settings.input_total, partial(self.report, "unread_closed")
        )
        self._has_warned_of_proxy = False
        self.handshakes = Timeout(settings.handshake, clock, self._late_handshake)
        self.commands = Timeout(settings.command, clock, partial(self._late, "late_commands"))
        self.pings = Timeout(settings.ping, clock, lambda websocket: websocket.ping())
        self.pongs = Timeout(PONG_SECONDS, clock, lambda websocket: websocket.pong_is_due())
        self.closing = Closing(clock, partial(self.report, "cut_off"))

    def report(self, event: str, address: str, reason: str = "") -> None:
        """Count an event, and log it now and then.

        :param event: one of ``EVENTS``.
        :param address: the address of the client, and any details for the log.
        :param reason: each reason is logged separately, so use only a few different ones.
        """
        setattr(self._counters, event, getattr(self._counters, event) + 1)
        self._throttles[event].add(address, reason)

    def client_behind(self, host: str | None, forwarded: Sequence[bytes]) -> str | None:
        """As :meth:`TrustedProxies.client_behind`; warn once of a proxy that is not trusted."""
        if forwarded and not self._has_warned_of_proxy and not self.trusted.includes(host):
            self._has_warned_of_proxy = True
            _log.warn(
                "{host} sends X-Forwarded-For, but is not in NUN_TRUSTED_PROXIES. If it is your"
                " proxy, add it there: until then all its visitors share the limits of one address",
                host=host or "a unix socket",
            )
        return self.trusted.client_behind(host, forwarded)

    def peer_in(self, transport: Any, request: bytes) -> str:
        """Return the address that pays for parsing an HTTP request: the client's, also if a trusted
        proxy has sent it."""
        host = getattr(transport.getPeer(), "host", None)
        if not self.trusted.includes(host):
            return peer_name(transport)
        forwarded = headers_in(request[:LONGEST_HEAD].partition(b"\r\n\r\n")[0], b"x-forwarded-for")
        return self.trusted.client_behind(host, forwarded) or peer_name(transport)

    def track_input(self, connection: Any, size: int, is_new: bool, waiting: int = 0) -> bool:
        """Limit the time and the memory of a command that has begun to arrive.

        :param size: bytes that the connection holds of it; 0 if there is none.
        :param is_new: whether an earlier one has ended, so that this one has the whole time.
        :param waiting: bytes of earlier commands that have not run yet.
        :return: whether there is one.
        """
        if not size:
            self.commands.cancel(connection)
        elif is_new or connection not in self.commands:
            self.commands.start(connection)
        self.input_memory.set_size(connection, size + waiting)
        return size > 0

    def connection_lost(self, connection: Any, reason: Failure, port: str) -> None:
        """A connection is gone; report it if its TLS handshake has failed.

        :param reason: the argument of its ``connectionLost``.
        :param port: the kind of the port: TCP, WebSocket or HTTP.
        """
        self.forget(connection)
        self.output_memory.set_size(connection, 0)
        self.closing.gone(connection.transport)
        failed = failed_tls(connection.transport, reason)
        if failed is not None:
            why, is_certificate = failed
            event = "nodes_refused" if is_certificate else "failed_handshakes"
            self.report(event, f"{peer_name(connection.transport)} ({port})", why)

    def forget(self, connection: Any) -> None:
        """Cancel the timeouts of a connection from which no more input is expected."""
        for timeout in (self.handshakes, self.commands, self.pings, self.pongs):
            timeout.cancel(connection)
        self.input_memory.set_size(connection, 0)

    def stop(self) -> None:
        """The node has stopped: cancel all timeouts."""
        for timeout in (self.handshakes, self.commands, self.pings, self.pongs, self.closing):
            timeout.stop()

    def _late_handshake(self, connection: Any) -> None:
        if has_unread_input(connection.transport):
            # The node is late, not the client.
            self.handshakes.start(connection)
        else:
            self._late("late_handshakes", connection)

    def _late(self, event: str, connection: Any) -> None:
        address = connection.timed_out()
        if address is not None:
            self.report(event, address)

    def _log(self, event: str, count: int, last: str, reason: str) -> None:
        text = EVENTS[event].format(**asdict(self.settings)) + ": {count}, the last one from {last}"
        _log.warn(text + ": {reason}" * bool(reason), count=count, last=last, reason=reason)
