"""``FastTransport`` on real sockets: ordering, full buffers, closing, and a node without it."""

import select
import socket
import sys
import threading
from collections.abc import Generator
from typing import Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ServerEndpoint
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread

from nuntwist.core.sessions.session import takes_nothing
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.net.fast_reactor import FastPort, FastTransport
from nuntwist.net.listeners import ListeningReactor, limit_socket_buffers
from nuntwist.testing import MemoryNode
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import OK, no_trace_of_trouble

LARGE = 8 << 20
"""A number of bytes that exceeds any socket buffer."""


class Sender:
    send: Any = takes_nothing


class Recorder(Protocol):
    transport: Any

    def __init__(self) -> None:
        self.made: Deferred[None] = Deferred()
        self.lost: Deferred[None] = Deferred()
        self.received = b""

    def connectionMade(self) -> None:
        self.made.callback(None)

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def connectionLost(self, reason: object = None) -> None:
        self.lost.callback(None)


class Pair:
    """A connection: a protocol on a :class:`FastTransport`, and a plain socket."""

    def __init__(self) -> None:
        self.protocol = Recorder()

    @pytest_twisted.inlineCallbacks
    def open(self) -> Generator[Deferred[Any], Any]:
        factory: Any = Factory.forProtocol(Recorder)
        factory.buildProtocol = lambda _: self.protocol
        endpoint = TCP4ServerEndpoint(
            ListeningReactor(reactor, MemoryNode().policy), 0, interface="127.0.0.1"
        )
        self.port = yield endpoint.listen(factory)
        address = ("127.0.0.1", self.port.getHost().port)
        self.socket = yield deferToThread(socket.create_connection, address, 30)
        yield self.protocol.made
        self.transport = self.protocol.transport
        assert isinstance(self.transport, FastTransport)

    @pytest_twisted.inlineCallbacks
    def close(self) -> Generator[Deferred[Any], Any]:
        self.socket.close()
        yield self.protocol.lost
        yield self.port.stopListening()

    def read(self, size: int) -> bytes:
        parts = []
        while size > 0:
            part = self.socket.recv(min(size, 1 << 20))
            assert part, "the connection ended early"
            parts.append(part)
            size -= len(part)
        return b"".join(parts)


@pytest_twisted.inlineCallbacks
def test_writes_arrive_in_order_when_the_socket_buffer_fills_up() -> Generator[Any, Any]:
    pair, sender = Pair(), Sender()
    yield pair.open()
    pair.transport.attach_sender(sender)
    assert sender.send(b"first ") == 6
    pair.transport.write(b"x" * LARGE)
    # The socket buffer is full, so direct sends are disabled: they would overtake the queued bytes.
    assert sender.send is takes_nothing
    pair.transport.write(b" last")
    received = yield deferToThread(pair.read, 6 + LARGE + 5)
    assert received == b"first " + b"x" * LARGE + b" last"
    while sender.send is takes_nothing:
        yield deferLater(reactor, 0.001, int)
    assert sender.send(b"again") == 5
    received = yield deferToThread(pair.read, 5)
    assert received == b"again"
    yield pair.close()
    assert sender.send is takes_nothing


@pytest_twisted.inlineCallbacks
def test_a_detached_sender_is_not_enabled_again_when_the_buffer_drains() -> Generator[Any, Any]:
    pair, sender = Pair(), Sender()
    yield pair.open()
    pair.transport.attach_sender(sender)
    pair.transport.detach_sender()
    assert sender.send is takes_nothing
    pair.transport.write(b"x" * LARGE)
    yield deferToThread(pair.read, LARGE)
    yield deferLater(reactor, 0.05, int)
    assert sender.send is takes_nothing
    pair.transport.detach_sender()
    yield pair.close()


@pytest_twisted.inlineCallbacks
def test_a_close_first_sends_all_buffered_data() -> Generator[Any, Any]:
    pair = Pair()
    yield pair.open()
    pair.transport.write(b"y" * LARGE)
    pair.transport.loseConnection()
    pair.transport.write(b"more")
    received = yield deferToThread(pair.read, LARGE + 4)
    assert received[-5:] == b"ymore"
    rest = yield deferToThread(pair.socket.recv, 1)
    assert rest == b""
    yield pair.close()


@pytest_twisted.inlineCallbacks
def test_a_write_after_the_connection_is_lost_is_ignored() -> Generator[Any, Any]:
    pair, sender = Pair(), Sender()
    yield pair.open()
    pair.transport.attach_sender(sender)
    send = sender.send
    pair.transport.abortConnection()
    yield pair.protocol.lost
    pair.transport.write(b"nobody")
    assert sender.send is takes_nothing
    with pytest.raises(OSError, match="file descriptor"):
        send(b"nobody")
    pair.socket.close()
    yield pair.port.stopListening()


