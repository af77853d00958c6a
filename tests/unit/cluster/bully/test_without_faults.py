"""Scripted scenarios of a replica set: slow links, clock errors, startup and forced elections."""

from collections.abc import Iterator
from dataclasses import replace

import pytest
from twisted.internet.protocol import Protocol
from twisted.logger import LogEvent, formatEvent, globalLogPublisher

from nuntwist.testing.clock import Process
from tests.simulation import node as simulated_node
from tests.simulation.node import SimulatedNode, address_of
from tests.support.cases import seeds
from tests.support.memory_sets.full_sync_pair import small_pieces
from tests.support.memory_sets.quiet_set import QuietSet

SLOW = {"election_timeout_ms": 4000}
"""The settings that the documentation recommends for a one-way network delay of 400 ms."""
ROUND = 1.0
"""The default election timeout, in seconds."""


@pytest.fixture
def events() -> Iterator[list[LogEvent]]:
    events: list[LogEvent] = []
    globalLogPublisher.addObserver(events.append)
    yield events
    globalLogPublisher.removeObserver(events.append)


def said(events: list[LogEvent], words: str, level: str) -> int:
    """Count the log messages of one level that contain these words."""
    return sum(
        words in str(event.get("log_format")) and event["log_level"].name == level
        for event in events
    )


def unchanged(set_: QuietSet) -> tuple[list[int], list[int], list[list[str]]]:
    """Return the values that an election would change: the primaries, epochs and transitions."""
    return set_.primaries(), set_.epochs(), set_.turns()


# -- slow connections ----------------------------------------------------------------------------


@pytest.mark.parametrize("delay", [(0.4, 0.4), (0.3, 0.5)])
@pytest.mark.parametrize("seed", seeds(1))
@pytest.mark.many_cases
def test_slow_connections_cause_no_elections_with_the_recommended_timeout(
    seed: int, delay: tuple[float, float]
) -> None:
    set_ = QuietSet(seed=seed, **SLOW)
    set_.network.usual = delay
    primary = set_.form()
    set_.ask(primary, "create-db d t")
    set_.until(set_.is_formed)
    before = unchanged(set_)
    use = ("use-db d t", "write-concern majority 4000", "read-concern linearizable")
    for number in range(20):
        responses = set_.ask(primary, *use, f"set k {number}", "get k")
        assert responses[-2:] == ["ok \n", f"value {number}\nok \n"]
    set_.run(60.0)
    assert unchanged(set_) == before
    # If the primary dies, its successor keeps the role without further elections.
    set_.nodes[primary].crash()
    set_.until(set_.primaries, 15.0)
    after = unchanged(set_)
    set_.run(60.0)
    assert unchanged(set_) == after


# -- wrong clocks ----------------------------------------------------------------------------------


def stamps(node: SimulatedNode) -> list[int]:
    """Return the timestamps of all entries in the log of a node, in order."""
    return [op.stamp for ops in node.oplog.read(0) for op in ops]


@pytest.mark.parametrize("step", [60.0, -60.0])
@pytest.mark.many_cases
def test_a_clock_step_causes_no_election_and_timestamps_keep_increasing(step: float) -> None:
    set_ = QuietSet()
    primary = set_.form()
    set_.ask(primary, "create-db d t")
    set_.until(set_.is_formed)
    before = unchanged(set_)
    for place in set_.places:
        set_.nodes[place].wall_offset = step
        for through in set_.places:
            assert set_.ask(through, "use-db d t", f"set k {place}{through}")[-1] == "ok \n"
        set_.run(5.0)
        set_.nodes[place].wall_offset = 0.0
        assert set_.ask(primary, "use-db d t", "increment n 1")[-1] == "ok \n"
        set_.run(5.0)
    assert unchanged(set_) == before
    set_.until(set_.is_formed)
    for node in set_.running():
        found = stamps(node)
        assert found == sorted(set(found))


