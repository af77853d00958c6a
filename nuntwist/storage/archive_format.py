"""The format of archives and of partition files (docs/reference/formats.md).

An archive is a sequence of blocks, each with its length and checksum. The first block lists the
databases. Each database follows as one start block and any number of blocks of entries. The last
block holds the number of entries, so that a truncated archive is detected. A partition file of a
snapshot is an archive with some of the entries of one database.

:class:`ArchiveWriter` returns bytes, and :class:`ArchiveReader` accepts bytes in pieces of any
size. Neither does any I/O.
"""

import json
import struct
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass
from io import BytesIO
from itertools import repeat
from typing import Any, Final
from zlib import crc32

from nuntwist.base.log_entry import SET, Epoch, LogEntry
from nuntwist.errors import CorruptData

MAGIC: Final = b"NUNDATA\n"
FORMAT: Final = 2
MAX_BLOCK: Final = 1 << 27
"""A block that claims to be longer than this is damaged."""

BLOCK_ENTRIES = 1_000
BLOCK_BYTES = 256 << 10
"""A block is ended once it has ``BLOCK_ENTRIES`` entries or ``BLOCK_BYTES`` bytes. One large value
may exceed the byte limit."""

_SHARED_STAMPS: Final = 1 << 16
"""The maximum number of timestamps for which a reader shares one int object between entries. This
keeps its lookup table under 3 MB."""

HEAD_BLOCK = 1
DATABASE_BLOCK = 2
ENTRY_BLOCK = 3
END_BLOCK = 4

_START = struct.Struct("<BI")
"""The first two fields of a block's header: the kind of block, and the length of its body."""
_HEAD_SIZE: Final = 9
"""The size of a block's header in bytes. It holds the kind, the length, and a CRC-32 that covers
these two fields and the body."""
_COLUMNS: Final = "<{0}I{0}I{0}q{0}Q{0}Q"
"""The columns of a block of entries: key lengths, value lengths, versions, log indexes and
timestamps. Columns are written and read without a loop in Python."""
_ENTRY_SIZE: Final = struct.calcsize(_COLUMNS.format(1))
_END = struct.Struct("<QI")
"""The number of entries, and the checksum of the archive."""


@dataclass(frozen=True, slots=True)
class DatabaseHead:
    """A database in an archive.

    :ivar name: UTF-8.
    :ivar strategy: how write conflicts are resolved: ``none``, ``newer`` or ``arbiter``.
    """

    name: bytes
    strategy: bytes


@dataclass(frozen=True, slots=True)
class BackupOrigin:
    """What a backup records so that the log can be replayed onto it.

    :ivar epoch: the epoch of the last log entry in the backup; ``NO_EPOCH`` if it is unknown.
    :ivar stamp: an upper bound on the timestamps of all log entries in the backup.
    :ivar ids: the ids of the databases, in the order of the head.
    """

    epoch: Epoch
    stamp: int
    ids: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class ArchiveHead:
    """The head of an archive.

    :ivar made: when it was created, as ISO 8601 with time zone; empty in a snapshot.
    :ivar index: the index of the last log entry in it; 0 if it was not created from a log.
    :ivar release: the program that wrote it.
    :ivar databases: the databases, in order.
    :ivar source: what is needed to replay the log onto a backup; None for snapshots, and for
        backups made by release 1.1.0 or earlier.
    """

    made: str
    index: int
    release: str
    databases: tuple[DatabaseHead, ...]
    source: BackupOrigin | None = None


Piece = ArchiveHead | DatabaseHead | list[LogEntry]
"""What a reader yields: the archive's header, the start of a database, or a list of SET entries."""


def _head(kind: int, body: bytes) -> bytes:
    """Encode the header of a block: its kind, length and checksum."""
    start = _START.pack(kind, len(body))
    return start + crc32(body, crc32(start)).to_bytes(4, "little")


def _source(fields: Any, databases: int) -> BackupOrigin:
    ids = tuple(map(int, fields["ids"]))
    if not len(set(ids)) == len(ids) == databases:
        raise ValueError("each database needs an id of its own")
    return BackupOrigin(
        epoch=Epoch(*map(int, fields["epoch"])), stamp=int(fields["stamp"]), ids=ids
    )


