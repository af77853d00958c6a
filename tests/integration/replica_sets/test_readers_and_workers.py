"""Readers and worker processes offer clients every feature of a primary.

A reader is a node that never becomes the primary. The tests run both with the built-in Bully
election and with an external log store (an engine).
"""

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from itertools import permutations
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import psutil
import pytest

from nuntwist.client import Admin, Database, Forbidden, connect
from tests.support.processes.command_line import nun_db, url
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import (
    LIMIT,
    OK,
    PASSWORD,
    ROOT,
    TEXT,
    USER,
    Process,
    frame,
    no_trace_of_trouble,
    wait_until,
)
from tests.support.processes.ports import free_ports
from tests.support.processes.workers import on_worker, paused, worker_of
from tests.support.servers import nats

ENGINE_PASSWORD = "s3cret-of-the-engine"
LOGIN = f"authorization {{ user: shop, password: {ENGINE_PASSWORD} }}"
RULES = """
[auth]
anonymous = "600/hour"

[keys."notes/{id}"]
list = "anyone"
create = "anyone"
owner = "author"
schema = { type = "object" }
"""
LISTENER = """
import os
from twisted.plugin import IPlugin
from zope.interface import implementer
from nuntwist.interfaces import IChangeListener

@implementer(IPlugin, IChangeListener)
class Told:
    name, database, patterns, primary_only = "told", "d", ["told"], False

    def position(self, db):
        return None

    async def changed(self, db, changes):
        if changes.values:
            await db.set(f"heard/{os.getpid()}", True)

told = Told()
"""
SETUP = "from nuntwist.core.operations import presence; presence.NODE_SECONDS = 1.0"


@dataclass
class Nodes:
    """Two members, of which ``first`` is the primary, and a reader with a worker."""

    first: Process
    second: Process
    reader: Process
    end: ExitStack

    def client(self, node: Process, token: str | None = "tok") -> Database:
        return self.end.enter_context(connect(url(node), "d", token=token, timeout=LIMIT))

    def of_worker(self, token: str | None = "tok") -> Database:
        """Connect to the worker of the reader."""
        with paused(self.reader.pid):
            return self.client(self.reader, token)

    def of_reader(self, token: str | None = "tok") -> Database:
        """Connect to the main process of the reader."""
        with paused(worker_of(self.reader)):
            return self.client(self.reader, token)


def fetch(node: Process, path: str) -> str:
    """Return the body of a GET request, or an empty string if it fails with an error status."""
    with suppress(HTTPError), urlopen(url(node) + path, timeout=LIMIT) as response:
        return str(response.read().decode())
    return ""


