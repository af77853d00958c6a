"""The file ``oplog.unflushed``: a flush of the last segment has failed.

When the system cannot write a file to the disk it reports that once. After that it treats the pages
as written: the file reads well as long as they are in memory, and the next flush succeeds, but
after a loss of power the data is missing (Rebello and others, "Can Applications Recover from fsync
Failures?", USENIX ATC 2020). So a failed flush creates this empty file, and the next start copies
the last segment, flushes the copy and replaces the segment with it. The file itself need not be
flushed: a loss of power that removes it removes the unwritten pages too.
"""

from __future__ import annotations

from contextlib import suppress

from twisted.logger import Logger

from nuntwist.files import Files, pieces_of, write_durably

_log = Logger()

NAME = "oplog.unflushed"


def mark_unflushed(files: Files) -> None:
    """Record that the last segment could not be flushed.

    An error here is ignored: the failed flush itself is logged, and ends the process.
    """
    with suppress(OSError):
        files.create(NAME).close()


def rewrite_unflushed(files: Files, name: str) -> None:
    """Write the last segment again if a flush of it has failed; it is on the disk on return.

    :param name: of the last segment.
    :raise OSError: it could not be written; nothing has changed.
    """
    if NAME not in files.names():
        return
    write_durably(files, name, pieces_of(files, name, 0))
    files.remove(NAME)
    _log.warn(
        "{name} was written again, because an earlier flush of it had failed and parts of it may"
        " not have been on the disk",
        name=name,
    )
