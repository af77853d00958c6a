"""The database works in a process that cannot import the application layer."""

import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest

from nuntwist.client import Database, Invalid, NotFound, connect
from tests.support.processes.conversations import GOLDEN, replay
from tests.support.processes.harness import (
    LIMIT,
    Process,
    clean_environment,
    no_trace_of_trouble,
)


class DatabaseProcess(Process):
    def launch(self) -> None:
        command = [sys.executable, "-m", "tests.support.processes.database_only"]
        self.spawn(command, clean_environment(**self.variables))


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Process]:
    with DatabaseProcess(tmp_path) as process:
        yield process
        assert process.stop() == 0
        no_trace_of_trouble(process.log)


def open_shop(node: Process) -> Database:
    return connect(f"ws://127.0.0.1:{node.address('WebSocket')[1]}", "shop", token="tok")


@pytest.mark.parametrize("path", GOLDEN, ids=lambda path: path.stem)
def test_it_responds_as_in_the_recorded_conversations(node: Process, path: Path) -> None:
    replay(node, path)


@pytest.mark.smoke
def test_a_json_watch_gets_only_the_writes_that_a_validator_accepts(node: Process) -> None:
    node.create("shop")
    with open_shop(node) as reader, open_shop(node) as writer, reader.watch("prices/*") as watch:
        assert dict(watch.next(timeout=LIMIT)) == {}
        with pytest.raises(Invalid, match="a price cannot be negative"):
            writer.set("prices/tea", -1)
        writer.set("prices/coffee", 3)
        assert dict(watch.next(timeout=LIMIT)) == {"prices/coffee": 3}


def test_it_refuses_a_function_reports_metrics_and_keeps_its_data(node: Process) -> None:
    node.create("shop")
    with open_shop(node) as db:
        with pytest.raises(NotFound, match="no application layer"):
            db.call("order")
        db.set("prices/tea", 2)
    with urlopen(f"http://127.0.0.1:{node.address('HTTP')[1]}/metrics", timeout=LIMIT) as metrics:
        assert b"nuntwist_databases 1" in metrics.read()
    node.kill()
    with open_shop(node.start()) as db:
        assert db.get("prices/tea") == 2
