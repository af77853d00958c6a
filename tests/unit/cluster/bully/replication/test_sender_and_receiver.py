"""Log replication to one secondary: divergence, flow control, truncation and rejected records."""

from collections import deque
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nuntwist.base.log_entry import NO_EPOCH, START, Epoch, Position
from nuntwist.cluster.bully.replication.messages import (
    MAX_EPOCHS,
    Append,
    AppendReply,
    LogSummary,
    Truncate,
)
from nuntwist.cluster.bully.replication.receiver import LogReceiver
from nuntwist.cluster.bully.replication.sender import LogSender, common_index, last_index
from nuntwist.errors import CorruptData
from nuntwist.interfaces import Received
from nuntwist.storage.oplog.record import split
from nuntwist.testing import HeapClock, MemoryOplog
from nuntwist.testing.conformance.oplog_entries import all_of, op, run

NUMBER = 9


def log_of(
    *epochs: tuple[int, int], begins: Position | None = None, forgets: bool = False
) -> MemoryOplog:
    """Build a log from pairs of an epoch number and a count of entries, one entry per record."""
    log = MemoryOplog() if forgets else MemoryOplog(1 << 30)
    log.open()
    if begins is not None:
        log.begin_after(begins)
    for number, count in epochs:
        for _ in range(count):
            index = log.last.index + 1
            log.append(Epoch(number, 1), [op(index, b"k", b"%d" % number)])
    return log


def have(log: MemoryOplog, epochs: int = MAX_EPOCHS) -> LogSummary:
    return LogSummary(NUMBER, log.last, tuple(log.latest_epochs(epochs)))


# -- finding where two logs diverge ----------------------------------------------------------------


@pytest.mark.parametrize(
    ("ours", "theirs", "common"),
    [
        ([], [], 0),
        ([(1, 3)], [], 0),
        ([(1, 3)], [(1, 2)], 2),
        ([(1, 3)], [(1, 3)], 3),
        ([(1, 3)], [(1, 5)], 3),
        ([(1, 3), (3, 2)], [(1, 3), (2, 4)], 3),
        ([(1, 3), (3, 2)], [(1, 5), (2, 4)], 3),
        ([(1, 5), (3, 2)], [(1, 3), (2, 4)], 3),
        ([(1, 2), (2, 2), (4, 3)], [(1, 2), (2, 1), (3, 9)], 3),
        ([(1, 2), (2, 9)], [(1, 2), (3, 1)], 2),
        ([(4, 2)], [(1, 2), (3, 1)], 0),
        ([], [(1, 4)], 0),
    ],
)
def test_common_index_returns_the_log_index_after_which_two_logs_diverge(
    ours: list[tuple[int, int]], theirs: list[tuple[int, int]], common: int
) -> None:
    assert common_index(log_of(*ours), have(log_of(*theirs))) == common


REIGN_LISTS = st.lists(st.tuples(st.integers(1, 3), st.integers(1, 4)), max_size=5)


@given(REIGN_LISTS, REIGN_LISTS, REIGN_LISTS, st.integers(1, 6))
def test_common_index_finds_the_last_shared_entry_of_random_logs(
    shared: list[tuple[int, int]],
    ours: list[tuple[int, int]],
    theirs: list[tuple[int, int]],
    reported: int,
) -> None:
    def rising(first: int, step: int, tail: list[tuple[int, int]]) -> list[tuple[int, int]]:
        # Epoch numbers increase, and the two logs share no epoch after they have diverged.
        return [(first + 2 * place + step, count) for place, (_, count) in enumerate(tail)]

    head = rising(1, 0, shared)
    begin = 2 * len(head) + 1
    one, other = log_of(*head, *rising(begin, 0, ours)), log_of(*head, *rising(begin, 1, theirs))
    common = sum(count for _, count in head)
    found = common_index(one, have(other, reported))
    if found is None:
        assert reported < len(head) + len(theirs)
    else:
        assert found == common


def test_there_is_no_common_index_if_the_needed_entries_were_trimmed() -> None:
    log = log_of((1, 5), (2, 5), forgets=True)
    log.forget(7, keep=0)
    assert log.first == 8
    assert common_index(log, have(log_of())) is None
    assert common_index(log, have(log_of((1, 3)))) is None
    assert common_index(log, have(log_of((1, 5), (2, 1)))) is None
    assert common_index(log, have(log_of((1, 5), (2, 2)))) == 7
    assert common_index(log, have(log_of((1, 5), (2, 3), (3, 4)))) == 8


# -- replication to one secondary ------------------------------------------------------------------


