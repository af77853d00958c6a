"""Keeps a server in a container from storing data that the next deployment deletes.

The images, and their entry point, only mark the process as being in a container. The server itself
makes the check, because only it knows its settings, whichever command has started it.
"""

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from nuntwist.errors import StartError

IN_CONTAINER: Final = "NUNTWIST_CONTAINER"
"""The environment variable that is set in a container."""
MOUNTS: Final = Path("/proc/self/mountinfo")
_ESCAPE: Final = re.compile(rb"\\([0-7]{3})")


def require_volume(directory: str, content: str, environment: Mapping[str, str]) -> None:
    """Check that a directory, which need not exist yet, outlasts the container.

    :param content: names what the directory holds.
    :raise StartError: if it does not, unless ``TEMPORARY_DATA`` allows that.
    """
    if not environment.get(IN_CONTAINER) or environment.get("TEMPORARY_DATA") == "yes":
        return
    path = Path(os.path.realpath(directory))
    if not _is_on_volume(path):
        raise StartError(
            f"{path} is not a volume, so {content} would be lost with this container: mount a"
            " volume there, or set TEMPORARY_DATA=yes for a trial."
        )


def _is_on_volume(path: Path) -> bool:
    # A bind mount may have the same device as the root, so only the table of mounts shows it.
    mount_points = _mount_points()
    folders = [path, *path.parents][:-1]
    return any(folder in mount_points or os.path.ismount(folder) for folder in folders)


def _mount_points() -> set[Path]:
    """Return the mount points of this process; none if the system does not list them."""
    lines = []
    with suppress(OSError):
        lines = MOUNTS.read_bytes().splitlines()
    return {_unescaped(line.split(b" ")[4]) for line in lines}


def _unescaped(field: bytes) -> Path:
    name = _ESCAPE.sub(lambda digits: bytes([int(digits[1], 8)]), field)
    return Path(os.fsdecode(name))
