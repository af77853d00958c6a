"""The state that a node recovers after it was killed at any moment."""

import contextlib
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from nuntwist.base.log_entry import SET, LogEntry
from nuntwist.errors import StartError, StorageUnavailable
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.storage.snapshots.stores.manifest import manifest_name
from nuntwist.testing import MemoryNode
from tests.support.cases import near, sample
from tests.support.memory_nodes.restarts import (
    LOG,
    State,
    killed,
    recover,
    snapshot,
    start,
    state,
    using,
)
from tests.support.memory_nodes.simulated_files import SimulatedFiles, Stopped

pytestmark = pytest.mark.many_cases


# -- dropped databases -----------------------------------------------------------------------------


def snapshot_of(files: SimulatedFiles, number: int) -> dict[str, bytes]:
    """Return the names and contents of the snapshot files of a database."""
    begins = (f"database-{number}.", f"database-{number}-")
    return {name: bytes(files.contents[name]) for name in files.names() if name.startswith(begins)}


def put_back(files: SimulatedFiles, saved: dict[str, bytes]) -> None:
    """Restore files to the saved contents."""
    files.contents.update({name: bytearray(content) for name, content in saved.items()})


@pytest.mark.parametrize("admin_first", [False, True])
def test_a_dropped_database_stays_dropped(admin_first: bool) -> None:
    files = SimulatedFiles()
    node = start(files)
    admin = node.admin("create-db d t", "create-db e t")
    using(node).ask("set k v")
    if admin_first:
        snapshot(node)
    else:
        admin.ask("snapshot true d")
    left = snapshot_of(files, 1)
    assert admin.ask("drop-db d") == "drop-db success\nok \n"
    assert manifest_name(1) not in files.contents
    # Simulate a kill that leaves the snapshot of the dropped database behind. Do so twice: before
    # and after the node has taken a new snapshot.
    files = killed(files)
    put_back(files, left)
    node = start(files)
    assert b"d" not in state(node)
    assert manifest_name(1) not in files.contents
    snapshot(node)
    files = killed(files)
    put_back(files, left)
    again = start(files)
    assert set(state(again)) == {b"$admin", b"e"}
    assert again.admin("use-db $admin nun-pwd").ask("get d") == "value <Empty>\nok \n"
    assert manifest_name(1) not in files.contents


def test_a_recreated_database_does_not_load_the_snapshot_of_its_predecessor() -> None:
    files = SimulatedFiles()
    node = start(files)
    admin = node.admin("create-db d t")
    using(node).ask("set k old")
    snapshot(node)
    left = snapshot_of(files, 1)
    admin.send("drop-db d")
    admin.send("create-db d t newer")
    using(node).ask("set new v")
    for snapshotted in (False, True):
        if snapshotted:
            snapshot(node)
        files = killed(files)
        put_back(files, left)
        again = start(files)
        assert again.node.core.catalogue.by_name[b"d"].strategy == b"newer"
        client = using(again)
        assert client.ask("get k") == "value <Empty>\nok \n"
        assert client.ask("get new") == "value v\nok \n"
        assert manifest_name(1) not in files.contents
        node = again


def test_a_database_whose_snapshot_is_newer_than_that_of_admin_is_recovered() -> None:
    files = SimulatedFiles()
    node = start(files)
    admin = node.admin("create-db d t")
    snapshot(node)
    admin.send("create-db e t")
    using(node, "e").ask("set k v")
    admin.send("snapshot true e")
    again = start(killed(files))
    assert state(again) == state(node)
    assert using(again, "e").ask("get k") == "value v\nok \n"


def test_a_snapshot_of_admin_includes_all_changed_databases() -> None:
    files = SimulatedFiles()
    node = start(files)
    admin = node.admin("create-db d t")
    using(node).ask("set k v")
    assert admin.ask("snapshot true $admin") == "ok \n"
    assert manifest_name(1) in files.contents
    assert state(start(killed(files))) == state(node)


# -- a log that is too short -----------------------------------------------------------------------


def test_a_log_that_ends_before_a_snapshot_stops_the_start() -> None:
    files = SimulatedFiles()
    node = start(files)
    node.admin("create-db d t")
    client = using(node)
    for number in range(5):
        client.send(f"set early{number} v")
    cut = node.oplog.size
    for number in range(5):
        client.send(f"set late{number} v")
    snapshot(node)
    (outcome,) = recover(killed(files, cut))
    assert isinstance(outcome, Failure)
    assert outcome.check(StartError)
    assert "log ends at index 6" in str(outcome.value)
    assert "index 11" in str(outcome.value)
    assert recover(killed(files)) == [0]


