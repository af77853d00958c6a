"""Whole nodes on an in-memory engine (the service that stores the shared log).

There is one scenario for each invariant of the shared log.
"""

from dataclasses import replace

import pytest

from nuntwist.cluster.shared_log.entries import PIECE, WRITE_SECONDS, EngineEntry, decode
from nuntwist.errors import StartError
from nuntwist.storage.oplog.record import split
from nuntwist.testing import PASSWORD, USER
from tests.simulation.clients.client import Request
from tests.simulation.node import address_of
from tests.support.memory_sets.engine_set import EngineSet
from tests.support.memory_sets.quiet_set import QuietSet

OK = "ok \n"


def formed(size: int = 2, readers: int = 0, **limits: int) -> EngineSet:
    """Return a replica set with the database ``d``. Node 1 is the primary."""
    nodes = EngineSet(size, readers, **limits)
    nodes.form()
    nodes.ask(1, "create-db d t")
    nodes.until(nodes.is_formed)
    return nodes


def write(nodes: EngineSet, place: int, key: str, value: str) -> None:
    assert nodes.ask(place, "use-db d t", f"set {key} {value}")[-1] == OK


def begin(nodes: EngineSet, place: int, *commands: str) -> Request:
    """Send commands, and give them time to arrive."""
    login = f"auth {USER} {PASSWORD}", "use-db d t"
    request = Request(nodes.network, address_of(place), (*login, *commands))
    nodes.run(0.2)
    return request


def values(nodes: EngineSet, key: str) -> set[bytes | None]:
    """Return the distinct values that the running nodes hold for a key."""
    found = [n.node.core.catalogue.by_name[b"d"].find(key.encode()) for n in nodes.running()]
    return {entry and entry.value for entry in found}


def fill(nodes: EngineSet, place: int, rounds: int) -> None:
    """Write ``rounds`` large values, each of which is enough to trigger a checkpoint."""
    for number in range(rounds):
        write(nodes, place, "big", str(number % 10) * 30_000)
        write(nodes, place, f"k{number}", "v")
        nodes.run(1.5)


# -- writing and following -------------------------------------------------------------------------


def test_a_write_on_any_node_reaches_all_nodes() -> None:
    nodes = formed(readers=1)
    for place in nodes.places:
        write(nodes, place, "k", f"from {place}")
        assert values(nodes, "k") == {b"from %d" % place}
    roles = [replica.role for replica in nodes.nodes[1].node.core.replica_set.view().replicas]
    assert roles == ["Primary", "Secoundary", "Reader"]


def test_a_write_is_acknowledged_only_when_the_engine_has_stored_it() -> None:
    nodes = formed()
    nodes.engine.is_away = True
    request = begin(nodes, 1, "set k v")
    nodes.run(5.0)
    assert len(request.responses) == 3
    nodes.engine.is_away = False
    nodes.until(lambda: request.responses[3:] == [OK])
    nodes.run(5.0)
    # The outage of the engine has not caused a change of primary.
    assert [node.shared.peers.epoch_number for node in nodes.running()] == [1, 1]


def test_a_value_larger_than_an_engine_entry_is_split_across_entries() -> None:
    nodes = formed()
    before = nodes.entries.last
    write(nodes, 1, "k", "x" * (PIECE + 1000))
    assert nodes.entries.last == before + 2
    assert values(nodes, "k") == {b"x" * (PIECE + 1000)}


def test_lost_engine_requests_and_responses_duplicate_no_write() -> None:
    nodes = formed()
    nodes.engine.loss = 0.1
    request = begin(nodes, 1, *["increment n"] * 30)
    nodes.until(lambda: len(request.responses) == 33, 120)
    nodes.engine.loss = 0.0
    nodes.until(nodes.is_formed)
    assert nodes.nodes[1].node.core.counters.engine_failures
    assert values(nodes, "n") == {b"30"}


def test_the_write_concern_primary_is_refused() -> None:
    primary, majority = formed().ask(2, "write-concern primary", "write-concern majority 50")
    assert "keeps its log in an engine" in primary
    assert majority == OK


def test_a_deposed_primary_confirms_no_linearizable_read() -> None:
    nodes = formed(readers=1)
    write(nodes, 1, "k", "old")
    assert "old" in nodes.ask(3, "use-db d t", "read-concern linearizable", "get k")[-1]
    nodes.engine.cut.add(1)
    nodes.network.cut |= {(1, 2), (2, 1)}
    nodes.until(lambda: 2 in nodes.primaries())
    write(nodes, 2, "k", "new")
    assert 1 in nodes.primaries()
    request = begin(nodes, 1, "read-concern linearizable", "get k")
    nodes.until(lambda: len(request.responses) == 5)
    assert request.responses[-1].startswith("error")


