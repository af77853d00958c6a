"""The file of the local password, and the nodes to which a client sends it."""

import os
import pwd
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from nuntwist.client import Admin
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


ROOT_USER, ANN = 0, 1000


class Folders:
    """Folders whose owners are faked, so that the tests need no root. The home is ``home``."""

    def __init__(self, base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.base = base
        self.user = ROOT_USER
        self.owners: dict[Path, int] = {}
        monkeypatch.setenv("HOME", str(base / "home"))
        monkeypatch.delenv("XDG_CONFIG_HOME")
        monkeypatch.setattr(os, "geteuid", lambda: self.user)
        monkeypatch.setattr(Path, "stat", lambda path, **_: self._status(path))

    def _status(self, path: Path) -> os.stat_result:
        status = os.stat(path)
        return os.stat_result((*status[:4], self.owners.get(path, self.user), *status[5:]))

    def create(self, owners: dict[str, int]) -> None:
        for name, owner in owners.items():
            (self.base / name).mkdir(parents=True, exist_ok=True)
            self.owners[self.base / name] = owner

    def password_file(self, config_home: str | None) -> Path:
        return password_file(config_home and str(self.base / config_home))


@pytest.fixture
def folders(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Folders:
    return Folders(tmp_path, monkeypatch)


@pytest.mark.parametrize(
    ("user", "owners", "config_home", "foreign"),
    [
        (ROOT_USER, {"home": ANN}, None, "home"),
        (ROOT_USER, {"home": ANN, "home/.config": ROOT_USER}, None, "home"),
        (ROOT_USER, {"home": ANN}, "home/.config", "home"),
        (ROOT_USER, {"home": ANN}, "home/settings/new", "home"),
        (ROOT_USER, {"home": ROOT_USER, "settings": ANN}, "settings", "settings"),
        (ANN, {"home": ROOT_USER}, None, "home"),
    ],
)
def test_nothing_is_created_in_a_folder_of_another_user(
    folders: Folders, user: int, owners: dict[str, int], config_home: str | None, foreign: str
) -> None:
    folders.user = user
    folders.create(owners)
    with pytest.raises(NoLocalPassword, match=f"/{foreign} belongs to another user; XDG_CONFIG"):
        ensure_password(folders.password_file(config_home))
    assert set(folders.base.rglob("*")) == folders.owners.keys()


@pytest.mark.parametrize(
    ("user", "owners", "config_home"),
    [
        (ROOT_USER, {"home": ROOT_USER}, None),
        (ANN, {"home": ANN}, None),
        (ANN, {".": ROOT_USER}, None),
        (ROOT_USER, {"home": ANN, "settings": ROOT_USER}, "settings"),
        (ANN, {"home": ROOT_USER, "home/ann": ANN}, "home/ann"),
        (ANN, {"home": ROOT_USER, "volume": ROOT_USER}, "volume/new"),
    ],
)
def test_the_file_is_created_in_an_own_or_a_shared_folder(
    folders: Folders, user: int, owners: dict[str, int], config_home: str | None
) -> None:
    folders.user = user
    folders.create(owners)
    assert ensure_password(folders.password_file(config_home))


def test_a_folder_that_root_has_left_in_the_home_is_named(
    folders: Folders, monkeypatch: pytest.MonkeyPatch
) -> None:
    folders.user = ANN
    folders.create({"home": ANN, "home/.config": ROOT_USER})
    monkeypatch.setattr(os, "access", lambda *_: False)
    with pytest.raises(NoLocalPassword, match=r"/\.config belongs to another user"):
        ensure_password(password_file())


def test_an_own_file_is_read_in_the_home_of_another_user(folders: Folders) -> None:
    folders.user = ANN
    password = ensure_password(password_file())
    folders.create({"home": ROOT_USER})
    assert ensure_password(password_file()) == password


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


@pytest.mark.parametrize(("other", "is_sent"), [("localhost", True), ("example.com", False)])
def test_an_admin_considers_each_url_among_commas(file: Path, other: str, is_sent: bool) -> None:
    password = ensure_password(file)
    admin = Admin(f"http://127.0.0.1:1,http://{other}")
    assert admin.inner._settings.token == (password if is_sent else "nun-pwd")


def test_a_client_creates_no_file(file: Path) -> None:
    assert default_password(["http://localhost"]) == "nun-pwd"
    assert not file.parent.exists()
