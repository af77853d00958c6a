"""Installing a full sync on a secondary: what clients notice, and what a crash leaves behind."""

import contextlib
import errno

import pytest
from twisted.internet.defer import fail

from nuntwist.base.log_entry import Epoch
from nuntwist.cli.oplog.repair import _repair
from nuntwist.cluster.full_sync.receiver import RETRY_SECONDS as AGAIN
from nuntwist.cluster.full_sync.state_file import NAME
from nuntwist.core.snapshots.schedule import RETRY_SECONDS
from nuntwist.errors import StartError, StorageUnavailable
from nuntwist.interfaces import IOplog
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.segment import SEGMENT_HEAD
from nuntwist.storage.snapshots.stores.manifest import manifest_name
from nuntwist.testing import LineConnection
from tests.support.memory_nodes.held_threads import Threads
from tests.support.memory_nodes.simulated_files import Stopped
from tests.support.memory_sets.full_sync_pair import FullSyncPair, own_writes, trim, whole

OWN = "divergent-3-1.op"
"""The file in which the secondary saves its whole divergent log."""


@pytest.fixture
def pair() -> FullSyncPair:
    """Return a primary and a secondary that has divergent writes."""
    pair = FullSyncPair()
    pair.fill(30, 10)
    own_writes(pair)
    return pair


def client(pair: FullSyncPair, name: str = "d") -> LineConnection:
    found = pair.secondary.tcp()
    assert found.ask(f"use-db {name} t") == "ok \n"
    return found


# -- clients ---------------------------------------------------------------------------------------


def shared(keys: int = 0, kind: type[FullSyncPair] = FullSyncPair) -> FullSyncPair:
    """Return two nodes that replicated the database ``s`` until the secondary fell far behind."""
    pair = kind()
    pair.connect()
    pair.admin.send("create-db s t")
    pair.admin.send("use-db s t")
    for number in range(keys):
        pair.admin.send(f"set own{number} 1")
    for key in "abcd":
        pair.admin.send(f"set {key} 1")
    pair.admin.send("create-user ann pwd")
    pair.admin.send("set-permissions ann r a")
    pair.run(1.0)
    assert pair.same()
    assert pair.placed == 0
    pair.disconnect()
    pair.admin.send("set a 2")
    pair.admin.send("remove b")
    pair.admin.send("set e 1")
    pair.fill(5, 5)
    pair.admin.send("use-db s t")
    return pair


def test_a_watcher_is_notified_of_the_changed_keys_and_keeps_its_watches() -> None:
    pair = shared()
    watcher = client(pair, "s")
    for key in "abcdef":
        assert watcher.ask(f"watch {key}") == "ok \n"
    pair.connect()
    pair.run(1.0)
    assert pair.placed == 1
    assert sorted(watcher.received().split("\n")[:-1]) == [
        "changed a 2",
        "changed e 1",
        "changed-version a 1 2",
        "changed-version e 0 1",
        "removed b",
    ]
    assert pair.secondary.node.core.counters.full_sync_changed_watches == 3
    assert watcher.ask("get a") == "value 2\nok \n"
    pair.admin.send("set c 7")
    pair.run(1.0)
    assert watcher.received() == "changed c 7\nchanged-version c 1 7\n"


def test_sessions_and_connection_counts_survive_and_the_new_permissions_apply() -> None:
    pair = shared()
    user = pair.secondary.tcp()
    assert user.ask("use-db s ann pwd") == "ok \n"
    pair.admin.send("set-permissions ann r d")
    other = client(pair, "s")
    counted = other.ask("get-safe $connections")
    pair.connect()
    pair.run(1.0)
    assert pair.placed == 1
    assert other.ask("get-safe $connections") == counted
    assert user.ask("get d") == "value 1\nok \n"
    assert "permission denied" in user.ask("get a")
    user.close()
    assert "value-version" in other.ask("get-safe $connections") != counted
    database = pair.secondary.node.core.catalogue.by_name[b"s"]
    assert len(database.sessions) == 1


