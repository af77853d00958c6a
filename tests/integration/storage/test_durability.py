"""A real node keeps acknowledged writes through a kill, and reports damage and full disks.

Writers on all transports count their responses. After ``kill -9`` and a restart, the keys of each
writer must be the result of its first N commands, where N is at least the number of responses. So
no acknowledged write is lost, and none is applied out of order, twice or in part.
"""

import contextlib
import errno
import os
import random
import re
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import ClassVar

import pytest
from msgspec import structs

from nuntwist.storage.data_directory import DiskFiles
from nuntwist.storage.oplog.log import FileOplog
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import (
    LIMIT,
    OK,
    PASSWORD,
    USER,
    Process,
    frame,
    no_trace_of_trouble,
    run_to_end,
    wait_until,
)

State = dict[str, str]
KEYS = 20
"""The number of keys of one writer. There are few, so that they are often overwritten."""


def commands_of(name: str, seed: int) -> Iterator[str]:
    """Generate a writer's commands, which are the same for the same name and seed."""
    rng = random.Random(f"{name} {seed}")
    for number in range(1_000_000):
        key = f"{name}-{rng.randrange(KEYS)}"
        kind = rng.randrange(10)
        if kind == 0:
            yield f"remove {key}"
        elif kind == 1:
            yield f"increment {name}-total {rng.randrange(-5, 100)}"
        else:
            yield f"set {key} {number}{'.' * rng.randrange(60)}"


def apply(state: State, command: str) -> None:
    """Apply a command to a model of the database, as the protocol specifies."""
    word, key, *rest = command.split(" ", 2)
    if word == "remove":
        state.pop(key, None)
    elif word == "increment":
        state[key] = str(int(state.get(key, "0")) + int(rest[0]))
    else:
        state[key] = rest[0]


class Writer(threading.Thread):
    """A thread that writes continuously until the node is killed.

    :ivar sent: the number of commands that were sent, in whole or in part.
    :ivar acknowledged: the number of commands that got a response.
    :ivar rest: the seconds between two batches.
    """

    batch: ClassVar[int] = 40
    rest = 0.0

    def __init__(self, node: Process, name: str, seed: int) -> None:
        super().__init__(name=name, daemon=True)
        self.node, self.seed = node, seed
        self.sent = self.acknowledged = 0
        self.wrong: list[object] = []
        self._commands = commands_of(name, seed)

    def run(self) -> None:
        try:
            self.connect()
            while True:
                texts = [next(self._commands) for _ in range(self.batch)]
                self.sent += len(texts)
                self.write(texts)
                time.sleep(self.rest)
        except (OSError, AssertionError) as error:
            # The connection was cut. Unexpected responses are recorded in `wrong` instead.
            self.ended = error

    def connect(self) -> None:
        raise NotImplementedError

    def write(self, texts: list[str]) -> None:
        raise NotImplementedError

    def take(self, response: object) -> None:
        """Record the response to one command."""
        if response != [OK]:
            self.wrong.append(response)
        self.acknowledged += 1

    def check(self, found: State) -> None:
        """Assert that the keys found after a restart result from a prefix of the commands."""
        assert self.wrong == []
        state: State = {}
        commands = commands_of(self.name, self.seed)
        for number in range(self.sent + 1):
            if number >= self.acknowledged and state == found:
                return
            apply(state, next(commands))
        raise AssertionError(
            f"{self.name}: {found} is not what {self.acknowledged} to {self.sent} commands leave"
        )


class LineWriter(Writer):
    """A writer over TCP that keeps two batches in flight."""

    def connect(self) -> None:
        self._client = self.node.select("d")

    def write(self, texts: list[str]) -> None:
        self._client.send("".join(f"{text}\n" for text in texts).encode())
        while self.acknowledged < self.sent - self.batch:
            self.take(self._client.response())


class FrameWriter(Writer):
    """A writer over WebSocket that keeps two batches in flight."""

    def connect(self) -> None:
        self._client = self.node.ws()
        assert self._client.ask("use-db d tok") == [OK]

    def write(self, texts: list[str]) -> None:
        self._client.socket.sendall(b"".join(frame(text.encode()) for text in texts))
        while self.acknowledged < self.sent - self.batch:
            self.take(self._client.response())


class RequestWriter(Writer):
    """A writer over HTTP that sends each batch as one request."""

    batch = 10

    def connect(self) -> None:
        """Do nothing, because each request opens its own connection."""

    def write(self, texts: list[str]) -> None:
        parts = self.node.post("; ".join(["use-db d tok", *texts])).split(";")
        assert parts[0] == "empty"
        for part in parts[1:]:
            self.take([OK] if part == "empty" else part)


