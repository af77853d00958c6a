"""Shutdown of a real node: it finishes pending commands, accepts no new clients, and exits 0."""

import http.client
import json
import signal
import socket
import threading
from collections.abc import Callable

import pytest

from tests.support.processes.fixtures import Start
from tests.support.processes.harness import (
    CLOSE,
    LIMIT,
    OK,
    PASSWORD,
    TEXT,
    USER,
    Process,
    barely_reading,
    close_code,
    frame,
    no_trace_of_trouble,
    wait_until,
)

GOING_AWAY = 1001
HASHES = 10
"""The number of commands that each wait for a token to be hashed, which keeps the node busy."""

SLOW = [b"create-db in-flight-%d tok" % number for number in range(HASHES)]
CREATED = [b"create-db success\n", OK]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=lambda one: one.name)
def test_an_idle_node_exits_with_status_0(start: Start, number: signal.Signals) -> None:
    node = start()
    assert node.stop(number) == 0
    no_trace_of_trouble(node.log)
    assert f"stopping on {number.name}" in node.log
    assert not list(node.directory.glob("twistd*"))


def test_a_shutdown_closes_each_kind_of_connection_cleanly(node: Process) -> None:
    node.create("d")
    line, frames, half = node.select("d"), node.ws(), node.ws()
    assert frames.ask("use-db d tok; watch k")[:1] == [OK]
    assert frames.response() == [OK]
    half.socket.sendall(frame(b"get k")[:3])
    raw = socket.create_connection(node.address("WebSocket"), LIMIT)
    idle_connection = http.client.HTTPConnection(*node.address("HTTP"), timeout=LIMIT)
    idle_connection.request("POST", "/", b"ping")
    assert idle_connection.getresponse().read() == b"pong\n"
    node.send_signal(signal.SIGTERM)
    assert line.rest() == b""
    for client in (frames, half):
        ((opcode, payload),) = client.rest()
        assert (opcode, close_code(payload)) == (CLOSE, GOING_AWAY)
        assert payload[2:] == b"the node is stopping"
    assert raw.recv(1) == b""
    assert idle_connection.sock.recv(1) == b""
    assert node.wait() == 0
    no_trace_of_trouble(node.log)


@pytest.mark.parametrize(
    "setup",
    ["ports.GRACE_SECONDS = ports.STOP_SECONDS = 3600", "timeouts.LINGER_SECONDS = 3600"],
    ids=["closed by the node", "closed by its exit"],
)
def test_silent_clients_do_not_prevent_a_shutdown(start: Start, setup: str) -> None:
    imports = "import nuntwist.net.timeouts as timeouts, nuntwist.server.client_ports as ports"
    node = start(setup=f"{imports}; {setup}")
    line, frames = node.tcp(), node.ws()
    for client in (line, frames):
        assert client.ask("ping") == [b"pong\n", OK]
    assert node.stop() == 0
    assert line.rest() == b""
    ((opcode, payload),) = frames.rest()
    assert (opcode, close_code(payload)) == (CLOSE, GOING_AWAY)


def test_a_shutdown_finishes_commands_that_wait_for_a_hash(start: Start) -> None:
    """These commands, and the ones queued behind them, are pending when the signal arrives."""
    # If the test process stalls, the node may exit before the test sees it shutting down, so try up
    # to four times.
    assert any(_stopped_within_hashes(start()) for _ in range(4))


def _stopped_within_hashes(node: Process) -> bool:
    """Stop a node that is hashing. Return whether it was still running when its ports closed."""
    line = node.tcp()
    frames = node.ws()
    assert line.ask(f"auth {USER} {PASSWORD}")[0] == b"valid auth\n"
    assert frames.ask(f"auth {USER} {PASSWORD}")[0] == b"valid auth\n"
    line.send(b"ping\n" + b"\n".join(SLOW) + b"\nping\n")
    assert line.response() == [b"pong\n", OK]
    frames.socket.sendall(frame(b"ping") + frame(b"; ".join(SLOW).replace(b"in-", b"ws-")))
    assert frames.response() == [b"pong\n", OK]
    node.send_signal(signal.SIGTERM)
    wait_until(lambda: "stopping on" in node.log, "the stop to begin")
    assert node.child is not None
    _refused(node)
    at_work = node.child.poll() is None
    assert [line.response() for _ in SLOW] == [CREATED] * HASHES
    assert line.response() == [b"pong\n", OK]
    assert line.rest() == b""
    assert [frames.response() for _ in SLOW] == [CREATED] * HASHES
    ((opcode, payload),) = frames.rest()
    assert (opcode, close_code(payload)) == (CLOSE, GOING_AWAY)
    assert node.wait() == 0
    no_trace_of_trouble(node.log)
    node.start()
    assert node.admin("debug list-dbs").count("-flight-") == 2 * HASHES
    assert node.stop() == 0
    return at_work


def _refused(node: Process) -> None:
    """Wait until every port of the node refuses new connections."""

    def is_refused(what: str) -> bool:
        try:
            socket.create_connection(node.address(what), LIMIT).close()
        except ConnectionRefusedError:
            return True
        except ConnectionResetError:
            # The port has closed during the handshake. The next attempt must be refused.
            return False
        return False

    for what in ("TCP", "WebSocket", "HTTP"):
        wait_until(lambda what=what: is_refused(what), f"{what} to be closed")


