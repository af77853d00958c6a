"""What a database remembers of the sessions whose saved responses have expired.

Of each such session it keeps a hash of the name, and the lowest sequence number that has not run.
So a late retry is refused, whatever the client's clock says, and a write that has not run is
accepted, even if it is marked as a retry (:mod:`nuntwist.pipeline.idempotency`).

The records are stored in numbered *chunks*. Each is a key whose value is the JSON object
``{HASH: NUMBER, ...}``. Records are added to the newest chunk, and the oldest chunk is removed when
there are too many.

Sessions that were evicted, or lost in a restore, have no record. A *horizon* stands for them: the
time up to which writes may have run without leaving a record. The database and each visitor can
have one. It is stored like a record, under :func:`horizon_name`, in milliseconds since 1970.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final

from msgspec import json

EXPIRED_PREFIX: Final = b"$$session_expired_"
"""The prefix of the keys that store the records of expired sessions."""
CHUNK_RECORDS: Final = 250
"""Records of expired sessions are stored in chunks, one per key. A chunk is full once it has this
many records."""
FULL_CHUNKS: Final = 400
"""How many chunks are kept besides the newest. They hold at least 100,000 records."""
CHUNK_VERSION: Final = 1
"""The version of a chunk's key. Release 1.3.0 stores no horizons, and writes the version 0."""

_decode = json.Decoder(dict[str, int]).decode


class ExpiredSessions:
    """The records of one database's expired sessions, decoded from the keys (chunks) that store
    them."""

    def __init__(self) -> None:
        self._chunks: dict[int, dict[str, int]] = {}

    def update(self, key: bytes, value: bytes | None) -> None:
        """Update the records after a key that stores a chunk of them was set, or removed (``value``
        is None)."""
        chunk_number = int(key.removeprefix(EXPIRED_PREFIX))
        if value is None:
            self._chunks.pop(chunk_number, None)
        else:
            self._chunks[chunk_number] = _decode(value)

    def next_number(self, session_key: bytes) -> int:
        """Return the lowest sequence number that a session may use; 1 if it has no record."""
        digest = _hash(session_key)
        return max((chunk[digest] for chunk in self._chunks.values() if digest in chunk), default=1)

    def horizon(self, user: bytes) -> int:
        """Return the stored horizon of a visitor, or of the database if ``user`` is empty."""
        return self.next_number(horizon_name(user))

    @property
    def newest_key(self) -> bytes:
        """The key of the chunk that was written last, or else of the first one to be written."""
        return _key(max(self._chunks, default=0))

    @property
    def key_after_removed(self) -> bytes | None:
        """The key of the oldest chunk, if earlier chunks have been removed."""
        oldest = min(self._chunks, default=0)
        return _key(oldest) if oldest else None

    def changes_to_add(self, next_numbers: dict[bytes, int]) -> list[tuple[bytes, bytes | None]]:
        """Return the keys and values that store new records. A value of None removes its key.

        :param next_numbers: for each session's key, the lowest sequence number among its writes
            that have not run; for each name of a horizon, its time.
        """
        newest = max(self._chunks, default=0)
        records = self._chunks.get(newest, {})
        if len(records) >= CHUNK_RECORDS:
            newest += 1
            records = {}
        added = {_hash(key): number for key, number in next_numbers.items()}
        added = {digest: max(number, records.get(digest, 0)) for digest, number in added.items()}
        changes: list[tuple[bytes, bytes | None]] = [(_key(newest), json.encode(records | added))]
        changes += [(_key(old), None) for old in sorted(self._chunks) if old < newest - FULL_CHUNKS]
        return changes


def horizon_name(user: bytes) -> bytes:
    """Return the name of a visitor's horizon, or of the database's if ``user`` is empty."""
    return b"horizon " + user


def _hash(session_key: bytes) -> str:
    return blake2b(session_key, digest_size=8).hexdigest()


def _key(chunk_number: int) -> bytes:
    return EXPIRED_PREFIX + b"%d" % chunk_number
