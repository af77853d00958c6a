"""New nodes wait for a majority. Nodes that have formed separate replica sets are reported."""

from functools import partial
from itertools import permutations

import pytest

from nuntwist.cli.admin import separate_primaries
from tests.simulation.node import address_of
from tests.support.memory_sets.fleet import THREE, Fleet


def separate(fleet: Fleet, *places: int) -> list[str]:
    return separate_primaries([fleet.state(place) for place in places])


def test_new_nodes_behind_a_firewall_accept_no_writes_until_they_meet() -> None:
    fleet = Fleet()
    fleet.network.cut |= set(permutations(THREE, 2))
    for place in THREE:
        fleet.new(place, THREE).start()
    fleet.run(60.0)
    for place in THREE:
        assert fleet.ask(place, "create-db shop tok")[-1].startswith("error no primary")
    assert "reaches 1 of 3 nodes, itself included: it waits for a majority" in fleet.problem(1)
    assert f"Not reached: {address_of(2)}, {address_of(3)}." in fleet.problem(1)
    fleet.network.heal()
    fleet.until_united(*THREE)
    assert fleet.problem(1) == ""


def test_half_of_the_listed_nodes_create_no_replica_set() -> None:
    fleet = Fleet()
    for place in (1, 2):
        fleet.new(place, [1, 2, 3, 4]).start()
    fleet.run(60.0)
    assert fleet.primaries() == []


def test_nodes_that_list_only_the_first_one_form_a_replica_set() -> None:
    fleet = Fleet()
    for place in (3, 2):
        fleet.new(place, [1]).start()
    fleet.run(20.0)
    assert fleet.primaries() == []
    fleet.new(1, [1]).start()
    fleet.until_united(*THREE)


@pytest.mark.parametrize(("listed", "started"), [([1], [1]), ([1, 2, 3], [1, 2])])
def test_another_name_of_a_node_itself_does_not_count(
    listed: list[int], started: list[int]
) -> None:
    fleet = Fleet()
    aliases = {place: f"proxy:{place}" for place in listed}
    for place in started:
        node = fleet.new(place)
        node.configure(replicate_addresses=tuple(aliases.values()))
        node.start()
        accept = partial(node._lines.buildProtocol, None)
        fleet.network.listen(aliases[place], place, node.process, accept)
    fleet.until_ready(*started)


def test_the_status_takes_no_healthy_deployments_for_a_split() -> None:
    fleet = Fleet()
    fleet.deploy(*THREE)
    fleet.deploy(4, peers=[4])
    fleet.deploy(5)
    assert separate(fleet, *THREE, 4, 5, 5) == []


def test_the_status_does_not_take_a_failover_for_a_split() -> None:
    fleet = Fleet()
    fleet.deploy(1, 2, peers=[1, 2])
    former_primary = fleet.state(1)
    new_primary = former_primary | {"primary": address_of(2)}
    assert separate_primaries([former_primary, new_primary]) == []


def test_the_status_finds_primaries_of_which_one_lists_the_other() -> None:
    fleet = Fleet()
    fleet.deploy(1, peers=[1, 2], election_quorum="auto")
    lister = fleet.state(1)
    elsewhere = Fleet(seed=2)
    elsewhere.deploy(2, 3)
    listed = elsewhere.state(2)
    both = [address_of(1), address_of(2)]
    assert separate_primaries([lister, listed]) == separate_primaries([listed, lister]) == both


def test_the_status_finds_two_formed_replica_sets_that_list_each_other() -> None:
    halves = Fleet(), Fleet(seed=2)
    halves[0].deploy(1, 2, peers=[1, 2, 3, 4], election_quorum="auto")
    halves[1].deploy(3, 4, peers=[1, 2, 3, 4], election_quorum="auto")
    states = [halves[0].state(1), halves[1].state(3)]
    assert separate_primaries(states) == [address_of(1), address_of(3)]


def test_the_status_finds_primaries_that_share_a_mistyped_address() -> None:
    fleet = Fleet()
    fleet.deploy(1, peers=[9], election_quorum="auto")
    fleet.deploy(2, peers=[9], election_quorum="auto")
    fleet.deploy(3, peers=[8], election_quorum="auto")
    assert separate(fleet, *THREE) == [address_of(1), address_of(2)]


def test_a_listed_single_node_is_not_hidden_by_another_single_node() -> None:
    fleet = Fleet()
    fleet.deploy(1, peers=[2], election_quorum="auto")
    elsewhere = Fleet(seed=2)
    elsewhere.deploy(2)
    elsewhere.deploy(3)
    states = [fleet.state(1), elsewhere.state(2), elsewhere.state(3)]
    assert separate_primaries(states) == [address_of(1), address_of(2)]
