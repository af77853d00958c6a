"""``db.schedule`` and ``db.cancel`` in jobs, and on behalf of an address, as in routes."""

from typing import Any

import pytest
from pydantic import BaseModel, Field

from nuntwist import client
from nuntwist.app import App, Database, JobDatabase
from nuntwist.features.plugins.in_process.local_driver import LocalDriver
from nuntwist.model.jobs import header_of
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.jobs import ask, jobs, new_app, schedule, start
from tests.support.memory_nodes.plugins import result
from tests.support.memory_sets.memory_set import MemorySet


class Note(BaseModel):
    hidden: str = Field("", exclude=True)


async def remind(db: JobDatabase, text: Any = "", note: Note | None = None) -> None:
    pass


@pytest.fixture
def app() -> App:
    app = new_app()
    app.job(remind)
    return app


def database_for(node: MemoryNode, address: str) -> JobDatabase:
    requests = node.node.local_requests
    driver = LocalDriver(requests=requests, name=b"shop", clock=node.clock, charged_address=address)
    return JobDatabase(driver, job_id="", attempt=1)


@pytest.mark.parametrize("name", ["plain", "awaiting"])
def test_a_job_schedules_and_cancels_jobs(app: App, name: str) -> None:
    results: list[object] = []

    @app.job
    def plain(db: Database) -> None:
        job_id = db.schedule(remind, {"text": "a"}, after=60, key="new")
        results.extend([job_id, db.cancel("old"), db.cancel("old")])

    @app.job
    async def awaiting(db: JobDatabase) -> None:
        job_id = await db.schedule("remind", {"text": "a"}, after=60, key="new")
        results.extend([job_id, await db.cancel("old"), await db.cancel("old")])

    node = start(app)
    schedule(node, "remind", after=60, key="old")
    schedule(node, name)
    node.run_threads(until=lambda: results and len(jobs(node)) == 1)
    node.clock.advance(58)
    (job,) = jobs(node)
    assert results == [job["id"], True, False]
    assert (job["key"], job["args"]) == ("new", '{"text":"a"}')
    node.clock.advance(3)
    assert jobs(node) == []


@pytest.mark.parametrize(
    ("options", "error", "message"),
    [
        ({"job": "cancel"}, client.NotFound, "no such job"),
        ({"args": {"other": 1}}, client.Invalid, "wrong arguments for remind"),
        ({"args": {"text": [0] * 26_000}}, client.TooLarge, "25,000 items"),
        ({"args": {"text": "a" * 70_000}}, client.TooLarge, "pass a key"),
        ({"args": {"note": Note(hidden="a")}}, ValueError, "would change"),
        ({"after": -1}, client.Invalid, "after"),
        ({"after": 1e11}, client.Invalid, "a hundred years"),
        ({"key": ""}, client.Invalid, "the key of a job"),
        ({"delay": 1}, TypeError, "no option 'delay'"),
    ],
)
def test_a_wrong_request_stores_nothing(
    app: App, options: Any, error: type[Exception], message: str
) -> None:
    node = start(app)
    db = database_for(node, "203.0.113.1")
    with pytest.raises(error, match=message):
        result(node.clock, db.schedule(**{"job": remind, "after": 60} | options))
    assert jobs(node) == []
    assert node.core.counters.plugin_errors == 0


def test_the_token_of_a_database_can_neither_schedule_nor_cancel(app: App) -> None:
    page = start(app).page("shop")
    assert page.call("schedule_job", name="remind")["data"]["kind"] == "forbidden"
    assert page.call("cancel_job", key="a")["data"]["kind"] == "forbidden"


def test_the_share_and_the_growth_of_an_address_apply_on_a_secondary(
    app: App, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The share of an address is then its minimum, one job.
    monkeypatch.setattr("nuntwist.features.jobs.records.ADDRESS_PERCENT", 0)
    nodes = MemorySet(plugins=lambda place: [app])
    nodes.run(5)
    primary = nodes.nodes[nodes.primary()]
    primary.admin("create-db shop tok")
    nodes.run(2)
    ask(primary, "set_rules", text='auth.growth = "10 KiB/day"')
    nodes.run(1)
    db = database_for(nodes.nodes[nodes.secondaries()[0]], "203.0.113.1")
    with pytest.raises(client.TooLarge, match="growth"):
        result(nodes.clock, db.schedule(remind, {"text": "a" * 20_000}), 1)
    result(nodes.clock, db.schedule(remind, after=60, key="a"), 1)
    (entry,) = primary.node.core.catalogue.by_name[b"shop"].jobs.values()
    assert header_of(entry).charged_address == "203.0.113.1"
    with pytest.raises(client.TooLarge, match="one address may have 1"):
        result(nodes.clock, db.schedule(remind), 1)
    assert result(nodes.clock, db.cancel("a"), 1) is True
