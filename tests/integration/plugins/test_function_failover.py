"""Calls take effect once, and their jobs run, when a real primary is killed or paused."""

import random
import re
import signal
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import psutil
import pytest
from websockets.sync.client import connect as open_websocket

from nuntwist.client import Admin, Database, connect
from tests.support.processes.command_line import fetch, url
from tests.support.processes.fault_proxy import FaultProxy
from tests.support.processes.harness import LIMIT, PASSWORD, USER, no_trace_of_trouble, wait_until
from tests.support.processes.replica_set import Nodes
from tests.support.processes.workers import worker_of
from tests.support.servers import nats

CALLS = 12
FUNCTIONS = """
import os
from twisted.internet.defer import Deferred
from nuntwist.app import App

app = App()

@app.job
async def mail(db, number: int, scheduler: int):
    await db.increment(f"started/{number}")
    if os.getpid() == scheduler:
        await Deferred()
    await db.set(f"done/{number}", os.getpid())

@app.transaction
def order(context) -> int:
    number = context.get("orders", 0) + 1
    context.set("orders", number)
    context.schedule(mail, {"number": number, "scheduler": os.getpid()})
    return number
"""
ACCOUNTS = 4
BANK = """
import time
from nuntwist.app import App, Database

app = App()

def add(context, key, amount):
    value = context.get(key, 0) + amount
    context.set(key, value)
    return value

@app.transaction
def transfer(context, source: int, target: int, amount: int) -> int:
    number = add(context, "transfers", 1)
    add(context, f"balances/{source}", -amount)
    context.schedule(settle, {"number": number, "target": target, "amount": amount})
    context.schedule(remind, {"number": number, "text": "old"}, after=3600, key=f"remind/{number}")
    context.schedule(statement, {"account": source, "number": number}, key=f"statement/{source}")
    return number

@app.job
def settle(db: Database, number: int, target: int, amount: int) -> None:
    db.increment(f"runs/{number}-{db.attempt}")
    time.sleep(0.1)
    db.call("credit", {"number": number, "target": target, "amount": amount})

@app.transaction
def credit(context, number: int, target: int, amount: int) -> None:
    if context.get(f"credited/{number}"):
        return
    context.set(f"credited/{number}", True)
    add(context, f"balances/{target}", amount)
    if number % 2:
        context.schedule(remind, {"number": number, "text": "new"}, key=f"remind/{number}")
    else:
        assert context.cancel(f"remind/{number}")

@app.job
def remind(db: Database, number: int, text: str) -> None:
    db.set(f"reminders/{number}", text)

@app.job(concurrency=2)
def statement(db: Database, account: int, number: int) -> None:
    time.sleep(0.05 * (number % 3))
    db.set(f"statements/{account}", number)
"""


@contextmanager
def started_nodes(tmp_path: Path, kind: str, functions: str, **more: str) -> Iterator[Nodes]:
    """Start three nodes with an application. They either replicate the log themselves, or share an
    external log store (an engine)."""
    folder = tmp_path / "app"
    (folder / "public").mkdir(parents=True)
    (folder / "rules.toml").write_text("")
    (folder / "functions.py").write_text(functions)
    with ExitStack() as stack:
        workers = "2" if kind == "workers" else "1"
        settings = {"NUN_WRITE_CONCERN": "majority", "NUN_WORKERS": workers}
        if kind == "nats":
            server = stack.enter_context(nats.single(tmp_path))
            settings = {"NUN_OPLOG": nats.url_of(server.port), "NUN_REPLICATE_ADDR": ""}
        nodes = stack.enter_context(Nodes(tmp_path, size=3, direct=True, **settings, **more))
        nodes.keep_http_ports()
        for node in nodes.processes:
            node.options = ("--app", str(folder))
            node.start()
        if kind != "nats":
            nodes.wait_until_formed()
        yield nodes


def connect_to_process(urls: list[str], *, pid: int, port: int) -> Database:
    """Reconnect until ``pid``, which is a node's main process or its worker, accepts the
    connection.

    Pausing the node's other process would be simpler, but could cause an election.
    """

    def clients() -> set[object]:
        sockets = psutil.Process(pid).net_connections()
        return {socket.raddr for socket in sockets if socket.laddr[1:] == (port,)}

    for _ in range(500):
        before = clients()
        db = connect(urls, "app", token="tok", timeout=LIMIT)
        if clients() - before:
            return db
        db.close()
    pytest.fail("the process accepts no connection")


