"""Records how far the log has been flushed, to tell damage from what a power cut leaves.

The file is overwritten after each flush of the log, and is never flushed itself. So it costs no
second wait for the disk, and whichever version survives a power cut is true, if a little old. A
file that cannot be read proves nothing. It must be removed before the log is shortened on purpose.
"""

from contextlib import suppress
from typing import Final
from zlib import crc32

from nuntwist.base.file_access import Files
from nuntwist.errors import CorruptData
from nuntwist.storage.data_directory import pieces_of

FLUSHED: Final = "oplog.flushed"
CAUSES: Final = (
    "as after a fault of the disk, or in a copy that was made while the node was running"
)
"""Such a copy can have a later version of this file than of the log."""
_DIGITS: Final = 20


def _encode(index: int) -> bytes:
    digits = b"%0*d" % (_DIGITS, index)
    return b"%b %08x\n" % (digits, crc32(digits))


def record_flushed(files: Files, index: int) -> None:
    """Record a log index that has been flushed. After a failure, the earlier record stays true."""
    with suppress(OSError):
        files.overwrite(FLUSHED, _encode(index))


def read_flushed(files: Files) -> int:
    """Return a log index that is known to have been flushed; 0 if there is none."""
    with suppress(OSError, ValueError):
        text = next(pieces_of(files, FLUSHED, 0, len(_encode(0))), b"")
        index = int(text[:_DIGITS])
        if text == _encode(index):
            return index
    return 0


def forget_flushed(files: Files) -> None:
    """Remove the record durably, or raise OSError."""
    with suppress(FileNotFoundError):
        files.remove(FLUSHED)


def lost_entries(name: str, offset: int, last: int, flushed: int) -> CorruptData:
    """Return the error for a log whose intact entries end in the segment ``name`` at ``offset``,
    with a log index ``last`` that is below ``flushed``."""
    reason = f"a part that had been flushed is zeros or missing (entries {last + 1} to {flushed})"
    return CorruptData(name, offset, f"{reason}, {CAUSES}")
