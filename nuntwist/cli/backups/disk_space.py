"""Decides whether a disk has room for a restore, and for the copy of what that replaces."""

import shutil
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from nuntwist.cli.backups.local_node import data_directory
from nuntwist.cli.output import CliError, printable
from nuntwist.storage.data_directory import RESERVE

COPIES: Final = "replaced-*"


def check_disk_space(stored_bytes: int, other_bytes: int = 0) -> int:
    """Raise CliError unless the data directory has room for a restore beside its current data.

    :param stored_bytes: the size of the entries, which go into both the log and a snapshot.
    :param other_bytes: the size of everything else that the restore writes.
    :return: the number of bytes that the restore needs.
    """
    size = 2 * stored_bytes + other_bytes
    if reason := lack_of_space(data_directory(), size):
        raise CliError(f"The restore {reason}: enlarge the volume. Nothing was changed.")
    return size


def lack_of_space(directory: Path, size: int, *, has_own_copy: bool = False) -> str:
    """Say why ``size`` more bytes do not fit beside a node's reserve; empty if they do fit.

    :param has_own_copy: whether the newest copy in the directory belongs to the running restore.
    """
    disk = shutil.disk_usage(directory)
    needed = size + min(RESERVE, disk.total // 16)
    if disk.free >= needed:
        return ""
    reason = f"needs {_mebibytes(needed)} MiB in {directory}, but {disk.free >> 20} MiB are free"
    copies = sorted(directory.glob(COPIES))
    if kept := _size_of(copies[:-1] if has_own_copy else copies):
        reason += f", and {_describe_copies(directory, kept)}"
    return printable(reason)


def excess_of_copies(directory: Path) -> str:
    """Say that the copies of earlier restores take more space than is free; empty if they do not.

    They are never pruned, because the oldest one may be the only good one.
    """
    kept = _size_of(directory.glob(COPIES))
    if not kept or kept <= (free := shutil.disk_usage(directory).free):
        return ""
    return f"{_describe_copies(directory, kept)}, and only {free >> 20} MiB are free"


def _describe_copies(directory: Path, size: int) -> str:
    return f"the copies of earlier restores, {directory / COPIES}, take {_mebibytes(size)} MiB"


def _size_of(copies: Iterable[Path]) -> int:
    """Return the bytes that removing the copies would free. An uploaded file is a hard link, and
    counts only when its last link outside the copies has gone."""
    links: Counter[int] = Counter()
    size = 0
    for path in (path for copy in copies for path in copy.glob("**")):
        with suppress(OSError):
            status = path.lstat()
            links[status.st_ino] += 1
            if links[status.st_ino] == status.st_nlink and path.is_file():
                size += status.st_size
    return size


def _mebibytes(size: int) -> int:
    return (size >> 20) + 1