def test_a_snapshot_entry_beyond_the_end_of_the_log_stops_the_start() -> None:
    """The entries of a snapshot may be newer than the log index in its header."""
    files = SimulatedFiles()
    node = start(files)
    admin = node.admin("create-db d t", "create-db e t")
    client = using(node)
    admin.protocol.dataReceived(b"snapshot true d\n")
    cut = node.oplog.size
    client.protocol.dataReceived(b"set k v\n")
    node.settle()
    assert admin.received() == "ok \n"
    (outcome,) = recover(killed(files, cut))
    assert isinstance(outcome, Failure)
    assert outcome.check(StartError)
    assert state(start(killed(files)))[b"d"] == state(node)[b"d"]


def test_a_snapshot_is_committed_only_after_the_log_is_flushed() -> None:
    files = SimulatedFiles()
    node = start(files)
    admin = node.admin("create-db d t")
    done: Deferred[None] = Deferred()
    asked: list[int] = []

    def sync() -> Deferred[Any]:
        asked.append(node.oplog.last.index)
        return done

    node.oplog.sync = sync  # type: ignore[method-assign]
    admin.send("snapshot true d")
    node.settle()
    assert asked == [1]
    assert manifest_name(1) not in files.contents
    done.callback(None)
    node.settle()
    assert admin.received() == "ok \n"
    assert manifest_name(1) in files.contents


def test_no_snapshot_is_stored_if_the_flush_of_the_log_fails() -> None:
    files = SimulatedFiles()
    node = start(files)
    admin = node.admin("create-db d t")
    failed: Deferred[None] = Deferred()
    node.oplog.sync = lambda: failed  # type: ignore[method-assign]
    admin.send("snapshot true d")
    failed.errback(StorageUnavailable("no medium"))
    node.settle()
    assert admin.received() == "error storage unavailable: no medium \n"
    assert not any(name.startswith("database-") for name in files.contents)


# -- missing snapshots -----------------------------------------------------------------------------


def test_a_database_without_its_snapshot_stops_the_start() -> None:
    files = SimulatedFiles()
    node = start(files)
    node.admin("create-db d t", "use-db $admin nun-pwd", "set like-a-database {}")
    using(node).ask("set k v")
    snapshot(node)
    before = state(node)
    left = killed(files)
    del left.contents[manifest_name(1)]
    names = left.names()
    (outcome,) = recover(left)
    assert isinstance(outcome, Failure)
    assert outcome.check(StartError)
    assert "snapshot of the database d, number 1, is missing" in str(outcome.value)
    assert left.names() == names
    # Follow the advice of the error: without any snapshots, the whole log is replayed.
    for name in snapshot_of(left, 0) | snapshot_of(left, 1):
        del left.contents[name]
    assert state(start(left)) == before


def test_a_log_that_begins_too_late_stops_the_start() -> None:
    files = SimulatedFiles()
    node = start(files)
    node.admin("create-db d t")
    client = using(node)
    for number in range(20):
        client.send(f"set k{number} v")
    snapshot(node)
    left = killed(files)
    log = FileOplog(left, 1, limit=node.oplog.size)
    log.open()
    # The next segment starts only after the full one has been flushed.
    log.sync()
    log.append(log.last.epoch, [LogEntry(b"v", 0, 22, log.last_stamp + 1, SET, 1, b"late")], 22)
    log.append(log.last.epoch, [LogEntry(b"v", 0, 23, log.last_stamp + 1, SET, 1, b"later")], 23)
    log.forget(21, keep=0)
    log.close()
    assert recover(killed(left)) == [2]
    del left.contents[manifest_name(0)]
    (outcome,) = recover(left)
    assert isinstance(outcome, Failure)
    assert outcome.check(StartError)
    assert "log begins with index 22, but the snapshots cover no more than index 0" in str(
        outcome.value
    )


def test_the_snapshot_of_a_dropped_database_is_removed_after_the_log_is_flushed() -> None:
    files = SimulatedFiles()
    node = start(files)
    admin = node.admin("create-db d t")
    snapshot(node)
    done: Deferred[None] = Deferred()
    node.oplog.sync = lambda: done  # type: ignore[method-assign]
    assert admin.ask("drop-db d") == "drop-db success\nok \n"
    assert manifest_name(1) in files.contents
    done.callback(None)
    assert manifest_name(1) not in files.contents


