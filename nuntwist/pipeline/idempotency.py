"""The idempotency table, which makes a retried request run exactly once, and in order.

The table has one key ``$$session_ID`` for each sender of numbered requests. A node that forwards
requests has its key in ``$admin``, and its ID is the log index of the log entry that created the
key. A client has its key in the selected database, and its ID is the name of its session.

A sender numbers its requests. The response to each is saved under the sender's key, in the same
batch as the request's changes. So every node has both or neither, and any primary can respond to a
retry from the table. Each request also carries the lowest number whose response the sender still
lacks; the responses before that are dropped (Ongaro, 2014, section 6.3). A sender's key is logged
once in a batch, however many of its requests the batch holds.

A visitor must not be able to fill the log with refused writes. So if a visitor's write changes
nothing, its response is kept only in the primary's memory, and is logged with the session's next
change. If a failover loses that response, no later write of the session has run, so the write can
safely be run again.

The responses of a session expire an hour after its last write
(:mod:`nuntwist.pipeline.response_expiry`). A retry of those writes then gets ``outcome_unknown``.
A write that has not run is applied however late it is retried, unless it was first sent before a
*horizon*, up to which records may be missing (:mod:`nuntwist.database.expired_sessions`).

A *backlog* consists of writes that have waited for a connection, and so arrive in a burst. If a
rate limit refuses such a write for a short time, its number stays unused. The writes behind it are
then out of order and are refused too, so the client can retry them all in their order. The
same applies to the call of a function that has to wait until an index is built.

The value of each key is JSON: ``[LOWEST, {NUMBER: [RESULT, ...]}]``; see :class:`SavedResponses`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from msgspec import Raw, Struct, json, structs

from nuntwist.access.policy import Action
from nuntwist.base.clock import IClock
from nuntwist.base.log_entry import (
    INDEX,
    KEY,
    REMOVE,
    STAMP,
    VALUE,
    VERSION,
    LogEntry,
    stamp_milliseconds,
)
from nuntwist.base.recent import Recent
from nuntwist.database.database import SESSION_PREFIX, StoredDatabase
from nuntwist.database.expired_sessions import CHUNK_VERSION, horizon_name
from nuntwist.errors import NO_DATABASE, Error, ErrorKind
from nuntwist.pipeline.state_machine import StateMachine
from nuntwist.protocol.calls.requests import Numbering
from nuntwist.protocol.calls.results import WriteResult
from nuntwist.sessions.session import Session

MAX_SESSIONS: Final = 100_000
"""The maximum number of sessions whose responses a database saves for retries; the least recently
used are evicted."""
OF_VISITOR: Final = 16
"""The maximum number of sessions of one end user whose responses a database saves for retries."""
UNLOGGED: Final = 2_000
"""The responses to an end user's writes that changed nothing are saved only in memory, not in the
log. This is the maximum number of sessions with such responses. If a session is evicted while it
has later writes in flight, those are refused with a retryable error."""
UNANSWERED: Final = 64
"""How many of a client's latest writes have their responses saved for retries."""
REPEAT_SECONDS: Final = 1_800.0
"""For how many seconds after first sending a write a client may retry it without stating its
age."""
KEEP_SECONDS: Final = 2 * REPEAT_SECONDS
"""The seconds after a session's last write for which its responses are kept for retries. This is
twice ``REPEAT_SECONDS``, to allow for clocks that differ between nodes."""
AGE_MARGIN_MS: Final = 300_000
"""This is added to the age of a late retry, to allow for its transit and for clock errors."""
MAX_BACKLOG_WAIT_MS: Final = 60_000
"""A write that was queued while its client was offline is retried if it hits a rate limit. It fails
instead if it would have to wait longer than this."""
CLIENT_BYTES: Final = 64 << 10
"""The maximum bytes of responses that are saved for one client's retries; beyond that the oldest
are dropped."""
VISITOR_BYTES: Final = 8 << 10
"""The maximum bytes of responses that are saved for the retries of an end user's session. This is
lower than ``CLIENT_BYTES``, because the saved responses are written to the log again with each
batch, and no rate limit counts those bytes."""
TABLE_BYTES: Final = 64 << 20
"""When the saved responses of a database exceed this many bytes, only ``FEW_BYTES`` are saved for
each client. This is needed because they do not count towards the database's quota, and any end user
can open sessions."""
FEW_BYTES: Final = 1 << 10
SAVED_RESULT: Final = 20 << 10
"""The maximum bytes of values in a result that is saved for retries. Only a plugin's command or an
application's function can return more."""
RESTORED: Final = SESSION_PREFIX + b"restored"
"""The key that a restore from backup sets, to record that the responses to some of the restored
writes are not saved."""
UNKNOWN: Final = Error(
    ErrorKind.OUTCOME_UNKNOWN, b"this write may have been applied; its result is no longer saved"
)
_NOT_SAVED: Final = Error(
    ErrorKind.TOO_LARGE, b"the request succeeded, but its result was too long to be saved"
)
_UNNAMED: Final = Error(ErrorKind.INVALID, b"`once` needs a session, named in the login")
_MISSING: Final = b"write %d of this session is missing; repeat it first, or count it as `answered`"


