"""Benchmark results, their spread, and the performance targets that they should reach."""

import math
import statistics
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Literal

CONFIDENCE = 0.95
ENOUGH_ROUNDS = 5
"""The range of this many rounds contains the true median with a probability of 94 %."""
SPEED_VARIATION = 2.0
"""A time or rate with fewer than ``ENOUGH_ROUNDS`` decides a target only if it is this factor away,
because the speed of a shared machine varies that much."""
STEADY_UNITS = {"B", "bytes", "KB", "MB", "MiB", "clients", "connections", "votes", ""}
"""The units of sizes and counts, for which one measurement decides a target."""


class Reach(Enum):
    """How a result is compared with its target."""

    RATIO = "of Redis"
    AT_MOST = "at most"
    AT_LEAST = "at least"
    TIMES = "times Redis"


@dataclass(frozen=True)
class Target:
    """The performance goal for one benchmark result.

    :ivar reach: with RATIO, our result divided by the baseline must be at least ``value``. With
        TIMES, that ratio must be at most ``value``. With AT_MOST and AT_LEAST, our result itself
        is compared with ``value``, in the unit of the row.
    """

    reach: Reach
    value: float

    @property
    def is_ratio(self) -> bool:
        return self.reach in (Reach.RATIO, Reach.TIMES)

    def is_met_by(self, result: float) -> bool:
        if self.reach in (Reach.RATIO, Reach.AT_LEAST):
            return result >= self.value
        return result <= self.value


