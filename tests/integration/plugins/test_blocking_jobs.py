"""Jobs that block or fork do not take real nodes down."""

import json
import signal
import socket
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psutil
import pytest

from nuntwist.client import Admin, Database, connect
from tests.support.memory_nodes.providers import ISSUER, jwk, token
from tests.support.processes.command_line import CREDENTIALS, nun_db, url
from tests.support.processes.harness import (
    LIMIT,
    PASSWORD,
    USER,
    Process,
    no_trace_of_trouble,
    wait_until,
)
from tests.support.processes.replica_set import Nodes

FUNCTIONS = """
import time
from urllib.request import urlopen
from nuntwist.app import App, Database

app = App()

@app.transaction
def schedule(context, jobs: list[str]) -> None:
    for job in jobs:
        context.schedule(job)

@app.job
def answer(db: Database) -> None:
    from openai import OpenAI
    client = OpenAI(base_url=db.get("origin") + "/v1", api_key="key", max_retries=0)
    messages = [{"role": "user", "content": "?"}]
    response = client.chat.completions.create(model="m", messages=messages)
    db.set("done/answer", [response.choices[0].message.content, db.attempt])

@app.job
def charge(db: Database) -> None:
    from stripe import StripeClient
    client = StripeClient("sk_test_key", base_addresses={"api": db.get("origin")})
    intent = client.v1.payment_intents.create(
        {"amount": 500, "currency": "eur"}, {"idempotency_key": db.job_id}
    )
    db.set("done/charge", [intent.status, db.attempt])

@app.job
def mail(db: Database) -> None:
    urlopen(db.get("origin") + "/mail", b"Hello").close()
    db.increment("done/mail")

@app.job
def fork(db: Database) -> None:
    import multiprocessing
    context = multiprocessing.get_context("fork")
    started = context.Semaphore(0)
    def work():
        started.release()
        time.sleep(100)
    first, second = (context.Process(target=work) for _ in range(2))
    for child in (first, second):
        child.start()
        started.acquire()
    first.terminate()
    first.join(10)
    first.kill()
    db.set("children", [first.exitcode, second.pid])
"""
COMPLETIONS, PAYMENTS, MAIL, KEYS = "/v1/chat/completions", "/v1/payment_intents", "/mail", "/keys"


