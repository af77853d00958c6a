"""The ``db`` of an ``async`` job: the Twisted client, with its requests run by its own node."""

from typing import Unpack

from twisted.internet.defer import Deferred

from nuntwist.app.execution.scheduling import (
    JobArguments,
    JobReference,
    ScheduleOptions,
    SchedulingDatabase,
)
from nuntwist.client import twisted
from nuntwist.client.calls.options import Timed
lazy from nuntwist.features.plugins.in_process.local_driver import LocalDriver


class JobDatabase(twisted.Database):
    """The database of one run of an ``async`` job. It is like :class:`Database`, but its calls
    return Deferreds, and only the reactor's thread may use it."""

    inner: SchedulingDatabase

    def __init__(self, driver: LocalDriver, job_id: str, attempt: int) -> None:
        super().__init__(SchedulingDatabase(driver))
        self.job_id = job_id
        self.attempt = attempt

    def schedule(
        self, job: JobReference, args: JobArguments = None, **options: Unpack[ScheduleOptions]
    ) -> Deferred[str]:
        """Store a job; see :meth:`Database.schedule`."""
        return Deferred.fromCoroutine(self.inner.schedule(job, args, **options))

    def cancel(self, key: str, **options: Unpack[Timed]) -> Deferred[bool]:
        """Remove a job; see :meth:`Database.cancel`."""
        return Deferred.fromCoroutine(self.inner.cancel(key, **options))
