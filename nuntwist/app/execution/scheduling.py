"""The calls that jobs and routes have beyond those of a client: ``schedule`` and ``cancel``."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Unpack

from msgspec import Raw, json

from nuntwist.client import database
from nuntwist.client.calls.arguments import checked_methods
from nuntwist.client.calls.options import Timed
from nuntwist.client.values.unset import encode_arguments
from nuntwist.errors import CommandError
from nuntwist.features.jobs.signatures.function import Function

type JobReference = Callable[..., object] | str
type JobArguments = Mapping[str, object] | None


class ScheduleOptions(Timed, total=False):
    """The options of ``db.schedule``; see ``Context.schedule``."""

    after: float
    key: str | None


@checked_methods
class SchedulingDatabase(database.Database):
    """The client's database, with the requests ``schedule_job`` and ``cancel_job``."""

    async def schedule(
        self, job: JobReference, args: JobArguments, **options: Unpack[ScheduleOptions]
    ) -> str:
        """Store a job, and return its id."""
        params = {
            "name": job if isinstance(job, str) else getattr(job, "__name__", ""),
            "args": _encode(job, args or {}),
            "after": options.get("after", 0),
            "key": options.get("key"),
        }
        response = await self._call("schedule_job", params, options)
        return json.decode(response.value, type=str)

    async def cancel(self, key: str, **options: Unpack[Timed]) -> bool:
        """Remove the job with a key, and return whether there was one."""
        response = await self._call("cancel_job", {"key": key}, options)
        return json.decode(response.value, type=bool)


def _encode(job: JobReference, args: Mapping[str, object]) -> Raw:
    """Encode the arguments of a job. Only the caller has the original models, so the check that
    they survive JSON is made here. The primary reports everything else that is wrong."""
    if not isinstance(job, str):
        with suppress(CommandError):
            return Raw(_signature_of(job).arguments.encode(args, is_limited=True))
    return encode_arguments(args)


@lru_cache(256)
def _signature_of(job: Callable[..., object]) -> Function:
    return Function(job, is_job=True)
