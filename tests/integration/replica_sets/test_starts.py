"""Starts of real nodes, alone and all at once, and a replica set on a slow network."""

import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cases import CAMPAIGN
from tests.support.processes.deadlines import (
    expect_in_time,
    require_ok,
    set_in_time,
)
from tests.support.processes.harness import (
    ROOT,
    USER,
    Lines,
    Process,
    no_trace_of_trouble,
    wait_until,
)
from tests.support.processes.ports import free_ports
from tests.support.processes.replica_set import Nodes
from tests.support.processes.steady import steadily

SERVES_WITHIN = 2.0
"""The seconds from the start of the first node's process until it accepts a write.

This is the default NUN_ELECTION_TIMEOUT plus one second.
"""
TRIES = 3
"""How many times the start is timed before the test fails, because a busy machine may be slow
once."""
AFTER_IMPORT = 1.5
"""The seconds that a start may take beyond the time to import the node's code. This alternative
limit applies on a machine that is always slow."""
FLUSHES = 30
"""The maximum number of disk flushes during a start. Their duration is added to the time that a
start may take."""
SLOW_SECONDS = 60.0 if CAMPAIGN else 8.0
"""The seconds for which the nodes run on the slow network."""
DELAY = 0.4
TRANSITION = re.compile(
    r"^\d+\.\d{3} \w+ -> \w+, as [a-z ,]+; epoch \d+, log ends at \d+:\d+, runs since \S+"
    r"(, \S+ log ends at \d+:\d+, runs since \S+)?$"
)
ROLE = re.compile("PRIMARY|FOLLOWING")


def flush_seconds(path: Path) -> float:
    """Measure the average seconds that it takes to flush a small file."""
    took = []
    for _ in range(5):
        began = time.monotonic()
        with path.open("wb") as file:
            file.write(b"x")
            os.fsync(file.fileno())
        took.append(time.monotonic() - began)
    return sum(took) / len(took)


def test_the_first_node_accepts_writes_soon_although_its_peers_are_down(tmp_path: Path) -> None:
    took = []
    for number in range(TRIES):
        began = time.monotonic()
        subprocess.run([sys.executable, "-c", "import nuntwist.composition"], cwd=ROOT, check=True)
        limit = max(SERVES_WITHIN, time.monotonic() - began + AFTER_IMPORT)
        limit += FLUSHES * flush_seconds(tmp_path / "flushed")
        port, *dead = free_ports(3)
        others = ",".join(f"127.0.0.1:{port}" for port in dead)
        process = Process(
            tmp_path / f"node-{number}",
            variables={
                "NUN_TCP_ADDR": f"tcp:{port}:interface=127.0.0.1",
                "NUN_REPLICATE_ADDR": f"{others},127.0.0.1:{port}",
                "NUN_ELECTION_QUORUM": "auto",
            },
        )
        began = time.monotonic()
        with process:
            client = process.tcp()
            client.ask(f"auth {USER} {process.variables['NUN_PWD']}")
            # The first write waits until the node has become the primary.
            for command in ("create-db d t", "use-db d t", "set k 1"):
                assert client.ask(command)[-1] == b"ok \n"
            took.append((time.monotonic() - began, limit))
            client.close()
            no_trace_of_trouble(process.log)
        if took[-1][0] <= limit:
            break
    print("it served after " + ", ".join("{:.2f} of {:.2f} s".format(*one) for one in took))
    assert any(seconds <= limit for seconds, limit in took)


def elections(nodes: Nodes) -> list[list[str]]:
    """Return the election state transitions that each running node reports."""
    found = []
    for place in nodes.running:
        with nodes.admin(place) as client:
            client.send(b"debug elections\n")
            lines = [line.decode().strip() for line in client.response()]
            assert (lines[0], lines[-1]) == ("elections", "ok")
            found.append(lines[1:-1])
    return found


@pytest.fixture
def settings() -> dict[str, str]:
    """The settings of all nodes. Some tests override this fixture."""
    return {}


@pytest.fixture
def nodes(tmp_path: Path, settings: dict[str, str]) -> Iterator[Nodes]:
    with Nodes(tmp_path, NUN_HTTP_ADDR="off", NUN_WS_ADDR="off", **settings) as nodes:
        yield nodes


def logged(nodes: Nodes, place: int) -> list[str]:
    """Return the lines that a node has logged about elections."""
    lines = nodes.processes[place].log.splitlines()
    return [line.partition("election: ")[2] for line in lines if "election: " in line]


@steadily(Nodes.forget)
def test_nodes_started_at_once_form_one_replica_set(nodes: Nodes) -> None:
    """Each state transition is reported with its cause, its epoch and the ranks of the nodes."""
    nodes.start_at_once()
    nodes.wait_until_formed()
    primary = nodes.primary()
    election_history = elections(nodes)
    for place, lines in enumerate(election_history):
        assert [line for line in lines if not TRANSITION.match(line)] == []
        # Only changes of the role are logged. The steps between them are only for debugging.
        roles = [line for line in lines if ROLE.search(line.partition(",")[0])]
        expected = [line.partition(" ")[2] for line in roles]
        wait_until(
            lambda at=place, all=expected: logged(nodes, at)[: len(all)] == all,
            "the same in the log",
        )
        role = "PRIMARY," if place == primary else "FOLLOWING,"
        is_settled = lines[-1].split(" ")[3] == role and logged(nodes, place) == expected
        expect_in_time(is_settled, "no further election")
    nodes.admin(primary, "create-db d t", "use-db d t", "set k 1").close()
    nodes.wait_until_equal()


SLOW = {"NUN_ELECTION_TIMEOUT": "4000"}


@pytest.mark.parametrize("settings", [SLOW], ids=["documented"])
@steadily(Nodes.forget)
def test_a_slow_network_causes_no_election(nodes: Nodes) -> None:
    """The nodes use the timeouts that docs/operations/replication.md recommends."""
    primary = nodes.form()
    nodes.admin(primary, "create-db d t").close()
    nodes.wait_until_equal()
    before = elections(nodes)
    nodes.switch.set_delay(DELAY)
    use = ("use-db d t", "write-concern majority 4000", "read-concern linearizable")
    clients = [nodes.admin(place, *use) for place in range(3)]
    end, number = time.monotonic() + SLOW_SECONDS, 0
    while time.monotonic() < end:
        number += 1
        assert_written(clients[number % 3], number)
    expect_in_time(elections(nodes) == before, "no election")
    nodes.expect_primary(primary)
    nodes.switch.set_delay(0.0)
    nodes.wait_until_equal()
    for process in nodes.processes:
        no_trace_of_trouble(process.log)


def assert_written(client: Lines, number: int) -> None:
    """Write a value, check that the write took at least a round trip, and read it back."""
    began = time.monotonic()
    set_in_time(client, "k", number)
    assert time.monotonic() - began >= 2 * DELAY
    response = client.ask("get k")
    require_ok(response)
    assert response[0] == b"value %d\n" % number
