"""Peer connections on real sockets: connecting, partitions, refusals and TLS."""

import datetime
import ipaddress
import random
import socket
import ssl
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from twisted.internet import reactor as real_reactor
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import serverFromString
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread
from twisted.logger import LogEvent, globalLogPublisher

from nuntwist.base.log_entry import Epoch, Position
from nuntwist.cluster.bully.election.messages import Vote
from nuntwist.cluster.bully.replication.messages import Append
from nuntwist.cluster.peers.connection import (
    CLOSING_SECONDS,
    HANDSHAKE_SILENCE_BEATS,
    PeerProtocol,
)
from nuntwist.cluster.peers.connection_manager import (
    LASTING_SECONDS,
    MAX_DELAY,
    ConnectionManager,
)
from nuntwist.cluster.peers.handshake import Peer
from nuntwist.core.sessions.session import GONE, takes_nothing
from nuntwist.net.connection_limits import ConnectionPolicy
from nuntwist.net.listeners import ListeningReactor
from nuntwist.net.tcp import TcpFactory, TcpProtocol
from nuntwist.net.timeouts import LINGER_SECONDS
from nuntwist.server.peer_endpoint import peer_endpoint
from nuntwist.testing import MemoryNode
from tests.support.inputs.certificates import Authority
from tests.support.processes.harness import Lines
from tests.support.processes.replica_set import Switch
from tests.support.processes.steady import skip_as_too_busy

reactor: Any = real_reactor

KEY = b"k" * 32
BEAT, SILENCE = 0.05, 0.4
LIMIT = 30.0
TURN = 0.05
"""The maximum seconds that ``Watch`` counts for one reactor iteration. Any excess is treated as a
stall of this process."""
Steps = Generator[Deferred[Any], Any]


class Watch:
    """A stopwatch that leaves out the time in which this process stalls. Call ``stop`` to end it.

    :ivar seconds: the time counted so far.
    :ivar late: the longest stall, in seconds.
    """

    def __init__(self) -> None:
        self.seconds = self.late = 0.0
        self._last = reactor.seconds()
        self._call = reactor.callLater(0.01, self._turn)

    def _turn(self) -> None:
        self._count()
        self._call = reactor.callLater(0.01, self._turn)

    def _count(self) -> None:
        took, self._last = reactor.seconds() - self._last, reactor.seconds()
        self.seconds += min(took, TURN)
        self.late = max(self.late, took - TURN)

    def stop(self) -> float:
        """Stop counting, and return the seconds."""
        self._count()
        if self._call.active():
            self._call.cancel()
        return self.seconds


@pytest_twisted.inlineCallbacks
def until(condition: Callable[[], object], what: str, limit: float = LIMIT) -> Steps:
    """Wait until a condition holds, and fail after ``limit`` seconds, not counting stalls."""
    watch = Watch()
    try:
        while not condition():
            assert watch.seconds < limit, f"waited {limit:g} s in vain for {what}"
            yield deferLater(reactor, 0.01)
    finally:
        watch.stop()


@pytest_twisted.inlineCallbacks
def stays(look: Callable[[], object], seconds: float = 1.0) -> Steps:
    """Assert that ``look`` returns the same value before and after a period without stalls.

    A stall of this process makes the peers time out and reconnect, so such a period is repeated.
    """
    calm = 0
    for _ in range(20):
        before, watch = look(), Watch()
        yield deferLater(reactor, seconds)
        watch.stop()
        if watch.late > SILENCE / 4:
            calm = 0
            continue
        after = look()
        if after == before:
            return
        calm += 1
        assert calm < 3, (before, after)
    skip_as_too_busy("this process stalled in every period")


class Links:
    """Exposes the peer connections of a test node (``Place``) through the interface that
    ``ConnectionManager`` uses."""

    def __init__(self, place: Place) -> None:
        self.place = place

    def __contains__(self, node: object) -> bool:
        return node in self.place.connections

    def at(self, address: str) -> int | None:
        connections = self.place.connections.items()
        return next((node for node, connection in connections if at(connection, address)), None)


