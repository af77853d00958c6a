"""Simulation runs with clients of the JSON dialect. Unlike most simulation tests, these are not
marked ``many_cases``, so they count towards code coverage."""

from dataclasses import replace

import pytest

from nuntwist.core.pipeline import response_expiry
from tests.simulation.plan import PLANS
from tests.simulation.run import Run


def test_a_run_with_all_kinds_of_clients_resumes_watches_and_compares_them() -> None:
    plan = replace(PLANS["pages"], seconds=4.0, watchers=1, conflict_writers=1, arbiters=1)
    run = Run(1, replace(plan, query_readers=1))
    assert run.run().failure is None
    assert all(page.checked > 10 for page in run.pages)
    assert all(page.windows_checked > 10 for page in run.pages)
    assert min(reader.checked for reader in run.readers) > 10
    assert any(view.resumed for page in run.pages for view in page.views)
    assert any(page.given_up for page in run.pages)


def test_no_write_runs_twice_when_saved_responses_expire_before_the_retry(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(response_expiry, "KEEP_SECONDS", 0.0)
    monkeypatch.setattr(response_expiry, "CHECK_SECONDS", 0.05)
    plan = replace(PLANS["pages"], seconds=4.0, writers=0, loses_responses=True)
    for seed in range(1, 21):
        run = Run(seed, plan)
        assert run.run().failure is None
        if any(page.responses_lost for page in run.pages):
            return
    pytest.fail("no retry came after its answer had expired")
