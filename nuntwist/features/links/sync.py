"""One sync: which keys are sent, in which order, and how sending resumes after a disconnect.

The keys are divided into :mod:`key groups <nuntwist.features.links.key_groups>`, and are sent in
chunks. A sync sends the last group once, and the earlier ones as often as needed. Before a chunk of
any group is sent, all earlier groups catch up to the log index at which that chunk was read. A
value therefore never arrives before a change to a key that the access rules test, if this site had
that change when it read the value.

A sync finds the changed keys of a group by reading the log in blocks. If the log no longer has the
needed entries, it lists the whole group in key order instead. A :class:`Cursor` tracks each group.
Each chunk carries the cursors as a :class:`Bookmark`, which the receiver logs with the chunk and
returns when it reconnects. The sender stores nothing, so any primary of its site can resume.

A resumed sync keeps its original end position and version vector. Later writes belong to the next
sync, so a sync completes even under continuous writes.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final

from nuntwist.core.commit.journal import Journal
from nuntwist.core.watches.resume import BLOCK, MAX_READ, ChangeHistory
from nuntwist.features.links.crdt import beyond
from nuntwist.features.links.messages import (
    Bookmark,
    Chunk,
    Cursor,
    Finish,
    LinkEnded,
    SitePosition,
)
from nuntwist.features.links.site import Site
from nuntwist.model.link_state import RECORD_PREFIX, VersionVector
from nuntwist.model.ranges import END, NEXT, clip

CHUNK_ROWS: Final = 100
CHUNK_BYTES: Final = 64 << 10
"""A chunk is complete when it has ``CHUNK_ROWS`` keys, or ``CHUNK_BYTES`` bytes of keys and values.
A full chunk takes a few milliseconds of CPU time, and 1.4 seconds to send at 512 kbit/s."""
CHUNK_BLOCKS: Final = 64
"""After reading this many blocks of the log, the sender sends a chunk even if it has found no
changed keys. The chunk carries a resume point, which limits how much of the log must be read again
after a disconnect."""
MAX_REMEMBERED: Final = 100_000
"""The maximum number of sent keys that a sync remembers to avoid sending a key twice."""
RULES_CHANGED: Final = "the rules now look up other keys, so the sync restarts"


@dataclass(frozen=True, slots=True)
class SyncCallbacks:
    """The functions through which a sync uses its connection (``Exchange``). The async ones raise
    if the connection ends.

    :ivar position: returns the position of a log index; an empty one if the log lacks it.
    :ivar skip_copies: advances a log index past the changes that were merged from the receiver.
    :ivar known: returns the receiver's version vector.
    :ivar pause: waits for the next reactor iteration.
    """

    position: Callable[[int], SitePosition]
    skip_copies: Callable[[int], int]
    known: Callable[[], VersionVector]
    pause: Callable[[], Awaitable[None]]
    until_visible: Callable[[int], Awaitable[None]]
    until_sorted: Callable[[], Awaitable[None]]
    send: Callable[[Chunk], Awaitable[None]]


class _ChangedKeys:
    """Selects the replicated keys from the log. A change of the hidden key that holds a key's CRDT
    state counts as a change of that key."""

    exact: Final[dict[bytes, None]] = {}
    prefixes: Final = (b"",)

    def choose(self, keys: Sequence[bytes]) -> list[bytes]:
        named = (key.removeprefix(RECORD_PREFIX) for key in keys)
        return [key for key in named if key[:1] != b"$"]


class Sync:
    """Sends one round of changed keys to another site. Call either :meth:`send` or :meth:`resume`,
    once."""

    def __init__(
        self, site: Site, journal: Journal, history: ChangeHistory, callbacks: SyncCallbacks
    ) -> None:
        self._site = site
        self._journal = journal
        self._history = history
        self._callbacks = callbacks
        self._digest = site.key_groups.digest
        self._groups = site.key_groups.in_order
        self._last = len(self._groups) - 1
        self._cursors: list[Cursor] = []
        self._vector: VersionVector = {}

    async def send(self, since: SitePosition) -> SitePosition:
        """Send the keys that have changed since a position in this site's log, and return the
        position up to which changes have now been sent."""
        self._cursors = [Cursor(since, key=END)] * len(self._groups)
        await self._begin(self._last, since, self._journal.index)
        await self._run(self._last)
        return self._cursors[-1].until

    async def resume(self, bookmark: Bookmark) -> SitePosition | None:
        """Send the rest of an interrupted sync.

        :return: the new position; None if the sync cannot be resumed, and nothing was sent.
        """
        is_same = (bookmark.passes, len(bookmark.cursors)) == (self._digest, len(self._groups))
        if not is_same or bookmark.cursors[-1].key == END or self._has_lost(bookmark.vector):
            return None
        self._cursors = list(bookmark.cursors)
        self._vector = bookmark.vector
        await self._run(self._last)
        return self._cursors[-1].until

    def _has_lost(self, vector: VersionVector) -> bool:
        """Whether this site has lost writes, as in a failover, since it had the version vector
        ``vector``."""
        return bool(beyond(vector, self._site.vector()))

    def _is_known(self, position: SitePosition) -> bool:
        is_there = 0 < position.index <= self._journal.index
        return is_there and self._callbacks.position(position.index) == position

    async def _begin(self, group_number: int, since: SitePosition, until: int) -> None:
        """Point a group's cursor at the changes after ``since``, up to the log index ``until``."""
        if group_number == self._last:
            # Capture the version vector before reading any keys. A later vector would cover writes
            # that this sync does not send.
            self._vector = self._site.vector()
        await self._callbacks.until_visible(until)
        # If the receiver is far behind, listing all keys is cheaper than reading the log.
        is_near = 0 <= until - since.index <= MAX_READ + 4 * self._site.database.key_count()
        # Skip the changes that were merged from the receiver, because it already has them.
        index = self._callbacks.skip_copies(since.index) if is_near and self._is_known(since) else 0
        self._cursors[group_number] = Cursor(self._callbacks.position(until), index)

    async def _catch_up(self, group_number: int, index: int) -> None:
        """Send the changes of a group until all those up to a log index have been sent."""
        await self._run(group_number)
        reached = self._cursors[group_number].until
        if reached.index < index or not self._is_known(reached):
            await self._begin(group_number, reached, index)
            await self._run(group_number)

    async def _run(self, group_number: int) -> None:
        """Send the remaining keys of a group, starting where its cursor points."""
        while (cursor := self._cursors[group_number]).key != END:
            if not cursor.index:
                await self._send_listed(group_number)
            elif not (self._is_known(cursor.until) and await self._send_changed(group_number)):
                await self._begin(group_number, SitePosition(), self._journal.index)

    def _takes(self, group_number: int, key: bytes) -> bool:
        group = self._groups[group_number]
        return bool(group.takes(key)) and not (group.only_removed and self._site.has_value(key))

    async def _send_listed(self, group_number: int) -> None:
        """Send the next chunk of a full listing, in which all keys of a group are sent in
        key order instead of being found in the log."""
        await self._callbacks.until_sorted()
        cursor = self._cursors[group_number]
        ranges = clip(self._groups[group_number].ranges, cursor.key, END)
        (low, high), *later = ranges or [(END, END)]
        keys = self._site.keys_from(low, high, CHUNK_ROWS)
        taken = [key for key in keys if self._takes(group_number, key)]
        chunk = self._site.chunk(taken, self._callbacks.known(), CHUNK_BYTES)
        if len(chunk.rows) < len(taken):
            following = high = chunk.rows[-1].key + NEXT
        elif len(keys) == CHUNK_ROWS:
            following = high = keys[-1] + NEXT
        else:
            following = later[0][0] if later else END
        chunk.listed = low, high
        chunk.others = sorted({key for key in keys if key < high}.difference(taken))
        # A full listing does not read the log, so it can continue even if the log has dropped the
        # position at which this sync ends. But the next sync cannot start from there, so record an
        # empty position, which makes that sync list all keys again.
        until = cursor.until if self._is_known(cursor.until) else SitePosition()
        await self._send(group_number, chunk, Cursor(until, 0, following))

    async def _send_changed(self, group_number: int) -> bool:
        """Send the keys of a group that the log shows as changed. Return False if the log
        no longer has some of the changes."""
        cursor = self._cursors[group_number]
        until = cursor.until
        index = cursor.index
        low = cursor.key
        waiting: deque[Cursor] = deque()
        remembered: set[bytes] = set()
        while self._cursors[group_number].key != END:
            for _ in range(CHUNK_BLOCKS):
                if index >= until.index or len(waiting) > CHUNK_ROWS:
                    break
                end = min(until.index, (index // BLOCK + 1) * BLOCK)
                if (changed := await self._changed(index, end)) is None:
                    return False
                if len(remembered) > MAX_REMEMBERED:
                    remembered.clear()
                for key in sorted(changed - remembered):
                    # Skip a key whose latest change is in a later block before `until`: it is sent
                    # with that block.
                    is_due = key >= low and not end < self._last_change(key) <= until.index
                    if is_due and self._takes(group_number, key):
                        waiting.append(Cursor(until, index, key))
                        remembered.add(key)
                index = end
                low = b""
            chunk = self._chunk_of(group_number, waiting)
            rest = Cursor(until, index, END if index >= until.index else b"")
            await self._send(group_number, chunk, waiting[0] if waiting else rest)
        return True

    async def _changed(self, since: int, until: int) -> set[bytes] | None:
        """Return the keys changed between two log indexes; None if the log lacks that range."""
        steps = self._history.changes_since(self._site.database, _ChangedKeys(), since, until)
        keys: set[bytes] = set()
        while True:
            try:
                step = next(steps)
            except StopIteration as stop:
                return keys if stop.value else None
            keys.update(step)
            # Yield to the reactor only in a long block, so that a typical small sync is not
            # delayed.
            if not step and until - since > CHUNK_ROWS:
                await self._callbacks.pause()

    def _last_change(self, key: bytes) -> int:
        entries = map(self._site.database.find, (key, RECORD_PREFIX + key))
        return max(0 if entry is None else entry.index for entry in entries)

    def _chunk_of(self, group_number: int, waiting: deque[Cursor]) -> Chunk:
        """Build a chunk from the keys at the front of the queue, and remove them from the queue."""
        first = [waiting.popleft() for _ in range(min(CHUNK_ROWS, len(waiting)))]
        # Filter and deduplicate again: a removed key may have been set while it was queued, and a
        # chunk must not contain a key twice.
        taken = list(
            dict.fromkeys(change.key for change in first if self._takes(group_number, change.key))
        )
        chunk = self._site.chunk(taken, self._callbacks.known(), CHUNK_BYTES)
        left = set(taken[len(chunk.rows) :])
        waiting.extendleft(change for change in reversed(first) if change.key in left)
        return chunk

    async def _send(self, group_number: int, chunk: Chunk, after: Cursor) -> None:
        """Send a chunk of keys, which must have been read in this reactor iteration. First send all
        pending changes of the earlier groups, on which the access rules depend.

        :param after: how far the chunk's group has got once the receiver has merged the chunk.
        """
        if self._site.key_groups.digest != self._digest:
            raise LinkEnded(RULES_CHANGED)
        is_finish = group_number == self._last and after.key == END
        if chunk.rows or is_finish:
            index = self._journal.index
            for earlier in range(group_number):
                await self._catch_up(earlier, index)
        self._cursors[group_number] = after
        if is_finish:
            chunk.finish = Finish(after.until, self._vector)
        else:
            chunk.bookmark = Bookmark(self._digest, self._vector, list(self._cursors))
        if is_finish or chunk.rows or chunk.listed or after.key != END:
            await self._callbacks.send(chunk)