class SavedResponses(Struct, array_like=True):
    """The responses to a session's latest writes, saved so that a retry does not run again.

    :ivar lowest: the lowest request number that may still run or be retried.
    :ivar responses: by request number. They stay encoded, because few are ever read again.
    """

    lowest: int
    responses: dict[int, Raw]

    def add(self, number: int, lowest: int, encoded: bytes) -> None:
        """Add the results of a request, encoded by :func:`encode_results`.

        :param lowest: the lowest request that has no response yet.
        """
        if lowest == self.lowest + 1:
            self.responses.pop(self.lowest, None)
        elif lowest > self.lowest:
            self.responses = {
                call_id: found for call_id, found in self.responses.items() if call_id >= lowest
            }
        self.lowest = max(self.lowest, lowest)
        self.responses[number] = Raw(encoded)

    def trim(self, most: int) -> None:
        """Drop the oldest responses until at most ``most`` bytes remain; always keep the latest."""
        size = sum(map(len, self.responses.values()))
        while size > most and len(self.responses) > 1:
            first = min(self.responses)
            size -= len(self.responses.pop(first))
            self.lowest = max(self.lowest, first + 1)

    def follows(self, number: int, answered: int) -> bool:
        """Whether a request is next in order: its predecessor has run, or the sender has its
        response.

        :param answered: the number up to which the sender has all responses.
        """
        return number - 1 in self.responses or number <= max(answered + 1, self.lowest)

    @property
    def next_number(self) -> int:
        """The lowest sequence number that a new request may have: one above all that have run or
        are too old to run."""
        return max(self.lowest, max(self.responses, default=0) + 1)

    def results(self, number: int) -> tuple[WriteResult, ...]:
        """Return the saved results of a request."""
        return json.decode(self.responses[number], type=tuple[WriteResult, ...])


def encode_results(results: Sequence[WriteResult]) -> bytes:
    """Encode the results of a request, to save them for retries. A result that is too long is
    replaced by an error, and a conflict error loses its copy of the key's value."""
    return json.encode([_shortened(result) for result in results])


def _shortened(result: WriteResult) -> WriteResult:
    if not isinstance(result, Error):
        return _NOT_SAVED if result and sum(map(len, result.values)) > SAVED_RESULT else result
    # A saved response can outlive the key, so it must not hold a copy of the key's value.
    return structs.replace(result, current=None)


decode_responses = json.Decoder(SavedResponses).decode


