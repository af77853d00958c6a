"""Decides which job starts next, so that the jobs of one client address or of one function cannot
starve the others."""

from collections import Counter, OrderedDict
from collections.abc import Callable, Collection, Iterable
from itertools import count, islice
from typing import Final, NamedTuple

from sortedcontainers import SortedList

from nuntwist.base.recent import Recent
from nuntwist.features.jobs.definitions import MAX_RUNNING

SLICE_JOBS: Final = 500
"""The number of jobs that are queued, become due or expire in one step."""
REMEMBERED_ADDRESSES: Final = 1_000
"""The number of client addresses for which the queue remembers when it last started one of their
jobs."""


class QueuedJob(NamedTuple):
    """A job that may start when it is due. Jobs sort in the order in which they are due.

    :ivar due: in milliseconds since 1970.
    :ivar log_index: the log index of the entry that has stored the job.
    :ivar key: the key in which the job is stored.
    :ivar name: the name of its function.
    :ivar charged_address: the IP address of the visitor whose call has scheduled the job; empty for
        all other jobs.
    :ivar runs_alone: whether no other job may run beside it.
    """

    due: int
    log_index: int
    key: bytes
    name: str
    charged_address: str
    runs_alone: bool


type _Lane = OrderedDict[bytes, QueuedJob]
"""The due jobs that share one function and one client address, by
key, in the order in which they became due."""


class JobQueue:
    """The jobs of one database that are not due yet, or wait for one of the ``MAX_RUNNING`` slots.

    :ivar isolated: the due jobs that must run alone, which :meth:`choose` does not return.
    """

    def __init__(self) -> None:
        self.isolated: _Lane = OrderedDict()
        self._by_key: dict[bytes, QueuedJob] = {}
        self._not_due = SortedList[QueuedJob]()
        # The due jobs, by function name and then by the client address that scheduled them.
        # An address moves to the end when one of its jobs starts, which gives a round robin.
        self._lanes: dict[str, OrderedDict[str, _Lane]] = {}
        self._last_turn = Recent[str, int](REMEMBERED_ADDRESSES)
        self._turns = count(1)

    def add(self, job: QueuedJob) -> None:
        """Add a job. The queue must not already contain a job with the same key."""
        self._by_key[job.key] = job
        self._not_due.add(job)

    def remove(self, key: bytes) -> None:
        """Remove the job with a key, if it is queued."""
        job = self._by_key.pop(key, None)
        if job is None:
            return
        if job in self._not_due:
            self._not_due.remove(job)
        elif job.runs_alone:
            del self.isolated[key]
        else:
            lanes = self._lanes[job.name]
            del lanes[job.charged_address][key]
            if not lanes[job.charged_address]:
                del lanes[job.charged_address]

    def advance(self, now: int) -> int | None:
        """Make up to ``SLICE_JOBS`` of the jobs that are due at a time eligible to start.

        :return: when the next of the other jobs is due; None if there are no others.
        """
        for _ in range(SLICE_JOBS):
            if not self._not_due or self._not_due[0].due > now:
                break
            job = self._not_due.pop(0)
            if job.runs_alone:
                self.isolated[job.key] = job
            else:
                lanes = self._lanes.setdefault(job.name, OrderedDict())
                lanes.setdefault(job.charged_address, OrderedDict())[job.key] = job
        return self._not_due[0].due if self._not_due else None

    def choose(
        self,
        charged_addresses: Collection[str],
        may_start: Callable[[str], bool],
        abandoned: Iterable[str] = (),
    ) -> QueuedJob | None:
        """Return the job that should start next; None if none can start. The caller removes it.

        The client address with the fewest running
        jobs goes first; among equals, the one that was served least recently does. An address gets
        another slot only while it holds fewer slots than are free, so it leaves at least half of
        the slots to others, however long its jobs take.

        :param charged_addresses: the address of each running job.
        :param may_start: returns whether the function with a name may have another run.
        :param abandoned: the address of each thread that has outlived its run. Such a thread counts
            against the share of its address, but takes no slot from others.
        """
        free_slots = MAX_RUNNING - len(charged_addresses)
        if free_slots <= 0:
            return None
        running = Counter(charged_addresses)
        running.update(filter(None, abandoned))
        candidates = [
            next(iter(lane.values()))
            for name, lanes in self._lanes.items()
            if lanes and may_start(name)
            # At least one of these addresses has no thread, so later ones need not be examined.
            for charged_address, lane in islice(lanes.items(), MAX_RUNNING + len(running))
            if not charged_address or running[charged_address] < free_slots
        ]
        if not candidates:
            return None
        chosen = min(
            candidates,
            key=lambda job: (
                running[job.charged_address],
                self._last_turn.get(job.charged_address, 0),
                job,
            ),
        )
        self._lanes[chosen.name].move_to_end(chosen.charged_address)
        self._last_turn[chosen.charged_address] = next(self._turns)
        return chosen
