"""``nun-db accounts backup`` and ``restore``."""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.memory_nodes.fake_node import Network, Run, is_refused, run

__all__ = ["run"]

BACKUP = Path("backup.zip")
COPY = Path("copy")


@pytest.fixture
def net() -> Network:
    """An empty network, because these subcommands contact no node."""
    return Network()


@pytest.fixture
def server(run: Run) -> Iterator[sqlite3.Connection]:
    """The open database of a server, whose only row is still in the write-ahead log."""
    Path("data").mkdir()
    Path("data/secret").write_text("s3cret")
    with closing(sqlite3.connect("data/accounts.sqlite3", isolation_level=None)) as database:
        database.execute("PRAGMA journal_mode=WAL")
        database.execute("CREATE TABLE users AS SELECT 'ann' AS name")
        assert run("accounts", "backup", str(BACKUP), ACCOUNTS_DATA="data").status == 0
        yield database


def restored() -> tuple[str, list[tuple[str]]]:
    with closing(sqlite3.connect(COPY / "accounts.sqlite3")) as database:
        return (COPY / "secret").read_text(), database.execute("SELECT * FROM users").fetchall()


def test_a_backup_has_the_committed_data(run: Run, server: sqlite3.Connection) -> None:
    server.execute("INSERT INTO users VALUES ('ben')")
    server.execute("BEGIN IMMEDIATE")
    server.execute("INSERT INTO users VALUES ('unfinished')")
    is_refused(run("accounts", "backup", str(BACKUP), ACCOUNTS_DATA="data"), "--force")
    assert run("accounts", "backup", str(BACKUP), "--force", ACCOUNTS_DATA="data").status == 0
    assert run("accounts", "restore", str(BACKUP), ACCOUNTS_DATA="copy").status == 0
    assert [path.stat().st_mode & 0o777 for path in (BACKUP, *COPY.iterdir())] == [0o600] * 3
    assert restored() == ("s3cret", [("ann",), ("ben",)])


@pytest.mark.usefixtures("server")
def test_a_backup_needs_no_temporary_directory(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    before = set(os.listdir("data"))
    with monkeypatch.context() as patch:
        patch.setattr("tempfile.tempdir", None)
        patch.setattr("tempfile._candidate_tempdir_list", list)
        assert run("accounts", "backup", "new.zip", ACCOUNTS_DATA="data").status == 0
    assert set(os.listdir("data")) == before


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
@pytest.mark.usefixtures("server")
def test_root_restores_for_the_owner_of_the_directory(run: Run) -> None:
    COPY.mkdir()
    os.chown(COPY, 61234, 61235)
    assert run("accounts", "restore", str(BACKUP), ACCOUNTS_DATA="copy").status == 0
    assert {(path.stat().st_uid, path.stat().st_gid) for path in COPY.iterdir()} == {(61234, 61235)}


@pytest.mark.usefixtures("server")
def test_missing_data_is_not_copied_and_existing_data_is_not_replaced(run: Run) -> None:
    is_refused(run("accounts", "backup", "new.zip", ACCOUNTS_DATA=""), "Set ACCOUNTS_DATA")
    is_refused(run("accounts", "backup", "new.zip", ACCOUNTS_DATA="."), "has no data")
    is_refused(run("accounts", "restore", str(BACKUP), ACCOUNTS_DATA="data"), "is not empty")


def test_a_schema_without_accounts_is_not_copied(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nuntwist.accounts.postgresql.AccountsSchema.exists", lambda _: False)
    outcome = run("accounts", "backup", str(BACKUP), ACCOUNTS_POSTGRES_URL="postgresql://db.test/a")
    is_refused(outcome, "There are no accounts in")
    assert not BACKUP.exists()


@pytest.mark.parametrize(("offset", "part"), [(0, "cannot be copied"), (4096, "accounts.sqlite3")])
def test_a_damaged_database_leaves_the_last_backup(
    run: Run, server: sqlite3.Connection, offset: int, part: str
) -> None:
    server.close()
    with open("data/accounts.sqlite3", "r+b") as file:
        file.seek(offset)
        file.write(b"\xff" * 50)
    before = BACKUP.read_bytes()
    is_refused(run("accounts", "backup", str(BACKUP), "--force", ACCOUNTS_DATA="data"), part)
    assert BACKUP.read_bytes() == before
    assert sorted(os.listdir()) == ["backup.zip", "data"]


@pytest.mark.usefixtures("server")
def test_a_damaged_backup_is_refused_unless_its_data_is_intact(run: Run) -> None:
    whole = BACKUP.read_bytes()
    flipped = (whole[:at] + bytes([whole[at] ^ 0x81]) + whole[at + 1 :] for at in range(len(whole)))
    COPY.mkdir()
    for damaged in (b"", whole[:-1], whole[1:], *flipped):
        BACKUP.write_bytes(damaged)
        outcome = run("accounts", "restore", str(BACKUP), ACCOUNTS_DATA="copy")
        if outcome.status == 0:
            assert restored() == ("s3cret", [("ann",)])
            (COPY / "secret").unlink()
            (COPY / "accounts.sqlite3").unlink()
        else:
            is_refused(outcome, "is damaged")
        assert os.listdir(COPY) == []


@pytest.mark.usefixtures("server")
def test_the_data_directory_of_a_node_is_used_only_if_it_has_accounts(run: Run) -> None:
    variables = {"ACCOUNTS_DATA": "", "NUN_DBS_DIR": "."}
    is_refused(run("accounts", "restore", str(BACKUP), **variables), "Set ACCOUNTS_DATA")
    Path("accounts").mkdir()
    assert run("accounts", "restore", str(BACKUP), **variables).status == 0
    assert Path("accounts/secret").read_text() == "s3cret"


@pytest.mark.parametrize(
    ("command", "variable"),
    [
        ("accounts restore accounts.zip", "ACCOUNTS_DATA"),
        ("accounts restore accounts.zip", "NUN_DBS_DIR"),
        ("restore-app --force .", "NUN_DBS_DIR"),
    ],
)
def test_nothing_is_restored_into_a_path_in_quotes(run: Run, command: str, variable: str) -> None:
    outcome = run(*command.split(), **{variable: '"/data"'})
    is_refused(outcome, f"{variable} is '\"/data\"': the quotes are part of the value")


def test_a_failed_restore_leaves_no_folder(run: Run) -> None:
    BACKUP.write_text("not a backup")
    for file in (str(BACKUP), "missing.zip"):
        assert run("accounts", "restore", file, ACCOUNTS_DATA="copy").status == 1
        assert not COPY.exists()
