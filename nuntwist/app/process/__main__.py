"""The program of the application process. Only a node runs it."""

import contextlib
import faulthandler
import os
import pickle
import signal
import sys
from pathlib import Path

lazy from nuntwist.app.process.child import run_application

_KILL_GROUP_AT_EOF = "trap '' HUP INT TERM USR1; read line; kill -s KILL 0"


def _end_with_node() -> None:
    """Have this process group killed at EOF on standard input, which comes when the node exits.

    A shell waits for that, because a thread could not run while a stuck function holds the GIL.
    """
    os.posix_spawn("/bin/sh", ["sh", "-c", _KILL_GROUP_AT_EOF], {})
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), 0)


def main() -> None:
    """Read the pickled plan from standard input, and run tasks until the node ends this process."""
    os.setsid()
    # A service manager may signal all processes at once, but running jobs should finish. Unlike
    # SIG_IGN, a handler is not inherited by the programs that the application starts.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1):
        signal.signal(number, lambda *_: None)
    # The programs that the application starts must inherit neither the channel nor the log pipe.
    for descriptor in (3, 4):
        os.set_inheritable(descriptor, False)
    plan = sys.stdin.buffer.read(int.from_bytes(sys.stdin.buffer.read(4), "big"))
    _end_with_node()
    faulthandler.enable()
    # When memory runs out, Linux should kill this process and not the node.
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")
    run_application(pickle.loads(plan))


if __name__ == "__main__":
    main()
