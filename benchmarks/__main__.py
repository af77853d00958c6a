"""``python -m benchmarks``: run the suite, compare with a revision, or run the k6 script."""

import argparse
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path

import psutil

from benchmarks import run_k6
from benchmarks.browser import corners as js_corners
from benchmarks.browser import gesture, round_trips
from benchmarks.cluster import (
    engines,
    failover,
    flushes,
    instance_writes,
    lag,
    links,
    replication,
    sync,
)
from benchmarks.harness import compare, plot, report
from benchmarks.harness.bench import QUICK, Bench, Settings, choose_cores
from benchmarks.harness.figures import Row, pool_rows
from benchmarks.harness.load import Engine, LoadError, compile_loops
from benchmarks.harness.section import Section
from benchmarks.harness.servers import RedisServer, ServerError, allow_files
from benchmarks.single_node import (
    client,
    corners,
    durability,
    etcd,
    fanout,
    growth,
    jobs,
    memory,
    million,
    processor,
    s3,
    single_requests,
    snapshots,
    throughput,
)
from benchmarks.web_pages import (
    attacks,
    audience,
    audience_cost,
    crowd,
    delivery,
    files,
    hostile,
    json_dialect,
    last_watcher,
    paging,
    query_functions,
    range_reads,
    rules,
    signed_in,
    small_machine,
    visitor,
)
from tests.support.processes.launcher import pin

TREE = Path(__file__).resolve().parent.parent


def sections(selected: set[str]) -> list[Section]:
    """Return all sections of the results. Some leave out the groups that are not ``selected``."""
    dialect = [
        Section(
            f"JSON dialect: {name}",
            {name},
            partial(json_dialect.run, group=name),
            described_by=experiments,
        )
        for name, experiments in json_dialect.GROUPS.items()
    ]
    rates = partial(throughput.run, groups=selected)
    return [
        Section("From a click to a page", {"gesture"}, gesture.run, runs=1, takes_revision=True),
        Section("Round trips to the first data", {"round-trips"}, round_trips.run, runs=1),
        Section("JavaScript corners", {"js-corners"}, js_corners.run, runs=1, takes_revision=True),
        Section("Idle connections", {"idle"}, memory.run, runs=3),
        Section("Growth", {"growth"}, growth.run, runs=1, takes_revision=True),
        Section("Rules", {"rules"}, rules.run, runs=1),
        Section("CPU time", {"processor"}, processor.run, runs=3, takes_revision=True),
        Section("Requests", {"requests"}, single_requests.run, runs=3, takes_revision=True),
        Section("Hostile clients", {"hostile"}, hostile.run),
        Section("Attacks", {"attacks"}, attacks.run, runs=1),
        Section("Linked sites", {"links"}, links.run, runs=1),
        Section("Snapshots", {"snapshot"}, snapshots.run, runs=1),
        Section("S3", {"s3"}, s3.run, runs=1),
        Section("Throughput", set(throughput.TITLES), rates, runs=3, takes_revision=True),
        Section("Fan-out", {"fanout"}, fanout.run, runs=3, takes_revision=True),
        Section(
            "Fan-out of a pattern",
            {"patterns"},
            json_dialect.run_fan_out,
            takes_revision=True,
            described_by=[json_dialect.run_fan_out],
        ),
        Section("Delivery", {"delivery"}, delivery.run, runs=3, takes_revision=True),
        Section("One change", {"last-watcher"}, last_watcher.run, runs=3, takes_revision=True),
        Section("A million keys", million.GROUPS, partial(million.run, groups=selected), runs=3),
        Section("Durability", {"durability"}, durability.run, runs=1),
        Section("Waits in flushes", {"flushes"}, flushes.run, runs=1, takes_revision=True),
        Section("Compared with etcd", {"etcd"}, etcd.run, runs=3),
        Section("Replication", {"replication"}, replication.run, runs=1),
        Section("Replication lag", {"lag"}, lag.run),
        Section("Delay on engines", {"engines"}, engines.run, runs=1),
        Section("Instances", {"instances"}, instance_writes.run, runs=1, takes_revision=True),
        Section("Large audiences", {"crowd"}, crowd.run, runs=1, takes_revision=True),
        Section("An audience on workers", {"audience"}, audience.run, runs=1),
        Section("The cost of an audience", {"audience-cost"}, audience_cost.run, runs=3),
        Section("A signed-in visitor", {"visitor"}, visitor.run, runs=1, takes_revision=True),
        Section("A signed-in crowd", {"signed-in"}, signed_in.run, runs=1),
        Section("Query functions", {"functions"}, query_functions.run, runs=1),
        Section("Paging", {"paging"}, paging.run, runs=3),
        Section("Small range reads", {"ranges"}, range_reads.run, runs=1),
        Section("Jobs", {"jobs"}, jobs.run, runs=1, takes_revision=True),
        Section("Slow corners", {"corners"}, corners.run, runs=3),
        Section(
            "A small machine",
            {"small"},
            small_machine.run,
            runs=1,
            takes_revision=True,
            described_by=[small_machine.run],
        ),
        Section(
            "Backups on a small machine",
            {"small-backup"},
            small_machine.run_backup,
            runs=1,
            described_by=[small_machine.run_backup],
        ),
        Section(
            "A machine of 2 GiB",
            {"small-2048"},
            small_machine.run_larger,
            runs=1,
            described_by=[small_machine.run_larger],
        ),
        Section("Files", {"files"}, files.run, runs=1),
        Section("Failover", {"failover"}, failover.run, runs=1),
        Section("Full sync", {"sync"}, sync.run, runs=1),
        *dialect,
        Section("The Python client", {"client"}, client.run, runs=3),
        Section("k6", {"k6"}, run_k6.rows, runs=1, takes_revision=True),
    ]


