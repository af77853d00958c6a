"""Lets the catch-ups of an audience share their encoded chunks, and their checks of rights.

Each session is sent queues of keys, which were filled under its own rights. A queue is cut into
*chunks* after keys that a hash chooses (content-defined chunking, as in Muthitacharoen et al., "A
Low-bandwidth Network File System", 2001). So queues that begin at different keys, or differ by a
private key, soon have the same cuts, and their sessions get the same compressed messages.

Nothing is ever invalidated. Instead, a chunk is used only if encoding the session's queue now would
give the same bytes, so no stale or forbidden value can leave through the cache.
"""

from collections import OrderedDict
from collections.abc import Hashable, Mapping
from types import MappingProxyType
from typing import Final, NamedTuple, override
from zlib import crc32

from twisted.internet.interfaces import IDelayedCall

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.base.lifecycle import NodePart
from nuntwist.base.limits import KEY_MEMORY
from nuntwist.base.log_entry import EXPIRED, REMOVE, LogEntry
from nuntwist.base.metrics import Counters
from nuntwist.core.sessions.watch_set import ReadScope
from nuntwist.model.database import TOMBSTONE_VERSION, StoredDatabase
from nuntwist.model.json_values import encode_entry

MIN_CHUNK: Final = 4 << 10
MAX_CHUNK: Final = 32 << 10
"""The sizes between which the hash cuts a chunk, in bytes before compression. A single longer value
makes a longer chunk."""
CUT_DISTANCE: Final = 16 << 10
"""The average number of bytes between two keys that the hash chooses."""
MIN_SHARED_CHECK: Final = 32
"""The rights to fewer keys than this are checked without the cache."""
KEEP_SECONDS: Final = 30.0
"""The cache is emptied this long after its first item was added, because it holds values that may
have been deleted since."""
_ITEM_MEMORY: Final = 600
"""The bytes that an item of the cache takes without its keys, values and message."""
_CHECKED_KEY_MEMORY: Final = 50
"""The bytes that a checked key takes without its name."""


class KeyQueue(NamedTuple):
    """The keys to send to a session: those of a list that may be shared, from the place ``start``.

    :ivar expired: tells for changed keys whether their last change was an expiry.
    """

    keys: list[bytes]
    start: int = 0
    expired: Mapping[bytes, bool] = MappingProxyType({})

    @property
    def length(self) -> int:
        """How many keys wait."""
        return len(self.keys) - self.start

    def part(self, first: int, end: int) -> list[bytes]:
        """Return the waiting keys between two places, which count from ``start``."""
        return self.keys[self.start + first : self.start + end]


class CachedChunk(NamedTuple):
    """A ``changes`` message without a position, and all that it was encoded from.

    :ivar following: the key that followed in the queue, if any. It may have decided the cut.
    :ivar removed: the keys without an entry, each with whether it has expired.
    :ivar entries: for each key, its entry in the database; None if it had none.
    :ivar size: the memory that the chunk keeps alive once its entries are replaced, in bytes.
    """

    message: bytes
    keys: list[bytes]
    following: list[bytes]
    removed: dict[bytes, bool]
    entries: list[LogEntry | None]
    size: int


class _Check(NamedTuple):
    """A batch of keys, those of them that a policy shows, and the memory of both in bytes."""

    keys: list[bytes]
    shown: list[bytes]
    size: int


def encode_change(database: StoredDatabase, key: bytes, has_expired: bool) -> bytes:
    """Return the current value of a key, or its removal, as a JSON object."""
    entry = database.find(key)
    if entry is None:
        version = EXPIRED if has_expired else TOMBSTONE_VERSION
        entry = LogEntry(None, version, 0, 0, REMOVE, 0, key)
    return encode_entry(entry)


def encode_to_cut(database: StoredDatabase, queue: KeyQueue) -> list[bytes]:
    """Return the changes of the keys at the front of a queue, up to the end of its first chunk."""
    changes: list[bytes] = []
    size = 0
    for place in range(queue.start, len(queue.keys)):
        key = queue.keys[place]
        change = encode_change(database, key, queue.expired.get(key, False))
        size += len(change) + 1
        if changes and size > MAX_CHUNK:
            break
        changes.append(change)
        # A longer change is more likely to be chosen, so chunks have similar sizes for all values.
        if size >= MIN_CHUNK and crc32(key) % CUT_DISTANCE < len(change):
            break
    return changes


