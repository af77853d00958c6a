"""The limits on connections and on failed logins, and the audit file, on a real node."""

import json
import socket
import time
from pathlib import Path

import pytest

from tests.support.processes.fixtures import Start
from tests.support.processes.harness import (
    ANY_PORT,
    LIMIT,
    PASSWORD,
    USER,
    Process,
    no_trace_of_trouble,
    run_to_end,
    wait_until,
    with_limits,
)

MOST = 5
ANY_PORTS = {f"NUN_{kind}_ADDR": ANY_PORT for kind in ("WS", "HTTP", "TCP")}


def is_closed(connection: socket.socket) -> bool:
    """Return whether the node closes the connection without sending anything."""
    connection.settimeout(LIMIT)
    try:
        return connection.recv(100) == b""
    except ConnectionResetError:
        return True


def counted(node: Process, name: str) -> int:
    """Return one of the node's counters, read as the admin through the TCP port."""
    with node.tcp() as admin:
        admin.ask(f"auth {USER} {PASSWORD}")
        reported = json.loads(admin.ask("cluster-state json")[0].partition(b" ")[2])
    number = reported["counters"][name]
    assert isinstance(number, int)
    return number


@pytest.mark.smoke
def test_the_connection_limit_counts_all_transports_together(start: Start) -> None:
    node = start(variables={"NUN_MAX_CONNECTIONS": str(MOST)})
    node.create("d")
    there = [node.tcp(), node.tcp(), node.ws(), node.ws()]
    fifth = socket.create_connection(node.address("HTTP"), LIMIT)
    # A connection with an unfinished request is not idle, so it keeps its slot.
    fifth.sendall(b"POST")
    with socket.create_connection(node.address("HTTP"), LIMIT) as http:
        http.sendall(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\r\nping")
        assert http.recv(100).startswith(b"HTTP/1.1 429")
    with node.ws() as frames:
        frames.send("ping")
        assert b"the node is full" in frames.next()[1]
    with node.tcp() as over:
        over.send(b"ping\n")
        assert over.rest() == b"error there are too many connections \n"
    # Existing clients are still served, and a client that disconnects frees a slot.
    assert there[0].ask("ping") == [b"pong\n", b"ok \n"]
    fifth.close()
    there.pop().close()
    wait_until(lambda: _may_ask(node), "room")
    assert counted(node, "refused_connections") >= 3
    # Closed connections do not use up slots.
    for client in there:
        client.close()
    for _ in range(3 * MOST):
        assert node.post("ping") == "pong\n"
        node.tcp().close()
        node.ws().close()
    no_trace_of_trouble(node.log)


def _may_ask(node: Process) -> bool:
    with node.tcp() as client:
        client.send(b"ping\n")
        return client.line() == b"pong\n"


def test_the_connection_limit_per_address_does_not_affect_other_addresses(start: Start) -> None:
    node = start(variables={"NUN_MAX_CONNECTIONS_PER_ADDRESS": "2"})
    there = [node.ws(), node.ws()]
    with socket.create_connection(node.address("WebSocket"), LIMIT) as over:
        assert is_closed(over)
    with socket.socket() as other:
        # Connect from another address of the loopback network.
        other.bind(("127.0.0.2", 0))
        other.settimeout(LIMIT)
        other.connect(node.address("TCP"))
        assert other.recv(100) == b"ok \n"
        other.sendall(b"ping\n")
        assert other.recv(100) == b"pong\nok \n"
    for client in there:
        client.close()


def test_failed_logins_delay_only_their_own_address(start: Start) -> None:
    node = start(setup=with_limits(failed_logins=3))
    node.create("d")
    guessing = [node.tcp() for _ in range(5)]
    for client in guessing:
        client.send(b"use-db d wrong\n" * 20)
    wait_until(lambda: "logins in a row failed from the address" in node.log, "a line in the log")
    # A login from another address is not delayed.
    with socket.socket() as other:
        other.bind(("127.0.0.2", 0))
        other.settimeout(LIMIT)
        other.connect(node.address("TCP"))
        began = time.monotonic()
        other.sendall(b"use-db d tok\nget k\n")
        came = b""
        while came.count(b"\n") < 4:
            came += other.recv(100)
        assert came == b"ok \nok \nvalue <Empty>\nok \n"
        assert time.monotonic() - began < LIMIT / 2
    for client in guessing:
        client.close()
    wait_until(lambda: "logins in a row failed from the address" in node.log, "the warning")
    assert node.log.count("logins in a row failed from the address") == 1


def test_logins_and_admin_commands_are_written_to_the_audit_file(
    start: Start, tmp_path: Path
) -> None:
    path = tmp_path / "audit.json"
    node = start(variables={"NUN_AUDIT_FILE": str(path)})
    node.create("d", "hush")
    assert node.post("use-db d wrong") == "Invalid token"
    node.stop()
    events = [json.loads(line)["fields"] for line in path.read_text().splitlines()]
    assert [(event["command"], event["outcome"]) for event in events] == [
        ("auth", "ok"),
        ("create-db", "ok"),
        ("use-db", "error Invalid token"),
    ]
    assert "hush" not in path.read_text()
    assert "create-db" not in node.log


def test_an_audit_file_that_cannot_be_written_fails_the_start(tmp_path: Path) -> None:
    where = str(tmp_path / "nowhere" / "audit.json")
    status, _, reported = run_to_end(cwd=tmp_path, NUN_AUDIT_FILE=where, **ANY_PORTS)
    assert status == 1
    assert f"The audit cannot be written to {where}: No such file or directory." in reported
