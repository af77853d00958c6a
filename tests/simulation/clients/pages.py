"""Simulated web pages: clients of the JSON dialect, built on the real core of the Python client.

A client watches patterns and live queries, and writes. The core logs in, numbers the writes, and
resumes after a reconnect. Now and then the client loses its connection, lets a write time out,
restarts a watch from a stored position, or is closed and replaced by one with a new session.

At each log position that the client receives, its copy of the watched keys (a *picture*) must equal
the database at that position, and the result of each live query (a *window*) must be correct. Each
write must run once, and after the session's earlier writes. A write that timed out before it was
sent must not run at all.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, NoReturn, override

from msgspec import json

from nuntwist.client.errors import (
    Closed,
    NotFound,
    NuntwistError,
    OutcomeUnknown,
    Unavailable,
    WriteTimeout,
)
from nuntwist.client.requests import PendingRequest, RequestKind
from nuntwist.client.values import Body, encode, matches, parse
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.clients.client import TOKEN
from tests.simulation.clients.host import SPEED, Host
from tests.simulation.clients.views import View, index_of
from tests.simulation.clients.windows import QUERIES
from tests.simulation.cluster import Cluster
from tests.simulation.states import Picture

PATTERNS: Final = (["*"], ["pair/*", "count/*"], ["big/*", "online/*", "card/1"], ["*", "card/*"])
"""Lists of patterns. Each client watches one of these lists."""
GUEST: Final = ("create-user guest t", "set-permissions guest wix *|r pair/*,count/*,card/*")
"""The commands that create a user who may read only some keys. Every third client is this user."""
READABLE: Final = ("pair/*", "count/*", "card/*")
"""The patterns that the guest may read."""
BIG: Final = 9_000
"""The size of a big value, in bytes. A dozen such values do not fit into one message."""
BURST: Final = 12
"""How many increments a client sends in one burst, without waiting for responses. A secondary
forwards them together, and a busy primary then runs only some of them at once."""


class Session:
    """What a client knows about the writes of one session. Writes are numbered in call order.

    :ivar name: the session's name, which is also part of the names of its own keys.
    :ivar writes: the method of each pending write, by the write's number.
    :ivar last: the number of the last write.
    :ivar increments: how many increments of the session's counter may have run.
    :ivar sums: the values that these increments have returned.
    :ivar indexes: the log index of each acknowledged write that changed a key, by its number.
    :ivar presence: the session's ephemeral key.
    :ivar must_show: whether that key still has to be written.
    :ivar is_forgotten: whether a node has reported that it no longer knows the session.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.writes: dict[int, str] = {}
        self.last = self.increments = 0
        self.sums: set[int] = set()
        self.indexes: dict[int, int] = {}
        self.counter = f"count/{name}"
        self.presence = f"online/{name}"
        self.is_forgotten = self.must_show = False