def test_the_watchers_of_a_database_that_the_full_sync_drops_are_disconnected() -> None:
    pair = shared()
    there = pair.secondary.admin("use-db $admin nun-pwd", "watch s", "watch d")
    watcher = client(pair, "s")
    watcher.ask("watch a")
    pair.admin.send("drop-db s")
    trim(pair.primary)
    pair.connect()
    pair.run(1.0)
    assert pair.same()
    assert watcher.received() == "error the database was dropped \n"
    assert watcher.closed
    assert there.received() == "removed s\nchanged d {}\nchanged-version d 0 {}\n"


def test_clients_are_disconnected_if_their_database_is_replaced_by_one_with_its_id() -> None:
    pair = FullSyncPair()
    pair.admin.send("create-db d t")
    trim(pair.primary)
    pair.following.lead(Epoch(3, 2))
    admin = pair.secondary.admin()
    pair.secondary.oplog.replace(pair.primary.oplog.last, lambda: None)
    number = pair.primary.node.core.catalogue.by_name[b"d"].number
    pair.secondary.node.core.pipeline.journal.reset(number - 1, 0)
    pair.secondary.oplog.replace(
        pair.secondary.oplog.last.__class__(Epoch(2, 2), number - 1), lambda: None
    )
    pair.run(0.5)
    admin.send("create-db d other")
    assert pair.secondary.node.core.catalogue.by_name[b"d"].number == number
    pair.following.stand_by(has_primary=True)
    mine = pair.secondary.tcp()
    assert mine.ask("use-db d other") == "ok \n"
    framed = pair.secondary.ws()
    assert framed.ask("use-db d other") == ["ok \n"]
    pair.primary.admin("use-db d t", "set k 1")
    trim(pair.primary)
    pair.connect()
    pair.run(1.0)
    assert pair.placed == 1
    assert pair.same()
    # A login with the token of the old database gives no access to the new one.
    assert mine.closed
    assert framed.received_frames()[-1] == (8, b"\x03\xe9the database was replaced")
    assert "Invalid token" in pair.secondary.tcp().ask("use-db d other")
    assert client(pair).ask("get k") == "value 1\nok \n"


@pytest.mark.many_cases
def test_a_listing_that_spans_a_full_sync_returns_the_keys_from_before_it() -> None:
    pair = shared(keys=3_000)
    pair.admin.send("remove own1")
    reader = client(pair, "s")
    pair.on_placed = lambda: reader.protocol.dataReceived(b"keys\n")
    reader.protocol.dataReceived(b"keys\n")
    pair.delay = 0.0
    pair.connect()
    pair.run(1.0)
    assert pair.placed == 1
    responses = [line for line in reader.received().split("\n") if line.startswith("keys")]
    before, after = (response.removeprefix("keys ,").split(",") for response in responses)
    assert {"own0", "own1", "own2", "b"} <= set(before)
    assert set(before) - set(after) == {"own1", "b"}
    assert set(after) - set(before) == {"e"}
    assert pair.same()


# -- the log ---------------------------------------------------------------------------------------


def test_the_divergent_entries_of_the_secondary_are_saved_in_a_file(pair: FullSyncPair) -> None:
    whole_log = pair.secondary.oplog.records(0, 1 << 20)
    pair.connect()
    pair.run()
    assert pair.files.contents[OWN] == SEGMENT_HEAD + whole_log
    assert pair.same()


def test_only_the_entries_after_the_commit_index_are_saved(pair: FullSyncPair) -> None:
    pair.following.commit(20)
    tail = pair.secondary.oplog.records(20, 1 << 20)
    pair.connect()
    pair.run()
    assert pair.files.contents["divergent-3-21.op"] == SEGMENT_HEAD + tail


def test_only_the_entries_after_the_point_of_divergence_are_saved_if_it_is_known(
    pair: FullSyncPair,
) -> None:
    tail = pair.secondary.oplog.records(30, 1 << 20)
    pair.connect()
    pair.receiver.wanted(30)
    pair.run()
    assert pair.files.contents["divergent-3-31.op"] == SEGMENT_HEAD + tail
    assert OWN not in pair.files.contents
    assert pair.same()


def test_no_file_is_saved_if_all_entries_are_committed() -> None:
    pair = shared()
    pair.following.commit(pair.secondary.oplog.last.index)
    pair.connect()
    pair.run()
    assert pair.same()
    assert not [name for name in pair.files.contents if name.startswith("divergent")]


