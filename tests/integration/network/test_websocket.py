"""Real WebSocket connections: framing, closing, fan-out, slow readers and the handshake."""

import contextlib
import re
import selectors
import socket
import threading
from pathlib import Path

import pytest

from nuntwist.base.limits import Limits
from nuntwist.base.metrics import Counters
from nuntwist.core.protocol.classic.encoding import LINES
from nuntwist.core.sessions.delivery import Delivery
from nuntwist.core.sessions.identity import SessionIdentity
from nuntwist.core.sessions.session import Session
from tests.support.inputs.compression import OFFER, upgrade
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import (
    CLOSE,
    LIMIT,
    OK,
    PASSWORD,
    PING,
    PONG,
    TEXT,
    USER,
    Frames,
    Process,
    barely_reading,
    close_code,
    frame,
    frames_in,
    no_trace_of_trouble,
    wait_until,
)
from tests.support.processes.platforms import need_files

WATCHERS = 300
CHANGES = 200


def selected(node: Process, database: str) -> Frames:
    client = node.ws()
    assert client.ask(f"use-db {database} tok") == [OK]
    return client


# -- what published clients do ---------------------------------------------------------------------


@pytest.mark.smoke
def test_pipelined_commands_in_the_style_of_the_nundb_javascript_client_work(
    shared: Process,
) -> None:
    """That client pipelines commands, ends `increment` with a space, and reads frame by frame."""
    shared.create("js")
    with shared.ws() as client, selected(shared, "js") as other:
        for text in (f"auth {USER} {PASSWORD}", "use-db js tok", "watch k", "increment n ", "keys"):
            client.send(text)
        assert client.response() == [b"valid auth\n", OK]
        assert client.response() == [OK]
        assert client.response() == [OK]
        assert client.response() == [OK]
        listed, closing = client.response()
        assert listed.startswith(b"keys ,")
        assert {b"n", b"$connections"} <= set(listed[6:-1].split(b","))
        assert closing == OK
        client.send("get n")
        assert client.response() == [b"value 1\n", OK]
        assert other.ask("set k hello there ") == [OK]
        assert client.text() == b"changed k hello there \n"
        assert client.text() == b"changed-version k 0 hello there \n"
        assert client.ask("get-safe k") == [b"value-version 0 hello there \n", OK]
        assert client.ask('set-safe k 0 {"a": 1}') == [
            b'changed k {"a": 1}\n',
            b'changed-version k 1 {"a": 1}\n',
            OK,
        ]
        assert client.ask("set-safe k 0 late") == [b"error Invalid version! \n"]
        assert client.ask("remove k") == [b"removed k\n", OK]
        assert client.ask("get k") == [b"value <Empty>\n", OK]
        assert client.ask("unwatch k") == [OK]
        assert other.ask("set k quiet") == [OK]
        assert client.ask("get k") == [b"value quiet\n", OK]


def test_several_commands_in_one_frame_each_get_a_response(shared: Process) -> None:
    shared.create("several")
    with shared.ws() as client:
        client.send("use-db several tok; set a 1 ;get a;;  get b ;")
        assert [client.response() for _ in range(4)] == [
            [OK],
            [OK],
            [b"value 1 \n", OK],
            [b"value <Empty>\n", OK],
        ]
        assert client.ask("ping") == [b"pong\n", OK]


def test_large_fragmented_and_control_frames_are_handled(shared: Process) -> None:
    shared.create("large")
    value = b"x" * 1_000_000
    with selected(shared, "large") as client:
        assert client.ask("set big " + value.decode()) == [OK]
        assert client.ask("get big") == [b"value " + value + b"\n", OK]
        parts = frame(b"set sp", TEXT, final=False) + frame(b"are?", PING)
        client.socket.sendall(parts + frame(b"lit 7", 0))
        assert client.next() == (PONG, b"are?")
        assert client.response() == [OK]
        assert client.ask("get split") == [b"value 7\n", OK]
        # Send one byte at a time, as a bad network might deliver them.
        for byte in frame(b"get split"):
            client.socket.sendall(bytes([byte]))
        assert client.response() == [b"value 7\n", OK]


