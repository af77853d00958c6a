"""Attacks by anonymous visitors on a node with the tutorial's rules, for tests and benchmarks.

Each attack returns the number of its requests per outcome: ``ok``, the kind of an error, or
``closed`` if the node disconnected first. This module does not use pytest, because the benchmarks
run without it. Clients choose their source addresses in 127.0.0.0/8, which needs Linux.
"""

import contextlib
import itertools
import json
import re
import secrets
import select
import socket
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Protocol, Self

from nuntwist.core.operations.watches import MAX_VISITOR_PATTERNS
from tests.support.processes.harness import CLOSE, PING, PONG, frame, frames_in

HONEST, HOSTILE = "127.2.0.1", "127.3.0.1"
"""The source address of the honest clients, and the single source address of the attacker."""
PATIENCE = 60.0
"""The clients' socket timeout, in seconds."""

type Call = tuple[str, Mapping[str, object]]
"""A method and its parameters."""
type Outcomes = Counter[str]

_HANDSHAKE = (
    b"GET /v1/ws HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n"
)
_RESPONSE = re.compile(rb'\{"jsonrpc":"2.0","id":[^,]*,"(result|error)"')


class Refused(OSError):
    """The node responded with an error to a request that had to succeed."""


def encode(method: str, params: Mapping[str, object]) -> bytes:
    """Return a request as a WebSocket frame."""
    request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    return frame(json.dumps(request, separators=(",", ":")).encode())


def outcome_of(response: bytes) -> str:
    """Return ``ok`` or the kind of the error. A result, which may be long, is not decoded."""
    found = _RESPONSE.match(response)
    if found is not None and found[1] == b"result":
        return "ok"
    return str(json.loads(response)["error"]["data"]["kind"])


class Caller:
    """A blocking JSON-RPC client over WebSocket, which ignores notifications.

    :param address: the address of the node's HTTP port.
    :param database: the database to log in to, or None to skip the login.
    :param source: the client's source IP address.
    :param login: further login parameters. Without any, the client is a new anonymous visitor.
    :raise OSError: if the node refuses the connection or the login.
    """

    HEADERS: Sequence[str] = ()
    """Further headers of the handshake."""

    def __init__(
        self, address: tuple[str, int], database: str | None, source: str = HONEST, **login: str
    ) -> None:
        self.socket = socket.create_connection(address, PATIENCE, (source, 0))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.user = self.token = ""
        self.responses: deque[bytes] = deque()
        self._input = b""
        headers = "".join(f"{header}\r\n" for header in self.HEADERS)
        try:
            self.socket.sendall(_HANDSHAKE + headers.encode() + b"\r\n")
            while b"\r\n\r\n" not in self._input:
                self._input += self._receive()
            head, self._input = self._input.split(b"\r\n\r\n", 1)
            if not head.startswith(b"HTTP/1.1 101"):
                raise Refused(head.decode())
            if database is not None:
                self.log_in(database, **login)
        except OSError:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection."""
        self.socket.close()

    def log_in(self, database: str, **login: str) -> None:
        """Log in, and store the user id and token from the response."""
        response = self.result("login", database=database, session=secrets.token_hex(16), **login)
        self.user, self.token = response["user"], response.get("token", "")

    def _receive(self) -> bytes:
        data = self.socket.recv(1 << 18)
        if not data:
            raise ConnectionError("the node has closed the connection")
        return data

    def _split(self, data: bytes) -> tuple[list[tuple[int, bytes]], bytes]:
        return frames_in(data)

    def read(self) -> None:
        """Read once from the socket, respond to pings, and queue complete responses in
        ``responses``.

        :raise OSError: if the connection is closed or the read times out.
        """
        frames, self._input = self._split(self._input + self._receive())
        for opcode, payload in frames:
            if opcode == PING:
                self.socket.sendall(frame(payload, PONG))
            elif opcode == CLOSE:
                self.socket.shutdown(socket.SHUT_RD)
            elif _RESPONSE.match(payload):
                self.responses.append(payload)

    def response(self) -> bytes:
        """Wait for the next response and return it."""
        while not self.responses:
            self.read()
        return self.responses.popleft()

    def result(self, method: str, **params: object) -> Any:
        """Send a request and return its result.

        :raise Refused: if the response is an error.
        """
        self.socket.sendall(encode(method, params))
        response = json.loads(self.response())
        if "error" in response:
            raise Refused(f"{method}: {response['error']}")
        return response["result"]

    def attempt(self, calls: Sequence[Call]) -> Outcomes:
        """Pipeline the requests and return their outcomes.

        :raise TimeoutError: if the node neither responds nor disconnects.
        """
        outcomes: Outcomes = Counter()
        try:
            self.socket.sendall(b"".join(encode(*call) for call in calls))
            for _ in calls:
                outcomes[outcome_of(self.response())] += 1
        except TimeoutError:
            raise
        except OSError:
            outcomes["closed"] = len(calls) - outcomes.total()
        return outcomes


class Connect(Protocol):
    """A function that connects a client to the attacked node and logs it in.

    The code that runs the attack must close these clients.
    """

    def __call__(self, source: str, /, **login: str) -> Caller: ...


def respond_to_pings(callers: Sequence[Caller], patience: float = 0.0) -> None:
    """Read from each client that has input, so that it responds to pings and stays connected."""
    poller = select.poll()
    by_descriptor = {
        caller.socket.fileno(): caller for caller in callers if caller.socket.fileno() >= 0
    }
    for descriptor in by_descriptor:
        poller.register(descriptor, select.POLLIN)
    for descriptor, _ in poller.poll(patience * 1000):
        try:
            by_descriptor[descriptor].read()
        except OSError:
            by_descriptor[descriptor].close()


def put_cards(back_end: Caller, count: int) -> None:
    """Create ``count`` cards of the tutorial's board, with keys from ``cards/0000`` upwards."""
    value = {"text": "An idea that is worth a vote, in about as many words as people use"}
    for first in range(0, count, 50):
        numbers = range(first, min(count, first + 50))
        operations = [{"op": "set", "key": f"cards/{n:04}", "value": value} for n in numbers]
        back_end.result("transaction", operations=operations)


