"""Copies the shared log into the log of this node.

The follower first *locates* itself: it finds the last entry that ends at or before what this node
knows to be committed. From there it compares each record with the log here. One that is there
already is skipped. One that differs replaces the end of the log, which only a former primary has;
if that was applied, the node needs another state.
"""

from __future__ import annotations

from typing import Final

from twisted.logger import Logger

from nuntwist.base.log_entry import INDEX, START, Position
from nuntwist.cluster.hard_state import Identity
from nuntwist.cluster.replica import Replica
from nuntwist.cluster.shared_log.entries import (
    Claimant,
    Contradiction,
    Entry,
    TimedLog,
    checksum_of,
    decode,
)
from nuntwist.cluster.shared_log.secret import SetSecret
from nuntwist.errors import CorruptData, EngineUnavailable, NeedsFullSync
from nuntwist.storage.oplog.record import split

READ_ENTRIES: Final = 256
"""Entries that are read at once."""
POLL_SECONDS: Final = 0.5
"""How often an idle node reads the engine, in case a notification of a new entry was lost."""
HOLE_READS: Final = 3
"""Reads that must lack an entry before it counts as a hole; another replica may have it."""
_logger = Logger()


class Follower:
    """The place of one node in the shared log.

    :ivar number: of the last entry that was taken; ``head`` is that entry.
    :ivar newest: the latest entry that was seen, which names the primary; None in an empty log.
    :ivar known: the highest number that the engine is known to have.
    :ivar lacks: why the log here cannot be continued, so that the node needs another state.
    :ivar is_divergent: whether that is because it has applied what was never committed.
    :ivar common: the last index at which the logs are known to be equal then.
    """

    def __init__(
        self, log: TimedLog, replica: Replica, identity: Identity, secret: SetSecret
    ) -> None:
        self._log, self._replica, self._identity, self._secret = log, replica, identity, secret
        self.number = self.known = 0
        self.head: Entry | None = None
        self.newest: Entry | None = None
        self.lacks: str | None = None
        self.is_divergent = False
        self.common: int | None = None
        self._newest_number = self._checksum = self._size = self._missed = 0
        self._is_located = self._is_in_doubt = False
        self._pieces: list[bytes] = []
        self._offered: tuple[int, bytes] | None = None
        # The highest number that this process has taken, and the epoch of that entry.
        self._reached = 0, 0

    @property
    def end(self) -> Position:
        """Where the committed log ends, as far as it was taken."""
        return START if self.head is None else self.head.end

    @property
    def total(self) -> int:
        """The bytes of all entries that were taken, and of those before them."""
        return 0 if self.head is None else self.head.total + self._size

    @property
    def is_at_end(self) -> bool:
        """Whether all entries were taken that the engine is known to have."""
        is_sure = self._is_located and not self._is_in_doubt and self.lacks is None
        return is_sure and self.number >= self.known

    def told(self, number: int, data: bytes | None) -> None:
        """The engine tells of an entry."""
        self.known = max(self.known, number)
        if data is not None and number == self.number + 1:
            self._offered = number, data

    def doubt(self) -> None:
        """The engine was away, and may have been set back: check that before anything else."""
        self._is_in_doubt, self._offered = True, None

    def start_again(self) -> None:
        """The log here was replaced, or has refused a batch: locate it again."""
        self._is_located, self.lacks, self.is_divergent, self.common = False, None, False, None

    def next_entry(
        self,
        epoch: int,
        claimant: Claimant,
        data: bytes,
        end: Position | None,
        is_first: bool,
        reach: int = 0,
    ) -> Entry:
        """Make the entry that follows the last one.

        :param end: where the set's log ends with it; None if its batch goes on.
        """
        set_id = self._identity.new_id() if self.head is None else self.head.set_id
        piece = 0 if is_first else len(self._pieces)
        place = self._checksum, self.total, piece, end is not None, end or self.end
        return Entry(set_id, epoch, claimant, *place, data, reach, self._secret.verifier(set_id))

    # -- reading -------------------------------------------------------------------------------

    async def step(self) -> None:
        """Take the next entries, if there are any.

        :raise EngineUnavailable: if the engine is away, or lacks what this node has seen.
        :raise Contradiction: if it has another history.
        :raise OtherSecret: if its newest entry was written with another secret.
        :raise StorageUnavailable: if the log here takes nothing new.
        :raise OSError: if the id of the set cannot be stored.
        """
        if self.lacks is not None:
            # The node still has to know who the primary is.
            last = await self._look_at_end()
            if last is not None and last[0] < self._reached[0]:
                raise self._shortfall(last[0])
        elif not self._is_located:
            await self._locate()
        elif not await self.verify():
            self.start_again()
        elif self._offered is not None and self._offered[0] == self.number + 1:
            (number, data), self._offered = self._offered, None
            self._take(number, data)
        else:
            await self._read_on()

    async def _read_on(self) -> None:
        result = await self._log.read(self.number, READ_ENTRIES)
        if result.last < self.number:
            raise self._shortfall(result.last)
        self.known = max(self.known, result.last)
        for number, data in result.entries:
            if not self._take(number, data):
                return
        if not result.entries and self.known > self.number:
            # A replica of the engine lags, or the engine has lost the entry that it told of.
            self.known = result.last
            if result.last > self.number:
                raise EngineUnavailable(f"it does not show its entry {self.number + 1}")

    async def verify(self) -> bool:
        """Check that the engine still has the last entry that was taken, if that is in doubt.

        :return: False if it has trimmed that entry.
        :raise EngineUnavailable: if it ends before that entry; or Contradiction if it has another.
        """
        if not self._is_in_doubt or not self.number:
            self._is_in_doubt = False
            return True
        result = await self._log.read(self.number - 1, 1)
        if not result.entries:
            raise self._shortfall(result.last)
        number, data = result.entries[0]
        is_there = number == self.number and decode(data, Entry) is not None
        if is_there and checksum_of(data) != self._checksum:
            raise Contradiction(f"its entry {number} is another one than before")
        self._is_in_doubt, self.known = False, result.last
        return is_there

    def _shortfall(self, last: int) -> EngineUnavailable:
        return EngineUnavailable(
            f"it ends at entry {last}, but this node has seen more. If it was set back or emptied,"
            " see docs/operations/scale.md; this node keeps its data and does not lead"
        )

    async def _look_at_end(self) -> tuple[int, Entry] | None:
        last = await self._log.last()
        if last is None:
            return None
        entry = decode(last[1], Entry)
        if entry is None:
            raise EngineUnavailable(
                f"its last entry, number {last[0]}, is damaged or of another use"
            )
        self._see(last[0], entry)
        self.known = last[0]
        return last[0], entry

    async def _locate(self) -> None:
        replica, last = self._replica, await self._look_at_end()
        committed = replica.journal.committed
        if (0 if last is None else last[1].end.index) < max(committed, replica.committed):
            raise self._shortfall(0 if last is None else last[0])
        self.number, self.head, self._checksum, self._pieces = 0, None, 0, []
        # The entry at `low` or before ends early enough, and none after `high` does.
        low, high = 0, 0 if last is None else last[0]
        while low < high:
            middle = (low + high + 1) // 2
            found = await self._complete_entry(middle, high)
            if found is None or found[1].end.index > committed:
                high = middle - 1
            else:
                low = self.number = found[0]
                self.head, self._checksum, self._size = (
                    found[1],
                    checksum_of(found[2]),
                    len(found[2]),
                )
        epoch = replica.journal.oplog.epoch_at(self.end.index)
        if self.end.index and epoch not in (None, self.end.epoch):
            raise Contradiction(f"its operation {self.end.index} is of another epoch than here")
        self._is_located, self._is_in_doubt, self._missed = True, False, 0

    async def _complete_entry(self, first: int, last: int) -> tuple[int, Entry, bytes] | None:
        """Find the first entry in a range that completes a batch."""
        while (result := await self._log.read(first - 1, 1)).entries:
            number, data = result.entries[0]
            entry = decode(data, Entry)
            if number > last:
                return None
            if entry is not None and entry.is_last:
                return number, entry, data
            first = number + 1
            if first > last:
                return None
        raise EngineUnavailable(f"it does not show its entry {first}")

    # -- taking entries ------------------------------------------------------------------------

    def _see(self, number: int, entry: Entry) -> None:
        """Note an entry as the newest, and check that it is of the set and history of this node."""
        # A node that starts is refused whatever data it has. A running node looks for another
        # history first, because it must then keep running: its data may be the only copy.
        if self.newest is None:
            self._secret.check(entry)
        if entry.set_id != self._identity.hard_state.shared:
            if self._replica.last.index:
                raise Contradiction("this data directory has data of another set")
            self._identity.save(shared=entry.set_id)
        # This also works when the entry that was taken last is trimmed, and cannot be compared.
        reached, epoch = self._reached
        if entry.epoch != epoch and epoch <= number and entry.epoch <= reached:
            raise Contradiction(f"its entry {number} is of epoch {entry.epoch}, and not of {epoch}")
        if number >= self._newest_number or self.lacks is not None or not self._is_located:
            self._secret.check(entry)
            self._newest_number, self.newest = number, entry

    def _take(self, number: int, data: bytes) -> bool:
        """Take an entry of the engine; return whether the next one can follow."""
        entry = decode(data, Entry) if number == self.number + 1 else None
        if entry is None:
            self._missed += 1
            if self._missed >= HOLE_READS:
                self.lacks = f"the engine has trimmed or lost its entry {self.number + 1}"
            return False
        if entry.previous != self._checksum:
            raise Contradiction(f"its entry {number} does not follow the one that was before it")
        self._see(number, entry)
        if entry.is_last and (entry.data or entry.piece):
            try:
                self._copy(b"".join([*self._pieces[: entry.piece], entry.data]))
            except NeedsFullSync as error:
                self.lacks, self.is_divergent = str(error), True
                return False
        self.advance(entry, data)
        return True

    def advance(self, entry: Entry, data: bytes) -> None:
        """Go on behind the next entry, whose records the log here has if it completes a batch."""
        self.number, self.head, self._missed = self.number + 1, entry, 0
        self._checksum, self._size = checksum_of(data), len(data)
        self._reached = max(self._reached, (self.number, entry.epoch))
        self._see(self.number, entry)
        self._pieces = [] if entry.is_last else [*self._pieces[: entry.piece], entry.data]
        if entry.is_last:
            self._replica.commit(entry.end.index)

    def _copy(self, batch: bytes) -> None:
        """Make the log here hold the records of a batch.

        :raise NeedsFullSync: if other records were applied in their place.
        """
        replica, oplog = self._replica, self._replica.journal.oplog
        try:
            records = split(batch, "a batch of the engine")
        except CorruptData as error:
            raise Contradiction(str(error)) from None
        for place, record in enumerate(records):
            first, last = record.ops[0][INDEX], record.ops[-1][INDEX]
            epoch, committed = oplog.epoch_at(last), replica.journal.committed
            # Snapshots may have taken the place of old records, whose epoch is not known then.
            if epoch == record.epoch or (epoch is None and last <= committed):
                continue
            if first <= committed:
                raise Contradiction(f"its operation {first} is another one than here")
            if first <= oplog.last.index:
                self.common = first - 1
                replica.cut(first - 1)
            replica.follow(records[place:])
            return
