"""Whenever a node starts from a bucket, it gets a consistent state as of a single log index."""

import random
from functools import partial
from typing import Any

import pytest
from twisted.internet.defer import execute

from nuntwist.base.limits import Limits
from nuntwist.model.catalogue import STAGED
from nuntwist.server.node import Node
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.storage.snapshots.stores.s3 import BucketCopy
from nuntwist.testing import MemoryNode, MemoryOplog
from tests.support.cases import seeds
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_nodes.bucket import Bucket
from tests.support.memory_nodes.held_threads import Threads
from tests.support.memory_nodes.restarts import state


def start(bucket: Bucket, threads: Any = execute) -> MemoryNode:
    files = MemoryFiles()
    copy = BucketCopy(files, is_new=True, source=bucket, target=bucket, inflight=1)
    limits = Limits(deltas=50.0, delta_file=0)
    return MemoryNode(MemoryOplog(), DiskStorage(files, threads, copy), limits)


def named_state(node: MemoryNode) -> Any:
    return {name: keys for name, keys in state(node).items() if not name.startswith(STAGED)}


@pytest.mark.parametrize("seed", seeds(3))
def test_a_bucket_always_holds_the_state_at_one_log_index(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nuntwist.testing.Node", partial(Node, is_new=True))
    rng = random.Random(seed)
    bucket = Bucket({})
    threads = Threads()
    node = start(bucket, threads)
    node.admin(*(f"create-db {name} tok" for name in "abcd"))
    archives = {name: backup(node, name) for name in "abcd"}
    model = {}
    threads.hold = True
    for step in range(120):
        name = rng.choice("abcd")
        if name.encode() not in node.core.catalogue.by_name:
            node.admin(f"create-db {name} tok")
        elif rng.random() < 0.08:
            node.admin(f"drop-db {name}")
        elif rng.random() < 0.1:
            assert restore(node.admin(), archives[name], "force")[-1] == "ok "
        else:
            added, removed = rng.sample(range(6), 2)
            operations = [
                {"op": "set", "key": "balance", "value": step},
                {"op": "set", "key": f"receipts/{added}", "value": step, "ttl_ms": 60_000},
                {"op": "remove", "key": f"receipts/{removed}"},
            ]
            page = node.page(name, session=f"session-{step}")
            assert "code" not in page.call("transaction", operations=operations, once=1)
        model[node.oplog.last.index] = named_state(node)
        if not threads.busy:
            node.admin(f"snapshot {rng.choice(('true', 'false'))} {rng.choice('abcd')}")
        for _ in range(rng.randrange(5)):
            if threads.busy:
                threads.run_one()
                node.settle()
    indexes = set()
    for objects in bucket.history:
        if "manifest" in objects:
            started = start(Bucket(objects))
            indexes.add(started.oplog.base)
            assert named_state(started) == model[started.oplog.base]
    assert len(indexes) > 3
