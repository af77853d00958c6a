"""The accounts server as a child of the node of ``nun-db serve``. To save memory, this imports
neither Twisted nor the command line."""

import os
import signal
import socket
import sys
import threading
from contextlib import suppress

from nuntwist.accounts.config import READY, WAITING, AccountsStartError
from nuntwist.accounts.server import serve

CHANNEL = 3
"""The descriptor on which the node is told whether the server is ready."""
LISTENER = 4
"""The descriptor of the listening socket."""


def _exit_with_node() -> None:
    # Standard input ends even if the node is killed.
    while os.read(0, 4096):
        pass
    os._exit(1)


def _report_ready() -> None:
    # The node may just have exited.
    with suppress(OSError):
        os.write(CHANNEL, READY)


def _report_waiting() -> None:
    os.write(CHANNEL, WAITING)


if __name__ == "__main__":
    # A service manager may send the node's signals to all its processes.
    for number in (signal.SIGHUP, signal.SIGUSR1):
        signal.signal(number, signal.SIG_IGN)
    threading.Thread(target=_exit_with_node, daemon=True).start()
    try:
        serve(
            on_ready=_report_ready,
            heartbeat=_report_ready,
            listener=socket.socket(fileno=LISTENER),
            on_waiting=_report_waiting,
        )
    except AccountsStartError as error:
        sys.exit(str(error))
    # All requests have finished, and unloading Django would only prolong a deployment.
    os._exit(0)
