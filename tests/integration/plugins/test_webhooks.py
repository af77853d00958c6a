"""The package in ``examples/webhooks``, installed by pip, in real nodes."""

import base64
import hmac
import json
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from queue import Queue
from typing import Any

import pytest

from tests.support.processes.harness import (
    LIMIT,
    ROOT,
    Process,
    no_trace_of_trouble,
    run_to_end,
    wait_until,
)
from tests.support.processes.replica_set import Nodes

SECRET = b"a secret of at least 24 bytes"


class Receiver(ThreadingHTTPServer):
    """A server that queues each request and responds with ``status``, or never if that is None."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.status: int | None = 204
        self.requests: Queue[tuple[int | None, Any, bytes]] = Queue()

    def next(self, status: int | None = 204) -> tuple[dict[str, Any], list[str], bool]:
        """Wait for the next request that got ``status``, check its signature, and return its
        data."""
        answered, headers, body = self.requests.get(timeout=LIMIT)
        if answered != status:
            return self.next(status)
        signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
        signature = base64.b64encode(hmac.digest(SECRET, signed, "sha256")).decode()
        assert headers["webhook-signature"] == f"v1,{signature}"
        data = json.loads(body)["data"]
        self.position = data["position"]
        return data["values"], data["removed"], data["reset"]

    def wait_until_stored(self, node: Process) -> None:
        read = "use-db d tok;get webhooks/position"
        wait_until(lambda: self.position in node.post(read), "the position to be stored")


class Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        status, body = self.server.status, self.rfile.read(int(self.headers["content-length"]))
        self.server.requests.put((status, self.headers, body))
        if status is None:
            with suppress(ConnectionError):
                self.rfile.read()
        else:
            self.send_response(status)
            self.end_headers()


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Install the package, and return the PYTHONPATH that has it."""
    place = tmp_path_factory.mktemp("webhooks")
    source = shutil.copytree(ROOT / "examples" / "webhooks", place / "source")
    install = ["install", "--quiet", "--no-deps", "--target", place / "site", source]
    subprocess.run([sys.executable, "-m", "pip", *install], check=True, timeout=300)
    return f"{ROOT}:{place / 'site'}"


@pytest.fixture
def variables(installed: str, receiver: Receiver) -> dict[str, str]:
    return {
        "PYTHONPATH": installed,
        "NUN_PLUGINS": "webhooks",
        "WEBHOOK_URL": f"http://127.0.0.1:{receiver.server_port}/",
        "WEBHOOK_SECRET": "whsec_" + base64.b64encode(SECRET).decode(),
        "WEBHOOK_DATABASE": "d",
    }


def test_a_webhook_is_retried_and_resumes_after_a_restart(
    tmp_path: Path, variables: dict[str, str], receiver: Receiver
) -> None:
    with Process(tmp_path, variables=variables | {"WEBHOOK_TIMEOUT": "2"}) as node:
        node.create("d")
        assert receiver.next() == ({}, [], True)
        receiver.status = None
        node.post("use-db d tok;set a 1")
        receiver.next(None)
        receiver.status = 500
        receiver.next(500)
        receiver.status = 204
        assert receiver.next() == ({"a": 1}, [], False)
        receiver.wait_until_stored(node)
        wait_until(lambda: "WEBHOOK_URL has not answered" in node.log, "the warning")
        assert node.log.count("WEBHOOK_URL has not answered") == 1
        receiver.status = None
        node.post("use-db d tok;set b 2;remove a")
        receiver.next(None)
        assert node.stop() == 0
        no_trace_of_trouble(node.log)
        receiver.status = 204
        node.start()
        assert receiver.next() == ({"b": 2}, ["a"], False)
        receiver.wait_until_stored(node)
        # Store an invalid resume position. The plugin must then send all keys again, marked as a
        # reset, and 1,001 keys need two requests.
        receiver.status = None
        node.post(";".join(["use-db d tok", *(f"set k{n} 1" for n in range(1000))]))
        node.post("use-db d tok;set webhooks/position lost")
        node.stop()
        receiver.status = 204
        node.start()
        parts = [receiver.next(), receiver.next()]
        assert [(len(values), reset) for values, _, reset in parts] == [(1000, True), (1, False)]


def test_an_empty_database_stays_empty_so_that_it_can_join_a_link(
    tmp_path: Path, variables: dict[str, str], receiver: Receiver
) -> None:
    with Process(tmp_path, variables=variables) as node:
        node.create("d")
        assert receiver.next() == ({}, [], True)
        # Cause a second webhook request, whose arrival shows that the first delivery has finished.
        # The receiver does not respond to it, so it cannot make the plugin store a position.
        receiver.status = None
        node.post("use-db d tok;set a 1")
        receiver.next(None)
        assert "webhooks/position" not in node.post("use-db d tok;keys")


def test_the_next_primary_resumes_webhooks_at_the_stored_position(
    tmp_path: Path, variables: dict[str, str], receiver: Receiver
) -> None:
    with Nodes(tmp_path, **variables, WEBHOOK_PATTERNS="cards/*") as nodes:
        nodes.start_at_once()
        nodes.wait_until_formed()
        primary = nodes.processes[place := nodes.primary()]
        primary.create("d")
        receiver.next()
        primary.post("use-db d tok;set other 1;set cards/1 1")
        assert receiver.next() == ({"cards/1": 1}, [], False)
        for process in nodes.processes:
            receiver.wait_until_stored(process)
        receiver.status = None
        primary.post("use-db d tok;set cards/2 2")
        receiver.next(None)
        receiver.status = 204
        nodes.kill(place)
        assert receiver.next() == ({"cards/2": 2}, [], False)
        for other in nodes.running:
            receiver.wait_until_stored(nodes.processes[other])
        assert receiver.requests.empty()


def test_the_plugin_runs_only_if_it_is_named_in_nun_plugins(tmp_path: Path, installed: str) -> None:
    for name, output in (("webhooks", "Set WEBHOOK_URL to"), ("hooks", "there are: webhooks.")):
        status, _, log = run_to_end(cwd=tmp_path, PYTHONPATH=installed, NUN_PLUGINS=name)
        assert (status, output in log, "Traceback" in log) == (1, True, False), log
    with Process(tmp_path, variables={"PYTHONPATH": installed}) as node:
        assert '"plugins": []' in node.admin("cluster-state json")
