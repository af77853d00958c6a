"""A running node notices a lost or damaged snapshot file, and writes a new full snapshot."""

from typing import Any

import pytest
from twisted.internet.defer import Deferred, execute

from nuntwist.base.limits import Limits
from nuntwist.storage.snapshots.checks import LIST_SECONDS, VERIFY_SECONDS
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.storage.snapshots.stores.inspect import snapshot_reports
from tests.support.memory_nodes.restarts import killed, snapshot, start, state, using
from tests.support.memory_nodes.simulated_files import SimulatedFiles

each_file = pytest.mark.parametrize("which", ["manifest", "base", "delta", "admin", "admin base"])


class Running:
    """A node whose database has a base (a full snapshot) and a delta (the changes since then)."""

    def __init__(self) -> None:
        self.files = SimulatedFiles()
        self.node = start(self.files, limits=Limits(delta_file=0))
        self.node.admin("create-db d t", "use-db d t", *(f"set k{n} v" for n in range(50)))
        snapshot(self.node)
        using(self.node).ask("set k1 w")
        snapshot(self.node)
        self.snapshots = self.node.core.snapshots
        assert isinstance(self.node.core.storage, DiskStorage)
        self.storage = self.node.core.storage
        assert self.snapshots.checks is not None
        self.snapshots.checks.startService()
        names = self.storage.snapshots[1].files + self.storage.snapshots[0].files
        kinds = ("manifest", "base", "delta", "admin", "admin base")
        self.names = dict(zip(kinds, names, strict=True))

    def assert_repaired(self, failures: int = 1) -> None:
        assert not self.snapshots.is_due()
        assert self.node.core.counters.snapshot_checks_failed == failures
        assert [report.damage for report in snapshot_reports(self.files)] == [None, None]
        assert using(self.node).ask("set later 1") == "ok \n"
        assert state(start(killed(self.files))) == state(self.node)


@pytest.fixture
def running() -> Running:
    return Running()


@each_file
@pytest.mark.parametrize("command", ["get k2", "set k2 w"])
def test_each_round_replaces_a_deleted_file(running: Running, which: str, command: str) -> None:
    running.files.remove(running.names[which])
    using(running.node).ask(command)
    snapshot(running.node)
    running.assert_repaired()


def test_a_deleted_file_makes_a_round_due_and_is_counted_once(running: Running) -> None:
    running.files.remove(running.names["base"])
    running.node.clock.advance(3 * LIST_SECONDS)
    assert running.snapshots.is_due()
    snapshot(running.node)
    running.assert_repaired()


@each_file
def test_a_clean_stop_replaces_a_damaged_file(running: Running, which: str) -> None:
    running.files.contents[running.names[which]][-30] ^= 1
    Deferred.fromCoroutine(running.snapshots.take_last())
    running.node.settle()
    running.assert_repaired()


def test_checksums_are_verified_daily(running: Running) -> None:
    running.files.contents[running.names["base"]][-30] ^= 1
    running.node.clock.advance(VERIFY_SECONDS / 2)
    assert not running.snapshots.is_due()
    running.node.clock.advance(VERIFY_SECONDS / 2 + LIST_SECONDS)
    assert running.snapshots.is_due()
    snapshot(running.node)
    running.assert_repaired()


def test_a_base_that_is_replaced_during_its_verification_is_not_damaged(running: Running) -> None:
    gate: Deferred[Any] = Deferred()

    def in_thread(function: Any, *arguments: Any) -> Deferred[Any]:
        if arguments and getattr(arguments[0], "name", "") == running.names["base"]:
            return gate.addCallback(lambda _: function(*arguments))
        return execute(function, *arguments)

    running.storage.in_thread = in_thread
    verified = Deferred.fromCoroutine(running.snapshots.take_last())
    running.node.admin("snapshot true d")
    assert not verified.called
    assert running.names["base"] not in running.files.names()
    gate.callback(None)
    running.node.settle()
    running.assert_repaired(failures=0)


def test_a_replaced_directory_is_not_overwritten(running: Running) -> None:
    running.files.remove(running.names["base"])
    running.files.there = False
    running.node.clock.advance(LIST_SECONDS + 1)
    assert not running.snapshots.is_due()
