"""In-memory sites. They run the real link protocol on one simulated clock."""

import json
import random
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

from twisted.internet.defer import maybeDeferred
from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

from nuntwist.client.connection import ClientConnection
from nuntwist.client.files.chunks import ChunkConnection
from nuntwist.client.health import CancellableCall, HealthCheck
from nuntwist.client.requests import Reply
from nuntwist.client.settings import ConnectionSettings
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import (
    PASSWORD,
    UPGRADE,
    USER,
    HeapClock,
    LineConnection,
    MemoryNode,
    MemoryTransport,
    client_frame,
    split_frames,
)
from tests.support.memory_nodes.simulated_files import SimulatedFiles

DELAY = 0.001
"""The one-way latency between two sites, in seconds."""
SEGMENT = 8_000
"""The bytes that are delivered at once on a connection with limited bandwidth."""


class MemorySite:
    """A deployment of one node with the database ``shop``. Other sites can link to that database as
    the user ``peer``.

    :ivar files: the node's data directory.
    :ivar admin: an admin connection that has selected the database.
    :ivar skew: the seconds by which the node's wall clock is ahead.
    """

    def __init__(self, world: World, name: str, strategy: str, **options: Any) -> None:
        self.world, self.name, self._options = world, name, options
        self.files = SimulatedFiles()
        self.skew = 0.0
        self.start()
        commands = "use-db shop tok", "create-user peer secret", "set-permissions peer s *"
        self.admin: LineConnection = self.node.admin(f"create-db shop tok {strategy}", *commands)

    def start(self) -> None:
        """Start the node on its files."""
        world, oplog = self.world, FileOplog(self.files, 0)
        # Use small segments, so that even a short log can discard its oldest entries.
        oplog._segment_bytes = 4_096
        self.node = MemoryNode(
            oplog,
            DiskStorage(self.files, maybeDeferred),
            clock=world.clock,
            seed=world.rng.getrandbits(32),
            dial=lambda settings: Line(world, self, settings).core,
            skew=lambda: self.skew,
            **self._options,
        )
        self.admin = self.node.admin("use-db shop tok")

    def stop(self) -> None:
        """Stop the node, and close its connections to the other sites."""
        self.node.core.stop()
        self.world.break_lines(self)

    def ask(self, command: str) -> str:
        """Run a command as the admin, and return the response without its final ``ok`` line."""
        return self.admin.ask(command).removesuffix("ok \n").strip()

    def do(self, *commands: str) -> None:
        """Run commands that must succeed."""
        for command in commands:
            response = self.admin.ask(command)
            assert response.endswith("ok \n"), response

    def set_rules(self, text: str) -> None:
        """Set the rules of the database."""
        assert self.node.page("shop", PASSWORD, user=USER).call("set_rules", text=text) == {}

    def link(self, other: MemorySite, token: str = "secret") -> None:
        """Link this site to another one, and let the initial sync run."""
        self.do(f"link-db shop ws://{other.name} peer {token}")
        self.world.run()

    def report(self, command: str = "link-state shop") -> Any:
        """Run a command and return the JSON in its response."""
        return json.loads(self.ask(command).partition(" ")[2])

    @property
    def problem(self) -> Any:
        """The problem that ``link-state`` reports for the site's only link."""
        (link,) = self.report()["links"]
        return link["problem"]

    @property
    def database(self) -> Any:
        """The node's ``Database`` object for ``shop``."""
        return self.node.core.catalogue.by_name[b"shop"]

    @property
    def index(self) -> int:
        """The log index of the node's last entry."""
        return self.node.core.journal.index

    def values(self) -> dict[str, str]:
        """Return the keys that do not begin with ``$``, with their values."""
        found = (op for shard in self.database.shards for op in shard.values())
        return {
            op.key.decode(): op.value.decode() for op in found if op.value and op.key[:1] != b"$"
        }

    def conflicts(self) -> dict[str, list[Any]]:
        """Return the values of each key with conflicting writes: first the winning value, and then
        the losing ones."""
        found = self.report("conflicts shop")["conflicts"]
        return {c["key"]: [one["value"] for one in (c["winner"], *c["losers"])] for c in found}


