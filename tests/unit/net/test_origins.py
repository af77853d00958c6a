"""Which origins may connect by WebSocket and send commands over HTTP."""

from collections.abc import Iterator

import pytest
from twisted.internet.address import IPv4Address
from twisted.logger import LogEvent, LogLevel, formatEvent, globalLogPublisher

from nuntwist.net.http.router import HttpResource
from nuntwist.net.http.server import HttpSite
from nuntwist.net.origins import Origins
from nuntwist.net.websocket import WebSocketFactory
from nuntwist.testing import Connection, MemoryNode, MemoryTransport

REQUEST = (
    b"GET / HTTP/1.1\r\nHost: test\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n%b"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)


@pytest.fixture
def logged() -> Iterator[list[str]]:
    """The warnings that the node logs."""
    lines: list[str] = []

    def note(event: LogEvent) -> None:
        if event["log_level"] == LogLevel.warn and event["log_namespace"].startswith("nuntwist"):
            lines.append(formatEvent(event))

    globalLogPublisher.addObserver(note)
    yield lines
    globalLogPublisher.removeObserver(note)


def status(origins: tuple[str, ...], origin: str | None) -> int:
    """Return the HTTP status of a WebSocket handshake from ``origin``."""
    node = MemoryNode()
    factory = WebSocketFactory(node.core.pipeline, node.policy, node.clock, origins)
    protocol = factory.buildProtocol(IPv4Address("TCP", "10.0.0.1", 1))
    transport = MemoryTransport()
    protocol.makeConnection(transport)
    protocol.dataReceived(REQUEST % origin_header(origin))
    # The response must not reveal the WebSocket library.
    assert b"utobahn" not in transport.value()
    response = int(transport.value().split(b" ")[1])
    assert node.core.counters.pages_refused == (response != 101)
    return response


def origin_header(origin: str | None) -> bytes:
    return b"" if origin is None else f"Origin: {origin}\r\n".encode()


TWO = ("https://a.example", "http://b.example:8080")


@pytest.mark.parametrize(
    ("origins", "origin", "response"),
    [
        ((), "https://any.example", 101),
        ((), "null", 101),
        ((), None, 101),
        # Java clients that use Tyrus send the node's own address, without a scheme.
        ((), "localhost:3012", 101),
        ((), "file://", 101),
        ((), "chrome-extension://abc", 101),
        ((), "", 101),
        ((), "rubbish", 101),
        ((), "https://[::1", 101),
        ((), "https://a.example\r\nOrigin: https://evil.example", 101),
        (TWO, "https://a.example", 101),
        (TWO, "https://A.EXAMPLE:443", 101),
        (TWO, "http://b.example:8080", 101),
        (TWO, None, 101),
        (TWO, "http://a.example", 400),
        (TWO, "https://a.example:8443", 400),
        (TWO, "https://a.example.evil.example", 400),
        (TWO, "https://evil.a.example", 400),
        (TWO, "https://aXexample", 400),
        (TWO, "http://b.example", 400),
        (TWO, "null", 400),
        (TWO, "file:///home/x.html", 400),
        (TWO, "rubbish", 400),
        (TWO, "localhost:3012", 400),
        (TWO, "", 400),
        (TWO, "https://[::1", 400),
        (TWO, "https://a.example\r\nOrigin: https://a.example", 400),
        (TWO, "https://evil.example\r\nOrigin: https://a.example", 400),
        (("null",), "null", 101),
        (("null",), "file://", 101),
        (("localhost:3012",), "localhost:3012", 101),
        (("localhost:3012",), "localhost:3013", 400),
        (("localhost:3012",), "http://localhost:3012", 400),
        (("null",), "https://a.example", 400),
        (("http://[::1]:8080",), "http://[::1]:8080", 101),
        (("chrome-extension://abc",), "chrome-extension://abc", 101),
        (("chrome-extension://abc",), "chrome-extension://abcd", 400),
    ],
)
def test_only_allowed_origins_may_connect_or_post(
    origins: tuple[str, ...], origin: str | None, response: int
) -> None:
    assert status(origins, origin) == response

    # The same origins are allowed over HTTP.
    node = MemoryNode()
    code, _ = posted(node, origins, b"ping", origin)
    assert code == (200 if response == 101 else 403)
    assert node.core.counters.pages_refused == (code == 403)


