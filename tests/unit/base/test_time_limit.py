"""Time spent computing or blocked counts towards the time limit; waiting for a CPU does not."""

import inspect
import itertools
import signal
from typing import Any

import pytest
from twisted.internet.defer import inlineCallbacks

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


LOOPS = """
def loop():
    for _ in range(100):
        limit._tick(0, currentframe())
    ended.append(True)

def catch_all():
    for _ in range(100):
        try:
            limit._tick(0, currentframe())
        except BaseException:
            pass
    ended.append(True)

def call_often(function):
    for _ in range(100):
        function()
    ended.append(True)

def tick():
    limit._tick(0, currentframe())

def generator():
    yield loop()

def start(function, *arguments):
    function(*arguments).addErrback(lambda failure: None)

def call(function, *arguments):
    return function(*arguments)
"""


class Modules:
    """Makes modules whose loops deliver the timer signal themselves."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.limit = TimeLimit()
        self.ended: list[bool] = []
        times = (Times(now, now, 0.0) for now in itertools.count(0.0, TICK_SECONDS))
        monkeypatch.setattr(self.limit, "_seconds", 1.0)
        monkeypatch.setattr(time_limit, "thread_times", lambda: next(times))

    def load(self, name: str | None) -> dict[str, Any]:
        """Return the globals of a module. Those of a .tac file have no name."""
        module: dict[str, Any] = {"__name__": name} if name else {}
        module.update(vars(self), currentframe=inspect.currentframe, __file__="/srv/own.py")
        exec(compile(LOOPS, module["__file__"], "exec"), module)
        return module


@pytest.mark.parametrize("name", ["twisted.plugins.cards", "mailbox", None])
def test_a_plugin_is_interrupted_whatever_its_module_is_called(
    monkeypatch: pytest.MonkeyPatch, name: str | None
) -> None:
    modules = Modules(monkeypatch)
    with pytest.raises(Interrupted, match=r"own\.py, line 4"):
        modules.limit.run("plugin", modules.load(name)["loop"])
    assert not modules.ended


@pytest.mark.parametrize("name", ["twisted.plugins.cards", "functions"])
@pytest.mark.parametrize("how", ["loops", "catches all", "calls the node", "inlineCallbacks"])
def test_a_package_behind_a_thin_module_is_interrupted(
    monkeypatch: pytest.MonkeyPatch, name: str, how: str
) -> None:
    modules = Modules(monkeypatch)
    package = modules.load("cards.checks")
    calls = {
        "loops": [package["loop"]],
        "catches all": [package["catch_all"]],
        "calls the node": [package["call_often"], modules.load("nuntwist.part")["tick"]],
        "inlineCallbacks": [inlineCallbacks(package["generator"])],
    }
    with pytest.raises(Interrupted):
        modules.limit.run("plugin", modules.load(name)["start"], *calls[how])
    assert not modules.ended


@pytest.mark.parametrize("name", ["nuntwist.part", "twisted.plugin"])
def test_a_library_that_the_node_has_called_runs_to_its_end(
    monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    modules = Modules(monkeypatch)
    plugin = modules.load("twisted.plugins.cards")
    library = modules.load("library")
    with pytest.raises(Interrupted):
        modules.limit.run("plugin", plugin["call"], modules.load(name)["call"], library["loop"])
    assert modules.ended