class HonestReader:
    """A context manager that reads one card repeatedly in a thread, and records the latencies.

    :param clock: the clock that measures the latencies.
    :ivar waits: the latency of each read. There is at least one, unless the first read failed.
    :ivar failure: the error that stopped the reader, if any.
    """

    PAUSE = 0.005

    def __init__(self, caller: Caller, clock: Callable[[], float] = time.monotonic) -> None:
        self.waits: list[float] = []
        self.failure: OSError | None = None
        self._caller = caller
        self._clock = clock
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ending.set()
        self._thread.join()

    def _run(self) -> None:
        try:
            while not self.waits or not self._ending.wait(self.PAUSE):
                begin = self._clock()
                self._caller.result("get", key="cards/0000")
                self.waits.append(self._clock() - begin)
        except OSError as failure:
            self.failure = failure


# -- costly requests that the rules allow ----------------------------------------------------------

_PATTERNS = {"patterns": [f"cards/{number:04}*" for number in range(MAX_VISITOR_PATTERNS)]}
COSTLY: Sequence[Call] = (("watch", _PATTERNS), ("unwatch", _PATTERNS))
"""The most expensive known requests that a visitor may send. An attacker alternates between them,
on a node that has 1,000 keys below ``cards/``."""
_CHECKS = [
    {"op": "check", "key": f"cards/{number:04}", "if_exists": True} for number in range(1000)
]
COSTLY_FORWARDED: Sequence[Call] = (("transaction", {"operations": _CHECKS}),)
"""The most expensive request that a secondary forwards to the primary. It has no rate limit."""


def flood(callers: Sequence[Caller], calls: Sequence[Call], until: Callable[[], bool]) -> Outcomes:
    """Make each client cycle through the requests, with one request in flight at a time."""
    frames = [encode(*call) for call in calls]
    turns = {caller: itertools.cycle(frames) for caller in callers}
    outcomes: Outcomes = Counter()
    free = list(callers)
    while turns and not until():
        for caller in free:
            with contextlib.suppress(OSError):
                caller.socket.sendall(next(turns[caller]))
        respond_to_pings(list(turns), 0.05)
        free = [caller for caller in turns if caller.responses]
        outcomes.update(outcome_of(caller.responses.popleft()) for caller in free)
        for caller in [turn for turn in turns if turn.socket.fileno() < 0]:
            outcomes["closed"] += 1
            del turns[caller]
        free = [caller for caller in free if caller in turns]
    return outcomes


# -- many live queries over the same keys ----------------------------------------------------------


def open_windows(connect: Connect, users: int, each: int) -> tuple[list[Caller], Outcomes]:
    """Open many distinct live queries that all cover the cards. Return clients and outcomes."""
    callers: list[Caller] = []
    outcomes: Outcomes = Counter()
    for user in range(users):
        queries = [{"pattern": "cards/*", "from": f"a{user}-{n}"} for n in range(each)]
        token = ""
        for first in range(0, each, 100):
            callers.append(connect(HOSTILE, **({"token": token} if token else {})))
            token = token or callers[-1].token
            calls = [("watch", {"query": query}) for query in queries[first : first + 100]]
            outcomes += callers[-1].attempt(calls)
            respond_to_pings(callers)
    return callers, outcomes


def vote_for_all(voter: Caller, cards: int) -> Outcomes:
    """Vote for the first ``cards`` cards in one transaction, which updates their live queries."""
    keys = [f"votes/{number:04}/{voter.user}" for number in range(cards)]
    operations = [{"op": "set", "key": key, "value": True} for key in keys]
    return voter.attempt([("transaction", {"operations": operations})])


