"""Lets a worker serve clients only while its log agrees with that of its main process.

A worker finds its replica set by itself, like any non-voting replica. If NATS or PostgreSQL was
emptied or restored from a backup, or the other members have formed a new replica set, the worker
may follow a log that differs from that of the main process. One port would then serve two different
sets of data.

So a worker compares its committed log with that of the main process. An epoch has random bits, so
two logs with the same epoch at one log index are equal up to that index. The worker accepts clients
when both processes are serving, and it has reached a recent commit index of the main process. It
keeps comparing, and exits if the logs diverge.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from nuntwist.base.clock import IClock
from nuntwist.base.log_entry import Epoch
from nuntwist.core.core import Core
from nuntwist.errors import CommandError

START_SECONDS: Final = 0.05
"""How often a starting worker compares its log with that of the main process."""
SERVING_SECONDS: Final = 0.25
"""How often a worker compares the two logs once it serves clients."""
_logger = Logger()


class HistorySummary(NamedTuple):
    """A summary of one process's committed log, used to detect that two logs have diverged.

    :ivar set_id: the id of the replica set; 0 if the process has not joined one, or is standalone.
    :ivar committed: the log index of the last committed entry.
    :ivar epoch: the epoch of that entry; None if the log does not have it.
    :ivar asked_epoch: the epoch of the entry at the log index that the other process has asked
        about; None if the log has no such committed entry.
    """

    set_id: int
    committed: int
    epoch: Epoch | None
    asked_epoch: Epoch | None
    is_serving: bool


def summarize(core: Core, asked: int = 0) -> HistorySummary:
    """Describe the committed log of a process.

    :param asked: the log index whose epoch the other process wants to know.
    """
    journal = core.journal
    replica_set = core.replica_set
    # Compare only committed entries, because a normal failover may replace the others.
    index = min(journal.committed, journal.index)
    return HistorySummary(
        int(replica_set.view().set_id, 16),
        index,
        journal.oplog.epoch_at(index),
        journal.oplog.epoch_at(asked) if asked <= index else None,
        replica_set.not_serving() is None,
    )


def _differ(first: object, other: object) -> bool:
    """Whether two ids or epochs are both known, and are not equal."""
    return bool(first and other and first != other)


@dataclass(eq=False)
class SameHistory:
    """Compares the log of a worker with that of its main process.

    :param ask_main: calls :func:`summarize` in the main process; fails with CommandError.
    :param admit: is called once, when the worker may accept clients.
    :param end: is called when the worker must stop serving clients at once.
    """

    core: Core
    ask_main: Callable[[int], Deferred[HistorySummary]]
    admit: Callable[[], None]
    end: Callable[[], None]
    clock: IClock

    async def run(self) -> None:
        """Let the worker accept clients once its log agrees with the main process's. Then keep
        comparing the two logs, and end the worker if they diverge."""
        await self._wait_for_main()
        set_id = summarize(self.core).set_id
        # Check the replica set's id right after each full sync. The copy may come from another
        # replica set, whose data must not be served, even briefly.
        self.core.journal.add_reset_listener(lambda: self._check_set(set_id))
        self.admit()
        while not (await self._compare())[1]:
            await deferLater(self.clock, SERVING_SECONDS)
        self._leave()

    async def _compare(self) -> tuple[HistorySummary, bool]:
        """Return the main process's log summary, and whether the two logs have diverged: they
        belong to different replica sets, or have different epochs at the same log index."""
        while True:
            before = summarize(self.core)
            try:
                main = await self.ask_main(before.committed)
                break
            except CommandError:
                # The main process does not respond, so retry later. If it has exited, this worker
                # is about to exit too.
                await deferLater(self.clock, SERVING_SECONDS)
        now = summarize(self.core, main.committed)
        pairs = (
            (main.set_id, now.set_id),
            (main.asked_epoch, before.epoch),
            (main.epoch, now.asked_epoch),
        )
        return main, any(_differ(*pair) for pair in pairs)

    async def _wait_for_main(self) -> None:
        goal: HistorySummary | None = None
        has_warned = False
        while True:
            main, is_other = await self._compare()
            # Wait for a fixed commit index of the main process. A busy main process is always
            # ahead, so its latest index might never be reached.
            goal = goal or main
            here = summarize(self.core, goal.committed)
            if here.committed >= goal.committed:
                has_goal = goal.epoch in (None, here.asked_epoch)
                if has_goal and here.is_serving and main.is_serving and not is_other:
                    return
                goal = None
            if is_other and not has_warned:
                has_warned = True
                _logger.warn(
                    "this worker has found another history than its main process has, so it accepts"
                    " no clients; nun-db status shows the problem of the main process"
                )
            await deferLater(self.clock, START_SECONDS)

    def _check_set(self, set_id: int) -> None:
        if _differ(set_id, summarize(self.core).set_id):
            self._leave()

    def _leave(self) -> None:
        _logger.error("this worker no longer has the same history as its main process, so it exits")
        self.end()
