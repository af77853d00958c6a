"""The child processes of ``nun-db dev``: the node, the accounts server and Vite."""

import json
import os
import shutil
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, override

from nuntwist.accounts import config as accounts_config
from nuntwist.base.time_limit import STUCK_STATUS
from nuntwist.cli.accounts.extra import require_extra
from nuntwist.cli.output import CliError, flush, remark, say
from nuntwist.client.child_node import (
    END_WITH_PARENT,
    ROUTINE_LINE,
    RUN_COMMAND_LINE,
    START_SECONDS,
    ChildNode,
)

STOP_SECONDS: Final = 10.0
"""How long a child process may take to stop before it is killed. A node may never stop by itself if
an application function is in an endless loop."""
LOG_SECONDS: Final = 2.0
"""How long to wait for the rest of the log of a node that has exited."""
_NODE_PROGRAM: Final = "from twisted.scripts.twistd import run; run()"
_NODE_FILE: Final = Path(__file__).with_name("dev_node.tac")
_VITE_FILE: Final = Path(__file__).with_name("dev_vite.mjs")


class _DevProcess:
    """A child process, which a subclass starts."""

    _child: subprocess.Popen[str] | None = None

    @property
    def is_running(self) -> bool:
        """Whether the process has been started and has not exited."""
        return self._child is not None and self._child.poll() is None

    def stop(self) -> None:
        """Stop the process if it runs, and kill it unless it exits in time."""
        if self._child is None:
            return
        self._child.terminate()
        try:
            self._child.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self._child.kill()
            self._child.wait()
        if self._child.stdin is not None:
            self._child.stdin.close()


class NodeProcess(_DevProcess):
    """A node that serves an application.

    :param folder: the absolute path of the application.
    :param database: the name of the application's database.
    :ivar accounts_url: the accounts server that the running node trusts; None if it has none.
    """

    def __init__(self, folder: Path, database: str) -> None:
        self.accounts_url: str | None = None
        self._folder = folder
        self._database = database
        self._relay: threading.Thread | None = None

    @property
    def was_stuck(self) -> bool:
        """Whether the node has exited because a function could not be interrupted."""
        return self._child is not None and self._child.poll() == STUCK_STATUS

    def restart(self, variables: Mapping[str, str], accounts_url: str | None) -> None:
        """Stop the node if it runs, start it, and wait until it is ready.

        :param variables: the environment of the node.
        :param accounts_url: the accounts server, to which the node forwards ``/accounts/*``.
        :raise CliError: if the node exits during startup, after it has printed the reason.
        """
        environment = {**variables, "NUN_APP": str(self._folder), "NUN_APP_DB": self._database}
        if accounts_url is not None:
            environment["NUN_ACCOUNTS_URL"] = accounts_url
            environment["NUN_ACCOUNTS_PROXY"] = "on"
        self.stop()
        self.accounts_url = accounts_url
        node = ChildNode(
            _NODE_PROGRAM,
            ["-n", "--pidfile=", f"--python={_NODE_FILE}"],
            directory=self._folder,
            environment=environment,
            stdout=None,
            stderr=subprocess.PIPE,
        )
        self._child = node.process
        relay = threading.Thread(target=_relay_log, args=(self._child,), daemon=True)
        relay.start()
        self._relay = relay
        if node.wait_until_ready() is None:
            self.stop()
            raise CliError("The node did not start.")

    @override
    def stop(self) -> None:
        """Stop the node if it runs, and kill it unless it exits in time."""
        super().stop()
        if self._relay is not None:
            # Wait only briefly for the rest of the log, because a subprocess of the application may
            # keep the node's stderr pipe open.
            self._relay.join(LOG_SECONDS)


class AccountsProcess(_DevProcess):
    """The accounts server, on a free loopback port.

    :param folder: the absolute path of the application.
    :param database: the name of the application's database.
    :param node_url: the URL of the node.
    """

    def __init__(self, folder: Path, database: str, node_url: str) -> None:
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self._address = probe.getsockname()
        address = f"127.0.0.1:{self._address[1]}"
        self.url = f"http://{address}"
        self._variables: dict[str, str] = {}
        self._environment = {
            "NUN_APP": str(folder),
            "ACCOUNTS_ADDRESS": address,
            "ACCOUNTS_DATABASE": database,
            "ACCOUNTS_NODE": node_url,
        }

    def ensure_running(self, variables: dict[str, str]) -> None:
        """Start the server with an environment, or restart it if that has changed.

        :raise CliError: if ``nuntwist[accounts]`` is not installed, a setting is invalid, or the
            server does not start. An invalid setting leaves a running server as it is.
        """
        if self.is_running and variables == self._variables:
            return
        require_extra()
        environment = variables | self._environment
        try:
            accounts_config.read(environment)
        except accounts_config.AccountsStartError as error:
            raise CliError(str(error)) from None
        self.stop()
        self._variables = variables
        self._child = subprocess.Popen(
            [sys.executable, "-P", "-c", END_WITH_PARENT + RUN_COMMAND_LINE, "accounts"],
            env=environment,
            stdin=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        deadline = time.monotonic() + START_SECONDS
        while not self._is_listening():
            if not self.is_running or time.monotonic() > deadline:
                self.stop()
                raise CliError("The accounts server did not start.")
            time.sleep(0.05)

    def _is_listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(self._address) == 0


def _relay_log(child: subprocess.Popen[str]) -> None:
    """Print a node's log, without the routine lines, until it ends."""
    assert child.stderr is not None
    with child.stderr:
        for line in child.stderr:
            if not ROUTINE_LINE.match(line):
                remark(line.rstrip())


class PageServer(_DevProcess):
    """Vite, if the project uses it. It forwards ``/v1/`` and the routes to the node.

    :param node_url: the node's URL, which Vite gets in ``NUN_URL``.
    :param lan_url: the node's URL for other devices; None if they may not connect.
    """

    def __init__(self, folder: Path, node_url: str, lan_url: str | None = None) -> None:
        self._lan_url = lan_url
        self._folder = folder
        self._node_url = node_url

    def start(self) -> None:
        """Print the URL of the application, or start Vite, which prints its own."""
        folder = self._folder
        # In a workspace, npm installs packages into the folder of the workspace's root.
        candidates = (parent / "node_modules/vite" for parent in (folder, *folder.parents))
        if not any(folder.glob("vite.config.*")):
            say(f"Page:    {self._node_url}/")
            if self._lan_url:
                say(f"Network: {self._lan_url}/")
        elif not any(map(os.path.exists, candidates)) or not shutil.which("node"):
            say("Page:    Vite is not installed here; run npm install, and start again.")
        else:
            say("Page:    at the address that Vite prints below")
            flush()
            options = ["--lan"] if self._lan_url else []
            self._child = subprocess.Popen(
                ["node", str(_VITE_FILE), *options],
                cwd=folder,
                env=os.environ | {"NUN_URL": self._node_url},
                stdin=subprocess.PIPE,
                text=True,
            )

    def forward(self, paths: Sequence[str]) -> None:
        """Tell Vite the current paths of the routes."""
        if self._child is not None and self._child.stdin is not None:
            # If Vite has exited, it has printed the reason.
            with suppress(BrokenPipeError):
                os.write(self._child.stdin.fileno(), json.dumps(paths).encode() + b"\n")
