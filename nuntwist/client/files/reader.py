"""Reads a stored file, holding one chunk in memory."""

import os
import zlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import NamedTuple, Self

from nuntwist.client.errors import Forbidden, NotFound, Unauthorized
from nuntwist.client.files.transfer import MAX_CHUNK_BYTES, Transfer


@dataclass(frozen=True, slots=True)
class StoredFile:
    """The field ``file`` of a value, which the node manages. Use it in the types of values.

    :ivar id: differs for each upload.
    :ivar size: in bytes.
    :ivar type: the media type that the uploader has stated, such as ``image/png``.
    :ivar name: the name that the uploader has stated. Do not trust it as a path.
    """

    id: str
    size: int
    type: str
    name: str


class Location(NamedTuple):
    """The signed path of a file, its description, and its checksum if it has one."""

    path: str
    info: StoredFile
    checksum: str


class AsyncFile:
    """A stored file for asyncio or Twisted. ``async for`` yields its remaining bytes in chunks.
    It holds no connection, so it need not be closed. Only one task may read it at a time.

    :ivar info: the file's id, size, type and name.
    """

    def __init__(
        self,
        transfer: Transfer,
        location: Location,
        locate: Callable[[], Awaitable[Location]],
    ) -> None:
        self.info = location.info
        self._transfer = transfer
        self._path = location.path
        self._expected_checksum = location.checksum
        self._crc = 0
        self._crc_length = 0
        self._locate = locate
        self._position = 0
        self._chunk = b""
        self._chunk_offset = 0

    def tell(self) -> int:
        """Return the position of the next read."""
        return self._position

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        """Set the position of the next read, as for a local file, and return it."""
        origins = {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self.info.size}
        if whence not in origins or origins[whence] + offset < 0:
            raise OSError("invalid position in the file")
        self._position = origins[whence] + offset
        return self._position

    async def read(self, size: int = -1) -> bytes:
        """Return ``size`` bytes, or fewer at the end of the file; by default, all that remain.

        :raise NotFound: if the key no longer has this file, or if the file has been read from its
            beginning to its end and is damaged.
        """
        position = self._position
        end = self.info.size if size < 0 else min(self.info.size, position + size)
        parts = []
        while position < end:
            if not 0 <= position - self._chunk_offset < len(self._chunk):
                chunk = await self._download(position)
                self._verify(position, chunk)
                self._chunk = chunk
                self._chunk_offset = position
            part = self._chunk[position - self._chunk_offset : end - self._chunk_offset]
            parts.append(part)
            position += len(part)
        self._position = position
        return b"".join(parts)

    def _verify(self, offset: int, chunk: bytes) -> None:
        # The node cannot verify a file that is downloaded in several ranges.
        if offset <= self._crc_length:
            unseen = chunk[self._crc_length - offset :]
            self._crc = zlib.crc32(unseen, self._crc)
            self._crc_length += len(unseen)
        is_whole = self._crc_length == self.info.size
        if is_whole and self._expected_checksum not in ("", f"{self._crc:08x}"):
            raise NotFound("the content of this file is damaged: restore its key from a backup")

    async def _download(self, offset: int) -> bytes:
        try:
            return await self._transfer.download(self._path, offset, self.info.size)
        except Forbidden, NotFound, Unauthorized:
            # The signature may have expired while the file was open.
            path, info, _ = await self._locate()
        if info.id != self.info.id:
            raise NotFound("the file was replaced while it was being read")
        self._path = path
        return await self._transfer.download(path, offset, info.size)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        if chunk := await self.read(MAX_CHUNK_BYTES):
            return chunk
        raise StopAsyncIteration
