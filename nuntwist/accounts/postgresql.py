"""The accounts in PostgreSQL, which several accounts servers share.

Each replica set has its own schema, with Django's tables and the table ``secret``. The servers
coordinate only through advisory locks. This module does not import Django.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final
from uuid import uuid4

import psycopg

from nuntwist.accounts.config import AccountsStartError, PostgresLocation
from nuntwist.base import postgresql

POOL_SIZE: Final = 5
"""The most connections that the requests of one server use. One more holds the session locks."""
POOL_SECONDS: Final = 5
"""How long a request waits for a connection."""
# A frozen server loses the write lock before the others stop waiting for it.
_SESSION: Final = f"""
SET default_transaction_isolation = 'read committed'; SET client_min_messages = warning;
SET idle_in_transaction_session_timeout = '10s'; SET lock_timeout = '20s';
{postgresql.SERVER_KEEPALIVES}
"""


class AccountsSchema:
    """The schema with the accounts of one replica set.

    :raises AccountsStartError: the URL is invalid.
    """

    def __init__(self, location: PostgresLocation) -> None:
        self.name = location.schema
        self._variable = location.variable
        try:
            self._parameters = postgresql.parse_url(location.url, location.variable)
        except ValueError as error:
            raise AccountsStartError(str(error)) from None

    def django_settings(self) -> dict[str, Any]:
        """Return the entry for Django's setting ``DATABASES``."""
        set_up = f"{_SESSION}; SET search_path = {self.name}"

        # The URL's parameter "options" could set the search path too, but PgBouncer refuses it.
        class Connection(psycopg.Connection[Any]):
            @classmethod
            def connect(cls, *arguments: Any, **options: Any) -> Any:
                connection = super().connect(*arguments, **options)
                connection.execute(set_up)
                return connection

        pool = {
            "connection_class": Connection,
            "min_size": 1,
            "max_size": POOL_SIZE,
            "timeout": POOL_SECONDS,
            # The pool doubles its delay after each failed attempt, until it gives up and starts
            # again. So this bounds the delay after a long outage.
            "reconnect_timeout": 2,
        }
        # Django demands a name, whereas libpq has a default for a URL without one.
        options = {"dbname": None, **postgresql.CLIENT_KEEPALIVES, **self._parameters, "pool": pool}
        return {"ENGINE": "django.db.backends.postgresql", "NAME": "default", "OPTIONS": options}

    def describe(self, error: BaseException) -> str:
        """Return the sentence for an error of psycopg, or for one that Django has wrapped."""
        cause = error.__cause__ if isinstance(error.__cause__, psycopg.Error) else error
        reason = postgresql.explain(cause, self._parameters).rstrip(".")
        return f"Cannot use the accounts in the PostgreSQL of {self._variable}: {reason}."

    def open_connection(self) -> psycopg.Connection[Any]:
        """Open a connection outside the pool, or raise psycopg.Error."""
        return postgresql.connect(self._parameters)

    @contextmanager
    def connection(self) -> Iterator[psycopg.Connection[Any]]:
        """Yield a connection outside the pool.

        :raises AccountsStartError: the connection or a statement fails.
        """
        try:
            with self.open_connection() as connection:
                yield connection
        except psycopg.Error as error:
            raise AccountsStartError(self.describe(error)) from None

    def exists(self) -> bool:
        """Whether a server or a restore has created the tables.

        :raises AccountsStartError: PostgreSQL cannot be used.
        """
        with self.connection() as connection:
            found = connection.execute("SELECT to_regclass(%s)", [f"{self.name}.secret"])
            return found.fetchall() != [(None,)]

    def check_connection(self) -> None:
        """Check that PostgreSQL responds, and that no pooler shares its sessions. The search path
        and the locks belong to a session.

        :raises AccountsStartError: the check has failed.
        """
        mark = "SELECT set_config('nuntwist.session', %s, false)"
        own_mark = uuid4().hex
        with self.connection() as first, self.connection() as second:
            first.execute(mark, [own_mark])
            second.execute(mark, ["other"])
            # A pooler may rotate through its sessions, so ask twice.
            for _ in range(2):
                found = first.execute("SELECT current_setting('nuntwist.session', true)")
                if found.fetchall() != [(own_mark,)]:
                    raise psycopg.OperationalError(postgresql.SHARED_SESSIONS)

    def lock_number(self, *names: str) -> int:
        """Return the number of one of this schema's advisory locks."""
        return postgresql.lock_number(self.name, *names)


class SessionLocks:
    """Locks browser sessions against the other accounts servers.

    All locks share one connection outside the pool, because a request keeps its lock while it waits
    for the mail server. PostgreSQL grants a connection the same lock twice, so the caller must
    exclude the threads of this process itself.
    """

    def __init__(self, schema: AccountsSchema) -> None:
        self._schema = schema
        self._connection: psycopg.Connection[Any] | None = None
        self._in_use = threading.Lock()

    @contextmanager
    def hold(self, session_key: str) -> Iterator[bool]:
        """Lock a session during a ``with`` block. Yield False if another server has locked it.

        :raises psycopg.Error: PostgreSQL is unavailable.
        """
        number = self._schema.lock_number("session", session_key)
        connection = self._try_lock(number)
        try:
            yield connection is not None
        finally:
            if connection is not None:
                # A connection that has failed has lost its locks.
                with suppress(psycopg.Error):
                    connection.execute("SELECT pg_advisory_unlock(%s::bigint)", [number])

    def _try_lock(self, number: int) -> psycopg.Connection[Any] | None:
        """Return the connection that now holds a lock; None if the lock is taken."""
        if not self._in_use.acquire(timeout=POOL_SECONDS):
            raise psycopg.OperationalError("it does not respond")
        try:
            statement = "SELECT pg_try_advisory_lock(%s::bigint)"
            found = None
            if self._connection is not None:
                # PostgreSQL may have restarted since the last request.
                with suppress(psycopg.OperationalError):
                    found = self._connection.execute(statement, [number])
            if found is None:
                self._connection = self._schema.open_connection()
                found = self._connection.execute(statement, [number])
            return self._connection if found.fetchall() == [(True,)] else None
        finally:
            self._in_use.release()
