"""Stores shared logs in two tables of PostgreSQL. psycopg blocks, so it runs in threads.

Each log has a head row. An append is one statement that compares and updates the column ``last``
and inserts the entry. The primary key of the entries alone would not stop a deposed primary,
because trimming frees old numbers.

A commit waits for the synchronous standby, and its rows are invisible meanwhile. But they become
visible without the standby if the wait is cancelled, its process is terminated, or the server
restarts; a promotion of the standby would then lose them. So a visible entry is not necessarily
committed. The node that has seen its commit succeed raises the column ``confirmed`` afterwards and
notifies the followers, and a read returns nothing above that column. If the appender has died in
between, a reader commits a write of its own: a standby that has it also has everything before it.

Cancelling a call only closes its connection. In the server the commit continues to wait and keeps
the head row locked, so later appends fail until the standby is back.
"""

from __future__ import annotations

import hashlib
import os
import socket
import threading
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager, suppress
from queue import SimpleQueue
from typing import Any, Final, TypeVar
from uuid import uuid4

import psycopg
from psycopg.errors import DuplicatePreparedStatement, InvalidSqlStatementName
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from zope.interface import implementer

from nuntwist.base.postgresql import SERVER_KEEPALIVES, SHARED_SESSIONS, explain, parse_url
from nuntwist.errors import EngineRefuses, EngineUnavailable, StartError
from nuntwist.interfaces import Engine, ISharedLog, ISharedLogKind, LogPage

_T = TypeVar("_T")

READ_BYTES: Final = 1 << 20
"""A read returns no more entries once their total size has reached this many bytes."""
RESPONSE_SECONDS: Final = 5.0
"""The timeout, in seconds, for the SQL statements that set up a connection or listen for
notifications. They need their own timeout because no caller cancels them."""
PROBE_SECONDS: Final = 1.0
"""How often the listening connection polls, which also detects a dead server."""
CONFIRM_SECONDS: Final = 0.005
"""Seconds that a read waits for the writer of an entry to mark it as committed, by raising the
column ``confirmed``. After that the reader does so itself, in case the writer has died."""
ASYNCHRONOUS: Final = (
    "{engine} has only an asynchronous standby, which may lack acknowledged writes. Do not promote"
    " it for this replica set; name it in synchronous_standby_names first."
)
_logger = Logger()
_REFUSALS: Final = ("25006", "42501", "53100", "54", "23", "P0")
"""The SQLSTATE prefixes with which a working server refuses an append: it is read-only, the role
lacks a privilege, the disk is full, or a limit, a constraint or a trigger objects."""

