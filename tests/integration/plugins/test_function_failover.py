"""Calls take effect once, and their jobs run, when the primary of real nodes is killed."""

from __future__ import annotations

import re
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import psutil
import pytest

from nuntwist.client import Database, connect
from tests.support.processes.command_line import fetch, url
from tests.support.processes.harness import LIMIT, no_trace_of_trouble, wait_until
from tests.support.processes.replica_set import Nodes, Switch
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


def connect_to_process(urls: list[str], *, pid: int, port: int) -> Database:
    """Connect until a certain process accepts. Pausing the other one could cause an election."""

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


@pytest.mark.parametrize("kind", ["replica set", "workers", "nats"])
def test_unanswered_calls_and_running_jobs_survive_the_primary(tmp_path: Path, kind: str) -> None:
    folder = tmp_path / "app"
    (folder / "public").mkdir(parents=True)
    (folder / "rules.toml").write_text("")
    (folder / "functions.py").write_text(FUNCTIONS)
    has_workers = kind == "workers"
    with ExitStack() as stack:
        settings = {"NUN_WRITE_CONCERN": "majority", "NUN_WORKERS": "2" if has_workers else "1"}
        if kind == "nats":
            server = stack.enter_context(nats.single(tmp_path))
            settings = {"NUN_OPLOG": nats.url_of(server.port), "NUN_REPLICATE_ADDR": ""}
        nodes = stack.enter_context(Nodes(tmp_path, size=3, **settings))
        for node in nodes.processes:
            node.options = ("--app", str(folder))
            node.start()
        if kind != "nats":
            nodes.wait_until_formed()
        primary = nodes.processes[nodes.primary()]
        survivors = [node for node in nodes.processes if node is not primary]
        primary.create("app")
        observer = stack.enter_context(connect(url(primary), "app", token="tok", timeout=LIMIT))

        # The caller reaches the primary through a switch that drops the answers.
        switch = stack.enter_context(closing(Switch([primary.address("HTTP")[1]])))
        urls = [f"http://127.0.0.1:{switch.ports[0]}", *map(url, survivors)]
        pool = stack.enter_context(ThreadPoolExecutor(CALLS))
        pid = worker_of(primary) if has_workers else primary.pid
        db = stack.enter_context(connect_to_process(urls, pid=pid, port=primary.address("HTTP")[1]))
        switch.cut.add((0, -1))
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
