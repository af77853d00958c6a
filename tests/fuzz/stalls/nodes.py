"""A primary and a secondary in memory, on a clock that advances with the CPU time they use.

The scheduler therefore slices and pauses work as it does in a real node, while idle time is free.
"""

import resource
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from heapq import heappop
from time import thread_time
from traceback import walk_stack
from types import FrameType
from typing import Any, Final, cast

from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

from nuntwist.testing import HeapClock, MemoryNode, MemoryTransport
from nuntwist.testing.clock import Process
from tests.fuzz.stalls.functions import APP
from tests.support.memory_sets.memory_set import MemorySet

READ_BYTES: Final = 64 << 10
"""The maximum number of bytes that the reactor reads from a socket at once."""
CONNECTION_BYTES: Final = 32 << 10
"""The memory that each open connection may use without being reported as a leak. No memory limit
counts these bytes; only the limit on the number of connections bounds them."""


@dataclass(frozen=True, order=True)
class Peak:
    """A maximum (of CPU time or memory), with the scenario's phase and the code running at the
    time."""

    value: float = 0.0
    phase: str = ""
    running: str = ""


class _NodeClock(Process):
    """The clock of one node. It holds back due timers, so that they can be run and timed
    together."""

    def __init__(self, clock: HeapClock) -> None:
        super().__init__(clock)
        self.began: float | None = None
        self.busy_until = 0.0
        self.pause()

    def seconds(self) -> float:
        running = 0.0 if self.began is None else thread_time() - self.began
        return max(self.clock.now, self.busy_until) + running

    def callLater(self, delay: float, callable: Any, *args: Any, **kwargs: Any) -> Any:
        return super().callLater(delay + self.seconds() - self.clock.now, callable, *args, **kwargs)

    def run_timers(self) -> None:
        self.resume()
        self.pause()


class Socket(MemoryTransport):
    """The connection of a client.

    :ivar script: the bytes that the client will send; None closes the connection.
    :ivar last: the end of the latest output.
    :ivar unread: the bytes of output since ``reads`` became false.
    """

    def __init__(self, node: MemoryNode, protocol: Any) -> None:
        super().__init__()
        self.node = node
        self.protocol = protocol
        self.script: Iterator[bytes | None] = iter(())
        self.unsent = memoryview(b"")
        self.last = b""
        self.results = 0
        self.errors = 0
        self.unread = 0
        self.reads = True
        self.is_open = True
        self.lose = lambda: node.clock.callLater(0, self.close)
        protocol.makeConnection(self)

    def write(self, data: bytes) -> None:
        self.last = data[-1_000:]
        self.results += data.count(b'"result":')
        self.errors += data.count(b'"error":')
        if not self.reads:
            self.unread += len(data)
            if self.unread > READ_BYTES and self.producer is not None:
                self.producer.pauseProducing()

    def close(self) -> None:
        """Tell the node that the connection is lost."""
        if self.is_open:
            self.is_open = False
            self.protocol.connectionLost(Failure(ConnectionDone()))
            self.protocol = None
            self.producer = None
            self.unsent = memoryview(b"")