@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", ["replica set", "workers", "nats"])
def test_pending_calls_and_running_jobs_survive_a_killed_primary(tmp_path: Path, kind: str) -> None:
    has_workers = kind == "workers"
    with ExitStack() as stack:
        nodes = stack.enter_context(started_nodes(tmp_path, kind, FUNCTIONS))
        primary = nodes.processes[nodes.primary()]
        survivors = [node for node in nodes.processes if node is not primary]
        primary.create("app")
        observer = stack.enter_context(connect(url(primary), "app", token="tok", timeout=LIMIT))

        # The caller reaches the primary through a proxy, which forwards the calls but
        # drops their responses.
        proxy = stack.enter_context(closing(FaultProxy(primary.address("HTTP")[1])))
        urls = [proxy.url, *map(url, survivors)]
        pool = stack.enter_context(ThreadPoolExecutor(CALLS))
        pid = worker_of(primary) if has_workers else primary.pid
        db = stack.enter_context(connect_to_process(urls, pid=pid, port=primary.address("HTTP")[1]))
        proxy.switch("drops answers")
        calls = [pool.submit(db.call, "order") for _ in range(CALLS)]
        wait_until(lambda: observer.count("started/*") == CALLS, "the first runs")
        assert not any(call.done() for call in calls)
        observer.set("replicated", True)
        primary.stop(signal.SIGKILL)

        assert sorted(call.result() for call in calls) == list(range(1, CALLS + 1))
        wait_until(lambda: db.count("done/*") == CALLS, "the second runs")
        successor = nodes.processes[nodes.primary()]
        assert db.get("orders") == CALLS
        assert list(db.query("started/*").values()) == [2] * CALLS
        assert set(db.query("done/*").values()) == {successor.pid}
        runs = rf"(?m)^nuntwist_job_runs_total\S* {CALLS}\b"
        wait_until(lambda: re.search(runs, fetch(successor, "/metrics")[1]), "the counted runs")
        for node in survivors:
            no_trace_of_trouble(node.log)


@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", ["replica set", "nats"])
def test_a_bank_with_jobs_stays_exact_through_a_kill_and_a_pause(tmp_path: Path, kind: str) -> None:
    transfers: list[tuple[int, int, int, int]] = []
    is_over = threading.Event()

    def make_transfers(source: int) -> None:
        rng = random.Random(source)
        with connect(urls, "app", token="tok", timeout=LIMIT) as teller:
            while not is_over.wait(0.04):
                target, amount = rng.randrange(ACCOUNTS), rng.randrange(1, 100)
                arguments = {"source": source, "target": target, "amount": amount}
                transfers.append((teller.call("transfer", arguments), source, target, amount))

    def wait_for_transfers() -> None:
        goal = len(transfers) + 40
        wait_until(lambda: len(transfers) >= goal, "further transfers")

    with ExitStack() as stack:
        nodes = stack.enter_context(started_nodes(tmp_path, kind, BANK, NUN_SILENCE_TIMEOUT="2000"))
        urls = [url(node) for node in nodes.processes]
        nodes.processes[nodes.primary()].create("app")
        pool = stack.enter_context(ThreadPoolExecutor(ACCOUNTS))
        stack.callback(is_over.set)
        tellers = [pool.submit(make_transfers, source) for source in range(ACCOUNTS)]

        wait_for_transfers()
        killed = nodes.primary()
        # Kill the application process, and the node once the replacement runs jobs.
        node = nodes.processes[killed]
        (child,) = psutil.Process(node.pid).children()
        child.kill()
        started = r"application process \d+ has started"
        wait_until(lambda: len(re.findall(started, node.log)) == 2, "the replacement")
        wait_for_transfers()
        nodes.kill(killed)
        wait_for_transfers()
        nodes.start(killed)
        if kind != "nats":
            nodes.wait_until_formed()

        paused = nodes.primary()
        nodes.pause(paused)
        others = set(nodes.running) - {paused}
        wait_until(lambda: "Primary" in map(nodes.role, others), "the next primary")
        # Resume the old primary. Its threads continue the jobs that they were running, although
        # another node is now the primary.
        nodes.go_on(paused)
        wait_for_transfers()
        is_over.set()
        for teller in tellers:
            teller.result()

        primary = nodes.processes[nodes.primary()]
        db = stack.enter_context(connect(url(primary), "app", token="tok", timeout=LIMIT))
        admin = Admin(url(primary), USER, PASSWORD)
        wait_until(lambda: not admin.jobs("app"), "the end of all jobs")

        numbers = range(1, len(transfers) + 1)
        assert sorted(number for number, *_ in transfers) == list(numbers)
        assert db.get("transfers") == len(transfers)
        balances = Counter[str]()
        statements = {}
        for number, source, target, amount in sorted(transfers):
            balances[f"balances/{source}"] -= amount
            balances[f"balances/{target}"] += amount
            statements[f"statements/{source}"] = number
        assert db.query("balances/*") == dict(balances)
        assert db.query("statements/*") == statements
        reminders = {f"reminders/{number}": "new" for number in numbers if number % 2}
        assert db.query("reminders/*") == reminders
        runs = db.query("runs/*")
        assert set(runs.values()) == {1}, "two runs had the same attempt number"
        assert len(runs) > len(transfers), "no run was interrupted"


