"""Files in backups, restores, exports and imports: no key refers to a missing object."""

import gzip
import random
import shutil
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest

from nuntwist.cli.backups.files_folder import FOLDER_NAME, FilesFolder
from nuntwist.features.files.stores import FolderStore, NoRoom
from nuntwist.server.children.record import ChildrenRecord, write_record
from nuntwist.storage.data_directory import DiskFiles
from nuntwist.testing import MemoryNode
from tests.support.documents import ROOT
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_nodes.fake_node import Network, Run, behind, is_refused, run
from tests.support.memory_nodes.rules import Site
from tests.support.memory_nodes.stored_files import RULES, attach, content, objects, upload

__all__ = ["run"]

A = "-h", "http://a"
B = "-h", "http://b"
LARGE = random.Random(1).randbytes(1_300_000)


@pytest.fixture
def node() -> MemoryNode:
    return Site(RULES).node


@pytest.fixture
def fresh() -> MemoryNode:
    return MemoryNode()


@pytest.fixture
def net(node: MemoryNode, fresh: MemoryNode) -> Network:
    return Network(a=behind(node), b=behind(fresh))


def saved() -> dict[str, Path]:
    return {path.name: path for path in Path(FOLDER_NAME).rglob("?" * 32)}


@pytest.mark.parametrize(
    "options",
    ["", "--force", "--merge", "--merge --missing", "--merge --pattern photos/1", "--as e"],
)
def test_every_mode_restores_the_files_of_its_keys(
    run: Run, node: MemoryNode, fresh: MemoryNode, options: str
) -> None:
    attach(node, "photos/1", b"replaced")
    upload(node, node.page("d", "t"), "photos/3", b"unused")
    large = attach(node, "photos/1", LARGE)
    empty = attach(node, "photos/2", b"")
    assert "2 files" in run(*A, "backup", "x").out
    assert set(saved()) == {large, empty}
    if options:
        fresh.admin("create-db d t")
    assert run(*B, "restore", "-d", "d", *options.split(), "x").err == ""
    name = b"e" if "--as" in options else b"d"
    assert content(fresh, "photos/1", name) == LARGE
    assert run(*B, "files", "purge", "-d", name.decode()).out == "deleted 0 files, 0 bytes\n"
    assert objects(fresh, name) == ({large} if "--pattern" in options else {large, empty})


def test_a_backup_of_the_first_release_with_files_can_be_restored(
    run: Run, fresh: MemoryNode
) -> None:
    archive = ROOT / "tests/recorded/format_versions/backup-with-files/backup"
    assert run(*B, "restore", str(archive)).err == ""
    assert content(fresh, "photos/1") == b"sunrise"


def test_backups_share_objects_until_none_names_them(
    run: Run, net: Network, node: MemoryNode
) -> None:
    old = attach(node, "photos/1")
    run(*A, "backup", "monday")
    new = attach(node, "photos/1")
    Path("notes").write_text("This is not a backup.")
    run(*A, "backup", "tuesday")
    assert set(saved()) == {old, new}
    Path("monday").write_bytes(Path("monday").read_bytes()[:40])
    assert "monday" in run(*A, "backup", "wednesday").err
    assert set(saved()) == {old, new}
    Path("monday").unlink()
    run(*A, "backup", "thursday")
    assert set(saved()) == {new}
    assert net.sent("files-read") == 2


@pytest.mark.parametrize(
    ("packed", "newest"),
    [
        ("monday.nun.gz", "tuesday.nun"),
        ("monday.nun.zst.age", "tuesday.nun"),
        ("monday.nun.gpg", "tuesday"),
        ("monday.bak.xz", "tuesday.bak"),
        ("monday.gz", "tuesday"),
    ],
)
def test_a_compressed_or_encrypted_backup_keeps_its_objects(
    run: Run, node: MemoryNode, fresh: MemoryNode, packed: str, newest: str
) -> None:
    attach(node, "photos/1", b"old")
    run(*A, "backup", "monday")
    Path(packed).write_bytes(gzip.compress(Path("monday").read_bytes()))
    Path("monday").unlink()
    attach(node, "photos/1", b"new")
    assert f"{packed} may be a compressed or encrypted backup" in run(*A, "backup", newest).err
    Path("monday").write_bytes(gzip.decompress(Path(packed).read_bytes()))
    run(*B, "restore", "monday")
    assert content(fresh, "photos/1") == b"old"


@pytest.mark.parametrize("other", ["accounts.zip", "dpkg.status.1.gz", "night.nun.sha256"])
def test_other_files_beside_a_backup_keep_no_objects(
    run: Run, node: MemoryNode, other: str
) -> None:
    attach(node, "photos/1")
    run(*A, "backup", "night.nun")
    Path(other).write_text("This is not a backup.")
    new = attach(node, "photos/1")
    assert run(*A, "backup", "--force", "night.nun").err == ""
    assert set(saved()) == {new}


