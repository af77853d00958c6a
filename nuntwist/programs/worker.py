"""The program of a worker. Only the main process of a node runs it."""

import os
import pickle
import signal
import sys
import threading

lazy from nuntwist.programs.worker_node import run_worker


def _end_with_main_process() -> None:
    """Exit at EOF on standard input, which comes when the main process exits for any reason."""
    os.read(0, 1)
    os._exit(1)


def main() -> None:
    """Read the worker's pickled configuration from standard input, and run the worker."""
    # A terminal or a service manager sends these signals to all processes of the node, but only
    # the main process should handle them.
    for number in (signal.SIGINT, signal.SIGHUP, signal.SIGUSR1):
        signal.signal(number, signal.SIG_IGN)
    plan = sys.stdin.buffer.read(int.from_bytes(sys.stdin.buffer.read(4), "big"))
    threading.Thread(target=_end_with_main_process, name="main process", daemon=True).start()
    # Start the thread that detects the main process's exit before these imports. They take a
    # second, during which an orphaned worker would keep the node's ports open.
    from twisted.internet import reactor

    run_worker(pickle.loads(plan), reactor)


if __name__ == "__main__":
    main()
