"""The pages that were on their way when a connection broke.

A page with a long value may take longer than any connection of a bad line lasts. So both sites keep
such a page in memory, and the next connection carries only the pieces that are missing. The sender
keeps the bytes that it has encoded, so the page is completed even if its key keeps changing. After
a restart or a failover of either site, the round resumes at the beginning of that page.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from nuntwist.links.messages import Bookmark, Finish

KEPT_SECONDS: Final = 3_600.0
"""How long unfinished pages are kept without a connection."""


class SentChunk(NamedTuple):
    """An encoded page, and where its round goes on after it."""

    data: bytes
    bookmark: Bookmark | None
    finish: Finish | None


class InterruptedChunks:
    """The unfinished pages of one link. Only a page of several pieces has an id, and is kept.

    :ivar sent: the pages that the other site has not acknowledged, by id; one window at most.
    :ivar incoming: the id of the page of which ``received`` is the beginning; empty for none.
    """

    def __init__(self) -> None:
        self.sent: dict[str, SentChunk] = {}
        self.incoming, self.received = "", bytearray()
        self._used_at = 0.0

    def receive(self, chunk_id: str) -> bytearray:
        """Return the buffer for the pieces of a page. It holds those that have come before."""
        if chunk_id != self.incoming or not chunk_id:
            self.incoming, self.received = chunk_id, bytearray()
        return self.received

    def review(self, now: float, is_connected: bool) -> None:
        """Free the pages of a link that has been down for long. Call this about once a second."""
        if is_connected:
            self._used_at = now
        elif now > self._used_at + KEPT_SECONDS:
            self.sent.clear()
            self.receive("")
