"""``python -m benchmarks``: run the suite, compare with a revision, or run the k6 script."""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

from benchmarks import run_k6
from benchmarks.cluster import engines, failover, lag, links, presence, replication, sync, workers
from benchmarks.harness import compare, plot, report
from benchmarks.harness.bench import QUICK, Bench, Settings, choose_cores
from benchmarks.harness.figures import Row
from benchmarks.harness.load import Engine, LoadError, compile_loops
from benchmarks.harness.servers import Node, RedisServer, ServerError, allow_files
from benchmarks.single_node import (
    client,
    durability,
    fanout,
    growth,
    jobs,
    memory,
    million,
    oplog_position,
    processor,
    s3,
    snapshot_costs,
    snapshots,
    throughput,
)
from benchmarks.web_pages import (
    attacks,
    crowd,
    files,
    filters,
    hostile,
    indexes,
    json_dialect,
    log_volume,
    query_functions,
    reconnect,
    rest,
    rules,
)
from tests.support.processes.launcher import pin

TREE = Path(__file__).resolve().parent.parent
HISTORY = TREE / "benchmarks" / "history"
GROUPS = (
    "set",
    "get",
    "ws",
    "fanout",
    "idle",
    "memory",
    "pause",
    "keys",
    "restart",
    "durability",
    "snapshot",
    "position",
    "replication",
    "lag",
    "failover",
    "sync",
    "hostile",
    "crowd",
    "reconnect",
    "processor",
    "workers",
    "presence",
    "engines",
    "engine-delay",
    "growth",
    "snapshot-costs",
    "rules",
    "rest",
    "indexes",
    "log",
    "filters",
    "functions",
    "client",
    "jobs",
    "files",
    "links",
    "k6",
    "s3",
    *json_dialect.GROUPS,
)
SETS: dict[str, Callable[[Bench], Iterator[Row]]] = {
    "replication": replication.run,
    "lag": lag.run,
    "failover": failover.run,
    "sync": sync.run,
    "engines": engines.run,
    "engine-delay": engines.run_delay,
}
"""The benchmarks that start their own replica sets, by the name that ``--only`` selects."""
OPEN_FILES = 12_000
FAILURES = (ServerError, LoadError, OSError)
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
        default=set(GROUPS),
        metavar="GROUP,GROUP",
        help=f"run these groups only: {','.join(GROUPS)}",
    )
    parser.add_argument("--quick", action="store_true", help="short and small: rough figures")
    parser.add_argument("--rounds", type=int, help="how often each server is measured")
    parser.add_argument("--seconds", type=float, help="duration of each measurement")
    parser.add_argument("--pages", type=int, help="number of simulated browsers in the group crowd")
    parser.add_argument(
        "--tls", action="store_true", help="the simulated browsers connect with TLS"
    )
    parser.add_argument("--no-redis", action="store_true", help="leave Redis out")
    parser.add_argument(
        "--out", type=Path, metavar="FILE", help="also write the table to this file"
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the results to this file")
    parser.add_argument("--plot", type=Path, metavar="FILE", help="draw the ratios (PNG)")
    parser.add_argument(
        "--keep", metavar="VERSION", help="save the results in benchmarks/history/VERSION.json"
    )
    options = parser.parse_args(arguments)
    if options.action == "compare" and not options.revision:
        parser.error("compare needs a git revision: make bench-compare REV=HEAD~1")
    return options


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
    changes = {"rounds": options.rounds, "seconds": options.seconds, "pages": options.pages}
    known = {name: value for name, value in changes.items() if value is not None}
    return Settings(**{**base.facts(), **known, "tls": options.tls})


def stages(bench: Bench, groups: set[str]) -> Iterator[Iterator[Row]]:
    """Yield an iterator of results for each selected benchmark. Each starts its own servers."""
    if groups & set(throughput.TITLES):
        yield _together(bench, lambda node, redis: throughput.run(bench, node, redis, groups))
    if "fanout" in groups:
        yield _together(bench, lambda node, redis: fanout.run(bench, node, redis))
    if "idle" in groups:
        yield memory.run(bench)
    if groups & million.GROUPS:
        yield million.run(bench, groups)
    if "durability" in groups:
        yield durability.run(bench)
    if "snapshot" in groups:
        yield snapshots.run(bench)
    if "snapshot-costs" in groups:
        yield snapshot_costs.run(bench)
    if "position" in groups:
        yield oplog_position.run(bench)
    if "hostile" in groups:
        yield hostile.run(bench)
        yield from attacks.parts(bench)
    if "crowd" in groups:
        yield crowd.run(bench)
    if "reconnect" in groups:
        yield reconnect.run(bench)
    if "processor" in groups:
        yield processor.run(bench)
    if "presence" in groups:
        yield presence.run(bench)
    if "workers" in groups:
        yield workers.run(bench)
    if "growth" in groups:
        yield growth.run(bench)
    if "rules" in groups:
        yield rules.run(bench)
    if "rest" in groups:
        yield rest.run(bench)
    if "log" in groups:
        yield log_volume.run(bench)
    if "indexes" in groups:
        yield indexes.run(bench)
    if "filters" in groups:
        yield filters.run(bench)
    if "functions" in groups:
        yield query_functions.run(bench)
    if "client" in groups:
        yield client.run(bench)
    if "jobs" in groups:
        yield jobs.run(bench)
    if "files" in groups:
        yield files.run(bench)
    if "links" in groups:
        yield links.run(bench)
    if "k6" in groups:
        yield run_k6.rows(bench)
    if "s3" in groups:
        yield s3.run(bench)
    yield from (json_dialect.run(bench, name) for name in json_dialect.GROUPS if name in groups)
    for name, group in SETS.items():
        if name in groups:
            yield group(bench)


def _together(
    bench: Bench, measure: Callable[[Node, RedisServer | None], Iterator[Row]]
) -> Iterator[Row]:
    with bench.node() as node, bench.redis() as redis:
        yield from measure(node, redis)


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
    return rows, failures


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
    files = max(OPEN_FILES, settings.pages + 1000)
    if allow_files(files) < files:
        say(f"the limit of open files is below {files:,} (ulimit -n): some groups may not fit")
    with_redis = RedisServer.installed() and not options.no_redis
    if not with_redis and not options.no_redis and options.action == "run":
        say("redis-server is not installed (Debian: apt install redis-server): no ratios")
    known = report.facts(TREE)
    engine = Engine(compile_loops(directory))
    bench = Bench(directory, TREE, engine, settings, cores, with_redis, say)
    if options.action == "k6":
        return run_k6.run(bench)
    names = ("nuntwist", "Redis")
    if options.action == "compare":
        earlier = directory / "earlier"
        short = compare.unpack(TREE, options.revision, earlier)
        names = ("this tree", short)
        parts = iter([compare.run(bench, earlier, short, options.only)])
    else:
        parts = stages(bench, options.only)
    rows, failures = collect(parts)
    text = report.table(rows, names, targets=options.action == "run")
    text = f"{report.heading(known)}\n\n{text}\n"
    print(text, end="")
    data = {
        **known,
        "servers": names,
        "settings": settings.facts(),
        "rows": [report.row_as_data(row) for row in rows],
        "failures": failures,
    }
    _write(options, text, data, rows)
    for failure in failures:
        print(f"benchmarks: {failure}", file=sys.stderr)
    return 1 if failures else 0


def _write(
    options: argparse.Namespace, text: str, data: dict[str, object], rows: Sequence[Row]
) -> None:
    """Write the output files that the options request."""
    if options.out:
        options.out.write_text(text)
    encoded = json.dumps(data, indent=1) + "\n"
    if options.json:
        options.json.write_text(encoded)
    if options.keep:
        HISTORY.mkdir(exist_ok=True)
        (HISTORY / f"{options.keep}.json").write_text(encoded)
    if options.plot:
        draw = plot.draw_growth if options.only == {"growth"} else plot.draw
        say(draw(rows, options.plot))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
