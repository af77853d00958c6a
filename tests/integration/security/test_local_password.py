"""The admin of a node without credentials has the local password, and not NunDB's default."""

import asyncio
import json
import os
import signal
import socket
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

import nuntwist.client.asyncio
from nuntwist.client import Admin, connect
from nuntwist.local_password import ensure_password
from tests.support.inputs.certificates import Authority
from tests.support.inputs.jwts import encode_jwt
from tests.support.memory_nodes.signed_tokens import SECRET
from tests.support.processes.command_line import nun_db, url
from tests.support.processes.harness import (
    LIMIT,
    NO_CREDENTIALS,
    Process,
    frame,
    local_login,
    local_password,
    wait_until,
    with_limits,
)
from tests.support.processes.workers import paused, worker_of
from tests.support.upgrades.release import extract_commit

RELEASE_2_6_0 = "4af79a88cab81c311553f61ca668b62c3a2b966a"
LOCAL = "Host: localhost\r\n"
UPGRADE = (
    "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
)


def login(**params: str) -> bytes:
    request = {"jsonrpc": "2.0", "id": 1, "method": "login"}
    return json.dumps(request | {"params": {"database": "$admin", **params}}).encode()


def process(directory: Path, **variables: str) -> Process:
    setup = with_limits(failed_logins=0)
    return Process(directory, variables=NO_CREDENTIALS | variables, setup=setup)


def http(start: str, headers: str, body: bytes = b"") -> bytes:
    return f"{start} HTTP/1.1\r\n{headers}Content-Length: {len(body)}\r\n\r\n".encode() + body


def is_accepted(client: socket.socket, request: bytes, success: bytes, refusal: bytes) -> bool:
    """Send a request, and return whether the response has the ``success`` text or ``refusal``."""
    with client:
        client.sendall(request)
        response = b""
        while success not in response and refusal not in response:
            data = client.recv(4096)
            assert data, response
            response += data
    return refusal not in response


def dial(node: Process, port: str) -> socket.socket:
    return socket.create_connection(node.address(port), LIMIT)


def logins(node: Process, password: str, headers: str = LOCAL) -> set[bool]:
    """Try a password in each kind of login; return the outcomes."""
    classic = http("GET /", headers + UPGRADE)
    rpc = http("GET /v1/ws", headers + UPGRADE)
    auth = f"auth nun {password}\n".encode()
    use_db = f"use-db $admin {password}".encode()
    by_name = login(user="nun", token=password)
    keys = f"GET /v1/db/$admin/keys?token={password}"
    ways = [
        ("HTTP", http("POST /", headers, auth), b"valid auth", b"invalid auth"),
        ("HTTP", http("POST /", headers, use_db), b"empty", b"Invalid token"),
        ("HTTP", http(keys, headers), b"200 OK", b"401 Un"),
        ("HTTP", http(f"{keys}&user=nun", headers), b"200 OK", b"401 Un"),
        ("HTTP", rpc + frame(by_name), b"rights", b"Invalid token"),
        ("WebSocket", rpc + frame(login(token=password)), b"rights", b"Invalid token"),
        ("WebSocket", classic + frame(auth), b"valid auth", b"invalid auth"),
        ("TCP", auth, b"valid auth", b"invalid auth"),
        ("TCP", b"hello v1\n%b\n" % by_name, b"rights", b"Invalid token"),
    ]
    return {
        is_accepted(dial(node, port), request, success, refusal)
        for port, request, success, refusal in ways
    }


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    with process(tmp_path_factory.mktemp("node")) as node:
        yield node


def test_only_the_local_password_is_accepted_and_the_log_says_where_it_is(node: Process) -> None:
    assert logins(node, "nun-pwd") == {False}
    assert logins(node, local_password()) == {True}
    assert node.post("auth nun") == "invalid auth\n"
    assert "/nuntwist/password\n" in node.log
    assert local_password() not in node.log
    assert " warn " not in node.log.partition("is ready")[0]


def test_the_password_works_through_a_proxy(node: Process) -> None:
    assert logins(node, local_password(), LOCAL + "X-Forwarded-For: 192.0.2.1\r\n") == {True}


def test_the_command_line_and_the_admin_clients_find_the_password(node: Process) -> None:
    Admin(url(node)).create_database("found", "t")
    assert "found" in asyncio.run(nuntwist.client.asyncio.Admin([url(node)]).databases())
    assert "found" in nun_db("--host", url(node), "dbs", **NO_CREDENTIALS).stdout


