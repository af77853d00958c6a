"""Runs the commands of a document as its reader does, in a folder that has a ``.venv``."""

import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.processes.launcher import LIMIT, Launcher, clean_environment

ACTIVATE = ". .venv/bin/activate\n"


def run(folder: Path, commands: str, status: int = 0) -> str:
    """Run commands in the reader's second terminal, and return what they print."""
    done = subprocess.run(
        ["bash", "-ec", ACTIVATE + commands],
        cwd=folder,
        env=clean_environment(),
        capture_output=True,
        text=True,
        timeout=LIMIT,
    )
    assert done.returncode == status, done
    return done.stdout + done.stderr


@contextmanager
def running(folder: Path, commands: str, ready: str) -> Iterator[None]:
    """Run a server until the block ends."""
    terminal = Launcher(folder)
    terminal.spawn(["bash", "-ec", commands], clean_environment())
    try:
        terminal.wait_for_start(lambda: ready in terminal.log)
        yield
    finally:
        # The shell has replaced itself by its last command, and make passes the signal on.
        terminal.send_signal(signal.SIGTERM)
        terminal.wait()
