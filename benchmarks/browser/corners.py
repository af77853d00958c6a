"""Measures the CPU time of the JavaScript client in bursts of writes and with a large value, and
what a page with many watches costs.

Unless its title names the node, a time includes only the processes of Chromium or of Node.js. The
baseline is from the same run, or else the client and the node of an earlier revision.

Where the time should be linear, a row compares two sizes of the same work. The page with many
watches has ``persist`` and 999 quiet watches; its clock skips 30 s, and one other key changes. The
group needs ``chromium`` and Node.js.
"""

import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from playwright.sync_api import Browser, CDPSession

from benchmarks.browser import application
from benchmarks.harness.bench import Bench, alternate
from benchmarks.harness.figures import ENOUGH_ROUNDS, Row, Side
from benchmarks.harness.servers import DATABASE, PATIENCE, TOKEN, Node, ServerError
from nuntwist.client import connect

BURST = 1_000
LARGE_BURST = 4_000
SINGLE_SETS = 100
VALUE_BYTES = 1_000_000
LIST_ROWS = 1_000
LISTS_PER_ROUND = 3
"""The kernel counts the node's CPU time in steps of 10 ms, so a round needs several lists."""
IDLE_WATCHES = 999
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
WATCH_ROWS = """async (count) => {
  const load = (key) => new Promise((resolve, reject) => db.watch(key, resolve, reject));
  await Promise.all(Array.from({ length: count }, (_, index) => load(`list/${index}`)));
  await load("tick");
}"""
IDLE = """async () => {
  // Skip the 30 s after which the cache checks its watches. Any log position then starts the check.
  const { now } = Date;
  Date.now = () => now() + 31_000;
  await db.increment("tick");
  // The cache pauses between two saves. A transaction then waits for all earlier ones.
  await new Promise((resolve) => setTimeout(resolve, 200));
  const { name } = (await indexedDB.databases()).find(({ name }) => name.includes("cache"));
  const { target } = await new Promise((resolve) => (indexedDB.open(name).onsuccess = resolve));
  await new Promise((resolve) => (target.result.transaction("heads").oncomplete = resolve));
  target.result.close();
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
        write = partial(self._page.evaluate, WRITE, {"bursts": bursts, "size": size})
        return _browser_milliseconds(self._devtools, write) / bursts


class IdlePage:
    """A page in Chromium with ``persist``, whose watches of single keys see no changes.

    :param opened: receives the page, and closes it.
    """

    def __init__(self, browser: Browser, node: Node, watches: int, opened: ExitStack) -> None:
        self._devtools = browser.new_browser_cdp_session()
        self._page = opened.enter_context(application.new_visitor(browser))
        self._page.goto(f"{node.http_url}/nuntwist.d.ts")
        settings = {"database": DATABASE.decode(), "token": TOKEN.decode(), "persist": True}
        self._page.evaluate(CONNECT, settings)
        self._page.evaluate(WATCH_ROWS, watches)
        self.idle()

    def idle(self) -> float:
        """Let 30 s pass on the page's clock, and return the browser's CPU time in milliseconds."""
        return _browser_milliseconds(self._devtools, partial(self._page.evaluate, IDLE))


def _browser_milliseconds(devtools: CDPSession, action: Callable[[], object]) -> float:
    """Return the CPU time of all processes, because IndexedDB runs outside that of the page."""

    def cpu_seconds() -> dict[int, float]:
        processes = devtools.send("SystemInfo.getProcessInfo")["processInfo"]
        return {process["id"]: process["cpuTime"] for process in processes}

    before = cpu_seconds()
    action()
    return 1000 * sum(total - before.get(process, 0.0) for process, total in cpu_seconds().items())


def in_node_js(revision: Revision, scenario: str, size: int) -> float:
    """Run a scenario of ``corners.mjs`` in a new process, and return its figure.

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
        for _, node in revisions:
            with connect(node.http_url, DATABASE.decode(), token=TOKEN.decode()) as db:
                db.set_many({f"list/{index}": {"rank": index} for index in range(LIST_ROWS)})
        yield from _list_rows(bench, revisions)
        yield _idle_row(bench, revisions)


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


def _list_rows(bench: Bench, revisions: Sequence[Revision]) -> Iterator[Row]:
    bench.say("js-corners: a watch in each row of a list")
    for method, verb in (("watch", "start"), ("unwatch", "stop")):
        counts = [Side([in_node_js(revision, method, LIST_ROWS)]) for revision in revisions]
        title = f"Requests to {verb} {LIST_ROWS:,} watches of single keys"
        yield Row(f"js-corners-{method}-requests", title, "", *counts)

    def node_milliseconds(revision: Revision) -> float:
        before = revision.node.cpu()
        for _ in range(LISTS_PER_ROUND):
            in_node_js(revision, "watch", LIST_ROWS)
        return 1000 * (revision.node.cpu() - before) / LISTS_PER_ROUND

    times = _sides(bench, [partial(node_milliseconds, revision) for revision in revisions])
    yield Row("js-corners-list-node", "  the node's CPU time for both, with a login", "ms", *times)


def _idle_row(bench: Bench, revisions: Sequence[Revision]) -> Row:
    bench.say("js-corners: an idle page with persist")
    title = f"30 s of an idle page with persist and {IDLE_WATCHES} watches"
    with application.running_browser() as browser, ExitStack() as opened:
        pages = [IdlePage(browser, node, IDLE_WATCHES, opened) for _, node in revisions]
        if len(revisions) == 1:
            pages.append(IdlePage(browser, revisions[0].node, 1, opened))
            title += ", beside one watch"
        return Row("js-corners-idle", title, "ms", *_sides(bench, [page.idle for page in pages]))


def _merge_row(bench: Bench, revisions: Sequence[Revision]) -> Row:
    bench.say("js-corners: merges into a large value")
    turns = [partial(in_node_js, revision, "merge", VALUE_BYTES) for revision in revisions]
    title = "A merge into a watched value of 1 MB"
    if len(revisions) == 1:
        turns.append(partial(in_node_js, revisions[0], "parse", VALUE_BYTES))
        title += ", beside JSON.parse of that value"
    return Row("js-corners-merge", title, "ms", *_sides(bench, turns))
