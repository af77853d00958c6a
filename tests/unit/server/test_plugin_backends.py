"""A node whose storage or log comes from a plugin that fails or hangs."""

from collections.abc import Callable
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec import structs
from twisted.internet.defer import Deferred, execute
from twisted.logger import capturedLogs, formatEvent

from nuntwist.base.log_entry import Epoch
from nuntwist.base.metrics import Counters
from nuntwist.base.time_limit import TimeLimit
from nuntwist.core.operations.hanging_calls import HANG_SECONDS
from nuntwist.core.operations.plugin_calls import PluginCalls
from nuntwist.errors import CorruptData, StartError, StorageUnavailable
from nuntwist.interfaces import ISnapshotWriter, IStorage
from nuntwist.server.plugin_backends import PluginOplog, PluginStorage
from nuntwist.storage.recovery import Recovery
from nuntwist.testing import HeapClock, MemoryNode, MemoryOplog, memory_storage


class Plugged:
    """A node with a database, whose storage calls ``faults[method]`` in place of that method."""

    def __init__(self, **faults: Callable[..., object]) -> None:
        self.faults = faults
        self.disk = memory_storage()
        self.clock = HeapClock()
        self.calls = PluginCalls(Counters(), self.clock, TimeLimit())
        self.storage = PluginStorage(self._faulty(IStorage, self.disk), "mine", self.calls, execute)
        self.fatal = Mock()
        self.oplog = PluginOplog(MemoryOplog(), "mine", self.calls, self.fatal)
        self.node = MemoryNode(self.oplog, self.storage, clock=self.clock)
        self.admin = self.node.admin("create-db d t", "use-db d t", "set k 1")

    def _faulty(self, interface: Any, original: object) -> SimpleNamespace:
        def method(name: str) -> Callable[..., object]:
            def call(*arguments: object) -> object:
                if name in self.faults:
                    return self.faults[name](*arguments)
                result = getattr(original, name)(*arguments)
                faulty.held = self.disk.held
                return self._faulty(ISnapshotWriter, result) if name == "begin" else result

            return call

        faulty = SimpleNamespace(**{name: method(name) for name in interface if name != "held"})
        return faulty

    def snapshot(self) -> list[str]:
        """Begin a round, and return a list that receives its outcome."""
        outcome: list[str] = []
        taken = self.node.core.snapshots.take_changed()
        taken.addCallbacks(lambda _: "ok", lambda failure: repr(failure.value))
        taken.addCallback(outcome.append)
        self.clock.advance(0.1)
        return outcome


@pytest.mark.parametrize("method", ["begin", "write", "commit", "finish_round"])
def test_an_unexpected_exception_fails_only_that_round(method: str) -> None:
    plugged = Plugged(**{method: Mock(side_effect=ValueError("oops"))})
    (outcome,) = plugged.snapshot()
    assert outcome.startswith("CommandError")
    assert f"{method}() of the storage mine has raised ValueError: oops" in outcome
    assert plugged.calls.counters.plugin_errors == 1
    plugged.faults.clear()
    assert plugged.snapshot() == ["ok"]


def test_a_wrong_writer_is_named() -> None:
    plugged = Plugged(begin=lambda *arguments: Mock(spec=["write", "commit"]))
    assert "Its writer lacks these attributes: abort" in plugged.snapshot()[0]


def test_the_status_names_a_failed_snapshot_until_one_succeeds() -> None:
    plugged = Plugged(commit=Mock(side_effect=StorageUnavailable("it is down")))
    plugged.snapshot()
    assert "the latest snapshot has failed: it is down" in plugged.admin.ask("cluster-state json")
    plugged.faults.clear()
    plugged.snapshot()
    assert "it is down" not in plugged.admin.ask("cluster-state json")


@pytest.mark.parametrize("hangs", [False, True])
def test_a_storage_counts_as_stopped_when_it_has_failed_for_five_minutes(hangs: bool) -> None:
    hanging: Deferred[None] = Deferred()
    fault = Mock(return_value=hanging) if hangs else Mock(side_effect=StorageUnavailable("down"))
    plugged = Plugged(finish_round=fault)
    plugged.calls.hanging = plugged.node.core.plugin_calls.hanging

    def is_stopped_after(seconds: float) -> bool:
        plugged.snapshot()
        plugged.clock.advance(seconds)
        return '"not_saving": true' in plugged.admin.ask("cluster-state json")

    assert not is_stopped_after(290)
    assert is_stopped_after(10)
    plugged.faults.clear()
    hanging.callback(None)
    assert not is_stopped_after(300)


