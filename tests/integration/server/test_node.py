"""A real node follows the protocol: recorded conversations, pipelining, half-close, secrets."""

import signal
import socket
import threading
from pathlib import Path

import psutil
import pytest

from tests.support.processes.conversations import GOLDEN, Player, replay
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import (
    LIMIT,
    OK,
    PASSWORD,
    USER,
    Process,
    frame,
    json_lines,
    local_login,
    no_trace_of_trouble,
)

# -- recorded conversations ------------------------------------------------------------------------


@pytest.mark.parametrize("path", GOLDEN, ids=lambda path: path.stem)
@pytest.mark.smoke
def test_the_node_responds_as_in_the_recorded_conversations(node: Process, path: Path) -> None:
    replay(node, path)
    no_trace_of_trouble(node.log)


def test_there_are_recorded_conversations() -> None:
    assert len(GOLDEN) >= 3


def test_the_player_fails_on_a_response_that_differs_from_the_recording(node: Process) -> None:
    player = Player(node)
    row = {"conn": "a", "by": "tcp", "send": "ping", "got": {"a": ["pong\n", "ok \n"]}}
    player.step(row)
    with pytest.raises(AssertionError, match="want"):
        player.step({**row, "got": {"a": ["pong\n", "ok \n", "ok \n"]}}, 0.3)


@pytest.mark.parametrize("order", [("watcher", "writer"), ("writer", "watcher")], ids="-".join)
def test_the_player_accepts_either_order_of_two_connections(
    node: Process, order: tuple[str, str]
) -> None:
    node.create("shop")
    player = Player(node)
    logins = [(name, "use-db shop tok") for name in ("watcher", "writer")]
    for name, command in (*logins, ("watcher", "watch k")):
        player.step({"conn": name, "by": "tcp", "send": command, "got": {name: ["ok \n"]}})
    messages = {"watcher": ["changed k v\n", "changed-version k 0 v\n"], "writer": ["ok \n"]}
    recorded = {name: messages[name] for name in order}
    player.step({"conn": "writer", "by": "tcp", "send": "set k v", "got": recorded})
    player.end()


# -- pipelines and half-close ----------------------------------------------------------------------


@pytest.mark.parametrize("by", ["tcp", "ws"])
def test_twenty_thousand_pipelined_commands_get_their_responses_in_order(
    shared: Process, by: str
) -> None:
    """Every read also sees the write before it."""
    database = f"pipe-{by}"
    shared.create(database)
    client = shared.select(database) if by == "tcp" else shared.ws()
    if by == "ws":
        assert client.ask(f"use-db {database} tok") == [OK]
    commands, expected = [], b""
    for number in range(5_000):
        commands += [
            b"set k%d v%d" % (number % 50, number),
            b"get k%d" % (number % 50),
            b"increment total",
            b"nonsense",
        ]
        expected += b"ok \nvalue v%d\nok \nok \nerror unknown command: nonsense \n" % number
    data = b"".join(frame(c) if by == "ws" else c + b"\n" for c in commands)
    # Send from a thread, so that full socket buffers cannot cause a deadlock.
    sender = threading.Thread(target=client.socket.sendall, args=(data,))
    sender.start()
    received = b"".join(b"".join(client.response()) for _ in commands)
    sender.join(LIMIT)
    assert received == expected
    assert client.ask("get total") == [b"value 5000\n", OK]
    client.close()


@pytest.mark.smoke
def test_a_writer_that_watches_sees_its_events_before_its_ok(shared: Process) -> None:
    shared.create("own")
    with shared.select("own") as client:
        client.send(b"watch k\nset k 1\nset k 2\nremove k\nget k\n")
        received = b"".join(client.line() for _ in range(11))
    assert received == (
        b"ok \n"
        b"changed k 1\nchanged-version k 0 1\nok \n"
        b"changed k 2\nchanged-version k 1 2\nok \n"
        b"removed k\nok \n"
        b"value <Empty>\nok \n"
    )


def test_a_client_that_half_closes_gets_every_response(shared: Process) -> None:
    """`printf … | nc` half-closes like this. Logins that wait for a hash get responses too."""
    shared.create("half")
    with shared.tcp() as client:
        client.send(b"use-db half wrong\nuse-db half tok\n")
        client.send(
            b"".join(b"set k%d %d\n" % (n, n) for n in range(3_000)) + b"get k2999\nkeys k299\n"
        )
        client.socket.shutdown(socket.SHUT_WR)
        received = client.rest()
    keys = b",".join(sorted([b"k299"] + [b"k%d" % n for n in range(2990, 3000)]))
    assert received == (
        b"error Invalid token \nok \n" + OK * 3_000 + b"value 2999\nok \nkeys ," + keys + b"\nok \n"
    )


def test_an_unfinished_last_line_is_ignored_after_a_half_close(shared: Process) -> None:
    """The line is not run, and the connection closes instead of hanging."""
    with shared.tcp() as client:
        client.send(b"ping\npin")
        client.socket.shutdown(socket.SHUT_WR)
        assert client.rest() == b"pong\nok \n"


