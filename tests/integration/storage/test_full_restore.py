"""Restores of a node whose data is at its memory limit."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import pytest

from nuntwist.client import Admin, connect
from tests.support.processes.command_line import NUN_DB
from tests.support.processes.harness import LIMIT, clean_environment, wait_until
from tests.support.processes.ports import free_ports

PASSWORD = "a-long-password"
OPEN = '[auth]\nanonymous = "600/hour"\n[keys.note]\nread = "anyone"\n'
DEPLOYED = OPEN + "# the next release\n"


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
        )

    def run(self, command: str, status: int = 0, **variables: str) -> str:
        result = subprocess.run(
            [*NUN_DB, *command.split()],
            cwd=self.folder,
            env=self.environment | variables,
            capture_output=True,
            text=True,
            timeout=4 * LIMIT,
        )
        assert result.returncode == status, result.stdout + result.stderr
        return result.stdout + result.stderr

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
    def serving(self, rules: str) -> Iterator[None]:
        (self.folder / "rules.toml").write_text(rules)
        log = self.folder / "log"
        command = [*NUN_DB, "serve", "--bind=127.0.0.1", str(self.folder)]
        with log.open("wb") as output:
            server = subprocess.Popen(command, env=self.environment, stderr=output)
        try:
            wait_until(lambda: "is ready" in log.read_text() or server.poll(), "the node")
            yield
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
        assert "--with-rules" not in server.run("restore-app --force backup")
        assert server.get("note") == "old"
        assert server.admin.get_rules("app") == DEPLOYED
        assert any(change.value == "old" for change in changes)


def test_the_deployed_rules_outlast_a_lost_volume_and_a_drop(server: FullServer) -> None:
    shutil.rmtree(server.data)
    server.data.mkdir()
    server.run("restore-app --force backup")
    with server.serving(DEPLOYED):
        assert server.get("note") == "old"
        assert server.admin.get_rules("app") == DEPLOYED
        server.admin.drop_database("app")
        server.run("restore-app --force backup")
        assert server.admin.get_rules("app") == DEPLOYED


def test_a_failed_offline_restore_leaves_the_old_data(server: FullServer) -> None:
    restore = "restore --force --offline backup/data.nun"
    assert "does not fit" in server.run(restore, status=1, NUN_MAX_MEMORY=str(2 << 20))
    with server.serving(OPEN):
        assert server.get("note") == "new"
        assert "used by another process" in server.run(restore, status=1)
    settings = {"NUN_APP": ".", "NUN_APP_DB": "shop", "NUN_WORKERS": "2", "NUN_LOG_FORMAT": "json"}
    assert "restored 2 databases" in server.run(restore, 0, **settings)
