"""Simulation runs with access rules: they exercise counted fields and refused writes, and detect
bugs that are planted in the code."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from nuntwist.core.operations.admin.rules import RuleOperations
from nuntwist.core.operations.writes.plan import NODE
from nuntwist.core.operations.writes.writer import Writer
from nuntwist.core.pipeline.saved_responses import SavedResponses
from nuntwist.core.sessions.watch_guards import Guard
from nuntwist.model.database import RECOUNT_KEY
from nuntwist.testing import PASSWORD, USER
from tests.simulation.clients.visitors import Visitor
from tests.simulation.plan import PLANS, Plan
from tests.simulation.run import Run, simulate
from tests.support.cases import find_seed
from tests.support.memory_nodes.plugins import result, set_with
from tests.support.memory_nodes.rules import QA

pytestmark = pytest.mark.many_cases

Patch = pytest.MonkeyPatch
QUIET = replace(PLANS["rules"], faults=("drop",), seconds=4.0, writers=0, query_readers=0)
DEPOSED = replace(QUIET, faults=("depose",), in_turn=True, seconds=10.0, rest=30.0)


def test_a_run_with_rules_exercises_counts_secrets_and_refusals() -> None:
    run = Run(1, replace(QUIET, seconds=6.0))
    assert run.run().failure is None
    visitors = [page for page in run.pages if isinstance(page, Visitor)]
    assert run.cluster.invariants.counts.checked > 50
    assert sum(visitor.refused for visitor in visitors) > 10
    assert sum(visitor.secrets_seen for visitor in visitors) > 3
    assert all(visitor.windows_checked > 10 for visitor in visitors)


def count_no_expiries(patch: Patch) -> None:
    """Planted bug: when the node itself removes a key, such as an expired one, the fields that
    count that key are not updated."""
    write = Writer.write

    def without_counts(self: Writer, author: Any, *more: Any) -> Any:
        with Patch.context() as inner:
            if author is NODE:
                inner.setattr(Writer, "_update_counts", lambda *_: None)
            return write(self, author, *more)

    patch.setattr(Writer, "write", without_counts)


def recount_nothing(patch: Patch) -> None:
    """Planted bug: after a change of the rules, the recomputation of counted fields ends without
    scanning any key."""
    patch.setattr(RuleOperations, "_scan", lambda *_: iter(()))


def forget_a_recount(patch: Patch) -> None:
    """Planted bug: a new primary does not finish the recomputation of counted fields that the
    previous primary began."""
    patch.setattr(RuleOperations, "become_primary", lambda _: None)


def overlook_a_removal(patch: Patch) -> None:
    """Planted bug: the right to a watch is not checked again when a key that grants it is
    removed."""
    patch.setattr(Guard, "on_change", lambda *_: None)


def run_writes_in_any_order(patch: Patch) -> None:
    """Planted bug: a numbered write does not wait for the previous write of its session."""
    patch.setattr(SavedResponses, "follows", lambda *_: True)


@pytest.mark.parametrize(
    ("fault", "failure", "plan"),
    [
        (count_no_expiries, "has a wrong count", QUIET),
        (recount_nothing, "has a wrong count", QUIET),
        (overlook_a_removal, "after its removal", QUIET),
        (run_writes_in_any_order, "out of order", DEPOSED),
    ],
)
def test_a_planted_fault_is_found(fault: Callable[[Patch], None], failure: str, plan: Plan) -> None:
    def failure_of(seed: int) -> str | None:
        with Patch.context() as patch:
            fault(patch)
            return simulate(seed, plan).failure

    seed = find_seed(range(1, 201), failure_of, failure)
    assert simulate(seed, plan).failure is None


@pytest.mark.parametrize("is_planted", [False, True])
def test_a_new_primary_finishes_a_recount(monkeypatch: Patch, is_planted: bool) -> None:
    """Random faults rarely hit a recount, so this scenario kills the primary during one."""
    if is_planted:
        forget_a_recount(monkeypatch)
    nodes = set_with(lambda place: [])
    old = nodes.nodes[nodes.primary()]
    values = {"questions/1": {"text": "Why?", "votes": 7}, "votes/1/ann": True}
    result(nodes.clock, old.database("d").set_many(values), 1)
    # The scan of the first primary waits for ever.
    monkeypatch.setattr(old.node.core.rules, "_scan", lambda *_: iter([Deferred()]))
    old.page("d", PASSWORD, user=USER).call("set_rules", text=QA)
    nodes.run(1)
    nodes.kill(nodes.primary())
    nodes.run(10)
    new = nodes.nodes[nodes.primary()]
    votes = result(nodes.clock, new.database("d").get("questions/1"), 1)["votes"]
    is_finished = new.node.core.catalogue.by_name[b"d"].value(RECOUNT_KEY) is None
    assert (votes, is_finished) == ((7, False) if is_planted else (1, True))
