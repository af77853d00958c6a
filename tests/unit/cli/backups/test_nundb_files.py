"""Reading NunDB's data files, which these tests build by hand from the documented format."""

import contextlib
import struct

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from nuntwist.errors import CorruptData
from nuntwist.features.backups.import_sources import (
    OLD,
    databases_in,
    entries_in,
    of_admin,
    strategy_in,
)
from tests.support.inputs.nundb_files import files, key_record, value_record


def found(keys: bytes, values: bytes) -> list[tuple[bytes, bytes | None, int]]:
    return [(op.key, op.value, op.version) for op in entries_in("shop", keys, values)]


def test_keys_values_and_versions_are_read() -> None:
    entries = [(b"a", b"1", 0), ("clé".encode(), "ü ; x".encode(), 12), (b"empty", b"", 3)]
    assert found(*files(*entries)) == entries
    assert found(b"", b"") == []


def test_deleted_keys_are_skipped_and_the_last_record_of_a_key_wins() -> None:
    values = value_record(b"old") + value_record(b"new")
    keys = (
        key_record(b"gone", -1, 1 << 63)
        + key_record(b"k", 1, 0)
        + key_record(b"back", -1, 0)
        + key_record(b"later", 4, 0)
        + key_record(b"k", 2, 15)
        + key_record(b"back", 1, 15)
        + key_record(b"later", -1, 15)
    )
    assert found(keys, values) == [(b"k", b"new", 2), (b"back", b"new", 1)]


def test_a_keys_file_truncated_inside_a_record_is_reported_as_damaged() -> None:
    keys, values = files((b"first", b"1", 0), (b"second", b"2", 0))
    ends = {0, len(key_record(b"first", 0, 0))}
    for size in range(len(keys)):
        if size in ends:
            continue
        with pytest.raises(CorruptData, match=r"shop-nun\.data\.keys is damaged at byte \d+: it e"):
            found(keys[:size], values)


def test_a_values_file_truncated_inside_the_last_value_is_reported_as_damaged() -> None:
    keys, values = files((b"a", b"first", 0), (b"b", b"second", 0))
    start = len(value_record(b"first"))
    for size in range(start, len(values)):
        with pytest.raises(CorruptData) as damage:
            found(keys, values[:size])
        assert (damage.value.path, damage.value.offset) == ("shop-nun.data.values", start)


@pytest.mark.parametrize(
    ("key", "value", "version", "reason"),
    [
        (b"\xff", b"v", 0, "the key is not valid UTF-8"),
        (b"k", b"\xff", 0, "the value is not valid UTF-8"),
        (b"k", b"a\nb", 0, "the value holds a line break"),
        (b"", b"v", 0, "the key is empty"),
        (b"k", b"v", -3, "-3 is not a version"),
    ],
)
def test_an_invalid_entry_is_reported_with_its_file_and_offset(
    key: bytes, value: bytes, version: int, reason: str
) -> None:
    keys, values = files((b"good", b"v", 0), (key, value, version))
    with pytest.raises(CorruptData) as damage:
        found(keys, values)
    assert (damage.value.path, damage.value.offset) == ("shop-nun.data.keys", 24)
    assert damage.value.reason == reason


KEYS, VALUES = files((b"a", b"1", 0), (b"b", b"22", -1), (b"c", b"333", 7))


@given(st.binary(max_size=100), st.binary(max_size=100))
@example(b"\xff" * 8, b"")
@example(key_record(b"k", 0, 2**64 - 1), b"x")
@example(key_record(b"k", 0, 0), b"\xff" * 20)
def test_random_bytes_raise_only_corrupt_data(keys: bytes, values: bytes) -> None:
    for pair in ((keys, values), (KEYS + keys, VALUES + values), (keys, VALUES)):
        with contextlib.suppress(CorruptData):
            found(*pair)


@given(st.integers(0, len(KEYS) - 1), st.integers(1, 255))
def test_a_changed_byte_in_the_keys_file_raises_only_corrupt_data(at: int, change: int) -> None:
    spoiled = bytearray(KEYS)
    spoiled[at] ^= change
    with contextlib.suppress(CorruptData):
        found(bytes(spoiled), VALUES)


def test_the_strategy_is_read_from_the_metadata_and_bad_metadata_is_refused() -> None:
    for number, name in enumerate((b"none", b"newer", b"arbiter")):
        assert strategy_in("m", struct.pack("<Qi", 9, number)) == name
    for odd in (b"", b"x" * 11, b"x" * 13, struct.pack("<Qi", 9, 3), struct.pack("<Qi", 9, -1)):
        with pytest.raises(CorruptData):
            strategy_in("m", odd)


def test_databases_are_found_by_the_names_of_their_files() -> None:
    names = ["b-nun.data.keys", "b-nun.data.values", "b-nun.madadata", "$admin-nun.data.keys"]
    names += ["keys-nun.keys", "oplog-nun.op", "b-nun.data.keys.old", "-nun.data.keys"]
    names += ["old-nun.data", "b-nun.data", "a-b-nun.data.keys"]
    assert databases_in(names) == ["$admin", "a-b", "b"]
    assert databases_in(names, OLD) == ["b", "old"]


def test_only_user_keys_are_imported_from_the_admin_database() -> None:
    entries = [(b"$admin", b"{}", 0), (b"shop", b"{}", 0), (b"own", b"v", 2), (b"$$token", b"t", 0)]
    ops = list(entries_in("$admin", *files(*entries, (b"$connections", b"1", 1))))
    assert [op.key for op in of_admin(ops)] == [b"own"]
