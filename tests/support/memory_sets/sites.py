"""Sites in memory on one clock, with real links between them."""

from __future__ import annotations

import json
import random
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

from twisted.internet.defer import maybeDeferred
from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

from nuntwist.client.connection import Connection, HealthCheck, Settings, Timer
from nuntwist.client.requests import Reply
from nuntwist.storage.files import MemoryFiles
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

DELAY = 0.001
"""Seconds that a message takes between two sites."""
SEGMENT = 8_000
"""Bytes that arrive together over a line with a limited rate."""


class MemorySite:
    """A node with the database ``shop``, and a user ``peer`` who may link it.

    :ivar files: its data directory.
    :ivar admin: has selected the database.
    :ivar skew: the seconds by which its wall clock is ahead.
    """

    def __init__(self, world: World, name: str, strategy: str, **options: Any) -> None:
        self.world, self.name, self._options = world, name, options
        self.files = MemoryFiles()
        self.skew = 0.0
        self.start()
        commands = "use-db shop tok", "create-user peer secret", "set-permissions peer s *"
        self.admin: LineConnection = self.node.admin(f"create-db shop tok {strategy}", *commands)

    def start(self) -> None:
        """Start the node on its files."""
        world, oplog = self.world, FileOplog(self.files, 0)
        # With short segments, even a short log can drop its beginning.
        oplog._segment_bytes = 4_096
        self.node = MemoryNode(
            oplog,
            DiskStorage(self.files, maybeDeferred),
            clock=world.clock,
            seed=world.chance.getrandbits(32),
            dial=lambda settings: Line(world, self, settings).core,
            skew=lambda: self.skew,
            **self._options,
        )
        self.admin = self.node.admin("use-db shop tok")

    def stop(self) -> None:
        """Stop the node, and break its links."""
        self.node.node.stop()
        self.world.break_lines(self)

    def ask(self, command: str) -> str:
        """Run a command as admin, and return the answer without its closing line."""
        return self.admin.ask(command).removesuffix("ok \n").strip()

    def do(self, *commands: str) -> None:
        """Run commands that must succeed."""
        for command in commands:
            answer = self.admin.ask(command)
            assert answer.endswith("ok \n"), answer

    def set_rules(self, text: str) -> None:
        """Set the rules of the database."""
        assert self.node.page("shop", PASSWORD, user=USER).call("set_rules", text=text) == {}

    def link(self, other: MemorySite, token: str = "secret") -> None:
        """Dial another site, and wait until both are quiet."""
        self.do(f"link-db shop ws://{other.name} peer {token}")
        self.world.run()

    def report(self, command: str = "link-state shop") -> Any:
        """Return the JSON that a command answers."""
        return json.loads(self.ask(command).partition(" ")[2])

    @property
    def problem(self) -> Any:
        """The problem of its only link."""
        (link,) = self.report()["links"]
        return link["problem"]

    @property
    def database(self) -> Any:
        """The database itself."""
        return self.node.node.catalogue.by_name[b"shop"]

    @property
    def index(self) -> int:
        """The end of its log."""
        return self.node.node.journal.index

    def values(self) -> dict[str, str]:
        """Return the keys that do not begin with ``$``, with their values."""
        found = (op for shard in self.database.shards for op in shard.values())
        return {op[6].decode(): op[0].decode() for op in found if op[0] and op[6][:1] != b"$"}

    def conflicts(self) -> dict[str, list[Any]]:
        """Return the winner and the losers of each conflict."""
        found = self.report("conflicts shop")["conflicts"]
        return {c["key"]: [one["value"] for one in (c["winner"], *c["losers"])] for c in found}


class World:
    """Sites, and the lines between them.

    :ivar down: the names of the sites that reach nobody.
    :ivar sent: the bytes of all messages so far.
    :ivar rate: the bytes a second of each direction of a line; None for no limit.
    """

    def __init__(self) -> None:
        self.clock, self.chance = HeapClock(), random.Random(1)
        self.sites: dict[str, MemorySite] = {}
        self.lines: list[Line] = []
        self.down: set[str] = set()
        self.sent = 0
        self.rate: float | None = None

    def site(self, name: str, strategy: str = "none", **options: Any) -> MemorySite:
        """Start a site; the options are those of MemoryNode."""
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
        """Break the present connections of a site."""
        for line in tuple(self.lines):
            if site in (line.caller, line.called):
                line.break_off()

    def heal(self) -> None:
        """Let all sites reach each other, and wait until they have dialled again."""
        self.down.clear()
        self.run(6.0)


class Line:
    """The host of the client with which a site dials. It carries one WebSocket."""

    def __init__(self, world: World, caller: MemorySite, settings: Settings) -> None:
        self._world, self._clock, self.caller = world, world.clock, caller
        self.called: MemorySite | None = None
        self.core = Connection(settings, self, world.chance)
        self._protocol: Any = None
        self._buffer, self._is_open = b"", False
        self._free_at: dict[Callable[[bytes], None], float] = {}

    def seconds(self) -> float:
        return self._clock.seconds()

    def call_later(self, seconds: float, function: Callable[[], object]) -> Timer:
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

    def check_health(self, url: str, check: HealthCheck) -> None:
        """Leave the check unanswered, as a proxy that forwards only WebSockets does."""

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
