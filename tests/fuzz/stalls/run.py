"""Plays one scenario in a process of its own, so that its memory can be measured."""

import gc
import re
import signal
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from multiprocessing import get_context
from time import thread_time
from typing import Any, Final

import msgspec

from nuntwist.base.heap import tune_heap
from nuntwist.cluster.peers.table import Timing
from nuntwist.core.protocol.framing import frame
from nuntwist.testing import PASSWORD, UPGRADE, USER
from tests.fuzz.stalls.functions import FUNCTION_RULES
from tests.fuzz.stalls.nodes import Nodes, Peak, Socket, peak_resident
from tests.fuzz.stalls.requests import DATABASE, TTL_MS, Requests, User, valid_value
from tests.fuzz.stalls.scenarios import RULES, TEMPLATES, Flood, Scenario

MAX_STEP: Final = 0.15 * Timing().election_timeout
MAX_UNCOUNTED: Final = 64 << 20
PHASE_SECONDS: Final = 3.0
"""The CPU time after which a phase is cut short."""
REFUSED_SECONDS: Final = 0.08
ACCEPTED_SECONDS: Final = 0.4
"""The CPU time allowed for a flood of requests that the node accepts. A flood that it refuses gets
``REFUSED_SECONDS``. Either gets more time if it makes memory grow."""


@dataclass(frozen=True)
class Outcome:
    """The result of a scenario: the longest reactor stall, the peak memory that no limit counted,
    and a description of what the clients sent."""

    step: Peak
    memory: Peak
    story: list[str]


def play(scenario: Scenario) -> Outcome:
    """Play a scenario in a child process, and raise whatever it raises."""
    with ProcessPoolExecutor(1, get_context("fork")) as pool:
        return pool.submit(_play, scenario).result()


def _play(scenario: Scenario) -> Outcome:
    tune_heap()
    visitors = _Visitors(scenario)
    gc.callbacks.append(visitors.nodes.time_collection)
    signal.signal(signal.SIGPROF, visitors.nodes.sample)
    signal.setitimer(signal.ITIMER_PROF, 0.01, 0.01)
    visitors.arrive()
    for flood in scenario.floods:
        visitors.flood(flood)
    visitors.trigger()
    signal.setitimer(signal.ITIMER_PROF, 0)
    return Outcome(step=visitors.nodes.step, memory=visitors.nodes.memory, story=visitors.story)


def _request(method: str, /, **params: Any) -> bytes:
    payload = msgspec.json.encode({"id": 1, "method": method, "params": params})
    head = frame(payload)[: -len(payload)]
    # A mask of zeros leaves the payload as it is.
    return bytes((head[0], head[1] | 0x80)) + head[2:] + bytes(4) + payload


def _shortened(text: bytes) -> str:
    return re.sub(r"(.)\1{9,}", r"\1…", text[:5_000].decode(errors="replace"))[:170]