# The statements below rely on these session settings.
_SESSION: Final = f"""
SET default_transaction_isolation = 'read committed'; SET client_min_messages = warning;
SET statement_timeout = 0; SET lock_timeout = '3s';
{SERVER_KEEPALIVES}
"""
_MARK_SESSION: Final = "SELECT set_config('nuntwist.session', %s, false)"
_SESSION_MARK: Final = "SELECT current_setting('nuntwist.session', true)"
# This query needs no privileges. A WAL sender without a database serves a standby or a backup.
_SETTINGS: Final = """
SELECT current_setting('fsync'), current_setting('full_page_writes'),
    set_config('synchronous_commit', current_setting('synchronous_commit'), false),
    current_setting('synchronous_standby_names') <> '',
    EXISTS (SELECT FROM pg_stat_replication r JOIN pg_stat_activity a USING (pid)
        WHERE a.datid IS NULL AND r.application_name NOT IN ('pg_basebackup', 'pg_receivewal')),
    ARRAY (SELECT relname::text FROM pg_class WHERE relpersistence <> 'p'
        AND oid IN (to_regclass('nuntwist_heads'), to_regclass('nuntwist_entries'))),
    to_regclass('nuntwist_heads') IS NOT NULL
"""
# The lock is needed because CREATE TABLE IF NOT EXISTS fails when two sessions run it at once.
_CREATE: Final = """
SELECT pg_advisory_xact_lock(hashtext('nuntwist'));
CREATE TABLE IF NOT EXISTS nuntwist_heads (
    log text PRIMARY KEY, last bigint NOT NULL DEFAULT 0, confirmed bigint NOT NULL DEFAULT 0);
CREATE TABLE IF NOT EXISTS nuntwist_entries (
    log text, number bigint, data bytea NOT NULL, PRIMARY KEY (log, number))
"""
_ADD_HEAD: Final = """
INSERT INTO nuntwist_heads (log) SELECT %(log)s
WHERE NOT EXISTS (SELECT FROM nuntwist_heads WHERE log = %(log)s) ON CONFLICT DO NOTHING
"""
_APPEND: Final = """
WITH head AS (UPDATE nuntwist_heads SET last = last + 1
    WHERE log = %(log)s AND last = %(after)s::bigint RETURNING log, last)
INSERT INTO nuntwist_entries SELECT log, last, %(data)b FROM head RETURNING number
"""
# Marks an entry as committed, and notifies the other nodes. This statement itself commits
# asynchronously: if it is lost, the next read repeats it. The notification carries only the entry's
# number and no data, because any PostgreSQL role that can connect may listen to it or forge it.
_CONFIRM: Final = """
UPDATE nuntwist_heads SET confirmed = %(number)s::bigint
WHERE log = %(log)s AND confirmed < %(number)s::bigint
RETURNING set_config('synchronous_commit', 'off', true), pg_notify(%(channel)s, confirmed::text)
"""
_REWRITE_HEAD: Final = "UPDATE nuntwist_heads SET last = last WHERE log = %(log)s RETURNING last"
_CONFIRMED: Final = "SELECT confirmed FROM nuntwist_heads WHERE log = %(log)s"
_READ: Final = f"""
SELECT last, confirmed, number, data FROM nuntwist_heads head LEFT JOIN LATERAL (
    SELECT number, data, sum(length(data)) OVER (ORDER BY number) - length(data) AS before
    FROM nuntwist_entries
    WHERE log = head.log AND number > %(after)s::bigint AND number <= head.confirmed
    ORDER BY number LIMIT %(limit)s::bigint
) batch ON before < {READ_BYTES} WHERE log = %(log)s ORDER BY number
"""
_TRIM: Final = "DELETE FROM nuntwist_entries WHERE log = %(log)s AND number < %(before)s::bigint"


