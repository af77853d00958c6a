"""Pages: clients of the JSON dialect, which do what the module for browsers does.

A page watches patterns and live queries, and writes, over a WebSocket. When its connection is lost
it goes on over another one, with its last position, and sends again what was not answered::

    start ──connected──▶ login ──▶ unanswered writes, its ephemeral key, watch ──▶ online
      ▲                                                                              │
      └──after a while── lost ◀──cut, no answer in time──────────────────────────────┘

Now and then the page is closed, and another one with a new session takes its place.

At each position that it is told, its picture must equal the content of the database there, and
each of its windows must equal the answer of its query there. Each numbered write must run once, and
after those with lower numbers.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from msgspec import json

from nuntwist.testing import UPGRADE, client_frame, split_frames
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.clients.client import DATABASE, TOKEN, Client
from tests.simulation.clients.windows import QUERIES, Windows
from tests.simulation.cluster import Cluster
from tests.simulation.node import pages_address_of
from tests.simulation.states import Picture

PATTERNS: Final = (["*"], ["pair/*", "count/*"], ["big/*", "online/*", "card/1"], ["*", "card/*"])
"""What a page watches, one of these."""
GUEST: Final = ("create-user guest t", "set-permissions guest wix *|r pair/*,count/*,card/*")
"""Every third page is this user, which may not read all keys."""
REPEATED: Final = ("unavailable", "outcome_unknown")
"""Errors after which a write is sent again, with its number."""
TEXT, CLOSE, PING, PONG = 1, 8, 9, 10
BIG: Final = 9_000
"""Bytes of a big value: with a dozen of them a state takes more than one message."""


class Session:
    """The part of a page that lasts over its connections.

    :ivar name: also in the names of its own keys.
    :ivar writes: those without an answer, by number: method and parameters.
    :ivar last: the number of the last write.
    :ivar increments: how often it has begun to increment its own counter.
    :ivar sums: the answers to these.
    :ivar indexes: by the number of each answered write that changed a key, its index in the log.
    :ivar presence: its ephemeral key.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.writes: dict[int, tuple[str, dict[str, Any]]] = {}
        self.last = self.increments = 0
        self.sums: set[int] = set()
        self.indexes: dict[int, int] = {}
        self.counter = f"count/{name}"
        self.presence = f"online/{name}"


