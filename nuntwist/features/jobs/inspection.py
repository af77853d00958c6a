"""Reports on stored jobs: their states, and whether an application can run them.

These functions change nothing, and need no running node.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple, get_args

from nuntwist.base.log_entry import LogEntry
from nuntwist.errors import CommandError
from nuntwist.features.jobs import records
from nuntwist.interfaces import IApplication
from nuntwist.model.database import StoredDatabase
from nuntwist.model.jobs import DueJob, Header, JobGroup, JobState, header_of


class JobSummary(NamedTuple):
    """Statistics about the stored jobs of one database.

    :ivar by_state: the number of jobs in each state, including the states with no jobs.
    :ivar overdue_seconds: how long the oldest due job has waited for its start; 0 if none is due.
    :ivar failures: for each repeating function, the runs that have failed since its last success.
    """

    database: str
    by_state: dict[JobState, int]
    overdue_seconds: float
    failures: dict[str, int]


class Mismatch(NamedTuple):
    """Why an application cannot run a stored job.

    :ivar name: the name of the job's function.
    :ivar reason: a clause that says what is wrong.
    """

    name: str
    reason: str


def state_of(
    app: IApplication | None, database: StoredDatabase, entry: LogEntry, header: Header
) -> JobState:
    """Return the state of a stored job. ``app`` is the application that this node has for the job's
    database, or None if it has none."""
    if not header.has_failed and records.is_held(database, entry, header):
        return "held"
    return _state_unless_held(app, JobGroup.of(header))


def _state_unless_held(app: IApplication | None, group: JobGroup) -> JobState:
    if group.has_failed:
        return "failed"
    if app is None or group.name not in app.jobs:
        return "missing"
    return "running" if group.is_started else "scheduled"


def jobs_by_state(
    app: IApplication | None, database: StoredDatabase
) -> Iterator[tuple[JobState, JobGroup, Sequence[DueJob]]]:
    """Yield all jobs of a database in lists, each with one state and sorted by due time."""
    held_before = database.job_hold.before
    for group, jobs in database.jobs.groups.items():
        state = _state_unless_held(app, group)
        if not held_before or group.has_failed or group.repeats:
            yield state, group, jobs
        else:
            yield "held", group, [job for job in jobs if job[1] < held_before]
            yield state, group, [job for job in jobs if job[1] >= held_before]


def summarize(app: IApplication | None, database: StoredDatabase, now: int) -> JobSummary:
    """Count the jobs of a database.

    :param now: the wall time, in milliseconds since 1970.
    """
    by_state: dict[JobState, int] = dict.fromkeys(get_args(JobState), 0)
    failures = {}
    oldest_due = now
    for state, group, jobs in jobs_by_state(app, database):
        if not jobs:
            continue
        by_state[state] += len(jobs)
        due, _, key = jobs[0]
        if state == "scheduled":
            oldest_due = min(oldest_due, due)
        if group.repeats and state in ("scheduled", "running"):
            failures[group.name] = header_of(database.jobs[key]).attempts
    return JobSummary(database.name.decode(), by_state, (now - oldest_due) / 1000.0, failures)


def find_mismatches(
    app: IApplication | None, jobs: Iterable[tuple[str, bytes]]
) -> Counter[Mismatch]:
    """Count the jobs whose function no longer exists, or whose arguments no longer fit their
    function.

    :param app: None if the database has no application.
    :param jobs: the name of each job's function, and its complete arguments as JSON.
    """
    mismatches: Counter[Mismatch] = Counter()
    for name, arguments in jobs:
        if (reason := _reason_against(app, name, arguments)) is not None:
            mismatches[Mismatch(name, reason)] += 1
    return mismatches


def _reason_against(app: IApplication | None, name: str, arguments: bytes) -> str | None:
    job = None if app is None else app.jobs.get(name)
    if job is None:
        return "the function is gone"
    try:
        job.decode(arguments)
    except CommandError as error:
        return str(error)
    except Exception as error:
        # Decoding can run the application's own code, such as a ``__post_init__``, which may raise
        # any exception.
        return f"decoding the arguments raises {type(error).__name__}"
    return None
