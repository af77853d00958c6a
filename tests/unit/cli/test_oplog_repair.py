"""``nun-db oplog repair`` when the log and the snapshots are inconsistent with each other.

After the repair the node must start, and the printed report must be accurate.
"""

import os
import random
import tempfile
from pathlib import Path

import pytest

from nuntwist.cli import main
from nuntwist.cluster.hard_state import FILE_NAME, NodeIdentity
from nuntwist.errors import StartError
from nuntwist.storage.oplog.flushed_index import forget_flushed
from nuntwist.storage.oplog.repair import Held, carry_out, plan
from nuntwist.storage.oplog.segment import BASE, segment_name
from tests.support.memory_nodes.restarts import LOG, killed, recover, snapshot, start, state, using
from tests.support.memory_nodes.simulated_files import SimulatedFiles, Stopped
from tests.support.memory_sets.memory_set import MemorySet


def written(directory: Path, files: SimulatedFiles) -> None:
    """Write in-memory files to a real directory."""
    for name, data in files.contents.items():
        (directory / name).write_bytes(data)


def read(directory: Path) -> SimulatedFiles:
    files = SimulatedFiles()
    for path in directory.iterdir():
        if path.name != "lock":
            files.contents[path.name] = bytearray(path.read_bytes())
    return files


def repair(directory: Path, *words: str) -> int:
    return main(("oplog", "--dbs-dir", str(directory), "repair", *words))


def refused(files: SimulatedFiles) -> str:
    """Return the error with which a node refuses to start from these files."""
    left = killed(files)
    # Without this record, as in release 2.1.0, only the snapshots show that the log is too short.
    forget_flushed(left)
    (outcome,) = recover(left)
    assert isinstance(getattr(outcome, "value", None), StartError)
    return str(outcome.value)  # type: ignore[union-attr]  # checked just now


@pytest.fixture
def files() -> SimulatedFiles:
    """The files of a node with two databases, directly after a snapshot of both."""
    files = SimulatedFiles()
    node = start(files)
    node.admin("create-db d t", "create-db e t")
    using(node).ask("set k 1")
    using(node, "e").ask("set k 2")
    snapshot(node)
    return files