class Place:
    """A minimal node for these tests: a TCP port and peer connections, without replication or
    elections."""

    def __init__(
        self,
        number: int,
        key: bytes = KEY,
        certified: bool = False,
        asks: str = "",
        silence: float = SILENCE,
    ) -> None:
        self.asks = asks
        self.number, self.address = number, "-"
        self.connections: dict[int, PeerProtocol] = {}
        self.made = 0
        self.messages: list[object] = []
        self.node = MemoryNode()
        self.peering = ConnectionManager(
            Peer(number, self.address),
            key,
            self,
            Links(self),
            lambda address: peer_endpoint(reactor, address, 1),
            reactor,
            random.Random(number),
            BEAT,
            silence,
        )
        _places.append(self)
        self.policy = ConnectionPolicy(self.node.core.counters, reactor)
        self.factory = TcpFactory(
            self.node.core.pipeline, self.policy, self.peering.accept, certified
        )

    @pytest_twisted.inlineCallbacks
    def listen(self, text: str = "tcp:0:interface=127.0.0.1") -> Steps:
        listening = ListeningReactor(reactor, self.policy, peer_ca=self.asks)
        endpoint = serverFromString(listening, text)
        self.port = yield endpoint.listen(self.factory)
        self.where = "127.0.0.1", self.port.getHost().port
        self.address = "{}:{}".format(*self.where)

    @pytest_twisted.inlineCallbacks
    def close(self) -> Steps:
        _places.remove(self)
        yield self.port.stopListening()
        yield self.peering.stop()
        self.policy.stop()

    # Handle duplicate connections as a real member does: keep one for each pair of nodes.

    def connected(self, connection: PeerProtocol) -> None:
        assert connection.peer is not None
        self.made += 1
        before = self.connections.get(connection.peer.node)
        mine = self.number < connection.peer.node
        if (
            before is not None
            and before.connecting != connection.connecting
            and before.connecting == mine
        ):
            connection.close()
            return
        self.connections[connection.peer.node] = connection
        if before is not None:
            before.close()

    def received(self, connection: PeerProtocol, message: object) -> None:
        self.messages.append(message)

    def disconnected(self, connection: PeerProtocol) -> None:
        for node in [node for node, held in self.connections.items() if held is connection]:
            del self.connections[node]


def at(connection: PeerProtocol, address: str) -> bool:
    return connection.peer is not None and connection.peer.address == address


_calls_before: set[Any] = set()


_places: list[Place] = []


@pytest.fixture(autouse=True)
def _a_world_of_its_own() -> Iterator[None]:
    """Isolate the tests: ignore timers of earlier tests, and close the ports that are left open."""
    _calls_before.clear()
    _calls_before.update(reactor.getDelayedCalls())
    yield
    while _places:
        pytest_twisted.blockon(_places[-1].close())


@pytest.fixture
def logged() -> Any:
    events: list[LogEvent] = []
    globalLogPublisher.addObserver(events.append)
    yield events
    globalLogPublisher.removeObserver(events.append)


def reasons(logged: list[LogEvent], level: str = "warn") -> list[str]:
    """Return the reasons in the logged events of a level."""
    return [str(event.get("why", "")) for event in logged if event["log_level"].name == level]


def remedies(logged: list[LogEvent]) -> list[str]:
    """Return the advice for the operator that the connecting node has logged with its errors."""
    return [event["remedy"] for event in logged if "remedy" in event]


@pytest_twisted.inlineCallbacks
def opened(count: int, key: bytes = KEY) -> Steps:
    """Create ``count`` test nodes that are listening, each with its own node id."""
    places = [Place(number + 1, key) for number in range(count)]
    for place in places:
        yield place.listen()
    return places


@pytest_twisted.inlineCallbacks
def close_all(places: list[Place]) -> Steps:
    for place in places:
        yield place.close()
    # Twisted's TLS layer sends small writes from a timer. Let those timers run before checking that
    # none is left.
    for _ in range(3):
        yield deferLater(reactor, 0)
    assert set(reactor.getDelayedCalls()) <= _calls_before


@pytest_twisted.inlineCallbacks
def test_nodes_connect_to_each_other_and_keep_one_connection_per_pair(
    logged: list[LogEvent],
) -> Steps:
    places = yield opened(3)
    addresses = [place.address for place in places]
    for place in places:
        place.peering.set_addresses(addresses)
    yield until(lambda: all(len(place.connections) == 2 for place in places), "connections of all")
    yield deferLater(reactor, 0.5)
    # The existing connections stay, and no new ones are made.
    yield stays(lambda: [(dict(place.connections), place.made) for place in places])
    for place in places:
        for connection in place.connections.values():
            connection.send(Vote(place.number))
    yield until(lambda: all(len(place.messages) == 2 for place in places), "messages")
    # A peer connection is not counted as a client.
    assert all(place.node.core.counters.connections == 0 for place in places)
    assert not any(place.factory.clients for place in places)
    assert [reason for reason in reasons(logged) if "has been silent" not in reason] == []
    yield close_all(places)


