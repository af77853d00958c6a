"""When the snapshotter writes a base (all keys) or a delta (changed keys), and failed writes."""

import errno
from collections.abc import Collection, Sequence
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import Deferred, execute

from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import LogEntry
from nuntwist.core.snapshots import snapshotter
from nuntwist.core.snapshots.snapshotter import COMMITTING
from nuntwist.errors import CorruptData, StorageUnavailable
from nuntwist.interfaces import ISnapshotWriter, SnapshotHeader
from nuntwist.model.ranges import EVERYTHING
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import LineConnection, MemoryNode, MemoryOplog
from nuntwist.testing.conformance.storage import load
from tests.support.memory_nodes.faulty import Threads
from tests.support.memory_nodes.simulated_files import SimulatedFiles

LIMITS = Limits(partitions=5, one_partition=20, delta_file=0)


class Recording(DiskStorage):
    """A storage that records its calls, and whose commits the test can fail or delay."""

    def __init__(self) -> None:
        super().__init__(SimulatedFiles(), execute)
        self.begun: list[tuple[int, int, list[int] | None]] = []
        self.wrote: dict[int, set[int]] = {}
        self.failing = False
        self.waiting: list[Deferred[None]] | None = None

    def begin(self, header: SnapshotHeader, changed: Collection[int] | None) -> ISnapshotWriter:
        reported = None if changed is None else sorted(changed)
        self.begun.append((header.database_id, header.partitions, reported))
        writer: Any = super().begin(header, changed)
        storage, write, commit = self, writer.write, writer.commit

        class Writer:
            abort = writer.abort

            def write(self, partition: int, entries: Sequence[LogEntry]) -> None:
                storage.wrote.setdefault(header.database_id, set()).add(partition)
                write(partition, entries)

            def commit(self) -> Deferred[None]:
                done: Deferred[None] = Deferred()
                if storage.waiting is not None:
                    storage.waiting.append(done)
                else:
                    done.callback(None)
                return done.addCallback(lambda _: self.finish())

            def finish(self) -> Deferred[None]:
                if storage.failing:
                    raise StorageUnavailable("no medium")
                finished: Deferred[None] = commit()
                return finished

        return Writer()  # type: ignore[return-value]  # it has all that is asked of one

    def taken(self) -> tuple[list[tuple[int, int, list[int] | None]], dict[int, set[int]]]:
        """Return and reset the record of begun snapshots and written partitions."""
        taken = self.begun, self.wrote
        self.begun, self.wrote = [], {}
        return taken


def contents(node: MemoryNode, name: bytes = b"d") -> dict[bytes, tuple[bytes | None, int]]:
    """Return the value and the version of each key in memory."""
    database = node.core.catalogue.by_name[name]
    entries = (op for shard in range(64) for op in database.entries(shard))
    return {op.key: (op.value, op.version) for op in entries}


def saved(storage: DiskStorage, number: int = 1) -> dict[bytes, tuple[bytes | None, int]]:
    """Return the value and the version of each key in the stored snapshot of a database."""
    newest = {op.key: op for op in load(storage)[number][1]}
    return {key: (op.value, op.version) for key, op in newest.items() if op.index}


def in_deltas(storage: DiskStorage) -> list[bytes]:
    """Return the sorted keys in the deltas of the first database."""
    header, ops = load(storage)[1]
    return (
        [] if header.base_entries is None else sorted(op.key for op in ops[header.base_entries :])
    )


@pytest.fixture
def storage() -> Recording:
    return Recording()


@pytest.fixture
def node(storage: Recording) -> MemoryNode:
    node = MemoryNode(MemoryOplog(), storage, LIMITS)
    node.admin("create-db d t")
    return node


def using(node: MemoryNode) -> LineConnection:
    client = node.tcp()
    assert client.ask("use-db d t") == "ok \n"
    return client