@pytest.mark.many_cases
def test_secondaries_accept_and_count_entries_whose_timestamps_are_in_the_future(
    events: list[LogEvent],
) -> None:
    """No node may skip these entries, so the next primary continues from their timestamps."""
    set_ = QuietSet()
    primary = set_.form()
    set_.ask(primary, "create-db d t newer")
    set_.nodes[primary].wall_offset = 100.0
    before = set_.nodes[primary].oplog.last.index
    for number in range(10):
        set_.ask(primary, "use-db d t", f"set k {number}")
    set_.until(set_.is_formed)
    secondary = next(node for node in set_.running() if node.place != primary)
    ahead = secondary.oplog.last.index - before
    assert secondary.node.core.counters.stamps_ahead == ahead >= 10
    assert set_.nodes[primary].node.core.counters.stamps_ahead == 0
    assert said(events, "ahead of the clock of this node", "warn") == 2
    (log_lines,) = set_.ask(secondary.place, "cluster-state json")
    assert f'"stamps_ahead": {ahead}' in log_lines
    highest = stamps(secondary)[-1]
    set_.nodes[primary].crash()
    set_.until(set_.primaries)
    (after,) = set_.primaries()
    assert set_.ask(after, "use-db d t", "set k after")[-1] == "ok \n"
    found = stamps(set_.nodes[after])
    assert found[-1] > highest
    assert found == sorted(set(found))
    # The timestamps are over a minute ahead of every running node. Wait for the clocks to catch up.
    set_.nodes[primary].wall_offset = 0.0
    set_.run(100.0)
    set_.start(primary)
    set_.until(set_.is_formed)
    assert set_.ask(after, "use-db d t", "set k right")[-1] == "ok \n"
    set_.until(set_.is_formed)
    assert said(events, "clocks of the primary and of this node agree", "info") == 1


# -- startup ---------------------------------------------------------------------------------------


def test_with_the_quorum_auto_the_first_node_serves_after_one_election_timeout() -> None:
    set_ = QuietSet(election_quorum="auto")
    set_.start(1)
    assert set_.until(set_.primaries) <= ROUND + 0.05
    assert set_.ask(1, "create-db d t", "use-db d t", "set k 1")[-1] == "ok \n"


@pytest.mark.parametrize("seed", range(1, 6))
@pytest.mark.many_cases
def test_nodes_started_a_second_apart_keep_all_writes_of_the_first_node(seed: int) -> None:
    set_ = QuietSet(seed=seed, election_quorum="auto")
    set_.start(1)
    set_.run(ROUND + 0.01)
    set_.ask(1, "create-db d t")
    for place in (2, 3):
        for number in range(10):
            key = f"k{place}{number}"
            assert set_.ask(1, "use-db d t", f"set {key} {key}")[-1] == "ok \n"
            if number == 5:
                set_.start(place)
        set_.run(1.0)
    set_.until(set_.is_formed)
    assert (set_.primaries(), set_.epochs()) == ([1], [1, 1, 1])
    for place in set_.places:
        (keys,) = set_.ask(place, "use-db d t", "keys k")[1:]
        assert keys.count(",k") == 20


@pytest.mark.parametrize("seed", range(1, 6))
def test_nodes_started_together_form_one_replica_set(seed: int) -> None:
    set_ = QuietSet(seed=seed)
    set_.start()
    assert set_.until(set_.primaries) <= ROUND + 0.1
    set_.until(set_.is_formed, 5.0)
    assert len(set_.primaries()) == 1


def test_the_first_node_waits_for_a_second() -> None:
    set_ = QuietSet()
    set_.start(1)
    set_.run(60.0)
    assert set_.primaries() == []
    assert set_.ask(1, "create-db d t")[-1].startswith("error no primary")
    set_.start(2)
    set_.until(set_.primaries, 3 * ROUND)
    assert set_.ask(2, "create-db d t")[-1].startswith("create-db success")


def test_a_survivor_that_takes_over_without_a_majority_logs_a_critical_message(
    events: list[LogEvent],
) -> None:
    set_ = QuietSet(election_quorum="none")
    primary = set_.form()
    assert said(events, "without a majority", "critical") == 0
    survivor, *dead = [place for place in set_.places if place != primary] + [primary]
    for place in dead:
        set_.nodes[place].crash()
    set_.until(lambda: set_.primaries() == [survivor], 10.0)
    (log_lines,) = [e for e in events if "without a majority" in str(e.get("log_format"))]
    assert (log_lines["log_level"].name, log_lines["reached"], log_lines["members"]) == (
        "critical",
        1,
        3,
    )


def test_only_the_fixed_primary_is_ever_elected() -> None:
    set_ = QuietSet(election="node-2:3014")
    set_.start(1, 3)
    set_.run(20.0)
    assert set_.primaries() == []
    set_.start(2)
    set_.until(set_.is_formed)
    assert set_.primaries() == [2]
    set_.nodes[2].crash()
    set_.run(20.0)
    assert set_.primaries() == []
    set_.start(2)
    set_.until(set_.is_formed)
    assert set_.primaries() == [2]


def test_a_new_node_joins_if_it_knows_only_the_address_of_a_secondary() -> None:
    set_ = three_of_four()
    late = set_.nodes[4]
    late._config = replace(late._config, replicate_addresses=(address_of(2),))
    set_.start(4)
    set_.until(set_.is_formed, 10.0)
    assert set_.primaries() == [1]


