"""The PostgreSQL engine, which stores the log of a replica set, tested with real servers."""

import hashlib
import os
import queue
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from signal import SIGCONT, SIGSTOP
from typing import Any
from unittest.mock import patch

import psycopg
import pytest
from twisted.internet import reactor
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import capturedLogs, formatEvent
from twisted.python.failure import Failure

from nuntwist.base import postgresql
from nuntwist.cluster.shared_log import postgresql as postgresql_log
from nuntwist.cluster.shared_log.kinds import open_engine
from nuntwist.errors import EngineUnavailable, PostgresUnavailable, StartError
from nuntwist.interfaces import Engine, LogPage
from nuntwist.programs.serve.stored_set import StoredSet
from nuntwist.testing.conformance.shared_log import SharedLogConformance
from tests.support.inputs.certificates import Authority
from tests.support.processes.fault_proxy import FaultProxy
from tests.support.processes.harness import wait_until
from tests.support.servers.postgresql import PASSWORD, WAITING, Postgres, url_of

DISCONNECT = (
    "SELECT pg_terminate_backend(pid, 9000) FROM pg_stat_activity WHERE usename = 'nuntwist'"
)

CHANNEL = "nuntwist_" + hashlib.sha256(b"set/entries").hexdigest()[:32]
LOCKED = "SELECT pid FROM pg_stat_activity WHERE wait_event_type = 'Lock'"


class Caller:
    """A substitute for the reactor that lets a test block until a call has completed."""

    def __init__(self, stack: ExitStack) -> None:
        self.stack = stack
        self._calls: queue.SimpleQueue[Any] = queue.SimpleQueue()

    def callFromThread(self, function: Callable[..., None], *arguments: object) -> None:
        self._calls.put((function, arguments))

    def open(self, url: str) -> Engine:
        return self.stack.enter_context(closing(open_engine(url, "set", self)))

    def until(self, condition: Callable[[], object]) -> None:
        while not condition():
            function, arguments = self._calls.get(timeout=30)
            function(*arguments)

    def wait_for_pending(self, count: int) -> None:
        """Wait until that many calls are queued, and run none, as a busy reactor would."""
        wait_until(lambda: self._calls.qsize() >= count, "the calls of the threads")

    def result(self, call: Deferred[Any]) -> Any:
        results: list[Any] = []
        call.addBoth(results.append)
        self.until(lambda: results)
        return results[0].raiseException() if isinstance(results[0], Failure) else results[0]

    def cancel(self, call: Deferred[Any]) -> None:
        call.cancel()
        with pytest.raises(CancelledError):
            self.result(call)


@pytest.fixture
def caller() -> Iterator[Caller]:
    with ExitStack() as stack:
        yield Caller(stack)


@pytest.fixture(scope="module")
def server() -> Iterator[Postgres]:
    with Postgres() as server:
        yield server


@pytest.fixture(scope="module")
def running_pair() -> Iterator[tuple[Postgres, Postgres]]:
    with Postgres() as primary, primary.add_standby() as standby:
        yield primary, standby


@pytest.fixture
def pair(running_pair: tuple[Postgres, Postgres]) -> Iterator[tuple[Postgres, Postgres]]:
    yield running_pair
    running_pair[1].resume()
    # The creation of the tables may have waited for the standby. Without its lock, they could
    # appear in the middle of this statement, which would then drop only the second one.
    running_pair[0].sql(
        "SELECT pg_advisory_xact_lock(hashtext('nuntwist'));"
        " DROP TABLE IF EXISTS nuntwist_heads, nuntwist_entries"
    )


def refusal(url: str) -> str:
    """Return the reason why a URL is refused, and check that the traceback has no password."""
    with pytest.raises(StartError) as raised:
        open_engine(url, "set", None)
    assert "s3cret" not in "".join(traceback.format_exception(raised.value))
    return str(raised.value)


class TestWithAStandby(SharedLogConformance):
    reactor = reactor

    @pytest.fixture(autouse=True)
    def _servers(self, pair: tuple[Postgres, Postgres]) -> None:
        self.url = url_of(pair[1].port, pair[0].port)

    def open(self, set_name: str) -> Engine:
        return open_engine(self.url, set_name, reactor)


