"""The stored jobs of a database, indexed so that no request has to decode all of them."""

import re
from collections import Counter
from typing import Final, Literal, NamedTuple

from msgspec import DecodeError, Struct, field, json, structs
from sortedcontainers import SortedList

from nuntwist.base.log_entry import LogEntry
from nuntwist.base.log_throttle import LogThrottle

type Processes = tuple[tuple[int, str], ...]
type DueJob = tuple[int, int, bytes]
"""The due time of a job, the log index of its entry, and its key."""
JobState = Literal["scheduled", "running", "failed", "held", "missing"]
"""The state of a stored job. ``held`` means that it came from a restore and waits for the admin to
release it. ``missing`` means that the node lacks its function."""


class Header(Struct, frozen=True, omit_defaults=True, gc=False):
    """All that is stored about a job, except for its arguments.

    :ivar name: the name of its function.
    :ivar due: when it runs next, in milliseconds since 1970. For a failed job, when it failed.
    :ivar attempts: the number of runs that have failed. For a repeating job, these
        are the failures since its last success.
    :ivar error: why the last of them failed.
    :ivar has_failed: whether its attempts are used up.
    :ivar repeats: whether it is the next run of a function with ``every`` or ``cron``.
    :ivar wait: the delay in milliseconds from which ``due`` was computed. The job's remaining wait
        never exceeds this delay, even if the clock is set back.
    :ivar cron: the cron expression and the time zone from which ``due`` was computed.
    :ivar charged_address: the IP address whose ``growth`` limit (on added data) is charged for its
        writes; empty if there is none.
    :ivar key: the key with which it was scheduled.
    :ivar nonce: makes the id of a job with a key differ from those of the jobs that it replaces.
    :ivar is_started: whether a run has begun, and its end is not stored.
    :ivar runs: the number of runs that have begun.
    :ivar interruptions: how many of its latest runs in a row were interrupted by a crash of
        their process.
    :ivar processes: for a job that runs inside the node, the node id and a random id of each
        process that has started a run and stored no outcome. A node that finds its own id
        with another random id knows that its process has died.
    :ivar predecessor: if a job of the same function has scheduled this one and has not finished
        yet, the id of that job; otherwise empty. That job's interruptions count against this one
        too. Otherwise a job that schedules its successor and then crashes its process would do so
        for ever.
    """

    name: str
    due: int
    attempts: int = 0
    error: str | None = None
    has_failed: bool = False
    repeats: bool = False
    wait: int | None = None
    cron: str = ""
    charged_address: str = field(default="", name="payer")
    key: str | None = None
    nonce: str = ""
    is_started: bool = False
    runs: int = 0
    interruptions: int = 0
    predecessor: str = ""
    processes: Processes = ()

    def scheduled_by(self, job_id: str, interruptions: int, processes: Processes) -> Header:
        """Return a copy that records the running job that has scheduled this one, and inherits that
        job's count of interruptions."""
        return structs.replace(
            self, predecessor=job_id, interruptions=interruptions, processes=processes
        )

    def due_in(self, seconds: float, now: int) -> Header:
        """Return a copy that is due ``seconds`` after ``now``, which is in milliseconds since
        1970."""
        wait = int(seconds * 1000)
        return structs.replace(self, due=now + wait, wait=wait)

    def encode(self, arguments: bytes) -> bytes:
        """Return the stored value of a job with this header."""
        return json.encode(self) + b"\t" + arguments


_decode_header = json.Decoder(Header).decode
_UNREADABLE: Final = Header(name="", due=0, error="the job cannot be read", has_failed=True)


def header_of(entry: LogEntry) -> Header:
    """Return the header of a job. A malformed job, as from an import, counts as failed."""
    value = entry.value or b""
    try:
        return _decode_header(value[: value.find(b"\t")])
    except DecodeError, UnicodeDecodeError, RecursionError:
        return _UNREADABLE


_HOLD: Final = re.compile(rb"(copy|before) ([0-9]{1,20})")


class JobHold(NamedTuple):
    """Which jobs of a database are held, because they may have run elsewhere.

    A marker key stores this. With an empty value, it holds the jobs that were stored before it. So
    does ``copy INDEX``, which is written in a copied data directory. If that turns out to be moved,
    the value becomes ``before INDEX``, so that the jobs of an earlier restore stay held.

    :ivar before: jobs with a lower log index are held, except for repeating ones.
    :ivar after_move: the value of ``before`` after a declared move; None if that releases no jobs.
    """

    before: int = 0
    after_move: int | None = None

    @classmethod
    def of(cls, marker: LogEntry) -> JobHold:
        """Return the hold that a marker stores."""
        found = _HOLD.fullmatch(marker.value or b"")
        if found is None:
            return cls(marker.index)
        index = int(found[2])
        return cls(marker.index, index) if found[1] == b"copy" else cls(index)

    def marker_of_copy(self) -> bytes:
        """Return the value of the marker that replaces this hold in a copied data directory."""
        return b"copy %d" % self.before

    def marker_after_move(self) -> bytes | None:
        """Return the value of the marker after a declared move; None if it is removed."""
        return b"before %d" % self.after_move if self.after_move else None


NO_HOLD: Final = JobHold()


class JobGroup(NamedTuple):
    """The fields of a :class:`Header` that determine the state of a job."""

    name: str
    has_failed: bool
    is_started: bool
    repeats: bool
    has_predecessor: bool

    @classmethod
    def of(cls, header: Header) -> JobGroup:
        """Return the group of a job."""
        has_predecessor = bool(header.predecessor)
        return cls(
            header.name, header.has_failed, header.is_started, header.repeats, has_predecessor
        )


class StoredJobs(dict[bytes, LogEntry]):
    """The entries of a database's jobs, by key. Only :meth:`apply` may change them.

    :ivar sorted_keys: the keys in order, for listings.
    :ivar groups: the jobs of each group that has any, in the order of their due times.
    :ivar by_address: the number of jobs that each IP address has scheduled.
    :ivar refusal_log: throttles the warning that there is no room for more jobs.
    """

    def __init__(self) -> None:
        super().__init__()
        self.sorted_keys: SortedList[bytes] = SortedList()
        self.groups: dict[JobGroup, SortedList[DueJob]] = {}
        self.by_address = Counter[str]()
        self.refusal_log = LogThrottle()

    def apply(self, entry: LogEntry) -> None:
        """Apply the log entry that stores, replaces or removes a job."""
        key = entry.key
        if key in self:
            self._remove(key)
        if entry.value is None:
            return
        header = header_of(entry)
        group = JobGroup.of(header)
        self[key] = entry
        self.sorted_keys.add(key)
        if group not in self.groups:
            self.groups[group] = SortedList()
        self.groups[group].add((header.due, entry.index, key))
        self.by_address[header.charged_address] += 1

    def count_before(self, index: int) -> int:
        """Count the jobs stored before a log index, except for repeating and failed ones."""
        return sum(
            log_index < index
            for group, jobs in self.groups.items()
            if not (group.has_failed or group.repeats)
            for _, log_index, _ in jobs
        )

    def _remove(self, key: bytes) -> None:
        entry = self.pop(key)
        header = header_of(entry)
        group = JobGroup.of(header)
        self.sorted_keys.remove(key)
        self.groups[group].remove((header.due, entry.index, key))
        if not self.groups[group]:
            del self.groups[group]
        self.by_address[header.charged_address] -= 1
        if not self.by_address[header.charged_address]:
            del self.by_address[header.charged_address]
