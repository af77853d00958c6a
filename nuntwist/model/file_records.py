"""The records of a database's files. The bytes are in a file store
(:mod:`nuntwist.features.files`).

Each object has a record in an internal key, from its upload ticket until its deletion. Only the
node writes records, so a value cannot claim an object that belongs to another key.
"""

import re
from typing import Final

from msgspec import MsgspecError, Raw, Struct, json, structs

from nuntwist.model.prefixes import adjust_count

FILE_PREFIX: Final = b"$$file_"
FILE_FIELD: Final = "file"
"""The field of a value that describes its file."""
FILE_ID: Final = re.compile(r"[0-9a-f]{32}")
CHECKSUM_PENDING: Final = "pending"
"""In the record of a ticket, this asks for a receipt with a checksum. The record of a restored
file keeps the checksum of its backup instead."""
MIN_CHARGE: Final = 64 << 10
"""A file counts as at least this many bytes towards the quota of an address. This bounds the number
of records that one address can cause."""
PERIOD_MS: Final = 1_800_000
"""The uploads of an address are summed by periods of this length, so that no scan of the records is
needed to find when its quota has room again."""
CANCELLED: Final = 1
"""The ``expires`` of a cancelled upload: a time that has always passed."""
MAX_NAME: Final = 255
"""A file's name is shortened to this many bytes."""
_MAX_EXTENSION: Final = 16
_NOT_IN_NAMES: Final = re.compile(r"[\x00-\x1f\x7f-\x9f/\\\u202a-\u202e\u2066-\u2069]|^\.+$")
"""Matches what could make a name a path, or disguise its extension by reversing the text."""


class FileRecord(Struct, frozen=True, omit_defaults=True, gc=False):
    """One object. All times are in milliseconds since 1970.

    :ivar key: the only key whose value may refer to it. A move changes it.
    :ivar type: its media type, as the uploader has declared it.
    :ivar created: when its ticket was issued.
    :ivar expires: when its ticket and its receipt expire; 0 once the receipt has been used.
    :ivar address: the IP address whose quota it counts towards; empty if there is none.
    :ivar unreferenced_since: when it was first seen without a reference; 0 if it was not.
    :ivar checksum: of its bytes, once the receipt has been used. Release 1.4.0 stores none.
    """

    key: str
    size: int
    type: str
    name: str
    created: int
    expires: int = 0
    address: str = ""
    unreferenced_since: int = 0
    checksum: str = ""

    def encode(self) -> bytes:
        """Return the value of the record's internal key."""
        return json.encode(self)

    def cancelled(self) -> FileRecord:
        """Return the record of this upload once it is cancelled, which reserves no room."""
        return structs.replace(self, size=0, expires=CANCELLED)

    def field(self, file_id: str) -> dict[str, object]:
        """Return the field ``file`` of the value that refers to the object."""
        return {"id": file_id, "size": self.size, "type": self.type, "name": self.name}


class _Reference(Struct):
    id: str


class _Value(Struct):
    file: _Reference


_decode: Final = json.Decoder(FileRecord).decode
_decode_value: Final = json.Decoder(_Value).decode


def named_file(text: bytes) -> str:
    """Return the ``file.id`` of a stored value, which may be forged; empty if it has none."""
    try:
        return _decode_value(text).file.id
    except MsgspecError, ValueError, RecursionError:
        return ""


def with_file(text: bytes, field: object) -> bytes:
    """Return the text of a JSON object with another field ``file``."""
    return json.encode({**json.decode(text, type=dict[str, Raw]), FILE_FIELD: field})


def safe_name(declared: str) -> str:
    """Return a name under which a file can be saved. A visitor has chosen the declared name, so
    refusing it would not help the application."""
    name = _NOT_IN_NAMES.sub("_", declared).encode() or b"file"
    if len(name) <= MAX_NAME:
        return name.decode()
    parts = name[: MAX_NAME - _MAX_EXTENSION], name[-_MAX_EXTENSION:]
    return "".join(part.decode(errors="ignore") for part in parts)


def record_key(file_id: str) -> bytes:
    """Return the internal key that stores the record of an object."""
    return FILE_PREFIX + file_id.encode()


def network_of(address: str) -> str:
    """Return a name for the /48 of an IPv6 address, which one customer may control; any other
    address is its own network."""
    if ":" not in address:
        return address
    # An address is a /64, so "::" can only stand for its trailing zeros.
    groups = address.partition("::")[0].split(":")
    return ":".join([*groups, "0", "0"][:3])


class StoredFiles:
    """The decoded records of one database.

    :ivar records: by the id of their object.
    :ivar size: the bytes of all objects, including unfinished and unreferenced ones.
    :ivar by_address: the bytes that count towards the quota of each IP address.
    :ivar unfinished: the records of the uploads that are neither used nor cancelled.
    :ivar reserved: the bytes of those uploads, by :func:`network_of` their addresses.
    :ivar cancelled: the ids of the cancelled uploads.
    """

    def __init__(self) -> None:
        self.records: dict[str, FileRecord] = {}
        self.size = 0
        self.by_address: dict[str, int] = {}
        self._by_period: dict[tuple[str, int], int] = {}
        self.unfinished: dict[str, FileRecord] = {}
        self.reserved: dict[str, int] = {}
        self.cancelled: set[str] = set()

    def update(self, key: bytes, value: bytes | None) -> None:
        """Apply the change of a key that begins with ``FILE_PREFIX``."""
        file_id = key.removeprefix(FILE_PREFIX).decode("ascii", "replace")
        if (old := self.records.pop(file_id, None)) is not None:
            self._count(old, -1)
            self.unfinished.pop(file_id, None)
            self.cancelled.discard(file_id)
        # Release 1.3.0 let the admin write any such key, and an id must be safe as a file name.
        if value is None or not FILE_ID.fullmatch(file_id):
            return
        try:
            record = self.records[file_id] = _decode(value)
        except MsgspecError, ValueError, RecursionError:
            return
        self._count(record, 1)
        if record.expires == CANCELLED:
            self.cancelled.add(file_id)
        elif record.expires:
            self.unfinished[file_id] = record

    def excess_until(self, address: str, allowed: int, since: int, now: int) -> int:
        """Return the time up to which an address's uploads must stop counting, so that at most
        ``allowed`` bytes remain. It is at least ``since``. Times are in milliseconds since 1970."""
        for period in range(now // PERIOD_MS, since // PERIOD_MS - 1, -1):
            allowed -= self._by_period.get((address, period), 0)
            if allowed < 0:
                return min(now, (period + 1) * PERIOD_MS)
        return since

    def _count(self, record: FileRecord, sign: int) -> None:
        self.size += sign * record.size
        if record.expires:
            adjust_count(self.reserved, network_of(record.address), sign * record.size)
        if record.address:
            charge = sign * max(record.size, MIN_CHARGE)
            adjust_count(self.by_address, record.address, charge)
            adjust_count(self._by_period, (record.address, record.created // PERIOD_MS), charge)