class IdempotencyTable:
    """Saves the responses to numbered writes in each database, so that a retried write runs only
    once. Only the primary updates the table."""

    def __init__(self, state: StateMachine, clock: IClock) -> None:
        self._state = state
        self._clock = clock
        self._unlogged = Recent[tuple[int, bytes], SavedResponses](UNLOGGED)
        # For each session, the sequence number of the last write that was refused with a request to
        # retry later, as by a rate limit.
        self._postponed = Recent[tuple[int, bytes], int](UNLOGGED)
        self._primary_since = clock.wall()

    def become_primary(self) -> None:
        """Begin an epoch as the primary."""
        self._primary_since = self._clock.wall()
        # These responses may have been computed after another node had replaced this one.
        self._unlogged.clear()

    def once(
        self, session: Session, numbering: Numbering, run: Callable[[], WriteResult]
    ) -> WriteResult:
        """Run a write that has a sequence number, or return its saved result if it is a retry.

        :param run: does the write.
        """
        database = session.identity.database
        once = numbering.once
        answered = numbering.answered
        given = session.identity.name if numbering.session is None else numbering.session
        if database is None or not given:
            return NO_DATABASE if database is None else _UNNAMED
        name = session.identity.idempotency_name(given)
        if name is None:
            return run()
        place = database.number, name
        may_write = session.identity.policy.allows_any(
            Action.WRITE, Action.INCREMENT, Action.REMOVE
        )
        saved = self.find(database, name)
        if saved is None:
            next_number = database.expired_sessions.next_number(_key(name))
            saved = SavedResponses(next_number if may_write else max(next_number, once), {})
        if (unlogged := self._unlogged.get(place)) is not None:
            saved.lowest = max(saved.lowest, unlogged.lowest)
            both = unlogged.responses | saved.responses
            saved.responses = {
                call_id: both[call_id] for call_id in sorted(both) if call_id >= saved.lowest
            }
        if once in saved.responses:
            return saved.results(once)[0]
        # Detect a write that is out of order only because an earlier one is waiting for a rate
        # limit, as happens when a client sends its offline queue. Such a gap in the sequence
        # numbers must not be mistaken for a lost response.
        postponed = self._postponed.get(place, once)
        may_wait = numbering.backlog or answered < postponed < once
        must_wait = may_wait and not (numbering.again or saved.follows(once, answered))
        if not must_wait and self._may_lack_writes(database, name, numbering.age_ms):
            # Saved responses may have been lost, so it is unknown which writes have run. Refuse all
            # writes with lower numbers, and this one if it is a retry, so that none runs twice.
            saved.lowest = max(saved.lowest, once + numbering.again)
        if once < saved.lowest:
            return UNKNOWN
        if not saved.follows(once, answered):
            return _out_of_order(once, may_wait)
        before = database.last_index
        result = run()
        if numbering.backlog and isinstance(result, Error) and _is_worth_waiting(result):
            result = structs.replace(result, retry=True)
        if isinstance(result, Error) and result.retry and result.kind is ErrorKind.RATE_LIMITED:
            self._postponed[place] = once
        # Errors are saved too: a retry could otherwise succeed after later writes, out of order.
        # Nothing is saved for a retryable error, or for a session without write permission.
        if not (saved.responses or may_write) or (isinstance(result, Error) and result.retry):
            return result
        lowest = max(answered, once - UNANSWERED) + 1
        encoded = encode_results([result])
        if session.identity.principal.is_visitor and database.last_index == before:
            unlogged = self._unlogged[place] = unlogged or SavedResponses(saved.lowest, {})
            unlogged.add(once, lowest, encoded)
            unlogged.trim(VISITOR_BYTES)
        else:
            saved.add(once, lowest, encoded)
            if session.identity.principal.is_visitor:
                saved.trim(VISITOR_BYTES)
            self.keep(database, name, saved)
            self._unlogged.pop(place, None)
        return result

    def _may_lack_writes(self, database: StoredDatabase, session: bytes, age_ms: int) -> bool:
        """Whether a write of a session may have run without leaving a record.

        This can happen if a backup was restored after the session's last saved write, or if
        sessions were evicted because the database or this end user had too many.

        :param age_ms: how long ago the write was first sent; 0 for at most ``REPEAT_SECONDS``.
        """
        period_ms = max(REPEAT_SECONDS * 1000.0, age_ms + AGE_MARGIN_MS)
        since = max(self._clock.wall() * 1000.0 - period_ms, 1)
        own = database.find(_key(session))
        restored = database.find(RESTORED)
        if own is not None and own[VALUE] is not None:
            is_restored = restored is not None and restored[INDEX] > own[INDEX]
            return is_restored and _time_of(restored) >= since
        horizons = [
            _time_of(restored),
            _time_of(_oldest_if_full(database)),
            _time_of(_oldest_of_visitor(database, session, OF_VISITOR)),
        ]
        if age_ms:
            expired = database.expired_sessions
            horizons.append(expired.horizon(b""))
            horizons.append(expired.horizon(_user_of(session)))
            horizons.append(self._inherited_horizon(database))
            if (chunk_key := expired.key_after_removed) is not None:
                horizons.append(_time_of(database.find(chunk_key)))
        return max(horizons) >= since

    def horizons_to_store(
        self, database: StoredDatabase, keys: Sequence[bytes]
    ) -> dict[bytes, int]:
        """Return the horizons, by name, that must be stored before keys of the table expire.

        A full table shows that sessions may have been evicted, and ``RESTORED`` shows a restore.
        The expiry removes that evidence, which late retries still need.
        """
        of_database = max(
            _time_of(database.find(RESTORED)) if RESTORED in keys else 0,
            _time_of(_oldest_if_full(database)),
            self._inherited_horizon(database),
        )
        horizons = {horizon_name(b""): of_database} if of_database else {}
        for key in keys:
            session = key.removeprefix(SESSION_PREFIX)
            if (oldest := _oldest_of_visitor(database, session, OF_VISITOR)) is not None:
                horizons[horizon_name(_user_of(session))] = _time_of(oldest)
        return horizons

    def _inherited_horizon(self, database: StoredDatabase) -> int:
        """Return the time up to which a primary of version 1.3.0 may have expired keys without
        storing their horizons; 0 if a later version has done the last expiry."""
        chunk = database.find(database.expired_sessions.newest_key)
        if chunk is not None and chunk[VERSION] == CHUNK_VERSION:
            return 0
        return int((self._primary_since - KEEP_SECONDS) * 1000.0)

    def find(self, database: StoredDatabase, session: int | bytes) -> SavedResponses | None:
        """Return the saved responses of a session; None if it is not in the table."""
        value = database.value(_key(session))
        return None if value is None else decode_responses(value)

    def keep(self, database: StoredDatabase, session: int | bytes, saved: SavedResponses) -> None:
        """Store the saved responses of a session, in the same batch as its requests' changes.

        :raise CommandError: if writes are refused.
        """
        value = json.encode(saved)
        limit = CLIENT_BYTES if database.session_bytes < TABLE_BYTES else FEW_BYTES
        while len(value) > limit and isinstance(session, bytes) and saved.responses:
            first = min(saved.responses)
            del saved.responses[first]
            saved.lowest = max(saved.lowest, first + 1)
            value = json.encode(saved)
        self._state.set_coalesced(database, _key(session), value)
        if database.visitor_sessions and isinstance(session, bytes):
            oldest = _oldest_of_visitor(database, session, OF_VISITOR + 1)
            if oldest is not None:
                self._state.change(database, REMOVE, oldest[KEY])
        # This comes last, so that the table stays full, which is the evidence of an eviction.
        if len(database.sessions) > MAX_SESSIONS:
            self._state.change(database, REMOVE, next(iter(database.sessions)))


