"""Whole states in the second log of the engine, so that the first can be trimmed.

A checkpoint is the archive of a full sync, in consecutive entries. Each entry also names the newest
complete checkpoint, so the last entry of that log is all that a node has to find. When a checkpoint
is complete, the earlier ones are removed. The first log is trimmed only up to the checkpoint before
it, so that a node which lags a little needs no full sync.

A checkpoint also lists the latest epochs. With them a node checks that its own state is of the same
history, when the entries that it would compare are trimmed.
"""

from __future__ import annotations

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
from nuntwist.cluster.services import Parts
from nuntwist.cluster.shared_log.entries import PIECE, Contradiction, TimedLog, decode, encode
from nuntwist.cluster.shared_log.follower import Follower
from nuntwist.database.catalogue import Catalogue
from nuntwist.errors import CorruptData, EngineUnavailable
from nuntwist.storage.backups.backup import Backup

SLICE: Final = 64 << 10
"""Bytes of an archive that are made or loaded in one turn: about a millisecond of work."""
EPOCHS: Final = 64
"""How many epochs a checkpoint lists. They must fit into an entry beside its data."""
_logger = Logger()


class Span(NamedTuple):
    """Operations that are known to be of one epoch, by their first and their last index."""

    epoch: Epoch
    first: int
    last: int


class Checkpoint(Struct, frozen=True, array_like=True):
    """A complete checkpoint.

    :ivar first: the number of its first entry, and ``last`` that of its last one.
    :ivar position: of the last operation in it.
    :ivar needed: the number of an entry of the first log that ends at that position or before it.
    :ivar total: the bytes that the first log had taken by then.
    :ivar size: its own bytes.
    :ivar history: the latest epochs up to its position, the oldest first.
    """

    first: int
    last: int
    position: Position
    needed: int
    total: int
    size: int
    history: tuple[Span, ...] = ()


class Part(Struct, frozen=True, array_like=True):
    """One entry of a checkpoint.

    :ivar epoch: of the primary that has written it.
    :ivar begin: is there in the first entry only.
    :ivar newest: the newest complete checkpoint, which is this one in its last entry.
    """

    set_id: int
    epoch: int
    begin: SyncBegin | None
    newest: Checkpoint | None
    data: bytes


