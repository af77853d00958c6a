"""A program that serves a write and a watch with the core alone, and prints what the watcher gets.

It imports nothing of the other tests, because their helpers build whole nodes.
"""

# ruff: noqa: E402

import random
import sys
from collections.abc import Callable
from types import SimpleNamespace

for name in ("features", "cluster", "server", "app"):
    sys.modules[f"nuntwist.{name}"] = None

from twisted.internet.defer import execute
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from nuntwist.base.log_entry import Epoch
from nuntwist.base.metrics import NodeInfo
from nuntwist.core.commit.node_state import NodeRole
from nuntwist.core.core import Core
from nuntwist.model.access.tokens.secrets import ScryptSecrets
from nuntwist.net.connection_limits import ConnectionPolicy
from nuntwist.net.tcp import TcpFactory
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage


class WallClock(Clock):
    wall = Clock.seconds


def start_core(clock: Clock) -> Core:
    oplog = FileOplog(MemoryFiles(), 0)
    oplog.open()
    storage = DiskStorage(MemoryFiles(), execute)
    storage.open()
    core = Core(
        info=NodeInfo("127.0.0.1:3014", b"nun", b"pwd", 0),
        oplog=oplog,
        storage=storage,
        secrets=ScryptSecrets(execute, random.randbytes, log_n=1, sealing=b"pwd"),
        clock=clock,
    )

    def append(epoch, entries, committed):
        oplog.append(epoch, entries, entries[-1].index)
        return entries[-1].index

    # This stands in for a replica set of one member.
    forwarder = SimpleNamespace(takes=lambda *_: False, pending=False, on_visible=tuple)
    core.journal.attach(
        SimpleNamespace(
            append=append, acknowledge=tuple, has_lease=lambda: True, forwarder=forwarder
        )
    )
    core.node_state.set_role(NodeRole.PRIMARY)
    core.become_primary(Epoch(1, 1))
    return core


def connect(core: Core, clock: Clock) -> tuple[Callable[[bytes], None], StringTransport]:
    policy = ConnectionPolicy(core.counters, clock, None, core.client_memory)
    transport = StringTransport()
    transport.setTcpNoDelay = transport.setTcpKeepAlive = bool
    protocol = TcpFactory(core.pipeline, policy).buildProtocol(transport.getPeer())
    protocol.makeConnection(transport)

    def send(lines: bytes) -> None:
        protocol.dataReceived(lines)
        clock.pump([0.01] * 5)

    return send, transport


def main() -> None:
    clock = WallClock()
    core = start_core(clock)
    write, _ = connect(core, clock)
    watch, watcher = connect(core, clock)
    write(b"auth nun pwd\ncreate-db d t\nuse-db d t\n")
    watch(b"use-db d t\nwatch k\n")
    watcher.clear()
    # The first write takes a fast path, and the second the general path.
    write(b"set k fast\nset-safe k 0 general\n")
    sys.stdout.buffer.write(watcher.value())


main()
