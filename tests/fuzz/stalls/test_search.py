"""Checks that the stall search detects slow code and memory leaks that are planted in a node."""

from dataclasses import replace
from itertools import count
from typing import Any

import pytest

from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.net.websocket import WebSocketProtocol
from nuntwist.testing import MemoryNode
from tests.fuzz.stalls import nodes, run, search
from tests.fuzz.stalls.functions import APP
from tests.fuzz.stalls.requests import Requests, User
from tests.fuzz.stalls.scenarios import Flood, Scenario, scenario_of

pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")

FLOOD = Flood(
    method="watch",
    template="cards/{id}",
    node="secondary",
    client="reads",
    connections=1,
    repeats=1,
    items=10,
    size=10,
    seed=1,
)
SMALL = Scenario(rules="board", users=1, prefix=1, together=False, floods=(FLOOD,))


@pytest.fixture
def spent(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Limit the search to one small scenario, and fake the CPU clock.

    A test simulates slow work by appending seconds to the returned list.
    """
    seconds: list[float] = []
    readings = count()
    for module in (nodes, run):
        monkeypatch.setattr(module, "thread_time", lambda: next(readings) / 1e6 + sum(seconds))
    monkeypatch.setattr(search, "scenario_of", lambda seed: SMALL)
    return seconds


def findings() -> list[run.Outcome]:
    return list(search.search(1, iter([True, False]).__next__).values())


@pytest.mark.usefixtures("spent")
def test_a_sound_node_has_no_finding() -> None:
    assert findings() == []


def test_a_slow_disconnect_is_found(
    spent: list[float], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(WebSocketProtocol, "connectionLost", lambda *_: spent.append(0.16))
    (finding,) = findings()
    assert finding.step.phase.startswith("disconnect")
    assert "--replay" in capsys.readouterr().out


@pytest.mark.usefixtures("spent")
def test_memory_that_no_limit_counts_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    leaked = []
    meter = Scheduler.meter

    def leak(*arguments: Any) -> None:
        leaked.append(b"x" * (run.MAX_UNCOUNTED * 3 // 4))
        meter(*arguments)

    monkeypatch.setattr(Scheduler, "meter", leak)
    (finding,) = findings()
    assert finding.memory.value > run.MAX_UNCOUNTED


@pytest.mark.usefixtures("spent")
@pytest.mark.parametrize("method", ["call", "read_call", "watch"])
def test_each_function_is_called_successfully(method: str) -> None:
    floods = tuple(replace(FLOOD, method=method, seed=seed) for seed in range(40))
    story = run.play(replace(SMALL, floods=floods)).story
    accepted = "".join(line for line in story if line.endswith("2 results, 0 errors"))
    names = APP.transactions if method == "call" else APP.queries
    assert [name for name in names if f'"name":"{name}"' not in accepted] == []


def test_seeds_are_repeatable_and_reach_every_method() -> None:
    examples = {}
    for number in range(500):
        scenario = scenario_of(f"{number}.1")
        assert scenario == scenario_of(f"{number}.1")
        examples |= {flood.method: Requests(scenario, flood) for flood in scenario.floods}
    user = User(SMALL, 0, id="ann", token="")
    for name, method in MemoryNode().node.core.registry.methods.items():
        required = {word for word in method.takes.split() if not word.startswith("[")}
        assert required <= examples[name].params(user, 0).keys()
