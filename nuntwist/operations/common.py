"""Functions that several handlers use."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nuntwist.access.secrets import ScryptSecrets
from nuntwist.database.catalogue import Catalogue
from nuntwist.database.database import Database
from nuntwist.database.limits import TELL_SECONDS, Write
from nuntwist.dialects.classic.parser import shorten
from nuntwist.dialects.classic.replies import Reply
from nuntwist.engine.pipeline import Pipeline
from nuntwist.errors import CommandError
from nuntwist.sessions.session import Session
from nuntwist.values import INDEX, VALUE, Op

NO_SUCH_DATABASE = b"Not a valid database name"
_log = Logger()


def selected(client: Session) -> Database:
    """The selected database of a session.

    :raise CommandError: there is none.
    """
    if client.database is None:
        raise CommandError(b"error no-db-selected\n")
    return client.database


def named(catalogue: Catalogue, name: bytes) -> Database:
    """A database by its name.

    :raise CommandError: there is none.
    """
    database = catalogue.by_name.get(name)
    if database is None:
        raise CommandError(NO_SUCH_DATABASE)
    return database


def names_in(text: bytes) -> list[bytes]:
    """The names in ``NAME|NAME``."""
    return [name for name in text.strip(b" ").split(b"|") if name]


def all_named(catalogue: Catalogue, text: bytes) -> list[Database]:
    """The databases given as ``NAME|NAME``.

    :raise CommandError: one does not exist.
    """
    names = names_in(text)
    unknown = [name for name in names if name not in catalogue.by_name]
    if len(unknown) == 1:
        raise CommandError(b"%b is not a valid database name" % shorten(unknown[0]))
    if unknown:
        listed = b"".join(shorten(name) + b", " for name in unknown)
        raise CommandError(listed + b"are not a valid database names")
    return [catalogue.by_name[name] for name in names]


def listing(title: bytes, names: Iterable[bytes]) -> Reply:
    """The answer that lists names, with a comma before each."""
    return Reply((b"%b %b\n" % (title, b"".join(b"," + name for name in names)),))


def depends_on(client: Session, entry: Op | None) -> Op | None:
    """Let the output of a session wait until an entry is visible; returns the entry."""
    if entry is not None and entry[INDEX] > client.needed:
        client.needed = entry[INDEX]
    return entry


def read_entry(client: Session, key: bytes, now: float) -> Op | None:
    """Read a key of the selected database; None if it has no value, or if its TTL is over.

    :param now: wall time in seconds since 1970.
    """
    database = selected(client)
    entry = depends_on(client, database.find(key))
    return None if entry is None or entry[VALUE] is None or database.is_overdue(key, now) else entry


def depends_on_all(client: Session, database: Database) -> None:
    """Let the output of a session wait until all operations on a database are visible."""
    client.needed = max(client.needed, database.last_index)


def with_hash(
    secrets: ScryptSecrets,
    pipeline: Pipeline,
    client: Session,
    token: bytes,
    decide: Callable[[bytes], Reply],
) -> Deferred[Reply]:
    """Hash a token in a thread, then decide the command.

    :param decide: called with the hash. Databases, users and permissions may have changed since the
        command came, so all checks are there.
    :return: fires with the reply; fails with CommandError.
    """

    def hashed(stored: bytes) -> Reply:
        if client.closed:
            raise CommandError(b"the connection is closed")
        pipeline.commit()
        return decide(stored)

    return secrets.hash(token).addCallback(hashed)


def refuse_if_dropped(catalogue: Catalogue, database: Database) -> None:
    """Check that a database still exists after its command has waited.

    :raise CommandError: it was dropped.
    """
    if catalogue.by_id.get(database.number) is not database:
        raise CommandError(NO_SUCH_DATABASE)


def refuse_long_key(pipeline: Pipeline, database: Database, key: bytes) -> None:
    """Refuse a new key that is too long; one that was imported stays in use.

    :raise CommandError: it is too long.
    """
    if len(key) > pipeline.limits.key and database.value(key) is None:
        raise CommandError(b"key too long: the limit is %d bytes" % pipeline.limits.key)


def refuse_over_quota(pipeline: Pipeline, database: Database, *writes: Write) -> None:
    """Refuse writes for which a database has no room. Count them, and log one a minute.

    :raise CommandError: its quota is used up.
    """
    usage = database.usage
    refusal = None if usage is None else usage.refusal(*writes)
    if usage is None or refusal is None:
        return
    pipeline.counters.quota_refusals += 1
    now = pipeline.seconds()
    if usage.told_at is None or now >= usage.told_at + TELL_SECONDS:
        usage.told_at = now
        _log.warn(
            "the database {name} is full, its writes are refused: {keys} keys of {size} bytes"
            "; remove keys, or raise NUN_MAX_DATABASE_SIZE",
            name=database.name.decode(),
            keys=usage.keys,
            size=usage.size,
        )
    raise CommandError(refusal)