@pytest.mark.parametrize("command", [["dbs"], ["status"], ["exec", "ping"], ["backup", "-"]])
def test_a_refused_command_says_what_is_wrong_with_the_local_password(
    node: Process, tmp_path: Path, command: list[str]
) -> None:
    run = partial(nun_db, "--host", url(node), *command, XDG_CONFIG_HOME=str(tmp_path))
    file = tmp_path / "nuntwist/password"
    assert f"not tried, because {file} cannot be read" in run(**NO_CREDENTIALS).stderr
    ensure_password(file)
    assert f"the local password in {file} works only for" in run(**NO_CREDENTIALS).stderr


def test_the_ready_line_names_each_address_and_how_to_open_it(node: Process) -> None:
    tcp, websocket, web = (node.address(what)[1] for what in ("TCP", "WebSocket", "HTTP"))
    assert (
        f"is ready: TCP on 127.0.0.1:{tcp}, WebSocket on 127.0.0.1:{websocket}, HTTP on"
        f" 127.0.0.1:{web}; to open a port to other machines, set NUN_USER and a random NUN_PWD,"
        f" and then NUN_TCP_ADDR=0.0.0.0:{tcp} or NUN_WS_ADDR=0.0.0.0:{websocket} or"
        f" NUN_HTTP_ADDR=0.0.0.0:{web} "
    ) in node.log


def test_the_ready_line_advises_no_plain_port_beside_tls_or_a_proxy(tmp_path: Path) -> None:
    key, certificate = Authority(tmp_path).issue(tmp_path / "node")
    secure = f"127.0.0.1:0,ssl:0:interface=127.0.0.1:privateKey={key}:certKey={certificate}"
    with Process(tmp_path, variables={"NUN_HTTP_ADDR": secure}) as node:
        assert " with TLS; to open a port to other machines, set NUN_TCP_ADDR=" in node.log
        assert "NUN_HTTP_ADDR" not in node.log
    with Process(tmp_path, variables={"NUN_TRUSTED_PROXIES": "127.0.0.1"}) as node:
        assert "to open a port" not in node.log


def test_without_a_usable_home_the_node_serves_tokens_and_has_no_admin(tmp_path: Path) -> None:
    with process(tmp_path) as node:
        node.post(f"{local_login()}; create-db d t")
    (tmp_path / "file").touch()
    with process(tmp_path, XDG_CONFIG_HOME=str(tmp_path / "file")) as node:
        assert "this node has no admin" in node.log
        assert "password cannot be created (Not a directory)" in node.log
        assert logins(node, "nun-pwd") == logins(node, local_password()) == {False}
        assert node.post("use-db d t; set a 1; get a") == "empty;empty;value 1\n"


def test_a_worker_gets_the_password_from_its_node(tmp_path: Path) -> None:
    file = tmp_path / "nuntwist/password"
    with process(tmp_path, NUN_WORKERS="2", XDG_CONFIG_HOME=str(tmp_path)) as node:
        password = file.read_text().strip()
        file.unlink()
        os.kill(worker_of(node), signal.SIGKILL)
        wait_until(lambda: node.log.count("worker 1 accepts clients") == 2, "a new worker")
        with paused(node.pid):
            client = dial(node, "WebSocket")
            client.sendall(http("GET /", LOCAL + UPGRADE))
            assert client.recv(12, socket.MSG_WAITALL) == b"HTTP/1.1 101"
        auth = frame(f"auth nun {password}".encode())
        assert is_accepted(client, auth, b"valid auth", b"invalid auth")
        assert not file.exists()


def test_only_the_nodes_of_the_same_user_can_join(tmp_path: Path, free_port: int) -> None:
    address = f"127.0.0.1:{free_port}"
    joining = {"NUN_REPLICATE_ADDR": address, "NUN_ROLE": "reader"}
    with (
        process(tmp_path / "member", NUN_TCP_ADDR=address, NUN_REPLICATE_ADDR=address),
        process(tmp_path / "own", **joining) as own,
        process(tmp_path / "other", XDG_CONFIG_HOME=str(tmp_path), **joining) as other,
    ):
        wait_until(lambda: "is ready" in own.log, "the reader")
        wait_until(lambda: "NUN_CLUSTER_SECRET" in other.log, "the refusal")
        assert "is ready" not in other.log


def test_secrets_that_were_sealed_with_the_former_default_password_still_open(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    code = tmp_path_factory.mktemp("code")
    extract_commit(RELEASE_2_6_0, code)
    with process(tmp_path, PYTHONPATH=str(code)) as node:
        node.post(f"auth nun nun-pwd; create-db d t; use-db d t; set-signing-keys keep {SECRET}")
    token = encode_jwt({"db": "d", "sub": "a", "exp": 2**33, "permissions": "r *"}, SECRET, "HS256")
    with process(tmp_path) as node, connect(url(node), "d", token=token) as db:
        assert db.user == "a"
