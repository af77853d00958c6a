"""Nodes that list each other, but have formed separate replica sets, are reported."""

from __future__ import annotations

from twisted.logger import capturedLogs, formatEvent

from nuntwist.cli.admin import separate_primaries
from tests.simulation.node import address_of
from tests.support.memory_sets.fleet import THREE, Fleet

NEVER_MET = "has created its own replica set, and has never reached"


def separate(fleet: Fleet, *places: int) -> list[str]:
    return separate_primaries([fleet.state(place) for place in places])


def test_the_first_node_warns_once_and_is_ready_until_another_one_joins() -> None:
    fleet = Fleet()
    with capturedLogs() as events:
        fleet.deploy(1, peers=THREE)
        fleet.run(700.0)
    (warning,) = (line for line in map(formatEvent, events) if NEVER_MET in line)
    assert f"{NEVER_MET} {address_of(2)}, {address_of(3)}." in warning
    assert fleet.problem(1) == warning
    fleet.restart(1)
    fleet.until_ready(1)
    assert fleet.problem(1) == warning

    fleet.new(2, THREE).start()
    fleet.until_united(1, 2)
    assert (fleet.problem(1), separate(fleet, 1, 2)) == ("", [])
    fleet.kill(2)
    fleet.restart(1)
    fleet.run(10.0)
    assert NEVER_MET not in fleet.problem(1)


def test_nodes_that_start_together_or_list_only_themselves_do_not_warn() -> None:
    fleet = Fleet()
    with capturedLogs() as events:
        fleet.deploy(*THREE)
        fleet.deploy(4, peers=[4])
        fleet.deploy(5)
        fleet.run(20.0)
    assert not any(NEVER_MET in formatEvent(event) for event in events)
    assert separate(fleet, *THREE, 4, 5, 5) == []


def test_a_node_that_is_joined_within_seconds_logs_no_warning() -> None:
    fleet = Fleet()
    with capturedLogs() as events:
        fleet.deploy(1, peers=THREE)
        fleet.run(2.0)
        assert NEVER_MET in fleet.problem(1)
        fleet.new(2, THREE).start()
        fleet.run(20.0)
    assert not any(NEVER_MET in formatEvent(event) for event in events)


def test_the_status_does_not_take_a_failover_for_a_split() -> None:
    fleet = Fleet()
    fleet.deploy(1, 2, peers=[1, 2])
    former_primary = fleet.state(1)
    new_primary = former_primary | {"primary": address_of(2)}
    assert separate_primaries([former_primary, new_primary]) == []


def test_the_status_finds_primaries_of_which_one_lists_the_other() -> None:
    fleet = Fleet()
    fleet.deploy(1, peers=[1, 2])
    lister = fleet.state(1)
    elsewhere = Fleet(seed=2)
    elsewhere.deploy(2, 3)
    listed = elsewhere.state(2)
    both = [address_of(1), address_of(2)]
    assert separate_primaries([lister, listed]) == separate_primaries([listed, lister]) == both


def test_the_status_finds_two_formed_replica_sets_that_list_each_other() -> None:
    halves = Fleet(), Fleet(seed=2)
    halves[0].deploy(1, 2, peers=[1, 2, 3, 4])
    halves[1].deploy(3, 4, peers=[1, 2, 3, 4])
    states = [halves[0].state(1), halves[1].state(3)]
    assert separate_primaries(states) == [address_of(1), address_of(3)]


def test_the_status_finds_primaries_that_share_a_mistyped_address() -> None:
    fleet = Fleet()
    fleet.deploy(1, peers=[9])
    fleet.deploy(2, peers=[9])
    fleet.deploy(3, peers=[8])
    assert separate(fleet, *THREE) == [address_of(1), address_of(2)]


def test_a_listed_single_node_is_not_hidden_by_another_single_node() -> None:
    fleet = Fleet()
    fleet.deploy(1, peers=[2])
    elsewhere = Fleet(seed=2)
    elsewhere.deploy(2)
    elsewhere.deploy(3)
    states = [fleet.state(1), elsewhere.state(2), elsewhere.state(3)]
    assert separate_primaries(states) == [address_of(1), address_of(2)]
