"""A log entry has named fields, and the MessagePack of a tuple."""

import sys

import pytest
from msgspec import msgpack, structs

from nuntwist.errors import Error, ErrorKind
from nuntwist.plugins import LogEntry

ROW = b"value", 4, 17, 1 << 57, 1, 3, b"key"


def test_the_fields_have_the_names_and_the_order_of_the_manual() -> None:
    names = "value", "version", "index", "stamp", "kind", "database_id", "key"
    assert structs.asdict(LogEntry(*ROW)) == dict(zip(names, ROW, strict=True))


def test_what_a_plugin_has_stored_as_tuples_loads_as_entries() -> None:
    stored = msgpack.encode([ROW])
    assert msgpack.decode(stored, type=list[LogEntry]) == [LogEntry(*ROW)]
    assert msgpack.encode([LogEntry(*ROW)]) == stored


def test_the_error_of_a_conflict_has_the_bytes_that_earlier_nodes_expect() -> None:
    def encoded(current: object) -> bytes:
        return msgpack.encode(Error(ErrorKind.CONFLICT, b"it has changed", current=current))

    assert encoded(LogEntry(*ROW)) == encoded(ROW)


def test_an_entry_is_immutable_and_smaller_than_its_row() -> None:
    entry = LogEntry(*ROW)
    with pytest.raises(AttributeError):
        entry.value = None
    assert sys.getsizeof(entry) <= sys.getsizeof(ROW) - 32