class SnapshotTaker(threading.Thread):
    """Takes snapshots continuously, so that the kill interrupts one."""

    def __init__(self, node: Process) -> None:
        super().__init__(daemon=True)
        self.node = node
        self.taken = 0

    def run(self) -> None:
        try:
            with self.node.tcp() as admin:
                admin.ask(f"auth {USER} {PASSWORD}")
                while admin.ask("snapshot false d")[-1:] == [OK]:
                    self.taken += 1
        except (OSError, AssertionError) as error:
            self.ended = error


def contents(node: Process) -> State:
    """Return every key and value of the database."""
    with node.select("d") as client:
        (listed, closing) = client.ask("keys")
        assert closing == OK
        names = [key for key in listed.decode().strip("\n").removeprefix("keys ").split(",") if key]
        names.remove("$connections")
        client.send("".join(f"get {name}\n" for name in names).encode())
        values = {}
        for name in names:
            value, closing = client.response()
            values[name] = value.decode().removeprefix("value ").removesuffix("\n")
        return values


def _has_done(writers: Sequence[Writer], enough: int) -> bool:
    done = [writer.acknowledged for writer in writers]
    return sum(done) >= enough and all(done)


@pytest.mark.parametrize(
    ("durability", "snapshots"),
    [("os", False), ("os", True), ("disk", True), ("interval", True)],
    ids=["log", "log-and-snapshots", "disk", "interval"],
)
@pytest.mark.smoke
def test_a_node_killed_during_writes_loses_no_acknowledged_write(
    start: Start, durability: str, snapshots: bool
) -> None:
    # The log's size limit must be small enough that the node starts new segments during the test,
    # but large enough for a slow disk to keep up.
    size = "1MiB" if durability == "disk" else "5MiB"
    node = start(variables={"NUN_DURABILITY": durability, "NUN_MAX_OP_LOG_SIZE": size})
    node.create("d")
    earlier: State = {}
    for seed in range(4 if durability == "os" else 2):
        rng = random.Random(f"{seed} {snapshots}")
        writers = [
            LineWriter(node, f"tcp-a{seed}", seed),
            LineWriter(node, f"tcp-b{seed}", seed),
            FrameWriter(node, f"ws{seed}", seed),
            RequestWriter(node, f"http{seed}", seed),
        ]
        taker = SnapshotTaker(node)
        threads: list[threading.Thread] = [*writers, *([taker] if snapshots else [])]
        for thread in threads:
            thread.start()
        enough = rng.randrange(1_000, 8_000)
        wait_until(partial(_has_done, writers, enough), f"{enough} acknowledgements")
        if snapshots:
            # Slow the writers down. If snapshots lag, the log reaches twice its size limit, and the
            # node refuses writes.
            for writer in writers:
                writer.rest = 0.1
            wait_until(lambda one=taker: one.taken >= 2, "two snapshots")  # type: ignore[misc]
        node.kill()
        for thread in threads:
            thread.join(LIMIT)
            assert not thread.is_alive()
        node.start()
        found = contents(node)
        for writer in writers:
            own = {k: v for k, v in found.items() if k.startswith(f"{writer.name}-")}
            writer.check(own)
        assert {k: v for k, v in found.items() if k in earlier} == earlier
        earlier = found
        no_trace_of_trouble(node.log)
    if "segments: 1," not in node.admin("oplog-state"):
        node.admin("snapshot true $admin", "oplog-clean")
        assert "first: 1," not in node.admin("oplog-state")
    assert node.stop() == 0
    node.start()
    assert contents(node) == earlier


def test_the_check_of_a_writer_detects_a_lost_write() -> None:
    writer = LineWriter.__new__(LineWriter)
    threading.Thread.__init__(writer, name="w")
    writer.seed, writer.sent, writer.acknowledged, writer.wrong = 1, 60, 50, []
    state: State = {}
    commands = commands_of("w", 1)
    for _ in range(49):
        apply(state, next(commands))
    with pytest.raises(AssertionError, match="is not what"):
        writer.check(state)
    apply(state, next(commands))
    writer.check(state)


# -- damage ----------------------------------------------------------------------------------------


def _filled(start: Start) -> tuple[Process, Path]:
    """Make five writes, and kill the node before a flush. Return it and its log segment."""
    node = start(variables={"NUN_DURABILITY": "os"})
    node.create("d")
    with node.select("d") as client:
        for number in range(5):
            assert client.ask(f"set k{number} value-{number}") == [OK]
    node.kill()
    (log,) = node.data.glob("*.seg")
    return node, log


