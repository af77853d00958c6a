"""The idempotency table, which makes a retried request run exactly once, and in order.

The table has one key ``$$session_ID`` for each sender of numbered requests. A node that forwards
requests has its key in ``$admin``, and its ID is the log index of the log entry that created the
key. A client has its key in the selected database, and its ID is the name of its session.

A sender numbers its requests. The response to each is saved under the sender's key, in the same
batch as the request's changes. So every node has both or neither, and any primary can respond to a
retry from the table. Each request also carries the lowest number whose response the sender still
lacks; the responses before that are dropped (Ongaro, 2014, section 6.3). A sender's key is logged
once in a batch, however many of its requests the batch holds.

A visitor must not be able to fill the log with refused writes. So if the first attempt of a
visitor's write changes nothing, its response is kept only in the primary's memory, and is logged
with the session's next change. That is safe, because a client that receives this response has sent
no other copy of the write. The response to a *retry* is always logged, because an earlier copy may
still arrive. Beyond a rate limit, such a retry is postponed instead of refused.

Saved responses are evicted (:mod:`nuntwist.core.pipeline.response_eviction`). If the table cannot
tell whether a write has run, the write does not run. A retry then gets ``outcome_unknown``. A first
attempt gets a retryable error: a client that still waits for it has sent no other copy, so it can
log in again and send the write as a new one.

A *backlog* consists of writes that have waited for a connection, and so arrive in a burst. If a
rate limit refuses such a write for a short time, its number stays unused. The writes behind it are
then out of order and are refused too, so the client can retry them all in their order. The
same applies to the call of a function that has to wait until an index is built.
"""

from collections.abc import Callable, Hashable
from typing import Final

from msgspec import json, structs

from nuntwist.base.clock import IClock
from nuntwist.base.metrics import Counters
from nuntwist.base.recent import Recent
from nuntwist.core.commit.journal import Journal
from nuntwist.core.pipeline.response_eviction import (
    RESPONSES_VERSION,
    ResponseEviction,
    horizon,
    restore_index,
)
from nuntwist.core.pipeline.saved_responses import (
    VISITOR_BYTES,
    SavedResponses,
    decode_responses,
    encode_results,
)
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.core.protocol.calls.requests import Numbering
from nuntwist.core.protocol.calls.results import WriteResult
from nuntwist.core.sessions.identity import SessionIdentity
from nuntwist.core.sessions.session import Session
from nuntwist.errors import NO_DATABASE, Error, ErrorKind
from nuntwist.model.access.policy import Action
from nuntwist.model.access.rules.definitions import Rate
from nuntwist.model.access.rules.rate_limits import TokenBuckets
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import RESPONSES_PREFIX, StoredDatabase, user_of_responses

UNLOGGED: Final = 2_000
"""The responses to a visitor's writes that changed nothing are saved only in memory, not in the
log. This is the maximum number of sessions with such responses. If they are evicted while their
session has later writes in flight, those are refused with a retryable error."""
UNANSWERED: Final = 64
"""How many of a client's latest writes have their responses saved for retries."""
USER_REFUSALS: Final = Rate(128 << 10, 60, "128KiB/minute")
ADDRESS_REFUSALS: Final = Rate(512 << 10, 60, "512KiB/minute")
"""The bytes that retries which change nothing may add to the log, for one user and one address."""
_ENTRY_BYTES: Final = 512
"""The bytes that a logged response costs in addition to its text."""
_LEAST_AGE_MS: Final = 1_800_000
"""A client states the age of a retry only above this age."""
_AGE_MARGIN_MS: Final = 300_000
"""This is added to the age of a retry, to allow for its transit and for clock errors."""
MAX_BACKLOG_WAIT_MS: Final = 60_000
"""A write that was queued while its client was offline is retried if it hits a rate limit. It fails
instead if it would have to wait longer than this."""
CLIENT_BYTES: Final = 64 << 10
"""The maximum bytes of responses that are saved for one client's retries; beyond that the oldest
are dropped."""
TABLE_BYTES: Final = 64 << 20
"""When the saved responses of a database exceed this many bytes, only ``FEW_BYTES`` are saved for
each client. This is needed because they do not count towards the database's quota, and any visitor
can open sessions."""
FEW_BYTES: Final = 1 << 10
UNKNOWN: Final = Error(
    ErrorKind.OUTCOME_UNKNOWN, b"this write may have been applied; its result is no longer saved"
)
_OLD_LOGIN: Final = Error(
    ErrorKind.UNAVAILABLE,
    b"the node may have forgotten this session: log in again, and send the write as a new one",
    retry=True,
)
_UNNAMED: Final = Error(
    ErrorKind.INVALID, b"`once` needs a session, named in the login or beside it"
)
_MISSING: Final = b"write %d of this session is missing; repeat it first, or count it as `answered`"


