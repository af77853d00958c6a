"""Keeps a few SQLite connections open between requests, for any thread to use.

Opening the database costs more than the queries for a token. Django's ``CONN_MAX_AGE`` would keep a
connection in each thread, which takes too much memory.
"""

from contextlib import suppress
from queue import Empty, Full, LifoQueue
from sqlite3 import Connection
from typing import Any, Final, override

from django.db.backends.sqlite3 import base

MAX_IDLE: Final = 16
"""The most connections that stay open. No request waits for one; it opens another instead."""
_idle = LifoQueue[Connection](MAX_IDLE)


class DatabaseWrapper(base.DatabaseWrapper):
    """One thread's access to the database. A process may use this backend for only one file."""

    @override
    def get_new_connection(self, conn_params: Any) -> Any:
        """Return an idle connection, or else a new one."""
        try:
            return _idle.get_nowait()
        except Empty:
            return super().get_new_connection(conn_params)

    def _close(self) -> None:
        """Return the connection to the pool, unless it has a transaction to roll back."""
        if self.in_atomic_block or self.connection.in_transaction:
            self.connection.close()
            return
        try:
            _idle.put_nowait(self.connection)
        except Full:
            self.connection.close()

    def close_pool(self) -> None:
        """Close the idle connections. The last one merges the write-ahead log into the file."""
        with suppress(Empty):
            while True:
                _idle.get_nowait().close()
