"""Nodes that start in a tenth of a second: forked from a process that has imported all they need.

Most of the processor time of a node's start is Python importing modules, and the integration
tests start some hundreds of nodes.  So the first of them starts one process that imports the
modules, and no reactor, and forks whenever a node is wanted.  From then on such a node is a process
like any other: ``twistd`` with its arguments, environment, directory and log, and signals that
nobody catches for it.  Where more than NUN_ settings are in its environment (a path for modules,
a library to load first), or another command is in front of it, it is started the long way.

The requests and answers are lines of JSON over a socket pair, one at a time. The server is the
parent of the nodes, so it is asked how they ended; a dead node keeps its process id until then.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[3]
CAN_FORK = sys.platform != "darwin"
"""The system libraries of macOS may crash in a process that has forked without ``exec``."""
PRELOADED = (
    "twisted.scripts.twistd",
    "twisted.application.app",
    "twisted.scripts._twistd_unix",
    "nuntwist.tap",
    "nuntwist.server.program",
    "boto3",
    "botocore.session",
)


class Forked:
    """A node as :class:`subprocess.Popen` would show it.

    :param pid: of the process.
    """

    def __init__(self, server: _Server, pid: int) -> None:
        self.pid = pid
        self._server = server
        self._status: int | None = None

    def poll(self) -> int | None:
        """Its exit status (negative: the signal that ended it), None while it runs."""
        if self._status is None:
            self._status = self._server.ask({"poll": self.pid})
        return self._status

    def wait(self, timeout: float) -> int:
        """Its exit status when it has ended.

        :raise subprocess.TimeoutExpired: it runs after ``timeout`` seconds.
        """
        end = time.monotonic() + timeout
        while (status := self.poll()) is None:
            if time.monotonic() > end:
                raise subprocess.TimeoutExpired(["twistd"], timeout)
            time.sleep(0.002)
        return status

    def send_signal(self, number: int) -> None:
        """Send a signal; nothing where it has ended and was asked about."""
        if self.poll() is None:
            os.kill(self.pid, number)


class _Server:
    """The process that forks, seen from the tests."""

    def __init__(self) -> None:
        self._socket, theirs = socket.socketpair()
        self._answers = self._socket.makefile("rb")
        self._lock = threading.Lock()
        with theirs:
            self._child = subprocess.Popen(
                [
                    sys.executable,
                    "-u",
                    "-m",
                    "tests.support.processes.forkserver",
                    str(theirs.fileno()),
                ],
                cwd=ROOT,
                stdin=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
            )

    def ask(self, request: Mapping[str, Any]) -> Any:
        with self._lock:
            self._socket.sendall(json.dumps(request).encode() + b"\n")
            answer = self._answers.readline()
        assert answer, "the process that forks nodes is gone"
        return json.loads(answer)


_server: _Server | None = None
_making = threading.Lock()


def fork_node(
    arguments: Sequence[str],
    environment: Mapping[str, str],
    directory: Path,
    log: Path,
    setup: str,
) -> Forked:
    """Start ``twistd`` with arguments, in a directory, after some Python; it prints to a file."""
    global _server
    with _making:
        if _server is None:
            _server = _Server()
    request = {
        "arguments": ["twistd", *arguments],
        "environment": dict(environment),
        "directory": str(directory),
        "log": str(log),
        "setup": setup,
    }
    return Forked(_server, _server.ask(request))


# -- the process itself ------------------------------------------------------------------------


def _serve(control: socket.socket) -> None:
    """Fork and answer until nobody asks any more; in a node, return as soon as it is one."""
    with control, control.makefile("rb") as requests:
        for line in requests:
            request = json.loads(line)
            answer: int | None
            if "poll" in request:
                pid, status = os.waitpid(request["poll"], os.WNOHANG)
                answer = os.waitstatus_to_exitcode(status) if pid else None
            elif (answer := os.fork()) == 0:
                break
            control.sendall(json.dumps(answer).encode() + b"\n")
        else:
            sys.exit()
    _become(request)


def _become(request: Mapping[str, Any]) -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)
    log = os.open(request["log"], os.O_WRONLY)
    os.dup2(log, 1)
    os.dup2(log, 2)
    os.close(log)
    os.environ.clear()
    os.environ.update(request["environment"])
    time.tzset()
    os.chdir(request["directory"])
    sys.path[0] = ""
    sys.argv = request["arguments"]
    exec(request["setup"], {})


def main() -> None:
    """Be the server on the socket whose number is the argument, and whatever it becomes."""
    for name in PRELOADED:
        __import__(name)
    assert "twisted.internet.reactor" not in sys.modules, "each node needs a reactor of its own"
    assert "twisted.plugins" not in sys.modules, "each node looks for plugins itself"
    assert threading.active_count() == 1, "no thread survives a fork"
    # Ctrl-C is for the tests; they end this process by leaving.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    _serve(socket.socket(fileno=int(sys.argv[1])))
    from twisted.scripts.twistd import run

    run()


if __name__ == "__main__":
    main()
