"""A node in a child process, on a free port on loopback. Both demos use it."""

import os
import secrets
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from nuntwist.client import Admin, Unavailable

EXAMPLES = Path(__file__).resolve().parents[1]
HOST = "127.0.0.1"
ADMIN = "admin"
POLL_SECONDS = 0.1


class TemporaryNode:
    """A node that serves the example pages, and keeps its port and its data across a restart."""

    def __init__(self, directory: Path) -> None:
        with socket.create_server((HOST, 0)) as free:
            self.port: int = free.getsockname()[1]
        self.url = f"http://{HOST}:{self.port}"
        self.token = secrets.token_hex(16)
        self.password = secrets.token_urlsafe(12)
        self.admin = Admin(self.url, ADMIN, self.password)
        self._environment = {
            **{name: text for name, text in os.environ.items() if not name.startswith("NUN_")},
            "NUN_USER": ADMIN,
            "NUN_PWD": self.password,
            "NUN_HTTP_ADDR": f"{HOST}:{self.port}",
            "NUN_WS_ADDR": "off",
            "NUN_TCP_ADDR": "off",
            "NUN_DBS_DIR": str(directory),
            "NUN_PUBLIC_DIR": str(EXAMPLES),
            "NUN_LOG_LEVEL": "warn",
        }

    def start(self, **variables: str) -> None:
        """Start the node with further environment variables, without waiting for it."""
        command = [sys.executable, "-m", "nuntwist.cli", "start"]
        self._process = subprocess.Popen(command, env=self._environment | variables)

    def wait_until_ready(self) -> None:
        """Return when the node responds.

        :raise SystemExit: if its process has exited; its server log says why.
        """
        while self.is_running:
            with suppress(Unavailable):
                self.admin.status()
                return
            time.sleep(POLL_SECONDS)
        raise SystemExit("A node has not started.")

    def kill(self) -> None:
        """Kill the node's process, as in a crash."""
        self._process.kill()
        self._process.wait()

    @property
    def is_running(self) -> bool:
        """Whether the process is still running."""
        return self._process.poll() is None
