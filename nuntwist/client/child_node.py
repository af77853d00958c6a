"""Starts a node in a child process and waits until it is ready, for the pytest fixtures and for the
command ``nun-db dev``.

The child inherits one end of a socket pair, and sends a JSON object over it when it serves clients.
Unlike systemd's notification socket, this socket has no path that could be too long or be left
behind, and no environment variable through which the programs that an application starts could find
it.
"""

import json
import math
import os
import re
import socket
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Any, Final

from nuntwist.client.env_file import is_ignored
from nuntwist.client.errors import Unavailable

START_SECONDS: Final = 60.0
"""How long a node may take to start."""
ROUTINE_LINE: Final = re.compile(
    r"\S+ (info +(nuntwist|twisted|log_legacy)[.:]"
    r"|(debug|info|warn) +(autobahn|nuntwist\.audit)[.:]"
    r"|warn +nuntwist\.(app\.folder|core\.operations\.admin\.rules))"
)
"""The lines of the server log that are of no use to the developer of an application, or that the
parent reports itself."""
POLL_SECONDS: Final = 0.02
"""How often the parent checks whether a starting node has exited."""
MAX_MESSAGE: Final = 2_048
# The child exits when its stdin closes, which happens even if the parent gets SIGKILL.
END_WITH_PARENT: Final = """
import os, threading
def end_with_parent():
    os.read(0, 1)
    os._exit(0)
threading.Thread(target=end_with_parent, daemon=True).start()
"""
RUN_COMMAND_LINE: Final = "from nuntwist.cli import main; raise SystemExit(main())"
_REPORT_TO_PARENT: Final = """
from nuntwist.server.notify import set_parent_socket
set_parent_socket({descriptor})
"""


def inherited_environment() -> dict[str, str]:
    """Return the environment variables for a test or development node: those of this process,
    without the ``NUN_`` settings other than ``NUN_FUNCTION_TIMEOUT`` and ``NUN_PLUGINS``."""
    return {name: text for name, text in os.environ.items() if not is_ignored(name)}


class ChildNode:
    """A node in a child process, which never outlives this process.

    The caller must call :meth:`wait_until_ready`, and stop ``process`` in the end.

    :param program: Python code that runs the node.
    :param arguments: the command line of that code.
    :param directory: the working directory of the node.
    :param stdout: as for ``subprocess.Popen``.
    :param stderr: as for ``subprocess.Popen``.
    :ivar process: the child process.
    :raise Unavailable: on Windows.
    """

    def __init__(
        self,
        program: str,
        arguments: Sequence[str],
        *,
        directory: Path,
        environment: Mapping[str, str],
        stdout: IO[bytes] | None,
        stderr: IO[bytes] | int,
    ) -> None:
        if not hasattr(socket, "AF_UNIX"):
            raise Unavailable("A node needs Linux, macOS or WSL.")
        self._ours, self._theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
        descriptor = self._theirs.fileno()
        code = END_WITH_PARENT + _REPORT_TO_PARENT.format(descriptor=descriptor) + program
        # If systemd runs this process, the child must not send it notifications, because systemd
        # would attribute them to this process.
        variables = {name: text for name, text in environment.items() if name != "NOTIFY_SOCKET"}
        self.process = subprocess.Popen(
            [sys.executable, "-P", "-c", code, *arguments],
            cwd=directory,
            env=variables,
            stdin=subprocess.PIPE,
            stdout=stdout,
            stderr=stderr,
            pass_fds=[descriptor],
            text=True,
            errors="replace",
            # Keep Ctrl-C from reaching the node. The parent decides what it means: the parent may
            # be in a debugger, or may stop the node itself.
            start_new_session=True,
        )

    def wait_until_ready(self, timeout: float = math.inf) -> str | None:
        """Wait until the node serves clients. Call this only once.

        :param timeout: in seconds.
        :return: the URL of its HTTP port; None if it has exited, or is not ready in time.
        """
        deadline = time.monotonic() + timeout
        # The child's end stays open during the wait, because on macOS closing it would make recv
        # fail.
        with self._ours, self._theirs:
            self._ours.settimeout(POLL_SECONDS)
            while self.process.poll() is None and time.monotonic() < deadline:
                with suppress(TimeoutError):
                    message = json.loads(self._ours.recv(MAX_MESSAGE))
                    return f"http://{message['http'][0]}"
        return None


def describe_refusal(refusal: dict[str, Any]) -> str:
    """Format an entry of the admin's list of refusals for the developer of an application."""
    request = " ".join(filter(None, [refusal["request"], refusal["key"]]))
    line = f"Refused {request} for {refusal['user'] or refusal['standing']}: {refusal['reason']}"
    if refusal["template"]:
        line += f" [rule {refusal['template']}]"
    if refusal["count"] > 1:
        line += f" ({refusal['count']} times)"
    return line