GROUPS = sorted({group for section in sections(set()) for group in section.groups})
COMPARED = {
    group for section in sections(set()) if section.takes_revision for group in section.groups
}
"""The groups that ``compare`` runs by default."""
NOT_COMPARABLE = {"client", "paging", "ranges", "signed-in"}
"""The groups that measure code of the working tree whichever revision is named."""
ON_REQUEST = {"audience", "k6", "s3", "signed-in"}
"""The groups that run only if ``--only`` names them. They measure other programs, or take long."""
INTRODUCTION = """# Benchmark results

Compare only the ratios, because machines differ by a factor of three. The baseline is Redis, unless
a row or the text above its table names another. [The setup](README.md#the-setup) is the same for
all tables. A target inside [the spread](README.md#ratios-and-their-spread) is "unclear", and
[the missed targets](#missed-targets) are listed at the end.
"""
OPEN_FILES = 13_000
FAILURES = (ServerError, LoadError, OSError, subprocess.SubprocessError, psutil.Error)
"""The errors that fail a single benchmark. They are reported, and the run continues."""


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument(
        "action", nargs="?", default="run", choices=("run", "compare", "k6"), help="default: run"
    )
    parser.add_argument("revision", nargs="?", help="what to compare with: a git revision")
    parser.add_argument(
        "--only",
        type=_groups,
        metavar="GROUP,GROUP",
        help=f"run these groups only: {','.join(GROUPS)}",
    )
    parser.add_argument("--quick", action="store_true", help="short and small: rough figures")
    parser.add_argument("--rounds", type=_positive, help="how often each server is measured")
    parser.add_argument("--runs", type=_positive, help="how often each group starts new servers")
    parser.add_argument("--seconds", type=float, help="duration of each measurement")
    parser.add_argument(
        "--pages", type=int, help="simulated browsers in crowd, audience and signed-in"
    )
    parser.add_argument("--workers", type=int, help="processes of the node in the group audience")
    parser.add_argument(
        "--tls", action="store_true", help="the simulated browsers connect with TLS"
    )
    parser.add_argument("--no-redis", action="store_true", help="leave Redis out")
    parser.add_argument(
        "--out", type=Path, metavar="FILE", help="also write the table to this file"
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the results to this file")
    parser.add_argument("--plot", type=Path, metavar="FILE", help="draw the group delivery (PNG)")
    group = parser.add_argument_group("the group signed-in")
    group.add_argument("--rate", type=int, help="users who arrive in a second")
    group.add_argument("--per-address", type=int, help="users who share an IP address")
    group.add_argument("--lifetime", type=int, help="seconds for which a token is valid")
    group.add_argument("--duration", type=int, help="seconds from the first arrival to the results")
    group.add_argument("--outage", type=int, help="seconds for which PostgreSQL then stops")
    group.add_argument("--max-connections", type=int, help="NUN_MAX_CONNECTIONS of each instance")
    group.add_argument("--proxy", action="store_true", help="use deploy/postgres/Caddyfile")
    options = parser.parse_args(arguments)
    if options.action == "compare" and not options.revision:
        parser.error("compare needs a git revision: make bench-compare REV=HEAD~1")
    if options.only is None:
        options.only = (COMPARED if options.action == "compare" else set(GROUPS)) - ON_REQUEST
    if options.action == "compare" and (refused := options.only & NOT_COMPARABLE):
        names = ", ".join(sorted(refused))
        parser.error(f"compare cannot run {names}; check out the revision, and run it there")
    return options


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is not a positive integer")
    return int(text)


def _groups(text: str) -> set[str]:
    groups = set(text.split(","))
    if unknown := groups - set(GROUPS):
        raise argparse.ArgumentTypeError(f"there is no group {', '.join(sorted(unknown))}")
    return groups


def say(text: str) -> None:
    """Print a progress message to stderr, so that stdout has only the table."""
    print(f"... {text}", file=sys.stderr, flush=True)


def settings_of(options: argparse.Namespace) -> Settings:
    base = QUICK if options.quick else Settings()
    changes = {
        "rounds": options.rounds,
        "runs": options.runs,
        "seconds": options.seconds,
        "pages": options.pages,
        "workers": options.workers,
        "rate": options.rate,
        "per_address": options.per_address,
        "lifetime": options.lifetime,
        "duration": options.duration,
        "outage": options.outage,
        "max_connections": options.max_connections,
        "proxy": options.proxy,
    }
    known = {name: value for name, value in changes.items() if value is not None}
    return Settings(**{**base.facts(), **known, "tls": options.tls})


def collect(parts: Iterable[Iterator[Row]]) -> tuple[list[Row], list[str]]:
    """Run the benchmarks, and return their result rows and error messages.

    A benchmark that fails does not stop the following ones.
    """
    rows: list[Row] = []
    failures: list[str] = []
    for part in parts:
        try:
            for row in part:
                rows.append(row)
        except FAILURES as problem:
            say(f"failed: {problem}")
            failures.append(str(problem))
    return pool_rows(rows), failures


def main(arguments: Sequence[str]) -> int:
    options = parse(arguments)
    with tempfile.TemporaryDirectory(prefix="nuntwist-bench-") as name:
        try:
            return _main(options, Path(name))
        except (*FAILURES, compare.UnknownRevision) as problem:
            print(f"benchmarks: {problem}", file=sys.stderr)
            return 1


def _main(options: argparse.Namespace, directory: Path) -> int:
    cores = choose_cores()
    if cores is None:
        say("one core only: servers and generator share it, so figures are low")
    else:
        pin(0, {cores[1]})
    settings = settings_of(options)
    files = max(OPEN_FILES, settings.pages * (3 if "signed-in" in options.only else 1) + 1000)
    if allow_files(files) < files:
        say(f"the limit of open files is below {files:,} (ulimit -n): some groups may not fit")
    with_redis = RedisServer.installed() and not options.no_redis
    if not with_redis and not options.no_redis and options.action == "run":
        say("redis-server is not installed (Debian: apt install redis-server): no ratios")
    known = report.facts(TREE, directory)
    engine = Engine(compile_loops(directory))
    bench = Bench(directory, TREE, engine, settings, cores, with_redis, say)
    if options.action == "k6":
        return run_k6.run(bench)
    names = ("nuntwist", "baseline")
    earlier = None
    if options.action == "compare":
        earlier = directory / "earlier"
        short = compare.unpack(TREE, options.revision, earlier)
        names = ("this tree", short)
    text = f"{report.heading(known)}\n"
    print(text, end="", flush=True)
    rows: list[Row] = []
    tables: dict[str, list[Row]] = {}
    ending = ""
    failures: list[str] = []
    for section in sections(options.only):
        if not section.groups & options.only:
            continue
        began = time.monotonic()
        stolen_before = report.steal_seconds()
        new_rows, new_failures = collect([section.rows(bench, earlier)])
        elapsed = time.monotonic() - began
        say(f"{section.title} took {elapsed:.0f} s")
        if not (new_rows or new_failures):
            continue
        rows += new_rows
        failures += new_failures
        tables[section.title] = new_rows
        new_text = f"\n## {section.title}\n"
        # The methods and the targets refer to baselines that an earlier revision replaces.
        if earlier is None:
            new_text += f"\n{section.method}\n"
            ending = report.missed_targets(tables)
        new_text += f"\n{report.table(new_rows, names, targets=earlier is None)}\n"
        new_text += report.steal_warning(report.steal_seconds() - stolen_before, elapsed)
        if new_failures:
            new_text += "\nThe rest of this benchmark has failed.\n"
        print(new_text, end="", flush=True)
        text += new_text
        data = {
            **known,
            "servers": names,
            "settings": settings.facts(),
            "rows": [report.row_as_data(row) for row in rows],
            "failures": failures,
        }
        # A whole run takes long, so an interrupted one keeps what it has measured.
        _write(options, text + ending, data)
    print(ending, end="")
    if options.plot:
        say(plot.draw(rows, options.plot))
    for failure in failures:
        print(f"benchmarks: {failure}", file=sys.stderr)
    return 1 if failures else 0


def _write(options: argparse.Namespace, text: str, data: dict[str, object]) -> None:
    """Write the output files that the options request."""
    if options.out:
        options.out.write_text(f"{INTRODUCTION}\n{text}")
    if options.json:
        options.json.write_text(json.dumps(data, indent=1) + "\n")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
