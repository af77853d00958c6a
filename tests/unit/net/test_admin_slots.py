"""A full node admits its admin through the spare slots, and nobody else."""

import json
from base64 import b64encode
from typing import Any

import pytest
from twisted.internet.address import IPv4Address

from nuntwist.core.sessions.session import NODE_FULL
from nuntwist.net.connection_limits import ADMIN_LOGIN_SECONDS, PolicySettings
from nuntwist.net.connection_slots import ADMIN_SLOTS, SPARE, SlotPriority
from nuntwist.net.tcp import TcpFactory
from nuntwist.testing import MemoryNode, MemoryTransport

PROXY = "192.0.2.1"
UPGRADE = (
    "GET /v1/ws HTTP/1.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)


class FullNode:
    """A node whose regular slots are all taken by back ends."""

    def __init__(self, has_proxy: bool, reserve: int) -> None:
        policy = PolicySettings(connections=1, reserve=reserve, proxies=(PROXY,))
        self.node = MemoryNode(policy=policy)
        self.limit = self.node.policy.connections
        self.user = self.node.core.info.user.decode()
        self.password = self.node.core.info.password.decode()
        self._has_proxy = has_proxy
        self._clients = 0
        assert not self.limit.warnings()
        self.websocket().slot.raise_rank(SlotPriority.PROTECTED)
        for _ in range(reserve):
            self.connect(self.node.site, "").slot.raise_rank(SlotPriority.PROTECTED)

    def connect(self, factory: Any, request: str) -> Any:
        """Send a request from a new address. Return the transport, or None without a slot."""
        self._clients += 1
        host = f"10.0.0.{self._clients}"
        is_tcp = isinstance(factory, TcpFactory)
        transport: Any = MemoryTransport()
        transport.peerAddr = IPv4Address(
            "TCP", PROXY if self._has_proxy and not is_tcp else host, 1
        )
        transport.slot = self.limit.add(transport.peerAddr.host, may_stay_spare=is_tcp)
        if transport.slot is None:
            return None
        transport.slot.attach(transport)
        transport.protocol = factory.buildProtocol(transport.peerAddr)
        transport.protocol.makeConnection(transport)
        headers = f"\r\nHost: test\r\nX-Forwarded-For: {host}\r\n"
        transport.protocol.dataReceived(request.replace("\r\n", headers, 1).encode())
        self.node.settle()
        return transport

    def tcp(self, commands: str) -> Any:
        return self.connect(TcpFactory(self.node.core.pipeline, self.node.policy), commands)

    def websocket(self, **login: str) -> Any:
        transport = self.connect(self.node.site, UPGRADE)
        if login:
            params = {"database": "$admin", **login}
            text = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "login", "params": params})
            head = b"\x81\xfe" + (200).to_bytes(2) + bytes(4)
            transport.protocol.dataReceived(head + text.ljust(200).encode())
            self.node.settle()
        return transport

    def admin(self) -> Any:
        return self.websocket(user=self.user, token=self.password)


@pytest.fixture(params=["direct", "proxy", "direct-accounts", "proxy-accounts"])
def full(request: pytest.FixtureRequest) -> FullNode:
    return FullNode("proxy" in request.param, reserve=int("accounts" in request.param))


def test_the_admin_has_a_limited_number_of_slots(full: FullNode) -> None:
    admins = [full.admin() for _ in range(ADMIN_SLOTS)]
    assert all(b'"result"' in admin.value() for admin in admins)
    assert NODE_FULL in full.admin().value()
    full.limit.remove(admins[0].slot)
    assert b'"result"' in full.admin().value()


def test_only_the_admin_keeps_a_slot_after_the_time_for_the_login(full: FullNode) -> None:
    admins = [full.admin(), full.tcp(f"auth {full.user} {full.password}\n")]
    others = [full.websocket(), full.websocket(user=full.user, token="x"), full.tcp("auth a b\n")]
    full.node.clock.advance(ADMIN_LOGIN_SECONDS)
    assert all(NODE_FULL in other.value() for other in others)
    assert not any(NODE_FULL in admin.value() for admin in admins)


def test_a_wrong_password_does_not_make_room_for_another_login(full: FullNode) -> None:
    admin = full.tcp(f"auth {full.user} {full.password}\ncreate-db d tok\n")
    client = full.tcp("auth a b\nuse-db d tok\nset k sneaked\n")
    assert NODE_FULL in client.value()
    admin.protocol.dataReceived(b"use-db d tok\nget k\n")
    full.node.settle()
    assert b"value <Empty>" in admin.value()


def test_a_crowd_neither_keeps_the_admin_out_nor_evicts_it(full: FullNode) -> None:
    first = full.admin()
    for _ in range(2 * SPARE):
        assert full.websocket(token="visitor").value().endswith(NODE_FULL)
    assert b'"result"' in full.admin().value()
    assert not first.aborted


def test_a_crowd_does_not_evict_a_node_during_its_handshake(full: FullNode) -> None:
    peer = full.tcp("pee")
    for _ in range(2 * SPARE):
        full.websocket()
    assert not peer.aborted


def test_an_http_request_of_the_admin_gives_its_slot_back(full: FullNode) -> None:
    body = f"auth {full.user} {full.password};cluster-state json"
    basic = b64encode(f"{full.user}:{full.password}".encode()).decode()
    for request in (
        f"GET /v1/db/$admin/keys HTTP/1.1\r\nAuthorization: Basic {basic}\r\n\r\n",
        f"POST / HTTP/1.1\r\nContent-Length: {len(body)}\r\n\r\n{body}",
    ):
        transport = full.connect(full.node.site, request)
        assert transport.value().startswith(b"HTTP/1.1 200")
        assert transport.disconnecting
    assert b"NUN_MAX_CONNECTIONS" in transport.value()


def test_classic_commands_get_status_429_when_the_slots_of_the_admin_are_taken(
    full: FullNode,
) -> None:
    for _ in range(ADMIN_SLOTS):
        full.admin()
    body = f"auth {full.user} {full.password};create-db d t"
    request = f"POST / HTTP/1.1\r\nContent-Length: {len(body)}\r\n\r\n{body}"
    response = full.connect(full.node.site, request).value()
    assert response.startswith(b"HTTP/1.1 429")
    assert NODE_FULL in response


def test_an_admin_in_a_regular_slot_is_known_until_that_is_reused_or_closed() -> None:
    """The chunks of that admin's files may then use spare slots."""
    limit = MemoryNode(policy=PolicySettings(proxies=(PROXY,))).policy.connections
    transport: Any = MemoryTransport()
    transport.slot = limit.add(PROXY)
    for address in ("10.0.0.1", "10.0.0.2"):
        assert limit.admit(transport, address)
        assert not limit.has_admin_at("10.0.0.1")
        for _ in range(2):
            assert transport.slot.admit_login(is_admin=True)
        assert limit.has_admin_at(address)
    limit.remove(transport.slot)
    assert not limit.has_admin_at("10.0.0.2")


def test_a_websocket_without_a_slot_is_told_to_try_again_later(full: FullNode) -> None:
    for _ in range(ADMIN_SLOTS):
        full.admin()
    assert full.admin().value().endswith((4013).to_bytes(2) + NODE_FULL)
