"""A primary that is silent for a few seconds keeps its role, and one that is lost is replaced."""

from collections.abc import Callable

import pytest

from nuntwist.testing import PASSWORD, USER
from tests.simulation.clients.client import Request
from tests.simulation.node import address_of
from tests.support.memory_sets.engine_set import EngineSet
from tests.support.memory_sets.quiet_set import QuietSet

OK = "ok \n"
KINDS: dict[str, Callable[[], QuietSet]] = {
    "majority": lambda: QuietSet(write_concern="majority"),
    "primary": lambda: QuietSet(write_concern="primary"),
    "engine": lambda: EngineSet(3),
}


def formed(nodes: QuietSet) -> QuietSet:
    """Start the nodes with a database. Node 1 is the primary."""
    assert nodes.form() == 1
    nodes.ask(1, "create-db d t")
    nodes.run(1.0)
    return nodes


def send(nodes: QuietSet, place: int, *commands: str) -> Request:
    login = (f"auth {USER} {PASSWORD}", "use-db d t")
    return Request(nodes.network, address_of(place), (*login, *commands))


def responses(request: Request) -> list[str]:
    """Return the responses after the greeting and the login."""
    return request.responses[3:]


def epochs(nodes: QuietSet) -> set[int]:
    return {node.core.journal.oplog.last.epoch.number for node in nodes.running()}


def isolate(nodes: QuietSet, place: int) -> set[tuple[int, int]]:
    others = [other for other in nodes.places if other != place]
    ways = {way for other in others for way in ((place, other), (other, place))}
    nodes.network.cut |= ways
    return ways


@pytest.mark.parametrize("kind", KINDS)
def test_pauses_of_the_primary_cause_no_election_and_every_request_succeeds(kind: str) -> None:
    nodes = formed(KINDS[kind]())
    before = epochs(nodes)
    for seconds in (0.5, 1.2, 2.0, 3.0, 3.0, 4.5):
        commands = ["increment n 1", "get n"] * 5
        requests = [send(nodes, place, *commands) for place in nodes.places]
        nodes.until(lambda requests=requests: responses(requests[0]))  # type: ignore[misc]  # a default
        nodes.run(0.002)
        nodes.nodes[1].process.pause()
        nodes.run(seconds)
        nodes.nodes[1].process.resume()
        nodes.run(0.5)
        for request in requests:
            assert [response.endswith(OK) for response in responses(request)] == [True] * 10
    assert epochs(nodes) == before
    assert nodes.ask(1, "use-db d t", "get n")[-1] == "value 90\nok \n"


def test_a_secondary_that_restarts_during_a_pause_of_the_primary_causes_no_election() -> None:
    nodes = formed(QuietSet())
    before = epochs(nodes)
    nodes.nodes[3].crash()
    nodes.nodes[1].process.pause()
    nodes.start(3)
    nodes.run(4.0)
    nodes.nodes[1].process.resume()
    nodes.until(nodes.is_formed)
    assert epochs(nodes) == before


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("fault", "least", "most"), [("kill", 0.0, 1.6), ("freeze", 4.8, 6.0), ("cut", 3.5, 6.0)]
)
def test_a_lost_primary_is_replaced(kind: str, fault: str, least: float, most: float) -> None:
    nodes = formed(KINDS[kind]())
    if fault == "kill":
        nodes.nodes[1].crash()
    elif fault == "freeze":
        nodes.nodes[1].process.pause()
    else:
        isolate(nodes, 1)
    assert least < nodes.until(lambda: set(nodes.primaries()) - {1}) < most


@pytest.mark.parametrize("kind", KINDS)
def test_a_write_forwarded_to_a_frozen_primary_runs_once_on_the_next_primary(kind: str) -> None:
    nodes = formed(KINDS[kind]())
    nodes.nodes[1].process.pause()
    request = send(nodes, 2, "increment n 1", "get n")
    nodes.run(6.5)
    assert responses(request) == [OK, "value 1\nok \n"]