def fill(node: MemoryNode, count: int = 100) -> LineConnection:
    client = using(node)
    for number in range(count):
        client.send(f"set k{number} {number}")
    return client


def take(node: MemoryNode, command: str = "snapshot false d") -> str:
    return node.admin().ask(command)


def test_only_the_keys_that_changed_are_written(node: MemoryNode, storage: Recording) -> None:
    client = fill(node)
    assert take(node) == "ok \n"
    assert storage.taken() == ([(1, 5, None)], {1: {0, 1, 2, 3, 4}})
    assert take(node) == "ok \n"
    assert storage.taken() == ([(1, 5, [])], {})
    client.send("set k7 other")
    take(node)
    assert storage.taken() == ([(1, 6, [5])], {1: {5}})
    client.send("remove k8\nset new-key 1\nset new-key 2")
    take(node)
    assert saved(storage) == contents(node)
    client.send("remove k9\nset k9 again\nremove k9\nset gone 1\nremove gone")
    take(node)
    assert in_deltas(storage) == [b"gone", b"k7", b"k8", b"k9", b"new-key"]
    assert saved(storage) == contents(node)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("delta_file", "most", "deltas"), [(0, 99, 6), (80, 99, 2), (0, 3, 3)])
def test_a_new_base_replaces_deltas_that_are_large_or_many(
    monkeypatch: pytest.MonkeyPatch, restarts: bool, delta_file: int, most: int, deltas: int
) -> None:
    monkeypatch.setattr(snapshotter, "MAX_DELTAS", most)
    limits = Limits(partitions=5, one_partition=20, delta_file=delta_file)
    oplog, storage = MemoryOplog(), Recording()
    node = MemoryNode(oplog, storage, limits)
    node.admin("create-db d t")
    fill(node)
    for done in range(deltas + 2):
        take(node)
        assert storage.held[1].partitions == 5 + done % (deltas + 1)
        assert saved(storage) == contents(node)
        node = MemoryNode(oplog, storage, limits) if restarts else node
        using(node).send("\n".join(f"remove k{10 * done + number}" for number in range(4)))
    assert len(storage.files.names()) == 5 + 1


def test_a_rarely_written_database_still_gets_a_delta_after_the_log_was_trimmed() -> None:
    storage, oplog = Recording(), FileOplog(SimulatedFiles(), 1, limit=8 << 10)
    node = MemoryNode(oplog, storage, LIMITS)
    node.admin("create-db d t", "create-db busy t")
    for number in range(100):
        using(node).send(f"set k{number} 1")
        take(node, "snapshot false $admin")
    take(node, "snapshot true d")
    for number in range(200):
        node.admin("use-db busy t", f"set k {number}", "snapshot false $admin")
    node.admin("oplog-clean")
    assert oplog.first - 1 > storage.held[1].index
    using(node).send("remove k1")
    node.admin("use-db busy t", "set other 1", "snapshot false $admin")
    assert in_deltas(storage) == [b"k1"]
    assert saved(storage) == contents(node)


@pytest.mark.parametrize("trouble", ["long", "gap", "short", "damage", "old storage"])
def test_a_base_is_written_if_a_delta_is_not_possible(
    monkeypatch: pytest.MonkeyPatch, storage: Recording, trouble: str
) -> None:
    oplog = MemoryOplog()
    node = MemoryNode(oplog, storage, LIMITS)
    node.admin("create-db d t")
    client = fill(node)
    take(node)
    client.send("remove k1\n" + "set k2 new\n" * (100 if trouble == "long" else 1))
    read, begin = oplog.read, storage.begin

    def faulty_read(after: int) -> Any:
        if trouble == "damage":
            raise CorruptData("oplog", 0, "it is damaged")
        entries = [[op] for record in read(after) for op in record]
        return {"gap": entries[1:], "short": entries[:-1]}.get(trouble, entries)

    def old_begin(header: SnapshotHeader, changed: Collection[int] | None) -> ISnapshotWriter:
        if changed and trouble == "old storage":
            raise ValueError("partitions can be reused only if both snapshots have as many")
        return begin(header, changed)

    monkeypatch.setattr(oplog, "read", faulty_read)
    monkeypatch.setattr(storage, "begin", old_begin)
    assert take(node) == "ok \n"
    assert storage.taken()[0] == [(1, 5, None)] * 2
    assert saved(storage) == contents(node)


