"""Time spent computing or blocked counts towards the time limit; waiting for a CPU does not."""

from __future__ import annotations

import inspect
import signal

import pytest

from nuntwist.base import time_limit
from nuntwist.base.time_limit import TICK_SECONDS, Interrupted, Stopwatch, TimeLimit, Times


def after_a_second_of_ticks(*, cpu: float, starved: float) -> float:
    stopwatch = Stopwatch(Times(100.0, 10.0, 1.0))
    for tick in range(1, 21):
        share = tick * TICK_SECONDS
        seconds = stopwatch.read(Times(100.0 + share, 10.0 + share * cpu, 1.0 + share * starved))
    return seconds


def test_time_spent_blocked_counts_against_the_limit() -> None:
    assert after_a_second_of_ticks(cpu=0.0, starved=0.0) == pytest.approx(1.0)


def test_waiting_for_a_cpu_does_not_count() -> None:
    assert after_a_second_of_ticks(cpu=0.1, starved=0.9) == pytest.approx(0.1)


def test_a_suspended_process_is_charged_two_ticks() -> None:
    assert Stopwatch(Times(0.0, 0.0, 0.0)).read(Times(60.0, 0.0, 0.0)) == 2 * TICK_SECONDS


def test_computing_counts_although_no_tick_has_arrived() -> None:
    assert Stopwatch(Times(0.0, 0.0, 0.0)).read(Times(3.0, 3.0, 0.0)) == 3.0


@pytest.mark.parametrize(("starved", "last_tick"), [(0.0, 0.139), (0.0395, 0.19)])
def test_a_query_is_charged_for_its_cpu_time_before_the_first_tick(
    monkeypatch: pytest.MonkeyPatch, starved: float, last_tick: float
) -> None:
    limit = TimeLimit()
    monkeypatch.setattr(limit, "_seconds", 1.0)
    ticks: list[float] = []
    limit.cpu_time = lambda: 0.0
    monkeypatch.setattr(
        time_limit, "thread_times", lambda: Times(ticks[-1], ticks[-1] - starved, starved)
    )

    def query() -> None:
        for seconds in (0.04, 0.09, 0.139, 0.19):
            ticks.append(seconds)
            limit._tick(signal.SIGALRM, inspect.currentframe())

    with pytest.raises(Interrupted):
        limit.run_query("query", query)
    assert ticks[-1] == last_tick


@pytest.mark.parametrize(("interval", "expected_ticks"), [(0.051, 3), (0.095, 12)])
def test_a_query_survives_a_few_pauses_that_the_kernel_does_not_report(
    monkeypatch: pytest.MonkeyPatch, interval: float, expected_ticks: int
) -> None:
    limit = TimeLimit()
    limit.cpu_time = lambda: 0.0
    monkeypatch.setattr(limit, "_seconds", 1.0)
    ticks: list[float] = []
    monkeypatch.setattr(time_limit, "thread_times", lambda: Times(ticks[-1], 0.0, 0.0))

    def query() -> None:
        for number in range(20):
            ticks.append(number * interval)
            limit._tick(signal.SIGALRM, inspect.currentframe())

    with pytest.raises(Interrupted):
        limit.run_query("query", query)
    assert len(ticks) == expected_ticks