def posted(
    node: MemoryNode, origins: tuple[str, ...], body: bytes, origin: str | None
) -> tuple[int, bytes]:
    """Send a POST, and return the status and the body of the response."""
    pipeline = node.core.pipeline
    resource = HttpResource(pipeline, origins)
    site = HttpSite(resource, node.policy, node.clock, 1 << 20, pipeline)
    connection = Connection(node, site)
    header = origin_header(origin)
    connection.deliver(
        b"POST / HTTP/1.1\r\nHost: x\r\n%bContent-Length: %d\r\n\r\n%b" % (header, len(body), body)
    )
    head, _, text = connection.taken().partition(b"\r\n\r\n")
    return int(head.split(b" ")[1]), text


def asked(node: MemoryNode, origins: tuple[str, ...], request: bytes) -> tuple[int, dict[str, str]]:
    """Send an HTTP request, and return the status and the headers of the response."""
    pipeline = node.core.pipeline
    resource = HttpResource(pipeline, origins)
    site = HttpSite(resource, node.policy, node.clock, 100, pipeline)
    connection = Connection(node, site)
    connection.deliver(request)
    node.clock.advance(100)
    head = connection.taken().partition(b"\r\n\r\n")[0].decode().lower()
    status, *lines = head.split("\r\n")
    headers = dict(line.split(": ", 1) for line in lines)
    assert "access-control-allow-credentials" not in headers
    assert headers["vary"] == "origin"
    return int(status.split(" ")[1]), headers


ALLOWED = "access-control-allow-origin"


@pytest.mark.parametrize("origins", [(), TWO])
@pytest.mark.parametrize(
    ("request_", "code"),
    [
        (b"POST / HTTP/1.1\r\n%bContent-Length: 4\r\n\r\nping", 200),
        (b"POST / HTTP/1.1\r\n%bContent-Length: 101\r\n\r\n", 413),
        (b"POST / HTTP/1.1\r\n%bContent-Length: 4\r\n\r\npin", 408),
        (b"POST / HTTP/1.1\r\n%bContent-Length: none\r\n\r\n", 400),
        (b"GET /elsewhere HTTP/1.1\r\n%b\r\n", 404),
        (b"PUT / HTTP/1.1\r\n%b\r\n", 405),
    ],
)
def test_every_response_to_an_allowed_origin_has_the_cors_header(
    origins: tuple[str, ...], request_: bytes, code: int
) -> None:
    header = b"Host: x\r\nOrigin: https://a.example\r\n"
    received, headers = asked(MemoryNode(), origins, request_ % header)
    assert (received, headers[ALLOWED]) == (code, "https://a.example")
    # A request without an Origin header gets no CORS header.
    received, headers = asked(MemoryNode(), origins, request_ % b"Host: x\r\n")
    assert (received, headers.get(ALLOWED)) == (code, None)


def test_a_refused_origin_can_read_the_refusal() -> None:
    request = b"POST / HTTP/1.1\r\nOrigin: https://evil.example\r\nContent-Length: 4\r\n\r\nping"
    code, headers = asked(MemoryNode(), TWO, request)
    assert (code, headers[ALLOWED]) == (403, "https://evil.example")


PREFLIGHT = (
    b"OPTIONS /any HTTP/1.1\r\nHost: x\r\nOrigin: %b\r\nAccess-Control-Request-Method: POST\r\n"
    b"Access-Control-Request-Headers: content-type\r\n\r\n"
)


@pytest.mark.parametrize("origins", [(), TWO])
def test_a_preflight_from_an_allowed_origin_succeeds(origins: tuple[str, ...]) -> None:
    node = MemoryNode()
    code, headers = asked(node, origins, PREFLIGHT % b"https://a.example")
    assert code == 200
    assert headers[ALLOWED] == "https://a.example"
    assert headers["access-control-allow-methods"] == "get, head, post"
    assert headers["access-control-allow-headers"] == "content-type"
    assert headers["access-control-max-age"] == "7200"
    assert node.core.counters.pages_refused == 0


def test_a_preflight_from_a_refused_origin_gets_403() -> None:
    node = MemoryNode()
    code, headers = asked(node, TWO, PREFLIGHT % b"https://evil.example")
    assert code == 403
    assert "access-control-allow-methods" not in headers
    assert node.core.counters.pages_refused == 1


