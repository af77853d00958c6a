"""Each conversation recorded from NunDB gets the recorded responses from an in-memory node."""

import json
import pathlib
import re

import pytest

from nuntwist.testing import Connection, FrameConnection, LineConnection, MemoryNode

GOLDEN = pathlib.Path(__file__).parents[4] / "recorded/nundb_conversations"
MASKS = (
    (r"\d{12,}", "OPID"),
    (r"process_id: \d+", "process_id: N"),
    (r"127\.0\.0\.1:\d+", "ADDR"),
    (r"op_log_file_size: \d+", "op_log_file_size: N"),
    (r"moving_avg: [\d.]+", "moving_avg: F"),
    (r"commands-list ,[a-z,-]+", "commands-list"),
)


def mask(responses: object) -> str:
    """Return the responses as text, with ids, sizes, times and ports masked."""
    text = json.dumps(responses)
    for pattern, name in MASKS:
        text = re.sub(pattern, name, text)
    return text


def collect(connections: dict[str, Connection]) -> dict[str, list[str]]:
    received = {}
    for name, connection in connections.items():
        if isinstance(connection, LineConnection):
            texts = connection.received().splitlines(keepends=True)
        else:
            assert isinstance(connection, FrameConnection)
            texts = connection.received()
        if texts:
            received[name] = texts
    return received


@pytest.mark.parametrize("name", sorted(path.name for path in GOLDEN.glob("*.jsonl")))
def test_a_recorded_conversation_gets_the_recorded_responses(name: str) -> None:
    node = MemoryNode(user="admin", password="s3cr3t-pwd")
    connections: dict[str, Connection] = {}
    steps = [json.loads(line) for line in (GOLDEN / name).read_text().splitlines()]
    assert len(steps) > 10
    for step in steps:
        who, how, text = step["conn"], step["by"], step["send"]
        if how == "close":
            connections.pop(who).close()
            received = collect(connections)
        elif how == "http":
            response = node.post(text)
            received = {**collect(connections), who: [response]}
        else:
            if who not in connections:
                connections[who] = node.tcp() if how == "tcp" else node.ws()
            connection = connections[who]
            assert isinstance(connection, (LineConnection, FrameConnection))
            connection.send(text)
            received = collect(connections)
        assert mask(received) == mask(step["got"]), f"{who} by {how}: {text!r}"
