"""Real sites converge under faults, and the simulation detects the bugs that are planted in them.

A bug belongs here if a plan makes at least one seed in six find it, so that the search stays short
when other changes shift the random choices. Rarer bugs have a script in ``test_scenarios.py``.
"""

import gc
from collections.abc import Callable
from functools import cache
from typing import Final

import pytest

from tests.simulation.__main__ import main
from tests.simulation.sites import planted
from tests.simulation.sites.planted import Patch
from tests.simulation.sites.run import SitesPlan, simulate_sites, sites_in_campaign
from tests.support.cases import find_seed

pytestmark = pytest.mark.many_cases

SEEDS: Final = range(1, 101)
WRITES: Final = SitesPlan("writes")
RESTORES: Final = SitesPlan("writes", ("restore",))
BROKEN_SYNCS: Final = SitesPlan("writes", ("drop",), "mesh", has_slow_syncs=True)
TTLS: Final = SitesPlan("writes", ("isolate",), has_many_ttls=True)
RIGHTS: Final = SitesPlan("rights", ("drop",), has_slow_syncs=True)
BOARD: Final = SitesPlan("board")
BAD_LINE: Final = SitesPlan("bad line")

LOST: Final = "(a write|an increment) is lost"
CAME_BACK: Final = "a (value|count) came back"

CASES: Final[dict[Callable[[Patch], None], tuple[SitesPlan, str]]] = {
    planted.same_replica_id: (RESTORES, "covers writes that this site has not made"),
    planted.link_a_backup: (RESTORES, CAME_BACK),
    planted.torn_snapshot: (RESTORES, LOST),
    planted.no_vector: (WRITES, CAME_BACK),
    planted.drop_siblings: (WRITES, f"{LOST}|{CAME_BACK}"),
    planted.log_all: (WRITES, "never silent"),
    planted.count_bookkeeping: (WRITES, "never silent"),
    planted.no_totals: (WRITES, f"{LOST}|does not show its own write"),
    planted.no_cuts: (WRITES, "a count came back"),
    planted.position_first: (BROKEN_SYNCS, LOST),
    planted.vector_at_end: (BROKEN_SYNCS, f"{LOST}|{CAME_BACK}"),
    planted.no_contexts: (BROKEN_SYNCS, CAME_BACK),
    planted.resume_with_later_vector: (BROKEN_SYNCS, f"{LOST}|{CAME_BACK}"),
    planted.no_bookmark: (BAD_LINE, "makes no progress"),
    planted.no_partial_chunks: (BAD_LINE, "makes no progress"),
    planted.no_key_groups: (RIGHTS, "a value came early"),
    planted.removals_not_first: (RIGHTS, "a value came early"),
    planted.expire_all: (TTLS, "an expiry has removed a permanent write"),
    planted.recount_as_write: (BOARD, "a recount is a write"),
    planted.no_recount_after_merges: (BOARD, "a count is wrong"),
    planted.counts_travel: (BOARD, "no client has written"),
}
"""For each planted fault, a plan that provokes it, and a pattern for the failure message."""

without_a_fault = cache(sites_in_campaign)


@pytest.mark.sample(4)
@pytest.mark.parametrize("fault", CASES, ids=lambda fault: fault.__name__)
def test_a_planted_fault_is_found(fault: Callable[[Patch], None]) -> None:
    plan, pattern = CASES[fault]

    def failure_of(seed: int) -> str | None:
        with Patch.context() as patch:
            fault(patch)
            return sites_in_campaign(seed, plan).failure

    seed = find_seed(SEEDS, failure_of, pattern)
    # A failed Deferred logs its error when it is collected, which must not fail the next run.
    gc.collect()
    assert without_a_fault(seed, plan).failure is None


def test_a_state_check_from_before_a_full_sync_reports_no_difference() -> None:
    """Regression test: with this seed, a node has a comparison of state checksums at the same log
    index before and after a full sync. The two must not be confused."""
    assert simulate_sites(1950).failure is None


def test_the_same_seed_produces_the_same_trace() -> None:
    first, second = simulate_sites(2, traced=True), simulate_sites(2, traced=True)
    assert first.operations > 10
    assert first.trace == second.trace


def test_the_program_runs_a_chain_a_star_and_a_mesh(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--sites", "--seeds", "3", "--jobs", "1"]) == 0
    assert capsys.readouterr().out.startswith("3 seeds, 0 failed")
