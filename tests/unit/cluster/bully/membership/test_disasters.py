"""A replica set recovers from lost disks and changed addresses, and keeps its best data."""

import random
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.base.log_entry import NO_EPOCH
from nuntwist.cluster.bully.membership.outsiders import MAJORITY_RUNBOOK
from nuntwist.errors import StartError
from nuntwist.storage.snapshots.stores import manifest
from tests.simulation.node import address_of
from tests.support.cases import seeds
from tests.support.memory_sets.fleet import THREE, USE, Fleet

ADDRESSES = tuple(map(address_of, THREE))
Disaster = Callable[[Fleet], tuple[int, ...]]
"""Strikes a replica set, follows the manual, and returns the places of the members afterwards."""
DISASTERS: list[Disaster] = []


def disaster(function: Disaster) -> Disaster:
    DISASTERS.append(function)
    return function


def production(order: Any = THREE, seed: int = 1) -> Fleet:
    """Start three members, which upload their snapshots in an order, with writes in between."""
    fleet = Fleet(seed)
    fleet.deploy(*THREE)
    for place in order:
        fleet.write(1)
        fleet.upload(place)
    return fleet


def lose_disks(fleet: Fleet, *places: int, peers: Any = THREE, **settings: Any) -> None:
    for place in places:
        fleet.new(place, peers, **settings)


def assert_waiting(fleet: Fleet, *places: int) -> None:
    fleet.run(5.0)
    for place in places:
        assert not fleet.is_ready(place)
        assert fleet.ask(place, USE, "get k000")[-1].startswith("error unavailable")


def continue_with_the_survivor(fleet: Fleet, place: int) -> None:
    fleet.restart(place, election_quorum="none")
    fleet.until_united(*THREE)
    fleet.restart(place, election_quorum="majority")


@disaster
def one_disk_is_lost(fleet: Fleet) -> tuple[int, ...]:
    fleet.write(1)
    fleet.new(2, THREE).start()
    return THREE


@disaster
def all_disks_are_lost(fleet: Fleet) -> tuple[int, ...]:
    lose_disks(fleet, *THREE)
    fleet.start(1, 2)
    assert_waiting(fleet, 1, 2)
    assert "waits for node-3:3014" in fleet.problem(1)
    fleet.start(3)
    return THREE


@disaster
def all_disks_are_lost_and_the_nodes_name_only_the_first(fleet: Fleet) -> tuple[int, ...]:
    lose_disks(fleet, *THREE, peers=[1])
    fleet.start(1, 2)
    assert_waiting(fleet, 1, 2)
    assert "had 3 members, and it reaches only node-1:3014, node-2:3014" in fleet.problem(1)
    fleet.start(3)
    return THREE


@disaster
def all_disks_are_lost_and_only_one_node_had_a_bucket(fleet: Fleet) -> tuple[int, ...]:
    lose_disks(fleet, 1, 2, s3=False)
    lose_disks(fleet, 3)
    fleet.start(*THREE)
    return THREE


@disaster
def all_disks_are_lost_and_the_first_node_had_no_bucket(fleet: Fleet) -> tuple[int, ...]:
    lose_disks(fleet, 2, 3, peers=[1])
    fleet.new(1, [1], s3=False).start()
    fleet.until_ready(1)
    fleet.start(2, 3)
    return THREE


@disaster
def all_disks_are_lost_and_a_fourth_node_is_configured(fleet: Fleet) -> tuple[int, ...]:
    lose_disks(fleet, *THREE, 4, peers=(*THREE, 4))
    fleet.start(*THREE)
    assert_waiting(fleet, *THREE)
    fleet.start(4)
    return *THREE, 4


@disaster
def all_disks_are_lost_with_the_snapshots_of_2_3_0(fleet: Fleet) -> tuple[int, ...]:
    for secondary in (2, 3):
        objects = fleet.prefix(secondary).objects
        objects["manifest"] = manifest.encode(
            replace(snapshot, header=replace(snapshot.header, epoch=NO_EPOCH))
            for snapshot in manifest.decode(objects["manifest"], "manifest")
        )
    return all_disks_are_lost(fleet)


