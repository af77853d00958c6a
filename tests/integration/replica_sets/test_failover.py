"""The primary of a real replica set is killed or shut down while clients write to every node."""

import statistics
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from nuntwist.storage.data_directory import DiskFiles
from tests.simulation.acknowledged_writes import values_in_tails
from tests.support.cases import CAMPAIGN
from tests.support.processes.deadlines import (
    expect_in_time,
    require_ok,
    set_in_time,
    wait_within,
)
from tests.support.processes.harness import OK, Lines, no_trace_of_trouble, wait_until
from tests.support.processes.replica_set import Nodes
from tests.support.processes.set_clients import TOKEN, Writer, first_done, missing
from tests.support.processes.steady import steadily
from tests.support.processes.workers import worker_of

KILLS, ROUNDS = (30, 30) if CAMPAIGN else (2, 2)
DEFAULT_KILLS = 20 if CAMPAIGN else 2
ENOUGH = 20
"""The writes that each writer makes before a primary is killed, and again after the failover."""
LEASE = 0.4
"""The minimum number of seconds for which a partitioned primary keeps accepting writes."""
DATABASES = {"most": "none", "none": "none", "newer": "newer"}
"""The strategy of each database. ``most`` is written with the write concern ``majority``."""
PATIENT = (
    "from nuntwist.server import replicas; replicas.TIMEOUT_MS *= 30;"
    " from nuntwist.cluster.forwarding import service; service.WAIT_TIMEOUTS *= 30"
)
"""Setup code that lengthens the timeouts of writes, so that a slow election fails no write."""
DOCUMENTED = ("error no primary", "error not primary", "error outcome unknown")


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with Nodes(tmp_path) as nodes:
        for process in nodes.processes:
            process.setup = PATIENT
        yield nodes


@contextmanager
def writing(writers: list[Writer]) -> Iterator[list[Writer]]:
    """Run the writers for the duration of the block."""
    for writer in writers:
        writer.start()
    try:
        yield writers
    finally:
        for writer in writers:
            writer.stop()


def fail_over(nodes: Nodes, writers: list[Writer], *, cut: bool) -> dict[str, float]:
    """Kill the primary, and restart it once another node has taken over.

    :param cut: whether to isolate the primary first, so that it accepts unreplicated writes.
    :return: for each database, the seconds from the kill until a surviving node acknowledged the
        first write that was sent after the kill.
    """
    wait_for_more(writers)
    primary = nodes.primary()
    while cut and not has_tail(nodes, writers, primary):
        nodes.switch.heal()
        nodes.wait_until_formed()
        primary = nodes.primary()
    lost = time.monotonic()
    nodes.kill(primary)
    dead = time.monotonic()
    nodes.switch.heal()
    times = {}
    for name in DATABASES:
        left = [writer for writer in writers if writer.place != primary and writer.database == name]
        wait_until(partial(first_done, left, dead), "a write at a survivor")
        first = first_done(left, dead)
        assert first is not None
        times[name] = first - lost
    wait_for_more([writer for writer in writers if writer.place != primary])
    nodes.start(primary)
    nodes.wait_until_formed()
    return times


def wait_for_more(writers: list[Writer]) -> None:
    """Wait until each writer has completed ``ENOUGH`` more writes."""
    before = [len(writer.done) for writer in writers]
    pairs = list(zip(writers, before, strict=True))
    wait_until(lambda: all(len(one.done) >= n + ENOUGH for one, n in pairs), "more writes")


def has_tail(nodes: Nodes, writers: list[Writer], primary: int) -> bool:
    """Isolate the primary from the other nodes, and return whether it then acknowledged a write
    that it could not replicate."""
    nodes.switch.isolate(primary)
    its = [writer for writer in writers if writer.place == primary and writer.database == "none"]
    cut_off = time.monotonic()
    wait_until(lambda: first_done(its, cut_off) or time.monotonic() > cut_off + LEASE, "its lease")
    return first_done(its, cut_off) is not None


def print_times(what: str, times: list[float]) -> None:
    """Print statistics of the failover times."""
    print(
        f"\n{what}: {len(times)} kills, a write at a survivor after"
        f" {statistics.median(times) * 1e3:.0f} ms at the median,"
        f" {max(times) * 1e3:.0f} ms at worst; all:"
        f" {', '.join(f'{each * 1e3:.0f}' for each in sorted(times))}"
    )


def documented(writers: list[Writer]) -> None:
    """Assert that the writers got only documented errors."""
    for writer in writers:
        for response in writer.others:
            assert response == "lost" or response.startswith(DOCUMENTED), response


