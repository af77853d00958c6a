"""One round: which keys a site sends, in which order, and how the round resumes after a break.

A round is the last of the :mod:`passes <nuntwist.links.passes>`, run once. Before a pass sends a
page, the passes ahead of it catch up to the log index at which that page was read. So no value
arrives before a change of a looked-up key that this site had when it read the value.

A pass reads the changed keys from the log, block by block. If the log does not tell them, it lists
all its keys by name. A :class:`Cursor` says how far it has come. Each page carries the cursors as a
:class:`Bookmark`, which the receiver logs with the page and returns when it connects again. So the
sender stores nothing, and any primary of its site can resume the round.

A resumed round keeps the end and the seen with which it began. Later writes do not make it longer;
they belong to the next round.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final

from nuntwist.base.log_entry import INDEX
from nuntwist.commit.journal import Journal
from nuntwist.database.link_state import RECORD_PREFIX, VersionVector
from nuntwist.database.ranges import END, NEXT, clip
from nuntwist.links.entries import beyond
from nuntwist.links.messages import Bookmark, Chunk, Cursor, Finish, LinkEnded, Position
from nuntwist.links.site import Site
from nuntwist.watches.resume import BLOCK, MOST_READ, ChangeHistory

CHUNK_ROWS: Final = 100
CHUNK_BYTES: Final = 64 << 10
"""Keys, and bytes of them and their values, after which a page ends. That is some milliseconds of
work, and 1.4 seconds on a line of 512 kbit/s."""
CHUNK_BLOCKS: Final = 64
"""Blocks of the log after which a page ends even without keys, so that a break wastes few reads."""
MOST_REMEMBERED: Final = 100_000
"""Keys that a pass remembers in order not to send them twice."""
RULES_CHANGED: Final = "the rules look up other keys now, so the transfer begins again"


@dataclass(frozen=True, slots=True)
class SyncCallbacks:
    """What a round uses of its exchange. Whatever waits raises if the exchange has ended.

    :ivar position: gives the position of a log index; an empty one if the log lacks the index.
    :ivar skip_copies: moves a log index past the entries that only repeat what the receiver sent.
    :ivar known: gives what the receiver has seen.
    :ivar pause: waits for the next turn.
    """

    position: Callable[[int], Position]
    skip_copies: Callable[[int], int]
    known: Callable[[], VersionVector]
    pause: Callable[[], Awaitable[None]]
    until_visible: Callable[[int], Awaitable[None]]
    until_sorted: Callable[[], Awaitable[None]]
    send: Callable[[Chunk], Awaitable[None]]


class _ChangedKeys:
    """Chooses from the log the keys that a round sends. A changed record stands for its key."""

    exact: Final[dict[bytes, None]] = {}
    prefixes: Final = (b"",)

    def choose(self, keys: Sequence[bytes]) -> list[bytes]:
        named = (key.removeprefix(RECORD_PREFIX) for key in keys)
        return [key for key in named if key[:1] != b"$"]


class Sync:
    """One round. Call either :meth:`send` or :meth:`resume`, once. A *level* is the place of a pass
    among the passes."""

    def __init__(
        self, site: Site, journal: Journal, history: ChangeHistory, callbacks: SyncCallbacks
    ) -> None:
        self._site, self._journal, self._history = site, journal, history
        self._callbacks = callbacks
        self._digest, self._passes = site.passes.digest, site.passes.in_order
        self._last = len(self._passes) - 1
        self._cursors: list[Cursor] = []
        self._vector: VersionVector = {}

    async def send(self, since: Position) -> Position:
        """Send the keys that have changed since a position, and return the new position."""
        self._cursors = [Cursor(since, key=END)] * len(self._passes)
        await self._begin(self._last, since, self._journal.index)
        await self._run(self._last)
        return self._cursors[-1].until

    async def resume(self, bookmark: Bookmark) -> Position | None:
        """Send the rest of an interrupted round.

        :return: the new position; None if the round cannot be resumed, and nothing was sent.
        """
        is_same = (bookmark.passes, len(bookmark.cursors)) == (self._digest, len(self._passes))
        if not is_same or bookmark.cursors[-1].key == END or self._has_lost(bookmark.vector):
            return None
        self._cursors, self._vector = list(bookmark.cursors), bookmark.vector
        await self._run(self._last)
        return self._cursors[-1].until

    def _has_lost(self, vector: VersionVector) -> bool:
        """Whether this site has gone back, so that it can no longer send all that it had seen."""
        return bool(beyond(vector, self._site.vector()))

    def _is_known(self, position: Position) -> bool:
        is_there = 0 < position.index <= self._journal.index
        return is_there and self._callbacks.position(position.index) == position

    async def _begin(self, level: int, since: Position, until: int) -> None:
        """Set the cursor of a pass to the changes between a position and a log index."""
        if level == self._last:
            # Take seen before the keys are read. Later it would claim writes that the round lacks.
            self._vector = self._site.vector()
        await self._callbacks.until_visible(until)
        # To read much of the log would cost more than to list a small database.
        is_near = 0 <= until - since.index <= MOST_READ + 4 * self._site.database.key_count()
        # To send the other site its own keys back would change nothing there.
        index = self._callbacks.skip_copies(since.index) if is_near and self._is_known(since) else 0
        self._cursors[level] = Cursor(self._callbacks.position(until), index)

    async def _catch_up(self, level: int, index: int) -> None:
        """Let a pass send all its changes up to a log index."""
        await self._run(level)
        reached = self._cursors[level].until
        if reached.index < index or not self._is_known(reached):
            await self._begin(level, reached, index)
            await self._run(level)

    async def _run(self, level: int) -> None:
        """Run a pass from its cursor to its end."""
        while (cursor := self._cursors[level]).key != END:
            if not cursor.index:
                await self._send_listed(level)
            elif not (self._is_known(cursor.until) and await self._send_changed(level)):
                await self._begin(level, Position(), self._journal.index)

    def _takes(self, level: int, key: bytes) -> bool:
        one = self._passes[level]
        return bool(one.takes(key)) and not (one.only_removed and self._site.has_value(key))

    async def _send_listed(self, level: int) -> None:
        """Send the next page of a pass that lists all its keys."""
        await self._callbacks.until_sorted()
        cursor = self._cursors[level]
        (low, high), *later = clip(self._passes[level].ranges, cursor.key, END) or [(END, END)]
        keys = self._site.keys_from(low, high, CHUNK_ROWS)
        taken = [key for key in keys if self._takes(level, key)]
        chunk = self._site.chunk(taken, self._callbacks.known(), CHUNK_BYTES)
        if len(chunk.rows) < len(taken):
            following = high = chunk.rows[-1].key + NEXT
        elif len(keys) == CHUNK_ROWS:
            following = high = keys[-1] + NEXT
        else:
            following = later[0][0] if later else END
        chunk.listed = low, high
        chunk.others = sorted({key for key in keys if key < high}.difference(taken))
        # A listing does not need the log. But if the log no longer has the position at which this
        # round ends, the next round cannot begin there, and lists all keys again.
        until = cursor.until if self._is_known(cursor.until) else Position()
        await self._send(level, chunk, Cursor(until, 0, following))

    async def _send_changed(self, level: int) -> bool:
        """Send the changed keys of a pass; return False if the log does not tell all of them."""
        cursor = self._cursors[level]
        until, index, low = cursor.until, cursor.index, cursor.key
        waiting: deque[Cursor] = deque()
        remembered: set[bytes] = set()
        while self._cursors[level].key != END:
            for _ in range(CHUNK_BLOCKS):
                if index >= until.index or len(waiting) > CHUNK_ROWS:
                    break
                end = min(until.index, (index // BLOCK + 1) * BLOCK)
                if (changed := await self._changed(index, end)) is None:
                    return False
                if len(remembered) > MOST_REMEMBERED:
                    remembered.clear()
                for key in sorted(changed - remembered):
                    # A key that comes again in this pass is sent then.
                    is_due = key >= low and not end < self._last_change(key) <= until.index
                    if is_due and self._takes(level, key):
                        waiting.append(Cursor(until, index, key))
                        remembered.add(key)
                index, low = end, b""
            chunk = self._chunk_of(level, waiting)
            rest = Cursor(until, index, END if index >= until.index else b"")
            await self._send(level, chunk, waiting[0] if waiting else rest)
        return True

    async def _changed(self, since: int, until: int) -> set[bytes] | None:
        """Return the keys that have changed between two log indexes; None if the log lacks some."""
        steps = self._history.changes_since(self._site.database, _ChangedKeys(), since, until)
        keys: set[bytes] = set()
        while True:
            try:
                step = next(steps)
            except StopIteration as stop:
                return keys if stop.value else None
            keys.update(step)
            # Pause only in a long block, so that the usual round of a few keys is not delayed.
            if not step and until - since > CHUNK_ROWS:
                await self._callbacks.pause()

    def _last_change(self, key: bytes) -> int:
        entries = map(self._site.database.find, (key, RECORD_PREFIX + key))
        return max(0 if one is None else one[INDEX] for one in entries)

    def _chunk_of(self, level: int, waiting: deque[Cursor]) -> Chunk:
        """Make a page of the first keys that wait, and remove those from the queue."""
        first = [waiting.popleft() for _ in range(min(CHUNK_ROWS, len(waiting)))]
        # A removed key may have got a value while it waited, and a page has no key twice.
        taken = list(dict.fromkeys(one.key for one in first if self._takes(level, one.key)))
        chunk = self._site.chunk(taken, self._callbacks.known(), CHUNK_BYTES)
        left = set(taken[len(chunk.rows) :])
        waiting.extendleft(one for one in reversed(first) if one.key in left)
        return chunk

    async def _send(self, level: int, chunk: Chunk, after: Cursor) -> None:
        """Send a page that was read in this turn, behind the changes that must precede it.

        :param after: the cursor of its pass once the page is merged.
        """
        if self._site.passes.digest != self._digest:
            raise LinkEnded(RULES_CHANGED)
        is_finish = level == self._last and after.key == END
        if chunk.rows or is_finish:
            index = self._journal.index
            for ahead in range(level):
                await self._catch_up(ahead, index)
        self._cursors[level] = after
        if is_finish:
            chunk.finish = Finish(after.until, self._vector)
        else:
            chunk.bookmark = Bookmark(self._digest, self._vector, list(self._cursors))
        if is_finish or chunk.rows or chunk.listed or after.key != END:
            await self._callbacks.send(chunk)
