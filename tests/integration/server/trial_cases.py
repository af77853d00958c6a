"""Tests of embedded nodes, as their users write them for ``trial``. test_trial.py runs them.

``trial`` fails a test that logs an exception, or that leaves a timer or a socket in the reactor.
"""

import socket

from twisted.internet import reactor
from twisted.internet.defer import Deferred, execute
from twisted.internet.task import deferLater
from twisted.trial.unittest import TestCase
from zope.interface import implementer

from nuntwist import NodeConfig, NodeService
from nuntwist.errors import StartError
from nuntwist.interfaces import IChangeListener
from nuntwist.testing import UPGRADE
from tests.support.processes.ports import free_ports


@implementer(IChangeListener)
class HangingListener:
    name = "hanging"
    database = "d"
    patterns = ("*",)
    primary_only = False

    def __init__(self):
        self.called = Deferred()

    def position(self, db):
        return None

    def changed(self, db, changes):
        reactor.callLater(0, self.called.callback, None)
        return Deferred()


class EmbeddedNodeTests(TestCase):
    timeout = 60

    def node(self, plugins=(), **settings):
        no_ports = {"tcp_endpoints": (), "http_endpoints": (), "websocket_endpoints": ()}
        config = NodeConfig(dbs_dir=self.mktemp(), **no_ports | settings)
        service = NodeService(config, plugins=plugins)
        self.addCleanup(service.stopService)
        service.startService()
        return service

    async def write(self, service):
        db = service.database("d")
        await db.create("token")
        await db.set("key", 1, ttl_ms=60_000)
        assert await db.get("key") == 1
        return db

    def test_a_node_that_stops_at_once(self):
        self.node()

    async def test_a_node_with_a_listener(self):
        listener = HangingListener()
        await self.write(self.node([listener]))
        await listener.called

    async def test_a_request_after_the_stop(self):
        service = self.node()
        db = await self.write(service)
        await service.stopService()
        await self.assertFailure(db.get("key", timeout=30), Exception)

    async def test_a_restart(self):
        service = self.node()
        db = await self.write(service)
        await service.stopService()
        service.startService()
        assert await db.get("key") == 1

    async def test_clients_that_stay_connected(self):
        tcp, http = free_ports(2)
        service = self.node(
            tcp_endpoints=[f"127.0.0.1:{tcp}"], http_endpoints=[f"127.0.0.1:{http}"]
        )
        requests = [
            (tcp, b"auth nun wrong\n"),
            (tcp, b""),
            (http, b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"),
            (http, b"GET /heal"),
            (http, UPGRADE % b"/"),
        ]
        for port, request in requests:
            client = socket.create_connection(("127.0.0.1", port))
            self.addCleanup(client.close)
            client.sendall(request)
        await self.write(service)
        await service.stopService()

    async def test_a_replica_set(self):
        addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
        services = [
            self.node(tcp_endpoints=[address], replicate_addresses=addresses)
            for address in addresses
        ]
        while any(service.node.core.replica_set.not_serving() for service in services):
            await deferLater(reactor, 0.05)
        await self.write(services[2])

    async def test_workers(self):
        (port,) = free_ports(1)
        await self.write(self.node(workers=2, http_endpoints=[f"127.0.0.1:{port}"]))

    def test_a_start_that_fails(self):
        with socket.create_server(("127.0.0.1", 0)) as occupied:
            address = f"127.0.0.1:{occupied.getsockname()[1]}"
            # The first port is already open when the second one fails.
            endpoints = ["127.0.0.1:0", address]
            self.failureResultOf(execute(self.node, tcp_endpoints=endpoints), StartError)
