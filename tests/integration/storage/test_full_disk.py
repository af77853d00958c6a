"""Real nodes on a file system of 16 MiB that becomes full."""

import os
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.processes.harness import OK, Lines, Process, no_trace_of_trouble, wait_until
from tests.support.processes.replica_set import Nodes

SIZE = 16 << 20
VALUE = "x" * 60_000
AGAIN = 0.1
"""The seconds that a client waits before it retries a refused write."""
WITHIN = 30.0
"""The seconds within which writes must resume once there is space. It takes about one."""
TROUBLE = (
    "new writes are refused, because the disk is full",
    "a snapshot could not be written",
)


@contextmanager
def small_disk(place: Path) -> Iterator[Path]:
    """A file system of 16 MiB."""
    if os.geteuid() != 0 or shutil.which("mount") is None:
        pytest.skip("mounting a small file system takes root")
    place.mkdir(parents=True)
    command = ["mount", "-t", "tmpfs", "-o", f"size={SIZE}", "tmpfs", str(place)]
    mounted = subprocess.run(command, capture_output=True, text=True)
    if mounted.returncode:
        pytest.skip(f"no small file system can be mounted: {mounted.stderr.strip()}")
    try:
        yield place
    finally:
        subprocess.run(["umount", "--lazy", str(place)], check=True)


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with small_disk(tmp_path / "disk") as place:
        yield place


def fill(disk: Path) -> None:
    """Fill the free space of a disk, as another program might."""
    with suppress(OSError), open(disk / "ballast", "ab", buffering=0) as file:
        while True:
            file.write(bytes(1 << 16))


class Persistent(threading.Thread):
    """A client that writes continuously, and retries each refused write.

    :ivar saved: the acknowledged keys and values.
    :ivar refused_at: the monotonic time of the last refused write.
    :ivar taken_at: the monotonic time of the last acknowledged write.
    :ivar ended: the error that stopped the client, if any.
    """

    def __init__(self, node: Process, name: str) -> None:
        super().__init__(daemon=True)
        self.client = node.select("d")
        self.saved: dict[str, str] = {}
        self.refused_at = self.taken_at = 0.0
        self.responses: set[bytes] = set()
        self.stopping = False
        self.pause = 0.0
        self.ended: BaseException | None = None
        self._key = name

    def run(self) -> None:
        """Write until ``stopping`` is set."""
        try:
            number = tried = 0
            while not self.stopping:
                # Each attempt has its own value, so that a refused write that was stored is
                # detected.
                tried += 1
                key, value = f"{self._key}-{number}", f"{tried}-{VALUE}"
                (response,) = self.client.ask(f"set {key} {value}")
                if response == OK:
                    self.saved[key] = value
                    self.taken_at = time.monotonic()
                    number += 1
                    time.sleep(self.pause)
                else:
                    self.responses.add(response)
                    self.refused_at = time.monotonic()
                    time.sleep(AGAIN)
        except (OSError, AssertionError) as error:
            self.ended = error

    def is_refused(self) -> bool:
        """Return whether the writes have been refused for several attempts in a row."""
        return self.refused_at > self.taken_at + 3 * AGAIN


def values(client: Lines, names: list[str]) -> dict[str, str]:
    """Return the values of some keys."""
    client.send("".join(f"get {name}\n" for name in names).encode())
    found = {}
    for name in names:
        value, closing = client.response()
        assert closing == OK
        found[name] = value.decode().removeprefix("value ").removesuffix("\n")
    return found


def names_of(client: Lines) -> list[str]:
    (listed, _) = client.ask("keys")
    names = [name for name in listed.decode().strip("\n").removeprefix("keys ").split(",") if name]
    return [name for name in names if name != "$connections"]


