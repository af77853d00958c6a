"""The transfer of a full sync to a secondary that cannot catch up from the primary's log."""

import dataclasses
import random
from collections.abc import Callable

import pytest

from nuntwist.base.log_entry import CREATE_DATABASE, Epoch, Position
from nuntwist.cluster.full_sync.messages import SyncBegin, SyncData, SyncNeeded, SyncRequest
from nuntwist.cluster.full_sync.receiver import RETRY_SECONDS
from nuntwist.cluster.full_sync.sender import TIMEOUT
from nuntwist.cluster.full_sync.state_file import NAME, StateLoader
from nuntwist.errors import CorruptData
from nuntwist.model.catalogue import Catalogue
from nuntwist.storage.archive_format import ArchiveHead, ArchiveWriter, DatabaseHead
from tests.support.cases import one_measured, sample, seeds
from tests.support.memory_sets.full_sync_pair import (
    NUMBER,
    FullSyncPair,
    own_writes,
    small_pieces,
    trim,
    whole,
)

SMALL = 8 << 10
"""A flow-control limit that a few chunks reach."""


@pytest.fixture
def pair(monkeypatch: pytest.MonkeyPatch) -> FullSyncPair:
    """Return a primary and a secondary whose full sync needs dozens of chunks."""
    small_pieces(monkeypatch, SMALL)
    pair = FullSyncPair()
    pair.fill()
    return pair


def pieces(pair: FullSyncPair) -> list[int]:
    """Return the sizes of the chunks that have arrived."""
    return [len(message.data) for message in pair.seen if isinstance(message, SyncData)]


def begun(pair: FullSyncPair) -> int:
    """Return the number of full syncs that have begun."""
    return sum(isinstance(message, SyncBegin) for message in pair.seen)


def until(pair: FullSyncPair, true: Callable[[], bool]) -> None:
    """Advance the clock until the condition holds."""
    for _ in range(10_000):
        if true():
            return
        pair.run(0.001)
    raise AssertionError("that does not come")


# -- complete transfers ----------------------------------------------------------------------------


def test_a_new_node_receives_the_whole_state_and_then_follows_the_log(pair: FullSyncPair) -> None:
    pair.connect()
    pair.run()
    assert (pair.placed, pair.saved) == (1, 1)
    assert len(pieces(pair)) > 20
    assert pair.same()
    assert pair.secondary.oplog.last == pair.primary.oplog.last
    pair.admin.send("set after 1")
    pair.admin.send("create-db f t")
    pair.run()
    assert pair.same()
    assert pair.secondary.oplog.last == pair.primary.oplog.last
    assert pair.secondary.node.core.stamps.last >= pair.primary.node.core.stamps.last


def test_a_node_with_a_divergent_log_gets_the_state_of_the_primary(pair: FullSyncPair) -> None:
    own_writes(pair)
    before = whole(pair.secondary)
    pair.connect()
    until(pair, lambda: len(pieces(pair)) >= 1)
    assert whole(pair.secondary) == before
    pair.run()
    assert pair.same()
    assert pair.secondary.node.core.counters.full_syncs == 1


