"""Real nodes and simple blocking clients for the integration tests.

A :class:`Process` runs ``twistd nundb`` in a child process. Its output goes to a file, so a full
pipe cannot block it. It listens on free ports (``tcp:0``), which are read from that output.

The clients use plain sockets and build WebSocket frames by hand. They share no library with the
node, so a library's bug cannot hide by occurring on both sides. Every wait has a timeout.
"""

import base64
import contextlib
import http.client
import json
import os
import re
import signal
import socket
import ssl
import struct
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from tempfile import NamedTemporaryFile
from types import TracebackType
from typing import Self

from nuntwist.local_password import ensure_password, password_file
from nuntwist.storage.oplog.torn_writes import end_of_data
from tests.support.log_formats import FORMAT_FAILURES
from tests.support.processes.forkserver import CAN_FORK, Forked, fork_node
from tests.support.processes.forkserver import ROOT as ROOT
from tests.support.processes.launcher import (
    LIMIT,
    NODE_ARGUMENTS,
    Launcher,
    clean_environment,
    twistd,
)

USER, PASSWORD = "admin", "s3cr3t-pwd"
FIRST_PAUSE = 0.01
LONGEST_PAUSE = 0.1
"""The bounds of the polling interval of :func:`wait_until`, in seconds."""
OK = b"ok \n"
NO_CREDENTIALS = {"NUN_USER": "", "NUN_PWD": ""}
ANY_PORT = "tcp:0:interface=127.0.0.1"

TEXT, BINARY, CLOSE, PING, PONG = 1, 2, 8, 9, 10


TWISTD = twistd()


def with_limits(**limits: float) -> str:
    """Return ``setup`` code for a :class:`Process` that overrides fields of ``Limits``."""
    return _other_values("Limits", limits)


def with_policy(**settings: float) -> str:
    """Return ``setup`` code that overrides fields of ``PolicySettings``, such as timeouts."""
    return _other_values("PolicySettings", settings)


def _other_values(kind: str, values: dict[str, float]) -> str:
    change = f"configured_limits.{kind} = functools.partial(configured_limits.{kind}, **{values})"
    return f"import functools; from nuntwist.server import configured_limits; {change}"


def wait_until(condition: Callable[[], object], what: str, limit: float = LIMIT) -> None:
    """Poll until ``condition()`` is true.

    The pauses grow, because a condition that asks servers would otherwise keep a core busy.

    :raise AssertionError: if it is still false after ``limit`` seconds.
    """
    end = time.monotonic() + limit
    pause = FIRST_PAUSE
    while not condition():
        if time.monotonic() > end:
            raise AssertionError(f"waited {limit:g} s in vain for {what}")
        time.sleep(pause)
        pause = min(pause * 1.25, LONGEST_PAUSE)


def run_to_end(
    *options: str, cwd: Path, before: Sequence[str] = (), **variables: str
) -> tuple[int, str, str]:
    """Run a node that is expected to exit by itself. Return its exit status, stdout and stderr."""
    arguments = [*NODE_ARGUMENTS, *options]
    environment = clean_environment(**variables)
    child: Forked | subprocess.Popen[bytes]
    with NamedTemporaryFile("w+") as stdout, NamedTemporaryFile("w+") as stderr:
        if _can_fork(before, variables):
            child = fork_node(arguments, environment, cwd, Path(stdout.name), "", Path(stderr.name))
        else:
            child = subprocess.Popen(
                [*before, *TWISTD, *arguments],
                cwd=cwd,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
            )
        try:
            status = child.wait(LIMIT)
        finally:
            child.send_signal(signal.SIGKILL)
        output = Path(stdout.name).read_text()
        errors = Path(stderr.name).read_text()
    FORMAT_FAILURES.scan(output + errors)
    return status, output, errors


def _can_fork(wrapper: Sequence[str], variables: Iterable[str]) -> bool:
    """Whether the fork server can start a node, which saves the time of its imports."""
    return CAN_FORK and not wrapper and all(name.startswith("NUN_") for name in variables)