def test_a_close_frame_is_echoed_and_ends_the_session(shared: Process) -> None:
    shared.create("closing")
    with selected(shared, "closing") as stays:
        with selected(shared, "closing") as goes:
            assert stays.ask("get $connections") == [b"value 2\n", OK]
            assert stays.ask("watch $connections") == [OK]
            goes.socket.sendall(frame((1000).to_bytes(2, "big"), CLOSE))
            (response,) = goes.rest()
            assert (response[0], close_code(response[1])) == (CLOSE, 1000)
        assert stays.text() == b"changed $connections 1\n"
        # A client that disconnects without a close frame is also removed from the count.
        selected(shared, "closing").close()
        seen = [stays.text() for _ in range(5)]
        assert [text for text in seen if text.startswith(b"changed ")] == [
            b"changed $connections 2\n",
            b"changed $connections 1\n",
        ]


def test_commands_sent_before_a_close_frame_all_run_and_get_responses(node: Process) -> None:
    """This includes a login that waits for a token to be hashed, and the commands behind it."""
    node.create("d")
    with node.ws() as client:
        texts = [b"use-db d wrong", b"use-db d tok", *(b"set k%d 1" % n for n in range(300))]
        close = frame((1000).to_bytes(2, "big"), CLOSE)
        client.socket.sendall(b"".join(map(frame, texts)) + close)
        received = client.rest()
    assert received[0] == (TEXT, b"error Invalid token \n")
    assert received[1:-1] == [(TEXT, OK)] * 301
    assert (received[-1][0], close_code(received[-1][1])) == (CLOSE, 1000)
    with node.select("d") as reader:
        assert reader.ask("get k299") == [b"value 1\n", OK]
    no_trace_of_trouble(node.log)


# -- one to many -----------------------------------------------------------------------------------


class Audience(threading.Thread):
    """A thread that reads many connections until each has enough bytes or is closed.

    :ivar received: the bytes that each client has received.
    """

    def __init__(self, clients: list[Frames], enough: int) -> None:
        super().__init__(daemon=True)
        self.enough = enough
        self.clients = clients
        self.got = {client: bytearray() for client in clients}
        self.error: BaseException | None = None

    def run(self) -> None:
        with selectors.DefaultSelector() as selector:
            for client in self.clients:
                selector.register(client.socket, selectors.EVENT_READ, client)
            waiting = set(self.clients)
            while waiting:
                ready = selector.select(LIMIT)
                if not ready:
                    return
                for key, _ in ready:
                    data = key.data.socket.recv(1 << 16)
                    self.got[key.data] += data
                    if not data or len(self.got[key.data]) >= self.enough:
                        selector.unregister(key.fileobj)
                        waiting.discard(key.data)


def events_of(values: list[bytes]) -> bytes:
    """Return the frames that a watcher of the key ``k`` must receive for these values."""
    out = []
    for version, value in enumerate(values):
        for text in (b"changed k %b\n" % value, b"changed-version k %d %b\n" % (version, value)):
            size = len(text)
            head = bytes([size]) if size < 126 else b"\x7e" + size.to_bytes(2, "big")
            out += [b"\x81", head, text]
    return b"".join(out)


