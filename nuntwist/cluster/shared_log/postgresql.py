"""Stores shared logs in tables of PostgreSQL. psycopg blocks, so it runs in threads.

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
the head row locked, so later appends fail until the standby is back. The node therefore waits for a
slow commit while the server responds to the probes of the listening connection.

The table ``nuntwist_losses`` holds the marker of :mod:`nuntwist.cluster.shared_log.losses`. Each
append checks it, and each read returns it, in the same statement.
"""

import hashlib
import math
import threading
import time
from collections.abc import Callable, Generator
from contextlib import closing
from dataclasses import dataclass
from queue import Empty, SimpleQueue
from typing import Any, Final, NamedTuple
from uuid import uuid4

import psycopg
from psycopg.errors import (
    DuplicatePreparedStatement,
    InvalidSqlStatementName,
    OperationalError,
    ReadOnlySqlTransaction,
)
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from zope.interface import implementer

from nuntwist.base.manual import manual
from nuntwist.base.postgresql import (
    SHARED_SESSIONS,
    PostgresConnection,
    PostgresConnector,
    lacks_connections,
)
from nuntwist.errors import EngineRefuses, EngineUnavailable, PostgresUnavailable, StartError
from nuntwist.interfaces import Engine, ILossMarker, ISharedLog, ISharedLogKind, LogPage

READ_BYTES: Final = 1 << 20
"""A read returns no more entries once their total size has reached this many bytes."""
IDLE_SECONDS: Final = 10.0
"""How long the checkpoint log keeps an unused connection. This exceeds the pause after a failed
checkpoint, so that the next attempt can use a connection that was slow to open."""
PROBE_SECONDS: Final = 1.0
"""How often the listening connection polls, which also detects a dead server."""
CONFIRM_SECONDS: Final = 0.5
"""Seconds that a read waits for the writer of an entry to mark it as committed, by raising the
column ``confirmed``. After that the reader does so itself, in case the writer has died."""
FIRST_PAUSE_SECONDS: Final = 0.005
LAST_PAUSE_SECONDS: Final = 0.1
"""Meanwhile, the pause between two reads doubles from the first value to the last."""
ASYNCHRONOUS: Final = (
    "{engine} has only an asynchronous standby, which may lack acknowledged writes. Do not promote"
    " it for this replica set; name it in synchronous_standby_names first."
)
NEW_SERVER: Final = "PostgreSQL has restarted or failed over"
ABOVE_HEAD: Final = (
    "the log has entries above its head, as after a dump was restored under running nodes. Those"
    " entries are not lost. Keep the nodes running, and repair the table nuntwist_heads with the"
    " statement of "
    + manual("operations/engine-runbooks.md", "If a log has entries above its head")
)
FIND_ABOVE_HEAD: Final = """
SELECT 1 FROM (SELECT %s::text AS name) wanted
WHERE (SELECT max(number) FROM nuntwist_entries WHERE log = name)
    > coalesce((SELECT last FROM nuntwist_heads WHERE log = name), 0)
"""
"""Returns a row if a log has entries that its head does not count. No append causes that."""
_logger = Logger()
_REFUSALS: Final = ("25006", "42501", "53100", "54", "23", "P0")
"""The SQLSTATE prefixes with which a working server refuses an append: it is read-only, the role
lacks a privilege, the disk is full, or a limit, a constraint or a trigger objects."""

# The statements below rely on these session settings.
_SESSION: Final = """
SET default_transaction_isolation = 'read committed'; SET client_min_messages = warning;
SET statement_timeout = 0; SET lock_timeout = '4s';
"""
_MARK_SESSION: Final = "SELECT set_config('nuntwist.session', %s, false), pg_backend_pid()"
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
    to_regclass('nuntwist_heads') IS NOT NULL AND to_regclass('nuntwist_losses') IS NOT NULL