def test_a_snapshot_that_a_drop_could_not_remove_is_removed_at_the_next_start() -> None:
    files = SimulatedFiles()
    node = start(files)
    admin = node.admin("create-db d t")
    snapshot(node)
    failed: Deferred[None] = Deferred()
    failed.errback(StorageUnavailable("no medium"))
    node.oplog.sync = lambda: failed  # type: ignore[method-assign]
    assert admin.ask("drop-db d") == "drop-db success\nok \n"
    assert manifest_name(1) in files.contents
    left = killed(files)
    assert b"d" not in state(start(left))
    assert manifest_name(1) not in left.contents


# -- a crash at any moment -------------------------------------------------------------------------


def test_a_log_that_ends_at_any_byte_recovers_the_state_of_its_last_whole_record() -> None:
    files = SimulatedFiles()
    node = start(files)
    admin = node.admin()
    moments: list[tuple[int, State]] = [(0, state(node))]

    def note() -> None:
        moments.append((node.oplog.size, state(node)))

    for command in ("create-db d t", "create-db e t arbiter"):
        admin.send(command)
        note()
    client = using(node)
    for command in (
        "set a 1\nset b 2\nset a 3",
        "increment n 5",
        "remove a",
        "set-safe b 7 x",
        "set a again",
    ):
        client.send(command)
        note()
    admin.send("drop-db d")
    note()
    assert node.oplog.size == len(files.contents[LOG])
    for size in near((end for end, _ in moments), node.oplog.size):
        expected = [known for end, known in moments if end <= size][-1]
        assert state(start(killed(files, size))) == expected, size


def test_strategies_users_permissions_and_conflicts_survive_a_restart() -> None:
    files = SimulatedFiles()
    node = start(files)
    node.admin(
        "create-db c t arbiter",
        "use-db c t",
        "create-user ana secret",
        "set-permissions ana r a*",
    )
    arbiter = using(node, "c")
    arbiter.send("arbiter")
    arbiter.send("set-safe k 5 v")
    assert "unresolved" in arbiter.ask("set-safe k 1 w")
    for snapshotted in (False, True):
        if snapshotted:
            snapshot(node)
        again = start(killed(files))
        database = again.node.core.catalogue.by_name[b"c"]
        before = node.core.catalogue.by_name[b"c"]
        assert database.strategy == b"arbiter"
        assert database.conflicts == before.conflicts != {}
        ana = again.tcp()
        assert ana.ask("use-db c ana wrong") == "error Invalid token \n"
        assert ana.ask("use-db c ana secret") == "ok \n"
        assert ana.ask("get abc") == "value <Empty>\nok \n"
        assert ana.ask("get b").startswith("permission denied\n")
        waiting = using(again, "c")
        number = next(iter(database.conflicts[b"k"])).rpartition(b"_")[2].decode()
        assert f"resolve {number} c " in waiting.ask("arbiter")
        assert waiting.ask(f"resolve {number} c k 6 settled") == "ok \n"
        assert waiting.ask("get-safe k") == "value-version 7 settled\nok \n"


def test_open_conflicts_keep_their_order_and_their_base_version_after_a_restart() -> None:
    """A snapshot stores neither the order nor the base version, so recovery must derive both from
    the conflict keys."""
    files = SimulatedFiles()
    node = start(files)
    node.admin("create-db c t arbiter")
    arbiter = using(node, "c")
    arbiter.send("arbiter")
    for key, version in (("one", 8), ("two", 3)):
        arbiter.send(f"set-safe {key} {version} first")
    for number in range(9):
        arbiter.send(f"set-safe {'one' if number % 3 else 'two'} 1 value-{number}")
    before = node.core.catalogue.by_name[b"c"]
    asked = [
        (key, number.decode().rpartition("_")[2])
        for key, pending in before.conflicts.items()
        for number in pending
    ]
    for snapshotted in (False, True):
        if snapshotted:
            snapshot(node)
        again = start(killed(files))
        after = again.node.core.catalogue.by_name[b"c"]
        assert list(after.conflicts.items()) == list(before.conflicts.items())
        client = using(again, "c")
        client.send("arbiter")
        for key, number in asked:
            assert client.ask(f"resolve {number} c {key.decode()} 0 settled") == "ok \n"
        assert client.ask("get-safe one") == "value-version 10 settled\nok \n"
        assert client.ask("get-safe two") == "value-version 5 settled\nok \n"


