"""Sends a large file through Caddy, across a crash of the node, and downloads it again.

The node is killed with ``kill -9`` in the middle of the upload, and the time of its restart is left
out of the throughput. The downloaded file must be identical. The group needs ``caddy``.
"""

import hashlib
import json
import os
import shutil
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from http.client import HTTPSConnection
from typing import Any

import psutil

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side, percentile
from benchmarks.harness.servers import DATABASE, PASSWORD, TOKEN, USER, Node, ask
from nuntwist.client import Admin
from tests.support.browsers.domain import caddy
from tests.support.processes.ports import free_ports

CHUNK = 1 << 20
RULES = '[keys.video]\nfile = { max_bytes = "2GiB" }'
API = f"/v1/db/{DATABASE.decode()}"


@dataclass
class _Phase:
    """The duration of a transfer, and what another client and the node's memory did meanwhile."""

    seconds: float = 0.0
    latencies: list[float] = field(default_factory=list)
    added_bytes: int = 0

    @contextmanager
    def measure(self, node: Node) -> Iterator[None]:
        process = psutil.Process(node.pid)
        done = threading.Event()

        def probe() -> None:
            while not done.wait(0.005):
                sent = time.perf_counter()
                ask(connection, b"get other\n", 2)
                self.latencies.append((time.perf_counter() - sent) * 1000)
                self.added_bytes = max(self.added_bytes, process.memory_info().rss - idle_bytes)

        with node.connect(1)[0] as connection, ThreadPoolExecutor(1) as thread:
            idle_bytes = process.memory_info().rss
            probing = thread.submit(probe)
            began = time.monotonic()
            try:
                yield
            finally:
                done.set()
            self.seconds += time.monotonic() - began
            probing.result()

    def rows(self, name: str, size: int) -> Iterator[Row]:
        speed = Side([size / 1e6 / self.seconds])
        yield Row(f"files-{name}", f"{name} of {size / 1e9:g} GB through Caddy", "MB/s", speed)
        memory = Side([self.added_bytes / (1 << 20)])
        yield Row(f"files-{name}-memory", f"memory added by the {name}", "MiB", memory)
        for label, share in (("p99", 0.99), ("longest", 1.0)):
            latency = Side([percentile(self.latencies, share)])
            yield Row(f"files-{name}-{label}", f"{label} get beside the {name}", "ms", latency)


def _request(client: HTTPSConnection, method: str, path: str, body: object) -> Any:
    headers = {"Authorization": f"Bearer {TOKEN.decode()}", "Content-Type": "application/json"}
    client.request(method, path, body if isinstance(body, bytes) else json.dumps(body), headers)
    response = client.getresponse()
    assert response.status < 300, response.read()
    return json.load(response)


def run(bench: Bench) -> Iterator[Row]:
    """Measure throughput, memory and the delay of another client, in both directions."""
    if shutil.which("caddy") is None:
        bench.say("files: skipped, because caddy is not installed")
        return
    bench.say("files: an upload across a restart, and its download")
    directory = bench.fresh_directory()
    directory.mkdir(parents=True)
    port = free_ports(1)[0]
    with (
        bench.node(variables={"NUN_TRUSTED_PROXIES": "127.0.0.1"}) as node,
        caddy(directory, port, NODE_ADDRESS=node.http_url.split("/")[2]) as trust,
        closing(HTTPSConnection("localhost", port, context=trust)) as client,
    ):
        Admin(node.http_url, USER, PASSWORD).set_rules(DATABASE.decode(), RULES)
        yield from _transfer(node, client, size=bench.settings.keys * 1000)


def _transfer(node: Node, client: HTTPSConnection, size: int) -> Iterator[Row]:
    url = _request(client, "POST", f"{API}/upload", {"key": "video", "size": size})["url"]
    noise = os.urandom(CHUNK - 8)
    sent = hashlib.sha256()
    upload = _Phase()
    offsets = range(0, size, CHUNK)
    middle = len(offsets) // 2
    for half in (offsets[:middle], offsets[middle:]):
        with upload.measure(node):
            for offset in half:
                chunk = (offset.to_bytes(8) + noise)[: size - offset]
                sent.update(chunk)
                result = _request(client, "PUT", f"{url}&offset={offset}", chunk)
                assert result["offset"] == offset + len(chunk)
        node.stop(signal.SIGKILL)
        node.start()
    _request(client, "PUT", f"{API}/keys/video", {"file": {"receipt": result["receipt"]}})
    url = _request(client, "POST", f"{API}/file_url", {"key": "video"})["url"]
    received = hashlib.sha256()
    download = _Phase()
    with download.measure(node):
        client.request("GET", url)
        response = client.getresponse()
        while chunk := response.read(CHUNK):
            received.update(chunk)
    assert received.digest() == sent.digest(), "the download differs from the upload"
    yield from upload.rows("upload", size)
    yield from download.rows("download", size)