"""
# The lock is needed because CREATE TABLE IF NOT EXISTS fails when two sessions run it at once.
_CREATE: Final = """
SELECT pg_advisory_xact_lock(hashtext('nuntwist'));
CREATE TABLE IF NOT EXISTS nuntwist_heads (
    log text PRIMARY KEY, last bigint NOT NULL DEFAULT 0, confirmed bigint NOT NULL DEFAULT 0);
CREATE TABLE IF NOT EXISTS nuntwist_entries (
    log text, number bigint, data bytea NOT NULL, PRIMARY KEY (log, number));
CREATE TABLE IF NOT EXISTS nuntwist_losses (
    log text PRIMARY KEY, reported integer NOT NULL, accepted integer NOT NULL DEFAULT 0)
"""
_ADD_HEAD: Final = """
INSERT INTO nuntwist_heads (log) SELECT %(log)s
WHERE NOT EXISTS (SELECT FROM nuntwist_heads WHERE log = %(log)s) ON CONFLICT DO NOTHING
"""
# An UPDATE that has waited for a row locks it, even if its condition no longer holds. Its commit
# would keep that lock until the standby responds. So a rejected append commits asynchronously; only
# then does this statement return a row.
_APPEND: Final = """
WITH head AS (UPDATE nuntwist_heads SET last = last + 1
    WHERE log = %(log)s AND last = %(after)s::bigint
        AND NOT EXISTS (SELECT FROM nuntwist_losses WHERE log = %(log)s AND reported > accepted)
    RETURNING log, last),
entry AS (INSERT INTO nuntwist_entries SELECT log, last, %(data)b FROM head RETURNING number)
SELECT set_config('synchronous_commit', 'off', true) WHERE NOT EXISTS (SELECT FROM entry)
"""
# Marks an entry as committed, and notifies the other nodes. This statement itself commits
# asynchronously: if it is lost, the next read repeats it. The notification carries only the entry's
# number and no data, because any PostgreSQL role that can connect may listen to it or forge it.
_CONFIRM: Final = """
WITH head AS (UPDATE nuntwist_heads SET confirmed = %(number)s::bigint
    WHERE log = %(log)s AND confirmed < %(number)s::bigint RETURNING confirmed)
SELECT set_config('synchronous_commit', 'off', true),
    (SELECT pg_notify(%(channel)s, confirmed::text) FROM head)
"""
# If the row is locked, another node is committing, and will confirm the entry.
_REWRITE_HEAD: Final = """
UPDATE nuntwist_heads SET last = last WHERE log = (
    SELECT log FROM nuntwist_heads WHERE log = %(log)s AND confirmed < last FOR UPDATE SKIP LOCKED)
RETURNING last
"""
# The last column tells whether the server works for the connection that makes the calls. A proxy or
# a firewall may have dropped only that one, and its call is then lost, and not slow.
_CONFIRMED: Final = """
SELECT confirmed, coalesce(accepted, 0), EXISTS (SELECT FROM pg_stat_activity
    WHERE pid = %(pid)s::integer AND (state <> 'idle' OR state_change > now() - interval '1 s'))
