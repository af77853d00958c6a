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

from nuntwist.cluster.forwarding.forwarder import NO_PRIMARY, NOT_PRIMARY
from nuntwist.counters import NodeInfo
from nuntwist.database.catalogue import Catalogue
from nuntwist.database.clock_skew import ForeignStamps
from nuntwist.database.database import MEMBERS_KEY
from nuntwist.engine import fast_path
from nuntwist.engine.pipeline import Pipeline
from nuntwist.engine.state_machine import StateMachine
from nuntwist.errors import NeedsFullSync, StorageUnavailable
from nuntwist.interfaces import Received
from nuntwist.values import (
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
    Op,
    Position,
)

KEPT: Final = 20_000
"""Entries that are kept in memory until they are committed. If more wait, they are read from the
log again."""


class Replica:
    """The log and the state of a node.

    :param info: of the node; its role is set.
    :param on_lead: called with a new epoch in which this node is primary.
    :ivar committed: the highest commit index that this process has seen in its set.
    """

    _log = Logger()

    def __init__(
        self,
        pipeline: Pipeline,
        state: StateMachine,
        catalogue: Catalogue,
        foreign_stamps: ForeignStamps,
        info: NodeInfo,
        on_lead: Callable[[Epoch], None],
    ) -> None:
        self.pipeline = pipeline
        self.state = state
        self.catalogue = catalogue
        self._foreign_stamps = foreign_stamps
        self.info = info
        self._on_lead = on_lead
        self._journal = pipeline.journal
        self._waiting: deque[Op] = deque()
        # Lists of members in the log that are not applied yet.
        self._members: list[Op] = []
        self.committed = 0
        self._journal.on_reset = self._forget
        self._find_members(chain.from_iterable(self._journal.oplog.read(self._journal.index)))

    def _find_members(self, ops: Iterable[Op]) -> None:
        known = [op for op in self._members if op[INDEX] > self._journal.index]
        new = [op for op in ops if op[KEY] == MEMBERS_KEY and op[DATABASE] == ADMIN_ID]
        self._members = known + new

    def _forget(self) -> None:
        """Another log was loaded."""
        self._waiting.clear()
        self._members.clear()

    @property
    def last(self) -> Position:
        """Where the log ends."""
        last: Position = self._journal.oplog.last
        return last

    @property
    def durable(self) -> int:
        """The last index that is on disk here."""
        return self._journal.durable

    def latest_epochs(self, count: int) -> Sequence[tuple[Epoch, int]]:
        """The last epochs of the log, ascending, each with the index of its first entry."""
        epochs: Sequence[tuple[Epoch, int]] = self._journal.oplog.latest_epochs(count)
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
        journal = self._journal
        self.pipeline.commit()
        refusal = journal.oplog.refusal
        if refusal is not None and not is_alone:
            raise StorageUnavailable(refusal)
        self._apply(self.last.index)
        if journal.index != self.last.index:
            raise StorageUnavailable("the log is not written to the disk yet")
        journal.refuse(None)
        self._on_lead(epoch)
        index = 0 if is_alone else journal.add(BEGIN_EPOCH, ADMIN_ID, b"", b"")[INDEX]
        self.pipeline.commit()
        return index

    def stand_by(self, primary: str | None) -> None:
        """Stop accepting writes of clients. If this node was primary, writers that wait for an
        answer are told that the outcome is unknown.

        :param primary: the address of the primary; None if there is none.
        """
        pipeline, led = self.pipeline, self.info.role == "Primary"
        pipeline.commit()
        self.info.role = "StartingUp" if primary is None else "Secoundary"
        self._journal.refuse(NO_PRIMARY if primary is None else NOT_PRIMARY)
        if led:
            pipeline.fail_writers()

    def pause(self) -> None:
        """Refuse writes of clients, as if there were no primary."""
        self.pipeline.commit()
        if self._journal.not_primary is None:
            self._journal.refuse(NO_PRIMARY)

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

    def _members_entry(self) -> Op | None:
        if self._members and self._members[-1][INDEX] > self._journal.index:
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
        pipeline, journal = self.pipeline, self._journal
        pipeline.commit()
        admin = self.catalogue.admin
        entry = admin.find(MEMBERS_KEY)
        version = 0 if entry is None else entry[VERSION] + 1
        # The members may have to change while clients may not write: that may end the refusal.
        journal.refusal = None
        index = pipeline.change(admin, SET, MEMBERS_KEY, members, version)[INDEX]
        pipeline.commit()
        return index

    # -- as a secondary ----------------------------------------------------------------------

    def follow(self, records: Sequence[Received]) -> None:
        """Append records of the primary.

        :param records: they follow on the last entry of the log.
        :raise StorageUnavailable: the log takes nothing new now.
        """
        self.pipeline.commit()
        oplog = self._journal.oplog
        if oplog.refusal is not None:
            raise StorageUnavailable(oplog.refusal)
        ops = list(chain.from_iterable(record.ops for record in records))
        oplog.append_records(records)
        self._foreign_stamps.observe(ops[-1][STAMP], ops)
        # A search of the bytes costs much less than one of the operations.
        if any(MEMBERS_KEY in record.data for record in records):
            self._find_members(ops)
        if len(self._waiting) + len(ops) > KEPT:
            # They are read from the log again.
            self._waiting.clear()
        self._waiting.extend(ops)

    def commit(self, index: int) -> None:
        """The commit index has advanced: apply the entries up to it."""
        journal = self._journal
        self.committed = max(self.committed, index)
        journal.committed = max(journal.committed, index)
        self._apply(min(journal.committed, self.last.index))
        self.pipeline.progress()

    def _apply(self, last: int) -> None:
        """Apply the entries of the log up to an index."""
        journal, waiting = self._journal, self._waiting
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
        before = self._journal.index
        for op in chain.from_iterable(self._journal.oplog.read(before)):
            if op[INDEX] > last:
                break
            self._apply_one(op)
        return self._journal.index > before

    def _apply_one(self, op: Op) -> None:
        if op[INDEX] > self._journal.index:
            self._journal.index = op[INDEX]
            self.state.apply(op)

    def reset(self) -> None:
        """Forget the commit index, because the node joins another set."""
        self.committed = self._journal.committed = 0

    def cut(self, index: int) -> None:
        """Truncate the log after an index, and keep the removed entries in a file.

        :raise NeedsFullSync: some of them were applied. Nothing has changed.
        :raise StorageUnavailable: the log cannot be changed now. Nothing has changed.
        :raise ValueError: no record ends at that index. Nothing has changed.
        :raise CorruptData: the log is damaged. Nothing has changed.
        """
        self.pipeline.commit()
        journal = self._journal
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
        self._members = [op for op in self._members if op[INDEX] <= index]
        counters = self.pipeline.counters
        counters.tails_cut += 1
        counters.operations_cut += count
        self._log.warn(
            "{count} operations after {index} were removed from the log, because the primary does"
            " not have them; nun-db oplog dump {file}, in the data directory, shows them, and"
            " nun-db oplog replay {file} writes them again",
            count=count,
            index=index,
            file=name,
        )
