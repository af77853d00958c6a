"""Runs Python and pytest in a child process, as a user of the client does."""

import subprocess
import sys
from pathlib import Path

from tests.support.processes.harness import clean_environment

PYTEST = ("-m", "pytest", "-q", "-p", "nuntwist.pytest_plugin", "-p", "no:cacheprovider")
"""Arguments that run pytest and load nuntwist's plugin explicitly. The installation tests check
that the plugin also loads automatically."""


def environment(**variables: str) -> dict[str, str]:
    """Return an environment in which pytest does not load installed plugins automatically, because
    one of those plugins imports Twisted."""
    return {**clean_environment(), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **variables}


def python(directory: Path, *arguments: str, status: int = 0, **variables: str) -> str:
    """Run Python until it exits, check its exit status, and return its standard output."""
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=directory,
        env=environment(**variables),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=280,
    )
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout
