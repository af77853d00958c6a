"""Job scheduling: keys, cron, concurrency, fairness between addresses, crashes and clean stops."""

from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from twisted.internet.defer import Deferred

from nuntwist.app import App, Context, JobDatabase
from nuntwist.app.jobs.queue import JobQueue, QueuedJob
from nuntwist.features.jobs.cron import Cron
from nuntwist.features.jobs.records import storage_key
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.jobs import ask, jobs, new_app, schedule, start, states
from tests.support.memory_nodes.restarts import killed
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.memory_set import MemorySet

HOUR = 3_600


class Worker:
    """An application whose job ``work`` runs until the test ends it.

    :ivar started: the argument of each run so far.
    :ivar runs: the Deferred that each unfinished run waits for, by its argument.
    """

    def __init__(self, **options: Any) -> None:
        self.app = new_app()
        self.started: list[str] = []
        self.runs: dict[str, Deferred[None]] = {}
        self.db: JobDatabase

        @self.app.job(**{"timeout": 100 * HOUR, **options})
        async def work(db: JobDatabase, name: str = "") -> None:
            self.db = db
            self.started.append(name)
            self.runs[name] = Deferred()
            await self.runs[name]
            await db.increment("done")

    def finish(self, node: MemoryNode, name: str = "") -> None:
        self.runs.pop(name).callback(None)
        node.settle()


def work(node: MemoryNode, name: str, **options: Any) -> str:
    return schedule(node, "work", {"name": name}, **options)


def cancel(node: MemoryNode, key: str) -> Any:
    return ask(node, "call", name="cancel", args={"key": key})["value"]


# -- keys ------------------------------------------------------------------------------------------


def test_a_job_replaces_the_waiting_job_with_its_key() -> None:
    worker = Worker()
    node = start(worker.app)
    first = work(node, "first", after=10, key="cart/1")
    work(node, "other", after=10, key="cart/2")
    second = work(node, "second", after=20, key="cart/1")
    assert first != second
    assert {job["key"]: job["id"] for job in jobs(node)}["cart/1"] == second
    assert "no such job" in ask(node, "discard_job", id=first)["message"]
    node.clock.advance(30)
    assert worker.started == ["other", "second"]
    assert worker.db.job_id == second


@pytest.mark.parametrize("key", [7, b"k", "", "k" * 1_001], ids=["int", "bytes", "empty", "long"])
def test_an_unsuitable_key_is_refused(key: Any) -> None:
    with pytest.raises(ValueError, match="a string of 1 to 1,000"):
        storage_key(key)


def test_cancel_removes_a_waiting_job() -> None:
    worker = Worker()
    node = start(worker.app)
    work(node, "first", after=10, key="cart/1")
    assert [cancel(node, "cart/1"), cancel(node, "cart/1")] == [True, False]
    node.clock.advance(30)
    assert (worker.started, jobs(node)) == ([], [])


def test_a_replaced_run_finishes_before_its_successor_starts() -> None:
    worker = Worker()
    node = start(worker.app)
    work(node, "first", key="k")
    work(node, "second", key="k")
    node.clock.advance(5)
    assert worker.started == ["first"]
    worker.finish(node, "first")
    assert ask(node, "get", key="done")["value"] == 1
    assert (worker.started, states(node)) == (["first", "second"], ["running"])


def test_a_cancelled_run_that_fails_is_not_retried() -> None:
    worker = Worker()
    node = start(worker.app)
    work(node, "first", key="k")
    assert cancel(node, "k") is True
    worker.runs["first"].errback(OSError())
    node.clock.advance(100)
    assert (worker.started, jobs(node)) == (["first"], [])


def test_one_call_can_schedule_and_cancel_the_same_key() -> None:
    worker = Worker()

    @worker.app.transaction
    def both(context: Context) -> list[bool]:
        context.schedule("work", {"name": "cancelled"}, key="a")
        context.schedule("work", {"name": "replaced"}, key="b")
        context.schedule("work", {"name": "kept"}, key="b")
        return [context.cancel("a"), context.cancel("a")]

    node = start(worker.app)
    assert ask(node, "call", name="both")["value"] == [True, False]
    assert worker.started == ["kept"]


# -- concurrency and fairness ----------------------------------------------------------------------


def test_concurrency_limits_one_function_and_not_the_others() -> None:
    worker = Worker(concurrency=2)

    @worker.app.job
    async def other(db: JobDatabase) -> None:
        await db.set("other", True)

    node = start(worker.app)
    for name in "abcd":
        work(node, name)
    schedule(node, "other")
    assert ask(node, "get", key="other")["value"] is True
    assert worker.started == ["a", "b"]
    worker.finish(node, "b")
    assert worker.started == ["a", "b", "c"]


