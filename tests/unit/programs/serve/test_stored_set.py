"""What the release command, a restore and a starting instance do in each state of PostgreSQL."""

import itertools
from contextlib import nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock, Mock

import psycopg
import pytest

from nuntwist import client
from nuntwist.base.postgresql import NO_RESPONSE
from nuntwist.cli import main
from nuntwist.cli.app import apply
from nuntwist.cli.backups import postgres_restore
from nuntwist.cli.backups.app_backup import AppBackup
from nuntwist.cli.output import CliError
from nuntwist.errors import NodeError
from nuntwist.programs.serve import instance, stored_set

PASSWORD = "hidden-password"


@dataclass
class FakePostgres:
    """Responds to the statements of ``StoredSet``, and advances a clock when its caller sleeps."""

    has_data: bool = False
    is_restoring: bool = False
    has_lost_writes: bool = False
    is_locked: bool = False
    missing_table: str = ""
    down_until: float = 0.0
    error: str = f"no entry with {PASSWORD}"
    now: float = 0.0
    steps: list[str] = field(default_factory=list)

    def connect(self) -> Mock:
        if self.now < self.down_until:
            raise psycopg.OperationalError(self.error)
        return MagicMock(execute=self._execute)

    def sleep(self, seconds: float) -> None:
        self.now += seconds

    def _execute(self, statement: str, values: tuple[object, ...]) -> Mock:
        rows: list[Any] = []
        if "to_regclass" in statement:
            rows = [(None if self.missing_table in values else "a table",)]
        elif self.missing_table and self.missing_table in statement:
            raise psycopg.errors.UndefinedTable(self.missing_table)
        elif "pg_try_advisory_lock" in statement:
            rows = [(not self.is_locked,)]
        elif "nuntwist_losses" in statement:
            rows = [(1,)] * self.has_lost_writes
        elif "nuntwist_heads" in statement:
            rows = [(1,)] * self.has_data
        elif statement.startswith("SELECT"):
            rows = [(1,)] * self.is_restoring
        else:
            self.is_restoring = statement.startswith("INSERT")
            self.steps.append("mark" if self.is_restoring else "unmark")
        return Mock(fetchall=lambda: rows)


@pytest.fixture
def postgres(monkeypatch: pytest.MonkeyPatch) -> FakePostgres:
    fake = FakePostgres()
    monkeypatch.setenv("NUN_OPLOG", f"postgresql://shop:{PASSWORD}@engine/shop")
    monkeypatch.setenv("NUN_SET_NAME", "shop")
    monkeypatch.setattr("nuntwist.base.postgresql.PostgresConnector.connect", fake.connect)
    clock = Mock(monotonic=lambda: fake.now, sleep=fake.sleep)
    monkeypatch.setattr(stored_set, "time", clock)
    monkeypatch.setattr(instance, "time", clock)
    return fake


@pytest.mark.parametrize("options", [[], ["--check"]])
@pytest.mark.parametrize(
    ("state", "status", "text"),
    [
        ({}, 0, "the replica set shop has no data yet"),
        ({"has_data": True}, 1, "only a running instance"),
        ({"is_restoring": True}, 1, "repeat nun-db restore-app"),
        ({"has_lost_writes": True}, 1, "nun-db accept-loss"),
        ({"down_until": 1}, 1, "Cannot use the PostgreSQL of NUN_OPLOG: no entry with ***"),
    ],
)
def test_without_a_node_the_release_command_succeeds_only_on_an_unused_set(
    postgres: FakePostgres,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    tmp_path: Path,
    options: list[str],
    state: dict[str, object],
    status: int,
    text: str,
) -> None:
    vars(postgres).update(state)
    calls = Mock()
    calls.status.side_effect = client.Unavailable("no connection")
    monkeypatch.setattr(apply, "admin", lambda *_: calls)
    monkeypatch.setattr(apply, "load_functions", Mock())
    (tmp_path / "rules.toml").write_text("")
    assert main(["apply", str(tmp_path), *options]) == status
    assert text in "".join(capfd.readouterr())
    calls.set_rules.assert_not_called()


@pytest.mark.parametrize("missing", ["nuntwist_heads", "nuntwist_entries"])
def test_a_set_whose_tables_are_not_yet_created_has_no_data(
    postgres: FakePostgres, missing: str
) -> None:
    postgres.missing_table = missing
    with stored_set.StoredSet.from_environment() as stored:
        assert not stored.has_data()