@disaster
def all_disks_are_lost_and_one_prefix_has_an_abandoned_history(fleet: Fleet) -> tuple[int, ...]:
    fleet.do(1, USE, *(f"set k-abandoned {number}" for number in range(30)))
    fleet.upload(1)
    all_disks_are_lost_and_one_node_never_returns(fleet)
    fleet.until_united(2, 3)
    fleet.write(2)
    fleet.upload(2)
    return all_disks_are_lost(fleet)


@disaster
def all_disks_are_lost_and_one_node_never_returns(fleet: Fleet) -> tuple[int, ...]:
    lose_disks(fleet, *THREE)
    fleet.start(2, 3)
    assert_waiting(fleet, 2, 3)
    assert "To go on without it, restart node-3:3014" in fleet.problem(2)
    fleet.restart(3, replicate_addresses=())
    fleet.write(3)
    fleet.restart(3, replicate_addresses=ADDRESSES)
    return 2, 3


@disaster
def the_last_member_loses_its_disk(fleet: Fleet) -> tuple[int, ...]:
    fleet.do(1, "leave node-2:3014", "leave node-3:3014")
    fleet.kill(2, 3)
    fleet.upload(1)
    fleet.new(1, [1]).start()
    return (1,)


@disaster
def two_disks_are_lost_and_the_survivor_starts_last(fleet: Fleet) -> tuple[int, ...]:
    fleet.write(1)
    fleet.kill(3)
    lose_disks(fleet, 1, 2)
    fleet.start(1, 2)
    assert_waiting(fleet, 1, 2)
    fleet.start(3)
    assert_waiting(fleet, *THREE)
    assert f"keep that of node-3:3014, and see {MAJORITY_RUNBOOK}" in fleet.problem(1)
    continue_with_the_survivor(fleet, 3)
    return THREE


@disaster
def the_third_disk_is_lost_after_the_other_two(fleet: Fleet) -> tuple[int, ...]:
    lose_disks(fleet, 1, 2)
    fleet.start(1, 2)
    assert_waiting(fleet, 1, 2)
    fleet.new(3, THREE).start()
    return THREE


@disaster
def two_empty_nodes_form_a_replica_set_before_the_survivor(fleet: Fleet) -> tuple[int, ...]:
    fleet.kill(3)
    lose_disks(fleet, 1, 2, s3=False)
    fleet.start(1, 2)
    fleet.until_united(1, 2)
    with capturedLogs() as events:
        fleet.start(3)
        fleet.run(3.0)
    advice = "keep the data directory of node-3:3014"
    assert sum(advice in formatEvent(event) for event in events) == 2
    assert all(advice in fleet.problem(place) for place in (1, 2))
    assert "keep the data directory of this node" in fleet.problem(3)
    lose_disks(fleet, 1, 2, s3=False)
    fleet.start(1, 2)
    continue_with_the_survivor(fleet, 3)
    return THREE


@disaster
def two_empty_nodes_form_a_replica_set_before_the_restored_one(fleet: Fleet) -> tuple[int, ...]:
    lose_disks(fleet, 1, 2, s3=False)
    lose_disks(fleet, 3)
    fleet.start(1, 2)
    fleet.until_united(1, 2)
    fleet.start(3)
    assert_waiting(fleet, 3)
    assert "keep the data directory of node-3:3014" in fleet.problem(1)
    fleet.do(1, "create-db shop tok", USE, *(f"set other {number}" for number in range(30)))
    fleet.restart(3)
    assert_waiting(fleet, 3)
    assert "discard neither" in fleet.problem(3)
    lose_disks(fleet, 1, 2, s3=False)
    fleet.start(1, 2)
    return THREE


@disaster
def an_empty_node_serves_before_the_restored_ones(fleet: Fleet) -> tuple[int, ...]:
    lose_disks(fleet, *THREE)
    fleet.deploy(1, peers=THREE, s3=False, election_quorum="auto")
    fleet.do(1, USE, *(f"set other {number}" for number in range(30)))
    fleet.restart(1)
    fleet.start(2, 3)
    assert_waiting(fleet, 2, 3)
    assert "discard neither" in fleet.problem(3)
    fleet.new(1, THREE, s3=False).start()
    return THREE


