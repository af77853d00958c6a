"""TLS input is processed in pieces, and its CPU time is charged to the client that sent it."""

from pathlib import Path
from typing import Any

import pytest
from OpenSSL import SSL
from twisted.internet.error import ConnectionDone
from twisted.internet.ssl import KeyPair, PrivateCertificate
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.python.failure import Failure

from nuntwist.core.sessions.cpu_usage import HANDSHAKES, NOT_LOGGED_IN
from nuntwist.net.timeouts import has_unread_input
from nuntwist.net.tls import ReloadableContext
from nuntwist.net.tls_transport import PIECE, READ_SECONDS, TlsTransport
from nuntwist.testing import MemoryNode, MemoryTransport
from tests.support.inputs.certificates import Authority
from tests.support.inputs.tls_records import RecordWriter

ADDRESS = "192.168.1.1"
PIECE_SECONDS = 2 * READ_SECONDS


class Link:
    """One TLS connection to a node on which each piece of input takes ``PIECE_SECONDS``."""

    def __init__(self, where: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.node = MemoryNode()
        self.scheduler = self.node.core.pipeline.scheduler
        key, certificate = Authority(where / "ca").issue(where / "node")
        pair = KeyPair.load(key.read_bytes(), SSL.FILETYPE_PEM)
        own = PrivateCertificate.load(certificate.read_bytes(), pair, SSL.FILETYPE_PEM)
        context = ReloadableContext(own.options())
        factory = TLSMemoryBIOFactory(context, False, self.node.lines, self.node.clock)
        factory.protocol = TlsTransport
        self.transport = MemoryTransport()
        self.protocol: Any = factory.buildProtocol(self.transport.getPeer())
        self.protocol.makeConnection(self.transport)
        self.pieces = 0
        write = self.protocol.getHandle().bio_write

        def write_slowly(data: bytes) -> None:
            self.pieces += 1
            self.node.clock.now += PIECE_SECONDS
            write(data)

        monkeypatch.setattr(self.protocol.getHandle(), "bio_write", write_slowly)

    def shake(self, *, old: bool = False) -> RecordWriter:
        self.writer = RecordWriter(self.protocol.dataReceived, self.output, old=old)
        self.node.settle()
        assert self.responses() == b"ok \n"
        self.pieces = 0
        return self.writer

    def output(self) -> bytes:
        data = self.transport.value()
        self.transport.clear()
        return data

    def responses(self) -> bytes:
        if data := self.output():
            self.writer.client.bio_write(data)
        try:
            return self.writer.client.recv(1 << 14)
        except SSL.WantReadError:
            return b""

    def used(self, user: str) -> bool:
        return self.scheduler.accounts.of(ADDRESS, user).level > float("-inf")

    def make_heavy(self, user: str) -> None:
        self.scheduler.trusted_at = self.scheduler.seconds()
        self.scheduler.charge(self.scheduler.accounts.of(ADDRESS, user), 0.5)


@pytest.fixture
def link(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Link:
    return Link(tmp_path, monkeypatch)


def updates(writer: RecordWriter, count: int) -> bytes:
    return b"".join(writer.key_update() for _ in range(count))


def test_a_handshake_is_charged_to_its_address(link: Link) -> None:
    link.shake()
    assert link.used(HANDSHAKES)


def test_key_updates_are_read_in_pieces_and_charged(link: Link) -> None:
    writer = link.shake()
    assert not link.used(NOT_LOGGED_IN)
    link.protocol.dataReceived(updates(writer, 1000) + writer.record(b"nonsense\n"))
    assert link.pieces == 1
    assert link.used(NOT_LOGGED_IN)
    assert link.transport.producerState == "paused"
    assert has_unread_input(link.protocol)
    assert link.node.policy.input_memory.total == len(link.protocol.queued_input) > PIECE
    link.node.clock.advance(1.0)
    assert link.responses().startswith(b"error ")
    assert link.transport.producerState == "producing"
    assert link.node.policy.input_memory.total == 0


def test_tls_input_of_a_heavy_address_is_delayed(link: Link) -> None:
    writer = link.shake()
    link.make_heavy(NOT_LOGGED_IN)
    link.protocol.dataReceived(writer.key_update())
    link.node.settle()
    assert link.pieces == 0
    link.node.clock.advance(1.0)
    assert link.pieces == 1


def test_no_time_is_spent_on_the_handshake_of_a_client_that_has_left(link: Link) -> None:
    link.make_heavy(HANDSHAKES)
    link.protocol.dataReceived(b"\x16\x03\x01")
    assert link.transport.producerState == "producing"
    link.protocol.connectionLost(Failure(ConnectionDone()))
    link.node.clock.advance(1.0)
    assert link.pieces == 0


def test_reading_resumes_only_when_both_tls_and_the_protocol_are_ready(link: Link) -> None:
    writer = link.shake()
    link.protocol.dataReceived(updates(writer, 400))
    link.protocol.resumeProducing()
    assert link.transport.producerState == "paused"
    link.protocol.pauseProducing()
    link.node.settle()
    # A paused protocol must get no input. It does not expect any, and might then never resume.
    assert link.pieces == 1
    link.protocol.resumeProducing()
    assert link.transport.producerState == "paused"
    link.node.clock.advance(1.0)
    assert not link.protocol.queued_input
    assert link.transport.producerState == "producing"


def test_tiny_records_reach_the_protocol_together(
    link: Link, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = link.shake()
    received: list[bytes] = []
    monkeypatch.setattr(link.protocol.wrappedProtocol, "dataReceived", received.append)
    link.protocol.dataReceived(b"".join(writer.record(b"a") for _ in range(100)))
    assert received == [b"a" * 100]


@pytest.mark.parametrize("is_read", [True, False])
def test_refusals_of_renegotiation_do_not_pile_up(link: Link, is_read: bool) -> None:
    writer = link.shake(old=True)
    transport: Any = link.transport
    for _ in range(10):
        link.protocol.dataReceived(b"".join(writer.renegotiation() for _ in range(100)))
        link.node.clock.advance(1.0)
        transport.dataBuffer = b"" if is_read else transport.value()
    assert transport.aborted != is_read
    assert link.node.core.counters.failed_handshakes == (not is_read)


def test_all_records_of_a_write_are_in_the_buffer_when_it_pauses_the_producer(
    link: Link, monkeypatch: pytest.MonkeyPatch
) -> None:
    link.shake()
    writes: list[bytes] = []
    monkeypatch.setattr(link.transport, "write", writes.append)
    link.protocol.write(b"x" * 100_000)
    assert len(writes) == 1
    link.writer.client.bio_write(writes[0])
    assert b"".join(iter(link.responses, b"")) == b"x" * 100_000
