"""Produces a point-in-time archive of databases, piece by piece.

The views of all databases (:mod:`nuntwist.model.view`) are opened in the same reactor iteration,
so the archive contains every log entry up to one log index and none after it. The first piece is
sent only when all these entries are in the log.
"""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from twisted.internet.defer import Deferred

from nuntwist.base.log_entry import NO_EPOCH, LogEntry, stamp_milliseconds
from nuntwist.base.version import __version__
from nuntwist.core.commit.journal import Journal
from nuntwist.model.catalogue import ADMIN_NAME, Catalogue
from nuntwist.model.database import SERVER_PREFIXES, SHARDS, StoredDatabase
from nuntwist.model.link_state import LINK_PREFIX
from nuntwist.model.view import View
from nuntwist.storage.archive_format import ArchiveHead, BackupOrigin, DatabaseHead, archive_of

PIECE = 256 << 10
"""The approximate size of a piece in bytes. Producing one takes a few milliseconds."""


class Archive:
    """Encodes databases as they are now, while they may continue to change.

    :param catalogue: all databases of the node.
    :param made: the wall time, in seconds since 1970.
    :param source: the epoch, timestamp and database ids that are needed to replay the log onto this
        archive.
    :param for_member: whether to include the internal keys of this replica set, for a full sync.
    :ivar index: the index of the last log entry that the backup contains.
    :ivar entries: the approximate number of keys.
    """

    def __init__(
        self,
        catalogue: Catalogue,
        databases: Sequence[StoredDatabase],
        *,
        index: int,
        made: float,
        source: BackupOrigin | None,
        for_member: bool = False,
    ) -> None:
        self.index = index
        self._for_member = for_member
        self._views = [(database, View(database, self.index)) for database in databases]
        # Build the header now, because names and strategies may change while the backup is read.
        self.head = ArchiveHead(
            datetime.fromtimestamp(made, UTC).isoformat(timespec="seconds"),
            self.index,
            f"nuntwist {__version__}",
            tuple(DatabaseHead(database.name, database.strategy) for database in databases),
            source,
        )
        self._listings = frozenset((d.number, d.name) for d in catalogue.by_id.values())
        self._blocks = archive_of(self.head, [self._entries(*pair) for pair in self._views])
        self._left = bytearray()
        self.entries = sum(database.key_count() for database in databases)

    def read(self, limit: int = PIECE) -> bytes:
        """Return the next piece. Only the last one is shorter than the limit; it may be empty.

        :param limit: the size of a piece, in bytes.
        """
        while len(self._left) < limit and (block := next(self._blocks, None)):
            self._left += block
        piece = bytes(self._left[:limit])
        del self._left[:limit]
        return piece

    def close(self) -> None:
        """End the backup, and release its point-in-time views of the databases."""
        self._blocks = iter(())
        for _, view in self._views:
            view.close()

    def _entries(self, database: StoredDatabase, view: View) -> Iterator[LogEntry]:
        # Omit the keys of $admin that the server derives from the existing databases, and its
        # internal keys, which are meaningful only in this replica set. Also omit the hidden link
        # keys, because a database is restored without its links.
        is_admins = database.name == ADMIN_NAME
        left_out = SERVER_PREFIXES if is_admins else LINK_PREFIX
        for shard in range(SHARDS):
            for entry in view.read(shard):
                if self._for_member or not (
                    entry.key.startswith(left_out)
                    or (is_admins and (entry.index, entry.key) in self._listings)
                ):
                    yield entry
        view.close()


class Backup(Archive):
    """The archive of a running node. Create it only when every applied write is in the log."""

    def __init__(
        self,
        catalogue: Catalogue,
        journal: Journal,
        databases: Sequence[StoredDatabase],
        for_member: bool = False,
    ) -> None:
        source = BackupOrigin(
            epoch=journal.oplog.epoch_at(journal.index) or NO_EPOCH,
            stamp=journal.stamps.last,
            ids=tuple(database.number for database in databases),
        )
        super().__init__(
            catalogue,
            databases,
            index=journal.index,
            made=stamp_milliseconds(journal.stamps.wall()) / 1000.0,
            # A full sync sends the log position and the database ids in a separate message, so its
            # archive does not need them.
            source=None if for_member else source,
            for_member=for_member,
        )
        self._journal = journal

    def ready(self) -> Deferred[None]:
        """Wait until clients may read all writes in the backup, or until the log stops committing.

        A backup matters most when the majority is lost, so a stall must not block it. It then
        contains writes that may never be committed.

        :return: fires with None; fails with StorageUnavailable if a full sync replaces the state.
        """
        return self._journal.when_visible_or_stalled(self.index)
