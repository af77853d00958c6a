"""Fan-out of one key to many watchers: the time from the write to the last delivery.

The node's watchers are WebSocket connections, and receive two text frames for a change: ``changed``
and ``changed-version``. The watchers of Redis are subscribers over TCP, and receive one message.
Either counts as one delivery. The next write is sent when the last watcher has its event.

Large audiences miss the target for these reasons:

- After each change, the node waits up to a millisecond to see whether other clients need the time.
  That lowers the ratio, because this benchmark writes only when every watcher has the previous
  change.
- The watchers that the node serves during the flush of a change cost more, because their message
  has to be queued. Waiting for the flush instead would save 4 % with 1,000 watchers, but on a slow
  disk it would delay many changes by another flush.
- An event for more than 1,024 classic watchers goes through a queue for each watcher, so that the
  node can serve other clients in between.
"""

import socket
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

from benchmarks.harness import etcd
from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.load import Channel
from benchmarks.harness.servers import Node, RedisServer, closing_all
from benchmarks.harness.wire import Redis, Ring, once, value_of

TOPIC = b"fan/1"
EVENT_LINES = 2
MESSAGE_LINES = 7
WARM_UP_WRITES = 20
"""The writes before each turn. Linux acknowledges the first 16 segments after an idle time at once,
which makes them cost more. That would favor the server that also had the previous turn."""
PONG = b"\x8a\x80\0\0\0\0"
"""An empty WebSocket pong frame, with which a client keeps its connection alive."""


def classic_watchers(node: Node, count: int) -> tuple[list[socket.socket], Ring]:
    """Connect watchers of ``TOPIC``, and return them with the description of one event."""
    return node.connect_web(count, b"watch " + TOPIC), Ring([], 0, EVENT_LINES, 0)


class FanOut:
    """A writer and its watchers on one server.

    :param opened: receives the connections, and closes them.
    :param watch: connects the watchers if the server is a node.
    """

    def __init__(
        self,
        bench: Bench,
        server: Node | RedisServer | etcd.EtcdServer,
        count: int,
        opened: ExitStack,
        watch: Callable[[Node, int], tuple[list[socket.socket], Ring]] = classic_watchers,
    ) -> None:
        self.server = server
        self._engine = bench.engine
        self._writes = max(10, bench.settings.deliveries // 2 // count)
        if isinstance(server, Node):
            self._watchers, event = watch(server, count)
            write = once(server.dialect.set(TOPIC, value_of(1)))
        elif isinstance(server, etcd.EtcdServer):
            self._watchers = server.watch(count, TOPIC)
            event = etcd.EVENT
            write = etcd.puts([(TOPIC, value_of(1))])
        else:
            self._watchers = server.subscribe(count, TOPIC)
            event = Ring([], 0, MESSAGE_LINES, 0)
            write = once(Redis().set_and_publish(TOPIC, value_of(1)))
        (writer,) = server.connect(1)
        opened.enter_context(closing_all([writer, *self._watchers]))
        self._channels = [Channel(writer, write)]
        self._channels += [Channel(watcher, event) for watcher in self._watchers]

    def rate(self) -> float:
        """Write without pauses, and return the events that are delivered per second."""
        self._warm_up()
        times = self._engine.deliver(self._channels, self._writes)
        return len(self._watchers) * self._writes / sum(times)

    def paced_delay(self) -> float:
        """Write at most 100 times a second; return the median milliseconds to the last delivery."""
        self._warm_up()
        times: list[float] = []
        for _ in range(self._writes):
            due = time.monotonic() + 0.01
            times += self._engine.deliver(self._channels, 1)
            time.sleep(max(0.0, due - time.monotonic()))
        return statistics.median(times) * 1000

    def _warm_up(self) -> None:
        # A node disconnects a client that is silent for 40 s. It reads the pongs before the turn.
        if isinstance(self.server, Node):
            for watcher in self._watchers:
                watcher.sendall(PONG)
        self._engine.deliver(self._channels, WARM_UP_WRITES)


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """For each number of watchers, measure the events delivered per second.

    :param earlier: the source tree of an earlier revision that takes the place of Redis, if any.
    """
    with bench.node() as node, bench.baseline(earlier) as baseline:
        servers = [server for server in (node, baseline) if server is not None]
        for count in bench.settings.watchers:
            bench.say(f"fan-out to {count:,} watchers")
            with ExitStack() as opened:
                loads = [FanOut(bench, server, count, opened) for server in servers]
                rates = bench.turns([(load.server, load.rate) for load in loads])
            yield Row(f"fanout-{count}", f"Fan-out, {count:,} watchers", "/s", *rates)
            delays = [Side([1000 * count / rate for rate in side.rounds]) for side in rates]
            yield Row(f"fanout-{count}-time", "  write to last delivery, mean", "ms", *delays)
