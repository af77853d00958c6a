"""Drops the responses that were saved for retries, ``KEEP_SECONDS`` after a session's last write.

A response can hold the result of a function, so it must not stay in snapshots and backups for ever.
The primary drops responses with ordinary log entries, in slices.

- The responses to a client are evicted (:mod:`nuntwist.core.pipeline.response_eviction`).
- The key that stores the responses to a node that forwards writes stays, because that node's next
  request would fail without it. Each of its results is replaced by the error ``outcome_unknown``.

So a wall clock that jumps ahead drops responses early, but lets no write run twice.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice, takewhile
from typing import Final, override

from msgspec import Raw, json
from twisted.internet.interfaces import IDelayedCall

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.base.lifecycle import NodePart
from nuntwist.base.log_entry import ADMIN_ID, SET, LogEntry, stamp_at
from nuntwist.base.metrics import Counters
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.pipeline.idempotency import UNKNOWN, IdempotencyTable
from nuntwist.core.pipeline.response_eviction import AT_ONCE
from nuntwist.core.pipeline.saved_responses import SavedResponses, decode_responses, encode_results
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import RESPONSES_PREFIX, StoredDatabase

CHECK_SECONDS: Final = 60.0
"""The time between two checks for expired responses."""
KEEP_SECONDS: Final = 3_600.0
"""The seconds after a session's last write for which its responses are kept for retries."""


@dataclass(eq=False, repr=False)
class ResponseExpiry(NodePart):
    """On the primary, drops the responses that were saved for retried writes once they are too old
    to be needed."""

    _state: StateMachine
    _node_state: NodeState
    _scheduler: Scheduler
    _catalogue: Catalogue
    _counters: Counters
    _clock: IClock
    _table: IdempotencyTable
    _timer: IDelayedCall | None = None  # This stays set while the check is running.
    _has_stopped: bool = False

    def __post_init__(self) -> None:
        self._state.entry_listeners.of_keys.append((RESPONSES_PREFIX, self._on_saved))

    @override
    def become_primary(self) -> None:
        """Schedule a check for expired responses, if any responses are saved for retries. Called
        when this node becomes the primary."""
        self._table.become_primary()
        self._schedule_if_needed()

    def _schedule_if_needed(self) -> None:
        if any(database.response_sizes for database in self._catalogue.by_id.values()):
            self._schedule()

    @override
    def stop(self) -> None:
        """Stop dropping responses; the next primary takes over."""
        self._has_stopped = True
        cancel_timer(self._timer)

    def _on_saved(self, database: StoredDatabase, entry: LogEntry) -> None:
        if self._timer is None and self._node_state.is_primary:
            self._schedule()

    def _schedule(self) -> None:
        if self._timer is None and not self._has_stopped:
            self._timer = self._clock.callLater(
                CHECK_SECONDS, lambda: self._scheduler.work(self._check())
            )

    def _check(self) -> Iterator[None]:
        oldest_stamp = stamp_at(self._clock.wall() - KEEP_SECONDS)
        try:
            for database in tuple(self._catalogue.by_id.values()):
                for keys in _slices(database, oldest_stamp):
                    if self._has_stopped or not self._node_state.accepts_writes:
                        return
                    if self._catalogue.by_id.get(database.number) is not database:
                        break
                    self._drop(database, keys)
                    yield None
        finally:
            self._timer = None
            if self._node_state.is_primary:
                self._schedule_if_needed()

    def _drop(self, database: StoredDatabase, keys: Sequence[bytes]) -> None:
        """Drop the saved responses that are stored under the given keys, in one batch of log
        entries."""
        of_clients = []
        for key in keys:
            if database.number == ADMIN_ID and key.removeprefix(RESPONSES_PREFIX).isdigit():
                value = database.value(key) or b""
                if (emptied := _without_results(decode_responses(value))) != value:
                    self._state.change(database, SET, key, emptied)
            else:
                of_clients.append(key)
        if of_clients:
            self._table.eviction.forget(database, of_clients)
        self._counters.sessions_expired += len(of_clients)
        self._scheduler.open_turn()


def _slices(database: StoredDatabase, oldest_stamp: int) -> Iterator[list[bytes]]:
    """Yield the keys of saved responses that were last written before a timestamp, oldest first.
    The caller must drop the responses of each slice before it asks for the next."""

    def is_expired(key: bytes) -> bool:
        entry = database.find(key)
        return key in database.response_sizes and entry is not None and entry.stamp < oldest_stamp

    if database.number == ADMIN_ID:
        # In `$admin`, the keys belong to nodes that forward writes, and are emptied instead of
        # removed. So iterate once over a copy. The copy is small: it has one key for each process
        # that has forwarded a write.
        remaining = filter(is_expired, tuple(database.response_sizes))
        while keys := list(islice(remaining, AT_ONCE)):
            yield keys
    else:
        while keys := list(islice(takewhile(is_expired, database.response_sizes), AT_ONCE)):
            yield keys


def _without_results(saved: SavedResponses) -> bytes:
    """Encode the responses that were saved for a forwarding node, with each result replaced by an
    error. The number of results must not change, because that node would resend the calls that have
    no result."""
    responses = {
        number: Raw(encode_results([UNKNOWN] * len(saved.results(number))))
        for number in saved.responses
    }
    return json.encode(SavedResponses(saved.lowest, responses))
