"""Switches to the accounts that a restore has unpacked."""

from __future__ import annotations

import tempfile
import time
from pathlib import Path

from nuntwist.accounts.config import DATA_FILES, PENDING
from nuntwist.errors import StartError
from nuntwist.storage.data_directory import sync_directory


def switch_to_pending(data: Path) -> Path:
    """Replace the files of a stopped server by those in ``PENDING``, or raise StartError.
    After a crash, another call completes the work.

    :return: the folder to which the previous files were moved.
    """
    try:
        previous = Path(tempfile.mkdtemp(prefix=time.strftime("before-%Y-%m-%d-"), dir=data))
        for name in DATA_FILES:
            restored = data / PENDING / name
            if restored.exists():
                # SQLite's write-ahead log must leave with its database.
                for path in list(data.glob(f"{name}*")):
                    path.rename(previous / path.name)
                restored.rename(data / name)
        sync_directory(str(previous))
        sync_directory(str(data))
    except OSError as error:
        raise StartError(f"{data} cannot be read or written: {error.strerror}.") from None
    return previous