def test_a_shutdown_finishes_a_running_http_request(node: Process) -> None:
    body = "; ".join(["auth admin s3cr3t-pwd", *(one.decode() for one in SLOW)])
    responses: list[str] = []
    request = threading.Thread(target=lambda: responses.append(node.post(body)))
    request.start()
    with node.tcp() as watcher:
        watcher.ask(f"auth {USER} {PASSWORD}")
        wait_until(lambda: b"in-flight-0 " in b"".join(watcher.ask("debug list-dbs")), "a first")
        node.send_signal(signal.SIGTERM)
        request.join(LIMIT)
    assert responses == ["valid auth\n" + ";create-db success\n" * HASHES]
    assert node.wait() == 0


@pytest.mark.parametrize("by", ["tcp", "ws"])
def test_a_shutdown_under_load_acknowledges_exactly_the_stored_writes(
    node: Process, by: str
) -> None:
    """Every acknowledged write is stored, and the responses have no gap and no error."""
    node.create("d")
    client = node.select("d") if by == "tcp" else node.ws()
    if by == "ws":
        client.ask("use-db d tok")
    encode: Callable[[bytes], bytes] = frame if by == "ws" else lambda text: text + b"\n"
    stop = threading.Event()

    def write() -> None:
        number = 0
        try:
            while not stop.is_set():
                some = range(number, number + 100)
                client.socket.sendall(b"".join(encode(b"set k%d %d" % (n, n)) for n in some))
                number += 100
        except OSError:
            # The node has closed the connection.
            pass

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for _ in range(2_000):
            assert client.response() == [OK]
        node.send_signal(signal.SIGTERM)
        acknowledged = 2_000 + _count_to_the_end(client, by)
    finally:
        stop.set()
        writer.join(LIMIT)
    assert node.wait() == 0
    no_trace_of_trouble(node.log)
    node.start()
    with node.select("d") as reader:
        reader.send(b"".join(b"get k%d\n" % n for n in range(acknowledged)))
        for number in range(acknowledged):
            assert reader.response() == [b"value %d\n" % number, OK]
        # No write was stored without being acknowledged.
        assert reader.ask(f"get k{acknowledged}") == [b"value <Empty>\n", OK]


def _count_to_the_end(client: object, by: str) -> int:
    if by == "tcp":
        rest = _rest_of(client)
        assert rest == OK * (len(rest) // len(OK))
        return len(rest) // len(OK)
    count = 0
    try:
        while True:
            opcode, payload = client.next()  # type: ignore[attr-defined]
            if opcode != TEXT:
                return count
            assert payload == OK
            count += 1
    except ConnectionResetError:
        return count


def _rest_of(client: object) -> bytes:
    """Read to the end, which is a reset if the node closed the socket with unread input."""
    lines = []
    try:
        while line := client.line():  # type: ignore[attr-defined]
            lines.append(line)
    except ConnectionResetError:
        pass
    return b"".join(line for line in lines if line.endswith(b"\n"))


@pytest.mark.smoke
def test_a_stop_writes_a_snapshot_and_the_next_start_replays_nothing(start: Start) -> None:
    node = start()
    node.create("d")
    with node.select("d") as client:
        client.send(b"".join(b"set k%d %d\n" % (n, n) for n in range(5_000)))
        for _ in range(5_000):
            assert client.response() == [OK]
    assert node.stop() == 0
    assert list(node.data.glob("database-*.manifest"))
    node.start()
    assert ", 0 entries of the log replayed" in node.log
    with node.select("d") as client:
        assert client.ask("get k4999") == [b"value 4999\n", OK]
    node.kill()
    node.start()
    assert ", 0 entries of the log replayed" in node.log
    assert node.stop() == 0


def test_a_second_signal_does_not_interrupt_the_shutdown(node: Process) -> None:
    node.create("d")
    with node.tcp() as line:
        line.ask(f"auth {USER} {PASSWORD}")
        line.send(b"ping\n" + b"\n".join(SLOW) + b"\n")
        assert line.response() == [b"pong\n", OK]
        node.send_signal(signal.SIGTERM)
        wait_until(lambda: "stopping on" in node.log, "the stop to begin")
        node.send_signal(signal.SIGINT)
        node.send_signal(signal.SIGTERM)
        assert [line.response() for _ in SLOW] == [CREATED] * HASHES
    assert node.wait() == 0
    no_trace_of_trouble(node.log)


def test_a_client_that_reads_nothing_cannot_block_the_shutdown(node: Process) -> None:
    """The node waits briefly for the client to read its queued responses, and then exits."""
    node.create("d")
    with node.select("d") as client, node.select("d") as deaf:
        client.ask("set k " + "x" * 100_000)
        barely_reading(deaf)
        deaf.send(b"get k\n" * 200)
        client.ask("ping")
        node.send_signal(signal.SIGTERM)
        assert node.wait() == 0
    assert "did not read their last responses" in node.log
    assert "Traceback" not in node.log


def test_the_log_of_a_stop_is_json_to_the_last_line(start: Start) -> None:
    node = start("--log-format", "json")
    with node.ws():
        assert node.stop() == 0
    messages = [json.loads(line)["message"] for line in node.log.splitlines()]
    assert any("stopping on SIGTERM" in message for message in messages)
    assert "stopped" in messages