@pytest_twisted.inlineCallbacks
def test_after_a_half_close_the_transport_only_reads() -> Generator[Any, Any]:
    pair = Pair()
    yield pair.open()
    pair.transport.write(b"bye")
    pair.transport.loseWriteConnection()
    received = yield deferToThread(pair.read, 3)
    rest = yield deferToThread(pair.socket.recv, 100)
    assert (received, rest) == (b"bye", b"")
    pair.transport.write(b"too late")
    pair.socket.sendall(b"still read")
    while pair.protocol.received != b"still read":
        yield deferLater(reactor, 0.001, int)
    yield pair.close()


@pytest_twisted.inlineCallbacks
def test_a_producer_is_paused_and_resumed_as_the_socket_buffer_fills_and_drains() -> Generator[
    Any, Any
]:
    notifications: list[str] = []

    class Producer:
        def pauseProducing(self) -> None:
            notifications.append("full")

        def resumeProducing(self) -> None:
            notifications.append("empty")

        def stopProducing(self) -> None:
            notifications.append("gone")

    pair = Pair()
    yield pair.open()
    pair.transport.registerProducer(Producer(), True)
    pair.transport.write(b"small")
    assert notifications == []
    pair.transport.write(b"z" * LARGE)
    assert notifications == ["full"]
    reader = threading.Thread(target=pair.read, args=(5 + LARGE,))
    reader.start()
    while notifications == ["full"]:
        yield deferLater(reactor, 0.001, int)
    assert notifications == ["full", "empty"]
    reader.join()
    yield pair.close()
    assert notifications == ["full", "empty", "gone"]


@pytest_twisted.inlineCallbacks
def test_the_listen_backlog_holds_two_hundred_connections() -> Generator[Any, Any]:
    """The kernel must queue many connections while the node is too busy to accept them.

    If that queue (the listen backlog) is full, a client retries only after a second.
    """
    factory: Any = Factory.forProtocol(Recorder)
    factory.buildProtocol = lambda _: Recorder()
    endpoint = TCP4ServerEndpoint(
        ListeningReactor(reactor, MemoryNode().policy), 0, interface="127.0.0.1"
    )
    port = yield endpoint.listen(factory)
    address = ("127.0.0.1", port.getHost().port)
    # This code blocks the reactor's thread, so no connection is accepted meanwhile.
    waiting = [socket.create_connection(address, 0.9) for _ in range(200)]
    for one in waiting:
        one.close()
    yield port.stopListening()


def test_a_node_works_on_a_reactor_other_than_epoll(start: Start) -> None:
    """The fast transports need the epoll reactor. With any other, Twisted's transports are used."""
    node = start(setup="from twisted.internet import pollreactor; pollreactor.install()")
    node.create("d")
    long = b"x" * 300_000
    with node.select("d") as client, node.ws() as watcher:
        for command in ("use-db d tok", "watch k"):
            watcher.ask(command)
        client.send(b"".join(b"set k%d %d\n" % (n, n) for n in range(1000)))
        assert [client.response() for _ in range(1000)] == [[OK]] * 1000
        client.send(b"set k " + long + b"\nget k\n")
        assert (client.response(), client.response()) == ([OK], [b"value " + long + b"\n", OK])
        assert watcher.text() == b"changed k " + long + b"\n"
        assert node.post("use-db d tok; get k7") == "empty;value 7\n"
    assert node.stop() == 0
    no_trace_of_trouble(node.log)


@pytest.mark.parametrize("read", ["doRead", "read_ready"])
@pytest_twisted.inlineCallbacks
def test_a_paused_transport_reads_nothing(read: str) -> Generator[Deferred[Any], Any]:
    pair = Pair()
    yield pair.open()
    transport = pair.transport
    transport.pauseProducing()
    pair.socket.sendall(b"x")
    select.select([transport], [], [], 30)
    getattr(transport, read)()
    assert (pair.protocol.received, transport in transport.reactor.getReaders()) == (b"", False)
    transport.resumeProducing()
    getattr(transport, read)()
    assert (pair.protocol.received, transport in transport.reactor.getReaders()) == (b"x", True)
    yield pair.close()


@pytest.mark.skipif(sys.platform != "linux", reason="needs the socket options of Linux")
@pytest_twisted.ensureDeferred
async def test_the_kernel_limits_unsent_output_whichever_constants_python_has() -> None:
    tcp_notsent_lowat = 25
    port = FastPort(0, Factory.forProtocol(Protocol), interface="127.0.0.1", reactor=reactor)
    port.startListening()
    try:
        limit_socket_buffers(port, PolicySettings(socket_unsent=16_000))
        assert port.socket.getsockopt(socket.IPPROTO_TCP, tcp_notsent_lowat) == 16_000
    finally:
        await port.stopListening()
