"""Real nodes whose engine (the external store of their log) serves reads but refuses appends."""

from collections.abc import Callable
from functools import partial
from pathlib import Path

from tests.support.processes.command_line import CREDENTIALS, fetch, nun_db, url
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import Process, wait_until
from tests.support.processes.ports import free_ports
from tests.support.servers import nats
from tests.support.servers.postgresql import Postgres, url_of

OK = [b"ok \n"]


def start_set(start: Start, engine: str) -> tuple[Process, Process]:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    primary = start(variables={"NUN_OPLOG": engine, "NUN_TCP_ADDR": address})
    reader = start("--role", "reader", variables={"NUN_OPLOG": engine})
    wait_until(partial(responds, reader, 200), "the set")
    primary.create("d")
    return primary, reader


def responds(node: Process, status: int) -> bool:
    return fetch(node, "/readyz")[0] == status


def refuses_until(
    nodes: tuple[Process, Process], detail: str, repair: Callable[[], object]
) -> None:
    primary, reader = nodes
    with reader.select("d") as client:
        assert b"the engine refuses writes" in client.ask("set large " + "x" * 300_000)[0]
    for node in nodes:
        assert fetch(node, "/readyz") == (503, "not ready: the engine refuses writes\n")
        assert "\nnuntwist_takes_writes 0.0\n" in fetch(node, "/metrics")[1]
        assert "the engine refuses writes" in node.post("use-db d tok; set k 1")
    ended = nun_db("--host", url(reader), *CREDENTIALS, "status")
    assert (ended.returncode, detail in ended.stdout) == (1, True), ended
    repair()
    for node in nodes:
        wait_until(partial(responds, node, 200), "the recovery")
        with node.select("d") as client:
            assert client.ask("set k 2") == OK
    assert primary.log.count("has claimed epoch") == 1


def test_nodes_refuse_writes_while_a_nats_stream_limit_is_exceeded(
    start: Start, tmp_path: Path
) -> None:
    with nats.single(tmp_path) as server:
        nodes = start_set(start, nats.url_of(server.port))
        (stream,) = [
            one for one in server.ask("$JS.API.STREAM.NAMES", {})["streams"] if "entries" in one
        ]
        config = server.ask(f"$JS.API.STREAM.INFO.{stream}", {})["config"]
        update = partial(server.ask, f"$JS.API.STREAM.UPDATE.{stream}")
        for limit, detail in (("max_bytes", "maximum bytes"), ("max_msg_size", "message size")):
            update(config | {limit: 200_000})
            refuses_until(nodes, detail, partial(update, config))


def test_nodes_refuse_writes_while_postgresql_is_read_only(start: Start) -> None:
    with Postgres() as server:
        nodes = start_set(start, url_of(server.port))
        server.configure("default_transaction_read_only", "on")
        refuses_until(
            nodes, "read-only", partial(server.configure, "default_transaction_read_only", "off")
        )
