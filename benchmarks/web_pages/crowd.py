"""A live event with the tutorial's application: a crowd arrives, votes, and survives a restart.

The board has 100 cards. Each simulated page logs in anonymously, and stores its name in an
ephemeral key. It watches the number of visitors, five names and the top 20 cards, and is *current*
when all that is done. Fifty pages share an IP address, and each responds to pings after a round
trip of 20 to 300 ms. These are the phases:

1. **Arrival.** 1,000 pages connect each second, or more if all would need over a minute.
2. **Votes.** The pages together cast 200 votes a second, for 10 s times ``--seconds``. Each vote
   changes the top 20 of every page. Fifty pages measure the time from the planned moment of a vote
   until they receive it.
3. **Restart.** The node gets SIGTERM, and is started as soon as it has exited. The pages back off
   as the JavaScript client does, which alone can take 15 s, and resume their watches.
4. **A single change.** On a new node, one of 1,000 pages votes whenever nothing has happened for
   0.3 s.
5. **The cost of TLS.** On a new node, 1,000 pages together cast 100 votes a second. The baseline is
   the same without TLS.

During the arrival and the votes, one client repeats a ``get``, and another requests ``/healthz`` on
new connections. Each phase has a time limit. If the node is overloaded, the results are those
reached by then, and an unfinished wait counts with its duration so far.

The node refuses a page that has waited for 33 s, and the page then connects again. On a slow core,
the last pages wait that long, so the arrival misses its target for the number of connections.

With ``--tls``, all pages connect with an ECDSA certificate and without resumption. A handshake
costs the load generator about 4 ms, so it may be the bottleneck of the arrival. The progress lines
show the node's process id, so that you can attach a profiler.
"""

import contextlib
import itertools
import random
import re
import signal
import ssl
import statistics
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, override

from benchmarks.harness.audience import Audience, Page, Params
from benchmarks.harness.bench import Bench, Player, alternate
from benchmarks.harness.figures import ENOUGH_ROUNDS, Row, Side, percentile
from benchmarks.harness.servers import DATABASE, PASSWORD, TOKEN, USER, Node, ServerError
from tests.support.inputs.attacks import Caller, put_cards
from tests.support.inputs.board import BOARD_RULES
from tests.support.inputs.certificates import Authority

TOP = 20
CARDS = 100
TOP_CARDS: Params = {
    "query": {"pattern": "cards/*", "order_by": "votes", "reverse": True, "limit": TOP}
}
WATCHES: Sequence[Params] = (
    TOP_CARDS,
    {"query": {"pattern": "online/*", "count": True}},
    {"query": {"pattern": "online/*", "limit": 5}},
)
ARRIVALS = 1000
MAX_ARRIVAL = 60.0
"""Clients arrive at ``ARRIVALS`` a second, or faster if that would take over ``MAX_ARRIVAL``
seconds."""
VOTES = 200
"""The votes per second of all clients together. A small crowd votes less often, because the access
rules limit the rate of each user."""
SAMPLES = 50
"""The number of clients that decode their changes, to measure the delay of a delivery."""
PROBE_PAUSE = 0.05
IDLE_WATCHERS = 1000
OPENING = 50
"""The number of watchers that connect at the same time."""
STEADY_VOTES = 100
"""Votes a second while TLS is compared with plain connections."""
QUIET = 0.3
"""The seconds without traffic before each write whose delivery to idle watchers is timed."""

