"""Recognises the part of a log that a crash or a power cut has left half written.

Sectors that have not reached the disk read as zeros: the segment is padded with zeros, or the file
system has stored its new length before its new content. The disk may have stored them in any order,
so intact data may follow. As in the log of etcd, a record that fails its checksum counts as a *torn
write* if its part of some sector is all zeros. So does a record within which the data ends.
"""

import zlib
from collections.abc import Iterator
from typing import BinaryIO, Final

from nuntwist.errors import CorruptData

SECTOR: Final = 512
FLUSHED_ZEROS: Final = "a part that had been flushed is zeros"
MAX_SEARCHED: Final = 4 << 10
"""The largest record that is searched for a changed bit. A torn write can match a bit by chance,
which prevents the start: once in 130,000 tears at this size, and more often in a larger record."""
_PIECE: Final = 1 << 12
_ZEROS: Final = bytes(_PIECE)
_POLYNOMIAL: Final = 0xEDB88320


class TornWrite(CorruptData):
    """Zeros have replaced a part of a record. That is damage only if the record had been flushed.

    :ivar flushed: a log index that is known to have been flushed; 0 if there is none.
    """

    def __init__(self, path: str, offset: int, flushed: int = 0) -> None:
        may_be_torn = "a record has sectors of zeros, as after a power cut"
        super().__init__(path, offset, FLUSHED_ZEROS if flushed else may_be_torn)
        self.flushed = flushed


def end_of_data(file: BinaryIO, size: int) -> int:
    """Return the offset from which a file of ``size`` bytes has only zeros."""
    for start in reversed(range(0, size, _PIECE)):
        file.seek(start)
        piece = file.read(min(_PIECE, size - start))
        if not _ZEROS.startswith(piece):
            return start + len(piece.rstrip(b"\0"))
    return 0


def is_torn(data: bytes, offset: int, end: int, checksum: int, unchecked: int = 0) -> bool:
    """Whether zeros explain why ``data`` does not have its checksum.

    :param offset: where ``data`` begins in its file.
    :param end: the offset from which the file has only zeros.
    :param unchecked: how many bytes at the start of ``data`` the checksum does not cover.
    """
    zeroed = list(_zeroed_parts(data, offset, end))
    if not zeroed:
        return False
    # The zeros may be part of an intact value, while a bit has changed elsewhere.
    changed = _byte_with_changed_bit(data[unchecked:], checksum)
    return changed is None or any(unchecked + changed in part for part in zeroed)


def _zeroed_parts(data: bytes, offset: int, end: int) -> Iterator[range]:
    for start in range(-(offset % SECTOR), len(data), SECTOR):
        if not any(data[max(start, 0) : start + SECTOR]):
            yield range(start, start + SECTOR)
    if end < offset + len(data):
        yield range(end - offset, len(data))


def _byte_with_changed_bit(data: bytes, checksum: int) -> int | None:
    """Return the index of a byte in which one changed bit would explain the wrong checksum.

    CRC-32 is linear, so the difference of the checksums is that of the changed bit alone. The
    shift register runs backwards until it holds only that bit (error trapping, after Meggitt).
    """
    if len(data) > MAX_SEARCHED:
        return None
    register = zlib.crc32(data) ^ checksum
    for bit in reversed(range(8 * len(data))):
        register = (register ^ _POLYNOMIAL) << 1 | 1 if register >> 31 else register << 1
        if register == 1:
            return bit // 8
    return None