def test_a_node_does_not_list_its_own_second_address_as_another_node() -> None:
    """For example, ``localhost`` and ``127.0.0.1`` can name the same node."""
    set_ = QuietSet(1)
    node = set_.nodes[1]
    node._config = replace(node._config, replicate_addresses=("localhost:3014",))
    set_.start(1)
    place, process, make = set_.network._listening[node.address]
    set_.network.listen("localhost:3014", place, process, make)
    set_.until(set_.primaries)
    assert set_.ask(1, "cluster-state") == ["cluster-state  node-1:3014(self):Primary ,\nok \n"]


@pytest.mark.parametrize("quorum", ["auto", "none"])
def test_a_node_creates_no_replica_set_while_a_peer_is_connected_but_silent(
    events: list[LogEvent], quorum: str
) -> None:
    """A frozen process still accepts connections, because its operating system accepts them."""
    set_ = QuietSet(election_quorum=quorum)
    set_.network.listen(address_of(2), 2, Process(set_.clock), Protocol)
    set_.start(1)
    set_.run(60.0)
    assert set_.primaries() == []
    silent = "node-2:3014 (it does not respond: check whether that process hangs)"
    assert sum(silent in line for line in lines(events, "warn")) == 1
    set_.network.close_connections(2)
    set_.until(lambda: set_.primaries() == [1])


class Hangup(Protocol):
    """A proxy that closes every connection, because its target is down."""

    def connectionMade(self) -> None:
        assert self.transport is not None
        self.transport.loseConnection()


def test_a_proxy_that_closes_at_once_does_not_delay_the_first_election() -> None:
    set_ = QuietSet(election_quorum="auto")
    set_.network.listen(address_of(2), 2, Process(set_.clock), Hangup)
    set_.start(1)
    set_.until(lambda: set_.primaries() == [1])


def test_a_node_creates_no_replica_set_while_a_peer_refuses_its_secret(
    events: list[LogEvent], monkeypatch: pytest.MonkeyPatch
) -> None:
    set_ = QuietSet(election_quorum="auto")
    set_.start(1)
    set_.until(set_.primaries)
    monkeypatch.setattr(simulated_node, "_KEY", b"w" * 32)
    set_.start(2)
    set_.run(60.0)
    assert set_.primaries() == [1]
    (line,) = [line for line in lines(events, "warn") if "is in no replica set" in line]
    assert "node-1:3014 (the other node says: the two nodes do not have" in line
    assert "NUN_CLUSTER_SECRET" in line
    assert "NUN_PWD" in line
    set_.nodes[2].crash()
    monkeypatch.undo()
    set_.start(2, 3)
    set_.until(set_.is_formed)


# -- log messages about what a node waits for ------------------------------------------------------


def three_of_four() -> QuietSet:
    """Return a replica set of three whose primary is node 1. Node 4 has not been started."""
    set_ = QuietSet(4)
    set_.start(1)
    set_.run(ROUND / 2)
    set_.start(2, 3)
    set_.until(lambda: len(set_.nodes[3].member.peers.members) == 3)
    return set_


def lines(events: list[LogEvent], *levels: str) -> list[str]:
    """Return the log messages of the given levels, in order."""
    return [formatEvent(event) for event in events if event["log_level"].name in levels]


@pytest.mark.many_cases
def test_the_loss_and_the_return_of_the_majority_are_logged_without_flooding(
    events: list[LogEvent],
) -> None:
    set_ = QuietSet()
    set_.form()
    set_.run(5.0)
    events.clear()
    set_.nodes[1].crash()
    set_.run(60.0)
    # An ordinary failover logs no error.
    assert lines(events, "error", "critical") == []
    set_.nodes[2].crash()
    set_.run(300.0)
    (error,) = lines(events, "error", "critical")
    assert "writes are refused: this node reaches 1 of the 3 members" in error
    assert "Not reached: node-1:3014, node-2:3014. Start these nodes" in error
    elections = [line for line in lines(events, "info", "warn") if line.startswith("election")]
    assert len(elections) < 10
    set_.run(600.0)
    assert len(lines(events, "error")) == 2
    events.clear()
    set_.start(1)
    set_.until(set_.primaries)
    set_.run(3.0)
    assert sum("writes are accepted" in line for line in lines(events, "info")) == 1
    assert lines(events, "error") == []


def test_a_starting_node_logs_once_that_it_waits_for_a_majority(events: list[LogEvent]) -> None:
    set_ = QuietSet()
    set_.start(1)
    set_.run(4.0)
    assert not any("it waits for a majority" in line for line in lines(events, "warn"))
    set_.run(60.0)
    (line,) = [line for line in lines(events, "warn") if "it waits for a majority" in line]
    assert "this node reaches 1 of 3 nodes" in line
    assert "NUN_REPLICATE_ADDR" in line


