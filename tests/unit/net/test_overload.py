"""How a node admits WebSocket clients that arrive faster than it can serve them."""

import math
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.protocol import connectionDone

from nuntwist.core.scheduling.scheduler import MANY_ADDRESSES
from nuntwist.core.sessions.cpu_usage import NEWCOMERS
from nuntwist.net.http.handlers import HttpHandler
from nuntwist.net.proxy import TrustedProxies
from nuntwist.testing import UPGRADE, MemoryNode, MemoryTransport
from tests.support.memory_nodes.busy_node import MS, BusyClock, call, page_at, run
from tests.support.memory_nodes.rules import Site

REQUEST = UPGRADE % b"/v1/ws"
ACCEPTED = b"HTTP/1.1 101"
FIRST_TOKEN = b"POST /accounts/token HTTP/1.1\r\nHost: test\r\nContent-Length: 0\r\n\r\n"
CHECK = b"HEAD /readyz HTTP/1.1\r\nHost: test\r\n%b\r\n"
PROXY = "10.0.0.9"
PORTS = pytest.mark.parametrize("port", ["http", "websocket"])


def address(number: int) -> str:
    return f"10.1.{number // 250}.{number % 250}"


class Rush:
    """A node whose handshakes take simulated time."""

    def __init__(self) -> None:
        self.clock = BusyClock()
        self.node = Site('[keys."{key}"]\nlist = "anyone"', MemoryNode(clock=self.clock)).node
        self.scheduler = self.node.core.pipeline.scheduler
        self.node.policy.trusted = TrustedProxies([PROXY])

    def queue(self, count: int, seconds: float) -> None:
        """Queue handshakes from different addresses, which together take ``seconds``."""
        for number in range(count):
            self.scheduler.admit(address(number), lambda: self.clock.spend(seconds / count))

    def connect(self, host: str, port: str = "http", data: bytes = REQUEST) -> tuple[Any, Any]:
        """Send a request on a new connection, and return the protocol and the transport."""
        factory: Any = self.node.site if port == "http" else self.node.site.frames
        transport: Any = MemoryTransport()
        transport.peerAddr = IPv4Address("TCP", host, 1)
        protocol = factory.buildProtocol(transport.peerAddr)
        protocol.makeConnection(transport)
        protocol.dataReceived(data)
        return protocol, transport


@PORTS
def test_a_crowd_that_fits_before_its_clients_give_up_is_admitted(port: str) -> None:
    rush = Rush()
    rush.queue(460, 30.0)
    _, last = rush.connect("10.0.0.2", port)
    rush.clock.advance(76.0)
    assert last.value().startswith(ACCEPTED)
    assert not rush.node.core.counters.overload_refused


@PORTS
def test_the_excess_is_turned_away_without_a_handshake(port: str) -> None:
    rush = Rush()
    rush.queue(460, 75.0)
    _, last = rush.connect("10.0.0.2", port)
    rush.clock.advance(76.0)
    assert last.value().startswith(b"HTTP/1.1 503")
    assert ACCEPTED not in last.value()
    assert rush.node.core.counters.overload_refused == 1


@PORTS
def test_a_page_is_turned_away_with_a_close_code(port: str) -> None:
    rush = Rush()
    rush.queue(460, 75.0)
    request = REQUEST.replace(b"Host:", b"Origin: http://test\r\nHost:")
    _, last = rush.connect("10.0.0.2", port, request)
    rush.clock.advance(76.0)
    assert last.value().startswith(ACCEPTED)
    assert last.value().endswith(b"Accept: ICX+Yqv66kxgM0FcWaLWlFLwTAI=\r\n\r\n\x88\x02\x0f\xad")


@PORTS
def test_clients_that_have_left_take_no_turns(port: str) -> None:
    rush = Rush()
    for _ in range(200):
        rush.scheduler.submit(None, lambda: rush.clock.spend(10 * MS))
    for number in range(50):
        protocol, _ = rush.connect(address(number), port)
        protocol.connectionLost(connectionDone)
    _, waiting = rush.connect("10.0.0.2", port)
    run(rush.clock, 50 * MS, [])
    assert waiting.value().startswith(ACCEPTED)