class ArchiveWriter:
    """Encodes one archive. Call ``begin``, then ``database`` and ``entries`` for each database, and
    finally ``end``. Each method returns the next bytes of the archive.

    :ivar checksum: the CRC-32 of all block headers. The headers contain the checksums of the block
        bodies, so this covers every byte at almost no cost.
    """

    def __init__(self) -> None:
        self._count = 0
        self.checksum = 0

    def begin(self, head: ArchiveHead) -> bytes:
        """Encode the magic and the header of the archive."""
        fields = {
            "format": FORMAT,
            "made": head.made,
            "index": head.index,
            "release": head.release,
            "databases": [
                [database.name.decode(), database.strategy.decode()] for database in head.databases
            ],
        }
        if head.source is not None:
            # Older releases ignore unknown fields, so adding this one needs no new format number.
            fields["source"] = asdict(head.source)
        return MAGIC + self._block(HEAD_BLOCK, json.dumps(fields, ensure_ascii=False).encode())

    def database(self, database: DatabaseHead) -> bytes:
        """Encode the block that starts the next database."""
        return self._block(DATABASE_BLOCK, database.name)

    def entries(self, entries: Sequence[LogEntry]) -> bytes:
        """Encode a block of entries of the current database. Each entry must have a value."""
        if not entries:
            return b""
        texts = [entry.key for entry in entries] + [entry.value or b"" for entry in entries]
        count = len(entries)
        numbers = struct.pack(
            _COLUMNS.format(count),
            *map(len, texts),
            *[entry.version for entry in entries],
            *[entry.index for entry in entries],
            *[entry.stamp for entry in entries],
        )
        self._count += count
        return self._block(ENTRY_BLOCK, b"".join((count.to_bytes(4, "little"), numbers, *texts)))

    def end(self) -> bytes:
        """Encode the final block."""
        return self._block(END_BLOCK, _END.pack(self._count, self.checksum))

    def _block(self, kind: int, body: bytes) -> bytes:
        head = _head(kind, body)
        if kind != END_BLOCK:
            self.checksum = crc32(head, self.checksum)
        return head + body


def archive_of(head: ArchiveHead, contents: Iterable[Iterable[LogEntry]]) -> Iterator[bytes]:
    """Write a whole archive, in blocks of a moderate size.

    :param contents: the entries of each database of the head.
    """
    writer = ArchiveWriter()
    yield writer.begin(head)
    for database, entries in zip(head.databases, contents, strict=True):
        yield writer.database(database)
        block = []
        size = 0
        for entry in entries:
            block.append(entry)
            size += len(entry.key) + len(entry.value or b"")
            if len(block) >= BLOCK_ENTRIES or size >= BLOCK_BYTES:
                yield writer.entries(block)
                block = []
                size = 0
        if block:
            yield writer.entries(block)
    yield writer.end()