@pytest.mark.parametrize("is_foreign", [False, True])
def test_a_snapshot_needs_the_epoch_that_the_log_has_at_its_index(is_foreign: bool) -> None:
    plugged = Plugged()
    plugged.snapshot()
    later_epoch = Epoch(2, 7)
    plugged.node.core.become_primary(later_epoch)
    plugged.admin.ask("set k 2")
    # Release 2.3.0 has recorded an epoch of this log that began just after the snapshot.
    epoch = Epoch(1, 8) if is_foreign else later_epoch
    headers = {number: replace(header, epoch=epoch) for number, header in plugged.disk.held.items()}
    storage = Mock(wraps=plugged.disk, held=headers)
    recovery = Recovery(MemoryNode().node.core.catalogue, plugged.oplog, storage)
    if is_foreign:
        with pytest.raises(StartError, match="Another node has written the snapshot"):
            recovery.run()
        storage.tidy.assert_not_called()
    else:
        recovery.run()
        storage.tidy.assert_called_once()


def test_no_snapshot_is_written_beside_those_from_before_a_full_sync() -> None:
    plugged = Plugged(drop=Mock(side_effect=OSError))
    plugged.snapshot()
    snapshots = plugged.node.core.snapshots
    snapshots.run_exclusively(snapshots.discard_all)
    plugged.admin.ask("set k 2")
    before = dict(plugged.disk.held)
    assert "cannot be removed" in plugged.snapshot()[0]
    assert plugged.disk.held == before
    plugged.faults.clear()
    assert plugged.snapshot() == ["ok"]


def test_a_replaced_database_keeps_its_snapshot_until_its_successor_has_one() -> None:
    plugged = Plugged()
    plugged.snapshot()
    plugged.node.admin("drop-db d", "create-db d t")
    plugged.clock.advance(1.0)
    assert sorted(plugged.disk.held) == [0, 1]
    assert plugged.node.core.snapshots.is_due()
    plugged.snapshot()
    assert sorted(plugged.disk.held) == [0, plugged.node.core.catalogue.by_name[b"d"].number]


def test_a_suspended_storage_is_not_changed_and_catches_up_afterwards() -> None:
    plugged = Plugged()
    plugged.snapshot()
    changes = Mock()
    plugged.faults.update(dict.fromkeys(("tidy", "begin", "finish_round", "drop"), changes))
    plugged.storage.suspend("it may be a copy")
    snapshots = plugged.node.core.snapshots
    plugged.node.admin("drop-db d", "create-db e t")
    plugged.storage.tidy()
    snapshots.run_exclusively(snapshots.discard_all)
    assert "it may be a copy" in plugged.snapshot()[0]
    assert "snapshots are not written: it may be" in plugged.node.admin().ask("cluster-state json")
    assert not changes.called
    assert not snapshots.is_due()
    plugged.faults.clear()
    plugged.storage.suspend(None)
    assert plugged.snapshot() == ["ok"]
    assert [header.name for header in plugged.disk.held.values()] == [b"e", b"$admin"]


def test_a_storage_is_closed_only_after_the_work_in_its_thread() -> None:
    order = Mock(thread=Mock(side_effect=execute))
    order.attach_mock(order.thread, "thread")
    PluginStorage(order.storage, "mine", Plugged().calls, order.thread).close()
    assert [call[0] for call in order.mock_calls] == ["thread", "storage.close"]


@pytest.mark.parametrize(
    ("method", "arguments", "error", "is_fatal"),
    [
        ("append", 2, StorageUnavailable, True),
        ("append_records", 1, OSError, True),
        ("append_records", 1, StorageUnavailable, False),
        ("cut", 2, OSError, True),
        ("cut", 2, ValueError, False),
        ("replace", 2, OSError, True),
    ],
)
def test_a_failed_change_of_the_log_ends_the_process_unless_it_is_a_refusal(
    method: str, arguments: int, error: type[Exception], is_fatal: bool
) -> None:
    plugged = Plugged()
    setattr(plugged.oplog.original, method, Mock(side_effect=error))
    with pytest.raises(error):
        getattr(plugged.oplog, method)(*[None] * arguments)
    assert plugged.fatal.called == is_fatal


