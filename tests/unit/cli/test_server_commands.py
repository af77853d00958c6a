"""What the launcher of a server runs, and which backups ``nun-db restore-server`` accepts."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from nuntwist.cli import main
from nuntwist.cli.backups import server as restore
from nuntwist.cli.domain import launch
from nuntwist.cli.output import CliError


def test_the_launcher_uses_the_settings_and_the_real_path_of_the_release(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[Any] = []
    monkeypatch.setattr(os, "execve", lambda *arguments: calls.append(arguments))
    monkeypatch.setattr(os, "environ", {"NUN_DBS_DIR": "default"})
    settings = tmp_path / "settings"
    settings.write_text("export NUN_DBS_DIR=a\\b #c\nNUN_HTTP_ADDR=127.0.0.1:9")
    (tmp_path / "current").symlink_to("v1")
    arguments = ["--release", str(tmp_path / "current"), str(settings), "-h", "url", "dbs"]
    launch.main(arguments)
    program, command, environment = calls.pop()
    assert (program, command[-3:]) == (sys.executable, arguments[-3:])
    assert (environment["NUN_DBS_DIR"], environment["NUN_URL"]) == ("a\\b", "http://127.0.0.1:9")
    python = tmp_path / "v1" / launch.RELEASE_PYTHON
    python.parent.mkdir(parents=True)
    python.touch()
    launch.main(arguments)
    assert calls.pop()[0] == str(python)

    settings.write_text("A='secret")
    with pytest.raises(SystemExit, match=r"settings, line 1: expected NAME=value\.$"):
        launch.main(arguments)
    settings.unlink()
    with pytest.raises(SystemExit, match="There is no"):
        launch.main(arguments)


@pytest.mark.parametrize(
    ("options", "failing", "message", "has_begun"),
    [
        ("--date 2026-01-01", None, "installed already", False),
        ("--force", None, "accounts-backups/2026-01-02T*.zip", False),
        ("--force --date 2026-01-01", "--check", "step has failed", False),
        ("--force --date 2026-01-01", "accounts", "step has failed", False),
        (
            "--force --date 2026-01-01",
            "nuntwist.cli.backups.storage_check",
            "is used. To change",
            False,
        ),
        ("--force --date 2026-01-01 --set NUN_S3_PREFIX", None, "NAME=VALUE", False),
        ("--force --date 2026-01-01 --set A=k9${Zq}7w", None, "must not contain ${", False),
        ("--force --date 2026-01-01", "--prepare", "site is offline", True),
        ("--force --date 2026-01-01 --allow-missing-files", "--check", "backup 2026-01-01T2", True),
    ],
)
def test_a_restore_begins_only_with_intact_backups_of_one_day(
    *,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    options: str,
    failing: str | None,
    message: str,
    has_begun: bool,
) -> None:
    programs = []

    def run(command: list[str], **_: object) -> subprocess.CompletedProcess[str]:
        programs.append(command[0])
        listing = "etc/systemd/system/accounts.service\n"
        return subprocess.CompletedProcess(command, int(failing in command), listing, "It is used.")

    monkeypatch.setattr(subprocess, "run", run)
    monkeypatch.setattr(restore, "time_of_backup", str)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(shutil, "which", str)
    monkeypatch.setattr(restore, "SETTINGS", tmp_path)
    monkeypatch.setattr(restore, "ACCOUNTS_DATA", tmp_path / "accounts")
    for kind, suffix in (("nuntwist", "nun"), ("settings", "tar.gz"), ("accounts", "zip")):
        (tmp_path / f"{kind}-backups").mkdir()
        for time in ("01T1", "01T2", "02T1"):
            (tmp_path / f"{kind}-backups/2026-01-{time}.{suffix}").touch()
    (tmp_path / "accounts-backups/2026-01-02T1.zip").unlink()
    main(["restore-server", str(tmp_path), *options.split()])
    assert message in "".join(capsys.readouterr())
    assert ("systemctl" in programs) == has_begun


def test_a_refused_value_in_a_backup_of_the_settings_can_be_replaced(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def extract(*command: str) -> None:
        file = Path(command[command.index("--directory") + 1], command[-1])
        file.parent.mkdir(parents=True)
        file.write_text("A=1\nSECRET='k9${Zq}7w'\n")

    monkeypatch.setattr(restore, "_run", extract)
    archive = Path("settings.tar.gz")
    with pytest.raises(CliError, match=r"tar\.gz, etc/nuntwist/nuntwist\.env, line 2: .* --set"):
        restore._archived_variables(archive, {})
    assert restore._archived_variables(archive, {"SECRET": "k97w"}) == {"A": "1", "SECRET": "k97w"}


def test_the_storage_is_checked_with_the_archived_settings_only(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    check = Mock()
    monkeypatch.setattr(restore, "check_in_subprocess", check)
    monkeypatch.setattr(restore, "time_of_backup", str)
    monkeypatch.setattr(os, "environ", {"PATH": "/bin", "NUN_S3_PREFIX": "current"})
    restore._check_storage(tmp_path, {"NUN_S3_BUCKET": "archived"})
    environment = check.call_args.kwargs["env"]
    assert (environment["PATH"], environment["NUN_S3_BUCKET"]) == ("/bin", "archived")
    assert "NUN_S3_PREFIX" not in environment


@pytest.mark.parametrize("is_restored", [False, True])
def test_the_accounts_are_replaced_only_after_the_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_restored: bool
) -> None:
    offline_directories = []

    def run(command: list[str], **options: object) -> subprocess.CompletedProcess[str]:
        has_failed = "--with-rules" in command
        if "--offline" in command:
            offline_directories.append(options.get("cwd"))
            has_failed = not is_restored
        listing = "etc/systemd/system/accounts.service\n"
        return subprocess.CompletedProcess(command, int(has_failed), listing)

    accounts = tmp_path / "accounts"
    accounts.mkdir()
    monkeypatch.setattr(subprocess, "run", run)
    monkeypatch.setattr(restore, "time_of_backup", str)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(shutil, "which", str)
    monkeypatch.setattr(restore, "ACCOUNTS_DATA", accounts)
    for kind, suffix in (("nuntwist", "nun"), ("settings", "tar.gz"), ("accounts", "zip")):
        (tmp_path / f"{kind}-backups").mkdir()
        (tmp_path / f"{kind}-backups/2026-01-01T1.{suffix}").touch()
    main(["restore-server", str(tmp_path), "--force"])
    assert accounts.exists() != is_restored
    (directory,) = offline_directories
    unit = Path(launch.__file__).parent / "templates/systemd/nuntwist.service"
    assert f"\nWorkingDirectory={directory}\n" in unit.read_text()


@pytest.mark.parametrize("outcome", ["kept", "refused", "discarded"])
def test_a_server_is_replaced_only_after_it_was_copied(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, outcome: str
) -> None:
    commands = []

    def run(command: list[str], **_: object) -> subprocess.CompletedProcess[str]:
        commands.append(" ".join(map(str, command)))
        has_failed = "--replaced" in command and outcome != "kept"
        output = "--discard-replaced" if "--help" in command else "active"
        return subprocess.CompletedProcess(command, int(has_failed), output)

    monkeypatch.setattr(subprocess, "run", run)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(shutil, "which", str)
    for name in ("time_of_backup", "_has_server_run", "_copy_installation"):
        monkeypatch.setattr(restore, name, Mock(return_value="yes"))
    for name in ("ACCOUNTS_DATA", "REPLACED"):
        monkeypatch.setattr(restore, name, tmp_path / name)
    for kind, suffix in (("nuntwist", "nun"), ("settings", "tar.gz")):
        (tmp_path / f"{kind}-backups").mkdir()
        (tmp_path / f"{kind}-backups/2026-01-01T1.{suffix}").touch()
    options = ["--discard-replaced"] if outcome == "discarded" else []
    main(["restore-server", str(tmp_path), "--force", *options])
    assert bool(list(tmp_path.glob("REPLACED/replaced-*"))) == (outcome == "kept")
    is_replaced = any("--with-rules --discard-replaced" in command for command in commands)
    assert is_replaced == (outcome != "refused")
    assert (commands[-1] == "systemctl start caddy") == (outcome == "refused")