# -- failover --------------------------------------------------------------------------------------


def test_a_killed_primary_is_replaced_within_two_seconds_and_a_frozen_one_within_six() -> None:
    nodes = formed()
    for turn in range(6):
        old, new = 1 + turn % 2, 2 - turn % 2
        write(nodes, old, "k", str(turn))
        if turn % 3:
            nodes.nodes[old].crash()
        else:
            nodes.nodes[old].process.pause()
        took = nodes.until(lambda new=new: new in nodes.primaries())  # type: ignore[misc]  # a default
        assert took < (1.5 if turn % 3 else 5.5)
        if turn % 3:
            nodes.start(old)
        else:
            nodes.nodes[old].process.resume()
        nodes.until(nodes.is_formed)
        assert values(nodes, "k") == {b"%d" % turn}


def test_a_new_primary_does_not_append_again_what_waited_for_its_disk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    nodes = formed(size=1)
    write(nodes, 1, "k", "v")
    nodes.replace(1)
    node = nodes.nodes[1]
    node._config = replace(node._config, durability="disk")
    monkeypatch.setattr("tests.simulation.node.FLUSH", (0.1, 0.1))
    nodes.start(1)
    nodes.until(nodes.is_formed)
    nodes.run(1.0)
    entries = [decode(data, EngineEntry) for data in nodes.entries.entries.values()]
    records = split(b"".join(entry.data for entry in entries if entry), "the engine")
    indexes = [op.index for record in records for op in record.entries]
    assert indexes == list(range(1, node.oplog.last.index + 1))


def test_a_reader_never_becomes_primary() -> None:
    nodes = formed(size=1, readers=1)
    nodes.nodes[1].crash()
    nodes.run(20.0)
    assert nodes.primaries() == []
    assert nodes.nodes[2].node.core.replica_set.not_serving() == "no primary is known"


def test_a_deposed_primary_loses_only_unacknowledged_writes() -> None:
    nodes = formed()
    nodes.engine.cut.add(1)
    request = begin(nodes, 1, "set k lost")
    nodes.until(lambda: nodes.primaries() == [2])
    assert "outcome unknown" in request.responses[-1]
    write(nodes, 2, "other", "kept")
    nodes.engine.cut.clear()
    nodes.until(nodes.is_formed)
    assert (values(nodes, "k"), values(nodes, "other")) == ({None}, {b"kept"})


def test_a_claim_discards_an_unfinished_batch() -> None:
    nodes = formed()
    before = nodes.entries.last
    nodes.entries.followers["test"] = lambda number, _: nodes.engine.cut.add(1)
    begin(nodes, 1, "set k " + "x" * (PIECE + 1000))
    nodes.until(lambda: nodes.entries.last > before)
    nodes.nodes[1].crash()
    del nodes.entries.followers["test"]
    nodes.until(lambda: nodes.primaries() == [2])
    write(nodes, 2, "other", "kept")
    nodes.engine.cut.clear()
    nodes.replace(1)
    nodes.start(1)
    nodes.until(nodes.is_formed)
    assert (values(nodes, "k"), values(nodes, "other")) == ({None}, {b"kept"})


def test_an_orderly_stop_hands_over_at_once_and_needs_no_full_sync() -> None:
    nodes, ended = formed(), []
    request = begin(nodes, 2, *["increment n"] * 200)
    nodes.nodes[1].terminate(lambda: ended.append(True))
    assert nodes.until(lambda: nodes.primaries() == [2]) < 0.3
    nodes.until(lambda: ended and len(request.responses) == 203)
    assert set(request.responses[3:]) == {OK}
    nodes.start(1)
    nodes.until(nodes.is_formed)
    assert values(nodes, "n") == {b"200"}
    assert nodes.nodes[1].node.core.counters.full_syncs == 0


def test_nodes_that_cannot_reach_each_other_claim_only_a_limited_number_of_epochs() -> None:
    nodes = formed()
    nodes.network.cut |= {(1, 2), (2, 1)}
    nodes.run(120.0)
    assert 2 < nodes.nodes[1].shared.peers.epoch_number < 40
    nodes.network.heal()
    nodes.until(nodes.is_formed)


