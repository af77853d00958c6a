"""The archive format and JSON Lines: round trips, and the detection of damage."""

import contextlib
import json
import struct
import time
import zlib
from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nuntwist.base.log_entry import SET, LogEntry
from nuntwist.core.operations.writes.foreign_entries import HIGHEST_VERSION, WrongEntry
from nuntwist.errors import CorruptData
from nuntwist.features.backups.import_sources import (
    NoToken,
    WrongLine,
    line_of,
    read_lines,
    secured,
    with_token,
)
from nuntwist.features.backups.validation import LARGEST, entry
from nuntwist.model.catalogue import ADMIN_NAME
from nuntwist.model.database import TOKEN_KEY
from nuntwist.storage.archive_format import (
    MAGIC,
    ArchiveHead,
    ArchiveReader,
    ArchiveWriter,
    DatabaseHead,
    Piece,
)
from tests.support.cases import bits
from tests.support.inputs.archives import archive_of

MADE = "2026-01-02T03:04:05+00:00"
MEMBERS = (
    DatabaseHead(b"shop", b"none"),
    DatabaseHead("clé".encode(), b"arbiter"),
    DatabaseHead(b"e", b"newer"),
)
ENTRIES: dict[bytes, list[LogEntry]] = {
    b"shop": [
        LogEntry(b"hash", 0, 1, 2, SET, 0, TOKEN_KEY),
        LogEntry(b"", 3, 1 << 60, 1 << 63, SET, 0, b"k"),
        LogEntry("ü; ".encode(), -2, 7, 8, SET, 0, "é".encode()),
    ],
    "clé".encode(): [LogEntry(b"x" * 300, 0, 9, 9, SET, 0, b"%d" % number) for number in range(5)],
    b"e": [],
}


def archive() -> bytes:
    writer = ArchiveWriter()
    data = writer.begin(ArchiveHead(MADE, 12, "test", MEMBERS))
    for member in MEMBERS:
        data += writer.database(member)
        for op in ENTRIES[member.name]:
            data += writer.entries([op])
    return data + writer.end()


WHOLE = archive()


def read(data: bytes, size: int = 1 << 30) -> list[Piece]:
    """Feed an archive to a reader in chunks of ``size`` bytes, and return the decoded pieces."""
    reader = ArchiveReader("x.nun")
    found = [
        piece
        for start in range(0, len(data), size)
        for piece in reader.feed(data[start : start + size])
    ]
    reader.finish()
    return found


def test_an_archive_reads_back_as_it_was_written() -> None:
    expected: list[Piece] = [ArchiveHead(MADE, 12, "test", MEMBERS)]
    for member in MEMBERS:
        expected += [member, *([op] for op in ENTRIES[member.name])]
    assert read(WHOLE) == expected


@pytest.mark.parametrize("size", [1, 2, 7, 64, 511])
def test_the_chunk_size_does_not_change_what_the_reader_returns(size: int) -> None:
    assert read(WHOLE, size) == read(WHOLE)


@pytest.mark.many_cases
def test_every_flipped_bit_is_detected() -> None:
    for at in range(len(WHOLE)):
        for bit in bits(at):
            data = bytearray(WHOLE)
            data[at] ^= 1 << bit
            with pytest.raises(CorruptData) as found:
                read(bytes(data))
            assert 0 <= found.value.offset <= len(WHOLE)


def test_truncation_at_any_byte_is_detected() -> None:
    for size in range(len(WHOLE)):
        with pytest.raises(CorruptData):
            read(WHOLE[:size])


def test_data_after_the_end_of_an_archive_is_detected() -> None:
    for more in (b"\0", WHOLE, b"x" * 100):
        with pytest.raises(CorruptData):
            read(WHOLE + more)


def blocks() -> list[bytes]:
    """Return the blocks of the sample archive, without its magic number."""
    found, at = [], len(MAGIC)
    while at < len(WHOLE):
        size = 9 + int.from_bytes(WHOLE[at + 1 : at + 5], "little")
        found.append(WHOLE[at : at + size])
        at += size
    return found


