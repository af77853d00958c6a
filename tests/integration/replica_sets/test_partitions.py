"""Network partitions between real nodes, made with network namespaces and firewalls."""

import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.processes.deadlines import (
    require_in_time,
    set_in_time,
    wait_within,
)
from tests.support.processes.harness import OK, no_trace_of_trouble, wait_until
from tests.support.processes.namespaces import FarNodes, why_not
from tests.support.processes.steady import steadily

REACHED_AGAIN = 2.5
"""The maximum seconds from the end of a partition until all nodes are connected.

See ``nuntwist.cluster.peers.connection_manager``. On an idle machine it takes about 0.5 s on
average, and little more than 1 s at worst.
"""
PARTED = 1.6
"""The seconds that a partition lasts: enough for connections to time out and reconnects to fail."""


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FarNodes]:
    """Three nodes, each in its own network namespace, which all tests share."""
    if (reason := why_not()) is not None:
        pytest.skip(reason)
    with FarNodes(tmp_path_factory.mktemp("machines")) as nodes:
        primary = nodes.form()
        nodes.admin(primary, "create-db d t newer", "create-db n t none").close()
        yield nodes
        for process in nodes.processes:
            # Allow this log message: a node logs it when a partition lasts long enough, which any
            # partition may do on a slow machine.
            no_trace_of_trouble(process.log, allowed=["no majority, so writes are refused"])


@pytest.fixture
def nodes(machines: FarNodes) -> Iterator[FarNodes]:
    yield machines
    machines.mend()


def others(primary: int) -> list[int]:
    return [place for place in range(3) if place != primary]


def heal(nodes: FarNodes) -> None:
    """End the partition, and check that all nodes reconnect soon and reach the same state."""

    def connected() -> bool:
        states = [nodes.state(place) for place in range(3)]
        return all(replica["connected"] for state in states for replica in state["replicas"])

    nodes.network.heal()
    wait_within(connected, "connections between all", REACHED_AGAIN)
    nodes.wait_until_formed()
    nodes.wait_until_equal()
    nodes.primary()


def values(nodes: FarNodes, database: str, key: str) -> list[bytes]:
    found = []
    for place in range(3):
        with nodes.admin(place, f"use-db {database} t") as client:
            found.append(client.ask(f"get {key}")[0])
    return found


def tails(nodes: FarNodes, place: int) -> set[Path]:
    return set(nodes.processes[place].data.glob("divergent-*.op"))


@steadily(FarNodes.mend)
def test_an_isolated_primary_is_replaced_and_saves_its_unreplicated_writes(nodes: FarNodes) -> None:
    """The old primary saves each write that only it accepted in a divergent file, where a node
    records the writes that a failover discarded."""
    before = nodes.primary()
    saved = tails(nodes, before)
    epoch = nodes.state(before)["epoch"]
    with nodes.admin(before, "use-db n t", "write-concern primary") as client:
        set_in_time(client, "both", "1")
        nodes.wait_until_equal()
        # The lease is short, so write as soon as nothing leaves the node, and cut its input later.
        for other in {0, 1, 2} - {before}:
            nodes.network.cut(before, other)
        client.send(b"".join(b"set lone%d lone%d\n" % (n, n) for n in range(50)))
        nodes.network.isolate(before)
        responses = [client.response() for _ in range(50)]
        # All 50 writes succeed, unless isolating the node took so long that it has stepped down.
        lone = [f"lone{number}" for number, response in enumerate(responses) if response == [OK]]
    after = nodes.successor(before)
    with nodes.admin(after, "use-db n t") as client:
        set_in_time(client, "both", "2")
    with nodes.admin(others_of(before, after), "use-db n t") as client:
        # A secondary on the majority's side forwards writes to the new primary.
        set_in_time(client, "through", "3")
    wait_until(lambda: before not in nodes.primaries(), "the old primary to notice")
    with nodes.admin(before, "use-db n t") as client:
        assert client.ask("set both 4")[-1].startswith(b"error no primary")
    time.sleep(PARTED)
    heal(nodes)
    nodes.expect_primary(after)
    assert nodes.state(after)["epoch"] > epoch
    assert values(nodes, "n", "both") == [b"value 2\n"] * 3
    assert values(nodes, "n", "through") == [b"value 3\n"] * 3
    require_in_time(bool(lone), "a write before the end of the lease")
    assert values(nodes, "n", "lone0") == [b"value <Empty>\n"] * 3
    (tail,) = tails(nodes, before) - saved
    held = tail.read_bytes()
    assert [key for key in lone if key.encode() not in held] == []
    # The file also has a write that was logged as the lease ended, and whose outcome is unknown.
    unknown = sum(b"outcome unknown" in response[-1] for response in responses)
    counts = re.findall(r"(\d+) entries after", nodes.processes[before].log)
    assert len(lone) <= int(counts[-1]) <= len(lone) + unknown


