"""Helpers that find a real node's worker process, and direct a connection to it."""

import os
import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager

import psutil

from tests.support.processes.harness import Frames, Process, wait_until


def worker_of(node: Process, start: int = 1) -> int:
    """Wait until a worker has become ready for the ``start``-th time, and return its process id."""

    def found() -> list[str]:
        return re.findall(r"(?:accepts|takes) clients, as process (\d+)", node.log)

    wait_until(lambda: len(found()) >= start, "a worker")
    return int(found()[start - 1])


def state_of(pid: int) -> str:
    """Return a process's psutil ``STATUS_`` constant. A missing process counts as a zombie."""
    try:
        return psutil.Process(pid).status()
    except psutil.NoSuchProcess:
        return psutil.STATUS_ZOMBIE


@contextmanager
def paused(pid: int) -> Iterator[None]:
    """Pause the main process or the worker, so that the other one accepts all new connections.

    If the other one has clearly more connections, it begins to accept only after a second.
    """
    os.kill(pid, signal.SIGSTOP)
    try:
        wait_until(lambda: state_of(pid) == psutil.STATUS_STOPPED, "the pause")
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def on_worker(node: Process, first: str) -> Frames:
    with paused(node.pid):
        client = node.ws()
    assert b"error" not in b"".join(client.ask(first))
    return client
