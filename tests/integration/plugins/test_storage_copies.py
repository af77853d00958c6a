"""A node on the storage of examples/backends/short is copied, moved and repaired."""

import shutil
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.support.documents import install_plugin
from tests.support.processes.command_line import url
from tests.support.processes.harness import ROOT, Process, run_to_end, wait_until
from tests.support.processes.instances import nun_db
from tests.support.processes.launcher import ServerError


@pytest.fixture
def original(tmp_path: Path) -> Iterator[Process]:
    """A stopped node whose key ``k`` is in its log and in its snapshots."""
    install_plugin("other_disk_plugin.py", tmp_path)
    variables = {
        "PYTHONPATH": f"{ROOT}:{tmp_path}",
        "NUN_STORAGE_STRATEGY": "other-disk",
        "OTHER_DISK": str(tmp_path / "snapshots"),
    }
    with Process(tmp_path / "original", variables=variables) as node:
        node.create("d")
        node.post("use-db d tok;set k original")
        assert node.stop() == 0
        yield node


@pytest.fixture
def copy(original: Process, tmp_path: Path) -> Iterator[Process]:
    """A stopped node with a copy of the original's data directory, and with its settings."""
    variables = original.variables | {"NUN_DBS_DIR": str(tmp_path / "copy/dbs")}
    shutil.copytree(original.data, variables["NUN_DBS_DIR"])
    node = Process(tmp_path / "copy", variables=variables)
    yield node
    with suppress(ServerError):
        node.kill()


def snapshots_of(node: Process) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in Path(node.variables["OTHER_DISK"]).iterdir()}


def ask(node: Process, *arguments: str) -> tuple[int, str]:
    return nun_db(*arguments, **node.variables, NUN_URL=url(node))


def failed_start(node: Process) -> str:
    status, _, output = run_to_end(cwd=node.directory, **node.variables)
    assert status == 1
    return output


@pytest.mark.sample(1)
@pytest.mark.parametrize("has_signal", [True, False])
def test_a_copy_writes_only_to_a_location_of_its_own(
    original: Process, copy: Process, has_signal: bool
) -> None:
    # To a copy, an unfinished snapshot of the original looks like a leftover.
    Path(original.variables["OTHER_DISK"], "database-1-0123456789abcdef-00.part").touch()
    before = snapshots_of(original)
    if has_signal:
        (copy.data / "copy.signal").touch()
    else:
        copy.start().post("use-db d tok;set early 1")
        assert "run nun-db declare" in copy.admin("snapshot true d")
        assert ask(copy, "declare", "copy")[0] == 0
        status, output = ask(copy, "status")
        assert (status, "restart the node" in output) == (1, True)
        copy.stop()
        assert "stops without saving its last snapshots in its storage" in copy.log
    assert "belongs to another node" in failed_start(copy)

    own = copy.directory / "snapshots"
    shutil.copytree(copy.variables["OTHER_DISK"], own, ignore=shutil.ignore_patterns("owner"))
    copy.variables["OTHER_DISK"] = str(own)
    assert "value original" in copy.start().post("use-db d tok;get k")
    copy.post("use-db d tok;set k copy")
    assert ask(copy, "status")[0] == 0
    copy.stop()
    assert "value copy" in copy.start().post("use-db d tok;get k")
    assert snapshots_of(original) == before


@pytest.mark.campaign
def test_a_copy_refuses_the_snapshots_that_its_original_has_written_since(
    original: Process, copy: Process
) -> None:
    copy.start().post("use-db d tok;set a copy;set b copy;set c copy")
    # A restart must not move the log index from which snapshots count as foreign.
    copy.stop()
    copy.start()
    original.start().post("use-db d tok;set a original")
    original.stop()
    assert ask(copy, "declare", "copy")[0] == 0
    copy.stop()
    later = copy.directory / "later"
    shutil.copytree(copy.variables["OTHER_DISK"], later, ignore=shutil.ignore_patterns("owner"))
    copy.variables["OTHER_DISK"] = str(later)
    assert "another node has since written newer snapshots" in failed_start(copy)
    copy.variables["OTHER_DISK"] = str(copy.directory / "empty")
    assert "value copy" in copy.start().post("use-db d tok;get a")
    copy.stop()
    assert "value copy" in copy.start().post("use-db d tok;get a")


def test_a_moved_node_resumes_its_snapshots_when_it_is_declared(copy: Process) -> None:
    before = snapshots_of(copy)
    copy.start().post("use-db d tok;set k moved")
    assert ask(copy, "status")[0] == 1
    assert ask(copy, "declare", "moved")[0] == 0
    assert ask(copy, "status")[0] == 0
    owner = before.pop("owner")
    location = Path(copy.variables["OTHER_DISK"])
    wait_until(lambda: {path.name for path in location.iterdir()} - {"owner", *before}, "a round")
    copy.stop()
    assert snapshots_of(copy)["owner"] == owner
    copy.start().stop()
    shutil.rmtree(copy.data)
    assert "value moved" in copy.start().post("use-db d tok;get k")


