"""The log from a primary to a secondary: where two logs part, the window, cuts and refusals."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nuntwist.base.log_entry import INDEX, NO_EPOCH, START, Epoch, Position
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
from tests.support.conformance.oplog import all_of, op, run

NUMBER = 9


def log_of(
    *epochs: tuple[int, int], begins: Position | None = None, forgets: bool = False
) -> MemoryOplog:
    """A log: for each epoch its number, and how many operations, each a record."""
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


# -- where two logs part ---------------------------------------------------------------------------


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
def test_where_two_logs_part(
    ours: list[tuple[int, int]], theirs: list[tuple[int, int]], common: int
) -> None:
    assert common_index(log_of(*ours), have(log_of(*theirs))) == common


REIGN_LISTS = st.lists(st.tuples(st.integers(1, 3), st.integers(1, 4)), max_size=5)


@given(REIGN_LISTS, REIGN_LISTS, REIGN_LISTS, st.integers(1, 6))
def test_they_part_after_the_last_operation_that_both_have(
    shared: list[tuple[int, int]],
    ours: list[tuple[int, int]],
    theirs: list[tuple[int, int]],
    told: int,
) -> None:
    def rising(first: int, step: int, tail: list[tuple[int, int]]) -> list[tuple[int, int]]:
        # Epochs rise, and after the logs have parted no epoch is on both sides.
        return [(first + 2 * place + step, count) for place, (_, count) in enumerate(tail)]

    head = rising(1, 0, shared)
    begin = 2 * len(head) + 1
    one, other = log_of(*head, *rising(begin, 0, ours)), log_of(*head, *rising(begin, 1, theirs))
    common = sum(count for _, count in head)
    found = common_index(one, have(other, told))
    if found is None:
        assert told < len(head) + len(theirs)
    else:
        assert found == common


def test_a_log_that_has_forgotten_its_beginning_cannot_serve_who_needs_it() -> None:
    log = log_of((1, 5), (2, 5), forgets=True)
    log.forget(7, keep=0)
    assert log.first == 8
    assert common_index(log, have(log_of())) is None
    assert common_index(log, have(log_of((1, 3)))) is None
    assert common_index(log, have(log_of((1, 5), (2, 1)))) is None
    assert common_index(log, have(log_of((1, 5), (2, 2)))) == 7
    assert common_index(log, have(log_of((1, 5), (2, 3), (3, 4)))) == 8


# -- one stream ------------------------------------------------------------------------------------


class Machine:
    """A secondary that is no more than a log.

    :ivar flushed: the last index on its disk; None if all is there at once.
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
        """What a log does that can be cut."""
        whole = split(self.log.records(0, 1 << 30), "x")
        self.log = MemoryOplog(1 << 30)
        self.log.open()
        for record in whole:
            if record.entries[-1][INDEX] <= index:
                self.log.append_records([record])

    def commit(self, index: int) -> None:
        self.committed = index


class Stream:
    """Both ends, and what is under way between them."""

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
        """Let one message arrive."""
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


def test_an_empty_secondary_is_given_all_and_then_what_comes() -> None:
    stream = Stream(log_of((1, 3), (2, 2)), log_of())
    stream.settle()
    assert stream.outgoing.is_streaming
    assert stream.equal()
    assert (stream.outgoing.appended, stream.outgoing.durable, stream.outgoing.lag) == (5, 5, 0)
    stream.write(6, 3)
    # The very bytes, at once.
    (records,) = stream.down
    assert records == Append(NUMBER, Position(Epoch(2, 1), 5), 0, stream.log.records(5, 1))
    stream.settle()
    assert stream.equal()


def test_who_has_all_is_told_no_more_than_that() -> None:
    stream = Stream(log_of((1, 3)), log_of((1, 3)))
    stream.settle()
    position = Position(Epoch(1, 1), 3)
    assert [type(one) for one in stream.seen] == [LogSummary, Append, AppendReply]
    assert stream.seen[1] == Append(NUMBER, position, 0, b"")
    # So that it counts before anything is written.
    assert stream.seen[2] == AppendReply(NUMBER, 3, 3)
    assert stream.equal()


def test_a_tail_of_its_own_is_taken_off() -> None:
    stream = Stream(log_of((1, 3), (3, 2)), log_of((1, 3), (2, 4)))
    stream.settle()
    assert Truncate(NUMBER, 3) in stream.seen
    assert stream.equal()


