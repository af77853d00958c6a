"""The format of a record: one batch of operations as bytes (docs/reference/formats.md).

After a crash all operations of a record are there, or none. The head has a checksum of its own, so
that a damaged length is not taken for a torn record. The body has one checksum for all its
operations, which costs less than one each.

Each head holds the version of the format. It also holds the commit index at the time of writing. So
a member of a set that starts knows which operations the set cannot lose, without another file.
Operations may have optional fields: this release writes none, and skips those it does not know.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterator, Sequence
from io import BytesIO
from typing import BinaryIO, Final, NamedTuple

from nuntwist.base.log_entry import INDEX, PUBLISH, REMOVE, Epoch, LogEntry, Position
from nuntwist.errors import CorruptData
from nuntwist.interfaces import Received

FORMAT: Final = 2
HEAD_SIZE: Final = 60
OP_SIZE: Final = 36
"""Bytes of an operation without its key and value."""
WITH_FIELDS: Final = 1
"""The flag of an operation that is followed by optional fields."""

_CHECKED = struct.Struct("<IIBBHIQQQQQ")
"""The head after its own checksum: body checksum, body length, format, flags, reserved, count,
first index, epoch number, epoch origin, node, commit index."""
_WORD = struct.Struct("<I")
_OP = struct.Struct("<BxxxIIQQq")
"""Kind, flags, reserved, key length, value length, database, stamp, version."""
_OP_READ = struct.Struct("<IIIQQq")
"""The same layout, with kind, flags and reserved as one number, so that one comparison checks all
three.
"""
_FIELDS = struct.Struct("<H")
_pack_op = _OP.pack
_pack_head = _CHECKED.pack
_unpack_head = struct.Struct("<IIIBBHIQQQQQ").unpack_from
_crc = zlib.crc32
_new = tuple.__new__


class Newer(CorruptData):
    """The checksum is right, but a newer release wrote the data and this one cannot read it."""


class Head(NamedTuple):
    """The head of a record; the fields are in the order of the file.

    :ivar checksum: the checksum of the rest of the head.
    :ivar body_checksum: the checksum of the body.
    :ivar length: the length of the body, in bytes.
    :ivar operations: the number of operations.
    :ivar first: the index of the first operation.
    :ivar committed: no operation up to this index can be lost.
    """

    checksum: int
    body_checksum: int
    length: int
    form: int
    flags: int
    reserved: int
    operations: int
    first: int
    epoch_number: int
    epoch_origin: int
    node: int
    committed: int

    @property
    def epoch(self) -> Epoch:
        """The epoch in which the operations were decided."""
        return Epoch(self.epoch_number, self.epoch_origin)

    @property
    def last(self) -> int:
        """The index of the last operation."""
        return self.first + self.operations - 1


Record = tuple[Head, bytes, int]
"""Head, body, and the offset of the record in its file."""


def encode(epoch: Epoch, node: int, entries: Sequence[LogEntry], committed: int = 0) -> bytes:
    """Encode a record.

    :param node: the id of the node that decided the operations.
    :param entries: one or more, with dense indexes.
    :param committed: the commit index.
    """
    parts: list[bytes] = []
    for value, version, _, stamp, kind, database, key in entries:
        if value is None:
            value = b""
        parts.append(_pack_op(kind, len(key), len(value), database, stamp, version))
        parts.append(key)
        parts.append(value)
    body = b"".join(parts)
    checked = _pack_head(
        _crc(body),
        len(body),
        FORMAT,
        0,
        0,
        len(entries),
        entries[0][INDEX],
        epoch.number,
        epoch.origin,
        node,
        committed,
    )
    return b"".join((_WORD.pack(_crc(checked)), checked, body))


def records(file: BinaryIO, name: str, size: int) -> Iterator[Record]:
    """Return the complete records of a file from its position on, up to a torn tail.

    A *torn tail* is what a crash leaves at the end of a log: a record that the file ends within, or
    nothing but zeros, which some file systems leave after a loss of power. No client was told that
    such a record was written. Anything else that fails a check is damage.

    :param name: the name of the file, for errors.
    :param size: the size of the file, in bytes; what is appended later is ignored.
    :raise CorruptData: at the first damaged record.
    """
    read, offset = file.read, file.tell()
    while offset + HEAD_SIZE <= size and len(data := read(HEAD_SIZE)) == HEAD_SIZE:
        fields = _unpack_head(data)
        checksum, body_checksum, length, form, flags, reserved, operations, first = fields[:8]
        if checksum != _crc(data[4:]):
            while data and data.count(0) == len(data):
                data = read(1 << 16)
            if not data:
                return
            raise CorruptData(name, offset, "the head of a record does not match its checksum")
        if form != FORMAT or flags or reserved:
            reason = f"format {form}.{flags}.{reserved} is not known, a newer release wrote it"
            raise Newer(name, offset, reason)
        if operations == 0 or first == 0:
            raise CorruptData(name, offset, "the head of a record makes no sense")
        if offset + HEAD_SIZE + length > size:
            return
        body = read(length)
        if _crc(body) != body_checksum:
            raise CorruptData(name, offset, "a record does not match its checksum")
        # Head(...) would cost three times as much, and a quiet node's log is mostly heads.
        yield _new(Head, fields), body, offset
        offset += HEAD_SIZE + length


def split(data: bytes, name: str) -> list[Received]:
    """Decode records that another node has sent.

    :param name: says in the error where they come from.
    :raise CorruptData: if they are damaged, incomplete, or their indexes are not dense.
    """
    found: list[Received] = []
    end, wanted = 0, None
    for head, body, at in records(BytesIO(data), name, len(data)):
        if wanted is not None and head.first != wanted:
            raise CorruptData(name, at, f"index {head.first} stands where {wanted} must")
        end, wanted = at + HEAD_SIZE + head.length, head.last + 1
        found.append(Received(head.epoch, decode(head, body, name, at), data[at:end]))
    if end < len(data):
        raise CorruptData(name, end, "it ends within a record")
    return found


def check_row(records: Sequence[Received], last: Position) -> None:
    """Check that records continue the log after a position, without a gap.

    :raise ValueError: if there is a gap, or an epoch is lower than the one before it.
    """
    epoch, before = last.epoch, last.index
    for record in records:
        index = record.entries[0][INDEX]
        if index != before + 1:
            raise ValueError(f"index {index} was to be logged after {before}")
        if record.epoch < epoch:
            numbers = f"{record.epoch.number} was to be logged after epoch {epoch.number}"
            raise ValueError(f"index {index} of epoch {numbers}")
        epoch, before = record.epoch, record.entries[-1][INDEX]


def decode(head: Head, body: bytes, name: str, offset: int) -> list[LogEntry]:
    """Decode the operations of a body whose checksum was checked.

    :raise CorruptData: if this release cannot read them.
    """
    entries: list[LogEntry] = []
    add = entries.append
    unpack = _OP_READ.unpack_from
    at, shared = 0, 0
    try:
        for index in range(head.first, head.first + head.operations):
            kind, key_size, value_size, database, stamp, version = unpack(body, at)
            start = at + OP_SIZE
            middle = start + key_size
            at = middle + value_size
            value: bytes | None = body[middle:at]
            if kind > PUBLISH:
                kind, at = _with_fields(kind, body, at, name, offset)
            if kind == REMOVE:
                value = None
            if stamp != shared:
                # Equal stamps are one object, which saves 32 bytes a key.
                shared = stamp
            add((value, version, index, shared, kind, database, body[start:middle]))
    except struct.error:
        raise CorruptData(name, offset, "a record ends within an operation") from None
    if at != len(body):
        raise CorruptData(name, offset, "a record does not end with its last operation")
    return entries


def _with_fields(word: int, body: bytes, at: int, name: str, offset: int) -> tuple[int, int]:
    """Skip the optional fields of an operation.

    :param word: its kind, flags and reserved bytes as one number.
    :return: the kind, and where the next operation begins.
    """
    kind, flags = word & 0xFF, word >> 8
    if kind > PUBLISH or flags != WITH_FIELDS:
        reason = f"an operation of kind {kind}.{flags} is not known, a newer release wrote it"
        raise Newer(name, offset, reason)
    return kind, at + _FIELDS.size + _FIELDS.unpack_from(body, at)[0]