@pytest_twisted.inlineCallbacks
def test_the_client_session_is_closed_when_a_connection_becomes_a_peer_connection() -> Steps:
    places = yield opened(2)
    accepting = places[1]
    clients = []
    hand_over = TcpProtocol._hand_over

    def seen(protocol: TcpProtocol, peer: Any, data: bytes) -> None:
        clients.append(protocol.session)
        hand_over(protocol, peer, data)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TcpProtocol, "_hand_over", seen)
        places[0].peering.set_addresses([accepting.address])
        yield until(lambda: places[0].connections and accepting.connections, "a connection")
    (client,) = clients
    connection = accepting.connections[1]
    assert connection.transport.protocol is connection
    # This connection began as a client session, which was closed when it became a peer connection.
    # Fill the send buffer and let it drain: the transport then enables direct socket writes again,
    # but must not enable them for the closed session.
    connection.send(Append(1, Position(Epoch(1, 1), 1), 0, b"x" * 8_000_000))
    yield until(lambda: places[0].messages, "what was sent")
    assert client.status.closed
    assert client.send is takes_nothing
    assert client.write == GONE.write
    yield close_all(places)


@pytest.mark.parametrize("address", ["tls:a:1:trustRoots=/is/not/there", "tls:a:1:word=x"])
def test_a_peer_address_with_invalid_tls_options_is_refused(address: str) -> None:
    with pytest.raises(ValueError, match=r"[a-z]"):
        peer_endpoint(reactor, address, 1)


# -- a network that drops everything -----------------------------------------------------------


@pytest.fixture
def switched() -> Iterator[tuple[list[Place], Switch]]:
    """Two test nodes that are connected through a proxy (``Switch``), which can drop their
    traffic."""
    places: list[Place] = pytest_twisted.blockon(opened(2))
    switch = Switch([place.where[1] for place in places])
    for at, place in enumerate(places):
        place.address = f"127.0.0.1:{switch.ports[at]}"
        switch.places[f"{place.number:016x}"] = at
    yield places, switch
    pytest_twisted.blockon(close_all(places))
    switch.close()


@pytest.mark.parametrize("ways", [{(0, 1), (1, 0)}, {(0, 1)}, {(1, 0)}])
@pytest_twisted.inlineCallbacks
def test_peers_detect_a_partition_and_reconnect_when_it_ends(
    switched: tuple[list[Place], Switch], ways: set[tuple[int, int]]
) -> Steps:
    places, switch = switched
    for place, other in (places, places[::-1]):
        place.peering.set_addresses([other.address])
    yield until(lambda: all(place.connections for place in places), "a connection")
    yield deferLater(reactor, LASTING_SECONDS)
    switch.cut |= ways
    yield until(
        lambda: not any(place.connections for place in places),
        "the cut to be noticed",
        SILENCE + 0.3,
    )
    yield deferLater(reactor, 1.5)
    assert not any(place.connections for place in places)
    switch.heal()
    longest = HANDSHAKE_SILENCE_BEATS * BEAT + MAX_DELAY + 0.3
    yield until(lambda: all(place.connections for place in places), "a connection again", longest)
    yield deferLater(reactor, 0.5)
    yield stays(lambda: [place.made for place in places])
    yield until(lambda: all(place.connections for place in places), "connections")


# -- clients on the same port ------------------------------------------------------------------


@pytest.mark.parametrize(
    ("sent", "response"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", b"error this port takes commands, not HTTP"),
        (b"peer rubbish\n", b"refused that is no line of the handshake\n"),
        (b"peer " + b"x" * 1_000, b""),
        (b"peer 2 0\n", b"refused version 5 is spoken here, not 2\n"),
    ],
)
@pytest_twisted.inlineCallbacks
def test_http_and_invalid_peer_handshakes_are_refused_and_disconnected(
    sent: bytes, response: bytes
) -> Steps:
    (place,) = yield opened(1)
    output = yield deferToThread(_talk, _connect(place), sent)
    assert output.removeprefix(b"ok \n").startswith(response)
    assert (output == b"ok \n") == (response == b"")
    yield until(lambda: not place.factory.clients, "its end")
    yield close_all([place])


