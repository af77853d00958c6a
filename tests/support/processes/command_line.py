"""Helpers that run ``nun-db`` as a real process."""

import subprocess
import sys
from urllib.error import HTTPError
from urllib.request import urlopen

from tests.support.processes.harness import (
    LIMIT,
    PASSWORD,
    USER,
    Process,
    clean_environment,
)

NUN_DB = (sys.executable, "-m", "nuntwist.cli")
CREDENTIALS = ("-u", USER, "-p", PASSWORD)
Ended = subprocess.CompletedProcess[str]


def nun_db(*words: str, **variables: str) -> Ended:
    """Run ``nun-db`` with the given arguments, and wait for it to exit."""
    return subprocess.run(
        [*NUN_DB, *words],
        env=clean_environment(**variables),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        encoding="utf-8",
        timeout=LIMIT,
    )


def url(node: Process, scheme: str = "http") -> str:
    host, port = node.address("HTTP")
    return f"{scheme}://{host}:{port}"


def fetch(node: Process, path: str) -> tuple[int, str]:
    """Return the status and the body of a GET request, even if the status is an error."""
    try:
        with urlopen(url(node) + path, timeout=LIMIT) as response:
            return response.status, response.read().decode()
    except HTTPError as error:
        with error:
            return error.code, error.read().decode()


def is_refused(ended: Ended, part: str) -> None:
    """Assert that the command exited with status 1 and a one-line error that contains ``part``."""
    assert ended.returncode == 1, ended
    assert part in ended.stderr
    assert ended.stderr.count("\n") == 1, ended.stderr
    assert ended.stderr.endswith(".\n")
