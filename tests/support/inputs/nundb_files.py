"""Data files of NunDB, built by hand from their description."""

from __future__ import annotations

import struct


def key_record(key: bytes, version: int, address: int) -> bytes:
    return struct.pack("<Q", len(key)) + key + struct.pack("<iQ", version, address)


def value_record(value: bytes) -> bytes:
    return struct.pack("<Q", len(value)) + value + struct.pack("<i", 0)


def files(*entries: tuple[bytes, bytes, int]) -> tuple[bytes, bytes]:
    """The two files of a database with these keys, values and versions."""
    keys = values = b""
    for key, value, version in entries:
        keys += key_record(key, version, len(values))
        values += value_record(value)
    return keys, values