class Machine:
    """A fake secondary that consists only of a log.

    :ivar flushed: the last durable log index, or None if every entry is durable at once.
    """

    def __init__(self, log: MemoryOplog) -> None:
        self.log = log
        self.flushed: int | None = None
        self.committed = 0

    @property
    def last(self) -> Position:
        return self.log.last

    @property
    def durable(self) -> int:
        return self.log.last.index if self.flushed is None else self.flushed

    def latest_epochs(self, count: int) -> Sequence[tuple[Epoch, int]]:
        return self.log.latest_epochs(count)

    def follow(self, records: Sequence[Received]) -> None:
        self.log.append_records(records)

    def cut(self, index: int) -> None:
        """Truncate the log after ``index``, by rebuilding it from the earlier records."""
        whole = split(self.log.records(0, 1 << 30), "x")
        self.log = MemoryOplog(1 << 30)
        self.log.open()
        for record in whole:
            if record.entries[-1].index <= index:
                self.log.append_records([record])

    def commit(self, index: int) -> None:
        self.committed = index


class Stream:
    """A LogSender, a LogReceiver, and the messages in flight between them."""

    def __init__(self, ours: MemoryOplog, theirs: MemoryOplog, flow_limit: int = 1 << 20) -> None:
        self.log, self.machine = ours, Machine(theirs)
        self.down: deque[Any] = deque()
        self.up: deque[Any] = deque()
        self.outgoing = LogSender(
            ours,
            NUMBER,
            self.down.append,
            lambda: self.needs_full_sync.append(True),
            HeapClock(),
            flow_limit,
        )
        self.incoming = LogReceiver(self.machine, NUMBER, self.up.append)
        self.needs_full_sync: list[bool] = []
        self.seen: list[Any] = []
        ours.written = self.outgoing.written
        self.incoming.begin()

    def step(self) -> bool:
        """Deliver one message, and return False if none is in flight."""
        if self.up:
            message = self.up.popleft()
            handlers = {
                LogSummary: self.outgoing.start_from,
                AppendReply: self.outgoing.acknowledged,
            }
        elif self.down:
            message = self.down.popleft()
            handlers = {Append: self.incoming.records, Truncate: self.incoming.cut}
        else:
            return False
        self.seen.append(message)
        handlers[type(message)](message)
        return True

    def settle(self) -> None:
        while self.step():
            pass

    def write(self, first: int, count: int = 1, number: int = NUMBER) -> None:
        self.log.append(Epoch(number, 1), run(first, count))

    def equal(self) -> bool:
        return all_of(self.log) == all_of(self.machine.log) and self.log.last == self.machine.last


def test_an_empty_secondary_receives_the_whole_log_and_then_new_entries() -> None:
    stream = Stream(log_of((1, 3), (2, 2)), log_of())
    stream.settle()
    assert stream.outgoing.is_streaming
    assert stream.equal()
    assert (stream.outgoing.appended, stream.outgoing.durable, stream.outgoing.lag) == (5, 5, 0)
    stream.write(6, 3)
    # The new record is sent immediately, with exactly the bytes of the log.
    (records,) = stream.down
    assert records == Append(NUMBER, Position(Epoch(2, 1), 5), 0, stream.log.records(5, 1))
    stream.settle()
    assert stream.equal()


def test_an_up_to_date_secondary_receives_only_an_empty_append() -> None:
    stream = Stream(log_of((1, 3)), log_of((1, 3)))
    stream.settle()
    position = Position(Epoch(1, 1), 3)
    assert [type(one) for one in stream.seen] == [LogSummary, Append, AppendReply]
    assert stream.seen[1] == Append(NUMBER, position, 0, b"")
    # The secondary acknowledges the empty append, so that the primary can count it towards a
    # majority without waiting for the next write.
    assert stream.seen[2] == AppendReply(NUMBER, 3, 3)
    assert stream.equal()


def test_the_divergent_tail_of_a_secondary_is_truncated() -> None:
    stream = Stream(log_of((1, 3), (3, 2)), log_of((1, 3), (2, 4)))
    stream.settle()
    assert Truncate(NUMBER, 3) in stream.seen
    assert stream.equal()


def test_a_secondary_refuses_to_truncate_committed_entries() -> None:
    stream = Stream(log_of((1, 3), (3, 2)), log_of((1, 3), (2, 4)))
    stream.machine.committed = 4
    with pytest.raises(ValueError, match="all entries up to 4 are committed"):
        stream.settle()
    assert stream.machine.last.index == 7