def test_only_a_single_server_gets_a_warning(
    server: Postgres, pair: tuple[Postgres, Postgres], caller: Caller
) -> None:
    engine = caller.open(server.url)
    assert engine.description == f"PostgreSQL at 127.0.0.1, port {server.port}, database nuntwist"
    assert ["no synchronous standby" in warning for warning in engine.warnings] == [True]
    assert not caller.open(pair[0].url).warnings


def test_several_nodes_create_the_tables_at_once(server: Postgres, caller: Caller) -> None:
    for _ in range(3):
        server.sql("DROP TABLE IF EXISTS nuntwist_heads, nuntwist_entries")
        with ThreadPoolExecutor(6) as pool:
            list(pool.map(caller.open, [server.url] * 6))
        assert server.sql("SELECT count(*) FROM nuntwist_heads") == [(2,)]


@pytest.mark.parametrize("name", ["fsync", "full_page_writes"])
def test_a_setting_that_loses_entries_is_refused(
    server: Postgres, caller: Caller, name: str
) -> None:
    log = caller.open(server.url).entries
    server.configure(name, "off")
    caller.stack.callback(server.configure, name, "on")
    assert f"{name} is off" in refusal(server.url)
    # Cut the open connections: a running node must detect the unsafe setting when it reconnects.
    server.sql(DISCONNECT)
    with pytest.raises(EngineUnavailable, match=f"{name} is off"):
        caller.result(log.append(0, b"a"))


def test_a_connection_that_ended_while_it_was_idle_fails_no_call(
    server: Postgres, caller: Caller
) -> None:
    log = caller.open(server.url).checkpoints
    server.crash()
    server.start()
    assert caller.result(log.read(1000, 1)).entries == []


def test_a_start_may_be_repeated_while_the_server_is_read_only(server: Postgres) -> None:
    with pytest.raises(PostgresUnavailable, match="read-only"):
        open_engine(f"{server.url}?options=-cdefault_transaction_read_only%3Don", "set", None)


def test_a_read_only_server_is_refused_if_another_host_may_have_replaced_it(
    server: Postgres, free_port: int
) -> None:
    url = f"{url_of(server.port, free_port)}?options=-cdefault_transaction_read_only%3Don"
    with pytest.raises(psycopg.OperationalError, match="read-only"):
        postgresql.PostgresConnector(url, "NUN_OPLOG").connect()