def queue_of(charged_addresses: str) -> JobQueue:
    """Return a queue with one due job per character.

    A letter names the client that is charged for the job, and ``-`` means that no client is.
    """
    queue = JobQueue()
    for number, charged_address in enumerate(charged_addresses):
        queue.add(QueuedJob(0, number, b"%d" % number, "work", charged_address.strip("-"), False))
    queue.advance(0)
    return queue


def take(queue: JobQueue, running: list[str]) -> str | None:
    job = queue.choose(running, lambda name: True)
    if job is not None:
        queue.remove(job.key)
    return job and job.charged_address


def test_addresses_are_served_in_turn() -> None:
    queue = queue_of("aaaaab--cc")
    assert [take(queue, []) for _ in range(8)] == ["a", "b", "", "c", "a", "", "c", "a"]


@pytest.mark.parametrize(("charged_address", "slots"), [("a", 8), ("-", 16)])
def test_one_address_leaves_half_of_the_slots_to_others(charged_address: str, slots: int) -> None:
    queue = queue_of(charged_address * 30)
    running: list[str] = []
    while (taken := take(queue, running)) is not None:
        running.append(taken)
    assert len(running) == slots


def test_a_chain_of_jobs_is_charged_to_the_address_that_began_it() -> None:
    app = new_app()

    @app.job
    async def grow(db: JobDatabase, step: int) -> None:
        await db.set(f"parts/{step}", "x" * 4_000)
        await db.call("schedule", {"job": "grow", "args": {"step": step + 1}, "after": 1})

    node = start(app)
    rules = (
        '[auth]\nanonymous = "5/day"\ngrowth = "20KiB/day"\n[functions.schedule]\ncall = "anyone"'
    )
    ask(node, "set_rules", text=rules)
    page = node.page()
    page.call("login", database="shop")
    page.call("call", name="schedule", args={"job": "grow", "args": {"step": 0}})
    node.clock.advance(20)
    assert 2 <= ask(node, "get", pattern="parts/*", count=True)["count"] <= 5
    assert "growth" in jobs(node)[0]["error"]


# -- crashes and clean stops -----------------------------------------------------------------------


def test_a_job_that_crashes_the_node_fails_and_the_jobs_beside_it_do_not() -> None:
    files = SimulatedFiles()
    worker = Worker()
    node = start(worker.app, files)
    for name in ("innocent", "culprit", "bystander"):
        work(node, name)
    for delay in (2, 4):
        assert len(worker.started) == 3
        worker = Worker()
        node = start(worker.app, files := killed(files))
        node.clock.advance(delay - 1.1)
        assert (worker.started, states(node)) == ([], ["scheduled"] * 3)
        node.clock.advance(0.2)
    work(node, "new")
    assert worker.started == ["innocent"]
    worker.finish(node, "innocent")
    assert worker.started == ["innocent", "culprit"]
    worker = Worker()
    node = start(worker.app, killed(files))
    for _ in range(2):
        node.clock.advance(HOUR)
        worker.finish(node, worker.started[-1])
    assert sorted(worker.started) == ["bystander", "new"]
    (job,) = jobs(node)
    assert (job["args"], job["state"], job["attempts"]) == ('{"name":"culprit"}', "failed", 0)
    assert "interrupted" in job["error"]
    ask(node, "retry_job", id=job["id"])
    assert (worker.started[-1], worker.db.attempt) == ("culprit", 1)


def test_a_repeating_job_that_crashes_the_node_stops_repeating() -> None:
    files = SimulatedFiles()
    for runs in (1, 1, 1, 0, 0):
        worker = Worker(every=1)
        node = start(worker.app, files := killed(files))
        node.clock.advance(10)
        assert len(worker.started) == runs
    assert states(node) == ["failed"]


def with_successor(node: MemoryNode, worker: Worker, key: str | None, after: float) -> None:
    """Let the running ``work`` job schedule another ``work`` job, as its successor."""
    worker.db.call("schedule", {"job": "work", "after": after, "key": key})
    node.settle()