class Checkpoints:
    """Writes and loads the checkpoints of a set.

    :param log: the second log of the engine; ``entries`` is the first.
    """

    def __init__(self, log: TimedLog, entries: TimedLog, follower: Follower, parts: Parts) -> None:
        self._log, self._entries, self._follower, self._parts = log, entries, follower, parts
        self._journal, self._scheduler = parts.pipeline.journal, parts.pipeline.scheduler
        self._least = parts.pipeline.limits.replay // 4
        self._newest: Checkpoint | None = None

    @property
    def is_due(self) -> bool:
        """Whether the log has grown by more than the last checkpoint, and by some minimum. So
        checkpoints at most double what the engine has to write."""
        newest = self._newest or Checkpoint(0, 0, START, 0, 0, 0)
        return self._follower.total - newest.total > max(self._least, newest.size)

    async def _look(self) -> tuple[int, int]:
        """Learn the newest checkpoint; return the number and the epoch of the last entry."""
        last, newest = await self._log.last(), self._follower.newest
        part = None if last is None else decode(last[1], Part)
        if last is not None and part is None:
            raise EngineUnavailable(f"its last entry of checkpoints, number {last[0]}, is damaged")
        # The first log may have been emptied, and a new set begun in it.
        is_ours = part is not None and newest is not None and part.set_id == newest.set_id
        self._newest = part.newest if part and is_ours else None
        return 0 if last is None else last[0], part.epoch if part and is_ours else 0

    # -- writing -------------------------------------------------------------------------------

    async def write(self, epoch: int, own_epoch: Callable[[], int | None]) -> None:
        """Write a checkpoint if one is due, and trim both logs.

        :param own_epoch: gives the epoch in which this node is primary now, if any.
        :raise EngineUnavailable: if the engine has failed; the checkpoint is begun anew then.
        :raise StorageUnavailable: if the state was replaced meanwhile.
        """
        after, written_in = await self._look()
        # A paused primary must not put an old state behind a newer one. The appends are
        # conditional, so no later primary can have written between this look and them.
        if written_in > epoch or own_epoch() != epoch or not self.is_due:
            return
        follower, before = self._follower, self._newest
        assert follower.head is not None
        self._parts.pipeline.batches.commit()
        begin, backup = whole_state(self._parts.replica.catalogue, self._journal, epoch)
        needed = follower.number - (0 if follower.head.is_last else follower.head.piece + 1)
        history = self._history(begin.position.index)
        new = Checkpoint(after + 1, 0, begin.position, needed, follower.total, 0, history)
        part = Part(follower.head.set_id, epoch, begin, before, b"")
        try:
            await self._journal.when_committed(begin.position.index)
            done = await self._write_parts(backup, part, new, own_epoch)
        finally:
            backup.close()
        if done is not None:
            self._newest = done
            _logger.info(
                "a checkpoint of {size:,} bytes is in the engine, up to operation {index}",
                size=done.size,
                index=done.position.index,
            )
            await self._log.trim(done.first)
            if before is not None:
                await self._entries.trim(before.needed)

    def _history(self, end: int) -> tuple[Span, ...]:
        """Continue the history of the newest checkpoint up to an index, as the log here has it."""
        spans = {one.epoch: one for one in (self._newest.history if self._newest else ())}
        begins = self._journal.oplog.latest_epochs(EPOCHS)
        for (epoch, first), (_, following) in pairwise([*begins, (NO_EPOCH, end + 1)]):
            # The log here may begin in the middle of an epoch.
            begin = min(first, spans[epoch].first) if epoch in spans else first
            spans[epoch] = Span(epoch, begin, following - 1)
        return tuple(sorted(spans.values())[-EPOCHS:])

    async def _write_parts(
        self, backup: Backup, part: Part, new: Checkpoint, own_epoch: Callable[[], int | None]
    ) -> Checkpoint | None:
        """Append an archive; return its checkpoint, or None if this node is primary no longer.

        :param part: the first entry, without its data.
        """
        # The list of databases in the first entry may be long, so that entry has no data.
        number, size = new.first, 0
        while own_epoch() == part.epoch and await self._log.append(number - 1, encode(part)):
            if part.newest is not None and part.newest.last == number:
                return part.newest
            slices: list[bytes] = []
            await self._scheduler.work(_read(backup, slices))
            data, number = b"".join(slices), number + 1
            size += len(data)
            is_last = len(data) < PIECE
            newest = structs.replace(new, last=number, size=size) if is_last else part.newest
            part = structs.replace(part, begin=None, newest=newest, data=data)
        return None

    # -- loading -------------------------------------------------------------------------------

    async def compare(self) -> None:
        """Find the newest checkpoint, and check that it continues what this node saw committed.

        :raise Contradiction: if it does not.
        :raise EngineUnavailable: if it cannot be read.
        """
        await self._look()
        index = self._journal.committed
        mine = self._journal.oplog.epoch_at(index)
        for epoch, first, last in self._newest.history if self._newest else ():
            if first <= index <= last and index and mine not in (None, epoch):
                raise Contradiction(f"its operation {index} is of another epoch than here")

    @property
    def can_help(self) -> bool:
        """Whether that checkpoint, or an empty state, would let this node follow again."""
        if self._follower.is_divergent:
            return True
        return self._newest is not None and self._newest.position.index > self._journal.committed

    async def load(self) -> None:
        """Replace the state of this node by the checkpoint that :meth:`compare` has found. If
        there is none, the first log was never trimmed, and the node begins with an empty state.

        :raise EngineUnavailable: if it cannot be read, as when a newer one has replaced it.
        :raise StorageUnavailable: if it cannot be installed; so may OSError.
        """
        installer, newest = self._parts.installer, self._newest
        staged: StagedState | None = None
        is_installed = False

        def installed() -> None:
            nonlocal is_installed
            is_installed = True

        try:
            if newest is None:
                staged = installer.stage(SyncBegin(0, START, 0, ((ADMIN_ID, 0),)))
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

    async def _part(self, number: int) -> Part:
        result = await self._log.read(number - 1, 1)
        is_there = result.entries and result.entries[0][0] == number
        part = decode(result.entries[0][1], Part) if is_there else None
        if part is None:
            raise EngineUnavailable(f"its entry {number} of checkpoints is missing or damaged")
        return part


def _read(backup: Backup, slices: list[bytes]) -> Iterator[None]:
    """Read the data of one entry into a list, a slice a step."""
    while len(slices) < PIECE // SLICE and (not slices or len(slices[-1]) == SLICE):
        slices.append(backup.read(SLICE))
        yield None


def _feed(staged: StagedState, data: bytes) -> Iterator[Deferred[None] | None]:
    for start in range(0, len(data), SLICE):
        if not staged.discarded:
            staged.feed(data[start : start + SLICE])
            yield None
