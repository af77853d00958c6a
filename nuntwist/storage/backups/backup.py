"""A backup: an archive of databases as they were at one moment, in pieces.

Views of all databases (:mod:`nuntwist.database.view`) begin in the same turn, so the archive has
every operation up to one index and none after it. The first piece is sent when the log has all
these operations.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from twisted.internet.defer import Deferred

from nuntwist import __version__
from nuntwist.base.log_entry import INDEX, KEY, LogEntry, stamp_milliseconds
from nuntwist.commit.journal import Journal
from nuntwist.database.catalogue import ADMIN_NAME, Catalogue
from nuntwist.database.database import SERVER_PREFIXES, SHARDS, Database
from nuntwist.database.link_state import LINK_PREFIX
from nuntwist.database.view import View
from nuntwist.storage.backups.format import DatabaseHead, Head, archive_of

PIECE = 256 << 10
"""Bytes of a piece, approximately: a few milliseconds of work."""


class Backup:
    """A backup that is being read.

    The current batch must be empty when it begins.

    :param catalogue: all databases of the node.
    :param databases: the databases to back up.
    :param for_member: whether to include what only this set understands, for a full sync.
    :ivar index: the index of the last operation in it.
    :ivar entries: the approximate number of entries.
    """

    def __init__(
        self,
        catalogue: Catalogue,
        journal: Journal,
        databases: Sequence[Database],
        for_member: bool = False,
    ) -> None:
        self.index = journal.index
        self._for_member = for_member
        self._views = [(database, View(database, self.index)) for database in databases]
        wall = stamp_milliseconds(journal.stamps.wall()) / 1000.0
        # Copy the head now, because names and strategies may change meanwhile.
        head = Head(
            datetime.fromtimestamp(wall, UTC).isoformat(timespec="seconds"),
            self.index,
            f"nuntwist {__version__}",
            tuple(DatabaseHead(database.name, database.strategy) for database in databases),
        )
        self._listings = frozenset((d.number, d.name) for d in catalogue.by_id.values())
        self._journal = journal
        self._blocks = archive_of(head, [self._entries(*one) for one in self._views])
        self._left = bytearray()
        self.entries = sum(database.key_count() for database in databases)

    def ready(self) -> Deferred[None]:
        """Wait for the log. A stall ends the wait, because a backup matters most when the majority
        is lost; the backup then has writes whose outcome is unknown.

        :return: fires with None when all operations in the backup are visible; fails with
            StorageUnavailable if the state is replaced meanwhile.
        """
        return self._journal.when_visible_or_stalled(self.index)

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
        """Release the views."""
        self._blocks = iter(())
        for _, view in self._views:
            view.close()

    def _entries(self, database: Database, view: View) -> Iterator[LogEntry]:
        # Leave out the keys of $admin that the server derives from existing databases, and the
        # records of forwarded writes, which only this set understands.
        # A database is restored without its links, so their keys are left out, too.
        is_admins = database.name == ADMIN_NAME
        left_out = SERVER_PREFIXES if is_admins else LINK_PREFIX
        for shard in range(SHARDS):
            for entry in view.read(shard):
                if self._for_member or not (
                    entry[KEY].startswith(left_out)
                    or (is_admins and (entry[INDEX], entry[KEY]) in self._listings)
                ):
                    yield entry
        view.close()
