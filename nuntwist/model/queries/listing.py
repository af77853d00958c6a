"""Serves the classic command ``keys`` in slices, with the keys that existed at one moment.

The listing scans the key index from start to end. It tracks which of the keys ahead of the scan are
created or removed meanwhile, and corrects each slice accordingly. All slices are read before the
first is sent, because a WebSocket message begins with its length.
"""

from collections import deque
from collections.abc import Callable, Iterator

from sortedcontainers import SortedDict

from nuntwist.base.log_entry import LogEntry
from nuntwist.model.database import StoredDatabase
from nuntwist.model.key_index import KeyIndex
from nuntwist.model.queries.patterns import matching
from nuntwist.model.ranges import END, NEXT, range_of

SLICE = 2_000
"""Keys handled in one slice; about a millisecond of work."""


class Listing:
    """The response to ``keys``. The database's key index must be complete when the listing begins.

    :param database: listed as it is at :meth:`begin`, or when the first piece is requested.
    :param pattern: selects the keys; empty for all. Only a pattern ``x*`` avoids a full scan.
    :param hidden: whether to include keys that begin with ``$$``.
    :param listed: whether a key may be listed; None if all may.
    :ivar index: the log index of the last change that the listing reflects, once it has begun.
    :ivar length: the bytes of all keys, each with a comma; known when the first piece is returned.
    """

    def __init__(
        self,
        database: StoredDatabase,
        pattern: bytes,
        hidden: bool,
        listed: Callable[[bytes], bool] | None = None,
    ) -> None:
        self.database = database
        self._pattern = pattern
        self._hidden = hidden
        self._listed = listed
        self._prefix, self._end = range_of(pattern) if pattern.endswith(b"*") else (b"", END)
        self._next = self._prefix
        self._key_index: KeyIndex | None = None
        # For each key that was created or removed before the scan reached it: whether the key
        # existed when the listing began.
        self._was_there: SortedDict[bytes, bool] = SortedDict()
        self.length = 0
        self.index = 0

    def at_once(self, most: int) -> list[bytes] | None:
        """Return all keys at once; None if that would read more than ``most`` keys."""
        keys = self.database.key_index.scan(((self._prefix, self._end),), most + 1)
        return self._choose(keys) if len(keys) <= most else None

    def begin(self) -> None:
        """Fix the point in time: the listing will show the keys that exist now."""
        if self._key_index is None:
            self._key_index = self.database.key_index
            self.index = self.database.last_index
            self._key_index.follow(self._prefix, self)
            self._key_index.listings += 1

    def on_change(self, key: bytes, old: LogEntry | None, new: LogEntry | None) -> None:
        """If a key is created or removed before the scan reaches it, record whether it existed when
        the listing began."""
        if key >= self._next and (old is None or new is None):
            self._was_there.setdefault(key, old is not None)

    def close(self) -> None:
        """Stop tracking the keys that are created and removed."""
        if self._key_index is not None and self in self._key_index.followers.get(self._prefix, ()):
            self._key_index.unfollow(self._prefix, self)
            self._key_index.listings -= 1

    def pieces(self) -> Iterator[bytes | None]:
        """Yield None after each scanned slice; then yield the sorted keys in pieces, with a comma
        before each key."""
        self.begin()
        pieces: deque[bytes] = deque()
        while self._next < self._end:
            if keys := self._choose(self._slice()):
                pieces.append(b"," + b",".join(keys))
                self.length += len(pieces[-1])
            yield None
        self.close()
        while pieces:
            yield pieces.popleft()

    def _slice(self) -> list[bytes]:
        assert self._key_index is not None
        keys = self._key_index.scan(((self._next, self._end),), SLICE)
        self._next = keys[-1] + NEXT if len(keys) == SLICE else self._end
        changed = list(self._was_there.irange(maximum=self._next, inclusive=(True, False)))
        if not changed:
            return keys
        went = [key for key in changed if self._was_there.pop(key)]
        return sorted(set(keys).difference(changed).union(went))

    def _choose(self, keys: list[bytes]) -> list[bytes]:
        if not self._hidden:
            keys = [key for key in keys if not key.startswith(b"$$")]
        if self._pattern:
            keys = matching(self._pattern, keys)
        return keys if self._listed is None else list(filter(self._listed, keys))
