"""The node and Redis as child processes, pinned to one core, and connections to them.

Each server has its own temporary directory and its own free ports. Both flush their log before
they respond to a write: the node with its default settings, and Redis with ``appendonly yes`` and
``appendfsync always``. Redis writes no snapshots and does not rewrite its log during a run.
"""

import base64
import contextlib
import json
import os
import random
import resource
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Self, override

from benchmarks.harness.wire import Dialect, NunTcp, NunWebSocket, Redis, frame, resp
from tests.support.processes.launcher import NODE_ARGUMENTS, Launcher, clean_environment, twistd
from tests.support.processes.launcher import ServerError as ServerError
from tests.support.processes.ports import free_ports

HOST = "127.0.0.1"
USER = "bench"
PASSWORD = "bench-password"
DATABASE = b"bench"
TOKEN = b"bench-token"
PATIENCE = 120.0
"""Seconds a server may take to start or to stop."""


def allow_files(wanted: int) -> int:
    """Raise the limit of open files, which child processes inherit, and return the new limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard != resource.RLIM_INFINITY and hard < wanted:
        with contextlib.suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, wanted))
            return wanted
        wanted = hard
    if soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        return wanted
    return soft


class Process(Launcher):
    """The process of a server, which can be started, stopped and measured.

    :param directory: the server's own directory, which is created if it is missing.
    :param core: the core to which the process is pinned, or None.
    :ivar cores: the cores that the process may use; None for those of its parent.
    """

    def __init__(self, directory: Path, core: int | None) -> None:
        super().__init__(directory)
        self.cores = None if core is None else {core}

    def command(self) -> Sequence[str]:
        """Return the command line."""
        raise NotImplementedError

    def environment(self) -> dict[str, str]:
        """Return the variables to add to the environment."""
        return {}

    def responds(self) -> bool:
        """Return whether the server responds to commands; raise OSError if it does not listen
        yet."""
        raise NotImplementedError

    def launch(self) -> None:
        """Start the server without waiting for it."""
        self.spawn(self.command(), clean_environment(**self.environment()), self.cores)

    def start(self, ready: Callable[[], bool] | None = None) -> float:
        """Start the server, wait until it responds to a command, and return the elapsed seconds.

        :param ready: another condition to wait for. It may raise OSError for "not yet".
        :raise ServerError: the server exited, or was not ready in time.
        """

        def is_ready() -> bool:
            try:
                return (ready or self.responds)()
            except OSError:
                return False

        begin = time.monotonic()
        self.launch()
        self.wait_for_start(is_ready, PATIENCE)
        return time.monotonic() - begin

    def stop(self, number: signal.Signals = signal.SIGTERM) -> float:
        """Stop the server with a signal, or with SIGKILL if that fails; return the elapsed
        seconds."""
        if self.child is None:
            return 0.0
        begin = time.monotonic()
        self.send_signal(number)
        try:
            self.wait(PATIENCE)
        except ServerError:
            self.kill()
        return time.monotonic() - begin

    def remove(self) -> None:
        """Kill the server, and delete its directory."""
        self.stop(signal.SIGKILL)
        shutil.rmtree(self.directory, ignore_errors=True)


class Node(Process):
    """A node, started from a source tree.

    :param tree: the directory that holds the package ``nuntwist`` to run.
    :param variables: further settings, as environment variables.
    """

    def __init__(
        self,
        directory: Path,
        core: int | None,
        tree: Path,
        name: str = "nuntwist",
        variables: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(directory, core)
        self._variables = dict(variables or {})
        self.name = name
        self.dialect: Dialect = NunTcp()
        self.web_dialect: Dialect = NunWebSocket(random.Random(1))
        self._tree = tree
        self._tcp, self._web, self._http = free_ports(3)

    @property
    def address(self) -> str:
        """The node's TCP address."""
        return f"{HOST}:{self._tcp}"

    def set_variables(self, variables: Mapping[str, str]) -> None:
        """Set environment variables for the node's next start."""
        self._variables.update(variables)

    @override
    def command(self) -> Sequence[str]:
        return [*twistd(), *NODE_ARGUMENTS]

    @override
    def environment(self) -> dict[str, str]:
        # Use only environment variables, because their names are stable, so that earlier revisions
        # understand them too.
        paths = [str(self._tree), os.environ.get("PYTHONPATH", "")]
        return {
            "PYTHONPATH": os.pathsep.join(path for path in paths if path),
            "NUN_USER": USER,
            "NUN_PWD": PASSWORD,
            "NUN_DBS_DIR": str(self.directory / "dbs"),
            "NUN_TCP_ADDR": f"{HOST}:{self._tcp}",
            "NUN_WS_ADDR": f"{HOST}:{self._web}",
            "NUN_HTTP_ADDR": f"{HOST}:{self._http}",
            **self._variables,
        }

    @override
    def responds(self) -> bool:
        """Create the database if it is missing, and return whether a key can be read from it."""
        with socket.create_connection((HOST, self._tcp), PATIENCE) as connection:
            receive_lines(connection, 1)
            admin = f"auth {USER} {PASSWORD}\n".encode()
            if b"valid auth" not in ask(connection, admin, 2):
                raise ServerError(f"{self.name} refuses the user of the benchmark")
            use = b"use-db %b %b\n" % (DATABASE, TOKEN)
            response = ask(connection, use, 1)
            if b"ok" not in response:
                response = ask(connection, b"create-db %b %b\n" % (DATABASE, TOKEN), 2)
                response = ask(connection, use, 1)
            if not response.startswith(b"ok"):
                # The node is not primary yet, so the caller tries again.
                return False
            return b"value" in ask(connection, b"get key:000000000000\n", 2)

    def connect_admin(self) -> socket.socket:
        """Return a TCP connection that has logged in as admin."""
        connection = _connect(self._tcp)
        receive_lines(connection, 1)
        ask(connection, f"auth {USER} {PASSWORD}\n".encode(), 2)
        return connection

    def admin(self, command: bytes, response: bytes = b"ok") -> None:
        """Run a command as the administrator.

        :param response: the expected prefix of the response.
        :raise ServerError: the response begins with something else.
        """
        with self.connect_admin() as connection:
            _expect(ask(connection, command + b"\n", 1), response)

    @contextlib.contextmanager
    def admin_session(self) -> Iterator[Callable[[bytes], None]]:
        """Yield a function that runs commands as the administrator, and expects ``ok`` for each."""
        with self.connect_admin() as connection:
            yield lambda command: _expect(ask(connection, command + b"\n", 1), b"ok")

    def state(self) -> dict[str, Any]:
        """Return the node's view of its replica set (``cluster-state json``)."""
        with self.connect_admin() as connection:
            response = ask(connection, b"cluster-state json\n", 2)
        state: dict[str, Any] = json.loads(response.partition(b"\n")[0].partition(b" ")[2])
        return state

    def listens(self) -> bool:
        """Return whether the node greets new connections; raise OSError if it does not listen
        yet."""
        with _connect(self._tcp) as connection:
            return receive_lines(connection, 1) == b"ok \n"

    def command_line(self, *words: str) -> float:
        """Run ``nun-db`` against the node, and return the elapsed seconds.

        :raise ServerError: the command failed.
        """
        run = "import sys; from nuntwist.cli import main; sys.exit(main())"
        command = [sys.executable, "-c", run, "-h", self.http_url, "--timeout", "600", *words]
        begin = time.monotonic()
        done = subprocess.run(
            command, env=clean_environment(**self.environment()), capture_output=True, text=True
        )
        if done.returncode:
            raise ServerError(f"nun-db {words[0]}: {done.stderr.strip()}")
        return time.monotonic() - begin

    @property
    def web_address(self) -> tuple[str, int]:
        """The host and port of the node's WebSocket listener."""
        return HOST, self._web

    @property
    def web_url(self) -> str:
        """The URL of the node's WebSocket listener."""
        return f"ws://{HOST}:{self._web}/"

    @property
    def http_address(self) -> tuple[str, int]:
        """The host and port of the node's HTTP listener."""
        return HOST, self._http

    @property
    def http_url(self) -> str:
        """The node's HTTP URL, as the Python client expects it."""
        return f"http://{HOST}:{self._http}"

    def connect(self, count: int) -> list[socket.socket]:
        """Return TCP connections that have selected the database."""
        connections = [_connect(self._tcp) for _ in range(count)]
        for connection in connections:
            receive_lines(connection, 1)
            _expect(ask(connection, b"use-db %b %b\n" % (DATABASE, TOKEN), 1), b"ok \n")
        return connections

    def open_web(self) -> socket.socket:
        """Return a connection to the port of the WebSocket, without a handshake."""
        return _connect(self._web)

    def open_http(self) -> socket.socket:
        """Return a connection to the HTTP port."""
        return _connect(self._http)

    def connect_web(self, count: int, *commands: bytes) -> list[socket.socket]:
        """Return WebSocket connections that have selected the database and run ``commands``, each
        of which must return only ``ok``."""
        connections: list[socket.socket] = []
        texts = [b"use-db %b %b" % (DATABASE, TOKEN), *commands]
        frames = b"".join(frame(text, b"\x5a\xa5\x0f\xf0") for text in texts)
        for wave in _waves(count):
            opened = [_connect(self._web) for _ in range(wave)]
            for connection in opened:
                connection.sendall(_upgrade(self._web))
            for connection in opened:
                _expect(_receive_until(connection, b"\r\n\r\n"), b"HTTP/1.1 101")
                connection.sendall(frames)
            for connection in opened:
                _expect(receive_lines(connection, len(texts)), b"\x81\x04ok \n" * len(texts))
            connections += opened
        return connections


