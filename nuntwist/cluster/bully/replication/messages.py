"""Messages about the log between a primary and a secondary.

Each message carries the *number* of the epoch that the primary serves.

==================  ==============================================================================
``LogSummary``      secondary: where my log ends, and the epochs in it
``Truncate``        primary: remove all entries after this log index; they differ from my log
``Append``          primary: records that follow on this position, and the commit index
``AppendReply``     secondary: my log ends at this log index, and is on disk up to that one
==================  ==============================================================================
"""

from typing import Final

from nuntwist.base.log_entry import Epoch, Position
from nuntwist.cluster.peers.frames import PeerMessage

MAX_EPOCHS: Final = 64
"""The maximum number of epochs in a ``LogSummary``. Each start and each election begins an epoch. A
secondary whose log diverges from the primary's before these epochs needs a full sync."""


class LogSummary(PeerMessage):
    """A secondary describes its log, so that the primary can find where the two logs diverge.

    :ivar position: where the secondary's log ends.
    :ivar epochs: its last epochs, ascending, each with the log index of its first entry.
    """

    position: Position
    epochs: tuple[tuple[Epoch, int], ...]


class Truncate(PeerMessage):
    """The primary tells a secondary to remove the log entries that the primary does not have.

    :ivar index: the index of the last log entry that the secondary keeps.
    """

    index: int


class Append(PeerMessage):
    """:ivar before: the position of the entry that precedes the first record.
    :ivar committed: the commit index.
    :ivar data: whole records in the format of the log file; empty if only the commit index is new.
    """

    before: Position
    committed: int
    data: bytes


class AppendReply(PeerMessage):
    """:ivar index: the last log index of the secondary's log.
    :ivar durable: the last log index that the secondary knows to be on its disk.
    """

    index: int
    durable: int