@pytest.mark.parametrize("seed", seeds(9))
def test_a_full_sync_converges_despite_random_writes_and_disconnections(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng = random.Random(seed)
    small_pieces(monkeypatch, rng.choice([4 << 10, SMALL, 1 << 20]))
    pair = FullSyncPair()
    pair.fill(rng.choice([50, 300]), rng.choice([10, 300]))
    if seed % 3 == 0:
        own_writes(pair)
    reader = pair.secondary.tcp()
    pair.connect()
    names = ["d", "e"]
    for step in range(120):
        what = rng.choice(["set", "set", "set", "remove", "create", "drop", "run", "run", "cut"])
        if what in ("set", "remove") and names:
            pair.admin.send(f"use-db {rng.choice(names)} t")
            value = f" v{step}" if what == "set" else ""
            pair.admin.send(f"{what} k{rng.randrange(60)}{value}")
        elif what == "create":
            names.append(f"n{step}")
            pair.admin.send(f"create-db n{step} t")
        elif what == "drop" and len(names) > 1:
            name = names.pop(rng.randrange(len(names)))
            pair.admin.send(f"drop-db {name}")
        elif what == "run":
            pair.run(rng.choice([0.001, 0.003, 0.01]))
        elif what == "cut" and pair.connected:
            pair.cut_at = pair.messages + rng.randrange(1, 12)
        if not pair.connected:
            pair.run(rng.choice([0.0, 0.01]))
            pair.connect()
        reader.send("use-db d t")
    pair.cut_at = None
    for _ in range(3):
        pair.run()
        if not pair.connected:
            pair.connect()
    assert pair.secondary.oplog.last == pair.primary.oplog.last
    assert pair.placed >= 1
    assert pair.same()
    assert NAME not in pair.files.contents


def test_a_full_sync_includes_the_staged_database_of_a_running_restore(pair: FullSyncPair) -> None:
    pair.primary.core.state.decide(CREATE_DATABASE, None, b"$restoring r", b"newer t")
    trim(pair.primary)
    pair.connect()
    pair.run()
    assert pair.same()
    assert [one.name for one in pair.secondary.node.core.catalogue.staged()] == [b"$restoring r"]


# -- the connection ------------------------------------------------------------------------------


def test_a_full_sync_starts_again_after_a_disconnection(pair: FullSyncPair) -> None:
    own_writes(pair)
    before = whole(pair.secondary)
    pair.connect()
    until(pair, lambda: len(pieces(pair)) >= 12)
    pair.disconnect()
    assert pair.sender.keep_after() is None
    assert all(not one.scans for one in pair.primary.node.core.catalogue.by_id.values())
    pair.run(1.0)
    assert whole(pair.secondary) == before
    pair.connect()
    pair.run()
    assert begun(pair) == 2
    assert pair.same()


@pytest.mark.parametrize("at", one_measured(sample(range(1, 50), 12)))
def test_a_full_sync_recovers_from_a_disconnection_at_any_message(
    at: int, pair: FullSyncPair
) -> None:
    pair.cut_at = at
    pair.connect()
    for _ in range(3):
        pair.run()
        if not pair.connected:
            pair.connect()
    assert pair.same()
    assert pair.secondary.oplog.last == pair.primary.oplog.last


def test_the_bytes_in_flight_never_exceed_the_flow_limit(pair: FullSyncPair) -> None:
    pair.connect()
    until(pair, lambda: len(pieces(pair)) >= 1)
    pair._take = lambda message: None  # type: ignore[method-assign]  # it takes nothing any more
    pair.run()
    assert sum(pieces(pair)) == SMALL


def test_a_full_sync_starts_again_if_the_secondary_stops_acknowledging(pair: FullSyncPair) -> None:
    pair.connect()
    until(pair, lambda: len(pieces(pair)) >= 5)
    assert pair.sender.keep_after() == pair.primary.oplog.last.index
    take, pair._take = pair._take, lambda message: None  # type: ignore[method-assign]
    pair.run(TIMEOUT - 1)
    assert pair.sender.count == 1
    pair._take = take  # type: ignore[method-assign]
    pair.run(2)
    assert begun(pair) == 2
    assert pair.same()


def test_the_primary_does_not_trim_its_log_until_the_secondary_has_caught_up(
    pair: FullSyncPair,
) -> None:
    pair.connect()
    until(pair, lambda: len(pieces(pair)) >= 1)
    for number in range(50):
        pair.admin.send(f"set later{number} 1")
    trim(pair.primary)
    pair.run()
    assert pair.placed == 1
    assert pair.same()
    pair.run(TIMEOUT)
    trim(pair.primary)
    assert pair.sender.keep_after() is None
    assert pair.primary.oplog.first > pair.secondary.oplog.base + 1
    assert pair.clock.seconds() < 1_000


def test_a_full_sync_that_the_primary_aborts_leaves_the_secondary_unchanged(
    pair: FullSyncPair,
) -> None:
    own_writes(pair)
    before = whole(pair.secondary)
    pair.connect()
    until(pair, lambda: len(pieces(pair)) >= 12)
    pair.sender.end_all()
    pair.run()
    pair.disconnect()
    pair.receiver.end()
    pair.run()
    assert whole(pair.secondary) == before
    assert NAME not in pair.files.contents
    assert all(not one.scans for one in pair.primary.node.core.catalogue.by_id.values())
    assert pair.sender.keep_after() is None


def test_messages_from_another_epoch_are_ignored(pair: FullSyncPair) -> None:
    pair.receiver.follow(NUMBER)
    pair.sender.requested(2, SyncRequest(NUMBER - 1))
    pair.receiver.received(SyncNeeded(NUMBER - 1))
    pair.run()
    assert not pair.receiver.is_wanted
    assert pair.sender.count == 0


# -- damage ----------------------------------------------------------------------------------------


def test_a_damaged_state_is_not_installed(pair: FullSyncPair) -> None:
    own_writes(pair)
    before = whole(pair.secondary)
    real = pair.receiver.received
    damaged: list[object] = []

    def received(message: SyncNeeded | SyncBegin | SyncData) -> None:
        if isinstance(message, SyncData) and len(pieces(pair)) == 4:
            message = SyncData(message.epoch_number, message.data[:-1] + b"?")
        try:
            real(message)
        except CorruptData as error:
            damaged.append(error)
            pair.disconnect()

    pair.receiver.received = received  # type: ignore[method-assign]  # damage on the way
    pair.connect()
    pair.run()
    assert len(damaged) == 1
    assert whole(pair.secondary) == before
    pair.connect()
    pair.run()
    assert pair.same()


def test_a_state_with_other_databases_than_announced_is_refused() -> None:
    position = Position(Epoch(1, 1), 5)
    staged = StateLoader(SyncBegin(NUMBER, position, 0, ((0, 1), (3, 4))), Catalogue())
    with pytest.raises(CorruptData, match="databases do not match"):
        staged.feed(
            ArchiveWriter().begin(ArchiveHead("", 5, "", (DatabaseHead(b"$admin", b"newer"),)))
        )


# -- full disks and trimmed logs -------------------------------------------------------------------


def test_a_full_sync_that_does_not_fit_on_the_disk_is_retried(pair: FullSyncPair) -> None:
    own_writes(pair)
    before = whole(pair.secondary)
    pair.files.room = 10_000
    pair.connect()
    pair.run(RETRY_SECONDS - 1)
    assert pair.placed == 0
    assert whole(pair.secondary) == before
    assert NAME not in pair.files.contents
    assert pair.files.room == 10_000
    pair.files.room = None
    pair.run(RETRY_SECONDS + 2)
    assert pair.same()


def test_a_secondary_gets_a_full_sync_if_the_entries_that_it_lacks_are_trimmed() -> None:
    pair = FullSyncPair()
    pair.connect()
    pair.admin.send("create-db d t")
    pair.admin.send("use-db d t")
    pair.admin.send("set k 1")
    pair.run(1.0)
    assert pair.outgoing is not None
    pair.outgoing._flow_limit = 0
    for number in range(20):
        pair.admin.send(f"set k{number} 1")
    trim(pair.primary)
    pair.outgoing._flow_limit = 1 << 20
    pair.outgoing.flow()
    pair.run(1.0)
    assert pair.placed == 1
    assert pair.same()


def test_an_interrupted_full_sync_does_not_keep_the_log_from_being_trimmed(
    pair: FullSyncPair,
) -> None:
    pair.primary.core.limits = dataclasses.replace(pair.primary.core.limits, replay=1 << 10)
    pair.connect()
    until(pair, lambda: len(pieces(pair)) >= 12)
    pair.disconnect()
    for number in range(50):
        pair.admin.send(f"set k{number} {'y' * 1_000}")
    first = pair.primary.oplog.first
    trim(pair.primary)
    assert pair.primary.oplog.first > first
    assert pair.sender.keep_after() is None
    pair.connect()
    pair.run()
    assert pair.same()
    assert begun(pair) == 2
