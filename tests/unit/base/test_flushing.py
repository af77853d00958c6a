"""A file is replaced completely, or not at all."""

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from nuntwist.base.flushing import sync_directory, write_then_rename


def test_the_whole_file_is_flushed_before_it_replaces_the_target(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    draft = tmp_path / "draft"
    target = tmp_path / "target"
    target.write_bytes(b"old")
    flushed = []
    monkeypatch.setattr(
        "nuntwist.base.flushing.flush_to_disk", lambda _: flushed.append(draft.read_bytes())
    )
    with write_then_rename(draft, lambda: target) as file:
        file.write(b"new")
    assert flushed == [target.read_bytes()] == [b"new"]
    assert target.stat().st_mode & 0o777 == 0o600
    assert os.listdir(tmp_path) == ["target"]


def test_an_interruption_leaves_only_the_old_file(tmp_path: Path) -> None:
    target = tmp_path / "target"
    target.write_bytes(b"old")
    with pytest.raises(KeyboardInterrupt), write_then_rename(tmp_path / "draft", lambda: target):
        raise KeyboardInterrupt
    assert target.read_bytes() == b"old"
    assert os.listdir(tmp_path) == ["target"]


def test_only_a_directory_that_cannot_be_flushed_at_all_is_no_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    flush = Mock(side_effect=[OSError(errno.EINVAL, "invalid"), OSError(errno.EIO, "broken")])
    monkeypatch.setattr("nuntwist.base.flushing.flush_to_disk", flush)
    sync_directory(tmp_path)
    with pytest.raises(OSError, match="broken"):
        sync_directory(tmp_path)