class ChunkCache(NodePart):
    """The recent chunks and checks of a node. The least recently used ones are dropped first.

    :param limit: the memory that the cache may keep alive, in bytes.
    :ivar size: the memory that it keeps alive now.
    """

    def __init__(self, limit: int, clock: IClock, counters: Counters) -> None:
        self._limit = limit
        self._clock = clock
        self._counters = counters
        self._items: OrderedDict[Hashable, CachedChunk | _Check] = OrderedDict()
        self._timer: IDelayedCall | None = None
        self.size = 0

    def find(
        self, database: StoredDatabase, scope: ReadScope, queue: KeyQueue
    ) -> CachedChunk | None:
        """Return a chunk with the current values of the keys at the front of a queue, if any."""
        name = database.number, scope.notify, queue.keys[queue.start]
        chunk = self._get((name, queue.length)) or self._get((name, None))
        if not isinstance(chunk, CachedChunk):
            return None
        count = len(chunk.keys)
        is_current = (
            chunk.keys == queue.part(0, count)
            and chunk.following == queue.part(count, count + 1)
            and all(queue.expired.get(key, False) == flag for key, flag in chunk.removed.items())
            and chunk.entries == database.find_all(chunk.keys)
        )
        if not is_current:
            return None
        self._counters.chunk_cache_hits += 1
        return chunk

    def add(
        self,
        database: StoredDatabase,
        scope: ReadScope,
        queue: KeyQueue,
        count: int,
        message: bytes,
    ) -> CachedChunk:
        """Cache a message that has just been encoded from the first ``count`` keys of a queue."""
        self._counters.chunk_cache_misses += 1
        keys = queue.part(0, count)
        following = queue.part(count, count + 1)
        entries = database.find_all(keys)
        pairs = zip(keys, entries, strict=True)
        removed = {key: queue.expired.get(key, False) for key, entry in pairs if entry is None}
        key_bytes = KEY_MEMORY * count + sum(map(len, keys))
        value_bytes = sum([len(entry.value or b"") for entry in entries if entry])
        size = _ITEM_MEMORY + len(message) + key_bytes + value_bytes
        chunk = CachedChunk(message, keys, following, removed, entries, size)
        # The end of a short queue must not displace the whole chunk that begins with the same key.
        name = database.number, scope.notify, keys[0]
        self._put((name, None if following else count), chunk)
        return chunk

    def shown(self, scope: ReadScope, keys: list[bytes]) -> list[bytes]:
        """Return the keys that a session may be sent, of those that its patterns have matched.

        Only the policy's check is shared, among scopes with the same fingerprint (database and
        rights). Each session matches its own patterns, because for a visitor that match is the
        authorization. The caller must change neither list afterwards.
        """
        if len(keys) < MIN_SHARED_CHECK:
            return [key for key in keys if scope.shows(key, False)]
        name = scope.fingerprint, keys[0]
        check = self._get(name)
        if isinstance(check, _Check) and check.keys == keys:
            return check.shown
        shown = [key for key in keys if scope.shows(key, False)]
        key_bytes = _CHECKED_KEY_MEMORY * len(keys) + sum(map(len, keys))
        size = _ITEM_MEMORY + len(scope.fingerprint) + key_bytes
        self._put(name, _Check(keys, shown, size))
        return shown

    def _get(self, name: Hashable) -> CachedChunk | _Check | None:
        item = self._items.get(name)
        if item is not None:
            self._items.move_to_end(name)
        return item

    def _put(self, name: Hashable, item: CachedChunk | _Check) -> None:
        if item.size > self._limit:
            return
        if (replaced := self._items.pop(name, None)) is not None:
            self.size -= replaced.size
        self._items[name] = item
        self.size += item.size
        while self.size > self._limit:
            _, oldest = self._items.popitem(last=False)
            self.size -= oldest.size
        if self._timer is None:
            self._timer = self._clock.callLater(KEEP_SECONDS, self._clear)

    @override
    def stop(self) -> None:
        """Cancel the timer, and empty the cache."""
        cancel_timer(self._timer)
        self._clear()

    def _clear(self) -> None:
        self._timer = None
        self._items.clear()
        self.size = 0