def local_password() -> str:
    """Return the admin's password on the nodes that the tests start without credentials."""
    return ensure_password(password_file())


def local_login() -> str:
    """Return the command that logs in as the admin of a node without credentials."""
    return f"auth nun {local_password()}"


class Process(Launcher):
    """A node in a child process. As a context manager, it starts the node and kills it on exit.

    :param directory: the node's working directory. Its data is in ``directory/dbs``.
    :param options: command-line options for ``twistd nundb``.
    :param variables: environment variables, which override the test defaults set below.
    :param before: a wrapper command to run the node under.
    :param setup: Python code that runs before the node starts, to override a constant.
    """

    def __init__(
        self,
        directory: Path,
        *options: str,
        variables: dict[str, str] | None = None,
        before: Sequence[str] = (),
        setup: str = "",
    ) -> None:
        super().__init__(directory)
        self.setup = setup
        self.data = directory / "dbs"
        self.options = options
        self.variables = {
            "NUN_USER": USER,
            "NUN_PWD": PASSWORD,
            "NUN_WS_ADDR": ANY_PORT,
            "NUN_HTTP_ADDR": ANY_PORT,
            "NUN_TCP_ADDR": ANY_PORT,
            "NUN_DBS_DIR": str(self.data),
            **(variables or {}),
        }
        self._before = tuple(before)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self.child is not None:
            self.kill()
        if error is not None:
            print(f"--- the log of the node:\n{self.log[-4000:]}")

    def start(self) -> Self:
        """Start the node, and wait until it listens."""
        self.launch()
        return self.wait_until_ready()

    def launch(self) -> None:
        """Start the node without waiting for it."""
        given = {k: v for k, v in self.variables.items() if v is not None}
        environment = clean_environment(**given)
        arguments = [*NODE_ARGUMENTS, *self.options]
        if not _can_fork(self._before, given):
            self.spawn([*self._before, *twistd(self.setup), *arguments], environment)
            code = Path(environment["PYTHONPATH"])
            if code != ROOT and (code / "nuntwist").is_dir():
                # The log events of an earlier release cannot be fixed.
                FORMAT_FAILURES.ignore(self.log_path)
            return
        self.new_log().close()
        self.child = fork_node(arguments, environment, self.directory, self.log_path, self.setup)

    def wait_until_ready(self) -> Self:
        """Wait until the node logs that it is ready, or that it is joining its replica set."""
        self.wait_for_start(lambda: bool(re.search("is ready|joins its (replica )?set", self.log)))
        return self

    def stop(self, number: int = signal.SIGTERM) -> int:
        """Stop the node gracefully, and return its exit status."""
        self.send_signal(number)
        return self.wait()

    def address(self, what: str) -> tuple[str, int]:
        """Return the host and port of a listener, as the node has logged them.

        :param what: TCP, WebSocket or HTTP.
        """
        pattern = rf"listening for {what} on (?:\[([0-9a-f:]+)\]|([0-9.]+)):(\d+)\b"
        found = re.search(pattern, self.log)
        assert found is not None, self.log
        return found[1] or found[2], int(found[3])

    # -- clients -----------------------------------------------------------------------------

    def tcp(self) -> Lines:
        """Connect over TCP, and consume the greeting."""
        return Lines(socket.create_connection(self.address("TCP"), LIMIT))

    def ws(self) -> Frames:
        """Connect over WebSocket."""
        return Frames(socket.create_connection(self.address("WebSocket"), LIMIT))

    def post(self, body: bytes | str) -> str:
        """Run commands over HTTP."""
        return post(self.address("HTTP"), body)

    def admin(self, *commands: str) -> str:
        """Run commands over HTTP as admin."""
        return self.post("; ".join([f"auth {USER} {PASSWORD}", *commands]))

    def create(self, name: str, token: str = "tok") -> None:
        """Create a database."""
        response = self.admin(f"create-db {name} {token}")
        assert response == "valid auth\n;create-db success\n", response

    def select(self, name: str, token: str = "tok") -> Lines:
        """Connect over TCP and select a database."""
        client = self.tcp()
        assert client.ask(f"use-db {name} {token}") == [b"ok \n"]
        return client


