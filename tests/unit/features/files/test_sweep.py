"""Which objects are deleted, when, and by whom."""

import random
from pathlib import Path

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.logger import capturedLogs, formatEvent

from nuntwist.app.uploads.operations import TICKET_SECONDS
from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.features.files import sweep
from nuntwist.features.files.stores import FolderStore, MemoryStore
from nuntwist.features.files.sweep import DAY_SECONDS, HOLD_SECONDS, SWEEP_SECONDS
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_nodes.rules import Site
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_nodes.stored_files import RULES, attach, objects, upload
from tests.support.memory_sets.memory_set import MemorySet


@pytest.fixture
def node() -> MemoryNode:
    return Site(RULES).node


def wait(node: MemoryNode, seconds: float) -> None:
    for _ in range(int(seconds / SWEEP_SECONDS)):
        node.clock.advance(SWEEP_SECONDS)


def purge(node: MemoryNode) -> str:
    return node.admin().ask("files-purge d")


def test_an_object_goes_seven_days_after_it_was_first_seen_without_a_reference(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sweep, "AT_ONCE", 1)
    monkeypatch.setattr(sweep, "LISTED_AT_ONCE", 1)
    replaced = attach(node, "photos/1")
    wait(node, 8 * DAY_SECONDS)
    current = attach(node, "photos/1")
    wait(node, 7 * DAY_SECONDS)
    assert objects(node) == {replaced, current}
    wait(node, 2 * SWEEP_SECONDS)
    assert objects(node) == set(node.core.catalogue.by_name[b"d"].files.records) == {current}


def test_an_unused_receipt_survives_a_purge_and_then_expires(node: MemoryNode) -> None:
    unused = upload(node, node.page("d", "t"), "photos/1", b"data")
    wait(node, TICKET_SECONDS - SWEEP_SECONDS)
    assert purge(node).startswith("purged 0 0")
    assert objects(node) == {unused}
    wait(node, 2 * SWEEP_SECONDS)
    assert not objects(node)
    assert node.core.catalogue.by_name[b"d"].files.size == 0


def test_a_purge_first_replaces_the_snapshot_that_has_the_key(node: MemoryNode) -> None:
    attach(node, "photos/1")
    node.admin("use-db d t", "snapshot", "remove photos/1")
    removed_at = node.core.journal.index
    assert purge(node).startswith("purged 1 4")
    assert node.core.catalogue.by_name[b"d"].saved_index >= removed_at


def test_a_file_counts_for_its_address_for_a_day() -> None:
    site = Site(RULES)
    attach(site.node, "photos/1", page=site.visitor("ann"))
    files = site.node.core.catalogue.by_name[b"d"].files
    wait(site.node, DAY_SECONDS - SWEEP_SECONDS)
    assert files.by_address
    wait(site.node, 2 * SWEEP_SECONDS)
    assert not files.by_address


def test_the_orphans_of_a_restore_get_seven_days(node: MemoryNode) -> None:
    archive = backup(node)
    orphan = attach(node, "photos/1")
    restore(node.admin(), archive, "force")
    wait(node, 7 * DAY_SECONDS)
    assert objects(node) == {orphan}
    wait(node, 2 * DAY_SECONDS)
    assert not objects(node)


def test_the_files_of_a_dropped_database_stay_until_its_name_is_purged(node: MemoryNode) -> None:
    attach(node, "photos/1")
    node.admin("drop-db d")
    wait(node, 9 * DAY_SECONDS)
    node.admin("create-db d t")
    assert purge(node).startswith("purged 1 4")


@pytest.mark.parametrize("command", ["files-hold x", "restore-begin merge"])
def test_nothing_is_deleted_during_a_transfer(node: MemoryNode, command: str) -> None:
    attach(node, "photos/1")
    node.admin("use-db d t", "remove photos/1", command)
    assert "a backup or a restore is running" in purge(node)
    node.clock.advance(HOLD_SECONDS)
    assert purge(node).startswith("purged 1 4")


@pytest.mark.parametrize("is_private", [False, True])
def test_a_copy_deletes_only_from_a_store_in_its_own_directory(
    tmp_path: Path, is_private: bool
) -> None:
    node = Site(RULES, MemoryNode(file_store=FolderStore(str(tmp_path / "files")))).node
    attach(node, "photos/1")
    directory = tmp_path if is_private else tmp_path / "staging"
    node.node.sweeper.ownership.note_origin(str(directory), node.core.journal.index)
    node.admin("use-db d t", "remove photos/1")
    wait(node, 8 * DAY_SECONDS)
    assert bool(objects(node)) != is_private


