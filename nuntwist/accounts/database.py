"""What differs between the two databases of the accounts: SQLite, and a shared PostgreSQL.

SQLite runs one writing transaction at a time. On PostgreSQL, a transaction that reads before it
writes must use :func:`write_transaction` to get the same guarantee.
"""

import re
import secrets
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from django.conf import settings
from django.core.management import call_command
from django.db import (
    DatabaseError,
    InterfaceError,
    InternalError,
    OperationalError,
    connection,
    transaction,
)

from nuntwist.accounts.config import AccountsStartError, AccountsUnreachable

if TYPE_CHECKING:
    from nuntwist.accounts.postgresql import AccountsSchema, SessionLocks

UNAVAILABLE = (OperationalError, InterfaceError, InternalError)
"""The errors of a database that is down, too busy, or read-only."""
WRITE_QUEUE_SECONDS = 20
"""How long a transaction waits for those of other threads."""
_UNSTORABLE = re.compile(r"[\x00\ud800-\udfff]")
_schema: AccountsSchema | None = settings.SCHEMA
_session_locks: SessionLocks | None = settings.SESSION_LOCKS
_writing = threading.Lock()


def set_up() -> None:
    """Create or migrate the tables. On PostgreSQL, also create or read the secret.

    :raises AccountsStartError: the database cannot be used.
    """
    try:
        if _schema is None:
            # Django commits a migration before it records it, and a crash in between would make
            # every later start fail. SQLite can turn its foreign key checks off only outside a
            # transaction.
            with connection.constraint_checks_disabled(), transaction.atomic():
                call_command("migrate", verbosity=0)
        else:
            _schema.check_connection()
            with changing_schema(_schema):
                settings.SECRET_KEY = create_tables(_schema, secrets.token_hex(32))
    except UNAVAILABLE as error:
        raise AccountsUnreachable(describe(error)) from None
    except DatabaseError as error:
        raise AccountsStartError(describe(error)) from None
    finally:
        release_connection()


def describe(error: Exception) -> str:
    """Return the sentence that tells the operator of an error of the database."""
    if _schema is None:
        return f"Cannot use the database in {settings.CONFIG.store}: {error}."
    return _schema.describe(error)


@contextmanager
def changing_schema(schema: AccountsSchema) -> Iterator[None]:
    """Run a ``with`` block as a transaction, for which the servers that start meanwhile wait."""
    with transaction.atomic(), connection.cursor() as cursor:
        # Django imports modules between its statements, which takes long on a busy machine.
        cursor.execute("SET LOCAL idle_in_transaction_session_timeout = '60s'")
        cursor.execute("SET LOCAL lock_timeout = 0")
        cursor.execute("SELECT pg_advisory_xact_lock(%s)", [schema.lock_number("schema")])
        yield


def create_tables(schema: AccountsSchema, new_secret: str) -> str:
    """Create or migrate the tables inside :func:`changing_schema`, and return their secret.

    :param new_secret: is stored if the tables are new.
    """
    with connection.cursor() as cursor:
        # IF NOT EXISTS would fail for a role that owns the schema, but may not create one.
        cursor.execute("SELECT to_regnamespace(%s), to_regclass('secret')", [schema.name])
        found_schema, found_secret = cursor.fetchone()
        if found_schema is None:
            cursor.execute(f"CREATE SCHEMA {schema.name}")
        if found_secret is None:
            cursor.execute("CREATE TABLE secret (secret text PRIMARY KEY)")
            cursor.execute("INSERT INTO secret VALUES (%s)", [new_secret])
    call_command("migrate", verbosity=0)
    return stored_secret()


def stored_secret() -> str:
    """Return the secret of the accounts in PostgreSQL."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT secret FROM secret")
        return str(cursor.fetchone()[0])


@contextmanager
def write_transaction() -> Iterator[None]:
    """Run a ``with`` block as a transaction that excludes all others of its kind, in all
    servers. It cannot be nested.

    :raises OperationalError: other transactions have taken too long.
    """
    # The threads queue here, so that only one of them occupies a connection while it waits.
    release_connection()
    if not _writing.acquire(timeout=WRITE_QUEUE_SECONDS):
        raise OperationalError("another transaction, such as an import, takes too long")
    try:
        with transaction.atomic():
            if _schema is not None:
                lock_number = _schema.lock_number("write")
                with connection.cursor() as cursor:
                    cursor.execute("SELECT pg_advisory_xact_lock(%s)", [lock_number])
            yield
    finally:
        _writing.release()


@contextmanager
def session_lock(session_key: str) -> Iterator[bool]:
    """Lock a session during a ``with`` block. Yield False if another server has locked it.

    :raises OperationalError: PostgreSQL is unavailable.
    """
    if _session_locks is None:
        yield True
    else:
        with connection.wrap_database_errors, _session_locks.hold(session_key) as is_locked:
            yield is_locked


def storable(value: Any) -> Any:
    """Return a text or a JSON value in which U+FFFD replaces the characters that PostgreSQL
    refuses. Return any other value as it is."""
    if isinstance(value, dict):
        return {storable(name): storable(item) for name, item in value.items()}
    if isinstance(value, list):
        return [storable(item) for item in value]
    return _UNSTORABLE.sub("\ufffd", value) if isinstance(value, str) else value


def release_connection() -> None:
    """Return this thread's connection to the pool. Call this before any wait that is not for the
    database. The next query takes a connection again."""
    if not connection.in_atomic_block:
        connection.close()


def replace_broken_connections() -> None:
    """Test the idle connections of the pool, so that no request meets one that PostgreSQL has
    closed. Django's test of each request would instead pause for longer after each such
    connection."""
    wrapper: Any = connection
    wrapper.pool.check()


def close_pool() -> None:
    """Close the pool before the process exits. SQLite then leaves a single file, and the threads of
    PostgreSQL's pool do not delay the exit."""
    wrapper: Any = connection
    wrapper.close_pool()
