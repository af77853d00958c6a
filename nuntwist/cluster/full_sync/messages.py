"""Messages of a full sync. Each carries the *number* of the epoch that the primary serves.

The state is sent as an archive (:mod:`nuntwist.storage.backups.format`), in pieces of any size.
"""

from __future__ import annotations

from nuntwist.base.log_entry import Position
from nuntwist.cluster.peers.frames import Message


class SyncNeeded(Message):
    """Primary: request a full sync, also if one was under way."""


class SyncRequest(Message):
    """Secondary: send your state, from its beginning."""


class SyncBegin(Message):
    """Primary: the archive follows.

    :ivar position: the position of the last entry in it.
    :ivar stamp: the highest stamp in it.
    :ivar databases: for each database in it, its id and the index of its last entry.
    """

    position: Position
    stamp: int
    databases: tuple[tuple[int, int], ...]


class SyncData(Message):
    """Primary: the next bytes of the archive."""

    data: bytes


class SyncAck(Message):
    """Secondary: this many more bytes were processed."""

    size: int