_VOTES_OF_CARD = re.compile(rb'"key":"cards/(\d+)","value":\{[^}]*"votes":(\d+)')


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure a node while thousands of simulated browsers connect, vote, and reconnect after a
    restart.

    :param earlier: the source tree of an earlier revision to compare with.
    """
    ours = list(_event(bench, None))
    if earlier is None:
        yield from ours
    else:
        for row, theirs in zip(ours, list(_event(bench, earlier)), strict=True):
            yield replace(row, baseline=theirs.ours)
    trees = [None] if earlier is None else [None, earlier]
    yield _idle_watchers(bench, trees, "query", "the top 20", TOP_CARDS)
    yield _idle_watchers(bench, trees, "pattern", "a pattern", {"patterns": ["cards/*"]})
    if earlier is None:
        yield from _tls_beside_plain(bench)


@contextlib.contextmanager
def _board(
    bench: Bench,
    tree: Path | None,
    *,
    count: int,
    watches: Sequence[Params],
    has_names: bool,
    tls: bool,
) -> Iterator[tuple[Node, Audience]]:
    """Yield a node with the tutorial's rules and some cards, and its clients, not yet connected.

    With TLS the clients use the WebSocket port, so that the HTTP port stays plain for the probes.
    """
    with bench.node(tree) as node:
        context = _restart_with_tls(node) if tls else None
        with Caller(node.http_address, DATABASE.decode(), user=USER, token=PASSWORD) as admin:
            admin.result("set_rules", text=BOARD_RULES)
            put_cards(admin, CARDS)
        address = node.web_address if tls else node.http_address
        audience = Audience(address, count, watches, has_names=has_names, tls=context)
        with contextlib.closing(audience):
            yield node, audience


def _restart_with_tls(node: Node) -> ssl.SSLContext:
    """Restart the node with TLS on its WebSocket port; return a context that trusts its
    certificate."""
    authority = Authority(node.directory / "authority")
    key, certificate = authority.issue(node.directory / "certificate")
    host, port = node.web_address
    endpoint = f"ssl:{port}:interface={host}:privateKey={key}:certKey={certificate}"
    node.set_variables({"NUN_WS_ADDR": endpoint})
    node.stop()
    node.start()
    return ssl.create_default_context(cafile=authority.file)


@contextlib.contextmanager
def _watchers(
    bench: Bench, tree: Path | None, *, count: int, watch: Params, tls: bool
) -> Iterator[tuple[Node, Audience]]:
    """Yield a node and its clients, after each client has connected and established one watch."""
    board = _board(bench, tree, count=count, watches=[watch], has_names=False, tls=tls)
    with board as (node, audience):
        # Connect gradually, since connecting is not measured here. A TLS handshake costs the load
        # generator more than the node, so too many at once would exceed the node's handshake
        # timeout.
        for page in audience.pages:
            page.open()
            audience.run(0.1, lambda: len(audience.sockets) - len(audience.current) < OPENING)
        audience.run(30, audience.is_current)
        if not audience.is_current():
            raise ServerError(f"only {len(audience.current)} of {count} clients could watch")
        yield node, audience


# -- the event -------------------------------------------------------------------------------------


def _event(bench: Bench, tree: Path | None) -> Iterator[Row]:
    count = bench.settings.pages
    tls = bench.settings.tls
    board = _board(bench, tree, count=count, watches=WATCHES, has_names=True, tls=tls)
    with board as (node, audience):
        for phase in (_arrive, _vote, _restart):
            for row in phase(bench, node, audience):
                row = replace(row, name=f"crowd-{row.name}", title=f"{count:,} clients {row.title}")
                bench.say(f"{row.title}: {row.ours.figure:.4g} {row.unit}")
                yield row
        bench.say(f"connections lost: {dict(+audience.losses)}; errors: {dict(audience.refusals)}")
        notes = {
            name: float(times) for name, times in (audience.losses + audience.refusals).items()
        }
        closed = Side([audience.losses["closed"]], notes=notes)
        yield Row(
            "crowd-closed", f"{count:,} clients: closed by the running node", "clients", closed
        )


def _patience(bench: Bench) -> float:
    """Return how many extra seconds to wait for a phase (connecting, voting, restarting) to
    finish."""
    return max(10.0, bench.settings.pages / 500)


def _arrive(bench: Bench, node: Node, audience: Audience) -> Iterator[Row]:
    seconds = min(MAX_ARRIVAL, len(audience.pages) / ARRIVALS)
    bench.say(f"{len(audience.pages):,} clients arrive in {seconds:g} s at the process {node.pid}")
    audience.arrive(seconds)
    with _probes(node) as probes:
        took = bench.sample(
            node, partial(audience.run, seconds + 4 * _patience(bench), audience.is_current)
        )
    side = Side([took.figure], took.cpu, took.generator)
    yield Row("arrival", f"arrive in {seconds:g} s: until all are current", "s", side)
    yield Row("arrival-missing", "arrive: not current by then", "clients", _missing(audience))
    cost = Side([1000 * took.figure * took.cpu / max(1, len(audience.current))])
    yield Row("arrival-cost", "arrive: CPU time for each", "ms", cost)
    attempts = Side([audience.attempts / len(audience.pages)])
    yield Row("arrival-connections", "arrive: opened for each", "connections", attempts)
    yield from _rows_of_probes(probes, "arrival", "arrive")


def _vote(bench: Bench, node: Node, audience: Audience) -> Iterator[Row]:
    seconds = bench.settings.seconds * 10
    rate = min(VOTES, len(audience.pages) / 2)
    bench.say(f"they vote {rate:g} times a second for {seconds:g} s")
    ballot = _Ballot(audience, rate, seconds)
    with _probes(node) as probes:
        busy = bench.sample(node, partial(audience.run, seconds))
        audience.run(_patience(bench), ballot.is_over)
    done = Side([100 * len(ballot.waits) / ballot.planned], busy.cpu, busy.generator)
    yield Row("votes", f"vote {rate:g} times a second: votes done", "%", done)
    yield Row("votes-undone", "vote: not done", "votes", Side([ballot.planned - len(ballot.waits)]))
    yield Row("answer", "vote: wait for the response, p99", "ms", _p99(ballot.all_waits()))
    yield Row("delivery", "vote: delay of a delivery, p99", "ms", _p99(ballot.all_delays()))
    yield from _rows_of_probes(probes, "votes", "vote")
    yield Row("core", "vote: share of a core", "%", Side([100 * busy.cpu]))
    ballot.close()


def _restart(bench: Bench, node: Node, audience: Audience) -> Iterator[Row]:
    bench.say("the node is stopped and started")
    before = node.memory()
    losses = audience.losses.copy()
    child = node.child
    if child is None:
        raise ServerError("the node is not running")
    begin = time.monotonic()
    node.send_signal(signal.SIGTERM)
    stop = audience.run(2 * _patience(bench), lambda: child.poll() is not None)
    node.stop(signal.SIGKILL)
    node.launch()
    audience.run(_patience(bench), lambda: not audience.current)
    # The stop disconnects every client, which must not count as lost connections.
    audience.losses = losses
    bench.say(f"they return to the process {node.pid}")
    back = bench.sample(node, partial(audience.run, 3 * _patience(bench), audience.is_current))
    whole = Side([time.monotonic() - begin], back.cpu, back.generator)
    yield Row("stop", "and a restart: the stop", "s", Side([stop]))
    yield Row("restart", "and a restart: from SIGTERM until all are current", "s", whole)
    yield Row(
        "restart-missing", "and a restart: not current by then", "clients", _missing(audience)
    )
    yield Row("memory-before", "and a restart: memory before", "MB", Side([before / 1e6]))
    yield Row("memory-after", "and a restart: memory after", "MB", Side([node.memory() / 1e6]))


def _missing(audience: Audience) -> Side:
    return Side([len(audience.pages) - len(audience.current)])


def _p99(seconds: Sequence[float]) -> Side:
    notes = {"median": statistics.median(seconds) * 1000, "worst": max(seconds) * 1000}
    return Side([percentile(seconds, 0.99) * 1000], notes=notes)


def _cast(page: Page, card: int, answered: Callable[[Any], None]) -> None:
    page.write("set", {"key": f"votes/{card:04}/{page.user}", "value": True}, answered)


class _Ballot:
    """Casts votes at a steady rate, without waiting for the responses to earlier votes.

    All votes go to the cards that begin in the top 20, so each changes the live query of every
    client. A client has seen the n-th vote for a card when it receives that card with at least n
    votes.

    :ivar waits: the response times of the successful votes, in seconds.
    """

    def __init__(self, audience: Audience, rate: float, seconds: float) -> None:
        voters = [page for page in audience.pages if page in audience.current] or audience.pages
        random.shuffle(voters := list(voters))
        self.planned = min(int(rate * seconds), TOP * len(voters))
        self.waits: list[float] = []
        self._unanswered: dict[int, float] = {}
        self._cast = 0
        self._delays: list[float] = []
        self._times: dict[int, list[float]] = {card: [] for card in range(CARDS - TOP, CARDS)}
        self._seen = {
            page: dict.fromkeys(self._times, 0) for page in voters[:: -(-len(voters) // SAMPLES)]
        }
        for page, seen in self._seen.items():
            page.on_changes = partial(self._see, seen)
        first_cards = [random.randrange(TOP) for _ in voters]
        for number in range(self.planned):
            turn, place = divmod(number, len(voters))
            card = CARDS - TOP + (first_cards[place] + turn) % TOP
            due = time.monotonic() + number / rate
            audience.later(number / rate, partial(self._vote, number, voters[place], card, due))

    def _vote(self, number: int, page: Page, card: int, due: float) -> None:
        def on_response(response: Any) -> None:
            del self._unanswered[number]
            if "result" in response:
                self.waits.append(time.monotonic() - due)
            else:
                self._times[card].remove(due)

        self._cast += 1
        self._unanswered[number] = due
        self._times[card].append(due)
        _cast(page, card, on_response)

    def _see(self, seen: dict[int, int], message: bytes) -> None:
        now = time.monotonic()
        for name, number in _VOTES_OF_CARD.findall(message):
            card = int(name)
            votes = int(number)
            if card in seen and votes > seen[card]:
                self._delays += [now - due for due in self._times[card][seen[card] : votes]]
                seen[card] = votes

    def _unseen(self) -> Iterator[float]:
        for seen in self._seen.values():
            for card, times in self._times.items():
                yield from times[seen[card] :]

    def is_over(self) -> bool:
        """Whether every vote has a response, and each sampled client has seen all votes."""
        return self._cast == self.planned and not self._unanswered and not any(self._unseen())

    def all_waits(self) -> list[float]:
        """Return the response times, including the waits so far of pending votes."""
        now = time.monotonic()
        return [*self.waits, *(now - due for due in self._unanswered.values())] or [0.0]

    def all_delays(self) -> list[float]:
        """Return the delays of deliveries, including those that have not happened yet."""
        now = time.monotonic()
        return [*self._delays, *(now - due for due in self._unseen())] or [0.0]

    def close(self) -> None:
        """Stop decoding changes."""
        for page in self._seen:
            page.on_changes = None


# -- other clients meanwhile -----------------------------------------------------------------------


class _Probe(threading.Thread):
    """Repeats a request in its own thread, so that the crowd's busy event loop does not delay
    it."""

    def __init__(self, request: Callable[[], object]) -> None:
        super().__init__(daemon=True)
        self._request = request
        self.waits: list[float] = []
        self._waits: list[float] = []
        self._asked: float | None = None
        self._ending = threading.Event()

    @override
    def run(self) -> None:
        while not self._ending.is_set():
            # If the previous request failed, keep its start time, so that the latency includes all
            # retries.
            self._asked = asked = self._asked or time.monotonic()
            with contextlib.suppress(OSError):
                self._request()
                self._waits.append(time.monotonic() - asked)
                self._asked = None
            self._ending.wait(PROBE_PAUSE)

    def end(self) -> None:
        """Stop sending requests, and fill in ``waits``."""
        self._ending.set()
        asked = self._asked
        self.waits = [*self._waits, time.monotonic() - asked if asked else 0.0]


@contextlib.contextmanager
def _probes(node: Node) -> Iterator[dict[str, _Probe]]:
    """Run two probes: a back end that reads a key, and a supervisor that requests ``/healthz``."""
    callers: list[Caller] = []
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def get() -> None:
        login = {"token": TOKEN.decode()}
        caller = callers.pop() if callers else Caller(node.http_address, DATABASE.decode(), **login)
        caller.result("get", key="cards/0000")
        callers.append(caller)

    def health() -> None:
        with opener.open(f"{node.http_url}/healthz", timeout=60) as response:
            response.read()

    probes = {"get": _Probe(get), "healthz": _Probe(health)}
    for probe in probes.values():
        probe.start()
    try:
        yield probes
    finally:
        for probe in probes.values():
            probe.end()
        for caller in callers:
            caller.close()


def _rows_of_probes(probes: dict[str, _Probe], phase: str, title: str) -> Iterator[Row]:
    for name, probe in probes.items():
        worst = Side([max(probe.waits) * 1000], notes={"p99": percentile(probe.waits, 0.99) * 1000})
        what = "a get" if name == "get" else "/healthz"
        yield Row(f"{phase}-{name}", f"{title}: longest wait of {what}", "ms", worst)


# -- TLS beside plain connections ------------------------------------------------------------------


def _tls_beside_plain(bench: Bench) -> Iterator[Row]:
    """Compare TLS with plain connections, by the node's CPU usage and by the delay of events.

    Both are needed, because a node can save CPU time by sending events less often.
    """
    count = min(IDLE_WATCHERS, bench.settings.pages)
    rate = min(STEADY_VOTES, count / 2)
    seconds = 3 * bench.settings.seconds
    title = f"{count:,} watchers and {rate:g} votes a second, TLS beside plain"
    bench.say(title)

    def measure(tls: bool) -> tuple[Side, Side]:
        with _watchers(bench, None, count=count, watch=TOP_CARDS, tls=tls) as (node, audience):
            ballot = _Ballot(audience, rate, seconds)
            busy = bench.sample(node, partial(audience.run, seconds))
            audience.run(_patience(bench), ballot.is_over)
            return Side([100 * busy.cpu], busy.cpu, busy.generator), _p99(ballot.all_delays())

    turns = [partial(measure, tls=True), partial(measure, tls=False)]
    encrypted, plain = alternate(turns, min(ENOUGH_ROUNDS, bench.settings.rounds))
    for (tls_share, tls_delay), (share, delay) in zip(encrypted, plain, strict=True):
        yield Row("crowd-tls", f"{title}: share of a core", "%", tls_share, share)
        yield Row(
            "crowd-tls-delivery", f"{title}: delay of a delivery, p99", "ms", tls_delay, delay
        )


# -- one write to idle watchers --------------------------------------------------------------------


def _idle_watchers(
    bench: Bench, trees: Sequence[Path | None], name: str, what: str, watch: Params
) -> Row:
    count = min(IDLE_WATCHERS, bench.settings.pages)
    title = f"From a single write to the last of {count:,} idle watchers of {what}"
    bench.say(title)
    with contextlib.ExitStack() as stack:
        players: list[Player] = []
        for tree in trees:
            watchers = _watchers(bench, tree, count=count, watch=watch, tls=bench.settings.tls)
            node, audience = stack.enter_context(watchers)
            votes = itertools.product(range(CARDS - TOP, CARDS), audience.pages)
            players.append((node, partial(_single_votes, audience, votes)))
        return Row(f"crowd-idle-{name}", title, "ms", *bench.turns(players))


def _single_votes(audience: Audience, votes: Iterator[tuple[int, Page]]) -> float:
    """Cast five votes one at a time, and return the median milliseconds from a vote until all
    clients have its event."""
    unaware: set[Page] = set()

    def hear(page: Page, _: bytes) -> None:
        unaware.discard(page)

    for page in audience.pages:
        page.on_changes = partial(hear, page)
    times = []
    for _ in range(5):
        audience.run(QUIET)
        card, page = next(votes)
        unaware.update(audience.pages)
        begin = time.monotonic()
        _cast(page, card, lambda _: None)
        audience.run(10, lambda: not unaware)
        if unaware:
            raise ServerError(f"{len(unaware)} idle watchers have not heard of a vote in 10 s")
        times.append(time.monotonic() - begin)
    return statistics.median(times) * 1000