def test_snapshot_true_writes_a_new_base(node: MemoryNode, storage: Recording) -> None:
    fill(node)
    take(node)
    storage.taken()
    take(node, "snapshot true d")
    assert storage.taken() == ([(1, 5, None)], {1: {0, 1, 2, 3, 4}})


def test_a_database_has_one_partition_while_it_is_small_and_several_when_large(
    node: MemoryNode, storage: Recording
) -> None:
    client = fill(node, 5)
    take(node)
    client.send("set k1 changed")
    take(node)
    assert storage.taken()[0] == [(1, 1, None), (1, 2, [1])]
    fill(node, 50)
    take(node)
    assert storage.taken()[0] == [(1, 5, None)]
    for number in range(49):
        client.send(f"remove k{number}")
    take(node)
    assert storage.taken()[0] == [(1, 1, None)]
    assert saved(storage) == contents(node)


def test_the_first_snapshot_after_a_restart_adds_a_delta_to_the_stored_base(
    storage: Recording,
) -> None:
    oplog = MemoryOplog()
    node = MemoryNode(oplog, storage, LIMITS)
    node.admin("create-db d t")
    client = fill(node)
    take(node, "snapshot false $admin")
    storage.taken()
    client.send("set k3 later\nremove k4")
    again = MemoryNode(oplog, storage, LIMITS)
    take(again)
    assert storage.taken()[0] == [(1, 6, [5])]
    assert in_deltas(storage) == [b"k3", b"k4"]
    assert saved(storage) == contents(again) == contents(node)


def test_the_changes_of_a_failed_snapshot_are_written_by_the_next(
    node: MemoryNode, storage: Recording
) -> None:
    client = fill(node)
    take(node)
    before = saved(storage)
    client.send("set k1 new\nremove k2")
    storage.failing = True
    for _ in range(2):
        assert take(node) == "error storage unavailable: no medium \n"
        assert saved(storage) == before
    storage.failing = False
    client.send("remove k3")
    storage.taken()
    assert take(node) == "ok \n"
    assert storage.taken()[0] == [(1, 6, [5])]
    assert in_deltas(storage) == [b"k1", b"k2", b"k3"]
    assert saved(storage) == contents(node)


def test_changes_during_a_snapshot_are_written_by_the_next(
    node: MemoryNode, storage: Recording
) -> None:
    client = fill(node)
    take(node)
    storage.taken()
    storage.waiting = []
    client.send("set k1 new")
    admin = node.admin()
    admin.send("snapshot false d")
    node.settle()
    client.send("remove k2\nset k3 new")
    (done,), storage.waiting = storage.waiting, None
    done.callback(None)
    node.settle()
    assert admin.received() == "ok \n"
    storage.taken()
    take(node)
    assert storage.taken()[0] == [(1, 7, [6])]
    assert in_deltas(storage) == [b"k1", b"k2", b"k3"]
    assert saved(storage) == contents(node)


def test_a_key_removed_while_a_database_is_repartitioned_is_in_the_next_delta(
    node: MemoryNode, storage: Recording
) -> None:
    client = fill(node, 5)
    take(node)
    fill(node, 50)
    storage.waiting = []
    admin = node.admin()
    admin.send("snapshot false d")
    node.settle()
    client.send("remove k2")
    (done,), storage.waiting = storage.waiting, None
    done.callback(None)
    node.settle()
    storage.taken()
    take(node)
    assert in_deltas(storage) == [b"k2"]
    assert saved(storage) == contents(node)