def test_nobody_deletes_from_a_store_to_which_two_deployments_upload(node: MemoryNode) -> None:
    staging = Site(RULES, MemoryNode(file_store=node.node.files.store)).node
    file_ids = {attach(staging, "photos/1"), attach(node, "photos/1")}
    wait(staging, 9 * DAY_SECONDS)
    assert objects(node) == file_ids
    assert "files adopt" in purge(staging)
    node.admin("files-adopt")
    wait(staging, DAY_SECONDS)
    assert purge(node).startswith("purged 1 4")


@pytest.mark.parametrize("meanwhile", ["nothing", "re-elected", "uncommitted"])
def test_an_object_stays_until_the_removal_of_its_record_is_flushed_and_committed(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch, meanwhile: str
) -> None:
    attach(node, "photos/1")
    node.admin("use-db d t", "remove photos/1")
    journal = node.core.journal
    records = node.core.catalogue.by_name[b"d"].files.records
    flushed: Deferred[None] = Deferred()
    sync = journal.oplog.sync
    monkeypatch.setattr(journal.oplog, "sync", lambda: sync() if records else flushed)
    wait(node, 8 * DAY_SECONDS)
    assert not records
    assert objects(node)
    if meanwhile == "re-elected":
        journal.epoch = journal.epoch._replace(number=journal.epoch.number + 1)
    elif meanwhile == "uncommitted":
        # The wait for the commit also ends when the node briefly stops being the primary.
        monkeypatch.setattr(journal, "when", lambda holds: succeed(None))
        journal.committed -= 1
    flushed.callback(None)
    node.settle()
    assert bool(objects(node)) == (meanwhile != "nothing")


@pytest.mark.parametrize("has_moved", [False, True])
def test_a_starting_node_reports_a_store_without_its_files(
    node: MemoryNode, has_moved: bool
) -> None:
    attach(node, "photos/1")
    node.page("d", "t").call("upload", key="photos/2", size=1)
    if has_moved:
        node.node.files.store = MemoryStore()
    with capturedLogs() as events:
        node.node.sweeper.start()
        wait(node, DAY_SECONDS)
    assert sum("if NUN_FILES has changed" in formatEvent(event) for event in events) == has_moved


def test_a_copied_directory_is_remembered_across_restarts() -> None:
    original = SimulatedFiles()
    original.made = 1
    identity = NodeIdentity(original, random.Random(1))
    assert identity.record_copy(3) == 3
    identity.raise_epoch(identity.epoch._replace(number=1))
    assert NodeIdentity(original, random.Random(1)).record_copy(5) == 3
    # A copy differs only in the creation time of its files.
    original.made = 2
    # An off    # An offline tool may rewrite the file before the node starts.
    NodeIdentity(original, random.Random(1)).write()
    assert NodeIdentity(original, random.Random(1)).record_copy(7) == 7
    assert NodeIdentity(original, random.Random(1)).record_copy(9) == 7


def test_a_primary_that_is_cut_off_deletes_nothing_and_its_successor_does() -> None:
    nodes = MemorySet()
    for member in nodes.nodes.values():
        member.node.files.store = nodes.nodes[1].node.files.store
    nodes.run(10)
    first = nodes.primary()
    primary = nodes.nodes[first]
    primary.admin("create-db d t")
    nodes.run(1)
    purge(primary)
    nodes.run(1)
    primary.node.files.store.append(b"d", "a" * 32, 0, b"data", 4)
    # Cut the primary off at the moment when it gives the orphan a record.
    primary.core.state.entry_listeners.of_keys.append(
        (b"$$file_a", lambda *_: nodes.isolate(first))
    )
    purge(primary)
    nodes.run(20)
    assert objects(primary)
    nodes.kill(first)
    secondary = nodes.nodes[nodes.secondaries()[0]]
    for command, remaining in ("files-hold x", 1), ("files-release x", 0):
        secondary.admin().send(f"{command}\nfiles-purge d")
        nodes.run(2)
        assert len(objects(primary)) == remaining