def test_a_missing_object_is_named_and_stops_a_restore(
    run: Run, node: MemoryNode, fresh: MemoryNode
) -> None:
    file_id = attach(node, "photos/1")
    run(*A, "backup", "x")
    assert run("restore", "--check", "x").status == 0
    saved()[file_id].write_bytes(b"d")
    node.node.files.store.delete(b"d", file_id)
    for command in ("restore", "--check", "x"), (*B, "restore", "x"), (*A, "backup", "y"):
        result = run(*command)
        assert result.status == 1
        assert f"missing: file {file_id} of photos/1 in d" in result.err
    # The advice must also suit restore-app, which has no option --files.
    assert "intact nun-backup-files beside" in run(*B, "restore", "x").err
    assert "is not stored" in restore(fresh.admin(), backup(node))[0]
    assert b"d" not in fresh.node.core.catalogue.by_name
    assert run(*B, "restore", "--allow-missing-files", "x").status == 0
    assert fresh.page("d", "t").call("get", key="photos/1")["value"] == {"file": None}


def test_a_damaged_copy_is_refused_until_the_next_backup_replaces_it(
    run: Run, node: MemoryNode, fresh: MemoryNode
) -> None:
    file_id = attach(node, "photos/1", LARGE)
    run(*A, "backup", "x")
    saved()[file_id].write_bytes(b"x" + LARGE[1:])
    for command in ("restore", "--check", "x"), (*B, "restore", "x"):
        result = run(*command)
        assert (result.status, file_id in result.err) == (1, True)
    assert not objects(fresh)
    assert run(*A, "backup", "y").status == 0
    assert saved()[file_id].read_bytes() == LARGE


def test_a_damaged_object_is_neither_backed_up_nor_deleted(run: Run, node: MemoryNode) -> None:
    file_id = attach(node, "photos/1", LARGE)
    node.node.files.store.delete(b"d", file_id)
    node.node.files.store.append(b"d", file_id, 0, b"x" + LARGE[1:], len(LARGE))
    assert run(*A, "backup", "x").status == 1
    assert not saved()
    assert run(*A, "restore", "--force", "x").status == 1
    assert objects(node) == {file_id}