# -- what the log may say --------------------------------------------------------------------------

SECRETS = {
    "admin password": "SECRET-admin-7f3a",
    "database token": "SECRET-token-91bc",
    "user token": "SECRET-user-55de",
    "new token": "SECRET-new-0a1b",
    "set user": "SECRET-setuser-c2c2",
    "wrong password": "SECRET-wrong-e4f8",
    "wrong token": "SECRET-wrongtoken-aa00",
    "broken": "SECRET-broken-1234",
}


def _talk_of_secrets(node: Process) -> None:
    s = SECRETS
    with node.tcp() as admin:
        assert admin.ask(f"auth {USER} {s['wrong password']}")[0] == b"invalid auth\n"
        assert admin.ask(f"auth {USER} {s['admin password']}")[0] == b"valid auth\n"
        for command in (
            f"create-db d {s['database token']}",
            f"create-db e {s['database token']} nonsense",
            f"use-db d {s['wrong token']}",
            f"use-db nope {s['wrong token']}",
            f"use-db d {s['database token']}",
            f"create-user ann {s['user token']}",
            "set-permissions ann rwix *",
            f"set $$user_bob {s['set user']}",
            f"set $$token {s['new token']}",
            f"set-safe $$token 9 {s['new token']}",
            f"increment $$token {s['broken']}",
            f"auht {s['broken']}",
            f"auth {s['broken']}",
            f"rp 1 use-db d {s['broken']}",
            f"replicate d $$token {s['new token']} 1",
            "debug pending-ops",
            "get $$token",
            "snapshot true d",
        ):
            admin.ask(command)
    with node.ws() as user:
        assert user.ask(f"use-db d ann {s['user token']}") == [OK]
        user.socket.sendall(frame(b"auth x " + s["broken"].encode(), opcode=2))
        user.rest()
    node.post(f"auth {USER} {s['wrong password']}; use-db d {s['new token']}; get a")
    with node.tcp() as flood:
        flood.send(f"auth {USER} {s['broken']}".encode() + b"x" * 2_000_000 + b"\nping\n")
        assert b"error " in flood.line()
    node.admin()


@pytest.mark.parametrize("log_format", ["text", "json"])
def test_no_secret_is_logged_or_stored(start: Start, log_format: str) -> None:
    variables = {
        "NUN_PWD": SECRETS["admin password"],
        "NUN_LOG_LEVEL": "debug",
        "NUN_LOG_FORMAT": log_format,
    }
    node = start(variables=variables)
    try:
        _talk_of_secrets(node)
        running = _bytes_of(node.data)
    finally:
        status = node.stop()
    assert status == 0
    stored = running | _bytes_of(node.data)
    assert len(stored) >= 3
    assert any(b"$$user_ann" in content for content in stored.values())
    for what, secret in SECRETS.items():
        assert secret not in node.log, what
        for name, content in stored.items():
            assert secret.encode() not in content, (what, name)
    assert "Traceback" not in node.log
    if log_format == "json":
        records = list(json_lines(node.log))
        assert {"time", "level", "logger", "message"} <= set.intersection(*map(set, records))


def _bytes_of(directory: Path) -> dict[str, bytes]:
    return {f"{one}@{one.stat().st_mtime_ns}": one.read_bytes() for one in directory.iterdir()}


def test_setting_the_token_key_replaces_the_token_and_hides_its_value(shared: Process) -> None:
    shared.create("changing")
    with shared.tcp() as admin:
        admin.ask(f"auth {USER} {PASSWORD}")
        admin.ask("use-db changing tok")
        assert admin.ask("watch $$token") == [OK]
        assert admin.ask("set $$token other") == [
            b"changed $$token <hidden>\n",
            b"changed-version $$token 1 <hidden>\n",
            OK,
        ]
        assert admin.ask("get $$token") == [b"value <hidden>\n", OK]
    with shared.tcp() as client:
        assert client.ask("use-db changing tok") == [b"error Invalid token \n"]
        assert client.ask("use-db changing other") == [OK]


# -- where it listens without configuration --------------------------------------------------------


def _listening(node: Process) -> set[tuple[str, int]]:
    """Return the address and the port of each listening socket of a node."""
    sockets = psutil.Process(node.pid).net_connections("tcp")
    return {tuple(socket.laddr) for socket in sockets if socket.status == psutil.CONN_LISTEN}


def test_without_configuration_it_listens_on_loopback_only_and_warns(
    tmp_path: Path, default_ports: tuple[int, ...]
) -> None:
    ports = default_ports
    for port in ports:
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                pytest.skip(f"port {port} is in use")
    node = Process(tmp_path)
    node.variables = {}
    with node:
        assert _listening(node) == {("127.0.0.1", port) for port in ports}
        assert (tmp_path / "dbs").is_dir()
        assert " warn " not in node.log
        assert node.post(local_login()) == "valid auth\n"
        assert node.stop(signal.SIGINT) == 0
