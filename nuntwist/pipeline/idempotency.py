"""The table by which a request that is sent again runs once, and in order.

A *session* is a key ``$$session_ID``. A node that forwards requests has one in ``$admin``, whose ID
is the index of the operation that made it; a client has one in its database, under its own name.

The requests of a session are numbered. The answer to each is kept under that key, in the same batch
as its changes. So every node has both or neither, and any primary answers a repeated request from
the table. With each request the sender tells its lowest number that is not answered yet; answers
before that are dropped (Ongaro, 2014, section 6.3).

A visitor must not be able to fill the log with writes that are refused. So the answer to its write
that has changed nothing stays in the memory of the primary, and joins the table with the next
change of that session. If a failover loses it before, no later write of the session has run, so the
write may as well be decided again.

A value is JSON: ``[LOWEST, {NUMBER: [RESULT, ...]}]``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from msgspec import Raw, Struct, json, structs

from nuntwist.access.policy import Action
from nuntwist.access.tokens.secrets import Recent
from nuntwist.base.clock import IClock
from nuntwist.base.log_entry import (
    INDEX,
    KEY,
    REMOVE,
    SET,
    STAMP,
    VALUE,
    LogEntry,
    stamp_milliseconds,
)
from nuntwist.database.database import SESSION_PREFIX, Database
from nuntwist.errors import NO_DATABASE, Error, ErrorKind
from nuntwist.pipeline.state_machine import StateMachine
from nuntwist.protocol.calls.requests import Numbering
from nuntwist.protocol.calls.results import WriteResult
from nuntwist.sessions.session import Session

MOST: Final = 100_000
"""Sessions that a database keeps; those that were used last stay."""
OF_VISITOR: Final = 16
"""Sessions that a database keeps for one visitor."""
UNLOGGED: Final = 2_000
"""Sessions of visitors whose last answers wait in memory. They matter while later writes are on
their way; without them these are refused with ``retry``."""
UNANSWERED: Final = 64
"""Numbered writes of a client whose answers are kept."""
REPEAT_SECONDS: Final = 1_800.0
"""How long after its first sending a client may repeat a write."""
CLIENT_BYTES: Final = 64 << 10
"""Bytes of the answers kept for a client; above it the earliest are dropped."""
VISITOR_BYTES: Final = 8 << 10
"""The same for a visitor, whose answers are logged again with each write and count for no rate."""
TABLE_BYTES: Final = 64 << 20
"""Bytes of a table above which a client keeps only ``FEW_BYTES``. The table is outside the quota of
its database, and every visitor can open sessions."""
FEW_BYTES: Final = 1 << 10
KEPT_VALUE: Final = 256
"""Bytes of the current key and value above which a conflict is kept without them."""
KEPT_RESULT: Final = 20 << 10
"""Bytes of the values of a result that is kept. Only the command of a plugin can return more."""
RESTORED: Final = SESSION_PREFIX + b"restored"
"""This key is written by a restore, which brings the changes of sessions but not their answers."""
_UNKNOWN: Final = Error(
    ErrorKind.OUTCOME_UNKNOWN, b"this write may have been done, and its session is not kept"
)
_NOT_KEPT: Final = Error(
    ErrorKind.TOO_LARGE, b"it was done, but its result was too long to be kept"
)
_UNNAMED: Final = Error(ErrorKind.INVALID, b"`once` needs a session, named in the login")
_MISSING: Final = b"write %d of this session is missing; repeat it first, or count it as `answered`"


class SavedAnswers(Struct, array_like=True):
    """What is known of a session.

    :ivar lowest: earlier requests are answered.
    :ivar answers: by the number of the request. They stay encoded, as few are read again.
    """

    lowest: int
    answers: dict[int, Raw]

    def add(self, number: int, lowest: int, encoded: bytes) -> None:
        """Add the results of a request, as :func:`encode_results` gives them.

        :param lowest: the lowest request that is not answered yet.
        """
        if lowest == self.lowest + 1:
            self.answers.pop(self.lowest, None)
        elif lowest > self.lowest:
            self.answers = {one: found for one, found in self.answers.items() if one >= lowest}
        self.lowest = max(self.lowest, lowest)
        self.answers[number] = Raw(encoded)

    def trim(self, most: int) -> None:
        """Drop the earliest answers until the others have ``most`` bytes; the last one stays."""
        size = sum(map(len, self.answers.values()))
        while size > most and len(self.answers) > 1:
            first = min(self.answers)
            size -= len(self.answers.pop(first))
            self.lowest = max(self.lowest, first + 1)

    def follows(self, number: int, answered: int) -> bool:
        """Whether a request is next in order: the one before it is decided or answered.

        :param answered: the number up to which the sender has all answers.
        """
        return number - 1 in self.answers or number <= max(answered + 1, self.lowest)

    def results(self, number: int) -> tuple[WriteResult, ...]:
        """Return the results of a request that is kept."""
        return json.decode(self.answers[number], type=tuple[WriteResult, ...])


def encode_results(results: Sequence[WriteResult]) -> bytes:
    """Encode results for the table."""
    return json.encode([_shortened(one) for one in results])


def _shortened(result: WriteResult) -> WriteResult:
    if not isinstance(result, Error):
        return _NOT_KEPT if result and sum(map(len, result.values)) > KEPT_RESULT else result
    entry = result.current
    is_long = entry is not None and len(entry[KEY]) + len(entry[VALUE] or b"") > KEPT_VALUE
    return structs.replace(result, current=None) if is_long else result


_decode = json.Decoder(SavedAnswers).decode


class IdempotencyTable:
    """The tables of a node's databases; only the primary changes them."""

    def __init__(self, state: StateMachine, clock: IClock) -> None:
        self._change, self._clock = state.change, clock
        self._unlogged = Recent[tuple[int, bytes], SavedAnswers](UNLOGGED)

    def once(
        self, session: Session, numbering: Numbering, run: Callable[[], WriteResult]
    ) -> WriteResult:
        """Run a numbered write of a client, or give its result again.

        :param run: does the write.
        """
        database, once, answered = session.database, numbering.once, numbering.answered
        if database is None or not session.name:
            return NO_DATABASE if database is None else _UNNAMED
        name, place = session.idempotency_name, (database.number, session.idempotency_name)
        may_write = session.policy.allows_any(Action.WRITE, Action.INCREMENT, Action.REMOVE)
        kept = self.find(database, name) or SavedAnswers(1 if may_write else once, {})
        unlogged = self._unlogged.get(place)
        if unlogged is not None:
            kept.lowest = max(kept.lowest, unlogged.lowest)
            both = unlogged.answers | kept.answers
            kept.answers = {one: both[one] for one in sorted(both) if one >= kept.lowest}
        if once in kept.answers:
            return kept.results(once)[0]
        if self._may_lack_writes(database, name):
            # No earlier write may run any more, and a repeated one may have run.
            kept.lowest = max(kept.lowest, once + numbering.again)
        if once < kept.lowest:
            return _UNKNOWN
        if not kept.follows(once, answered):
            return Error(ErrorKind.UNAVAILABLE, _MISSING % (once - 1), retry=True)
        before, result = database.last_index, run()
        # A refusal is kept too, because it might succeed if it were repeated after later writes.
        # A session that can change nothing leaves nothing behind.
        if not (kept.answers or may_write) or (isinstance(result, Error) and result.retry):
            return result
        lowest, encoded = max(answered, once - UNANSWERED) + 1, encode_results([result])
        if session.principal.is_visitor and database.last_index == before:
            unlogged = self._unlogged[place] = unlogged or SavedAnswers(kept.lowest, {})
            unlogged.add(once, lowest, encoded)
            unlogged.trim(VISITOR_BYTES)
        else:
            kept.add(once, lowest, encoded)
            if session.principal.is_visitor:
                kept.trim(VISITOR_BYTES)
            self.keep(database, name, kept)
            self._unlogged.pop(place, None)
        return result

    def _may_lack_writes(self, database: Database, session: bytes) -> bool:
        """Whether the table may lack recent writes of a session: a restore came after the last one
        that it has, or the table or the visitor's part of it is full and has dropped sessions."""
        own, sessions = database.find(SESSION_PREFIX + session), database.sessions
        losses = [database.find(RESTORED)]
        if own is not None and own[VALUE] is not None:
            losses = [one for one in losses if one is not None and one[INDEX] > own[INDEX]]
        else:
            if len(sessions) >= MOST:
                losses.append(database.find(next(iter(sessions))))
            losses.append(_oldest_of_visitor(database, session, OF_VISITOR))
        since = (self._clock.wall() - REPEAT_SECONDS) * 1000.0
        return any(one is not None and stamp_milliseconds(one[STAMP]) >= since for one in losses)

    def find(self, database: Database, session: int | bytes) -> SavedAnswers | None:
        """Return what is known of a session; None if it is not kept any more."""
        value = database.value(_key(session))
        return None if value is None else _decode(value)

    def keep(self, database: Database, session: int | bytes, kept: SavedAnswers) -> None:
        """Store what is known of a session, in the batch with the changes of its requests.

        :raise CommandError: if writes are refused.
        """
        value = json.encode(kept)
        limit = CLIENT_BYTES if database.session_bytes < TABLE_BYTES else FEW_BYTES
        while len(value) > limit and isinstance(session, bytes) and kept.answers:
            first = min(kept.answers)
            del kept.answers[first]
            kept.lowest = max(kept.lowest, first + 1)
            value = json.encode(kept)
        self._change(database, SET, _key(session), value)
        if len(database.sessions) > MOST:
            self._change(database, REMOVE, next(iter(database.sessions)))
        if database.visitor_sessions and isinstance(session, bytes):
            oldest = _oldest_of_visitor(database, session, OF_VISITOR + 1)
            if oldest is not None:
                self._change(database, REMOVE, oldest[KEY])


def _oldest_of_visitor(database: Database, session: bytes, least: int) -> LogEntry | None:
    """Return the entry of the session that the visitor of another one has used longest ago; None if
    it has fewer than ``least``."""
    keys = database.visitor_sessions.get(session.rpartition(b"/")[0], ())
    if len(keys) < least:
        return None
    return min(filter(None, map(database.find, keys)), key=lambda entry: entry[INDEX])


def _key(session: int | bytes) -> bytes:
    return SESSION_PREFIX + (b"%d" % session if isinstance(session, int) else session)