class _Connection:
    """A connection that runs the statements for one log, and reconnects on demand.

    One thread at a time uses it; ``interrupt`` may be called from any.
    """

    def __init__(self, parameters: dict[str, Any], log: str) -> None:
        self._parameters = parameters
        self._channel = "nuntwist_" + hashlib.sha256(log.encode()).hexdigest()[:32]
        self._names = {"log": log, "channel": self._channel}
        self._open: psycopg.Connection[Any] | None = None
        self._socket: socket.socket | None = None
        """A duplicate of libpq's socket, so that ``interrupt`` never uses a closed descriptor."""
        self._lock = threading.Lock()
        self._wait_cancelled = False
        self._mark = uuid4().hex
        self.has_standby = False  # Whether the server has a synchronous standby.
        self.has_asynchronous_standby = False  # Whether it has only asynchronous ones.

    def connect(self) -> psycopg.Connection[Any]:
        """Connect unless connected. Each new connection checks its server's durability settings."""
        if self._open is None or self._has_ended():
            self.close()
            self._open = psycopg.connect(autocommit=True, **self._parameters)
            self._socket = socket.socket(fileno=os.dup(self._open.fileno()))
            self._open.add_notice_handler(self._noticed)
            with self.limited():
                self._prepare(self._open)
        return self._open

    def _has_ended(self) -> bool:
        """Whether the server has closed the session. A server sends nothing on an idle connection
        unless it is closing it, so any readable data counts as closed."""
        with self._lock:
            try:
                if self._socket is not None:
                    self._socket.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
            except OSError as error:
                return not isinstance(error, BlockingIOError)
        return True

    def _prepare(self, connection: psycopg.Connection[Any]) -> None:
        connection.execute(_SESSION)
        connection.execute(_MARK_SESSION, [self._mark])
        ((fsync, full_pages, commit, synchronous, standbys, unlogged, created),) = (
            connection.execute(_SETTINGS)
        )
        # With remote_write a standby acknowledges a commit before it has flushed.
        safe_commit = commit in ("on", "remote_apply") or (commit != "off" and not synchronous)
        # An asynchronous standby is a risk only if the URL lets the node fail over to it.
        may_fail_over = standbys and not synchronous and self._has_several_hosts(connection)
        faults = {
            "fsync is off": fsync != "on",
            "full_page_writes is off": full_pages != "on",
            f"synchronous_commit is {commit}": not safe_commit,
            "it has a standby, the URL names several hosts, and synchronous_standby_names is"
            " empty": may_fail_over,
        } | {f"the table {name} is unlogged": True for name in unlogged}
        if found := [fault for fault, present in faults.items() if present]:
            raise EngineUnavailable(f"it can lose acknowledged entries: {'; '.join(found)}")
        self.has_standby = synchronous
        self.has_asynchronous_standby = standbys and not synchronous
        if not created:
            connection.execute(_CREATE)
        connection.execute(_ADD_HEAD, self._names)

    def _has_several_hosts(self, connection: psycopg.Connection[Any]) -> bool:
        """Whether the URL lists several hosts, or else the environment or a service file does."""
        used = connection.info.get_parameters()
        return any(
            "," in self._parameters.get(key, os.environ.get(variable, "")) + used.get(key, "")
            for key, variable in (("host", "PGHOST"), ("hostaddr", "PGHOSTADDR"))
        )

    def check_session(self) -> None:
        """Check that the connection still uses the server session that it has set up, which is not
        so behind a connection pooler such as PgBouncer in transaction mode.

        A pooler assigns an idle session to the next client, so call this after another connection
        was opened. The check runs twice, because a pooler may also rotate through its sessions.

        :raise EngineUnavailable: if the connection now has another server session.
        """
        assert self._open is not None
        with self.limited():
            marks = {self._open.execute(_SESSION_MARK).fetchone() for _ in range(2)}
        if marks != {(self._mark,)}:
            raise EngineUnavailable(SHARED_SESSIONS)

    def _noticed(self, notice: psycopg.errors.Diagnostic) -> None:
        # Detect a cancelled wait for the standby by the source function of the warning, because its
        # text is localized and it has no SQLSTATE of its own.
        if notice.source_function == "SyncRepWaitForLSN":
            self._wait_cancelled = True

    def run(self, statement: str, **values: object) -> list[Any]:
        """Run a statement as a transaction on the open connection, and return its rows."""
        assert self._open is not None
        self._wait_cancelled = False
        cursor = self._open.execute(statement, self._names | values, prepare=True, binary=True)
        if self._wait_cancelled:
            raise EngineUnavailable("a commit was cancelled while it waited for the standby")
        return cursor.fetchall() if cursor.rownumber is not None else []

    def listen(self) -> Generator[int]:
        """Yield the numbers of confirmed entries until the connection fails."""
        connection = self.connect()
        with self.limited():
            connection.execute(f"LISTEN {self._channel}")
        while True:
            with self.limited():
                rows = self.run(_CONFIRMED)
            yield from (number for (number,) in rows if number)
            with closing(connection.notifies(timeout=PROBE_SECONDS)) as notifications:
                for notification in notifications:
                    yield int(notification.payload)

    @contextmanager
    def limited(self) -> Iterator[None]:
        """Interrupt the statements of a block if they take too long."""
        timer = threading.Timer(RESPONSE_SECONDS, self.interrupt)
        timer.daemon = True
        timer.start()
        try:
            yield
        except psycopg.OperationalError:
            if timer.finished.is_set() or self._socket is None:
                raise EngineUnavailable("it does not respond, or waits for its standby") from None
            raise
        finally:
            timer.cancel()

    def interrupt(self) -> None:
        """Make the current statement fail in this process, without cancelling it in the server."""
        with self._lock:
            duplicate, self._socket = self._socket, None
        if duplicate is not None:
            with duplicate, suppress(OSError):
                duplicate.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        if self._open is not None:
            self._open.close()
            self._open = None
        self.interrupt()

    def explain(self, error: Exception) -> str:
        """Describe an error in one line, without passwords and without the content of rows."""
        if isinstance(error, DuplicatePreparedStatement | InvalidSqlStatementName):
            return SHARED_SESSIONS
        return explain(error, self._parameters)


