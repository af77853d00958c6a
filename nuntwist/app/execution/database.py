"""The ``db`` of a job: the Python client, with its requests run inside the process."""

from __future__ import annotations

from nuntwist.client import blocking, database, twisted
from nuntwist.operations.in_process.local_driver import CallFromThread, LocalDriver, ThreadDriver


class Database(blocking.Database):
    """The ``db`` argument of a job that is not ``async``, or of an HTTP route. It has admin rights.

    It has the calls and the errors of the blocking Python client, except for ``watch``, ``listen``,
    ``command`` and ephemeral keys. Any thread except the reactor's may use it. Once the run has
    ended, every call raises ``Closed``.

    :ivar job_id: a random id that is the same in all attempts of the job; empty in a route.
    :ivar attempt: the number of this attempt, from 1.
    """

    def __init__(
        self, driver: LocalDriver, call_from_thread: CallFromThread, job_id: str, attempt: int
    ) -> None:
        super().__init__(database.Database(ThreadDriver(driver, call_from_thread)))
        self.job_id = job_id
        self.attempt = attempt


class JobDatabase(twisted.Database):
    """The database of one run of an ``async`` job. It is like :class:`Database`, but its calls
    return Deferreds, and only the reactor's thread may use it."""

    def __init__(self, driver: LocalDriver, job_id: str, attempt: int) -> None:
        super().__init__(database.Database(driver))
        self.job_id = job_id
        self.attempt = attempt