@pytest.mark.parametrize("damaged", [b"d", b"dada"])
def test_a_restore_replaces_a_damaged_object(
    run: Run, node: MemoryNode, damaged: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nuntwist.cli.backups.files.RESTORE_RENEW_SECONDS", 0)
    file_id = attach(node, "photos/1")
    run(*A, "backup", "x")
    node.node.files.store.delete(b"d", file_id)
    node.node.files.store.append(b"d", file_id, 0, damaged, len(damaged))
    assert run(*A, "restore", "-d", "d", "--merge", "--missing", "x").err == ""
    assert content(node, "photos/1") == b"data"


def test_a_backup_without_room_for_files_saves_the_keys_and_the_earlier_backup(
    run: Run, node: MemoryNode, fresh: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = attach(node, "photos/1")
    run(*A, "backup", "x")
    upload(node, node.page("d", "t"), "photos/2", b"unused")
    with monkeypatch.context() as patch:
        patch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(total=400, free=99))
        assert run(*A, "backup", "--force", "x").status == 0
        new = attach(node, "photos/1", LARGE)
        result = run(*A, "backup", "--force", "x")
    assert (result.status, "x.incomplete" in result.err) == (1, True)
    assert set(saved()) == {old}
    assert run("restore", "--check", "x").status == 0
    assert run(*B, "restore", "--allow-missing-files", "x.incomplete").status == 0
    assert run(*A, "backup", "--force", "x").status == 0
    assert set(saved()) == {new}


def test_an_application_is_staged_and_repaired_with_hard_links(run: Run, node: MemoryNode) -> None:
    store = node.node.files.store = FolderStore("files")
    file_id = attach(node, "photos/1")
    Path("app-data/report").mkdir(parents=True)
    assert "NUN_APP_DATA" in run(*A, "backup-app", "staged", NUN_DBS_DIR=".").err
    staged = next(Path("staged").rglob(file_id))
    assert staged.samefile(store.path(b"d", file_id))
    shutil.copytree("staged", "copy")
    staged.write_bytes(b"dada")
    assert run(*A, "restore-app", "--force", "staged", NUN_DBS_DIR=".").status == 1
    assert run(*A, "backup-app", "staged", NUN_DBS_DIR=".").status == 1
    is_refused(run(*A, "restore-app", "copy", NUN_DBS_DIR="."), "--force")
    assert run(*A, "restore-app", "--force", "copy", NUN_DBS_DIR=".").status == 0
    assert content(node, "photos/1") == b"data"
    assert next(Path("copy").rglob(file_id)).samefile(store.path(b"d", file_id))
    assert run(*A, "backup-app", "staged", NUN_DBS_DIR=".").status == 0
    assert staged.read_bytes() == b"data"


def test_a_restore_checks_the_disk_space_first(
    run: Run, net: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run(*A, "backup-app", "staged", NUN_DBS_DIR=".").status == 0
    full = shutil.disk_usage(".")._replace(free=1000)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: full)
    for command in ("restore-app --force staged", "restore --force --offline staged/data.nun"):
        is_refused(run(*command.split(), NUN_DBS_DIR="."), "enlarge the volume")


def test_damaged_accounts_cost_no_keys(run: Run, net: Network) -> None:
    Path("accounts").mkdir()
    for name in ("accounts/secret", "accounts/accounts.sqlite3", "accounts.zip", "data.nun"):
        Path(name).write_text("earlier")
    assert run(*A, "backup-app", ".", NUN_DBS_DIR=".").status == 1
    assert Path("data.nun").read_text() == Path("accounts.zip").read_text() == "earlier"
    Path("data.nun.incomplete").rename("data.nun")
    is_refused(run(*A, "restore-app", "--force", ".", NUN_DBS_DIR="."), "accounts.zip is damaged")
    assert net.sent("restore-begin") == 0


def test_a_restore_reports_a_full_disk_once(
    run: Run, node: MemoryNode, fresh: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(size: int) -> None:
        raise NoRoom("the disk is full")

    attach(node, "photos/1", LARGE)
    run(*A, "backup", "x")
    monkeypatch.setattr(fresh.node.files.store, "check_room", refuse)
    assert run(*B, "restore", "x").err.count("too little disk space") == 1


def test_an_archive_alone_finds_the_objects_that_the_node_still_has(
    run: Run, node: MemoryNode
) -> None:
    attach(node, "photos/1")
    run(*A, "backup", "--no-files", "x")
    node.admin("drop-db d")
    run(*A, "restore", "-d", "d", "--as", "e", "x")
    run(*A, "restore", "-d", "d", "x")
    assert content(node, "photos/1") == content(node, "photos/1", b"e") == b"data"
    assert not Path(FOLDER_NAME).exists()


def test_the_folder_can_be_named(run: Run, node: MemoryNode, fresh: MemoryNode) -> None:
    attach(node, "photos/1")
    assert run(*A, "backup", "--files", FOLDER_NAME, "x").status == 1
    run(*A, "backup", "--files", "here", "x")
    shutil.move("here", "there")
    run(*B, "restore", "--files", "there", "x")
    assert content(fresh, "photos/1") == b"data"


def test_a_purge_cannot_overtake_a_backup(run: Run, net: Network, node: MemoryNode) -> None:
    file_id = attach(node, "photos/1")

    def purge(body: str) -> None:
        if "files-read" in body:
            node.admin("use-db d t", "remove photos/1").ask("files-purge d")

    net.faults = purge
    assert run(*A, "backup", "x").status == 0
    assert set(saved()) == {file_id}
    assert run(*A, "files", "purge", "-d", "d").out == "deleted 1 file, 4 bytes\n"


def test_a_backup_waits_for_another_one(
    run: Run, node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    attach(node, "photos/1")
    monkeypatch.setattr("nuntwist.cli.backups.files.RENEW_SECONDS", 0)
    with ExitStack() as other:
        other.enter_context(FilesFolder(FOLDER_NAME).locked(lambda: None))
        monkeypatch.setattr("time.sleep", lambda _: other.close())
        assert "Waiting for another backup" in run(*A, "backup", "x").err
    assert len(saved()) == 1


def test_a_restored_copy_deletes_nothing_until_it_adopts_the_store(
    run: Run, node: MemoryNode, fresh: MemoryNode
) -> None:
    fresh.node.files.store = node.node.files.store
    attach(node, "photos/1")
    run(*A, "backup", "x")
    run(*B, "restore", "x")
    attach(node, "photos/2")
    is_refused(run(*B, "files", "purge", "-d", "d"), "nun-db files adopt")
    assert run(*A, "files", "purge", "-d", "d").status == 0
    run(*B, "files", "adopt", "--yes")
    is_refused(run(*A, "files", "purge", "-d", "d"), "nun-db files adopt")
    assert run(*B, "files", "purge", "-d", "d").out == "deleted 1 file, 4 bytes\n"


def test_a_purge_can_cancel_unfinished_uploads(run: Run, node: MemoryNode) -> None:
    used = attach(node, "photos/1")
    upload(node, node.page("d", "t"), "photos/2", b"data")
    assert "cancelled 1 upload, 4 " in run(*A, "files", "purge", "--unfinished", "-d", "d").out
    assert objects(node) == {used}


def test_an_import_keeps_a_file_only_if_the_node_has_it(
    run: Run, node: MemoryNode, fresh: MemoryNode
) -> None:
    attach(node, "photos/1")
    run(*A, "export", "-d", "d", "x")
    assert run(*A, "import", "-d", "d", "--token", "t", "--force", "x").status == 0
    assert content(node, "photos/1") == b"data"
    assert "missing: file" in run(*B, "import", "-d", "d", "--token", "t", "x").err
    assert fresh.page("d", "t").call("get", key="photos/1")["value"] == {"file": None}


def test_a_backup_fails_if_the_named_accounts_of_the_application_are_missing(
    run: Run, net: Network
) -> None:
    write_record(DiskFiles("."), ChildrenRecord(accounts=True))
    outcome = run(*A, "backup-app", "staged", NUN_DBS_DIR=".", ACCOUNTS_DATA="elsewhere")
    assert (outcome.status, "elsewhere" in outcome.err) == (1, True)
