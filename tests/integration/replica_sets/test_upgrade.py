"""A running replica set of the previous release is upgraded node by node, and loses nothing.

The previous release comes from the history of the repository. Its JavaScript client and its Python
client write, call a function and watch during the whole upgrade.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from subprocess import PIPE
from typing import Any

import pytest

from nuntwist.client import Admin, NuntwistError, connect
from tests.support.processes.command_line import fetch, url
from tests.support.processes.harness import (
    LIMIT,
    PASSWORD,
    ROOT,
    USER,
    Process,
    no_trace_of_trouble,
    wait_until,
)
from tests.support.processes.launcher import clean_environment
from tests.support.processes.replica_set import Nodes

PREVIOUS_RELEASE = "d8ae964c459ac4c3061e29a9a5c45472800a87e6"
"""The commit of release 2.2.0."""
HERE = Path(__file__).parent
RULES = """
[keys."notes/{id}"]
read = "anyone"
list = "anyone"
where = [["tags[]"]]
"""
"""The primary accepts an array in ``where`` only if every node reports that it can read it."""
FUNCTIONS = """
from twisted.internet import reactor
from twisted.internet.task import deferLater

import nuntwist
from nuntwist.app import App

app = App()

@app.transaction
def order(context) -> int:
    number = context.get("orders", 0) + 1
    context.set("orders", number)
    context.schedule(ship, {"number": number}, after=number % 3)
    return number

@app.job
async def ship(db, number: int):
    await db.set(f"shipped/{number}", True)

@app.transaction
def begin(context) -> None:
    context.schedule(remind, {"text": "tomorrow"}, after=86_400)
    context.schedule(export, {})

@app.job
async def remind(db, text: str):
    await db.increment(f"reminders/{text}")

@app.job(timeout=600)
async def export(db):
    await db.set("export/code", nuntwist.__file__)
    while not await db.get("export/may_finish"):
        await deferLater(reactor, 0.1)
    await db.increment("export/finished")

@app.job(every=1)
async def tick(db):
    await db.set("tick/code", nuntwist.__file__)
"""


@pytest.fixture(scope="module")
def previous_release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a folder with the code of the previous release."""
    if not (ROOT / ".git").exists() or (ROOT / ".git/shallow").exists():
        pytest.skip("this checkout lacks the history of the repository")
    folder = tmp_path_factory.mktemp("previous-release")
    command = ["git", "archive", PREVIOUS_RELEASE, "nuntwist", "twisted"]
    archive = subprocess.check_output(command, cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True)
    return folder


@contextmanager
def running_clients(release: Path, urls: list[str]) -> Iterator[list[subprocess.Popen[str]]]:
    """Run the programs with the Python clients and the JavaScript clients of a release."""
    commands = [
        [sys.executable, HERE / "old_clients.py", *urls],
        ["node", "--experimental-websocket", HERE / "old_clients.mjs", release, *urls],
    ]
    environment = clean_environment(PYTHONPATH=str(release))
    with ExitStack() as stack:
        programs = []
        for command in commands:
            program = subprocess.Popen(command, env=environment, stdin=PIPE, stdout=PIPE, text=True)
            programs.append(stack.enter_context(program))
            stack.callback(program.kill)
        yield programs


def ask(programs: list[subprocess.Popen[str]], command: str) -> list[Any]:
    """Send a command to each program with clients, and return the responses."""
    for program in programs:
        print(command, file=program.stdin, flush=True)
    lines = [program.stdout.readline() for program in programs]
    assert all(lines), "a client has failed"
    return [json.loads(line) for line in lines]


def upgrade(node: Process) -> None:
    """Restart a node with the code of this checkout, and wait until it is ready."""
    assert node.stop() == 0
    no_trace_of_trouble(node.log)
    del node.variables["PYTHONPATH"]
    node.start()
    wait_until(lambda: fetch(node, "/readyz")[0] == 200, "the upgraded node")