def test_what_is_committed_is_never_taken_off() -> None:
    stream = Stream(log_of((1, 3), (3, 2)), log_of((1, 3), (2, 4)))
    stream.machine.committed = 4
    with pytest.raises(ValueError, match="all entries up to 4 are committed"):
        stream.settle()
    assert stream.machine.last.index == 7


def test_who_needs_what_the_log_has_forgotten_needs_a_copy() -> None:
    log = log_of((1, 9), forgets=True)
    log.forget(5, keep=0)
    stream = Stream(log, log_of((1, 2)))
    stream.settle()
    assert stream.needs_full_sync
    stream.write(10)
    stream.outgoing.committed(10)
    assert not stream.down


def test_who_is_too_slow_for_a_log_that_forgets_needs_a_copy() -> None:
    stream = Stream(log_of((1, 20), forgets=True), log_of(), flow_limit=300)
    stream.step()
    stream.log.forget(15, keep=0)
    stream.settle()
    assert stream.needs_full_sync
    assert 0 < stream.machine.last.index < 15


def test_no_more_is_under_way_than_the_flow_limit() -> None:
    log = log_of((1, 50))
    size = len(log.records(0, 1))
    stream = Stream(log, log_of(), flow_limit=3 * size)
    stream.step()
    under_way = sum(len(one.data) for one in stream.down)
    assert under_way == 3 * size
    # What is written meanwhile waits in the log, and costs nothing.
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
        # A secondary near by that is slow: heartbeats come in time.
        (0.001, 2_000_000, 1 << 17, 400_000),
        # One that is quick, near or far: as much as may be.
        (0.001, 80_000_000, 1 << 20, 1 << 20),
        (0.3, 80_000_000, 1 << 20, 1 << 20),
    ],
)
@pytest.mark.many_cases
def test_the_window_is_as_large_as_is_acknowledged_soon(
    delay: float, takes: float, least: int, most: int
) -> None:
    """:param delay: of the way there and back, in seconds; :param takes: bytes a second."""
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


def test_a_record_larger_than_the_flow_limit_goes_alone() -> None:
    stream = Stream(log_of(), log_of(), flow_limit=100)
    stream.settle()
    stream.write(1, 20)
    stream.write(21, 20)
    assert len(stream.down) == 1
    stream.settle()
    assert stream.equal()


def test_the_disk_of_the_secondary_is_told_of_later() -> None:
    stream = Stream(log_of(), log_of())
    stream.machine.flushed = 0
    stream.settle()
    stream.write(1, 2)
    stream.settle()
    assert (stream.outgoing.appended, stream.outgoing.durable) == (2, 0)
    stream.incoming.flushed(2)
    stream.settle()
    assert (stream.outgoing.appended, stream.outgoing.durable) == (2, 2)


def test_what_does_not_follow_is_refused_and_begun_anew() -> None:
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
    # What comes twice is passed over.
    stream.incoming.records(lost)
    assert stream.up.popleft() == AppendReply(NUMBER, 4, 4)
    stream.settle()
    assert stream.equal()


def test_a_log_is_known_to_be_the_beginning_of_the_primarys() -> None:
    stream = Stream(log_of((1, 3), (3, 2)), log_of((1, 3), (2, 4)))
    known = []
    while stream.up or stream.down:
        stream.step()
        known.append(stream.incoming.in_sync)
    # Its tail is to be cut; it says what it has; records come, and are acknowledged.
    assert known == [False, False, False, True, True]
    stream.write(6)
    stream.down.popleft()
    stream.write(7)
    stream.step()
    assert not stream.incoming.in_sync
    stream.settle()
    assert stream.incoming.in_sync


def test_damage_on_the_way_is_found() -> None:
    stream = Stream(log_of((1, 2)), log_of())
    data = bytearray(stream.log.records(0, 1))
    data[60] ^= 1
    with pytest.raises(CorruptData):
        stream.incoming.records(Append(NUMBER, START, 0, bytes(data)))
    assert stream.machine.last == START


def test_what_a_majority_has_is_told_as_far_as_it_is_here() -> None:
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


def test_the_last_index_of_records() -> None:
    log = log_of((1, 2))
    log.append(Epoch(2, 1), run(3, 5))
    assert last_index(log.records(0, 1 << 20)) == 7
    assert last_index(b"") == 0


@given(st.lists(st.tuples(st.sampled_from("wsc"), st.integers(1, 6)), max_size=60), st.data())
def test_in_whatever_order_they_end_equal(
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
            # The connection is cut: what is under way is lost, and there is a new one.
            before = stream
            stream = Stream(before.log, before.machine.log, flow_limit=300)
    stream.settle()
    assert stream.equal()