@implementer(ISharedLog)
class PostgresLog:
    """A shared log that is stored in PostgreSQL. One thread executes its calls in order, and a
    second listens for notifications."""

    def __init__(
        self, parameters: dict[str, Any], name: str, reactor: Any, warn: Callable[[], None]
    ) -> None:
        """Connect, check the settings, and create the log unless it exists.

        :param warn: is called when a later connection finds a new asynchronous standby.
        :raise EngineUnavailable: if any of these steps fails.
        """
        self._reactor = reactor
        self._warn = warn
        self._connection = _Connection(parameters, name)
        self._listener = _Connection(parameters, name)
        self._calls: SimpleQueue[tuple[Callable[[], Any], Deferred[Any]] | None] = SimpleQueue()
        self._appended = 0
        """The number of an entry that this node has appended but not yet marked as committed in the
        column ``confirmed``; 0 if there is none."""
        self._followers: list[Callable[[int, bytes | None], None]] = []
        self._closed = threading.Event()
        self._at_start(self._connection.connect)
        self.has_standby = self._connection.has_standby
        self.has_asynchronous_standby = self._connection.has_asynchronous_standby
        threading.Thread(target=self._work, name="postgresql", daemon=True).start()

    def _at_start(self, step: Callable[[], object]) -> None:
        try:
            step()
        except (psycopg.Error, OSError, EngineUnavailable) as error:
            self._connection.close()
            raise EngineUnavailable(self._connection.explain(error)) from None

    def check_session(self) -> None:
        """Detect a pooler that shares sessions. This blocks, and must precede all other calls."""
        self._at_start(self._connection.check_session)

    def append(self, after: int, data: bytes) -> Deferred[bool]:
        def append() -> bool:
            try:
                accepted = bool(self._connection.run(_APPEND, after=after, data=data))
            except psycopg.Error as error:
                if (error.sqlstate or "").startswith(_REFUSALS):
                    raise EngineRefuses(f"PostgreSQL: {self._connection.explain(error)}") from None
                raise
            if accepted:
                self._appended = after + 1
            return accepted

        return self._call(append)

    def read(self, after: int, limit: int) -> Deferred[LogPage]:
        return self._call(lambda: self._read(after, limit))

    def _read(self, after: int, limit: int) -> LogPage:
        run = self._connection.run
        awaited = 0
        while rows := run(_READ, after=after, limit=limit):
            last, confirmed = rows[0][:2]
            entries = [(number, data) for _, _, number, data in rows if number is not None]
            if entries or confirmed >= (awaited or last):
                return LogPage(confirmed, entries)
            if awaited:
                for (number,) in run(_REWRITE_HEAD):
                    run(_CONFIRM, number=number)
            else:
                time.sleep(CONFIRM_SECONDS)
            awaited = last
        raise EngineUnavailable("the head row of the log was deleted")

    def trim(self, before: int) -> Deferred[None]:
        def trim() -> None:
            self._connection.run(_TRIM, before=before)

        return self._call(trim)

    def follow(self, tell: Callable[[int, bytes | None], None]) -> None:
        self._followers.append(tell)
        if len(self._followers) == 1:
            threading.Thread(target=self._listen, name="postgresql-listen", daemon=True).start()

    def close(self) -> None:
        """Fail the pending calls, and stop the threads."""
        self._closed.set()
        self._calls.put(None)
        self._connection.interrupt()
        self._listener.interrupt()

    def _call(self, function: Callable[[], _T]) -> Deferred[_T]:
        # Cancelling the Deferred interrupts whichever statement is running: that of this call, or
        # that of an earlier call which this one is queued behind.
        result: Deferred[_T] = Deferred(lambda _: self._connection.interrupt())
        if self._closed.is_set():
            result.errback(EngineUnavailable("PostgreSQL: the connection is closed"))
        else:
            self._calls.put((function, result))
        return result

    def _work(self) -> None:
        connection = self._connection
        while call := self._calls.get():
            function, result = call
            if result.called:
                continue
            try:
                if not self._closed.is_set():
                    connection.connect()
                    self._note_standby(connection.has_asynchronous_standby)
                if self._closed.is_set() or result.called:
                    raise EngineUnavailable("the connection is closed")
                outcome = function()
            except EngineRefuses as refusal:
                # Keep the connection: it still serves reads, and a new one could not be set up on a
                # read-only server.
                outcome = refusal
            except Exception as error:
                outcome = EngineUnavailable(f"PostgreSQL: {connection.explain(error)}")
                connection.close()
            self._reactor.callFromThread(_fire, result, outcome)
            # Confirm the entry after the result is delivered, so that clients do not wait for this.
            if number := self._appended:
                self._appended = 0
                try:
                    connection.run(_CONFIRM, number=number)
                except (psycopg.Error, EngineUnavailable):
                    connection.close()
        connection.close()

    def _note_standby(self, is_asynchronous: bool) -> None:
        if is_asynchronous and not self.has_asynchronous_standby:
            self._reactor.callFromThread(self._warn)
        self.has_asynchronous_standby = is_asynchronous

    def _listen(self) -> None:
        while not self._closed.is_set():
            # Errors can be ignored here, because the node also polls the log and reports failures.
            with (
                suppress(psycopg.Error, OSError, EngineUnavailable, ValueError),
                closing(self._listener),
                closing(self._listener.listen()) as numbers,
            ):
                for number in numbers:
                    if self._closed.is_set():
                        return
                    self._reactor.callFromThread(self._tell, number)
            self._closed.wait(PROBE_SECONDS / 4)

    def _tell(self, number: int) -> None:
        for tell in self._followers:
            tell(number, None)


