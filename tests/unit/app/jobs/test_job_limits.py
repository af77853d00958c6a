"""How many jobs a database stores, who may fill it, and what many jobs cost."""

from unittest.mock import Mock

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.app import App, JobDatabase, Refused
from nuntwist.app.jobs import runner
from nuntwist.base.limits import Limits
from nuntwist.model import jobs as stored_jobs
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.busy_node import page_at
from tests.support.memory_nodes.jobs import ask, new_app, schedule, start, states

DAY = 86_400


@pytest.fixture
def app() -> App:
    app = new_app()

    @app.job
    async def declined(db: JobDatabase) -> None:
        raise Refused("The card was declined.")

    return app


def test_an_address_has_a_share_and_back_ends_have_a_reserve(app: App) -> None:
    node = MemoryNode(plugins=[app], limits=Limits(jobs=20))
    node.admin("create-db shop tok")
    ask(node, "set_rules", text='auth.anonymous = "99/day"\nfunctions.schedule.call = "anyone"')

    def refusal(address: int, key: str | None = None) -> str:
        page = page_at(node, f"203.0.113.{address}")
        page.call("login", database="shop")
        args = {"job": "declined", "after": DAY, "key": key}
        return page.call("call", name="schedule", args=args).get("message", "")

    assert [refusal(1, "a"), refusal(1, "b"), refusal(1, "b"), refusal(2, "c")] == [""] * 4
    with capturedLogs() as events:
        assert refusal(1) == "one address may have 2 stored jobs: wait until they have run"
        assert "one address may have 2" in refusal(1, "c")
    assert sum("raise NUN_MAX_JOBS" in formatEvent(event) for event in events) == 1
    ask(node, "call", name="cancel", args={"key": "a"})
    assert not any(refusal(address) for address in range(1, 17))
    assert "only back ends" in refusal(99)
    for _ in range(2):
        schedule(node, "declined", after=DAY)
    assert refusal(99) == "a database may store 20 jobs"
    assert "NUN_MAX_JOBS" in ask(node, "call", name="schedule", args={"job": "declined"})["message"]
    assert len(states(node)) == 20


def test_a_failed_job_is_removed_after_fourteen_days(app: App) -> None:
    days = 0.0
    node = start(app, skew=lambda: days * DAY)
    schedule(node, "declined")
    schedule(node, "declined", after=20 * DAY)
    node.clock.advance(1)
    days = 13.9
    node.clock.advance(2)
    assert sorted(states(node)) == ["failed", "scheduled"]
    days = 14.1
    node.clock.advance(2)
    assert states(node) == ["scheduled"]
    assert node.core.counters.jobs_expired == 1


def test_neither_metrics_nor_a_new_primary_decode_all_jobs_in_one_step(
    app: App, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = start(app)
    for _ in range(50):
        schedule(node, "declined", after=10)
    decode = Mock(wraps=stored_jobs._decode_header)
    monkeypatch.setattr(stored_jobs, "_decode_header", decode)
    monkeypatch.setattr(runner, "SLICE_JOBS", 7)
    assert node.node.job_oversight.summaries()[0].by_state["scheduled"] == 50
    assert decode.call_count == 0
    after_first_step = []
    node.node.job_oversight.become_primary()
    node.application.jobs.become_primary()
    node.clock.callLater(0, lambda: after_first_step.append(decode.call_count))
    node.clock.advance(11)
    assert 7 <= after_first_step[0] < 20
    assert states(node) == ["failed"] * 50
