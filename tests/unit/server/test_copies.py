"""A copy never changes its original, and a moved node resumes once that is declared."""

import errno
import random
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs, formatEvent

from nuntwist.cli.admin import with_stopped_ties
from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.config import NodeConfig
from nuntwist.errors import CommandError, StartError, StorageUnavailable
from nuntwist.server.copies import SIGNAL, starting_id
from nuntwist.storage.data_directory import MemoryFiles
from tests.simulation.clients.host import url_of
from tests.support.memory_sets.fleet import THREE, USE, Fleet

ORIGINAL = 1
OTHER_SITE = 5
COPY = 9


def single_node(fleet: Fleet) -> None:
    fleet.deploy(ORIGINAL)


def only_member(fleet: Fleet) -> None:
    fleet.deploy(ORIGINAL, peers=[ORIGINAL])


def member(fleet: Fleet) -> None:
    fleet.deploy(*THREE)


def linked_site(fleet: Fleet) -> None:
    fleet.deploy(ORIGINAL)
    fleet.deploy(OTHER_SITE)
    fleet.link(ORIGINAL, OTHER_SITE)


def linked_member(fleet: Fleet) -> None:
    fleet.deploy(*THREE)
    fleet.deploy(OTHER_SITE)
    fleet.link(ORIGINAL, OTHER_SITE)


each_original = pytest.mark.parametrize(
    "deploy", [single_node, only_member, member, linked_site, linked_member]
)


def production(deploy: Callable[[Fleet], None]) -> Fleet:
    fleet = Fleet()
    deploy(fleet)
    fleet.write(ORIGINAL)
    fleet.upload(*fleet.nodes)
    return fleet


def directory(fleet: Fleet) -> None:
    fleet.copy(ORIGINAL, COPY).start()


def declared_directory(fleet: Fleet) -> None:
    directory(fleet)
    fleet.do(COPY, "declare-directory copy")


def declared_directory_of_2_3_0(fleet: Fleet) -> None:
    fleet.nodes[ORIGINAL].member.voter.identity.save(prefix="")
    declared_directory(fleet)


def declared_clone(fleet: Fleet) -> None:
    clone = fleet.copy(ORIGINAL, COPY, is_clone=True)
    clone.disk.create(SIGNAL)
    clone.start()
    assert SIGNAL not in clone.disk.names()


def prefix(fleet: Fleet) -> None:
    fleet.new(COPY).read_prefix = fleet.prefix(ORIGINAL)
    fleet.start(COPY)


@each_original
@pytest.mark.parametrize(
    "make_copy",
    [directory, declared_directory, declared_directory_of_2_3_0, declared_clone, prefix],
)
def test_a_copy_leaves_its_original_as_it_was(
    deploy: Callable[[Fleet], None], make_copy: Callable[[Fleet], None]
) -> None:
    fleet = production(deploy)
    places = list(fleet.nodes)

    def observe() -> Any:
        return [(fleet.keys(at), fleet.listed(at), dict(fleet.prefix(at).objects)) for at in places]

    before = observe()
    is_isolated = make_copy is directory and deploy not in (single_node, linked_site)
    fleet.kill(ORIGINAL)
    make_copy(fleet)
    # The copy runs first while the original is stopped, and then beside it.
    for _ in range(2):
        fleet.run(3.0)
        assert fleet.is_ready(COPY) != is_isolated
        assert ("nun-db declare moved" in fleet.problem(COPY)) == (make_copy is directory)
        assert "does not count" not in fleet.problem(COPY)
        assert not [end for end in fleet.network.ends if end.place == COPY]
        if not is_isolated:
            fleet.do(COPY, USE, "set k-test 1")
            assert fleet.keys(COPY) == ["k-test", *fleet.ledger]
        (uploaded,) = fleet.ask(COPY, "snapshot true shop")
        assert uploaded.startswith("ok" if make_copy is prefix else "error storage unavailable")
        fleet.restart(COPY)
        fleet.restart(ORIGINAL)
    fleet.kill(COPY)
    fleet.until_ready(*places)
    assert observe() == before
    fleet.write(ORIGINAL)
    fleet.run(2.0)
    fleet.upload(*places)
    assert all(fleet.keys(at) == fleet.ledger and not fleet.problem(at) for at in places)