class ArchiveReader:
    """Reads one archive.

    :param name: the name of the archive, for error messages.
    :param stamps: a table that interns timestamps, shared by the readers of one snapshot. The
        entries of a batch have equal timestamps, and sharing one int object saves 32 bytes per key.
    :ivar database: the database id that decoded entries are given.
    :ivar ended: whether the last block was read.
    """

    def __init__(self, name: str, database: int = 0, stamps: dict[int, int] | None = None) -> None:
        self._name = name
        self.database = database
        self._stamps = {} if stamps is None else stamps
        self._unread = bytearray()
        self._offset = 0
        self._count = 0
        self.checksum = 0
        self._head: ArchiveHead | None = None
        self._begun = 0
        self.ended = False

    def feed(self, data: bytes) -> Iterator[Piece]:
        """Read the next bytes; return the parts that are complete. The iterator must be exhausted.

        :raise CorruptData: if the bytes are damaged, or are not an archive.
        """
        for kind, body in self.blocks(data):
            if kind == HEAD_BLOCK and self._head is None:
                self._head = self._decode_head(body)
                yield self._head
            elif kind == DATABASE_BLOCK and self._head is not None:
                databases = self._head.databases
                if self._begun == len(databases) or databases[self._begun].name != body:
                    raise self._damaged("it has a database that does not match its header")
                self._begun += 1
                yield databases[self._begun - 1]
            elif kind == ENTRY_BLOCK and self._begun:
                yield self._entries(body)
            elif kind != END_BLOCK or self._head is None:
                raise self._damaged("it has a block of an unexpected kind")
            elif body != _END.pack(self._count, self.checksum):
                raise self._damaged("its contents do not match its last block")
            elif self._begun < len(self._head.databases):
                raise self._damaged("it lacks databases that its header lists")

    def finish(self, checksum: int | None = None) -> None:
        """Check that the archive is complete.

        :param checksum: the checksum that its :class:`ArchiveWriter` computed, if a manifest has
            it.
        :raise CorruptData: if the archive is truncated, or has another checksum.
        """
        if not self.ended or self._unread:
            raise self._damaged("it is cut short")
        if checksum not in (None, self.checksum):
            raise CorruptData(self._name, 0, "it is not the file that the manifest names")

    def blocks(self, data: bytes) -> Iterator[tuple[int, bytes]]:
        """Like :meth:`feed`, but only verify the checksums of the blocks, without decoding them.

        :return: the kind and the body of each complete block.
        """
        unread = self._unread
        unread += data
        if self._offset == 0:
            if not MAGIC.startswith(unread[: len(MAGIC)]):
                raise self._damaged("it is not a backup or a snapshot")
            if len(unread) >= len(MAGIC):
                self._take(len(MAGIC))
        while len(unread) >= _HEAD_SIZE:
            if self.ended:
                raise self._damaged("it has data after its last block")
            kind, length = _START.unpack_from(unread)
            if length > MAX_BLOCK:
                raise self._damaged("the length of a block is invalid")
            if len(unread) < _HEAD_SIZE + length:
                return
            offset = self._offset
            head = self._take(_HEAD_SIZE)
            body = self._take(length)
            if _head(kind, body) != head:
                raise CorruptData(self._name, offset, "a block does not match its checksum")
            self.ended = kind == END_BLOCK
            if not self.ended:
                self.checksum = crc32(head, self.checksum)
            yield kind, body

    def _take(self, size: int) -> bytes:
        taken = bytes(memoryview(self._unread)[:size])
        del self._unread[:size]
        self._offset += size
        return taken

    def _decode_head(self, body: bytes) -> ArchiveHead:
        try:
            fields = json.loads(body)
            if fields["format"] != FORMAT:
                raise self._damaged("another release wrote it")
            databases = tuple(
                DatabaseHead(name.encode(), strategy.encode())
                for name, strategy in fields["databases"]
            )
            created = fields["made"]
            index = int(fields["index"])
            release = fields["release"]
            source = _source(fields["source"], len(databases)) if "source" in fields else None
        except ValueError, KeyError, TypeError, AttributeError, ArithmeticError, RecursionError:
            raise self._damaged("its header cannot be read") from None
        return ArchiveHead(str(created), index, str(release), databases, source)

    def _entries(self, body: bytes) -> list[LogEntry]:
        read = BytesIO(body).read
        count = int.from_bytes(read(4), "little")
        text_size = len(body) - 4 - count * _ENTRY_SIZE
        if not count or text_size < 0:
            raise self._damaged("a block has a wrong number of entries")
        numbers = struct.unpack(_COLUMNS.format(count), read(count * _ENTRY_SIZE))
        key_sizes, value_sizes, versions, indexes, stamps = (
            numbers[at : at + count] for at in range(0, len(numbers), count)
        )
        if sum(key_sizes) + sum(value_sizes) != text_size:
            raise self._damaged("the length of a block does not match its entries")
        self._count += count
        known = self._stamps
        shared = map(
            known.setdefault if len(known) < _SHARED_STAMPS else known.get,
            stamps,
            stamps,
            strict=True,
        )
        keys = list(map(read, key_sizes))
        values = map(read, value_sizes)
        return list(
            map(
                LogEntry,
                values,
                versions,
                indexes,
                shared,
                repeat(SET),
                repeat(self.database),
                keys,
            )
        )

    def _damaged(self, reason: str) -> CorruptData:
        return CorruptData(self._name, self._offset, reason)
