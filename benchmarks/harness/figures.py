"""Benchmark results, the performance targets that they should reach, and a percentile function."""

from __future__ import annotations

import math
import statistics
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum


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


TARGETS = {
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
    "idle-connection": Target(Reach.AT_MOST, 12.0),
    "keys-wait": Target(Reach.AT_MOST, 20.0),
    "keys-prefix-wait": Target(Reach.AT_MOST, 20.0),
    "pause-load": Target(Reach.AT_MOST, 10.0),
    "durability-os-everysec-1": Target(Reach.RATIO, 0.3),
    "durability-os-everysec-50": Target(Reach.RATIO, 0.3),
    "durability-os-everysec-500": Target(Reach.RATIO, 0.3),
    "durability-disk-50": Target(Reach.RATIO, 0.5),
    "durability-disk-500": Target(Reach.RATIO, 0.5),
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
    "engines-nats-primary-p99": Target(Reach.AT_MOST, 20.0),
    "engines-nats-reader-p99": Target(Reach.AT_MOST, 20.0),
    "engines-postgresql-primary-p99": Target(Reach.AT_MOST, 20.0),
    "engines-postgresql-reader-p99": Target(Reach.AT_MOST, 20.0),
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
    :ivar redis: the baseline, which is Redis unless the title names another; None if there is none.
    """

    name: str
    title: str
    unit: str
    ours: Side
    redis: Side | None = None

    @property
    def ratio(self) -> float | None:
        """The median of our results divided by that of the baseline; None without a baseline."""
        if self.redis is None or self.redis.figure == 0:
            return None
        return self.ours.figure / self.redis.figure

    @property
    def target(self) -> Target | None:
        return TARGETS.get(self.name)

    @property
    def reached(self) -> bool | None:
        """Whether the target is reached.

        This is None if there is no target, or if the target is a ratio and no baseline was
        measured.
        """
        target = self.target
        if target is None:
            return None
        if target.reach is Reach.AT_MOST:
            return self.ours.figure <= target.value
        if target.reach is Reach.AT_LEAST:
            return self.ours.figure >= target.value
        if self.ratio is None:
            return None
        if target.reach is Reach.TIMES:
            return self.ratio <= target.value
        return self.ratio >= target.value


def percentile(values: Sequence[float], share: float) -> float:
    """Return a percentile by the nearest-rank method.

    :param share: from 0.0 to 1.0, where 1.0 returns the maximum.
    :raise ValueError: there are no values.
    """
    if not values:
        raise ValueError("no values")
    rank = math.ceil(share * len(values))
    return sorted(values)[max(0, rank - 1)]
