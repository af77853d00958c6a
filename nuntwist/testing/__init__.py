"""A complete node in memory, for the tests of nuntwist and of other packages.

:class:`MemoryNode` is a real node with its log and snapshots in memory. Time moves only when the
test says so. Its clients send and receive the real bytes of all three protocols, without sockets::

    node = MemoryNode()
    line = node.tcp()
    line.send("auth nun nun-pwd")
    assert line.received() == "valid auth\\nok \\n"

Nothing sleeps: ``send`` runs the simulated reactor of ``clock`` until no delayed call is due.

``StorageConformance``, ``OplogConformance``, ``ElectionConformance`` and ``SharedLogConformance``
are the test suites of the interfaces, in ``conformance/``. They need pytest, so they are imported
on first use.
"""

import json
import random
from collections.abc import Callable, Sequence
from queue import Empty, SimpleQueue
from typing import Any, override

from twisted.internet.defer import execute
from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from nuntwist.app.layer import ApplicationLayer
from nuntwist.base.file_access import Files
from nuntwist.base.limits import Limits
from nuntwist.base.metrics import NodeInfo
from nuntwist.cluster.full_sync import state_file
from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.config import NodeConfig
from nuntwist.core.core import Core
from nuntwist.core.protocol.framing import frame
from nuntwist.features.files.stores import FileStore
from nuntwist.features.links import dialer
from nuntwist.interfaces import IOplog, IStorage
from nuntwist.model.access.tokens.openid import Fetch, no_network
from nuntwist.model.access.tokens.secrets import ScryptSecrets
from nuntwist.model.plugin_arguments.local_database import LocalDatabase
from nuntwist.net.connection_limits import ConnectionPolicy, PolicySettings
from nuntwist.net.http.monitoring import Monitoring
from nuntwist.net.http.router import HttpResource
from nuntwist.net.http.server import HttpSite
from nuntwist.net.tcp import TcpFactory
from nuntwist.net.timeouts import ConnectionTimeout
from nuntwist.net.websocket import WebSocketFactory
from nuntwist.net.websocket_frames import frame_size
from nuntwist.server.node import Node
from nuntwist.server.replicas import BullyReplicas, World
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.record import HEAD_SIZE
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing.clock import EPOCH_2026 as EPOCH_2026
from nuntwist.testing.clock import HeapClock as HeapClock
from nuntwist.testing.clock import SimulatedCall, SkewedClock
lazy from nuntwist.testing.conformance.election import ElectionConformance as ElectionConformance
lazy from nuntwist.testing.conformance.oplog import OplogConformance as OplogConformance
lazy from nuntwist.testing.conformance.shared_log import (
    SharedLogConformance as SharedLogConformance,
)
lazy from nuntwist.testing.conformance.storage import StorageConformance as StorageConformance

