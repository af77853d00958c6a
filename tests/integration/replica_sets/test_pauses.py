"""Real nodes that are paused with SIGSTOP, and then resume unaware of the time that has passed."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator

import pytest

from tests.support.processes.harness import LIMIT, Lines, no_trace_of_trouble, wait_until
from tests.support.processes.replica_set import Nodes
from tests.support.processes.steady import steadily

ROUNDS = 3
UNKNOWN = (b"error outcome unknown", b"error no primary")
"""The errors that a client gets from a node that is no longer the primary."""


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


@steadily(Nodes.mend)
def test_a_primary_that_was_paused_and_replaced_serves_no_stale_read(nodes: Nodes) -> None:
    """On resuming, the node reads the waiting requests before it learns that it was replaced."""
    use = ("use-db d t", "read-concern linearizable")
    for number in range(ROUNDS):
        before = nodes.primary()
        rest = [place for place in range(3) if place != before]
        reader, *writers = [nodes.admin(before, *use) for _ in range(4)]
        load = [Counting(nodes.admin(place, *use), f"n{number}{place}") for place in range(3)]
        assert writers[0].ask("set k old") == [b"ok \n"]
        assert reader.ask("get k") == [b"value old\n", b"ok \n"]
        for one in load:
            one.start()
        time.sleep(0.2)
        nodes.pause(before)
        reader.send(b"get k\n")
        for writer in writers:
            writer.send(b"increment n 1\n")
        wait_until(lambda: any(nodes.role(p) == "Primary" for p in rest), "another", 8.0)  # noqa: B023
        after = nodes.admin(next(p for p in rest if nodes.role(p) == "Primary"), *use)
        began = time.monotonic()
        assert after.ask(f"set k new{number}") == [b"ok \n"]
        assert time.monotonic() - began < 1.0
        time.sleep(0.5 * number)
        nodes.go_on(before)
        began = time.monotonic()
        *_, output, closing = [b"", *reader.response()]
        assert (output == b"value new%d\n" % number) or closing.startswith(UNKNOWN)
        for writer in writers:
            (response,) = writer.response()
            assert response == b"ok \n" or response.startswith(UNKNOWN)
        print(f"answered {time.monotonic() - began:.2f} s after it went on: {output!r} {closing!r}")
        assert time.monotonic() - began < 6.0
        for one in load:
            one.end()
        nodes.wait_until_formed()
        nodes.wait_until_equal()
        for one in load:
            assert one.others == []
            assert one.sure > 0
            counted = int(after.ask(f"get {one.key}")[0].split()[1])
            assert one.sure <= counted <= one.sure + one.unknown
        for client in (reader, *writers, after):
            client.close()


@steadily(Nodes.mend)
def test_a_pause_of_the_primary_within_the_silence_timeout_causes_no_election(nodes: Nodes) -> None:
    primary = nodes.primary()
    epoch = nodes.state(primary)["epoch"]
    clients = [nodes.admin(place, "use-db d t") for place in range(3)]
    load = [Counting(client, f"paused{place}") for place, client in enumerate(clients)]
    # These values fill the socket buffers, which must not make the kernel close the connection.
    large_writers = [nodes.admin((primary + 1) % 3, "use-db d t") for _ in range(12)]
    for one in load:
        one.start()
    nodes.pause(primary)
    for number, writer in enumerate(large_writers):
        writer.send(b"set large%d %b\n" % (number, b"x" * 900_000))
    time.sleep(3.0)
    nodes.go_on(primary)
    assert [writer.response() for writer in large_writers] == [[b"ok \n"]] * 12
    for one in load:
        one.end()
        assert (one.unknown, one.others) == (0, [])
    assert (nodes.primaries(), nodes.state(primary)["epoch"]) == ([primary], epoch)
    for client in (*clients, *large_writers):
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
        assert client.ask(f"set w {number}") == [b"ok \n"]
        time.sleep(0.02)
    nodes.go_on(place)
    received = [watcher.line() for _ in range(2 * number)][::2]
    assert received == [b"changed w %d\n" % n for n in range(1, number + 1)]
    nodes.wait_until_formed()
    nodes.wait_until_equal()
    assert (nodes.primaries(), nodes.state(primary)["epoch"]) == ([primary], epoch)
    watcher.close()
    client.close()
