"""Checkpoints: copies of the whole state, which allow the shared log to be trimmed.

The engine keeps two logs for a replica set: the *main log* and the *checkpoint log*. A checkpoint
is the same archive that a full sync sends, stored in consecutive entries of the checkpoint log.
Each of these entries also describes the newest complete checkpoint, so a node has to read only the
last entry to find it. When a checkpoint is complete, the earlier ones are removed. The main log is
trimmed only up to the previous checkpoint, so that a node which lags a little needs no full sync.

A checkpoint also lists the latest epochs. A node uses them to check that its state has the same
history, even after the entries that it would compare have been trimmed.
"""

from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Final, NamedTuple

from msgspec import Struct, structs
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nuntwist.base.log_entry import ADMIN_ID, NO_EPOCH, START, Epoch, Position
from nuntwist.cluster.full_sync.messages import SyncBegin
from nuntwist.cluster.full_sync.sender import whole_state
from nuntwist.cluster.full_sync.state_file import StagedState
from nuntwist.cluster.services import ReplicaParts
from nuntwist.cluster.shared_log.entries import PIECE, Contradiction, TimedLog, decode, encode
from nuntwist.cluster.shared_log.follower import Follower
from nuntwist.core.snapshots.backup import Backup
from nuntwist.errors import CorruptData, EngineUnavailable
from nuntwist.model.catalogue import Catalogue

SLICE: Final = 64 << 10
"""Bytes of an archive that are written or loaded per reactor iteration: about 1 ms of work."""
EPOCHS: Final = 64
"""The maximum number of recent epochs that a checkpoint lists. It is limited because the list
shares one entry with a piece of the checkpoint's data."""
_logger = Logger()


class Span(NamedTuple):
    """A range of log indexes, both ends included, that is known to belong to one epoch."""

    epoch: Epoch
    first: int
    last: int


class Checkpoint(Struct, frozen=True, array_like=True):
    """Describes a complete checkpoint: a copy of the whole state, stored in NATS or PostgreSQL.

    :ivar first: the number of its first entry in the checkpoint log; ``last`` is that of its last.
    :ivar position: the log position up to which it contains the state.
    :ivar needed: the number of the oldest entry of the main log that a node needs after loading the
        checkpoint. That entry ends at or before ``position``.
    :ivar total: how many bytes had been appended to the main log when the checkpoint began.
    :ivar size: the size of its archive in bytes.
    :ivar history: the latest epochs up to its position, the oldest first.
    """

    first: int
    last: int
    position: Position
    needed: int
    total: int
    size: int
    history: tuple[Span, ...] = ()


class CheckpointPart(Struct, frozen=True, array_like=True):
    """One entry of a checkpoint.

    :ivar epoch: the epoch of the primary that has written this entry.
    :ivar begin: the header of the archive; None except in the first entry of a checkpoint.
    :ivar newest: the newest complete checkpoint. In the last entry of a checkpoint it is that
        checkpoint itself, and in the other entries it is the previous one.
    """

    set_id: int
    epoch: int
    begin: SyncBegin | None
    newest: Checkpoint | None
    data: bytes