FROM nuntwist_heads LEFT JOIN nuntwist_losses USING (log) WHERE log = %(log)s
"""
_READ: Final = f"""
SELECT last, confirmed, (reported > accepted) IS TRUE, coalesce(accepted, 0), number, data
FROM nuntwist_heads head LEFT JOIN nuntwist_losses USING (log) LEFT JOIN LATERAL (
    SELECT number, data, sum(length(data)) OVER (ORDER BY number) - length(data) AS before
    FROM nuntwist_entries
    WHERE log = head.log AND number > %(after)s::bigint AND number <= head.confirmed
    ORDER BY number LIMIT %(limit)s::bigint
) batch ON before < {READ_BYTES} WHERE log = %(log)s ORDER BY number
"""
_STORE_LOSS: Final = """
INSERT INTO nuntwist_losses AS stored (log, reported) VALUES (%(log)s, %(number)s::integer)
ON CONFLICT (log) DO UPDATE SET reported = greatest(stored.reported, excluded.reported)
RETURNING reported > accepted
"""
_TRIM: Final = "DELETE FROM nuntwist_entries WHERE log = %(log)s AND number < %(before)s::bigint"


class _Call(NamedTuple):
    """A call that waits for the thread of its log.

    :ivar needs_same_server: whether it fails if the previous call has run on another server. The
        new server may lack entries, and a node verifies its log only after a failed call.
    """

    function: Callable[[], Any]
    result: Deferred[Any]
    needs_same_server: bool


class _Announced(NamedTuple):
    """An entry that the thread of its log reads before the followers are notified of it."""

    number: int


class _Connection:
    """A connection that runs the statements for one log, and reconnects on demand.

    One thread at a time uses it; ``interrupt`` may be called from any.
    """

    def __init__(self, connector: PostgresConnector, log: str) -> None:
        self._connector = connector
        self._channel = "nuntwist_" + hashlib.sha256(log.encode()).hexdigest()[:32]
        self._names = {"log": log, "channel": self._channel}
        self._open: PostgresConnection | None = None
        # psycopg sets up its adapters again unless a cursor repeats its previous statement.
        self._cursors: dict[str, psycopg.Cursor[Any]] = {}
        self._wait_cancelled = False
        self._mark = uuid4().hex
        self.pid = 0  # The id of this connection's process in the server.
        self.probed_at = -math.inf  # When the server last responded to a probe of ``listen``.
        self.has_standby = False  # Whether the server has a synchronous standby.
        self.has_asynchronous_standby = False  # Whether it has only asynchronous ones.

    @property
    def is_open(self) -> bool:
        return self._open is not None

    def connect(self) -> PostgresConnection:
        """Connect unless connected. Each new connection checks its server's durability settings."""
        if self._open is None or self._open.has_ended():
            self.close()
            self._open = self._connector.connect()
            self._open.add_notice_handler(self._noticed)
            with self._open.limited():
                self._prepare(self._open)
        return self._open

    def _prepare(self, connection: psycopg.Connection[Any]) -> None:
        connection.execute(_SESSION)
        ((_, self.pid),) = connection.execute(_MARK_SESSION, [self._mark])
        ((fsync, full_pages, commit, synchronous, standbys, unlogged, created),) = (
            connection.execute(_SETTINGS)
        )
        # With remote_write a standby acknowledges a commit before it has flushed.
        safe_commit = commit in ("on", "remote_apply") or (commit != "off" and not synchronous)
        # An asynchronous standby is a risk only if the URL lets the node fail over to it.
        may_fail_over = (
            standbys and not synchronous and self._connector.has_several_hosts(connection)
        )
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
        if connection.execute(FIND_ABOVE_HEAD, [self._names["log"]]).fetchone():
            raise EngineUnavailable(ABOVE_HEAD)
        connection.execute(_ADD_HEAD, self._names)

    def check_session(self) -> None:
        """Check that the connection still uses the server session that it has set up, which is not
        so behind a connection pooler such as PgBouncer in transaction mode.

        A pooler assigns an idle session to the next client, so call this after another connection
        was opened. The check runs twice, because a pooler may also rotate through its sessions.

        :raise EngineUnavailable: if the connection now has another server session.
        """
        assert self._open is not None
        with self._open.limited():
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
        if statement not in self._cursors:
            self._cursors[statement] = self._open.cursor(binary=True)
        cursor = self._cursors[statement].execute(statement, self._names | values, prepare=True)
        if self._wait_cancelled:
            raise EngineUnavailable("a commit was cancelled while it waited for the standby")
        return cursor.fetchall() if cursor.rownumber is not None else []

    def listen(self, marker: _LossMarker, main: _Connection) -> Generator[int]:
        """Yield the numbers of confirmed entries until the connection fails.

        :param marker: is told of an accepted loss, because the node may have stopped reading.
        :param main: the connection that makes the calls. A probe counts only if that one works too.
        """
        connection = self.connect()
        with connection.limited():
            connection.execute(f"LISTEN {self._channel}")
        while True:
            self._connector.check(connection, may_be_stale=marker.is_set)
            with connection.limited():
                rows = self.run(_CONFIRMED, pid=main.pid)
            for confirmed, accepted, is_working in rows:
                if is_working:
                    self.probed_at = time.monotonic()
                marker.accepted = accepted
                if confirmed:
                    yield confirmed
            with closing(connection.notifies(timeout=PROBE_SECONDS)) as notifications:
                for notification in notifications:
                    # A node knows the entries that it has confirmed itself.
                    if notification.pid != main.pid:
                        yield int(notification.payload)

    def interrupt(self) -> None:
        """Make the current statement fail in this process, without cancelling it in the server."""
        if (connection := self._open) is not None:
            connection.interrupt()

    def close(self) -> None:
        if self._open is not None:
            self._open.close()
            self._open = None
            self._cursors.clear()

    def explain(self, error: Exception) -> str:
        """Describe an error in one line, without passwords and without the content of rows."""
        if isinstance(error, DuplicatePreparedStatement | InvalidSqlStatementName):
            return SHARED_SESSIONS
        return self._connector.explain(error)


