"""What an operator learns about jobs: metrics, listings, and reports of jobs that cannot run."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs, formatEvent

from nuntwist.app import App, JobDatabase, Refused
from nuntwist.features.jobs.inspection import Mismatch, find_mismatches
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.jobs import ask, jobs, new_app, schedule, start
from tests.support.memory_nodes.restarts import killed
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.memory_set import MemorySet


def shop() -> App:
    app = new_app()

    @app.job(concurrency=1, timeout=3_600)
    async def mail(db: JobDatabase, to: str = "") -> None:
        if to == "nobody":
            raise Refused("no address")
        await Deferred()

    return app


def changed_shop() -> App:
    app = new_app()

    @app.job
    async def mail(db: JobDatabase, to: int = 0) -> None:
        pass

    return app


def gauge(node: MemoryNode, name: str, label: str) -> dict[str, float]:
    """Return the values of a metric, by one of its labels."""
    (family,) = (one for one in node.monitoring.collect() if one.name == f"nuntwist_{name}")
    return {sample.labels[label]: sample.value for sample in family.samples}


def by_state(node: MemoryNode) -> dict[str, float]:
    counts = gauge(node, "jobs_by_state", "state")
    return {state: count for state, count in counts.items() if count}


def test_the_metrics_count_states_and_the_wait_of_the_oldest_due_job() -> None:
    files = SimulatedFiles()
    node = start(shop(), files)
    schedule(node, "mail", {"to": "nobody"})
    schedule(node, "mail")
    schedule(node, "mail", after=10)
    schedule(node, "mail", after=20)
    node.clock.advance(5)
    assert gauge(node, "jobs_overdue_seconds", "database") == {"shop": 0}
    node.clock.advance(25)
    assert gauge(node, "jobs_overdue_seconds", "database") == {"shop": pytest.approx(20, abs=0.5)}
    assert by_state(node) == {"failed": 1, "running": 1, "scheduled": 2}
    assert by_state(start(None, killed(files))) == {"failed": 1, "missing": 3}


def test_the_failures_of_a_repeating_job_are_counted_until_it_succeeds() -> None:
    app = new_app()

    @app.job(every=10)
    async def poll(db: JobDatabase) -> None:
        if not await db.get("mended"):
            raise Refused("not yet")

    node = start(app)
    node.clock.advance(25)
    assert gauge(node, "job_consecutive_failures", "function") == {"poll": 3}
    ask(node, "set", key="mended", value=True)
    node.clock.advance(10)
    assert gauge(node, "job_consecutive_failures", "function") == {"poll": 0}


def test_only_the_primary_reports_jobs() -> None:
    members = MemorySet(readers=1, plugins=lambda place: [] if place == 4 else [shop()])
    members.run(5)
    primary = members.primary()
    members.nodes[primary].admin("create-db shop tok")
    members.run(2)
    page = members.nodes[primary].page("shop", "tok")
    page.call("call", name="schedule", args={"job": "mail", "after": 100})
    members.run(2)
    assert len(members.nodes[4].node.core.catalogue.by_name[b"shop"].jobs) == 1
    reports = {place: by_state(members.nodes[place]) for place in (1, 2, 3, 4)}
    assert reports.pop(primary) == {"scheduled": 1}
    assert list(reports.values()) == [{}, {}, {}]


@pytest.mark.parametrize(
    ("app", "expected"),
    [
        (shop(), None),
        (None, "2 jobs of mail that this node cannot run (the function is gone)"),
        (new_app(), "2 jobs of mail that this node cannot run (the function is gone)"),
        (changed_shop(), "1 job of mail that this node cannot run (wrong arguments for mail: Exp"),
    ],
)
def test_a_start_logs_the_jobs_that_cannot_run(app: App | None, expected: str | None) -> None:
    files = SimulatedFiles()
    node = start(shop(), files)
    schedule(node, "mail", {"to": "ann"}, after=100)
    schedule(node, "mail", after=100)
    with capturedLogs() as events:
        start(app, killed(files))
    lines = [line for line in map(formatEvent, events) if "cannot run" in line]
    assert len(lines) == (expected is not None)
    assert all(line.startswith(f"the database shop stores {expected}") for line in lines)


@dataclass
class Broken:
    def __post_init__(self) -> None:
        raise KeyError("a mistake of the application")


def test_an_exception_in_the_type_of_a_parameter_is_a_mismatch() -> None:
    app = new_app()

    @app.job
    async def work(db: JobDatabase, item: Broken) -> None:
        pass

    found = find_mismatches(app, [("work", b'{"item":{}}')])
    assert found == {Mismatch("work", "decoding the arguments raises KeyError"): 1}


def test_complete_arguments_are_listed_in_responses_of_bounded_size() -> None:
    node = start(shop())
    arguments = f'{{"to":"{"é" * 30_000}"}}'
    for _ in range(7):
        schedule(node, "mail", {"to": "é" * 30_000}, after=100)
    first = ask(node, "jobs", full_args=True)
    second = ask(node, "jobs", full_args=True, after=first["next"])
    assert (len(first["jobs"]), second["next"]) == (5, None)
    assert [job["args"] for job in first["jobs"] + second["jobs"]] == [arguments] * 7
    assert len(ask(node, "jobs")["jobs"][0]["args"]) < 1_000


def all_pages(node: MemoryNode) -> Iterator[dict[str, Any]]:
    after = ""
    while after is not None:
        response = ask(node, "jobs", after=after)
        yield from response["jobs"]
        after = response["next"]


def test_paging_lists_each_job_with_a_key_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nuntwist.app.jobs.operations.LISTED", 2)
    node = start(shop())
    ids = [schedule(node, "mail", after=100, key=f"cart/{number}") for number in range(7)]
    assert [job["id"] for job in all_pages(node)] == sorted(ids)
    assert len(jobs(node)) == 2


def test_a_start_logs_a_repeating_job_whose_function_is_gone() -> None:
    app = new_app()

    @app.job(every=10)
    async def poll(db: JobDatabase) -> None:
        pass

    files = SimulatedFiles()
    start(app, files).clock.advance(1)
    with capturedLogs() as events:
        node = start(shop(), killed(files))
    assert any("1 job of poll" in formatEvent(event) for event in events)
    assert ask(node, "discard_job", id=jobs(node)[0]["id"]) == {}
    node = start(app, killed(files))
    assert "the job repeats" in ask(node, "discard_job", id=jobs(node)[0]["id"])["message"]


def test_an_application_without_stored_jobs_reports_zeros() -> None:
    assert set(gauge(start(shop()), "jobs_by_state", "state").values()) == {0}


def test_a_start_without_the_application_logs_its_repeating_job() -> None:
    app = new_app()

    @app.job(every=10)
    async def poll(db: JobDatabase) -> None:
        pass

    files = SimulatedFiles()
    start(app, files)
    with capturedLogs() as events:
        start(None, killed(files))
    assert any("1 job of poll that this node cannot run" in formatEvent(event) for event in events)