def test_a_longer_silence_timeout_delays_the_replacement_of_a_frozen_primary() -> None:
    nodes = formed(QuietSet(silence_timeout_ms=9_000))
    nodes.nodes[1].process.pause()
    assert 8.8 < nodes.until(lambda: set(nodes.primaries()) - {1}) < 10.0


CONCERNS = [("primary", ()), ("majority", ("write-concern primary",))]
"""Two ways to select the write concern ``primary``: as the node's default, or in a session."""


@pytest.mark.parametrize(("default", "choice"), CONCERNS)
def test_a_write_is_held_while_the_lease_has_lapsed(default: str, choice: tuple[str, ...]) -> None:
    nodes = formed(QuietSet(write_concern=default))
    ways = isolate(nodes, 1)
    nodes.run(0.5)
    request = send(nodes, 1, *choice, "set k v")
    nodes.run(2.5)
    assert len(responses(request)) == len(choice)
    nodes.network.restore_ways(ways)
    nodes.run(1.0)
    assert responses(request)[len(choice) :] == [OK]
    assert nodes.primaries() == [1]


@pytest.mark.parametrize(("default", "choice"), CONCERNS)
def test_a_held_write_has_an_unknown_outcome_if_the_primary_is_replaced(
    default: str, choice: tuple[str, ...]
) -> None:
    nodes = formed(QuietSet(write_concern=default))
    isolate(nodes, 1)
    nodes.run(0.5)
    request = send(nodes, 1, *choice, "set k v")
    nodes.run(5.0)
    assert responses(request)[-1].startswith("error outcome unknown")


@pytest.mark.parametrize("concern", ["majority", "primary"])
@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_refusal_that_depends_on_data_needs_the_lease(concern: str, is_replaced: bool) -> None:
    nodes = formed(QuietSet(write_concern=concern))
    first = send(nodes, 1, "set k text", "increment k 1")
    nodes.run(10.0)  # A pending consistency check would hold the response too.
    ways = isolate(nodes, 1)
    nodes.run(0.5)
    request = send(nodes, 1, "increment k 1")
    nodes.run(2.5)
    assert responses(request) == []
    if not is_replaced:
        nodes.network.restore_ways(ways)
    nodes.run(3.0)
    expected = "error outcome unknown" if is_replaced else responses(first)[-1]
    assert responses(request)[-1].startswith(expected)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("place", [1, 2])
def test_a_refusal_costs_a_log_entry_only_where_there_is_no_lease(kind: str, place: int) -> None:
    nodes = formed(KINDS[kind]())
    send(nodes, place, "set k text")
    nodes.run(1.0)
    journal = nodes.nodes[1].node.core.journal
    before = journal.barriers
    request = send(nodes, place, "increment k 1")
    nodes.run(1.0)
    assert "numeric" in responses(request)[-1]
    assert journal.barriers - before == (1 if kind == "engine" else 0)


def test_a_primary_does_not_hand_over_to_a_frozen_secondary() -> None:
    for frozen, other in ((2, 3), (3, 2)):
        nodes = formed(QuietSet())
        nodes.nodes[frozen].process.pause()
        nodes.run(1.5)
        assert nodes.nodes[1].member.primary.successor() == (other, 0)


def test_a_long_pause_soon_after_a_short_one_causes_no_election_on_an_engine() -> None:
    """After the first pause, the primary reports in the log that it has heard from no node."""
    nodes = formed(EngineSet(2))
    before = epochs(nodes)
    for seconds in (0.6, 4.2):
        nodes.nodes[1].process.pause()
        nodes.run(seconds)
        nodes.nodes[1].process.resume()
        nodes.run(0.005)
    nodes.run(1.0)
    assert epochs(nodes) == before


def test_a_secondary_does_not_wait_for_a_connected_primary_that_has_stepped_down() -> None:
    nodes = formed(QuietSet(5))
    for minority in (1, 2):
        for majority in (3, 4, 5):
            nodes.network.cut |= {(minority, majority), (majority, minority)}
    nodes.until(lambda: 1 not in nodes.primaries())
    assert nodes.until(lambda: nodes.nodes[2].node.core.replica_set.why_unavailable()) < 2.0
