"""Holds the jobs that a new primary has from snapshots or from a copied data directory, and reports
on its stored jobs."""

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Final, override

from twisted.logger import Logger
lazy from prometheus_client.core import Metric

from nuntwist.base.lifecycle import FeaturePart
from nuntwist.base.log_entry import REMOVE, SET
from nuntwist.core.pipeline.pipeline import Pipeline
from nuntwist.errors import CommandError, counted
from nuntwist.features.jobs import records
from nuntwist.features.jobs.holds import hold_jobs
from nuntwist.features.jobs.inspection import JobSummary, Mismatch, find_mismatches, summarize
from nuntwist.features.jobs.metrics import job_metrics
from nuntwist.interfaces import IApplication
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import JOBS_HELD_KEY, StoredDatabase
from nuntwist.model.jobs import header_of

LOGGED_MISMATCHES: Final = 20
"""A new primary warns about stored jobs that it cannot run. This is the maximum number of distinct
reasons that it logs for each database."""
_logger = Logger()


class JobOversight(FeaturePart):
    """What a primary does about stored jobs, whether or not it has the code to run them.

    :param apps: the applications, by the name of their database.
    """

    def __init__(
        self, apps: Mapping[bytes, IApplication], catalogue: Catalogue, pipeline: Pipeline
    ) -> None:
        self._apps = apps
        self._catalogue = catalogue
        self._journal = pipeline.journal
        self._node_state = pipeline.node_state
        self._state = pipeline.state
        self._scheduler = pipeline.scheduler
        self._must_hold = False
        self._restored_index: int | None = None
        self._must_review_copy = False
        self._copied_until = 0
        self._has_moved = False

    def note_restore(self, index: int) -> None:
        """Record that the node has started from snapshots alone, such as those in an S3 bucket. Its
        jobs may already have run since then, so :meth:`become_primary` holds them for the admin."""
        self._restored_index = index

    def note_copy(self, index: int, has_moved: bool) -> None:
        """Record that the log up to an index came from another data directory.

        :param has_moved: whether that directory is known to be gone. Otherwise its node may run the
            same jobs, so they are held here.
        """
        self._copied_until = index
        self._has_moved = has_moved

    @override
    def become_primary(self) -> None:
        """Hold restored and copied jobs, and report those that cannot run. No part may write before
        this."""
        # Jobs from restored snapshots may already have run, so hold them for the admin. This is not
        # needed if the log has grown since, because the node has then caught up with a running
        # replica set, and its jobs are current.
        self._must_hold = self._restored_index == self._journal.index
        self._must_review_copy = self._copied_until > 0
        self.update_holds()
        for database in self._catalogue.by_name.values():
            if database.jobs:
                self._scheduler.work(self._log_mismatches(database))

    def release_moved_jobs(self) -> None:
        """Release the jobs of a data directory that is now known as moved. Any other node than the
        primary does that when it becomes primary."""
        if self._node_state.is_primary:
            self._must_review_copy = True
            self.update_holds()

    @property
    def holds_copied_jobs(self) -> bool:
        """Whether a declared move would release jobs."""
        return any(map(self._is_held_as_copy, self._catalogue.by_name.values()))

    def update_holds(self) -> bool:
        """Hold or release jobs, if this primary has yet to do so.

        :return: False if the log has no room to record that. No job may start then.
        """
        if self._must_hold or self._must_review_copy:
            self._scheduler.open_turn()
            try:
                for database in self._catalogue.by_name.values():
                    self._update_hold(database)
            except CommandError:
                return False
            self._must_hold = False
            self._must_review_copy = False
        return True

    def _update_hold(self, database: StoredDatabase) -> None:
        hold = database.job_hold
        if self._must_hold:
            hold_jobs(self._state, database)
        elif self._has_moved:
            if self._is_held_as_copy(database):
                value = hold.marker_after_move()
                self._state.change(database, REMOVE if value is None else SET, JOBS_HELD_KEY, value)
        elif database.jobs.count_before(self._copied_until + 1) > database.count_held_jobs():
            self._state.change(database, SET, JOBS_HELD_KEY, hold.marker_of_copy())
            _logger.warn(
                "the data directory was copied or moved, so the stored jobs of the database {name}"
                " are held, except for repeating ones. If it was moved, run nun-db declare moved;"
                " otherwise retry or discard them with nun-db jobs",
                name=database.name.decode(),
            )

    def _is_held_as_copy(self, database: StoredDatabase) -> bool:
        """Whether jobs are held because of this copy. An older hold was copied with the data."""
        hold = database.job_hold
        return hold.after_move is not None and hold.before > self._copied_until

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

    @override
    def warnings(self) -> list[str]:
        held_jobs = self._catalogue.count_held_jobs()
        if not held_jobs:
            return []
        jobs = counted(held_jobs, "stored job")
        warning = f"it holds {jobs}, which may have run already: see nun-db jobs list --state held"
        holds = [database.job_hold for database in self._catalogue.by_name.values()]
        if any(hold.after_move is not None for hold in holds):
            warning += "; if the data directory was moved, run nun-db declare moved on the primary"
        return [warning]

    @override
    def metrics(self) -> list[Metric]:
        return job_metrics(self.summaries())

    def summaries(self) -> list[JobSummary]:
        """Count the jobs of each database that stores or declares any.

        Only the primary reports them: all nodes store the same jobs, but whether a job can run
        depends on the application code that the primary has loaded.
        """
        if not self._node_state.is_primary:
            return []
        now = int(self._scheduler.clock.wall() * 1000.0)
        return [
            summarize(self._apps.get(name), database, now)
            for name, database in self._catalogue.by_name.items()
            if database.jobs or (name in self._apps and self._apps[name].jobs)
        ]