class Services(ThreadingHTTPServer):
    """Stands in for OpenAI, Stripe, a mail service and an OpenID provider.

    :ivar requests: the number of requests for each path.
    :ivar gates: a response waits until the event of its path is set.
    """

    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.responses = {
            COMPLETIONS: {"choices": [{"message": {"role": "assistant", "content": "42"}}]},
            PAYMENTS: {"id": "pi_1", "object": "payment_intent", "status": "succeeded"},
            MAIL: {},
            KEYS: {"keys": [jwk("a")]},
        }
        self.gates = {path: threading.Event() for path in self.responses}
        self.paths: list[str] = []
        self.origin = f"http://127.0.0.1:{self.server_port}"

    @property
    def requests(self) -> Counter[str]:
        return Counter(tuple(self.paths))

    def open_gates(self) -> None:
        for gate in self.gates.values():
            gate.set()

    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore the connections of nodes that have exited."""


class _Handler(BaseHTTPRequestHandler):
    server: Services

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.paths.append(self.path)
        self.server.gates[self.path].wait()
        body = json.dumps(self.server.responses[self.path]).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self) -> None:
        self.do_POST()

    def log_message(self, format: str, *args: object) -> None:
        pass


@pytest.fixture
def services() -> Iterator[Services]:
    with Services() as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.open_gates()
        server.shutdown()


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    folder = tmp_path / "app"
    (folder / "public").mkdir(parents=True)
    (folder / "rules.toml").write_text("")
    (folder / "functions.py").write_text(FUNCTIONS)
    return folder


def database(node: Process) -> Database:
    return connect(url(node), "app", token="tok", timeout=LIMIT)


def stored_jobs(node: Process) -> list[tuple[str, str]]:
    listed = nun_db(*CREDENTIALS, "--host", url(node), "jobs", "list", "--json")
    assert listed.returncode == 0, listed
    jobs = map(json.loads, listed.stdout.splitlines())
    return sorted((job["name"], job["state"]) for job in jobs)


def test_jobs_that_block_in_libraries_cause_no_election(
    tmp_path: Path, folder: Path, services: Services
) -> None:
    silence = 3
    with Nodes(tmp_path, NUN_SILENCE_TIMEOUT=str(silence * 1000)) as nodes:
        for node in nodes.processes:
            node.options = ("--app", str(folder))
        nodes.start_at_once()
        nodes.wait_until_formed()
        place = nodes.primary()
        primary = nodes.processes[place]
        primary.create("app")
        nodes.wait_until_equal()
        epoch = nodes.state(place)["epoch"]
        with database(nodes.processes[place - 1]) as db:
            db.set("origin", services.origin)
            db.call("schedule", {"jobs": ["answer", "charge", "mail"]})
            wait_until(lambda: len(services.requests) == 3, "the requests of all jobs")
            end = time.monotonic() + silence + 1
            wait_until(lambda: db.increment("writes") and time.monotonic() > end, "the timeout")
            assert {state for _, state in stored_jobs(primary)} == {"running"}

            services.open_gates()
            wait_until(lambda: db.count("done/*") == 3, "the results")
            results = {"done/answer": ["42", 1], "done/charge": ["succeeded", 1], "done/mail": 1}
            assert db.query("done/*") == results
        assert services.requests == {COMPLETIONS: 1, PAYMENTS: 1, MAIL: 1}
        assert [nodes.state(other)["epoch"] for other in nodes.running] == [epoch] * 3
        no_trace_of_trouble(primary.log)


def stop_and_time(node: Process) -> float:
    """Wait until a stopping node exits; return for how many seconds its port was closed."""
    address = node.address("HTTP")

    def is_closed() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(address) != 0

    wait_until(is_closed, "the port to close")
    closed_at = time.monotonic()
    assert node.wait() == 0
    return time.monotonic() - closed_at


def test_a_shutdown_does_not_wait_for_blocked_jobs_or_repeat_finished_ones(
    tmp_path: Path, folder: Path, services: Services
) -> None:
    with Process(tmp_path, "--app", str(folder)) as node:
        node.create("app")
        node.send_signal(signal.SIGTERM)
        closed_without_jobs = stop_and_time(node)

        node.start()
        with database(node) as db:
            db.set("origin", services.origin)
            db.call("schedule", {"jobs": ["answer", "mail"]})
            wait_until(lambda: len(services.requests) == 2, "the requests of both jobs")
            node.send_signal(signal.SIGTERM)
            wait_until(lambda: "for 2 running jobs" in node.log, "the beginning of the stop")
            services.gates[MAIL].set()
            with database(node) as newcomer:
                wait_until(lambda: newcomer.get("done/mail"), "the mail")
        # One job is still blocked in its request to OpenAI. It must not delay the exit for long
        # after the node has closed its port.
        closed_with_jobs = stop_and_time(node)
        assert closed_with_jobs < closed_without_jobs + 3

        services.open_gates()
        node.start()
        with database(node) as db:
            wait_until(lambda: db.get("done/answer"), "the second run")
            assert db.query("done/*") == {"done/answer": ["42", 2], "done/mail": 1}
        assert services.requests == {COMPLETIONS: 2, MAIL: 1}
        assert "runs again in" not in node.log


def test_sign_in_works_while_all_jobs_block(
    tmp_path: Path, folder: Path, services: Services
) -> None:
    # The rules name `localhost` instead of an IP address, so that sign-in needs a thread for the
    # DNS lookup. Blocked jobs must not take up that thread.
    rules = (
        f'[auth.providers.acme]\nissuer = "{ISSUER}"\naudience = "qa"\nallow_http = true\n'
        f'jwks_uri = "http://localhost:{services.server_port}{KEYS}"\n'
    )
    services.gates[KEYS].set()
    with Process(tmp_path, "--app", str(folder)) as node:
        node.create("app")
        Admin(url(node), USER, PASSWORD).set_rules("app", rules)
        with database(node) as db:
            db.set("origin", services.origin)
            db.call("schedule", {"jobs": ["mail"] * 20})
        wait_until(lambda: services.requests[MAIL] == 16, "all slots to be in use")
        assert services.requests[KEYS] == 0
        with connect(url(node), "app", token=token(exp=time.time() + 3600)) as visitor:
            assert visitor.user == "acme:ann"
        no_trace_of_trouble(node.log)


@pytest.mark.skipif(sys.platform != "linux", reason="other systems do not fork for multiprocessing")
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_forked_child_delays_neither_a_stop_nor_the_next_start(
    tmp_path: Path, folder: Path, number: signal.Signals
) -> None:
    with Process(tmp_path, "--app", str(folder)) as node:
        node.create("app")
        with database(node) as db:
            db.call("schedule", {"jobs": ["fork"]})
            wait_until(lambda: db.get("children"), "the children")
            exit_code, pid = db.get("children")
        child = psutil.Process(pid)

        def has_ended() -> bool:
            with suppress(psutil.NoSuchProcess):
                return child.status() == psutil.STATUS_ZOMBIE
            return True

        try:
            assert exit_code == -signal.SIGTERM
            node.stop(number)
            wait_until(has_ended, "the end of the child")
            node.start()
        finally:
            with suppress(psutil.NoSuchProcess):
                child.kill()