class _Visitors:
    """The clients of a scenario. All of them have the same address."""

    def __init__(self, scenario: Scenario) -> None:
        self.nodes = Nodes()
        self.story = [
            f"{scenario.users} users of the {scenario.rules}, together={scenario.together},"
            f" names share {scenario.prefix} characters"
        ]
        self._scenario = scenario
        self._users: dict[User, Socket] = {}

    def arrive(self) -> None:
        """Create the database, the users and their first keys."""
        admin = self._connect("primary")
        self._call(admin, "login", database="$admin", user=USER, token=PASSWORD)
        self._call(admin, "command", text=f"create-db {DATABASE} token")
        self._call(admin, "login", database=DATABASE, user=USER, token=PASSWORD)
        self._call(admin, "set_rules", text=RULES[self._scenario.rules] + FUNCTION_RULES)
        self.nodes.run(0.5)
        # Only stalls that visitors can cause matter, so discard what was measured during the
        # admin's setup.
        self.nodes.step = Peak()
        for number in range(self._scenario.users):
            socket = self._connect("primary")
            self._call(socket, "login", database=DATABASE)
            login = dict(re.findall(r'"(user|token)":"(.*?)"', socket.last.decode("latin-1")))
            user = User(self._scenario, number, id=login["user"], token=login["token"])
            self._users[user] = socket
            writes = [{"key": key, "value": value} for key, value in user.first_keys().items()]
            self._call(socket, "transaction", operations=writes)
            if number == 0:
                if self._scenario.rules == "chat":
                    self._call(socket, "set", key=f"invites/{user.home}/{'c' * 32}", value="x")
                assert not socket.errors, f"the first user was refused: {socket.last!r}"

    def flood(self, flood: Flood) -> None:
        """Send a flood of requests on more and more connections, until all are sent or time runs
        out."""
        nodes = self.nodes
        nodes.phase = f"flood of {flood.method}"
        requests = Requests(self._scenario, flood)
        users = list(self._users)
        began = thread_time()
        resident = peak_resident()

        def has_time() -> bool:
            earned = (peak_resident() - resident) / (16 << 20)
            is_accepted = any(socket.results > 1 + socket.errors for socket in sockets[-8:])
            # Clients that disconnect at once receive no responses, so assume that the node accepted
            # their requests.
            earned += ACCEPTED_SECONDS if is_accepted or leaves else REFUSED_SECONDS
            return thread_time() < began + min(PHASE_SECONDS, earned)

        def script(index: int) -> Iterator[bytes | None]:
            user = users[index % len(users)]
            if "no login" not in flood.client:
                yield _request("login", database=DATABASE, token=user.token)
            for number in range(index * repeats, (index + 1) * repeats):
                if has_time():
                    yield _request(flood.method, **requests.params(user, number))
            if leaves:
                yield None

        # A client that disconnects after sending uses a new connection for each request.
        leaves = flood.client.startswith("leaves")
        repeats = 1 if leaves else flood.repeats
        sockets: list[Socket] = []
        while len(sockets) * repeats < flood.connections * flood.repeats and has_time():
            socket = self._connect(flood.node)
            socket.reads = flood.client != "never reads"
            self._send(socket, script(len(sockets)))
            sockets.append(socket)
            self._until(lambda: len(nodes.sending) < 4, seconds=0.2)
        self._until(lambda: not nodes.sending)
        nodes.run(0.3)
        example = _shortened(msgspec.json.encode(requests.params(users[0], 0)))
        self.story.append(
            f"{len(sockets)} connections to the {flood.node} ({flood.client}) x {repeats}"
            f" {flood.method} {example} (items={flood.items}, size={flood.size}):"
            f" {sum(socket.results for socket in sockets)} results,"
            f" {sum(socket.errors for socket in sockets)} errors"
        )

    def trigger(self) -> None:
        """Trigger work on the state that the floods have built up.

        All users write, then keys expire, arrays are removed, permissions are revoked, and all
        connections close.
        """
        templates = TEMPLATES[self._scenario.rules]
        flooded = {flood.template for flood in self._scenario.floods}
        for template, rule in templates.items():
            # A flooded key may have a counter of other keys, such as a card's votes. Write those
            # keys too, so that the node has to update the counter.
            counts = str([templates[name].get("counts") for name in flooded])
            if template in flooded or template.split("/")[0] in counts:
                self._write(template, rule)
        self.nodes.phase = "expiry"
        self.nodes.run(TTL_MS / 1_000)
        self.nodes.phase = "removal of arrays"
        self._call(next(iter(self._users.values())), "remove", pattern="tagged/*")
        self.nodes.phase = "lost right"
        for user, socket in reversed(self._users.items()):
            removals = [{"op": "remove", "key": key} for key in user.first_keys() if user.id in key]
            self._send(socket, [_request("transaction", operations=removals)])
        self.nodes.run(1.0)
        self.nodes.phase = "disconnect"
        for socket in self.nodes.sockets:
            socket.resumeProducing()
            socket.unsent = memoryview(b"")
            self._send(socket, [None])
        self.nodes.run(self.nodes.roles["primary"].core.limits.presence_grace + 1.0)

    def _write(self, template: str, rule: dict[str, Any]) -> None:
        self.nodes.phase = f"writes of {template}"
        value = valid_value(rule, max(flood.size for flood in self._scenario.floods))
        lifetime = {"ephemeral": True} if rule.get("ephemeral") else {"ttl_ms": TTL_MS}
        for user, socket in self._users.items():
            # Each user also writes keys with other users' names, in one transaction.
            own = _request("set", key=user.key(template, user.number), value=value, **lifetime)
            others = {
                User(self._scenario, number, id=user.id, token="").key(template, number)
                for number in range(min(len(self._users), 50 if user.number < 64 else 1))
            }
            writes = [{"key": key, "value": valid_value(rule, 1)} for key in sorted(others)]
            self._send(socket, [own, _request("transaction", operations=writes)])
        self._until(lambda: not self.nodes.sending)
        self.nodes.run(1.0)

    def _connect(self, role: str) -> Socket:
        node = self.nodes.roles[role]
        socket = Socket(node, node.frames.buildProtocol(None))
        self.nodes.sockets.append(socket)
        self._send(socket, [UPGRADE % b"/v1/ws"])
        self._until(lambda: bool(socket.last))
        return socket

    def _send(self, socket: Socket, script: Iterable[bytes | None]) -> None:
        socket.script = iter(script)
        if socket not in self.nodes.sending:
            self.nodes.sending.append(socket)

    def _call(self, socket: Socket, method: str, **params: Any) -> None:
        responses = socket.results + socket.errors
        self._send(socket, [_request(method, **params)])
        self._until(lambda: socket.results + socket.errors > responses)

    def _until(self, holds: Callable[[], bool], seconds: float = PHASE_SECONDS) -> None:
        end = self.nodes.clock.now + seconds
        while not holds() and self.nodes.clock.now < end:
            self.nodes.iterate()