def test_zeroed_sectors_are_set_aside_unless_they_had_been_flushed(start: Start) -> None:
    node, log = _filled(start)
    node.start()

    def write_and_zero(end: Callable[[], object]) -> None:
        boundary = (log.stat().st_size // 4096 + 2) * 4096
        with node.select("d") as client:
            assert client.ask("set long " + "x" * 20_000) == [OK]
        end()
        content = log.read_bytes()
        log.write_bytes(content[:boundary].ljust(len(content), b"\0"))

    write_and_zero(node.kill)
    node.start()
    assert re.search(r" warn .*torn write", node.log)
    with node.select("d") as client:
        assert client.ask("get k4") == [b"value value-4\n", OK]
    write_and_zero(node.stop)
    status, _, errors = run_to_end(cwd=node.directory, **node.variables)
    assert status == 1
    assert "a part that had been flushed is zeros" in errors


def test_a_killed_node_does_not_start_without_its_flushed_writes(start: Start) -> None:
    node = start(variables={"NUN_DURABILITY": "disk"})
    node.create("d")
    with node.select("d") as client:
        for number in range(300):
            assert client.ask(f"set k{number} value") == [OK]
    node.kill()
    (log,) = node.data.glob("*.seg")
    content = log.read_bytes()
    log.write_bytes(content[:8192].ljust(len(content), b"\0"))
    status, _, errors = run_to_end(cwd=node.directory, **node.variables)
    assert status == 1
    assert "a part that had been flushed is zeros" in errors


def test_the_start_reports_and_applies_a_write_that_had_waited_for_a_flush(start: Start) -> None:
    node = start()
    node.create("d")
    with node.select("d") as client:
        assert client.ask("set a 1") == [OK]
    node.kill()
    log = FileOplog(DiskFiles(str(node.data)), 1)
    log.open()
    last = list(log.read(0))[-1][-1]
    entry = structs.replace(last, index=last.index + 1, stamp=last.stamp + 1, key=b"b")
    log.append(log.last.epoch, [entry], committed=last.index)
    log.close()
    node.start()
    assert "with 1 key " in node.log
    assert "; 1 more will be replayed" in node.log
    with node.select("d") as client:
        assert client.ask("get b") == [b"value 1\n", OK]


def test_a_torn_last_record_is_truncated_with_a_warning(start: Start) -> None:
    node, log = _filled(start)
    os.truncate(log, log.stat().st_size - 3)
    node.start()
    assert re.search(r" warn .*incomplete last record", node.log)
    with node.select("d") as client:
        assert client.ask("get k3") == [b"value value-3\n", OK]
        assert client.ask("get k4") == [b"value <Empty>\n", OK]
        assert client.ask("set k4 again") == [OK]
    assert node.stop() == 0
    node.start()
    assert contents(node)["k4"] == "again"


def test_a_damaged_log_is_refused_in_one_sentence_and_left_as_it_is(start: Start) -> None:
    node, log = _filled(start)
    content = bytearray(log.read_bytes())
    content[content.index(b"value-1")] ^= 1
    log.write_bytes(content)
    before = {one.name: one.read_bytes() for one in node.data.iterdir()}
    for _ in range(2):
        status, output, errors = run_to_end(cwd=node.directory, **node.variables)
        assert (status, output) == (1, "")
        assert "Traceback" not in errors
        (sentence,) = [line for line in errors.splitlines() if " critical " in line]
        assert re.search(r"oplog-\d+\.seg is damaged at byte \d+: ", sentence)
        assert "value-1" not in errors
        assert {one.name: one.read_bytes() for one in node.data.iterdir()} == before


def test_a_damaged_snapshot_is_refused_in_one_sentence(start: Start) -> None:
    node, _ = _filled(start)
    node.start()
    assert node.stop() == 0
    held = [one for one in node.data.iterdir() if b"value-1" in one.read_bytes()]
    (snapshot,) = [one for one in held if one.suffix != ".seg"]
    content = bytearray(snapshot.read_bytes())
    content[content.index(b"value-1")] ^= 1
    snapshot.write_bytes(content)
    status, output, errors = run_to_end(cwd=node.directory, **node.variables)
    assert (status, output) == (1, "")
    assert "Traceback" not in errors
    (sentence,) = [line for line in errors.splitlines() if " critical " in line]
    assert f"{snapshot.name} is damaged at byte" in sentence


# -- a full disk -----------------------------------------------------------------------------------


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 1 MiB."""
    if os.geteuid() != 0 or shutil.which("mount") is None:
        pytest.skip("mounting a small file system takes root")
    place = tmp_path / "small"
    place.mkdir()
    command = ["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", str(place)]
    mounted = subprocess.run(command, capture_output=True, text=True)
    if mounted.returncode:
        pytest.skip(f"no small file system can be mounted: {mounted.stderr.strip()}")
    try:
        yield place
    finally:
        subprocess.run(["umount", "--lazy", str(place)], check=True)


def fill_up(path: Path) -> None:
    """Write a file until its disk is full."""
    with contextlib.suppress(OSError), path.open("wb", buffering=0) as file:
        while True:
            file.write(bytes(4096))
    assert shutil.disk_usage(path.parent).free == 0


FULL = f"error storage unavailable: {os.strerror(errno.ENOSPC)} \n".encode()


def test_a_full_disk_refuses_writes_while_reads_and_watches_continue(
    small_disk: Path, tmp_path: Path
) -> None:
    ballast = small_disk / "ballast"
    ballast.write_bytes(bytes(400 << 10))
    node = Process(tmp_path / "node", variables={"NUN_DBS_DIR": str(small_disk / "dbs")})
    with node:
        node.create("d")
        client, watcher, frames = node.select("d"), node.select("d"), node.ws()
        assert frames.ask("use-db d tok") == [OK]
        assert watcher.ask("watch k") == [OK]
        assert watcher.ask("watch $connections") == [OK]
        assert client.ask("set k before") == [OK]
        assert watcher.line() + watcher.line() == b"changed k before\nchanged-version k 0 before\n"
        written = 0
        while (response := client.ask(f"set filler{written} {'x' * 20_000}")) == [OK]:
            written += 1
            assert written < 100, "the disk does not get full"
        assert response == [FULL]
        # Small writes fill the remaining space, and then fail too, on every transport.
        for small in ("set small " + "y" * 100, "set s"):
            while client.ask(small) == [OK]:
                pass
        assert client.ask("set k lost") == [FULL]
        assert client.ask("increment n") == [FULL]
        assert client.ask("remove k") == [FULL]
        assert frames.ask("set k lost") == [FULL]
        assert node.post("use-db d tok; set k lost; get k") == (
            "empty;storage unavailable: No space left on device;value before\n"
        )
        assert client.ask("get k") == [b"value before\n", OK]
        assert node.admin("create-db other tok").startswith(
            "valid auth\n;storage unavailable: No space left on device"
        )
        assert node.admin("snapshot true d").startswith("valid auth\n;storage unavailable: ")
        # Of several pipelined commands, only the write is refused.
        client.send(b"get k\nset k lost\nget k\n")
        value = [b"value before\n", OK]
        assert [client.response() for _ in range(3)] == [value, [FULL], value]
        # Watches still work on a full disk. A new connection changes `$connections`, which is not
        # stored, so the watcher gets that event. It must get none for the refused writes to `k`.
        with node.select("d"):
            lines = []
            while not lines or not lines[-1].startswith(b"changed-version $connections 5 "):
                lines.append(watcher.line())
                assert len(lines) < 100
            assert not any(b"changed k" in line or b"removed" in line for line in lines)
        ballast.unlink()
        wait_until(lambda: client.ask("set k after") == [OK], "room on the disk")
        received = b""
        while not received.endswith(b"changed-version k 1 after\n"):
            line = watcher.line()
            received += b"" if b"$connections" in line else line
        assert received == b"changed k after\nchanged-version k 1 after\n"
        wait_until(lambda: "No space left on device" in node.log, "the log line")
        assert "Traceback" not in node.log
        held = contents(node)
        assert node.stop() == 0
        node.start()
        assert contents(node) == held
        assert len(held) >= written
        no_trace_of_trouble(node.log)


def test_a_node_stops_and_starts_on_a_full_disk(small_disk: Path, tmp_path: Path) -> None:
    ballast = small_disk / "ballast"
    node = Process(tmp_path / "node", variables={"NUN_DBS_DIR": str(small_disk / "dbs")})
    with node:
        node.create("d")
        with node.select("d") as client:
            assert client.ask("set k kept") == [OK]
            fill_up(ballast)
            while client.ask("set filler " + "x" * 1_000) == [OK]:
                pass
        assert node.stop() == 0
        assert "Traceback" not in node.log
        node.start()
        with node.select("d") as client:
            assert client.ask("get k") == [b"value kept\n", OK]
            assert client.ask("set k lost") == [FULL]
            ballast.unlink()
            wait_until(lambda: client.ask("set k after") == [OK], "room on the disk")
        assert node.stop() == 0


# -- one node per directory ------------------------------------------------------------------------


def test_a_second_node_on_the_same_directory_is_refused(node: Process) -> None:
    node.create("d")
    status, output, errors = run_to_end(cwd=node.directory, **node.variables)
    assert (status, output) == (1, "")
    assert "Traceback" not in errors
    (sentence,) = [line for line in errors.splitlines() if " critical " in line]
    assert "is used by another process" in sentence
    with node.select("d") as client:
        assert client.ask("set k 1") == [OK]
    with socket.create_connection(node.address("TCP"), LIMIT):
        pass
    node.kill()
    node.start()
    assert contents(node) == {"k": "1"}
