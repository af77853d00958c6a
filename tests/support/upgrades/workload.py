"""Writes, calls, watches and jobs that go on while nodes change their release, and their check."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from subprocess import PIPE
from typing import Any

from nuntwist.client import Admin, connect
from tests.support.processes.harness import LIMIT, wait_until
from tests.support.processes.launcher import clean_environment

HERE = Path(__file__).parent
FUNCTIONS = """
from twisted.internet import reactor
from twisted.internet.task import deferLater

import nuntwist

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
"""The code to append to a ``functions.py`` that defines ``app``."""


class Workload:
    """Starts jobs and clients in the database ``app``, with the token ``tok``.

    :param release: the folder with the code of the clients, which the nodes run too at first.
    :param stack: ends the clients when it is closed.
    :param urls: those of three nodes, which must stay the same during the upgrade.
    """

    def __init__(self, stack: ExitStack, release: Path, urls: list[str], admin: Admin) -> None:
        self._urls = urls
        self._admin = admin
        self._db = stack.enter_context(connect(urls, "app", token="tok", timeout=LIMIT))
        self._db.call("begin")
        self._wait_until_jobs_run_with(release)
        (self._reminder,) = self._stored_jobs("remind")
        self._programs = stack.enter_context(_running_clients(release, urls))
        self.wait_for_writes()

    def wait_for_writes(self) -> None:
        """Wait until each client has made further writes."""
        self._ask("write")

    def finish(self, release: Path) -> None:
        """Stop, and assert that no write, call or job was lost or repeated.

        :param release: the folder with the code that the nodes run now.
        """
        self._wait_until_jobs_run_with(release)
        python_orders, javascript_orders = self._ask("stop")
        orders = python_orders | javascript_orders
        self._finish_jobs()
        self._db.set("writes/last", 0)

        numbers = sorted(number for results in orders.values() for number in results)
        assert numbers == list(range(1, len(numbers) + 1))
        writes = {"writes/last": 0}
        for client, results in orders.items():
            writes |= {f"writes/{client}/{number}": number for number in range(1, len(results) + 1)}
        for watches in self._ask("watches"):
            assert watches == [writes] * 4
        for url in self._urls:
            with connect(url, "app", token="tok", timeout=LIMIT) as replica:
                assert replica.query("writes/*") == writes
                assert replica.get("orders") == len(numbers)
                assert replica.count("shipped/*") == len(numbers)
                assert replica.get("reminders/tomorrow") == 1
                assert replica.get("export/finished") == 1

    def _finish_jobs(self) -> None:
        # The delayed job has kept its time, and the repeating job was not doubled.
        (reminder,) = self._stored_jobs("remind")
        assert reminder["due"] == self._reminder["due"]
        assert len(self._stored_jobs("tick")) == 1
        self._admin.retry_job("app", reminder["id"])
        self._db.set("export/may_finish", True)
        wait_until(lambda: len(self._admin.jobs("app")) == 1, "the end of the jobs")

    def _stored_jobs(self, function: str) -> list[dict[str, Any]]:
        return [job for job in self._admin.jobs("app") if job["name"] == function]

    def _wait_until_jobs_run_with(self, release: Path) -> None:
        code = str(release / "nuntwist/__init__.py")
        wait_until(lambda: self._db.get("export/code") == code, "the long job")
        wait_until(lambda: self._db.get("tick/code") == code, "the repeating job")

    def _ask(self, command: str) -> list[Any]:
        """Send a command to each program with clients, and return the responses."""
        for program in self._programs:
            print(command, file=program.stdin, flush=True)
        lines = [program.stdout.readline() for program in self._programs]
        assert all(lines), "a client has failed"
        return [json.loads(line) for line in lines]


@contextmanager
def _running_clients(release: Path, urls: list[str]) -> Iterator[list[subprocess.Popen[str]]]:
    """Run the programs with the Python clients and the JavaScript clients of a release."""
    commands = [
        [sys.executable, HERE / "old_clients.py", *urls],
        ["node", HERE / "old_clients.mjs", release, *urls],
    ]
    environment = clean_environment(PYTHONPATH=str(release))
    with ExitStack() as stack:
        programs = []
        for command in commands:
            program = subprocess.Popen(command, env=environment, stdin=PIPE, stdout=PIPE, text=True)
            programs.append(stack.enter_context(program))
            stack.callback(program.kill)
        yield programs