def barely_reading(client: Lines | Frames) -> None:
    """Shrink a client's receive buffer, so that the node soon notices if it stops reading.

    On some machines, the kernel would otherwise buffer tens of megabytes.
    """
    client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 << 10)


def post(address: tuple[str, int], body: bytes | str) -> str:
    """POST commands and return the response body. The status must be 200."""
    connection = http.client.HTTPConnection(*address, timeout=LIMIT)
    try:
        connection.request("POST", "/", body.encode() if isinstance(body, str) else body)
        response = connection.getresponse()
        text = response.read().decode()
        assert response.status == 200, (response.status, text)
        return text
    finally:
        connection.close()


def is_closing(line: bytes) -> bool:
    """Whether a line is the ``ok`` or ``error`` line that ends a response."""
    return line == OK or (line.startswith(b"error ") and line.endswith(b" \n"))


class Lines:
    """A client of the classic line protocol, over TCP, TLS or a Unix socket.

    :param connection: a newly connected socket, from which the greeting is read.
    """

    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection
        self.socket.settimeout(LIMIT)
        self._buffer = b""
        assert self.line() == OK

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection."""
        self.socket.close()

    def send(self, data: bytes) -> None:
        """Send raw bytes."""
        self.socket.sendall(data)

    def line(self) -> bytes:
        """Return the next line, or empty bytes if the connection has closed."""
        while True:
            line, end, rest = self._buffer.partition(b"\n")
            if end:
                self._buffer = rest
                return line + end
            data = self.socket.recv(1 << 16)
            if not data:
                rest, self._buffer = self._buffer, b""
                return rest
            self._buffer += data

    def response(self) -> list[bytes]:
        """Return the lines of the next response, including its final ``ok`` or ``error``."""
        lines = [self.line()]
        while not is_closing(lines[-1]):
            assert lines[-1], f"the connection ended after {lines[:-1]}"
            lines.append(self.line())
        return lines

    def ask(self, command: str) -> list[bytes]:
        """Send a command and return the lines of its response."""
        self.send(command.encode() + b"\n")
        return self.response()

    def rest(self) -> bytes:
        """Return all remaining bytes, up to the end of the connection."""
        data, self._buffer = self._buffer, b""
        return data + read_to_end(self.socket)


def read_to_end(connection: socket.socket) -> bytes:
    """Read until the other side closes."""
    parts = []
    while True:
        data = connection.recv(1 << 16)
        if not data:
            return b"".join(parts)
        parts.append(data)


def frame(payload: bytes, opcode: int = TEXT, final: bool = True) -> bytes:
    """Encode a masked WebSocket frame."""
    size = len(payload)
    head = bytes([(0x80 if final else 0) | opcode])
    if size < 126:
        head += bytes([0x80 | size])
    elif size < 1 << 16:
        head += b"\xfe" + struct.pack(">H", size)
    else:
        head += b"\xff" + struct.pack(">Q", size)
    mask = os.urandom(4)
    key = (mask * (size // 4 + 1))[:size]
    masked = int.from_bytes(payload, "little") ^ int.from_bytes(key, "little")
    return head + mask + masked.to_bytes(size, "little")


def frames_in(data: bytes) -> tuple[list[tuple[int, bytes]], bytes]:
    """Decode a server's frames. Return each (opcode, payload), and any incomplete remainder."""
    found = []
    at = 0
    while len(data) - at >= 2:
        size, start = data[at + 1], at + 2
        assert size < 128, "a server does not mask its frames"
        if size >= 126:
            width = 2 if size == 126 else 8
            start += width
            if len(data) < start:
                break
            size = int.from_bytes(data[start - width : start], "big")
        if len(data) < start + size:
            break
        assert data[at] & 0x80, "this server does not fragment"
        found.append((data[at] & 0x0F, data[start : start + size]))
        at = start + size
    return found, data[at:]