@pytest.mark.parametrize("snapshotted", [False, True])
def test_the_base_version_survives_a_restart_after_the_first_conflict_is_resolved(
    snapshotted: bool,
) -> None:
    files = SimulatedFiles()
    node = start(files)
    node.admin("create-db c t arbiter")
    arbiter = using(node, "c")
    arbiter.send("arbiter\nset-safe k 8 first\nset-safe k 1 second\nset-safe k 1 third")
    database = node.core.catalogue.by_name[b"c"]
    first, second = (key.decode().rpartition("_")[2] for key in database.conflicts[b"k"])
    assert arbiter.ask(f"resolve {first} c k 0 one").endswith("ok \n")
    if snapshotted:
        snapshot(node)
    client = using(start(killed(files)), "c")
    assert client.ask(f"resolve {second} c k 0 two") == "ok \n"
    assert client.ask("get-safe k") == "value-version 10 two\nok \n"


def test_the_version_before_a_removal_does_not_affect_a_later_conflict() -> None:
    node = start(SimulatedFiles())
    node.admin("create-db c t arbiter")
    client = using(node, "c")
    client.send("arbiter\nset-safe k 8 first\nset-safe k 1 second")
    for expected in (10, 3):
        database = node.core.catalogue.by_name[b"c"]
        (conflict,) = database.conflicts[b"k"]
        number = conflict.decode().rpartition("_")[2]
        assert client.ask(f"resolve {number} c k 2 settled").endswith("ok \n")
        assert client.ask("get-safe k") == f"value-version {expected} settled\nok \n"
        client.send("remove k\nset-safe k -5 again")


class Scenario:
    """Runs a fixed list of steps on files that may simulate a crash in any of them.

    :ivar states: the state of the node after each completed step.
    :ivar safe: the number of states up to the last snapshot, which survive a power loss.
    """

    def __init__(self, files: SimulatedFiles, log_limit: int) -> None:
        self.files = files
        self.log_limit = log_limit
        self.states: list[State] = []
        self.safe = 0

    def run(self) -> None:
        """Run the steps in order.

        :raise Stopped: when the files simulate a crash.
        """
        node = start(self.files, self.log_limit)
        self.note(node)
        admin = node.admin()
        for step in STEPS_TO_END_IN:
            if step == "snapshot":
                self.snapshot(node)
            elif ": " in step:
                name, _, command = step.partition(": ")
                client = node.tcp()
                client.send(f"use-db {name} t")
                client.send(command)
            else:
                admin.send(step)
            node.settle()
            self.note(node)
            if step == "snapshot":
                self.safe = len(self.states)

    def snapshot(self, node: MemoryNode) -> None:
        node.core.snapshots.take_changed().addErrback(lambda _: None)

    def note(self, node: MemoryNode) -> None:
        stop_at = self.files.stop_at
        if stop_at is not None and self.files.steps > stop_at:
            raise Stopped
        self.states.append(state(node))


STEPS_TO_END_IN = (
    "create-db d t",
    "create-db e t newer",
    "d: set a 1",
    "e: set b 1",
    "snapshot true d",
    "d: set a 2",
    "drop-db e",
    "snapshot",
    "create-db e t",
    "e: increment n 4",
    "d: remove a",
    "snapshot true e",
    "drop-db d",
    "create-db d t arbiter",
    "d: set z 1",
    "snapshot",
    "e: set b 2",
    "drop-db d",
    "drop-db e",
    "create-db d t",
    "snapshot",
    "d: set last 1",
)


@pytest.mark.parametrize("power_lost", [False, True], ids=["killed", "power lost"])
@pytest.mark.parametrize("log_limit", [1 << 30, 1_500], ids=["whole log", "cut log"])
def test_a_crash_at_any_disk_operation_recovers_a_recent_consistent_state(
    power_lost: bool, log_limit: int
) -> None:
    whole = Scenario(SimulatedFiles(), log_limit)
    whole.run()
    assert whole.files.steps > 60
    assert (LOG in whole.files.contents) == (log_limit > 1_500)
    for stop_at in sample(range(whole.files.steps + 1), 25):
        files = SimulatedFiles()
        files.stop_at = stop_at
        cut = Scenario(files, log_limit)
        with contextlib.suppress(Stopped):
            cut.run()
        done = len(cut.states)
        assert cut.states == whole.states[:done]
        files.restart(power_lost=power_lost)
        earliest = cut.safe - 1 if power_lost else done - 1
        possible = whole.states[max(0, earliest) : done + 1]
        node = start(files, log_limit)
        found = state(node)
        assert found in possible, stop_at
        # A second restart gives the same state, both before and after a new snapshot.
        assert state(start(killed(files), log_limit)) == found, stop_at
        snapshot(node)
        assert state(start(killed(files), log_limit)) == found, stop_at
        left = {name for name in files.names() if name.startswith("database-")}
        by_id = node.core.catalogue.by_id
        assert left == {name for number in by_id for name in snapshot_of(files, number)}, stop_at


