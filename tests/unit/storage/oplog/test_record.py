"""The format of a log record: its exact bytes, round trips, and damage."""

import io
import struct
import zlib
from collections.abc import Sequence
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nuntwist.base.log_entry import CREATE_DATABASE, DROP_DATABASE, REMOVE, SET, Epoch, LogEntry
from nuntwist.errors import CorruptData
from nuntwist.storage.oplog import record
from nuntwist.storage.oplog.record import (
    HEAD_SIZE,
    decode,
    encode,
    split,
)
from nuntwist.testing.conformance.oplog import received
from nuntwist.testing.conformance.oplog_entries import EPOCH, LATER, op
from tests.support.cases import bits

U64 = st.integers(0, 2**64 - 1)


@st.composite
def batches(draw: st.DrawFn) -> list[LogEntry]:
    """Generate a batch of entries with consecutive log indexes."""
    first = draw(st.integers(1, 2**62))
    ops: list[LogEntry] = []
    for index in range(first, first + draw(st.integers(1, 12))):
        kind = draw(st.sampled_from([SET, REMOVE, CREATE_DATABASE, DROP_DATABASE]))
        value = None if kind == REMOVE else draw(st.binary(max_size=80))
        version = draw(st.integers(-(2**63), 2**63 - 1))
        key = draw(st.binary(max_size=40))
        ops.append(LogEntry(value, version, index, draw(U64), kind, draw(U64), key))
    return ops


def parse(data: bytes) -> tuple[record.RecordHeader, list[LogEntry]]:
    """Verify and decode exactly one record."""
    ((head, body, _),) = record.records(io.BytesIO(data), "f", len(data))
    return head, decode(head, body, "f", 0)


def sealed(body: bytes, operations: int, **changes: int) -> bytes:
    """Wrap any body in a record with valid checksums. ``changes`` overrides header fields."""
    fields = {"form": 2, "flags": 0, "reserved": 0, "first": 1, "length": len(body)} | changes
    checked = struct.pack(
        "<IIBBHIQQQQQ",
        zlib.crc32(body),
        fields["length"],
        fields["form"],
        fields["flags"],
        fields["reserved"],
        operations,
        fields["first"],
        1,
        2,
        3,
        4,
    )
    return struct.pack("<I", zlib.crc32(checked)) + checked + body


def packed(flags: int = 0, kind: int = SET, reserved: int = 0, fields: bytes = b"") -> bytes:
    """Encode one entry with the key ``key`` and the value ``value``."""
    return struct.pack("<BBHIIQQq", kind, flags, reserved, 3, 5, 7, 99, -2) + b"keyvalue" + fields


# -- round trips -----------------------------------------------------------------------------------


@given(batches(), st.tuples(U64, U64, U64, U64))
def test_a_record_decodes_to_the_entries_and_header_that_were_encoded(
    ops: list[LogEntry], numbers: tuple[int, int, int, int]
) -> None:
    number, node, origin, committed = numbers
    head, found = parse(encode(Epoch(number, node), origin, ops, committed))
    assert found == ops
    assert (head.first, head.last, head.entry_count) == (ops[0].index, ops[-1].index, len(ops))
    assert (head.epoch, head.node, head.committed) == (Epoch(number, node), origin, committed)


GOLDEN_OPS: Sequence[LogEntry] = [
    LogEntry(b"value", 3, 0x0102030405060708, 0x1112131415161718, SET, 0x21, b"key"),
    LogEntry(None, -1, 0x0102030405060709, 0x1112131415161719, REMOVE, 0x21, b"gone"),
]
GOLDEN = bytes.fromhex(
    "3b4119b2" "cb4aa008" "54000000" "02000000" "02000000"
    "0807060504030201" "3100000000000000" "3200000000000000" "3300000000000000"
    "3400000000000000"
    "010000000300000005000000" "2100000000000000" "1817161514131211" "0300000000000000"
    "6b657976616c7565"
    "020000000400000000000000" "2100000000000000" "1917161514131211" "ffffffffffffffff"
    "676f6e65"
)  # fmt: skip
"""A record as docs/reference/formats.md describes it."""