def test_commands_from_a_refused_origin_are_not_run(logged: list[str]) -> None:
    node = MemoryNode()
    node.admin("create-db d t").close()
    before = node.core.counters.connections
    body = b"use-db d t; set a 1"
    description = b"pages of this origin may not send commands\n"
    assert posted(node, TWO, body, "https://evil.example") == (403, description)
    assert node.core.counters.connections == before
    assert logged == [
        "web pages refused because of their origin or host: 1, the last one from"
        " 192.168.1.1, of the origin https://evil.example: this origin is not in"
        " NUN_ALLOWED_ORIGINS"
    ]
    assert posted(node, TWO, b"use-db d t; get a", None) == (200, b"empty;value <Empty>\n")
    assert posted(node, TWO, body, "https://a.example") == (200, b"empty;empty")
    assert posted(node, TWO, b"use-db d t; get a", None) == (200, b"empty;value 1\n")


@pytest.mark.parametrize(
    "origin", ["http://[", "http://a.example:none", "http://a.example:99999", "", " ", "\ufffd"]
)
def test_a_malformed_origin_matches_no_allowed_origin(origin: str) -> None:
    assert not Origins(TWO).admit(origin)
    assert Origins().admit(origin)


def test_the_log_names_a_refused_origin_in_truncated_form(logged: list[str]) -> None:
    assert status(TWO, "https://evil.example" + "x" * 200) == 400
    assert logged == [
        "web pages refused because of their origin or host: 1, the last one from"
        f" 192.168.1.1:54321, of the origin https://evil.example{'x' * 80}: this origin is not in"
        " NUN_ALLOWED_ORIGINS"
    ]


@pytest.mark.parametrize(
    ("origin", "host", "has_tls", "admitted"),
    [
        ("http://127.0.0.1:3013", "127.0.0.1:3012", False, True),
        ("http://localhost:3013", "localhost:3012", False, True),
        ("http://[::1]:3013", "[::1]:3012", False, True),
        ("https://db.example:3013", "db.example:3012", True, True),
        # These origins are another program on the same machine, and another machine.
        ("http://127.0.0.1:8080", "127.0.0.1:3012", False, False),
        ("http://10.0.0.1:3013", "127.0.0.1:3012", False, False),
        # Without TLS this may be DNS rebinding: an attacker's name that resolves to the node.
        ("http://db.example:3013", "db.example:3012", False, False),
        ("http://127.0.0.1:3013", None, False, False),
        ("http://:3013", ":3012", True, False),
        ("http://[::1:3013", "[::1:3012", True, False),
    ],
)
def test_the_origin_of_the_node_itself_is_allowed_unless_it_can_be_spoofed(
    origin: str, host: str | None, has_tls: bool, admitted: bool
) -> None:
    origins = Origins(TWO)
    assert not origins.admit(origin, host, has_tls)
    origins.own_ports.add(3013)
    assert origins.admit(origin, host, has_tls) == admitted


@pytest.mark.parametrize(
    ("origin", "is_allowed"),
    [
        ("https://pr-7.a.example", True),
        ("https://PR-7.a.example:443", True),
        ("https://pr-7.b.example:8443", True),
        ("https://pr-7.b.example", False),
        ("https://pr-7.a.example:8443", False),
        ("http://pr-7.a.example", False),
        ("http://pr-7.a.example:443", False),
        ("https://a.example", False),
        ("https://.a.example", False),
        ("https://*.a.example", False),
        ("https://x.pr-7.a.example", False),
        ("https://pr-7-a.example", False),
        ("https://pr-7.a.example.net", False),
    ],
)
def test_a_wildcard_stands_for_one_label(origin: str, is_allowed: bool) -> None:
    listed = ("https://*.a.example", "https://*.b.example:8443")
    assert Origins(listed).is_listed(origin) == is_allowed
    assert Origins(listed).admit_page(origin, "db.example") == is_allowed
    assert (status(listed, origin) == 101) == is_allowed


def test_a_wildcard_admits_no_host() -> None:
    assert not Origins(["https://*.a.example"], local_only=True).admit_host("pr-7.a.example")
