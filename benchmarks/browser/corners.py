"""Measures the CPU time of the JavaScript client in bursts of writes, and with a large value.

The figures include only the processes of Chromium or of Node.js, and not the node. Each has a
baseline from the same run, or else the client and the node of an earlier revision.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from playwright.sync_api import Browser

from benchmarks.browser import application
from benchmarks.harness.bench import Bench, alternate
from benchmarks.harness.figures import ENOUGH_ROUNDS, Row, Side
from benchmarks.harness.servers import DATABASE, PATIENCE, TOKEN, Node, ServerError

BURST = 1_000
LARGE_BURST = 4_000
SINGLE_SETS = 100
VALUE_BYTES = 1_000_000
WATCHES = {
    "rows": "a watch of a pattern",
    "pending": "a watch that also reads the pending keys",
    "query": "a live query",
    "key": "a watch of their one key",
}
"""The scenarios of ``corners.mjs`` that set keys in parallel, each with the watch that it has."""

CONNECT = """async (settings) => {
  const { connect } = await import("/nuntwist.js");
  window.db = connect(settings);
  await db.ready;
  return db.durable;
}"""
WRITE = """async ({ bursts, size }) => {
  for (let burst = 0; burst < bursts; burst++) {
    await Promise.all(Array.from({ length: size }, (_, index) => db.set(`rows/${index}`, burst)));
    // The outbox releases its Web Lock when it has deleted its last record.
    await navigator.locks.request(`nuntwist ${db.id}`, () => {});
  }
}"""


class Revision(NamedTuple):
    """The source tree of a client, and a running node of that tree."""

    tree: Path
    node: Node


class Writer:
    """A page in Chromium that sets keys.

    :param opened: receives the page, and closes it.
    :raise ServerError: the page does not store its writes, although it should.
    """

    def __init__(self, browser: Browser, node: Node, has_outbox: bool, opened: ExitStack) -> None:
        self._devtools = browser.new_browser_cdp_session()
        self._page = opened.enter_context(application.new_visitor(browser))
        # Any document of the node will do, because the page needs only its origin.
        self._page.goto(f"{node.http_url}/nuntwist.d.ts")
        settings = {"database": DATABASE.decode(), "token": TOKEN.decode(), "outbox": has_outbox}
        if self._page.evaluate(CONNECT, settings) != has_outbox:
            raise ServerError("the outbox of the page is not as it was requested")
        self.write(bursts=1, size=BURST)

    def write(self, bursts: int, size: int) -> float:
        """Set ``size`` keys in parallel, repeatedly. Return the browser's CPU time for one burst,
        in milliseconds."""
        before = self._cpu_seconds()
        self._page.evaluate(WRITE, {"bursts": bursts, "size": size})
        after = self._cpu_seconds()
        seconds = sum(total - before.get(process, 0.0) for process, total in after.items())
        return 1000 * seconds / bursts

    def _cpu_seconds(self) -> dict[int, float]:
        """Return the CPU time of each process, because IndexedDB runs outside that of the page."""
        processes = self._devtools.send("SystemInfo.getProcessInfo")["processInfo"]
        return {process["id"]: process["cpuTime"] for process in processes}


def in_node_js(revision: Revision, scenario: str, size: int) -> float:
    """Run a scenario of ``corners.mjs`` in a new process, and return its milliseconds.

    :raise ServerError: Node.js is missing, or the scenario has failed.
    """
    if shutil.which("node") is None:
        raise ServerError("Node.js is not installed (Debian: apt install nodejs)")
    script = str(Path(__file__).with_suffix(".mjs"))
    client = (revision.tree / "nuntwist/web/nuntwist.js").as_uri()
    login = [revision.node.http_url, DATABASE.decode(), TOKEN.decode()]
    command = ["node", script, client, *login, scenario, str(size)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE)
    if done.returncode:
        raise ServerError(f"the scenario {scenario} has failed: {done.stderr.strip()}")
    return float(done.stdout)


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure the client beside its baselines, or beside the revision in ``earlier``."""
    trees = [bench.tree] if earlier is None else [bench.tree, earlier]
    with ExitStack() as running:
        revisions = [Revision(tree, running.enter_context(bench.node(tree))) for tree in trees]
        yield from _chromium_rows(bench, revisions)
        for scenario in WATCHES:
            yield from _watch_rows(bench, revisions, scenario)
        yield _merge_row(bench, revisions)


def _sides(bench: Bench, turns: Sequence[Callable[[], float]]) -> list[Side]:
    rounds = min(bench.settings.rounds, ENOUGH_ROUNDS)
    return [Side(results) for results in alternate(turns, rounds)]


def _chromium_rows(bench: Bench, revisions: Sequence[Revision]) -> Iterator[Row]:
    bench.say("js-corners: sets in Chromium")
    with application.running_browser() as browser, ExitStack() as opened:
        writers = [Writer(browser, node, True, opened) for _, node in revisions]
        beside = ""
        if len(revisions) == 1:
            writers.append(Writer(browser, revisions[0].node, False, opened))
            beside = ", beside a page without an outbox"
        bursts = _sides(bench, [partial(writer.write, 1, BURST) for writer in writers])
        singles = _sides(bench, [partial(writer.write, SINGLE_SETS, 1) for writer in writers])
    yield Row("js-corners-burst", f"{BURST:,} parallel sets in Chromium{beside}", "ms", *bursts)
    yield Row("js-corners-single", f"One set in Chromium{beside}", "ms", *singles)


def _watch_rows(bench: Bench, revisions: Sequence[Revision], scenario: str) -> Iterator[Row]:
    bench.say(f"js-corners: sets under {WATCHES[scenario]}")

    def microseconds_per_set(revision: Revision, size: int) -> float:
        return 1000 * in_node_js(revision, scenario, size) / size

    turns = [partial(microseconds_per_set, revisions[0], BURST)]
    turns += [partial(microseconds_per_set, revision, LARGE_BURST) for revision in revisions]
    small, large, *theirs = _sides(bench, turns)
    title = f"A set under {WATCHES[scenario]}: {LARGE_BURST:,} in parallel beside {BURST:,}"
    yield Row(f"js-corners-{scenario}", title, "µs", large, small)
    if theirs:
        yield Row(f"js-corners-{scenario}-earlier", "  beside the revision", "µs", large, *theirs)


def _merge_row(bench: Bench, revisions: Sequence[Revision]) -> Row:
    bench.say("js-corners: merges into a large value")
    turns = [partial(in_node_js, revision, "merge", VALUE_BYTES) for revision in revisions]
    title = "A merge into a watched value of 1 MB"
    if len(revisions) == 1:
        turns.append(partial(in_node_js, revisions[0], "parse", VALUE_BYTES))
        title += ", beside JSON.parse of that value"
    return Row("js-corners-merge", title, "ms", *_sides(bench, turns))
