"""Tests of the harness for real nodes: port allocation, the network switch, and test retries."""

import socket
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.processes import steady
from tests.support.processes.deadlines import (
    MissedDeadline,
    expect_in_time,
    require_ok,
    set_in_time,
    within,
)
from tests.support.processes.harness import LIMIT, ROOT, Process
from tests.support.processes.ports import free_ports, sole_use
from tests.support.processes.replica_set import NodeSet, Switch
from tests.support.processes.set_clients import missing
from tests.support.processes.workers import paused

NODE = "00000000000000aa"
"""The id of the node that opens the connection."""


def test_a_free_port_is_allocated_once_and_reserved_against_other_processes() -> None:
    given = free_ports(200)
    assert len(set(given)) == 200
    code = (
        f"from tests.support.processes.ports import _mark; print([_mark(port) for port in {given}])"
    )
    if sys.platform != "linux":
        pytest.skip("only Linux has names that are in no directory")
    output = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, timeout=LIMIT
    )
    assert output.stdout == f"{[None] * 200}\n", output
    with sole_use(given[0] + 100_000):
        pass
    with sole_use(given[0] + 100_000):
        pass


def test_healing_the_switch_restores_new_connections_but_not_cut_ones() -> None:
    """A connection that was idle during the cut also stays cut, so no data arrives late."""
    with socket.create_server(("127.0.0.1", 0)) as target:
        target.settimeout(LIMIT)
        switch = Switch([target.getsockname()[1], 0])
        switch.places[NODE] = 1

        def call(text: bytes) -> tuple[socket.socket, socket.socket]:
            caller = socket.create_connection(("127.0.0.1", switch.ports[0]), LIMIT)
            caller.sendall(b"peer 1 %b\n" % NODE.encode() + text)
            called, _ = target.accept()
            called.settimeout(LIMIT)
            received = b""
            while not received.endswith(text):
                received += called.recv(100)
            return caller, called

        try:
            caller, called = call(b"first\n")
            switch.isolate(1)
            switch.heal()
            caller.sendall(b"late\n")
            again, there = call(b"again\n")
            called.setblocking(False)
            with pytest.raises(BlockingIOError):
                called.recv(100)
            for one in (caller, called, again, there):
                one.close()
        finally:
            switch.close()


@pytest.mark.parametrize(
    ("late", "runs", "outcome"),
    [
        # `late` lists the longest stall of a node in each run of the test, in seconds. `runs` is
        # the expected number of runs. `outcome` is the expected exception, or None if the test
        # passes.
        ([0.0], 1, AssertionError),
        ([9.0, 9.0, 0.0], 3, None),
        ([9.0, 0.0], 2, AssertionError),
        ([9.0, 9.0, 9.0, 9.0], steady.TRIES, pytest.skip.Exception),
        ([0.3, 0.3, 0.3, 0.3], steady.TRIES, AssertionError),
    ],
)
def test_a_missed_deadline_is_retried_only_if_a_node_stalled(
    monkeypatch: pytest.MonkeyPatch,
    recwarn: pytest.WarningsRecorder,
    late: list[float],
    runs: int,
    outcome: Any,
) -> None:
    done: list[str] = []

    class Pulse:
        def __init__(self, *_: object) -> None:
            """Accept and ignore the arguments of the real class."""

        def start(self) -> None:
            """Do nothing, because the fake pings no node."""

        def end(self) -> float:
            return late[done.count("run") - 1]

    monkeypatch.setattr(steady, "Pulse", Pulse)

    @steady.steadily(lambda _: done.append("again"))
    def test(nodes: object) -> None:
        done.append("run")
        expect_in_time(outcome is None and done.count("run") == runs, "a later run")

    nodes = SimpleNamespace(processes=[None])
    if outcome is None:
        test(nodes)
    else:
        with pytest.raises(outcome):
            test(nodes)
    assert done == (["run", "again"] * runs)[:-1]
    reports = [str(one.message) for one in recwarn if one.category is steady.BusyMachineWarning]
    is_skipped = outcome is pytest.skip.Exception
    assert sum("failed in a stall" in text for text in reports) == runs - 1 + is_skipped
    assert any("NOT TESTED" in text for text in reports) == is_skipped


@pytest.mark.parametrize("is_late", [False, True])
def test_a_stall_does_not_excuse_a_lost_write(tmp_path: Path, is_late: bool) -> None:
    @steady.steadily(lambda _: pytest.fail("the test was retried"))
    def test(nodes: NodeSet) -> None:
        with node.select("d") as client:
            set_in_time(client, "k", "k")
            # Give the pulse time to connect before the stall, and to notice it afterwards.
            time.sleep(steady.LATE)
            with within(steady.LATE if is_late else LIMIT, "a step"), paused(node.pid):
                time.sleep(steady.LEASE)
            time.sleep(steady.LATE)
            require_ok(client.ask("remove k"))
            assert not missing(client, [b"k"]), "a write was lost"

    with Process(tmp_path) as node:
        node.create("d")
        with pytest.raises(AssertionError, match="a write was lost"):
            test(NodeSet([node], []))


def test_only_the_errors_of_an_election_are_a_missed_deadline() -> None:
    with pytest.raises(MissedDeadline):
        require_ok([b"error no primary \n"])
    with pytest.raises(AssertionError) as raised:
        require_ok([b"error Not a valid database name \n"])
    assert raised.type is AssertionError


def test_the_pulse_measures_a_stall_but_ignores_a_deliberate_pause() -> None:
    """``Pulse`` pings a node and measures the longest wait for a response.

    Here a fake client simulates each wait by advancing the clock.
    """
    clock = [0.0]
    nodes = SimpleNamespace(pauses=0)
    pulse = steady.Pulse(nodes, 0)  # type: ignore[arg-type]
    waits = iter([(0.1, 0), (0.5, 0), (9.0, 1), (0.2, 0)])

    def ask(_: str) -> list[bytes]:
        for wait, pauses in waits:
            clock[0] += wait
            nodes.pauses += pauses
            return [b"ok \n"]
        pulse.end()
        return [b"ok \n"]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(steady.time, "monotonic", lambda: clock[0])
        pulse._ask(SimpleNamespace(ask=ask))  # type: ignore[arg-type]
    assert pulse.longest == 0.5