def _out_of_order(once: int, may_wait: bool) -> Error:
    """Return the error for a write whose predecessor is missing.

    :param may_wait: whether the client should retry it on the same connection.
    """
    text = _MISSING % (once - 1)
    if may_wait:
        return Error(ErrorKind.RATE_LIMITED, text, retry=True, details={"retry_after_ms": 0})
    return Error(ErrorKind.UNAVAILABLE, text, retry=True)


def _is_worth_waiting(error: Error) -> bool:
    """Whether an error comes from a rate limit that will allow the write within
    ``MAX_BACKLOG_WAIT_MS``."""
    return error.retry_after_ms is not None and error.retry_after_ms <= MAX_BACKLOG_WAIT_MS


def _time_of(entry: LogEntry | None) -> int:
    """Return when an entry was written, in milliseconds since 1970; 0 for None."""
    return 0 if entry is None else stamp_milliseconds(entry[STAMP])


def _user_of(session: bytes) -> bytes:
    """Return the visitor who owns a session; empty for the sessions of other clients."""
    return session.rpartition(b"/")[0]


def _oldest_if_full(database: StoredDatabase) -> LogEntry | None:
    """Return the table entry of the least recently used session; None if the table has room."""
    if len(database.sessions) < MAX_SESSIONS:
        return None
    return database.find(next(iter(database.sessions)))


def _oldest_of_visitor(database: StoredDatabase, session: bytes, least: int) -> LogEntry | None:
    """Return the table entry of the least recently used session of the visitor who owns
    ``session``; None if that visitor has fewer than ``least`` sessions."""
    keys = database.visitor_sessions.get(_user_of(session), ())
    if len(keys) < least:
        return None
    return min(filter(None, map(database.find, keys)), key=lambda entry: entry[INDEX])


def _key(session: int | bytes) -> bytes:
    return SESSION_PREFIX + (b"%d" % session if isinstance(session, int) else session)
