"""Arbitrary bytes from a client log no failure, change no data and leak no memory."""

import random
from collections.abc import Callable, Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.logger import LogEvent, LogLevel, globalLogPublisher

from nuntwist.base.limits import Limits
from nuntwist.core.protocol.classic.commands import BY_WORD
from nuntwist.testing import Connection, FrameConnection, LineConnection, MemoryNode, client_frame
from tests.support.cases import CAMPAIGN

pytestmark = pytest.mark.many_cases

COUNT = 10_000 if CAMPAIGN else 1_000
LIMIT = 600


class Watch:
    """A log observer that collects errors and failures."""

    def __init__(self) -> None:
        self.failures: list[LogEvent] = []

    def __call__(self, event: LogEvent) -> None:
        bad = event.get("log_level") in (LogLevel.error, LogLevel.critical)
        if "log_failure" in event or event.get("isError") or bad:
            self.failures.append(event)


@pytest.fixture(autouse=True)
def _nothing_is_logged_as_a_failure(request: pytest.FixtureRequest) -> Iterator[None]:
    watch = Watch()
    globalLogPublisher.addObserver(watch)
    try:
        yield
    finally:
        globalLogPublisher.removeObserver(watch)
    if not request.node.name.startswith("test_a_failure_would_be_noticed"):
        assert watch.failures == []


class Besieged:
    """A node with some data, a well-behaved client, and a record of its initial state."""

    def __init__(self) -> None:
        self.node = MemoryNode(limits=Limits(max_message_bytes=LIMIT))
        self.node.site.body_limit = 4 * LIMIT
        self.node.admin(
            "create-db d t", "use-db d t", "set k v", "set-safe n 3 1", "create-user ana s"
        ).close()
        self.friend = self.node.tcp()
        assert self.friend.ask("use-db d t") == "ok \n"
        assert self.friend.ask("watch k") == "ok \n"
        self.before = self.state()

    def state(self) -> object:
        """Return the data, the end of the log, and the sizes of all per-client structures."""
        node = self.node.node
        pipeline = node.core.pipeline
        data = {
            name: [dict(shard) for shard in database.shards]
            for name, database in node.core.catalogue.by_name.items()
        }
        sizes = [
            [
                len(d.watchers),
                len(d.sessions),
                len(d.scans),
                len(d.key_index.followers),
                len(d.arbiters),
                len(d.conflicts),
            ]
            for d in node.core.catalogue.by_id.values()
        ]
        delivery = pipeline.delivery
        waiting = [len(delivery._queue), len(delivery._held), len(delivery._drained)]
        return data, sizes, waiting, node.core.oplog.last, len(delivery.dirty)

    def check(self) -> None:
        """Assert that the state is unchanged and the well-behaved client is still served."""
        assert self.friend.ask("get k") == "value v\nok \n"
        assert self.state() == self.before
        assert self.node.timers() == [] or self._only_handshakes_wait()
        assert self.node.core.counters.connections == 1 + self.open_ones()

    def _only_handshakes_wait(self) -> bool:
        self.node.clock.advance(100)
        return self.node.timers() == []

    def open_ones(self) -> int:
        """Return the number of attackers that are still connected."""
        return len(self.node.lines.clients) + len(self.node.frames.clients) - 1


def noise(rng: random.Random) -> bytes:
    """Return random bytes, protocol words, or a mixture of both."""
    kind = rng.choice([0, 1, 2, 2, 2, 2, 3])
    if kind == 0:
        return rng.randbytes(rng.randrange(60))
    if kind == 1:
        return rng.randbytes(rng.randrange(3 * LIMIT))
    words = rng.choices(WORDS, k=rng.randrange(1, 6))
    if kind == 2:
        return b" ".join(words)
    return rng.choice([b" ", b"", b";", b"\n", b"\x00"]).join(
        [*words, rng.randbytes(rng.randrange(8))]
    )


# These words cannot change data, because the attacker never logs in.
WORDS = [
    *BY_WORD,
    b"d",
    b"k",
    b"t ",
    b"$$token",
    b"$connections",
    b"-1",
    b"99999999999999999999",
    b"|",
    b"*",
    "é".encode(),
    "😀".encode(),
    b"\x00",
    b";",
    b"\r\n",
    b"\n",
    b"  ",
    b"",
]


