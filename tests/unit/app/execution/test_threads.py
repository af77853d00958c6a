"""A plain ``def`` job runs in a thread, and nothing that it does blocks the node."""

import asyncio
import sys
import threading

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist import client
from nuntwist.app import Database, JobDatabase, Refused
from nuntwist.app.execution import executor
from tests.support.memory_nodes.jobs import ask, jobs, new_app, schedule, start, states
from tests.support.memory_nodes.threads import LIMIT, Gate
from tests.support.memory_nodes.threads import gate as gate


def test_a_blocked_job_does_not_delay_clients_or_other_jobs(gate: Gate) -> None:
    app = new_app()

    @app.job
    def slow(db: Database) -> None:
        gate.wait(LIMIT)
        db.set("slow", [db.job_id, db.attempt, threading.current_thread().daemon])

    @app.job
    def quick(db: Database, text: str) -> None:
        db.set("quick", text)

    node = start(app)
    job_id = schedule(node, "slow")
    schedule(node, "quick", {"text": "done"})
    node.run_threads(until=lambda: states(node) == ["running"])
    assert ask(node, "get", key="quick")["value"] == "done"
    gate.set()
    node.run_threads()
    assert ask(node, "get", key="slow")["value"] == [job_id, 1, True]
    assert states(node) == []


def test_a_failed_run_is_repeated_with_the_next_attempt_number() -> None:
    app = new_app()

    @app.job
    def flaky(db: Database) -> None:
        if db.attempt == 1:
            raise OSError("no mail server")
        if db.attempt == 2:
            sys.exit(3)
        db.set("attempt", db.attempt)

    node = start(app)
    schedule(node, "flaky")
    for error, delay in (("OSError: no mail server", 2), ("SystemExit: 3", 4)):
        node.run_threads()
        assert jobs(node)[0]["error"] == error
        node.clock.advance(delay + 0.01)
    node.run_threads()
    assert ask(node, "get", key="attempt")["value"] == 3


def test_refused_fails_a_job_without_retries() -> None:
    app = new_app()

    @app.job
    def charge(db: Database) -> None:
        raise Refused("The card was declined.")

    node = start(app)
    schedule(node, "charge")
    node.run_threads()
    (job,) = jobs(node)
    assert (job["state"], job["attempts"]) == ("failed", 1)
    assert job["error"] == "Refused: The card was declined."
    assert node.core.counters.jobs_failed == 1


def test_a_thread_that_outlives_its_timeout_gets_closed(gate: Gate) -> None:
    app = new_app()
    errors: list[Exception] = []

    @app.job(timeout=1)
    def late(db: Database) -> None:
        gate.wait(LIMIT)
        try:
            db.set("late", True)
        except client.Closed as error:
            errors.append(error)

    node = start(app)
    schedule(node, "late")
    (thread,) = gate.threads("job")
    node.clock.advance(1.1)
    assert jobs(node)[0]["error"] == "TimeoutError: the job ran for over 1 s"
    gate.set()
    thread.join(LIMIT)
    assert len(errors) == 1
    assert ask(node, "get", key="late") == {}


def test_a_function_with_too_many_abandoned_threads_waits_and_others_run(
    gate: Gate, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(executor, "MAX_ABANDONED", 2)
    app = new_app()

    @app.job(timeout=1)
    def hangs(db: Database) -> None:
        gate.wait(LIMIT)

    @app.job
    def other(db: Database) -> None:
        db.set("other", True)

    node = start(app)
    schedule(node, "hangs")
    with capturedLogs() as events:
        node.clock.advance(100)
    assert sum("is not started again" in formatEvent(event) for event in events) == 1
    hanging = gate.threads("job")
    assert len(hanging) == node.core.counters.threads_abandoned == 2
    schedule(node, "other")
    node.run_threads()
    assert ask(node, "get", key="other")["value"] is True
    gate.set()
    for thread in hanging:
        thread.join(LIMIT)
    node.run_threads(until=lambda: not jobs(node))
    assert jobs(node) == []


def test_asyncio_works_in_a_plain_job_and_an_async_job_names_the_remedy() -> None:
    app = new_app()

    async def library() -> str:
        await asyncio.sleep(0.001)
        return "answer"

    @app.job
    def plain(db: Database) -> None:
        db.set("plain", asyncio.run(library()))

    @app.job
    async def awaited(db: JobDatabase) -> None:
        try:
            await library()
        except RuntimeError as error:
            raise ConnectionError("a library has wrapped the cause") from error

    @app.job
    def forgot_to_run(db: Database) -> object:
        return library()

    node = start(app)
    for name in ("plain", "awaited", "forgot_to_run"):
        schedule(node, name)
    node.run_threads()
    assert ask(node, "get", key="plain")["value"] == "answer"
    errors = {job["name"]: job["error"] for job in jobs(node)}
    assert "declare the job with `def`" in errors["awaited"]
    assert "asyncio.run(...)" in errors["forgot_to_run"]


def test_an_abandoned_thread_of_an_application_process_keeps_its_slot(
    gate: Gate, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(executor.Executor, "is_in_node", False)
    app = new_app()

    @app.job(timeout=1, concurrency=1)
    def convert(db: Database) -> None:
        gate.wait(LIMIT)

    node = start(app)
    schedule(node, "convert")
    node.clock.advance(1.1)
    node.clock.advance(2.1)
    assert len(gate.threads("job")) == 1
    gate.set()
    node.run_threads(until=lambda: states(node) == [])