def test_lost_duplicated_and_swapped_blocks_are_detected() -> None:
    whole = blocks()
    assert MAGIC + b"".join(whole) == WHOLE
    for at in range(len(whole)):
        spoiled = [whole[:at] + whole[at + 1 :], [*whole[:at], whole[at], *whole[at:]]]
        if at:
            spoiled.append([*whole[: at - 1], whole[at], whole[at - 1], *whole[at + 1 :]])
        for one in spoiled:
            with pytest.raises(CorruptData):
                read(MAGIC + b"".join(one))


COLUMNS = struct.pack("<I2I2I2q2Q2Q", 2, 1, 2, 3, 0, -2, 7, 10, 11, 20, 21) + b"abcone"


def test_entries_are_encoded_in_the_documented_columns() -> None:
    ops = [LogEntry(b"one", -2, 10, 20, 1, 0, b"a"), LogEntry(b"", 7, 11, 21, 1, 0, b"bc")]
    assert ArchiveWriter().entries(ops) == block_of(3, COLUMNS)
    assert (
        list(ArchiveReader("x").feed(b"".join([MAGIC, *blocks()[:2], block_of(3, COLUMNS)])))[2]
        == ops
    )


@pytest.mark.parametrize("body", [b"", bytes(4), b"\xff" * 99, COLUMNS[:-1], COLUMNS + b"x"])
def test_a_block_whose_columns_do_not_match_its_length_is_refused(body: bytes) -> None:
    with pytest.raises(CorruptData, match=r"a block .* entries"):
        list(ArchiveReader("x").feed(b"".join([MAGIC, *blocks()[:2], block_of(3, body)])))


def test_an_archive_in_a_newer_format_is_reported_as_such() -> None:
    with pytest.raises(CorruptData, match="another release"):
        list(ArchiveReader("x").feed(MAGIC + newer()))


def newer() -> bytes:
    """Return a header block of format 3 with a valid checksum."""
    return block_of(1, b'{"format": 3}')


def block_of(kind: int, body: bytes) -> bytes:
    covered = bytes((kind,)) + len(body).to_bytes(4, "little") + body
    return covered[:5] + zlib.crc32(covered).to_bytes(4, "little") + body


@given(st.binary(max_size=400), st.integers(0, len(WHOLE)), st.integers(0, len(WHOLE)))
def test_the_reader_raises_only_corrupt_data_for_arbitrary_input(
    data: bytes, start: int, end: int
) -> None:
    for one in (data, MAGIC + data, WHOLE[:start] + data + WHOLE[end:]):
        if one == WHOLE:
            continue
        with pytest.raises(CorruptData):
            read(one, 50)


KEYS = st.text(st.characters(exclude_characters=" \n", codec="utf-8"), min_size=1, max_size=9)
VALUES = st.text(st.characters(exclude_characters="\n", codec="utf-8"), max_size=30)
VERSIONS = st.integers(0, HIGHEST_VERSION) | st.just(-2)
OPS = st.builds(
    lambda key, value, version: entry(key.encode(), value.encode(), version), KEYS, VALUES, VERSIONS
)


@given(st.lists(st.lists(OPS, max_size=20), max_size=4), st.integers(1, 300))
def test_random_entries_survive_a_round_trip_through_an_archive(
    databases: list[list[LogEntry]], size: int
) -> None:
    members = [DatabaseHead(b"d%d" % number, b"none") for number in range(len(databases))]
    created = b"".join(archive_of(list(zip(members, databases, strict=True)), MADE, "test"))
    found: dict[bytes, list[LogEntry]] = {}
    current: list[LogEntry] = []
    for piece in read(created, size):
        if isinstance(piece, DatabaseHead):
            current = found[piece.name] = []
        elif isinstance(piece, list):
            current += piece
    assert list(found.values()) == databases