@pytest.fixture(params=["bully", "nats"])
def kind(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[dict[str, str]]:
    """The settings for each kind of replica set. For the built-in Bully election, the ``nodes``
    fixture adds the addresses of the members."""
    if request.param == "bully":
        yield {}
        return
    with nats.single(tmp_path, LOGIN) as server:
        yield {"NUN_OPLOG": f"nats://shop:{ENGINE_PASSWORD}@127.0.0.1:{server.port}"}


@pytest.fixture
def nodes(kind: dict[str, str], start: Start, tmp_path: Path) -> Iterator[Nodes]:
    plugins = tmp_path / "twisted" / "plugins"
    plugins.mkdir(parents=True)
    (plugins / "told_plugin.py").write_text(LISTENER)
    addresses = [f"127.0.0.1:{port}" for port in free_ports(2)]
    settings = {"NUN_PRESENCE_GRACE": "1", **(kind or {"NUN_REPLICATE_ADDR": ",".join(addresses)})}
    members = [
        start(variables={**settings, "NUN_TCP_ADDR": address}, setup=SETUP) for address in addresses
    ]
    settings |= {"PYTHONPATH": f"{ROOT}:{tmp_path}", "NUN_PLUGINS": "told"}
    reader = start("--role", "reader", "--workers", "2", variables=settings)
    worker_of(reader)
    for node in (*members, reader):
        wait_until(partial(fetch, node, "/readyz"), "the set")
    members.sort(key=lambda one: "(self):Primary" not in one.admin("cluster-state"))
    reader.create("d")
    with ExitStack() as end:
        yield Nodes(members[0], members[1], reader, end)


@pytest.mark.sample(1)
def test_clients_of_a_reader_and_of_its_worker_can_do_everything(nodes: Nodes) -> None:
    direct, of_reader, of_worker = nodes.client(nodes.first), nodes.of_reader(), nodes.of_worker()
    for sender, receiver in permutations((direct, of_reader, of_worker), 2):
        # Each pair has its own topic, because an earlier message may still be on its way.
        topic = f"news/{sender.id}/{receiver.id}"
        with receiver.listen(topic) as news:
            sender.publish(topic, "hello")
            assert news.next(LIMIT).sender == sender.id

    of_worker.set("brief", 1, ttl_ms=100)
    wait_until(lambda: of_worker.get("brief") is None, "the end of the key")

    of_worker.set("told", 1)
    wait_until(lambda: direct.count("heard/*"), "the listener")

    Admin(url(nodes.reader), USER, PASSWORD).set_rules("d", RULES)
    for number, visitor in enumerate((nodes.of_reader(None), nodes.of_worker(None))):
        visitor.set(f"notes/{number}", {})
        assert visitor.get(f"notes/{number}") == {"author": visitor.user}
        with pytest.raises(Forbidden):
            visitor.remove(f"notes/{number}")
        assert nodes.client(nodes.first, visitor.anonymous_token).user == visitor.user

    nodes.reader.admin("create-db judged tok arbiter")
    with on_worker(nodes.reader, "use-db judged tok") as arbiter:
        arbiter.ask("arbiter")
        # The worker forwards the arbiter's registration before these writes, so the primary knows
        # the arbiter once they are acknowledged.
        for value in ("a", "b"):
            arbiter.ask(f"set k {value}")
        nodes.first.post("use-db judged tok; set-safe k 0 c")
        _, number, _, version, *_ = arbiter.text().decode().split()
        assert arbiter.ask(f"resolve {number} judged k {version} d")[-1] == OK
    assert "value d" in nodes.reader.post("use-db judged tok; get k")

    assert list(direct.query("heard/*")) == [f"heard/{nodes.reader.pid}"]


@pytest.mark.sample(1)
def test_watches_and_ephemeral_keys_survive_a_failover_and_a_killed_worker(nodes: Nodes) -> None:
    direct, of_reader, of_worker = nodes.client(nodes.second), nodes.of_reader(), nodes.of_worker()
    of_reader.set("online/reader", 1, ephemeral=True)
    of_worker.set("online/worker", 1, ephemeral=True)
    # The second node may learn of a commit later than the worker that has acknowledged it.
    wait_until(lambda: direct.get("online/worker") is not None, "the keys on the second node")
    versions = [direct.get_versioned(f"online/{name}") for name in ("reader", "worker")]
    assert nodes.first.admin("set-secoundary") == "valid auth\n;empty"
    # Use an expiring key to wait 3.5 s. A new primary that wrongly removed the ephemeral keys would
    # have done so by then.
    direct.set("later", 1, ttl_ms=3500)
    wait_until(lambda: direct.get("later") is None, "the end of the key")
    assert [direct.get_versioned(f"online/{name}") for name in ("reader", "worker")] == versions

    with of_worker.watch("cards/*") as cards:
        cards.next(LIMIT)
        os.kill(worker_of(nodes.reader), signal.SIGKILL)
        direct.set("cards/1", "tea")
        picture = cards.next(LIMIT)
        assert (dict(picture), picture.reset) == ({"cards/1": "tea"}, False)
    assert of_worker.increment("n") == 1
    assert direct.count("online/*") == 2

    nodes.reader.kill()
    wait_until(lambda: direct.count("online/*") == 0, "the end of the ephemeral keys")


def test_nodes_with_workers_on_an_engine_act_as_single_nodes(start: Start, tmp_path: Path) -> None:
    with nats.single(tmp_path, LOGIN) as server:
        engine = {"NUN_OPLOG": f"nats://shop:{ENGINE_PASSWORD}@127.0.0.1:{server.port}"}
        first, second = (
            start("--workers", "2", variables={**engine, "NUN_TCP_ADDR": f"127.0.0.1:{port}"})
            for port in free_ports(2)
        )
        worker_of(first)
        worker = worker_of(second)
        first.create("d")
        for number in range(10):
            first.post(f"use-db d tok; set k {number}")
            with on_worker(second, "use-db d tok") as page:
                assert page.ask("get k")[0] == b"value %d\n" % number
        metrics = fetch(second, "/metrics")
        assert 'nuntwist_has_primary{worker="1"} 1.0' in metrics

        with on_worker(second, "use-db d tok") as page:
            first.kill()
            wait_until(lambda: page.ask("set k new") == [OK], "a write")
        wait_until(partial(fetch, second, "/readyz"), "the node")
        archive = str(tmp_path / "archive")
        for words in (("backup", archive), ("restore", "--force", archive)):
            ended = nun_db("--host", url(second), *words, NUN_USER=USER, NUN_PWD=PASSWORD)
            assert ended.returncode == 0, ended
        assert "value new" in second.post("use-db d tok; get k")

        commands = [" ".join(psutil.Process(pid).cmdline()) for pid in (second.pid, worker)]
        server.pause()
        assert second.stop() == 0
    no_trace_of_trouble(second.log)
    assert second.log.count("single NATS server") == 1
    assert ENGINE_PASSWORD not in "".join([second.log, metrics, *commands])


def test_the_last_node_on_an_engine_finishes_the_writes_of_its_worker_when_it_stops(
    start: Start, tmp_path: Path
) -> None:
    with nats.single(tmp_path) as server:
        engine = {"NUN_OPLOG": nats.url_of(server.port)}
        address = f"127.0.0.1:{free_ports(1)[0]}"
        node = start("--workers", "2", variables={**engine, "NUN_TCP_ADDR": address})
        worker_of(node)
        node.create("d")
        with on_worker(node, "use-db d tok") as page:
            page.socket.sendall(frame(b"increment n") * 1000)
            page.response()
            node.send_signal(signal.SIGTERM)
            responses = [payload for opcode, payload in page.rest() if opcode == TEXT]
        assert (node.wait(), set(responses)) == (0, {OK})
        no_trace_of_trouble(node.log)


def test_messages_pass_between_a_standalone_node_and_its_worker(start: Start) -> None:
    node = start("--workers", "2")
    node.create("d")
    with ExitStack() as end:
        clients = []
        for other_process in (worker_of(node), node.pid):
            with paused(other_process):
                clients.append(
                    end.enter_context(connect(url(node), "d", token="tok", timeout=LIMIT))
                )
        for sender, receiver in permutations(clients):
            with receiver.listen("news") as news:
                sender.publish("news", "hello")
                assert news.next(LIMIT).sender == sender.id