def is_log_in(data: bytes) -> bool:
    """Return whether the random data happens to contain the valid login ``use-db d t``."""
    return b"use" in data and b"d" in data and b"t" in data and b"use-db d t" in data


# -- random strings for each transport --


def test_random_bytes_over_tcp_do_no_harm() -> None:
    besieged, rng = Besieged(), random.Random(1)
    client: Connection | None = None
    for number in range(COUNT):
        if client is None or client.closed or rng.random() < 0.02:
            if client is not None:
                client.close()
            client = besieged.node.tcp()
        data = noise(rng)
        if not is_log_in(data):
            client.deliver(data + b"\n" * rng.choice([0, 1, 1, 1, 1]))
            assert client.protocol._framer.pending <= LIMIT
        client.taken()
        if number % 500 == 0:
            besieged.check()
    assert client is not None
    client.deliver(b"\n")
    client.taken()
    client.deliver(b"ping\n")
    assert client.taken() == b"pong\nok \n"
    client.close()
    besieged.check()


def broken_frame(rng: random.Random, payload: bytes) -> bytes:
    """Return a WebSocket frame that is sometimes corrupted or truncated."""
    opcode = rng.choice([0, *[1] * 30, 2, 3, 8, 9, 10, 11, 15])
    frame = bytearray(client_frame(payload, opcode, rng.randbytes(4)))
    for _ in range(rng.choice([*[0] * 20, 1, 3])):
        frame[rng.randrange(min(14, len(frame)))] = rng.randrange(256)
    return bytes(frame[: rng.choice([*[len(frame)] * 20, rng.randrange(len(frame))])])


def test_random_bytes_over_websocket_do_no_harm() -> None:
    besieged, rng = Besieged(), random.Random(2)
    client: FrameConnection | None = None
    for number in range(COUNT):
        if client is None or client.closed or rng.random() < 0.02:
            if client is not None:
                client.close()
            client = besieged.node.ws()
        data = noise(rng)
        if is_log_in(data):
            continue
        client.deliver(data if rng.random() < 0.05 else broken_frame(rng, data))
        client.taken()
        protocol = client.protocol
        assert len(protocol._pending) + len(protocol.data) <= 4 * LIMIT
        if protocol.state != protocol.STATE_OPEN:
            client.close()
        if number % 500 == 0:
            besieged.check()
    assert client is not None
    client.close()
    besieged.check()


def test_random_bytes_as_a_websocket_handshake_do_no_harm() -> None:
    besieged, rng = Besieged(), random.Random(3)
    for _ in range(COUNT // 5):
        client = Connection(besieged.node, besieged.node.frames)
        client.deliver(noise(rng) + b"\r\n\r\n" * rng.randrange(2))
        client.close()
    besieged.check()


def http_noise(rng: random.Random, body: bytes) -> bytes:
    method = rng.choice([*[b"POST"] * 20, b"GET", b"PUT", b"", b"\xff"])
    length = rng.choice([*[len(body)] * 20, 0, 10**9, -1])
    head = b"%b /%b HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % (
        method,
        rng.choice([b"", b"", b"x?y", b"\xff", b"%00"]),
        length,
    )
    if rng.random() < 0.2:
        coded = b"%x\r\n%b\r\n0\r\n\r\n" % (max(0, len(body) + rng.randrange(-1, 2)), body)
        head, body = b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n", coded
    return head + body


def test_random_bytes_over_http_do_no_harm() -> None:
    besieged, rng = Besieged(), random.Random(4)
    client: Connection | None = None
    for number in range(COUNT):
        if client is None or client.closed or rng.random() < 0.3:
            if client is not None:
                client.close()
            client = Connection(besieged.node, besieged.node.site)
        body = noise(rng)
        if is_log_in(body):
            continue
        client.deliver(body if rng.random() < 0.05 else http_noise(rng, body))
        client.taken()
        if number % 500 == 0:
            besieged.check()
    assert client is not None
    client.close()
    besieged.check()
    assert besieged.node.post("ping") == "pong\n"


