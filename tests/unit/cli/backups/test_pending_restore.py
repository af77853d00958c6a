"""The program that runs a pending restore keeps keys and accounts together."""

import fcntl
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest

from nuntwist.accounts.config import PENDING
from nuntwist.cli.backups import app_backup as backup
from nuntwist.cli.backups import requested_restore as restore
from nuntwist.cli.backups import storage_check
from nuntwist.cli.backups.archive_transfer import Contents
from nuntwist.cli.backups.replaced import ARCHIVE
from nuntwist.cli.output import CliError
from nuntwist.programs.serve.restore_request import DISCARD_REPLACED, RestoreRequest


def script_attempts(monkeypatch: pytest.MonkeyPatch, *outcomes: str) -> None:
    """Decide for each transfer of the keys whether it is refused, is unknown, or succeeds."""
    remaining = iter(outcomes)

    def send(*_: object, files: object, before_change: Callable[[], None]) -> None:
        outcome = next(remaining)
        if outcome != "refused":
            before_change()
        if outcome != "succeeds":
            raise CliError(outcome)

    monkeypatch.setattr(backup, "send", send)


@pytest.fixture
def requested(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> RestoreRequest:
    """A pending restore, whose archives are not read."""
    monkeypatch.setenv("NUN_DBS_DIR", str(tmp_path))
    monkeypatch.delenv("ACCOUNTS_DATA", raising=False)
    for name in ("signal", "time_of_backup"):
        monkeypatch.setattr(restore, name, Mock())
    monkeypatch.setattr("nuntwist.cli.backups.accounts.unpack", Mock())
    monkeypatch.setattr(backup.AppBackup, "_link_files", Mock())
    monkeypatch.setattr(backup, "verify", lambda *_: Contents("empty"))
    monkeypatch.setattr(restore, "replaced_databases", lambda *_: ["app"])
    monkeypatch.setattr(restore, "write_copy", lambda *_: [])
    script_attempts(monkeypatch, "succeeds")
    monkeypatch.setattr("nuntwist.cli.backups.replaced.stopped_node", nullcontext)
    monkeypatch.setattr(restore, "restoring_node", nullcontext)
    request = RestoreRequest(tmp_path)
    request.pending.mkdir(parents=True)
    (request.pending / ARCHIVE).touch()
    (request.pending / backup.ACCOUNTS).touch()
    return request


def test_the_accounts_follow_the_keys_before_the_node_writes_its_snapshot(
    requested: RestoreRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    @contextmanager
    def node_that_fails_to_stop(names: object) -> Iterator[None]:
        yield
        raise OSError

    monkeypatch.setattr(restore, "restoring_node", node_that_fails_to_stop)
    restore.main([])
    assert (tmp_path / "accounts" / PENDING).is_dir()


def test_a_server_that_starts_during_a_restore_waits_and_does_not_repeat_it(
    requested: RestoreRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def wait_for_the_other_process(descriptor: int, operation: int) -> None:
        assert operation == fcntl.LOCK_EX
        requested.pending.rename(requested.finished)

    execute = Mock()
    monkeypatch.setattr(fcntl, "flock", wait_for_the_other_process)
    monkeypatch.setattr(os, "execv", execute)
    restore.main(["node"])
    assert not (tmp_path / "accounts").exists()
    execute.assert_called_once_with("node", ["node"])


def test_an_unknown_outcome_keeps_the_node_from_starting_until_a_restore_succeeds(
    requested: RestoreRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    execute = Mock()
    monkeypatch.setattr(os, "execv", execute)
    for outcomes in (("unknown", "refused"), ("refused", "refused")):
        script_attempts(monkeypatch, *outcomes)
        with pytest.raises(SystemExit):
            restore.main(["node"])
        assert requested.pending.exists()
    execute.assert_not_called()
    script_attempts(monkeypatch, "unknown", "succeeds")
    restore.main(["node"])
    assert (tmp_path / "accounts" / PENDING).is_dir()
    execute.assert_called_once()
    # A later attempt would have copied keys and accounts that do not belong together.
    (copy,) = tmp_path.glob("replaced-*")
    assert f"restore-app --force {copy}" in (requested.finished / "output").read_text()


@pytest.mark.parametrize(("existing", "copied"), [(["app"], ["app"]), ([], ["$admin"])])
def test_the_copy_has_the_replaced_databases_or_an_archive_for_the_accounts_alone(
    requested: RestoreRequest,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    existing: list[str],
    copied: list[str],
) -> None:
    (tmp_path / "accounts").mkdir()
    (tmp_path / "accounts" / restore.SQLITE_FILE).write_bytes(b"accounts")
    write_copy = Mock(return_value=[])
    monkeypatch.setattr(restore, "replaced_databases", lambda *_: existing)
    monkeypatch.setattr(restore, "write_copy", write_copy)
    monkeypatch.setattr(restore.accounts, "keep_accounts", Mock())
    restore.main([])
    assert write_copy.call_args.args[1] == copied


def test_a_refusal_before_the_commit_ends_the_request(
    requested: RestoreRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    script_attempts(monkeypatch, "refused")
    restore.main([])
    assert requested.finished.exists()
    assert not (tmp_path / "accounts" / PENDING).exists()
    assert list(tmp_path.glob("replaced-*")) == []


@pytest.mark.parametrize("discards", [False, True])
def test_a_copy_that_leaves_no_room_for_the_restore_ends_the_request(
    requested: RestoreRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, discards: bool
) -> None:
    def disk_usage(_: object) -> Mock:
        return Mock(total=1 << 40, free=0 if list(tmp_path.glob("replaced-*")) else 1 << 40)

    monkeypatch.setattr("shutil.disk_usage", disk_usage)
    if discards:
        (requested.pending / DISCARD_REPLACED).touch()
    restore.main([])
    assert ("add --discard-replaced" in (requested.finished / "outcome").read_text()) != discards
    assert (tmp_path / "accounts" / PENDING).exists() == discards
    assert list(tmp_path.glob("replaced-*")) == []


def test_damaged_accounts_are_kept_as_they_are(requested: RestoreRequest, tmp_path: Path) -> None:
    (tmp_path / "accounts").mkdir()
    (tmp_path / "accounts/secret").write_text("s3cret")
    (tmp_path / "accounts/accounts.sqlite3").write_text("damaged" * 1000)
    restore.main([])
    assert (requested.finished / "outcome").read_text() == "restored"
    (kept,) = tmp_path.glob("replaced-*/damaged-accounts/accounts.sqlite3")
    assert kept.read_text() == "damaged" * 1000


def test_a_server_completes_no_restore_that_would_replace_the_snapshots_of_another(
    requested: RestoreRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage_check, "time_of_snapshots", Mock(side_effect=CliError("damaged")))
    restore.main([])
    assert "Nothing was changed" in (requested.finished / "outcome").read_text()
