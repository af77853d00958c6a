"""Nodes that a program builds in Python share its process with other services."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes.harness import LIMIT, clean_environment
from tests.support.processes.ports import free_ports

SET_OF_THREE = """
import gc, signal, sys
import nuntwist
assert "twisted" not in sys.modules

from twisted.application.service import MultiService
from twisted.internet import task, threads
from twisted.logger import globalLogPublisher
from urllib.request import urlopen
from nuntwist import NodeConfig, NodeService
from nuntwist.interfaces import IOplog
from nuntwist.local_password import password_file, read_password
from nuntwist.plugins import FileOplog
from twisted.python.components import proxyForInterface

def narrow_log(*arguments):
    return proxyForInterface(IOplog)(FileOplog(*arguments))

def process():
    handlers = [signal.getsignal(n) for n in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)]
    observers = [o for o in globalLogPublisher._observers if type(o).__name__ != "AuditFile"]
    return handlers, gc.get_threshold(), gc.get_freeze_count(), observers

async def ask(reactor, port, commands, expected):
    login = f"auth nun {read_password(password_file())};".encode()
    post = lambda: urlopen(f"http://127.0.0.1:{port}/", login + commands).read()
    while expected not in await threads.deferToThread(post):
        await task.deferLater(reactor, 0.05)

async def main(reactor):
    await task.deferLater(reactor, 0)
    before, ports = process(), sys.argv[1:]
    members = [f"127.0.0.1:{port}" for port in ports[:3]]
    parent = MultiService()
    for number, address in enumerate(members):
        config = NodeConfig(
            dbs_dir=f"node-{number}", tcp_endpoints=[address], replicate_addresses=members,
            http_endpoints=[f"127.0.0.1:{ports[3 + number]}"], websocket_endpoints=(),
            write_concern="majority", election_timeout_ms=400, audit_file=f"audit-{number}",
        )
        NodeService(config, oplog_factory=narrow_log).setServiceParent(parent)
    parent.startService()
    await ask(reactor, ports[3], b"create-db d t;use-db d t;set k 1;get k", b"value 1")
    for port in ports[4:]:
        await ask(reactor, port, b"use-db d t;get k", b"value 1")
    assert process() == before
    await list(parent)[0].disownServiceParent()
    await ask(reactor, ports[4], b"use-db d t;set k 2;get k", b"value 2")
    await ask(reactor, ports[5], b"use-db d t;get k", b"value 2")
    await parent.stopService()
    assert "doIteration" not in vars(reactor)
    print("done")

task.react(main)
"""

AUTOBAHN = """
import sys
import txaio
from autobahn.twisted import websocket as ws
from twisted.internet import defer, task

def shared():
    modules = [m for name, m in sys.modules.items() if name.startswith(("autobahn", "txaio"))]
    classes = [c for kind in (ws.WebSocketServerProtocol, ws.WebSocketServerFactory)
               for c in kind.__mro__ if c.__module__.startswith("autobahn")]
    return {(id(owner), name): value for owner in (*modules, *classes, txaio.config)
            for name, value in vars(owner).items() if not name.startswith("__")}

class Echo(ws.WebSocketServerProtocol):
    def onMessage(self, payload, is_binary):
        self.sendMessage(payload, is_binary)

def exchange(reactor, port, message, is_binary):
    answered = defer.Deferred()
    class Client(ws.WebSocketClientProtocol):
        def onOpen(self):
            self.sendMessage(message, is_binary)
        def onMessage(self, payload, is_binary):
            if not answered.called:
                answered.callback(payload)
    factory = ws.WebSocketClientFactory(f"ws://127.0.0.1:{port}")
    factory.protocol = Client
    reactor.connectTCP("127.0.0.1", port, factory)
    return answered

async def main(reactor):
    factory = ws.WebSocketServerFactory()
    factory.protocol = Echo
    port = reactor.listenTCP(0, factory, interface="127.0.0.1").getHost().port
    before = shared()
    from nuntwist import NodeConfig, NodeService
    listeners = {"tcp_endpoints": (), "http_endpoints": ()}
    address = f"127.0.0.1:{sys.argv[1]}"
    config = NodeConfig(password="pw", max_line=64, websocket_endpoints=[address], **listeners)
    node = NodeService(config, reactor)
    node.startService()
    try:
        answer = await exchange(reactor, int(sys.argv[1]), b"auth nun pw", False)
        assert b"valid auth" in answer
        # The node would refuse this message: it is binary, and too long.
        assert await exchange(reactor, port, bytes(1000), True) == bytes(1000)
        after = shared()
        changed = [key[1] for key, value in before.items() if after[key] is not value]
        assert not changed, changed
    finally:
        await node.stopService()
    print("done")