@pytest.mark.parametrize("after", [0, 30])
@pytest.mark.parametrize("key", ["poll", None])
def test_a_job_that_schedules_its_successor_and_crashes_the_node_stops(
    key: str | None, after: float
) -> None:
    files = SimulatedFiles()
    worker = Worker(concurrency=1)
    node = start(worker.app, files)
    work(node, "", key=key)
    crashes = 0
    while worker.started:
        with_successor(node, worker, key, after)
        crashes += 1
        assert crashes <= (3 if key else 7)
        worker = Worker(concurrency=1)
        node = start(worker.app, files := killed(files))
        node.clock.advance(60)
    assert set(states(node)) == {"failed"}


@pytest.mark.parametrize("key", ["poll", None])
def test_a_crash_after_the_end_of_a_run_does_not_count_for_its_successor(key: str | None) -> None:
    files = SimulatedFiles()
    worker = Worker()
    node = start(worker.app, files)
    work(node, "", key=key)
    for _ in range(4):
        with_successor(node, worker, key, after=30)
        worker.finish(node)
        worker = Worker()
        node = start(worker.app, files := killed(files))
        node.clock.advance(60)
        assert (states(node), worker.db.attempt) == (["running"], 1)


def test_a_run_can_end_after_its_successor_was_cancelled() -> None:
    worker = Worker()
    node = start(worker.app)
    work(node, "")
    with_successor(node, worker, "next", after=30)
    assert cancel(node, "next")
    worker.finish(node)
    assert jobs(node) == []


def test_crashes_between_the_runs_of_a_repeating_job_do_not_count() -> None:
    files = SimulatedFiles()
    for _ in range(5):
        node = start(Worker(cron="0 0 29 2 *").app, files := killed(files))
        node.clock.advance(1)
        assert states(node) == ["scheduled"]


def test_a_clean_stop_stores_outcomes_and_does_not_penalise_unfinished_runs() -> None:
    files = SimulatedFiles()
    worker = Worker()
    node = start(worker.app, files)
    work(node, "quick")
    work(node, "slow")
    finished = Deferred.fromCoroutine(node.application.jobs.finish())
    work(node, "late")
    node.clock.advance(3)
    worker.finish(node, "quick")
    assert not finished.called
    node.clock.advance(2.1)
    assert finished.called
    assert worker.started == ["quick", "slow"]
    worker = Worker()
    node = start(worker.app, killed(files))
    assert sorted(worker.started) == ["late", "slow"]
    assert [job["attempts"] for job in jobs(node)] == [0, 0]
    assert ask(node, "get", key="done")["value"] == 1


def test_a_clean_stop_does_not_bring_back_a_running_job_that_was_replaced() -> None:
    files = SimulatedFiles()
    node = start(Worker().app, files)
    work(node, "first", key="k")
    work(node, "second", key="k")
    finished = Deferred.fromCoroutine(node.application.jobs.finish())
    node.clock.advance(6)
    assert finished.called
    worker = Worker()
    start(worker.app, killed(files))
    assert worker.started == ["second"]


def replica_set() -> tuple[MemorySet, dict[int, Worker]]:
    workers = {place: Worker() for place in (1, 2, 3)}
    nodes = MemorySet(plugins=lambda place: [workers[place].app])
    nodes.run(5)
    nodes.nodes[nodes.primary()].admin("create-db shop tok")
    nodes.run(2)
    return nodes, workers


def call_without_waiting(node: MemoryNode, **options: Any) -> None:
    ask(node, "call", name="schedule", args={"job": "work", **options})


def test_a_run_does_not_begin_until_its_start_is_committed() -> None:
    nodes, workers = replica_set()
    primary = nodes.primary()
    call_without_waiting(nodes.nodes[primary], after=1)
    nodes.run(0.5)
    nodes.isolate(primary)
    nodes.run(15)
    assert workers[primary].started == []
    assert workers[nodes.primary()].db.attempt == 1


def test_a_hand_over_is_not_counted_as_an_interruption() -> None:
    nodes, workers = replica_set()
    call_without_waiting(nodes.nodes[nodes.primary()])
    for attempt in range(1, 6):
        nodes.run(1.5)
        assert workers[nodes.primary()].db.attempt == attempt
        nodes.nodes[nodes.primary()].admin().send("set-secoundary")
    nodes.run(1.5)
    assert [job["attempts"] for job in jobs(nodes.nodes[nodes.primary()])] == [0]


def test_a_successor_runs_once_after_the_primary_of_its_predecessor_is_cut_off() -> None:
    nodes, workers = replica_set()
    old = nodes.primary()
    call_without_waiting(nodes.nodes[old])
    nodes.run(1.5)
    workers[old].db.call("schedule", {"job": "work", "args": {"name": "next"}, "after": 30})
    nodes.run(1)
    nodes.isolate(old)
    nodes.run(15)
    nodes.heal()
    nodes.run(30)
    started = [name for worker in workers.values() for name in worker.started]
    assert sorted(started) == ["", "", "next"]