def test_a_secondary_that_lacks_trimmed_entries_needs_a_full_sync() -> None:
    log = log_of((1, 9), forgets=True)
    log.forget(5, keep=0)
    stream = Stream(log, log_of((1, 2)))
    stream.settle()
    assert stream.needs_full_sync
    stream.write(10)
    stream.outgoing.committed(10)
    assert not stream.down


def test_a_secondary_needs_a_full_sync_if_the_log_is_trimmed_while_it_catches_up() -> None:
    stream = Stream(log_of((1, 20), forgets=True), log_of(), flow_limit=300)
    stream.step()
    stream.log.forget(15, keep=0)
    stream.settle()
    assert stream.needs_full_sync
    assert 0 < stream.machine.last.index < 15


def test_the_bytes_in_flight_never_exceed_the_flow_limit() -> None:
    log = log_of((1, 50))
    size = len(log.records(0, 1))
    stream = Stream(log, log_of(), flow_limit=3 * size)
    stream.step()
    under_way = sum(len(one.data) for one in stream.down)
    assert under_way == 3 * size
    # New writes wait in the log, and are not added to the bytes in flight.
    stream.write(51, 2)
    assert sum(len(one.data) for one in stream.down) == under_way
    stream.settle()
    assert stream.equal()
    for message in stream.seen:
        if isinstance(message, Append):
            assert len(message.data) <= 3 * size