def test_databases_are_committed_in_parallel_and_admin_is_committed_last(
    storage: Recording,
) -> None:
    node = MemoryNode(MemoryOplog(), storage, LIMITS)
    node.admin(*(f"create-db d{number} t" for number in range(7)))
    storage.waiting = []
    admin = node.admin()
    admin.send("snapshot false $admin")
    seen = 0
    while storage.waiting:
        node.settle()
        assert len(storage.waiting) <= COMMITTING
        if 0 in [number for number, *_ in storage.begun]:
            assert len(storage.waiting) == 1
            assert seen == 7
        storage.waiting.pop(0).callback(None)
        seen += 1
        node.settle()
    assert seen == 8
    assert admin.received() == "ok \n"
    listed = storage.held[0].databases
    assert listed == tuple((number + 1, b"d%d" % number) for number in range(7))


def test_a_round_begins_no_more_snapshots_after_a_failure(storage: Recording) -> None:
    node = MemoryNode(MemoryOplog(), storage, LIMITS)
    node.admin(*(f"create-db d{number} t" for number in range(5)))
    storage.failing = True
    assert take(node, "snapshot false $admin") == "error storage unavailable: no medium \n"
    assert len(storage.begun) <= 2
    assert storage.held == {}


def test_a_snapshot_that_succeeds_in_a_failed_round_is_not_repeated(storage: Recording) -> None:
    node = MemoryNode(MemoryOplog(), storage, LIMITS)
    node.admin(*(f"create-db d{number} t" for number in range(4)))
    admin = node.admin()
    storage.waiting = []
    admin.send("snapshot false $admin")
    node.settle()
    first, second = storage.waiting
    storage.waiting = None
    second.errback(StorageUnavailable("no medium"))
    node.settle()
    assert admin.received() == ""
    first.callback(None)
    node.settle()
    assert admin.received() == "error storage unavailable: no medium \n"
    # The round stopped before the other databases and $admin, so the log cannot be trimmed.
    assert sorted(storage.held) == [1]
    assert node.core.snapshots.trimmable_index() < 1
    storage.taken()
    assert take(node, "snapshot false $admin") == "ok \n"
    *others, last = (number for number, *_ in storage.taken()[0])
    assert (sorted(others), last) == ([2, 3, 4], 0)
    assert sorted(storage.held) == [0, 1, 2, 3, 4]


def test_databases_created_and_dropped_during_a_round_are_correct_after_a_restart(
    storage: Recording,
) -> None:
    oplog = MemoryOplog()
    node = MemoryNode(oplog, storage, LIMITS)
    node.admin("create-db d t", "create-db e t", "create-db f t")
    fill(node)
    storage.waiting = []
    admin = node.admin()
    admin.send("snapshot false $admin")
    node.settle()
    node.admin("create-db new t", "drop-db e", "drop-db f", "create-db f t")
    fill(node, 5)
    while storage.waiting:
        storage.waiting.pop(0).callback(None)
        node.settle()
    assert admin.received() == "ok \n"
    assert storage.held[0].databases == ((1, b"d"), (2, b"e"), (3, b"f"))
    # The log must be kept from the start of that round.
    covered = node.core.snapshots.trimmable_index()
    assert covered <= storage.held[0].index < oplog.last.index
    storage.waiting = None
    for _ in range(2):
        node = MemoryNode(oplog, storage, LIMITS)
        assert sorted(node.core.catalogue.by_name) == [b"$admin", b"d", b"f", b"new"]
        assert contents(node, b"f").keys() == {b"$$token"}
        assert sorted(storage.held) == [0, 1]


def test_the_snapshot_of_a_database_that_is_dropped_meanwhile_is_discarded(
    node: MemoryNode, storage: Recording
) -> None:
    fill(node)
    storage.waiting = []
    admin = node.admin()
    admin.send("snapshot false d")
    node.settle()
    node.admin("drop-db d")
    (done,), storage.waiting = storage.waiting, None
    done.callback(None)
    node.settle()
    assert storage.held == {}


