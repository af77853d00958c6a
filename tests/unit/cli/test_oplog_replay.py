"""``nun-db oplog replay``: writes the entries that a failover has discarded."""

from pathlib import Path

from nuntwist.base.log_entry import REMOVE, SET, Epoch, LogEntry
from nuntwist.storage.oplog.record import encode
from nuntwist.storage.oplog.segment import SEGMENT_HEAD
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.archive_nodes import fresh, net, node
from tests.support.memory_nodes.fake_node import Run, is_refused, run

__all__ = ["fresh", "net", "node", "run"]


def test_replay_writes_the_entries_that_a_failover_discarded(run: Run, node: MemoryNode) -> None:
    number = node.core.catalogue.by_name[b"e"].number
    late = node.core.stamps.next()
    node.clock.advance(1.0)
    ops = [
        LogEntry(b"first", 0, 101, late, SET, number, b"a;b"),
        LogEntry(b"x; remove a;b", 1, 102, late + 1, SET, number, b"a;b"),
        LogEntry(b"gone", 0, 103, late + 2, SET, number, b"gone"),
        LogEntry(None, -1, 104, late + 3, REMOVE, number, b"gone"),
        LogEntry(b"lost", 0, 105, late + 4, SET, 99, b"k"),
        LogEntry(b"hidden", 0, 106, late + 5, SET, number, b"$$token"),
    ]
    Path("divergent-1-101.op").write_bytes(SEGMENT_HEAD + encode(Epoch(1, 2), 0, ops))
    outcome = run("-h", "http://a", "oplog", "replay", "divergent-1-101.op")
    assert (outcome.status, outcome.err) == (1, "")
    assert outcome.out.splitlines() == [
        "1 of 2 keys were written",
        "1 not written: their database does not exist on this node: create it first, then set the"
        " keys by hand (nun-db oplog dump FILE shows them)",
    ]
    client = node.tcp()
    assert client.ask("use-db e t\nget a;b\nget gone") == (
        "ok \nvalue x; remove a;b\nok \nvalue <Empty>\nok \n"
    )
    again = run("-h", "http://a", "oplog", "replay", "divergent-1-101.op")
    assert "1 not written: a later change is there" in again.out


def test_a_missing_or_damaged_replay_file_is_reported(run: Run) -> None:
    is_refused(run("-h", "http://a", "oplog", "replay", "missing.op"), "missing.op cannot be read")
    Path("x.op").write_bytes(SEGMENT_HEAD + b"\1" * 200)
    is_refused(run("-h", "http://a", "oplog", "replay", "x.op"), "x.op")
