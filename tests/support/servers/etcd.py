"""Runs an etcd server."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.support.processes.harness import wait_until
from tests.support.processes.ports import free_ports


@contextmanager
def running_etcd(directory: Path) -> Iterator[str]:
    """Run a single server, and yield its URL.

    If it is not installed, skip the test, or fail the test if NUNTWIST_NEEDS_ENGINES is 1.
    """
    if shutil.which("etcd") is None:
        stop = pytest.fail if os.environ.get("NUNTWIST_NEEDS_ENGINES") == "1" else pytest.skip
        stop("etcd is not installed; Debian has it in etcd-server")
    url, peer_url = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    command = [
        "etcd",
        f"--data-dir={directory}",
        f"--listen-client-urls={url}",
        f"--advertise-client-urls={url}",
        f"--listen-peer-urls={peer_url}",
    ]

    def is_healthy() -> bool:
        try:
            with urlopen(f"{url}/health", timeout=5) as response:
                return b"true" in response.read()
        except OSError:
            return False

    with subprocess.Popen(command) as server:
        try:
            wait_until(is_healthy, "etcd")
            yield url
        finally:
            server.kill()
