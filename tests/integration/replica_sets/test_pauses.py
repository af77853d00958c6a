"""Real nodes that are paused with SIGSTOP, and then resume unaware of the time that has passed."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from uuid import uuid4

import pytest

from tests.support.processes.deadlines import (
    expect_in_time,
    require_ok,
    set_in_time,
    within,
)
from tests.support.processes.harness import LIMIT, Lines, no_trace_of_trouble
from tests.support.processes.replica_set import Nodes
from tests.support.processes.steady import steadily

ROUNDS = 3
UNKNOWN = (b"error outcome unknown", b"error no primary")
"""The errors that a client gets from a node that is no longer the primary."""
REFUSED_READ = (*UNKNOWN, b"error unavailable")
"""A read may also find the node while it catches up with the new primary."""


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    where = tmp_path_factory.mktemp("nodes")
    settings = {"NUN_WRITE_CONCERN": "majority", "NUN_HTTP_ADDR": "off", "NUN_WS_ADDR": "off"}
    with Nodes(where, direct=True, **settings) as nodes:
        nodes.admin(nodes.form(), "create-db d t").close()
        nodes.wait_until_equal()
        yield nodes
        for process in nodes.processes:
            no_trace_of_trouble(process.log)


class Counting(threading.Thread):
    """A thread that increments its own key continuously.

    :ivar sure: the number of acknowledged increments.
    :ivar unknown: the number of increments whose outcome is unknown.
    :ivar others: the unexpected responses.
    """

    def __init__(self, client: Lines, key: str) -> None:
        super().__init__(daemon=True)
        self.key = key
        self.sure, self.unknown, self.others = 0, 0, list[bytes]()
        self._client = client
        self._ended = threading.Event()

    def run(self) -> None:
        while not self._ended.is_set():
            response = self._client.ask(f"increment {self.key} 1")[-1]
            if response == b"ok \n":
                self.sure += 1
            elif response.startswith(b"error outcome unknown"):
                self.unknown += 1
            elif not response.startswith(UNKNOWN):
                self.others.append(response)

    def end(self) -> None:
        self._ended.set()
        self.join(LIMIT)
        assert not self.is_alive()
        self._client.close()


def read(client: Lines, key: str) -> bytes:
    response = client.ask(f"get {key}")
    require_ok(response)
    return response[0].split()[1]


@contextmanager
def counting(nodes: Nodes, *commands: str) -> Iterator[list[Counting]]:
    """Count on every node during a block. Check the counts afterwards, even if the block fails."""
    load = [Counting(nodes.admin(place, *commands), f"n{uuid4().hex}") for place in range(3)]
    for one in load:
        one.start()
    try:
        yield load
    finally:
        nodes.mend()
        for one in load:
            one.end()
        nodes.wait_until_equal()
        with nodes.admin(nodes.primary(), *commands) as client:
            for one in load:
                counted = int(read(client, one.key).replace(b"<Empty>", b"0"))
                assert one.sure <= counted <= one.sure + one.unknown
                assert one.others == []
                expect_in_time(one.sure > 0, "an increment on each node")


@steadily(Nodes.mend)
def test_a_primary_that_was_paused_and_replaced_serves_no_stale_read(nodes: Nodes) -> None:
    """On resuming, the node reads the waiting requests before it learns that it was replaced."""
    use = ("use-db d t", "read-concern linearizable")
    for number in range(ROUNDS):
        before = nodes.primary()
        reader, *writers = [nodes.admin(before, *use) for _ in range(4)]
        set_in_time(writers[0], "k", "old")
        assert read(reader, "k") == b"old"
        with counting(nodes, *use):
            time.sleep(0.2)
            nodes.pause(before)
            reader.send(b"get k\n")
            for writer in writers:
                writer.send(b"increment n 1\n")
            after = nodes.admin(nodes.successor(before), *use)
            with within(1.0, "a write on the new primary"):
                set_in_time(after, "k", f"new{number}")
            time.sleep(0.5 * number)
            nodes.go_on(before)
            began = time.monotonic()
            *_, output, closing = [b"", *reader.response()]
            assert (output == b"value new%d\n" % number) or closing.startswith(REFUSED_READ)
            for writer in writers:
                (response,) = writer.response()
                assert response == b"ok \n" or response.startswith(UNKNOWN)
            took = time.monotonic() - began
            print(f"answered {took:.2f} s after it went on: {output!r} {closing!r}")
            expect_in_time(took < 6.0, "responses within 6 s of the resumption")
        for client in (reader, *writers, after):
            client.close()


@steadily(Nodes.mend)
def test_a_pause_of_the_primary_within_the_silence_timeout_causes_no_election(nodes: Nodes) -> None:
    primary = nodes.primary()
    epoch = nodes.state(primary)["epoch"]
    # These values fill the socket buffers, which must not make the kernel close the connection.
    large_writers = [nodes.admin((primary + 1) % 3, "use-db d t") for _ in range(12)]
    with counting(nodes, "use-db d t") as load:
        nodes.pause(primary)
        for number, writer in enumerate(large_writers):
            writer.send(b"set large%d %b\n" % (number, b"x" * 900_000))
        time.sleep(3.0)
        nodes.go_on(primary)
        for writer in large_writers:
            require_ok(writer.response())
    expect_in_time(not any(one.unknown for one in load), "no write with an unknown outcome")
    nodes.expect_primary(primary, epoch)
    for client in large_writers:
        client.close()


@steadily(Nodes.mend)
def test_a_paused_secondary_catches_up(nodes: Nodes) -> None:
    """There is no election, and the secondary's watchers get every change in order."""
    primary = nodes.primary()
    epoch = nodes.state(primary)["epoch"]
    place = (primary + 1) % 3
    watcher = nodes.admin(place, "use-db d t", "watch w")
    client = nodes.admin(primary, "use-db d t")
    nodes.pause(place)
    end, number = time.monotonic() + 2.0, 0
    while time.monotonic() < end:
        number += 1
        require_ok(client.ask(f"set w {number}"))
        time.sleep(0.02)
    nodes.go_on(place)
    received = [watcher.line() for _ in range(2 * number)][::2]
    assert received == [b"changed w %d\n" % n for n in range(1, number + 1)]
    nodes.wait_until_formed()
    nodes.wait_until_equal()
    nodes.expect_primary(primary, epoch)
    watcher.close()
    client.close()
