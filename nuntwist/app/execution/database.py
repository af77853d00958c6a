"""The ``db`` of a job: the Python client, with its requests run by its own node."""

from typing import Unpack

from nuntwist.app.execution.scheduling import (
    JobArguments,
    JobReference,
    ScheduleOptions,
    SchedulingDatabase,
)
from nuntwist.client import blocking
from nuntwist.client.calls.options import Timed
from nuntwist.client.driver import Driver


class Database(blocking.Database):
    """The ``db`` argument of a job that is not ``async``, or of an HTTP route. It has admin rights.

    It has the calls and the errors of the blocking Python client, except for watches, ``listen``,
    ``command`` and ephemeral keys. Any thread except the reactor's may use it. Once the run has
    ended, every call raises ``Closed``.

    :ivar job_id: a random id that is the same in all attempts of the job; empty in a route.
    :ivar attempt: the number of this attempt, from 1.
    """

    inner: SchedulingDatabase

    def __init__(self, driver: Driver, job_id: str, attempt: int) -> None:
        super().__init__(SchedulingDatabase(driver))
        self.job_id = job_id
        self.attempt = attempt

    def schedule(
        self, job: JobReference, args: JobArguments = None, **options: Unpack[ScheduleOptions]
    ) -> str:
        """Store a job at once, and return its id. The arguments, ``after`` (in seconds) and ``key``
        are those of :meth:`Context.schedule`.

        Pass the function and not its name, so that Pydantic models in the arguments are checked
        for fields that JSON would lose.

        :raise nuntwist.client.NuntwistError: if the primary has no such job, the arguments do not
            fit, or a limit is reached.
        """
        return blocking.run_blocking(self.inner.schedule(job, args, **options))

    def cancel(self, key: str, **options: Unpack[Timed]) -> bool:
        """Remove the job that was scheduled with a key, and return whether there was one."""
        return blocking.run_blocking(self.inner.cancel(key, **options))
