"""Joins the chunks of a file that a restore sends, so that the file store writes each block once.

A whole block does not fit into one command, and S3 cannot append to an object.
"""

from typing import NamedTuple


class FileChunk(NamedTuple):
    """Consecutive bytes of a file of ``size`` bytes."""

    database: bytes
    file_id: str
    size: int
    offset: int
    data: bytes

    @property
    def end(self) -> int:
        """The offset of the next chunk."""
        return self.offset + len(self.data)


class BlockBuffer:
    """Holds the beginning of one block in memory.

    A chunk that does not continue the block discards it. The file store then asks for those bytes
    again, as it does for any that it lacks.
    """

    def __init__(self) -> None:
        self._held: FileChunk | None = None

    def add(self, chunk: FileChunk, block_bytes: int) -> FileChunk | None:
        """Take a chunk, and return what to store now; None if the block is still incomplete."""
        held = self._held
        self._held = None
        if held is not None and chunk == held._replace(offset=held.end, data=chunk.data):
            chunk = held._replace(data=held.data + chunk.data)
        begins_block = chunk.offset % block_bytes == 0
        if begins_block and len(chunk.data) < block_bytes and chunk.end < chunk.size:
            self._held = chunk
            return None
        return chunk