@contextlib.contextmanager
def reading(callers: Sequence[Caller]) -> Iterator[None]:
    """Drain the clients' sockets in a thread, so that their unread output does not pile up on the
    node."""
    ending = threading.Event()

    def read() -> None:
        while not ending.is_set():
            respond_to_pings(callers, 0.05)

    thread = threading.Thread(target=read, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ending.set()
        thread.join()


# -- a schema whose validation takes exponential time ----------------------------------------------

TREE_RULES = """
[keys."trees/{id}"]
create = "anyone"
schema.oneOf = [
  { required = ["a"], properties.children.items."$ref" = "#", type = "object" },
  { required = ["b"], properties.children.items."$ref" = "#", type = "object" },
]
"""
"""Rules with a recursive schema whose validation takes exponential time, so a node should reject
them. Tests append this text to other rules."""


def write_tree(visitor: Caller, depth: int) -> Outcomes:
    """Write a tree of ``depth`` levels whose leaf violates the schema in ``TREE_RULES``.

    The value is small, but the time to validate it grows exponentially with its depth.
    """
    tree: object = 0
    for _ in range(depth):
        tree = {"a": 1, "children": [tree]}
    return visitor.attempt([("set", {"key": "trees/1", "value": tree})])


# -- the memory for watches ------------------------------------------------------------------------


def fill_memory(
    connect: Connect, budget: int, pattern: str = "cards/*"
) -> tuple[list[Caller], Outcomes]:
    """Use up the node's memory for watches, and return the clients and the outcomes.

    The attack opens live queries whose ``from`` and ``to`` bounds are long strings. It first uses
    bounds that are longer than any key, then bounds of the maximum key length, and then short ones
    to fill the rest. It moves to the next size when the node refuses a new user, or when the bounds
    exceed the budget by a quarter.

    :param budget: the node's memory limit for the watches of all clients, in bytes.
    :param pattern: the keys that the queries count.
    """
    callers: list[Caller] = []
    outcomes: Outcomes = Counter()
    numbers = itertools.count()

    def watch(size: int) -> Call:
        bounds = {side: f"{side}{next(numbers)}".ljust(size, "x") for side in ("from", "to")}
        return "watch", {"query": {"pattern": pattern, "count": True, **bounds}}

    for size, at_once, maximum in ((125_000, 1, None), (4_000, 100, None), (1, 100, 2_000)):
        left = maximum or budget * 5 // 4 // (2 * size)
        token = ""
        while left > 0:
            is_new_user = not token
            callers.append(connect(HOSTILE, **({} if is_new_user else {"token": token})))
            received = callers[-1].attempt([watch(size) for _ in range(at_once)])
            respond_to_pings(callers)
            outcomes += received
            left -= at_once - received["too_large"]
            if is_new_user and not received["ok"]:
                break
            token = (token or callers[-1].token) if received["ok"] == at_once else ""
    return callers, outcomes


def can_watch(connect: Callable[[], Caller]) -> bool:
    """Whether a new client can watch a pattern and a live query."""
    query = {"pattern": "cards/*", "order_by": "votes", "reverse": True, "limit": 20}
    try:
        caller = connect()
    except OSError:
        return False
    calls: list[Call] = [("watch", {"patterns": ["online/*"]}), ("watch", {"query": query})]
    return caller.attempt(calls) == {"ok": 2}


# -- values that are costly to refuse --------------------------------------------------------------


def merge_large_patches(visitor: Caller, count: int, size: int = 1_000_000) -> Outcomes:
    """Send ``count`` merges of about ``size`` bytes to a key whose value is limited to 50 bytes.

    The patches consist of nested empty objects, which makes it expensive to refuse them.
    """
    patch: dict[str, object] = {f"{n:06}": {"": {"": {}}} for n in range(size // 22)}
    key = f"online/{visitor.user}/tab"
    visitor.result("set", key=key, value="Mallory", ephemeral=True)
    params = {"key": key, "value": patch, "ephemeral": True}
    outcomes: Outcomes = Counter()
    for _ in range(count):
        outcomes += visitor.attempt([("merge", params)])
    return outcomes


# -- logins that fail before a hash is computed ----------------------------------------------------


def log_in_badly(
    connect: Callable[[], Caller], database: str, count: int, patience: float = 2.0
) -> Outcomes:
    """Log in repeatedly with a malformed token that resembles a JWT.

    The attack ends when the node delays a login. The remaining attempts count as ``delayed``.

    :param connect: returns a client that has not logged in.
    :param patience: the seconds after which a login counts as delayed.
    """
    login: Call = ("login", {"database": database, "token": "ey.a.b"})
    outcomes: Outcomes = Counter()
    caller = None
    while (left := count - outcomes.total()) > 0:
        caller = caller or connect()
        caller.socket.settimeout(patience)
        try:
            received = caller.attempt([login])
        except TimeoutError:
            received = Counter(delayed=left)
        outcomes += received
        if received["closed"]:
            caller = None
    return outcomes
