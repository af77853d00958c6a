"""Simulated connections between processes, with faults.

The bytes of one direction of a connection arrive in order, each write after a random delay. While a
direction is cut they wait, because TCP retransmits unacknowledged data, and they arrive after the
cut if the connection still exists. The close of a connection travels in the same way, so one side
may not notice for a long time that the other is gone. Data that is sent to a closed side resets the
connection.

A *place* is the number that identifies a host in this network.
"""

import random
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, override

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone, ConnectionLost, ConnectionRefusedError
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.python.failure import Failure
from zope.interface import implementer

from nuntwist.testing import HeapClock, MemoryTransport
from nuntwist.testing.clock import Process

CONNECT_SECONDS: Final = 2.0
"""The timeout of a connection attempt that gets no response, in seconds."""
USUAL: Final = (0.0002, 0.002)
"""The minimum and maximum delay of bytes, in seconds."""
BROKEN: Final = (0.0, 0.02)
"""The minimum and maximum lifetime of a connection between two hosts that are marked as unreliable,
in seconds."""
SEGMENT: Final = 1_400
"""The size of the segments in which data arrives over a connection with limited bandwidth."""

_END: Final = None
"""The marker for the close of a connection, in the queue of bytes."""


class SimulatedTransport(MemoryTransport):
    """One side of a connection.

    :ivar place: the number of the host on which this side runs.
    :ivar other: the other side.
    :ivar under_way: bytes that have not arrived yet, with the time at which they will.
    """

    def __init__(self, network: Network, process: Process, place: int) -> None:
        super().__init__()
        self.protocol: Any = None
        self.process = process
        self.place = place
        self.other: SimulatedTransport = self
        self.under_way: deque[tuple[float, bytes | None]] = deque()
        self.open = True
        self._network = network
        self._input = b""
        self.lose = self.finish

    # -- called by the protocol --------------------------------------------------------------

    @override
    def write(self, data: bytes) -> None:
        if self.open and not self.disconnecting:
            self._network.send(self, data)

    @override
    def writeSequence(self, iovec: Any) -> None:
        self.write(b"".join(iovec))

    @override
    def resumeProducing(self) -> None:
        super().resumeProducing()
        if self._input:
            self.process.callLater(0.0, self._deliver)

    def finish(self) -> None:
        """Close this side. Its protocol is notified soon, and the other side after the network's
        delay."""
        self.disconnecting = True
        self.process.callLater(0.0, self.lost, ConnectionDone())
        self._network.send(self, _END)

    # -- called by the network ---------------------------------------------------------------

    def made(self, protocol: Any) -> None:
        """Connect the protocol."""
        self.protocol = protocol
        protocol.makeConnection(self)
        self._deliver()

    def arrive(self, data: bytes | None) -> None:
        """Receive bytes, or the close of the connection."""
        if data is _END:
            self.lost(ConnectionLost())
        elif not self.open:
            # Data has arrived at a side that is already closed. Reset the connection, as TCP does,
            # so that the sender notices.
            self._network.send(self, _END)
        elif data:
            self._input += data
            self._deliver()

    def _deliver(self) -> None:
        is_reading = self.open and self.protocol is not None and self.producerState == "producing"
        if self._input and is_reading:
            data, self._input = self._input, b""
            self.protocol.dataReceived(data)

    def lost(self, why: Exception) -> None:
        """Close this side, and notify its protocol."""
        if self.open:
            self.open = False
            self._network.ends.pop(self)
            if self.protocol is not None:
                self.protocol.connectionLost(Failure(why))


