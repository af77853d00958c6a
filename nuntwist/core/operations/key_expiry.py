"""Removes expired keys, and the ephemeral keys of sessions that have ended.

Only the primary expires keys. It removes them with ordinary writes, so every node and every watcher
sees the removal in log order. Other requests run between small batches of removals, because
thousands of keys may expire at once.
"""

import heapq
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, override

from twisted.internet.interfaces import IDelayedCall

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.base.lifecycle import NodePart
from nuntwist.base.log_entry import EXPIRED, LogEntry
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.operations.writes.writer import Writer
from nuntwist.core.pipeline.state_machine import EntryListeners
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.errors import CommandError
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import LIFETIME_PREFIX, StoredDatabase

AT_ONCE: Final = 50
"""How many keys are removed before other work may run, which takes 1 to 3 ms."""
MAX_AT_ONCE: Final = 2_000
"""The size to which such a step may grow to keep up with writers: twice the largest transaction."""
SPARE: Final = 1_000
"""The heap is rebuilt when its outdated entries outnumber the valid ones by this many."""
RETRY_SECONDS: Final = 1.0
"""The delay before the next attempt while the node is not accepting writes."""
MAX_WAIT: Final = 60.0
"""The maximum delay of the expiry timer, in seconds. Keys expire by the wall clock, which may jump
while the timer waits, so the time is checked at least this often."""


@dataclass(eq=False, repr=False)
class Expiry(NodePart):
    """Removes the keys whose TTL has expired, and the ephemeral keys of sessions that have
    ended."""

    _entry_listeners: EntryListeners
    _writer: Writer
    _journal: Journal
    _node_state: NodeState
    _scheduler: Scheduler
    _catalogue: Catalogue
    _clock: IClock
    _heap: list[tuple[int, int, bytes]] = field(default_factory=list)
    _timer: IDelayedCall | None = None
    _is_running: bool = False
    _has_stopped: bool = False
    _written_since_step: int = 0

    def __post_init__(self) -> None:
        self._entry_listeners.of_keys.append((LIFETIME_PREFIX, self._on_lifetime))

    @override
    def become_primary(self) -> None:
        """Rebuild the heap of expiry times; called when this node becomes the primary."""
        self._heap = [
            (lifetime.expires, database.number, key)
            for database in self._catalogue.by_id.values()
            for key, lifetime in database.lifetimes.by_key.items()
            if lifetime.expires
        ]
        heapq.heapify(self._heap)
        self._wait()

    @override
    def stop(self) -> None:
        """Stop expiring keys; the next primary takes over."""
        self._has_stopped = True
        self._heap.clear()
        self._wait()

    def _on_lifetime(self, database: StoredDatabase, entry: LogEntry) -> None:
        """Schedule the expiry of a key whose lifetime has changed."""
        key = entry.key.removeprefix(LIFETIME_PREFIX)
        lifetime = database.lifetimes.by_key.get(key)
        if lifetime is None:
            return
        self._written_since_step += 1
        if lifetime.expires and self._node_state.is_primary:
            heapq.heappush(self._heap, (lifetime.expires, database.number, key))
            if len(self._heap) % SPARE == 0 and len(self._heap) > 2 * self._count() + SPARE:
                # Each renewal of a TTL leaves an outdated entry in the heap, so rebuild it.
                self.become_primary()
            elif self._heap[0][2] is key:
                self._wait()

    def _count(self) -> int:
        return sum(len(database.lifetimes.by_key) for database in self._catalogue.by_id.values())

    def _wait(self) -> None:
        """Set the timer for the key that expires first."""
        cancel_timer(self._timer)
        self._timer = None
        if self._heap and not (self._is_running or self._has_stopped):
            left = self._heap[0][0] / 1000.0 - self._clock.wall()
            self._timer = self._clock.callLater(min(max(left, 0.0), MAX_WAIT), self._start)

    def _start(self) -> None:
        if not self._node_state.is_primary:
            # Only the primary expires keys; ``become_primary`` rebuilds the heap after an election.
            self._heap.clear()
        elif not self._node_state.accepts_writes:
            self._timer = self._clock.callLater(RETRY_SECONDS, self._start)
        else:
            self._is_running = True
            self._scheduler.work(self._steps(self._due())).addBoth(self._done)

    def _done(self, result: Any) -> Any:
        self._is_running = False
        self._wait()
        return result

    def _due(self) -> Iterator[tuple[StoredDatabase, bytes]]:
        """Pop and yield the keys that have expired, skipping outdated heap entries."""
        now = int(self._clock.wall() * 1000.0)
        while self._heap and self._heap[0][0] <= now:
            expires, number, key = heapq.heappop(self._heap)
            database = self._catalogue.by_id.get(number)
            lifetime = None if database is None else database.lifetimes.by_key.get(key)
            if database is not None and lifetime is not None and lifetime.expires == expires:
                yield database, key

    def end_owner(self, database: StoredDatabase, owner: bytes, index: int) -> None:
        """Remove the ephemeral keys of a session that has ended.

        :param index: keys written after this log index are kept, as the session may have
            reconnected.
        """
        keys = tuple(database.lifetimes.by_owner.get(owner, ()))
        self._scheduler.work(
            self._steps((database, key) for key in keys if _owns(database, owner, key, index))
        )

    def end_node(self, database: StoredDatabase, node: bytes) -> Iterator[None]:
        """Remove the ephemeral keys of all sessions of an unreachable node, yielding after each
        batch.

        :param node: the address of that node.
        """
        index = self._journal.index
        lifetimes = database.lifetimes
        return self._steps(
            (database, key)
            for owner in tuple(lifetimes.by_node.get(node, ()))
            for key in tuple(lifetimes.by_owner.get(owner, ()))
            if _owns(database, owner, key, index)
        )

    def _steps(self, ending: Iterable[tuple[StoredDatabase, bytes]]) -> Iterator[None]:
        left_in_step = AT_ONCE
        for database, key in ending:
            before = self._journal.index
            try:
                self._end(database, key)
            except CommandError:
                # The node is not accepting writes. Put a TTL key back on the heap for a retry;
                # ephemeral keys are retried by the next check of their owner.
                lifetime = database.lifetimes.by_key[key]
                if lifetime.expires:
                    heapq.heappush(self._heap, (lifetime.expires, database.number, key))
                return
            except Exception as error:
                self._journal.interrupted(error, since=before)
                raise
            left_in_step -= 1
            if left_in_step == 0:
                self._written_since_step = 0
                yield None
                left_in_step = self._begin_step()

    def _begin_step(self) -> int:
        """Return how many keys the next step may remove.

        With steps of a fixed size, a bulk writer would add keys faster than they are removed. So
        each key that has got a lifetime since the last step enlarges one step of one removal.
        """
        size = min(AT_ONCE + self._written_since_step, MAX_AT_ONCE)
        self._written_since_step = 0
        return size

    def _end(self, database: StoredDatabase, key: bytes) -> None:
        lifetime = database.lifetimes.of(database.find(key))
        if lifetime is None:
            # The key has been overwritten, so remove only its outdated lifetime record.
            self._writer.write_unchecked(database, LIFETIME_PREFIX + key, None)
        elif lifetime.owner or not self._writer.change_hooks.expire(
            database, key, lifetime.expires
        ):
            self._writer.write_unchecked(database, key, None, EXPIRED)


def _owns(database: StoredDatabase, owner: bytes, key: bytes, index: int) -> bool:
    lifetime = database.lifetimes.by_key.get(key)
    entry = database.find(LIFETIME_PREFIX + key)
    return bool(lifetime and entry and lifetime.owner == owner and entry.index <= index)
