"""Builds NunDB's data files from the description of their format."""

import struct


def key_record(key: bytes, version: int, address: int) -> bytes:
    return struct.pack("<Q", len(key)) + key + struct.pack("<iQ", version, address)


def value_record(value: bytes) -> bytes:
    return struct.pack("<Q", len(value)) + value + struct.pack("<i", 0)


def files(*entries: tuple[bytes, bytes, int]) -> tuple[bytes, bytes]:
    """Return the key file and the value file for entries of the form (key, value, version)."""
    keys = values = b""
    for key, value, version in entries:
        keys += key_record(key, version, len(values))
        values += value_record(value)
    return keys, values
