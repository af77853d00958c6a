"""What a database remembers of the sessions whose saved responses were dropped.

Of each such session it keeps a hash of the name, and the lowest sequence number that has not run.
So a late retry is refused, whatever the client's clock says, and a write that has not run is
accepted, even if it is marked as a retry (:mod:`nuntwist.core.pipeline.idempotency`).

The records are stored in numbered *chunks*. Each is a key whose value is the JSON object
``{HASH: NUMBER, ...}``. Records are added to the newest chunk, and the oldest chunk is removed when
there are too many.

A *horizon* stands for sessions that have no record
(:mod:`nuntwist.core.pipeline.response_eviction`). The database and each visitor can have one, which
is stored like a record.
"""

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
_RECORD_BYTES: Final = 22
_HORIZON: Final = b"horizon index "
_HORIZON_TIME: Final = b"horizon "

_decode = json.Decoder(dict[str, int]).decode


class ExpiredResponses:
    """The records of one database's expired sessions, decoded from the keys (chunks) that store
    them.

    :ivar size: the approximate bytes of the stored records.
    """

    def __init__(self) -> None:
        self._chunks: dict[int, dict[str, int]] = {}
        self.size = 0

    def update(self, key: bytes, value: bytes | None) -> None:
        """Update the records after a key that stores a chunk of them was set, or removed (``value``
        is None)."""
        chunk_number = int(key.removeprefix(EXPIRED_PREFIX))
        self.size -= _RECORD_BYTES * len(self._chunks.pop(chunk_number, ()))
        if value is not None:
            records = self._chunks[chunk_number] = _decode(value)
            self.size += _RECORD_BYTES * len(records)

    def next_number(self, session_key: bytes) -> int:
        """Return the lowest sequence number that a session may use; 1 if it has no record."""
        return self._find(session_key) or 1

    def horizon(self, user: bytes) -> int:
        """Return the stored horizon of a visitor, or of the database if ``user`` is empty."""
        return self._find(_HORIZON + user)

    def horizon_time(self, user: bytes) -> int:
        """Return the horizon that release 1.4.0 has stored for a visitor or the database. It is in
        milliseconds since 1970; 0 if there is none."""
        return max(self._find(_HORIZON_TIME), self._find(_HORIZON_TIME + user))

    @property
    def chunk_count(self) -> int:
        """The number of chunks."""
        return len(self._chunks)

    @property
    def oldest_key(self) -> bytes:
        """The key of the oldest chunk."""
        return _key(min(self._chunks, default=0))

    @property
    def has_dropped_chunks(self) -> bool:
        """Whether records have been removed."""
        return bool(self._chunks) and 0 not in self._chunks

    def chunk_with(
        self, next_numbers: dict[bytes, int], horizons: dict[bytes, int]
    ) -> tuple[bytes, bytes]:
        """Return the key and the value of the chunk that stores new records.

        :param next_numbers: for each session's key, the lowest sequence number among its writes
            that have not run.
        :param horizons: the new horizons by visitor; the empty name stands for the database.
        """
        added = {_hash(key): number for key, number in next_numbers.items()}
        added |= {_hash(_HORIZON + user): index for user, index in horizons.items()}
        newest = max(self._chunks, default=0)
        records = dict(self._chunks.get(newest, {}))
        if len(records) >= CHUNK_RECORDS and not added.keys() <= records.keys():
            newest += 1
            records = {}
        for digest, number in added.items():
            records[digest] = max(number, records.get(digest, 0))
        return _key(newest), json.encode(records)

    def _find(self, name: bytes) -> int:
        digest = _hash(name)
        return max((chunk[digest] for chunk in self._chunks.values() if digest in chunk), default=0)


def _hash(session_key: bytes) -> str:
    return blake2b(session_key, digest_size=8).hexdigest()


def _key(chunk_number: int) -> bytes:
    return EXPIRED_PREFIX + b"%d" % chunk_number