class ServedApplication(Node):
    """``nun-db serve`` with accounts, on all cores. The application is in its directory."""

    def __init__(self, directory: Path, tree: Path, variables: Mapping[str, str]) -> None:
        super().__init__(directory, None, tree, variables=variables)
        self.cores = set(range(os.cpu_count() or 1))

    @override
    def command(self) -> Sequence[str]:
        return [sys.executable, "-m", "nuntwist.cli", "serve", f"--bind={HOST}"]

    @override
    def environment(self) -> dict[str, str]:
        return {
            "ACCOUNTS_ORIGIN": self.http_url,
            "ACCOUNTS_SIGN_UP": "open",
            "ACCOUNTS_MAIL": f"smtp://{HOST}:1",
            **super().environment(),
            "PORT": str(self._http),
            "NUN_HTTP_ADDR": "",
        }

    @override
    def responds(self) -> bool:
        """Return True once the node and its accounts server are ready."""
        for path in ("/readyz", "/accounts/keys"):
            urllib.request.urlopen(self.http_url + path, timeout=PATIENCE).close()
        return True

    @contextlib.contextmanager
    def running(self) -> Iterator[Self]:
        """Start the server, and remove it with its children at the end of the block."""
        try:
            self.start()
            yield self
        finally:
            self.stop()
            self.remove()