@each_original
def test_a_moved_node_resumes_everything(deploy: Callable[[Fleet], None]) -> None:
    fleet = production(deploy)
    fleet.kill(ORIGINAL)
    directory(fleet)
    fleet.do(COPY, "declare-directory moved")
    fleet.until_ready(COPY)
    fleet.write(COPY)
    fleet.run(2.0)
    before = dict(fleet.prefix(ORIGINAL).objects)
    fleet.upload(COPY)
    assert fleet.prefix(ORIGINAL).objects != before
    assert fleet.problem(COPY) == ""
    for node in fleet.running():
        assert fleet.keys(node.place) == fleet.ledger
        assert "node-1:3014" not in fleet.listed(node.place)


def test_three_copies_of_the_prefixes_form_their_own_replica_set() -> None:
    fleet = production(member)
    staging = 11, 12, 13
    for place in staging:
        fleet.new(place, staging).read_prefix = fleet.prefix(place - 10)
        fleet.start(place)
    fleet.until_united(*staging)
    fleet.do(11, USE, "set k-test 1")
    fleet.kill(*staging)
    fleet.until_united(*THREE)
    assert fleet.keys(ORIGINAL) == fleet.ledger


@pytest.mark.parametrize("staging", [THREE, (11, 12, 13)])
def test_three_declared_directories_form_their_own_replica_set(staging: tuple[int, ...]) -> None:
    fleet = production(linked_member)
    fleet.kill(*THREE)
    for original, place in zip(THREE, staging, strict=True):
        fleet.copy(original, place, staging).start()
    for place in staging:
        fleet.run(3.0)
        fleet.do(place, "declare-directory copy")
    fleet.until_united(*staging)
    fleet.do(staging[0], USE, "set k-test 1")
    fleet.run(2.0)
    assert fleet.keys(staging[2]) == ["k-test", *fleet.ledger]
    assert fleet.keys(OTHER_SITE) == fleet.ledger


def test_a_declared_copy_does_not_join_the_original_that_its_settings_name() -> None:
    fleet = production(member)
    fleet.copy(ORIGINAL, COPY, THREE).start()
    fleet.do(COPY, "declare-directory copy")
    fleet.run(4.0)
    assert len(fleet.listed(ORIGINAL)) == 3
    assert "remove it from NUN_REPLICATE_ADDR" in fleet.problem(COPY)


def test_a_declared_copy_may_have_a_prefix_and_links_of_its_own() -> None:
    fleet = production(linked_site)
    declared_directory(fleet)
    fleet.nodes[COPY].prefix = fleet.prefix(COPY)
    fleet.deploy(8)
    fleet.link(COPY, 8)
    fleet.restart(COPY)
    fleet.write(COPY)
    fleet.upload(COPY)
    fleet.run(2.0)
    assert fleet.keys(8) == fleet.ledger
    assert fleet.problem(COPY) == ""


def test_a_copy_does_not_take_a_prefix_that_its_original_has_yet_to_write() -> None:
    fleet = Fleet()
    single_node(fleet)
    declared_directory(fleet)
    assert "belongs to the original" in fleet.ask(COPY, "snapshot true shop")[0]
    assert fleet.prefix(ORIGINAL).objects == {}


