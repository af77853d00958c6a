"""Point-in-time recovery: rebuilds an earlier state from a backup and the log, outside the node.

The backup is loaded into a catalogue, and the log is applied to it as at the start of a node. The
log does not mark transactions, but a transaction never spans two records, so only whole records are
applied. The data directory is only read.

A backup belongs to a log if both have the same epoch at the log index of the backup. An epoch has
one primary and 64 random bits, so all earlier entries are then equal too (Raft's log matching).
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import datetime
from itertools import chain
from operator import attrgetter

from nuntwist.base.file_access import Files
from nuntwist.base.log_entry import (
    ADMIN_ID,
    DROP_DATABASE,
    NAME_DATABASE,
    NO_EPOCH,
    LogEntry,
    stamp_at,
    stamp_milliseconds,
)
from nuntwist.core.snapshots.backup import Archive
from nuntwist.errors import CorruptData, NodeError
from nuntwist.model.catalogue import ADMIN_NAME, Catalogue
from nuntwist.model.database import TOKEN_KEY, StoredDatabase
from nuntwist.model.link_state import LINK_PREFIX
from nuntwist.storage.archive_format import ArchiveHead, BackupOrigin, DatabaseHead, Piece
from nuntwist.storage.database_ids import ids_by_name
from nuntwist.storage.oplog.inspect import Moment, read_batches
from nuntwist.storage.oplog.segment import CLEANED, read_base, segments_in

_OTHER_HISTORY = "The backup is of another history than this log"
_TRUST = "add --trust-backup if it was made from this node or its replica set"


class Unreachable(NodeError):
    """The backup and the log cannot produce the requested state; the text is the reason."""


class PointInTime:
    """One recovery: call :meth:`load` if there is a backup, :meth:`replay`, and :meth:`archive`.

    :param files: the data directory.
    :ivar index: the index of the last log entry in the state.
    :ivar stamp: the timestamp of that entry, or a later one if the log no longer has the entry.
    :ivar committed: the log index up to which the log proves that the entries are committed.
    :ivar is_at_end: whether the log ended before the wanted time.
    :ivar absent: the ids of the databases that the log changes but the backup lacks.
    :ivar half_restored: the names of those among them that a restore was filling during the backup.
    """

    def __init__(self, files: Files) -> None:
        self._files = files
        self._catalogue = Catalogue()
        self._has_admin = True
        self._epoch = NO_EPOCH
        self._guessed: list[StoredDatabase] = []
        self.index = 0
        self.stamp = 0
        self.committed = 0
        self.is_at_end = False
        self.absent: set[int] = set()
        self.half_restored: set[bytes] = set()

    # -- the backup --------------------------------------------------------------------------

    def load(self, pieces: Iterable[Piece], is_trusted: bool = False) -> None:
        """Load the backup from which the replay starts.

        :param pieces: what a reader of the archive yields.
        :param is_trusted: whether to accept a backup even if it cannot be verified that it was made
            from this log.
        :raise Unreachable: if the log does not continue the backup.
        :raise CorruptData: if the backup or the log is damaged.
        """
        ids: dict[bytes, int] = {}
        loaded: list[tuple[DatabaseHead, list[LogEntry]]] = []
        for piece in pieces:
            if isinstance(piece, ArchiveHead):
                self._begin_at(piece, is_trusted)
                ids = self._ids_of(piece)
            elif isinstance(piece, DatabaseHead):
                loaded.append((piece, []))
            else:
                loaded[-1][1].extend(piece)
        self._check_newest(chain.from_iterable(entries for _, entries in loaded))
        self._has_admin = ADMIN_NAME in ids
        for head, entries in loaded:
            self._database_for(head, ids.get(head.name), entries).load(entries)

    def _begin_at(self, head: ArchiveHead, is_trusted: bool) -> None:
        self.index = head.index
        self.committed = head.index
        if head.source is None:
            try:
                # The time in the head is rounded down to a second.
                self.stamp = stamp_at(datetime.fromisoformat(head.made).timestamp() + 1)
            except ValueError:
                raise Unreachable("The file is not a backup that a node has made") from None
        else:
            self.stamp = head.source.stamp
            self._epoch = head.source.epoch
        is_verified = self._verify_epoch()
        if head.source is None and not is_trusted:
            raise Unreachable(
                f"The backup is of an older release, which did not record its history: {_TRUST}"
            )
        if head.index and not (is_verified or is_trusted):
            raise Unreachable(
                f"The log does not show whether the backup is of its history: {_TRUST}"
            )

    def _verify_epoch(self) -> bool:
        """Return whether the epochs prove that the backup was made from this log.

        :raise Unreachable: if they prove that the backup was made from another log.
        """
        first = segments_in(self._files)[0].first
        self._check_follows(first)
        batch = next(read_batches(self._files, self.index), None)
        base = read_base(self._files)
        if base.index != self.index:
            base = read_base(self._files, CLEANED)
        if batch is not None and batch.head.first <= self.index:
            logged = batch.head.epoch
            self.stamp = batch.entries[self.index - batch.head.first].stamp
        elif first <= self.index:
            raise Unreachable(
                f"The backup is newer than this log or of another history: it ends at entry"
                f" {self.index}"
            )
        elif base.index == self.index and base.epoch != NO_EPOCH:
            logged = base.epoch
        else:
            # The log begins right after the backup, so only the next entry's epoch is known. An
            # equal epoch is proof, but a different one proves nothing: an election may have
            # happened just there.
            return batch is not None and batch.head.epoch == self._epoch
        if self._epoch not in (NO_EPOCH, logged):
            raise Unreachable(f"{_OTHER_HISTORY}: their epochs differ at entry {self.index}")
        return self._epoch == logged

    def _check_newest(self, entries: Iterable[LogEntry]) -> None:
        """Check that the log has the backup's newest entry with the same timestamp. This detects a
        backup of another log even if the backup has no recorded epoch."""
        newest = max(entries, key=attrgetter("index"), default=None)
        if newest is None:
            return
        index = newest.index
        if not index:
            raise Unreachable("The file is not a backup that a node has made")
        # Ignore damage here, because the replay does not need this part of the log.
        with suppress(CorruptData):
            batch = next(read_batches(self._files, index), None)
            if self._epoch == NO_EPOCH and batch is not None and batch.head.first <= index:
                logged = batch.entries[index - batch.head.first]
                if logged.stamp != newest.stamp:
                    raise Unreachable(f"{_OTHER_HISTORY}: they differ at entry {index}")

    def _ids_of(self, head: ArchiveHead) -> dict[bytes, int]:
        names = [database.name for database in head.databases]
        if head.source is not None:
            return dict(zip(names, head.source.ids, strict=True))
        ids = {}
        for name, named_at in ids_by_name(self._files, names).items():
            earlier = [number for number, index in named_at.items() if index <= head.index]
            if earlier:
                ids[name] = max(earlier, key=named_at.__getitem__)
        return ids

    def _database_for(
        self, head: DatabaseHead, number: int | None, entries: list[LogEntry]
    ) -> StoredDatabase:
        if number == ADMIN_ID:
            return self._catalogue.admin
        if number is not None:
            return self._catalogue.restore(number, head.name, head.strategy)
        # The database's id is unknown, so guess it: the token is written when the database is
        # created, so its log index is the id. If the token was changed later, the guess matches no
        # database, which `_check_guessed` detects.
        guess = next((entry.index for entry in entries if entry.key == TOKEN_KEY), 0)
        if not guess:
            raise Unreachable("The file is not a backup that a node has made")
        database = self._catalogue.restore(guess, head.name, head.strategy)
        self._guessed.append(database)
        return database

    # -- the log -----------------------------------------------------------------------------

    def replay(self, until: Moment, on_read: Callable[[int], object]) -> None:
        """Apply all records of the log that end at or before ``until``, a time or a log index.

        :param on_read: is called with the size of each applied record, in bytes.
        :raise Unreachable: if the log has a gap or damage before the moment, or does not contain
            that moment.
        :raise OSError: if the log cannot be read.
        """
        start = self.index
        self._check_follows(segments_in(self._files)[0].first)
        batches = read_batches(self._files, start + 1)
        try:
            while until.index != self.index:
                batch = next(batches, None)
                if batch is None:
                    self.is_at_end = True
                    break
                # A running node may have removed the first segment since the check above.
                self._check_follows(batch.head.first)
                self.committed = max(self.committed, batch.head.committed)
                stamp = batch.entries[-1].stamp
                if until.is_before(batch.head.last, stamp):
                    break
                self._apply(batch.entries[self.index + 1 - batch.head.first :])
                self.index = batch.head.last
                self.stamp = stamp
                self._epoch = batch.head.epoch
                on_read(batch.size)
        except CorruptData as damage:
            raise Unreachable(
                f"The log has a gap or damage after entry {self.index}: {damage}"
            ) from None
        if not self.index or until.is_before(self.index, self.stamp):
            raise Unreachable(f"--until is before the {'backup' if start else 'first write'}")
        if self.is_at_end and until.index is not None:
            raise Unreachable("--until is after the end of the log")
        self._check_guessed(start)
        # In a replica set, only a later record shows that a record was committed.
        with suppress(CorruptData):
            while self.committed < self.index and (batch := next(batches, None)):
                self.committed = max(self.committed, batch.head.committed)

    def _check_follows(self, first: int) -> None:
        if first > self.index + 1:
            raise Unreachable(
                f"There is a gap: the log no longer has entries {self.index + 1} to {first - 1},"
                " so --from must name a backup that was made after them"
            )

    def _apply(self, entries: list[LogEntry]) -> None:
        catalogue = self._catalogue
        for entry in entries:
            # A backup does not contain the internal keys for links to other replica sets, so skip
            # changes of those keys too.
            if entry.key.startswith(LINK_PREFIX):
                continue
            catalogue.apply(entry)
            if entry.kind == DROP_DATABASE:
                self.absent.discard(entry.database_id)
                self.half_restored.discard(entry.key)
            elif entry.database_id not in catalogue.by_id:
                self.absent.add(entry.database_id)
                if entry.kind == NAME_DATABASE:
                    self.half_restored.add(entry.key)
            elif entry.kind == NAME_DATABASE:
                self.half_restored.discard(entry.key)

    def _check_guessed(self, start: int) -> None:
        """Raise Unreachable if the id of a database may have been guessed wrongly. The sign is that
        the replay skipped entries of an unknown database, and applied none to the guessed id."""
        for database in self._guessed:
            if self.absent and database.last_index <= start:
                raise Unreachable(
                    "Neither the backup nor the data directory has the id of the database"
                    f" {database.name.decode()!r}, so its log entries cannot be identified"
                )

    # -- the result --------------------------------------------------------------------------

    def archive(self) -> Archive:
        """Return the state as a backup, from which a later recovery can start too."""
        databases = [
            database
            for name, database in sorted(self._catalogue.by_name.items())
            if self._has_admin or name != ADMIN_NAME
        ]
        ids = tuple(database.number for database in databases)
        return Archive(
            self._catalogue,
            databases,
            index=self.index,
            made=stamp_milliseconds(self.stamp) / 1000.0,
            source=None
            if self._guessed
            else BackupOrigin(epoch=self._epoch, stamp=self.stamp, ids=ids),
        )
