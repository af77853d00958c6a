"""Runs a script for the load-testing tool k6 against temporary nodes.

In ``benchmarks/k6/watch.js``, each of 200 users watches a key of its own, sets it, waits for the
change, and pauses for 100 ms. The pause caps the rate at 2,000 changes a second, so compare the
delays and the CPU time. The script reads a clock with steps of 1 ms, and its delays include the
time that k6 itself needs. A round lasts at least 3 s.

``python -m benchmarks k6`` runs one node for 30 s instead, with k6's own report and thresholds. The
header of the script shows how to test a node that is running already. Install k6 from conda-forge
or from Grafana; without it, the group is left out.
"""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.load import LoadError
from benchmarks.harness.servers import DATABASE, TOKEN, Node

SCRIPT = Path(__file__).parent / "k6" / "watch.js"
MIN_SECONDS = 3.0
"""The minimum duration of a k6 run. In a shorter run, logins would outweigh the measured writes."""
ROWS = (
    ("rate", "k6, changes that reached their watchers", "/s"),
    ("mean", "k6, from set to changed, mean", "ms"),
    ("p99", "k6, from set to changed, p99", "ms"),
    ("processor", "k6, CPU time of the node for a change", "µs"),
)
"""For each reported result: the field of :class:`Turn` that holds it, its title and its unit."""


@dataclass(frozen=True)
class Turn:
    """The figures of one run of the script, in the units of ``ROWS``."""

    rate: float
    mean: float
    p99: float
    processor: float


def run(bench: Bench) -> int:
    """Run k6, and return its exit status: 0 if its thresholds hold, or if it is not installed."""
    if not _is_installed(bench):
        return 0
    with bench.node() as node:
        return subprocess.run(["k6", "run", str(SCRIPT)], env=_environment(node)).returncode


def rows(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Run the k6 script, and yield the rate, latency and CPU cost of change events.

    :param earlier: the source tree of an earlier revision to compare with.
    :raise LoadError: if k6 fails, or one of its virtual users gets an error.
    """
    if not _is_installed(bench):
        return
    with ExitStack() as running:
        trees = [None] if earlier is None else [None, earlier]
        nodes = [running.enter_context(bench.node(tree)) for tree in trees]
        turns: list[list[Turn]] = [[] for _ in nodes]
        for number in range(bench.settings.rounds):
            bench.say(f"k6, round {number + 1} of {bench.settings.rounds}")
            for node, series in zip(nodes, turns, strict=True):
                series.append(_turn(node, max(MIN_SECONDS, bench.settings.seconds)))
    for field, title, unit in ROWS:
        sides = [Side([getattr(turn, field) for turn in series]) for series in turns]
        yield Row(f"k6-{field}", title, unit, *sides)


def read_summary(summary: Mapping[str, Any], processor_seconds: float) -> Turn:
    """Extract the results from the summary that ``k6 run --summary-export`` has written.

    :param processor_seconds: the CPU time that the node used during the k6 run.
    :raise LoadError: if a user got an error or could not connect, or if no change arrived.
    """
    metrics = summary["metrics"]
    errors = metrics.get("errors", {}).get("count", 0) + metrics.get("checks", {}).get("fails", 0)
    changes = metrics.get("changes", {}).get("count", 0)
    if errors or not changes:
        raise LoadError(f"the users of k6 had {errors} errors and saw {changes} changes")
    times = metrics["time_to_changed"]
    cost = processor_seconds / changes * 1e6
    return Turn(metrics["changes"]["rate"], times["avg"], times["p(99)"], cost)


def _turn(node: Node, seconds: float) -> Turn:
    summary = node.directory / "k6.json"
    # The thresholds are disabled, because a slow revision is a result and not a failure.
    options = ["--quiet", "--no-thresholds", "--summary-trend-stats=avg,p(99)"]
    before = node.cpu()
    done = subprocess.run(
        ["k6", "run", *options, f"--summary-export={summary}", str(SCRIPT)],
        env={**_environment(node), "SECONDS": f"{seconds:g}"},
        capture_output=True,
        text=True,
    )
    if done.returncode:
        raise LoadError(f"k6 ended with status {done.returncode}: {done.stderr.strip()[-500:]}")
    return read_summary(json.loads(summary.read_text()), node.cpu() - before)


def _is_installed(bench: Bench) -> bool:
    if shutil.which("k6") is None:
        bench.say("k6 is not installed (conda-forge has it): skipped")
        return False
    return True


def _environment(node: Node) -> dict[str, str]:
    return {
        **os.environ,
        "K6_NO_USAGE_REPORT": "true",
        "NUNTWIST_URL": node.web_url,
        "NUNTWIST_DATABASE": DATABASE.decode(),
        "NUNTWIST_TOKEN": TOKEN.decode(),
    }
