"""The stored form of a job: the key ``$$job_ID`` holds a header, a tab, and the arguments.

Both parts are JSON. They are separate so that a new primary can read the headers of all jobs
without parsing their arguments. ``ID`` is random, except for a job that was scheduled with a key of
the application: it is then a hash of that key, so that a later job with the same key replaces it.
"""

from hashlib import sha256
from secrets import token_hex
from typing import Final

from nuntwist.base.limits import VISITOR_PERCENT
from nuntwist.base.log_entry import LogEntry
from nuntwist.errors import ALREADY_LOGGED, Error, ErrorKind, UsageError
from nuntwist.model.database import JOB_PREFIX, StoredDatabase
from nuntwist.model.jobs import Header, header_of

ADDRESS_PERCENT: Final = 10
"""The percentage of a database's limit of jobs that one IP address may fill."""
MAX_ARGUMENT_BYTES: Final = 64 << 10
"""The size limit of a job's arguments, as JSON."""
MAX_KEY: Final = 1_000
"""The maximum number of characters in the key with which a job is scheduled."""
MAX_DELAY: Final = 100 * 366 * 86_400
"""The longest delay of a job: a hundred years, in seconds."""
ARGUMENTS_TOO_LONG: Final = Error(
    ErrorKind.TOO_LARGE,
    b"the arguments of a job may have %d bytes: pass a key instead" % MAX_ARGUMENT_BYTES,
)


def check_room(limit: int, stored: int, of_address: int | None) -> Error | None:
    """Return the error if a database may not store this many jobs; otherwise None.

    :param limit: the setting ``NUN_MAX_JOBS``.
    :param stored: the number of jobs, including the new one.
    :param of_address: how many of them the caller's IP address has scheduled; None for a back end.
    """
    address_limit = max(1, limit * ADDRESS_PERCENT // 100)
    visitor_limit = limit * VISITOR_PERCENT // 100
    if stored > limit:
        text = b"a database may store %d jobs" % limit
    elif of_address is not None and of_address > address_limit:
        text = b"one address may have %d stored jobs: wait until they have run" % address_limit
    elif of_address is not None and stored > visitor_limit:
        text = b"beyond %d stored jobs only back ends may schedule: wait" % visitor_limit
    else:
        return None
    if of_address is None:
        text += b": discard some with nun-db jobs, or raise NUN_MAX_JOBS"
    return Error(ErrorKind.TOO_LARGE, text, limit=ALREADY_LOGGED)


def new_key() -> bytes:
    """Return the key of a new job."""
    return JOB_PREFIX + token_hex(16).encode()


def storage_key(key: str) -> bytes:
    """Return the storage key of the job that an application has scheduled under a key.

    :raise ValueError: if the key is not a suitable string.
    """
    if not isinstance(key, str) or not 0 < len(key) <= MAX_KEY:
        raise UsageError(f"the key of a job is a string of 1 to {MAX_KEY:,} characters")
    return JOB_PREFIX + sha256(key.encode()).hexdigest()[:32].encode()


def id_of(key: bytes, header: Header) -> str:
    """Return the id of the job that is stored in a key."""
    stored = key.removeprefix(JOB_PREFIX).decode()
    return f"{stored}-{header.nonce}" if header.nonce else stored


def find(database: StoredDatabase, job_id: bytes) -> LogEntry | None:
    """Return the job with an id; None if there is none."""
    key = JOB_PREFIX + job_id.partition(b"-")[0]
    entry = database.jobs.get(key)
    is_same = entry is not None and id_of(key, header_of(entry)).encode() == job_id
    return entry if is_same else None


def arguments_of(entry: LogEntry) -> bytes:
    """Return the arguments of a job, as JSON."""
    return (entry.value or b"").partition(b"\t")[2]


def is_held(database: StoredDatabase, entry: LogEntry, header: Header) -> bool:
    """Whether a job is held: it came from a restore or a copy, and does not run until the admin
    releases it. A repeating job is never held."""
    return entry.index < database.job_hold.before and not header.repeats