@pytest.mark.parametrize("transport", ["tcp", "ws", "http"])
def test_a_failure_would_be_noticed(transport: str) -> None:
    """Planted bug: the pipeline raises an exception. The checks of the tests above must notice
    it."""

    def broken(*_: object) -> None:
        raise RuntimeError("planted")

    watch = Watch()
    besieged = Besieged()
    besieged.node.core.pipeline.receive = broken  # type: ignore[method-assign]
    globalLogPublisher.addObserver(watch)
    try:
        seen = False
        try:
            if transport == "http":
                besieged.node.post("ping")
            else:
                client = besieged.node.tcp() if transport == "tcp" else besieged.node.ws()
                client.send("ping")
        except RuntimeError:
            seen = True
    finally:
        globalLogPublisher.removeObserver(watch)
    assert seen or watch.failures


# -- inputs generated by Hypothesis --

PIECES = st.lists(
    st.one_of(
        st.binary(max_size=40),
        st.sampled_from(WORDS),
        st.sampled_from([b" ", b"\n", b";", b"\r\n", b"x" * LIMIT]),
    ),
    max_size=12,
)


@given(PIECES)
def test_arbitrary_chunks_over_tcp_leave_the_connection_usable(pieces: list[bytes]) -> None:
    besieged = Besieged()
    client = besieged.node.tcp()
    if is_log_in(b"".join(pieces)):
        return
    for piece in pieces:
        client.deliver(piece)
    client.deliver(b"\n")
    lines = client.taken().decode("utf-8", "replace")
    assert lines.endswith((" \n", "ok \n"))
    assert client.ask("ping") == "pong\nok \n"
    client.close()
    besieged.check()


@given(st.lists(st.tuples(st.booleans(), st.integers(0, 15), st.binary(max_size=200)), max_size=8))
def test_arbitrary_frames_over_websocket_get_well_formed_responses(
    frames: list[tuple[bool, int, bytes]],
) -> None:
    besieged = Besieged()
    client = besieged.node.ws()
    for final, opcode, payload in frames:
        frame = client_frame(payload, opcode)
        if not client.closed:
            client.deliver(frame if final else bytes((frame[0] & 0x7F,)) + frame[1:])
    found = client.received_frames()
    assert client._buffer == b""
    assert all(opcode in (1, 8, 10) for opcode, _ in found)
    assert 8 not in [opcode for opcode, _ in found[:-1]]
    for opcode, payload in found:
        if opcode == 1:
            payload.decode()
    client.close()
    besieged.check()


@given(st.one_of(st.binary(max_size=200), PIECES.map(b"".join)))
def test_an_arbitrary_http_body_gets_a_utf_8_response_and_changes_nothing(body: bytes) -> None:
    if is_log_in(body):
        return
    besieged = Besieged()
    head, text = besieged.node.request(b"POST", body)
    assert head.startswith((b"HTTP/1.1 200 ", b"HTTP/1.1 413 "))
    text.decode()
    besieged.check()


# -- authenticated clients --

ODD_KEYS = {
    "emoji": "😀👩‍👩‍👧",
    "control characters": "\x00\x01\x7f\x1b[31m",
    "right to left": "\u202eabc\u2066",
    "zero width": "\u200b\u200d\ufeff",
    "combining": "e\u0301",
    "comma": "a,b",
    "quotes": "\"'`\\",
    "tab": "a\tb",
    "pattern": "*",
    "carriage return inside": "a\rb",
    "semicolon inside": "a;b",
    "long": "k" * 500,
    "very long": "ü" * 2_048,
    "dollar": "$",
    "looks like a number": "-1",
    "line separators": "a\u2028b\x85c\x0bd",
}


