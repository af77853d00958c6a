"""The guides' promises about checkpoints, an engine that has lost entries, and cluster secrets."""

import os
import re
import signal
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from nuntwist.client import connect
from tests.support.processes.command_line import nun_db, url
from tests.support.processes.harness import (
    PASSWORD,
    ROOT,
    USER,
    Process,
    no_trace_of_trouble,
    wait_until,
)
from tests.support.processes.ports import free_ports
from tests.support.processes.workers import worker_of
from tests.support.servers import nats
from tests.support.servers.postgresql import Postgres

EMPTY_ENGINE = "TRUNCATE nuntwist_entries; UPDATE nuntwist_heads SET last = 0, confirmed = 0"


@pytest.fixture(params=["nats", "postgresql"])
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    if request.param == "nats":
        with nats.single(tmp_path) as server:
            yield nats.url_of(server.port)
    else:
        with Postgres() as postgres:
            yield postgres.url


def primary(stack: ExitStack, engine: str, directory: Path, **other: str) -> Process:
    """Start a node, and wait until it is the primary."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    variables = {"NUN_OPLOG": engine, "NUN_TCP_ADDR": address, "NUN_EXTERNAL_ADDR": address}
    node = stack.enter_context(Process(directory, variables=variables | other))
    wait_until(lambda: "(self):Primary" in node.admin("cluster-state"), "a primary")
    return node


@pytest.mark.sample(1)
def test_a_node_without_a_disk_starts_from_a_checkpoint(engine: str, tmp_path: Path) -> None:
    with ExitStack() as stack:
        first = primary(stack, engine, tmp_path / "first", NUN_MAX_OP_LOG_SIZE="8MiB")
        first.create("d")
        with connect(url(first), "d", token="tok") as db:
            db.set("early", 1)
            for count in (1, 2, 3):
                for _ in range(2):
                    db.set("large", str(count) * 900_000)
                wait_until(lambda n=count: first.log.count("a checkpoint of") >= n, "a checkpoint")
            db.set("late", 2)
        first.kill()
        second = primary(stack, engine, tmp_path / "second")
        with connect(url(second), "d", token="tok") as db:
            assert [db.get(key) for key in ("early", "large", "late")] == [1, "3" * 900_000, 2]
        wait_until(
            lambda: "loads a checkpoint: the engine has trimmed" in second.log, "the log line"
        )
        no_trace_of_trouble(first.log + second.log)


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_restarted", [False, True])
def test_the_data_of_a_node_survives_an_emptied_engine(is_restarted: bool, tmp_path: Path) -> None:
    with ExitStack() as stack:
        postgres = stack.enter_context(Postgres())
        old = primary(stack, postgres.url, tmp_path / "old")
        old.create("d")
        with connect(url(old), "d", token="tok") as db:
            db.set("k", "kept")
            if is_restarted:
                # After a kill, a node cannot know whether its last batch of writes was committed.
                # Make one more write, so that `k` is not in that batch.
                db.set("last", "batch")
        if is_restarted:
            old.kill()
        postgres.sql(EMPTY_ENGINE)
        if is_restarted:
            old.start()
        wait_until(lambda: "ends at entry 0" in old.log, "the node to notice")
        file, admin = str(tmp_path / "all.nun"), {"NUN_USER": USER, "NUN_PWD": PASSWORD}
        assert nun_db("backup", file, NUN_URL=url(old), **admin).returncode == 0
        new = primary(stack, postgres.url, tmp_path / "new", NUN_SET_NAME="second")
        assert nun_db("restore", file, NUN_URL=url(new), **admin).returncode == 0
        with connect(url(new), "d", token="tok") as db:
            assert db.get("k") == "kept"


def test_the_guide_recovers_a_node_with_a_worker_and_an_uncommitted_write(tmp_path: Path) -> None:
    def run(pattern: str, node: Process) -> str:
        """Run a command of the guide."""
        (words,) = re.findall(rf"`nun-db (--\w+ \w+ {pattern})`", guide)
        option, _, *rest = words.replace("all.nun", str(tmp_path / "all.nun")).split()
        ended = nun_db(option, url(node), *rest, NUN_USER=USER, NUN_PWD=PASSWORD)
        assert ended.returncode == 0, ended
        return ended.stdout

    guide = (ROOT / "docs/operations/engine-runbooks.md").read_text()
    with ExitStack() as stack:
        postgres = stack.enter_context(Postgres())
        old = primary(stack, postgres.url, tmp_path / "old", NUN_WORKERS="2")
        old.create("d")
        worker, client = worker_of(old), stack.enter_context(old.select("d"))
        client.ask("set k kept")
        postgres.sql(EMPTY_ENGINE)
        client.send(b"set unknown 1\n")
        wait_until(lambda: "this node still has them" in old.log, "the loss marker")
        assert nun_db("accept-loss", NUN_OPLOG=postgres.url).returncode == 0
        # A node with an empty directory starts a new replica set in the emptied PostgreSQL
        # database. When the old node's worker restarts, it finds that unrelated log there and must
        # report it.
        primary(stack, postgres.url, tmp_path / "stray")
        os.kill(worker, signal.SIGKILL)
        wait_until(lambda: "another history than its main process" in old.log, "the new worker")
        run("backup all.nun", old)
        new = primary(stack, postgres.url, tmp_path / "new", NUN_SET_NAME="second")
        run("restore all.nun", new)
        assert "value kept" in new.post("use-db d tok; get k")
        assert old.log.count("accepts clients") == 1


@pytest.mark.sample(1)
def test_a_node_with_another_password_exits_unless_it_has_the_previous_secret(
    engine: str, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        production = primary(stack, engine, tmp_path / "production")
        production.create("d")
        production.post("use-db d tok; set k confidential")
        assert production.stop() == 0
        variables = {"NUN_OPLOG": engine, "NUN_PWD": "another-password"}
        other = Process(tmp_path / "other", variables=variables)
        stack.push(other)
        other.launch()
        assert other.wait() == 1
        assert "has another secret than this node" in other.log
        assert "is ready" not in other.log
        no_trace_of_trouble(other.log, ["another secret"])
        files = [path for path in other.data.rglob("*") if path.is_file()]
        assert not any(b"confidential" in path.read_bytes() for path in files)

        other.variables["NUN_PREVIOUS_CLUSTER_SECRET"] = f"{USER}:{PASSWORD}"
        other.start()
        wait_until(lambda: "is ready" in other.log, "the node")
        assert "value confidential" in other.post("use-db d tok; get k")
        assert PASSWORD not in other.log
        production.launch()
        assert production.wait() == 1
