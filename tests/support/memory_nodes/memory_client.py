"""Runs the blocking Python client against an in-memory node. Waiting advances the node's clock."""

import random
from collections.abc import Callable
from typing import Any

from nuntwist import testing
from nuntwist.client import Admin, Database, admin, database
from nuntwist.client.blocking import run_blocking
from nuntwist.client.connection import ClientConnection
from nuntwist.client.files.chunks import ChunkConnection
from nuntwist.client.health import HealthCheck
from nuntwist.client.requests import Reply
from nuntwist.client.settings import ConnectionSettings
from nuntwist.client.waiting import Start
from nuntwist.testing import EPOCH_2026, PASSWORD, USER, FrameConnection, MemoryNode, client_frame

URL = "http://node"
_rng = random.Random(1)


class MemoryDriver:
    """Replaces the client's event loop, sockets and timers for one connection.

    :ivar is_cut: whether attempts to connect fail.
    :ivar sent: all messages that the client has sent.
    :ivar wall_offset: how far the client's wall clock is ahead of the node's, in seconds.
    :ivar steady_offset: the same for its steady clock.
    """

    def __init__(self, node: MemoryNode, settings: ConnectionSettings) -> None:
        self.node, self.is_cut = node, False
        self.wall_offset = 0.0
        self.steady_offset = 0.0
        self.sent: list[bytes] = []
        self._socket: FrameConnection | None = None
        self._is_opening = False
        self._http: dict[ChunkConnection, testing.Connection] = {}
        self._actions: list[Callable[[], object]] = []
        self.connection = ClientConnection(settings, self, _rng)
        self.backend = self.connection

    def run(self, seconds: float = 0.0) -> None:
        """Deliver all pending messages, while advancing the clock by ``seconds`` in small steps."""
        for _ in range(round(seconds / 0.05)):
            self._exchange()
            self.node.clock.advance(0.05)
        self._exchange()

    def _exchange(self) -> None:
        while True:
            actions, self._actions = self._actions, []
            for action in actions:
                action()
            for http, stream in tuple(self._http.items()):
                if data := stream.taken():
                    http.received(data)
                if stream.closed:
                    http.lost("closed")
            socket = self._socket
            frames = [] if socket is None else socket.received_frames()
            for opcode, payload in frames:
                if socket is self._socket and opcode == 1:
                    self.connection.received(payload)
                elif socket is not None and opcode == 9:
                    socket.deliver(client_frame(payload, 10))
            if socket is not None and socket is self._socket and socket.closed:
                self.connection.lost("closed")
            if not (frames or self._actions):
                return

    def cut(self) -> None:
        """Drop the connection, and fail reconnection attempts until ``is_cut`` is reset."""
        self.is_cut = True
        self.connection.lost("cut")

    async def wait(self, start: Start, timeout: float | None) -> Any:
        outcomes: list[Any] = []
        self.run()
        self.connection.wait(start, timeout, outcomes.append)
        self.run()
        for _ in range(2_000):
            if outcomes:
                if isinstance(outcomes[0], Exception):
                    raise outcomes[0]
                return outcomes[0]
            self.run(0.05)
        raise AssertionError("the call waits for ever")

    async def offload(self, function: Callable[[], Any]) -> Any:
        return function()

    def soon(self, action: Callable[[], object]) -> None:
        self._actions.append(action)

    async def stop(self) -> None:
        self.connection.close()
        self.run()

    def seconds(self) -> float:
        return EPOCH_2026 + self.node.clock.seconds() + self.wall_offset

    def steady_seconds(self) -> float:
        return self.node.clock.seconds() + self.steady_offset

    def call_later(self, seconds: float, function: Callable[[], object]) -> Any:
        return self.node.clock.callLater(seconds, function)

    def open(self, url: str) -> None:
        self._is_opening = True
        self.soon(self._connect)

    def _connect(self) -> None:
        # The client may have abandoned this attempt while a test advanced the node's clock.
        if not self._is_opening:
            return
        self._is_opening = False
        if self.is_cut:
            self.connection.lost("cut")
        elif self.connection.error is None:
            self._socket = FrameConnection(self.node, b"/v1/ws")
            self.connection.opened()

    def send(self, message: bytes) -> None:
        socket = self._socket
        assert socket is not None
        self.sent.append(message)
        self.soon(lambda: socket.deliver(client_frame(message)))

    def close(self, is_final: bool) -> None:
        self._is_opening = False
        socket, self._socket = self._socket, None
        if socket is not None:
            if is_final:
                self.soon(lambda: socket.deliver(client_frame((1000).to_bytes(2), 8)))
            self.soon(socket.close)

    def flush(self) -> None:
        """Do nothing, because ``send`` has no buffer."""

    def open_http(self, url: str, http: ChunkConnection) -> Callable[[], object]:
        socket = testing.Connection(self.node, self.node.site)
        self._http[http] = socket
        self.soon(lambda: http.opened(socket.deliver))
        return lambda: self._http.pop(http).close()

    def check_health(self, url: str, check: HealthCheck) -> None:
        """Never respond to the health check, like a proxy that forwards only WebSockets."""

    def fetch_token(self, get_token: Callable[[], Any], reply: Reply) -> None:
        self.soon(lambda: reply(get_token()))


class MemoryDatabase(Database):
    """A blocking ``Database`` that exposes its ``driver`` to the test.

    :param settings: the keyword arguments of ``connect``.
    """

    def __init__(self, node: MemoryNode, name: str = "board", **settings: Any) -> None:
        urls = settings.pop("url", URL)
        self.driver = MemoryDriver(
            node, ConnectionSettings(urls, name, **{"token": "tok", **settings})
        )
        super().__init__(run_blocking(database.Database.start(self.driver, wait=True)))


def memory_admin(node: MemoryNode, password: str = PASSWORD) -> Admin:
    """Return an admin whose connections go to a node in memory."""
    found = Admin(URL, USER, password)
    found.inner = admin.Admin(lambda settings: MemoryDriver(node, settings), URL, USER, password)
    return found