@pytest.mark.parametrize("name", ODD_KEYS)
def test_keys_with_odd_characters_are_ordinary_keys(name: str) -> None:
    key = ODD_KEYS[name]
    node = MemoryNode()
    node.admin("create-db d t").close()
    client, watcher = node.tcp(), node.tcp()
    client.ask("use-db d t")
    watcher.ask("use-db d t")
    refusal = f"error watch takes a key, or a pattern such as card*: {key} \n"
    assert watcher.ask(f"watch {key}") == (refusal if "*" in key[:-1] else "ok \n")
    assert client.ask(f"set {key} v {key}") == "ok \n"
    assert client.ask(f"get {key} ") == f"value v {key}\nok \n"
    assert client.ask(f"set-safe {key} 7 1") == "ok \n"
    assert client.ask(f"increment {key} ") == "ok \n"
    assert client.ask(f"get-safe {key} ") == "value-version 9 2\nok \n"
    assert f",{key}" in client.ask("keys")
    assert client.ask(f"remove {key} ") == "ok \n"
    assert client.ask(f"get {key} ") == "value <Empty>\nok \n"
    events = (
        f"changed {key} v {key}\nchanged-version {key} 0 v {key}\n"
        f"changed {key} 1\nchanged-version {key} 8 1\n"
        f"changed {key} 2\nchanged-version {key} 9 2\n"
        f"removed {key}\n"
    )
    assert watcher.received() == ("" if "*" in key[:-1] else events)
    assert client.ask("keys") == "keys ,$connections\nok \n"


ARGUMENTS = [
    b"d",
    b"k",
    b"k",
    b"1",
    b"2",
    b"-2",
    b"true",
    b"all",
    b"r *",
    b"$conflicts_k_1",
    b"win",
    b"arbiter",
    b"pending-conflicts",
    b"list-dbs",
    b"$$user_a",
    b"$$permission_$a",
    b"$admin",
]
LEGAL = st.text(st.characters(codec="utf-8", exclude_characters=" \n"), min_size=1, max_size=20)


def talk_over_tcp(node: MemoryNode, commands: list[str]) -> str:
    client = node.tcp()
    return "".join(client.ask(command) for command in commands)


def talk_over_websocket(node: MemoryNode, commands: list[str]) -> str:
    client = node.ws()
    return "".join("".join(client.ask(command)) for command in commands)


def is_plain_text(text: str) -> bool:
    return not text.startswith("$") and not text.endswith((";", "\r")) and ";" not in text


@given(
    key=LEGAL.filter(is_plain_text),
    value=st.text(st.characters(codec="utf-8", exclude_characters="\n;"), max_size=30).filter(
        lambda text: not text.endswith("\r")
    ),
    talk=st.sampled_from([talk_over_tcp, talk_over_websocket]),
)
def test_any_value_comes_back_as_it_was_set(
    key: str, value: str, talk: Callable[[MemoryNode, list[str]], str]
) -> None:
    node = MemoryNode()
    node.admin("create-db d t").close()
    response = talk(node, ["use-db d t", f"set {key} {value}", f"get {key} "])
    assert response == f"ok \nok \nvalue {value}\nok \n"


@given(
    st.sampled_from(["none", "newer", "arbiter"]),
    st.lists(
        st.builds(
            lambda command, arguments: [command, *arguments],
            st.sampled_from(list(BY_WORD)),
            st.lists(st.sampled_from(WORDS + ARGUMENTS), max_size=5),
        ),
        max_size=30,
    ),
)
def test_any_admin_command_with_odd_arguments_gets_a_response(
    strategy: str, commands: list[list[bytes]]
) -> None:
    """No command may cause an internal error or stop the node from serving."""
    node = MemoryNode()
    admin = node.admin(f"create-db d t {strategy}", "use-db d t", "set k v", "arbiter")
    for words in commands:
        text = b" ".join(words).replace(b"\n", b"")
        admin.deliver(text + b"\n")
        response = admin.taken()
        if not response:
            # A write concern makes the command wait for replicas that do not exist.
            node.clock.advance(3_600)
            response = admin.taken()
        assert response.endswith((b"ok \n", b" \n")), text
        assert b"internal error" not in response, text
    assert isinstance(admin, LineConnection)
    assert admin.ask("ping") == "pong\nok \n"
    assert node.tcp().ask("ping") == "pong\nok \n"