class Page:
    """One client of the JSON dialect, which begins a new session whenever it is closed.

    :param number: the client's number in the simulated network.
    :ivar checked: how often a watch of a pattern was compared with the database.
    :ivar windows_checked: how often a live query was compared with the database.
    :ivar given_up: how many writes have timed out after they were sent.
    :ivar responses_lost: how many retries came after their saved responses had expired.
    :ivar gone: the sessions that were closed.
    """

    shows_presence = True
    writes_a_second = 10.0
    live_queries = 3
    slow_readers = 1

    def __init__(self, cluster: Cluster, number: int) -> None:
        self.cluster, self.plan, self.number = cluster, cluster.plan, number
        self.rng = cluster.rng(f"client {number}")
        self._states = cluster.invariants.states
        self._user, self._token = self._choose_login()
        self._patterns, self._pairs = self._choose_keys()
        self.checked = self.windows_checked = self.given_up = self.responses_lost = 0
        self.gone: list[Session] = []
        self.views: list[View] = []
        self.is_writing = True
        self._begin()

    def _choose_login(self) -> tuple[str, str]:
        """Return the user and the token."""
        return "" if self.number % 3 else "guest", TOKEN

    def _choose_keys(self) -> tuple[list[str], list[str]]:
        """Return the patterns to watch, and the key prefixes for transactions. Each transaction
        writes the two keys ``PREFIXa`` and ``PREFIXb``."""
        patterns = ["*"] if self._user else self.rng.choice(PATTERNS)
        return patterns, [f"pair/{number}" for number in range(3)]

    def _begin(self) -> None:
        """Begin a new session."""
        rng = self.rng
        self.session = Session(f"{self.number}.{len(self.gone)}")
        self._host = Host(self.cluster, self.number, rng, self._user, self._received, self._token)
        self._core, self._position = self._host.core, ""
        # Let the guest user choose only queries of keys that it may read, because the node would
        # refuse the others.
        allowed = [one for one in QUERIES if not self._user or one["pattern"] in ("*", *READABLE)]
        stored = {one.pattern: one for one in self.views if not one.query and rng.random() < 0.5}
        self._slow = [View(pattern) for pattern in self._patterns[: self.slow_readers]]
        self.views = [View(pattern, stored=stored.get(pattern)) for pattern in self._patterns]
        self.views += [View(q["pattern"], q) for q in rng.sample(allowed, self.live_queries)]
        for view in (*self.views, *self._slow):
            self._core.subscribe(view)
        self.session.must_show = self.shows_presence
        self._core.start()
        self._act_soon()

    def stop(self) -> None:
        """Close the client."""
        self._timer.cancel()
        self._core.close()

    # -- checks --------------------------------------------------------------------------------

    def _received(self, text: bytes) -> None:
        """After each message from the node, compare the client's watches with the database."""
        # Check in the raw message that the node sent only keys that the client watches and may
        # read. The client library would silently drop a key that is not watched.
        for entry in (parse(text).params or Body()).changes:
            asked = (one for view in self.views for one in self._shown(view))
            if not any(matches(one, entry.key) for one in asked):
                self._fail(f"sees other values than it may: {entry.key}")
        position = self._core.state.position
        has_moved, self._position = position != self._position, position
        for view in self.views:
            if view.error is not None:
                self._fail(f"has lost its watch of {view.pattern}: {view.error!r}")
            if view.read(position):
                self._check(view, view.picture.position)
            elif has_moved and view.is_live:
                self._check(view, position)

    def _shown(self, view: View) -> tuple[str, ...]:
        return READABLE if self._user and view.pattern == "*" else (view.pattern,)

    def _check(self, view: View, position: str) -> None:
        content = self._states.at(position)
        if content is None:
            self._fail(f"was told the position {position}, which no log has")
        self.checked += view.query is None
        self.windows_checked += view.query is not None
        if (reason := self._difference(view, content)) is not None:
            self._fail(reason)

    def _difference(self, view: View, content: Picture) -> str | None:
        return view.difference(self._states.part(content, self._shown(view)))

    def _fail(self, what: str) -> NoReturn:
        where = f"at {self._core.state.position}, node {self._host.place}"
        raise Violation(f"page {self.session.name} {where}, {what}")

    # -- actions -------------------------------------------------------------------------------

    def _act_soon(self) -> None:
        seconds = self.rng.expovariate(self.writes_a_second)
        self._timer = self._host.process.callLater(seconds, self._act)

    def _act(self) -> None:
        rng = self.rng
        for view in self._slow:
            if rng.random() < 0.3 and view.read(self._core.state.position):
                self._check(view, view.picture.position)
        self._act_soon()
        if self.session.must_show:
            self.session.must_show = False
            self._write("set", key=self.session.presence, value=self.number, ephemeral=True)
        if self.session.is_forgotten or (self.is_writing and rng.random() < 0.01):
            self.stop()
            self.gone.append(self.session)
            self._begin()
        elif self.is_writing:
            if len(self.session.writes) < 8:
                is_burst = self.plan.bursts > 0 and rng.random() < self.plan.bursts
                (Page._increment_often if is_burst else rng.choice(self._kinds))(self)
            for disturb in (self._host.cut, self._host.read_slowly, self._watch_anew):
                if rng.random() < 0.02:
                    disturb()

    def _watch_anew(self) -> None:
        """End the first watch, and start a new one that resumes from its last position."""
        old = self.views[0]
        self._core.state.end(old, Closed("the page watches anew"))
        self.views[0] = View(old.pattern, stored=old)
        self._core.subscribe(self.views[0])

    def _write(self, method: str, **params: Any) -> None:
        session, core, rng = self.session, self._core, self.rng
        session.last += 1
        session.writes[session.last] = method
        timeout = None
        if "ephemeral" not in params and rng.random() < 0.1:
            timeout = rng.choice((0.001, 0.005, 0.1, 1.0)) * SPEED
        if "value" in params:
            params["value"] = encode(params["value"])
        core.wait(
            lambda reply: core.submit(PendingRequest(method, params, RequestKind.WRITE, reply)),
            timeout,
            partial(self._finished, session.last, "ephemeral" in params),
        )

    def _set(self) -> None:
        self._write("set", key=f"card/{self.rng.randrange(5)}", value={"by": self.session.last})

    def _set_big(self) -> None:
        text = f"{self.session.name} {self.session.last} ".ljust(BIG, "x")
        self._write("set", key=f"big/{self.rng.randrange(12)}", value=text)

    def _merge(self) -> None:
        self._write("merge", key=f"card/{self.rng.randrange(5)}", value={str(self.number): 1})

    def _remove(self) -> None:
        self._write("remove", key=f"card/{self.rng.randrange(5)}")

    def _set_for_a_while(self) -> None:
        key, ttl = f"short/{self.rng.randrange(3)}", self.rng.randrange(100, 3000)
        self._write("set", key=key, value=self.session.last, ttl_ms=ttl)

    def _increment(self) -> None:
        self.session.increments += 1
        self._write("increment", key=self.session.counter)

    def _increment_often(self) -> None:
        for _ in range(BURST):
            self._increment()

    def _transact(self) -> None:
        operations: list[dict[str, Any]]
        pair, value = self.rng.choice(self._pairs), [self.session.name, self.session.last]
        keys = [pair + letter for letter in "ab"]
        if self.rng.random() < 0.2:
            operations = [{"op": "remove", "key": key} for key in keys]
        else:
            operations = [{"op": "set", "key": key, "value": encode(value)} for key in keys]
        self._write("transaction", operations=operations)

    _kinds: tuple[Callable[[Any], None], ...] = (
        _set,
        _set_big,
        _merge,
        _remove,
        _set_for_a_while,
        _increment,
        _increment,
        _transact,
        _transact,
    )

    def _finished(self, number: int, is_presence: bool, outcome: Body | NuntwistError) -> None:
        session = self.session
        method = session.writes.pop(number)
        if isinstance(outcome, Body):
            if self.plan.keeps_all and outcome.version is not None:
                self._check_order(number, index_of(outcome.version))
            if method == "increment":
                self._check_sum(json.decode(outcome.value))
        elif isinstance(outcome, WriteTimeout):
            self.given_up += 1
        elif isinstance(outcome, Unavailable):
            # ``Unavailable`` guarantees that the write had no effect (it was never sent, or the
            # disk is full). So do not count an increment, and write the ephemeral key again.
            session.increments -= method == "increment"
            session.must_show |= is_presence
        elif self.plan.loses_responses and "no longer saved" in str(outcome):
            self.responses_lost += 1
            session.must_show |= is_presence
        elif isinstance(outcome, OutcomeUnknown) and "no longer saved" in str(outcome):
            # The node no longer knows this session, so the client has to begin a new one.
            if self.plan.keeps_all:
                self._fail("is not known any more")
            session.is_forgotten = True
        elif isinstance(outcome, OutcomeUnknown) and "storage unavailable" in str(outcome):
            session.must_show |= is_presence
        elif not isinstance(outcome, (Closed, NotFound) if method == "merge" else Closed):
            self._fail(f"got an error for {method}: {outcome!r}")

    def _check_sum(self, value: int) -> None:
        session = self.session
        if self.plan.keeps_all and value in session.sums:
            self._fail(f"got {value} twice for {session.counter}")
        if value > session.increments:
            self._fail(f"has incremented {session.counter} too often: {value}")
        session.sums.add(value)

    def _check_order(self, number: int, index: int) -> None:
        for other, its_index in self.session.indexes.items():
            if (other < number) != (its_index < index):
                self._fail(f"had its writes {other} and {number} run out of order")
        self.session.indexes[number] = index

    # -- end of a run --------------------------------------------------------------------------

    def unfinished(self, content: Picture) -> str | None:
        """Return why the client has not caught up with the final state, or None if it has.

        :param content: the final content of the database.
        """
        if self._core.status != "online" or self.session.writes:
            what = self.session.writes or "its connection"
            return f"page {self.number} waits for {what} ({self._core.problem})"
        for view in self.views:
            reason = self._difference(view, content) if view.is_live else "waits for a watch"
            if reason is not None:
                return f"page {self.number} does not see the last state: it {reason}"
        for session in self.gone:
            if session.presence in content:
                return f"{session.presence} is there, and its page is gone"
        if self.shows_presence and self.session.presence not in content:
            return f"{self.session.presence} is missing"
        return None

    def check_counts(self, content: Picture) -> None:
        """Check that each acknowledged increment ran once, and every other one at most once."""
        for session in (*self.gone, self.session):
            _, value = content.get(session.counter, ("", 0))
            minimum = max(session.sums, default=0) if self.plan.keeps_all else 0
            if not minimum <= value <= session.increments:
                self._fail(f"{session.counter} is {value}, after {session.increments} increments")


class RoomPage(Page):
    """A client in a large crowd. It watches and writes only the keys of one of 100 rooms."""

    shows_presence = False
    writes_a_second = 3.0
    live_queries = slow_readers = 0
    _kinds = (Page._transact,)

    @override
    def _choose_keys(self) -> tuple[list[str], list[str]]:
        room = f"pair/{self.number % 100}/"
        return [room + "*"], [room]
