"""The order in which the fair queue runs tasks, and how the CPU time charged to a client decays."""

import pytest

from nuntwist.core.scheduling.fair_queue import FairQueue
from nuntwist.core.sessions.cpu_usage import HALF_LIFE, CpuAccount, CpuAccounts, RecentCpuTime


def used(accounts: CpuAccounts, address: str, user: str, seconds: float) -> CpuAccount:
    account = accounts.of(address, user)
    account.add(seconds, 0.0)
    account.address.add(seconds, 0.0)
    return account


def drain(queue: FairQueue, paused: CpuAccount | None = None) -> list[object]:
    results = []
    while taken := queue.take(lambda account: account is paused):
        results.append(taken[1]())
    return results


def test_used_time_counts_half_after_a_half_life() -> None:
    early, late = RecentCpuTime(), RecentCpuTime()
    early.add(1.5, 0.0)
    early.add(0.5, 0.0)
    late.add(1.0, HALF_LIFE)
    assert early.level == pytest.approx(late.level)


def test_tasks_run_by_the_least_used_time_of_their_address_and_then_of_their_user() -> None:
    accounts, queue = CpuAccounts(), FairQueue()
    spent = {"a/much": 3.0, "a/little": 0.1, "b/some": 1.0, "b/less": 0.5, "c/most": 3.5}
    for name, seconds in spent.items():
        queue.add(used(accounts, name[0], name, seconds), lambda name=name: name, 0.0)
    assert drain(queue) == ["b/less", "b/some", "a/little", "a/much", "c/most"]
    assert queue.size == 0


def test_time_that_is_charged_while_a_task_waits_changes_its_place_in_the_queue() -> None:
    accounts, queue = CpuAccounts(), FairQueue()
    queue.add(used(accounts, "a", "x", 1.0), lambda: "a", 0.0)
    queue.add(used(accounts, "b", "x", 2.0), lambda: "b", 0.0)
    used(accounts, "a", "x", 5.0)
    assert drain(queue) == ["b", "a"]


def test_a_paused_account_keeps_its_tasks_in_order_and_lets_others_pass() -> None:
    accounts, queue = CpuAccounts(), FairQueue()
    paused, other = used(accounts, "a", "x", 1.0), used(accounts, "a", "y", 2.0)
    queue.add(paused, lambda: 1, 0.0)
    queue.add(other, lambda: "other", 0.0)
    assert drain(queue, paused) == ["other"]
    queue.add(paused, lambda: 2, 0.0)
    assert drain(queue) == []
    queue.unpause()
    assert drain(queue) == [1, 2]