def _fire(result: Deferred[Any], outcome: object) -> None:
    if result.called:
        return
    if isinstance(outcome, EngineUnavailable):
        result.errback(outcome)
    else:
        result.callback(outcome)


@implementer(ISharedLogKind)
class PostgresKind:
    """Opens ``postgresql://`` URLs, with all parameters that libpq knows."""

    name = "postgresql"

    def open(self, url: str, set_name: str, reactor: object) -> Engine:
        try:
            parameters = parse_url(url, "NUN_OPLOG")
        except ValueError as error:
            raise StartError(str(error)) from None
        description = "PostgreSQL at " + parameters.get("host", "its default host")
        for key, label in (("port", "port"), ("dbname", "database")):
            if parameters.get(key, "").strip(","):
                description += f", {label} {parameters[key]}"
        logs: list[PostgresLog] = []

        def close() -> None:
            for log in logs:
                log.close()

        def warn() -> None:
            _logger.warn(ASYNCHRONOUS, engine=description)

        try:
            # Both logs are on the same server, so only the first one warns about its standby.
            logs.append(PostgresLog(parameters, f"{set_name}/entries", reactor, warn))
            logs.append(PostgresLog(parameters, f"{set_name}/checkpoints", reactor, lambda: None))
            for log in logs:
                log.check_session()
        except EngineUnavailable as error:
            close()
            raise StartError(f"Cannot use {description}: {str(error).rstrip('.')}.") from None
        warning = (
            f"{description} has no synchronous standby. If its disk is lost, so are acknowledged"
            " writes; use a single server for development only."
        )
        if logs[0].has_asynchronous_standby:
            warning = ASYNCHRONOUS.format(engine=description)
        warnings = [] if logs[0].has_standby else [warning]
        return Engine(logs[0], logs[1], close, description, warnings)


KIND: Final = PostgresKind()
