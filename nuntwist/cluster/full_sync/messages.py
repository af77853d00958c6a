"""Messages of a full sync. Each carries the *number* of the epoch that the primary serves.

The state is sent as an archive (:mod:`nuntwist.storage.archive_format`), in pieces of any size.
"""

from nuntwist.base.log_entry import Position
from nuntwist.cluster.peers.frames import PeerMessage


class SyncNeeded(PeerMessage):
    """The primary tells a secondary to request a full sync, and to start over if one is running."""


class SyncRequest(PeerMessage):
    """A secondary asks the primary to send the whole state."""


class SyncBegin(PeerMessage):
    """The primary announces the archive that holds its state.

    :ivar position: the log position of the last entry that the state includes.
    :ivar stamp: the highest timestamp in the state.
    :ivar databases: the id of each database, and the index of its last log entry.
    """

    position: Position
    stamp: int
    databases: tuple[tuple[int, int], ...]


class SyncData(PeerMessage):
    """The primary sends the next bytes of the archive."""

    data: bytes


class SyncAck(PeerMessage):
    """The secondary acknowledges that it has processed ``size`` more bytes."""

    size: int