@disaster
def the_survivor_is_older_than_the_snapshots(fleet: Fleet) -> tuple[int, ...]:
    fleet.kill(3)
    for _ in range(3):
        fleet.write(1)
    fleet.upload(1, 2)
    lose_disks(fleet, 1, 2)
    fleet.start(*THREE)
    assert_waiting(fleet, *THREE)
    assert all("are newer than the log of node-3" in fleet.problem(place) for place in THREE)
    # The snapshots survive even if the operator ignores that.
    fleet.restart(3, election_quorum="none")
    fleet.until_ready(3)
    fleet.do(3, USE, *(f"set other {number}" for number in range(30)))
    fleet.restart(1)
    assert_waiting(fleet, 1, 2)
    fleet.new(3, THREE).start()
    return THREE


@disaster
def a_late_node_has_newer_snapshots_and_joins_only_if_invited(fleet: Fleet) -> tuple[int, ...]:
    fleet.do(1, USE, "set k-given-up 1")
    fleet.upload(1)
    fleet.until_united(*all_disks_are_lost_and_one_node_never_returns(fleet))
    assert fleet.state(2)["restored_from"] is not None
    fleet.start(1)
    assert_waiting(fleet, 1)
    assert "node-1:3014 has snapshots that this replica set lacks" in fleet.problem(3)
    fleet.do(3, "join node-1:3014")
    return THREE


@disaster
def all_disks_are_lost_after_a_test_has_taken_a_prefix(fleet: Fleet) -> tuple[int, ...]:
    fleet.new(9).prefix = fleet.prefix(1)
    fleet.start(9)
    fleet.do(9, USE, "set k-test 1")
    fleet.upload(9)
    lose_disks(fleet, *THREE)
    fleet.start(*THREE)
    assert_waiting(fleet, *THREE)
    assert "those of node-1:3014, were written by a standalone node" in fleet.problem(2)
    fleet.new(1, THREE).prefix = fleet.prefix(11)
    fleet.start(1)
    return THREE


@disaster
def the_survivor_has_lost_its_id_and_meets_an_empty_node(fleet: Fleet) -> tuple[int, ...]:
    fleet.write(1)
    fleet.kill(3)
    fleet.nodes[3].identity_files.remove("node.json")
    lose_disks(fleet, 1, 2, s3=False)
    fleet.nodes[1].configure(election_quorum="auto")
    fleet.start(1)
    fleet.until_ready(1)
    fleet.start(3)
    assert_waiting(fleet, 3)
    fleet.restart(3, replicate_addresses=())
    fleet.restart(3, replicate_addresses=ADDRESSES)
    return 1, 3


@disaster
def all_volumes_were_unmounted_and_return(fleet: Fleet) -> tuple[int, ...]:
    fleet.write(1)
    volumes = dict(fleet.nodes)
    fleet.until_united(*all_disks_are_lost(fleet))
    fleet.upload(*THREE)
    for place, volume in volumes.items():
        fleet.kill(place)
        fleet.nodes[place] = volume
        with pytest.raises(StartError, match="keep both: choose another NUN_S3_PREFIX"):
            volume.start()
        volume.prefix = fleet.prefix(place + 10)
        volume.start()
        fleet.run(3.0)
        assert place == 3 or "discard neither" in fleet.problem(place)
    return THREE


@disaster
def a_member_moves_and_is_then_replaced(fleet: Fleet) -> tuple[int, ...]:
    fleet.kill(3)
    fleet.copy(3, 4, THREE, is_clone=True).start()
    fleet.until_ready(4)
    fleet.run(1.0)
    fleet.new(4, THREE).start()
    return 1, 2, 4


@disaster
def a_member_moves_to_the_address_of_a_lost_one(fleet: Fleet) -> tuple[int, ...]:
    fleet.kill(2)
    fleet.copy(2, 3, THREE, is_clone=True).start()
    fleet.until(lambda: fleet.listed(1).count("node-3:3014") == 2)
    fleet.do(1, "leave node-3:3014")
    return 1, 3


@disaster
def all_members_move_file_by_file_and_name_only_the_first(fleet: Fleet) -> tuple[int, ...]:
    # The first node lacks a write, so the other two must find each other.
    fleet.kill(1)
    fleet.run(3.0)
    fleet.write(2)
    fleet.kill(2, 3)
    for place in reversed(THREE):
        fleet.copy(place, place + 10, [11]).start()
        fleet.do(place + 10, "declare-directory moved")
    return 11, 12, 13


