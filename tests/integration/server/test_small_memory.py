"""With the default settings, a node with little memory refuses writes before it runs out."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from tests.support.processes.harness import OK, PASSWORD, USER, Process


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
        with node.select("app") as client:
            assert value.encode() in client.ask(f"get k{stored - 1}")[0]
            assert b"the memory of the node is full" in client.ask(f"set more {value}")[0]
