"""An in-memory fake of an external log engine, such as NATS or PostgreSQL, through which nodes
share their log. It can simulate the failures of the real engines."""

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred
from zope.interface import implementer

from nuntwist.errors import EngineRefuses, EngineUnavailable
from nuntwist.interfaces import MAX_ENTRY, Engine, ILossMarker, ISharedLog, LogPage

PAGE_BYTES: Final = 1 << 20


@dataclass(eq=False)
class StoredLog:
    """One log as the engine stores it.

    :ivar entries: the entries by sequence number. A test may remove or modify them.
    :ivar hidden: the sequence numbers that reads skip, as on a damaged replica.
    :ivar reported_loss: the number of the latest loss that a node has stored.
    :ivar accepted_loss: the number of the latest loss that an operator has accepted.
    """

    entries: dict[int, bytes] = field(default_factory=dict)
    last: int = 0
    hidden: set[int] = field(default_factory=set)
    followers: dict[object, Callable[[int, bytes], None]] = field(default_factory=dict)
    reported_loss: int = 0
    accepted_loss: int = 0

    @property
    def is_marked(self) -> bool:
        return self.reported_loss > self.accepted_loss

    def append(self, after: int, data: bytes) -> bool:
        """Implement :meth:`ISharedLog.append`."""
        assert len(data) <= MAX_ENTRY
        if after != self.last or self.is_marked:
            return False
        self.last += 1
        self.entries[self.last] = data
        for tell in tuple(self.followers.values()):
            tell(self.last, data)
        return True

    def read(self, after: int, limit: int) -> LogPage:
        """Implement :meth:`ISharedLog.read`."""
        found: list[tuple[int, bytes]] = []
        size = 0
        for number in range(max(after + 1, next(iter(self.entries), 1)), self.last + 1):
            if len(found) >= limit or size >= PAGE_BYTES:
                break
            if number in self.entries and number not in self.hidden:
                found.append((number, self.entries[number]))
                size += len(self.entries[number])
        return LogPage(self.last, found)

    def trim(self, before: int) -> None:
        """Implement :meth:`ISharedLog.trim`."""
        self.entries = {number: data for number, data in self.entries.items() if number >= before}

    def forget(self, count: int) -> None:
        """Lose the last ``count`` entries, as when the engine is restored from a backup."""
        self.last = max(0, self.last - count)
        self.entries = {n: data for n, data in self.entries.items() if n <= self.last}


class MemoryEngine:
    """A fake engine that stores the logs of replica sets, and simulates the network to it.

    :param clock: an ``IReactorTime``.
    :ivar delay: the minimum and maximum one-way latency, in seconds.
    :ivar loss: the fraction of calls, responses and notifications that is lost.
    :ivar is_away: whether the engine is unreachable for all connections.
    :ivar cut: the names of the connections for which the engine is unreachable.
    :ivar largest: the maximum size of an entry in bytes; larger entries are refused.
    :ivar has_loss_marker: whether new connections get such a marker, as on PostgreSQL.
    :ivar commit_seconds: how long an append takes in the server.
    :ivar has_probes: whether the nodes know if the server responds, as on PostgreSQL.
    """

    def __init__(self, clock: Any, rng: random.Random) -> None:
        self.clock, self.rng = clock, rng
        self.logs: dict[tuple[str, str], StoredLog] = {}
        self.delay, self.loss, self.is_away = (0.0005, 0.002), 0.0, False
        self.cut: set[object] = set()
        self.largest = MAX_ENTRY
        self.has_loss_marker = False
        self.commit_seconds = 0.0
        self.has_probes = False

    def log(self, set_name: str, kind: str = "entries") -> StoredLog:
        """Return a replica set's stored log of ``entries`` or of ``checkpoints``."""
        return self.logs.setdefault((set_name, kind), StoredLog())

    def open(self, set_name: str, name: object = None, clock: Any = None) -> Engine:
        """Open a connection to the engine.

        :param name: identifies the connection in ``cut``. An earlier connection with the same name
            is replaced.
        :param clock: the clock that delivers the responses, such as that of a pausable process.
        """
        kinds, name = ("entries", "checkpoints"), name or object()
        logs = [_Log(self, self.log(set_name, kind), name, clock or self.clock) for kind in kinds]

        def close() -> None:
            for kind in kinds:
                self.log(set_name, kind).followers.pop(name, None)

        def silence() -> float:
            responds = self.has_probes and not (self.is_away or name in self.cut)
            return 0.0 if responds else float("inf")

        marker = logs[0] if self.has_loss_marker else None
        return Engine(logs[0], logs[1], close, "an engine in memory", (), marker, silence)

    def send(self, name: object, clock: Any, action: Callable[[], object]) -> None:
        """Run ``action`` after a one-way network delay, unless the message is lost."""
        if not (self.is_away or name in self.cut or self.rng.random() < self.loss):
            clock.callLater(self.rng.uniform(*self.delay), action)


@implementer(ISharedLog, ILossMarker)
@dataclass(eq=False)
class _Log:
    engine: MemoryEngine
    stored: StoredLog
    name: object
    clock: Any
    is_set: bool = False
    accepted: int = 0

    def _call[Result](self, action: Callable[[], Result], seconds: float = 0.0) -> Deferred[Result]:
        engine, done = self.engine, Deferred[Result]()

        def run() -> None:
            result = action()
            engine.send(self.name, self.clock, lambda: response(result))

        def response(result: Result) -> None:
            if not done.called:
                done.callback(result)

        def refuse() -> None:
            if not done.called:
                done.errback(EngineUnavailable("the connection was refused"))

        if engine.is_away and engine.rng.random() < 0.5:
            self.clock.callLater(engine.delay[0], refuse)
        engine.send(
            self.name,
            engine.clock,
            partial(engine.clock.callLater, seconds, run) if seconds else run,
        )
        return done

    def append(self, after: int, data: bytes) -> Deferred[bool]:
        def refuse(_: bool) -> bool:
            raise EngineRefuses(f"it has no room for {len(data)} bytes")

        if self.engine.largest < len(data) <= MAX_ENTRY:
            return self._call(lambda: False).addCallback(refuse)
        return self._call(lambda: self.stored.append(after, data), self.engine.commit_seconds)

    def read(self, after: int, limit: int) -> Deferred[LogPage]:
        def read() -> LogPage:
            self.is_set = self.stored.is_marked
            self.accepted = self.stored.accepted_loss
            return self.stored.read(after, limit)

        return self._call(read)

    def store(self, number: int) -> Deferred[None]:
        def store() -> None:
            self.stored.reported_loss = max(self.stored.reported_loss, number)
            self.is_set = self.stored.is_marked

        return self._call(store)

    def trim(self, before: int) -> Deferred[None]:
        return self._call(lambda: self.stored.trim(before))

    def follow(self, tell: Callable[[int, bytes | None], None]) -> None:
        def notify(number: int, data: bytes) -> None:
            # One real engine includes the new entry in its notifications, and the other sends only
            # its number. Choose at random, so that both cases are tested.
            content = data if self.engine.rng.random() < 0.5 else None
            self.engine.send(self.name, self.clock, lambda: tell(number, content))

        self.stored.followers[self.name] = notify