# -- an unavailable engine -------------------------------------------------------------------------


def test_writes_time_out_during_an_engine_outage_and_succeed_after_it() -> None:
    nodes = formed(readers=1)
    write(nodes, 1, "k", "old")
    nodes.engine.is_away = True
    requests = [begin(nodes, place, f"set w{place} v") for place in nodes.places]
    nodes.run(WRITE_SECONDS + 1.0)
    assert [request.responses[-1][:5] for request in requests] == ["error"] * 3
    for place in nodes.places:
        assert "old" in nodes.ask(place, "use-db d t", "get k")[-1]
        assert "engine is not available" in str(
            nodes.nodes[place].node.core.replica_set.not_serving()
        )
    nodes.engine.is_away = False
    nodes.until(nodes.is_formed)
    write(nodes, 3, "k", "new")


def test_writes_are_refused_while_too_much_waits_for_the_engine() -> None:
    nodes = formed(queued_writes=1000)
    nodes.engine.is_away = True
    first = begin(nodes, 1, "set k " + "x" * 2000)
    second = begin(nodes, 1, "set other v")
    nodes.engine.is_away = False
    nodes.until(lambda: len(first.responses) == len(second.responses) == 4)
    assert first.responses[-1] == OK
    assert "wait for the engine" in second.responses[-1]
    write(nodes, 1, "other", "v")


# -- checkpoints, and an engine that loses entries -------------------------------------------------


def test_a_replica_set_that_lost_all_disks_recovers_from_a_checkpoint_and_the_log() -> None:
    nodes = formed(readers=1, replay=40_000)
    fill(nodes, 1, 12)
    assert len(nodes.entries.entries) < nodes.entries.last / 2
    assert len(nodes.checkpoints.entries) == 2
    write(nodes, 1, "last", "v")
    for place in nodes.places:
        nodes.replace(place)
    nodes.start()
    nodes.until(nodes.is_formed)
    assert values(nodes, "k0") == values(nodes, "last") == {b"v"}
    write(nodes, 3, "k", "v")


def test_a_running_node_that_misses_trimmed_entries_syncs_from_the_primary() -> None:
    nodes = formed(readers=1, replay=40_000)
    nodes.engine.cut.add(3)
    fill(nodes, 1, 8)
    # Without its first entry the checkpoint cannot be loaded.
    del nodes.checkpoints.entries[min(nodes.checkpoints.entries)]
    nodes.engine.cut.clear()
    nodes.until(nodes.is_formed)
    assert nodes.nodes[3].node.core.counters.full_syncs == 1
    assert values(nodes, "k0") == {b"v"}


@pytest.mark.parametrize("is_damaged", [False, True])
def test_a_missing_or_damaged_entry_causes_a_full_sync_instead_of_being_skipped(
    is_damaged: bool,
) -> None:
    nodes = formed()
    nodes.nodes[2].crash()
    write(nodes, 1, "k", "v")
    data = nodes.entries.entries[nodes.entries.last]
    write(nodes, 1, "later", "v")
    if is_damaged:
        nodes.entries.entries[nodes.entries.last - 1] = data[:-1] + b"?"
    else:
        del nodes.entries.entries[nodes.entries.last - 1]
    nodes.start(2)
    nodes.until(nodes.is_formed)
    assert nodes.nodes[2].node.core.counters.full_syncs == 1
    assert values(nodes, "k") == {b"v"}


def test_a_node_waits_at_a_gap_in_the_log_until_the_engine_returns_the_entry() -> None:
    nodes = formed(size=1)
    write(nodes, 1, "k", "v")
    nodes.entries.hidden.add(nodes.entries.last)
    write(nodes, 1, "later", "v")
    nodes.replace(1)
    nodes.start(1)
    nodes.run(5.0)
    assert nodes.primaries() == []
    nodes.entries.hidden.clear()
    nodes.until(nodes.is_formed)
    assert values(nodes, "k") == {b"v"}


def test_nodes_keep_their_newer_data_when_the_engine_is_rolled_back() -> None:
    nodes = formed(size=3)
    write(nodes, 1, "k", "v")
    nodes.entries.forget(1)
    nodes.run(WRITE_SECONDS + 5.0)
    assert nodes.primaries() == []
    assert "ends at entry" in str(nodes.nodes[2].node.core.replica_set.not_serving())
    # An empty node cannot detect the rollback, and continues from the older state.
    nodes.replace(3)
    nodes.start(3)
    nodes.until(lambda: nodes.primaries() == [3])
    write(nodes, 3, "k", "other")
    nodes.until(lambda: all(nodes.nodes[place].shared.peers.failed for place in (1, 2)))
    assert values(nodes, "k") == {b"v", b"other"}


