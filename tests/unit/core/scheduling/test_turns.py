"""One connection never delays the others, because long work is split into turns (time slices)."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

from nuntwist.base.limits import Limits
from nuntwist.core.sessions import subscriptions
from nuntwist.net import websocket
from nuntwist.net.http import classic_commands, router
from nuntwist.testing import Connection, MemoryNode, client_frame
from tests.support.memory_nodes.busy_node import call, send

MS = 0.001
LONGEST = Limits().turn_seconds + 4.1 * MS
"""The longest time that the node may run without yielding: one turn (time slice), plus 2 ms of work
at its start and at its end."""


class Busy:
    """A node whose time advances only in the functions that a test declares as slow.

    :ivar now: the current time, in seconds.
    """

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.node = MemoryNode()
        self.node.admin("create-db d t").close()
        # Start the clock well after the admin's command, so that the node counts as idle and pauses
        # no client.
        self.now = 10.0
        self.count = 0
        self._patch = patch
        self.node.core.pipeline.scheduler.seconds = lambda: self.now

    def takes(self, seconds: float, owner: Any, name: str) -> None:
        """Let each call of a function, or of an operation in a dictionary, take some time."""
        function = owner[name].run if isinstance(owner, dict) else getattr(owner, name)

        def slow(*arguments: Any, **named: Any) -> Any:
            self.now += seconds
            self.count += 1
            return function(*arguments, **named)

        if isinstance(owner, dict):
            self._patch.setitem(owner, name, replace(owner[name], run=slow))
        else:
            self._patch.setattr(owner, name, slow)

    def longest(self, act: Callable[[], object]) -> float:
        """Call ``act``, and then run timers until none is due.

        :return: the duration of the longest of these steps.
        """
        begun = self.now
        act()
        longest = self.now - begun
        while calls := [
            timer for timer in self.node.timers() if timer.time <= self.node.clock.seconds()
        ]:
            call, begun = calls[0], self.now
            call.cancel()
            call.function(*call.args, **call.kwargs)
            longest = max(longest, self.now - begun)
        return longest


@pytest.fixture
def busy(monkeypatch: pytest.MonkeyPatch) -> Busy:
    return Busy(monkeypatch)


def lines(busy: Busy) -> Connection:
    client = busy.node.tcp()
    client.ask("use-db d t")
    return client


def frames(busy: Busy) -> Connection:
    client = busy.node.ws()
    client.ask("use-db d t")
    return client


def requests(busy: Busy) -> Connection:
    return Connection(busy.node, busy.node.site)


def post(body: bytes) -> bytes:
    return b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)


GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
KEYS = client_frame(b"keys zzz")
PONG = client_frame(b"", 10)


@pytest.mark.parametrize(
    ("connect", "data", "count"),
    [
        (lines, b"keys zzz\n" * 100, 100),
        (lines, b"keys zzz\nget k\n" * 100, 100),
        (frames, KEYS * 100, 100),
        (frames, (KEYS + PONG) * 100, 100),
        (frames, client_frame(b"keys zzz;" * 100), 100),
        (frames, client_frame(b"keys zzz;" * 10_000), 10_000),
        (requests, post(b"use-db d t;" + b"keys zzz;" * 100), 100),
        (requests, post(b"use-db d t;" + b"keys zzz;" * 10_000), 10_000),
        (requests, post(b"use-db d t; keys zzz") * 100, 100),
    ],
)
@pytest.mark.many_cases
def test_many_slow_commands_on_one_connection_are_split_into_turns(
    busy: Busy, connect: Callable[[Busy], Connection], data: bytes, count: int
) -> None:
    client = connect(busy)
    busy.takes(MS, busy.node.core.registry.operations, "keys")
    assert busy.longest(lambda: client.protocol.dataReceived(data)) <= LONGEST
    assert busy.count == count


def test_one_slow_command_from_each_of_many_connections_is_split_into_turns(busy: Busy) -> None:
    busy.takes(MS, busy.node.core.registry.operations, "keys")
    clients = [lines(busy) for _ in range(100)]

    def arrive() -> None:
        for client in clients:
            client.protocol.dataReceived(b"keys\n")

    assert busy.longest(arrive) <= LONGEST
    assert [client.taken() for client in clients] == [b"keys ,$connections\nok \n"] * 100


@pytest.mark.parametrize("line", [b"\n", b"x\n", b"get\n", b"auth a b\n"])
def test_a_flood_of_refused_lines_is_split_into_turns(busy: Busy, line: bytes) -> None:
    busy.takes(0.02 * MS, busy.node.core.pipeline.dispatcher, "parse")
    client = lines(busy)
    busy.count = 0
    assert busy.longest(lambda: client.protocol.dataReceived(line * 2_000)) <= LONGEST
    # Failed logins are throttled, so only the first few of them have been parsed.
    assert busy.count == 2_000 or line.startswith(b"auth")


def test_writes_with_slow_notifications_are_split_into_turns(busy: Busy) -> None:
    busy.takes(MS, subscriptions.Subscriptions, "notify")
    watcher, client = lines(busy), lines(busy)
    watcher.protocol.dataReceived(b"watch k\n")
    assert busy.longest(lambda: client.protocol.dataReceived(b"set k 1\n" * 100)) <= LONGEST
    assert client.taken() == b"ok \n" * 100


@pytest.mark.parametrize(
    "odd",
    [
        PONG,
        client_frame(b"", 9),
        b"\x01\x80\0\0\0\0\x80\x80\0\0\0\0",
    ],
)
def test_a_flood_of_control_frames_or_fragments_is_split_into_turns(busy: Busy, odd: bytes) -> None:
    client = frames(busy)
    busy.takes(MS, client.protocol, "_dataReceived")
    assert busy.longest(lambda: client.protocol.dataReceived(odd * 100)) <= LONGEST
    assert busy.count >= 100
    assert client.transport.producerState == "producing"


def test_a_flood_of_empty_frames_is_split_into_turns(busy: Busy) -> None:
    busy.takes(2 * MS, websocket, "read_small_frames")
    client = frames(busy)
    flood = client_frame(b"") * 40_000 + client_frame(b"ping")
    assert busy.longest(lambda: client.protocol.dataReceived(flood)) <= LONGEST
    assert client.received() == ["pong\n", "ok \n"]


@pytest.mark.parametrize("command", [b";", b"a;"])
@pytest.mark.many_cases
def test_a_long_message_of_tiny_commands_is_parsed_in_turns(busy: Busy, command: bytes) -> None:
    """Splitting each 8 KiB of the text into commands takes two milliseconds here."""
    text = b"use-db d t;" + command * (100_000 // len(command)) + b"ping"
    for module, connect, data in (
        (websocket, frames, client_frame(text)),
        (classic_commands, requests, post(text)),
    ):
        busy.takes(2 * MS, module, "split_commands")
        client = connect(busy)
        assert busy.longest(lambda: client.protocol.dataReceived(data)) <= LONGEST  # noqa: B023
        assert b"pong\n" in client.taken()


def test_pipelined_requests_for_the_console_are_split_into_turns(busy: Busy) -> None:
    busy.takes(MS, router, "console_response")
    client = requests(busy)
    assert busy.longest(lambda: client.protocol.dataReceived(GET * 100)) <= LONGEST
    assert client.taken().count(b"HTTP/1.1 200 OK") == busy.count == 100


def test_an_http_body_in_tiny_chunks_is_read_in_turns(busy: Busy) -> None:
    client = requests(busy)
    busy.takes(2 * MS, client.protocol, "rawDataReceived")
    head = b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    commands = b"use-db d t;" + b"ping;" * 2_000
    body = b"".join(b"1\r\n%c\r\n" % byte for byte in commands) + b"0\r\n\r\n"
    assert busy.longest(lambda: client.protocol.dataReceived(head + body + GET)) <= LONGEST
    responses = client.taken()
    assert responses.count(b"pong\n") == 2_000
    assert responses.count(b"HTTP/1.1 200 OK") == 2


def test_no_http_request_is_processed_while_the_client_does_not_read_responses(busy: Busy) -> None:
    client = requests(busy)
    client.protocol.dataReceived(GET[:5])
    client.protocol.pauseProducing()
    client.protocol.dataReceived(GET[5:] + GET * 50)
    busy.node.settle()
    assert client.taken() == b""
    assert client.transport.producerState == "paused"
    client.protocol.resumeProducing()
    busy.node.settle()
    assert client.taken().count(b"HTTP/1.1 200 OK") == 51
    assert client.transport.producerState == "producing"


@pytest.mark.parametrize("closes", [False, True])
@pytest.mark.many_cases
def test_removing_many_watches_is_split_into_turns(busy: Busy, closes: bool) -> None:
    client, other = lines(busy), lines(busy)
    count = 3 * subscriptions.AT_ONCE
    client.ask("\n".join(f"watch {number}" for number in range(count)))
    busy.takes(0.004 * MS, subscriptions.Subscriptions, "unsubscribe")
    if closes:
        gone = Failure(ConnectionDone())
        assert busy.longest(lambda: client.protocol.connectionLost(gone)) <= LONGEST
    else:
        ends = b"unwatch-all\nget k\n"
        assert busy.longest(lambda: client.protocol.dataReceived(ends)) <= LONGEST
        assert client.taken() == b"ok \nvalue <Empty>\nok \n"
    assert busy.count == count
    assert other.ask("set 7 x") == "ok \n"
    assert not busy.node.core.catalogue.by_name[b"d"].watchers
    assert busy.node.core.pipeline.subscriptions.total == 0


@pytest.mark.parametrize(
    ("method", "params"),
    [("login", {"database": "d", "token": "t"}), ("watch", {"patterns": ["a"]})],
)
def test_a_blocking_call_that_need_not_wait_queues_no_task(method: str, params: Any) -> None:
    node = MemoryNode()
    node.admin("create-db d t").close()
    page = node.page()
    call(page, "login", database="d", token="t")
    send(page, method, **params)
    assert node.core.pipeline.scheduler.waiting_requests == 0
    assert "result" in page.messages()[-1]
