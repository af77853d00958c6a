"""The log knows the epoch of each of its entries."""

from nuntwist.base.log_entry import Epoch
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.testing.conformance.oplog_entries import run
from tests.support.memory_nodes.simulated_files import SimulatedFiles


def test_the_epoch_of_each_entry_is_tracked_through_truncation_and_trimming() -> None:
    log = FileOplog(SimulatedFiles(), 1, limit=500)
    log.open()
    assert (log.epoch_at(5), log.latest_epochs(3)) == (None, ())
    first, second, third = Epoch(1, 1), Epoch(1, 2), Epoch(4, 1)
    epochs = [first, first, second, second, third, third]
    for index, epoch in enumerate(epochs, 1):
        log.append(epoch, run(index, 1))
    assert log.latest_epochs(9) == ((first, 1), (second, 3), (third, 5))
    assert [log.epoch_at(index) for index in range(8)] == [None, *epochs, None]
    log.cut(5, "a")
    assert (log.last.epoch, log.latest_epochs(1)) == (third, ((third, 5),))
    log.cut(4, "b")
    assert (log.last.epoch, log.latest_epochs(2)) == (second, ((first, 1), (second, 3)))
    log.append(third, run(5, 1))
    log.forget(3, 0)
    assert log.latest_epochs(9) == ((second, 3), (third, 5))
    assert (log.epoch_at(2), log.epoch_at(3)) == (None, second)
    log.forget(4, 0)
    assert log.epoch_at(4) == second


def test_a_cleaned_log_knows_its_last_epoch_after_a_restart() -> None:
    files, epoch = SimulatedFiles(), Epoch(3, 7)
    log = FileOplog(files, 1, limit=500)
    log.open()
    for index in range(1, 4):
        log.append(epoch, run(index, 1))
    log.forget(3, 0)
    assert log.first > 1
    log.close()
    log.open()
    assert (log.last.epoch, log.last.index) == (epoch, 3)


def test_a_cleaned_log_knows_its_last_epoch_after_a_power_loss() -> None:
    files, epoch = SimulatedFiles(), Epoch(3, 7)
    log = FileOplog(files, 1, limit=5_000, durability="os")
    log.open()
    while log.segments < 3:
        log.append(epoch, run(log.last.index + 1, 1))
    flushed = log.last
    log.append(epoch, run(flushed.index + 1, 1))
    log.forget(flushed.index, 0)
    assert log.first > 1
    files.restart(power_lost=True)
    log = FileOplog(files, 1, limit=5_000, durability="os")
    log.open()
    assert log.last == flushed
