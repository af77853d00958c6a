"""With the default settings, a node with little memory refuses writes before it runs out."""

import os
import platform
import re
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.processes.harness import OK, PASSWORD, USER, Process, wait_until


@pytest.mark.skipif(shutil.which("prlimit") is None, reason="needs prlimit")
@pytest.mark.parametrize("limit", ["--data=200000000", "--as=850000000"])
def test_a_node_with_full_memory_refuses_writes_but_can_snapshot_and_restart(
    tmp_path: Path, limit: str
) -> None:
    value = os.urandom(50_000).hex()
    with Process(tmp_path, before=["prlimit", limit]) as node:
        node.create("app")
        with node.select("app") as client:
            stored = 0
            while (response := client.ask(f"set k{stored} {value}")) == [OK]:
                stored += 1
            assert b"the memory of the node is full" in response[0]
            assert stored > 100
            client.ask(f"auth {USER} {PASSWORD}")
            assert client.ask("snapshot") == [OK]
        assert node.stop() == 0
        assert "MemoryError" not in node.log
        node.start()
        wait_until(lambda: "% of its memory limit" in node.log, "the warning")
        with node.select("app") as client:
            assert value.encode() in client.ask(f"get k{stored - 1}")[0]
            assert b"the memory of the node is full" in client.ask(f"set more {value}")[0]


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc/net/tcp")
def test_the_kernel_holds_little_for_a_client_that_does_not_read(tmp_path: Path) -> None:
    with Process(tmp_path, variables={"NUN_TOTAL_MEMORY": "256MiB"}) as node:
        wait_until(lambda: "memory budget of 256 MiB" in node.log, "the budget")
        node.create("app")
        with node.select("app") as writer, node.select("app") as watcher:
            watcher.ask("watch large")
            for number in range(30):
                assert writer.ask(f"set large {number}{'x' * 100_000}") == [OK]
            ports = watcher.socket.getpeername()[1], watcher.socket.getsockname()[1]
            pattern = r":{:04X} \w+:{:04X} 01 (\w+):".format(*ports)
            queued = re.findall(pattern, Path("/proc/net/tcp").read_text())[0]
            assert int(queued, 16) < 256 << 10


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="tunes the allocator of glibc")
def test_the_buffers_of_scrypt_are_returned_to_the_system(tmp_path: Path) -> None:
    with Process(tmp_path) as node:
        before = node.memory()
        for number in range(4):
            node.create(f"app{number}")
        assert node.memory() - before < 12 << 20
