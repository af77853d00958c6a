"""The load generator's gRPC calls, checked against what a real etcd has done."""

import base64
import json
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import urlopen

import pytest

from benchmarks.harness.etcd import DATA, EVENT, HEADERS, EtcdServer, http2_frame, puts
from benchmarks.harness.load import Channel, Engine, LoadError, compile_loops
from benchmarks.harness.servers import closing_all


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[EtcdServer]:
    if not EtcdServer.installed():
        pytest.skip("etcd is not installed")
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


def test_only_whole_frames_of_the_expected_type_are_counted(tmp_path: Path) -> None:
    engine = Engine(compile_loops(tmp_path))
    event = http2_frame(DATA, 0, bytes(20))
    data = http2_frame(HEADERS, 0, event) + event
    watcher, server = socket.socketpair()

    def send_bytewise() -> None:
        with server:
            for byte in data:
                server.sendall(bytes([byte]))
                time.sleep(0.001)

    with watcher, ThreadPoolExecutor(1) as thread:
        thread.submit(send_bytewise)
        engine.deliver([Channel(watcher, EVENT)], 1)
        assert watcher.recv(1) == b""
        with pytest.raises(LoadError, match="closed"):
            engine.deliver([Channel(watcher, EVENT)], 1)
