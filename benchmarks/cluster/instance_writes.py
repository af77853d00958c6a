"""The CPU time of a write on three instances, and on a single ``nun-db serve``.

The writes arrive singly, so each has a commit of its own. They are divided evenly among the
instances, as a load balancer would divide them.

The instances have accounts, and PostgreSQL has a synchronous standby. One visitor on each instance
increments a key, and nobody watches. The CPU time that the processes use without any writes has its
own rows, and is subtracted from the others. The instances are not pinned, and PostgreSQL shares the
core of the load generator. The group is left out if PostgreSQL is not installed.

The targets are times and not ratios, so a slow core misses them.
"""

import itertools
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import psutil

from benchmarks.harness.bench import Bench, alternate
from benchmarks.harness.browser_caller import BrowserCaller
from benchmarks.harness.figures import ENOUGH_ROUNDS, Row, Side
from benchmarks.harness.servers import ServedApplication

INSTANCES = 3
RATES = (20, 100)
"""The writes in a second."""
RULES = """
[auth]
anonymous = "100/hour"

[auth.accounts]
name = "Votes"

[keys.votes]
read = "anyone"
write = "anyone"
rate = "1000/second"
max_bytes = 20
"""
PARTS = {
    "all": "all instances",
    "primary": "of that, the primary",
    "postgresql": "PostgreSQL, without its standby",
}


def cpu_seconds(pids: Sequence[int]) -> float:
    """Return the CPU time of processes and their children. psutil would round it to 10 ms."""
    seconds = 0.0
    for parent in map(psutil.Process, pids):
        times = parent.cpu_times()
        seconds += times.children_user + times.children_system
        for process in (parent, *parent.children(recursive=True)):
            # On Linux, this is the result of clock_getcpuclockid(3), which Python lacks.
            clock = (~process.pid << 3) | 2
            with suppress(OSError):
                seconds += time.clock_gettime(clock)
    return seconds


class Deployment:
    """The servers of an application, with a visitor at each. They stop when ``stack`` closes.

    :param count: 1 for a single server, or else the number of instances.
    """

    def __init__(self, stack: ExitStack, bench: Bench, tree: Path, count: int) -> None:
        # This helper needs pytest and psycopg, without which the other benchmarks can run.
        from tests.support.servers.postgresql import Postgres

        self._seconds = 2 * bench.settings.seconds
        self._say = bench.say
        self._pids: dict[str, list[int]] = {}
        variables = {"ACCOUNTS_ORIGIN": "http://localhost"}
        if count > 1:
            postgres = stack.enter_context(Postgres())
            stack.enter_context(postgres.add_standby())
            variables |= {"NUN_OPLOG": postgres.url, "NUN_CLUSTER_SECRET": "the-instances-secret"}
            self._pids["postgresql"] = [postgres.pid]
        servers = [
            stack.enter_context(_application(bench, tree, variables).running())
            for _ in range(count)
        ]
        self._pids["all"] = [server.pid for server in servers]
        self._servers = servers

    def measure(self) -> dict[tuple[int, str], float]:
        """Return milliseconds of CPU time, by the rate of writes and the name in ``PARTS``.

        For the rate 0, that is the time in each second. Otherwise it is what one write adds.
        """
        servers = self._servers
        self._pids["primary"] = [server.pid for server in servers if _is_primary(server)]
        with ExitStack() as stack:
            visitors = [
                stack.enter_context(BrowserCaller(server.http_address, "app")) for server in servers
            ]
            turns = ((visitor, number) for number in itertools.count(1) for visitor in visitors)
            # Keep the work that follows a start or a login out of the idle time.
            time.sleep(self._seconds / 2)
            idle, idle_seconds = self._write(turns, 0)
            results = {(0, part): used / idle_seconds for part, used in idle.items()}
            for rate in RATES:
                writes = round(rate * self._seconds)
                busy, seconds = self._write(turns, writes)
                if seconds > 1.2 * self._seconds:
                    self._say(f"only {writes / seconds:.0f} of {rate} writes a second were made")
                for part, used in busy.items():
                    results[rate, part] = (used - results[0, part] * seconds) / writes
        return results

    def _write(
        self, turns: Iterator[tuple[BrowserCaller, int]], writes: int
    ) -> tuple[dict[str, float], float]:
        """Write at even intervals. Return the CPU time of each part in ms, and the seconds."""
        before = self._cpu_milliseconds()
        began = time.monotonic()
        for done, (visitor, number) in enumerate(itertools.islice(turns, writes)):
            _sleep_until(began + done * self._seconds / writes)
            visitor.result("increment", key="votes", once=number, answered=number - 1)
        _sleep_until(began + self._seconds)
        after = self._cpu_milliseconds()
        return {part: after[part] - before[part] for part in after}, time.monotonic() - began

    def _cpu_milliseconds(self) -> dict[str, float]:
        return {part: 1000 * cpu_seconds(pids) for part, pids in self._pids.items()}


def _is_primary(server: ServedApplication) -> bool:
    return bool(server.state()["state"] == "primary")


def _sleep_until(moment: float) -> None:
    time.sleep(max(0.0, moment - time.monotonic()))


def _application(bench: Bench, tree: Path, variables: Mapping[str, str]) -> ServedApplication:
    server = ServedApplication(bench.fresh_directory(), tree, variables)
    (server.directory / "rules.toml").write_text(RULES)
    return server


def _side(rounds: Sequence[Mapping[tuple[int, str], float]], rate: int, part: str) -> Side:
    return Side([results[rate, part] for results in rounds])


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure instances in turns with those of an ``earlier`` revision, or with a single server."""
    import pytest

    bench.say(f"single writes at {INSTANCES} instances")
    try:
        with ExitStack() as stack:
            deploy = partial(Deployment, stack, bench)
            instances = deploy(bench.tree, INSTANCES)
            baseline = deploy(earlier, INSTANCES) if earlier else deploy(bench.tree, 1)
            rounds = min(ENOUGH_ROUNDS, bench.settings.rounds)
            ours, theirs = alternate([instances.measure, baseline.measure], rounds)
    except pytest.skip.Exception as reason:
        bench.say(f"the instances are left out: {reason}")
        return
    for rate, (part, label) in itertools.product((0, *RATES), PARTS.items()):
        title = f"A write at {rate} a second: {label}" if rate else f"An idle second: {label}"
        sides = [_side(ours, rate, part)]
        if earlier or part == "all":
            sides.append(_side(theirs, rate, part))
            title += "" if earlier else ", beside a single server"
        yield Row(f"instances-{rate}-{part}", title, "ms", *sides)