TWO_FRAMES = Target(Reach.AT_MOST, 2 * 1000 / 60)
LINEAR = Target(Reach.TIMES, 15.0)
"""The target for ten times as much work."""
TARGETS = {
    "gesture-fast-small-added": TWO_FRAMES,
    "gesture-fast-large-added": TWO_FRAMES,
    "gesture-distant-small-added": TWO_FRAMES,
    "gesture-distant-large-added": TWO_FRAMES,
    "gesture-slow-small-added": TWO_FRAMES,
    "gesture-slow-large-added": TWO_FRAMES,
    "js-corners-rows": Target(Reach.TIMES, 1.5),
    "js-corners-pending": Target(Reach.TIMES, 1.5),
    "js-corners-query": Target(Reach.TIMES, 1.5),
    "js-corners-key": Target(Reach.TIMES, 1.5),
    "js-corners-watch-requests": Target(Reach.AT_MOST, 30),
    "js-corners-unwatch-requests": Target(Reach.AT_MOST, 30),
    "corners-queries-client": LINEAR,
    "corners-queries-node": LINEAR,
    "corners-queue": LINEAR,
    "corners-removes": LINEAR,
    "corners-prefixes": LINEAR,
    "set-1": Target(Reach.RATIO, 0.45),
    "set-16": Target(Reach.RATIO, 0.55),
    "set-100": Target(Reach.RATIO, 0.45),
    "get-1": Target(Reach.RATIO, 0.55),
    "get-16": Target(Reach.RATIO, 0.51),
    "get-100": Target(Reach.RATIO, 0.45),
    "ws-1": Target(Reach.RATIO, 0.30),
    "ws-16": Target(Reach.RATIO, 0.30),
    "fanout-100": Target(Reach.RATIO, 0.8),
    "fanout-1000": Target(Reach.RATIO, 0.8),
    "fanout-5000": Target(Reach.RATIO, 0.8),
    "delivery-20-bulk": Target(Reach.AT_LEAST, 50.0),
    "delivery-200-bulk": Target(Reach.AT_LEAST, 50.0),
    "delivery-1000-bulk": Target(Reach.AT_LEAST, 50.0),
    "delivery-1000-p50": Target(Reach.TIMES, 1.2),
    "delivery-1000-p99": Target(Reach.TIMES, 1.2),
    "delivery-compared-1000-bystander-p95": Target(Reach.TIMES, 2.0),
    "last-watcher-1000-first": Target(Reach.TIMES, 1.9),
    "last-watcher-1000": Target(Reach.TIMES, 1.2),
    "last-watcher-200": Target(Reach.TIMES, 1.45),
    "last-watcher-20": Target(Reach.TIMES, 2.1),
    "idle-connection": Target(Reach.AT_MOST, 12.0),
    "keys-wait": Target(Reach.AT_MOST, 20.0),
    "keys-prefix-wait": Target(Reach.AT_MOST, 20.0),
    "pause-load": Target(Reach.AT_MOST, 10.0),
    "durability-os-everysec-1": Target(Reach.RATIO, 0.3),
    "durability-os-everysec-50": Target(Reach.RATIO, 0.3),
    "durability-os-everysec-500": Target(Reach.RATIO, 0.3),
    "durability-disk-1": Target(Reach.RATIO, 1.2),
    "durability-disk-50": Target(Reach.RATIO, 0.8),
    "durability-disk-pipelined": Target(Reach.RATIO, 0.8),
    "durability-disk-500": Target(Reach.RATIO, 0.5),
    "flushes-idle-1-20ms": Target(Reach.AT_MOST, 1.4),
    "flushes-idle-3-20ms": Target(Reach.AT_MOST, 1.4),
    "flushes-busy-1-20ms": Target(Reach.AT_MOST, 1.6),
    "flushes-busy-3-20ms": Target(Reach.AT_MOST, 2.2),
    "flushes-publish-20ms": Target(Reach.AT_MOST, 0.3),
    "flushes-nats-default-20ms": Target(Reach.AT_MOST, 0.3),
    "flushes-postgresql-default-20ms": Target(Reach.AT_MOST, 0.3),
    "etcd-set-50": Target(Reach.RATIO, 2.0),
    "etcd-fanout": Target(Reach.RATIO, 2.0),
    "etcd-fanout-pattern": Target(Reach.RATIO, 2.0),
    "snapshot-wait": Target(Reach.AT_MOST, 20.0),
    "snapshot-memory": Target(Reach.AT_MOST, 30.0),
    "snapshot-load": Target(Reach.TIMES, 5.0),
    "lag-1000-p99": Target(Reach.AT_MOST, 10.0),
    "failover-median": Target(Reach.AT_MOST, 1.0),
    "failover-worst": Target(Reach.AT_MOST, 2.0),
    "sync-full": Target(Reach.AT_MOST, 15.0),
    "sync-memory-sender": Target(Reach.AT_MOST, 100.0),
    "sync-memory-receiver": Target(Reach.AT_MOST, 100.0),
    "hostile-memory": Target(Reach.AT_MOST, 500.0),
    "small-idle": Target(Reach.AT_MOST, 145.0),
    "small-application": Target(Reach.AT_MOST, 30.0),
    "small-visitor": Target(Reach.AT_MOST, 900.0),
    "small-peak-256": Target(Reach.AT_MOST, 240.0),
    "small-peak-512": Target(Reach.AT_MOST, 450.0),
    "small-peak-256-floods-first": Target(Reach.AT_MOST, 240.0),
    "small-peak-512-floods-first": Target(Reach.AT_MOST, 450.0),
    "small-backup": Target(Reach.AT_MOST, 240.0),
    "small-restore": Target(Reach.AT_MOST, 240.0),
    "small-peak-2048": Target(Reach.AT_MOST, 1800.0),
    "functions-reruns": Target(Reach.AT_MOST, 10.0),
    "rules-vote": Target(Reach.TIMES, 2.0),
    "crowd-tls": Target(Reach.TIMES, 1.2),
    "audience-overload": Target(Reach.TIMES, 1.3),
    "audience-split": Target(Reach.AT_MOST, 20.0),
    "audience-cost-50-wait": Target(Reach.AT_MOST, 100.0),
    "audience-cost-1000-wait": Target(Reach.AT_MOST, 100.0),
    "engines-nats-primary-p99": Target(Reach.AT_MOST, 20.0),
    "engines-nats-reader-p99": Target(Reach.AT_MOST, 20.0),
    "engines-postgresql-primary-p99": Target(Reach.AT_MOST, 20.0),
    "engines-postgresql-reader-p99": Target(Reach.AT_MOST, 20.0),
    "instances-20-all": Target(Reach.AT_MOST, 3.0),
    "instances-100-all": Target(Reach.AT_MOST, 3.0),
    "growth-watch": Target(Reach.TIMES, 2.0),
    "growth-last": Target(Reach.TIMES, 2.0),
    "growth-keys": Target(Reach.TIMES, 2.0),
    "growth-count": Target(Reach.TIMES, 2.0),
    "growth-shallow": Target(Reach.TIMES, 2.0),
    "growth-top": Target(Reach.TIMES, 2.0),
    "growth-memory": Target(Reach.AT_MOST, 320.0),
    "growth-order-wait": Target(Reach.AT_MOST, 20.0),
    "patterns": Target(Reach.AT_MOST, 50.0),
    "patterns-fanout": Target(Reach.RATIO, 0.85),
    "patterns-latency": Target(Reach.TIMES, 1.3),
    "patterns-stalled-p99": Target(Reach.TIMES, 1.2),
    "patterns-stalled-memory": Target(Reach.AT_MOST, 2.0),
    "resume": Target(Reach.AT_MOST, 10.0),
    "resume-p99": Target(Reach.AT_MOST, 100.0),
    "resume-first-wait": Target(Reach.AT_MOST, 20.0),
    "expiry-wait": Target(Reach.AT_MOST, 20.0),
    "client-1": Target(Reach.RATIO, 0.6),
    "client-100": Target(Reach.RATIO, 0.5),
    "client-get-blocking": Target(Reach.TIMES, 3.5),
    "client-get-asyncio": Target(Reach.TIMES, 1.5),
    "client-command": Target(Reach.TIMES, 1.4),
    "client-watches-asyncio-start": Target(Reach.AT_MOST, 30.0),
    "client-watches-asyncio-stop": Target(Reach.AT_MOST, 30.0),
    "client-watches-twisted-start": Target(Reach.AT_MOST, 30.0),
    "client-watches-twisted-stop": Target(Reach.AT_MOST, 30.0),
    "links-write-long": Target(Reach.TIMES, 1.3),
    "links-write-down": Target(Reach.TIMES, 1.3),
    "links-event-p99": Target(Reach.AT_MOST, 50.0),
    "links-catch-up": Target(Reach.TIMES, 2.0),
    "links-first-source-wait": Target(Reach.AT_MOST, 30.0),
    "links-first-receiver-wait": Target(Reach.AT_MOST, 30.0),
    "links-first-memory": Target(Reach.AT_MOST, 100.0),
    "hostile-p99": Target(Reach.AT_MOST, 50.0),
    "hostile-costly-one": Target(Reach.AT_MOST, 10.0),
    "hostile-costly-many": Target(Reach.AT_MOST, 10.0),
    "hostile-costly-own": Target(Reach.AT_MOST, 10.0),
    "hostile-costly-secondary": Target(Reach.AT_MOST, 10.0),
    "hostile-costly-primary": Target(Reach.AT_MOST, 10.0),
    "hostile-windows-share": Target(Reach.AT_MOST, 5.0),
    "hostile-windows-elections": Target(Reach.AT_MOST, 0.0),
    "hostile-bounds-refused": Target(Reach.AT_MOST, 0.0),
    "hostile-bounds-512-refused": Target(Reach.AT_MOST, 0.0),
    "hostile-bounds-512-memory": Target(Reach.AT_MOST, 200.0),
    "crowd-arrival-missing": Target(Reach.AT_MOST, 0.0),
    "crowd-arrival-connections": Target(Reach.AT_MOST, 1.1),
    "crowd-votes-undone": Target(Reach.AT_MOST, 0.0),
    "crowd-delivery": Target(Reach.AT_MOST, 2000.0),
    "crowd-restart-missing": Target(Reach.AT_MOST, 0.0),
    "crowd-closed": Target(Reach.AT_MOST, 0.0),
}
"""The performance goals, by the name of the result. Results without a goal are only reported."""


