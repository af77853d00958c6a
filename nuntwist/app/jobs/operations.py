"""Creates a job runner for each application, and provides the admin operations on jobs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from heapq import nsmallest
from itertools import islice
from typing import Final

from msgspec import json, structs
from twisted.internet.task import deferLater
from twisted.logger import Logger

from nuntwist.app.application import App
from nuntwist.app.execution.executor import Executor
from nuntwist.app.jobs import records
from nuntwist.app.jobs.inspection import (
    JobSummary,
    Mismatch,
    find_mismatches,
    jobs_by_state,
    state_of,
    summarize,
)
from nuntwist.app.jobs.outcomes import Outcomes
from nuntwist.app.jobs.runner import Isolation, Runner
from nuntwist.app.signatures.function import Function
from nuntwist.base.lifecycle import NodePart
from nuntwist.base.log_entry import KEY, LogEntry
from nuntwist.base.metrics import NodeInfo
from nuntwist.commit.scheduler import Scheduler
from nuntwist.database.database import JOB_PREFIX, StoredDatabase
from nuntwist.database.jobs import Header, header_of
from nuntwist.errors import CommandError, ErrorKind, counted, shorten
from nuntwist.operations.common import selected, shown
from nuntwist.operations.in_process.local_requests import LocalRequests
from nuntwist.operations.writes.validators import PluginCalls
from nuntwist.operations.writes.writer import Writer
from nuntwist.protocol.calls.call import Needs, operation
from nuntwist.protocol.calls.results import (
    FunctionList,
    FunctionView,
    JobList,
    JobState,
    JobView,
    Written,
)
from nuntwist.sessions.session import Session
from nuntwist.storage.backups.restore import hold_jobs

LISTED: Final = 100
"""The maximum number of jobs in one response to the ``jobs`` operation."""
LISTED_BYTES: Final = 256 << 10
"""A response to the ``jobs`` operation lists no further jobs once their arguments total this many
bytes."""
SHOWN_ARGUMENTS: Final = 1_000
"""The number of bytes to which a job's arguments are truncated in a listing."""
GRACE_SECONDS: Final = 5.0
"""How long a graceful shutdown waits for running jobs, in seconds."""
CHECK_SECONDS: Final = 0.02
LOGGED_MISMATCHES: Final = 20
"""A new primary warns about stored jobs that it cannot run. This is the maximum number of distinct
reasons that it logs for each database."""
_logger = Logger()