def test_a_node_refuses_a_full_sync_from_a_primary_that_continued_a_rolled_back_log() -> None:
    nodes = formed(replay=40_000)
    write(nodes, 1, "k", "v")
    nodes.run(1.0)
    nodes.engine.cut.add(2)
    nodes.replace(1)
    nodes.entries.forget(1)
    nodes.start(1)
    nodes.until(nodes.primaries)
    fill(nodes, 1, 8)
    assert nodes.nodes[2].shared.follower.number not in nodes.entries.entries
    nodes.engine.cut.clear()
    nodes.run(5.0)
    assert values(nodes, "k") == {b"v", None}
    assert "is not the one of this node" in str(nodes.nodes[2].shared.peers.failed)


def test_a_node_that_waits_for_a_full_sync_refuses_one_from_an_earlier_epoch() -> None:
    nodes = formed()
    write(nodes, 1, "k", "v")
    before = nodes.entries.last - 1
    write(nodes, 1, "k", "w")
    nodes.nodes[1].crash()
    nodes.start(1)
    nodes.until(nodes.is_formed)
    nodes.nodes[2].node.core.replica_set.full_sync()
    nodes.replace(1)
    nodes.entries.forget(nodes.entries.last - before)
    nodes.start(1)
    nodes.run(5.0)
    assert values(nodes, "k") == {b"w", None}
    for number in range(5):
        write(nodes, 1, "other", str(number))
    nodes.run(5.0)
    assert values(nodes, "k") == {b"w", None}


def test_a_node_with_the_data_directory_of_another_replica_set_does_not_join() -> None:
    nodes = formed()
    write(nodes, 1, "k", "v")
    nodes.nodes[2].crash()
    nodes.engine.logs.clear()
    nodes.replace(1)
    nodes.start(1)
    nodes.until(nodes.primaries)
    nodes.start(2)
    nodes.until(lambda: nodes.nodes[2].shared.peers.failed)
    assert "another replica set" in str(nodes.nodes[2].shared.peers.failed)
    assert b"d" not in nodes.nodes[1].node.core.catalogue.by_name


def test_a_data_directory_cannot_move_between_an_engine_and_a_bully_replica_set() -> None:
    shared, bully = formed(size=1), QuietSet(2)
    bully.form()
    bully.ask(1, "create-db d t")
    one, other = shared.nodes[1], bully.nodes[1]
    one.engine, other.engine = None, one.engine
    for node, advice in ((one, "set NUN_OPLOG"), (other, "start with an empty one")):
        node.crash()
        with pytest.raises(StartError, match=advice):
            node.start()


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_node_detects_a_divergent_history_even_after_the_engine_has_trimmed_it(
    is_stopped: bool,
) -> None:
    nodes = formed(replay=40_000)
    write(nodes, 1, "k", "v")
    write(nodes, 1, "later", "v")
    nodes.engine.cut.add(2)
    if is_stopped:
        nodes.nodes[2].crash()
    nodes.entries.forget(2)
    # While node 2 is cut off, two primaries in turn write to the engine's new log. The second
    # starts without the local log of the first.
    for _ in range(2):
        nodes.replace(1)
        nodes.start(1)
        nodes.until(nodes.primaries)
        fill(nodes, 1, 8)
    nodes.engine.cut.clear()
    if is_stopped:
        nodes.start(2)
    nodes.until(lambda: nodes.nodes[2].shared.peers.failed)
    assert values(nodes, "k") == {None, b"v"}


def test_a_node_that_waits_for_a_full_sync_detects_a_divergent_history() -> None:
    nodes = formed()
    write(nodes, 1, "k", "v")
    nodes.engine.cut.add(2)
    assert nodes.ask(2, "full-sync") == [OK]
    nodes.entries.forget(1)
    for _ in range(2):
        nodes.replace(1)
        nodes.start(1)
        nodes.until(nodes.primaries)
        write(nodes, 1, "k", "other")
    nodes.engine.cut.clear()
    nodes.until(lambda: nodes.nodes[2].shared.peers.failed)
    assert values(nodes, "k") == {b"v", b"other"}