@implementer(ILossMarker)
@dataclass
class _LossMarker:
    """What a log has last read from ``nuntwist_losses``."""

    log: PostgresLog
    is_set: bool = False
    accepted: int = 0

    def store(self, number: int) -> Deferred[None]:
        return self.log.store_loss(number)


@implementer(ISharedLog)
class PostgresLog:
    """A shared log that is stored in PostgreSQL. One thread executes its calls in order, and a
    second listens for notifications."""

    def __init__(
        self,
        connector: PostgresConnector,
        name: str,
        reactor: Any,
        warn: Callable[[], None],
        checkpoints: PostgresLog | None = None,
    ) -> None:
        """Connect, check the settings, and create the log unless it exists.

        :param warn: is called when a later connection finds a new asynchronous standby.
        :param checkpoints: for the main log, the checkpoint log. Its connection trims both, so that
            entries are removed only from the server that has stored their checkpoint.
        :raise EngineUnavailable: if any of these steps fails.
        """
        self._reactor = reactor
        self._warn = warn
        self._name = name
        self._trimmer = checkpoints or self
        self._connection = _Connection(connector, name)
        self._listener = _Connection(connector, name)
        self._calls: SimpleQueue[_Call | _Announced | None] = SimpleQueue()
        self._told = 0  # The number of the last notification that has reached the reactor.
        self._appended = 0
        """The number of an entry that this node has appended but not yet marked as committed in the
        column ``confirmed``; 0 if there is none."""
        self._followers: list[Callable[[int, bytes | None], None]] = []
        self._closed = threading.Event()
        self._is_executing = False  # Whether the statements of a call are running.
        self._server: object = None  # The server that has run the previous call.
        self.loss_marker = _LossMarker(self)
        self._at_start(self._connection.connect)
        self.has_standby = self._connection.has_standby
        self.has_asynchronous_standby = self._connection.has_asynchronous_standby
        threading.Thread(target=self._work, name="postgresql", daemon=True).start()

    def _at_start(self, step: Callable[[], object]) -> None:
        try:
            step()
        except (psycopg.Error, OSError, EngineUnavailable) as error:
            self._connection.close()
            raise EngineUnavailable(self._connection.explain(error)) from error

    def check_session(self) -> None:
        """Detect a pooler that shares sessions. This blocks, and must precede all other calls."""
        self._at_start(self._connection.check_session)

    def disconnect(self) -> None:
        """Give up the connection until the first call. This must precede all calls."""
        self._connection.close()

    def append(self, after: int, data: bytes) -> Deferred[bool]:
        def append() -> bool:
            try:
                accepted = not self._connection.run(_APPEND, after=after, data=data)
            except psycopg.Error as error:
                if (error.sqlstate or "").startswith(_REFUSALS):
                    raise EngineRefuses(f"PostgreSQL: {self._connection.explain(error)}") from None
                raise
            if accepted:
                self._appended = after + 1
            return accepted

        return self._call(append)

    def read(self, after: int, limit: int) -> Deferred[LogPage]:
        return self._call(lambda: self._read(after, limit), needs_same_server=bool(self._followers))

    def _read(self, after: int, limit: int) -> LogPage:
        run = self._connection.run
        awaited = 0
        pause = FIRST_PAUSE_SECONDS
        waited = 0.0
        while rows := run(_READ, after=after, limit=limit):
            last, confirmed, is_marked, accepted = rows[0][:4]
            self.loss_marker.is_set = is_marked
            self.loss_marker.accepted = accepted
            entries = [(number, data) for *_, number, data in rows if number is not None]
            if entries or confirmed >= (awaited or last):
                return LogPage(confirmed, entries)
            awaited = awaited or last
            if waited >= CONFIRM_SECONDS:
                waited = 0.0
                for (number,) in run(_REWRITE_HEAD):
                    run(_CONFIRM, number=number)
            else:
                time.sleep(pause)
                waited += pause
                pause = min(2 * pause, LAST_PAUSE_SECONDS)
        raise EngineUnavailable("the head row of the log was deleted")

    def trim(self, before: int) -> Deferred[None]:
        return self._trimmer.trim_log(self._name, before)

    def trim_log(self, name: str, before: int) -> Deferred[None]:
        """Trim any log over the connection of this one."""

        def trim() -> None:
            self._connection.run(_TRIM, log=name, before=before)

        return self._call(trim)

    def store_loss(self, number: int) -> Deferred[None]:
        """See :meth:`ILossMarker.store`."""

        def store() -> None:
            ((self.loss_marker.is_set,),) = self._connection.run(_STORE_LOSS, number=number)

        return self._call(store)

    def silence(self) -> float:
        """Return the seconds since the server has responded to the listening connection."""
        return time.monotonic() - self._listener.probed_at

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

    def _call[T](self, function: Callable[[], T], needs_same_server: bool = True) -> Deferred[T]:
        result: Deferred[T] = Deferred(self._cancel)
        if self._closed.is_set():
            result.errback(EngineUnavailable("PostgreSQL: the connection is closed"))
        else:
            self._calls.put(_Call(function, result, needs_same_server))
        return result

    def _cancel(self, _: object) -> None:
        # Interrupt whichever call is running: this one, or one that it is queued behind. A
        # connection attempt continues, because it can take longer than any call may.
        if self._is_executing:
            self._connection.interrupt()

    def _next_call(self) -> _Call | _Announced | None:
        try:
            return self._calls.get(timeout=IDLE_SECONDS)
        except Empty:
            if not self._followers:
                self._connection.close()
            return self._calls.get()

    def _work(self) -> None:
        connection = self._connection
        while call := self._next_call():
            if isinstance(call, _Announced):
                self._reactor.callFromThread(self._tell, call.number, self._prefetch(call.number))
                continue
            if call.result.called:
                continue
            try:
                outcome = self._execute(call)
            except EngineRefuses as refusal:
                # Keep the connection: it still serves reads, and a new one could not be set up on a
                # read-only server. The listener interrupts it once another server accepts writes.
                outcome = refusal
            except Exception as error:
                outcome = EngineUnavailable(f"PostgreSQL: {connection.explain(error)}")
                connection.close()
            self._reactor.callFromThread(_fire, call.result, outcome)
            # Confirm the entry after the result is delivered, so that clients do not wait for this.
            if number := self._appended:
                self._appended = 0
                try:
                    connection.run(_CONFIRM, number=number)
                except psycopg.Error, EngineUnavailable:
                    connection.close()
        connection.close()

    def _execute(self, call: _Call) -> object:
        """Connect and run a call. Raise an error only if the connection must be closed."""
        self._is_executing = False
        previous_server = self._server
        if not self._closed.is_set():
            self._server = self._connection.connect().server
            self._note_standby(self._connection.has_asynchronous_standby)
        if self._closed.is_set():
            raise EngineUnavailable("the connection is closed")
        if call.result.called:
            # The call has timed out while connecting, and the next one needs this connection.
            return None
        if call.needs_same_server and previous_server not in (None, self._server):
            return EngineUnavailable(NEW_SERVER)
        self._is_executing = True
        return call.function()

    def _prefetch(self, number: int) -> bytes | None:
        """Return the data of a confirmed entry, or None if the node must read the entry itself.

        This never connects, because only a call can report a new server. If it hangs, the timeout
        of the node's next poll interrupts it.
        """
        if not self._connection.is_open:
            return None
        self._is_executing = True
        try:
            return dict(self._read(number - 1, 1).entries).get(number)
        except Exception:
            # The node's own read reports the error if it lasts.
            self._connection.close()
            return None

    def _note_standby(self, is_asynchronous: bool) -> None:
        if is_asynchronous and not self.has_asynchronous_standby:
            self._reactor.callFromThread(self._warn)
        self.has_asynchronous_standby = is_asynchronous

    def _listen(self) -> None:
        has_warned = False
        while not self._closed.is_set():
            try:
                numbers = self._listener.listen(self.loss_marker, self._connection)
                with closing(self._listener), closing(numbers):
                    for number in numbers:
                        if self._closed.is_set():
                            return
                        has_warned = False
                        self._announce(number)
            except (psycopg.Error, OSError, EngineUnavailable, ValueError) as error:
                # The node also polls the log, and so reports all other failures itself.
                if lacks_connections(error) and not has_warned:
                    has_warned = True
                    self._reactor.callFromThread(_warn_of_delay, self._listener.explain(error))
            self._closed.wait(PROBE_SECONDS / 4)

    def _announce(self, number: int) -> None:
        """Notify the followers. If the previous notification has reached them, read the entry
        first, which saves them a call and so a pass through the reactor. Otherwise they will read
        several entries in one call."""
        if number == self._told + 1 and self._calls.empty():
            self._calls.put(_Announced(number))
        else:
            self._reactor.callFromThread(self._tell, number, None)

    def _tell(self, number: int, data: bytes | None) -> None:
        self._told = number
        for tell in self._followers:
            tell(number, data)


