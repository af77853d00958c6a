"""Jumps of the wall clock on running nodes, simulated with libfaketime, cause no election."""

import itertools
import json
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

import pytest

from nuntwist.storage.data_directory import DiskFiles
from nuntwist.storage.oplog.inspect import read_entries
from tests.support.processes.deadlines import (
    require_in_time,
    set_in_time,
)
from tests.support.processes.harness import no_trace_of_trouble
from tests.support.processes.replica_set import Nodes
from tests.support.processes.steady import steadily

LIBRARY = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
ELECTION_TIMEOUT = 1600
"""In milliseconds. It is longer than the default, so that a busy machine causes no election."""
AFTER = 1.7
"""The seconds to keep writing after a clock jump. If the jump stalled a node's timers, this would
be long enough for an election to start."""


def afresh(nodes: Nodes) -> None:
    """Erase the data of all nodes, and reset their clocks."""
    nodes.forget()
    for process in nodes.processes:
        (process.directory / "clock").write_text("+0\n")


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    if LIBRARY is None:
        pytest.skip("there is no libfaketime here (Debian: faketime)")
    settings = {"NUN_ELECTION_TIMEOUT": str(ELECTION_TIMEOUT)}
    with Nodes(tmp_path, NUN_HTTP_ADDR="off", NUN_WS_ADDR="off", **settings) as nodes:
        for process in nodes.processes:
            clock = process.directory / "clock"
            process.variables |= {
                "LD_PRELOAD": str(LIBRARY),
                "FAKETIME_TIMESTAMP_FILE": str(clock),
                "FAKETIME_DONT_FAKE_MONOTONIC": "1",
                "FAKETIME_NO_CACHE": "1",
            }
        afresh(nodes)
        yield nodes


def set_clock(nodes: Nodes, place: int, seconds: int) -> None:
    """Offset a node's wall clock by ``seconds``, and check that the offset has taken effect."""
    (nodes.processes[place].directory / "clock").write_text(f"{seconds:+d}\n")
    with nodes.admin(place, "use-db d t") as client:
        reported = client.ask("debug list-dbs json")[0].partition(b" ")[2]
    (selected,) = [one["last_selected"] for one in json.loads(reported) if one["name"] == "d"]
    off = datetime.fromisoformat(selected).timestamp() - time.time()
    assert abs(off - seconds) < 10.0


def elections(nodes: Nodes) -> list[tuple[int, list[bytes]]]:
    """Return the epoch and the history of elections of each node."""
    found = []
    for place in range(3):
        with nodes.admin(place) as client:
            found.append((nodes.state(place)["epoch"], client.ask("debug elections")))
    return found


def stamps(nodes: Nodes, place: int) -> list[int]:
    """Return the timestamps of all entries in a node's log."""
    files = DiskFiles(str(nodes.processes[place].data))
    return [logged.entry.stamp for logged in read_entries(files)]


@steadily(afresh)
def test_steps_of_the_wall_clock_cause_no_election(nodes: Nodes) -> None:
    """The clocks of the primary and of a secondary jump a minute ahead and back, during writes."""
    nodes.admin(nodes.form(), "create-db d t").close()
    nodes.wait_until_equal()
    primary = nodes.primary()
    secondary = (primary + 1) % 3
    concern = "write-concern majority 1000"
    clients = [nodes.admin(place, "use-db d t", concern) for place in range(3)]
    before, numbers = elections(nodes), itertools.count()
    for place, seconds in itertools.product((primary, secondary), (60, 0)):
        set_clock(nodes, place, seconds)
        end = time.monotonic() + AFTER
        while time.monotonic() < end:
            for client in clients:
                number = next(numbers)
                set_in_time(client, f"k{number % 7}", number)
            time.sleep(0.02)
    nodes.wait_until_equal()
    counts = [nodes.state(place)["counters"]["stamps_ahead"] for place in range(3)]
    after = elections(nodes)
    for process in nodes.processes:
        no_trace_of_trouble(process.log)
        # Kill the node, because a primary that shuts down cleanly would hand over its role.
        process.kill()
    found = [stamps(nodes, place) for place in range(3)]
    assert found[0] == found[1] == found[2] == sorted(set(found[0]))
    assert len(found[0]) > next(numbers)
    require_in_time(after == before, "no election")
    # While the primary's clock was ahead, its log entries were dated in the future. The secondaries
    # must have counted those entries, and the primary must not.
    assert [count > 0 for count in counts] == [place != primary for place in range(3)]