def _connect(place: Place) -> Callable[[], socket.socket]:
    return lambda: socket.create_connection(place.where, LIMIT)


def _talk(connect: Callable[[], socket.socket], sent: bytes) -> bytes:
    """Send bytes and read until the connection closes. Fail if it does not close in time."""
    with connect() as connection:
        connection.settimeout(LIMIT)
        connection.sendall(sent)
        parts = []
        while part := connection.recv(1 << 16):
            parts.append(part)
        return b"".join(parts)


# -- TLS ---------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with a self-signed certificate for 127.0.0.1 and its key."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "nuntwist test")])
    now = datetime.datetime.now(datetime.UTC)
    here = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
    one = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([here]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    place = tmp_path_factory.mktemp("tls")
    (place / "key.pem").write_bytes(key.private_bytes(pem, form, serialization.NoEncryption()))
    (place / "cert.pem").write_bytes(one.public_bytes(pem))
    return place


@pytest_twisted.inlineCallbacks
def tls_place(number: int, certificate: Path) -> Steps:
    # A stall of this process must not close the connection while a message is under way.
    place = Place(number, silence=LIMIT)
    files = f"privateKey={certificate / 'key.pem'}:certKey={certificate / 'cert.pem'}"
    yield place.listen(f"ssl:0:interface=127.0.0.1:{files}")
    return place


@pytest_twisted.inlineCallbacks
def test_peer_connections_over_tls_carry_large_messages_and_close_promptly(
    certificate: Path,
) -> Steps:
    first = yield tls_place(1, certificate)
    second = yield tls_place(2, certificate)
    # Twisted treats every .pem file in this directory as a trusted CA.
    trusted = certificate / "trusted"
    trusted.mkdir(exist_ok=True)
    (trusted / "ca.pem").write_bytes((certificate / "cert.pem").read_bytes())
    first.peering.set_addresses([f"tls:{second.address}:trustRoots={trusted}"])
    yield until(lambda: first.connections and second.connections, "a connection")
    records = Append(1, Position(Epoch(1, 1), 1), 0, b"x" * 3_000_000)
    first.connections[2].send(records)
    second.connections[1].send(records)
    yield until(lambda: first.messages and second.messages, "what was sent")
    assert first.messages == second.messages == [records]
    yield stays(lambda: (first.made, second.made))
    yield until(lambda: first.connections and second.connections, "a connection")
    watch = Watch()
    for place in (first, second):
        yield place.close()
    # The connections were closed cleanly, and not by a timeout.
    assert watch.stop() < SILENCE / 2
    yield close_all([])


@pytest_twisted.inlineCallbacks
def test_an_untrusted_peer_certificate_is_logged(
    certificate: Path, logged: list[LogEvent]
) -> Steps:
    first = yield tls_place(1, certificate)
    second = yield tls_place(2, certificate)
    first.peering.set_addresses([f"tls:{second.address}"])
    yield until(lambda: reasons(logged), "a line in the log")
    assert "certificate verify failed" in reasons(logged)[0]
    assert first.connections == {}
    yield close_all([first, second])


@pytest_twisted.inlineCallbacks
def test_a_peer_that_is_refused_over_tls_is_disconnected_promptly(certificate: Path) -> Steps:
    place = yield tls_place(1, certificate)
    plain = _connect(place)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    watch = Watch()
    output = yield deferToThread(_talk, lambda: context.wrap_socket(plain()), b"peer rubbish\n")
    assert watch.stop() < CLOSING_SECONDS / 2
    assert output == b"ok \nrefused that is no line of the handshake\n"
    yield close_all([place])


@pytest_twisted.inlineCallbacks
def test_a_refused_client_that_ignores_the_tls_shutdown_is_disconnected(certificate: Path) -> Steps:
    place = yield tls_place(1, certificate)
    plain = _connect(place)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    client = yield deferToThread(lambda: context.wrap_socket(plain()))
    yield deferToThread(client.sendall, b"GET / HTTP/1.1\r\n\r\n")
    # The client neither reads nor closes its socket, so the node must close the connection after a
    # timeout.
    yield until(lambda: place.factory.clients, "its begin")
    yield until(lambda: not place.factory.clients, "its end", LINGER_SECONDS + 1.0)
    client.close()
    yield close_all([place])


# -- certificates of nodes ---------------------------------------------------------------------


class Authorities:
    """The CA of a replica set, and an unrelated CA."""

    def __init__(self, place: Path) -> None:
        self.place = place
        self.own, self.other = Authority(place / "ca"), Authority(place / "other", "other")
        self.key, self.cert = self.own.issue(place / "node")

    @pytest_twisted.inlineCallbacks
    def listen(self, number: int) -> Steps:
        """Create a test node that is listening and requires certificates from its peers."""
        place = Place(number, certified=True, asks=str(self.own.file))
        files = f"privateKey={self.key}:certKey={self.cert}"
        yield place.listen(f"ssl:0:interface=127.0.0.1:{files}")
        return place

    def address(self, place: Place, files: tuple[Path, Path] | None) -> str:
        """Return the TLS address of a test node, optionally with a key and a certificate that the
        connecting node presents."""
        shown = "" if files is None else f":privateKey={files[0]}:certificate={files[1]}"
        return f"tls:{place.address}:trustRoots={self.own.directory}{shown}"


@pytest.fixture
def authorities(tmp_path: Path) -> Authorities:
    return Authorities(tmp_path)


def refusals(events: list[LogEvent]) -> list[str]:
    """Return the reasons that the accepting side has logged for refusing certificates."""
    return [event["reason"] for event in events if "NUN_PEER_CA" in event.get("what", "")]


@pytest_twisted.inlineCallbacks
def test_a_node_with_a_certificate_is_connected(
    authorities: Authorities, logged: list[LogEvent]
) -> Steps:
    first, second = Place(1), (yield authorities.listen(2))
    yield first.listen()
    files = authorities.own.issue(authorities.place / "first")
    first.peering.set_addresses([authorities.address(second, files)])
    yield until(lambda: first.connections and second.connections, "a connection")
    assert refusals(logged) == []
    # A client needs no certificate.
    plain = _connect(second)
    context = ssl.create_default_context(cafile=str(authorities.own.file))

    def ask() -> list[bytes]:
        with Lines(context.wrap_socket(plain(), server_hostname="127.0.0.1")) as client:
            return client.ask("ping")

    output = yield deferToThread(ask)
    assert output == [b"pong\n", b"ok \n"]
    yield close_all([first, second])


@pytest.mark.parametrize("kind", ["none", "of another authority", "no TLS"])
@pytest_twisted.inlineCallbacks
def test_a_node_without_a_valid_certificate_is_refused_and_both_sides_log_it(
    authorities: Authorities, logged: list[LogEvent], kind: str
) -> Steps:
    first, second = Place(1), (yield authorities.listen(2))
    yield first.listen()
    address = authorities.address(second, None)
    if kind == "no TLS":
        yield second.port.stopListening()
        yield second.listen()
        address = second.address
    elif kind == "of another authority":
        files = authorities.other.issue(authorities.place / "first")
        address = authorities.address(second, files)
    first.peering.set_addresses([address])
    yield until(lambda: any(reasons(logged)) and refusals(logged), "lines in the log of both")
    (reason,) = [one for one in reasons(logged) if one]
    assert first.connections == second.connections == {}
    if kind == "of another authority":
        assert refusals(logged)[0].startswith("a certificate that cannot be used: ")
        assert "unknown ca" in reason
        assert "that an authority in NUN_PEER_CA has signed" in remedies(logged)[0]
    else:
        assert refusals(logged)[0].startswith("no certificate: ")
        assert "links need a certificate that NUN_PEER_CA has signed" in reason
    assert second.node.core.counters.nodes_refused >= 1
    yield close_all([first, second])


@pytest_twisted.inlineCallbacks
def test_each_connection_attempt_reads_the_certificate_again(
    authorities: Authorities, logged: list[LogEvent]
) -> Steps:
    """An invalid certificate can therefore be replaced while the node runs."""
    first, second = Place(1), (yield authorities.listen(2))
    yield first.listen()
    where = authorities.place / "first"
    files = authorities.other.issue(where)
    first.peering.set_addresses([authorities.address(second, files)])
    yield until(lambda: refusals(logged), "a refusal")
    authorities.own.issue(where)
    yield until(lambda: first.connections and second.connections, "a connection")
    files[1].write_bytes(b"rubbish")
    first.connections[2].drop("to be made again")
    yield until(lambda: any("be PEM files" in reason for reason in reasons(logged)), "a line")
    authorities.own.issue(where)
    yield until(lambda: first.connections and second.connections, "a connection")
    yield close_all([first, second])


# -- versions of TLS ---------------------------------------------------------------------------