@dataclass(frozen=True)
class Side:
    """The results of one server in one benchmark.

    :ivar rounds: the result of each repetition of the measurement.
    :ivar cpu: the server's CPU utilization, where 1.0 is one whole core; None if not measured.
    :ivar generator: the load generator's CPU utilization.
    :ivar notes: further numbers for the JSON file.
    """

    rounds: Sequence[float]
    cpu: float | None = None
    generator: float | None = None
    notes: dict[str, float] = field(default_factory=dict)

    @property
    def figure(self) -> float:
        return statistics.median(self.rounds)


@dataclass(frozen=True)
class Row:
    """One line of the results table: a measurement, and the baseline that it is compared with.

    :ivar name: a short, unique name.
    :ivar title: a readable description of what is measured.
    :ivar unit: the unit of both results.
    :ivar baseline: Redis, unless the title names another; None if there is none. It has one result
        for each round of ``ours``.
    """

    name: str
    title: str
    unit: str
    ours: Side
    baseline: Side | None = None

    @property
    def ratios(self) -> list[float]:
        """Our result divided by the baseline's, for each round in which that is not zero.

        The two results of a round were measured next to each other, so a slow phase of the machine
        affects both.
        """
        if self.baseline is None:
            return []
        pairs = zip(self.ours.rounds, self.baseline.rounds, strict=True)
        return [ours / theirs for ours, theirs in pairs if theirs]

    @property
    def ratio(self) -> float | None:
        """The median of the ratios; None without a baseline."""
        return statistics.median(self.ratios) if self.ratios else None

    @property
    def target(self) -> Target | None:
        return TARGETS.get(self.name)

    @property
    def reached(self) -> Literal["yes", "unclear", "NO"] | None:
        """Whether the target is reached. It is unclear if the target is inside the spread.

        This is None if there is no target, or if the target is a ratio and no baseline was
        measured.
        """
        target = self.target
        if target is None:
            return None
        results = self.ratios if target.is_ratio else self.ours.rounds
        if not results:
            return None
        low, high = spread(results)
        if len(results) < ENOUGH_ROUNDS and self.unit not in STEADY_UNITS:
            low /= SPEED_VARIATION
            high *= SPEED_VARIATION
        if target.is_met_by(low) != target.is_met_by(high):
            return "unclear"
        return "yes" if target.is_met_by(low) else "NO"