def test_the_bytes_are_as_documented() -> None:
    assert encode(Epoch(0x31, 0x32), 0x33, GOLDEN_OPS, 0x34) == GOLDEN
    head, ops = parse(GOLDEN)
    assert ops == GOLDEN_OPS
    assert (head.epoch, head.node, head.committed) == (Epoch(0x31, 0x32), 0x33, 0x34)


def test_one_checksum_covers_a_batch() -> None:
    data = encode(EPOCH, 1, [op(1), op(2), op(3)])
    assert len(data) == HEAD_SIZE + 3 * (record.ENTRY_SIZE + 2)


# -- optional fields -----------------------------------------------------------------------------


def test_optional_fields_are_skipped() -> None:
    fields = struct.pack("<H", 6) + b"\x01\x00\x02\x00\xab\xcd"
    body = packed(flags=1, fields=fields) + packed() + packed(flags=1, fields=b"\0\0")
    _, ops = parse(sealed(body, 3))
    assert ops == [LogEntry(b"value", -2, index, 99, SET, 7, b"key") for index in (1, 2, 3)]


def test_a_removal_entry_may_have_optional_fields() -> None:
    data = struct.pack("<BBHIIQQq", REMOVE, 1, 0, 3, 0, 7, 99, -1) + b"key" + b"\x01\x00z"
    _, ops = parse(sealed(data, 1))
    assert ops == [LogEntry(None, -1, 1, 99, REMOVE, 7, b"key")]


@pytest.mark.parametrize("body", [packed(flags=2), packed(kind=9), packed(reserved=1)])
def test_an_entry_from_a_newer_release_is_refused(body: bytes) -> None:
    with pytest.raises(CorruptData, match="newer release"):
        parse(sealed(body, 1))


@pytest.mark.parametrize("changes", [{"form": 3}, {"form": 1}, {"flags": 1}, {"reserved": 1}])
def test_another_format_is_refused(changes: dict[str, int]) -> None:
    with pytest.raises(CorruptData, match="newer release"):
        parse(sealed(packed(), 1, **changes))


# -- damage --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "data",
    [
        sealed(b"", 0),
        sealed(packed(), 1, first=0),
    ],
)
def test_a_header_with_no_entries_or_log_index_zero_is_refused(data: bytes) -> None:
    with pytest.raises(CorruptData, match="header of a record is invalid"):
        parse(data)


@pytest.mark.parametrize(
    ("body", "operations"),
    [
        (packed(), 2),
        (packed() + packed(), 1),
        (packed()[:-1], 1),
        (packed()[:20], 1),
        (b"", 1),
        (packed(flags=1), 1),
        (packed(flags=1, fields=b"\x05\x00a"), 1),
        (packed() + b"\0", 1),
    ],
)
def test_a_body_whose_length_does_not_match_its_entries_is_refused(
    body: bytes, operations: int
) -> None:
    with pytest.raises(CorruptData, match=r"a record (ends within|does not end)"):
        parse(sealed(body, operations))


@given(st.binary(max_size=200), st.integers(1, 5))
def test_decoding_an_arbitrary_body_raises_only_corrupt_data(body: bytes, operations: int) -> None:
    data = sealed(body, operations)
    with suppress(CorruptData):
        _, ops = parse(data)
        assert len(ops) == operations


def test_every_flipped_bit_is_detected() -> None:
    for at in range(len(GOLDEN)):
        for bit in bits(at):
            damaged = bytearray(GOLDEN)
            damaged[at] ^= 1 << bit
            with pytest.raises(CorruptData):
                parse(bytes(damaged))


def test_split_accepts_only_whole_undamaged_consecutive_records() -> None:
    records = [received(1, 3), received(4, 1), received(5, 2, LATER)]
    data = b"".join(record.data for record in records)
    assert split(data, "x") == records
    assert split(b"", "x") == []
    for end in range(1, len(data)):
        if end not in (len(records[0].data), len(records[0].data + records[1].data)):
            with pytest.raises(CorruptData):
                split(data[:end], "x")
    for place in range(0, len(data), 3):
        spoiled = bytearray(data)
        spoiled[place] ^= 4
        with pytest.raises(CorruptData):
            split(bytes(spoiled), "x")
    with pytest.raises(CorruptData, match="expected index 4, but found 5"):
        split(records[0].data + records[2].data, "x")