SLOW = """
import time
from nuntwist.app import App

app = App()

@app.transaction
def slow(context) -> None:
    time.sleep(1.8)
    context.set("called", True)
"""


def test_a_series_of_slow_calls_does_not_depose_the_primary(tmp_path: Path) -> None:
    calls = 6
    with started_nodes(tmp_path, "bully", SLOW, NUN_FUNCTION_TIMEOUT="4") as nodes:
        primary = nodes.primary()
        nodes.admin(primary, "create-db app tok").close()
        address = url(nodes.processes[primary])
        admin = Admin(address, USER, PASSWORD)
        admin.set_rules("app", 'auth.anonymous = "9/day"\nfunctions.slow.call = "anyone"')
        epoch = nodes.state(primary)["epoch"]
        with connect(address, "app", timeout=2 * LIMIT) as db, ThreadPoolExecutor(calls) as pool:
            list(pool.map(db.call, ["slow"] * calls))
        assert (nodes.primaries(), nodes.state(primary)["epoch"]) == ([primary], epoch)


PEEK = """
from nuntwist.app import App

app = App()

@app.transaction
def peek(context) -> str | int:
    return context.get("k")
"""


def test_a_replaced_primary_neither_returns_nor_refuses_by_old_data(tmp_path: Path) -> None:
    with ExitStack() as stack:
        nodes = stack.enter_context(
            started_nodes(tmp_path, "replica set", PEEK, NUN_SILENCE_TIMEOUT="2000")
        )
        old = nodes.primary()
        others = [place for place in range(3) if place != old]
        nodes.processes[old].create("app")
        writer = nodes.admin(old, "use-db app tok", "set k old")
        address = url(nodes.processes[old]).replace("http", "ws") + "/v1/ws"
        caller = stack.enter_context(open_websocket(address, proxy=None))
        caller.send('{"id":1,"method":"login","params":{"database":"app","token":"tok"}}')
        assert b'"result"' in caller.recv(LIMIT, decode=False)
        call = '{"id":2,"method":"call","params":{"name":"peek"}}'
        caller.send(call)
        assert b'"old"' in caller.recv(LIMIT, decode=False)

        # The node reads these requests when it resumes, before it learns that it was replaced.
        nodes.pause(old)
        process = psutil.Process(nodes.processes[old].pid)
        wait_until(lambda: process.status() == psutil.STATUS_STOPPED, "the pause")
        caller.send(call)
        writer.send(b"increment k 1\n")
        wait_until(lambda: "Primary" in map(nodes.role, others), "a new primary")
        nodes.admin(others[0], "use-db app tok", "set k 1").close()
        nodes.go_on(old)
        response = caller.recv(LIMIT, decode=False)
        assert re.search(rb'"value":"?[12]|outcome_unknown|unavailable', response), response
        assert writer.response()[-1].startswith((b"ok", b"error outcome unk", b"error no primary"))
        writer.close()
