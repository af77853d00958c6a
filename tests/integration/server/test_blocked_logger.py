"""A node whose log or audit file is blocked keeps serving, can stop, and counts dropped lines."""

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from nuntwist.server.logger import QUEUED_LINES
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import (
    LIMIT,
    PASSWORD,
    USER,
    Frames,
    Lines,
    clean_environment,
    post,
    twistd,
    wait_until,
    with_limits,
)
from tests.support.processes.platforms import needs_proc
from tests.support.processes.ports import free_ports

WRONG = 6_000
"""The number of failed logins. Each is logged, and together they overflow the queue of lines."""
PATIENT = with_limits(failed_logins=0)
Started = tuple[subprocess.Popen[bytes], list[int]]
GAP = " lines dropped here"


class Reader:
    """Collects the output of a pipe, which it reads only when asked for lines."""

    def __init__(self, number: int) -> None:
        self._number = number
        self._text = b""
        os.set_blocking(number, False)

    def lines(self) -> list[str]:
        """Read what is available, and return all lines so far."""
        with contextlib.suppress(BlockingIOError):
            while some := os.read(self._number, 1 << 16):
                self._text += some
        return [line for line in self._text.decode().splitlines() if line]

    def wait_for(self, text: str) -> list[str]:
        """Wait for a line that contains ``text``, and return all lines up to and including it."""
        wait_until(lambda: any(text in line for line in self.lines()), f"a line with {text!r}")
        lines = self.lines()
        return lines[: next(at for at, line in enumerate(lines) if text in line) + 1]


class FullPipe(Reader):
    """A pipe that is already full, so that a write blocks until the pipe is read."""

    def __init__(self) -> None:
        self.reading, self.writing = os.pipe()
        super().__init__(self.reading)
        # Open the pipe again, so that only this descriptor is non-blocking.
        filling = os.open(f"/proc/self/fd/{self.writing}", os.O_WRONLY | os.O_NONBLOCK)
        for size in (4096, 1):
            with contextlib.suppress(BlockingIOError):
                while True:
                    os.write(filling, b"\n" * size)
        os.close(filling)


@pytest.fixture
def pipe() -> Iterator[FullPipe]:
    pipe = FullPipe()
    yield pipe
    os.close(pipe.reading)


@contextlib.contextmanager
def logging_to(pipe: FullPipe, cwd: Path, *options: str) -> Iterator[Started]:
    """Start a node that logs to a pipe. Yield it and its WebSocket, HTTP and TCP ports."""
    ports = free_ports(3)
    names = ("NUN_WS_ADDR", "NUN_HTTP_ADDR", "NUN_TCP_ADDR")
    addresses = {name: f"127.0.0.1:{port}" for name, port in zip(names, ports, strict=True)}
    child = subprocess.Popen(
        [*twistd(PATIENT), "-n", "--pidfile=", "nundb", *options],
        cwd=cwd,
        # Use the debug level, because only that level logs every failed login, and the tests need
        # many log lines.
        env=clean_environment(NUN_USER=USER, NUN_PWD=PASSWORD, NUN_LOG_LEVEL="debug", **addresses),
        stdin=subprocess.DEVNULL,
        stdout=pipe.writing,
        stderr=pipe.writing,
    )
    os.close(pipe.writing)
    try:
        yield child, ports
    finally:
        child.kill()
        child.wait()


def listens(port: int) -> bool:
    with contextlib.suppress(OSError):
        socket.create_connection(("127.0.0.1", port), LIMIT).close()
        return True
    return False


def missing(gap: str) -> int:
    """Parse the log line that reports dropped lines, and return how many were dropped."""
    found = re.search(rf"(\d+){GAP}", gap)
    assert found is not None
    return int(found[1])


def fail_to_log_in(client: Lines, times: int) -> None:
    client.send(b"auth nobody wrong\n" * times)
    for _ in range(times):
        assert client.response()[0] == b"invalid auth\n"


@needs_proc
def test_a_log_that_nobody_reads_does_not_stop_the_node(pipe: FullPipe, tmp_path: Path) -> None:
    with logging_to(pipe, tmp_path) as (child, ports):
        wait_until(lambda: listens(ports[2]), "the node to listen")
        with Lines(socket.create_connection(("127.0.0.1", ports[2]), LIMIT)) as client:
            fail_to_log_in(client, WRONG)
            assert client.ask("ping")[0] == b"pong\n"
            assert post(("127.0.0.1", ports[1]), "ping") == "pong\n"
            with Frames(socket.create_connection(("127.0.0.1", ports[0]), LIMIT)) as frames:
                assert frames.ask("ping")[0] == b"pong\n"
            wait_until(lambda: len(pipe.lines()) > QUEUED_LINES, "the lines that were queued")
            fail_to_log_in(client, 1)
            before = pipe.wait_for(GAP)
        child.send_signal(signal.SIGTERM)
        assert pipe.wait_for("Server Shut Down")
        assert child.wait(LIMIT) == 0
    assert "starting up" in before[0]
    assert sum("wrong credentials" in line for line in before) + missing(before[-1]) == WRONG
    assert len(before) > QUEUED_LINES
    assert "wrong credentials" in pipe.lines()[len(before)]


@needs_proc
def test_a_node_whose_log_is_blocked_exits_on_sigterm(pipe: FullPipe, tmp_path: Path) -> None:
    with logging_to(pipe, tmp_path) as (child, ports):
        wait_until(lambda: listens(ports[2]), "the node to listen")
        child.send_signal(signal.SIGTERM)
        assert child.wait(LIMIT) in (0, -signal.SIGTERM)


@needs_proc
def test_a_failed_start_exits_although_its_log_is_blocked(pipe: FullPipe, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with logging_to(pipe, tmp_path, "--dbs-dir", "file/dbs") as (child, _):
        assert child.wait(LIMIT) == 1


def test_an_audit_file_that_nobody_reads_does_not_stop_the_node(
    start: Start, tmp_path: Path
) -> None:
    audit = tmp_path / "audit"
    os.mkfifo(audit)
    node = start(variables={"NUN_AUDIT_FILE": str(audit)}, setup=PATIENT)
    with node.tcp() as client:
        fail_to_log_in(client, WRONG)
        assert client.ask("ping")[0] == b"pong\n"
    wait_until(lambda: f"the audit cannot be written to {audit}: " in node.log, "a line in the log")
    reading = os.open(audit, os.O_RDONLY | os.O_NONBLOCK)
    try:
        reader = Reader(reading)
        wait_until(lambda: len(reader.lines()) >= QUEUED_LINES, "the events that were queued")
        with node.tcp() as client:
            fail_to_log_in(client, 1)
        lines = reader.wait_for(GAP)
    finally:
        os.close(reading)
    assert len(lines) - 1 + missing(json.loads(lines[-1])["message"]) == WRONG
    assert node.stop() == 0