def test_a_joining_node_logs_that_it_cannot_reach_the_primary(events: list[LogEvent]) -> None:
    set_ = three_of_four()
    set_.network.cut |= {(1, 4), (4, 1)}
    events.clear()
    set_.start(4)
    set_.run(20.0)
    (line,) = [line for line in lines(events, "warn") if "wants to join" in line]
    assert "the replica set of node-2:3014, node-3:3014, and waits for its primary" in line
    assert "Not reached: node-1:3014." in line


def test_nodes_that_wait_for_the_fixed_primary_log_its_address(events: list[LogEvent]) -> None:
    set_ = QuietSet(election=address_of(2))
    set_.start(1, 3)
    set_.run(60.0)
    log_lines = [line for line in lines(events, "warn") if "NUN_ELECTION" in line]
    assert len(log_lines) == 2
    assert all("waits for node-2:3014, which alone may be primary" in line for line in log_lines)


# -- forced elections ------------------------------------------------------------------------------


@pytest.mark.parametrize("where", ["primary", "secondary"])
def test_an_election_can_be_forced_on_a_primary_or_a_secondary(where: str) -> None:
    set_ = QuietSet()
    primary = set_.form()
    set_.ask(primary, "create-db d t", "use-db d t", "set k 1")
    (epoch,) = set(set_.epochs())
    place = primary if where == "primary" else next(p for p in set_.places if p != primary)
    assert set_.ask(place, "debug force-election") == ["ok \n"]
    set_.until(lambda: set_.primaries() and min(set_.epochs()) > epoch, 3.0)
    set_.until(set_.is_formed)
    # Two nodes may become candidates at once, so one or two rounds may end in a split vote.
    (reached,) = set(set_.epochs())
    assert epoch < reached <= epoch + 3
    (now,) = set_.primaries()
    assert set_.ask(now, "use-db d t", "get k")[-1] == "value 1\nok \n"
    assert any("an operator asks" in line for line in set_.turns()[primary - 1])


def test_a_lone_node_wins_a_forced_election_at_once() -> None:
    set_ = QuietSet(election_quorum="auto")
    set_.start(1)
    set_.until(set_.primaries)
    set_.ask(1, "create-db d t", "use-db d t", "set k 1")
    assert set_.ask(1, "debug force-election") == ["ok \n"]
    set_.until(lambda: set_.epochs() == [2] and set_.primaries(), 0.5)
    assert set_.ask(1, "use-db d t", "set k 2", "get k")[-1] == "value 2\nok \n"


def test_a_forced_election_without_a_majority_elects_no_primary() -> None:
    set_ = QuietSet()
    primary = set_.form()
    survivor, *dead = [place for place in set_.places if place != primary] + [primary]
    for place in dead:
        set_.nodes[place].crash()
    set_.run(5.0)
    assert set_.ask(survivor, "debug force-election") == ["ok \n"]
    set_.run(5.0)
    assert set_.primaries() == []
    set_.start(*dead)
    set_.until(set_.is_formed)


@pytest.mark.parametrize("where", ["primary", "secondary", "receiver"])
@pytest.mark.many_cases
def test_a_full_sync_completes_despite_a_forced_election(
    where: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The winner of the election provides the full sync, and no data is lost."""
    small_pieces(monkeypatch)
    set_ = QuietSet(max_oplog_bytes=200 << 10)
    set_.start(1, 2)
    set_.until(lambda: len(set_.primaries()) == 1)
    set_.run(5.0)
    (primary,) = set_.primaries()
    values = [f"set k{number} {'x' * 200}" for number in range(400)]
    assert set_.ask(primary, "create-db d t", "use-db d t", *values)[-1] == "ok \n"
    for place in (1, 2):
        node = set_.nodes[place].node
        node.core.snapshots.take_changed()
        set_.run(1.0)
        node.core.pipeline.journal.log.trim(node.core.snapshots.trimmable_index(), 0)
        set_.run(1.0)
        assert node.core.oplog.first > 100
    for place in (1, 2):
        # Delay each chunk, so that the full sync takes several seconds.
        set_.network.delays[place, 3] = (0.1, 0.2)
    set_.start(3)
    sender = set_.nodes[primary].member.services.sync_sender
    set_.until(lambda: sender.count == 1)
    place = {"primary": primary, "secondary": 3 - primary, "receiver": 3}[where]
    assert set_.ask(place, "debug force-election") == ["ok \n"]
    assert set_.nodes[3].node.core.counters.full_syncs == 0
    set_.until(lambda: set_.primaries() and set_.nodes[1].member.voter.election.number > 1, 5.0)
    set_.until(set_.is_formed)
    assert set_.nodes[3].node.core.counters.full_syncs == 1
    assert set_.ask(3, "use-db d t", "get k399")[-1] == f"value {'x' * 200}\nok \n"
