"""An audience on a node with workers: it arrives, rests, and receives one change.

The node uses both cores, and its CPU time is the sum of all its processes. Each page has its own IP
address, and logs in anonymously without TLS. It watches one pattern that all pages share, and the
keys of a room that 20 pages share. The load generator is one process, so ``ulimit -n`` must exceed
``--pages``. These are the phases:

1. **Calibration.** All pages connect at once, to find how many the node admits in a second. Three
   quarters of that is the *sustainable rate*.
2. **Arrival.** The pages arrive at a new node at that rate. The connections of each process are
   then counted, to see how evenly they are spread.
3. **Idle time.** The pages only keep their connections alive, for 30 s times ``--seconds``. The
   node pings each page every 25 s, so a shorter time may miss that cost.
4. **One change.** The admin sets a key that all pages watch, once in each round.
5. **Overload.** The pages arrive at a new node at twice the sustainable rate. The baseline is the
   arrival in phase 2.

A page gives up and retries only after it has waited for over half a minute. To see that, choose an
audience that needs well over a minute to be admitted.
"""

import contextlib
import statistics
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial

import psutil

from benchmarks.harness.audience import Audience, Page
from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.servers import DATABASE, PASSWORD, PATIENCE, USER, Node, ServerError
from tests.support.inputs.attacks import Caller

RULES = """auth.anonymous = "2000/hour"

[keys."stage/{id}"]
list = "anyone"

[keys."rooms/{room}/{id}"]
list = "anyone"
"""
ROOM_SIZE = 20
SUSTAINABLE = 0.75
"""The sustainable rate of arrivals, as a fraction of the highest rate."""
SLOWEST_RATE = 50
"""An arrival fails if the node admits fewer visitors than this in a second."""
REST_FACTOR = 30
"""The rest lasts this many times ``--seconds``, so that it includes pings by default."""


@dataclass(frozen=True)
class _Arrival:
    """The duration of an arrival, and the CPU time and the connections that each visitor took."""

    seconds: float
    milliseconds: float
    attempts: float


def run(bench: Bench) -> Iterator[Row]:
    """Measure the CPU time that an audience costs all processes of a node."""
    for row in _phases(bench):
        title = f"{bench.settings.pages:,} visitors {row.title}"
        yield replace(row, name=f"audience-{row.name}", title=title)


def _phases(bench: Bench) -> Iterator[Row]:
    bench.say("finding the sustainable rate of arrivals")
    with _stage(bench) as (node, audience):
        seconds = _arrive(node, audience, 0.0).seconds / SUSTAINABLE
    rate = bench.settings.pages / seconds
    bench.say(f"it is {rate:.0f} a second")
    with _stage(bench) as (node, audience):
        steady = _arrive(node, audience, seconds)
        title = f"arrive at {rate:.0f} a second"
        yield Row("arrival", f"{title}: CPU time for each", "ms", Side([steady.milliseconds]))
        yield _split(node)
        yield _rest(bench, node, audience)
        yield from _changes(bench, node, audience)
    with _stage(bench) as (node, audience):
        rush = _arrive(node, audience, seconds / 2)
    title = "arrive twice as fast"
    costs = Side([rush.milliseconds]), Side([steady.milliseconds])
    yield Row("overload", f"{title}: CPU time for each", "ms", *costs)
    attempts = Side([rush.attempts]), Side([steady.attempts])
    yield Row("attempts", f"{title}: opened for each", "connections", *attempts)


@contextlib.contextmanager
def _stage(bench: Bench) -> Iterator[tuple[Node, Audience]]:
    """Yield a node whose workers are ready, and its visitors, not yet connected."""
    settings = bench.settings
    variables = {
        "NUN_WORKERS": str(settings.workers),
        "NUN_MAX_CONNECTIONS": str(settings.pages + 500),
    }
    with bench.made_node(variables, pinned=False) as node, contextlib.ExitStack() as stack:
        node.start()
        stack.callback(node.stop)
        with _admin(node) as admin:
            admin.result("set_rules", text=RULES)
        _await_workers(node)
        audience = Audience(node.http_address, settings.pages, watches=[], has_names=False)
        stack.callback(audience.close)
        for page in audience.pages:
            room = f"rooms/{page.number // ROOM_SIZE}/*"
            page.address_number = page.number
            page.watches = [{"patterns": ["stage/*"]}, {"patterns": [room]}]
        yield node, audience


def _await_workers(node: Node) -> None:
    """Wait until the processes are idle, so that their start does not count as arrival cost."""

    def is_idle() -> bool:
        before = _cpu(node)
        time.sleep(1.0)
        return _cpu(node) - before < 0.05

    node.wait_for_start(is_idle, PATIENCE)


def _admin(node: Node) -> Caller:
    return Caller(node.http_address, DATABASE.decode(), user=USER, token=PASSWORD)


def _processes(node: Node) -> list[psutil.Process]:
    main = psutil.Process(node.pid)
    return [main, *main.children()]


def _cpu(node: Node) -> float:
    usages = [process.cpu_times() for process in _processes(node)]
    return float(sum(usage.user + usage.system for usage in usages))


def _arrive(node: Node, audience: Audience, seconds: float) -> _Arrival:
    count = len(audience.pages)
    before = _cpu(node)
    audience.arrive(seconds)
    took = audience.run(seconds + PATIENCE + count / SLOWEST_RATE, audience.is_current)
    if not audience.is_current():
        raise ServerError(f"only {len(audience.current)} of {count} visitors were admitted")
    return _Arrival(took, 1000 * (_cpu(node) - before) / count, audience.attempts / count)


def _split(node: Node) -> Row:
    counts = []
    for process in _processes(node):
        sockets = process.net_connections("tcp")
        counts.append(
            sum(1 for one in sockets if one.raddr and one.laddr[1:] == node.http_address[1:])
        )
    mean = statistics.mean(counts)
    deviation = max(abs(count - mean) for count in counts) / mean
    shares = " / ".join(f"{count:,}" for count in counts)
    return Row("split", f"are split {shares}: furthest from the mean", "%", Side([100 * deviation]))


def _rest(bench: Bench, node: Node, audience: Audience) -> Row:
    before = _cpu(node)
    seconds = audience.run(REST_FACTOR * bench.settings.seconds)
    share = (_cpu(node) - before) / seconds
    return Row("rest", f"rest for {seconds:.0f} s: share of a core", "%", Side([100 * share]))


def _changes(bench: Bench, node: Node, audience: Audience) -> Iterator[Row]:
    unaware: set[Page] = set()

    def hear(page: Page, message: bytes) -> None:
        if b"stage/slide" in message:
            unaware.discard(page)

    for page in audience.pages:
        page.on_changes = partial(hear, page)
    delays = []
    costs = []
    for slide in range(bench.settings.rounds):
        with _admin(node) as admin:
            audience.run(bench.settings.seconds)
            unaware.update(audience.pages)
            before = _cpu(node)
            began = time.monotonic()
            admin.result("set", key="stage/slide", value=slide)
            audience.run(PATIENCE, lambda: not unaware)
        if unaware:
            raise ServerError(f"{len(unaware)} visitors have not received a change")
        delays.append(1000 * (time.monotonic() - began))
        costs.append(1000 * (_cpu(node) - before))
    yield Row("change", "get one change: until the last has it", "ms", Side(delays))
    yield Row("change-cost", "get one change: CPU time", "ms", Side(costs))
