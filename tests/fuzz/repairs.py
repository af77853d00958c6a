"""Functions that recompute the checksums of mutated inputs; see :mod:`tests.fuzz.target`.

Each function follows one binary format, and leaves unchanged the bytes that it cannot parse. If
``lengths`` is true, a length field that points past the end of the input is shortened to fit.
"""

import json
import struct
import zlib
from typing import Any

from tests.fuzz.target import bundle, unbundle

RECORD_HEAD = 60
SEGMENT_HEAD = 16
BLOCK_HEAD = 9


def _json(data: bytes) -> dict[str, Any] | None:
    try:
        fields = json.loads(data)
    except ValueError, RecursionError:
        return None
    return fields if isinstance(fields, dict) else None


def records(data: bytes, lengths: bool) -> bytes:
    """Recompute the checksums in a mutated sequence of log records."""
    parts, at = [], 0
    while len(data) - at >= RECORD_HEAD:
        head = bytearray(data[at : at + RECORD_HEAD])
        (length,) = struct.unpack_from("<I", head, 8)
        rest = len(data) - at - RECORD_HEAD
        if length > rest and lengths:
            length = rest
            struct.pack_into("<I", head, 8, length)
        body = data[at + RECORD_HEAD : at + RECORD_HEAD + length]
        struct.pack_into("<I", head, 4, zlib.crc32(body))
        struct.pack_into("<I", head, 0, zlib.crc32(head[4:]))
        parts += [bytes(head), body]
        at += RECORD_HEAD + len(body)
    return b"".join([*parts, data[at:]])


def segment(data: bytes, lengths: bool) -> bytes:
    """Recompute the checksums of the records in a mutated log segment."""
    return data[:SEGMENT_HEAD] + records(data[SEGMENT_HEAD:], lengths)


def peer_frames(data: bytes, lengths: bool) -> bytes:
    """Recompute the checksums in a mutated sequence of peer protocol frames."""
    parts, at = [], 0
    while len(data) - at >= 8:
        (length,) = struct.unpack_from("<I", data, at)
        if lengths:
            length = min(length, len(data) - at - 8)
        body = data[at + 8 : at + 8 + length]
        size = struct.pack("<I", length)
        parts.append(size + struct.pack("<I", zlib.crc32(body, zlib.crc32(size))) + body)
        at += 8 + len(body)
    return b"".join([*parts, data[at:]])


def archive(data: bytes, lengths: bool) -> bytes:
    """Recompute an archive's block checksums and, with ``lengths``, the totals in its final
    block."""
    at, parts, count, whole = 8, [data[:8]], 0, 0
    while len(data) - at >= BLOCK_HEAD:
        kind, length, _ = struct.unpack_from("<BII", data, at)
        if lengths:
            length = min(length, len(data) - at - BLOCK_HEAD)
        body = data[at + BLOCK_HEAD : at + BLOCK_HEAD + length]
        at += BLOCK_HEAD + len(body)
        if kind == 4 and lengths:
            body = struct.pack("<QI", count, whole)
            length = len(body)
        start = struct.pack("<BI", kind, length)
        head = start + struct.pack("<I", zlib.crc32(body, zlib.crc32(start)))
        parts.append(head + body)
        count += int.from_bytes(body[:4], "little") if kind == 3 else 0
        whole = zlib.crc32(head, whole)
    return b"".join([*parts, data[at:]])


def manifest(data: bytes, lengths: bool) -> bytes:
    """Repair the checksum line of a snapshot manifest."""
    body = data.partition(b"\n")[2]
    return b"nuntwist manifest 2 %08x\n%b" % (zlib.crc32(body), body)


def snapshot_files(data: bytes, lengths: bool) -> bytes:
    """Recompute the checksums in an input that holds a snapshot manifest and its partition file."""
    head, part = unbundle(data, 2)
    part = archive(part, lengths)
    first, _, line = head.partition(b"\n")
    fields = _json(line)
    if fields is not None and lengths and isinstance(fields.get("parts"), list):
        for one in fields["parts"]:
            if isinstance(one, dict):
                one["checksum"] = int.from_bytes(part[-4:], "little")
        head = first + b"\n" + json.dumps(fields).encode() + b"\n"
    return bundle(manifest(head, lengths), part)


def identity(data: bytes, lengths: bool) -> bytes:
    """Repair the checksum of the node's identity file."""
    _, found, rest = data.partition(b'"kept":')
    remaining = rest.strip().removesuffix(b"}")
    return b'{"check":%d,"kept":%b}\n' % (zlib.crc32(remaining), remaining) if found else data


def base(data: bytes, lengths: bool) -> bytes:
    """Repair the checksum of the file that stores the log's base position."""
    text = data.rstrip(b"\n").rpartition(b" ")[0]
    return b"%b %08x\n" % (text, zlib.crc32(text))
