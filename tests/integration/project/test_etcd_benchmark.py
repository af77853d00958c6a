"""The load generator's gRPC calls, checked against what a real etcd has done."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest

from benchmarks.harness.etcd import EVENT, EtcdServer, puts
from benchmarks.harness.load import Channel, Engine, compile_loops
from benchmarks.harness.servers import closing_all

pytestmark = pytest.mark.skipif(not EtcdServer.installed(), reason="etcd is not installed")


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[EtcdServer]:
    server = EtcdServer(tmp_path / "etcd", None)
    try:
        server.start()
        yield server
    finally:
        server.remove()


def stored(etcd: EtcdServer, key: bytes) -> tuple[bytes, int]:
    """Return the value of a key and the number of its writes, from etcd's HTTP gateway."""
    request = json.dumps({"key": base64.b64encode(key).decode()}).encode()
    with urlopen(f"{etcd.url}/v3/kv/range", request, timeout=60) as response:
        (found,) = json.load(response)["kvs"]
    return base64.b64decode(found["value"]), int(found["version"])


def test_etcd_stores_and_delivers_what_the_generator_counts(
    etcd: EtcdServer, tmp_path: Path
) -> None:
    engine = Engine(compile_loops(tmp_path))
    writes = puts([(b"key", b"value")])
    with closing_all(etcd.connect(3)) as writers:
        outcome = engine.drive([Channel(writer, writes, limit=20) for writer in writers], 60)
        assert outcome.batches == [20, 20, 20]
        assert stored(etcd, b"key") == (b"value", 60)

        with closing_all(etcd.watch(3, b"key")) as watchers:
            listeners = [Channel(watcher, EVENT) for watcher in watchers]
            engine.deliver([Channel(writers[0], writes), *listeners], 5)
        assert stored(etcd, b"key") == (b"value", 65)
