"""The results of the operations that list functions and stored jobs."""

from typing import Literal

from msgspec import Struct

from nuntwist.core.operations.recent_errors import FunctionError
from nuntwist.model.jobs import JobState


class FunctionView(Struct):
    """A function of an application.

    :ivar every: the interval of a repeating job, in seconds.
    :ivar cron: the cron expression of a repeating job, followed by its time zone.
    :ivar parameters: each parameter of a query or a transaction, and whether it is required.
    :ivar path: the path of a route.
    :ivar methods: the HTTP methods of a route.
    :ivar calls: the runs that have ended in this process.
    :ivar seconds: the time that they have taken together.
    :ivar subscribers: the current subscriptions to a query in this process.
    """

    name: str
    kind: Literal["query", "transaction", "job", "route"]
    every: float | None = None
    cron: str | None = None
    parameters: dict[str, bool] | None = None
    path: str | None = None
    methods: tuple[str, ...] | None = None
    calls: int = 0
    seconds: float = 0.0
    subscribers: int = 0


class FunctionList(Struct):
    """The functions that a node has for a database.

    :ivar errors: the latest exceptions that they have raised in this process.
    :ivar is_primary: whether this is the process that runs transactions and jobs.
    """

    functions: list[FunctionView]
    errors: list[FunctionError]
    is_primary: bool


class JobView(Struct):
    """A stored job.

    :ivar due: when it runs next, in milliseconds since 1970.
    :ivar attempts: the number of its runs that have failed or were interrupted.
    :ivar key: the key with which it was scheduled.
    :ivar cron: the cron expression from which ``due`` was computed, followed by its time zone.
    :ivar repeats: whether it is the next run of a function with ``every`` or ``cron``.
    :ivar args: its arguments as JSON text. Long ones are truncated, except with ``full_args``.
    """

    id: str
    name: str
    state: JobState
    due: int
    attempts: int
    error: str | None
    key: str | None
    cron: str | None
    repeats: bool
    args: str


class JobList(Struct):
    """One batch from the list of a database's stored jobs; ``next`` is the cursor for the rest."""

    total: int
    jobs: list[JobView]
    next: str | None
