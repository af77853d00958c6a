"""Two runbooks of docs/operations/engine-runbooks.md: moving data, and nginx in front of several
replica sets."""

import http.client
import os
import shlex
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from nuntwist.client import connect
from tests.support.documents import block, blocks
from tests.support.processes.command_line import NUN_DB, url
from tests.support.processes.harness import (
    LIMIT,
    PASSWORD,
    ROOT,
    USER,
    Process,
    clean_environment,
    no_trace_of_trouble,
    wait_until,
)
from tests.support.processes.ports import free_ports
from tests.support.processes.replica_set import Nodes
from tests.support.servers.postgresql import PASSWORD as ENGINE_PASSWORD
from tests.support.servers.postgresql import Postgres

NGINX = shutil.which("nginx", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
RUNBOOKS = ROOT / "docs/operations/engine-runbooks.md"
START, COPY = blocks(RUNBOOKS, "sh", "Moving data")
MOVE_ONE = block(RUNBOOKS, "sh", "Sharding across replica sets")


@pytest.fixture(scope="module")
def engine() -> Iterator[Postgres]:
    with Postgres() as server:
        yield server


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def on_engine(engine: Postgres, directory: Path, **other: str) -> Process:
    """Create a node that stores its log in an engine, with the environment variables from the
    command in the guide."""
    *assignments, program, _ = shlex.split(START.replace("$ENGINE", engine.url))
    assert program == "nun-db"
    address = f"127.0.0.1:{free_ports(1)[0]}"
    variables = dict(assignment.split("=", 1) for assignment in assignments)
    variables |= {"NUN_TCP_ADDR": address, "NUN_EXTERNAL_ADDR": address, **other}
    return Process(directory, variables=variables)


def wait_until_primary(node: Process) -> None:
    wait_until(lambda: "(self):Primary" in node.admin("cluster-state"), "a primary")


def run(commands: str, old: Process, new: Process) -> None:
    """Paste commands of the guide into a shell."""
    done = subprocess.run(
        ["bash", "-ec", f'nun-db() {{ {shlex.join(NUN_DB)} "$@"; }}\n{commands}'],
        cwd=new.directory,
        env=clean_environment(OLD=url(old), NEW=url(new), NUN_USER=USER, NUN_PWD=PASSWORD),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=LIMIT,
    )
    assert done.returncode == 0, done.stderr


def test_data_moves_to_an_engine_and_back(
    engine: Postgres, stack: ExitStack, tmp_path: Path
) -> None:
    def visit(node: Process, number: int) -> None:
        with connect(url(node), "shop", user="ann", token="hers") as db:
            assert db.increment("visits") == number
            assert db.get("large") == "x" * 900_000

    single = stack.enter_context(Process(tmp_path / "single"))
    single.create("shop")
    single.admin("use-db shop tok", "create-user ann hers", "set-permissions ann rwix *")
    with connect(url(single), "shop", token="tok") as db:
        db.set("large", "x" * 900_000)
    visit(single, 1)

    first = stack.enter_context(on_engine(engine, tmp_path / "first"))
    wait_until_primary(first)
    run(COPY, single, first)
    visit(first, 2)
    # The data is in the engine (the external store of the log), so another node can serve it
    # without the first node or its disk.
    first.kill()
    second = stack.enter_context(on_engine(engine, tmp_path / "second"))
    visit(second, 3)

    three = stack.enter_context(Nodes(tmp_path / "three"))
    three.start()
    three.wait_until_formed()
    run(COPY, second, three.processes[0])
    visit(three.processes[1], 4)

    last = stack.enter_context(on_engine(engine, tmp_path / "last", NUN_SET_NAME="last"))
    wait_until_primary(last)
    run(COPY, three.processes[2], last)
    visit(last, 5)
    for node in (first, second, last):
        no_trace_of_trouble(node.log)
        assert "no synchronous standby" in node.log
        assert ENGINE_PASSWORD not in node.log


def start_nginx(stack: ExitStack, directory: Path, *sets: Process) -> int:
    """Start nginx with deploy/nginx/sets.conf, and return its port.

    For each replica set, the first address in the configuration is an unused port, so nginx has to
    try the second.
    """
    front, down = free_ports(2)
    text = (ROOT / "deploy/nginx/sets.conf").read_text()
    text = text.replace("listen 80", f"listen 127.0.0.1:{front}")
    for number, node in enumerate(sets, 1):
        text = text.replace(f"10.0.{number}.1:3013", f"127.0.0.1:{down}")
        text = text.replace(f"10.0.{number}.2:3013", "{}:{}".format(*node.address("HTTP")))
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    paths = "".join(f"{kind}_temp_path {kind};" for kind in kinds)
    (directory / "nginx.conf").write_text(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}\n"
        f"http {{ access_log off; {paths}\n{text}}}\n"
    )
    nginx = stack.enter_context(subprocess.Popen([str(NGINX), "-p", directory, "-c", "nginx.conf"]))
    stack.callback(nginx.terminate)

    def listens() -> bool:
        assert nginx.poll() is None
        with suppress(OSError), socket.create_connection(("127.0.0.1", front)):
            return True
        return False

    wait_until(listens, "nginx to listen")
    return front


@pytest.mark.skipif(NGINX is None, reason="no nginx is installed")
def test_nginx_routes_each_database_to_its_replica_set(
    engine: Postgres, stack: ExitStack, tmp_path: Path
) -> None:
    main, shops = (
        stack.enter_context(
            on_engine(engine, tmp_path / name, NUN_SET_NAME=name, NUN_TRUSTED_PROXIES="127.0.0.1")
        )
        for name in ("one", "two")
    )
    wait_until_primary(main)
    wait_until_primary(shops)
    main.create("board")
    main.create("shop")
    shops.create("shop-2")
    run(MOVE_ONE, main, shops)
    assert "shop" not in main.admin("debug list-dbs")
    assert "board" not in shops.admin("debug list-dbs")
    front = start_nginx(stack, tmp_path, main, shops)

    def request(method: str, path: str, body: str | None = None) -> http.client.HTTPResponse:
        connection = http.client.HTTPConnection("127.0.0.1", front, timeout=LIMIT)
        stack.enter_context(closing(connection))
        connection.request(method, path, body, {"Authorization": "Bearer tok"})
        return stack.enter_context(connection.getresponse())

    assert request("GET", "/nuntwist.js").status == 200
    assert request("GET", "/metrics").status == 403
    for name, node in (("board", main), ("shop", shops), ("shop-2", shops)):
        with connect(f"http://127.0.0.1:{front}", name, token="tok") as db:
            db.set("news", f"old in {name}")
        events = request("GET", f"/v1/db/{name}/events?watch=news")
        assert any(f"old in {name}".encode() in line for line in events)
        assert request("PUT", f"/v1/db/{name}/keys/news", '"fresh"').status == 200
        assert any(b"fresh" in line for line in events)
        with connect(url(node), name, token="tok") as db:
            assert db.get("news") == "fresh"
