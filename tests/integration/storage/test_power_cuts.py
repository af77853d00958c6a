"""A whole application comes back unaided after its machine has lost power."""

import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import httpx
import psutil
import pytest

from nuntwist.programs.serve.restore_request import RestoreRequest
from tests.support.browsers.domain import Mail, served
from tests.support.processes.harness import LIMIT, clean_environment, log_bytes, wait_until
from tests.support.processes.ports import free_ports
from tests.support.processes.power import LoopDisk
from tests.support.processes.visitor import ORIGIN, Visitor

NUN_DB = (sys.executable, "-m", "nuntwist.cli")
RULES = """
[keys.photo]
read = "signed-in"
write = "signed-in"
rate = "30/minute"
max_bytes = 500
file = { max_bytes = "1MiB", types = ["text/plain"] }

[keys."counts/{name}"]
read = "signed-in"
write = "signed-in"
rate = "1000/second"
max_bytes = 100
"""
COUNTS = "/v1/db/app/keys/counts/"
START_ACCOUNTS = """
import os, socket
from nuntwist.accounts.server import serve
serve(lambda: os._exit(0), listener=socket.create_server(("127.0.0.1", 0)))
"""
CRASH_IN_MIGRATION = """
import os
from django.db.migrations.recorder import MigrationRecorder
record = MigrationRecorder.record_applied
def crash(self, app, name):
    if app == "auth":
        os._exit(9)
    record(self, app, name)
MigrationRecorder.record_applied = crash
"""


class PoweredMachine:
    """Runs ``nun-db serve`` and other commands, with the data on a disk that can lose power."""

    def __init__(self, folder: Path, disk: LoopDisk, mail: str) -> None:
        self.disk = disk
        self.app = folder / "notes"
        self.log = folder / "log"
        self.data = disk.path / "new/data"
        (self.port,) = free_ports(1)
        self.processes: list[psutil.Popen] = []
        self.environment = clean_environment(
            PORT=str(self.port),
            NUN_USER="admin",
            NUN_PWD="a-long-password",
            NUN_DBS_DIR=str(self.data),
            ACCOUNTS_ORIGIN=ORIGIN,
            ACCOUNTS_SIGN_UP="open",
            ACCOUNTS_MAIL=f"smtp://{mail}",
        )

    def spawn(self, *arguments: str | Path) -> psutil.Popen:
        with self.log.open("ab") as output:
            command = [*NUN_DB, *arguments]
            process = psutil.Popen(command, env=self.environment, stdout=output, stderr=output)
        self.processes.append(process)
        return process

    def start(self) -> psutil.Popen:
        return self.spawn("serve", "--bind=127.0.0.1", self.app)

    def serve(self) -> None:
        """Start the application, and wait until it is ready."""
        offset = len(self.log.read_text())
        server = self.start()
        for step in ("listening for HTTP", "is ready"):

            def is_over(step: str = step) -> bool:
                return step in self.log.read_text()[offset:] or server.poll() is not None

            wait_until(is_over, step)
        assert server.poll() is None

    def kill(self) -> None:
        """Kill all processes, without letting one of them react to the end of another."""
        family: list[psutil.Process] = list(self.processes)
        for process in family:
            with suppress(psutil.NoSuchProcess):
                process.suspend()
                family.extend(process.children())
        for process in reversed(family):
            with suppress(psutil.NoSuchProcess):
                process.kill()
        while self.processes:
            self.processes.pop().wait(LIMIT)

    def cut_power(self) -> None:
        self.kill()
        self.disk.cut()
        self.disk.power_on()


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[PoweredMachine]:
    with closing(LoopDisk(tmp_path)) as disk, served(Mail) as mail:
        machine = PoweredMachine(tmp_path, disk, mail)
        assert machine.spawn("init", "--accounts", machine.app).wait(LIMIT) == 0
        with (machine.app / "rules.toml").open("a") as rules:
            rules.write(RULES)
        yield machine
        machine.kill()
    print(machine.log.read_text())


def cut_at_the_first_start(machine: PoweredMachine) -> None:
    machine.start()
    wait_until((machine.data / "node.json").exists, "the node")
    wait_until((machine.data / "accounts/accounts.sqlite3").exists, "the accounts")
    secret = (machine.data / "accounts/secret").read_text()
    machine.cut_power()
    machine.serve()
    assert (machine.data / "accounts/secret").read_text() == secret


def cut_under_load(machine: PoweredMachine, ann: Visitor) -> None:
    acknowledged = dict.fromkeys("abcd", 0)

    def keep_writing(name: str) -> None:
        headers = {"Authorization": f"Bearer {ann.token}"}
        client = httpx.Client(headers=headers, trust_env=False, verify=False, timeout=LIMIT)
        with client, suppress(httpx.TransportError):
            while True:
                response = client.put(ann.url + COUNTS + name, json=acknowledged[name] + 1)
                assert response.is_success, response.text
                acknowledged[name] += 1

    def is_loaded() -> bool:
        return min(acknowledged.values()) >= 20 or any(writer.done() for writer in writers)

    with ThreadPoolExecutor(len(acknowledged)) as threads:
        writers = [threads.submit(keep_writing, name) for name in acknowledged]
        try:
            wait_until(is_loaded, "writes")
        finally:
            machine.cut_power()
    for writer in writers:
        writer.result()
    machine.serve()
    assert ann.photo() == "sunrise"
    for name, count in acknowledged.items():
        assert ann.send("GET", COUNTS + name).json() in (count, count + 1)


def cut_during_a_restore(machine: PoweredMachine, ann: Visitor, backup: Path) -> None:
    """Cut when the restore is requested, when it writes to the log, and when it has ended."""
    request = RestoreRequest(machine.data)

    ann.photo(upload="sunset")
    command = machine.spawn("restore-app", "--force", backup)
    wait_until(lambda: request.pending.exists() or command.poll() is not None, "the request")
    machine.cut_power()

    # The first entry of an epoch is smaller than this, and the backup is larger.
    restoring = log_bytes(machine.data) + 200
    machine.start()
    wait_until(
        lambda: log_bytes(machine.data) > restoring or not request.pending.exists(), "restored keys"
    )
    machine.cut_power()

    machine.start()
    wait_until(lambda: not request.pending.exists(), "the end of the restore")
    machine.cut_power()

    machine.serve()
    assert ann.photo() == "sunrise"
    assert ann.send("GET", COUNTS + "a").status_code == 404
    assert list(machine.data.glob("replaced-*/accounts.zip"))


def test_an_application_comes_back_after_each_power_cut(machine: PoweredMachine) -> None:
    cut_at_the_first_start(machine)
    ann = Visitor(machine.port)
    ann.sign_in()
    ann.photo(upload="sunrise")
    backup = machine.disk.path / "backups/last"
    assert machine.spawn("backup-app", backup).wait(LIMIT) == 0
    cut_under_load(machine, ann)
    cut_during_a_restore(machine, ann, backup)


def test_the_accounts_server_starts_after_a_crash_in_a_migration(tmp_path: Path) -> None:
    environment = clean_environment(
        ACCOUNTS_DATA=str(tmp_path),
        ACCOUNTS_ORIGIN=ORIGIN,
        ACCOUNTS_SIGN_UP="open",
        ACCOUNTS_MAIL="smtp://mail.test",
    )
    for script, status in ((CRASH_IN_MIGRATION + START_ACCOUNTS, 9), (START_ACCOUNTS, 0)):
        result = subprocess.run([sys.executable, "-c", script], env=environment, timeout=LIMIT)
        assert result.returncode == status
