"""A node that is full of WebSockets still renews tokens, and lets newcomers wait."""

from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred

from nuntwist.app.accounts_proxy import AccountsProxy
from nuntwist.net.busy_response import TRY_AGAIN_LATER
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.net.connection_slots import SlotPriority
from nuntwist.testing import MemoryNode, MemoryTransport

PROXY = "192.0.2.1"
LIMIT = 16
PAGE = (
    "GET /v1/ws HTTP/1.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nOrigin: http://test\r\n"
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)
FIRST_TOKEN = "POST /accounts/token HTTP/1.1\r\nContent-Length: 0\r\n\r\n"
RENEWAL = "POST /accounts/token HTTP/1.1\r\nContent-Length: 7\r\n\r\ntoken=t"


class Site:
    """A node with room for ``LIMIT`` WebSockets, whose accounts server never responds."""

    def __init__(self, has_proxy: bool) -> None:
        settings = PolicySettings(connections=LIMIT, reserve=3, proxies=(PROXY,))
        self.node = MemoryNode(policy=settings)
        self.limit = self.node.policy.connections
        self.forwarded = Mock(side_effect=lambda _: Deferred())
        accounts = AccountsProxy(Mock(connect=self.forwarded), self.node.core, None)
        self.node.site.handlers = [accounts]
        self._has_proxy = has_proxy

    def send(self, number: int, request: str, port: str = "http") -> Any:
        """Send a request from the address with this number, and return the transport."""
        host = f"10.0.0.{number}"
        transport: Any = MemoryTransport()
        transport.peerAddr = IPv4Address("TCP", PROXY if self._has_proxy else host, 1)
        transport.slot = self.limit.add(transport.peerAddr.host)
        transport.slot.attach(transport)
        factory: Any = self.node.site if port == "http" else self.node.frames
        protocol = factory.buildProtocol(transport.peerAddr)
        protocol.makeConnection(transport)
        headers = f"\r\nHost: test\r\nX-Forwarded-For: {host}\r\n"
        protocol.dataReceived(request.replace("\r\n", headers, 1).encode())
        self.node.settle()
        return transport

    def join(self, number: int, rank: SlotPriority = SlotPriority.VISITOR) -> Any:
        transport = self.send(number, PAGE)
        assert transport.value().startswith(b"HTTP/1.1 101")
        assert not transport.value().endswith(TRY_AGAIN_LATER)
        transport.slot.raise_rank(rank)
        return transport


@pytest.fixture(params=["direct", "proxy"])
def site(request: pytest.FixtureRequest) -> Site:
    return Site(has_proxy=request.param == "proxy")


@pytest.mark.parametrize("addresses", [1, LIMIT])
def test_renewals_go_on_while_newcomers_wait_for_a_place(site: Site, addresses: int) -> None:
    pages = [site.join(number % addresses) for number in range(LIMIT)]
    assert site.limit.room == 0
    assert b"retry_after_ms" in site.send(0, FIRST_TOKEN).value()
    site.send(0, RENEWAL)
    assert site.forwarded.call_count == 1
    assert not any(page.aborted for page in pages)
    site.limit.remove(pages[0].slot)
    site.send(0, FIRST_TOKEN)
    assert site.forwarded.call_count == 2
    site.join(0)


@pytest.mark.parametrize("port", ["http", "websocket"])
def test_a_page_that_has_a_token_cannot_take_the_reserve(site: Site, port: str) -> None:
    for number in range(LIMIT):
        site.join(number)
    response = site.send(99, PAGE, port).value()
    assert response.endswith(TRY_AGAIN_LATER)
    assert b"\r\nRetry-After: " in response
    assert site.node.core.counters.refused_connections == 1


def test_a_flood_gives_way_to_a_newcomer_but_a_back_end_does_not(site: Site) -> None:
    back_end = site.join(0, SlotPriority.PROTECTED)
    flood = [site.join(0) for _ in range(LIMIT - 1)]
    site.send(99, FIRST_TOKEN)
    assert site.forwarded.called
    site.join(99)
    assert [transport for transport in flood if transport.aborted] == flood[:1]
    assert not back_end.aborted


def test_a_newcomer_does_not_displace_the_pages_of_a_household(site: Site) -> None:
    for number in range(LIMIT):
        site.join(number % 2)
    assert site.send(99, PAGE).value().endswith(TRY_AGAIN_LATER)


def test_a_flood_of_requests_neither_evicts_a_hall_nor_stops_its_renewals(site: Site) -> None:
    hall = [site.join(0) for _ in range(LIMIT)]
    for number in range(1, 31):
        site.send(number, RENEWAL[:-1])
    site.send(0, RENEWAL)
    assert site.forwarded.called
    assert not any(page.aborted for page in hall)


def test_the_rank_of_a_websocket_follows_only_from_its_login(site: Site) -> None:
    """The TLS transport charges no CPU time to a connection of the rank ``PROTECTED``."""
    assert [site.join(0, rank).slot.rank for rank in SlotPriority] == list(SlotPriority)