@disaster
def tls_is_turned_on_and_a_member_is_replaced(fleet: Fleet) -> tuple[int, ...]:
    fleet.kill(*THREE)
    secure = [f"tls:{address}" for address in ADDRESSES]
    for place, address in zip(THREE, secure, strict=True):
        fleet.restart(place, external_address=address, replicate_addresses=tuple(secure))
        assert set(fleet.nodes[place].member.discovery.addresses()) == set(secure) - {address}
    fleet.until_united(*THREE)
    fleet.new(3).configure(external_address=secure[2], replicate_addresses=tuple(secure))
    fleet.start(3)
    return THREE


@pytest.mark.parametrize("strike", DISASTERS)
def test_the_members_end_up_with_all_surviving_writes(strike: Disaster) -> None:
    fleet = production()
    places = strike(fleet)
    fleet.until_united(*places)
    fleet.write(places[-1])
    for place in places:
        assert fleet.keys(place) == fleet.ledger
        assert fleet.problem(place) == ""


@pytest.mark.parametrize("seed", seeds(12))
def test_the_newest_snapshots_win_in_any_order_of_starts_and_crashes(seed: int) -> None:
    rng = random.Random(seed)
    fleet = production(rng.sample(THREE, 3), seed)
    lose_disks(fleet, *THREE, peers=rng.choice((THREE, [1])))
    for place in rng.sample(THREE, 3):
        fleet.run(rng.uniform(0.0, 2.0))
        fleet.start(place)
    for _ in range(rng.randrange(5)):
        fleet.run(rng.uniform(0.0, 1.5))
        fleet.restart(rng.choice(THREE))
    fleet.until_united(*THREE)
    assert all(fleet.keys(place) == fleet.ledger for place in THREE)


def test_the_log_and_the_status_of_each_node_give_the_time_of_the_restored_data() -> None:
    fleet = production()
    fleet.write(1)
    fleet.run(10.0 - fleet.clock.seconds())
    fleet.upload(2)
    assert fleet.state(1)["restored_from"] is None
    with capturedLogs() as events:
        fleet.until_united(*all_disks_are_lost(fleet))
    time = "2026-01-01T00:00:10Z"
    assert sum(f"restored from the snapshots of {time}" in formatEvent(e) for e in events) == 3
    assert [fleet.state(place)["restored_from"] for place in THREE] == [time] * 3


def test_the_nodes_wait_if_the_newest_snapshots_may_not_be_primary() -> None:
    fleet = production()
    lose_disks(fleet, *THREE, election="node-1:3014")
    fleet.start(*THREE)
    assert_waiting(fleet, *THREE)
    assert "node-3:3014 has the newest snapshots: let NUN_ELECTION" in fleet.problem(1)


def test_a_reader_that_starts_from_snapshots_learns_the_members() -> None:
    fleet = production()
    reader = fleet.new(4, [2], role="reader")
    reader.read_prefix = fleet.prefix(1)
    reader.start()
    fleet.until_ready(4)
    fleet.kill(2)
    fleet.restart(4)
    fleet.until_ready(4)
    assert fleet.keys(4) == fleet.ledger


def test_an_address_does_not_change_while_two_processes_claim_its_id() -> None:
    fleet = production()
    fleet.network.cut |= {(3, 4), (4, 3), (1, 4), (4, 1), (2, 4), (4, 2)}
    fleet.copy(3, 4, is_clone=True).start()
    fleet.run(1.0)
    fleet.restart(3)
    fleet.until_ready(3)
    fleet.network.cut &= {(3, 4), (4, 3)}
    fleet.run(15.0)
    assert fleet.is_ready(4)
    assert fleet.listed(1) == list(ADDRESSES)
    fleet.kill(3)
    fleet.until_united(1, 2, 4)


def test_a_survivor_tells_its_clients_that_the_majority_is_missing() -> None:
    fleet = production()
    fleet.kill(1, 2)
    fleet.restart(3)
    assert "has not caught up" in fleet.ask(3, USE, "get k000")[-1]
    fleet.run(4.0)
    assert "or see nun-db status" in fleet.ask(3, USE, "get k000")[-1]
    assert MAJORITY_RUNBOOK in fleet.problem(3)
