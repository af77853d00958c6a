"""Jobs on a node whose flushes are slow."""

from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from nuntwist.app import Context, JobDatabase
from nuntwist.app.jobs.rounds import Rounds
from nuntwist.app.jobs.runs import RunStage
from nuntwist.features.jobs.definitions import MAX_RUNNING
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.held_threads import Threads
from tests.support.memory_nodes.jobs import new_app

TICK = 0.001


class SlowDisk:
    """A node whose flushes take ``flush_ticks``, with jobs that take a given number of ticks.

    :ivar started: the ticks of each run so far.
    """

    def __init__(self) -> None:
        app = new_app()
        self.started: list[int] = []
        self.flushes = 0
        self.flush_ticks = 20
        self._flushed_ticks = 0

        @app.job
        async def work(db: JobDatabase, ticks: int) -> None:
            self.started.append(ticks)
            done: Deferred[None] = deferLater(self.node.clock, ticks * TICK)
            await done

        @app.transaction
        def schedule_all(context: Context, durations: list[int]) -> None:
            for ticks in durations:
                context.schedule(work, {"ticks": ticks})

        self.threads = Threads()
        log = FileOplog(MemoryFiles(), 1, self.threads, durability="disk")
        self.node = MemoryNode(log, plugins=[app])
        self.node.admin("create-db shop tok")
        self.node.clock.advance(1)
        self._page = self.node.page("shop", "tok")
        self.threads.hold = True

    def schedule(self, durations: list[int]) -> None:
        self._page.call("call", name="schedule_all", args={"durations": durations})

    def run_until_started(self, count: int) -> None:
        for _ in range(10_000):
            if len(self.started) >= count:
                return
            self.node.clock.advance(TICK)
            self._flushed_ticks += self.threads.busy
            if self._flushed_ticks >= self.flush_ticks:
                self._flushed_ticks = 0
                self.flushes += 1
                self.threads.run_one()
            self.node.settle()
        raise AssertionError(f"only {len(self.started)} jobs have started")


def test_short_jobs_share_one_flush_for_all_slots() -> None:
    disk = SlowDisk()
    count = 20 * MAX_RUNNING
    disk.schedule([number % 4 for number in range(count)])
    disk.run_until_started(count)
    assert disk.flushes <= 25


def test_a_long_job_delays_the_next_start_only_briefly() -> None:
    disk = SlowDisk()
    disk.schedule([50_000])
    disk.run_until_started(1)
    began = disk.node.clock.seconds()
    disk.schedule([1])
    disk.run_until_started(2)
    assert disk.node.clock.seconds() - began < 4 * disk.flush_ticks * TICK


def test_a_stalled_flush_does_not_prolong_the_wait_for_a_round() -> None:
    rounds = Rounds()
    run: Any = SimpleNamespace(stage=RunStage.RUNNING)
    rounds.begin([run], now=0)
    rounds.note_commit(run, now=60)
    assert rounds.remaining_seconds(now=60) == 0


def test_a_step_down_stores_the_ends_that_wait_for_their_round() -> None:
    disk = SlowDisk()
    disk.schedule([0, 2, 50_000])
    disk.run_until_started(3)
    disk.node.clock.advance(3 * TICK)
    stored = disk.node.core.catalogue.by_name[b"shop"].jobs
    assert len(stored) == 3
    disk.node.core.step_down()
    assert len(stored) == 1