@pytest.mark.many_cases
def test_reading_many_databases_takes_linear_time() -> None:
    """A reader that scanned all names for each database would need a minute."""
    members = [(DatabaseHead(b"%d" % number, b"none"), ()) for number in range(20_000)]
    data = b"".join(archive_of(members, MADE, "test"))
    began = time.process_time()
    assert len(read(data)) == 20_001
    assert time.process_time() - began < 10


def test_large_values_are_spread_over_several_blocks() -> None:
    many = [entry(b"k%d" % number, b"x" * 100_000, 0) for number in range(10)]
    pieces = read(b"".join(archive_of([(DatabaseHead(b"d", b"none"), many)], MADE, "test")))
    sizes = [len(piece) for piece in pieces if isinstance(piece, list)]
    assert sizes == [3, 3, 3, 1]


# -- entries ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("key", "value", "version", "words"),
    [
        (b"", b"v", 0, "the key is empty"),
        (b"a b", b"v", 0, "the key holds a space"),
        (b"a\nb", b"v", 0, "the key holds a space or a line break"),
        (b"k", b"a\nb", 0, "the value holds a line break"),
        (b"k", b"x" * LARGEST, 0, "over 8388608 bytes"),
        (b"k", b"v", -1, "-1 is not a version"),
        (b"k", b"v", HIGHEST_VERSION + 1, "is not a version"),
        (b"$$permission_$all", b"garbage", 0, "invalid permission list"),
        (b"$$permission_$ann", b"r " + b"a," * 1_000, 0, "permission list too long"),
        (b"\xff", b"v", 0, "the key is not valid UTF-8"),
        (b"k", b"\xed\xa0\x80", 0, "the value is not valid UTF-8"),
    ],
)
def test_an_entry_that_no_client_could_set_is_refused_with_the_reason(
    key: bytes, value: bytes, version: int, words: str
) -> None:
    with pytest.raises(WrongEntry, match=words):
        entry(key, value, version)


def hashed(secret: bytes) -> bytes:
    return b"hash of " + secret


STORED = b"$scrypt$ln=14,r=8,p=1$c2FsdA$aGFzaA"


def saved(entries: list[tuple[bytes, bytes]], token: bytes | None) -> Iterator[tuple[bytes, bytes]]:
    ops = [entry(key, value, 4) for key, value in entries]
    for op in secured(ops, token, hashed):
        yield op.key, op.value or b""


def test_plain_tokens_are_hashed_and_existing_hashes_are_kept() -> None:
    entries = [(TOKEN_KEY, b"t"), (b"$$user_a", b"s"), (b"$$user_b", STORED), (b"k", b"v")]
    entries += [(b"$connections", b"3"), (b"$$user_c", b""), (b"$$permission_$a", b"r *")]
    users = [(b"$$user_a", b"hash of s"), (b"$$user_b", STORED)]
    rest = [*users, (b"k", b"v"), (b"$$permission_$a", b"r *")]
    assert list(saved(entries, None)) == [(TOKEN_KEY, b"hash of t"), *rest]
    assert list(saved(entries, b"new")) == [(TOKEN_KEY, b"hash of new"), *rest]
    assert list(saved([(TOKEN_KEY, STORED)], None)) == [(TOKEN_KEY, STORED)]


def test_a_database_without_a_token_is_refused() -> None:
    op = entry(b"k", b"v", 0)
    with pytest.raises(NoToken, match="The imported database d has no token"):
        list(with_token(b"d", [op]))
    assert list(with_token(ADMIN_NAME, [op])) == [op]
    token = entry(TOKEN_KEY, b"h", 0)
    assert list(with_token(b"d", [op, token])) == [op, token]


# -- JSON Lines ------------------------------------------------------------------------------------


@given(st.lists(OPS, max_size=10))
def test_entries_survive_a_round_trip_through_json_lines(ops: list[LogEntry]) -> None:
    lines = [f"{line_of(op)}\n".encode() for op in ops]
    assert all(line.count(b"\n") == 1 for line in lines)
    assert list(read_lines(lines)) == ops


