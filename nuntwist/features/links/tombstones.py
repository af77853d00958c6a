"""Deletes tombstones when they are older than ``HORIZON_SECONDS``, or when there are too many.

A *looked-up key* is a key that an access rule tests, for its existence or for one of its fields.
The tombstones of such keys need a limit, because the quota does not count them and an anonymous
client may be allowed to create and remove such keys. A tombstone is needed only until the sites
that never held the key have forwarded its removal, so the oldest ones are deleted first. The
tombstones of counters are never deleted early, because cancelled increments could then reappear.
"""

from collections.abc import Iterator
from heapq import heappop, heappush
from typing import Final

from twisted.logger import Logger

from nuntwist.base.log_entry import stamp_milliseconds
from nuntwist.base.metrics import Counters
from nuntwist.features.links.crdt import CrdtKind
from nuntwist.features.links.site import Site, record_of
from nuntwist.model.link_state import RECORD_PREFIX
from nuntwist.model.ranges import END

HORIZON_SECONDS: Final = 30 * 86_400
"""Seconds for which the tombstone of a removed key is kept. Only counters and keys that the access
rules test have tombstones."""
MAX_TOMBSTONES: Final = 50_000
"""The maximum number of tombstones that a database keeps for removed keys that the access rules
test. Up to 50% more can accumulate between two checks."""
_logger = Logger()


def drop_old_tombstones(site: Site, now: float) -> Iterator[None]:
    """Delete the tombstones that are older than ``HORIZON_SECONDS``. Yields after each key.

    :param now: wall time in seconds since 1970.
    """
    valueless = site.links.valueless
    key = b""
    while (key := next(valueless.irange(key, END, (False, False)), END)) != END:
        stored = site.database.find(RECORD_PREFIX + key)
        is_old = stored and stamp_milliseconds(stored.stamp) / 1e3 < now - HORIZON_SECONDS
        if is_old and key not in site.links.context_only:
            site.forget_removal(key)
        yield None


class TombstoneLimit:
    """Deletes the oldest tombstones of keys that the access rules test, when a database has too
    many."""

    def __init__(self, site: Site, counters: Counters) -> None:
        self._site = site
        self._counters = counters
        self._checked_size = 0
        self._has_warned = False

    @property
    def is_due(self) -> bool:
        """Whether enough keys were removed since the last scan to justify another one."""
        size = len(self._site.links.valueless)
        self._checked_size = min(self._checked_size, size)
        return size > max(MAX_TOMBSTONES, self._checked_size + MAX_TOMBSTONES // 2)

    def enforce(self) -> Iterator[None]:
        """Delete the oldest tombstones above the limit. Yields after each key."""
        valueless = self._site.links.valueless
        key = b""
        newest: list[tuple[int, bytes]] = []
        size = len(valueless)
        while (key := next(valueless.irange(key, END, (False, False)), END)) != END:
            if (index := self._index_of(key)) is not None:
                heappush(newest, (index, key))
            if len(newest) > MAX_TOMBSTONES:
                index, oldest = heappop(newest)
                # The key may have been written again since the scan visited it.
                if self._index_of(oldest) == index:
                    self._forget(oldest)
                    size -= 1
            yield None
        self._checked_size = size

    def _index_of(self, key: bytes) -> int | None:
        """Return the log index of a key's tombstone; None if it has none, or is a counter."""
        database = self._site.database
        stored = database.find(RECORD_PREFIX + key)
        if stored is None or key not in self._site.links.valueless:
            return None
        entries = record_of(database, key).entries
        is_tombstone = entries and all(
            entry.kind is CrdtKind.REMOVAL and not entry.cuts for entry in entries
        )
        return stored.index if is_tombstone else None

    def _forget(self, key: bytes) -> None:
        self._site.forget_removal(key)
        self._counters.tombstones_forgotten += 1
        if not self._has_warned:
            self._has_warned = True
            _logger.warn(
                "the database {name} remembers {most} removals of keys that its rules look up, and"
                " forgets the oldest ones early; if visitors remove them, lower their rate",
                name=self._site.database.name.decode(),
                most=MAX_TOMBSTONES,
            )