class Late(FullSyncPair):
    """A pair in which the test controls when the secondary flushes its log."""

    def make_log(self) -> IOplog:
        self.threads = Threads()
        return FileOplog(self.files, 2, self.threads, durability="disk")


def test_commands_that_wait_for_a_flush_fail_when_a_full_sync_replaces_the_log() -> None:
    pair = shared(kind=Late)
    assert isinstance(pair, Late)
    pair.following.lead(Epoch(3, 2))
    writer, reader, watcher = client(pair, "s"), client(pair, "s"), client(pair, "s")
    for key in "abx":
        watcher.ask(f"watch {key}")
    pair.threads.hold = True
    writer.send("set x never")
    reader.send("get x")
    reader.send("get a")
    assert (writer.received(), watcher.received()) == ("", "")
    pair.following.stand_by(has_primary=True)
    assert "outcome unknown" in writer.received()
    pair.connect()
    pair.run(1.0)
    # Let the thread that saves the divergent entries finish while the flush is still pending.
    pair.threads.run_one(-1)
    pair.run(1.0)
    assert pair.placed == 1
    assert reader.received().count("outcome unknown") == 2
    notifications = watcher.received()
    assert "never" not in notifications
    assert {"changed a 2", "removed b"} <= set(notifications.split("\n"))
    while pair.threads.busy:
        pair.threads.run_one()
        pair.run(0.1)
    pair.threads.hold = False
    pair.run(1.0)
    assert pair.saved == 1
    assert pair.same()
    pair.admin.send("set x now")
    pair.run(1.0)
    assert pair.same()
    assert watcher.received() == "changed x now\nchanged-version x 0 now\n"


def test_with_the_majority_concern_the_new_state_is_hidden_until_it_is_committed() -> None:
    pair = shared()
    pair.secondary.node.core.pipeline.journal.require_majority(True)
    pair.commits = False
    watcher, reader = client(pair, "s"), client(pair, "s")
    for key in "ab":
        watcher.ask(f"watch {key}")
    pair.connect()
    pair.run(1.0)
    assert pair.placed == 1
    assert (watcher.received(), reader.ask("get a")) == ("", "")
    assert reader.received() == ""
    pair.following.commit(pair.primary.oplog.last.index)
    pair.run(0.1)
    assert reader.received() == "value 2\nok \n"
    assert sorted(watcher.received().splitlines()) == [
        "changed a 2",
        "changed-version a 1 2",
        "removed b",
    ]


# -- crashes ---------------------------------------------------------------------------------------


def restarted(pair: FullSyncPair, power_lost: bool) -> bool:
    """Restart the secondary from its files.

    :return: whether it starts from the file of a full sync.
    """
    pair.disconnect()
    pair.files.restart(power_lost=power_lost)
    pair.schedule.stopService()
    pair.start()
    return NAME in pair.files.contents


@pytest.mark.many_cases
@pytest.mark.parametrize("power_lost", [False, True])
def test_a_crash_at_any_step_leaves_either_the_old_state_or_the_new_one(power_lost: bool) -> None:
    outcomes: list[str] = []
    for stop_at in range(200):
        pair = FullSyncPair()
        pair.fill(30, 10)
        own_writes(pair)
        with contextlib.suppress(Stopped):
            pair.secondary.oplog.sync()
        before = pair.secondary.oplog.last
        pair.files.stop_at = pair.files.steps + stop_at
        with contextlib.suppress(Stopped):
            pair.connect()
            pair.run(1.0)
        ended = pair.files.steps > pair.files.stop_at
        from_file = restarted(pair, power_lost)
        assert NAME + ".new" not in pair.files.contents
        if pair.secondary.oplog.last == before:
            outcomes.append("old")
        else:
            outcomes.append("file" if from_file else "new")
            assert pair.same_after_a_restart()
        if outcomes[-1] != "old":
            # The divergent entries were saved before the old state was replaced.
            assert OWN in pair.files.contents
        pair.connect()
        pair.run(1.0)
        assert pair.same_after_a_restart(), stop_at
        assert pair.secondary.oplog.last == pair.primary.oplog.last
        pair.run(RETRY_SECONDS)
        assert not restarted(pair, power_lost)
        assert pair.same_after_a_restart()
        if not ended:
            break
    assert not ended
    assert outcomes == sorted(outcomes, key=["old", "file", "new"].index)
    assert set(outcomes) == {"old", "file", "new"}