@pytest.mark.sample(1)
@pytest.mark.parametrize("damage", ["damaged", "truncated", "deleted"])
def test_a_repair_keeps_what_the_snapshots_of_the_plugin_have(
    original: Process, damage: str
) -> None:
    (segment,) = original.data.glob("oplog-*.seg")
    content = segment.read_bytes()
    if damage == "damaged":
        segment.write_bytes(content.replace(b"original", b"ORIGINAL"))
    elif damage == "truncated":
        segment.write_bytes(content[:-10])
    else:
        segment.unlink()
    assert "nun-db oplog repair" in failed_start(original)
    repair = "oplog", "--dbs-dir", original.data, "repair", "--yes"
    status, output = nun_db(*repair)
    assert (status, "with the settings and the plugins of the node" in output) == (1, True)
    status, output = nun_db(*repair, **original.variables)
    assert (status, "The node keeps what its snapshots hold" in output) == (0, True), output
    assert "value original" in original.start().post("use-db d tok;get k")


@pytest.mark.campaign
def test_a_repair_offers_the_log_if_that_has_more_than_the_snapshots(original: Process) -> None:
    original.start().create("e")
    original.post("use-db e tok;set k only-in-the-log")
    original.post("use-db d tok;set k damaged")
    original.admin("snapshot false d")
    original.kill()
    (segment,) = original.data.glob("oplog-*.seg")
    segment.write_bytes(segment.read_bytes().replace(b"damaged", b"DAMAGED"))
    repair = "oplog", "--dbs-dir", original.data, "repair"
    assert "an empty location" in nun_db(*repair, **original.variables)[1]
    original.variables["OTHER_DISK"] += "-new"
    assert nun_db(*repair, "--yes", **original.variables)[0] == 0
    assert "value only-in-the-log" in original.start().post("use-db e tok;get k")


@pytest.mark.campaign
def test_the_copy_of_an_application_refuses_the_location_of_its_original(original: Process) -> None:
    backup = original.directory / "backup"
    variables = original.variables | {"NUN_DBS_DIR": str(original.data)}
    assert nun_db("backup-app", backup, **variables, NUN_URL=url(original.start()))[0] == 0
    original.stop()
    variables["NUN_DBS_DIR"] += "-staging"
    restore = "restore-app", "--copy", backup
    assert "belongs to another node" in nun_db(*restore, **variables)[1]
    Path(variables["OTHER_DISK"], "owner").unlink()
    assert "has snapshots" in nun_db(*restore, **variables)[1]
    variables["OTHER_DISK"] += "-staging"
    assert nun_db(*restore, **variables)[0] == 0


@pytest.mark.campaign
def test_a_restore_on_a_new_volume_needs_a_new_location(original: Process) -> None:
    backup = original.directory / "backup"
    variables = original.variables | {"NUN_DBS_DIR": str(original.data)}
    assert nun_db("backup-app", backup, **variables, NUN_URL=url(original.start()))[0] == 0
    original.post("use-db d tok;set k newer")
    original.stop()
    before = snapshots_of(original)
    shutil.rmtree(original.data)
    original.data.mkdir()
    status, output = nun_db("restore-app", "--force", backup, **variables)
    assert (status, "may have newer snapshots" in output) == (1, True)
    assert (snapshots_of(original), list(original.data.iterdir())) == (before, [])

    original.variables["OTHER_DISK"] += "-new"
    variables |= original.variables
    assert "there are no snapshots" in nun_db("restore-app", backup, **variables)[1]
    without_plugin = variables | {"PYTHONPATH": str(ROOT)}
    assert "with the packages in" in nun_db("restore-app", backup, **without_plugin)[1]
    for _ in range(2):
        status, output = nun_db("restore-app", "--force", backup, **variables)
        assert status == 0, output
    assert "has run here" in nun_db("restore-app", backup, **variables)[1]
    assert "value original" in original.start().post("use-db d tok;get k")


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("test_writes", "has_whole_log"), [(2, True), (2, False), (30, False)], ids=str
)
def test_a_node_refuses_the_snapshots_of_a_test_node_that_has_taken_its_location(
    original: Process, tmp_path: Path, test_writes: int, has_whole_log: bool
) -> None:
    original.start()
    if not has_whole_log:
        original.admin("oplog-clean")
    night = tmp_path / "night.nun"
    latest = tmp_path / "latest.nun"
    assert ask(original, "backup", str(night))[0] == 0
    variables = original.variables | {"NUN_DBS_DIR": str(tmp_path / "test/dbs")}
    with Process(tmp_path / "test", variables=variables) as test_node:
        test_node.post("use-db d tok" + ";set k test" * test_writes)
        test_node.stop()
    original.post("use-db d tok" + ";increment count" * 20)
    original.stop()
    assert "delete the file owner" in failed_start(original)
    Path(original.variables["OTHER_DISK"], "owner").unlink()
    assert '"The location was taken"' in failed_start(original)

    original.variables["OTHER_DISK"] += "-new"
    if has_whole_log:
        original.start()
    else:
        options = "--until", datetime.now(UTC).isoformat(), "--from", night
        assert nun_db("oplog", "--dbs-dir", original.data, "recover", *options, latest)[0] == 0
        original.data.rename(tmp_path / "set-aside")
        assert ask(original.start(), "restore", str(latest))[0] == 0
    response = original.post("use-db d tok;get k;get count")
    assert ("value original" in response, "value 20" in response) == (True, True)


def test_a_repair_of_an_intact_log_only_warns_without_the_plugin(original: Process) -> None:
    status, output = nun_db("oplog", "--dbs-dir", original.data, "repair")
    assert status == 0
    assert "The log is not damaged" in output
    assert "with the settings and the plugins of the node" in output
