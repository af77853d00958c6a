"""A write runs once however late a copy of it arrives, and the simulation finds planted bugs."""

from collections.abc import Callable
from typing import Any

import pytest

from nuntwist.client.requests import PendingRequest, Requests
from nuntwist.core.pipeline import idempotency
from nuntwist.core.pipeline.idempotency import IdempotencyTable
from nuntwist.core.sessions.identity import SessionIdentity
from nuntwist.model.expired_responses import ExpiredResponses
from tests.simulation.late_copies.run import SCENARIOS, Run
from tests.support.cases import CAMPAIGN, MORE, find_seed

pytestmark = pytest.mark.many_cases

Patch = pytest.MonkeyPatch
SEEDS = range(2 * MORE if CAMPAIGN else 1)


@pytest.mark.parametrize("name", SCENARIOS)
def test_each_outcome_is_true_and_few_are_unknown(name: str) -> None:
    scenario = SCENARIOS[name]
    writes = []
    for seed in SEEDS:
        run = Run(seed, scenario).run()
        assert run.failures == [], f"--scenario {name} --seed {seed}"
        writes += run.writes
    assert {"acknowledged", "refused"} <= {write.outcome for write in writes if write.attempts > 1}
    assert sum(write.is_forgotten for write in writes) <= scenario.most_unknown * len(writes)


def log_no_refusal(patch: Patch) -> None:
    """Planted bug: the refusal of a retry is final, but is not saved."""
    keep = IdempotencyTable.keep

    def keep_successes(self: IdempotencyTable, database: Any, session: Any, saved: Any) -> None:
        latest = saved.responses.get(saved.next_number - 1)
        if latest is None or b"conflict" not in bytes(latest):
            keep(self, database, session, saved)

    patch.setattr(IdempotencyTable, "keep", keep_successes)


def trust_first_attempts(patch: Patch) -> None:
    """Planted bug: a write that is not marked as a retry is taken not to have run."""
    patch.setattr(SessionIdentity, "note_login", lambda *_: None)


def overlook_restores(patch: Patch) -> None:
    """Planted bug: a restored database is taken to have all saved responses."""
    patch.setattr(idempotency, "restore_index", lambda _: 0)


def overlook_dropped_records(patch: Patch) -> None:
    """Planted bug: the records of forgotten sessions are taken to be complete."""
    patch.setattr(ExpiredResponses, "has_dropped_chunks", False)


def retry_with_the_latest_token(patch: Patch) -> None:
    """Planted bug: a retry names the present login, and not that of its first attempt."""
    send_write = Requests._send_write

    def with_latest_token(self: Requests, request: PendingRequest, once: int) -> None:
        request.retry_token = self.retry_token
        send_write(self, request, once)

    patch.setattr(Requests, "_send_write", with_latest_token)


def share_one_horizon(patch: Patch) -> None:
    """Planted bug: the evictions of one visitor raise the horizon of the whole database."""
    chunk_with = ExpiredResponses.chunk_with

    def for_all(self: ExpiredResponses, numbers: Any, horizons: Any) -> tuple[bytes, bytes]:
        return chunk_with(self, numbers, {b"": max(horizons.values(), default=0)})

    patch.setattr(ExpiredResponses, "chunk_with", for_all)


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("fault", "name", "failure"),
    [
        (log_no_refusal, "expiry", "was refused, but ran"),
        (trust_first_attempts, "greedy-visitor", "ran twice"),
        (overlook_restores, "restores", "ran twice"),
        (overlook_dropped_records, "alone", "ran twice"),
        (retry_with_the_latest_token, "greedy-visitor", "ran twice"),
        (share_one_horizon, "greedy-visitor", "unknown without need"),
    ],
)
def test_a_planted_fault_is_found(fault: Callable[[Patch], None], name: str, failure: str) -> None:
    def failure_of(seed: int) -> str:
        with Patch.context() as patch:
            fault(patch)
            return "; ".join(Run(seed, SCENARIOS[name]).run().failures)

    seed = find_seed(range(20), failure_of, failure)
    assert Run(seed, SCENARIOS[name]).run().failures == []
