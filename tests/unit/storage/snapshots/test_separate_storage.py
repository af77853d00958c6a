"""A node whose snapshots are stored apart from its log can start from the snapshots alone."""

from dataclasses import replace
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nuntwist.errors import StartError
from nuntwist.interfaces import IOplog, IStorage
from nuntwist.server.node import Node
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.segment import BASE
from nuntwist.storage.snapshots.stores.manifest import encode, manifest_name
from nuntwist.testing import MemoryNode, MemoryOplog, memory_storage
from tests.support.memory_nodes.faulty import ShortOplog
from tests.support.memory_nodes.simulated_files import SimulatedFiles, Stopped

State = dict[bytes, dict[bytes, tuple[bytes | None, int]]]


@pytest.fixture(autouse=True)
def _elsewhere(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nuntwist.testing.Node", partial(Node, is_new=True))


def state(node: MemoryNode) -> State:
    """Return the value and the version of every key in every database except ``$admin``."""
    found: State = {}
    for name, database in node.core.catalogue.by_name.items():
        ops = (op for shard in range(64) for op in database.entries(shard))
        found[name] = {op.key: (op.value, op.version) for op in ops}
    del found[b"$admin"]
    return found


def used(oplog: IOplog, storage: IStorage) -> MemoryNode:
    """Return a node with two databases, both of which have a snapshot."""
    node = MemoryNode(oplog, storage)
    for name in "de":
        node.admin(f"create-db {name} t", f"use-db {name} t", "set a 1", "set a 2", "set b 1")
    assert node.admin().ask("snapshot false $admin") == "ok \n"
    return node


def write(node: MemoryNode, *commands: str) -> None:
    """Run the commands on the database ``d``."""
    client = node.tcp()
    assert client.ask("use-db d t") == "ok \n"
    for command in commands:
        client.send(command)
    assert "error" not in client.received()


def test_a_node_without_a_log_continues_from_its_snapshots() -> None:
    storage, files = memory_storage(), SimulatedFiles()
    before = used(MemoryOplog(), storage)
    last = before.oplog.last.index
    node = MemoryNode(FileOplog(files, 1), storage)
    assert state(node) == state(before)
    assert (node.oplog.base, node.oplog.last.index, node.oplog.count) == (last, last, 0)
    write(node, "set a 3", "remove b", "set c 1")
    assert (node.oplog.first, node.oplog.count) == (last + 1, 3)
    # New timestamps are later than the loaded ones, although the clock of this node is behind.
    database = node.core.catalogue.by_name[b"d"]
    stamps = {op.key: op.stamp for shard in range(64) for op in database.entries(shard)}
    assert min(stamps[b"a"], stamps[b"c"]) > stamps[b"$$token"]
    again = MemoryNode(FileOplog(files, 1), storage)
    assert state(again) == state(node)
    assert again.oplog.base == last


@pytest.mark.parametrize("power_lost", [False, True])
def test_a_crash_at_any_step_of_a_start_without_a_log_keeps_the_snapshotted_data(
    power_lost: bool,
) -> None:
    storage = memory_storage()
    before = state(used(MemoryOplog(), storage))
    ended = 0
    for stop_at in range(12):
        files = SimulatedFiles()
        files.stop_at = stop_at
        try:
            write(MemoryNode(FileOplog(files, 1), storage), "set a 3")
        except Stopped:
            ended += 1
        files.restart(power_lost=power_lost)
        node = MemoryNode(FileOplog(files, 1), storage)
        found = state(node)
        written = found[b"d"].pop(b"a")
        assert written in ((b"2", 1), (b"3", 2))
        assert found == {**before, b"d": {k: v for k, v in before[b"d"].items() if k != b"a"}}
        write(node, "set z 1")
        files.restart()
        assert state(MemoryNode(FileOplog(files, 1), storage))[b"d"][b"z"] == (b"1", 0)
    assert 4 <= ended < 12


def test_the_new_log_begins_after_the_newest_entry_in_the_snapshots() -> None:
    storage = memory_storage()
    last = used(MemoryOplog(), storage).oplog.last.index
    for number, one in storage.snapshots.items():
        header = replace(one.header, index=one.header.index - 2)
        storage.files.contents[manifest_name(number)] = bytearray(
            encode([replace(one, header=header)])
        )
    assert MemoryNode(MemoryOplog(), storage).oplog.last.index == last


def test_a_node_that_is_not_new_refuses_to_start_without_its_log(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    storage = memory_storage()
    used(MemoryOplog(), storage)
    monkeypatch.setattr("nuntwist.testing.Node", Node)
    with pytest.raises(StartError, match="the end of the log is missing"):
        MemoryNode(MemoryOplog(), storage)


def test_a_log_that_is_too_short_but_not_empty_stops_the_start() -> None:
    storage, oplog = memory_storage(), MemoryOplog()
    used(MemoryOplog(), storage)
    MemoryNode(oplog, memory_storage()).admin("create-db x t")
    with pytest.raises(StartError, match="the end of the log is missing"):
        MemoryNode(oplog, storage)


@pytest.mark.parametrize("content", [b"", b"7 00000000\n", b"x", b"7"])
def test_a_damaged_base_file_of_the_log_stops_the_start(content: bytes) -> None:
    storage, files = memory_storage(), SimulatedFiles()
    used(MemoryOplog(), storage)
    write(MemoryNode(FileOplog(files, 1), storage), "set a 3")
    files.restart()
    files.contents[BASE] = bytearray(content)
    with pytest.raises(Exception, match=r"oplog\.base is damaged"):
        MemoryNode(FileOplog(files, 1), storage)


STEPS = st.lists(
    st.one_of(
        st.builds("set k{} {}".format, st.integers(0, 9), st.integers(0, 9)),
        st.builds("remove k{}".format, st.integers(0, 9)),
        st.sampled_from(["snapshot", "restart", "lose the log"]),
    ),
    max_size=40,
)


@given(STEPS)
def test_a_node_that_loses_its_log_returns_to_its_last_snapshot(steps: list[str]) -> None:
    storage, oplog = memory_storage(), ShortOplog()
    node = used(oplog, storage)
    snapshotted = state(node)
    for step in steps:
        if step == "snapshot":
            assert node.admin().ask("snapshot false $admin") == "ok \n"
            snapshotted = state(node)
        elif step == "restart":
            before = state(node)
            node = MemoryNode(oplog, storage)
            assert state(node) == before
        elif step == "lose the log":
            oplog = ShortOplog()
            node = MemoryNode(oplog, storage)
            assert state(node) == snapshotted
        else:
            write(node, step)