class RedisServer(Process):
    """Redis with its append-only log.

    :param flush: the value of ``appendfsync``, or ``off`` for no log. Without a log, only
        :meth:`save` persists the data.
    :ivar primary: the server that this one is a replica of, or None.
    """

    name = "Redis"

    def __init__(self, directory: Path, core: int | None, flush: str = "always") -> None:
        super().__init__(directory, core)
        self._flush = flush
        self.dialect: Dialect = Redis()
        self.primary: RedisServer | None = None
        (self.port,) = free_ports(1)

    @staticmethod
    def installed() -> bool:
        return shutil.which("redis-server") is not None

    @override
    def command(self) -> Sequence[str]:
        settings = {
            "port": str(self.port),
            "bind": HOST,
            "dir": str(self.directory),
            "appendonly": "no" if self._flush == "off" else "yes",
            "appendfsync": "no" if self._flush == "off" else self._flush,
            "save": "",
            "auto-aof-rewrite-percentage": "0",
            "maxclients": "10100",
            "tcp-backlog": "1024",
            "loglevel": "warning",
            "repl-diskless-sync-delay": "0",
        }
        if self.primary is not None:
            settings["replicaof"] = f"{HOST} {self.primary.port}"
        options = [
            word for name, value in settings.items() for word in (f"--{name}", *value.split(" "))
        ]
        return ["redis-server", *options]

    @override
    def responds(self) -> bool:
        with socket.create_connection((HOST, self.port), PATIENCE) as connection:
            response = ask(connection, resp(b"GET", b"key:000000000000"), 1)
            return not response.startswith(b"-")

    def connect(self, count: int) -> list[socket.socket]:
        return [_connect(self.port) for _ in range(count)]

    def save(self) -> None:
        """Write all data to the RDB file."""
        with _connect(self.port) as connection:
            _expect(ask(connection, resp(b"SAVE"), 1), b"+OK")

    def replicas(self) -> int:
        """Return how many replicas are up to date."""
        with _connect(self.port) as connection:
            return int(ask(connection, resp(b"WAIT", b"0", b"1000"), 1)[1:])

    def subscribe(self, count: int, topic: bytes) -> list[socket.socket]:
        """Return connections that have subscribed to a topic."""
        connections: list[socket.socket] = []
        for wave in _waves(count):
            opened = [_connect(self.port) for _ in range(wave)]
            for connection in opened:
                connection.sendall(resp(b"SUBSCRIBE", topic))
            for connection in opened:
                receive_lines(connection, 6)
            connections += opened
        return connections


