"""A restore keeps the data that it replaces, and its instructions bring that data back."""

import shlex
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from nuntwist.cli.backups import disk_space, local_node, replaced
from nuntwist.cli.backups.files_folder import FilesFolder
from nuntwist.cli.output import CliError, interruptible
from nuntwist.features.files.stores import NoRoom
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.fake_node import Network, Run, behind, is_refused, run
from tests.support.memory_nodes.rules import Site
from tests.support.memory_nodes.stored_files import RULES, attach, content
from tests.support.replaced_data import instructions

__all__ = ["run"]

A = "-h", "http://a"


@pytest.fixture
def node() -> MemoryNode:
    node = Site(RULES).node
    node.admin("create-db e t").close()
    return node


@pytest.fixture
def net(node: MemoryNode) -> Network:
    return Network(a=behind(node), b=behind(MemoryNode()))


@pytest.fixture
def place(run: Run, node: MemoryNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory of the copies. The node has written since its backup ``x``."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    node.post("use-db e t; set order old")
    run(*A, "backup", "x")
    run(*A, "export", "-d", "e", "lines")
    node.post("use-db e t; set order new")
    return tmp_path / "state/nuntwist"


def order(node: MemoryNode) -> str:
    return node.post("use-db e t; get order").split()[-1]


def get_back(run: Run, output: str) -> None:
    ((command, _),) = instructions(output)
    assert run(*shlex.split(command)[1:]).status == 0


def fill_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=1 << 40, free=1000))


REPLACING = [
    "restore --force x",
    "restore --force --with-credentials --with-rules -d e x",
    "restore --merge x",
    "restore --merge --pattern order x",
    "restore --force -d d --as e x",
    "import --force -d e -t other lines",
]


@pytest.mark.parametrize("command", REPLACING)
def test_the_printed_command_brings_the_data_back(
    run: Run, node: MemoryNode, place: Path, command: str
) -> None:
    output = run(*A, *command.split()).out
    assert order(node) != "new"
    (folder,) = place.iterdir()
    assert instructions(output)[0][1] == f"rm -r {folder}"
    get_back(run, output)
    assert order(node) == "new"
    # The way back is a restore too, and may fall into the same second.
    assert len(list(place.iterdir())) == 2


@pytest.mark.parametrize("command", REPLACING)
def test_without_room_for_the_copy_nothing_changes_until_the_data_is_discarded(
    run: Run, node: MemoryNode, place: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    fill_disk(monkeypatch)
    is_refused(run(*A, *command.split()), "add --discard-replaced")
    assert order(node) == "new"
    outcome = run(*A, *command.split(), "--discard-replaced")
    assert (outcome.status, instructions(outcome.out)) == (0, [])
    assert order(node) != "new"
    assert list(place.iterdir()) == []


def free_space(monkeypatch: pytest.MonkeyPatch, free: int) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=1 << 20, free=free))


def earlier_copy(place: Path, day: int) -> Path:
    folder = place / f"replaced-200001{day:02}T000000Z"
    folder.mkdir(parents=True)
    return folder


