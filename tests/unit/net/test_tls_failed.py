"""Failed TLS handshakes are counted, and logged with a reason that an operator can act on."""

import ssl
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from OpenSSL import SSL
from twisted.internet.error import ConnectionDone
from twisted.internet.ssl import KeyPair, PrivateCertificate, VerificationError
from twisted.logger import LogEvent, formatEvent, globalLogPublisher
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.python.failure import Failure

from nuntwist.base.log_throttle import LOG_SECONDS
from nuntwist.net.connection_limits import ConnectionPolicy
from nuntwist.net.http.router import HttpResource
from nuntwist.net.http.server import HttpSite
from nuntwist.net.tcp import TcpFactory
from nuntwist.net.tls import ReloadableContext, error_text
from nuntwist.net.tls_transport import TlsTransport
from nuntwist.net.websocket import WebSocketFactory
from nuntwist.testing import MemoryNode, MemoryTransport
from tests.support.inputs.certificates import DAY, Authority

KINDS = ["TCP", "WebSocket", "HTTP"]
Files = tuple[Path, Path]


@pytest.fixture
def log_lines() -> Iterator[list[str]]:
    """The messages that are logged."""
    lines: list[str] = []

    def note(event: LogEvent) -> None:
        lines.append(formatEvent(event))

    globalLogPublisher.addObserver(note)
    yield lines
    globalLogPublisher.removeObserver(note)


class Place:
    """A node with TLS on all ports. The TCP port also requests client certificates."""

    def __init__(self, where: Path) -> None:
        self.where = where
        self.own, self.other = Authority(where / "ca"), Authority(where / "other", "other")
        key, cert = self.own.issue(where / "node")
        self.node = MemoryNode()
        clock, counters = self.node.clock, self.node.core.counters
        self.counters = counters
        self.policy = ConnectionPolicy(counters, clock)
        pipeline = self.node.core.pipeline
        factories: dict[str, Any] = {
            "TCP": TcpFactory(pipeline, self.policy, None, True),
            "WebSocket": WebSocketFactory(pipeline, self.policy, clock),
            "HTTP": HttpSite(HttpResource(pipeline), self.policy, clock, 1 << 20, pipeline),
        }
        pair = KeyPair.load(key.read_bytes(), SSL.FILETYPE_PEM)
        own = PrivateCertificate.load(cert.read_bytes(), pair, SSL.FILETYPE_PEM)
        self.shown = own.options()
        self.client: Any = None
        self.factories: dict[str, TLSMemoryBIOFactory] = {}
        for kind, factory in factories.items():
            peer_ca = str(self.own.file) if kind == "TCP" else ""
            self.factories[kind] = TLSMemoryBIOFactory(
                ReloadableContext(own.options(), peer_ca), False, factory, clock
            )
            self.factories[kind].protocol = TlsTransport

    def connect(self, kind: str) -> tuple[Any, MemoryTransport]:
        transport = MemoryTransport()
        protocol = self.factories[kind].buildProtocol(transport.getPeer())
        protocol.makeConnection(transport)
        return protocol, transport

    def say(self, kind: str, data: bytes) -> None:
        """Connect, send data that is not a valid TLS handshake, and disconnect."""
        protocol, transport = self.connect(kind)
        protocol.dataReceived(data)
        assert transport.disconnecting
        protocol.connectionLost(Failure(ConnectionDone()))

    def shake(
        self, kind: str, prepare: Callable[[ssl.SSLContext], object], name: str = "127.0.0.1"
    ) -> bytes:
        """Connect with TLS and disconnect. Return the data received after the handshake."""
        context = ssl.create_default_context(cafile=str(self.own.file))
        prepare(context)
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = self.client = context.wrap_bio(incoming, outgoing, server_hostname=name)
        protocol, transport = self.connect(kind)
        received = b""
        for _ in range(6):
            try:
                client.do_handshake()
                received += client.read(100)
            except ssl.SSLError:
                # The client needs more data, or has failed and has an alert to send.
                pass
            if outgoing.pending:
                protocol.dataReceived(outgoing.read())
            self.node.clock.advance(0.0)
            incoming.write(transport.value())
            transport.clear()
        protocol.connectionLost(Failure(ConnectionDone()))
        return received


@pytest.fixture
def place(tmp_path: Path) -> Place:
    return Place(tmp_path)