task.react(main)
"""

PROCESS_STATE = """
import gc, resource, weakref
from twisted.internet import task
from nuntwist import NodeConfig, NodeService
from nuntwist.testing import MemoryNode

class Cycle:
    def __init__(self):
        self.itself = self

def state(reactor):
    collector = gc.isenabled(), gc.get_threshold(), gc.get_freeze_count()
    return collector, resource.getrlimit(resource.RLIMIT_NOFILE), reactor.doIteration

async def main(reactor):
    await task.deferLater(reactor, 0)
    resource.setrlimit(resource.RLIMIT_NOFILE, (500, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    gc.disable()
    before = state(reactor)
    cycle = Cycle()
    reference = weakref.ref(cycle)
    listeners = {"tcp_endpoints": (), "websocket_endpoints": (), "http_endpoints": ["127.0.0.1:0"]}
    node = NodeService(NodeConfig(dbs_dir="dbs", **listeners))
    node.startService()
    try:
        MemoryNode().admin("create-db d t")
        assert state(reactor) == before
        del cycle
        gc.collect()
        assert reference() is None
    finally:
        await node.stopService()

    # A node that owns the process changes all three.
    from nuntwist.programs.node_program import NodeProgram
    node = NodeProgram(node.config)
    node.startService()
    after = state(reactor)
    await node.stopService()
    assert gc.get_freeze_count() > before[0][2]
    assert after[1] != before[1]
    assert (after[2] != before[2]) == (type(reactor).__name__ == "EPollReactor")
    print("done")

task.react(main)
"""

TAC_SERVICE = """
from twisted.application.service import Service
from twisted.internet import task
from twisted.python.components import proxyForInterface
from nuntwist.app import App
from nuntwist.interfaces import IApplication, IOplog
from nuntwist.plugins import FileOplog
from nuntwist.tap import make_tac_service

NarrowLog = proxyForInterface(IOplog)
app = App("d")

@app.transaction
def stops(context) -> int:
    return context.get("stops", 0)

class Child(Service):
    def stopService(self):
        super().stopService()
        return self.parent.database("d").increment("stops")

async def main(reactor):
    await task.deferLater(reactor, 0)
    (service,) = make_tac_service(
        ["-n"],
        plugins=[proxyForInterface(IApplication)(app)],
        oplog_factory=lambda *arguments: NarrowLog(FileOplog(*arguments)),
    )
    child = Child()
    child.setServiceParent(service)
    for expected in range(2):
        service.startService()
        children = list(service)
        try:
            assert child.running and isinstance(service.node.core.oplog.original, NarrowLog)
            assert service.ports.certificates.running
            await service.database("d").create("token")
            assert await service.database("d").call("stops") == expected
        finally:
            await service.stopService()
        assert not any(other.running for other in children)
        assert list(service) == [child]
    print("done")

task.react(main)
"""


def run(program: str, directory: Path, **variables: str) -> None:
    """Run a program with six free ports as its arguments, and check that it reaches its end."""
    done = subprocess.run(
        [sys.executable, "-c", program, *map(str, free_ports(6))],
        cwd=directory,
        env=clean_environment(**variables),
        capture_output=True,
        text=True,
        timeout=LIMIT,
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "done\n", "")


def test_three_embedded_nodes_form_a_replica_set_and_change_no_process_state(
    tmp_path: Path,
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        run(SET_OF_THREE, tmp_path, NOTIFY_SOCKET="notify")
        with pytest.raises(BlockingIOError):
            systemd.recv(100, socket.MSG_DONTWAIT)
    # Each audit file has the events of its own node, and of no other.
    audits = [set((tmp_path / f"audit-{n}").read_text().splitlines()) for n in range(3)]
    assert all(audits)
    assert len(set.union(*audits)) == sum(map(len, audits))


def test_only_a_node_that_owns_its_process_tunes_gc_file_limit_and_reactor(tmp_path: Path) -> None:
    run(PROCESS_STATE, tmp_path)


def test_an_autobahn_service_beside_a_node_is_unaffected(tmp_path: Path) -> None:
    run(AUTOBAHN, tmp_path)


def test_a_service_restarts_with_its_own_log_application_and_child(tmp_path: Path) -> None:
    run(TAC_SERVICE, tmp_path, NUN_TCP_ADDR="off", NUN_WS_ADDR="off", NUN_HTTP_ADDR="127.0.0.1:0")