@pytest.mark.smoke
def test_every_watcher_gets_every_change_once_and_in_order(start: Start) -> None:
    need_files(WATCHERS + 300)
    # The test compares every byte, so no ping may come between the changes.
    node = start(setup="import nuntwist.server.configured_limits as c; c.PING_SECONDS = 0")
    node.create("d")
    watchers = [selected(node, "d") for _ in range(WATCHERS)]
    for one in watchers:
        assert one.ask("watch k") == [OK]
    values = [b"%d%b" % (n, b"." * (n % 150)) for n in range(CHANGES)]
    expected = events_of(values)
    audience = Audience(watchers, len(expected))
    audience.start()
    with node.select("d") as writer:
        # Send the first half one at a time, and pipeline the second half.
        for value in values[: CHANGES // 2]:
            assert writer.ask(f"set k {value.decode()}") == [OK]
        writer.send(b"".join(b"set k %b\n" % value for value in values[CHANGES // 2 :]))
        for _ in values[CHANGES // 2 :]:
            assert writer.response() == [OK]
    audience.join(3 * LIMIT)
    assert not audience.is_alive()
    assert len(frames_in(expected)[0]) == 2 * CHANGES
    wrong = [len(data) for data in audience.got.values() if data != expected]
    assert not wrong, f"{len(wrong)} of {WATCHERS} got something else than {len(expected)} bytes"
    for one in watchers:
        # No extra message follows: the next one is the response to this ping.
        one._buffer, one._ready = b"", []
        assert one.ask("ping") == [b"pong\n", OK]
        one.close()
    no_trace_of_trouble(node.log)


def test_a_slow_reader_is_disconnected_and_other_watchers_get_everything(start: Start) -> None:
    limit = "from nuntwist.server import configured_limits; configured_limits.OUTPUT_LIMIT = 0"
    node = start(variables={"NUN_MAX_LINE": "64KiB"}, setup=limit)
    node.create("d")
    slow, quick = selected(node, "d"), selected(node, "d")
    lazy = node.select("d")
    barely_reading(slow)
    barely_reading(lazy)
    slow_ports = sorted(str(client.socket.getsockname()[1]) for client in (slow, lazy))
    assert lazy.ask("watch k") == [OK]
    assert slow.ask("watch k") == [OK]
    assert quick.ask("watch k") == [OK]
    values = [b"%d%b" % (n, b"." * 10_000) for n in range(1_000)]
    expected = events_of(values)
    each = len(expected) // len(values)
    audience = Audience([quick], len(expected))
    audience.start()
    with node.select("d") as writer:
        for number, value in enumerate(values):
            assert writer.ask(f"set k {value.decode()}") == [OK]
            # Wait for the quick reader, so that it does not fall behind if this process is slow.
            read = audience.got[quick]
            wait_until(lambda: len(read) > (number - 4) * each, "the quick one")  # noqa: B023
    audience.join(LIMIT)
    assert audience.got[quick] == expected
    cut = re.compile(r"closed (\S+): \d+ bytes wait for it, the limit is 262144")
    wait_until(lambda: len(set(cut.findall(node.log))) == 2, "the cuts")
    for one in (slow, lazy):
        # Read what was sent before the disconnect, to confirm that the connection is closed.
        with contextlib.suppress(ConnectionResetError):
            while one.socket.recv(1 << 16):
                pass
    no_trace_of_trouble(node.log)
    assert sorted(peer.rpartition(":")[2] for peer in cut.findall(node.log)) == slow_ports
    quick.socket.settimeout(LIMIT)
    assert quick.ask("ping") == [b"pong\n", OK]
    with node.select("d") as last:
        assert last.ask("get $connections") == [b"value 2\n", OK]


class Connection:
    """A fake transport that stays open after it is aborted, and counts the aborts."""

    aborted = 0

    def abort(self, reason: str) -> None:
        self.aborted += 1


def test_a_slow_reader_is_disconnected_and_counted_only_once() -> None:
    """More output may arrive before the transport has closed, and must not abort it again."""
    counters = Counters()
    delivery = Delivery(Limits(output_limit=100), counters, lambda client: None)
    connection = Connection()
    connection.write = lambda data: None  # type: ignore[attr-defined]
    client = Session(connection, LINES, SessionIdentity("peer"))  # type: ignore[arg-type]
    client.output.set_paused(True)
    for _ in range(3):
        delivery.send(client, b"x" * 101)
    assert (connection.aborted, counters.watchers_closed) == (1, 1)


def test_a_reader_that_pauses_below_the_limit_loses_nothing(node: Process) -> None:
    """The node stops reading from a client that reads no responses, but does not disconnect it."""
    node.create("d")
    with node.select("d") as writer:
        assert writer.ask("set k " + "v" * 1_000) == [OK]
    with selected(node, "d") as client:
        barely_reading(client)
        # The responses total 20 MB, which exceeds every buffer on the way.
        commands = frame(b"get k") * 20_000
        sender = threading.Thread(target=client.socket.sendall, args=(commands,))
        sender.start()
        with node.select("d") as other:
            for _ in range(20):
                assert other.ask("ping") == [b"pong\n", OK]
        expected = [b"value " + b"v" * 1_000 + b"\n", OK]
        for _ in range(20_000):
            assert client.response() == expected
        sender.join(LIMIT)
    no_trace_of_trouble(node.log)


@pytest.fixture
def many_keys(node: Process) -> Process:
    """A node with a database whose list of keys is longer than the output limit."""
    node.create("d")
    with node.select("d") as client:
        count = 50_000
        client.send(b"".join(b"set key-%06d-%b 1\n" % (n, b"p" * 20) for n in range(count)))
        for _ in range(count):
            client.line()
    return node


def test_a_long_key_list_is_sent_in_parts_while_other_clients_are_served(
    many_keys: Process,
) -> None:
    with selected(many_keys, "d") as client, many_keys.select("d") as other:
        client.send("keys")
        client.send("ping")
        for number in range(50):
            assert other.ask(f"set other {number}") == [OK]
        listed, closing = client.response()
        assert closing == OK
        assert listed.count(b",key-") == 50_000
        assert client.response() == [b"pong\n", OK]
    no_trace_of_trouble(many_keys.log)


def test_plain_http_on_the_websocket_port_is_refused(shared: Process) -> None:
    """The client must get an error status instead of hanging."""
    with socket.create_connection(shared.address("WebSocket"), LIMIT) as connection:
        connection.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert connection.recv(1 << 16).startswith(b"HTTP/1.1 4")


def test_a_disconnect_during_the_handshake_logs_no_error(shared: Process, tmp_path: Path) -> None:
    with socket.create_connection(shared.address("WebSocket"), LIMIT) as connection:
        connection.sendall(b"GET / HTTP/1.1\r\nUpgr")
    shared.admin("ping")
    no_trace_of_trouble(shared.log)


def test_compression_can_be_turned_off(shared: Process, tmp_path: Path) -> None:
    def compresses(node: Process, port: str) -> bool:
        with socket.create_connection(node.address(port), LIMIT) as connection:
            connection.sendall(upgrade(b"/v1/ws", OFFER))
            response = connection.recv(1 << 16)
        assert response.startswith(b"HTTP/1.1 101 ")
        return b"permessage-deflate" in response

    with Process(tmp_path, variables={"NUN_WS_COMPRESSION": "off"}) as plain:
        for port in ("WebSocket", "HTTP"):
            assert compresses(shared, port)
            assert not compresses(plain, port)


def test_the_origin_of_the_node_is_allowed_even_if_it_is_not_in_the_list(tmp_path: Path) -> None:
    with Process(tmp_path, variables={"NUN_ALLOWED_ORIGINS": "https://a.example"}) as node:
        host, port = node.address("WebSocket")
        page = node.address("HTTP")[1]
        for origin, status in ((f"{host}:{page}", 101), (f"{host}:{port}", 400)):
            with socket.create_connection((host, port), LIMIT) as connection:
                connection.sendall(
                    b"GET / HTTP/1.1\r\nHost: %b:%d\r\nUpgrade: websocket\r\n"
                    b"Connection: Upgrade\r\nOrigin: http://%b\r\n"
                    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
                    b"Sec-WebSocket-Version: 13\r\n\r\n" % (host.encode(), port, origin.encode())
                )
                assert connection.recv(1 << 16).startswith(b"HTTP/1.1 %d " % status)