def pool_rows(rows: Iterable[Row]) -> list[Row]:
    """Combine the rows of several runs into one row for each name, which has all their rounds."""
    by_name: dict[str, list[Row]] = {}
    for row in rows:
        by_name.setdefault(row.name, []).append(row)
    pooled = []
    for runs in by_name.values():
        ours = _pool_sides([row.ours for row in runs])
        baselines = [row.baseline for row in runs if row.baseline is not None]
        baseline = _pool_sides(baselines) if baselines else None
        pooled.append(replace(runs[0], ours=ours, baseline=baseline))
    return pooled


def _pool_sides(sides: Sequence[Side]) -> Side:
    notes = {}
    for name in sorted({name for side in sides for name in side.notes}):
        notes[name] = statistics.median(side.notes.get(name, 0.0) for side in sides)
    return Side(
        rounds=[result for side in sides for result in side.rounds],
        cpu=_median_of_measured(side.cpu for side in sides),
        generator=_median_of_measured(side.generator for side in sides),
        notes=notes,
    )


def _median_of_measured(values: Iterable[float | None]) -> float | None:
    measured = [value for value in values if value is not None]
    return statistics.median(measured) if measured else None


def spread(results: Sequence[float]) -> tuple[float, float]:
    """Return the confidence interval of the median, which is the whole range for up to 8 results.

    This is the interval of the sign test, so it assumes no distribution. Each result is below the
    true median with a probability of one half, and the number of such results is binomial.
    """
    ordered = sorted(results)
    count = len(ordered)
    outliers = 0
    # This counts the outcomes in which at most ``outliers + 1`` results are below the true median.
    outcomes = 1 + count
    while 2 * outcomes / 2**count <= 1 - CONFIDENCE:
        outliers += 1
        outcomes += math.comb(count, outliers + 1)
    return ordered[outliers], ordered[-1 - outliers]


def percentile(values: Sequence[float], share: float) -> float:
    """Return a percentile by the nearest-rank method.

    :param share: from 0.0 to 1.0, where 1.0 returns the maximum.
    :raise ValueError: there are no values.
    """
    if not values:
        raise ValueError("no values")
    rank = math.ceil(share * len(values))
    return sorted(values)[max(0, rank - 1)]