@contextlib.contextmanager
def closing_all(connections: list[socket.socket]) -> Iterator[list[socket.socket]]:
    """Close connections at the end of a block."""
    try:
        yield connections
    finally:
        for connection in connections:
            connection.close()


def _waves(count: int) -> Iterator[int]:
    """Split ``count`` connections into batches small enough for a server's TCP accept queue."""
    while count > 0:
        yield min(count, 50)
        count -= 50


def _connect(port: int) -> socket.socket:
    connection = socket.create_connection((HOST, port), PATIENCE)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def _upgrade(port: int) -> bytes:
    key = base64.b64encode(os.urandom(16)).decode()
    return (
        f"GET / HTTP/1.1\r\nHost: {HOST}:{port}\r\nUpgrade: websocket\r\n"
        f"Connection: Upgrade\r\nSec-WebSocket-Key: {key}\r\nSec-WebSocket-Version: 13\r\n\r\n"
    ).encode()


def ask(connection: socket.socket, command: bytes, lines: int) -> bytes:
    """Send a command, and return its response of ``lines`` lines. An error ends it early."""
    connection.sendall(command)
    return receive_lines(connection, lines)


def receive_lines(connection: socket.socket, lines: int) -> bytes:
    """Receive until ``lines`` newlines have arrived, or until the data begins with ``error``."""
    return _receive(
        connection, lambda data: data.count(b"\n") >= lines or data.startswith(b"error ")
    )


def _receive_until(connection: socket.socket, end: bytes) -> bytes:
    return _receive(connection, lambda data: data.endswith(end))


def _receive(connection: socket.socket, complete: Callable[[bytes], bool]) -> bytes:
    data = b""
    while not complete(data):
        more = connection.recv(65536)
        if not more:
            raise ServerError(f"the server closed a connection after {data[-100:]!r}")
        data += more
    return data


def _expect(response: bytes, start: bytes) -> None:
    if not response.startswith(start):
        raise ServerError(f"{start!r} was expected, {response[:100]!r} came")
