"""The attempts of a job, the aliases of cron, and the metrics of each function."""

from datetime import datetime
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from nuntwist.app import JobDatabase
from nuntwist.app.jobs.outcomes import retry_delay
from nuntwist.features.jobs.cron import Cron
from nuntwist.net.http.monitoring import Monitoring
from tests.support.memory_nodes.jobs import ask, jobs, new_app, schedule, start


async def hang(db: JobDatabase) -> None:
    await Deferred()


@pytest.mark.parametrize("attempts", [1, 3])
def test_a_job_fails_after_its_attempts(attempts: int) -> None:
    app = new_app()
    app.job(attempts=attempts, timeout=1)(hang)
    node = start(app)
    schedule(node, "hang")
    node.clock.advance(30)
    assert [(job["state"], job["attempts"]) for job in jobs(node)] == [("failed", attempts)]


def test_the_delay_between_attempts_doubles_up_to_an_hour() -> None:
    assert [retry_delay(attempts) for attempts in (1, 11, 12, 999)] == [2, 2048, 3600, 3600]


@pytest.mark.parametrize(
    "options",
    [{"attempts": 0}, {"attempts": 1001}, {"attempts": 2, "every": 5}, {"cron": "@reboot"}],
)
def test_an_unsuitable_option_is_refused(options: Any) -> None:
    with pytest.raises(ValueError, match=r"`attempts`|use @hourly"):
        new_app().job(**options)(hang)


@pytest.mark.parametrize(
    ("alias", "expected"),
    [
        ("@hourly", "1970-01-01T02"),
        ("@daily", "1970-01-02T00"),
        ("@midnight", "1970-01-02T00"),
        ("@weekly", "1970-01-04T00"),
        ("@monthly", "1970-02-01T00"),
        ("@yearly", "1971-01-01T00"),
        ("@annually", "1971-01-01T00"),
    ],
)
def test_an_alias_of_cron_follows_its_time_zone(alias: str, expected: str) -> None:
    time = datetime.fromisoformat(f"{expected}:00+01:00")
    assert Cron(alias, "Europe/Berlin").next_after(0) == time.timestamp() * 1000


def test_the_metrics_have_each_declared_function_and_no_other() -> None:
    app = new_app()
    app.job(attempts=2, timeout=4)(hang)
    node = start(app)
    schedule(node, "hang")
    ask(node, "call", name="schedule", args={"job": "undeclared"})
    ask(node, "call", name="schedule", args={"job": 1})
    ask(node, "call", name="undeclared")
    node.clock.advance(30)
    monitoring = Monitoring(
        lambda: node.core.replica_set, node.core.catalogue, node.lines, node.frames
    )
    families = {family.name: family for family in monitoring.collect()}

    def totals(name: str) -> dict[str, float]:
        samples = families[f"nuntwist_function_{name}"].samples
        return {sample.labels["function"]: sample.value for sample in samples}

    assert totals("calls") == {"schedule": 3, "cancel": 0, "hang": 2}
    assert totals("errors") == {"schedule": 1, "cancel": 0, "hang": 2}
    assert totals("seconds")["hang"] == 8