def test_an_old_directory_that_is_declared_as_moved_replaces_no_newer_snapshots() -> None:
    fleet = production(single_node)
    directory(fleet)
    fleet.write(ORIGINAL)
    fleet.upload(ORIGINAL)
    newer = dict(fleet.prefix(ORIGINAL).objects)
    fleet.do(COPY, "declare-directory moved")
    fleet.run(2.0)
    assert "run nun-db backup before you stop this node" in fleet.problem(COPY)
    assert with_stopped_ties([fleet.state(COPY)]) == ["node-9:3014"]
    assert fleet.prefix(ORIGINAL).objects == newer


def test_an_old_directory_is_refused_at_its_start_until_it_is_a_copy() -> None:
    fleet = production(single_node)
    old = fleet.copy(ORIGINAL, COPY)
    fleet.write(ORIGINAL)
    fleet.upload(ORIGINAL)
    with pytest.raises(StartError, match=r"a new prefix.*copy\.signal"):
        old.start()
    old.disk.create(SIGNAL)
    old.start()
    assert fleet.keys(COPY) == fleet.ledger[:1]


def last_snapshots(fleet: Fleet, place: int) -> list[tuple[str, str]]:
    """Take the snapshots of a stop, and return the level and the text of what that logs."""
    with capturedLogs() as events:
        taken = Deferred.fromCoroutine(fleet.nodes[place].node.core.snapshots.take_last())
        taken.addErrback(lambda failure: failure.trap(CommandError))
        fleet.run(0.5)
    return [(event["log_level"].name, formatEvent(event)) for event in events]


@pytest.mark.parametrize("make_copy", [directory, declared_directory])
def test_a_node_that_uploads_nothing_does_not_look_healthy(
    make_copy: Callable[[Fleet], None],
) -> None:
    fleet = production(single_node)
    uploaded_at = fleet.nodes[ORIGINAL].node.core.counters.snapshot_at
    fleet.run(5.0)
    make_copy(fleet)
    for _ in range(2):
        fleet.write(COPY)
        ((level, text),) = last_snapshots(fleet, COPY)
        assert (level, "keep its data directory" in text) == ("error", True)
        assert fleet.nodes[COPY].node.core.counters.snapshot_at <= uploaded_at
        assert with_stopped_ties([fleet.state(ORIGINAL), fleet.state(COPY)]) == ["node-9:3014"]
        fleet.restart(COPY)


def test_a_moved_node_uploads_as_soon_as_it_is_declared() -> None:
    fleet = production(single_node)
    uploaded_at = fleet.nodes[ORIGINAL].node.core.counters.snapshot_at
    fleet.run(5.0)
    directory(fleet)
    counters = fleet.nodes[COPY].node.core.counters
    assert counters.snapshot_at == pytest.approx(uploaded_at, abs=1.0)
    fleet.do(COPY, "declare-directory moved")
    fleet.run(2.0)
    assert counters.snapshot_at > uploaded_at + 5.0
    assert with_stopped_ties([fleet.state(COPY)]) == []
    assert last_snapshots(fleet, COPY) == [("info", "the last snapshots are in s3://bucket/node-1")]


def test_an_outage_of_s3_stops_the_metric_but_needs_no_operator_until_the_stop() -> None:
    fleet = production(single_node)
    counters = fleet.nodes[ORIGINAL].node.core.counters
    uploaded_at = counters.snapshot_at
    fleet.run(5.0)
    fleet.write(ORIGINAL)
    with patch.object(fleet.prefix(ORIGINAL), "put", side_effect=StorageUnavailable("it is down")):
        assert "keep its data directory" in last_snapshots(fleet, ORIGINAL)[-1][1]
        assert "it is down" in fleet.problem(ORIGINAL)
        assert with_stopped_ties([fleet.state(ORIGINAL)]) == []
    fleet.restart(ORIGINAL)
    assert fleet.nodes[ORIGINAL].node.core.counters.snapshot_at <= uploaded_at


