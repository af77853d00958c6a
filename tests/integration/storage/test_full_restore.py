"""Restores of a node whose data is at its memory limit."""

import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import psutil
import pytest

from nuntwist.cli.backups.local_node import private_node
from nuntwist.client import Admin, connect
from tests.support.documents import ROOT
from tests.support.processes.command_line import NUN_DB
from tests.support.processes.harness import LIMIT, clean_environment, wait_until
from tests.support.processes.ports import free_ports
from tests.support.replaced_data import instructions

PASSWORD = "a-long-password"
OPEN = '[auth]\nanonymous = "600/hour"\n[keys.note]\nread = "anyone"\n'
DEPLOYED = OPEN + "# the next release\n"
WITH_ACCOUNTS = '[auth.accounts]\n[keys.note]\nread = "anyone"\n'
WITH_A_JOB = "from nuntwist.app import App\napp = App()\n@app.job\ndef work(db): pass\n"
PAUSE_AT_COMMIT = """
import pathlib, sys, time
if "nuntwist.cli.backups.requested_restore" in sys.orig_argv:
    from nuntwist.cli.backups import archive_transfer
    commit = archive_transfer._commit
    def pause(*arguments):
        if {has_committed}:
            commit(*arguments)
        pathlib.Path(__file__).unlink()
        time.sleep(600)
    archive_transfer._commit = pause
"""


class FullServer:
    def __init__(self, folder: Path) -> None:
        (port,) = free_ports(1)
        self.folder = folder
        self.data = folder / "data"
        self.url = f"http://127.0.0.1:{port}"
        self.admin = Admin(self.url, "admin", PASSWORD)
        self.environment = clean_environment(
            NUN_USER="admin",
            NUN_PWD=PASSWORD,
            NUN_URL=self.url,
            PORT=str(port),
            NUN_DBS_DIR=str(self.data),
            NUN_MAX_MEMORY=str(4 << 20),
            ACCOUNTS_ORIGIN="https://notes.test",
            ACCOUNTS_SIGN_UP="open",
            ACCOUNTS_MAIL="smtp://mail.test",
        )

    def run(self, command: str, status: int = 0, **variables: str) -> str:
        result = subprocess.run(
            [*NUN_DB, *command.split()],
            cwd=self.folder,
            env=self.environment | variables,
            capture_output=True,
            input=PASSWORD,
            text=True,
            timeout=4 * LIMIT,
        )
        assert result.returncode == status, result.stdout + result.stderr
        return result.stdout + result.stderr

    def get_back(self, output: str) -> None:
        ((command, _),) = instructions(output)
        self.run(command.removeprefix("nun-db"))

    def get(self, key: str) -> object:
        with connect(self.url, "app", user="admin", token=PASSWORD, timeout=LIMIT) as db:
            return db.get(key)

    def set(self, key: str, value: str) -> None:
        with connect(self.url, "app", user="admin", token=PASSWORD, timeout=LIMIT) as db:
            db.set(key, value)

    def fill(self) -> None:
        for number in count():
            self.set(f"filler/{number}", "x" * 100_000)

    @contextmanager
    def serving(self, rules: str) -> Iterator[subprocess.Popen[bytes]]:
        (self.folder / "rules.toml").write_text(rules)
        log = self.folder / "log"
        command = [*NUN_DB, "serve", "--bind=127.0.0.1", str(self.folder)]
        with log.open("wb") as output:
            server = subprocess.Popen(command, env=self.environment, stderr=output)
        try:
            wait_until(lambda: "is ready" in log.read_text() or server.poll(), "the node")
            yield server
        finally:
            server.terminate()
            server.wait(LIMIT)
            print(log.read_text())


@pytest.fixture
def server(tmp_path: Path) -> FullServer:
    server = FullServer(tmp_path)
    with server.serving(OPEN):
        server.set("note", "old")
        with pytest.raises(Exception, match="memory"):
            server.fill()
        server.run("backup-app backup")
        server.set("note", "new")
    return server


def test_a_full_application_is_restored_under_a_watcher(server: FullServer) -> None:
    with server.serving(DEPLOYED), connect(server.url, "app", timeout=4 * LIMIT) as tab:
        changes = iter(tab.watch("note"))
        assert next(changes).value == "new"
        assert "--offline" in server.run("restore --force backup/data.nun", status=1)
        output = server.run("restore-app --force backup")
        assert "--with-rules" not in output
        assert server.get("note") == "old"
        assert server.admin.get_rules("app") == DEPLOYED
        assert any(change.value == "old" for change in changes)
        server.get_back(output)
        assert server.get("note") == "new"


