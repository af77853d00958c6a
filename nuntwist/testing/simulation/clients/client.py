"""A client of a simulated set: one connection, and one command at a time.

If an answer takes too long, or the connection is lost, the outcome is unknown, and the client
connects to another node after a while::

    start ──connected──▶ greeting, first commands ──all ok──▶ ready ──say──▶ waits for the answer
      ▲                                                         ▲                │
      │                                                         └────answered────┤
      └──after a while── give up ◀──timeout, an error at first, connection lost ─┘

Subclasses decide which commands to send, and check the answers
(``writers`` and ``conflicts`` in this folder).
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from twisted.internet.interfaces import IDelayedCall
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure

from nuntwist.testing.clock import Process
from nuntwist.testing.simulation.network import SimulatedEndpoint

PATIENCE: Final = 4.0
"""The timeout for an answer, in seconds."""
DATABASE: Final = "d"
TOKEN: Final = "t"


@dataclass(frozen=True, slots=True)
class ClientContext:
    """The environment of a client.

    :ivar number: of the client; also its place in the network.
    :ivar process: runs its timers.
    :ivar chance: its random generator.
    :ivar places: gives the places of nodes.
    :ivar way: gives the endpoint for a place.
    """

    number: int
    process: Process
    chance: random.Random
    places: Callable[[], Sequence[int]]
    way: Callable[[int], SimulatedEndpoint]


class Connection(Protocol):
    """One connection of a client."""

    transport: Any

    def __init__(self, client: Client) -> None:
        self._client = client
        self._rest = b""

    def connectionMade(self) -> None:
        """Wait for the greeting."""

    def dataReceived(self, data: bytes) -> None:
        """Split the input into lines."""
        *lines, self._rest = self._client.data(self, self._rest + data).split(b"\n")
        for line in lines:
            self._client.line(self, line.decode())

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._client.lost(self)


class Client:
    """The common part of all clients.

    :ivar database: the name of the database that it uses.
    """

    database = DATABASE

    def __init__(self, context: ClientContext) -> None:
        self.number = context.number
        self.process = context.process
        self.chance = context.chance
        self.stopped = False
        self._context = context
        self._connection: Connection | None = None
        self._answered: list[str] = []
        self._next: list[str] = []
        self._timer: IDelayedCall | None = None

    def start(self) -> None:
        """Connect to a random node."""
        if self.stopped:
            return
        self.place = self.chance.choice(self._context.places())
        factory = Factory()
        factory.buildProtocol = lambda addr: self._made()  # type: ignore[method-assign]  # one
        self._context.way(self.place).connect(factory).addErrback(self._not_connected)

    def _made(self) -> Connection:
        self._connection = Connection(self)
        self._answered = []
        # The first line is the greeting, which answers no command.
        self._next = ["", f"use-db {self.database} {TOKEN}", *self.first()]
        self._wait(PATIENCE, self.give_up)
        return self._connection

    def _not_connected(self, reason: Failure) -> None:
        self.later(self.start)

    def later(self, call: Callable[[], object]) -> None:
        """Call a function after a short random time."""
        self._wait(self.chance.uniform(0.05, 0.5), call)

    def _wait(self, seconds: float, call: Callable[[], object]) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = self.process.callLater(seconds, call)

    def line(self, connection: Connection, line: str) -> None:
        """Handle a line."""
        if connection is not self._connection:
            return
        if line.startswith(("changed", "removed ")):
            self.event(line)
            return
        self._answered.append(line)
        if line != "ok " and not line.startswith("error "):
            return
        answer, self._answered = "".join(f"{each}\n" for each in self._answered), []
        if self._next:
            self._next.pop(0)
            if not answer.startswith("ok "):
                self.give_up()
            elif self._next:
                self.say(self._next[0])
            else:
                self.ready()
        else:
            self.answered(answer)

    def say(self, command: str) -> None:
        """Send a command."""
        if self._connection is not None:
            self._connection.transport.write(command.encode() + b"\n")

    def lost(self, connection: Connection) -> None:
        """A connection is lost."""
        if connection is self._connection:
            self.give_up()

    def give_up(self) -> None:
        """Close the connection, and connect to another node later."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.transport.loseConnection()
        self.unanswered()
        if not self.stopped:
            self.later(self.start)
        elif self._timer is not None and self._timer.active():
            self._timer.cancel()

    def stop(self) -> None:
        """Close the connection for good."""
        self.stopped = True
        self.give_up()

    # -- for subclasses ----------------------------------------------------------------------

    def first(self) -> list[str]:
        """The first commands on each new connection."""
        return []

    def ready(self) -> None:
        """The connection is ready for commands."""

    def answered(self, answer: str) -> None:
        """A command was answered."""

    def unanswered(self) -> None:
        """There will be no answer to the last command."""

    def data(self, connection: Connection, data: bytes) -> bytes:
        """Preprocess input; gives the part that consists of lines."""
        return data

    def event(self, line: str) -> None:
        """A watched key has changed."""
