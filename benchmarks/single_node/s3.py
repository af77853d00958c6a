"""The latency that a write would have if the log were in S3, and the cost of snapshots in S3.

The S3 server is SeaweedFS on this machine, so no result includes a network. A log in S3 needs at
least one conditional PUT for each batch of writes, so that request is compared with a whole
``set``.

SeaweedFS (``weed``) shares the core of the load generator. The group is left out if it is not
installed.
"""

import importlib.util
import shutil
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from typing import Any
from urllib.request import urlopen

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side, percentile
from benchmarks.harness.servers import DATABASE, Node, ServerError, ask, closing_all
from benchmarks.harness.wire import key_of, value_of
from benchmarks.single_node.million import read_some
from benchmarks.single_node.snapshots import SETTINGS
from benchmarks.single_node.throughput import fill

REQUESTS = 200
"""The number of sequential requests in one latency measurement."""
REWRITES = 5
"""How many times each key is written before the sizes of the log and the snapshot are compared."""
PREFIX = "bench"


def run(bench: Bench) -> Iterator[Row]:
    """Measure the latency of an S3 PUT and the cost of snapshots in S3.

    The benchmark is skipped if SeaweedFS or boto3 is not installed.
    """
    if shutil.which("weed") is None or importlib.util.find_spec("boto3") is None:
        bench.say("weed (SeaweedFS, from conda-forge) or boto3 is not installed: skipped")
        return
    # This module needs boto3. It is imported here so that the other benchmarks run without boto3.
    from tests.support.servers.s3 import BUCKET, Seaweed, snapshot_settings

    bench.say("starting SeaweedFS")
    with Seaweed(bench.fresh_directory()) as server:
        yield from _waits(bench, server.client, BUCKET)
        url = "http://{}:{}".format(*server.address)
        with bench.node(variables=SETTINGS | snapshot_settings(url, PREFIX)) as node:
            yield from _snapshots(bench, node, partial(_sizes, server.client, BUCKET))


def _waits(bench: Bench, client: Any, bucket: str) -> Iterator[Row]:
    """Compare the latency of storing one write in S3 with that of a ``set`` on a node, with the
    durability settings ``os`` and ``disk``."""
    bench.say("a PUT beside a set")
    write = b"set %b %b\n" % (key_of(1), value_of(1))
    numbers = count()

    def put() -> None:
        client.put_object(Bucket=bucket, Key=f"log/{next(numbers)}", Body=write, IfNoneMatch="*")

    with (
        bench.node(variables={"NUN_DURABILITY": "os"}) as unflushed,
        bench.node(variables={"NUN_DURABILITY": "disk"}) as flushed,
        closing_all(unflushed.connect(1) + flushed.connect(1)) as connections,
    ):

        def set_at(place: int) -> None:
            if not (response := ask(connections[place], write, 1)).startswith(b"ok"):
                raise ServerError(f"a set got the response {response!r}")

        requests: dict[tuple[str, str], Callable[[], None]] = {
            ("os", "set, durability os"): partial(set_at, 0),
            ("disk", "set, durability disk"): partial(set_at, 1),
            ("put", "Conditional PUT of that write"): put,
        }
        rounds: dict[tuple[str, str], list[list[float]]] = {names: [] for names in requests}
        for _ in range(bench.settings.rounds):
            for names, request in requests.items():
                rounds[names].append([_seconds(request) * 1e3 for _ in range(REQUESTS)])
    for (name, title), waits in rounds.items():
        for rank in (50, 99):
            side = Side([percentile(round_waits, rank / 100) for round_waits in waits])
            yield Row(f"s3-{name}-p{rank}", f"{title}, p{rank}", "ms", side)


def _snapshots(bench: Bench, node: Node, sizes: Callable[[], dict[str, int]]) -> Iterator[Row]:
    """Measure the first snapshot upload to S3, the upload after one more write, and the node's
    start with and without its local data directory."""
    keys = bench.settings.keys
    bench.say(f"snapshots of {keys:,} keys in S3")
    for _ in range(REWRITES):
        fill(bench, node, keys)
    title = f"Log after {REWRITES} writes to each of {keys:,} keys"
    yield Row("s3-log", title, "MB", Side([_log_bytes(node) / 1e6]))
    yield from _copy(node, sizes, "all", "Snapshot of these keys")
    with closing_all(node.connect(1)) as (connection,):
        ask(connection, b"set %b %b\n" % (key_of(1), value_of(7)), 1)
    yield from _copy(node, sizes, "one", "Snapshot after one more write")
    node.stop()
    yield Row("s3-start-disk", "Start from the data directory", "s", Side([node.start()]))
    node.stop()
    shutil.rmtree(node.directory / "dbs")
    yield Row("s3-start-bucket", "Start from the bucket alone", "s", Side([node.start()]))
    read_some(bench, node)


def _copy(node: Node, sizes: Callable[[], dict[str, int]], name: str, title: str) -> Iterator[Row]:
    before = sizes()
    with node.admin_session() as run_as_admin:
        seconds = _seconds(partial(run_as_admin, b"snapshot false " + DATABASE))
    new = [size for version, size in sizes().items() if version not in before]
    yield Row(f"s3-{name}-seconds", f"{title}, written and uploaded", "s", Side([seconds]))
    yield Row(f"s3-{name}-objects", f"{title}, uploaded", "objects", Side([len(new)]))
    yield Row(f"s3-{name}-bytes", f"{title}, size of the upload", "MB", Side([sum(new) / 1e6]))


def _sizes(client: Any, bucket: str) -> dict[str, int]:
    """Return the size of each object of the node, by its key and entity tag."""
    listed = client.list_objects_v2(Bucket=bucket, Prefix=PREFIX + "/").get("Contents", ())
    return {item["Key"] + item["ETag"]: item["Size"] for item in listed}


def _log_bytes(node: Node) -> float:
    with urlopen(node.http_url + "/metrics") as response:
        lines = response.read().splitlines()
    (line,) = (metric for metric in lines if metric.startswith(b"nuntwist_log_size_bytes "))
    return float(line.split()[1])


def _seconds(call: Callable[[], None]) -> float:
    begin = time.perf_counter()
    call()
    return time.perf_counter() - begin