@pytest.mark.skipif(shutil.which("node") is None, reason="Node.js is not installed")
@pytest.mark.parametrize("primary_turn", [0, 2], ids=["primary first", "primary last"])
def test_an_upgrade_node_by_node_loses_no_write_call_or_job(
    tmp_path: Path, previous_release: Path, primary_turn: int
) -> None:
    application = tmp_path / "app"
    (application / "public").mkdir(parents=True)
    (application / "rules.toml").write_text("")
    (application / "functions.py").write_text(FUNCTIONS)
    with ExitStack() as stack:
        nodes = stack.enter_context(Nodes(tmp_path, direct=True, PYTHONPATH=str(previous_release)))
        urls = nodes.keep_http_ports()
        for node in nodes.processes:
            node.options = ("--app", str(application))
        first_primary = nodes.processes[nodes.form()]
        first_primary.create("app")
        nodes.wait_until_equal()
        db = stack.enter_context(connect(urls, "app", token="tok", timeout=LIMIT))

        def stored_jobs(function: str) -> list[dict[str, Any]]:
            return [job for job in admin_of_primary().jobs("app") if job["name"] == function]

        def admin_of_primary() -> Admin:
            return Admin(url(nodes.processes[nodes.primary()]), USER, PASSWORD)

        def wait_until_jobs_run_with(release: Path) -> None:
            code = str(release / "nuntwist/__init__.py")
            wait_until(lambda: db.get("export/code") == code, "the long job")
            wait_until(lambda: db.get("tick/code") == code, "the repeating job")

        db.call("begin")
        wait_until_jobs_run_with(previous_release)
        (reminder,) = stored_jobs("remind")
        programs = stack.enter_context(running_clients(previous_release, urls))
        ask(programs, "write")

        sequence = [node for node in nodes.processes if node is not first_primary]
        sequence.insert(primary_turn, first_primary)
        for node in sequence:
            upgrade(node)
            ask(programs, "write")
        wait_until_jobs_run_with(ROOT)
        python_orders, javascript_orders = ask(programs, "stop")
        orders = python_orders | javascript_orders

        # The delayed job has kept its time, and the repeating job was not doubled.
        (upgraded_reminder,) = stored_jobs("remind")
        assert upgraded_reminder["due"] == reminder["due"]
        assert len(stored_jobs("tick")) == 1
        admin_of_primary().retry_job("app", reminder["id"])
        db.set("export/may_finish", True)
        wait_until(lambda: len(admin_of_primary().jobs("app")) == 1, "the end of the jobs")
        db.set("writes/last", 0)

        numbers = sorted(number for results in orders.values() for number in results)
        assert numbers == list(range(1, len(numbers) + 1))
        writes = {"writes/last": 0}
        for client, results in orders.items():
            writes |= {f"writes/{client}/{number}": number for number in range(1, len(results) + 1)}
        for watches in ask(programs, "watches"):
            assert watches == [writes] * 4
        for node in nodes.processes:
            with connect(url(node), "app", token="tok", timeout=LIMIT) as replica:
                assert replica.query("writes/*") == writes
                assert replica.get("orders") == len(numbers)
                assert replica.count("shipped/*") == len(numbers)
                assert replica.get("reminders/tomorrow") == 1
                assert replica.get("export/finished") == 1
            no_trace_of_trouble(node.log)


def test_a_node_of_the_previous_release_joins_and_enforces_the_rules_of_a_new_primary(
    tmp_path: Path, previous_release: Path
) -> None:
    with Nodes(tmp_path, direct=True) as nodes:
        nodes.start(0, 1)
        nodes.wait_until_formed()
        old_node = nodes.processes[2]
        old_node.variables["PYTHONPATH"] = str(previous_release)
        nodes.start(2)
        nodes.wait_until_formed()
        primary = nodes.processes[nodes.primary()]
        primary.create("app")
        admin = Admin(url(primary), USER, PASSWORD)
        admin.set_rules("app", RULES)
        nodes.wait_until_equal()
        note = {"tags": ["red"]}
        with connect(url(old_node), "app", token="tok", timeout=LIMIT) as db:
            db.set("notes/1", note)
        nodes.wait_until_equal()
        with connect(url(old_node), "app", timeout=LIMIT) as visitor:
            assert visitor.get("notes/1") == note
            with pytest.raises(NuntwistError) as caught:
                visitor.get("secret")
            assert caught.value.kind == "forbidden"
        no_trace_of_trouble(old_node.log)