def test_the_checkpoint_log_closes_its_idle_connection(
    server: Postgres, caller: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = caller.open(f"{server.url}?application_name=idler").checkpoints
    monkeypatch.setattr("nuntwist.cluster.shared_log.postgresql.IDLE_SECONDS", 0.0)
    ((began,),) = server.sql("SELECT now()")
    caller.result(log.read(1000, 1))
    newer = f"application_name = 'idler' AND backend_start > '{began}'"
    wait_until(
        lambda: not server.sql(f"SELECT pid FROM pg_stat_activity WHERE {newer}"),
        "the end of the connection",
    )


def test_a_checkpoint_is_not_continued_on_another_server(server: Postgres, caller: Caller) -> None:
    engine = caller.open(server.url)
    for step in (partial(engine.checkpoints.append, 1000, b"a"), partial(engine.entries.trim, 1)):
        caller.result(engine.checkpoints.read(0, 1))
        server.crash()
        server.start()
        with pytest.raises(EngineUnavailable, match="has restarted or failed over"):
            caller.result(step())


@pytest.mark.parametrize("value", ["off", "local", "remote_write"])
def test_an_unsafe_value_of_synchronous_commit_is_refused(
    pair: tuple[Postgres, Postgres], value: str
) -> None:
    url = f"{pair[0].url}?options=-csynchronous_commit%3D{value}"
    assert f"synchronous_commit is {value}" in refusal(url)


def test_an_unlogged_table_is_refused(pair: tuple[Postgres, Postgres], caller: Caller) -> None:
    caller.open(pair[0].url)
    pair[0].sql("ALTER TABLE nuntwist_entries SET UNLOGGED")
    assert "the table nuntwist_entries is unlogged" in refusal(pair[0].url)


def test_a_standby_in_the_url_must_be_synchronous_and_is_not_used(
    pair: tuple[Postgres, Postgres], caller: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    primary, standby = pair
    assert "hot standby mode" in refusal(standby.url)
    primary.configure("synchronous_standby_names", "")
    caller.stack.callback(primary.configure, "synchronous_standby_names", "*")
    assert "synchronous_standby_names is empty" in refusal(url_of(primary.port, standby.port))
    monkeypatch.setenv("PGHOST", "127.0.0.1,127.0.0.1")
    monkeypatch.setenv("PGPORT", f"{primary.port},{standby.port}")
    assert "synchronous_standby_names is empty" in refusal(url_of())


def test_an_asynchronous_standby_of_a_single_host_only_causes_a_warning(
    pair: tuple[Postgres, Postgres], caller: Caller
) -> None:
    primary, standby = pair
    log = caller.open(primary.url).entries
    of_both = caller.open(url_of(primary.port, standby.port)).entries
    primary.configure("synchronous_standby_names", "")
    caller.stack.callback(primary.configure, "synchronous_standby_names", "*")
    with capturedLogs() as events:
        for after in range(2):
            primary.sql(DISCONNECT)
            assert caller.result(log.append(after, b"a")) is True
    (warning,) = caller.open(primary.url).warnings
    assert "only an asynchronous standby" in warning
    assert [formatEvent(event) for event in events] == [warning]
    with pytest.raises(EngineUnavailable, match="names several hosts"):
        caller.result(of_both.append(2, b"a"))


@pytest.mark.parametrize("in_turn", [False, True])
@pytest.mark.parametrize("mode", ["transaction", "statement"])
def test_a_pooler_that_shares_sessions_is_refused(
    server: Postgres, mode: str, in_turn: bool
) -> None:
    with server.pooler(f"pool_mode = {mode}", f"server_round_robin = {in_turn:d}") as url:
        # Run two transactions at once, so that PgBouncer has two server sessions to choose from.
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(partial(run_through, url), ["SELECT pg_sleep(0.2)"] * 2))
        assert "PgBouncer in transaction or statement mode" in refusal(url)


def run_through(url: str, statement: str) -> None:
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(statement)


def test_a_pooler_in_session_mode_works(pair: tuple[Postgres, Postgres], caller: Caller) -> None:
    with pair[0].pooler("pool_mode = session") as url:
        log, notifications = caller.open(url).entries, []
        log.follow(lambda number, _: notifications.append(number))
        assert caller.result(log.append(0, b"a")) is True
        caller.until(lambda: notifications)


class Followed:
    """A log with a follower, whose reactor runs only in :meth:`received`. It has two entries."""

    def __init__(self, url: str, caller: Caller) -> None:
        self._caller = caller
        self._writer = caller.open(url).entries
        self.reactor = Caller(caller.stack)
        self.log = self.reactor.open(url).entries
        self.notifications: dict[int, bytes | None] = {}
        self.append(1, b"a")
        # This waits for the confirmation, so that only the probe announces the first entry.
        caller.result(self._writer.read(0, 1))
        self.log.follow(self.notifications.__setitem__)
        self.received(1)
        self.append(2, b"b")
        self.received(2)

    def append(self, number: int, data: bytes) -> None:
        assert self._caller.result(self._writer.append(number - 1, data))

    def received(self, number: int) -> bytes | None:
        self.reactor.until(lambda: number in self.notifications)
        return self.notifications[number]


@pytest.fixture
def followed(
    pair: tuple[Postgres, Postgres], caller: Caller, monkeypatch: pytest.MonkeyPatch
) -> Followed:
    """Return a followed log whose listening connection probes only once."""
    monkeypatch.setattr(postgresql_log, "PROBE_SECONDS", 300.0)
    return Followed(pair[0].url, caller)


def test_an_entry_is_announced_with_its_data(followed: Followed) -> None:
    assert followed.received(2) == b"b"


def test_entries_are_announced_without_data_until_a_call_has_reconnected(
    followed: Followed, pair: tuple[Postgres, Postgres]
) -> None:
    pair[0].sql(f"{DISCONNECT} AND query LIKE '%LATERAL%'")
    for number in (3, 4):
        followed.append(number, b"c")
        assert followed.received(number) is None
    followed.reactor.result(followed.log.read(4, 1))
    followed.append(5, b"e")
    assert followed.received(5) == b"e"


def test_a_log_works_again_after_it_had_no_memory_for_an_announced_entry(
    followed: Followed,
) -> None:
    with patch.object(followed.log, "_read", side_effect=MemoryError):
        followed.append(3, b"c")
        assert followed.received(3) is None
    assert followed.reactor.result(followed.log.read(2, 1)) == LogPage(3, [(3, b"c")])


def test_a_cancelled_poll_interrupts_the_read_of_an_announced_entry(
    followed: Followed, pair: tuple[Postgres, Postgres]
) -> None:
    with psycopg.connect(pair[0].url) as other:
        other.execute("LOCK nuntwist_entries")
        pair[0].sql(f"NOTIFY {CHANNEL}, '3'")
        wait_until(lambda: pair[0].sql(LOCKED), "the read")
        ((pid,),) = pair[0].sql(LOCKED)
        # A stopped process cannot end the read with its lock timeout.
        os.kill(pid, SIGSTOP)
        try:
            followed.reactor.cancel(followed.log.read(2, 1))
            assert followed.received(3) is None
        finally:
            os.kill(pid, SIGCONT)


def test_only_one_entry_waits_for_a_busy_reactor(followed: Followed) -> None:
    followed.append(3, b"c")
    followed.reactor.wait_for_pending(1)
    followed.append(4, b"d")
    followed.reactor.wait_for_pending(2)
    assert (followed.received(3), followed.received(4)) == (b"c", None)


def test_a_node_is_not_notified_of_its_own_entry(followed: Followed) -> None:
    assert followed.reactor.result(followed.log.append(2, b"c"))
    followed.reactor.result(followed.log.read(2, 1))
    followed.append(4, b"d")
    followed.received(4)
    assert 3 not in followed.notifications


def test_a_forged_notification_reveals_no_unconfirmed_entry(
    followed: Followed, pair: tuple[Postgres, Postgres]
) -> None:
    pair[0].sql("INSERT INTO nuntwist_entries VALUES ('set/entries', 3, 'unsafe')")
    pair[0].sql(f"NOTIFY {CHANNEL}, '3'")
    assert followed.received(3) is None


def test_errors_show_no_password(server: Postgres, free_port: int) -> None:
    assert "authentication failed" in refusal(server.url.replace(PASSWORD, "s3cret-but-wrong"))
    assert "Connection refused" in refusal(url_of(free_port))
    for password in ("a@s3cret", "s3cret/a", "1/s3cret", "s3cret%zz", "s3cret%ff"):
        assert "not a valid URL" in refusal(server.url.replace(PASSWORD, password))
    for query in ("password=s3cret@a", "password=a&s3cret"):
        assert "not a valid URL" in refusal(f"postgresql://127.0.0.1?{query}")


def test_tls_verifies_the_server(server: Postgres, caller: Caller, tmp_path: Path) -> None:
    authority, other = Authority(tmp_path / "ours"), Authority(tmp_path / "other", "other")
    server.use_tls(*authority.issue(tmp_path))
    url = f"{server.url}?sslmode=verify-full&sslrootcert="
    assert "certificate verify failed" in refusal(f"{url}{other.file}")
    log = caller.open(f"{url}{authority.file}").checkpoints
    assert caller.result(log.append(0, b"a")) is True


@pytest.mark.parametrize("end", ["closed", "cancelled", "terminated", "restart"])
def test_an_entry_that_the_standby_lacks_is_neither_read_nor_announced(
    pair: tuple[Postgres, Postgres], caller: Caller, end: str
) -> None:
    primary, standby = pair
    log, reader = caller.open(primary.url).entries, caller.open(primary.url).entries
    notifications: list[int] = []
    reader.follow(lambda number, _: notifications.append(number))
    assert caller.result(log.append(0, b"safe"))
    caller.until(lambda: notifications)
    caller.result(reader.read(0, 10))
    standby.pause()
    append = log.append(1, b"unsafe")
    wait_until(lambda: primary.sql(WAITING), "the commit")
    if end == "closed":
        caller.cancel(append)
        # The commit still waits for the standby, so a retry of the append can only time out.
        with pytest.raises(EngineUnavailable, match="lock timeout"):
            caller.result(log.append(1, b"unsafe"))
        assert caller.result(log.read(1, 10)) == LogPage(1, [])
        standby.resume()
        assert caller.result(log.append(1, b"unsafe")) is False
        reading = log.read(1, 10)
    else:
        if end == "restart":
            primary.crash()
            primary.start()
            # A node must verify its log after this, which it does after a failed call.
            with pytest.raises(EngineUnavailable, match="has restarted or failed over"):
                caller.result(reader.read(0, 10))
        else:
            signal = "cancel" if end == "cancelled" else "terminate"
            primary.sql(f"SELECT pg_{signal}_backend(pid) FROM ({WAITING}) waiting")
        with pytest.raises(EngineUnavailable):
            caller.result(append)
        caller.result(log.read(0, 1))
        visible = "SELECT max(number) FROM nuntwist_entries"
        wait_until(lambda: primary.sql(visible) == [(2,)], "the row that no standby has")
        assert caller.result(reader.read(0, 10)) == LogPage(1, [(1, b"safe")])
        # When its append is refused, a node reads the entry that is already at that log index. That
        # read must not return until the standby has the entry too.
        assert caller.result(log.append(1, b"unsafe")) is False
        reading = log.read(1, 10)
        wait_until(lambda: primary.sql(WAITING), "the commit of the reader")
        assert caller.result(reader.read(0, 10)) == LogPage(1, [(1, b"safe")])
        assert not reading.called
        assert set(notifications) == {1}
        standby.resume()
    assert caller.result(reading) == LogPage(2, [(2, b"unsafe")])
    caller.until(lambda: 2 in notifications)


def test_only_one_reader_commits_for_an_appender_that_has_gone(
    pair: tuple[Postgres, Postgres], caller: Caller
) -> None:
    primary, standby = pair
    logs = [caller.open(primary.url).entries for _ in range(3)]
    assert caller.result(logs[0].append(0, b"a"))
    caller.result(logs[0].read(0, 1))
    standby.pause()
    primary.sql("UPDATE nuntwist_heads SET confirmed = 0")
    reads = [log.read(0, 1) for log in logs]
    long_wait = f"{WAITING} AND query_start < now() - interval '1.5 s'"
    wait_until(lambda: primary.sql(long_wait), "the commit of a reader")
    assert (len(primary.sql(WAITING)), primary.sql(LOCKED)) == (1, [])
    standby.resume()
    assert [caller.result(read) for read in reads] == [LogPage(1, [(1, b"a")])] * 3


def test_an_append_that_loses_a_race_does_not_wait_for_the_standby(
    pair: tuple[Postgres, Postgres], caller: Caller
) -> None:
    primary, standby = pair
    winner, loser = (caller.open(primary.url).entries for _ in range(2))
    standby.pause()
    winner.append(0, b"a").addErrback(lambda _: None)
    wait_until(lambda: primary.sql(WAITING), "the commit")
    rejected = loser.append(0, b"b")
    wait_until(lambda: primary.sql(LOCKED), "the second append")
    primary.sql(f"SELECT pg_cancel_backend(pid) FROM ({WAITING}) waiting")
    assert caller.result(rejected) is False


def test_probes_count_only_while_the_server_works_for_the_main_connection(
    pair: tuple[Postgres, Postgres], caller: Caller
) -> None:
    """To the server, a connection whose call was lost on the way looks idle."""
    primary, standby = pair
    engine = caller.open(primary.url)
    engine.entries.follow(lambda number, data: None)
    standby.pause()
    append = engine.entries.append(0, b"a")
    long_wait = f"{WAITING} AND query_start < now() - interval '2.5 s'"
    wait_until(lambda: primary.sql(long_wait) and engine.silence() < 1.0, "a probe")
    standby.resume()
    assert caller.result(append)
    wait_until(lambda: engine.silence() > 3.0, "the probes to stop counting")


def test_startup_fails_with_a_timeout_when_the_standby_hangs(
    pair: tuple[Postgres, Postgres], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(postgresql, "RESPONSE_SECONDS", 0.5)
    pair[1].pause()
    assert "waits for its standby" in refusal(pair[0].url)


def test_the_engine_switches_from_a_hanging_server_to_the_promoted_standby(caller: Caller) -> None:
    with Postgres() as primary, primary.add_standby() as standby:
        log = caller.open(url_of(primary.port, standby.port)).entries
        notifications: list[int] = []
        log.follow(lambda number, _: notifications.append(number))
        assert caller.result(log.append(0, b"a"))
        caller.until(lambda: notifications)
        primary.pause()
        hanging = log.append(1, b"b")
        standby.promote()
        standby.configure("synchronous_standby_names", "")
        caller.cancel(hanging)
        # The cancelled call may have been the one that reports the new server.
        with suppress(EngineUnavailable):
            caller.result(log.read(0, 1))
        assert caller.result(log.append(1, b"c"))
        assert caller.result(log.read(0, 10)) == LogPage(2, [(1, b"a"), (2, b"c")])
        caller.until(lambda: 2 in notifications)


def test_a_connection_is_kept_although_its_call_has_timed_out(
    server: Postgres, caller: Caller
) -> None:
    proxy = caller.stack.enter_context(closing(FaultProxy(server.port)))
    log = caller.open(f"{url_of(proxy.port)}?connect_timeout=60").checkpoints
    before = proxy.accepted
    proxy.switch("delays")
    reading = log.read(1000, 1)
    wait_until(lambda: proxy.accepted > before, "the connection attempt")
    caller.cancel(reading)
    proxy.switch("open")
    assert caller.result(log.read(1000, 1)).entries == []
    assert proxy.accepted == before + 1


def test_a_closed_engine_does_not_connect_for_its_queued_calls(
    server: Postgres, caller: Caller
) -> None:
    proxy = caller.stack.enter_context(closing(FaultProxy(server.port)))
    engine = caller.open(f"{url_of(proxy.port)}?connect_timeout=60")
    before = proxy.accepted
    proxy.switch("delays")
    reads = [engine.checkpoints.read(1000, 1) for _ in range(2)]
    wait_until(lambda: proxy.accepted > before, "the connection attempt")
    engine.close()
    proxy.switch("open")
    for reading in reads:
        with pytest.raises(EngineUnavailable, match="the connection is closed"):
            caller.result(reading)
    assert proxy.accepted == before + 1


def test_only_the_first_connection_waits_for_a_silent_host(
    server: Postgres, caller: Caller
) -> None:
    silent = caller.stack.enter_context(closing(FaultProxy(server.port)))
    silent.switch("drops")
    engine = caller.open(url_of(silent.port, server.port))
    assert caller.result(engine.checkpoints.read(1000, 1)).entries == []
    assert silent.accepted == 1


def test_a_node_that_only_reads_leaves_an_old_primary_that_is_read_only(caller: Caller) -> None:
    with Postgres() as primary, primary.add_standby() as standby:
        url = url_of(primary.port, standby.port)
        reader = caller.open(url).entries
        notifications: list[int] = []
        reader.follow(lambda number, _: notifications.append(number))
        assert caller.result(caller.open(url).entries.append(0, b"a"))
        caller.until(lambda: notifications)
        primary.configure("default_transaction_read_only", "on")
        standby.promote()
        standby.configure("synchronous_standby_names", "")
        assert caller.result(caller.open(url).entries.append(1, b"b"))

        def has_new_entry() -> bool:
            with suppress(EngineUnavailable):
                return bool(caller.result(reader.read(1, 10)).entries)
            return False

        wait_until(has_new_entry, "the entry of the new primary")
        caller.until(lambda: 2 in notifications)


def test_the_loss_marker_stops_appends_until_it_is_accepted(
    pair: tuple[Postgres, Postgres], caller: Caller
) -> None:
    marker = caller.open(pair[0].url).loss_marker
    other = caller.open(pair[0].url)
    caller.result(marker.store(1))
    assert caller.result(other.entries.append(0, b"a")) is False
    caller.result(other.entries.read(0, 1))
    assert other.loss_marker.is_set
    with StoredSet(pair[0].url, "set") as stored:
        assert not stored.is_restoring()
        stored.accept_loss()
    caller.result(marker.store(1))
    assert caller.result(other.entries.append(0, b"a")) is True


@pytest.mark.parametrize("log", ["entries", "checkpoints"])
def test_entries_without_a_head_stop_only_their_own_replica_set(
    pair: tuple[Postgres, Postgres], caller: Caller, log: str
) -> None:
    url = pair[0].url
    caller.open(url)
    pair[0].sql(f"INSERT INTO nuntwist_entries VALUES ('other/{log}', 7, '')")
    with pytest.raises(StartError, match="entries above its head"):
        open_engine(url, "other", None)
    with StoredSet(url, "other") as other, StoredSet(url, "set") as own:
        assert other.has_entries_above_head()
        assert other.has_data()
        assert not own.has_entries_above_head()
    caller.open(url)
