"""Client addresses behind a proxy: only trusted proxies are believed, and bad headers are safe."""

import socket
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.address import IPv4Address, IPv6Address, UNIXAddress
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Protocol
from twisted.logger import capturedLogs
from twisted.python.failure import Failure

from nuntwist.config import make_config
from nuntwist.core.sessions.input import Reason
from nuntwist.errors import ConfigError
from nuntwist.net.busy_response import TRY_AGAIN_LATER
from nuntwist.net.connection_limits import ConnectionPolicy, PolicySettings
from nuntwist.net.connection_slots import ConnectionSlots
from nuntwist.net.http.router import HttpResource
from nuntwist.net.http.server import HttpSite
from nuntwist.net.listeners import PortFactory
from nuntwist.net.proxy import (
    MAX_HEADER,
    MAX_LINE,
    SIGNATURE,
    BadHeader,
    TrustedProxies,
    headers_in,
    parse_address,
    read_header,
)
from nuntwist.net.tcp import TcpFactory
from nuntwist.net.websocket import WebSocketFactory
from nuntwist.testing import MemoryNode, MemoryTransport

PROXY = "10.0.0.7"
CREDENTIALS = {"NUN_USER": "a", "NUN_PWD": "b"}

# -- trusted proxies --


@pytest.mark.parametrize(
    ("host", "trusted"),
    [
        ("10.0.0.7", True),
        ("10.1.200.3", True),
        ("10.2.0.1", False),
        ("::ffff:10.0.0.7", True),
        ("2001:db8:1::5", True),
        ("fe80::1%eth0", True),
        ("2001:db9::", False),
        ("nonsense", False),
        ("", False),
        (None, False),
    ],
)
def test_a_host_is_trusted_only_inside_a_listed_network(host: str | None, trusted: bool) -> None:
    known = TrustedProxies(("10.0.0.7/32", "10.1.0.0/16", "2001:db8::/32", "fe80::/10"))
    assert known.includes(host) == trusted


def test_a_unix_socket_is_trusted_only_if_unix_is_listed() -> None:
    assert TrustedProxies(("unix",)).includes(None)
    assert not TrustedProxies(("unix",)).includes("10.0.0.7")
    assert not TrustedProxies().includes(None)


@pytest.mark.parametrize(
    ("headers", "client"),
    [
        (["203.0.113.9"], "203.0.113.9"),
        (["6.6.6.6, 203.0.113.9"], "203.0.113.9"),
        (["203.0.113.9, 10.0.0.7"], "203.0.113.9"),
        (["203.0.113.9,10.0.0.7 ,\t10.0.0.7"], "203.0.113.9"),
        (["6.6.6.6", "203.0.113.9"], "203.0.113.9"),
        (["203.0.113.9:4711"], "203.0.113.9"),
        (["2001:DB8::0001"], "2001:db8::1"),
        (["[2001:db8::1]:443"], "2001:db8::1"),
        (["[2001:db8::1]"], "2001:db8::1"),
        (["::ffff:203.0.113.9"], "203.0.113.9"),
        # If the last entry is not an address, the client is unknown.
        (["203.0.113.9, unknown"], None),
        (["203.0.113.9, _hidden"], None),
        (["203.0.113.9,"], None),
        (["203.0.113.9, unix:"], None),
        (["203.0.113.9, 1.2.3"], None),
        (["203.0.113.9, 1.2.3.4.5"], None),
        (["203.0.113.9, 0x7f.1"], None),
        (["203.0.113.9, fe80::1%eth0"], None),
        (["203.0.113.9, 1.2.3.4:"], None),
        (["203.0.113.9, " + "1" * 5_000], None),
        (["203.0.113.9, \xff\xfe"], None),
        (["203.0.113.9, 1.2.3.4\n"], None),
        ([""], None),
        ([], None),
        # The request comes from a proxy itself, or the chain of proxies is too long.
        (["10.0.0.7"], None),
        ([", ".join(["203.0.113.9", *["10.0.0.7"] * 100])], None),
    ],
)
def test_the_client_is_the_rightmost_address_that_is_not_a_proxy(
    headers: list[str], client: str | None
) -> None:
    values = [header.encode("latin-1") for header in headers]
    assert TrustedProxies(("10.0.0.7",)).client_behind(PROXY, values) == client
    assert TrustedProxies(("10.0.0.8",)).client_behind(PROXY, values) is None


