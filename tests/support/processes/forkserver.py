"""Starts nodes in a tenth of a second, by forking a process that has already imported their code.

Imports take most of the CPU time of a node's startup, and the integration tests start hundreds of
nodes. The fork server imports the modules once, without installing a reactor, and forks for each
node. The child then runs ``twistd`` with its own arguments, environment, directory, output file and
signal handling. A node is started normally instead if it needs environment variables other than
``NUN_…``, such as a module path, or if it runs under a wrapper command.

Requests and responses are JSON lines on a socket pair, one at a time. The server is the parent of
the nodes, so only it can collect their exit status. A dead node stays a zombie until it is polled.
"""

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
"""Whether nodes can be started by forking. On macOS they cannot, because its system libraries may
crash in a process that has forked without ``exec``."""
PRELOADED = (
    "twisted.scripts.twistd",
    "twisted.application.app",
    "twisted.scripts._twistd_unix",
    "nuntwist.tap",
    "nuntwist.programs.node_program",
    "boto3",
    "botocore.session",
)


class Forked:
    """A handle for a forked node, with the same methods as :class:`subprocess.Popen`.

    :param pid: the node's process id.
    """

    def __init__(self, server: _Server, pid: int) -> None:
        self.pid = pid
        self._server = server
        self._status: int | None = None

    def poll(self) -> int | None:
        """Return the exit status (negative for a signal), or None if the node is running."""
        if self._status is None:
            self._status = self._server.ask({"poll": self.pid})
        return self._status

    def wait(self, timeout: float) -> int:
        """Wait for the node to exit, and return its exit status.

        :raise subprocess.TimeoutExpired: if it is still running after ``timeout`` seconds.
        """
        end = time.monotonic() + timeout
        while (status := self.poll()) is None:
            if time.monotonic() > end:
                raise subprocess.TimeoutExpired(["twistd"], timeout)
            time.sleep(0.002)
        return status

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the node has exited."""
        if self.poll() is None:
            os.kill(self.pid, number)


class _Server:
    """The test process's connection to the fork server."""

    def __init__(self) -> None:
        self._socket, theirs = socket.socketpair()
        self._responses = self._socket.makefile("rb")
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
            response = self._responses.readline()
        assert response, "the process that forks nodes is gone"
        return json.loads(response)


_server: _Server | None = None
_making = threading.Lock()


def fork_node(
    arguments: Sequence[str],
    environment: Mapping[str, str],
    directory: Path,
    log: Path,
    setup: str,
    errors: Path | None = None,
) -> Forked:
    """Fork a node that runs the Python code ``setup`` and then ``twistd``, writing to ``log``.

    :param errors: a separate file for standard error. Both files must exist.
    """
    global _server
    with _making:
        if _server is None:
            _server = _Server()
    request = {
        "arguments": ["twistd", *arguments],
        "environment": dict(environment),
        "directory": str(directory),
        "log": str(log),
        "errors": str(errors or log),
        "setup": setup,
    }
    return Forked(_server, _server.ask(request))


# -- the fork server's process ---------------------------------------------------------------------


def _serve(control: socket.socket) -> None:
    """Handle requests, and exit when the socket closes. Only a forked child returns."""
    with control, control.makefile("rb") as requests:
        for line in requests:
            request = json.loads(line)
            response: int | None
            if "poll" in request:
                pid, status = os.waitpid(request["poll"], os.WNOHANG)
                response = os.waitstatus_to_exitcode(status) if pid else None
            elif (response := os.fork()) == 0:
                break
            control.sendall(json.dumps(response).encode() + b"\n")
        else:
            sys.exit()
    _become(request)


def _become(request: Mapping[str, Any]) -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for descriptor, path in ((1, request["log"]), (2, request["errors"])):
        opened = os.open(path, os.O_WRONLY | os.O_APPEND)
        os.dup2(opened, descriptor)
        os.close(opened)
    os.environ.clear()
    os.environ.update(request["environment"])
    time.tzset()
    os.chdir(request["directory"])
    sys.path[0] = ""
    sys.argv = request["arguments"]
    exec(request["setup"], {})


def main() -> None:
    """Run the fork server on the file descriptor in ``argv[1]``. Its children run ``twistd``."""
    for name in PRELOADED:
        __import__(name)
    assert "twisted.internet.reactor" not in sys.modules, "each node needs a reactor of its own"
    assert "twisted.plugins" not in sys.modules, "each node looks for plugins itself"
    assert threading.active_count() == 1, "no thread survives a fork"
    # Leave Ctrl-C to pytest. This process exits when pytest closes the socket.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    _serve(socket.socket(fileno=int(sys.argv[1])))
    from twisted.scripts.twistd import run

    run()


if __name__ == "__main__":
    main()