class Jobs(NodePart):
    """Runs and manages the jobs of all applications of a node.

    :param apps: the applications, by the name of their database.
    :param executors: run the plain ``def`` jobs, by the name of their database.
    """

    def __init__(
        self,
        *,
        apps: Mapping[bytes, App],
        writer: Writer,
        requests: LocalRequests,
        calls: PluginCalls,
        executors: Mapping[bytes, Executor],
        info: NodeInfo,
        scheduler: Scheduler,
    ) -> None:
        self._apps = apps
        self._writer = writer
        self._scheduler = scheduler
        self._totals = calls.counters.functions
        self._errors = calls.recent_errors
        outcomes = Outcomes(writer, calls, info)
        isolation = Isolation()
        self._runners = {
            name: Runner(
                name=name,
                jobs=app.jobs,
                writer=writer,
                requests=requests,
                outcomes=outcomes,
                executor=executors[name],
                time_limit=calls.time_limit,
                isolation=isolation,
                scheduler=scheduler,
            )
            for name, app in apps.items()
            if app.jobs
        }
        self._restored_index: int | None = None

    def note_restore(self, index: int) -> None:
        """Record that the node has started from snapshots alone, such as those in an S3 bucket. Its
        jobs may already have run since then, so :meth:`become_primary` holds them for the admin."""
        self._restored_index = index

    def become_primary(self) -> None:
        """Begin to run jobs; called when this node becomes the primary, before it logs anything."""
        # Jobs from restored snapshots may already have run, so hold them for the admin. This is not
        # needed if the log has grown since, because the node has then caught up with a running
        # replica set, and its jobs are current.
        if self._restored_index == self._writer.journal.index:
            try:
                for database in self._writer.catalogue.by_name.values():
                    hold_jobs(self._writer.state, database)
            except CommandError:
                # The log has no room to record that the jobs are held. They still must not run, so
                # do not start the runners.
                return
        for runner in self._runners.values():
            runner.become_primary()
        for database in self._writer.catalogue.by_name.values():
            if database.jobs:
                self._scheduler.work(self._log_mismatches(database))

    def _log_mismatches(self, database: StoredDatabase) -> Iterator[None]:
        """Log the stored jobs that this node cannot run. This yields before each job, so that
        requests are served meanwhile."""
        app = self._apps.get(database.name)
        mismatches: Counter[Mismatch] = Counter()
        for entry in tuple(database.jobs.values()):
            yield None
            header = header_of(entry)
            # Do not warn about a repeating job whose function still exists: if that function has
            # changed, the runner replaces or removes the job.
            is_renewed = header.repeats and app is not None and header.name in app.jobs
            if not is_renewed and not header.has_failed:
                mismatches.update(
                    find_mismatches(app, [(header.name, records.arguments_of(entry))])
                )
        for mismatch, count in mismatches.most_common(LOGGED_MISMATCHES):
            _logger.warn(
                "the database {database} stores {jobs} of {name} that this node cannot run"
                " ({reason}); deploy a function that fits, or discard them with nun-db jobs",
                database=database.name.decode(),
                jobs=counted(count, "job"),
                name=mismatch.name,
                reason=mismatch.reason,
            )
        if len(mismatches) > LOGGED_MISMATCHES:
            _logger.warn(
                "in all, the database {database} stores {jobs} that this node cannot run",
                database=database.name.decode(),
                jobs=counted(mismatches.total(), "job"),
            )

    def summaries(self) -> list[JobSummary]:
        """Count the jobs of each database that stores or declares any.

        Only the primary reports them: all nodes store the same jobs, but whether a job can run
        depends on the application code that the primary has loaded.
        """
        if self._writer.journal.not_primary is not None:
            return []
        now = int(self._writer.clock.wall() * 1000.0)
        return [
            summarize(self._apps.get(name), database, now)
            for name, database in self._writer.catalogue.by_name.items()
            if database.jobs or name in self._runners
        ]

    @property
    def running(self) -> int:
        """The number of runs whose outcome is not stored yet."""
        return sum(len(runner.running) for runner in self._runners.values())

    async def finish(self) -> None:
        """Start no more jobs, and wait up to ``GRACE_SECONDS`` for the running ones. Call this at
        the beginning of a graceful shutdown, while the node still accepts writes."""
        clock = self._writer.clock
        deadline = clock.seconds() + GRACE_SECONDS
        for runner in self._runners.values():
            runner.stop_starting()
        if self.running:
            _logger.info(
                "waiting up to {seconds:g} s for {jobs}",
                seconds=GRACE_SECONDS,
                jobs=counted(self.running, "running job"),
            )
        while self.running and clock.seconds() < deadline:
            await deferLater(clock, CHECK_SECONDS)
        self.step_down()

    def step_down(self) -> None:
        """Cancel all runs, and store that they may start again at once. Call this before the node
        hands over its role, while it can still write."""
        for runner in self._runners.values():
            runner.release()

    def stop(self) -> None:
        """Cancel all runs, and start no more."""
        for runner in self._runners.values():
            runner.stop()

    @operation(Needs.ADMIN | Needs.DATABASE, reads=False)
    def functions(self, session: Session) -> FunctionList:
        """List the functions that this node has for the selected database, and their errors."""
        database = selected(session).name
        app = self._apps.get(database)
        views = [] if app is None else list(_views_of(app))
        for view in views:
            totals = self._totals[database, view.kind, view.name]
            view.calls = totals.calls
            view.seconds = totals.seconds
            view.subscribers = totals.subscribers
        return FunctionList(
            functions=views,
            errors=self._errors.of(database),
            is_primary=self._writer.journal.not_primary is None,
        )

    @operation(Needs.ADMIN | Needs.DATABASE, writes=True, only_reports=True)
    def function_errors(self, session: Session) -> Written:
        """List the primary's latest errors of functions, as JSON text. This is declared as a write
        because secondaries forward only writes."""
        errors = self._errors.of(selected(session).name)
        return Written(None, (json.encode(errors).decode(),))

    @operation(Needs.ADMIN | Needs.DATABASE)
    def jobs(
        self, session: Session, state: JobState | None, after: str, full_args: bool
    ) -> JobList:
        """List the stored jobs in the order of their ids, optionally only those in one state.

        :param full_args: whether long arguments are complete, instead of truncated.
        """
        database = selected(session)
        start = JOB_PREFIX + after.encode()
        if state is None:
            total = len(database.jobs)
            later_keys = database.jobs.sorted_keys.irange(start, inclusive=(False, True))
            following = list(islice(later_keys, LISTED + 1))
        else:
            groups = jobs_by_state(self._apps.get(database.name), database)
            keys = [key for found, _, jobs in groups if found == state for _, _, key in jobs]
            total = len(keys)
            following = nsmallest(LISTED + 1, (key for key in keys if key > start))
        listed = []
        size = 0
        for key in following[:LISTED]:
            view = self._view(database, database.jobs[key], full_args)
            listed.append(view)
            size += len(view.args.encode())
            if size >= LISTED_BYTES:
                break
        cursor = listed[-1].id if len(following) > len(listed) else None
        return JobList(total=total, jobs=listed, next=cursor)

    @operation(Needs.ADMIN | Needs.DATABASE, writes=True)
    def retry_job(self, session: Session, job_id: bytes) -> None:
        """Reset the attempts of a job, and make it due now. A job that was held (suspended after a
        restore) is released, and keeps its due time."""
        database = selected(session)
        entry = _stored(database, job_id)
        header = header_of(entry)
        state = self._state(database, entry, header)
        if state == "running":
            raise CommandError(b"the job is running", ErrorKind.CONFLICT)
        if state != "held":
            header = header.due_in(0, now=int(self._writer.clock.wall() * 1000.0))
        header = structs.replace(
            header,
            attempts=0,
            error=None,
            has_failed=False,
            is_started=False,
            runs=0,
            interruptions=0,
            processes=(),
            predecessor="",
        )
        self._writer.decide(database, entry[KEY], header.encode(records.arguments_of(entry)))

    @operation(Needs.ADMIN | Needs.DATABASE, writes=True)
    def discard_job(self, session: Session, job_id: bytes) -> None:
        """Remove a job, and cancel its run."""
        database = selected(session)
        entry = _stored(database, job_id)
        header = header_of(entry)
        if header.repeats and self._state(database, entry, header) != "missing":
            text = b"the job repeats: remove `every` or `cron` from its function to end it"
            raise CommandError(text, ErrorKind.CONFLICT)
        self._writer.decide(database, entry[KEY], None)
        if (runner := self._runners.get(database.name)) is not None:
            runner.cancel(entry)

    def _state(self, database: StoredDatabase, entry: LogEntry, header: Header) -> JobState:
        return state_of(self._apps.get(database.name), database, entry, header)

    def _view(self, database: StoredDatabase, entry: LogEntry, full_args: bool) -> JobView:
        header = header_of(entry)
        limit = records.MAX_ARGUMENT_BYTES if full_args else SHOWN_ARGUMENTS
        return JobView(
            id=records.id_of(entry[KEY], header),
            name=header.name,
            state=self._state(database, entry, header),
            due=header.due,
            attempts=header.attempts,
            error=header.error,
            key=header.key,
            cron=header.cron or None,
            repeats=header.repeats,
            args=shown(records.arguments_of(entry), limit),
        )


def _views_of(app: App) -> Iterator[FunctionView]:
    for name, query in app.queries.items():
        yield FunctionView(name=name, kind="query", parameters=_parameters_of(query))
    for name, function in app.transactions.items():
        yield FunctionView(name=name, kind="transaction", parameters=_parameters_of(function))
    for name, job in app.jobs.items():
        cron = job.cron.text if job.cron else None
        yield FunctionView(name=name, kind="job", every=job.every, cron=cron)
    for route in app.routes.values():
        yield FunctionView(name=route.name, kind="route", path=route.path, methods=route.methods)


def _parameters_of(function: Function) -> dict[str, bool]:
    return {field.name: field.required for field in structs.fields(function.arguments.struct)}


def _stored(database: StoredDatabase, job_id: bytes) -> LogEntry:
    entry = records.find(database, job_id)
    if entry is None:
        raise CommandError(b"there is no such job: " + shorten(job_id), ErrorKind.NOT_FOUND)
    return entry
