"""Helpers that kill a node in memory, start it again and compare its state."""

import random

from twisted.internet.defer import maybeDeferred
from twisted.python.failure import Failure

from nuntwist.base.limits import Limits
from nuntwist.base.metrics import NodeInfo
from nuntwist.core.core import Core
from nuntwist.model.access.tokens.secrets import ScryptSecrets
from nuntwist.server.node import Node
from nuntwist.storage.oplog.flushed_index import forget_flushed
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.segment import segment_name
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import HeapClock, LineConnection, MemoryNode
from tests.support.memory_nodes.simulated_files import SimulatedFiles

LOG = segment_name(1)
State = dict[bytes, dict[bytes, tuple[bytes | None, int]]]


def start(
    files: SimulatedFiles, log_limit: int = 1 << 30, limits: Limits | None = None
) -> MemoryNode:
    """Start a node from the log and snapshots in ``files``."""
    oplog = FileOplog(files, 1, limit=log_limit)
    return MemoryNode(oplog, DiskStorage(files, maybeDeferred), limits=limits)


def killed(files: SimulatedFiles, log_bytes: int | None = None) -> SimulatedFiles:
    """Copy the files as a killed process leaves them, truncating the log to ``log_bytes``.

    A truncated log has no record of its flushed index, as if its end had never been flushed.
    """
    left = SimulatedFiles()
    left.contents = {name: bytearray(data) for name, data in files.contents.items()}
    if log_bytes is not None:
        del left.contents[LOG][log_bytes:]
        forget_flushed(left)
    return left


def recover(files: SimulatedFiles) -> list[int | Failure]:
    """Recover a node from ``files`` without starting it.

    Return a list whose only item is the number of replayed log entries, or the ``Failure``.
    """
    oplog, storage = FileOplog(files, 1), DiskStorage(files, maybeDeferred)
    oplog.open()
    storage.open()
    rng = random.Random(1)
    core = Core(
        info=NodeInfo("127.0.0.1:3014", b"nun", b"nun-pwd", 0),
        oplog=oplog,
        storage=storage,
        secrets=ScryptSecrets(maybeDeferred, rng.randbytes, log_n=1),
        clock=HeapClock(),
    )
    node = Node(core)
    outcome: list[int | Failure] = []
    maybeDeferred(node.recover, files).addBoth(outcome.append)
    return outcome


def state(node: MemoryNode) -> State:
    """Return the value and version of every key in every database, except ``$connections``."""
    return {
        database.name: {
            op.key: (op.value, op.version)
            for shard in database.shards
            for op in shard.values()
            if op.value is not None and op.key != b"$connections"
        }
        for database in node.core.catalogue.by_id.values()
    }


def snapshot(node: MemoryNode) -> None:
    """Snapshot the changed databases, as the periodic snapshot timer does."""
    outcome: list[object] = []
    node.core.snapshots.take_changed().addBoth(outcome.append)
    node.settle()
    assert outcome == [None]


def using(node: MemoryNode, name: str = "d") -> LineConnection:
    client = node.tcp()
    assert client.ask(f"use-db {name} t") == "ok \n"
    return client