@PORTS
def test_a_client_that_gave_up_in_the_listen_backlog_gets_no_handshake(port: str) -> None:
    rush = Rush()
    rush.queue(10, 0.1)
    _, transport = rush.connect("10.0.0.2", port)
    transport.connected = True
    transport.getHandle = lambda: Mock(recv=lambda *_: b"")
    rush.clock.advance(1.0)
    assert transport.aborted
    assert not transport.value()


@pytest.mark.parametrize("seconds", [10 * MS, 30 * MS])
def test_admitted_clients_are_served_before_more_are_admitted(seconds: float) -> None:
    rush = Rush()
    unfinished: set[int] = set()
    counts: list[int] = []

    def request(number: int, remaining: int) -> None:
        if not remaining:
            unfinished.remove(number)
            return

        def serve() -> None:
            # The process has lost its core for this time, so no visitor is charged.
            rush.clock.spend(seconds)
            rush.scheduler.charge(None, seconds)
            request(number, remaining - 1)

        rush.scheduler.submit(rush.scheduler.accounts.of(address(number), number), serve)

    def shake_hands() -> None:
        rush.clock.spend(MS)
        number = len(counts)
        unfinished.add(number)
        counts.append(len(unfinished))
        request(number, 3)

    for number in range(400):
        rush.scheduler.admit(address(number), shake_hands)
    rush.clock.advance(60.0)
    assert len(counts) == 400
    assert not unfinished
    assert max(counts) < MANY_ADDRESSES + 10