def test_hand_written_lines_may_have_a_bom_blank_lines_and_no_version() -> None:
    lines = [
        b'\xef\xbb\xbf{"key": "a", "value": "\\u00e9"}\r\n',
        b"\n",
        b'  {"version": 7, "value": "", "key": "a"}',
    ]
    found = [(op.key, op.value, op.version) for op in read_lines(lines)]
    assert found == [(b"a", "é".encode(), 0), (b"a", b"", 7)]


@pytest.mark.parametrize("form", ["\ud800", "1\nok ", "x" * 5_000, ["é"]])
def test_the_error_for_a_hostile_header_is_one_short_ascii_line(form: object) -> None:
    body = json.dumps({"format": form}).encode()
    data = MAGIC + block_of(1, body)
    with pytest.raises(CorruptData) as caught:
        list(ArchiveReader("x.nun").feed(data))
    reason = caught.value.reason
    assert reason.isprintable()
    assert reason.isascii()
    assert len(reason) < 300


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (b"nope", "JSON is malformed"),
        (b"[" * 100_000, "Expected `object`"),
        (b'{"key": "k", "value": "v", "version": ' + b"9" * 5_000 + b"}", "out of range"),
        (b'["k", "v"]', "Expected `object`"),
        (b'{"key": "k"}', "missing required field `value`"),
        (b'{"value": "v"}', "missing required field `key`"),
        (b'{"key": "k", "value": 1, "version": 0}', "the value must be a string"),
        (b'{"key": "k", "value": "1", "version": 0, "json": true}', "must be a string of text"),
        (b'{"key": "$$token", "value": 1}', "the value must be a string"),
        (b'{"key": "$$token", "value": "<hidden>"}', "the secret is hidden"),
        (b'{"key": "k", "value": 1e999}', "in the range of a double"),
        # The size of the stack decides whether the parser or the node's own limit refuses this.
        (b'{"key": "k", "value": ' + b"[" * 100_000 + b"]" * 100_000 + b"}", "64 levels"),
        (b'{"key": "k", "value": "v", "verison": 1}', "unknown field `verison`"),
        (b'{"key": "k", "value": "v", "version": true}', "Expected `int`.*version"),
        (b'{"key": "k", "value": "v", "version": 1.5}', "Expected `int`.*version"),
        (b'{"key": "k", "value": "v", "version": -1}', "-1 is not a version"),
        (
            b'{"key": "k", "value": "v", "version": ' + b"9" * 4_000 + b"}",
            "a number of so many digits is not a version$",
        ),
        (b'{"key": "k", "value": "\\ud800", "version": 1}', "the key k: .* surrogate pair"),
        (b'{"value": {"a": ["\\ude00"]}, "key": "k"}', r"the key k: .* pair \(\\ude00\)"),
        (b'{"key": "k\\ud83d", "value": 1}', r"the key k\\ud83d: .* surrogate pair"),
        (b'{"key": "a b", "value": "v"}', "the key holds a space"),
        (b" " * 7 * LARGEST + b"x", "it has over"),
    ],
)
def test_an_invalid_line_is_reported_with_its_number_and_the_reason(
    line: bytes, words: str
) -> None:
    with pytest.raises(WrongLine, match=f"line 3: .*{words}"):
        list(read_lines([b'{"key": "k", "value": "v"}', b"", line]))


@pytest.mark.parametrize("line", [b"\xff", b'{"key": "\xff"}', b'{"key": "k", "value": ["\xff"]}'])
def test_a_line_in_another_encoding_is_reported_with_its_number(line: bytes) -> None:
    with pytest.raises(WrongLine, match=r"^x is not UTF-8 text \(line 3\)$"):
        list(read_lines([b'{"key": "k", "value": "v"}', b"", line], "x"))


@given(st.binary(max_size=60) | st.text(max_size=60).map(lambda text: text.encode()))
def test_reading_arbitrary_lines_raises_only_wrong_line(data: bytes) -> None:
    with contextlib.suppress(WrongLine):
        list(read_lines([data]))
