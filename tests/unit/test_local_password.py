"""The file of the local password, and the nodes to which a client sends it."""

from __future__ import annotations

import os
import pwd
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from nuntwist.local_password import (
    NoLocalPassword,
    default_password,
    ensure_password,
    password_file,
)


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    return tmp_path / "config/nuntwist/password"


@pytest.mark.parametrize("directory", ["", "relative"])
def test_the_file_is_in_the_home_directory(directory: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", directory)
    monkeypatch.setenv("HOME", "/home/ann")
    assert password_file() == Path("/home/ann/.config/nuntwist/password")


def test_a_user_without_a_home_directory_has_no_password(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "environ", {})
    monkeypatch.setattr(pwd, "getpwuid", {}.__getitem__)
    with pytest.raises(NoLocalPassword, match="no home directory"):
        password_file()
    assert default_password(["http://localhost"]) == "nun-pwd"


def test_nodes_that_start_together_create_one_private_password(file: Path) -> None:
    with ThreadPoolExecutor(8) as pool:
        (password,) = set(pool.map(ensure_password, [password_file()] * 8))
    assert len(password) == 32
    assert file.stat().st_mode & 0o777 == 0o600
    assert list(file.parent.iterdir()) == [file]
    assert ensure_password(file) == password
    file.unlink()
    assert ensure_password(file) != password


@pytest.mark.parametrize("content", [b"my own", b"my own\r\n", b"\xef\xbb\xbfmy own \n\n"])
def test_an_edited_file_gives_the_typed_password(file: Path, content: bytes) -> None:
    ensure_password(file)
    file.write_bytes(content)
    assert ensure_password(file) == "my own"


@pytest.mark.parametrize(
    ("content", "mode", "cause"),
    [
        (b"hush", 0o640, "the mode 600"),
        (b"hush", 0o602, "the mode 600"),
        (b"\n", 0o600, "exactly one line"),
        (b"hush\nhush", 0o600, "exactly one line"),
        ("hush".encode("utf-16"), 0o600, "not UTF-8 text"),
    ],
)
def test_an_unusable_file_is_neither_used_nor_replaced(
    file: Path, content: bytes, mode: int, cause: str
) -> None:
    ensure_password(file)
    file.write_bytes(content)
    file.chmod(mode)
    with pytest.raises(NoLocalPassword, match=cause):
        ensure_password(file)
    assert default_password(["http://localhost"]) == "nun-pwd"
    assert file.read_bytes() == content


def test_the_file_of_another_user_is_not_used(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ensure_password(file)
    monkeypatch.setattr(os, "geteuid", lambda: file.stat().st_uid + 1)
    with pytest.raises(NoLocalPassword, match="must belong to this user"):
        ensure_password(file)


@pytest.mark.parametrize(
    ("urls", "is_sent"),
    [
        ("http://127.0.0.1:3013", True),
        ("ws://LOCALHOST https://[::1]:1 http://127.0.0.2", True),
        ("http://192.0.2.1:3013", False),
        ("http://127.0.0.1 http://example.com", False),
        ("http://localhost.example.com", False),
        ("http://127.0.0.1.example.com", False),
        ("http://localhost@example.com", False),
        ("http://[", False),
    ],
)
def test_a_client_sends_the_password_only_to_this_machine(
    file: Path, urls: str, is_sent: bool
) -> None:
    password = ensure_password(file)
    assert default_password(urls.split()) == (password if is_sent else "nun-pwd")


def test_a_client_creates_no_file(file: Path) -> None:
    assert default_password(["http://localhost"]) == "nun-pwd"
    assert not file.parent.exists()
