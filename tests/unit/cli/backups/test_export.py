"""``nun-db export``: its lines and its exit statuses."""

import io
import json
import os
import sys
from pathlib import Path

import pytest

from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.archive_nodes import fresh, net, node
from tests.support.memory_nodes.fake_node import Network, Run, is_refused, run

__all__ = ["fresh", "net", "node", "run"]


def test_an_export_writes_one_json_line_per_key(run: Run) -> None:
    done = run("-h", "http://a", "export", "--db", "d", "x.jsonl")
    lines = Path("x.jsonl").read_bytes().decode().splitlines()
    assert done.out == f"2,500 keys, {os.path.getsize('x.jsonl'):,} bytes in T s\n"
    entries = {entry["key"]: entry for entry in map(json.loads, lines)}
    assert len(entries) == len(lines) == 2_500
    assert entries["key-8"] == {"key": "key-8", "value": "v;8", "version": 0}
    assert '{"key": "key-7", "value": "é", "version": 42}' in lines
    everything = run("-h", "http://a", "export", "--db", "d", "--all", "-")
    assert '{"key": "$$token", "value": "$scrypt$' in everything.out
    assert everything.err.startswith("2,501 keys, ")
    is_refused(run("-h", "http://a", "export", "--db", "d", "x.jsonl"), "already exists")


def test_an_export_into_a_closed_pipe_ends_cleanly(
    run: Run, net: Network, node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Gone(io.BytesIO):
        def write(self, data: object) -> int:
            raise BrokenPipeError

        def fileno(self) -> int:
            return os.open(os.devnull, os.O_WRONLY)

    class Output:
        buffer = Gone()
        fileno = buffer.fileno

        def isatty(self) -> bool:
            return False

        def flush(self) -> None:
            pass

    monkeypatch.setattr(sys, "stdout", Output())
    assert run("-h", "http://a", "export", "--db", "d", "-").status == 0
    assert net.sent("backup-drop") == 1
    assert not node.node.archives.backups._under_way


def test_an_export_escapes_what_a_terminal_would_obey(run: Run, node: MemoryNode) -> None:
    text = "é\x9b2J\u202e\x7f\U000e0041"
    node.admin("create-db odd t", "use-db odd t", f"set k{text} {text}")
    (line,) = run("-h", "http://a", "export", "--db", "odd", "-").out.splitlines()
    assert line.isprintable()
    assert json.loads(line) == {"key": f"k{text}", "value": text, "version": 0}