@pytest.mark.parametrize(
    ("delay", "takes", "least", "most"),
    [
        # A nearby but slow secondary gets a low limit on bytes in flight, so that heartbeats do not
        # queue behind log records.
        (0.001, 2_000_000, 1 << 17, 400_000),
        # A fast secondary gets the maximum, whether it is near or far.
        (0.001, 80_000_000, 1 << 20, 1 << 20),
        (0.3, 80_000_000, 1 << 20, 1 << 20),
    ],
)
@pytest.mark.many_cases
def test_the_flow_limit_adapts_to_the_speed_of_the_secondary(
    delay: float, takes: float, least: int, most: int
) -> None:
    """``delay`` is the round-trip time in seconds, and ``takes`` the speed in bytes per second."""
    log, now = MemoryOplog(1 << 30), [0.0]
    log.open()
    for first in range(1, 40_001, 100):
        log.append(Epoch(NUMBER, 1), run(first, 100))
    sent: deque[tuple[float, Any]] = deque()
    outgoing = LogSender(
        log,
        NUMBER,
        lambda one: sent.append((now[0], one)),
        lambda: None,
        SimpleNamespace(seconds=lambda: now[0]),
        1 << 20,
    )
    outgoing.start_from(LogSummary(NUMBER, Position(NO_EPOCH, 0), ()))
    under_way: list[int] = []
    free = 0.0
    while sent:
        under_way.append(sum(len(one.data) for _, one in sent))
        at, message = sent.popleft()
        free = max(free, at + delay) + len(message.data) / takes
        now[0] = max(now[0], free)
        index = last_index(message.data)
        outgoing.acknowledged(AppendReply(NUMBER, index, index))
    assert outgoing.appended == 40_000
    steady = under_way[len(under_way) // 2 : len(under_way) * 3 // 4]
    assert least * 0.8 <= max(steady) <= most * 1.1


def test_a_record_larger_than_the_flow_limit_is_sent_alone() -> None:
    stream = Stream(log_of(), log_of(), flow_limit=100)
    stream.settle()
    stream.write(1, 20)
    stream.write(21, 20)
    assert len(stream.down) == 1
    stream.settle()
    assert stream.equal()


def test_a_secondary_reports_entries_as_durable_only_after_its_flush() -> None:
    stream = Stream(log_of(), log_of())
    stream.machine.flushed = 0
    stream.settle()
    stream.write(1, 2)
    stream.settle()
    assert (stream.outgoing.appended, stream.outgoing.durable) == (2, 0)
    stream.incoming.flushed(2)
    stream.settle()
    assert (stream.outgoing.appended, stream.outgoing.durable) == (2, 2)


def test_a_gap_in_the_records_restarts_replication_from_the_log_summary() -> None:
    stream = Stream(log_of((1, 2)), log_of())
    stream.settle()
    stream.write(3)
    lost = stream.down.popleft()
    stream.write(4)
    stream.settle()
    assert [type(one) for one in stream.seen[-4:]] == [
        Append,
        LogSummary,
        Append,
        AppendReply,
    ]
    assert stream.equal()
    # A duplicate record is acknowledged but not appended again.
    stream.incoming.records(lost)
    assert stream.up.popleft() == AppendReply(NUMBER, 4, 4)
    stream.settle()
    assert stream.equal()


def test_a_secondary_is_in_sync_only_while_its_log_is_known_to_match() -> None:
    stream = Stream(log_of((1, 3), (3, 2)), log_of((1, 3), (2, 4)))
    known = []
    while stream.up or stream.down:
        stream.step()
        known.append(stream.incoming.in_sync)
    # The five messages are: summary, truncate, a new summary, append, and its reply.
    assert known == [False, False, False, True, True]
    stream.write(6)
    stream.down.popleft()
    stream.write(7)
    stream.step()
    assert not stream.incoming.in_sync
    stream.settle()
    assert stream.incoming.in_sync


def test_a_record_that_was_corrupted_in_transit_is_rejected() -> None:
    stream = Stream(log_of((1, 2)), log_of())
    data = bytearray(stream.log.records(0, 1))
    data[60] ^= 1
    with pytest.raises(CorruptData):
        stream.incoming.records(Append(NUMBER, START, 0, bytes(data)))
    assert stream.machine.last == START


def test_the_commit_index_of_a_secondary_never_falls_or_passes_the_end_of_its_log() -> None:
    stream = Stream(log_of((1, 4)), log_of((1, 4)))
    stream.settle()
    stream.outgoing.committed(3)
    stream.settle()
    assert stream.machine.committed == 3
    stream.outgoing.committed(2)
    stream.settle()
    assert stream.machine.committed == 3
    stream.incoming.records(Append(NUMBER, stream.machine.last, 99, b""))
    assert stream.machine.committed == 4


def test_an_acknowledgement_of_what_was_never_sent_does_not_count() -> None:
    stream = Stream(log_of((1, 2)), log_of((1, 2)))
    stream.settle()
    stream.outgoing.acknowledged(AppendReply(NUMBER, 7, 7))
    assert stream.outgoing.durable == 2
    stream.outgoing.acknowledged(AppendReply(NUMBER, 2, 9))
    assert stream.outgoing.durable == 2


def test_last_index_returns_the_log_index_of_the_last_encoded_entry() -> None:
    log = log_of((1, 2))
    log.append(Epoch(2, 1), run(3, 5))
    assert last_index(log.records(0, 1 << 20)) == 7
    assert last_index(b"") == 0


@given(st.lists(st.tuples(st.sampled_from("wsc"), st.integers(1, 6)), max_size=60), st.data())
def test_the_logs_converge_after_any_order_of_writes_deliveries_and_reconnections(
    steps: list[tuple[str, int]], data: st.DataObject
) -> None:
    stream = Stream(log_of((1, 3)), log_of((1, data.draw(st.integers(0, 3)))), flow_limit=300)
    for what, number in steps:
        if what == "w":
            stream.write(stream.log.last.index + 1, number)
        elif what == "s":
            for _ in range(number):
                stream.step()
        else:
            # Reconnect, and lose the messages in flight.
            before = stream
            stream = Stream(before.log, before.machine.log, flow_limit=300)
    stream.settle()
    assert stream.equal()


def test_a_new_or_restarted_stream_sends_while_one_byte_of_its_limit_is_free() -> None:
    probe = log_of()
    probe.append(Epoch(NUMBER, 1), run(1, 1))
    stream = Stream(log_of(), log_of(), flow_limit=len(probe.records(0, 1)) + 1)
    stream.settle()
    for index in (1, 2, 3):
        stream.write(index)
    assert [last_index(message.data) for message in stream.down] == [1, 2]
    stream.down.clear()
    stream.outgoing.start_from(have(log_of()))
    assert [last_index(message.data) for message in stream.down] == [1, 2]


def test_an_acknowledgement_counts_only_for_entries_that_were_sent() -> None:
    stream = Stream(log_of((1, 3)), log_of())
    sender = stream.outgoing
    assert (sender.is_streaming, sender.lag, sender.durable) == (False, 3, 0)
    stream.step()
    sender.acknowledged(AppendReply(NUMBER, 4, 4))
    sender.start_from(have(log_of((1, 5))))
    sender.acknowledged(AppendReply(NUMBER, 3, 3))
    assert sender.durable == 0


def test_a_flush_is_acknowledged_once_and_only_while_in_sync() -> None:
    stream = Stream(log_of((1, 3)), log_of())
    stream.incoming.flushed(1)
    assert len(stream.up) == 1
    stream.machine.flushed = 2
    stream.settle()
    stream.outgoing.committed(2)
    stream.step()
    for durable in (2, 3, 3):
        stream.incoming.flushed(durable)
    assert list(stream.up) == [AppendReply(NUMBER, 3, 3)]