def others_of(*places: int) -> int:
    (rest,) = set(range(3)) - set(places)
    return rest


@steadily(FarNodes.mend)
def test_a_primary_that_can_send_but_not_receive_steps_down(nodes: FarNodes) -> None:
    """The secondaries still get its heartbeats, so the primary must step down by itself."""
    before = nodes.primary()
    with nodes.admin(before, "use-db d t", "write-concern majority 1000") as client:
        set_in_time(client, "k", "1")
        nodes.wait_until_equal()
        for other in others(before):
            nodes.network.cut(other, before)
        response = client.ask("set k 2")[-1]
        assert response.startswith((b"error outcome unknown", b"error no primary"))
    after = nodes.successor(before)
    with nodes.admin(after, "use-db d t") as client:
        set_in_time(client, "k", "3")
    time.sleep(PARTED)
    assert nodes.role(before) != "Primary"
    heal(nodes)
    nodes.expect_primary(after)
    assert values(nodes, "d", "k") == [b"value 3\n"] * 3


@steadily(FarNodes.mend)
def test_a_primary_that_can_receive_but_not_send_is_replaced(nodes: FarNodes) -> None:
    before = nodes.primary()
    for other in others(before):
        nodes.network.cut(before, other)
    after = nodes.successor(before)
    with nodes.admin(after, "use-db d t") as client:
        set_in_time(client, "k", "4")
    wait_within(lambda: nodes.role(before) != "Primary", "the old one to step down", 5.0)
    heal(nodes)
    nodes.expect_primary(after)
    assert values(nodes, "d", "k") == [b"value 4\n"] * 3


@pytest.mark.parametrize("way", ["hears nobody", "is heard by nobody", "both"])
@steadily(FarNodes.mend)
def test_a_partitioned_secondary_does_not_depose_the_primary(nodes: FarNodes, way: str) -> None:
    primary = nodes.primary()
    cut_off, other = others(primary)
    epoch = nodes.state(primary)["epoch"]
    for place in (primary, other):
        if way != "is heard by nobody":
            nodes.network.cut(place, cut_off)
        if way != "hears nobody":
            nodes.network.cut(cut_off, place)
    with nodes.admin(primary, "use-db d t", "write-concern majority 2000") as client:
        for number in range(int(PARTED / 0.1)):
            set_in_time(client, "k", f"{way} {number}")
            time.sleep(0.1)
    heal(nodes)
    nodes.expect_primary(primary, epoch)
    assert values(nodes, "d", "k") == [b"value %b %d\n" % (way.encode(), PARTED / 0.1 - 1)] * 3


@steadily(FarNodes.mend)
def test_a_partition_between_only_two_nodes_causes_no_election(nodes: FarNodes) -> None:
    """One node reaches both others, which cannot reach each other.

    The primary is first the node in the middle, and then one of the two ends. In both cases it
    stays the primary, and no write is lost.
    """
    primary = nodes.primary()
    epoch = nodes.state(primary)["epoch"]
    nodes.network.part(*others(primary))
    with nodes.admin(primary, "use-db d t", "write-concern majority 2000") as client:
        time.sleep(PARTED)
        set_in_time(client, "k", "middle")
    heal(nodes)
    values_before = values(nodes, "d", "other")
    lost, middle = others(primary)
    nodes.network.part(primary, lost)
    with nodes.admin(middle, "use-db d t", "write-concern majority 2000") as client:
        time.sleep(PARTED)
        set_in_time(client, "k", "end")
    with nodes.admin(lost, "use-db d t") as client:
        stale = client.ask("get k")[0]
        refusal = client.ask("set other lost")[-1]
    heal(nodes)
    assert values(nodes, "d", "k") == [b"value end\n"] * 3
    require_in_time(nodes.state(primary)["epoch"] == epoch, "no election")
    assert stale == b"value middle\n"
    assert refusal.startswith(b"error no primary")
    assert values(nodes, "d", "other") == values_before