def acknowledged(writers: list[Writer], database: str) -> set[bytes]:
    """Return the acknowledged writes of a database."""
    return {
        write.text for writer in writers if writer.database == database for write in writer.done
    }


def test_killed_primaries_lose_no_majority_write_and_save_the_other_lost_writes(
    tmp_path: Path,
) -> None:
    """A failover may lose a write that was acknowledged with the write concern ``primary``.

    The old primary must then save that write in a divergent file, its record of discarded writes.
    """
    with Nodes(tmp_path, NUN_WRITE_CONCERN="primary") as nodes:
        nodes.start_at_once()
        nodes.wait_until_formed()
        created = [f"create-db {name} {TOKEN} {strategy}" for name, strategy in DATABASES.items()]
        nodes.admin(nodes.primary(), *created)
        nodes.wait_until_equal()
        every = [
            Writer(nodes, place, name, *(["write-concern majority"] if name == "most" else []))
            for place in range(3)
            for name in DATABASES
        ]
        with writing(every) as writers:
            times = [fail_over(nodes, writers, cut=number % 2 == 1) for number in range(KILLS)]
        for name, concern in (("most", "majority"), ("none", "primary")):
            print_times(concern, [each[name] for each in times])
        documented(writers)
        nodes.wait_until_equal()
        no_majority_lost(nodes, acknowledged(writers, "most"))
        accounted_for(nodes, writers)


def test_the_default_settings_lose_no_acknowledged_write(tmp_path: Path) -> None:
    """Every second primary is isolated before it is killed, so it has unreplicated writes."""
    with Nodes(tmp_path) as nodes:
        nodes.start_at_once()
        nodes.wait_until_formed()
        nodes.admin(nodes.primary(), f"create-db most {TOKEN}")
        nodes.wait_until_equal()
        with writing([Writer(nodes, place, "most") for place in range(3)]) as writers:
            for number in range(DEFAULT_KILLS):
                wait_for_more(writers)
                primary = nodes.primary()
                if number % 2 == 0:
                    nodes.switch.isolate(primary)
                    time.sleep(LEASE / 2)
                nodes.kill(primary)
                nodes.switch.heal()
                wait_for_more([writer for writer in writers if writer.place != primary])
                nodes.start(primary)
                nodes.wait_until_formed()
        documented(writers)
        nodes.wait_until_equal()
        print(f"\n{DEFAULT_KILLS} kills of the primary")
        no_majority_lost(nodes, acknowledged(writers, "most"))


def no_majority_lost(nodes: Nodes, done: set[bytes]) -> None:
    """Assert that every node has all writes that were acknowledged with the concern
    ``majority``."""
    for place in range(3):
        lost = missing(nodes.processes[place].select("most"), done)
        assert not lost, (place, len(lost), sorted(lost)[:10])
    print(f"majority: {len(done)} acknowledged, none lost")


def accounted_for(nodes: Nodes, writers: list[Writer]) -> None:
    """Assert that every acknowledged write that a failover discarded was saved in a divergent
    file."""
    disks = [DiskFiles(str(process.data), create=False) for process in nodes.processes]
    saved = values_in_tails(disks)
    primary = nodes.processes[nodes.primary()]
    lost = set[bytes]()
    for name in ("newer", "none"):
        done = acknowledged(writers, name)
        gone = missing(primary.select(name), done)
        print(f"{name}: {len(done)} acknowledged, {len(gone)} lost, all in divergent files")
        assert gone <= saved, sorted(gone - saved)[:10]
        lost |= gone
    if KILLS > 1:
        assert lost, "primaries that were cut off before they died have lost nothing"


def comes(client: Lines, key: str, response: bytes) -> None:
    """Expect that a secondary returns the expected response for a key within two seconds."""
    wait_within(lambda: client.ask(f"get {key}") == [response, OK], f"{key} at a secondary", 2.0)


