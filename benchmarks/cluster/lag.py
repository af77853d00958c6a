"""The time from the primary's response to a write until a watcher on a secondary has the event.

In a replica set of three, one connection writes a key at a fixed rate, and another watches that key
on a secondary. The arrival of the response and of the event is timed for each write. A negative lag
(the event came first) counts as zero. One loop takes both times, so a busy load generator delays
both alike.

The write concern is ``primary``, and all three nodes share one core.
"""

import select
import socket
import time
from collections.abc import Iterator, Sequence

from benchmarks.harness import sets
from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side, percentile
from benchmarks.harness.load import LoadError
from benchmarks.harness.servers import ask, closing_all

RATES = (1_000, 10_000)
TICK = 0.001
SILENCE = 10.0
"""Seconds without an event after which a run has failed."""
REPLY = b"ok"
EVENT = b"changed-version "


def run(bench: Bench) -> Iterator[Row]:
    """Measure the delay from the primary's acknowledgement of a write to its event on a
    secondary."""
    # With the write concern ``majority``, the primary would respond only after it had replicated
    # the write, which would hide the lag that is measured here.
    with sets.nodes(bench, 3, {"NUN_WRITE_CONCERN": "primary"}) as nodes:
        for rate in RATES:
            bench.say(f"replication lag at {rate:,} writes a second")
            with closing_all([*nodes[0].connect(1), *nodes[1].connect(1)]) as (writer, watcher):
                if not ask(watcher, b"watch k\n", 1).startswith(b"ok"):
                    raise LoadError("the watcher was refused")
                lags = measure(writer, watcher, rate, bench.settings.seconds * 5)
            title = f"Response to event on a secondary, {rate:,} writes/s"
            for name, share in (("p50", 0.5), ("p99", 0.99)):
                side = Side([percentile(lags, share) * 1000], notes={"count": float(len(lags))})
                yield Row(f"lag-{rate}-{name}", f"{title}, {name}", "ms", side)


class Counted:
    """A connection that records when certain lines arrive.

    :param mark: the prefix of the lines to record.
    :ivar times: the arrival time of each such line.
    """

    def __init__(self, connection: socket.socket, mark: bytes) -> None:
        self.connection = connection
        self.times: list[float] = []
        self._mark = b"\n" + mark
        self._rest = b"\n"

    def read(self) -> None:
        """Receive the available data.

        :raise LoadError: the connection was closed.
        """
        data = self.connection.recv(1 << 18)
        if not data:
            raise LoadError("the server closed a connection")
        data = self._rest + data
        end = data.rfind(b"\n")
        # Keep the last newline in the buffer, because lines are counted by searching for a newline
        # followed by the prefix.
        self.times += [time.monotonic()] * data.count(self._mark, 0, end)
        self._rest = data[end:]


def measure(
    writer: socket.socket, watcher: socket.socket, rate: int, seconds: float
) -> list[float]:
    """Write at a fixed rate, and return the lag of each write, in seconds.

    :raise LoadError: the events stop arriving.
    """
    times = moments(writer, watcher, rate, seconds)
    return [max(0.0, event - reply) for _, reply, event in times]


def moments(
    writer: socket.socket,
    watcher: socket.socket,
    rate: int,
    seconds: float,
    keys: Sequence[bytes] = (b"k",),
) -> list[tuple[float, float, float]]:
    """Write at a fixed rate, and return when each write was sent, acknowledged and seen by the
    watcher.

    :param keys: the keys, which are written in rotation.
    :raise LoadError: the events stop arriving.
    """
    sent_at: list[float] = []
    replies = Counted(writer, REPLY)
    events = Counted(watcher, EVENT)
    ends = {end.connection: end for end in (replies, events)}
    a_tick = max(1, round(rate * TICK))
    sent = 0
    begin = time.monotonic()
    last = begin
    while len(events.times) < sent or time.monotonic() - begin < seconds:
        now = time.monotonic()
        if now - begin < seconds and sent < (now - begin) * rate:
            numbers = range(sent, sent + a_tick)
            writer.sendall(b"".join(b"set %b %d\n" % (keys[n % len(keys)], n) for n in numbers))
            sent += a_tick
            sent_at += [now] * a_tick
        for ready in select.select(list(ends), [], [], TICK / 4)[0]:
            ends[ready].read()
            last = now
        if now - last > SILENCE:
            raise LoadError(
                f"{len(events.times)} events came of {sent} writes,"
                f" {len(replies.times)} of which were acknowledged"
            )
    while len(replies.times) < sent:
        replies.read()
    return list(zip(sent_at, replies.times, events.times, strict=True))