def test_the_deployed_rules_outlast_a_lost_volume_and_a_drop(server: FullServer) -> None:
    shutil.rmtree(server.data)
    server.data.mkdir()
    assert "replaced" not in server.run("restore-app --force backup")
    with server.serving(DEPLOYED):
        assert server.get("note") == "old"
        assert server.admin.get_rules("app") == DEPLOYED
        server.admin.drop_database("app")
        server.run("restore-app --force backup")
        assert server.admin.get_rules("app") == DEPLOYED


@pytest.mark.campaign
def test_a_failed_offline_restore_leaves_the_old_data(server: FullServer) -> None:
    restore = "restore --force --offline backup/data.nun"
    assert "does not fit" in server.run(restore, status=1, NUN_MAX_MEMORY=str(2 << 20))
    with server.serving(OPEN):
        assert server.get("note") == "new"
        assert "used by another process" in server.run(restore, status=1)
    settings = {"NUN_APP": ".", "NUN_APP_DB": "shop", "NUN_WORKERS": "2", "NUN_LOG_FORMAT": "json"}
    output = server.run(restore, 0, **settings)
    assert "restored 2 databases" in output
    assert len(list(server.data.glob("replaced-*"))) == 1
    server.get_back(output)
    with server.serving(OPEN):
        assert server.get("note") == "new"


@pytest.mark.campaign
@pytest.mark.parametrize("has_committed", [False, True])
def test_a_stop_ends_the_server_and_the_next_start_finishes_the_restore(
    tmp_path: Path, has_committed: bool
) -> None:
    server = FullServer(tmp_path)
    pause = tmp_path / "sitecustomize.py"
    pause.write_text(PAUSE_AT_COMMIT.format(has_committed=has_committed))
    server.environment["PYTHONPATH"] = f"{tmp_path}:{ROOT}"
    with ThreadPoolExecutor() as threads, server.serving(WITH_ACCOUNTS) as process:
        server.set("note", "old")
        server.run("backup-app backup")
        server.set("note", "new")
        server.run("accounts set-password --create late@a.test")
        assert "late@a.test" in server.run("accounts list")
        command = threads.submit(server.run, "restore-app --force backup", 1)
        wait_until(lambda: not pause.exists(), "the commit", 4 * LIMIT)
        process.terminate()
        assert process.wait(LIMIT) == 0
        assert "completes the restore before it serves" in command.result()
    with server.serving(WITH_ACCOUNTS):
        assert server.get("note") == "old"
        assert "late@a.test" not in server.run("accounts list")
        assert len(list(server.data.glob("replaced-*"))) == 1
        server.get_back((tmp_path / "log").read_text())
        assert server.get("note") == "new"
        assert "late@a.test" in server.run("accounts list")
    server.run("restore-app --force --discard-replaced backup")
    assert "late@a.test" not in server.run("accounts list")
    assert len(list(server.data.glob("replaced-*"))) == 2


def test_a_signal_does_not_take_the_private_node_from_its_restore(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NUN_DBS_DIR", str(tmp_path))
    others = psutil.Process().children()
    with private_node([]) as node:
        assert node.databases()
        (process,) = set(psutil.Process().children()).difference(others)
        process.terminate()
        try:
            assert node.databases() == node.databases()
        finally:
            process.kill()


@pytest.mark.campaign
def test_a_restore_has_the_memory_limit_of_the_node(tmp_path: Path) -> None:
    server = FullServer(tmp_path)
    # This leaves 13 MiB for data, 7 beside an application process, and 4 beside accounts.
    server.environment |= {"NUN_MAX_MEMORY": "auto", "NUN_TOTAL_MEMORY": "140MiB"}
    with server.serving(OPEN):
        with pytest.raises(Exception, match="memory"):
            server.fill()
        server.run("backup-app backup")
        server.run("restore-app --force backup")
    with server.serving(WITH_ACCOUNTS):
        assert "does not fit" in server.run("restore-app --force backup", status=1)
    (tmp_path / "functions.py").write_text(WITH_A_JOB)
    with server.serving(OPEN):
        server.run("backup-app backup")
    shutil.rmtree(server.data)
    server.data.mkdir()
    assert "does not fit" in server.run("restore-app --force backup", status=1)
    server.run("restore-app --force backup", NUN_TOTAL_MEMORY="170MiB")
