"""Starts servers as child processes, for the tests and for the benchmarks.

This module does not use pytest, because the benchmarks run without it.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import IO

import psutil

from tests.support.log_formats import FORMAT_FAILURES
from tests.support.processes.forkserver import ROOT, Forked

LIMIT = 60.0
"""The timeout for every wait, in seconds. It is generous, so that a slow disk fails no test."""
NODE_ARGUMENTS = ("-n", "--pidfile=", "nundb")
"""The arguments with which ``twistd`` runs a node in the foreground."""


class ServerError(AssertionError):
    """A server failed to start or to exit, died, or sent an unexpected response.

    It is an ``AssertionError`` because tests treat it like any other check that fails.
    """


def twistd(setup: str = "") -> tuple[str, ...]:
    """Return a command that runs the Python code ``setup`` and then ``twistd``."""
    return sys.executable, "-c", f"{setup}\nfrom twisted.scripts.twistd import run; run()"


def clean_environment(**variables: str) -> dict[str, str]:
    """Return this process's environment without the settings of a node, plus ``variables``."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("NUN_")}
    # With this variable set, Python caches no bytecode, and every child process would compile all
    # modules again.
    inherited.pop("PYTHONDONTWRITEBYTECODE", None)
    return {**inherited, "PYTHONPATH": str(ROOT), **variables}


def own_cores() -> set[int]:
    """Return the cores on which this process may run."""
    if sys.platform == "linux":
        return os.sched_getaffinity(0)
    else:
        return set(range(os.cpu_count() or 1))


def pin(pid: int, cores: Collection[int]) -> None:
    """Restrict a process (0: this one) to some cores. Only Linux can do that."""
    if sys.platform == "linux":
        os.sched_setaffinity(pid, cores)


class Launcher:
    """Starts and restarts one server. Its output goes to a file, so no pipe can block it.

    :param directory: the server's working directory, which is created if it is missing.
    :ivar child: the process, or None before a start and after :meth:`wait`.
    :ivar starts: how often the server was started.
    """

    name = "the node"

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.child: subprocess.Popen[bytes] | Forked | None = None
        self.starts = 0
        directory.mkdir(parents=True, exist_ok=True)

    @property
    def log_path(self) -> Path:
        """The file with the output of the last start."""
        return self.directory / f"log-{self.starts}"

    @property
    def log(self) -> str:
        """The output since the last start.

        A node logs in a thread, so a line may appear shortly after the response to a client.
        """
        return self.log_path.read_text(errors="surrogateescape")

    @property
    def pid(self) -> int:
        """The id of the process."""
        return self._running().pid

    def new_log(self) -> IO[bytes]:
        """Increment ``starts``, and open a new log file for the output of the next process."""
        self.starts += 1
        FORMAT_FAILURES.follow(self.log_path)
        return self.log_path.open("wb")

    def spawn(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        cores: Collection[int] | None = None,
    ) -> None:
        """Start the process and return at once.

        :param cores: the cores to pin it to. Use this only in a parent with a single thread.
        """
        with self.new_log() as log:
            self.child = subprocess.Popen(
                command,
                cwd=self.directory,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                preexec_fn=None if cores is None else lambda: pin(0, cores),
            )

    def wait_for_start(self, ready: Callable[[], bool], limit: float = LIMIT) -> None:
        """Call ``ready`` until it returns true.

        :raise ServerError: if the process ends first, or if ``limit`` seconds pass.
        """
        end = time.monotonic() + limit
        while self._running().poll() is None:
            if ready():
                return
            if time.monotonic() > end:
                raise self._error(f"was not ready after {limit:g} s")
            time.sleep(0.005)
        raise self._error("ended at its start")

    def send_signal(self, number: int) -> None:
        """Send a signal to the process."""
        self._running().send_signal(number)

    def wait(self, limit: float = LIMIT) -> int:
        """Wait for the end of the process and return its exit status.

        :raise ServerError: if it still runs after ``limit`` seconds.
        """
        try:
            status = self._running().wait(limit)
        except subprocess.TimeoutExpired:
            raise self._error(f"did not end in {limit:g} s") from None
        self.child = None
        return status

    def kill(self) -> None:
        """End the process with SIGKILL."""
        self.send_signal(signal.SIGKILL)
        self.wait()

    def cpu(self) -> float:
        """Return the CPU time that all threads of the process have used, in seconds."""
        times = psutil.Process(self.pid).cpu_times()
        return times.user + times.system

    def memory(self) -> int:
        """Return the resident memory of the process, in bytes."""
        if self._running().poll() is not None:
            raise self._error("has ended")
        return int(psutil.Process(self.pid).memory_info().rss)

    def _running(self) -> subprocess.Popen[bytes] | Forked:
        if self.child is None:
            raise ServerError(f"{self.name} is not running")
        return self.child

    def _error(self, what: str) -> ServerError:
        return ServerError(f"{self.name} {what}; its log ends with:\n{self.log[-2000:]}")
