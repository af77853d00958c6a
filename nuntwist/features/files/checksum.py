"""The checksum of an uploaded file: its CRC-32, as eight hexadecimal digits."""

import zlib
from typing import NamedTuple


class Checksum(NamedTuple):
    """The checksum of the first ``length`` bytes of a file."""

    length: int = 0
    crc: int = 0

    @property
    def text(self) -> str:
        """The form in which a checksum is stored and sent."""
        return f"{self.crc:08x}"

    def extended(self, data: bytes) -> Checksum:
        """Return the checksum that also covers the next bytes."""
        return Checksum(self.length + len(data), zlib.crc32(data, self.crc))

    def shows_damage(self, size: int, expected: str) -> bool:
        """Whether this covers a whole file of ``size`` bytes, and is not the expected checksum.

        :param expected: empty for a file of release 1.4.0, which cannot be verified.
        """
        return self.length == size and expected not in ("", self.text)
