"""Samples the load of this process over the last ten minutes, for the ``figures`` operation.

A sample is the difference between two readings of the node's existing counters.
"""

from bisect import bisect_left
from collections import deque
from itertools import accumulate
from operator import add
from typing import Final, NamedTuple

from nuntwist.base.clock import IClock
from nuntwist.base.metrics import BOUNDS
from nuntwist.core.pipeline.pipeline import Pipeline
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.results import Figures, Sample
from nuntwist.core.protocol.classic.commands import TABLE
from nuntwist.core.sessions.session import Session

SAMPLE_SECONDS: Final = 5.0
MAX_SAMPLES: Final = 120
"""The number of samples that are kept, which covers ten minutes."""
_WRITES: Final = ("json-write", *(command.word for command in TABLE if command.kind))
"""The request names whose counters are added up to obtain the rate of writes."""


class _Reading(NamedTuple):
    seconds: float
    writes: int
    deliveries: int
    timed: tuple[int, ...]
    timed_seconds: float


class Sampler:
    """Stores recent measurements of the load. The service calls :meth:`sample` every
    ``SAMPLE_SECONDS``."""

    def __init__(self, pipeline: Pipeline, clock: IClock) -> None:
        self._pipeline = pipeline
        self._clock = clock
        self._samples: deque[Sample] = deque(maxlen=MAX_SAMPLES)
        self._last = self._read()

    @operation(Needs.ADMIN, reads=False)
    def figures(self, session: Session, after: float) -> Figures:
        """Return the load measurements that were taken after the given wall time, oldest first."""
        return Figures(SAMPLE_SECONDS, [sample for sample in self._samples if sample.time > after])

    def sample(self) -> None:
        """Record the load since the previous call."""
        self._pipeline.end_interval()
        before = self._last
        now = self._read()
        seconds = now.seconds - before.seconds
        if seconds <= 0.0:
            return
        self._last = now
        timed = list(accumulate(a - b for a, b in zip(now.timed, before.timed, strict=True)))
        mean = None
        slowest = None
        if timed[-1]:
            mean = round((now.timed_seconds - before.timed_seconds) / timed[-1] * 1000.0, 3)
            slowest = BOUNDS[min(bisect_left(timed, 0.99 * timed[-1]), len(BOUNDS) - 1)] * 1000.0
        sample = Sample(
            time=round(self._clock.wall(), 3),
            writes=round((now.writes - before.writes) / seconds, 1),
            deliveries=round((now.deliveries - before.deliveries) / seconds, 1),
            latency_ms=mean,
            latency_p99_ms=slowest,
            sessions=self._pipeline.counters.connections,
        )
        self._samples.append(sample)

    def _read(self) -> _Reading:
        counters = self._pipeline.counters
        reads = counters.read_latency
        writes = counters.write_latency
        return _Reading(
            self._pipeline.scheduler.seconds(),
            counters.sets + sum(counters.commands.get(name, 0) for name in _WRITES),
            counters.deliveries,
            tuple(map(add, reads.buckets, writes.buckets, strict=True)),
            reads.sum + writes.sum,
        )
