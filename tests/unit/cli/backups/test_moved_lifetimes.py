"""Keys with a TTL and ephemeral keys still expire after ``nun-db`` has copied them."""

from pathlib import Path

import pytest

from nuntwist.base.log_entry import SET, Epoch, LogEntry
from nuntwist.storage.oplog.record import encode
from nuntwist.storage.oplog.segment import SEGMENT_HEAD
from nuntwist.testing import EPOCH_2026, MemoryNode
from tests.support.memory_nodes.fake_node import Network, Run, behind, run

__all__ = ["run"]

KEYS = ["ephemeral", "once", "plain", "ttl"]


@pytest.fixture
def target() -> MemoryNode:
    node = MemoryNode()
    node.admin("create-db d tok newer")
    return node


@pytest.fixture
def net(target: MemoryNode) -> Network:
    source = MemoryNode()
    source.admin("create-db d tok")
    page = source.page("d", session="secret")
    page.call("set", key="ephemeral", value=1, ephemeral=True)
    page.call("set", key="ttl", value=1, ttl_ms=20_000)
    page.call("set", key="once", value=1, ttl_ms=20_000)
    source.admin("use-db d tok", "set once permanent", "set plain 1")
    return Network(a=behind(source), b=behind(target))


def keys(node: MemoryNode) -> list[str]:
    return [one["key"] for one in node.page("d").call("get", pattern="*")["entries"]]


@pytest.mark.parametrize("writes", [0, 1, 3])
@pytest.mark.parametrize(
    ("out", "into"),
    [
        ("backup", "restore --merge"),
        ("export", "import --merge"),
        ("export --all", "import --merge"),
        ("export", "import --force --token tok"),
    ],
)
def test_restored_and_imported_keys_expire_as_they_would_in_their_source(
    run: Run, target: MemoryNode, out: str, into: str, writes: int
) -> None:
    page = target.page("d")
    for key in KEYS * writes:
        page.call("set", key=key, value=0, ttl_ms=10_000)
    assert run("-h", "http://a", *out.split(), "--db", "d", "file").status == 0
    assert run("-h", "http://b", *into.split(), "--db", "d", "file").status == 0
    assert keys(target) == KEYS
    for _ in range(30):
        target.clock.advance(1.0)
    assert keys(target) == ["once", "plain"]


def test_replayed_keys_keep_their_lifetimes(run: Run, target: MemoryNode) -> None:
    number, stamp = target.node.core.catalogue.by_name[b"d"].number, target.node.core.stamps.next()
    expires = int(EPOCH_2026 * 1000) + 20_000
    entries = [
        (b"ttl", b"", 4),
        (b"$$lifetime_ttl", b"4 %d " % expires, 0),
        (b"ephemeral", b"1", 0),
        (b"$$lifetime_ephemeral", b"0 0 name@gone:3014", 0),
        (b"once", b"1", 0),
        (b"$$lifetime_once", b"0 %d " % expires, 0),
        (b"once", b"2", 1),
        (b"plain", b"1", 0),
    ]
    ops = [
        LogEntry(value, version, 101 + at, stamp + at, SET, number, key)
        for at, (key, value, version) in enumerate(entries)
    ]
    Path("cut.op").write_bytes(SEGMENT_HEAD + encode(Epoch(1, 2), 0, ops))
    assert run("-h", "http://b", "oplog", "replay", "cut.op").out == "4 of 4 keys were written\n"
    assert keys(target) == KEYS
    for _ in range(30):
        target.clock.advance(1.0)
    assert keys(target) == ["once", "plain"]