class Frames:
    """A minimal WebSocket client that uses no WebSocket library."""

    def __init__(self, connection: socket.socket, path: str = "/") -> None:
        self.socket = connection
        self.socket.settimeout(LIMIT)
        self._buffer = b""
        self._ready: list[tuple[int, bytes]] = []
        self._closing = False
        key = base64.b64encode(os.urandom(16)).decode()
        self.socket.sendall(
            (
                f"GET {path} HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\n"
                f"Connection: Upgrade\r\nSec-WebSocket-Key: {key}\r\n"
                "Sec-WebSocket-Version: 13\r\n\r\n"
            ).encode()
        )
        while b"\r\n\r\n" not in self._buffer:
            data = self.socket.recv(4096)
            assert data, f"no handshake: {self._buffer!r}"
            self._buffer += data
        head, self._buffer = self._buffer.split(b"\r\n\r\n", 1)
        assert head.startswith(b"HTTP/1.1 101 "), head

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the socket without sending a close frame."""
        self.socket.close()

    def send(self, text: str | bytes) -> None:
        """Send a text frame."""
        self.socket.sendall(frame(text.encode() if isinstance(text, str) else text))

    def next(self) -> tuple[int, bytes]:
        """Return the next frame's opcode and payload, or (0, b"") if the connection has closed.

        Pings get a pong and are skipped. A connection reset after the close frame is not an error.
        """
        while not self._ready:
            try:
                data = self.socket.recv(1 << 16)
            except ConnectionResetError:
                if not self._closing:
                    raise
                data = b""
            if not data:
                return 0, b""
            self._ready, self._buffer = frames_in(self._buffer + data)
        opcode, payload = self._ready.pop(0)
        if opcode == PING:
            with contextlib.suppress(OSError):
                self.socket.sendall(frame(payload, PONG))
            return self.next()
        if opcode == CLOSE and not self._closing:
            # Echo the close frame, or the node would wait for it until a timeout.
            self._closing = True
            with contextlib.suppress(OSError):
                self.socket.sendall(frame(payload, CLOSE))
        return opcode, payload

    def text(self) -> bytes:
        """Return the payload of the next frame, which must be a text frame."""
        opcode, payload = self.next()
        assert opcode == TEXT, (opcode, payload)
        return payload

    def response(self) -> list[bytes]:
        """Return the messages of the next response, including its final ``ok`` or ``error``."""
        messages = [self.text()]
        while not is_closing(messages[-1]):
            messages.append(self.text())
        return messages

    def ask(self, command: str) -> list[bytes]:
        """Send a command and return the messages of its response."""
        self.send(command)
        return self.response()

    def rest(self) -> list[tuple[int, bytes]]:
        """Return all remaining frames, up to the end of the connection."""
        found = []
        while True:
            one = self.next()
            if one == (0, b""):
                return found
            found.append(one)


def close_code(payload: bytes) -> int:
    """Return the status code in the payload of a close frame."""
    return int.from_bytes(payload[:2], "big")


def over_tls(connection: socket.socket) -> ssl.SSLSocket:
    """Wrap a socket in TLS, without verifying the server's certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context.wrap_socket(connection)


def json_lines(log: str) -> Iterator[dict[str, object]]:
    """Parse each line of a node's output, which must be a JSON object."""
    for line in log.splitlines():
        record = json.loads(line)
        assert isinstance(record, dict)
        yield record


def log_bytes(directory: Path) -> int:
    """Return the size of the log in a data directory, without its padding."""
    size = 0
    for segment in directory.glob("oplog-*.seg"):
        with contextlib.suppress(FileNotFoundError), segment.open("rb") as file:
            size += end_of_data(file, os.fstat(file.fileno()).st_size)
    return size


def no_trace_of_trouble(log: str, allowed: Iterable[str] = ()) -> None:
    """Assert that a log has no traceback, and no errors except those matching ``allowed``."""
    assert "Traceback" not in log, log
    bad = [
        line
        for line in log.splitlines()
        if re.match(r"\S+ (error|critical) ", line) and not any(a in line for a in allowed)
    ]
    assert not bad, bad