USER = "nun"
PASSWORD = "nun-pwd"
UPGRADE = (
    b"GET %b HTTP/1.1\r\nHost: test\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)
"""The request that opens a WebSocket at a path."""


class MemoryTransport(StringTransport):
    """A transport that keeps the written data, with an address and TCP options.

    :ivar aborted: whether the connection was aborted.
    """

    TLS = False

    def __init__(self) -> None:
        super().__init__()
        self.aborted = False
        self.lose: Callable[[], object] = lambda: None

    def setTcpNoDelay(self, enabled: bool) -> None:
        pass

    def setTcpKeepAlive(self, enabled: bool) -> None:
        pass

    @override
    def unregisterProducer(self) -> None:
        self.producer = None

    @override
    def pauseProducing(self) -> None:
        """Stop delivering input. Repeated calls are harmless."""
        self.producerState = "paused"

    @override
    def resumeProducing(self) -> None:
        """Deliver input again. Repeated calls are harmless."""
        if self.producerState != "stopped":
            self.producerState = "producing"

    @override
    def loseConnection(self) -> None:
        super().loseConnection()
        self.lose()

    @override
    def abortConnection(self) -> None:
        self.aborted = True
        super().abortConnection()
        self.lose()


class Connection:
    """A client of a :class:`MemoryNode`.

    :ivar transport: keeps what the server writes.
    :ivar closed: whether the connection is closed.
    """

    def __init__(self, node: MemoryNode, factory: Any) -> None:
        self.node = node
        self.protocol = factory.buildProtocol(None)
        self.transport = MemoryTransport()
        self.transport.lose = lambda: node.clock.callLater(0, self.close)
        self._waiting = b""
        self.closed = False
        self.protocol.makeConnection(self.transport)

    def deliver(self, data: bytes) -> None:
        """Send bytes to the server. If the server has paused reading, the bytes are buffered until
        a later call of this method."""
        self._waiting += data
        self.node.settle()
        while self._waiting and self.transport.producerState == "producing" and not self.closed:
            data, self._waiting = self._waiting, b""
            self.protocol.dataReceived(data)
            self.node.settle()

    def close(self) -> None:
        """Close the connection from the side of the client."""
        if not self.closed:
            self.closed = True
            self.protocol.connectionLost(Failure(ConnectionDone()))
            self.node.settle()

    def taken(self) -> bytes:
        """The bytes that the client has received since the last call."""
        data: bytes = self.transport.value()
        self.transport.clear()
        return data


class LineConnection(Connection):
    """A TCP client."""

    def __init__(self, node: MemoryNode) -> None:
        super().__init__(node, node.lines)
        self.taken()

    def send(self, text: str) -> None:
        """Send a command, or several, each on a line."""
        self.deliver(text.encode() + b"\n")

    def received(self) -> str:
        """The text that the client has received since the last call."""
        return self.taken().decode()

    def ask(self, text: str) -> str:
        """Send a command, and return the response."""
        self.received()
        self.send(text)
        return self.received()


class FrameConnection(Connection):
    """A WebSocket client. It ignores the pings of flow control, so the node does not slow it.

    :param path: the path of the HTTP upgrade request.
    """

    def __init__(self, node: MemoryNode, path: bytes = b"/") -> None:
        super().__init__(node, node.frames)
        self.deliver(UPGRADE % path)
        self.handshake, _, self._buffer = self.taken().partition(b"\r\n\r\n")

    def send(self, text: str) -> None:
        """Send a text frame."""
        self.deliver(client_frame(text.encode()))

    def received(self) -> list[str]:
        """The texts that the client has received since the last call."""
        texts = []
        for opcode, payload in _without_flow_control(self.received_frames()):
            texts.append(payload.decode() if opcode == 1 else f"<opcode {opcode}>")
        return texts

    def received_frames(self) -> list[tuple[int, bytes]]:
        """The frames (opcode, payload) that the client has received since the last call."""
        frames, self._buffer = split_frames(self._buffer + self.taken())
        return _without_flow_control(frames)

    def ask(self, text: str) -> list[str]:
        """Send a command, and return the response."""
        self.received()
        self.send(text)
        return self.received()


class PageConnection(FrameConnection):
    """A client that speaks JSON-RPC over WebSocket, as the JavaScript client does.

    :ivar notifications: the notifications received since the last call of :meth:`changes`.
    """

    def __init__(self, node: MemoryNode) -> None:
        super().__init__(node, b"/v1/ws")
        self._number = 0
        self.notifications: list[Any] = []

    def call(self, method: str, /, **params: Any) -> Any:
        """Send a request. Return its result or its error object; None if there is no response
        yet."""
        self._number += 1
        request = {"jsonrpc": "2.0", "id": self._number, "method": method, "params": params}
        self.send(json.dumps(request))
        responses = [message for message in self.messages() if message.get("id") == self._number]
        if not responses:
            return None
        (response,) = responses
        return response["result"] if "result" in response else response["error"]

    def messages(self) -> list[Any]:
        """Return all messages since the last call, and add the notifications to
        ``notifications``."""
        messages = [json.loads(text) for text in self.received()]
        self.notifications += [message for message in messages if "id" not in message]
        return messages

    def changes(self) -> list[Any]:
        """Return the changed keys of all ``changes`` notifications since the last call."""
        self.messages()
        notifications, self.notifications = self.notifications, []
        changes = [
            message["params"]["changes"]
            for message in notifications
            if message["method"] == "changes"
        ]
        return [change for batch in changes for change in batch]


def _without_flow_control(frames: list[tuple[int, bytes]]) -> list[tuple[int, bytes]]:
    return [(opcode, payload) for opcode, payload in frames if not (opcode == 9 and payload)]


def split_frames(data: bytes) -> tuple[list[tuple[int, bytes]], bytes]:
    """The complete frames (opcode, payload) in the output of a server, and the rest."""
    frames = []
    while (size := frame_size(data)) is not None and size <= len(data):
        head = 2 if data[1] < 126 else 4 if data[1] == 126 else 10
        frames.append((data[0] & 15, data[head:size]))
        data = data[size:]
    return frames, data


def client_frame(payload: bytes, opcode: int = 1, mask: bytes = b"\x01\x02\x03\x04") -> bytes:
    """Build a masked WebSocket frame, as a client sends it."""
    size = len(payload)
    head = frame(payload).removesuffix(payload)
    masks = (mask * (size // 4 + 1))[:size]
    covered = (int.from_bytes(payload) ^ int.from_bytes(masks)).to_bytes(size)
    return bytes((0x80 | opcode, head[1] | 0x80)) + head[2:] + mask + covered


class MemoryOplog(FileOplog):
    """An operation log that uses the real implementation, but keeps its files in memory. It is
    already open.

    :param segment_bytes: the size of a full segment. By default each record fills a segment, so
        even a short log can be compacted.
    """

    def __init__(self, segment_bytes: int = HEAD_SIZE) -> None:
        super().__init__(MemoryFiles(), 0)
        self._segment_bytes = segment_bytes
        self.open()


def memory_storage() -> DiskStorage:
    """A storage of snapshots in memory."""
    return DiskStorage(MemoryFiles(), execute, rng=random.Random(1))


class MemoryNode:
    """A real node with its log and snapshots in memory, simulated time, and no sockets.

    :param oplog: the log; by default one in memory.
    :param storage: the storage of snapshots; by default one in memory.
    :param limits: by default those of a real node.
    :param clock: a clock shared with other nodes; by default the node has its own.
    :param in_set: whether the node waits for the test to add it to a replica set; otherwise it runs
        alone.
    :param files: where the node stores a copy of the data that a primary sends; by default an empty
        directory.
    :param policy: limits and timeouts for clients, other than the defaults.
    :param plugins: objects that provide the interfaces of plugins.
    :param seed: the seed of the node's random numbers.
    :param public: the directory whose files the HTTP port serves; by default there is none.
    :param fetch: downloads the configuration and keys of OpenID providers; by default none can be
        reached.
    :param dial: connects to the other deployments (sites) that a database is linked to; by default
        none can be reached.
    :param skew: returns the seconds by which the node's wall clock is ahead.
    :param file_store: holds the uploaded files; by default the node has its own, in memory.
    :ivar policy: the connection limits that TCP, WebSocket and HTTP share.
    :ivar monitoring: serves ``/metrics`` and the health checks.
    """

    def __init__(
        self,
        oplog: IOplog | None = None,
        storage: IStorage | None = None,
        limits: Limits | None = None,
        user: str = USER,
        password: str = PASSWORD,
        clock: HeapClock | None = None,
        in_set: bool = False,
        files: Files | None = None,
        policy: PolicySettings | None = None,
        seed: int = 1,
        plugins: Sequence[Any] = (),
        public: str | None = None,
        fetch: Fetch = no_network,
        dial: dialer.Dial = dialer.no_network,
        skew: Callable[[], float] | None = None,
        file_store: FileStore | None = None,
    ) -> None:
        self.clock = clock or HeapClock()
        self.oplog = oplog or MemoryOplog()
        self.storage = storage or memory_storage()
        files = files or MemoryFiles()
        state_file.clean_up(files)
        self.oplog.open()
        self.storage.open()
        rng = random.Random(seed)
        self._from_threads: SimpleQueue[Callable[[], object]] = SimpleQueue()
        core = Core(
            info=NodeInfo("127.0.0.1:3014", user.encode(), password.encode(), 1_767_225_600_000),
            oplog=self.oplog,
            storage=self.storage,
            secrets=ScryptSecrets(execute, rng.randbytes, log_n=1, sealing=password.encode()),
            clock=self.clock if skew is None else SkewedClock(self.clock, skew),
            limits=limits,
            fetch=fetch,
        )
        self.node = Node(core, plugins=plugins, dial=dial, file_store=file_store)
        self.core = core
        self.application = ApplicationLayer(self.node, self._from_threads.put, processes={})
        self.node.recover(files)
        config = NodeConfig(replicate_addresses=(self.core.info.address,) if in_set else ())
        identity = NodeIdentity(MemoryFiles(), rng)
        world = World(rng, lambda address: None, "", bytes, execute)
        self.replicas = BullyReplicas(config, self.node, identity, files, self.clock, world)
        if not in_set:
            self.replicas.start()
        self.core.start()
        self._make_transports(policy, public)

    def _make_transports(self, policy: PolicySettings | None, public: str | None) -> None:
        core = self.core
        pipeline = core.pipeline
        clock = self.clock
        self.policy = ConnectionPolicy(core.counters, clock, policy, core.client_memory)
        self.lines = TcpFactory(pipeline, self.policy)
        self.frames = WebSocketFactory(pipeline, self.policy, clock)
        self.monitoring = Monitoring(
            lambda: core.replica_set,
            core.catalogue,
            self.lines,
            self.frames,
            self.core.features,
        )
        resource = HttpResource(pipeline, (), self.monitoring.by_path)
        self.site = HttpSite(
            resource,
            self.policy,
            clock,
            8 << 20,
            pipeline,
            self.application.http_handlers(NodeConfig(), clock, public),
            health_response=self.monitoring.health_response,
        )
        self.site.frames = self.frames

    def settle(self) -> None:
        """Run all delayed calls that are due, including those that they schedule without a
        delay."""
        self.clock.advance(0)

    def run_threads(self, until: Callable[[], object] | None = None, timeout: float = 60.0) -> None:
        """Wait for an application's HTTP routes and synchronous jobs, which run in real threads,
        and execute the calls that they make to the node. Simulated time does not advance.

        :param until: returns true when the wait is over; by default, when no route or job is
            running.
        :param timeout: the maximum real time to wait for the next call from a thread, in seconds.
        :raise TimeoutError: if no thread makes a call within that time.
        """
        self.settle()
        layer = self.application
        while not (until() if until else not (layer.jobs.running or layer.routes.unfinished)):
            try:
                action = self._from_threads.get(timeout=timeout)
            except Empty:
                raise TimeoutError(f"no thread has made progress for {timeout:g} s") from None
            action()
            self.settle()

    def timers(self) -> list[SimulatedCall]:
        """Return the pending delayed calls, except those of connection timeouts."""
        calls = self.clock.getDelayedCalls()
        return [
            call
            for call in calls
            if not isinstance(getattr(call.function, "__self__", None), ConnectionTimeout)
        ]

    def database(self, name: str) -> LocalDatabase:
        """Return the in-process API of a database, like ``NodeService.database``. Call
        :meth:`settle` to run its requests."""
        return self.node.database(name)

    def tcp(self) -> LineConnection:
        """Connect over TCP; the greeting is already read."""
        return LineConnection(self)

    def ws(self) -> FrameConnection:
        """Connect over WebSocket, after the handshake."""
        return FrameConnection(self)

    def page(self, database: str = "", token: str = "tok", **names: str) -> PageConnection:
        """Connect with JSON-RPC over WebSocket, and log in to a database.

        :param names: further parameters of the login.
        """
        page = PageConnection(self)
        if database:
            page.call("login", database=database, token=token, **names)
        return page

    def post(self, body: str | bytes) -> str:
        """Send commands in a POST request, and return the body of the response."""
        return self.request(b"POST", body)[1].decode()

    def request(
        self, method: bytes, body: str | bytes = b"", path: bytes = b"/", *headers: bytes
    ) -> tuple[bytes, bytes]:
        """Send an HTTP request.

        :param headers: additional header lines.
        :return: the status line with the headers, and the body of the response.
        """
        if isinstance(body, str):
            body = body.encode()
        connection = Connection(self, self.site)
        connection.deliver(
            b"%b %b HTTP/1.1\r\nHost: localhost:3013\r\nContent-Length: %d\r\n%b\r\n%b"
            % (method, path, len(body), b"".join(b"%b\r\n" % header for header in headers), body)
        )
        head, _, response = connection.taken().partition(b"\r\n\r\n")
        connection.close()
        return head, response

    def admin(self, *commands: str) -> LineConnection:
        """Connect over TCP as admin and run some commands; their responses are discarded."""
        connection = self.tcp()
        for command in (f"auth {USER} {PASSWORD}", *commands):
            connection.send(command)
        connection.received()
        return connection
