"""Turns the keys and live queries of one step of a catch-up into messages."""

from dataclasses import dataclass, field
from typing import Final

from nuntwist.core.sessions.session import Session
from nuntwist.core.watches.catch_up_state import CatchUpState
from nuntwist.core.watches.chunk_cache import ChunkCache, KeyQueue, encode_to_cut
from nuntwist.core.watches.notifications import Notifications

WINDOW_BYTES: Final = 32 << 10
"""A message takes no further changes of live queries beyond this many bytes. A longer initial
result is not sent as one shared message."""
SHORT_REST: Final = 1 << 10
"""If the last changes have fewer bytes, they go into the last message, and are not cached."""


@dataclass(slots=True)
class StepWriter:
    """Writes the messages of one step of a catch-up.

    :ivar room: the bytes that the step may still handle: the encoded size of each chunk that it
        builds, and the compressed size of each cached one.
    """

    _session: Session
    _behind: CatchUpState
    _notifications: Notifications
    _chunks: ChunkCache
    room: float
    # The short rests of queues and the changes of live queries share a message.
    _entries: list[bytes] = field(default_factory=list)
    _windows: list[bytes] = field(default_factory=list)
    _size: int = 0

    def send_keys(self, queue: KeyQueue) -> int:
        """Send chunks while there is room; return the place in ``queue.keys`` where they end."""
        database = self._behind.database
        scope = self._behind.scope
        while queue.length and self.room > 0:
            chunk = self._chunks.find(database, scope, queue)
            if chunk is not None:
                self.room -= len(chunk.message)
            else:
                changes = encode_to_cut(database, queue)
                size = sum(map(len, changes))
                if size < SHORT_REST and len(changes) == queue.length:
                    self._entries += changes
                    self._grow(size)
                    return len(queue.keys)
                self.room -= size
                message = self._notifications.changes(scope, changes, (), has_position=False)
                chunk = self._chunks.add(database, scope, queue, len(changes), message)
            self._write(chunk.message)
            queue = queue._replace(start=queue.start + len(chunk.keys))
        return queue.start

    def send_window(self, text: bytes) -> None:
        """Send the changes of a live query, whose values were sent."""
        if text:
            self._windows.append(text)
            self._grow(len(text))

    def finish(self, is_last: bool) -> None:
        """Send what is left over.

        :param is_last: whether the session now has all changes.
        """
        has_rest = bool(self._entries or self._windows)
        # For a new watch, the position is sent in the response to the ``watch`` request, not in the
        # last message.
        has_position = is_last and self._behind.done is None and (self._behind.has_sent or has_rest)
        if has_rest or has_position:
            self._flush(has_position)

    def _grow(self, size: int) -> None:
        self.room -= size
        self._size += size
        if self._size > WINDOW_BYTES and self.room > 0:
            self._flush(has_position=False)

    def _flush(self, has_position: bool) -> None:
        scope = self._behind.scope
        self._write(self._notifications.changes(scope, self._entries, self._windows, has_position))
        self._entries = []
        self._windows = []
        self._size = 0

    def _write(self, message: bytes) -> None:
        self._behind.has_sent = True
        self._notifications.write((self._session,), message)
