"""What PostgreSQL knows of a replica set: whether it has data, an unfinished restore, or a loss.

A row in ``nuntwist_restores`` marks a restore from its first change until its last, and no instance
starts meanwhile. An advisory lock excludes a restore and a start that begin together: the restore
holds it exclusively, and each instance holds it shared until the log shows that the set is in use.

A row in ``nuntwist_losses`` marks a loss of acknowledged writes, until an operator accepts it
(:mod:`nuntwist.cluster.shared_log.losses`). Unlike the other marker, it never permits a restore.
"""

import os
import socket
import time
from typing import Any, Final, Self, override

import psycopg

from nuntwist.base import postgresql
from nuntwist.cluster.shared_log.postgresql import FIND_ABOVE_HEAD
from nuntwist.errors import ConfigError, PostgresUnavailable
from nuntwist.settings import Settings, set_name

LOCK_SECONDS: Final = 3
"""How long a restore waits for the lock, which a waiting instance takes only for a moment."""
# The engine takes the same lock to create its tables.
_CREATE: Final = """
SELECT pg_advisory_xact_lock(hashtext('nuntwist'));
CREATE TABLE IF NOT EXISTS nuntwist_restores (set_name text PRIMARY KEY)
"""


class StoredSet:
    """A connection to the PostgreSQL of a replica set. Its methods block, and raise
    PostgresUnavailable. Closing it releases its lock.

    :raise ConfigError: if the URL is invalid.
    """

    def __init__(self, url: str, name: str) -> None:
        self._name = name
        self._log = f"{name}/entries"
        self._lock = postgresql.lock_number("restore", name)
        try:
            self._connector = postgresql.PostgresConnector(url, "NUN_OPLOG")
        except ValueError as error:
            raise ConfigError(str(error)) from None
        try:
            self._connection = self._connector.connect()
        except psycopg.Error as error:
            raise self._unavailable(error) from None

    @classmethod
    def from_environment(cls) -> Self:
        """Connect to the replica set that ``NUN_OPLOG`` and ``NUN_SET_NAME`` name."""
        try:
            name = set_name(os.environ.get("NUN_SET_NAME") or Settings().set_name)
        except ValueError as error:
            raise ConfigError(f"NUN_SET_NAME is invalid: {error}.") from None
        return cls(os.environ["NUN_OPLOG"], name)

    @override
    def __str__(self) -> str:
        return f"the replica set {self._name}"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    @property
    def local_host(self) -> str | None:
        """The IP address from which this machine reaches PostgreSQL; None for a Unix socket."""
        with socket.socket(fileno=os.dup(self._connection.fileno())) as duplicate:
            return None if duplicate.family == socket.AF_UNIX else str(duplicate.getsockname()[0])

    def has_data(self) -> bool:
        """Whether a node has ever appended to the log."""
        query = "SELECT 1 FROM nuntwist_heads WHERE log = %s AND last > 0"
        has_head = self._has_table("nuntwist_heads") and bool(self._run(query, self._log))
        return has_head or self.has_entries_above_head()

    def has_entries_above_head(self) -> bool:
        """Whether the main log or the checkpoint log was restored from a dump without its head."""
        if not self._has_table("nuntwist_heads") or not self._has_table("nuntwist_entries"):
            return False
        logs = (self._log, f"{self._name}/checkpoints")
        return any(self._run(FIND_ABOVE_HEAD, log) for log in logs)

    def is_restoring(self) -> bool:
        """Whether a restore has begun, and has not been completed."""
        query = "SELECT 1 FROM nuntwist_restores WHERE set_name = %s"
        return self._has_table("nuntwist_restores") and bool(self._run(query, self._name))

    def has_lost_writes(self) -> bool:
        """Whether a node has reported a loss that no operator has accepted."""
        query = "SELECT 1 FROM nuntwist_losses WHERE log = %s AND reported > accepted"
        return self._has_table("nuntwist_losses") and bool(self._run(query, self._log))

    def accepted_losses(self) -> int:
        """Return the number of the latest accepted loss; 0 if there is none."""
        query = "SELECT accepted FROM nuntwist_losses WHERE log = %s"
        rows = self._run(query, self._log) if self._has_table("nuntwist_losses") else []
        return int(rows[0][0]) if rows else 0

    def accept_loss(self) -> None:
        """Let the nodes serve the log as it is now."""
        self._run("UPDATE nuntwist_losses SET accepted = reported WHERE log = %s", self._log)

    def lock_for_start(self) -> bool:
        """Keep a restore from beginning; return False if one is running or unfinished."""
        locked = self._run("SELECT pg_try_advisory_lock_shared(%s::bigint)", self._lock)
        return locked == [(True,)] and not self.is_restoring()

    def lock_for_restore(self) -> bool:
        """Keep instances from starting; return False if one is starting, or a restore runs."""
        deadline = time.monotonic() + LOCK_SECONDS
        while self._run("SELECT pg_try_advisory_lock(%s::bigint)", self._lock) != [(True,)]:
            if time.monotonic() > deadline:
                return False
            time.sleep(0.1)
        return True

    def begin_restore(self) -> None:
        """Set the marker that keeps instances from starting."""
        if not self._has_table("nuntwist_restores"):
            self._run(_CREATE)
        self._run("INSERT INTO nuntwist_restores VALUES (%s) ON CONFLICT DO NOTHING", self._name)

    def finish_restore(self) -> None:
        """Remove the marker."""
        self._run("DELETE FROM nuntwist_restores WHERE set_name = %s", self._name)

    def _has_table(self, name: str) -> bool:
        return self._run("SELECT to_regclass(%s)", name) != [(None,)]

    def _run(self, statement: str, *values: object) -> list[Any]:
        try:
            with self._connection.limited():
                cursor = self._connection.execute(statement, values or None)
            return [] if cursor.description is None else cursor.fetchall()
        except psycopg.Error as error:
            raise self._unavailable(error) from None

    def _unavailable(self, error: psycopg.Error) -> PostgresUnavailable:
        reason = self._connector.explain(error).rstrip(".")
        return PostgresUnavailable(f"Cannot use the PostgreSQL of NUN_OPLOG: {reason}.")