@given(st.lists(st.binary(max_size=80), max_size=5))
def test_an_arbitrary_header_yields_a_valid_address_or_none(values: list[bytes]) -> None:
    client = TrustedProxies(("10.0.0.7",)).client_behind(PROXY, values)
    if client is not None:
        assert str(parse_address(client)) == client


def test_only_crlf_ends_a_header_line() -> None:
    """Some libraries also split lines at other characters, which would allow a forged header."""
    head = (
        b"GET / HTTP/1.1\r\nX-Forwarded-For: 203.0.113.9\r\nCookie: a\x85X-Forwarded-For: 6.6.6.6"
        b"\x0bX-Forwarded-For: 6.6.6.6\nX-Forwarded-For: 6.6.6.6\r\nx-FORWARDED-for:1.1.1.1\r\n\r\n"
    )
    assert headers_in(head, b"x-forwarded-for") == [b" 203.0.113.9", b"1.1.1.1"]


# -- the header of the PROXY protocol --


def binary(command: int, family: int, body: bytes) -> bytes:
    return SIGNATURE + bytes((command, family)) + len(body).to_bytes(2, "big") + body


def tcp4(source: str, port: int = 4711, more: bytes = b"") -> bytes:
    ends = socket.inet_aton(source) + socket.inet_aton("10.0.0.5")
    return binary(0x21, 0x11, ends + port.to_bytes(2, "big") + b"\x0b\xc6" + more)


def tcp6(source: str, port: int = 4711) -> bytes:
    ends = socket.inet_pton(socket.AF_INET6, source) + bytes(16)
    return binary(0x21, 0x21, ends + port.to_bytes(2, "big") + b"\x0b\xc6")


LINE = b"PROXY TCP4 203.0.113.9 10.0.0.5 4711 3014\r\n"
GOOD: list[tuple[bytes, tuple[str, int] | None]] = [
    (LINE, ("203.0.113.9", 4711)),
    (b"PROXY TCP6 2001:db8::1 ::1 4711 3014\r\n", ("2001:db8::1", 4711)),
    (b"PROXY TCP6 ::ffff:203.0.113.9 ::1 4711 3014\r\n", ("203.0.113.9", 4711)),
    (b"PROXY UNKNOWN\r\n", None),
    (b"PROXY UNKNOWN ffff::1 ffff::2 65535 65535\r\n", None),
    (b"PROXY UNKNOWN whatever\xff there is\r\n", None),
    (tcp4("203.0.113.9"), ("203.0.113.9", 4711)),
    (tcp4("203.0.113.9", more=b"\x04\x00\x02ab"), ("203.0.113.9", 4711)),
    (tcp4("203.0.113.9", more=bytes(MAX_HEADER - 12)), ("203.0.113.9", 4711)),
    (tcp6("2001:db8::1"), ("2001:db8::1", 4711)),
    (tcp6("::ffff:203.0.113.9"), ("203.0.113.9", 4711)),
    (binary(0x20, 0x00, b""), None),
    (binary(0x20, 0x11, b"\x01" * 12), None),
    (binary(0x21, 0x00, b"anything"), None),
    (binary(0x21, 0x31, bytes(216)), None),
]
BAD = [
    b"GET / HTTP/1.1\r\n",
    b"ping\n",
    b"\x16\x03\x01\x02\x00\x01",
    b"proxy TCP4 203.0.113.9 10.0.0.5 4711 3014\r\n",
    b"PROXY  TCP4 203.0.113.9 10.0.0.5 4711 3014\r\n",
    b"PROXY TCP4 203.0.113.9 10.0.0.5 4711\r\n",
    b"PROXY TCP4 203.0.113.9 10.0.0.5 4711 3014 5\r\n",
    b"PROXY TCP4 203.0.113.999 10.0.0.5 4711 3014\r\n",
    b"PROXY TCP4 203.0.113.9 10.0.0.5 65536 3014\r\n",
    b"PROXY TCP4 203.0.113.9 10.0.0.5 -1 3014\r\n",
    b"PROXY UDP4 203.0.113.9 10.0.0.5 4711 3014\r\n",
    b"PROXY UNKNOWNISH\r\n",
    b"PROXY \r\n",
    b"PROXY UNKNOWN " + b"x" * MAX_LINE,
    b"PROXY UNKNOWN " + b"x" * (MAX_LINE - 15) + b"\r\n",
    binary(0x11, 0x11, bytes(12)),
    binary(0x22, 0x11, bytes(12)),
    binary(0x21, 0x12, bytes(12)),
    binary(0x21, 0x41, bytes(12)),
    binary(0x21, 0x11, bytes(11)),
    binary(0x21, 0x21, bytes(35)),
    binary(0x21, 0x11, bytes(MAX_HEADER + 1))[:16],
]


