"""What ``create-db`` and ``drop-db`` do during a full sync and during a restore from a backup."""

import base64

import pytest

from nuntwist.cluster.full_sync.messages import SyncBegin
from nuntwist.testing import LineConnection, MemoryNode
from tests.support.memory_nodes.backups import backup
from tests.support.memory_sets.full_sync_pair import FullSyncPair, small_pieces
from tests.support.memory_sets.memory_set import MemorySet


def names(node: MemoryNode) -> set[bytes]:
    return set(node.core.catalogue.by_name) - {b"$admin"}


def test_a_member_applies_create_and_drop_after_its_running_full_sync(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    small_pieces(monkeypatch, 8 << 10)
    pair = FullSyncPair()
    pair.fill(100)
    installed: list[set[bytes]] = []
    pair.on_placed = lambda: installed.append(names(pair.secondary))
    pair.connect()
    pair.run(0.006)
    assert any(isinstance(message, SyncBegin) for message in pair.seen)
    assert pair.admin.ask("create-db new t").endswith("ok \n")
    assert pair.admin.ask("drop-db e").endswith("ok \n")
    assert (installed, names(pair.secondary)) == ([], set())
    pair.run()
    assert installed == [{b"d", b"e"}]
    assert names(pair.secondary) == {b"d", b"new"}
    assert pair.same()
    assert sum(isinstance(message, SyncBegin) for message in pair.seen) == 1


@pytest.mark.parametrize("command", ["create-db new t", "drop-db old"])
@pytest.mark.parametrize("ends_in_time", [True, False])
def test_create_or_drop_on_a_member_in_a_full_sync_waits_one_election_timeout(
    command: str, ends_in_time: bool
) -> None:
    members = MemorySet()
    members.run(10.0)
    primary, member = members.nodes[members.primary()], members.secondaries()[0]
    primary.admin("create-db old t")
    members.run(1.0)
    node, threads = members.nodes[member], members.threads[member]
    admin = node.admin()
    # Block the disk of the member, so that the full sync cannot finish.
    threads.hold = True
    assert admin.ask("full-sync") == "ok \n"
    members.run(0.2)
    admin.send(command)
    members.run(0.2 if ends_in_time else 2.0)
    assert admin.received() == ("" if ends_in_time else "error no primary \n")
    assert (names(primary), node.core.counters.full_syncs) == ({b"old"}, 0)
    threads.hold = False
    while threads.busy:
        threads.run_one()
    members.run(5.0)
    assert node.core.counters.full_syncs == 1
    assert admin.received().endswith("success\nok \n") is ends_in_time
    assert names(node) == names(primary)
    assert (names(primary) != {b"old"}) is ends_in_time


def restore_all_but_the_commit(admin: LineConnection, mode: str) -> str:
    """Send a backup of the databases ``d`` and ``e``; return the command that commits it."""
    source = MemoryNode()
    source.admin("create-db d t", "create-db e t", "use-db d t", "set k restored")
    number = admin.ask(f"restore-begin {mode}").split()[1]
    data = base64.b64encode(backup(source)).decode()
    assert admin.ask(f"restore-write {number} {data}") == "ok \n"
    return f"restore-commit {number}"


def test_creating_a_database_with_a_restored_name_fails_the_whole_restore() -> None:
    node = MemoryNode()
    admin = node.admin()
    commit = restore_all_but_the_commit(admin, "new")
    assert node.admin().ask("drop-db d").startswith("error")
    assert node.admin().ask("create-db d mine").endswith("ok \n")
    assert admin.ask(commit) == "error database already exists: d \n"
    assert names(node) == {b"d"}
    assert node.tcp().ask("use-db d mine") == "ok \n"


@pytest.mark.parametrize("command", ["create-db e mine", "drop-db d"])
def test_a_forced_restore_overrides_a_concurrent_create_or_drop(command: str) -> None:
    node = MemoryNode()
    admin = node.admin("create-db d mine")
    commit = restore_all_but_the_commit(admin, "force")
    assert node.admin("create-db other t").ask(command).endswith("ok \n")
    assert admin.ask(commit).endswith("ok \n")
    assert names(node) == {b"d", b"e", b"other"}
    assert node.tcp().ask("use-db e t") == "ok \n"
    assert node.admin("use-db d t").ask("get k").startswith("value restored")
