"""``nun-db oplog recover``, and the ``dump`` filters that help to choose a recovery point."""

import base64
import random
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest
from twisted.internet.defer import execute

from nuntwist.base.log_entry import SET, Epoch, LogEntry
from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.storage.archive_format import ArchiveReader, archive_of
from nuntwist.storage.data_directory import DiskFiles
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import MemoryNode
from tests.support.cases import seeds
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_nodes.fake_node import Network, Outcome, Run, is_refused, run
from tests.support.models.history import History, entries_of, model_of

__all__ = ["run"]

LATER = "2026-06-01T00:00Z"
RESULT = Path("before.nun")


@pytest.fixture
def net() -> Network:
    return Network()


@pytest.fixture
def node(tmp_path: Path) -> Iterator[MemoryNode]:
    """A running node whose data directory is ``dbs``."""
    files = DiskFiles(str(tmp_path / "dbs"))
    node = MemoryNode(FileOplog(files, 1), DiskStorage(files, execute))
    yield node
    node.oplog.close()


def write(node: MemoryNode, *commands: str) -> int:
    """Run commands in the database ``d``, a minute apart; return the last log index."""
    admin = node.admin()
    admin.send("create-db d t")
    admin.send("use-db d t")
    for command in commands:
        node.clock.advance(60)
        admin.send(command)
        node.settle()
    return node.oplog.last.index


def recover(run: Run, until: object, start: bytes | None = None, *options: str) -> Outcome:
    RESULT.unlink(missing_ok=True)
    if start is not None:
        Path("night.nun").write_bytes(start)
        options += ("--from", "night.nun")
    outcome = run("oplog", "recover", "--until", str(until), *options, str(RESULT))
    assert RESULT.exists() == (outcome.status == 0)
    return outcome


def recovered(run: Run, until: object, start: bytes | None = None, *options: str) -> bytes:
    outcome = recover(run, until, start, *options)
    assert outcome.status == 0, outcome.err
    return RESULT.read_bytes()


def older(archive: bytes) -> bytes:
    """Return a backup as release 1.1.0 writes it."""
    head = replace(next(ArchiveReader("").feed(archive)), source=None)
    return b"".join(archive_of(head, [keys.values() for keys in entries_of(archive).values()]))


@pytest.mark.parametrize("seed", seeds(8))
def test_recovery_to_any_moment_of_a_random_history_matches_the_model(
    run: Run, node: MemoryNode, seed: int
) -> None:
    rng = random.Random(seed)
    history = History(node, rng)
    for _ in range(30):
        history.act()
    steps = history.steps
    for place, step in enumerate(steps):
        moments = [step.index, datetime.fromtimestamp(step.seconds + 0.5, UTC).isoformat()]
        if place + 1 < len(steps) and steps[place + 1].is_atomic:
            moments.append(rng.randrange(step.index, steps[place + 1].index))
        for until in moments:
            start = rng.choice(steps[: place + 1]).backup
            arguments = rng.choice([(), (start,), (older(start), "--trust-backup")])
            archive = recovered(run, until, *arguments)
            assert model_of(archive) == step.model
            # The model has no versions, timestamps or internal keys, so also compare with a backup
            # that was taken at that step.
            assert entries_of(archive) == entries_of(step.backup)


def test_the_result_can_be_restored_and_continued(run: Run, node: MemoryNode) -> None:
    index = write(node, "set k 1")
    write(node, "set k 2", "remove k")
    summary = f"recovered 2 databases as of entry {index} (2026-01-01T00:01:00.000Z)\n"
    assert recover(run, "2026-01-01T01:01+01:00") == (0, summary, "")
    archive = RESULT.read_bytes()
    fresh = MemoryNode()
    assert restore(fresh.admin(), archive)[-1] == "ok "
    assert fresh.page("d", "t").call("get", key="k")["value"] == 1
    assert model_of(recovered(run, index + 1, archive)) == {"d": {"k": (2, 0)}}
    is_refused(run("oplog", "recover", "--until", LATER, str(RESULT)), "--force replaces it")
    assert "latest state" in recover(run, LATER).err