COMMANDS = st.one_of(
    st.builds(
        "{} {}".format,
        st.sampled_from(["set", "set", "set"]),
        st.builds("k{} {}".format, st.integers(0, 5), st.integers(0, 99)),
    ),
    st.builds("remove k{}".format, st.integers(0, 5)),
    st.builds("increment n{}".format, st.integers(0, 2)),
    st.builds("set-safe k{} {} v".format, st.integers(0, 5), st.integers(-1, 9)),
    st.builds("set-permissions u{} r a{}".format, st.integers(0, 1), st.integers(0, 9)),
)
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("run"), st.sampled_from("de"), st.lists(COMMANDS, max_size=5)),
        st.tuples(st.sampled_from(["create", "drop", "snapshot"]), st.sampled_from("de")),
        st.tuples(st.sampled_from(["all", "restart", "stop"])),
    ),
    max_size=25,
)


Model = dict[str, dict[str, str]]


def follow(model: Model, name: str, command: str) -> None:
    """Apply an accepted command to the model, as the protocol specifies."""
    word, key, *rest = command.split(" ", 2)
    values = model[name]
    if word == "set":
        values[key] = rest[0]
    elif word == "set-safe":
        values[key] = rest[0].partition(" ")[2]
    elif word == "remove":
        values.pop(key, None)
    elif word == "increment":
        values[key] = str(int(values.get(key, "0")) + 1)


def plain_values(node: MemoryNode) -> Model:
    """Return the values of all keys that do not start with ``$``, by database."""
    return {
        name.decode(): {
            key.decode(): (value or b"").decode()
            for key, (value, _) in values.items()
            if not key.startswith(b"$")
        }
        for name, values in state(node).items()
        if name != b"$admin"
    }


@given(STEPS)
def test_the_state_matches_a_model_after_random_writes_snapshots_and_restarts(
    steps: list[tuple[Any, ...]],
) -> None:
    files = SimulatedFiles()
    node = start(files)
    admin = node.admin()
    model: Model = {}
    for step in steps:
        if step[0] == "run":
            client = node.tcp()
            client.send("auth nun nun-pwd")
            client.ask(f"use-db {step[1]} t")
            for command in step[2]:
                if client.ask(command).endswith("ok \n"):
                    follow(model, step[1], command)
        elif step[0] == "create":
            if admin.ask(f"create-db {step[1]} t").endswith("ok \n"):
                model[step[1]] = {}
        elif step[0] == "drop":
            if admin.ask(f"drop-db {step[1]}").endswith("ok \n"):
                del model[step[1]]
        elif step[0] == "snapshot":
            admin.send(f"snapshot true {step[1]}")
        elif step[0] == "all":
            snapshot(node)
        else:
            if step[0] == "stop":
                snapshot(node)
            before = state(node)
            files = killed(files)
            node = start(files)
            admin = node.admin()
            assert state(node) == before
        assert plain_values(node) == model
    before = state(node)
    files = killed(files)
    again = start(files)
    assert state(again) == before
    # Writes after the restart are recovered too, so no log index was reused.
    again.admin("create-db last t")
    using(again, "last").ask("set after v")
    assert state(start(killed(files)))[b"last"] == state(again)[b"last"]


def test_a_rolled_back_log_repeats_no_version_while_the_clock_is_behind() -> None:
    files = SimulatedFiles()
    first = start(files)
    first.clock.advance(3_600.0)
    first.admin("create-db d tok")
    versions = set()
    for seed in (2, 3):
        left = killed(files)
        node = MemoryNode(FileOplog(left, 1), DiskStorage(left, maybeDeferred), seed=seed)
        versions.add(node.page("d").call("set", key="k", value=seed)["version"])
    assert len(versions) == 2