def test_a_declared_copy_keeps_its_new_id_through_failed_starts() -> None:
    files = MemoryFiles()
    original_id = NodeIdentity(files, random.Random(1)).node_id
    files.create(SIGNAL)
    ids = {
        starting_id(NodeConfig(), NodeIdentity(files, random.Random(seed)), files)
        for seed in (2, 3)
    }
    assert len(ids - {original_id}) == 1
    files.remove(SIGNAL)
    assert starting_id(NodeConfig(), NodeIdentity(files, random.Random(4)), files) == original_id


def test_an_original_shows_that_its_prefix_was_taken_until_it_is_free_again() -> None:
    fleet = production(single_node)
    counters = fleet.nodes[ORIGINAL].node.core.counters
    fleet.copy(ORIGINAL, COPY, is_clone=True).start()
    fleet.write(COPY)
    fleet.upload(COPY)
    fleet.ask(ORIGINAL, "snapshot false shop")
    assert ("The prefix was taken" in fleet.problem(ORIGINAL), counters.prefix_taken) == (
        True,
        True,
    )
    del fleet.prefix(ORIGINAL).objects["manifest"]
    fleet.upload(ORIGINAL)
    assert (fleet.problem(ORIGINAL), counters.prefix_taken) == ("", False)


def test_a_directory_without_ties_and_jobs_needs_no_declaration() -> None:
    fleet = Fleet()
    fleet.deploy(ORIGINAL, s3=False)
    with capturedLogs() as events:
        directory(fleet)
        fleet.restart(COPY)
    assert not [formatEvent(event) for event in events if event["log_level"].name == "warn"]
    assert fleet.problem(COPY) == ""


def test_a_copied_reader_needs_no_declaration() -> None:
    fleet = production(member)
    fleet.new(4, THREE, role="reader").start()
    fleet.until_ready(4)
    fleet.kill(4)
    fleet.copy(4, COPY, THREE).configure(role="reader")
    fleet.start(COPY)
    fleet.until_ready(COPY)
    assert fleet.problem(COPY) == ""


def test_a_member_at_its_old_address_is_settled_by_a_settled_primary() -> None:
    fleet = production(member)
    fleet.kill(*THREE)
    for place in THREE:
        fleet.copy(place, place, THREE).start()
    fleet.until_united(*THREE)
    # A new member of a copied replica set is part of the copy.
    fleet.new(4, THREE).start()
    fleet.until_united(*THREE, 4)
    assert all(fleet.state(place)["unsettled"] for place in fleet.nodes)
    fleet.do(fleet.primaries()[0], "declare-directory moved")
    fleet.run(1.0)
    fleet.upload(*fleet.nodes)


def test_a_node_that_has_joined_an_unsettled_copy_keeps_its_own_prefix() -> None:
    fleet = production(single_node)
    fleet.copy(ORIGINAL, COPY, [COPY]).start()
    fleet.new(8, [COPY]).start()
    fleet.until_united(8, COPY)
    for place in (COPY, 8):
        fleet.do(place, "declare-directory copy")
    fleet.until_united(8, COPY)
    fleet.upload(8)


def test_a_member_that_is_declared_as_moved_beside_its_original_is_unsettled_again() -> None:
    fleet = production(member)
    directory(fleet)
    fleet.do(COPY, "declare-directory moved")
    assert "not in S3" in fleet.ask(COPY, "snapshot true shop")[0]
    assert "restart" in fleet.ask(COPY, "declare-directory copy")[0]
    fleet.restart(COPY)
    assert fleet.keys(COPY) == fleet.ledger
    fleet.until_united(*THREE)


def test_an_isolated_copy_accepts_no_node() -> None:
    fleet = production(member)
    directory(fleet)
    fleet.new(8, [COPY]).start()
    fleet.run(2.0)
    assert not fleet.nodes[8].member.peers.connections