def test_a_moment_outside_the_log_is_refused_with_the_available_range(
    run: Run, node: MemoryNode
) -> None:
    first = write(node, "set k 1")
    night = backup(node)
    last = write(node, "set k 2")
    reach = f"{first} (2026-01-01T00:01:00.000Z) to entry {last} (2026-01-01T00:02:00.000Z)."
    for until in (first - 1, "2026-01-01T00:00:59Z", last + 1):
        is_refused(recover(run, until, night), reach)
    is_refused(recover(run, "2025-01-01T00:00Z"), "before the first write")
    is_refused(recover(run, "2026-01-01T00:01"), "no time zone")
    is_refused(recover(run, "yesterday"), "neither a log index nor a time")
    is_refused(recover(run, last, night[:-1]), "cut short")
    is_refused(recover(run, last, None, "--trust-backup"), "without --from")


def test_a_cleaned_log_needs_a_later_backup(run: Run, node: MemoryNode) -> None:
    write(node, "set k 1")
    early = backup(node)
    index = write(node, "set k 2", "snapshot true", "oplog-clean")
    night = backup(node)
    assert entries_of(recovered(run, LATER, night)) == entries_of(night)
    write(node, "set l 3")
    is_refused(recover(run, LATER), f"no longer has entries 1 to {index}")
    is_refused(recover(run, LATER, early), "T00:05:00.000Z")
    is_refused(recover(run, "2026-01-01T00:01:30Z", night), "before the backup")
    assert entries_of(recovered(run, LATER, night)) == entries_of(backup(node))


@pytest.mark.parametrize("is_missing", [True, False])
def test_only_moments_before_damage_can_be_recovered(
    run: Run, node: MemoryNode, is_missing: bool
) -> None:
    indexes = []
    for value in range(3):
        indexes.append(write(node, f"set k {value}"))
        node.oplog.rotate()
    middle = sorted(Path("dbs").glob("*.seg"))[1]
    middle.write_bytes(middle.read_bytes()[:-1] + b"?")
    if is_missing:
        middle.unlink()
    is_refused(recover(run, LATER), f"gap or damage after entry {indexes[0]}")
    assert model_of(recovered(run, indexes[0])) == {"d": {"k": (0, 0)}}


def test_a_backup_of_another_history_is_refused_even_if_trusted(run: Run, node: MemoryNode) -> None:
    write(node, "set k 1", "set k 2")
    other = MemoryNode(seed=2)
    other.clock.advance(1)
    write(other, "set k 1")
    for archive in (backup(other), older(backup(other))):
        is_refused(recover(run, LATER, archive, "--trust-backup"), "of another history")
    write(other, "set k 2", "set k 3")
    is_refused(recover(run, LATER, backup(other)), "newer than this log")


@pytest.mark.parametrize("was_restored", [True, False])
def test_database_ids_missing_from_an_older_backup_are_found_or_it_is_refused(
    run: Run, node: MemoryNode, was_restored: bool
) -> None:
    write(node, "set k 1")
    if was_restored:
        restore(node.admin(), backup(node), "force")
    write(node, "snapshot true", "oplog-clean")
    night = older(backup(node))
    write(node, "set k 2")
    is_refused(recover(run, LATER, night), "add --trust-backup")
    expected = entries_of(backup(node))
    assert entries_of(recovered(run, LATER, night, "--trust-backup")) == expected
    # Delete the manifests to simulate a node that stores its snapshots in S3.
    for manifest in Path("dbs").glob("*.manifest"):
        manifest.unlink()
    if was_restored:
        is_refused(recover(run, LATER, night, "--trust-backup"), "id of the database 'd'")
    else:
        assert entries_of(recovered(run, LATER, night, "--trust-backup")) == expected