def one_life(nodes: Nodes, number: int) -> float:
    """Set and remove a key, kill the primary, write to a survivor, and restart the killed node.

    :return: the seconds that the write after the kill took.
    """
    primary = nodes.primary()
    others = [place for place in range(3) if place != primary]
    writer = nodes.processes[primary].select("d")
    readers = [nodes.processes[place].select("d") for place in others]
    set_in_time(writer, "k", number)
    for reader in readers:
        comes(reader, "k", b"value %d\n" % number)
    require_ok(writer.ask("remove k"))
    assert writer.ask("get k") == [b"value <Empty>\n", OK]
    for reader in readers:
        comes(reader, "k", b"value <Empty>\n")
    nodes.kill(primary)
    began = time.monotonic()
    set_in_time(readers[number % 2], "after", number)
    took = time.monotonic() - began
    nodes.start(primary)
    nodes.wait_until_formed()
    # The restarted node refuses clients until it has caught up with the new primary, so wait for
    # that.
    wait_until(lambda: not nodes.state(primary)["not_serving"], "the former primary to serve")
    back = nodes.processes[primary].select("d")
    comes(back, "after", b"value %d\n" % number)
    assert back.ask("get k") == [b"value <Empty>\n", OK]
    expect_in_time(nodes.primary() != primary, "no further election")
    for client in (writer, back, *readers):
        client.close()
    return took


@steadily(Nodes.forget)
def test_repeated_kills_and_restarts_of_the_primary_fail_no_write(nodes: Nodes) -> None:
    """With the default write concern, every write gets the response ``ok``."""
    nodes.start_at_once()
    nodes.wait_until_formed()
    nodes.admin(nodes.primary(), f"create-db d {TOKEN}")
    nodes.wait_until_equal()
    print_times("rounds", [one_life(nodes, number) for number in range(ROUNDS)])
    nodes.wait_until_equal()


@steadily(Nodes.forget)
def test_a_rolling_restart_under_writes_loses_nothing(nodes: Nodes) -> None:
    """Every write to a node that keeps running gets the response ``ok``."""
    nodes.start_at_once()
    nodes.wait_until_formed()
    first = nodes.primary()
    nodes.admin(first, f"create-db most {TOKEN}", f"create-db none {TOKEN}")
    nodes.wait_until_equal()
    done = {"most": set[bytes](), "none": set[bytes]()}
    longest = 0.0
    for number, stopped in enumerate([first, *(p for p in range(3) if p != first)]):
        for writer in restart(nodes, stopped, number):
            assert all(error.startswith(DOCUMENTED) for error in writer.others), writer.others
            expect_in_time(not writer.others, f"no failed write, but got {writer.others}")
            done[writer.database] |= {write.text for write in writer.done}
            longest = max(longest, writer.longest)
    nodes.wait_until_equal()
    for place in range(3):
        for name, texts in done.items():
            lost = missing(nodes.processes[place].select(name), texts)
            assert not lost, (name, place, len(lost), sorted(lost)[:10])
        no_trace_of_trouble(nodes.processes[place].log, allowed=["cannot be reached"])
    print(
        f"\nmajority: {len(done['most'])}, primary: {len(done['none'])} acknowledged,"
        f" none lost; {longest * 1e3:.0f} ms for the slowest"
    )


def restart(nodes: Nodes, stopped: int, number: int) -> list[Writer]:
    """Shut a node down cleanly and restart it, while clients write to the other nodes.

    :return: the writers, which have stopped.
    """
    writers = [
        Writer(nodes, place, name, *concern, start=100_000 * number)
        for place in range(3)
        if place != stopped
        for name, concern in (("most", ["write-concern majority"]), ("none", []))
    ]
    with writing(writers):
        wait_for_more(writers)
        assert nodes.processes[stopped].stop() == 0
        nodes.start(stopped)
        nodes.wait_until_formed()
        wait_for_more(writers)
    return writers


def test_a_primary_with_workers_responds_when_both_secondaries_are_dead(tmp_path: Path) -> None:
    with Nodes(tmp_path) as nodes:
        node = nodes.processes[0]
        node.variables["NUN_WORKERS"] = "2"
        assert nodes.form() == 0
        writer = nodes.admin(0, f"create-db d {TOKEN}", f"use-db d {TOKEN}", "set a 1", "set b 1")
        worker_of(node)
        nodes.pause(1)
        nodes.pause(2)
        writer.send(b"set a 2\n")
        nodes.kill(1)
        nodes.kill(2)
        reader = node.select("d")
        # Usually the write is still waiting for a majority when the primary steps down, so its
        # outcome is unknown. If the primary stepped down before the write arrived, it has refused
        # the write.
        is_in_flight = writer.response()[-1].startswith(b"error outcome unknown: this node")
        assert reader.ask("get a")[0].startswith(b"error unav" if is_in_flight else b"value 1")
        assert reader.ask("get b") == [b"value 1\n", OK]
        # Repeat the request, because either the main process or the worker may receive it.
        for _ in range(10):
            responses = node.post(f"use-db d {TOKEN}; get a").split(";")
            assert responses[1].startswith(("unavailable", "value 1"))