@pytest.mark.parametrize(("header", "client"), GOOD)
def test_a_valid_proxy_header_is_parsed_once_it_is_complete(
    header: bytes, client: tuple[str, int] | None
) -> None:
    for more in (b"", b"ping\n", b"\r\n"):
        found = read_header(header + more)
        assert found is not None
        address, size = found
        assert size == len(header)
        assert (None if address is None else (address.host, address.port)) == client
    for end in range(1, len(header)):
        assert read_header(header[:end]) is None


@pytest.mark.parametrize("data", BAD)
def test_an_invalid_proxy_header_is_refused(data: bytes) -> None:
    with pytest.raises(BadHeader):
        read_header(data)


# -- on a port --


class Introduced(MemoryTransport):
    """A transport whose client address a proxy can set, like the real one."""

    def __init__(self, factory: PortFactory, host: str | None) -> None:
        super().__init__()
        self.gate = factory.limit
        self.host = host
        self.slot = factory.claim_slot(self)
        self.protocol: Any = None
        self.client: IPv4Address | IPv6Address | None = None

    def set_client(self, client: IPv4Address | IPv6Address) -> bool:
        if not self.gate.admit(self, client.host, is_client=False):
            return False
        self.client = client
        return True

    def getPeer(self) -> Any:
        return self.client or came_from(self.host)


def came_from(host: str | None) -> IPv4Address | UNIXAddress:
    """Return the peer address for ``host``, where None means a unix socket."""
    return UNIXAddress(b"") if host is None else IPv4Address("TCP", host, 1)


class Place:
    """A node with ports for proxies."""

    def __init__(
        self, most_of_one: int = 0, proxies: tuple[str, ...] = (PROXY,), most: int = 100
    ) -> None:
        self.node = MemoryNode()
        clock, counters = self.node.clock, self.node.core.counters
        settings = PolicySettings(connections=most, per_address=most_of_one, proxies=proxies)
        self.policy = ConnectionPolicy(counters, clock, settings)
        self.gate = self.policy.connections
        pipeline = self.node.core.pipeline
        self.factories: dict[str, Any] = {
            "tcp": TcpFactory(pipeline, self.policy),
            "ws": WebSocketFactory(pipeline, self.policy, clock),
            "http": HttpSite(HttpResource(pipeline), self.policy, clock, 1 << 20, pipeline),
        }

    def connect(
        self, kind: str, host: str | None = PROXY, introduced: bool = False
    ) -> tuple[Any, Introduced] | None:
        factory = PortFactory(self.factories[kind], self.policy, proxied=introduced)
        protocol: Any = factory.buildProtocol(came_from(host))
        if protocol is None:
            return None
        transport = Introduced(factory, host)
        transport.protocol = protocol
        protocol.makeConnection(transport)
        return protocol, transport

    def addresses(self) -> dict[str, int]:
        return self.gate._regular.by_address

    def peers(self) -> list[str]:
        """Return the addresses of the connected clients."""
        lines = [client.session.identity.peer for client in self.factories["tcp"].clients]
        return lines + [client.session.identity.peer for client in self.factories["ws"].clients]


@pytest.mark.parametrize(("header", "client"), GOOD)
@pytest.mark.parametrize(("size", "proxy"), [(1, PROXY), (1 << 16, PROXY), (1 << 16, None)])
def test_a_proxied_session_has_the_address_from_the_proxy_header(
    header: bytes, client: tuple[str, int] | None, size: int, proxy: str | None
) -> None:
    place = Place(proxies=(proxy or "unix",))
    connected = place.connect("tcp", proxy, introduced=True)
    assert connected is not None
    _, transport = connected
    data = header + b"ping\nping\n"
    for at in range(0, len(data), size):
        assert transport.value() in (b"", b"ok \n") or at > len(header)
        transport.protocol.dataReceived(data[at : at + size])
    assert transport.value() == b"ok \n" + 2 * b"pong\nok \n"
    if client is None and proxy is None:
        assert place.peers() == ["unix"]
    else:
        host, port = client or (PROXY, 1)
        assert place.peers() == [f"[{host}]:{port}" if ":" in host else f"{host}:{port}"]
    assert sum(place.addresses().values()) == (client is not None)