class World:
    """A group of sites and the simulated network between them.

    :ivar down: the names of the sites that cannot connect to any other site.
    :ivar sent: the total bytes delivered so far.
    :ivar rate: each connection's bandwidth per direction, in bytes per second; None is unlimited.
    """

    def __init__(self) -> None:
        self.clock, self.rng = HeapClock(), random.Random(1)
        self.sites: dict[str, MemorySite] = {}
        self.lines: list[Line] = []
        self.down: set[str] = set()
        self.sent = 0
        self.rate: float | None = None

    def site(self, name: str, strategy: str = "none", **options: Any) -> MemorySite:
        """Start a single-node site and return it. ``options`` are passed to ``MemoryNode``."""
        site = self.sites[name] = MemorySite(self, name, strategy, **options)
        return site

    def run(self, seconds: float = 0.5) -> None:
        """Let time pass."""
        self.clock.advance(seconds)

    def cut(self, site: MemorySite) -> None:
        """Cut a site off from all others."""
        self.down.add(site.name)
        self.break_lines(site)

    def break_lines(self, site: MemorySite) -> None:
        """Close all current connections of a site."""
        for line in tuple(self.lines):
            if site in (line.caller, line.called):
                line.break_off()

    def heal(self) -> None:
        """Restore the network, and wait long enough for the sites to reconnect."""
        self.down.clear()
        self.run(6.0)


class Line:
    """A simulated WebSocket connection from one site to another. It replaces the sockets and timers
    of the client that the connecting site uses for its link."""

    def __init__(self, world: World, caller: MemorySite, settings: ConnectionSettings) -> None:
        self._world, self._clock, self.caller = world, world.clock, caller
        self.called: MemorySite | None = None
        self.core = ClientConnection(settings, self, world.rng)
        self._protocol: Any = None
        self._buffer, self._is_open = b"", False
        self._free_at: dict[Callable[[bytes], None], float] = {}

    def seconds(self) -> float:
        return self._clock.seconds()

    def steady_seconds(self) -> float:
        return self._clock.seconds()

    def call_later(self, seconds: float, function: Callable[[], object]) -> CancellableCall:
        return self._clock.callLater(seconds, function)

    def open(self, url: str) -> None:
        world, name = self._world, urlsplit(url).hostname or ""
        self.called = world.sites.get(name)
        if self.called is None or world.down & {name, self.caller.name}:
            self._clock.callLater(DELAY, self.core.lost, "the connection was refused")
            return
        world.lines.append(self)
        transport: Any = MemoryTransport()
        transport.write = lambda data: self._carry(self._to_caller, data)
        transport.writeSequence = lambda parts: transport.write(b"".join(parts))
        transport.lose = lambda: self._clock.callLater(DELAY, self.break_off)
        self._protocol = self.called.node.frames.buildProtocol(None)
        self._protocol.makeConnection(transport)
        self._clock.callLater(DELAY, self._to_called, UPGRADE % b"/v1/ws")

    def send(self, message: bytes) -> None:
        self._carry(self._to_called, client_frame(message))

    def close(self, is_final: bool) -> None:
        self._is_open = False
        self._clock.callLater(DELAY, self.break_off)

    def flush(self) -> None:
        """Do nothing, because ``send`` has no buffer."""

    def open_http(self, url: str, http: ChunkConnection) -> Callable[[], object]:
        raise AssertionError("this client transfers no files")

    def check_health(self, url: str, check: HealthCheck) -> None:
        """Never respond to the health check, like a proxy that forwards only WebSockets."""

    def fetch_token(self, get_token: Callable[[], Any], reply: Reply) -> None:
        reply(get_token())

    def break_off(self) -> None:
        """End the connection; both ends notice it."""
        protocol, self._protocol = self._protocol, None
        if protocol is not None:
            self._world.lines.remove(self)
            protocol.connectionLost(Failure(ConnectionDone()))
            self.core.lost("it has closed the connection")

    def _carry(self, deliver: Callable[[bytes], None], data: bytes) -> None:
        rate, now = self._world.rate, self._clock.seconds()
        size = SEGMENT if rate else max(1, len(data))
        for start in range(0, len(data), size):
            part = data[start : start + size]
            due = max(now, self._free_at.get(deliver, now)) + (len(part) / rate if rate else 0.0)
            self._free_at[deliver] = due
            self._clock.call_at(due + DELAY, deliver, part)

    def _to_called(self, data: bytes) -> None:
        if self._protocol is not None:
            self._world.sent += len(data)
            self._protocol.dataReceived(data)

    def _to_caller(self, data: bytes) -> None:
        if self._protocol is None or self.core.error is not None:
            return
        self._world.sent += len(data)
        if not self._is_open:
            self._is_open = True
            self.core.opened()
            return
        frames, self._buffer = split_frames(self._buffer + data)
        for opcode, payload in frames:
            if opcode == 1 and self.core.error is None:
                self.core.received(payload)
            elif opcode == 9:
                self._carry(self._to_called, client_frame(payload, 10))
