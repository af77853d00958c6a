"""The log and the state of a node, as the cluster uses them.

A secondary appends the records of the primary to its log as they come, and applies them when they
are committed. So its state never has to go back: where the set goes on without the last entries of
a log, these are cut off, and were never applied. Only a primary applies what is not committed yet.
If it loses its place, and the set goes on without some of that, it needs a full sync.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import Final

from twisted.logger import Logger

from nuntwist.base.log_entry import (
    ADMIN_ID,
    BEGIN_EPOCH,
    DATABASE,
    INDEX,
    KEY,
    NO_EPOCH,
    SET,
    STAMP,
    VALUE,
    VERSION,
    Epoch,
    LogEntry,
    Position,
)
from nuntwist.base.metrics import Counters, NodeInfo
from nuntwist.commit.journal import Journal
from nuntwist.database.catalogue import Catalogue
from nuntwist.database.clock_skew import ForeignStamps
from nuntwist.database.database import MEMBERS_KEY
from nuntwist.errors import (
    NO_PRIMARY,
    NOT_PRIMARY,
    NeedsFullSync,
    StorageUnavailable,
)
from nuntwist.interfaces import Received
from nuntwist.pipeline import fast_path
from nuntwist.pipeline.batches import Batches
from nuntwist.pipeline.state_machine import StateMachine

KEPT: Final = 20_000
"""Entries that are kept in memory until they are committed. If more wait, they are read from the
log again."""


class Replica:
    """The log and the state of a node.

    :param info: of the node; its role is set.
    :param on_lead: called with a new epoch in which this node is primary.
    :ivar committed: the highest commit index that this process has seen in its set.
    """

    _logger = Logger()

    def __init__(
        self,
        journal: Journal,
        batches: Batches,
        counters: Counters,
        state: StateMachine,
        catalogue: Catalogue,
        foreign_stamps: ForeignStamps,
        info: NodeInfo,
        on_lead: Callable[[Epoch], None],
    ) -> None:
        self.journal, self.batches, self.counters = journal, batches, counters
        self.state = state
        self.catalogue = catalogue
        self._foreign_stamps = foreign_stamps
        self.info = info
        self._on_lead = on_lead
        self._waiting: deque[LogEntry] = deque()
        # Lists of members in the log that are not applied yet.
        self._members: list[LogEntry] = []
        self.committed = 0
        self.journal.reset_listeners.append(self._forget)
        self._find_members(chain.from_iterable(self.journal.oplog.read(self.journal.index)))

    def _find_members(self, entries: Iterable[LogEntry]) -> None:
        known = [entry for entry in self._members if entry[INDEX] > self.journal.index]
        new = [
            entry for entry in entries if entry[KEY] == MEMBERS_KEY and entry[DATABASE] == ADMIN_ID
        ]
        self._members = known + new

    def _forget(self) -> None:
        """Another log was loaded."""
        self._waiting.clear()
        self._members.clear()

    @property
    def last(self) -> Position:
        """Where the log ends."""
        last: Position = self.journal.oplog.last
        return last

    @property
    def durable(self) -> int:
        """The last index that is on disk here."""
        return self.journal.durable

    def latest_epochs(self, count: int) -> Sequence[tuple[Epoch, int]]:
        """The last epochs of the log, ascending, each with the index of its first entry."""
        epochs: Sequence[tuple[Epoch, int]] = self.journal.oplog.latest_epochs(count)
        return epochs

    # -- as the primary ----------------------------------------------------------------------

    def lead(self, epoch: Epoch, is_alone: bool = False) -> int:
        """Become primary: apply the whole log, log the first entry of the epoch, then accept
        writes.

        :param is_alone: whether no other node can be elected. Then that entry is not needed, so
            the node also starts on a full disk.
        :return: the index of that entry; 0 for none.
        :raise StorageUnavailable: the log takes nothing new now.
        """
        journal = self.journal
        self.batches.commit()
        refusal = journal.oplog.refusal
        if refusal is not None and not is_alone:
            raise StorageUnavailable(refusal)
        self._apply(self.last.index)
        if journal.index != self.last.index:
            raise StorageUnavailable("the log is not written to the disk yet")
        # The first entry must be logged even if much of the last epoch waits to be committed.
        journal.congestion = None
        journal.refuse(None)
        self._on_lead(epoch)
        index = 0 if is_alone else journal.add(BEGIN_EPOCH, ADMIN_ID, b"", b"")[INDEX]
        self.batches.commit()
        return index

    def stand_by(self, primary: str | None) -> None:
        """Stop accepting writes of clients. If this node was primary, writers that wait for an
        answer are told that the outcome is unknown.

        :param primary: the address of the primary; None if there is none.
        """
        led = self.info.role == "Primary"
        self.batches.commit()
        self.info.role = "StartingUp" if primary is None else "Secoundary"
        self.journal.refuse(NO_PRIMARY if primary is None else NOT_PRIMARY)
        if led:
            self.batches.fail_writers()

    def pause(self) -> None:
        """Refuse writes of clients, as if there were no primary."""
        self.batches.commit()
        if self.journal.not_primary is None:
            self.journal.refuse(NO_PRIMARY)

    @property
    def members(self) -> bytes | None:
        """The latest list of members in the log, encoded; None if there is none.

        It counts before it is committed. Otherwise two nodes could be elected in one epoch, by
        majorities of different lists (Ongaro, 2014, section 4.1).
        """
        entry = self._members_entry()
        return None if entry is None else entry[VALUE]

    @property
    def members_index(self) -> int:
        """The index of that list; 0 if there is none."""
        entry = self._members_entry()
        return 0 if entry is None else entry[INDEX]

    def _members_entry(self) -> LogEntry | None:
        if self._members and self._members[-1][INDEX] > self.journal.index:
            return self._members[-1]
        return self.catalogue.admin.find(MEMBERS_KEY)

    @property
    def holds_data(self) -> bool:
        """Whether there is a database other than ``$admin``."""
        return len(self.catalogue.by_name) > 1

    def configure(self, members: bytes) -> int:
        """Log a new list of members.

        :return: the index of that entry.
        """
        journal = self.journal
        self.batches.commit()
        admin = self.catalogue.admin
        entry = admin.find(MEMBERS_KEY)
        version = 0 if entry is None else entry[VERSION] + 1
        # The members may have to change while clients may not write: that may end the refusal.
        journal.refusal = None
        index = self.state.change(admin, SET, MEMBERS_KEY, members, version)[INDEX]
        self.batches.commit()
        return index

    # -- as a secondary ----------------------------------------------------------------------

    def follow(self, records: Sequence[Received]) -> None:
        """Append records of the primary.

        :param records: they follow on the last entry of the log.
        :raise StorageUnavailable: the log takes nothing new now.
        """
        self.batches.commit()
        oplog = self.journal.oplog
        if oplog.refusal is not None:
            raise StorageUnavailable(oplog.refusal)
        entries = list(chain.from_iterable(record.ops for record in records))
        oplog.append_records(records)
        self._foreign_stamps.observe(entries[-1][STAMP], entries)
        # A search of the bytes costs much less than one of the operations.
        if any(MEMBERS_KEY in record.data for record in records):
            self._find_members(entries)
        if len(self._waiting) + len(entries) > KEPT:
            # They are read from the log again.
            self._waiting.clear()
        self._waiting.extend(entries)

    def commit(self, index: int) -> None:
        """The commit index has advanced: apply the entries up to it."""
        journal = self.journal
        self.committed = max(self.committed, index)
        journal.committed = max(journal.committed, index)
        self._apply(min(journal.committed, self.last.index))
        self.batches.progress()

    def _apply(self, last: int) -> None:
        """Apply the entries of the log up to an index."""
        journal, waiting = self.journal, self._waiting
        while journal.index < last:
            if waiting and waiting[0][INDEX] == journal.index + 1:
                fast_path.apply_sets(journal, self.catalogue.by_id, waiting, last)
                if journal.index == last:
                    return
            if waiting and waiting[0][INDEX] <= journal.index + 1:
                self._apply_one(waiting.popleft())
            elif not self._apply_from_log(last):
                # The rest is not written yet.
                return

    def _apply_from_log(self, last: int) -> bool:
        """Apply entries that are not in memory, after a start or when many waited.

        :return: whether there were any.
        """
        before = self.journal.index
        for entry in chain.from_iterable(self.journal.oplog.read(before)):
            if entry[INDEX] > last:
                break
            self._apply_one(entry)
        return self.journal.index > before

    def _apply_one(self, entry: LogEntry) -> None:
        if entry[INDEX] > self.journal.index:
            self.journal.index = entry[INDEX]
            self.state.apply(entry)

    def reset(self) -> None:
        """Forget the commit index, because the node joins another set."""
        self.committed = self.journal.committed = 0

    def cut(self, index: int) -> None:
        """Truncate the log after an index, and keep the removed entries in a file.

        :raise NeedsFullSync: some of them were applied. Nothing has changed.
        :raise StorageUnavailable: the log cannot be changed now. Nothing has changed.
        :raise ValueError: no record ends at that index. Nothing has changed.
        :raise CorruptData: the log is damaged. Nothing has changed.
        """
        self.batches.commit()
        journal = self.journal
        oplog = journal.oplog
        if index >= oplog.last.index:
            return
        if index < journal.index:
            raise NeedsFullSync(
                f"it has applied the operations from {index + 1} to {journal.index}, which the"
                " primary does not have"
            )
        epoch = oplog.epoch_at(index + 1) or NO_EPOCH
        name = f"divergent-{epoch.number}-{index + 1}.op"
        count = oplog.cut(index, name)
        while self._waiting and self._waiting[-1][INDEX] > index:
            self._waiting.pop()
        self._members = [entry for entry in self._members if entry[INDEX] <= index]
        counters = self.counters
        counters.tails_cut += 1
        counters.operations_cut += count
        self._logger.warn(
            "{count} operations after {index} were removed from the log, because the primary does"
            " not have them; nun-db oplog dump {file}, in the data directory, shows them, and"
            " nun-db oplog replay {file} writes them again",
            count=count,
            index=index,
            file=name,
        )