def test_a_loss_that_no_node_has_reported_cannot_be_accepted(
    postgres: FakePostgres, capfd: pytest.CaptureFixture[str]
) -> None:
    assert main(["accept-loss"]) == 1
    assert "No node has reported a loss of the replica set shop" in capfd.readouterr().err


def test_only_the_first_start_gives_up_on_postgresql(
    postgres: FakePostgres, capfd: pytest.CaptureFixture[str]
) -> None:
    postgres.down_until = 3600
    with pytest.raises(NodeError, match="Cannot use the PostgreSQL"):
        instance._wait_for_postgres(is_first=True)
    assert postgres.now == instance.POSTGRES_SECONDS + 1
    instance._wait_for_postgres(is_first=False)
    assert postgres.now == 3600
    assert capfd.readouterr().err.count("keeps trying") == 2


@pytest.mark.parametrize("error", ["FATAL: sorry, too many clients already", NO_RESPONSE])
def test_an_instance_waits_for_a_free_connection_and_says_so(
    postgres: FakePostgres, error: str, capfd: pytest.CaptureFixture[str]
) -> None:
    postgres.down_until = 3600
    postgres.error = error
    instance._wait_for_postgres(is_first=True)
    assert capfd.readouterr().err.count("free connection") == 1


def test_an_instance_waits_for_a_restore_without_a_limit(
    postgres: FakePostgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    postgres.is_locked = True
    polls = itertools.count(1)

    def sleep(seconds: float) -> None:
        postgres.sleep(seconds)
        poll = next(polls)
        postgres.is_locked = poll < 50
        postgres.is_restoring = poll < 100

    monkeypatch.setattr(instance.time, "sleep", sleep)
    instance._wait_for_postgres(is_first=True)
    assert postgres.now == 100


@dataclass
class Restore:
    """A backup with accounts, and the stand-ins for the steps that copy it."""

    folder: Path
    send: Mock
    schema: Mock
    node: Mock

    def run(self) -> None:
        postgres_restore.restore_into_postgres(AppBackup(self.folder), allow_missing_files=False)


@pytest.fixture
def restore(postgres: FakePostgres, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Restore:
    for name in ("data.nun", "accounts.zip"):
        (tmp_path / name).touch()
    contents = Mock(counts={"app": 1})
    contents.references.used.return_value = []
    accounts = MagicMock()
    accounts.import_into.side_effect = lambda *_, **__: postgres.steps.append("accounts")
    send = Mock(side_effect=lambda *_, **__: postgres.steps.append("keys"))
    node = Mock(databases=lambda: {"$admin": "newer", "left": "none"})
    schema = Mock()
    schema.exists.return_value = False
    for name, replacement in {
        "verify": lambda *_: contents,
        "accounts": accounts,
        "send": send,
        "private_node": lambda *_, **__: nullcontext(node),
        "store": Mock(schema_at=lambda _: schema),
        "interruptible": nullcontext,
    }.items():
        monkeypatch.setattr(postgres_restore, name, replacement)
    return Restore(tmp_path, send, schema, node)


def test_the_marker_stays_until_a_repeated_restore_is_complete(
    postgres: FakePostgres, restore: Restore
) -> None:
    succeed = restore.send.side_effect
    restore.send.side_effect = CliError("The bucket is away.")
    with pytest.raises(CliError, match=r"away\. No instance serves"):
        restore.run()
    assert postgres.is_restoring
    postgres.has_data = True
    restore.send.side_effect = succeed
    restore.run()
    assert postgres.steps == ["mark", "keys", "accounts", "unmark"]
    restore.node.send.assert_called_with("drop-db left")


@pytest.mark.parametrize(
    ("cause", "text"),
    [
        ("keys", "unused NUN_SET_NAME"),
        ("accounts", "unused NUN_SET_NAME"),
        ("loss", "has lost writes"),
        ("lock", "An instance or another restore"),
        ("incomplete backup", "lacks accounts.zip"),
    ],
)
def test_a_refused_restore_changes_nothing(
    postgres: FakePostgres, restore: Restore, cause: str, text: str
) -> None:
    postgres.has_data = cause == "keys"
    postgres.has_lost_writes = cause == "loss"
    postgres.is_locked = cause == "lock"
    restore.schema.exists.return_value = cause == "accounts"
    if cause == "incomplete backup":
        (restore.folder / "accounts.zip").unlink()
        (restore.folder / "processes.json").write_text('{"accounts": true}')
    with pytest.raises(CliError, match=text):
        restore.run()
    assert postgres.steps == []