def test_databases_that_the_backup_lacks_are_left_out_whole(run: Run, node: MemoryNode) -> None:
    write(node, "set k 1", "create-db e t")
    partial = backup(node, "e")
    write(node, "set l 1")
    assert "the backup lacks them" in recover(run, LATER, partial).err
    assert list(entries_of(RESULT.read_bytes())) == ["e"]
    piece = base64.b64encode(backup(node, "d")).decode()
    admin = node.admin()
    number = admin.ask("restore-begin force").split()[1]
    admin.ask(f"restore-write {number} {piece}")
    during = backup(node)
    assert entries_of(recovered(run, LATER)) == entries_of(during)
    admin.ask(f"restore-commit {number}")
    assert "d is left out" in recover(run, LATER, during).err
    assert model_of(RESULT.read_bytes()) == {"e": {}}


def test_entries_that_may_be_uncommitted_are_named(run: Run, node: MemoryNode) -> None:
    last = write(node, "set k 1")
    for index in (last + 1, last + 2):
        entry = LogEntry(b"1", 0, index, node.oplog.last_stamp + 1, SET, 0, b"k")
        node.oplog.append(Epoch(9, 9), [entry], committed=index - 1)
    assert recover(run, last + 1).err == ""
    assert f"entries {last + 2} to {last + 2} were committed" in recover(run, last + 2).err
    identity = NodeIdentity(DiskFiles("dbs"), random.Random(1))
    assert "committed" not in recover(run, last + 2).err
    identity.save(formed=7)
    assert "committed" in recover(run, last + 2).err


def test_dump_filters_by_database_pattern_and_time(run: Run, node: MemoryNode) -> None:
    def keys(*options: str) -> list[str]:
        outcome = run("oplog", "dump", *options)
        assert (outcome.status, outcome.err) == (0, "")
        return [line.split("\t")[4] for line in outcome.out.splitlines()]

    index = write(node, "set o/1 1", "set p 1", "remove o/1")
    restore(node.admin(), backup(node), "force")
    write(node, "set o/2 1", "create-db 77 t", "use-db 77 t", "set o/3 1")
    assert keys("--db", "d", "--pattern", "o/*") == ["o/1", "o/1", "o/2"]
    assert keys("--db", "77", "--pattern", "*") == ["o/3"]
    assert keys("--pattern", "p", "--count", "1") == ["p"]
    assert keys("--since", "2026-01-01T00:01Z", "--until", "2026-01-01T00:02Z") == ["o/1", "p"]
    assert keys("--since", str(index - 1), "--until", str(index)) == ["p", "o/1"]
    write(node, "snapshot true", "oplog-clean", "set q 1")
    assert keys("--db", "d") == ["q"]
    is_refused(run("oplog", "dump", "--db", "typo"), "names a database typo")
    is_refused(run("oplog", "dump", "--pattern", "*/1"), "only at its end")
    is_refused(run("oplog", "dump", "--since", "2", "--until", "1"), "is after --until")


def test_dump_says_when_the_log_does_not_reach_back_to_since(run: Run, node: MemoryNode) -> None:
    def warning(since: object) -> str:
        return run("oplog", "dump", "--since", str(since)).err

    early = "2025-01-01T00:00Z"
    write(node, "set k 1", "remove k")
    assert warning(early) == ""
    index = write(node, "oplog-clean")
    assert f"no longer has the entries before {index + 1}," in warning(early)
    assert warning(index + 1) == ""
    write(node, "set l 1")
    for since in (early, index):
        assert f"before {index + 1} (2026-01-01T00:04:00.000Z)," in warning(since)
    assert warning(index + 1) == warning(LATER) == ""


def test_dump_names_the_full_path_of_a_file_that_it_cannot_find(run: Run, node: MemoryNode) -> None:
    Path("copy.op").touch()
    is_refused(run("oplog", "dump", "copy.op"), "dbs/copy.op cannot be read")
