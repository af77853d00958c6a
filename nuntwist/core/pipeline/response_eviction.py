"""Evicts saved responses from the idempotency table, and records which writes have run.

The responses of one session are evicted together, because of their age
(:mod:`nuntwist.core.pipeline.response_expiry`), the size of the table, or its memory. All three go
through :meth:`ResponseEviction.forget`, which stores one of two records in the same batch
(:mod:`nuntwist.model.expired_responses`):

- Usually it stores the lowest sequence number of the session that has not run.
- If the session's visitor has many sessions, it raises the *horizon* of that visitor instead: the
  log index up to which writes may have run without leaving a record. A horizon is a single record,
  so one visitor cannot displace the records of others.

When the oldest records are dropped, the horizon of the whole database rises.

A write cannot have run before the login of the connection that first carried it, nor before a
position that its client had received by then. A retry names that log index. If it is not before a
horizon, the table knows whether the write has run. No clock is involved.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from twisted.logger import Logger

from nuntwist.base.log_entry import REMOVE
from nuntwist.base.metrics import Counters
from nuntwist.base.recent import Recent
from nuntwist.core.pipeline.saved_responses import SAVED_RESULT, SavedResponses, decode_responses
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.model import expired_responses
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import RESTORED, StoredDatabase, user_of_responses

MAX_SESSIONS: Final = 100_000
"""The maximum number of sessions whose responses a database saves."""
OF_VISITOR: Final = 1_000
"""The maximum number of sessions of one visitor whose responses a database saves."""
FEW_SESSIONS: Final = 16
"""While a visitor has at most this many sessions, an eviction leaves a record for each."""
AT_ONCE: Final = 50
"""The maximum number of sessions whose responses are evicted in one step."""
RESPONSES_SHARE: Final = 0.1
"""The share of the memory limit that the saved responses of all databases may use."""
SMALL_SHARE: Final = 0.025
"""The share of the memory limit for the records of evicted responses, and for the responses of one
visitor. All responses shrink to it when only the memory for trusted clients is left."""
RESPONSES_VERSION: Final = 1
"""The version of a key with saved responses. In the data of release 1.4.0 it is 0."""
_FULL_TABLE_OF_1_4: Final = 100_000
_FULL_VISITOR_OF_1_4: Final = 16


@dataclass(eq=False, repr=False)
class ResponseEviction:
    """Keeps the idempotency tables within their limits. Only the primary calls it.

    :param _unlogged: the responses that only this node has, by database id and session key.
    """

    _logger = Logger()

    _state: StateMachine
    _catalogue: Catalogue
    _counters: Counters
    _unlogged: Recent[tuple[int, bytes], SavedResponses]
    _has_warned: bool = False

    def make_room(self, database: StoredDatabase, key: bytes) -> None:
        """Evict the least recently used responses if storing ``key`` has exceeded a limit."""
        of_visitor = database.visitor_response_keys.get(user_of_responses(key), ())
        if of_visitor and len(of_visitor) > self._visitor_limit():
            self._evict_oldest(database, of_visitor)
        if len(database.response_sizes) > MAX_SESSIONS:
            self._evict_oldest(database, database.response_sizes)
        if self._lacks_memory():
            databases = self._catalogue.by_id.values()
            largest = max(databases, key=lambda candidate: candidate.usage.responses)
            if largest is not database or len(database.response_sizes) > 1:
                self._evict_oldest(largest, largest.response_sizes)
                self._warn_of_memory()

    def forget(self, database: StoredDatabase, keys: Sequence[bytes]) -> None:
        """Remove saved responses, and record in the same batch which writes have run.

        :param keys: the keys that store the responses, least recently used first.
        :raise CommandError: if writes are refused.
        """
        next_numbers: dict[bytes, int] = {}
        horizons: dict[bytes, int] = {}
        for user in dict.fromkeys((b"", *map(user_of_responses, keys))):
            if unrecorded := _evicted_by_1_4(database, user):
                horizons[user] = unrecorded
        few_sessions = min(FEW_SESSIONS, self._visitor_limit())
        for key in keys:
            user = user_of_responses(key)
            if len(database.visitor_response_keys.get(user, ())) > few_sessions:
                horizons[user] = database.index_of(key)
            else:
                next_numbers[key] = decode_responses(database.value(key) or b"").next_number
        chunk_key, chunk = database.expired_responses.chunk_with(next_numbers, horizons)
        self._state.set_coalesced(database, chunk_key, chunk)
        for key in keys:
            self._state.change(database, REMOVE, key)
            self._unlogged.pop((database.number, key), None)
        self._limit_records(database)

    def _visitor_limit(self) -> int:
        """Return how many sessions of one visitor are saved."""
        limit = self._catalogue.memory.limit
        fitting = int(limit * SMALL_SHARE) // SAVED_RESULT if limit else OF_VISITOR
        return min(OF_VISITOR, max(fitting, 1))

    def _lacks_memory(self) -> bool:
        memory = self._catalogue.memory
        share = RESPONSES_SHARE if memory.room > memory.reserved else SMALL_SHARE
        return 0 < memory.limit * share < memory.responses

    def _evict_oldest(self, database: StoredDatabase, keys: Collection[bytes]) -> None:
        # Each step logs a whole chunk of records, so it evicts several keys.
        count = min(AT_ONCE, 1 + len(keys) // 8)
        self.forget(database, list(islice(keys, count)))
        self._counters.sessions_forgotten_early += count

    def _warn_of_memory(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            self._logger.warn(
                "the responses that are saved for retries are dropped early to save memory, so a"
                " late retry can fail as outcome_unknown; raise NUN_MAX_MEMORY to keep them longer"
            )

    def _limit_records(self, database: StoredDatabase) -> None:
        if database.expired_responses.chunk_count > expired_responses.FULL_CHUNKS + 1:
            self._drop_oldest_chunk(database)
        databases = self._catalogue.by_id.values()
        size = sum(candidate.expired_responses.size for candidate in databases)
        if 0 < self._catalogue.memory.limit * SMALL_SHARE < size:
            largest = max(databases, key=lambda candidate: candidate.expired_responses.size)
            # The log index of the oldest chunk is a horizon, so that chunk must no longer change.
            if largest.expired_responses.chunk_count > 2:
                self._drop_oldest_chunk(largest)

    def _drop_oldest_chunk(self, database: StoredDatabase) -> None:
        self._state.change(database, REMOVE, database.expired_responses.oldest_key)


def horizon(database: StoredDatabase, key: bytes) -> int:
    """Return the log index up to which writes of a session that is not in the table may have run
    without leaving a record; 0 if none can have."""
    records = database.expired_responses
    horizons = [0]
    for user in {b"", user_of_responses(key)}:
        horizons.append(records.horizon(user))
        horizons.append(_evicted_by_1_4(database, user))
    # Records are dropped oldest first, so a session that has one has lost no later record.
    if records.has_dropped_chunks and records.next_number(key) == 1:
        horizons.append(database.index_of(records.oldest_key))
    return max(horizons)


def restore_index(database: StoredDatabase) -> int:
    """Return the log index of the last restore into a database; 0 if there was none."""
    marker = database.find(RESTORED)
    if marker is None or (value := marker.value) is None:
        return 0
    # Releases 2.0.0 to 2.2.0 rewrite the key at evictions, with that log index as its value.
    return int(value) if value else marker.index


def _evicted_by_1_4(database: StoredDatabase, user: bytes) -> int:
    """Return the horizon of a visitor, or of the database, for a full table in the data of release
    1.4.0. That release evicted responses without a record."""
    keys = database.visitor_response_keys.get(user, ()) if user else database.response_sizes
    if len(keys) < (_FULL_VISITOR_OF_1_4 if user else _FULL_TABLE_OF_1_4):
        return 0
    oldest = list(filter(None, map(database.find, islice(keys, _FULL_VISITOR_OF_1_4))))
    is_from_1_4 = any(entry.version != RESPONSES_VERSION for entry in oldest)
    return oldest[0].index if is_from_1_4 else 0
