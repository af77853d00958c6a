"""The clients of a run: sessions of the real client core, and an operator."""

import random
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, override

from twisted.internet.protocol import Protocol

from nuntwist.client.errors import NuntwistError, OutcomeUnknown
from nuntwist.client.requests import PendingRequest, RequestKind
from nuntwist.client.settings import ConnectionSettings
from nuntwist.core.pipeline.idempotency import UNKNOWN
from nuntwist.testing import PASSWORD, USER, client_frame
from nuntwist.testing.clock import Process
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.clients.host import SPEED, PlainHost, url_of
from tests.simulation.network import Network, SimulatedTransport

HELD_SHARE: Final = 0.15
"""The share of attempts that are held back, together with all that follows on their connection."""
UNANSWERED_SHARE: Final = 0.1
"""The share of attempts after which the connection breaks before the response arrives."""


@dataclass(eq=False)
class Write:
    """One call of a program, which increments a key of its own if it runs.

    :ivar outcome: ``pending``, ``acknowledged``, ``refused`` or ``unknown``.
    :ivar attempts: how often the client has sent it.
    :ivar is_forgotten: whether the outcome is unknown because the node has no saved response.
    """

    key: str
    outcome: str = "pending"
    attempts: int = 0
    is_forgotten: bool = False

    def finish(self, result: object) -> None:
        """Record what the caller is told."""
        if isinstance(result, OutcomeUnknown):
            self.outcome = "unknown"
            self.is_forgotten = str(result) == UNKNOWN.message.decode()
        elif isinstance(result, NuntwistError):
            self.outcome = "refused"
        else:
            self.outcome = "acknowledged"


@dataclass(eq=False)
class HeldConnection:
    """A connection whose node has not yet received the last messages, nor the close."""

    transport: SimulatedTransport
    messages: deque[bytes] = field(default_factory=deque)


class Client(PlainHost):
    """One session, on a network that holds its requests back and loses its responses.

    :param wall: returns the true time.
    :ivar held: the connections that the client has left, and whose requests can still arrive.
    :ivar has_faults: whether further attempts may be held back or lose their responses.
    """

    speed = SPEED

    def __init__(
        self,
        network: Network,
        number: int,
        rng: random.Random,
        settings: ConnectionSettings,
        user: str,
        wall: Callable[[], float],
        trace: Callable[[str], None],
    ) -> None:
        self.user = user
        self.name = f"{user}-{number}"
        self.writes: list[Write] = []
        self.held: list[HeldConnection] = []
        self.has_faults = True
        self.is_offline = False
        self._wall = wall
        self._trace = trace
        self._holding: HeldConnection | None = None
        super().__init__(network, number, Process(network.clock), rng, settings, self._on_message)
        self.core.start()

    @property
    def is_idle(self) -> bool:
        """Whether all writes have an outcome."""
        return all(write.outcome != "pending" for write in self.writes)

    def write(self) -> None:
        """Make a plain write, or call a function that may refuse."""
        write = Write(f"runs/{self.name}.{len(self.writes) + 1}")
        self.writes.append(write)
        arguments = {"key": write.key}
        if self._rng.random() < 0.3:
            request = PendingRequest("increment", arguments, RequestKind.WRITE, write.finish)
        else:
            request = PendingRequest(
                "call", {"name": "buy", "args": arguments}, RequestKind.WRITE, write.finish
            )
        self.core.submit(request)

    def release(self) -> None:
        """Let the next messages of one held connection reach their node."""
        held = self._rng.choice(self.held)
        for _ in range(self._rng.randint(1, len(held.messages))):
            message = held.messages.popleft()
            self._trace(f"{self.name} late copy {message.decode()}")
            held.transport.write(client_frame(message))
        if not held.messages:
            self.held.remove(held)
            self.process.callLater(self._rng.choice((0.0, 0.1)), held.transport.loseConnection)

    @override
    def seconds(self) -> float:
        return self._wall()

    @override
    def open(self, url: str) -> None:
        if self.is_offline:
            return
        # A login closes the session's earlier connection to the same node, with its late copies.
        taken = {url_of(held.transport.other.place) for held in self.held}
        candidates = [url.partition("?")[0], *self.core.settings.urls]
        super().open(next((free for free in candidates if free not in taken), url))

    def go_online(self) -> None:
        """End a time without a network."""
        if self.is_offline:
            self.is_offline = False
            self.core.lost("the network has changed")

    @override
    def send(self, message: bytes) -> None:
        assert self.socket is not None
        for write in self.writes:
            if f'"{write.key}"'.encode() in message:
                write.attempts += 1
                self._choose_fault(self.socket)
        if self._holding is None:
            self._trace(f"{self.name} to {self.place} {message.decode()}")
            super().send(message)
        else:
            self._trace(f"{self.name} held before {self.place} {message.decode()}")
            self._holding.messages.append(message)

    @override
    def close(self, is_final: bool) -> None:
        if self._holding is not None:
            self.held.append(self._holding)
            self._holding = None
            self.socket = None
        super().close(is_final)

    def _choose_fault(self, socket: Any) -> None:
        if not self.has_faults or self._holding is not None:
            return
        # Without this factor, a long pipeline would hardly ever get through.
        pending = sum(write.outcome == "pending" for write in self.writes)
        chance = self._rng.random() * max(1.0, pending / 4)
        if chance < HELD_SHARE and len(self.held) < len(self.core.settings.urls) - 1:
            self._holding = HeldConnection(socket.transport)
            self.process.callLater(self._rng.uniform(0.0, 0.1), self._leave, socket)
        elif chance < HELD_SHARE + UNANSWERED_SHARE:
            self.process.callLater(self._rng.uniform(0.0, 0.002), self._leave, socket)

    def _leave(self, socket: object) -> None:
        if self.socket is socket:
            self.is_offline = self.has_faults and self._rng.random() < 0.3
            self.cut()

    def _on_message(self, message: bytes) -> None:
        self._trace(f"{self.name} from {self.place} {message.decode()}")


class Operator(Protocol):
    """An admin's connection in the classic dialect. Time passes while it waits for a response."""

    transport: Any

    def __init__(self, network: Network, address: str) -> None:
        self._clock = network.clock
        self._received = ""
        network.connect(0, self._clock, address, lambda: self)
        self._clock.advance(0.02)
        self.ask(f"auth {USER} {PASSWORD}")

    @override
    def dataReceived(self, data: bytes) -> None:
        self._received += data.decode()

    def ask(self, command: str) -> str:
        """Run a command that must succeed, and return its response."""
        self._received = ""
        self.transport.write(command.encode() + b"\n")
        for _ in range(2_000):
            self._clock.advance(0.005)
            if self._received.endswith("ok \n"):
                return self._received
        raise Violation(f"the response to {command[:40]!r} is {self._received!r}")
