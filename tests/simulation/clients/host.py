"""The adapter that runs the core of the Python client in the simulated network."""

import random
from collections.abc import Callable
from typing import Any, Final, override
from typing import Protocol as Interface
from urllib.parse import urlsplit

from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure

from nuntwist.client.connection import ClientConnection
from nuntwist.client.files.chunks import ChunkConnection
from nuntwist.client.health import CancellableCall, HealthCheck
from nuntwist.client.requests import Reply
from nuntwist.client.settings import ConnectionSettings
from nuntwist.testing import UPGRADE, client_frame, split_frames
from nuntwist.testing.clock import Process
from tests.simulation.clients.client import DATABASE, TOKEN
from tests.simulation.network import Network
from tests.simulation.node import pages_address_of

SPEED: Final = 10.0
"""The factor by which the client's timers are sped up, because a run lasts only seconds."""
TEXT, CLOSE, PING, PONG = 1, 8, 9, 10


class Nodes(Interface):
    """The nodes to which a session may connect."""

    network: Network

    @property
    def places(self) -> list[int]:
        """The numbers of the nodes in the simulated network."""


class PlainHost:
    """Provides the client core with timers and with simulated connections to ``node-PLACE``.

    :param number: the number of the client's process in the simulated network.
    :param received: is called with each message, after the core has handled it.
    :ivar place: the number of the node that the client has tried last.
    """

    speed = 1.0

    def __init__(
        self,
        network: Network,
        number: int,
        process: Process,
        rng: random.Random,
        settings: ConnectionSettings,
        received: Callable[[bytes], None] = lambda message: None,
    ) -> None:
        self._network, self._number, self._rng = network, number, rng
        self.process, self.received = process, received
        self.place = _place_of(settings.urls[0])
        self.socket: _WebSocket | None = None
        self.core = ClientConnection(settings, self, rng)

    def seconds(self) -> float:
        return self.process.seconds()

    def steady_seconds(self) -> float:
        return self.process.seconds()

    def call_later(self, seconds: float, function: Callable[[], object]) -> CancellableCall:
        return self.process.callLater(seconds / self.speed, function)

    def open(self, url: str) -> None:
        self.place = _place_of(url)
        socket = self.socket = _WebSocket(self)
        address = pages_address_of(self.place)
        connected = self._network.connect(self._number, self.process, address, lambda: socket)
        connected.addErrback(socket.connectionLost)

    def send(self, message: bytes) -> None:
        assert self.socket is not None
        self.socket.transport.write(client_frame(message))

    def close(self, is_final: bool) -> None:
        socket, self.socket = self.socket, None
        if socket is None or socket.transport is None:
            return
        # Like real clients, send a close frame only half of the time. Its code is 1000 (normal) or
        # 1001 (going away, which browsers send).
        if is_final and socket.is_open and self._rng.random() < 0.5:
            code = self._rng.choice((1000, 1001))
            socket.transport.write(client_frame(code.to_bytes(2), CLOSE))
        socket.transport.loseConnection()

    def flush(self) -> None:
        """Do nothing, because ``send`` has no buffer."""

    def open_http(self, url: str, http: ChunkConnection) -> Callable[[], object]:
        raise AssertionError("this client transfers no files")

    def check_health(self, url: str, check: HealthCheck) -> None:
        """Never respond to the health check, like a proxy that forwards only WebSockets."""

    def fetch_token(self, get_token: Callable[[], Any], reply: Reply) -> None:
        reply(get_token())

    def cut(self) -> None:
        """Break the connection, if there is one."""
        if self.socket is not None:
            self.core.lost("it was cut")

    def read_slowly(self) -> None:
        """Imitate a client that reads slowly: tell the node for a while that the output buffer of
        this connection is full."""
        if self.socket is None or not self.socket.is_open:
            return
        end = self.socket.transport.other

        def call(name: str) -> None:
            if end.open:
                end.process.run(lambda: end.open and getattr(end.protocol, name)())

        call("pauseProducing")
        end.process.clock.callLater(self._rng.uniform(0.05, 1.0), call, "resumeProducing")


class Host(PlainHost):
    """Provides timers and connections for one simulated browser client, in a process of its own. It
    sometimes delays a write, so that writes reach the node out of order."""

    speed = SPEED

    def __init__(
        self,
        nodes: Nodes,
        number: int,
        rng: random.Random,
        user: str,
        received: Callable[[bytes], None],
        token: str = TOKEN,
    ) -> None:
        # Each node is listed twice, so that a session may reconnect to the node that it has left.
        places = rng.sample([*nodes.places] * 2, 2 * len(nodes.places))
        settings = ConnectionSettings([url_of(place) for place in places], DATABASE, token, user)
        network = nodes.network
        super().__init__(network, number, Process(network.clock), rng, settings, received)

    @override
    def send(self, message: bytes) -> None:
        assert self.socket is not None
        write, frame = self.socket.transport.write, client_frame(message)
        # Delay some numbered writes and retries, so that later ones overtake them. The real client
        # never reorders writes, but a node must stay safe if a client does.
        share = 0.1 if b'"again":true' in message else 0.01 if b'"once":' in message else 0.0
        if self._rng.random() < share:
            self.process.callLater(self._rng.uniform(0.0, 0.3), write, frame)
        else:
            write(frame)


def url_of(place: int) -> str:
    """Return the WebSocket URL of the node with the host number ``place``."""
    return f"ws://node-{place}/v1/ws"


def _place_of(url: str) -> int:
    return int(urlsplit(url).netloc.removeprefix("node-"))


class _WebSocket(Protocol):
    """The client side of one WebSocket. Its events are ignored once the client has closed or
    replaced it."""

    transport: Any

    def __init__(self, host: PlainHost) -> None:
        self._host = host
        self._rest = b""
        self.is_open = False

    @override
    def connectionMade(self) -> None:
        if self._host.socket is self:
            self.transport.write(UPGRADE % b"/v1/ws")
        else:
            self.transport.loseConnection()

    @override
    def dataReceived(self, data: bytes) -> None:
        host = self._host
        if host.socket is self and not self.is_open:
            self.is_open, data = True, data.partition(b"\r\n\r\n")[2]
            host.core.opened()
        frames, self._rest = split_frames(self._rest + data)
        for opcode, payload in frames:
            if host.socket is not self:
                return
            if opcode == TEXT:
                host.core.received(payload)
                host.received(payload)
            elif opcode == PING:
                self.transport.write(client_frame(payload, PONG))
            elif opcode == CLOSE:
                self.connectionLost()

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._host.socket is self:
            self._host.core.lost("it has closed the connection")