@pytest.mark.parametrize("command", ["remove k1", "set k1 never", "increment k1"])
def test_a_snapshot_is_committed_only_after_the_log_is_flushed(command: str) -> None:
    files, threads, storage = SimulatedFiles(), Threads(), Recording()
    oplog = FileOplog(files, 1, threads, durability="disk")
    node = MemoryNode(oplog, storage, LIMITS)

    def settle() -> None:
        node.settle()
        while threads.calls:
            threads.run()
            node.settle()

    node.admin().send("create-db d t")
    settle()
    client = using(node)
    client.send("\n".join(f"set k{number} {number}" for number in range(100)))
    settle()
    admin = node.admin()
    admin.send("snapshot false d")
    settle()
    assert admin.received() == "ok \n"
    before = saved(storage)
    client.send(command)
    admin.send("snapshot true d")
    node.settle()
    files.failing["sync"] = errno.EIO
    settle()
    # The failed flush has ended the process, so there is no response.
    assert admin.received() == ""
    assert saved(storage) == before
    files.restart()
    again = MemoryNode(FileOplog(files, 1), storage, LIMITS)
    take(again)
    assert saved(storage) == contents(again)
    assert before.items() - contents(again).items() <= {(b"k1", (b"1", 0))}


@pytest.mark.parametrize("durability", ["os", "interval", "disk"])
def test_a_delta_has_the_writes_that_still_wait_for_the_disk(durability: str) -> None:
    threads, storage = Threads(), Recording()
    oplog = FileOplog(SimulatedFiles(), 1, threads, durability=durability)
    node = MemoryNode(oplog, storage, LIMITS)
    admin = node.admin()

    def ask(*lines: str) -> None:
        admin.send("\n".join(lines))
        node.settle()
        while threads.calls:
            threads.run()
            node.settle()
        assert admin.received().count("ok \n") == len(lines)

    ask("create-db d t", "use-db d t", *(f"set k{number} 1" for number in range(100)))
    ask("snapshot false $admin")
    oplog.sync()
    ask("set k1 new", "remove k2", "snapshot false $admin")
    assert in_deltas(storage) == [b"k1", b"k2"]
    # The snapshot must be complete, because a node that loses its disk starts from it alone.
    assert saved(storage) == contents(node)


STEPS = st.lists(
    st.one_of(
        st.builds("set k{} {}".format, st.integers(0, 40), st.integers(0, 9)),
        st.builds("remove k{}".format, st.integers(0, 40)),
        st.sampled_from(["snapshot false d", "snapshot true d", "snapshot false $admin"]),
        st.sampled_from(["fail", "work", "restart"]),
    ),
    max_size=60,
)


@given(STEPS, st.sampled_from([0.25, 50.0]))
def test_snapshots_match_the_state_after_random_writes_failures_and_restarts(
    steps: list[str], deltas: float
) -> None:
    oplog, storage = MemoryOplog(), Recording()
    limits = Limits(partitions=3, one_partition=10, deltas=deltas, delta_file=0)
    node = MemoryNode(oplog, storage, limits)
    node.admin("create-db d t")
    client, admin = using(node), node.admin()
    for step in steps:
        if step in ("fail", "work"):
            storage.failing = step == "fail"
        elif step == "restart":
            before = contents(node)
            node = MemoryNode(oplog, storage, limits)
            client, admin = using(node), node.admin()
            assert contents(node) == before
            listed = node.core.catalogue.by_name[b"d"].key_index.scan(EVERYTHING, 100)
            assert [key for key in listed if key != b"$connections"] == sorted(before)
        elif step.startswith("snapshot"):
            response = admin.ask(step)
            assert (response == "ok \n") is not storage.failing
            if not storage.failing:
                assert saved(storage) == contents(node)
        else:
            client.send(step)
