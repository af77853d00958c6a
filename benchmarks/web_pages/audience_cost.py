"""Measures the CPU time that a node needs to keep an audience of one large pattern current.

The pattern has 2,000 keys, whose values are called *rows* here, and compress as prose does. The
pages compress, and have round trips of 20 to 300 ms, so their connections become congested as those
of browsers do. Each figure is the node's CPU time until all pages are current, in one of these
cases:

1. The pages have already logged in, and begin to watch the pattern within 2 s.
2. A back end changes all rows, in transactions of 100.
3. The back end changes all rows one by one, within 2 s.
4. The pages have been offline while 500 rows changed, and resume their watches within 2 s.
5. The back end repeats the transactions, but each page also watches a key of its own, and each
   transaction changes the keys of a tenth of the pages.

The baseline of each case is its *floor*: the CPU time of the same writes without watchers, plus
that of a bare loop which sends as many bytes as the pages have received. A first load is far above
its floor: the pages share the encoded rows, but the node still goes through the keys for each page,
under that page's rights.

A back end sends a request every 10 ms throughout. Each hundredth page applies all its changes, and
its rows are compared with the written ones. How many changes the node merges into one message
depends on timing, so single runs can differ widely.
"""

import json
import random
import socket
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
from benchmarks.harness.servers import DATABASE, HOST, PASSWORD, PATIENCE, USER, Node, ServerError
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
SEND_BYTES = 32 * 1024
"""The bare loop of the floor sends at most this many bytes in one call."""

type _Write = Callable[[], None]
"""Makes the writes of a case. Their values exist beforehand, so creating them delays no page."""


class _Case(NamedTuple):
    """The node's CPU time, its floor, and the longest wait of a back end; all in seconds."""

    cpu: float
    floor: float
    wait: float


def run(bench: Bench) -> Iterator[Row]:
    """Measure each case for each audience."""
    for size, count in AUDIENCES.items():
        pages = min(count, bench.settings.pages)
        bench.say(f"the cost of {pages:,} pages with rows of {size:,} bytes")
        with bench.node() as node, ExitStack() as opened:
            scene = _Scene(bench, node, size, pages, opened)
            first_title = f"{pages:,} pages open 2,000 rows of {size:,} B, beside the floor"
            cases = {
                ("open", first_title): scene.open(),
                ("transactions", "  transactions of 100 rows change all"): scene.transactions(),
                ("sets", "  single writes change all within 2 s"): scene.single_writes(),
                ("resume", "  they resume after 500 have changed"): scene.resume(),
                ("own", "  the transactions, and a key of each page"): scene.with_own_keys(),
            }
        for (name, title), case in cases.items():
            row_name = f"audience-cost-{size}-{name}"
            yield Row(row_name, title, "s", Side([case.cpu]), Side([case.floor]))
        wait = 1000 * max(case.wait for case in cases.values())
        yield Row(f"audience-cost-{size}-wait", "  longest wait of a back end", "ms", Side([wait]))


def _cost_of_sending(connections: int, total_bytes: int) -> float:
    """Return the CPU seconds of a bare loop that spreads bytes evenly over TCP connections."""
    with ExitStack() as opened:
        listener = opened.enter_context(socket.create_server((HOST, 0)))
        senders, receivers = [], []
        for _ in range(connections):
            receiver = socket.create_connection(listener.getsockname(), PATIENCE)
            receivers.append(opened.enter_context(receiver))
            sender, _ = listener.accept()
            sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            senders.append(opened.enter_context(sender))
        bytes_each = total_bytes // connections
        seconds = 0.0
        for start in range(0, bytes_each, SEND_BYTES):
            data = bytes(min(SEND_BYTES, bytes_each - start))
            began = time.thread_time()
            for sender in senders:
                sender.sendall(data)
            seconds += time.thread_time() - began
            for receiver in receivers:
                unread = len(data)
                while unread:
                    unread -= len(receiver.recv(unread))
        return seconds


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
        # Nobody watches yet, so these writes give the floors.
        kinds = (self._prepare_transactions, self._prepare_single_writes, self._prepare_own_keys)
        self._unwatched_cpu = {prepare: self._cpu_of(prepare()) for prepare in kinds}
        self._connect()

    # -- the cases -----------------------------------------------------------------------------

    def open(self) -> _Case:
        """The pages begin to watch the rows."""
        return self._measure_watches(lambda _: {"patterns": ["rows/*"]})

    def transactions(self) -> _Case:
        """The back end changes all rows in transactions."""
        return self._measure_writes(self._prepare_transactions)

    def single_writes(self) -> _Case:
        """The back end changes all rows one by one."""
        return self._measure_writes(self._prepare_single_writes)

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
        for page in self._audience.pages:
            page.watch({"patterns": [f"own/{page.number}"]})
        self._run(self._audience.is_current)
        return self._measure_writes(self._prepare_own_keys)

    # -- the back end --------------------------------------------------------------------------

    def _prepare_transactions(self) -> _Write:
        return partial(self._commit, self._new_transactions(ROW_KEYS))

    def _prepare_single_writes(self) -> _Write:
        return partial(self._set_one_by_one, self._new_rows(ROW_KEYS))

    def _prepare_own_keys(self) -> _Write:
        transactions = self._new_transactions(ROW_KEYS)
        for number, writes in enumerate(transactions):
            owners = self._audience.pages[number % OWN_KEY_ROUNDS :: OWN_KEY_ROUNDS]
            writes[:0] = [{"key": f"own/{page.number}", "value": number} for page in owners]
        return partial(self._commit, transactions)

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

    def _set_one_by_one(self, rows: dict[str, str]) -> None:
        began = time.monotonic()
        for number, (key, value) in enumerate(rows.items()):
            due = began + SPREAD_SECONDS * number / len(rows)
            time.sleep(max(0.0, due - time.monotonic()))
            self._back_end.socket.sendall(encode("set", {"key": key, "value": value}))
        for _ in rows:
            response = json.loads(self._back_end.response())
        self._last_index = _index_of(response["result"]["version"])

    def _cpu_of(self, write: _Write) -> float:
        until_idle(self._node)
        cpu_before = processor_seconds(self._node)
        write()
        return processor_seconds(self._node) - cpu_before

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

        return self._measure(load, unwatched_cpu=0.0)

    def _measure_writes(self, prepare: Callable[[], _Write]) -> _Case:
        write = prepare()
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

        return self._measure(deliver, self._unwatched_cpu[prepare])

    def _measure(self, work: Callable[[], None], unwatched_cpu: float) -> _Case:
        # The pongs of the previous case must not count.
        self._audience.run(1.0)
        until_idle(self._node)
        has_ended = Event()
        bytes_before = self._audience.received_bytes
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
        sent_bytes = self._audience.received_bytes - bytes_before
        floor = unwatched_cpu + _cost_of_sending(len(self._audience.pages), sent_bytes)
        return _Case(cpu, floor, wait.result())
