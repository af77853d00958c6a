"""The local password: the admin's password on nodes without credentials.

Each user of a machine has one random password, in a file that only this user can read. The user's
nodes and clients share it, as Erlang's nodes share a cookie. The client uses this module, so it
imports nothing of the server.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit
lazy import secrets
lazy import tempfile

from nuntwist.base.text import NotText, decode_text

WELL_KNOWN: Final = "nun-pwd"
"""NunDB's default password."""


class NoLocalPassword(Exception):
    """The local password cannot be created or used. The message says why."""


def password_file(directory: str | None = None) -> Path:
    """Return the path of the local password.

    :param directory: takes the place of ``XDG_CONFIG_HOME``.
    :raise NoLocalPassword: if the user has no home directory.
    """
    directory = directory or os.environ.get("XDG_CONFIG_HOME", "")
    if not os.path.isabs(directory):
        directory = os.path.expanduser("~/.config")
    if not os.path.isabs(directory):
        raise NoLocalPassword("this user has no home directory")
    return Path(directory, "nuntwist", "password")


def ensure_password(path: Path) -> str:
    """Return the local password, after creating it if its file is missing.

    :raise NoLocalPassword: if the file cannot be created, if it would be created in a folder of
        another user, or as :func:`read_password` does.
    """
    if not os.path.exists(path):
        try:
            _require_own_folder(path)
            _create(path)
        except OSError as error:
            raise NoLocalPassword(f"{path} cannot be created ({error.strerror})") from None
    return read_password(path)


def _require_own_folder(path: Path) -> None:
    """Raise NoLocalPassword if creating the file could lock another user out of their folder, as
    root would under ``sudo -E``, which keeps ``HOME`` and ``XDG_CONFIG_HOME``."""
    home = Path(os.path.expanduser("~"))
    is_in_home = path.is_relative_to(home / ".config")
    nearest = next(folder for folder in path.parents if os.path.exists(folder))
    if is_in_home and os.path.exists(home) and not _is_own(home):
        foreign = home
    elif not _is_own(nearest) and not _is_shared(nearest):
        foreign = nearest
    else:
        return
    raise NoLocalPassword(
        f"{path} cannot be created ({foreign} belongs to another user; XDG_CONFIG_HOME can name"
        " a folder of this user instead)"
    )


def _is_own(folder: Path) -> bool:
    return folder.stat().st_uid == os.geteuid()


def _is_shared(folder: Path) -> bool:
    """Whether root has opened a folder to this user, as with /tmp or a container's volume."""
    return folder.stat().st_uid == 0 and os.access(folder, os.W_OK)


def _create(path: Path) -> None:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    # Nodes that start together must all read the same, complete file. Only the first link succeeds.
    with tempfile.NamedTemporaryFile(dir=path.parent) as draft, suppress(FileExistsError):
        os.write(draft.fileno(), secrets.token_hex(16).encode() + b"\n")
        os.fsync(draft.fileno())
        os.link(draft.name, path)


def read_password(path: Path) -> str:
    """Return the local password.

    :raise NoLocalPassword: if the file is unreadable or empty, or if another user may know it.
    """
    try:
        status = path.stat()
        password = decode_text(path.read_bytes(), str(path)).strip()
    except OSError as error:
        raise NoLocalPassword(f"{path} cannot be read ({error.strerror})") from None
    except NotText as error:
        raise NoLocalPassword(str(error)) from None
    # Windows has no such modes. It runs clients only.
    if os.name == "posix" and (status.st_mode & 0o077 or status.st_uid != os.geteuid()):
        raise NoLocalPassword(f"{path} must belong to this user, and have the mode 600")
    if len(password.splitlines()) != 1:
        raise NoLocalPassword(f"{path} must have exactly one line")
    return password


def default_password(urls: Iterable[str]) -> str:
    """Return the password of a client that was given none: the local password if all its nodes are
    on this machine, and otherwise NunDB's default."""
    hosts = (urlsplit(url).hostname or "" for url in urls)
    # ip_address raises ValueError for any other host name. The node reports an unusable file.
    with suppress(ValueError, NoLocalPassword):
        if all(host == "localhost" or ip_address(host).is_loopback for host in hosts):
            return read_password(password_file())
    return WELL_KNOWN
