"""Runs many seeds on all cores.

Processes take a few seeds at a time, and the results come in the order of the seeds, so the output
does not depend on the number of processes. The processes are spawned, because a fork of a process
with threads may hang.
"""

from __future__ import annotations

import gc
import itertools
import multiprocessing
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from twisted.logger import globalLogBeginner

from nuntwist.testing.simulation.plan import Plan
from nuntwist.testing.simulation.run import simulate
from nuntwist.values import tune_heap

PIECE: Final = 4
"""Seeds that a process takes at once."""
COLLECT_AFTER: Final = 20
"""Seeds after which a process frees their memory, some megabytes each."""
_runs = itertools.count(1)


def log_nothing() -> None:
    """Discard the logs of the nodes, which are full of errors that were caused on purpose."""
    globalLogBeginner.beginLoggingTo([], discardBuffer=True, redirectStandardIO=False)
    tune_heap()


class Result(NamedTuple):
    """The result of a seed."""

    seed: int
    plan: str
    operations: int
    failure: str | None


@dataclass
class Total:
    """The results of many seeds.

    :ivar seeds: the number of seeds of each plan.
    :ivar failed: the number of failed seeds of each plan.
    """

    seeds: Counter[str] = field(default_factory=Counter)
    failed: Counter[str] = field(default_factory=Counter)
    operations: int = 0

    def add(self, told: Result) -> None:
        """Add a result."""
        self.seeds[told.plan] += 1
        self.failed[told.plan] += told.failure is not None
        self.operations += told.operations

    def lines(self) -> Iterator[str]:
        """A line for each plan."""
        for plan, seeds in sorted(self.seeds.items()):
            yield f"  {plan}: {seeds} seeds, {self.failed[plan]} failed"


class Runner:
    """Runs seeds.

    :param plan_of: gives the plan of a seed, with its name.
    :param jobs: the number of processes.
    """

    def __init__(self, plan_of: Callable[[int], tuple[str, Plan]], jobs: int) -> None:
        self._plan_of = plan_of
        self._jobs = jobs

    def run(self, seeds: Sequence[int]) -> Iterator[Result]:
        """Run all seeds; give each result as soon as it and all before it are known."""
        pieces = [seeds[at : at + PIECE] for at in range(0, len(seeds), PIECE)]
        if self._jobs <= 1 or len(pieces) <= 1:
            for piece in pieces:
                yield from self._piece(piece)
            return
        jobs = min(self._jobs, len(pieces))
        with multiprocessing.get_context("spawn").Pool(jobs, log_nothing) as pool:
            for told in pool.imap(self._piece, pieces):
                yield from told

    def _piece(self, seeds: Iterable[int]) -> list[Result]:
        return [self._one(seed) for seed in seeds]

    def _one(self, seed: int) -> Result:
        name, plan = self._plan_of(seed)
        outcome = simulate(seed, plan)
        if plan.crowd or next(_runs) % COLLECT_AFTER == 0:
            # Each new database freezes the heap, and with it the nodes of its run.
            gc.unfreeze()
            gc.collect()
        return Result(seed, name, outcome.operations, outcome.failure)
