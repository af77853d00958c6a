"""Measures the time from reading a request until its response may be sent.

Timing each request would cost a large part of a ``get``. So every request is counted in a
histogram, but several requests share one measurement:

- The writes of a batch share the mean of their times, because they become visible together.
- Reads are timed at random intervals, and each measurement stands for the reads since the previous
  one. A fixed interval could miss every slow read of a client that repeats a sequence of requests.

The forwarder times the writes that it forwards, and ``blocking_calls`` times the calls that wait
for their session's own read or write concern. Other blocking calls, such as logins and backups, are
not timed, because they say nothing about the speed of the node.
"""

from collections import deque
from collections.abc import Callable
from random import Random
from typing import Final

from nuntwist.base.metrics import Counters
from nuntwist.core.commit.journal import Journal
from nuntwist.core.sessions.session import Session

MEAN_INTERVAL: Final = 128
"""The mean number of reads between two measurements."""


class ReadTimer:
    """Samples the latency of reads.

    :param seconds: returns the monotonic time.
    :ivar untimed: the reads since the last measurement. The pipeline adds to it without a method
        call, which would cost a single ``get`` 6 %, and calls :meth:`sample` at ``interval``.
    :ivar interval: the value of ``untimed`` at which the next measurement is due.
    """

    def __init__(self, journal: Journal, counters: Counters, seconds: Callable[[], float]) -> None:
        self._journal = journal
        self._histogram = counters.read_latency
        self._seconds = seconds
        # The intervals need not be unpredictable, and a fixed seed keeps simulations repeatable.
        self._random = Random(0).random
        self._latest = 0.0
        self.untimed = 0
        self.interval = 0.0

    def sample(self, session: Session, arrived_at: float) -> None:
        """Time the reads that a session has just run, whose responses may wait for the log."""
        count, self.untimed = self.untimed, 0
        self.interval = 2 * MEAN_INTERVAL * self._random()
        index = session.output.index
        if index <= self._journal.visible:
            self._observe(arrived_at, count)
        else:
            visible = self._journal.when_visible_or_stalled(min(index, self._journal.index))
            visible.addBoth(lambda _: self._observe(arrived_at, count))

    def _observe(self, arrived_at: float, count: int) -> None:
        self._latest = self._seconds() - arrived_at
        self._histogram.observe(self._latest, count)

    def end_interval(self) -> None:
        """Count the untimed reads with the latest measurement, and time the next read. Call this
        every few seconds, or a quiet node would report its reads minutes late."""
        self._histogram.observe(self._latest, self.untimed)
        self.untimed = 0
        self.interval = 0.0


class WriteTimer:
    """Times each batch of the writes that run on this node.

    :param seconds: returns the monotonic time.
    :ivar count: the writes since the last :meth:`update`. The pipeline adds to it.
    :ivar arrivals: the sum of the times at which they were read.
    """

    def __init__(self, counters: Counters, seconds: Callable[[], float]) -> None:
        self._histogram = counters.write_latency
        self._seconds = seconds
        self.count = 0
        self.arrivals = 0.0
        # The last log index, `count` and `arrivals` of each batch that is not visible. The indexes
        # differ, so the limits on the uncommitted log also limit this queue.
        self._waiting: deque[tuple[int, int, float]] = deque()

    def update(self, last: int, visible: int) -> None:
        """End the current batch, and record the batches whose responses may be sent.

        :param last: the log index of the last applied entry.
        :param visible: the last log index that may be revealed to clients.
        """
        waiting = self._waiting
        if count := self.count:
            arrivals = self.arrivals
            self.count = 0
            self.arrivals = 0.0
            if last <= visible:
                self._histogram.observe(self._seconds() - arrivals / count, count)
            elif waiting and waiting[-1][0] == last:
                # These writes have logged nothing, as when their conditions have failed.
                _, earlier_count, earlier_arrivals = waiting[-1]
                waiting[-1] = last, earlier_count + count, earlier_arrivals + arrivals
            else:
                waiting.append((last, count, arrivals))
        while waiting and waiting[0][0] <= visible:
            _, count, arrivals = waiting.popleft()
            self._histogram.observe(self._seconds() - arrivals / count, count)
