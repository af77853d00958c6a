"""The queue in front of the threads of a file store."""

from unittest.mock import Mock

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from nuntwist.base.metrics import Counters
from nuntwist.errors import CommandError
from nuntwist.features.files.transfers import FILE_THREADS, FileTransfers


def test_a_stop_fails_the_calls_that_wait_for_a_thread() -> None:
    in_thread = Mock(side_effect=lambda _: Deferred())
    transfers = FileTransfers(Mock(), in_thread, Counters(), Clock())
    failures = []
    call_count = FILE_THREADS + 1
    for _ in range(call_count):
        transfers.in_thread(Mock()).addErrback(failures.append)
    assert failures == []
    waiting_count = call_count - in_thread.call_count
    assert waiting_count > 0
    transfers.stop()
    assert [failure.type for failure in failures] == [CommandError] * waiting_count