@pytest.mark.parametrize("data", BAD)
def test_a_connection_with_an_invalid_proxy_header_is_aborted(data: bytes) -> None:
    place = Place()
    connected = place.connect("tcp", introduced=True)
    assert connected is not None
    protocol, transport = connected
    transport.protocol.dataReceived(data + b"\nping\n")
    assert transport.aborted
    assert transport.value() == b""
    assert transport.protocol is protocol
    assert place.node.core.counters.proxies_refused == 1


def test_an_incomplete_proxy_header_times_out() -> None:
    place = Place()
    connected = place.connect("tcp", introduced=True)
    assert connected is not None
    connected[1].protocol.dataReceived(LINE[:10])
    place.node.clock.advance(9.0)
    assert not connected[1].aborted
    place.node.clock.advance(2.0)
    assert connected[1].aborted
    assert place.node.core.counters.late_handshakes == 1


def test_the_limit_per_address_applies_to_clients_behind_a_proxy() -> None:
    place = Place(most_of_one=2)
    for number in range(4):
        connected = place.connect("tcp", introduced=True)
        assert connected is not None
        connected[1].protocol.dataReceived(LINE + b"ping\n")
        assert connected[1].aborted == (number >= 2)
    assert place.addresses() == {"203.0.113.9": 2}
    other = place.connect("tcp", introduced=True)
    assert other is not None
    other[1].protocol.dataReceived(tcp4("203.0.113.10"))
    assert not other[1].aborted


# -- over a unix socket --

UPGRADE = (
    b"GET / HTTP/1.1\r\nHost: test\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n%b"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)
FORWARDED = b"X-Forwarded-For: 6.6.6.6, 203.0.113.9\r\n"


def over_unix(place: Place, kind: str = "tcp") -> Introduced:
    """Connect as a proxy on the same machine does."""
    connected = place.connect(kind, None, introduced=True)
    assert connected is not None
    return connected[1]


def test_a_proxy_on_a_unix_socket_is_accepted_only_if_unix_is_trusted() -> None:
    place = Place(proxies=(PROXY,))
    assert place.connect("tcp", None, introduced=True) is None
    assert place.node.core.counters.proxies_refused == 1
    place = Place(proxies=("unix",))
    assert place.connect("tcp", PROXY, introduced=True) is None
    over_unix(place)
    assert place.node.core.counters.proxies_refused == 1


def test_connection_limits_apply_behind_a_proxy_on_a_unix_socket() -> None:
    """Both the limit per address and the total limit are enforced."""
    place = Place(most_of_one=2, proxies=("unix",), most=4)
    transports = [over_unix(place, "http") for _ in range(3)]
    for number, transport in enumerate(transports):
        transport.protocol.dataReceived(LINE)
        assert transport.aborted == (number == 2)
    assert place.addresses() == {"203.0.113.9": 2}
    over_unix(place, "http").protocol.dataReceived(b"PROXY UNKNOWN\r\n")
    over = over_unix(place, "http")
    assert place.gate.is_spare(over)
    over.protocol.dataReceived(LINE)
    assert over.aborted
    assert place.node.core.counters.refused_connections == 2
    # A closed connection frees its slot.
    place.gate.remove(transports[0].slot)
    over_unix(place, "http").protocol.dataReceived(LINE)
    assert place.addresses() == {"203.0.113.9": 2}


@pytest.mark.parametrize(
    ("header", "forwarded", "peer"),
    [
        # A client named in the PROXY header cannot override that with X-Forwarded-For.
        (LINE, FORWARDED, "203.0.113.9:4711"),
        (LINE, b"", "203.0.113.9:4711"),
        (b"PROXY UNKNOWN\r\n", b"X-Forwarded-For: 203.0.113.8\r\n", "203.0.113.8"),
        (b"PROXY UNKNOWN\r\n", b"", "unix"),
    ],
)
def test_a_websocket_on_a_unix_socket_gets_its_address_from_the_proxy(
    header: bytes, forwarded: bytes, peer: str
) -> None:
    place = Place(proxies=("unix",))
    transport = over_unix(place, "ws")
    transport.protocol.dataReceived(header + UPGRADE % forwarded)
    assert transport.value().startswith(b"HTTP/1.1 101 ")
    assert place.peers() == [peer]


