"""Kills the processes that a test run leaves behind, even if pytest itself is killed.

The reaper is a process of its own, whose standard input is a pipe from pytest. When that pipe
closes, the reaper kills every process that has inherited the run's environment variable, and every
process that it has seen among the descendants of pytest. The second check finds programs that
overwrite their environment, as PostgreSQL and nginx do.
"""

import os
import secrets
import select
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress

import psutil

PREFIX = "NUNTWIST_TEST_RUN_"
"""The prefix of the environment variable that marks the processes of a test run. Each run adds a
random suffix, because some tests start a nested run of pytest."""
LOOK_SECONDS = 1.0
"""The interval between scans of pytest's descendant processes."""


def start() -> Callable[[], None]:
    """Start the reaper. Return a function that makes it clean up, and waits until it is done."""
    variable = PREFIX + secrets.token_hex(8)
    # Start a new session, so that signals for pytest's process group, such as Ctrl-C, do not stop
    # the reaper.
    reaper = subprocess.Popen(
        [sys.executable, "-P", __file__, variable, str(os.getpid())],
        stdin=subprocess.PIPE,
        start_new_session=True,
    )
    os.environ[variable] = "1"

    def finish() -> None:
        reaper.communicate()

    return finish


def _marked(variable: str) -> Iterator[psutil.Process]:
    for process in psutil.process_iter():
        with suppress(psutil.Error, OSError):
            if variable in process.environ():
                yield process


def _reap(variable: str, pytest: psutil.Process) -> None:
    seen: set[psutil.Process] = set()
    while not select.select([sys.stdin], [], [], LOOK_SECONDS)[0]:
        with suppress(psutil.Error):
            seen = {one for one in seen if one.is_running()} | {*pytest.children(recursive=True)}
    spared = {psutil.Process(), pytest}
    # A process may start a child just before it is killed, so repeat until none is left.
    while left := (seen | {*_marked(variable)}) - spared:
        for process in left:
            with suppress(psutil.Error):
                process.kill()
        spared |= left


if __name__ == "__main__":
    _reap(sys.argv[1], psutil.Process(int(sys.argv[2])))