def test_a_link_in_the_last_record_of_the_log_is_a_tie() -> None:
    fleet = Fleet()
    fleet.deploy(ORIGINAL, peers=[ORIGINAL], s3=False)
    node = fleet.nodes[ORIGINAL].node
    node.links.parts.sites.join(node.core.catalogue.by_name[b"shop"], "lineage", "site")
    node.core.pipeline.batches.commit()
    fleet.copy(ORIGINAL, ORIGINAL).start()
    assert fleet.state(ORIGINAL)["unsettled"]


def test_a_copy_reports_that_it_cannot_forget_the_manifests_of_its_original() -> None:
    fleet = production(single_node)
    directory(fleet)
    fleet.nodes[COPY].disk.failing["remove"] = errno.EIO
    with capturedLogs() as events:
        fleet.do(COPY, "declare-directory copy")
    assert any("s3.known cannot be removed" in formatEvent(event) for event in events)


def test_a_read_prefix_without_snapshots_is_reported() -> None:
    with capturedLogs() as events:
        prefix(Fleet())
    assert any("s3://bucket/node-1 has no snapshots" in formatEvent(event) for event in events)


def test_a_copy_that_was_started_first_gives_way_to_its_original() -> None:
    fleet = production(single_node)
    fleet.copy(ORIGINAL, COPY, [ORIGINAL]).start()
    fleet.run(2.0)
    fleet.restart(ORIGINAL, replicate_addresses=("node-1:3014",))
    fleet.run(12.0)
    assert fleet.is_ready(ORIGINAL)
    assert "already in use by node-1:3014" in fleet.problem(COPY)


@pytest.mark.parametrize("copied", [ORIGINAL, OTHER_SITE])
def test_links_are_suspended_in_both_directions_and_say_so(copied: int) -> None:
    fleet = Fleet()
    for place in (ORIGINAL, OTHER_SITE):
        fleet.deploy(place, s3=False)
    fleet.link(ORIGINAL, OTHER_SITE)
    fleet.write(ORIGINAL)
    fleet.copy(copied, copied).start()
    assert with_stopped_ties([fleet.state(copied)]) == [f"node-{copied}:3014"]
    fleet.write(ORIGINAL)
    fleet.run(2.0)
    assert fleet.keys(OTHER_SITE) == fleet.ledger[:1]
    assert "links are suspended" in fleet.ask(ORIGINAL, "link-state shop")[0]
    assert "links are suspended" in fleet.ask(copied, f"link-db shop {url_of(7)} peer secret")[0]
    fleet.do(copied, "declare-directory moved")
    fleet.until(lambda: fleet.keys(OTHER_SITE) == fleet.ledger)


def test_a_declaration_is_refused_on_an_original_and_with_an_unknown_word() -> None:
    fleet = production(member)
    assert "nothing to declare" in fleet.ask(ORIGINAL, "declare-directory copy")[0]
    assert "nothing to declare" in fleet.ask(ORIGINAL, "declare-directory moved")[0]
    directory(fleet)
    assert "takes moved or copy" in fleet.ask(COPY, "declare-directory copied")[0]


def test_a_declaration_that_cannot_be_stored_leaves_the_copy_unsettled() -> None:
    fleet = production(member)
    directory(fleet)
    fleet.nodes[COPY].identity_files.room = 0
    assert "No space left" in fleet.ask(COPY, "declare-directory copy")[0]
    fleet.nodes[COPY].identity_files.room = None
    fleet.kill(ORIGINAL)
    fleet.do(COPY, "declare-directory moved")
    fleet.restart(COPY)
    fleet.until_united(2, 3, COPY)


@pytest.mark.parametrize(
    "settings",
    [{"oplog_url": "nats://engine"}, {"role": "reader", "replicate_addresses": ("a:1",)}],
)
def test_a_node_that_would_join_its_original_cannot_be_declared(settings: Any) -> None:
    files = MemoryFiles()
    files.create(SIGNAL)
    with pytest.raises(StartError, match="make the copy from a backup"):
        starting_id(NodeConfig(**settings), NodeIdentity(files, random.Random(1)), files)