@pytest.mark.parametrize("step", ["open", "write", "sync", "rename", "remove", "truncate"])
def test_a_disk_error_leaves_the_old_state_and_the_full_sync_succeeds_later(
    step: str, pair: FullSyncPair
) -> None:
    before = whole(pair.secondary)
    pair.connect()
    pair.files.failing[step] = errno.EIO
    pair.run(2.0)
    if pair.placed == 0:
        assert whole(pair.secondary) == before
    pair.files.failing.clear()
    if pair.ended:
        restarted(pair, False)
        pair.connect()
    pair.run(AGAIN + RETRY_SECONDS)
    assert pair.same()
    assert not restarted(pair, True)
    assert pair.same_after_a_restart()


def without_snapshots(pair: FullSyncPair) -> None:
    pair.schedule.stopService()
    pair.connect()
    pair.run(1.0)
    assert (pair.placed, pair.saved) == (1, 0)


def test_a_restart_loads_the_full_sync_file_and_replays_the_later_entries(
    pair: FullSyncPair,
) -> None:
    without_snapshots(pair)
    for command in ("drop-db e", "use-db d t", "remove k2", "create-db e t", "set k3 later"):
        pair.admin.send(command)
    pair.run(1.0)
    assert restarted(pair, False)
    assert pair.same()
    pair.run(1.0)
    assert not restarted(pair, True)
    assert pair.same_after_a_restart()


def test_a_restart_does_not_treat_the_full_sync_file_as_committed(pair: FullSyncPair) -> None:
    pair.commits = False
    without_snapshots(pair)
    assert restarted(pair, False)
    assert pair.secondary.node.core.pipeline.journal.committed == 0
    pair.run(60.0)
    assert not pair.secondary.storage.held


def test_the_log_is_not_trimmed_while_the_full_sync_file_exists(pair: FullSyncPair) -> None:
    without_snapshots(pair)
    base = pair.secondary.oplog.base
    assert pair.installing.release(base - 1) == base
    pair.files.failing["remove"] = errno.EIO
    assert pair.installing.release(base + 5) == base


@pytest.mark.parametrize("lost", [slice(20, 21), slice(400, 401), slice(-3, None), slice(None)])
def test_a_damaged_full_sync_file_stops_the_start(pair: FullSyncPair, lost: slice) -> None:
    without_snapshots(pair)
    del pair.files.contents[NAME][lost]
    with pytest.raises(StartError, match=r"full-sync .* move the data directory away"):
        restarted(pair, False)


def test_a_missing_full_sync_file_stops_the_start(pair: FullSyncPair) -> None:
    without_snapshots(pair)
    del pair.files.contents[NAME]
    with pytest.raises(StartError, match="a snapshot or the beginning of the log is missing"):
        restarted(pair, False)


def test_a_repair_does_not_change_a_log_that_continues_a_full_sync_file(pair: FullSyncPair) -> None:
    without_snapshots(pair)
    del pair.files.contents["oplog.base"][3]
    before = pair.files.copy().contents
    assert _repair(pair.files, yes=True) == 1
    assert pair.files.contents == before


def test_the_first_snapshot_round_after_a_full_sync_includes_all_databases(
    pair: FullSyncPair,
) -> None:
    without_snapshots(pair)
    pair.secondary.admin("snapshot false d")
    pair.run(1.0)
    assert set(pair.secondary.storage.held) == set(pair.primary.node.core.catalogue.by_id)


def test_the_removal_of_an_obsolete_snapshot_is_retried_after_a_failure(pair: FullSyncPair) -> None:
    pair.following.commit(pair.secondary.oplog.last.index)
    pair.secondary.node.core.snapshots.take_changed()
    pair.run(0.1)
    mine = manifest_name(pair.secondary.node.core.catalogue.by_name[b"mine"].number)
    pair.on_placed = lambda: pair.files.failing.update(remove=errno.EIO)
    pair.connect()
    pair.run(1.0)
    assert mine in pair.files.contents
    pair.files.failing.clear()
    pair.run(RETRY_SECONDS)
    assert pair.saved
    assert mine not in pair.files.contents


