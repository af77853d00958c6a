"""The accounts in PostgreSQL, which several accounts servers share.

Each replica set has its own schema, with Django's tables and the table ``secret``. The servers
coordinate only through advisory locks. This module does not import Django.
"""

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, override
from uuid import uuid4

import psycopg

from nuntwist.accounts.config import AccountsStartError, AccountsUnreachable, PostgresLocation
from nuntwist.base import postgresql

POOL_SECONDS: Final = 5
"""How long a request waits for a connection."""
# A frozen server loses the write lock before the others stop waiting for it.
_SESSION: Final = """
SET default_transaction_isolation = 'read committed'; SET client_min_messages = warning;
SET idle_in_transaction_session_timeout = '10s'; SET lock_timeout = '20s';
"""
_logger = logging.getLogger(__name__)


class AccountsSchema:
    """The schema with the accounts of one replica set.

    :raises AccountsStartError: the URL is invalid.
    """

    def __init__(self, location: PostgresLocation) -> None:
        self.name = location.schema
        self._variable = location.variable
        try:
            self.connector = postgresql.PostgresConnector(location.url, location.variable)
        except ValueError as error:
            raise AccountsStartError(str(error)) from None

    def django_settings(self, pool_size: int) -> dict[str, Any]:
        """Return the entry for Django's setting ``DATABASES``.

        :param pool_size: the most connections that requests use. One more holds the session locks.
        """
        connect_for_pool = self._connect_for_pool

        class Connection(psycopg.Connection[Any]):
            @classmethod
            @override
            def connect(cls, *arguments: Any, **options: Any) -> Any:
                return connect_for_pool(options)

        pool = {
            "connection_class": Connection,
            "min_size": 1,
            "max_size": pool_size,
            "timeout": POOL_SECONDS,
            # The pool doubles its delay after each failed attempt, until it gives up and starts
            # again. So this bounds the delay after a long outage.
            "reconnect_timeout": 2,
        }
        options = {"pool": pool}
        return {"ENGINE": "django.db.backends.postgresql", "NAME": "default", "OPTIONS": options}

    def _connect_for_pool(self, options: dict[str, Any]) -> psycopg.Connection[Any]:
        # Django demands the name of a database, but the URL decides.
        del options["dbname"]
        try:
            connection = self.connector.connect(**options)
            # The URL's parameter "options" could set the search path too, but PgBouncer refuses it.
            connection.execute(f"{_SESSION} SET search_path = {self.name}")
        except psycopg.Error as error:
            self.report_waiting(error)
            raise
        return connection

    def report_waiting(self, error: psycopg.Error) -> None:
        """Log why a connection could not be opened."""
        reason = self.connector.explain(error)
        _logger.warning("The accounts server waits for a connection to PostgreSQL: %s", reason)

    def describe(self, error: BaseException) -> str:
        """Return the sentence for an error of psycopg, or for one that Django has wrapped."""
        cause = error.__cause__ if isinstance(error.__cause__, psycopg.Error) else error
        reason = self.connector.explain(cause).rstrip(".")
        return f"Cannot use the accounts in the PostgreSQL of {self._variable}: {reason}."

    @contextmanager
    def connection(self) -> Iterator[postgresql.PostgresConnection]:
        """Yield a connection outside the pool.

        :raises AccountsStartError: the connection or a statement fails.
        """
        try:
            with self.connector.connect() as connection:
                yield connection
        except psycopg.OperationalError as error:
            raise AccountsUnreachable(self.describe(error)) from None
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
                    raise psycopg.NotSupportedError(postgresql.SHARED_SESSIONS)

    def is_temporary(self, error: AccountsUnreachable) -> bool:
        """Whether the server of an instance should wait after this error, instead of exiting."""
        # The node has connected with NUN_OPLOG already, so that URL has no mistake.
        return self._variable == "NUN_OPLOG" or postgresql.lacks_connections(error)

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
        self._connection: postgresql.PostgresConnection | None = None
        self._connecting = threading.Lock()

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

    def check_server(self) -> None:
        """Make all connections of this process leave a server that is frozen or was replaced.

        The check uses the connection of the locks, because its statements never wait.
        """
        connector = self._schema.connector
        try:
            connection = self._connected()
            connector.check(connection, may_be_stale=connector.has_name_moved_again(connection))
        except psycopg.Error as error:
            self._schema.report_waiting(error)

    def _try_lock(self, number: int) -> psycopg.Connection[Any] | None:
        """Return the connection that now holds a lock; None if the lock is taken."""
        statement = "SELECT pg_try_advisory_lock(%s::bigint)"
        connection = self._connected()
        try:
            found = connection.execute(statement, [number])
        except psycopg.OperationalError:
            # PostgreSQL may have restarted since the last check.
            connection = self._connected()
            found = connection.execute(statement, [number])
        return connection if found.fetchall() == [(True,)] else None

    def _connected(self) -> postgresql.PostgresConnection:
        if not self._connecting.acquire(timeout=POOL_SECONDS):
            raise psycopg.OperationalError("it does not respond")
        try:
            if self._connection is None or self._connection.closed:
                self._connection = self._schema.connector.connect()
            return self._connection
        finally:
            self._connecting.release()
