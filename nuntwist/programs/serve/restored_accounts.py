"""Switches to the accounts that a restore has unpacked."""

from pathlib import Path

from nuntwist.accounts.config import DATA_FILES, PENDING
from nuntwist.base.flushing import sync_directory
from nuntwist.errors import StartError


def switch_to_pending(data: Path) -> None:
    """Replace the files of a stopped server by those in ``PENDING``, or raise StartError.
    After a crash, another call completes the work. The restore has kept the previous accounts.
    """
    try:
        for name in DATA_FILES:
            restored = data / PENDING / name
            if restored.exists():
                # SQLite must never apply the old write-ahead log to the restored database.
                for path in list(data.glob(f"{name}-*")):
                    path.unlink()
                sync_directory(str(data))
                restored.rename(data / name)
        sync_directory(str(data))
    except OSError as error:
        raise StartError(f"{data} cannot be read or written: {error.strerror}.") from None
