"""Makes files and their names survive a loss of power."""

import errno
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

try:
    import fcntl
except ImportError:
    fcntl = None  # type: ignore[assignment]  # The command line also runs on Windows.


def flush_to_disk(descriptor: int, *, with_times: bool = True) -> None:
    """Flush a file or a directory, so that it survives a loss of power.

    On macOS, ``fsync`` leaves the data in the cache of the drive, and only ``F_FULLFSYNC`` empties
    that cache. Some file systems there, such as SMB, support nothing better than ``fsync``.

    :param with_times: whether its modification time must survive too, which costs a commit of the
        file system's journal.
    :raise OSError: if the flush fails.
    """
    full_flush: int | None = getattr(fcntl, "F_FULLFSYNC", None)
    if full_flush is not None:
        try:
            fcntl.fcntl(descriptor, full_flush)
            return
        except OSError as error:
            # Fall back to fsync only if F_FULLFSYNC is not supported. After any other error the
            # data may be lost, and a second flush would hide that.
            if error.errno not in (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY):
                raise
    if sys.platform != "darwin" and not with_times:
        os.fdatasync(descriptor)
    else:
        os.fsync(descriptor)


def sync_directory(path: str | Path) -> None:
    """Flush a directory, which makes the names in it durable.

    Some file systems, such as the shared folders of virtual machines, cannot do that. As in
    PostgreSQL, that is no error, because nothing better can be done there.
    """
    descriptor = os.open(path, os.O_RDONLY)
    try:
        flush_to_disk(descriptor)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.EBADF, errno.ENOTSUP):
            raise
    finally:
        os.close(descriptor)


@contextmanager
def write_then_rename(
    temporary: Path, target: Callable[[], str | Path], mode: int = 0o600
) -> Iterator[BinaryIO]:
    """Yield a new temporary file. If the block succeeds, flush the file and rename it; otherwise
    delete it. A power cut then leaves the old or the new target, and :func:`sync_directory` makes
    sure that it is the new one.

    :param target: is called after the flush, and returns the path to replace.
    :param mode: the permissions of the file, which the umask restricts.
    :raise OSError: if the temporary file exists, or if a step fails.
    """
    with open(temporary, "xb", opener=lambda path, flags: os.open(path, flags, mode)) as file:
        try:
            # Windows can neither rename nor delete an open file.
            with file:
                yield file
                file.flush()
                flush_to_disk(file.fileno())
            temporary.replace(target())
        except BaseException:
            temporary.unlink(missing_ok=True)
            raise