def test_outages_of_the_primary_do_not_count_against_a_job_or_isolate_it() -> None:
    nodes, workers = replica_set()
    for _ in range(2):
        call_without_waiting(nodes.nodes[nodes.primary()])
    nodes.run(1.5)
    for attempt in range(2, 9):
        nodes.isolate(nodes.primary())
        nodes.run(15)
        nodes.heal()
        nodes.run(5)
        assert states(nodes.nodes[nodes.primary()]) == ["running"] * 2
        assert workers[nodes.primary()].db.attempt == attempt
    assert [job["attempts"] for job in jobs(nodes.nodes[nodes.primary()])] == [0, 0]


# -- clocks and cron -------------------------------------------------------------------------------


def test_jobs_keep_their_delays_when_the_clock_is_set_back() -> None:
    skew = [0.0]
    worker = Worker(every=1)
    node = start(worker.app, skew=lambda: skew[0])
    node.clock.advance(1)
    worker.finish(node)
    work(node, "soon", after=5)
    skew[0] = -HOUR
    node.clock.advance(2.1)
    assert worker.started == ["", ""]
    node.clock.advance(5)
    assert worker.started == ["", "", "soon"]


def test_a_cron_job_runs_at_its_times_and_not_again_after_a_small_step_back() -> None:
    skew = [0.0]
    worker = Worker(cron="30 * * * *")
    node = start(worker.app, skew=lambda: skew[0])
    node.clock.advance(1)
    due = jobs(node)[0]["due"]
    assert due % (HOUR * 1000) == HOUR * 500
    node.clock.advance(due / 1000 - node.clock.wall() - 0.1)
    assert worker.started == []
    node.clock.advance(0.2)
    worker.finish(node)
    skew[0] = -60
    node.clock.advance(HOUR)
    assert len(worker.started) == 1
    node.clock.advance(61)
    assert len(worker.started) == 2


def test_a_cron_job_runs_after_a_clock_that_was_years_ahead_is_corrected() -> None:
    skew = [1e8]
    worker = Worker(cron="*/5 * * * *")
    node = start(worker.app, skew=lambda: skew[0])
    node.clock.advance(1)
    skew[0] = 0
    node.clock.advance(302)
    assert len(worker.started) == 1


def test_a_changed_cron_expression_replaces_the_stored_time() -> None:
    files = SimulatedFiles()
    start(Worker(cron="0 0 29 2 *").app, files).clock.advance(1)
    worker = Worker(cron="* * * * *")
    node = start(worker.app, killed(files))
    node.clock.advance(60)
    assert (len(worker.started), len(jobs(node))) == (1, 1)


@pytest.mark.parametrize(
    ("day", "expected"),
    [
        ("2027-03-27", ["27 02:30+0100", "28 03:00+0200", "29 02:30+0200"]),
        ("2027-10-30", ["30 02:30+0200", "31 02:30+0200", "01 02:30+0100"]),
    ],
)
def test_cron_runs_once_on_the_days_when_daylight_saving_changes(
    day: str, expected: list[str]
) -> None:
    berlin = ZoneInfo("Europe/Berlin")
    cron = Cron("30 2 * * *", "Europe/Berlin")
    start_ms = int(datetime.fromisoformat(day).replace(tzinfo=berlin).timestamp()) * 1000
    # A run may end, or a node may start, at any time, also during the repeated hour.
    times = {cron.next_after(start_ms + minutes * 60_000) for minutes in range(0, 49 * 60, 10)}
    shown = [f"{datetime.fromtimestamp(time / 1000, berlin):%d %H:%M%z}" for time in sorted(times)]
    assert shown == expected


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"cron": "61 * * * *"}, "is invalid: bad minute"),
        ({"cron": "daily"}, "is invalid"),
        ({"cron": "* * * * *", "timezone": "Berlin"}, "time zone 'Berlin' is unknown"),
        ({"cron": "* * * * *", "every": 5}, "not both"),
        ({"timezone": "UTC"}, "needs `cron`"),
        ({"concurrency": 0}, "from 1 to 16"),
        ({"retries": 3}, "has no option 'retries'"),
    ],
)
def test_wrong_options_are_refused_when_the_job_is_declared(
    options: dict[str, Any], message: str
) -> None:
    def job(db: JobDatabase) -> None: ...

    with pytest.raises((ValueError, TypeError), match=message):
        App().job(**options)(job)