# -- the X-Forwarded-For header --


@pytest.mark.parametrize(
    ("host", "head", "peer"),
    [
        (PROXY, FORWARDED, "203.0.113.9"),
        (PROXY, b"X-Forwarded-For: nobody\r\n", "10.0.0.7:1"),
        (PROXY, b"", "10.0.0.7:1"),
        ("10.0.0.8", FORWARDED, "10.0.0.8:1"),
        (PROXY, b"Cookie: \x85X-Forwarded-For: 6.6.6.6\r\n" + FORWARDED, "203.0.113.9"),
        (PROXY, FORWARDED + b"Cookie: \x85X-Forwarded-For: 6.6.6.6\r\n", "203.0.113.9"),
    ],
)
def test_a_websocket_uses_the_forwarded_address_only_from_a_trusted_proxy(
    host: str, head: bytes, peer: str
) -> None:
    place = Place()
    connected = place.connect("ws", host)
    assert connected is not None
    protocol, transport = connected
    protocol.dataReceived(UPGRADE % head)
    assert transport.value().startswith(b"HTTP/1.1 101 ")
    assert place.peers() == [peer]


def test_websockets_of_one_address_behind_a_proxy_are_counted() -> None:
    place = Place(most_of_one=2)
    there = []
    for number in range(3):
        connected = place.connect("ws")
        assert connected is not None
        protocol, transport = connected
        protocol.dataReceived(UPGRADE % FORWARDED)
        status = b"HTTP/1.1 101 " if number < 2 else b"HTTP/1.1 429 "
        assert transport.value().startswith(status)
        there.append(protocol)
    for protocol in there:
        place.gate.remove(protocol.transport.slot)
        place.gate.remove(protocol.transport.slot)
    assert place.addresses() == {}


def test_a_page_over_the_limit_gets_a_close_code_and_no_session() -> None:
    place = Place(most_of_one=1)
    request = UPGRADE % (FORWARDED + b"Origin: http://test\r\n")
    for is_refused in (False, True):
        connected = place.connect("ws")
        assert connected is not None
        protocol, transport = connected
        protocol.dataReceived(request.replace(b"GET /", b"GET /v1/ws"))
        assert transport.value().startswith(b"HTTP/1.1 101 ")
        assert transport.value().endswith(TRY_AGAIN_LATER) == is_refused
    assert len(place.peers()) == 1


def post(body: bytes, head: bytes) -> bytes:
    return b"POST / HTTP/1.1\r\nHost: x\r\n%bContent-Length: %d\r\n\r\n%b" % (head, len(body), body)


def test_proxied_http_requests_count_for_their_address_while_they_run() -> None:
    place = Place(most_of_one=1)
    place.node.core.pipeline._blocking.run = lambda client, *_: client.input.block(Reason.CALL)  # type: ignore[method-assign]
    ones = [place.connect("http") for _ in range(3)]
    responses = []
    for one, head in zip(
        ones, (FORWARDED, FORWARDED, b"X-Forwarded-For: 1.1.1.1\r\n"), strict=True
    ):
        assert one is not None
        one[0].dataReceived(post(b"auth nun wrong", head))
        responses.append(one[1].value()[:12])
    assert responses == [b"", b"HTTP/1.1 429", b""]
    assert place.addresses() == {"203.0.113.9": 1, "1.1.1.1": 1}
    for one in ones:
        assert one is not None
        place.gate.remove(one[1].slot)
        one[0].connectionLost(Failure(ConnectionDone()))
    assert place.addresses() == {}
    assert place.node.core.counters.connections == 0


def test_failed_logins_count_for_the_client_and_not_for_the_proxy() -> None:
    place = Place()
    for _ in range(12):
        one = place.connect("http")
        assert one is not None
        one[0].dataReceived(post(b"auth nun wrong", FORWARDED))
        place.node.settle()
    logins = place.node.core.login_throttle
    assert logins.wait("203.0.113.9") != 0.0
    assert logins.wait("6.6.6.6") == logins.wait(PROXY) == 0.0


def test_direct_clients_are_limited_per_address_and_proxies_are_not() -> None:
    gate = ConnectionSlots(100, 1, lambda *_: None, TrustedProxies((PROXY,)), lambda: 0.0)
    slots = [gate.add(host) for host in ("a", *[PROXY] * 5)]
    assert gate.add("a") is None
    for slot in slots:
        assert slot is not None
        gate.remove(slot)
    assert gate._regular.by_address == {}
    assert gate._regular.count == 0


