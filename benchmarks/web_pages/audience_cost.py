"""Measures the CPU time that a node needs to keep an audience of one large pattern current.

The pages compress and have a round trip, so their connections become congested as those of browsers
do. Each hundredth page applies all its changes, and its rows are compared with the written ones.
"""

from __future__ import annotations

import json
import random
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from threading import Event
from typing import Any, NamedTuple

from benchmarks.harness.audience import Audience, Page
from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.load import Channel
from benchmarks.harness.servers import DATABASE, PASSWORD, PATIENCE, USER, Node, ServerError
from benchmarks.harness.wire import once, words
from benchmarks.single_node.processor import processor_seconds, until_idle
from tests.support.inputs.attacks import Caller, encode

RULES = """auth.anonymous = "2000/hour"

[keys."rows/{id}"]
list = "anyone"

[keys."own/{id}"]
read = "anyone"
"""
AUDIENCES = {50: 1_000, 1_000: 300}
"""The number of pages, by the bytes of a row."""
ROW_KEYS = [f"rows/{number:04}" for number in range(2_000)]
TRANSACTION_ROWS = 100
MISSED_ROWS = 500
SPREAD_SECONDS = 2.0
"""Single writes, first loads and resumes are spread evenly over this time."""
OWN_KEY_ROUNDS = 10
"""The own key of each page changes in one of this many transactions."""
CHECK_EVERY = 100
"""One of this many pages applies its changes."""
PROBE_SECONDS = 0.01


class _Case(NamedTuple):
    """The node's CPU time, and the longest wait of a back end meanwhile; both in seconds."""

    cpu: float
    wait: float


def run(bench: Bench) -> Iterator[Row]:
    """Measure each case for each audience."""
    for size, count in AUDIENCES.items():
        pages = min(count, bench.settings.pages)
        bench.say(f"the cost of {pages:,} pages with rows of {size:,} bytes")
        with bench.node() as node, ExitStack() as opened:
            scene = _Scene(bench, node, size, pages, opened)
            first_title = f"{pages:,} pages open 2,000 rows of {size:,} B"
            cases = {
                ("open", first_title): scene.open(),
                ("transactions", "  transactions of 100 rows change all"): scene.transactions(),
                ("sets", "  single writes change all within 2 s"): scene.single_writes(),
                ("resume", "  they resume after 500 have changed"): scene.resume(),
                ("own", "  the transactions, and a key of each page"): scene.with_own_keys(),
            }
        for (name, title), case in cases.items():
            yield Row(f"audience-cost-{size}-{name}", title, "s", Side([case.cpu]))
        wait = 1000 * max(case.wait for case in cases.values())
        yield Row(f"audience-cost-{size}-wait", "  longest wait of a back end", "ms", Side([wait]))


def _index_of(token: str) -> int:
    """Return the log index in a position or a version."""
    return int(token.split("-")[-2])


def _apply(view: dict[str, Any], message: bytes) -> None:
    for change in json.loads(message)["params"]["changes"]:
        if change["key"].startswith("rows/"):
            view[change["key"]] = change["value"]