class Checkpoints:
    """Writes and loads the checkpoints of a replica set.

    :param log: the checkpoint log; ``entries`` is the main log.
    """

    def __init__(
        self, log: TimedLog, entries: TimedLog, follower: Follower, parts: ReplicaParts
    ) -> None:
        self._log = log
        self._entries = entries
        self._follower = follower
        self._parts = parts
        self._journal = parts.pipeline.journal
        self._scheduler = parts.pipeline.scheduler
        self._least = parts.pipeline.limits.replay // 4
        self._newest: Checkpoint | None = None

    @property
    def is_due(self) -> bool:
        """Whether a new checkpoint should be written: the main log has grown, since the last one,
        by more than that checkpoint's size and by more than a fixed minimum. With this rule,
        checkpoints at most double the bytes written to NATS or PostgreSQL."""
        newest = self._newest or Checkpoint(
            first=0, last=0, position=START, needed=0, total=0, size=0
        )
        return self._follower.total - newest.total > max(self._least, newest.size)

    async def _read_newest(self) -> tuple[int, int]:
        """Update ``_newest`` from the checkpoint log; return its last entry's number and epoch."""
        last = await self._log.last()
        newest = self._follower.newest
        part = None if last is None else decode(last[1], CheckpointPart)
        if last is not None and part is None:
            raise EngineUnavailable(f"entry {last[0]}, the last of its checkpoint log, is damaged")
        # Ignore checkpoints of another replica set. They are left over if an operator has emptied
        # the main log but not the checkpoint log.
        is_ours = part is not None and newest is not None and part.set_id == newest.set_id
        self._newest = part.newest if part and is_ours else None
        return 0 if last is None else last[0], part.epoch if part and is_ours else 0

    # -- writing -------------------------------------------------------------------------------

    async def write(
        self, epoch: int, own_epoch: Callable[[], int | None], confirm: Callable[[], Deferred[None]]
    ) -> None:
        """Write a checkpoint if one is due, and trim both logs.

        :param own_epoch: returns the epoch in which this node is primary now, if any.
        :param confirm: fires when the main log has accepted another batch of this primary.
        :raise CommandError: if it does not.
        :raise EngineUnavailable: if the engine has failed; the next call starts the checkpoint
            again.
        :raise StorageUnavailable: if the state was replaced meanwhile.
        """
        after, written_in = await self._read_newest()
        # A deposed primary that was paused must not append an old state after a newer one. The
        # appends are conditional, so they fail if a later primary writes after this check.
        if written_in > epoch or own_epoch() != epoch or not self.is_due:
            return
        # The engine may just have lost entries. A checkpoint that has them would not fit its log.
        await confirm()
        if own_epoch() != epoch:
            return
        follower = self._follower
        before = self._newest
        assert follower.head is not None
        self._parts.pipeline.batches.commit()
        begin, backup = whole_state(self._parts.replica.catalogue, self._journal, epoch)
        needed = follower.number - (0 if follower.head.is_last else follower.head.piece + 1)
        history = self._history(begin.position.index)
        new = Checkpoint(
            first=after + 1,
            last=0,
            position=begin.position,
            needed=needed,
            total=follower.total,
            size=0,
            history=history,
        )
        part = CheckpointPart(follower.head.set_id, epoch, begin, before, b"")
        try:
            await self._journal.when_committed(begin.position.index)
            done = await self._write_parts(backup, part, new, own_epoch)
        finally:
            backup.close()
        if done is not None:
            self._newest = done
            _logger.info(
                "a checkpoint of {size:,} bytes is in the engine, up to log index {index}",
                size=done.size,
                index=done.position.index,
            )
            await self._log.trim(done.first)
            if before is not None:
                await self._entries.trim(before.needed)

    def _history(self, end: int) -> tuple[Span, ...]:
        """Extend the newest checkpoint's list of epochs up to a log index, using the local log."""
        spans = {span.epoch: span for span in (self._newest.history if self._newest else ())}
        begins = self._journal.oplog.latest_epochs(EPOCHS)
        for (epoch, first), (_, following) in pairwise([*begins, (NO_EPOCH, end + 1)]):
            # The local log may begin in the middle of an epoch, so keep the earlier start.
            begin = min(first, spans[epoch].first) if epoch in spans else first
            spans[epoch] = Span(epoch, begin, following - 1)
        return tuple(sorted(spans.values())[-EPOCHS:])

    async def _write_parts(
        self,
        backup: Backup,
        part: CheckpointPart,
        new: Checkpoint,
        own_epoch: Callable[[], int | None],
    ) -> Checkpoint | None:
        """Append an archive; return its checkpoint, or None if this node is no longer primary.

        :param part: the first entry, without its data.
        """
        # The list of databases in the first entry may be long, so that entry has no data.
        number = new.first
        size = 0
        while own_epoch() == part.epoch and await self._log.append(number - 1, encode(part)):
            if part.newest is not None and part.newest.last == number:
                return part.newest
            slices: list[bytes] = []
            await self._scheduler.work(_read(backup, slices))
            data = b"".join(slices)
            number = number + 1
            size += len(data)
            is_last = len(data) < PIECE
            newest = structs.replace(new, last=number, size=size) if is_last else part.newest
            part = structs.replace(part, begin=None, newest=newest, data=data)
        return None

    # -- loading -------------------------------------------------------------------------------

    async def compare(self) -> None:
        """Find the newest checkpoint, and check that it comes from the same log as this node's
        data: both must have the same epoch at this node's commit index.

        :raise Contradiction: if the checkpoint has another epoch at that log index.
        :raise EngineUnavailable: if the checkpoint log cannot be read.
        """
        await self._read_newest()
        index = self._journal.committed
        mine = self._journal.oplog.epoch_at(index)
        for epoch, first, last in self._newest.history if self._newest else ():
            if first <= index <= last and index and mine not in (None, epoch):
                raise Contradiction(f"its epoch at log index {index} differs from this node's")

    @property
    def can_help(self) -> bool:
        """Whether loading the newest checkpoint would let this node resume reading the shared
        log."""
        if self._follower.is_divergent:
            return True
        return self._newest is not None and self._newest.position.index > self._journal.committed

    async def load(self) -> None:
        """Replace the state of this node by the checkpoint that :meth:`compare` has found. If there
        is none, the main log was never trimmed, and the node begins with an empty state.

        :raise EngineUnavailable: if the checkpoint cannot be read, as when a newer one has replaced
            it.
        :raise StorageUnavailable: if the checkpoint cannot be installed. OSError means the same.
        """
        installer = self._parts.installer
        newest = self._newest
        staged: StagedState | None = None
        is_installed = False

        def installed() -> None:
            nonlocal is_installed
            is_installed = True

        try:
            if newest is None:
                staged = installer.stage(
                    SyncBegin(epoch_number=0, position=START, stamp=0, databases=((ADMIN_ID, 0),))
                )
                empty = Catalogue()
                staged.feed(Backup(empty, self._journal, [empty.admin], for_member=True).read())
            for number in range(newest.first, newest.last + 1) if newest else ():
                part = await self._part(number)
                if staged is None and part.begin is not None:
                    staged = installer.stage(part.begin)
                if staged is not None:
                    await self._scheduler.work(_feed(staged, part.data))
            if staged is None or not staged.complete:
                raise EngineUnavailable("its checkpoint is incomplete")
            await installer.install(staged, self._follower.common, installed)
        except CorruptData as error:
            raise EngineUnavailable(f"its checkpoint is damaged: {error}") from None
        finally:
            if staged is not None and not is_installed:
                self._scheduler.work(staged.discard())

    async def _part(self, number: int) -> CheckpointPart:
        result = await self._log.read(number - 1, 1)
        is_there = result.entries and result.entries[0][0] == number
        part = decode(result.entries[0][1], CheckpointPart) if is_there else None
        if part is None:
            raise EngineUnavailable(f"entry {number} of its checkpoint log is missing or damaged")
        return part


def _read(backup: Backup, slices: list[bytes]) -> Iterator[None]:
    """Read the data for one checkpoint entry from the archive into ``slices``, yielding after each
    small read so that the reactor is not blocked."""
    while len(slices) < PIECE // SLICE and (not slices or len(slices[-1]) == SLICE):
        slices.append(backup.read(SLICE))
        yield None


def _feed(staged: StagedState, data: bytes) -> Iterator[Deferred[None] | None]:
    for start in range(0, len(data), SLICE):
        if not staged.discarded:
            staged.feed(data[start : start + SLICE])
            yield None
