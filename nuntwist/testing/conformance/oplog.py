"""The test suite of ``IOplog``."""

from __future__ import annotations

import pytest
from twisted.internet.defer import Deferred

from nuntwist.base.log_entry import NO_EPOCH, Epoch, Position
from nuntwist.errors import StorageUnavailable
from nuntwist.interfaces import IOplog, Received
from nuntwist.storage.data_directory import Files, pieces_of
from nuntwist.storage.oplog.record import encode, split
from nuntwist.storage.oplog.segment import SEGMENT_HEAD
from nuntwist.testing.conformance.oplog_entries import (
    EPOCH,
    LATER,
    LogEntryConformance,
    all_of,
    run,
)

OTHER_NODE = 0x77


def received(first: int, count: int, epoch: Epoch = EPOCH) -> Received:
    """Return a log record (one encoded batch of entries) as another node would send it."""
    entries = run(first, count)
    return Received(epoch, entries, encode(epoch, OTHER_NODE, entries))


def got(done: Deferred[int]) -> object:
    """Return the result or the exception of a Deferred that has already fired."""
    fired: list[object] = []
    done.addCallbacks(fired.append, lambda reason: fired.append(reason.value))
    return fired[0]


class OplogConformance(LogEntryConformance):
    """The tests that every ``IOplog`` must pass. A subclass implements ``make`` and ``again``.

    The log's Deferreds must fire at once, so give it an ``in_thread`` that calls directly.

    :ivar files: the directory that ``make`` has given to the log. Override :meth:`saved` instead if
        the log saves removed entries elsewhere.
    """

    files: Files

    def saved(self, log: IOplog, name: str) -> bytes | None:
        """Return the contents of a file in which ``cut`` or ``keep`` saved the end of the log, or
        None if the file does not exist."""
        return b"".join(pieces_of(self.files, name, 0)) if name in self.files.names() else None

    def test_records_are_returned_as_they_were_appended(self) -> None:
        log = self.filled(run(1, 3), run(4, 1), run(5, 20))
        whole = log.records(0, 1 << 20)
        assert [list(one.entries) for one in split(whole, "x")] == [
            run(1, 3),
            run(4, 1),
            run(5, 20),
        ]
        for after, following in ((0, 3), (3, 2), (4, 1), (24, 0)):
            data = log.records(after, 1 << 20)
            assert whole.endswith(data)
            assert len(split(data, "x")) == following
        assert self.again(log).records(0, 1 << 20) == whole

    def test_records_are_returned_in_chunks_that_respect_the_size_limit(self) -> None:
        log = self.filled(*[run(first, 2) for first in range(1, 40, 2)])
        whole = log.records(0, 1 << 20)
        one = len(whole) // 20
        for limit in (1, one - 30, 3 * one, 7 * one):
            found, after = b"", 0
            while piece := log.records(after, limit):
                records = split(piece, "x")
                assert len(piece) <= max(limit, one + 100)
                assert len(records) == 1 or len(piece) <= limit
                found += piece
                after = records[-1].entries[-1][2]
            assert found == whole

    @pytest.mark.parametrize("after", [1, 2, 4, 9])
    def test_reading_records_from_within_a_record_or_past_the_end_is_refused(
        self, after: int
    ) -> None:
        log = self.filled(run(1, 3), run(4, 2))
        with pytest.raises(ValueError, match=f"no record begins with index {after + 1}"):
            log.records(after, 1_000)

    def test_records_from_another_node_are_stored_byte_for_byte(self) -> None:
        log = self.filled(run(1, 2))
        mine = log.records(0, 1 << 20)
        records = [received(3, 4), received(7, 1), received(8, 3, LATER)]
        log.append_records(records)
        theirs = b"".join(record.data for record in records)
        assert log.records(2, 1 << 20) == theirs
        assert log.records(0, 1 << 20) in (mine + theirs, mine)
        assert log.last == Position(LATER, 10)
        assert log.last_stamp == run(10, 1)[0][3]
        assert all_of(log) == run(1, 10)
        before = log.size, log.count, log.appended
        log = self.again(log)
        assert all_of(log) == run(1, 10)
        assert (log.last, log.size, log.count) == (Position(LATER, 10), *before[:2])
        log.append(LATER, run(11, 1))

    def test_received_records_with_a_gap_are_refused(self) -> None:
        log = self.filled(run(1, 2))
        with pytest.raises(ValueError, match="index 4 was to be logged after 2"):
            log.append_records([received(4, 1)])
        with pytest.raises(ValueError, match="index 5 was to be logged after 3"):
            log.append_records([received(3, 1), received(5, 1)])
        assert log.last == Position(EPOCH, 2)
        log.append_records([received(3, 1)])

    def test_received_records_with_an_older_epoch_are_refused(self) -> None:
        log = self.filled(run(1, 2))
        log.append(LATER, run(3, 1))
        for records in (
            [received(4, 1, EPOCH)],
            [received(4, 1, LATER), received(5, 1, EPOCH)],
            [received(4, 1, Epoch(LATER.number, LATER.origin - 1))],
        ):
            with pytest.raises(ValueError, match=r"of epoch [34] was to be logged after epoch 4"):
                log.append_records(records)
        assert log.last == Position(LATER, 3)
        log.append_records([received(4, 1, LATER)])

    def test_a_closed_log_refuses_received_records(self) -> None:
        log = self.filled(run(1, 1))
        log.close()
        with pytest.raises(StorageUnavailable, match="closed"):
            log.append_records([received(2, 1)])

    def test_the_log_reports_the_epoch_of_each_entry(self) -> None:
        log = self.filled(run(1, 2), run(3, 1))
        log.append(LATER, run(4, 2))
        for one in (log, self.again(log)):
            epochs = [one.epoch_at(index) for index in range(7)]
            assert epochs == [None, EPOCH, EPOCH, EPOCH, LATER, LATER, None]
            assert one.latest_epochs(9) == ((EPOCH, 1), (LATER, 4))
            assert one.latest_epochs(1) == ((LATER, 4),)

    def test_the_log_reports_the_epochs_of_received_records(self) -> None:
        log = self.opened()
        third = Epoch(9, 1)
        log.append_records([received(1, 2), received(3, 2, LATER), received(5, 1, LATER)])
        log.append_records([received(6, 1, third)])
        for one in (log, self.again(log)):
            assert one.latest_epochs(9) == ((EPOCH, 1), (LATER, 3), (third, 6))
            assert [one.epoch_at(index) for index in (2, 3, 5, 6)] == [EPOCH, LATER, LATER, third]

    def test_the_epoch_of_the_last_forgotten_entry_is_still_known(self) -> None:
        log = self.filled(*[run(first, 5) for first in range(1, 30, 5)])
        for first in range(31, 50, 5):
            log.append(LATER, run(first, 5))
        log.forget(40, keep=0)
        first = log.first
        if first > 1:
            assert log.epoch_at(first - 1) is not None
            assert log.epoch_at(first) == (LATER if first > 30 else EPOCH)
        assert log.latest_epochs(1) == ((LATER, 31),)

    def test_a_log_that_begins_after_a_position_knows_the_epoch_of_that_position(self) -> None:
        log = self.opened()
        log.begin_after(Position(EPOCH, 7))
        assert (log.epoch_at(6), log.epoch_at(7)) == (None, EPOCH)
        assert log.records(7, 1_000) == b""
        log.append_records([received(8, 1, LATER)])
        assert (log.epoch_at(7), log.epoch_at(8)) == (EPOCH, LATER)
        assert log.records(7, 1_000) == received(8, 1, LATER).data

    def test_the_base_position_survives_a_restart(self) -> None:
        log = self.opened()
        log.begin_after(Position(EPOCH, 7))
        log.close()
        log = self.again(log)
        assert (log.base, log.last) == (7, Position(EPOCH, 7))
        assert (log.epoch_at(6), log.epoch_at(7)) == (None, EPOCH)
        assert log.latest_epochs(5) == ((EPOCH, 7),)
        log.append(LATER, run(8, 1))
        log.close()
        assert self.again(log).latest_epochs(5) == ((EPOCH, 7), (LATER, 8))

    def test_an_unknown_base_epoch_is_reported_as_none(self) -> None:
        """If the log reported a placeholder epoch instead, two logs with unknown epochs would
        appear to match."""
        log = self.opened()
        log.begin_after(Position(NO_EPOCH, 7))
        for _ in range(2):
            assert (log.last, log.epoch_at(7), log.latest_epochs(5)) == (
                Position(NO_EPOCH, 7),
                None,
                (),
            )
            log.close()
            log = self.again(log)

    def test_the_written_callback_receives_every_append(self) -> None:
        log = self.opened()
        assert log.written is None
        notifications: list[tuple[int, int, bytes]] = []
        log.written = lambda *what: notifications.append(what)
        log.append(EPOCH, run(1, 3))
        log.append_records([received(4, 1), received(5, 2)])
        assert [what[:2] for what in notifications] == [(1, 3), (4, 6)]
        assert [what[2] for what in notifications] == [
            log.records(0, 1),
            received(4, 1).data + received(5, 2).data,
        ]

    # -- truncation ----------------------------------------------------------------------------

    @pytest.mark.parametrize("index", [0, 3, 4, 9, 10])
    def test_a_cut_saves_the_removed_records_in_a_file(self, index: int) -> None:
        for again in (False, True):
            log = self.filled(run(1, 3), run(4, 1), run(5, 5))
            log.append(LATER, run(10, 1))
            log.append_records([received(11, 2, LATER)])
            if again:
                log.close()
                log = self.again(log)
            whole = log.records(0, 1 << 20)
            tail = log.records(index, 1 << 20)
            assert log.cut(index, "divergent") == 12 - index
            assert self.saved(log, "divergent") == SEGMENT_HEAD + tail
            for _ in range(2):
                self.is_cut(log, index)
                assert log.records(0, 1 << 20) + tail == whole
                log.close()
                log = self.again(log)
            third = Epoch(9, 1)
            log.append_records([received(index + 1, 4, third)])
            assert all_of(log) == run(1, index + 4)
            assert log.epoch_at(index + 1) == third

    def is_cut(self, log: IOplog, index: int) -> None:
        """Assert that the log looks as if it had always ended at the log index ``index``."""
        epoch = (NO_EPOCH, EPOCH, LATER)[(index > 0) + (index > 9)]
        assert all_of(log) == run(1, index)
        assert (log.last, log.first, log.count) == (Position(epoch, index), 1, index)
        assert log.last_stamp == (run(index, 1)[0][3] if index else 0)
        assert [log.epoch_at(one) for one in (index, index + 1)] == [
            epoch if index else None,
            None,
        ]
        epochs = ((EPOCH, 1), (LATER, 10))[: (index > 0) + (index > 9)]
        assert log.latest_epochs(5) == epochs

    def test_a_cut_log_has_the_size_of_a_log_that_never_had_the_removed_records(self) -> None:
        log, other = self.filled(run(1, 3), run(4, 10)), self.filled(run(1, 3))
        log.cut(3, "divergent")
        assert log.size == other.size

    @pytest.mark.parametrize("index", [-1, 1, 2, 5, 8])
    def test_a_cut_that_is_not_at_a_record_boundary_is_refused(self, index: int) -> None:
        log = self.filled(run(1, 3), run(4, 1), run(5, 2))
        with pytest.raises(ValueError, match=f"no record begins with index {index + 1}"):
            log.cut(index, "divergent")
        assert self.saved(log, "divergent") is None
        assert all_of(log) == run(1, 6)

    def test_a_cut_at_the_end_of_the_log_does_nothing(self) -> None:
        log = self.filled(run(1, 3))
        assert log.cut(3, "divergent") == 0
        assert self.saved(log, "divergent") is None

    def test_a_cut_never_overwrites_the_file_of_an_earlier_cut(self) -> None:
        log = self.filled(run(1, 3), run(4, 1))
        log.cut(3, "divergent")
        saved = self.saved(log, "divergent")
        log.append(LATER, run(4, 1))
        with pytest.raises(ValueError, match="there is a file divergent already"):
            log.cut(3, "divergent")
        assert all_of(log) == run(1, 4)
        assert log.cut(3, "another") == 1
        assert self.saved(log, "divergent") == saved != self.saved(log, "another")

    def test_a_cut_before_the_start_of_the_log_is_refused(self) -> None:
        log = self.opened()
        log.begin_after(Position(EPOCH, 7))
        log.append(LATER, run(8, 2))
        with pytest.raises(ValueError, match="no record begins with index 7"):
            log.cut(6, "divergent")
        assert log.cut(7, "divergent") == 2
        for _ in range(2):
            assert (log.last, log.count, log.first) == (Position(EPOCH, 7), 0, 8)
            log.close()
            log = self.again(log)

    def test_a_closed_log_refuses_a_cut(self) -> None:
        log = self.filled(run(1, 1), run(2, 1))
        log.close()
        with pytest.raises(StorageUnavailable, match="closed"):
            log.cut(1, "divergent")
        assert all_of(self.again(log)) == run(1, 2)

    # -- replacing the log after a full sync ---------------------------------------------------

    @pytest.mark.parametrize("index", [0, 3, 4, 9])
    def test_keep_copies_the_tail_to_a_file_and_leaves_the_log_unchanged(self, index: int) -> None:
        log = self.filled(run(1, 3), run(4, 1), run(5, 5), run(10, 2))
        tail = log.records(index, 1 << 20)
        assert got(log.keep(index, "divergent")) == 11 - index
        assert self.saved(log, "divergent") == SEGMENT_HEAD + tail
        # Repeating the call with the same tail succeeds, although the file exists.
        assert got(log.keep(index, "divergent")) == 11 - index
        assert all_of(log) == run(1, 11)
        log.append(LATER, run(12, 1))
        assert isinstance(got(log.keep(index, "divergent")), ValueError)
        assert self.saved(log, "divergent") == SEGMENT_HEAD + tail

    def test_keep_requires_a_record_boundary_and_an_open_log(self) -> None:
        log = self.filled(run(1, 3), run(4, 1))
        assert isinstance(got(log.keep(2, "divergent")), ValueError)
        assert got(log.keep(4, "divergent")) == 0
        assert self.saved(log, "divergent") is None
        log.close()
        assert isinstance(got(log.keep(3, "divergent")), StorageUnavailable)

    @pytest.mark.parametrize("index", [2, 5, 6, 7, 40])
    def test_a_replaced_log_is_empty_and_continues_at_the_new_position(self, index: int) -> None:
        log = self.filled(run(1, 3), run(4, 2), run(6, 1))
        log.append(LATER, run(7, 1))
        position = Position(Epoch(9, 9), index)
        log.replace(position, lambda: None)
        assert log.last_stamp == 0
        for _ in range(2):
            assert (log.last, log.count, log.first) == (position, 0, index + 1)
            assert log.base == index
            assert all_of(log) == []
            assert log.records(index, 1 << 20) == b""
            assert log.latest_epochs(5) == ((position.epoch, index),)
            assert [log.epoch_at(one) for one in (index - 1, index, index + 1)] == [
                None,
                position.epoch,
                None,
            ]
            log.close()
            log = self.again(log)
        log.append_records([received(index + 1, 3, Epoch(9, 9))])
        log.append(Epoch(10, 1), run(index + 4, 1))
        log.close()
        log = self.again(log)
        assert all_of(log) == run(index + 1, 4)
        assert log.latest_epochs(5) == ((Epoch(9, 9), index), (Epoch(10, 1), index + 4))

    def test_a_replaced_log_has_the_size_of_a_new_log(self) -> None:
        log, other = self.filled(run(1, 3)), self.opened()
        log.replace(Position(LATER, 9), lambda: None)
        assert log.size == other.size

    def test_a_closed_log_refuses_to_be_replaced(self) -> None:
        log = self.filled(run(1, 1))
        log.close()
        with pytest.raises(StorageUnavailable, match="closed"):
            log.replace(Position(LATER, 9), lambda: None)
        assert all_of(self.again(log)) == run(1, 1)
