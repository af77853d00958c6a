"""The format of archives and of partition files (docs/reference/formats.md).

An archive is a row of blocks, each with its length and checksum. The first one names the databases.
Each database follows with a block that begins it and any number of blocks with entries. The last
block counts the entries, so that an archive that was cut short is recognized. A partition file of a
snapshot is an archive of one database, with a part of its entries.

:class:`Writer` gives bytes, and :class:`Reader` takes bytes in pieces of any size; neither uses
files or sockets.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final
from zlib import crc32

from nuntwist.errors import CorruptData
from nuntwist.values import KEY, SET, VALUE, Op

MAGIC: Final = b"NUNDATA\n"
FORMAT: Final = 1
LARGEST_BLOCK: Final = 1 << 27
"""A greater length of a block can only be damage."""

BLOCK_ENTRIES, BLOCK_BYTES = 1_000, 256 << 10
"""The limits of a block that is written; one large value may exceed them."""

HEAD_BLOCK, DATABASE_BLOCK, ENTRY_BLOCK, END_BLOCK = 1, 2, 3, 4

_START = struct.Struct("<BI")
"""Kind, and length of the body."""
_HEAD_SIZE: Final = 9
"""The head of a block: kind, length, and the CRC-32 of both and the body."""
_ENTRY = struct.Struct("<IIqQQ")
"""Key length, value length, version, index, stamp."""
_END = struct.Struct("<QI")
"""The number of entries, and the checksum of the archive."""


@dataclass(frozen=True, slots=True)
class DatabaseHead:
    """A database in an archive.

    :ivar name: UTF-8.
    :ivar strategy: ``none``, ``newer`` or ``arbiter``.
    """

    name: bytes
    strategy: bytes


@dataclass(frozen=True, slots=True)
class Head:
    """The head of an archive.

    :ivar made: when it was made, as ISO 8601 with time zone; empty in a snapshot.
    :ivar index: of the last operation in it; 0 if it was not made from a log.
    :ivar release: the program that wrote it.
    :ivar databases: the databases, in order.
    """

    made: str
    index: int
    release: str
    databases: tuple[DatabaseHead, ...]


@dataclass(frozen=True, slots=True)
class End:
    """The end of a complete archive.

    :ivar entries: the number of entries.
    """

    entries: int


Piece = Head | DatabaseHead | list[Op] | End
"""A part of an archive: the head; the beginning of a database; some of its entries, as SET
operations; the end.
"""


def _head(kind: int, body: bytes) -> bytes:
    """The head of a block."""
    start = _START.pack(kind, len(body))
    return start + crc32(body, crc32(start)).to_bytes(4, "little")


class Writer:
    """Writes one archive. Call ``begin``; for each database ``database`` and then ``entries``; at
    last ``end``.

    :ivar checksum: of the archive: CRC-32 of the heads of its blocks. These hold the checksums of
        the bodies, so it covers every byte and costs next to nothing.
    """

    def __init__(self) -> None:
        self._count = 0
        self.checksum = 0

    def begin(self, head: Head) -> bytes:
        """The first bytes."""
        fields = {
            "format": FORMAT,
            "made": head.made,
            "index": head.index,
            "release": head.release,
            "databases": [[one.name.decode(), one.strategy.decode()] for one in head.databases],
        }
        return MAGIC + self._block(HEAD_BLOCK, json.dumps(fields, ensure_ascii=False).encode())

    def database(self, database: DatabaseHead) -> bytes:
        """The beginning of the next database."""
        return self._block(DATABASE_BLOCK, database.name)

    def entries(self, ops: Sequence[Op]) -> bytes:
        """Some entries of the current database."""
        parts: list[bytes] = []
        add = parts.append
        pack = _ENTRY.pack
        for value, version, index, stamp, _, _, key in ops:
            kept = value or b""
            add(pack(len(key), len(kept), version, index, stamp))
            add(key)
            add(kept)
        self._count += len(ops)
        return self._block(ENTRY_BLOCK, b"".join(parts))

    def blocks(self, ops: Iterable[Op]) -> Iterator[bytes]:
        """Any number of entries of the current database, in blocks of a moderate size."""
        waiting: list[Op] = []
        size = 0
        for op in ops:
            waiting.append(op)
            size += len(op[KEY]) + len(op[VALUE] or b"")
            if len(waiting) >= BLOCK_ENTRIES or size >= BLOCK_BYTES:
                yield self.entries(waiting)
                waiting, size = [], 0
        if waiting:
            yield self.entries(waiting)

    def end(self) -> bytes:
        """The last bytes."""
        return self._block(END_BLOCK, _END.pack(self._count, self.checksum))

    def _block(self, kind: int, body: bytes) -> bytes:
        head = _head(kind, body)
        if kind != END_BLOCK:
            self.checksum = crc32(head, self.checksum)
        return head + body


class Reader:
    """Reads one archive.

    :param name: for errors.
    :ivar database: the id of the database in the entries that come next.
    :ivar checksum: as of the :class:`Writer`, when all was read.
    """

    def __init__(self, name: str, database: int = 0) -> None:
        self._name = name
        self.database = database
        # What was read and is not complete: pieces, their size, and the size wanted.
        self._waiting: list[bytes] = []
        self._size = 0
        self._wanted = 1
        self._offset = 0
        self._count = 0
        self.checksum = 0
        self._head: Head | None = None
        self._begun = 0
        self._ended = False

    def feed(self, data: bytes) -> Iterator[Piece]:
        """Read the next bytes; give the parts that are complete. The iterator must be exhausted.

        :raise CorruptData: they are damaged, or no archive.
        """
        for kind, body in self.blocks(data):
            yield self._piece(kind, body)

    def finish(self) -> None:
        """Check that the archive is complete.

        :raise CorruptData: it is cut short.
        """
        if not self._ended or self._size:
            raise self._damaged("it is cut short")

    def blocks(self, data: bytes) -> Iterator[tuple[int, bytes]]:
        """Read the next bytes as :meth:`feed` does, but only check the blocks.

        :return: kind and body of each.
        """
        self._waiting.append(data)
        self._size += len(data)
        if self._size < self._wanted:
            return
        data, at = b"".join(self._waiting), 0
        if self._offset == 0:
            if not MAGIC.startswith(data[: len(MAGIC)]):
                raise self._damaged("it does not begin as a backup or a snapshot does")
            if len(data) < len(MAGIC):
                return
            at = self._offset = len(MAGIC)
        self._wanted = _HEAD_SIZE
        while len(data) - at >= _HEAD_SIZE:
            if self._ended:
                raise self._damaged("something follows its end")
            kind, length = _START.unpack_from(data, at)
            if length > LARGEST_BLOCK:
                raise self._damaged("the length of a block makes no sense")
            start = at + _HEAD_SIZE
            if start + length > len(data):
                self._wanted = _HEAD_SIZE + length
                break
            head, body = data[at:start], data[start : start + length]
            if _head(kind, body) != head:
                raise self._damaged("a block does not match its checksum")
            at = start + length
            self._offset += _HEAD_SIZE + length
            self._ended = kind == END_BLOCK
            if not self._ended:
                self.checksum = crc32(head, self.checksum)
            yield kind, body
        self._waiting, self._size = [data[at:]], len(data) - at

    def _piece(self, kind: int, body: bytes) -> Piece:
        if kind == ENTRY_BLOCK and self._begun:
            ops = self._entries(body)
            self._count += len(ops)
            return ops
        if kind == HEAD_BLOCK and self._head is None:
            self._head = self._decode_head(body)
            return self._head
        if kind == DATABASE_BLOCK and self._head is not None:
            databases = self._head.databases
            if self._begun == len(databases) or databases[self._begun].name != body:
                raise self._damaged("it has a database that its head does not name there")
            self._begun += 1
            return databases[self._begun - 1]
        if kind == END_BLOCK and self._head is not None:
            if body != _END.pack(self._count, self.checksum):
                raise self._damaged("it does not hold what its end says")
            if self._begun < len(self._head.databases):
                raise self._damaged("it lacks databases that its head names")
            return End(self._count)
        raise self._damaged("it has a block where none of that kind may be")

    def _decode_head(self, body: bytes) -> Head:
        try:
            fields = json.loads(body)
            if fields["format"] != FORMAT:
                raise self._damaged("a newer release wrote it")
            databases = tuple(
                DatabaseHead(name.encode(), strategy.encode())
                for name, strategy in fields["databases"]
            )
            made, index, release = fields["made"], int(fields["index"]), fields["release"]
        except (ValueError, KeyError, TypeError, AttributeError, ArithmeticError, RecursionError):
            raise self._damaged("its head cannot be read") from None
        return Head(str(made), index, str(release), databases)

    def _entries(self, body: bytes) -> list[Op]:
        ops: list[Op] = []
        add = ops.append
        unpack, size, database = _ENTRY.unpack_from, _ENTRY.size, self.database
        at, stop = 0, len(body)
        try:
            while at < stop:
                key_size, value_size, version, index, stamp = unpack(body, at)
                middle = at + size + key_size
                end = middle + value_size
                key = body[at + size : middle]
                add((body[middle:end], version, index, stamp, SET, database, key))
                at = end
        except struct.error:
            at = -1
        if at != stop:
            raise self._damaged("a block ends within an entry")
        return ops

    def _damaged(self, reason: str) -> CorruptData:
        return CorruptData(self._name, self._offset, reason)
