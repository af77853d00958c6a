"""Replays the recorded conversations of NunDB against a real node."""

import importlib.util
import json
from pathlib import Path
from types import ModuleType
from typing import Any

from tests.support.processes.harness import (
    LIMIT,
    OK,
    ROOT,
    Process,
    wait_until,
)

GOLDEN = sorted((ROOT / "tests/recorded/nundb_conversations").glob("*.jsonl"))


def _transcript() -> ModuleType:
    """Import the script that records and replays conversations, which is not in a package."""
    path = ROOT / "tests/recorded/nundb_conversations" / "transcript.py"
    spec = importlib.util.spec_from_file_location("transcript", path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


class Player:
    """Replays a conversation step by step.

    The recording script waits until the connections are quiet. This class waits for the expected
    messages instead, which is faster and deterministic. An extra message is detected in the next
    step, or at the end.
    """

    def __init__(self, node: Process) -> None:
        self._transcript = _transcript()
        self._ports = {
            kind: node.address(what)[1]
            for kind, what in (("ws", "WebSocket"), ("http", "HTTP"), ("tcp", "TCP"))
        }
        self._connections: dict[str, Any] = {}
        self._ids: list[str] = []

    def step(self, row: dict[str, Any], limit: float = LIMIT) -> None:
        """Run one step, and compare the received messages with the recorded ones."""
        name, kind = row["conn"], row["by"]
        received: dict[str, list[str]] = {}
        text = row["send"]
        for number, one in enumerate(self._ids, 1):
            text = text.replace(f"@{number}", one)
        if kind == "close":
            self._connections.pop(name).s.close()
        elif kind == "http":
            received[name] = [self._transcript.post(self._ports, text)]
        else:
            self._connection(name, kind).send(text)
        wanted = [row["got"], *row.get("or", [])]
        try:
            wait_until(lambda: self._fits(received, wanted), "the answer", limit)
        except AssertionError:
            raise AssertionError(
                f"{name} {kind} {text!r}\ngot  {received}\nwant {wanted}"
            ) from None
        for found in self._transcript.re.findall(r"\d{12,}", json.dumps(received)):
            if found not in self._ids:
                self._ids.append(found)

    def _fits(self, got: dict[str, list[str]], wanted: list[dict[str, list[str]]]) -> bool:
        for name, connection in self._connections.items():
            connection.poll()
            # Over TCP, only a part of a line may have arrived so far.
            if connection.kind == "ws" or connection.buf.endswith(b"\n"):
                messages = connection.take()
                if messages:
                    got.setdefault(name, []).extend(messages)
        # The script compares JSON texts, but any of the connections may receive its messages first.
        by_connection = sorted(got.items())
        return any(self._transcript.same(by_connection, sorted(one.items())) for one in wanted)

    def _connection(self, name: str, kind: str) -> Any:
        if name not in self._connections:
            connection = self._transcript.Conn(kind, self._ports)
            self._connections[name] = connection
            if kind == "tcp":
                wait_until(lambda: connection.poll() and connection.buf == OK, "the greeting")
                connection.buf = b""
        return self._connections[name]

    def end(self) -> None:
        """Assert that no unexpected message has arrived, and close the connections."""
        assert self._transcript.settle(self._connections) == {}
        for connection in self._connections.values():
            connection.s.close()


def replay(node: Process, path: Path) -> None:
    """Assert that a node responds as in one recorded conversation."""
    rows = [json.loads(line) for line in path.read_text().splitlines() if line.strip()]
    player = Player(node)
    for row in rows:
        player.step(row)
    player.end()