def test_a_refusal_ends_the_process_if_the_end_of_the_log_has_moved() -> None:
    original = Mock(last=1)

    def append_some(records: object) -> None:
        original.last = 2
        raise StorageUnavailable("it is full")

    original.append_records = append_some
    fatal = Mock()
    with pytest.raises(StorageUnavailable):
        PluginOplog(original, "mine", Plugged().calls, fatal).append_records([])
    fatal.assert_called_once()


@pytest.mark.parametrize(
    ("faults", "sentence"),
    [
        ({"open": lambda: None}, "The storage mine lacks these attributes: held"),
        ({"open": Mock(side_effect=OSError("gone"))}, "mine has raised OSError: gone"),
        ({"load": Mock(side_effect=CorruptData("x", 0, "y"))}, "x is damaged.*repair that storage"),
        ({"load": lambda *callbacks: Deferred()}, "It must block"),
    ],
)
def test_a_storage_that_cannot_be_read_stops_the_start(faults: Any, sentence: str) -> None:
    with pytest.raises(StartError, match=sentence):
        Plugged(**faults)


def test_a_storage_that_loads_tuples_is_refused_with_the_upgrade_step() -> None:
    def load(database: object, entries: Callable[[list[object]], None]) -> None:
        entries([(b"v", 0, 1, 1, 1, 1, b"k")])

    with pytest.raises(StartError, match=r"storage mine has read a tuple.*LogEntry\(\*row\)"):
        Plugged(load=load)


def test_a_log_that_reads_tuples_is_refused_with_the_upgrade_step() -> None:
    plugged = Plugged()
    rows = [[structs.astuple(entry) for entry in batch] for batch in plugged.oplog.read(0)]
    plugged.oplog.original.read = lambda after: iter(rows)
    plugged.oplog.close()
    with pytest.raises(StartError, match=r"log mine has read a tuple.*LogEntry\(\*row\)"):
        MemoryNode(plugged.oplog)


def test_a_hanging_call_is_reported_once_and_may_still_complete() -> None:
    hanging: Deferred[None] = Deferred()
    plugged = Plugged(finish_round=lambda: hanging)
    with capturedLogs() as events:
        outcome = plugged.snapshot()
        plugged.clock.advance(30 * HANG_SECONDS)
    (line,) = map(formatEvent, events)
    assert line.startswith("finish_round() of the storage mine has not completed after 10 s")
    assert "after 300 s" in plugged.calls.hanging.warnings()[0]
    hanging.callback(None)
    assert (outcome, plugged.calls.hanging.warnings()) == (["ok"], [])


@pytest.mark.parametrize("seconds_before_stop", [1.0, HANG_SECONDS])
def test_a_stop_gives_up_a_call_even_if_it_ignores_that(seconds_before_stop: float) -> None:
    cancellations: list[object] = []

    async def retry_for_ever() -> None:
        while True:
            await Deferred().addErrback(cancellations.append)

    close = Mock()
    plugged = Plugged(commit=retry_for_ever, close=close)
    outcome = plugged.snapshot()
    plugged.clock.advance(seconds_before_stop)
    plugged.calls.hanging.begin_stop()
    assert bool(outcome) == (seconds_before_stop == HANG_SECONDS)
    plugged.clock.advance(HANG_SECONDS - seconds_before_stop)
    assert "commit() of the storage mine hangs" in outcome[0]
    assert "the storage mine hangs" in plugged.snapshot()[0]
    plugged.storage.close()
    assert (len(cancellations), close.called) == (1, False)


def test_an_exception_in_the_tick_of_a_log_is_only_reported() -> None:
    plugged = Plugged()
    plugged.oplog.original.tick = Mock(side_effect=OSError)
    plugged.oplog.tick()
    assert plugged.calls.counters.plugin_errors == 1


def test_a_suspended_storage_begins_no_snapshot() -> None:
    begin = Mock()
    plugged = Plugged(begin=begin)
    plugged.storage.suspend("it may be a copy")
    with pytest.raises(StorageUnavailable, match="it may be a copy"):
        plugged.storage.begin(Mock(), None)
    begin.assert_not_called()