def test_back_ends_and_health_checks_skip_the_crowd_but_a_flood_does_not() -> None:
    rush = Rush()
    call(page_at(rush.node, "10.0.0.1"), "login", database="d", token="t")
    rush.queue(1000, 10.0)
    _, back_end = rush.connect("10.0.0.1")
    _, health = rush.connect("10.0.0.3", data=b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert back_end.value().startswith(ACCEPTED)
    assert health.value().startswith(b"HTTP/1.1 200")
    began = rush.clock.now
    for _ in range(1000):
        rush.scheduler.admit("10.0.0.1", lambda: rush.clock.spend(MS))
    assert rush.clock.now - began < 50 * MS


class SlowAccounts(HttpHandler):
    """Takes 2 ms for a token."""

    def __init__(self, rush: Rush) -> None:
        self._clock = rush.clock

    def render(self, request: Any) -> Any:
        if request.path != b"/accounts/token":
            return None
        self._clock.spend(2 * MS)
        return b"token"


def test_requests_for_first_tokens_do_not_overtake_admitted_clients() -> None:
    rush = Rush()
    scheduler = rush.scheduler
    scheduler.charge(scheduler.accounts.of("10.0.0.1"), MS)
    rush.node.site.handlers = [SlowAccounts(rush)]
    crowd = [rush.connect(address(number), data=FIRST_TOKEN)[1] for number in range(200)]
    _, handshake = rush.connect("10.0.0.1")
    _, rest = rush.connect("10.0.0.1", data=b"GET /v1/db/d/keys/a HTTP/1.1\r\n\r\n")
    assert scheduler.waiting_addresses == 2
    run(rush.clock, 50 * MS, [])
    assert handshake.value().startswith(ACCEPTED)
    assert rest.value()
    abandoned = crowd.pop()
    abandoned.connected = True
    abandoned.getHandle = lambda: Mock(recv=lambda *_: rush.clock.spend(MS) or b"")
    rush.clock.advance(5.0)
    assert all(b"token" in transport.value() for transport in crowd)
    assert not abandoned.value()
    # A charge would put the next attempt of that client behind all others.
    assert scheduler.accounts.of(NEWCOMERS, address(199)).level == -math.inf


@pytest.mark.parametrize("postponed", [0, 100])
@pytest.mark.parametrize("line", [b"HEAD /readyz", b"POST /accounts/token"])
def test_only_a_node_that_is_behind_skips_the_request_of_a_closed_connection(
    monkeypatch: pytest.MonkeyPatch, line: bytes, postponed: int
) -> None:
    monkeypatch.setattr("nuntwist.net.http.server.postponed_reads", lambda _: postponed)
    rush = Rush()
    protocol, transport = rush.connect("10.0.0.2", data=b"")
    transport.connected = True
    transport.getHandle = lambda: Mock(recv=lambda *_: b"")
    protocol.dataReceived(line + b" HTTP/1.1\r\n\r\n")
    rush.clock.advance(1.0)
    assert bool(transport.value()) == (not postponed)


def test_the_renewals_of_a_crowd_do_not_starve_a_client_that_was_active() -> None:
    rush = Rush()
    rush.scheduler.charge(rush.scheduler.accounts.of("10.0.0.1"), MS)
    rush.node.site.handlers = [SlowAccounts(rush)]
    for number in range(200):
        rush.connect(address(number), data=FIRST_TOKEN.replace(b": 0", b": 7") + b"token=t")
    _, rest = rush.connect("10.0.0.1", data=b"GET /v1/db/d/keys/a HTTP/1.1\r\n\r\n")
    run(rush.clock, 50 * MS, [])
    assert rest.value()


@pytest.mark.parametrize(
    ("host", "rest", "is_immediate"),
    [
        (PROXY, b"", True),
        (PROXY, b"Connection: Keep-Alive\r\nContent-Length: 0\r\n", True),
        ("10.0.0.2", b"", False),
        (PROXY, b"Connection: close\r\n", False),
        (PROXY, b"content-length: 01\r\n", False),
        (PROXY, b"Content-Length: 0\r\n 5\r\n", False),
        (PROXY, b"Transfer-Encoding: chunked\r\n", False),
        (PROXY, b"\r\nGET / HTTP/1.1\r\n", False),
    ],
)
def test_only_the_bare_check_of_a_proxy_skips_the_queue_on_a_used_connection(
    host: str, rest: bytes, is_immediate: bool
) -> None:
    rush = Rush()
    protocol, transport = rush.connect(host, data=CHECK % b"")
    transport.clear()
    rush.queue(100, 1.0)
    protocol.dataReceived(CHECK % rest)
    assert transport.value().startswith(b"HTTP/1.1 200 OK\r\n") == is_immediate


def test_the_connection_of_a_proxy_stays_open_until_its_checks_end() -> None:
    rush = Rush()
    protocol, transport = rush.connect(PROXY, data=CHECK % b"")
    rush.node.monitoring.is_main_silent = True
    for _ in range(10):
        rush.clock.advance(20.0)
        protocol.dataReceived(b"HEAD /healthz HTTP/1.1\r\n\r\n")
    assert transport.value().count(b"\r\n\r\nHTTP/1.1 503 ") == 10
    assert not transport.disconnecting
    rush.clock.advance(200.0)
    assert transport.disconnecting


def test_a_proxy_that_does_not_read_gets_no_further_responses() -> None:
    protocol, transport = Rush().connect(PROXY, data=CHECK % b"")
    protocol.pauseProducing()
    protocol.dataReceived(CHECK % b"")
    assert transport.value().count(b"HTTP/1.1") == 1


@pytest.mark.parametrize(("host", "closes"), [(PROXY, False), ("10.0.0.2", True)])
def test_an_early_refusal_keeps_only_the_connection_of_a_proxy(host: str, closes: bool) -> None:
    rush = Rush()
    rush.node.site.early_refusal = lambda *_: b"HTTP/1.1 503 Busy\r\n\r\n"
    protocol, transport = rush.connect(host, data=FIRST_TOKEN)
    protocol.dataReceived(FIRST_TOKEN)
    assert (b"\r\nConnection: close\r\n" in transport.value()) == closes
    assert transport.value().count(b" 503 ") == (1 if closes else 2)