class Page(Client):
    """One page, and those that take its place.

    :ivar checked: how many pictures were compared.
    :ivar windows_checked: how many windows were compared.
    :ivar resumed: how often it went on from its position.
    :ivar gone: the sessions of closed pages.
    """

    address = staticmethod(pages_address_of)
    shows_presence = True
    writes_a_second = 10.0
    live_queries = 3

    def __init__(self, cluster: Cluster, number: int) -> None:
        super().__init__(cluster, number)
        self._states = cluster.invariants.states
        self._patterns = self.chance.choice(PATTERNS)
        self._user = "" if self.number % 3 else "guest"
        self._shown = tuple(self._patterns)
        if self._user:
            self._patterns, self._shown = ["*"], ("pair/*", "count/*", "card/*")
        self._pairs = [f"pair/{number}" for number in range(3)]
        self.checked = self.windows_checked = self.resumed = 0
        self.gone: list[Session] = []
        self.is_writing = True
        self._again: list[int] = []
        self._begin()

    def _begin(self) -> None:
        """Begin a new session."""
        self.session = Session(f"{self.number}.{len(self.gone)}")
        self.picture: Picture = {}
        self.position = ""
        # A query of keys that the guest may not read at all would be refused.
        allowed = [
            one for one in QUERIES if not self._user or one["pattern"] in ("*", *self._shown)
        ]
        self._queries = self.chance.sample(allowed, self.live_queries)
        self._windows = Windows()
        self._arriving: list[dict[str, Any]] = []
        self._is_online = False

    # -- the connection ------------------------------------------------------------------------

    def connected(self) -> None:
        self._is_open = False
        self.write(UPGRADE % b"/v1/ws")

    def split(self, data: bytes) -> tuple[list[Any], bytes]:
        if not self._is_open:
            self._is_open, data = True, data.partition(b"\r\n\r\n")[2]
            names = {"session": self.session.name}
            self._ask("login", "login", database=DATABASE, token=TOKEN, user=self._user, **names)
        return split_frames(data)

    def _ask(self, number: int | str, method: str, **params: Any) -> None:
        message = {"jsonrpc": "2.0", "id": number, "method": method, "params": params}
        self.write(client_frame(json.encode(message)))

    def unanswered(self) -> None:
        """The connection is lost: what has arrived since the last position does not count."""
        self._arriving.clear()
        self._again.clear()
        self._windows = Windows()
        self._is_online = False

    def received(self, message: tuple[int, bytes]) -> None:
        opcode, payload = message
        if opcode == TEXT:
            self._take(json.decode(payload))
        elif opcode == PING:
            self.write(client_frame(payload, PONG))
        elif opcode == CLOSE:
            self.give_up()

    def _take(self, message: dict[str, Any]) -> None:
        if message.get("method") == "changes":
            self._arriving += message["params"]["changes"]
            for window in message["params"].get("windows", ()):
                self._windows.take(window)
            if self._is_online and "position" in message["params"]:
                self._see(message["params"]["position"], False)
            return
        if message.get("method") == "ended":
            self.give_up()
            return
        number, error = message.get("id"), message.get("error")
        if isinstance(number, int):
            self._answered_write(number, message.get("result"), error)
        elif error is not None:
            self.give_up()
        elif number == "login":
            self._resume()
        elif number == "watch":
            result = message["result"]
            self.resumed += not result["reset"]
            self._see(result["position"], result["reset"])
            self._is_online = True
            self.ready()
        elif number is not None and number.startswith("query "):
            result = message["result"]
            self._windows.queries[result["window"]] = self._queries[int(number.split()[1])]
            self._see(result["position"], False)

    def _resume(self) -> None:
        session = self.session
        for number in session.writes:
            self._send(number)
        if self.shows_presence:
            self._write("set", key=session.presence, value=self.number, ephemeral=True)
        self._ask("watch", "watch", patterns=self._patterns, since=self.position)
        for number, query in enumerate(self._queries):
            self._ask(f"query {number}", "watch", query=query, since=self.position)

    # -- what it sees --------------------------------------------------------------------------

    def _see(self, position: str, reset: bool) -> None:
        """The picture is complete."""
        if reset:
            self.picture = {}
        for change in self._arriving:
            key = change["key"]
            is_queried = any(key.startswith(query["pattern"][:-1]) for query in self._queries)
            if is_queried:
                self._apply(change, self._windows.values)
            # A key that nothing asks for goes into the picture too, where the check finds it.
            if not is_queried or self._watches(key):
                self._apply(change, self.picture)
        self._windows.forget_what_left()
        self.position = position
        self.checked += 1
        self.windows_checked += len(self._windows.queries)
        self._check()
        self._arriving.clear()

    def _watches(self, key: str) -> bool:
        prefixes = tuple(one[:-1] for one in self._patterns if one.endswith("*"))
        return key in self._patterns or key.startswith(prefixes)

    def _apply(self, change: dict[str, Any], picture: Picture) -> None:
        key = change["key"]
        if change.get("removed"):
            picture.pop(key, None)
            return
        before = picture.get(key)
        if before is not None and _index(before[0]) > _index(change["version"]):
            self._fail(f"was sent {key} {change['version']} after {before[0]}")
        picture[key] = change["version"], change["value"]

    def _check(self) -> None:
        content = self._states.at(self.position)
        if content is None:
            self._fail("was told a position that no log has")
        expected = self._states.part(content or {}, self._shown)
        if self.picture != expected:
            keys = self.picture.keys() | expected.keys()
            wrong = [key for key in keys if self.picture.get(key) != expected.get(key)]
            self._fail(f"sees other values of {sorted(wrong)} than there are")
        for key in (change["key"] for change in self._arriving):
            if key.startswith("pair/"):
                one, other = (self.picture.get(key[:-1] + end, ("", None))[1] for end in "ab")
                if one != other:
                    self._fail(f"sees a part of a transaction: {key}")
        if (why := self._wrong_window(content or {})) is not None:
            self._fail(why)

    def _wrong_window(self, content: Picture) -> str | None:
        readable = self._states.part(content, self._shown) if self._user else content
        return self._windows.difference(readable)

    def _fail(self, what: str) -> None:
        raise Violation(f"page {self.session.name} at {self.position}, node {self.place}, {what}")

    # -- what it does --------------------------------------------------------------------------

    def ready(self) -> None:
        """Do something after a short time."""
        self.wait(self.chance.expovariate(self.writes_a_second), self._act)

    def _act(self) -> None:
        chance, session = self.chance, self.session
        # Not always at once, so that later writes get the chance to overtake these.
        if chance.random() < 0.5:
            for number in sorted(self._again):
                self._send(number)
            self._again.clear()
        if not self.is_writing:
            if session.writes and chance.random() < 0.05:
                self.give_up()
            else:
                self.ready()
            return
        if chance.random() < 0.02:
            self.give_up()
            return
        if chance.random() < 0.01:
            self._close()
            return
        if chance.random() < 0.02:
            self._read_slowly()
        if len(session.writes) < 8:
            chance.choice(self._kinds)(self)
        elif chance.random() < 0.05:
            # Its node may have no primary.
            self.give_up()
            return
        self.ready()

    def _read_slowly(self) -> None:
        """Let the node find its output buffer full for a while."""
        assert self.connection is not None
        end = self.connection.transport.other

        def call(name: str) -> None:
            if end.open:
                end.process.run(lambda: end.open and getattr(end.protocol, name)())

        call("pauseProducing")
        end.process.clock.callLater(self.chance.uniform(0.05, 1.0), call, "resumeProducing")

    def _close(self) -> None:
        """Close the page, in order or not; another one takes its place."""
        if self.chance.random() < 0.5:
            self.write(client_frame((1001).to_bytes(2), CLOSE))
        self.gone.append(self.session)
        self._begin()
        self.give_up()

    def _write(self, method: str, **params: Any) -> None:
        session = self.session
        session.last += 1
        session.writes[session.last] = method, params
        self._send(session.last, again=False)

    def _send(self, number: int, again: bool = True) -> None:
        method, params = self.session.writes[number]
        lowest = next(iter(self.session.writes))
        self._ask(number, method, **params, once=number, answered=lowest - 1, again=again)

    def _set(self) -> None:
        self._write("set", key=f"card/{self.chance.randrange(5)}", value={"by": self.session.last})

    def _set_big(self) -> None:
        text = f"{self.session.name} {self.session.last} ".ljust(BIG, "x")
        self._write("set", key=f"big/{self.chance.randrange(12)}", value=text)

    def _merge(self) -> None:
        self._write("merge", key=f"card/{self.chance.randrange(5)}", value={str(self.number): 1})

    def _remove(self) -> None:
        self._write("remove", key=f"card/{self.chance.randrange(5)}")

    def _set_for_a_while(self) -> None:
        key, ttl = f"short/{self.chance.randrange(3)}", self.chance.randrange(100, 3000)
        self._write("set", key=key, value=self.session.last, ttl_ms=ttl)

    def _increment(self) -> None:
        self.session.increments += 1
        self._write("increment", key=self.session.counter)

    def _transact(self) -> None:
        operations: list[dict[str, Any]]
        pair, value = self.chance.choice(self._pairs), [self.session.name, self.session.last]
        keys = [pair + letter for letter in "ab"]
        if self.chance.random() < 0.2:
            operations = [{"op": "remove", "key": key} for key in keys]
        else:
            operations = [{"op": "set", "key": key, "value": value} for key in keys]
        self._write("transaction", operations=operations)

    _kinds: tuple[Callable[[Page], None], ...] = (
        *(_set, _set_big, _merge, _remove, _set_for_a_while),
        *(_increment, _increment, _transact, _transact),
    )

    def _answered_write(self, number: int, result: Any, error: Any) -> None:
        kind = None if error is None else error["data"]["kind"]
        if number not in self.session.writes:
            return
        if kind in REPEATED:
            if "not kept" in error["message"]:
                self._forgotten()
            else:
                self._again.append(number)
            return
        method, _ = self.session.writes.pop(number)
        if kind is not None and (method, kind) != ("merge", "not_found"):
            self._fail(f"got an error for {method}: {error}")
        if self.plan.keeps_all and kind is None and result["version"] is not None:
            self._check_order(number, _index(result["version"]))
        if method == "increment":
            value = result["value"]
            if self.plan.keeps_all and value in self.session.sums:
                self._fail(f"got {value} twice for {self.session.counter}")
            if value > self.session.increments:
                self._fail(f"has incremented {self.session.counter} too often: {value}")
            self.session.sums.add(value)

    def _check_order(self, number: int, index: int) -> None:
        for other, its_index in self.session.indexes.items():
            if (other < number) != (its_index < index):
                self._fail(f"had its writes {other} and {number} run out of order")
        self.session.indexes[number] = index

    def _forgotten(self) -> None:
        """The table of sessions does not have this one, so the page has to begin anew."""
        if self.plan.keeps_all:
            self._fail("is not known any more")
        self._close()

    # -- the end -------------------------------------------------------------------------------

    def unfinished(self, content: Picture) -> str | None:
        """Why the page is not at rest; None if it is.

        :param content: of the database.
        """
        if not self._is_online or self.session.writes:
            return f"page {self.number} waits for {self.session.writes or 'its connection'}"
        if self.picture != self._states.part(content, self._shown):
            return f"page {self.number} does not see the last state"
        if len(self._windows.queries) < len(self._queries):
            return f"page {self.number} waits for a window"
        if (why := self._wrong_window(content)) is not None:
            return f"page {self.number} {why}"
        for session in self.gone:
            if session.presence in content:
                return f"{session.presence} is there, and its page is gone"
        if self.shows_presence and self.session.presence not in content:
            return f"{self.session.presence} is missing"
        return None

    def check_counts(self, content: Picture) -> None:
        """Check that each increment ran once."""
        for session in (*self.gone, self.session):
            _, value = content.get(session.counter, ("", 0))
            least = max(session.sums, default=0) if self.plan.keeps_all else 0
            if session is self.session and self.plan.keeps_all:
                least = session.increments
            if not least <= value <= session.increments:
                self._fail(f"{session.counter} is {value}, after {session.increments} increments")


class RoomPage(Page):
    """One of a crowd: it watches and writes only the keys of its room, which is one of 100."""

    shows_presence = False
    writes_a_second = 3.0
    live_queries = 0
    _kinds = (Page._transact,)

    def __init__(self, cluster: Cluster, number: int) -> None:
        super().__init__(cluster, number)
        self._pairs = [f"pair/{self.number % 100}/"]
        self._patterns = [self._pairs[0] + "*"]
        self._shown = tuple(self._patterns)


def _index(version: str) -> int:
    return int(version.partition("-")[0])
