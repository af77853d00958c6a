"""The stored form of a job: the key ``$$job_ID`` holds a header, a tab, and the arguments.

Both parts are JSON. They are separate so that a new primary can read the headers of all jobs
without parsing their arguments.
"""

from __future__ import annotations

from secrets import token_hex
from typing import Final

from msgspec import DecodeError, Struct, json

from nuntwist.base.log_entry import INDEX, VALUE, LogEntry
from nuntwist.database.database import JOB_PREFIX, JOBS_HELD_KEY, Database
from nuntwist.errors import Error, ErrorKind

MAX_JOBS: Final = 10_000
"""The number of jobs that a database may store, including failed and held ones."""
MAX_ARGUMENT_BYTES: Final = 64 << 10
"""The size limit of a job's arguments, as JSON."""
MAX_DELAY: Final = 100 * 366 * 86_400
"""A hundred years, in seconds."""
TOO_MANY_JOBS: Final = Error(
    ErrorKind.TOO_LARGE,
    b"a database may store %d jobs: wait, or discard some with nun-db jobs" % MAX_JOBS,
)
ARGUMENTS_TOO_LONG: Final = Error(
    ErrorKind.TOO_LARGE,
    b"the arguments of a job may have %d bytes: pass a key instead" % MAX_ARGUMENT_BYTES,
)


class Header(Struct, frozen=True, omit_defaults=True, gc=False):
    """All that is stored about a job, except for its arguments.

    :ivar name: the name of its function.
    :ivar due: when it runs next, in milliseconds since 1970.
    :ivar attempts: the number of runs that have failed.
    :ivar error: why the last of them failed.
    :ivar has_failed: whether its attempts are used up.
    :ivar repeats: whether it is the next run of a function with ``every``.
    """

    name: str
    due: int
    attempts: int = 0
    error: str | None = None
    has_failed: bool = False
    repeats: bool = False

    def encode(self, arguments: bytes) -> bytes:
        """Return the stored value of a job with this header."""
        return json.encode(self) + b"\t" + arguments


_decode_header = json.Decoder(Header).decode
_UNREADABLE: Final = Header(name="", due=0, error="the job cannot be read", has_failed=True)


def new_key() -> bytes:
    """Return the key of a new job."""
    return JOB_PREFIX + token_hex(16).encode()


def id_of(key: bytes) -> str:
    """Return the id of the job that is stored in a key."""
    return key.removeprefix(JOB_PREFIX).decode()


def header_of(entry: LogEntry) -> Header:
    """Return the header of a job. A malformed job, as from an import, counts as failed."""
    value = entry[VALUE] or b""
    try:
        return _decode_header(value[: value.find(b"\t")])
    except (DecodeError, RecursionError):
        return _UNREADABLE


def arguments_of(entry: LogEntry) -> bytes:
    """Return the arguments of a job, as JSON."""
    return (entry[VALUE] or b"").partition(b"\t")[2]


def is_held(database: Database, entry: LogEntry, header: Header) -> bool:
    """Whether a job was restored and waits for the admin. A repeating job is never held."""
    marker = database.find(JOBS_HELD_KEY)
    return marker is not None and entry[INDEX] < marker[INDEX] and not header.repeats
