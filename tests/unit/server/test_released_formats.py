"""A node reads the files that each release has written. Never regenerate those files.

These are the data directories and the backups of a linked database with rules.
tests/recorded/releases/README.md describes them, and the samples that need real processes.
"""

import random
from pathlib import Path

import pytest

from nuntwist.base.limits import Limits
from nuntwist.cluster.hard_state import (
    FILE_NAME,
    ExternalBindings,
    HardState,
    NodeIdentity,
    RestoredData,
)
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.oplog.flushed_index import FLUSHED, read_flushed
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.backups import restore
from tests.support.memory_nodes.restarts import snapshot, start, state, using

VALUES = {"cards/1": {"text": "tea"}, "later": 1, "offer": 1, "price": 5, "sold": 5}
FORMATS = Path(__file__).parents[2] / "recorded/releases"
RELEASES = sorted(data.parent for data in FORMATS.glob("*/data"))
releases = pytest.mark.parametrize("release", RELEASES, ids=lambda release: release.name)


def check_database(node: MemoryNode) -> None:
    page = node.page("shop")
    entries = page.call("get", pattern="*")["entries"]
    assert {entry["key"]: entry["value"] for entry in entries} == VALUES
    assert (
        node.page().call("login", database="shop", user="peer", token="secret")["rights"] == "s *"
    )
    assert "cards/{id}" in node.page("shop", "nun-pwd", user="nun").call("get_rules")["text"]
    node.clock.advance(3_700.0)
    assert node.page("shop").call("get", key="offer") == {}


@releases
def test_a_node_starts_on_the_data_directory_of_each_release(release: Path) -> None:
    files = MemoryFiles()
    files.contents = {one.name: bytearray(one.read_bytes()) for one in (release / "data").iterdir()}
    node = start(files)
    check_database(node)
    assert '"losers":[{"value":4,' in node.admin().ask("conflicts shop")


@releases
def test_the_backup_of_each_release_can_be_restored(release: Path) -> None:
    node = MemoryNode()
    assert restore(node.admin(), (release / "backup").read_bytes())[-1] == "ok "
    check_database(node)


def test_a_snapshot_that_was_split_by_hash_is_loaded_and_replaced_by_a_sorted_one() -> None:
    files, limits = MemoryFiles(), Limits(delta_file=0)
    written = (FORMATS / "1.0.0" / "partitioned").iterdir()
    files.contents = {one.name: bytearray(one.read_bytes()) for one in written}
    old = {name for name in files.names() if name.endswith(".part")}
    expected = {b"k%d" % number: b"%d" % number for number in range(100) if number not in (1, 3)}
    expected |= {b"k2": b"second", b"k4": b"logged"}
    for partitions in (1, 2, 3):
        node = start(files, limits=limits)
        found = {key: value for key, (value, _) in state(node)[b"d"].items() if key[:1] != b"$"}
        assert found == expected
        entries = node.page("d", "t").call("get", pattern="k*")["entries"]
        assert [entry["key"].encode() for entry in entries] == sorted(expected)
        using(node).send(f"remove k5{partitions}")
        del expected[b"k5%d" % partitions]
        snapshot(node)
        assert node.storage.held[1].partitions == partitions
        assert old.isdisjoint(files.names())


def test_the_flushed_index_of_a_release_is_read() -> None:
    """A node would start without it too, but could no longer detect lost entries."""
    files = MemoryFiles()
    files.contents[FLUSHED] = bytearray((FORMATS / "2.2.0/data" / FLUSHED).read_bytes())
    assert read_flushed(files) > 0


def test_the_hard_state_of_a_release_is_read() -> None:
    """A node would start without these fields too, but would forget that it is a copy."""
    files = MemoryFiles()
    files.contents[FILE_NAME] = bytearray((FORMATS / "2.4.0" / FILE_NAME).read_bytes())
    assert NodeIdentity(files, random.Random(1)).hard_state == HardState(
        unsettled=True,
        original=ExternalBindings(
            frozenset({7}), frozenset({"s3://bucket/production"}), frozenset({"site"})
        ),
        prefix="s3://bucket/staging",
        restored_from=RestoredData(
            epoch_number=3, index=45, time=1_798_910_000_000, set_id=7, members=3
        ),
        refused=frozenset({8}),
        storage="s3",
        oplog="mirrored",
    )


def test_the_suspension_of_a_storage_is_read() -> None:
    """Without it, a moved node could take the snapshots of another node for its own."""
    files = MemoryFiles()
    files.contents[FILE_NAME] = bytearray((FORMATS / "2.5.0" / FILE_NAME).read_bytes())
    assert NodeIdentity(files, random.Random(1)).hard_state.suspended_at == 45


def test_the_held_jobs_of_a_copy_are_read() -> None:
    """Without these fields, a copy would run the jobs of its original."""
    files = MemoryFiles()
    files.contents[FILE_NAME] = bytearray((FORMATS / "3.0.0" / FILE_NAME).read_bytes())
    hard_state = NodeIdentity(files, random.Random(1)).hard_state
    assert hard_state == HardState(flushes=True, jobs_until=45, declared="copy")


@pytest.mark.parametrize("is_torn", [False, True], ids=["padded", "torn"])
def test_the_log_of_a_crashed_release_is_read_up_to_its_last_flush(is_torn: bool) -> None:
    files = MemoryFiles()
    written = filter(Path.is_file, (FORMATS / "3.0.0/disk/data").iterdir())
    files.contents = {one.name: bytearray(one.read_bytes()) for one in written}
    segment = files.contents["oplog-00000000000000000001.seg"]
    assert segment.endswith(bytes(2048))
    if is_torn:
        # Only a later sector of the next write has reached the disk.
        segment[-512:] = segment[512:1024]
    assert state(start(files))[b"shop"][b"last"][0] == b"in-the-log"
