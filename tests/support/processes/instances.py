"""Runs ``nun-db serve`` as instances, and the commands that an operator runs beside them."""

import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

import httpx
import psutil

from nuntwist.client import Admin
from tests.support.processes.harness import LIMIT, clean_environment, wait_until
from tests.support.processes.ports import free_ports

NUN_DB = (sys.executable, "-m", "nuntwist.cli")
START_LIMIT = 180.0
"""How long several instances may take to start together on a busy machine, in seconds."""


def nun_db(*arguments: str | Path, text: str = "", **variables: str) -> tuple[int, str]:
    """Run a subcommand with ``text`` as its input. Return its exit status and all its output."""
    environment = clean_environment(**variables)
    command = [*NUN_DB, *arguments]
    done = subprocess.run(
        command, env=environment, input=text, capture_output=True, text=True, timeout=START_LIMIT
    )
    assert "Traceback" not in done.stderr, done.stderr
    return done.returncode, done.stdout + done.stderr


class Served:
    """A ``nun-db serve``, which starts at once. As a context manager, it is killed on exit.

    :param directory: its data directory; the log is beside it.
    :ivar variables: its environment, with which an operator runs commands beside it.
    """

    def __init__(
        self, app: Path, directory: Path, host: str = "127.0.0.1", port: int = 0, **variables: str
    ) -> None:
        self.host = host
        self.port = port or free_ports(1)[0]
        self.url = f"http://{host}:{self.port}"
        self.variables = variables | {"PORT": str(self.port), "NUN_DBS_DIR": str(directory)}
        self.admin = Admin(self.url, variables["NUN_USER"], variables["NUN_PWD"], timeout=LIMIT)
        self._log_file = directory.with_suffix(".log")
        with self._log_file.open("wb") as output:
            self.process = subprocess.Popen(
                [*NUN_DB, "serve", f"--bind={host}", app],
                env=clean_environment(**self.variables),
                stdout=output,
                stderr=output,
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        print(f"--- {self._log_file.name}\n{self.log}")

    @property
    def log(self) -> str:
        return self._log_file.read_text()

    def wait_for(self, text: str) -> Self:
        """Wait until the log has a text, or the server has exited without it."""
        wait_until(lambda: text in self.log or self.process.poll() is not None, text, START_LIMIT)
        assert text in self.log
        return self

    def ready(self) -> Self:
        return self.wait_for("is ready")

    def get(self, path: str) -> httpx.Response:
        return httpx.get(self.url + path, trust_env=False, verify=False, timeout=LIMIT)

    def is_primary(self) -> bool:
        status: Any = self.admin.status()
        return bool(status["state"] == "primary")

    def accounts_server(self) -> psutil.Process:
        children = psutil.Process(self.process.pid).children(recursive=True)
        return next(child for child in children if child.cmdline()[-1:] == ["nuntwist.accounts"])

    def stop(self) -> None:
        """Send SIGTERM, and check that the server stops cleanly."""
        self.process.terminate()
        assert self.process.wait(LIMIT) == 0
        assert "Traceback" not in self.log

    def kill(self) -> None:
        """Kill all its processes, as the loss of a machine does."""
        if self.process.poll() is None:
            parent = psutil.Process(self.process.pid)
            for process in (parent, *parent.children(recursive=True)):
                with suppress(psutil.NoSuchProcess):
                    process.kill()
            self.process.wait()
