"""Process-wide setup for a node that runs as its own program. It keeps an application's threads and
child processes from blocking the node's exit or its restart."""

import atexit
import contextlib
import importlib
import os
import signal
import sys
import threading
import time
from functools import cache
from typing import Any, Final, NoReturn

CHANNEL: Final = 3
"""The file descriptor of a child's connection to its parent. Further ones follow it."""
PARENT_CHECK_SECONDS: Final = 0.1


@cache
def end_forks_with_their_parent() -> None:
    """Make a child that is forked without ``exec``, as by ``multiprocessing``, end with its parent.

    Such a child shares the listening sockets and the lock of the data directory, so no node could
    start while it lives. Its signal handlers are reset too, because the inherited ones only stop
    the reactor, which the child does not run.
    """
    parent = 0

    def note_parent() -> None:
        nonlocal parent
        parent = os.getpid()

    def prepare_child() -> None:
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_DFL)
        threading.Thread(target=_exit_after, args=(parent,), daemon=True).start()

    os.register_at_fork(before=note_parent, after_in_child=prepare_child)


def _exit_after(parent: int) -> NoReturn:
    while os.getppid() == parent:
        time.sleep(PARENT_CHECK_SECONDS)
    os._exit(1)


def exit_without_waiting_for_threads(reactor: Any) -> None:
    """Make the process exit with status 0 as soon as its main thread has finished.

    Call this just before stopping the reactor. Otherwise Twisted waits for its thread pool, and
    Python for all executors and all threads that are not daemons.
    """
    reactor.getThreadPool()
    reactor.removeSystemEventTrigger(reactor.threadpoolShutdownID)
    # ``atexit`` hooks run too late: Python first waits for all threads. The exit hooks of
    # ``threading`` run before that wait, newest first. Import the executor module first, so that
    # its hook, which waits for executor threads, is older than ``exit_now`` and never runs.
    importlib.import_module("concurrent.futures.thread")
    threading._register_atexit(exit_now, 0)  # type: ignore[attr-defined]  # It has no public name.


def exit_now(status: int) -> NoReturn:
    """Run the exit handlers, which write the queued log lines, and end the process."""
    try:
        # Skip the exit handler of ``multiprocessing``, which would wait for child processes that
        # the application's jobs have started.
        if (multiprocessing := sys.modules.get("multiprocessing.util")) is not None:
            atexit.unregister(multiprocessing._exit_function)
        atexit._run_exitfuncs()
        for stream in (sys.__stdout__, sys.__stderr__):
            if stream is not None:
                with contextlib.suppress(OSError, ValueError):
                    stream.flush()
    finally:
        os._exit(status)
