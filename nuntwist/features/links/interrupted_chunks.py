"""Keeps the chunks that were in flight when a link's connection broke.

On an unreliable network, a chunk with a large value may take longer to send than any connection
lasts. Both sites therefore keep such a chunk in memory, and the next connection sends only the
missing pieces. The sender keeps the encoded bytes, so the chunk can be completed even if its key
keeps changing. After a restart or a failover of either site, the whole chunk is sent again.
"""

from typing import Final, NamedTuple

from nuntwist.features.links.messages import Bookmark, Finish

SAVED_SECONDS: Final = 3_600.0
"""Seconds for which a partly transferred batch of keys is kept in memory while the link is
disconnected."""


class SentChunk(NamedTuple):
    """An encoded chunk, with a copy of its progress marker: ``bookmark`` if more chunks follow, or
    ``finish`` if it is the last of its sync."""

    data: bytes
    bookmark: Bookmark | None
    finish: Finish | None


class InterruptedChunks:
    """The incomplete chunks of one link. Only chunks that span several frames get an id and are
    kept.

    :ivar sent: the chunks that the other site has not acknowledged yet, by id.
    :ivar incoming: the id of the chunk whose first bytes are in ``received``; empty for none.
    """

    def __init__(self) -> None:
        self.sent: dict[str, SentChunk] = {}
        self.incoming = ""
        self.received = bytearray()
        self._used_at = 0.0

    def receive(self, chunk_id: str) -> bytearray:
        """Return the receive buffer for a chunk, with any bytes that an earlier connection
        delivered. An empty id discards the buffer."""
        if chunk_id != self.incoming or not chunk_id:
            self.incoming = chunk_id
            self.received = bytearray()
        return self.received

    def review(self, now: float, is_connected: bool) -> None:
        """Free the chunks if the link has been down for ``SAVED_SECONDS``. Call this once a
        second."""
        if is_connected:
            self._used_at = now
        elif now > self._used_at + SAVED_SECONDS:
            self.sent.clear()
            self.receive("")