# -- the settings --


@pytest.mark.parametrize("text", ["10.0.0.1/8", "proxy.example", "10.0.0.0/33", "::1 ::2"])
def test_an_invalid_trusted_proxy_network_is_refused(text: str) -> None:
    with pytest.raises(ConfigError, match="it must be a comma list of addresses"):
        make_config({}, {"NUN_TRUSTED_PROXIES": text})


def test_a_haproxy_port_needs_a_trusted_proxy_network() -> None:
    port = {"NUN_TCP_ADDR": "haproxy:tcp:3014"} | CREDENTIALS
    with pytest.raises(ConfigError, match="no proxies are trusted there"):
        make_config({}, port)
    with pytest.raises(ConfigError, match="no proxies are trusted there"):
        make_config({}, port | {"NUN_TRUSTED_PROXIES": "unix"})
    assert make_config({}, port | {"NUN_TRUSTED_PROXIES": PROXY}).tcp_endpoints == (
        "haproxy:tcp:3014",
    )


UNIX_PORTS = ["haproxy:unix:/run/x:mode=660", "haproxy:systemd:domain=UNIX:index=0"]


@pytest.mark.parametrize("text", UNIX_PORTS)
def test_a_haproxy_unix_socket_needs_unix_among_the_trusted_proxies(text: str) -> None:
    port = {"NUN_TCP_ADDR": text} | CREDENTIALS
    for trusted in ({}, {"NUN_TRUSTED_PROXIES": PROXY}):
        with pytest.raises(ConfigError, match="those on unix sockets with the word unix"):
            make_config({}, port | trusted)
    for trusted in ("unix", f"{PROXY},unix"):
        config = make_config({}, port | {"NUN_TRUSTED_PROXIES": trusted})
        assert config.tcp_endpoints == (text,)
    with pytest.raises(ConfigError, match="no credentials are configured"):
        make_config({}, {"NUN_TCP_ADDR": text, "NUN_TRUSTED_PROXIES": "unix"})
    handed = {"NUN_TCP_ADDR": "haproxy:systemd:domain=INET:name=x"} | CREDENTIALS
    with pytest.raises(ConfigError, match="no proxies are trusted there"):
        make_config({}, handed | {"NUN_TRUSTED_PROXIES": "unix"})
    make_config({}, handed | {"NUN_TRUSTED_PROXIES": PROXY})


@pytest.mark.parametrize("text", ["haproxy:pigeon:/x", "haproxy:3014", "haproxy:haproxy:tcp:1"])
def test_haproxy_before_an_unsupported_endpoint_is_refused(text: str) -> None:
    with pytest.raises(ConfigError, match="haproxy: must precede a tcp:, ssl:, unix: or systemd:"):
        make_config({}, CREDENTIALS | {"NUN_TCP_ADDR": text, "NUN_TRUSTED_PROXIES": PROXY})


def test_a_haproxy_port_on_loopback_still_needs_credentials() -> None:
    """The proxy forwards remote clients to the port."""
    local = {"NUN_TCP_ADDR": "haproxy:tcp:3014:interface=127.0.0.1", "NUN_TRUSTED_PROXIES": PROXY}
    with pytest.raises(ConfigError, match="no credentials are configured"):
        make_config({}, local)


def test_a_proxied_connection_is_aborted_if_the_factory_refuses_it() -> None:
    place = Place()

    class Refusing:
        def buildProtocol(self, addr: object) -> Protocol | None:
            return None

    place.factories["none"] = Refusing()
    connected = place.connect("none", introduced=True)
    assert connected is not None
    connected[1].protocol.dataReceived(LINE)
    assert connected[1].aborted


@pytest.mark.parametrize(("host", "warnings"), [(PROXY, 0), ("10.9.8.7", 1)])
def test_a_proxy_that_is_not_trusted_is_warned_of_once(host: str, warnings: int) -> None:
    place = Place()
    with capturedLogs() as events:
        for _ in range(3):
            one = place.connect("http", host)
            assert one is not None
            one[0].dataReceived(post(b"ping", FORWARDED))
    assert sum("NUN_TRUSTED_PROXIES" in event["log_format"] for event in events) == warnings