def test_a_node_without_its_log_starts_from_its_snapshots_after_a_repair(
    files: SimulatedFiles, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    before = state(start(killed(files)))
    using(start(files)).ask("set late 3")
    del files.contents[LOG]
    reason = refused(files)
    assert "nun-db oplog repair" in reason
    assert "move all" not in reason
    written(tmp_path, files)
    assert repair(tmp_path) == 1
    output = capfd.readouterr()
    assert "A new log begins after log index " in output.out
    assert "copy the data directory, then add --yes" in output.err
    assert read(tmp_path).contents == files.contents
    assert repair(tmp_path, "--yes") == 0
    assert "are lost, unless" in capfd.readouterr().out
    node = start(read(tmp_path))
    assert state(node) == before
    # The new log accepts writes, and they survive a restart.
    left = read(tmp_path)
    using(start(left)).ask("set k 4")
    assert state(start(killed(left)))[b"d"][b"k"][0] == b"4"
    assert repair(tmp_path) == 0
    assert "The log is not damaged" in capfd.readouterr().out


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can read the files of others")
def test_repair_as_root_writes_files_that_belong_to_the_owner(files: SimulatedFiles) -> None:
    files.contents[LOG][len(files.contents[LOG]) // 2] ^= 1
    # Another user cannot enter the parents of tmp_path.
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        directory = Path(name)
        written(directory, files)
        for path in (directory, *directory.iterdir()):
            os.chown(path, 3012, 3013)
        assert repair(directory, "--yes") == 0
        assert os.geteuid() == 0
        owners = {(path.stat().st_uid, path.stat().st_gid) for path in directory.glob("*.cut-*")}
        assert owners == {(3012, 3013)}


def test_verify_reports_a_missing_log_and_points_to_repair(
    files: SimulatedFiles, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    del files.contents[LOG]
    written(tmp_path, files)
    assert main(("oplog", "--dbs-dir", str(tmp_path), "verify")) == 1
    assert "is missing: nun-db oplog repair" in capfd.readouterr().err


def test_a_log_from_the_first_entry_is_preferred_to_older_snapshots(tmp_path: Path) -> None:
    """The snapshot of ``d`` is newer than the end of the log, and the other snapshots are older."""
    files = SimulatedFiles()
    node = start(files)
    node.admin("create-db d t", "create-db e t")
    snapshot(node)
    using(node, "e").ask("set k 1")
    before, size = state(node), node.oplog.size
    using(node).ask("set k 2")
    node.admin("snapshot false d")
    node.settle()
    left = killed(files, size)
    refused(left)
    written(tmp_path, left)
    assert repair(tmp_path, "--yes") == 0
    assert state(start(read(tmp_path))) == before


def test_a_log_that_begins_after_the_snapshots_must_be_removed_by_hand(tmp_path: Path) -> None:
    """Repair keeps the log, because the local snapshots may be stale and the current ones in S3."""
    files = SimulatedFiles()
    node = start(files, log_limit=1_000)
    node.admin("create-db d t")
    using(node).ask("set k 1")
    snapshot(node)
    before = state(node)
    for number in range(20):
        using(node).ask(f"set k{number} v")
    left = killed(files)
    logs = [name for name in left.names() if name.startswith("oplog-")]
    assert len(logs) > 3
    for name in logs[:-1]:
        del left.contents[name]
    assert "move the oplog-*.seg files to another place and run `nun-db oplog repair`" in refused(
        left
    )
    written(tmp_path, left)
    assert repair(tmp_path, "--yes") == 0
    assert read(tmp_path).contents == left.contents
    for name in logs[-1:]:
        (tmp_path / name).unlink()
    assert repair(tmp_path, "--yes") == 0
    assert state(start(read(tmp_path))) == before


def test_damage_that_snapshots_cover_loses_no_data(files: SimulatedFiles, tmp_path: Path) -> None:
    node = start(files, log_limit=1_000)
    for number in range(12):
        using(node).ask(f"set k{number} v")
    snapshot(node)
    using(node).ask("set late v")
    before = state(node)
    logs = [name for name in files.names() if name.startswith("oplog-")]
    assert len(logs) > 2
    left = killed(files)
    left.contents[logs[0]][-1] ^= 1
    written(tmp_path, left)
    assert repair(tmp_path, "--yes") == 0
    assert state(start(read(tmp_path))) == before


@pytest.mark.parametrize("has_log", [True, False])
def test_a_damaged_snapshot_is_rebuilt_only_from_a_complete_log(
    files: SimulatedFiles, tmp_path: Path, has_log: bool, capfd: pytest.CaptureFixture[str]
) -> None:
    before = state(start(killed(files)))
    part = next(name for name in files.names() if name.endswith(".part"))
    files.contents[part][-1] ^= 1
    if not has_log:
        del files.contents[LOG]
    written(tmp_path, files)
    assert repair(tmp_path, "--yes") == (0 if has_log else 1)
    if has_log:
        assert state(start(read(tmp_path))) == before
    else:
        assert "restore the data directory from a backup" in capfd.readouterr().err
        assert read(tmp_path).contents == files.contents


def test_an_interrupted_repair_completes_when_it_is_run_again(files: SimulatedFiles) -> None:
    before = state(start(killed(files)))
    last = start(killed(files)).oplog.last.index
    held = Held(last, last, tuple(n for n in files.names() if n.startswith("database-")))
    # A failed start leaves an empty log like this one.
    files.contents[LOG] = bytearray()
    steps = 0
    while True:
        left = killed(files)
        left.stop_at = steps
        try:
            list(carry_out(left, plan(left, held)))
        except Stopped:
            left.restart()
            list(carry_out(left, plan(left, held)))
        else:
            break
        finally:
            left.restart()
        assert plan(left, held).is_empty
        assert state(start(left)) == before
        steps += 1
    assert steps > 4
    assert segment_name(last + 1) in left.contents


def test_a_repaired_member_resyncs_fully_before_it_votes_again(tmp_path: Path) -> None:
    """The member has lost entries, and its snapshots were taken at different log indexes, so it
    cannot catch up by replaying a log."""
    three = MemorySet()
    three.run(3.0)
    three.nodes[1].admin("create-db d t", "create-db e t", "use-db e t", "set k 1")
    three.run(1.0)
    snapshot(three.nodes[3])
    three.nodes[1].admin("use-db e t", "set k 2")
    three.nodes[1].admin("use-db d t", "set k 3")
    three.run(1.0)
    three.nodes[3].admin("snapshot false d")
    three.run(1.0)
    three.kill(3)
    disk = three.disks[3]
    for name in disk.names():
        if name.startswith("oplog-"):
            del disk.contents[name]
    disk.contents[FILE_NAME] = three.files[3].contents[FILE_NAME]
    written(tmp_path, disk)
    assert repair(tmp_path, "--yes") == 0
    three.disks[3] = three.files[3] = read(tmp_path)
    assert NodeIdentity(three.files[3], random.Random(1)).hard_state.incomplete
    assert BASE in three.disks[3].contents
    three.restart(3)
    assert three.members[3].voter.identity.hard_state.incomplete
    assert three.nodes[3].node.core.catalogue.by_name[b"e"].value(b"k") == b"1"
    three.run(10.0)
    assert not three.members[3].voter.identity.hard_state.incomplete
    assert state(three.nodes[3]) == state(three.nodes[1])


# -- damaged snapshots -----------------------------------------------------------------------------


def verify(directory: Path) -> int:
    return main(("oplog", "--dbs-dir", str(directory), "verify"))


@pytest.fixture
def trimmed() -> SimulatedFiles:
    """Two databases with writes after their snapshots, and a log without its beginning."""
    files = SimulatedFiles()
    node = start(files, log_limit=3_000)
    node.admin("create-db d t", "create-db e t")
    for number in range(60):
        using(node, "de"[number % 2]).ask(f"set k{number} v")
    snapshot(node)
    using(node).ask("set late 1")
    using(node, "e").ask("set late 2")
    assert LOG not in files.names()
    return killed(files)


@pytest.mark.parametrize("is_deleted", [True, False])
@pytest.mark.parametrize("prefix", ["database-1-", "database-1.", "database-0-", "database-0."])
def test_the_other_databases_start_after_one_is_set_aside(
    trimmed: SimulatedFiles,
    tmp_path: Path,
    capfd: pytest.CaptureFixture[str],
    prefix: str,
    is_deleted: bool,
) -> None:
    expected = state(start(killed(trimmed)))
    name = "d" if "1" in prefix else "$admin"
    if name == "d":
        del expected[b"d"]
        del expected[b"$admin"][b"d"]
    (file,) = [file for file in trimmed.names() if file.startswith(prefix)]
    trimmed.contents[file][-30] ^= 1
    if is_deleted:
        del trimmed.contents[file]
    written(tmp_path, trimmed)
    assert verify(tmp_path) == 1
    assert f"database {name}: {file}" in capfd.readouterr().out
    assert repair(tmp_path, "--yes") == 1
    assert "nun-db oplog repair --set-aside " in capfd.readouterr().err
    assert repair(tmp_path, "--set-aside", "e", "--yes") == 1
    assert repair(tmp_path, "--set-aside", name) == 1
    assert read(tmp_path).contents == trimmed.contents
    assert repair(tmp_path, "--set-aside", name, "--yes") == 0
    assert verify(tmp_path) == 0
    left = read(tmp_path)
    assert state(start(left)) == expected
    assert left.contents.get(f"{file}.cut-0") == trimmed.contents.get(file)


def test_a_database_is_set_aside_although_the_log_is_missing_too(
    trimmed: SimulatedFiles, tmp_path: Path
) -> None:
    written(tmp_path, trimmed)
    for path in (*tmp_path.glob("oplog-*"), *tmp_path.glob("database-1-*")):
        path.unlink()
    assert repair(tmp_path, "--set-aside", "d", "--yes") == 0
    assert set(state(start(read(tmp_path)))) == {b"$admin", b"e"}


def test_a_database_is_not_given_up_while_the_log_has_all_of_it(
    files: SimulatedFiles, tmp_path: Path
) -> None:
    written(tmp_path, files)
    (tmp_path / "database-1.manifest").unlink()
    assert repair(tmp_path, "--set-aside", "d", "--yes") == 0
    assert state(start(read(tmp_path))) == state(start(files))


def test_set_aside_is_refused_on_a_member_of_a_replica_set(
    trimmed: SimulatedFiles, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    NodeIdentity(trimmed, random.Random(1)).save(formed=7)
    del trimmed.contents["database-1.manifest"]
    written(tmp_path, trimmed)
    assert repair(tmp_path, "--set-aside", "d", "--yes") == 1
    assert "belongs to a replica set" in capfd.readouterr().err
    assert read(tmp_path).contents == trimmed.contents


def test_a_dropped_database_needs_no_snapshot(trimmed: SimulatedFiles, tmp_path: Path) -> None:
    start(trimmed).admin("drop-db d")
    assert "database-1.manifest" not in trimmed.names()
    written(tmp_path, trimmed)
    assert verify(tmp_path) == 0


def test_verify_and_repair_report_flushed_entries_that_are_missing(
    files: SimulatedFiles, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    node = start(files)
    size = node.oplog.size
    using(node).ask("set late 3")
    node.oplog.sync()
    left = killed(files)
    del left.contents[LOG][size:]
    written(tmp_path, left)
    verify = ("oplog", "--dbs-dir", str(tmp_path), "verify")
    assert main(verify) == repair(tmp_path) == 1
    assert "on are lost" in capfd.readouterr().out
    assert repair(tmp_path, "--yes") == main(verify) == 0


def test_a_repair_accepts_the_loss_of_a_whole_log_without_snapshots(tmp_path: Path) -> None:
    files = SimulatedFiles()
    node = start(files)
    node.admin("create-db d t")
    node.oplog.sync()
    files.remove(LOG)
    written(tmp_path, files)
    assert repair(tmp_path, "--yes") == 0
    assert b"d" not in state(start(read(tmp_path)))