def _warn_of_delay(why: str) -> None:
    _logger.warn("changes arrive late while this node waits for PostgreSQL: {why}", why=why)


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
            connector = PostgresConnector(url, "NUN_OPLOG")
        except ValueError as error:
            raise StartError(str(error)) from None
        parameters = connector.parameters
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
            # Both logs are on the same server, so only the main one warns about its standby.
            checkpoints = PostgresLog(connector, f"{set_name}/checkpoints", reactor, lambda: None)
            logs.append(checkpoints)
            entries = PostgresLog(connector, f"{set_name}/entries", reactor, warn, checkpoints)
            logs.append(entries)
            for log in logs:
                log.check_session()
        except EngineUnavailable as error:
            close()
            may_pass = isinstance(error.__cause__, OperationalError | ReadOnlySqlTransaction)
            kind = PostgresUnavailable if may_pass else StartError
            raise kind(f"Cannot use {description}: {str(error).rstrip('.')}.") from None
        # Most nodes never need the checkpoint log, and a small server has few connections.
        checkpoints.disconnect()
        warning = (
            f"{description} has no synchronous standby. If its disk is lost, so are acknowledged"
            " writes; use a single server for development only."
        )
        if entries.has_asynchronous_standby:
            warning = ASYNCHRONOUS.format(engine=description)
        warnings = [] if entries.has_standby else [warning]
        return Engine(
            entries, checkpoints, close, description, warnings, entries.loss_marker, entries.silence
        )


KIND: Final = PostgresKind()