def test_failed_snapshots_are_retried_while_the_secondary_keeps_replicating(
    pair: FullSyncPair,
) -> None:
    pair.on_placed = lambda: pair.files.failing.update(rename=errno.ENOSPC)
    pair.connect()
    pair.run(1.0)
    assert (pair.placed, pair.saved) == (1, 0)
    pair.admin.send("use-db d t")
    pair.admin.send("set k1 later")
    pair.run(1.0)
    assert pair.same()
    pair.files.failing.clear()
    pair.run(RETRY_SECONDS)
    assert pair.saved == 1
    assert not restarted(pair, True)
    assert pair.same_after_a_restart()


def test_a_failed_upload_to_s3_does_not_delay_the_full_sync(pair: FullSyncPair) -> None:
    unreachable = StorageUnavailable("no route")
    pair.secondary.storage.finish_round = lambda: fail(unreachable)  # type: ignore[method-assign]
    pair.connect()
    pair.run(1.0)
    assert (pair.placed, pair.saved) == (1, 1)


def test_a_database_that_is_dropped_during_the_snapshot_round_gets_no_snapshot(
    pair: FullSyncPair,
) -> None:
    held = Threads()
    pair.secondary.storage.in_thread = held  # type: ignore[attr-defined]  # to be between
    pair.connect()
    held.hold = True
    pair.run(1.0)
    assert (pair.placed, pair.saved) == (1, 0)
    number = pair.primary.node.core.catalogue.by_name[b"e"].number
    pair.admin.send("drop-db e")
    pair.run(1.0)
    held.hold = False
    while held.busy:
        held.run_one()
        pair.run(0.1)
    pair.run(1.0)
    assert pair.saved == 1
    assert number not in pair.secondary.storage.held
    assert pair.same()
    assert not restarted(pair, False)
    assert pair.same_after_a_restart()


def test_a_full_sync_removes_the_snapshots_of_the_old_state(pair: FullSyncPair) -> None:
    done: list[object] = []
    pair.following.commit(pair.secondary.oplog.last.index)
    pair.secondary.node.core.snapshots.take_changed().addBoth(done.append)
    pair.run(0.1)
    assert done == [None]
    assert len(pair.secondary.storage.held) == 3
    pair.connect()
    pair.run()
    assert set(pair.secondary.storage.held) == set(pair.primary.node.core.catalogue.by_id)
    assert not restarted(pair, True)
    assert pair.same_after_a_restart()


def test_the_installation_waits_for_snapshots_in_progress(pair: FullSyncPair) -> None:
    held = Threads()
    pair.secondary.storage.in_thread = held  # type: ignore[attr-defined]  # to be between
    pair.following.commit(pair.secondary.oplog.last.index)
    held.hold = True
    pair.secondary.node.core.snapshots.take_changed()
    pair.run(0.1)
    pair.connect()
    pair.run(1.0)
    assert pair.receiver._installs
    assert NAME not in pair.files.contents
    held.hold = False
    while held.busy:
        held.run_one()
        pair.run(0.1)
    pair.run(1.0)
    assert (pair.placed, pair.saved) == (1, 1)
    assert pair.same()


def test_a_full_sync_cancels_snapshots_that_wait_for_a_commit(pair: FullSyncPair) -> None:
    done: list[object] = []
    pair.secondary.node.core.snapshots.take_changed().addErrback(done.append)
    pair.run(1.0)
    assert done == []
    pair.connect()
    pair.run(1.0)
    assert len(done) == 1
    assert (pair.placed, pair.saved) == (1, 1)
    assert pair.same()


def test_a_cancelled_full_sync_is_not_installed(pair: FullSyncPair) -> None:
    before = whole(pair.secondary)
    held = Threads()
    pair.secondary.storage.in_thread = held  # type: ignore[attr-defined]  # to be between
    pair.following.commit(pair.secondary.oplog.last.index)
    held.hold = True
    pair.secondary.node.core.snapshots.take_changed()
    pair.connect()
    pair.run(1.0)
    assert pair.receiver._installs
    pair.receiver.end()
    held.hold = False
    while held.busy:
        held.run_one()
        pair.run(0.1)
    pair.run(1.0)
    assert pair.placed == 0
    assert whole(pair.secondary) == before