class Nodes(MemorySet):
    """The two nodes with default limits, and the reactor that runs and measures them.

    :ivar sending: the sockets whose scripts have not ended.
    :ivar step: the longest uninterrupted work of a reactor, in seconds of CPU time.
    :ivar memory: the peak growth of the process, minus twice the bytes that the nodes' memory
        limits account for.
    """

    def __init__(self) -> None:
        super().__init__(size=2, plugins=lambda me: [APP])
        self.sockets: list[Socket] = []
        self.sending: list[Socket] = []
        self.phase = "start"
        self.step = Peak()
        self.memory = Peak()
        self._samples: Counter[tuple[str, ...]] = Counter()
        self._resident = peak_resident()
        self._counted = 0
        self._collecting = 0.0
        self._peer_input = {pipe: bytearray() for pipe in self.pipes.values()}
        for pipe, buffer in self._peer_input.items():
            cast(Any, pipe).arrive = lambda data, _, buffer=buffer: buffer.extend(data)
        self.roles: dict[str, MemoryNode] = {}
        self.run(5.0)
        self.roles["primary"] = self.nodes[self.primary()]
        self.roles["secondary"] = self.nodes[self.secondaries()[0]]

    def start(self, me: int) -> None:
        shared = self.clock
        self.clock = cast(HeapClock, _NodeClock(shared))
        super().start(me)
        self.clock = shared

    def run(self, seconds: float) -> None:
        end = self.clock.now + seconds
        while self.clock.now < end:
            self.iterate()
        self._measure_memory()

    def iterate(self) -> None:
        """Run one reactor iteration on each node that is not busy, then advance to the next
        event."""
        heap = self.clock._heap
        while heap and heap[0][0] <= self.clock.now:
            _, _, function, argument = heappop(heap)
            function(argument)
        now = self.clock.now
        clocks = [cast(_NodeClock, node.clock) for node in self.nodes.values()]
        for node, clock in zip(self.nodes.values(), clocks, strict=True):
            if clock.busy_until <= now:
                self._run_node(node, clock)
                if clock.busy_until > now + 0.002 or (self.sending and clock.busy_until > now):
                    self._measure_memory()
        # Each node is modelled with its own CPU, so its work queues up while it is busy.
        events = [clock.busy_until for clock in clocks if clock.busy_until > now]
        self.clock.now = max(now, min([heap[0][0], *events]))

    def _run_node(self, node: MemoryNode, clock: _NodeClock) -> None:
        if clock._held:
            self._measure(node, clock.run_timers)
        for pipe, buffer in self._peer_input.items():
            if self.nodes[pipe.place] is node and buffer and pipe.open and pipe.protocol:
                data = bytes(buffer[:READ_BYTES])
                del buffer[:READ_BYTES]
                self._measure(node, pipe.protocol.dataReceived, data)
        # Stop reading from clients after 10 ms, so that timers and other nodes get to run, as they
        # do in the real reactor.
        deadline = clock.seconds() + 0.01
        for socket in [socket for socket in self.sending if socket.node is node]:
            self.sending.remove(socket)
            if socket.is_open and (socket.producerState != "producing" or self._read(socket)):
                self.sending.append(socket)
            if clock.seconds() > deadline:
                break

    def sample(self, signal: int, frame: FrameType | None) -> None:
        """Note which functions of the node are running. This is a handler for ``SIGPROF``."""
        stack = [
            caller.f_code.co_qualname
            for caller, _ in walk_stack(frame)
            if (module := caller.f_globals.get("__name__", "")).startswith("nuntwist.")
            and not module.startswith("nuntwist.testing")
        ]
        self._samples.update(tuple(stack[depth:]) for depth in range(len(stack)))

    def time_collection(self, phase: str, details: object) -> None:
        """Add up the time of the garbage collector. This is one of ``gc.callbacks``."""
        self._collecting += thread_time() if phase == "stop" else -thread_time()

    def _read(self, socket: Socket) -> bool:
        """Deliver a client's next bytes to its node, and return whether the client has more to
        do."""
        data = bytes(socket.unsent[:READ_BYTES])
        socket.unsent = socket.unsent[READ_BYTES:]
        more: bytes | None = b"..."
        while len(data) < READ_BYTES and (more := next(socket.script, b"")):
            room = READ_BYTES - len(data)
            data += more[:room]
            socket.unsent = memoryview(more)[room:]
        if not socket.unsent:
            socket.unsent = memoryview(b"")
        if data:
            self._measure(socket.node, socket.protocol.dataReceived, data)
        if more is None and data:
            # Postpone the close until the next read. If this data makes the node pause reading, a
            # real node would not notice the close either.
            socket.script = iter([None])
            return True
        if more is None:
            self._measure(socket.node, socket.close)
        return bool(more)

    def _measure(self, node: MemoryNode, work: Callable[..., object], *arguments: bytes) -> None:
        clock = cast(_NodeClock, node.clock)
        self._samples = Counter()
        self._collecting = 0.0
        clock.began = thread_time()
        work(*arguments)
        seconds = thread_time() - clock.began
        clock.began = None
        clock.busy_until = clock.seconds() + seconds
        if seconds > self.step.value and self.roles:
            samples = dict(self._samples)
            maximum = max(samples.values(), default=0)
            common = [stack for stack, count in samples.items() if 2 * count > maximum]
            running = " < ".join(max(common, key=len, default=())[:7])
            if self._collecting > seconds / 4:
                running += f", with {self._collecting * 1_000:.0f} ms of garbage collection"
            role = "primary" if node is self.roles["primary"] else "secondary"
            self.step = Peak(seconds, f"{self.phase}, on the {role}", running)

    def _measure_memory(self) -> None:
        counted = sum(map(len, self._peer_input.values()))
        for socket in self.sockets:
            counted += socket.is_open * CONNECTION_BYTES + len(cast(bytes, socket.unsent.obj)) // 2
        for place, node in self.nodes.items():
            counted += sum(map(len, self.disks[place].contents.values()))
            counted += node.policy.input_memory.total + node.policy.output_memory.total
            counted += node.core.catalogue.memory.used + node.core.indexes._size
            counted += node.core.pipeline.subscriptions.total
            counted += self.members[place].services.forwarding.forwarder._size
        for socket in self.sockets:
            if socket.is_open and socket.protocol.session is not None:
                counted += socket.protocol.session.output.unsent
        self._counted = max(self._counted, counted)
        # Report only memory beyond twice what the node's limits count, because those counts are
        # estimates, and the allocator keeps freed memory.
        uncounted = peak_resident() - self._resident - 2 * self._counted
        if uncounted > self.memory.value + (1 << 20):
            self.memory = Peak(uncounted, self.phase)


def peak_resident() -> int:
    """Return the peak resident memory of this process, in bytes."""
    unit = 1 if sys.platform == "darwin" else 1024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit
