"""Recognises the end of a log that a power cut has left with zeroed sectors.

A file system may store the new length of a file before its new content, and missing sectors then
read as zeros. As in the log of etcd, a record that fails its checksum counts as a *torn write* if
its part of some sector is all zeros. Unlike there, nothing but zeros may follow the record.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from typing import BinaryIO, Final

from nuntwist.errors import CorruptData

SECTOR: Final = 512
MAX_SEARCHED: Final = 128 << 10
"""The largest record that is searched for a changed bit. The search is slow, and in a much larger
record it would find a bit by chance."""
_HEADER_TAIL_BYTES: Final = 16
"""A record's header ends with two numbers whose high bytes are often zeros. A zeroed sector that
begins there leaves the header intact, and shows only in the body."""
_POLYNOMIAL: Final = 0xEDB88320


class TornWrite(CorruptData):
    """A file ends with zeroed sectors. That is damage only if they had been flushed."""

    def __init__(self, path: str, offset: int) -> None:
        super().__init__(path, offset, "its end has sectors of zeros, as after a power cut")


def only_zeros_follow(file: BinaryIO) -> bool:
    """Whether the rest of a file is empty or all zeros."""
    return not any(piece.strip(b"\0") for piece in iter(lambda: file.read(1 << 16), b""))


def is_torn(data: bytes, offset: int, checksum: int) -> bool:
    """Whether zeroed sectors explain why ``data`` does not have its checksum.

    :param offset: where ``data`` begins in its file.
    """
    zeroed = list(_zeroed_sectors(data, offset))
    if not zeroed:
        return False
    # The zeros may be part of an intact value, while a bit has changed elsewhere.
    changed = _byte_with_changed_bit(data, checksum)
    return changed is None or any(changed in sector for sector in zeroed)


def _zeroed_sectors(data: bytes, offset: int) -> Iterator[range]:
    into_sector = offset % SECTOR
    first = -into_sector if into_sector <= _HEADER_TAIL_BYTES else SECTOR - into_sector
    for start in range(first, len(data), SECTOR):
        if not any(data[max(start, 0) : start + SECTOR]):
            yield range(start, start + SECTOR)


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
