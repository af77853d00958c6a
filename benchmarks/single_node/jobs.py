"""Measures the cost of running a background job, and how much a CPU-bound job delays clients.

Jobs are either ``async`` functions, or plain functions that run in a child process of the node.
There are three experiments:

- 2,000 empty jobs become due together. The CPU time is that of both processes, and does not include
  scheduling the jobs.
- One plain job writes as fast as it can.
- One plain job computes, while a client reads. The baseline is an idle node.
"""

import statistics
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import psutil

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.servers import DATABASE, PASSWORD, TOKEN, USER, Node, ask
from benchmarks.single_node.processor import seconds_of_process, take_turns
from nuntwist.client import Admin, Database, connect
from tests.support.processes.harness import wait_until

RUNS = 2_000
BATCH = 500
WRITES = 2_000
PROBES = 200
FUNCTIONS = f"""
import time
from nuntwist.app import App

app = App("bench")

@app.transaction
def schedule(context, job: str, count: int, due: float = 0) -> None:
    for _ in range(count):
        context.schedule(job, after=max(0, due - context.now / 1000))

@app.job
async def awaited(db):
    pass

@app.job
async def last(db):
    await db.set("ended", time.time())

@app.job
def threaded(db):
    pass

@app.job
def write(db):
    began = time.monotonic()
    for number in range({WRITES}):
        db.set("written", number)
    db.set("ended", time.monotonic() - began)

@app.job
def compute(db):
    db.set("computing", True)
    while db.get("computing"):
        sum(number * number for number in range(2_000_000))
    db.set("ended", True)
"""


def _start(bench: Bench, running: ExitStack, tree: Path | None) -> tuple[Node, Database]:
    """Start a node with the benchmark's jobs."""
    folder = bench.fresh_directory()
    (folder / "public").mkdir(parents=True)
    (folder / "rules.toml").write_text("")
    (folder / "functions.py").write_text(FUNCTIONS)
    variables = {"NUN_APP": str(folder), "NUN_APP_DB": DATABASE.decode()}
    node = running.enter_context(bench.node(tree, variables=variables))
    db = connect(node.http_url, DATABASE.decode(), token=TOKEN.decode())
    return node, running.enter_context(db)


def _processes(node: Node) -> list[psutil.Process]:
    process = psutil.Process(node.pid)
    return [process, *process.children()]


def _mebibytes(node: Node) -> float:
    return float(sum(process.memory_info().rss for process in _processes(node)) / (1 << 20))


def _wait_for_end(db: Database) -> float:
    """Wait until a job has set the key ``ended``, and return its value."""
    while (value := db.get("ended")) is None:
        time.sleep(0.05)
    db.remove("ended")
    return float(value)


def _empty_runs(node: Node, db: Database, job: str, rates: list[float]) -> float:
    """Run empty jobs, append the runs a second to ``rates``, and return the CPU time of one in
    µs."""
    due = time.time() + 1.0
    for _ in range(RUNS // BATCH):
        db.call("schedule", {"job": job, "count": BATCH, "due": due})
    db.call("schedule", {"job": "last", "count": 1, "due": due + 0.01})
    pids = [process.pid for process in _processes(node)]
    before = sum(map(seconds_of_process, pids))
    rates.append(RUNS / (_wait_for_end(db) - due))
    microseconds = (sum(map(seconds_of_process, pids)) - before) * 1e6 / RUNS
    admin = Admin(node.http_url, USER, PASSWORD)
    wait_until(lambda: not admin.jobs(DATABASE.decode()), "the end of all jobs")
    return microseconds


def _writes(db: Database) -> float:
    db.call("schedule", {"job": "write", "count": 1})
    return WRITES / _wait_for_end(db)


def _latency(node: Node) -> float:
    """Return the median latency of a ``get``, in milliseconds."""
    waits = []
    with node.connect(1)[0] as connection:
        for _ in range(PROBES):
            time.sleep(0.002)
            began = time.perf_counter()
            ask(connection, b"get written\n", 2)
            waits.append(time.perf_counter() - began)
    return statistics.median(waits) * 1000


def _latency_beside_job(node: Node, db: Database) -> float:
    db.call("schedule", {"job": "compute", "count": 1})
    wait_until(lambda: db.get("computing"), "the job")
    latency = _latency(node)
    db.remove("computing")
    _wait_for_end(db)
    return latency


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure the rate and CPU time of background jobs, and the read latency while a job computes.

    :param earlier: the source tree of an earlier revision, for comparison.
    """
    bench.say("jobs: empty runs, writes and computing")
    rounds = bench.settings.rounds
    with ExitStack() as running:
        node, db = _start(bench, running, None)
        players = [(node, db, "awaited"), (node, db, "threaded")]
        if earlier is not None:
            previous = _start(bench, running, earlier)
            players += [(*previous, "awaited"), (*previous, "threaded")]
        rates: list[list[float]] = [[] for _ in players]
        turns = [
            partial(_empty_runs, *player, series)
            for player, series in zip(players, rates, strict=True)
        ]
        costs = take_turns(turns, rounds)
        # Discard the first measurement, which only warms the node up.
        speeds = [Side(series[1:]) for series in rates]
        for place, form in enumerate(("async", "plain")):
            title = f"an empty {form} job"
            yield Row(f"jobs-{form}", f"runs of {title}", "/s", *speeds[place::2])
            yield Row(f"jobs-{form}-cpu", f"CPU time of {title}", "µs", *costs[place::2])
        writes = take_turns([partial(_writes, client) for _, client, _ in players[::2]], rounds)
        yield Row("jobs-writes", "writes of one plain job", "/s", *writes)
        memory = [Side([_mebibytes(server)]) for server, _, _ in players[::2]]
        yield Row("jobs-memory", "memory of a node and its application process", "MiB", *memory)
        probes = [partial(_latency_beside_job, node, db), partial(_latency, node)]
        title = "median get beside a job that computes, and on an idle node"
        yield Row("jobs-compute", title, "ms", *take_turns(probes, rounds))