class _Scene:
    """A node with its rows, a back end, and pages that have logged in. Call :meth:`open` first."""

    def __init__(self, bench: Bench, node: Node, size: int, pages: int, opened: ExitStack) -> None:
        self._bench = bench
        self._node = node
        self._size = size
        self._random = random.Random(1)
        self._rows: dict[str, str] = {}
        self._last_index = 0
        back_end = Caller(node.http_address, DATABASE.decode(), user=USER, token=PASSWORD)
        self._back_end = opened.enter_context(back_end)
        self._back_end.result("set_rules", text=RULES)
        self._prober = opened.enter_context(node.connect(1)[0])
        self._commit(self._new_transactions(ROW_KEYS))
        audience = Audience(node.http_address, pages, [{"patterns": []}], has_names=False)
        self._audience = opened.enter_context(closing(audience))
        self._views: list[dict[str, Any]] = []
        for page in audience.pages[::CHECK_EVERY]:
            self._views.append({})
            page.on_changes = partial(_apply, self._views[-1])
        self._connect()

    # -- the cases -----------------------------------------------------------------------------

    def open(self) -> _Case:
        """The pages begin to watch the rows."""
        return self._measure_watches(lambda _: {"patterns": ["rows/*"]})

    def transactions(self) -> _Case:
        """The back end changes all rows in transactions."""
        return self._measure_writes(partial(self._commit, self._new_transactions(ROW_KEYS)))

    def single_writes(self) -> _Case:
        """The back end changes all rows one by one."""
        rows = self._new_rows(ROW_KEYS)

        def write() -> None:
            began = time.monotonic()
            for number, (key, value) in enumerate(rows.items()):
                due = began + SPREAD_SECONDS * number / len(rows)
                time.sleep(max(0.0, due - time.monotonic()))
                self._back_end.socket.sendall(encode("set", {"key": key, "value": value}))
            for _ in rows:
                response = json.loads(self._back_end.response())
            self._last_index = _index_of(response["result"]["version"])

        return self._measure_writes(write)

    def resume(self) -> _Case:
        """The pages resume on new connections, whose handshakes and logins are not measured."""
        positions = {page: page.position for page in self._audience.pages}
        for page in self._audience.pages:
            page.close()
        self._commit(self._new_transactions(self._random.sample(ROW_KEYS, MISSED_ROWS)))
        self._connect()
        return self._measure_watches(
            lambda page: {"patterns": ["rows/*"], "since": positions[page]}
        )

    def with_own_keys(self) -> _Case:
        """Like :meth:`transactions`, while each page also watches a changing key of its own."""
        pages = self._audience.pages
        for page in pages:
            page.watch({"patterns": [f"own/{page.number}"]})
        self._run(self._audience.is_current)
        transactions = self._new_transactions(ROW_KEYS)
        for number, writes in enumerate(transactions):
            owners = pages[number % OWN_KEY_ROUNDS :: OWN_KEY_ROUNDS]
            writes[:0] = [{"key": f"own/{page.number}", "value": number} for page in owners]
        return self._measure_writes(partial(self._commit, transactions))

    # -- the back end --------------------------------------------------------------------------

    def _new_rows(self, keys: Sequence[str]) -> dict[str, str]:
        rows = {key: words(self._size, self._random) for key in keys}
        self._rows.update(rows)
        return rows

    def _new_transactions(self, keys: Sequence[str]) -> list[list[dict[str, Any]]]:
        writes = [{"key": key, "value": value} for key, value in self._new_rows(keys).items()]
        starts = range(0, len(writes), TRANSACTION_ROWS)
        return [writes[start : start + TRANSACTION_ROWS] for start in starts]

    def _commit(self, transactions: list[list[dict[str, Any]]]) -> None:
        for writes in transactions:
            result = self._back_end.result("transaction", operations=writes)
            self._last_index = _index_of(result["version"])

    def _probe(self, has_ended: Event) -> float:
        """Send a request at intervals until an event is set, and return the longest wait."""
        request = once(self._node.dialect.ping())
        probe = Channel(self._prober, request, record=True, paced=True)
        waits: list[float] = []
        while not (waits and has_ended.is_set()):
            waits += self._bench.engine.drive([probe], 10 * PROBE_SECONDS, PROBE_SECONDS).times
        return max(waits)

    # -- the pages -----------------------------------------------------------------------------

    def _connect(self) -> None:
        self._audience.arrive(0.0)
        self._run(self._audience.is_current)

    def _run(self, is_done: Callable[[], bool]) -> None:
        self._audience.run(PATIENCE, is_done)
        if not is_done() or self._audience.losses.total():
            raise ServerError("a page has lost its connection, or has not become current")

    def _measure_watches(self, params_of: Callable[[Page], dict[str, Any]]) -> _Case:
        audience = self._audience

        def load() -> None:
            audience.current.clear()
            for page in audience.pages:
                delay = SPREAD_SECONDS * page.number / len(audience.pages)
                audience.later(delay, partial(page.watch, params_of(page)))
            self._run(audience.is_current)

        return self._measure(load)

    def _measure_writes(self, write: Callable[[], None]) -> _Case:
        outdated = list(self._audience.pages)

        def all_have_the_writes() -> bool:
            while outdated and _index_of(outdated[-1].position) >= self._last_index:
                outdated.pop()
            return not outdated

        def deliver() -> None:
            with ThreadPoolExecutor(1) as thread:
                written = thread.submit(write)
                self._run(written.done)
                written.result()
            self._run(all_have_the_writes)

        return self._measure(deliver)

    def _measure(self, work: Callable[[], None]) -> _Case:
        # The pongs of the previous case must not count.
        self._audience.run(1.0)
        until_idle(self._node)
        has_ended = Event()
        cpu_before = processor_seconds(self._node)
        with ThreadPoolExecutor(1) as thread:
            wait = thread.submit(self._probe, has_ended)
            try:
                work()
                # The last pongs are a part of the cost.
                self._audience.run(0.4)
            finally:
                has_ended.set()
        cpu = processor_seconds(self._node) - cpu_before
        if any(view != self._rows for view in self._views):
            raise ServerError("the rows of a page differ from the written ones")
        return _Case(cpu, wait.result())