class Network:
    """All connections of a run.

    :param rng: the random generator for the delays.
    :param trace: called with each line of the trace; None without a trace.
    :ivar ends: the open sides of all connections.
    :ivar cut: pairs of host numbers; no data gets from the first host to the second.
    :ivar delays: the minimum and maximum delay for some pairs of hosts, if not the usual one.
    :ivar rates: the bandwidth of each connection, in bytes a second, for some pairs of hosts.
    :ivar unreliable: pairs of hosts between which new connections fail or are soon lost.
    """

    def __init__(
        self, clock: HeapClock, rng: random.Random, trace: Callable[[str], None] | None = None
    ) -> None:
        self.clock = clock
        self.cut: set[tuple[int, int]] = set()
        self.delays: dict[tuple[int, int], tuple[float, float]] = {}
        self.rates: dict[tuple[int, int], float] = {}
        self.unreliable: set[frozenset[int]] = set()
        self.usual = USUAL
        self._rng = rng
        self._trace = trace
        self.ends: dict[SimulatedTransport, None] = {}
        self._listening: dict[str, tuple[int, Process, Callable[[], Any]]] = {}

    # -- connecting --------------------------------------------------------------------------

    def listen(self, address: str, place: int, process: Process, make: Callable[[], Any]) -> None:
        """Accept connections at an address.

        :param make: creates the protocol of a connection.
        """
        self._listening[address] = (place, process, make)

    def close_connections(self, place: int) -> None:
        """Close the connections of a process that has ended, and refuse new ones, as its operating
        system would."""
        for address in [a for a, held in self._listening.items() if held[0] == place]:
            del self._listening[address]
        for end in [end for end in self.ends if end.place == place]:
            end.open = False
            del self.ends[end]
            self.send(end, _END)

    def connect(
        self, place: int, process: Process, address: str, make: Callable[[], Any]
    ) -> Deferred[Any]:
        """Connect a process to an address.

        :param make: creates the protocol of this side.
        :return: fires with the protocol; fails with the errors of Twisted.
        """
        connected: Deferred[Any] = Deferred()
        listener = self._listening.get(address)
        if listener is None:
            delay = self._delay(place, place) * 2
            process.callLater(delay, _fail, connected, ConnectionRefusedError())
            return connected
        there = listener[0]
        if frozenset((place, there)) in self.unreliable and self._rng.random() < 0.5:
            process.callLater(self._delay(place, there), _fail, connected, ConnectionRefusedError())
            return connected
        if {(place, there), (there, place)} & self.cut:
            process.callLater(CONNECT_SECONDS, _fail, connected, ConnectTimeout())
            return connected

        def arrived() -> None:
            if self._listening.get(address) is not listener:
                process.callLater(0.0, _fail, connected, ConnectionRefusedError())
                return
            _, other, accept = listener
            ends = SimulatedTransport(self, process, place), SimulatedTransport(self, other, there)
            for end, opposite in (ends, ends[::-1]):
                end.other = opposite
                self.ends[end] = None
            other.run(lambda: ends[1].made(accept()))
            if frozenset((place, there)) in self.unreliable:
                self.clock.callLater(self._rng.uniform(*BROKEN), self._break, ends[0])
            process.callLater(self._delay(there, place), on_response, ends[0])

        def on_response(end: SimulatedTransport) -> None:
            if connected.called:
                end.finish()
                return
            if not end.open:
                _fail(connected, ConnectionLost())
                return
            protocol = make()
            end.made(protocol)
            connected.callback(protocol)

        self.clock.callLater(self._delay(place, there), arrived)
        return connected

    # -- bytes -------------------------------------------------------------------------------

    def send(self, end: SimulatedTransport, data: bytes | None) -> None:
        """Send data to the other side."""
        rate = self.rates.get((end.place, end.other.place))
        if rate and data and len(data) > SEGMENT:
            for start in range(0, len(data), SEGMENT):
                self.send(end, data[start : start + SEGMENT])
            return
        due = self.clock.now + self._delay(end.place, end.other.place)
        if end.under_way:
            due = max(due, end.under_way[-1][0])
        if rate:
            due += len(data or b"") / rate
        end.under_way.append((due, data))
        self.clock.call_at(due, self._flow, end)

    def _flow(self, end: SimulatedTransport) -> None:
        other = end.other
        if (end.place, other.place) in self.cut:
            return
        while end.under_way and end.under_way[0][0] <= self.clock.now:
            _, data = end.under_way.popleft()
            if self._trace is not None:
                self._trace(f"{end.place}>{other.place} {'end' if data is None else len(data)}")
            other.process.run(other.arrive, data)

    def _delay(self, sender: int, receiver: int) -> float:
        minimum, maximum = self.delays.get((sender, receiver), self.usual)
        return minimum + (maximum - minimum) * self._rng.random()

    # -- faults ------------------------------------------------------------------------------

    def heal(self) -> None:
        """End all faults, and deliver data that waits."""
        self.delays.clear()
        self.rates.clear()
        self.unreliable.clear()
        self.restore_ways(set(self.cut))

    def restore_ways(self, ways: set[tuple[int, int]]) -> None:
        """Unblock the given (sender, receiver) pairs of hosts. Data that was sent while they were
        blocked arrives after a delay, as with TCP retransmission."""
        self.cut -= ways
        for end in list(self.ends):
            for side in (end, end.other):
                if side.under_way and side.under_way[0][0] <= self.clock.seconds():
                    self.clock.callLater(self._rng.uniform(0.0, 0.3), self._flow, side)

    def _break(self, end: SimulatedTransport) -> None:
        for side in (end, end.other):
            side.process.run(side.lost, ConnectionLost())

    def drop(self, one: int, other: int) -> int:
        """Drop the connections from host ``one`` to host ``other``, so that both sides notice.

        :return: the number of dropped connections.
        """
        dropped = [end for end in self.ends if (end.place, end.other.place) == (one, other)]
        for end in dropped:
            self._break(end)
        return len(dropped)


@implementer(IStreamClientEndpoint)
@dataclass
class SimulatedEndpoint:
    """An endpoint that connects a process to an address."""

    network: Network
    place: int
    process: Process
    address: str

    def connect(self, factory: Any) -> Deferred[Any]:
        """See IStreamClientEndpoint."""
        return self.network.connect(
            self.place, self.process, self.address, lambda: factory.buildProtocol(None)
        )


def _fail(connected: Deferred[Any], why: Exception) -> None:
    if not connected.called:
        connected.errback(why)