class IdempotencyTable:
    """Saves the responses to numbered writes in each database, so that a retried write runs only
    once. Only the primary updates the table.

    :ivar eviction: removes saved responses from the table.
    """

    def __init__(
        self,
        state: StateMachine,
        catalogue: Catalogue,
        journal: Journal,
        counters: Counters,
        clock: IClock,
        rate_buckets: int,
    ) -> None:
        self._state = state
        self._catalogue = catalogue
        self._journal = journal
        self._clock = clock
        self._unlogged = Recent[tuple[int, bytes], SavedResponses](UNLOGGED)
        # For each session, the sequence number of the last write that was refused with a request to
        # retry later, as by a rate limit.
        self._postponed = Recent[tuple[int, bytes], int](UNLOGGED)
        self._logged_refusals = TokenBuckets(clock, rate_buckets)
        self.eviction = ResponseEviction(state, catalogue, counters, self._unlogged)

    def become_primary(self) -> None:
        """Begin an epoch as the primary."""
        # These responses may have been computed after another node had replaced this one.
        self._unlogged.clear()

    def retry_token(self, database: StoredDatabase, login_index: int) -> str:
        """Return the text with which a retry names the login of its first attempt.

        The text contains the timestamp of the database's creation, because a log index means
        nothing to a database that was restored on another server. Clients replace the log index
        with that of a later position, so the format is a part of the protocol.
        """
        listing = self._catalogue.admin.find(database.name)
        created = 0 if listing is None else listing.stamp
        return f"{login_index}-{created:x}"

    def once(
        self, session: Session, numbering: Numbering, run: Callable[[], WriteResult]
    ) -> WriteResult:
        """Run a write that has a sequence number, or return its saved result if it is a retry.

        :param run: does the write.
        """
        identity = session.identity
        database = identity.database
        given = identity.name if numbering.session is None else numbering.session
        if database is None or not given:
            return NO_DATABASE if database is None else _UNNAMED
        name = identity.idempotency_name(given)
        if name is None:
            return run()
        once = numbering.once
        key = _key(name)
        place = database.number, key
        logged = self.find(database, name)
        if logged is not None and once in logged.responses:
            return logged.results(once)[0]
        saved = logged or SavedResponses(database.expired_responses.next_number(key), {})
        unlogged = self._unlogged.get(place)
        if unlogged is not None:
            saved.merge(unlogged)
        before = database.last_index
        if once in saved.responses:
            result = saved.results(once)[0]
        elif once < saved.lowest:
            return UNKNOWN
        elif self._may_have_run(identity, database, key, numbering):
            return UNKNOWN if numbering.again else _OLD_LOGIN
        elif not saved.follows(once, numbering.answered):
            is_behind_postponed = numbering.answered < self._postponed.get(place, once) < once
            return _out_of_order(once, may_wait=numbering.backlog or is_behind_postponed)
        else:
            result = run()
            if numbering.backlog and isinstance(result, Error) and _is_worth_waiting(result):
                result = structs.replace(result, retry=True)
        may_fill_log = database.last_index == before and not _is_trusted_writer(identity)
        if may_fill_log and numbering.again and not (isinstance(result, Error) and result.retry):
            size = _ENTRY_BYTES + len(json.encode(saved)) + len(encode_results([result]))
            result = self._charge_refusal(identity, database, size) or result
        if isinstance(result, Error) and result.retry:
            if result.kind is ErrorKind.RATE_LIMITED:
                self._postponed[place] = once
            return result
        # Errors are saved too: a retry could otherwise succeed after later writes, out of order.
        lowest = max(numbering.answered, once - UNANSWERED) + 1
        encoded = encode_results([result])
        if may_fill_log and not numbering.again:
            unlogged = self._unlogged[place] = unlogged or SavedResponses(saved.lowest, {})
            unlogged.add(once, lowest, encoded)
            unlogged.trim(VISITOR_BYTES)
        else:
            saved.add(once, lowest, encoded)
            if identity.principal.is_visitor:
                saved.trim(VISITOR_BYTES)
            self.keep(database, name, saved)
            self._unlogged.pop(place, None)
        return result

    def _may_have_run(
        self, identity: SessionIdentity, database: StoredDatabase, key: bytes, numbering: Numbering
    ) -> bool:
        """Whether another copy of a write may have run, or been refused, without a record."""
        is_known = key in database.response_sizes or (database.number, key) in self._unlogged
        if not numbering.again:
            if is_known or identity.login_index is None:
                return False
            return identity.login_index < horizon(database, key)
        first_login = self._login_index_in(numbering.retry_token, database)
        last_write = database.index_of(key) if key in database.response_sizes else 0
        # A backup contains writes, but not their saved responses.
        if max(first_login, last_write) < restore_index(database):
            return True
        if is_known:
            return False
        if first_login < horizon(database, key):
            return True
        age_ms = max(_LEAST_AGE_MS, numbering.age_ms + _AGE_MARGIN_MS)
        first_sent_ms = max(0.0, self._clock.wall() * 1000.0 - age_ms)
        return first_sent_ms < database.expired_responses.horizon_time(user_of_responses(key))

    def _login_index_in(self, retry_token: str, database: StoredDatabase) -> int:
        """Return the log index in a retry token; 0 if the token is missing, or is from another
        database or from a part of the log that was lost."""
        index = int(retry_token.partition("-")[0] or 0)
        is_valid = index <= self._journal.index and retry_token == self.retry_token(database, index)
        return index if is_valid else 0

    def _charge_refusal(
        self, identity: SessionIdentity, database: StoredDatabase, size: int
    ) -> Error | None:
        """Charge ``size`` bytes of the log for a retry that has changed nothing. Return a retryable
        error if its response may not be logged now."""
        costs: dict[Hashable, tuple[Rate, int]] = {
            (database.number, identity.principal.user): (USER_REFUSALS, size)
        }
        if identity.charged_address:
            costs[identity.charged_address] = (ADDRESS_REFUSALS, size)
        lack = self._logged_refusals.spend(costs)
        if lack is None:
            return None
        _, wait_ms = lack
        text = b"too many retries have changed nothing: wait, and repeat this one"
        return Error(ErrorKind.RATE_LIMITED, text, retry=True, details={"retry_after_ms": wait_ms})

    def find(self, database: StoredDatabase, session: int | bytes) -> SavedResponses | None:
        """Return the saved responses of a session; None if it is not in the table."""
        value = database.value(_key(session))
        return None if value is None else decode_responses(value)

    def keep(self, database: StoredDatabase, session: int | bytes, saved: SavedResponses) -> None:
        """Store the saved responses of a session, in the same batch as its requests' changes.

        :raise CommandError: if writes are refused.
        """
        value = json.encode(saved)
        limit = CLIENT_BYTES if database.response_bytes < TABLE_BYTES else FEW_BYTES
        while len(value) > limit and isinstance(session, bytes) and saved.responses:
            first = min(saved.responses)
            del saved.responses[first]
            saved.lowest = max(saved.lowest, first + 1)
            value = json.encode(saved)
        key = _key(session)
        self._state.set_coalesced(database, key, value, RESPONSES_VERSION)
        self.eviction.make_room(database, key)


def _is_trusted_writer(identity: SessionIdentity) -> bool:
    """Whether a client could fill the log anyway, so that all its responses may be logged."""
    if identity.principal.is_visitor:
        return False
    return identity.policy.allows_any(Action.WRITE, Action.INCREMENT, Action.REMOVE)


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


def _key(session: int | bytes) -> bytes:
    return RESPONSES_PREFIX + (b"%d" % session if isinstance(session, int) else session)
