"""If a copied data directory gives two processes one node id, the second is kept out."""

from collections.abc import Iterator

import pytest
from twisted.logger import LogEvent, formatEvent, globalLogPublisher

from tests.simulation.node import SimulatedNode
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.quiet_set import HEAD_START, QuietSet


@pytest.fixture
def errors() -> Iterator[list[str]]:
    """Collect the log messages of level error or critical."""
    lines: list[str] = []

    def observe(event: LogEvent) -> None:
        if event["log_level"].name in ("error", "critical"):
            lines.append(formatEvent(event))

    globalLogPublisher.addObserver(observe)
    yield lines
    globalLogPublisher.removeObserver(observe)


def put_copy(set_: QuietSet, original: int, place: int) -> SimulatedNode:
    """Give a node that has never run a copy of the data directory of another node."""
    node, other = set_.nodes[place], set_.nodes[original]
    node.identity_files, node.disk = other.identity_files.copy(), other.disk.copy()
    # Mark the node as started before, so that it reads its id from the copied directory.
    node.lives = 1
    return node


def takes_no_part(node: SimulatedNode) -> bool:
    return node.member.withdrawn and not node.member.peers.connections


@pytest.mark.parametrize("at_once", [True, False])
def test_a_copy_of_a_lone_node_is_refused(errors: list[str], at_once: bool) -> None:
    set_ = QuietSet(2, election_quorum="auto")
    set_.start(1)
    set_.until(set_.primaries)
    set_.ask(1, "create-db d t", "use-db d t", "set k 1")
    set_.nodes[1].crash()
    put_copy(set_, 1, 2)
    set_.start(1)
    if not at_once:
        set_.run(5.0)
    set_.start(2)
    set_.run(5.0)
    first, second = set_.nodes[1], set_.nodes[2]
    if at_once and first.member.withdrawn:
        first, second = second, first
    assert set_.primaries() == [first.place]
    assert takes_no_part(second)
    assert len(errors) == 2
    assert any(f"already in use by {first.address}" in line for line in errors)
    assert any(f"{second.address} uses it, too" in line for line in errors)
    # Neither node knows which is the copy, so neither may be told to discard its data.
    assert all("Stop the copy" in line and "away" not in line for line in errors)
    set_.run(60.0)
    assert len(errors) == 2
    # With an empty data directory, the node joins.
    second.crash()
    second.identity_files, second.disk = SimulatedFiles(), SimulatedFiles()
    second.lives, second.generation = 0, 1
    second.start()
    set_.until(set_.is_formed)
    assert set_.primaries() == [first.place]


@pytest.mark.parametrize("they_meet", [True, False])
@pytest.mark.many_cases
def test_a_copy_of_a_running_member_is_refused(errors: list[str], they_meet: bool) -> None:
    """If the copy cannot reach the original, the other members refuse the copy."""
    set_ = QuietSet(4)
    set_.start(1)
    set_.run(HEAD_START)
    set_.start(2, 3)
    set_.until(lambda: len(set_.nodes[1].member.peers.members) == 3)
    set_.run(1.0)
    copy = put_copy(set_, 3, 4)
    if not they_meet:
        set_.network.cut |= {(3, 4), (4, 3)}
    set_.start(4)
    set_.run(60.0)
    assert copy.member.withdrawn is they_meet
    assert copy.member.peers.connections == {}
    assert set_.primaries() == [1]
    if they_meet:
        first, second = sorted(errors)
        assert first.startswith("node id 0000000000000003 is already in use by node-3:3014, so")
        assert "is in use by node-3:3014, and node-4:3014 uses it, too" in second
    else:
        assert sum("by node-3:3014, and node-4:3014 uses it, too" in line for line in errors) == 2
    announced = set_.nodes[1].member.peers.connections[3].peer
    assert announced is not None
    assert announced.run == set_.nodes[3].member.run
    assert sorted(set_.nodes[1].member.peers.members) == [1, 2, 3]


def test_a_member_that_restarts_at_once_is_not_mistaken_for_a_copy(errors: list[str]) -> None:
    """The other nodes have not yet noticed that the connections of the old process are dead."""
    set_ = QuietSet()
    primary = set_.form()
    back = next(place for place in set_.places if place != primary)
    node = set_.nodes[back]
    ways = {(back, other) for other in set_.places if other != back}
    set_.network.cut |= ways
    node.crash()
    # Drop the notices that the connections have closed, as a power cycle of the machine would.
    for end in list(set_.network.ends):
        if end.other.place == back:
            end.other.under_way.clear()
    set_.network.cut -= ways
    node.start()
    took = set_.until(lambda: node.member.voter.election.primary == primary)
    # The old connection is replaced once it has been silent for a second.
    assert 0.5 < took < 2.0
    set_.until(set_.is_formed)
    assert errors == []
