"""A declared job: its timeout, its concurrency and its schedule."""

import inspect
import math
from collections.abc import Callable
from typing import Any, Final, TypedDict

from msgspec import structs

from nuntwist.client.blocking import Database
from nuntwist.features.jobs.cron import Cron
from nuntwist.features.jobs.signatures.function import Function

MAX_RUNNING: Final = 16
"""The maximum number of jobs of one database that run at the same time."""
DEFAULT_TIMEOUT: Final = 60.0
"""The seconds after which a running job is cancelled, unless it declares its own ``timeout``."""
DEFAULT_ATTEMPTS: Final = 10
"""The delays between this many attempts total 17 minutes."""
MAX_ATTEMPTS: Final = 1_000


class JobOptions(TypedDict, total=False):
    """The options of :meth:`nuntwist.app.App.job`, which describes them."""

    timeout: float
    attempts: int
    concurrency: int | None
    every: float | None
    cron: str | None
    timezone: str | None


class Job(Function):
    """A declared job; :meth:`nuntwist.app.App.job` explains its attributes.

    :ivar is_async: whether it runs as a coroutine in the reactor, and not in a thread.
    :ivar repeats: whether it has ``every`` or ``cron``.
    """

    def __init__(self, function: Callable[..., Any], options: JobOptions) -> None:
        super().__init__(function, is_job=True)
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"the job {self.name} must not be a generator")
        self.is_async = inspect.iscoroutinefunction(function)
        self.timeout = options.get("timeout", DEFAULT_TIMEOUT)
        self.attempts = options.get("attempts", DEFAULT_ATTEMPTS)
        self.concurrency = options.get("concurrency")
        self.every = options.get("every")
        self.cron = _cron_of(self.name, options)
        self.repeats = self.every is not None or self.cron is not None
        if not 0 < self.timeout < math.inf or not (self.every is None or 0 < self.every < math.inf):
            raise ValueError(f"`every` and `timeout` of {self.name} must be seconds above 0")
        if self.concurrency is not None and not 1 <= self.concurrency <= MAX_RUNNING:
            raise ValueError(f"`concurrency` of {self.name} must be from 1 to {MAX_RUNNING}")
        if not 1 <= self.attempts <= MAX_ATTEMPTS:
            raise ValueError(f"`attempts` of {self.name} must be from 1 to {MAX_ATTEMPTS:,}")
        if self.repeats and "attempts" in options:
            raise ValueError(
                f"the job {self.name} repeats, so it cannot have `attempts`: let it schedule a job"
                " that has them"
            )
        fields = structs.fields(self.arguments.struct)
        if self.repeats and any(field.required for field in fields):
            raise TypeError(f"the job {self.name} repeats, so it cannot require arguments")

    def invoke(self, db: Database, arguments: bytes) -> None:
        """Call a plain function with its stored arguments. This runs in the job's thread."""
        returned = self.function(db, **self.decode(arguments))
        if inspect.iscoroutine(returned):
            returned.close()
            raise TypeError("the job has returned a coroutine: run it with asyncio.run(...)")


def _cron_of(name: str, options: JobOptions) -> Cron | None:
    expression = options.get("cron")
    timezone = options.get("timezone")
    if expression is None:
        if timezone is not None:
            raise ValueError(f"`timezone` of {name} needs `cron`")
        return None
    if options.get("every") is not None:
        raise ValueError(f"the job {name} can have `every` or `cron`, but not both")
    return Cron(expression, timezone)
