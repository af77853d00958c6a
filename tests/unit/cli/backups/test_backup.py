"""``nun-db backup``: the files and streams that it writes, and its refusals."""

import io
import os
import sys
from pathlib import Path

import pytest

from nuntwist.cli import main
from tests.support.memory_nodes.archive_nodes import FILE, fresh, net, node
from tests.support.memory_nodes.fake_node import Network, Run, is_refused, run

__all__ = ["fresh", "net", "node", "run"]


def test_an_existing_file_is_overwritten_only_with_force(run: Run, net: Network) -> None:
    Path(FILE).write_text("old")
    is_refused(run("-h", "http://a", "backup", FILE), f"{FILE} already exists: --force")
    assert net.bodies == []
    assert Path(FILE).read_text() == "old"
    os.symlink(FILE, "link")
    assert run("-h", "http://a", "backup", "--force", "link").status == 0
    assert os.path.islink("link")
    assert run("restore", "--check", FILE).status == 0


def test_an_unusable_path_is_refused_with_the_reason(run: Run, tmp_path: Path) -> None:
    here = ("-h", "http://a")
    is_refused(run(*here, "backup", "no/x"), "no/x cannot be read or written: No such file")
    is_refused(run(*here, "backup", "--force", "."), ". is not a file")
    is_refused(run(*here, "backup", "--force", os.devnull), "is not a file")
    is_refused(run(*here, "restore", "no"), "no cannot be read or written: No such file")
    is_refused(run(*here, "restore", "."), "Is a directory")
    is_refused(run(*here, "restore", os.devnull), "is not a file")
    is_refused(run(*here, "backup", "s3://bucket"), "is not the name of an object")
    is_refused(run(*here, "export", "--db", "d", "s3://b/k"), "export writes to a file")
    assert os.listdir(tmp_path) == []


def test_a_file_created_during_the_backup_is_not_overwritten(
    run: Run, net: Network, tmp_path: Path
) -> None:
    def come(body: str) -> None:
        Path(FILE).write_text("of another")

    net.faults = come
    is_refused(run("-h", "http://a", "backup", FILE), "already exists")
    assert Path(FILE).read_text() == "of another"
    assert os.listdir(tmp_path) == [FILE]


def test_a_dash_means_standard_output_or_standard_input(
    run: Run, monkeypatch: pytest.MonkeyPatch, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    assert main(("-h", "http://a", "backup", "-")) == 0
    archive, output = capfdbinary.readouterr()
    assert output.startswith(b"3 databases, 2,502 entries, ")
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(archive)))
    assert main(("-h", "http://b", "restore", "-")) == 0
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(archive[:-3])))
    assert main(("restore", "--check", "-")) == 1
    assert b"the backup is damaged at byte" in capfdbinary.readouterr().err


def test_a_refused_backup_reports_the_reason_and_leaves_no_file(
    run: Run, net: Network, tmp_path: Path
) -> None:
    is_refused(run("-p", "no", "-h", "http://a", "backup", FILE), "does not accept this user")
    unknown = "http://a refused: x is not a valid database name."
    is_refused(run("-h", "http://a", "backup", "--db", "x", FILE), unknown)
    is_refused(run("-h", "http://c", "backup", FILE), "Cannot reach http://c: Connection refused")
    is_refused(run("-h", "ftp://a", "backup", FILE), "is not the URL of a node")
    net.faults = lambda body: (500, "broken") if "backup-read" in body else None
    is_refused(run("-h", "http://a", "backup", FILE), "responded with status 500: broken")
    assert net.sent("backup-drop") == 1
    assert os.listdir(tmp_path) == []