def test_output_is_encrypted_without_a_timer_so_that_its_cost_is_measured(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(place.node.clock, "advance", lambda seconds: None)
    assert place.shake("TCP", lambda context: None) == b"ok \n"


def test_successful_and_abandoned_handshakes_are_not_counted_as_failures(
    place: Place, log_lines: list[str]
) -> None:
    assert place.shake("TCP", lambda context: None) == b"ok \n"
    files = place.own.issue(place.where / "first")
    assert place.shake("TCP", lambda context: context.load_cert_chain(files[1], files[0]))
    # A client that disconnects early, as a port probe does, is not a failure either.
    for kind in KINDS:
        protocol, _ = place.connect(kind)
        protocol.connectionLost(Failure(ConnectionDone()))
        place.shake(kind, lambda context: None)
    assert place.counters.failed_handshakes == place.counters.nodes_refused == 0
    assert log_lines == []


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("offered", "chosen"), [(["h2", "http/1.1"], "http/1.1"), (["h2"], None), (["other"], None)]
)
def test_clients_that_offer_alpn_protocols_are_accepted(
    place: Place, log_lines: list[str], kind: str, offered: list[str], chosen: str | None
) -> None:
    # Browsers offer ALPN for wss:// and https://, and many TLS libraries always do.
    place.shake(kind, lambda context: context.set_alpn_protocols(offered))
    assert place.client.version() == "TLSv1.3"
    assert place.client.selected_alpn_protocol() == chosen
    assert place.counters.failed_handshakes == 0
    assert log_lines == []


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", "HTTP without TLS: use https:// or wss://"),
        (b"ping\nping\n", "no TLS, which this port needs"),
        (b"\x16\x03\x01\x00\x05hello", "no TLS, which this port needs"),
    ],
)
def test_a_client_without_tls_is_counted_and_logged_with_the_reason(
    place: Place, log_lines: list[str], kind: str, data: bytes, why: str
) -> None:
    place.say(kind, data)
    assert place.counters.failed_handshakes == 1
    assert log_lines == [
        f"failed TLS handshakes: 1, the last one from 192.168.1.1:54321 ({kind}): {why}"
    ]


@pytest.mark.parametrize("kind", KINDS)
def test_a_client_that_rejects_the_certificate_is_counted_and_logged(
    place: Place, log_lines: list[str], kind: str
) -> None:
    place.own.file.write_bytes(place.other.file.read_bytes())
    assert place.shake(kind, lambda context: None) == b""
    assert place.counters.failed_handshakes == 1
    assert "the client does not trust the certificate of this node" in log_lines[0]


def test_a_wrong_host_name_and_an_old_tls_version_are_logged(
    place: Place, log_lines: list[str]
) -> None:
    place.shake("TCP", lambda context: None, "another.example")

    def be_old(context: ssl.SSLContext) -> None:
        context.set_ciphers("ALL:@SECLEVEL=0")
        context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_1

    with pytest.warns(DeprecationWarning, match="deprecated"):
        place.shake("TCP", be_old)
    assert place.counters.failed_handshakes == 2
    assert "the client does not trust the certificate of this node" in log_lines[0]
    assert "the client has no TLS 1.2 or later" in log_lines[1]


@pytest.mark.parametrize(
    "issue",
    [
        lambda place, to: place.other.issue(to),
        lambda place, to: place.own.issue(to, ends=-DAY / 2),
        lambda place, to: place.own.issue(to, begins=DAY / 2),
        lambda place, to: place.own.issue(to, use="serverAuth"),
    ],
)
def test_an_invalid_peer_certificate_is_refused_and_logged(
    place: Place, log_lines: list[str], issue: Callable[[Place, Path], Files]
) -> None:
    key, cert = issue(place, place.where / "first")
    assert place.shake("TCP", lambda context: context.load_cert_chain(cert, key)) == b""
    assert (place.counters.nodes_refused, place.counters.failed_handshakes) == (1, 0)
    (line,) = log_lines
    assert "because of their certificate (NUN_PEER_CA): 1, the last one from 192.168.1.1" in line
    assert ": a certificate that cannot be used: " in line


def test_an_unrecognised_openssl_error_is_quoted_with_advice(
    place: Place, log_lines: list[str]
) -> None:
    # This is a truncated ClientHello.
    place.say("WebSocket", b"\x16\x03\x01\x00\x05\x01\x00\x00\x01\x00")
    assert '" (from OpenSSL): to see the whole handshake, run "openssl s_client' in log_lines[0]


def test_each_reason_is_logged_once_a_minute(place: Place, log_lines: list[str]) -> None:
    for _ in range(100):
        place.say("TCP", b"GET / HTTP/1.1\r\n\r\n")
        place.say("HTTP", b"rubbish rubbish")
    assert place.counters.failed_handshakes == 200
    assert len(log_lines) == 2
    place.node.clock.advance(LOG_SECONDS)
    place.say("HTTP", b"GET / HTTP/1.1\r\n\r\n")
    assert (
        "handshakes: 100, the last one from 192.168.1.1:54321 (HTTP): HTTP without" in log_lines[2]
    )
    assert len(log_lines) == 3


def test_error_text_describes_each_kind_of_failure() -> None:
    several = SSL.Error([("SSL routines", "", "one"), ("SSL routines", "", "another")])
    assert error_text(Failure(several)) == "one, another"
    assert error_text(Failure(SSL.Error())) == error_text(Failure(SSL.Error([]))) == "TLS failed"
    assert error_text(Failure(VerificationError([]))) == "the certificate has another name"
    assert error_text(Failure(ConnectionDone())) == "Connection was closed cleanly."