@pytest.mark.parametrize("command", REPLACING)
def test_a_restore_is_refused_when_earlier_copies_exceed_the_free_space(
    run: Run, node: MemoryNode, place: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    for day in (1, 2):
        (earlier_copy(place, day) / "data.nun").write_bytes(bytes(100_000))
    free_space(monkeypatch, 199_999)
    outcome = run(*A, *command.split())
    is_refused(outcome, f"{place}/replaced-*, take 1 MiB")
    is_refused(outcome, "add --discard-replaced")
    assert order(node) == "new"
    assert run(*A, *command.split(), "--discard-replaced").status == 0
    assert order(node) != "new"
    assert [path.stat().st_size for path in place.glob("*/*")] == [100_000] * 2


def test_an_uploaded_file_counts_once_and_only_if_just_the_copies_have_it(
    run: Run, place: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    upload = tmp_path / "upload"
    upload.write_bytes(bytes(200_000))
    for day in (1, 2):
        (earlier_copy(place, day) / "upload").hardlink_to(upload)
    free_space(monkeypatch, 150_000)
    assert run(*A, "restore", "--force", "x").status == 0
    upload.unlink()
    is_refused(run(*A, "restore", "--force", "x"), "replaced-*")
    free_space(monkeypatch, 250_000)
    assert run(*A, "restore", "--force", "x").status == 0


def test_a_lack_of_space_names_the_earlier_copies(
    run: Run, place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill_disk(monkeypatch)
    assert "replaced-*" not in run(*A, "restore", "--force", "x").err
    (earlier_copy(place, 1) / "data.nun").write_bytes(bytes(100))
    is_refused(run(*A, "restore", "--force", "x"), f"{place}/replaced-*")
    monkeypatch.setenv("NUN_DBS_DIR", str(place))
    with pytest.raises(CliError, match=r"/replaced-\*, take"):
        disk_space.check_disk_space(1)


def test_the_printed_command_works_for_a_path_with_special_spaces(
    run: Run, node: MemoryNode, place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(place / "a\u00a0b\u3000\U0001f469\u200d\U0001f4bb"))
    get_back(run, run(*A, "restore", "--force", "x").out)
    assert order(node) == "new"


def test_the_way_back_leaves_revoked_credentials_revoked(
    run: Run, node: MemoryNode, place: Path
) -> None:
    output = run(*A, "restore", "--force", "x").out
    node.admin("use-db e t", "set-token close new").close()
    get_back(run, output)
    assert "value new" in node.post("use-db e new; get order")


@pytest.mark.parametrize(
    "command",
    [
        "-h http://b restore --force x",
        "-h http://b restore --merge x",
        "-h http://a restore --merge --missing x",
        "-h http://a restore --force -d d x",
        "-h http://a restore --force -d d --as other x",
        "-h http://a import --force -d other -t t lines",
    ],
)
def test_a_restore_that_replaces_nothing_keeps_nothing(run: Run, place: Path, command: str) -> None:
    assert run(*command.split()).status == 0
    assert not place.exists()


@pytest.mark.parametrize("option", ["--with-credentials", "--with-rules"])
def test_credentials_and_rules_are_kept_without_any_key(run: Run, place: Path, option: str) -> None:
    assert instructions(run(*A, "restore", "--force", "-d", "d", option, "x").out)


@pytest.mark.parametrize(
    ("options", "other"), [([], "before"), (["--pattern", "order"], "after")], ids=["all", "one"]
)
def test_the_way_back_from_a_merge_keeps_later_writes_to_other_keys(
    run: Run, node: MemoryNode, place: Path, options: list[str], other: str
) -> None:
    node.post("use-db e t; set other before")
    output = run(*A, "restore", "--merge", *options, "x").out
    node.post("use-db e t; set other after; set later 1")
    get_back(run, output)
    assert order(node) == "new"
    assert node.post("use-db e t; get other; get later") == f"empty;value {other}\n;value 1\n"


def test_a_merge_that_is_refused_for_a_linked_database_keeps_nothing(
    run: Run, node: MemoryNode, place: Path
) -> None:
    node.admin("link-db e ws://other peer secret").close()
    outcome = run(*A, "restore", "--merge", "-d", "e", "x")
    is_refused(outcome, "is linked")
    assert list(place.iterdir()) == []


def test_a_container_without_a_volume_cannot_keep_the_copy(
    run: Run, node: MemoryNode, place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nuntwist.storage.volumes._is_on_volume", lambda _: False)
    is_refused(run(*A, "restore", "--force", "x", NUNTWIST_CONTAINER="yes"), "is not a volume")
    assert order(node) == "new"


def test_an_interrupted_copy_does_not_advise_discarding_the_data(
    run: Run, node: MemoryNode, place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write_copy(*_: object) -> None:
        with interruptible("Interrupted."):
            raise KeyboardInterrupt

    monkeypatch.setattr("nuntwist.cli.backups.replaced.write_copy", write_copy)
    assert run(*A, "restore", "--force", "x").err == "Interrupted.\n"
    assert (order(node), list(place.iterdir())) == ("new", [])


def test_the_keys_of_the_admin_database_are_kept(run: Run, node: MemoryNode, place: Path) -> None:
    node.post("use-db $admin nun-pwd; set own v")
    get_back(run, run(*A, "restore", "--force", "-d", "$admin", "x").out)
    assert "value v" in node.post("use-db $admin nun-pwd; get own")


@pytest.mark.parametrize(
    "command",
    ["restore x", "restore --merge --missing x", "import --merge -d e lines"],
)
def test_the_option_is_refused_where_nothing_is_kept(run: Run, command: str) -> None:
    outcome = run(*A, *command.split(), "--discard-replaced")
    assert "--discard-replaced cannot be used" in outcome.err


def test_a_refused_restore_removes_its_copy(run: Run, node: MemoryNode, place: Path) -> None:
    node.core.catalogue.memory.room = 0
    is_refused(run(*A, "restore", "--force", "x"), "does not fit")
    assert list(place.iterdir()) == []


def test_a_restore_with_an_unknown_outcome_leaves_its_copy(
    run: Run, place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("nuntwist.cli.backups.archive_transfer._commit", interrupt)
    outcome = run(*A, "restore", "--force", "x")
    assert (outcome.status, len(instructions(outcome.out))) == (1, 1)
    assert list(place.glob("*/data.nun"))


def test_uploaded_files_return_on_a_node_that_has_deleted_them(
    run: Run, node: MemoryNode, place: Path
) -> None:
    file_id = attach(node, "photos/1", b"sunset")
    output = run(*A, "restore", "--force", "x").out
    node.node.files.store.delete(b"d", file_id)
    get_back(run, output)
    assert content(node, "photos/1") == b"sunset"
    assert [path for path in place.rglob("*") if path.stat().st_mode & 0o077] == []


def test_a_lost_file_does_not_prevent_a_restore(run: Run, node: MemoryNode, place: Path) -> None:
    node.node.files.store.delete(b"d", attach(node, "photos/1", b"sunset"))
    get_back(run, run(*A, "restore", "--force", "x").out)
    assert order(node) == "new"


def test_a_file_that_cannot_be_copied_prevents_a_restore(
    run: Run, node: MemoryNode, place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise NoRoom("no room")

    attach(node, "photos/1", b"sunset")
    monkeypatch.setattr(FilesFolder, "make_room", refuse)
    is_refused(run(*A, "restore", "--force", "x"), "cannot be kept: no room.")
    assert list(place.iterdir()) == []


def test_the_copy_goes_into_the_data_directory_if_there_is_one(run: Run, place: Path) -> None:
    Path("my data").mkdir()
    get_back(run, run(*A, "restore", "--force", "x", NUN_DBS_DIR="my data").out)
    assert list(Path("my data").glob("replaced-????????T??????Z/data.nun"))


def test_the_part_of_an_interrupted_restore_is_discarded_before_all_data_is_loaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    unloaded = []

    @contextmanager
    def private_node(names: list[str]) -> Iterator[None]:
        unloaded.append(names)
        yield

    monkeypatch.setenv("NUN_DBS_DIR", str(tmp_path))
    monkeypatch.setattr(local_node, "private_node", private_node)
    with pytest.raises(KeyboardInterrupt), local_node.restoring_node(["d"]):
        raise KeyboardInterrupt
    for _ in range(2):
        with local_node.stopped_node(["d"]):
            pass
    assert unloaded == [["d"], ["d"], [], []]


@pytest.mark.parametrize(
    ("settings", "state", "bucket"),
    [
        ("NUN_STORAGE_STRATEGY=s3 NUN_S3_PREFIX=/p/ NUN_FILES=s3://f/g", {}, "s3://b/p"),
        ("NUN_STORAGE_WRITE_STRATEGY=s3", {}, "s3://b"),
        ("NUN_STORAGE_STRATEGY=s3 NUN_STORAGE_WRITE_STRATEGY=disk", {}, None),
        ("NUN_FILES=s3://f/g/", {}, "s3://f/g"),
        ("NUN_STORAGE_STRATEGY=s3", {"unsettled": "copied"}, None),
        ("NUN_STORAGE_STRATEGY=s3", {"not_saving": "taken"}, None),
    ],
)
def test_only_a_bucket_that_belongs_to_the_node_gets_the_copy(
    monkeypatch: pytest.MonkeyPatch, settings: str, state: dict[str, str], bucket: str | None
) -> None:
    for assignment in ("NUN_S3_BUCKET=b", *settings.split()):
        monkeypatch.setenv(*assignment.split("="))
    monkeypatch.setattr(replaced, "node_state", lambda _: state)
    assert replaced.bucket_of(None) == bucket  # type: ignore[arg-type]  # The state is faked.
