"""A classic client of a simulated replica set, with one connection and one command at a time.

If a response takes too long, or the connection is lost, the outcome is unknown, and the client
connects to another node after a while::

    start ──connected──▶ greeting, first commands ──all ok──▶ ready ──say──▶ awaits a response
      ▲                                                         ▲                │
      │                                                         └────response────┤
      └──after a while── give up ◀──timeout, failed set-up, connection lost ────┘

Subclasses decide which commands to send, and check the responses.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, override

from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure

from nuntwist.testing.clock import Process
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.cluster import Cluster
from tests.simulation.network import Network
from tests.simulation.node import address_of

PATIENCE: Final = 4.0
"""The timeout for a response, in seconds."""
DATABASE: Final = "d"
TOKEN: Final = "t"
OPERATOR: Final = 100
"""The host number from which the simulated operator connects. Clients have higher host numbers."""

_RESPONSE: Final = re.compile(r"(.*\n)*?(ok |error .*)\n")


class Request(Protocol):
    """Sends the commands of an operator, each after the response to the previous one.

    :ivar responses: the greeting, and the responses so far.
    """

    transport: Any

    def __init__(self, network: Network, address: str, commands: Sequence[str]) -> None:
        self.responses: list[str] = []
        self._commands = list(commands)
        self._rest = ""
        self._is_over = False
        connected = network.connect(OPERATOR, network.clock, address, lambda: self)
        connected.addErrback(self.connectionLost)

    @override
    def dataReceived(self, data: bytes) -> None:
        self._rest += data.decode()
        while response := _RESPONSE.match(self._rest):
            self._rest = self._rest[response.end() :]
            self.responses.append(response[0])
            if self._commands:
                self.transport.write(self._commands.pop(0).encode() + b"\n")
            else:
                self.transport.loseConnection()

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._is_over = True

    def wait(self) -> Iterator[float]:
        """Yield seconds to wait until the connection has closed; give up after ten seconds."""
        for _ in range(2_000):
            if self._is_over:
                return
            yield 0.005
        self.transport.loseConnection()


def ask(network: Network, address: str, commands: Sequence[str]) -> list[str]:
    """Send commands, advance the clock until all have a response, and return the responses.

    :raise Violation: a response is missing.
    """
    request = Request(network, address, commands)
    for seconds in request.wait():
        network.clock.advance(seconds)
    responses = request.responses[1:]
    if len(responses) < len(commands):
        raise Violation(f"no answer to {commands[len(responses) :]}")
    network.clock.advance(0.1)
    return responses


class Connection(Protocol):
    """One connection of a client. Its events are ignored once the client has abandoned it."""

    transport: Any

    def __init__(self, client: Client) -> None:
        self._client = client
        self._rest = b""

    @override
    def connectionMade(self) -> None:
        self._client.connection = self
        self._client.wait(PATIENCE, self._client.give_up)
        self._client.connected()
        if self._client.stopped:
            self._client.give_up()

    @override
    def dataReceived(self, data: bytes) -> None:
        if self._client.connection is self:
            messages, self._rest = self._client.split(self._rest + data)
            for message in messages:
                if self._client.connection is self:
                    self._client.received(message)

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._client.connection is self:
            self._client.give_up()


class Client:
    """The base class of the classic clients. Each has its own process and random generator.

    :param number: the client's number in the simulated network.
    :ivar database: the name of the database that the client uses.
    """

    database = DATABASE

    def __init__(self, cluster: Cluster, number: int) -> None:
        self.cluster = cluster
        self.plan = cluster.plan
        self.promises = cluster.invariants.promises
        self.number = number
        self.process = Process(cluster.clock)
        self.rng = cluster.rng(f"client {number}")
        self.connection: Connection | None = None
        self.stopped = False
        self._timer = self.process.callLater(0.0, self._connect)

    def _connect(self) -> None:
        if not self.stopped:
            self.place = self.rng.choice(self.cluster.places)
            connected = self.cluster.network.connect(
                self.number, self.process, address_of(self.place), lambda: Connection(self)
            )
            connected.addErrback(lambda _: self.give_up())

    def wait(self, seconds: float, call: Callable[[], object]) -> None:
        """Schedule a call, and cancel the call that was scheduled before."""
        if self._timer.active():
            self._timer.cancel()
        self._timer = self.process.callLater(seconds, call)

    def connected(self) -> None:
        """Begin the login on a new connection."""
        self._response = ""
        # The node sends its greeting without a request. The empty first item is a placeholder that
        # consumes the greeting as if it were a response.
        self._next = ["", f"use-db {self.database} {TOKEN}", *self.first()]

    def split(self, data: bytes) -> tuple[list[Any], bytes]:
        """Split the input into complete messages and the remaining bytes."""
        *lines, rest = data.split(b"\n")
        return [line.decode() for line in lines], rest

    def received(self, message: Any) -> None:
        """Handle one line of a response."""
        self._response += message + "\n"
        if message != "ok " and not message.startswith("error "):
            return
        response, self._response = self._response, ""
        if not self._next:
            self.on_response(response)
            return
        self._next.pop(0)
        if not response.startswith("ok "):
            self.give_up()
        elif self._next:
            self.say(self._next[0])
        else:
            self.ready()

    def write(self, data: bytes) -> None:
        """Send bytes, if there is a connection."""
        if self.connection is not None:
            self.connection.transport.write(data)

    def say(self, command: str) -> None:
        """Send a command, and disconnect if the response does not arrive in time."""
        self.wait(PATIENCE, self.give_up)
        self.write(command.encode() + b"\n")

    def give_up(self) -> None:
        """Close the connection, and connect to another node later."""
        connection, self.connection = self.connection, None
        if connection is not None:
            connection.transport.loseConnection()
        self.unanswered()
        self.wait(self.rng.uniform(0.05, 0.5), self._connect)

    def stop(self) -> None:
        """Close the connection for good."""
        self.stopped = True
        self.give_up()

    # -- for subclasses ----------------------------------------------------------------------

    def first(self) -> list[str]:
        """Return the commands to send on each new connection, after the login."""
        return []

    def ready(self) -> None:
        """Called when the connection is ready for commands."""

    def on_response(self, response: str) -> None:
        """Called with the response to the last command."""

    def unanswered(self) -> None:
        """Called when the connection ends, so that a pending command will get no response."""
