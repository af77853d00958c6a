"""An engine in memory, for tests of nodes on a shared log. It can fail as real engines do."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

from twisted.internet.defer import Deferred
from zope.interface import implementer

from nuntwist.errors import EngineRefuses, EngineUnavailable
from nuntwist.interfaces import MAX_ENTRY, Engine, ISharedLog, LogPage

PAGE_BYTES: Final = 1 << 20
_Result = TypeVar("_Result")


@dataclass(eq=False)
class StoredLog:
    """What the engine holds of one log.

    :ivar entries: by number. A test may remove or change some.
    :ivar hidden: the numbers of entries that no read shows, as on a damaged replica.
    """

    entries: dict[int, bytes] = field(default_factory=dict)
    last: int = 0
    hidden: set[int] = field(default_factory=set)
    followers: dict[object, Callable[[int, bytes], None]] = field(default_factory=dict)

    def append(self, after: int, data: bytes) -> bool:
        """As :meth:`ISharedLog.append`."""
        assert len(data) <= MAX_ENTRY
        if after != self.last:
            return False
        self.last += 1
        self.entries[self.last] = data
        for tell in tuple(self.followers.values()):
            tell(self.last, data)
        return True

    def read(self, after: int, limit: int) -> LogPage:
        """As :meth:`ISharedLog.read`."""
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
        """As :meth:`ISharedLog.trim`."""
        self.entries = {number: data for number, data in self.entries.items() if number >= before}

    def forget(self, count: int) -> None:
        """Lose the last entries, as an engine does that is restored from a backup."""
        self.last = max(0, self.last - count)
        self.entries = {n: data for n, data in self.entries.items() if n <= self.last}


class MemoryEngine:
    """The logs of any number of sets, and the way to them.

    :param clock: IReactorTime.
    :ivar delay: the least and the most seconds that a call takes, each way.
    :ivar loss: the share of calls, of answers and of notifications that is lost.
    :ivar is_away: whether all of them are lost.
    :ivar cut: the names of the connections for which all are lost.
    :ivar largest: the bytes of the largest entry that is stored; larger ones are refused.
    """

    def __init__(self, clock: Any, chance: random.Random) -> None:
        self.clock, self.chance = clock, chance
        self.logs: dict[tuple[str, str], StoredLog] = {}
        self.delay, self.loss, self.is_away = (0.0005, 0.002), 0.0, False
        self.cut: set[object] = set()
        self.largest = MAX_ENTRY

    def log(self, set_name: str, kind: str = "entries") -> StoredLog:
        """Return what the engine holds of the ``entries`` or the ``checkpoints`` of a set."""
        return self.logs.setdefault((set_name, kind), StoredLog())

    def open(self, set_name: str, name: object = None, clock: Any = None) -> Engine:
        """Open a connection.

        :param name: by which ``cut`` knows it. It replaces an earlier connection of that name.
        :param clock: on which its answers come, such as that of a process which can be paused.
        """
        kinds, name = ("entries", "checkpoints"), name or object()
        logs = [_Log(self, self.log(set_name, kind), name, clock or self.clock) for kind in kinds]

        def close() -> None:
            for kind in kinds:
                self.log(set_name, kind).followers.pop(name, None)

        return Engine(logs[0], logs[1], close, "an engine in memory")

    def send(self, name: object, clock: Any, action: Callable[[], object]) -> None:
        """Do something after the delay of one way, unless it is lost."""
        if not (self.is_away or name in self.cut or self.chance.random() < self.loss):
            clock.callLater(self.chance.uniform(*self.delay), action)


@implementer(ISharedLog)
@dataclass(eq=False)
class _Log:
    engine: MemoryEngine
    stored: StoredLog
    name: object
    clock: Any

    def _call(self, action: Callable[[], _Result]) -> Deferred[_Result]:
        engine, done = self.engine, Deferred[_Result]()

        def run() -> None:
            result = action()
            engine.send(self.name, self.clock, lambda: answer(result))

        def answer(result: _Result) -> None:
            if not done.called:
                done.callback(result)

        def refuse() -> None:
            if not done.called:
                done.errback(EngineUnavailable("the connection was refused"))

        if engine.is_away and engine.chance.random() < 0.5:
            self.clock.callLater(engine.delay[0], refuse)
        engine.send(self.name, engine.clock, run)
        return done

    def append(self, after: int, data: bytes) -> Deferred[bool]:
        def refuse(_: bool) -> bool:
            raise EngineRefuses(f"it has no room for {len(data)} bytes")

        if self.engine.largest < len(data) <= MAX_ENTRY:
            return self._call(lambda: False).addCallback(refuse)
        return self._call(lambda: self.stored.append(after, data))

    def read(self, after: int, limit: int) -> Deferred[LogPage]:
        return self._call(lambda: self.stored.read(after, limit))

    def trim(self, before: int) -> Deferred[None]:
        return self._call(lambda: self.stored.trim(before))

    def follow(self, tell: Callable[[int, bytes | None], None]) -> None:
        def told(number: int, data: bytes) -> None:
            # One real engine sends the content, and the other does not.
            content = data if self.engine.chance.random() < 0.5 else None
            self.engine.send(self.name, self.clock, lambda: tell(number, content))

        self.stored.followers[self.name] = told