@pytest.mark.parametrize("durability", ["os", "interval", "disk"])
def test_a_full_disk_refuses_writes_and_they_resume_when_space_is_freed(
    disk: Path, tmp_path: Path, durability: str
) -> None:
    ballast = disk / "ballast"
    ballast.write_bytes(bytes(SIZE // 2))
    variables = {"NUN_DBS_DIR": str(disk / "dbs"), "NUN_DURABILITY": durability}
    with Process(tmp_path / "node", variables=variables) as node:
        node.create("d")
        reader, watcher = node.select("d"), node.select("d")
        assert watcher.ask("watch $connections") == [OK]
        assert reader.ask("set there before") == [OK]
        writers = [Persistent(node, f"writer{number}") for number in range(3)]
        for writer in writers:
            writer.start()
        wait_until(lambda: all(one.is_refused() for one in writers), "a full disk")
        saved = sum(len(one.saved) for one in writers)
        assert saved > SIZE // 4 // len(VALUE)
        for writer in writers:
            assert all(b"storage unavailable: " in response for response in writer.responses)
        # Reads and watches still work.
        assert reader.ask("get there") == [b"value before\n", OK]
        for writer in writers:
            # Check each writer's last acknowledged write. A writer that started late may have none.
            last = list(writer.saved)[-1:]
            assert values(reader, last) == {name: writer.saved[name] for name in last}
        assert reader.ask("watch there") == [OK]
        with node.select("d"):
            lines = [watcher.line()]
            while not lines[-1].startswith(b"changed $connections 6"):
                lines.append(watcher.line())
        assert "writes: refused" in node.admin("oplog-state")
        for writer in writers:
            # Slow the writers down, or the disk may be full again before each of them has written.
            writer.pause = 0.05
        freed = time.monotonic()
        ballast.unlink()
        wait_until(lambda: all(one.taken_at > freed for one in writers), "writes to go on", WITHIN)
        wait_until(lambda: sum(len(one.saved) for one in writers) > saved + 30, "more writes")
        for writer in writers:
            writer.stopping = True
            writer.join(WITHIN)
            assert (writer.is_alive(), writer.ended) == (False, None)
        assert "writes: taken" in node.admin("oplog-state")
        expected = {"there": "before"}
        for writer in writers:
            expected |= writer.saved
        assert values(reader, names_of(reader)) == expected
        no_trace_of_trouble(node.log, allowed=TROUBLE)
        for end in (node.kill, node.stop):
            end()
            node.start()
            with node.select("d") as client:
                assert values(client, names_of(client)) == expected
        no_trace_of_trouble(node.log)


def writes(node: Process) -> bool:
    """Return whether a node accepts a write that needs new disk blocks."""
    with node.select("d") as client:
        return client.ask(f"set large {VALUE}") == [OK]


def reads(node: Process) -> bool:
    with node.select("d") as client:
        return client.ask("get large") == [f"value {VALUE}\n".encode(), OK]


def test_a_node_starts_on_a_full_disk(disk: Path, tmp_path: Path) -> None:
    with Process(tmp_path / "node", variables={"NUN_DBS_DIR": str(disk / "dbs")}) as node:
        node.create("d")
        assert writes(node)
        # Start twice on the full disk. The first time, the node can still free the disk space that
        # it keeps in reserve. The second time, that reserve is gone.
        for _ in range(2):
            node.kill()
            fill(disk)
            node.start()
            assert reads(node)
            wait_until(lambda: not writes(node), "a refusal")
        (disk / "ballast").unlink()
        wait_until(lambda: writes(node), "writes to go on", WITHIN)


def test_a_replica_set_survives_one_full_disk_and_recovers_from_three(tmp_path: Path) -> None:
    with ExitStack() as stack:
        nodes = stack.enter_context(Nodes(tmp_path, NUN_WRITE_CONCERN="majority"))
        processes = nodes.processes
        disks = [stack.enter_context(small_disk(process.data)) for process in processes]
        first = nodes.form()
        other = processes[first - 1]
        other.create("d")
        fill(disks[first])
        wait_until(lambda: writes(other) and nodes.primary() != first, "another primary", WITHIN)

        for one in disks:
            fill(one)
        wait_until(lambda: not writes(other), "a refusal")
        for one in disks:
            fill(one)
        nodes.kill(first)
        nodes.start(first)
        assert reads(other)
        assert not any(writes(process) for process in processes if process is not processes[first])
        with processes[first].tcp() as client:
            # Without a primary the restarted node cannot catch up, and says so.
            assert client.ask("use-db d tok")[0].startswith(b"error unavailable: ")

        for one in disks:
            (one / "ballast").unlink()
        wait_until(lambda: nodes.role(first) != "StartingUp", "a primary", WITHIN)
        nodes.wait_until_equal()
        wait_until(lambda: all(map(writes, processes)), "writes on all nodes", WITHIN)
        assert all(map(reads, processes))
