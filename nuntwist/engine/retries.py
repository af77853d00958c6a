"""The table by which a request that is sent again runs once.

A *session* is a key ``$$session_ID``. A node that forwards requests has one in ``$admin``, whose ID
is the index of the operation that made it; a page has one in its database, under its own name.

The requests of a session are numbered. The answer to each is kept under that key, in the same batch
as its changes. So every node has both or neither, and any primary answers a repeated request from
the table. With each request the sender tells its lowest number that is not answered yet; answers
before that are dropped (Ongaro, 2014, section 6.3).

Values are JSON: ``[LOWEST, {NUMBER: [[[MESSAGE, ...], ERROR], ...]}]``, with texts in base64.
"""

from __future__ import annotations

from typing import Final

from msgspec import Raw, Struct, json

from nuntwist.database.database import SESSION_PREFIX, Database
from nuntwist.dialects.classic.replies import Reply
from nuntwist.engine.pipeline import Pipeline
from nuntwist.values import REMOVE, SET, STAMP, stamp_milliseconds

MOST: Final = 100_000
"""Sessions that a database keeps; those that were used last stay."""
PAGE_BYTES: Final = 64 << 10
"""Bytes of the answers kept for a page; above it the earliest are dropped."""
TABLE_BYTES: Final = 64 << 20
"""Bytes of a table above which a page keeps only ``FEW_BYTES``. The table is outside the quota of
its database, and every visitor can open sessions."""
FEW_BYTES: Final = 1 << 10
KEPT_REFUSAL: Final = 256
"""Bytes of the data of a refusal, such as the current value, above which it is kept without it."""
RESTORED: Final = SESSION_PREFIX + b"restored"
"""This key is written by a restore, which brings the changes of sessions but not their answers."""
Answers = tuple[Reply, ...]


class Kept(Struct, array_like=True):
    """What is known of a session.

    :ivar lowest: earlier requests are answered.
    :ivar answers: by the number of the request. They stay encoded, as few are read again.
    """

    lowest: int
    answers: dict[int, Raw]

    def add(self, number: int, lowest: int, answers: Answers) -> None:
        """Add the answers to a request.

        :param lowest: the lowest request that is not answered yet.
        """
        if lowest > self.lowest:
            self.lowest = lowest
            self.answers = {one: found for one, found in self.answers.items() if one >= lowest}
        self.answers[number] = Raw(json.encode([_shortened(reply) for reply in answers]))

    def follows(self, number: int, answered: int) -> bool:
        """Whether a request is next in order: the one before it is decided or answered.

        :param answered: the number up to which the sender has all answers.
        """
        return number <= max(answered + 1, self.lowest) or number - 1 in self.answers

    def replies(self, number: int) -> Answers:
        """The answers to a request that is kept."""
        return json.decode(self.answers[number], type=Answers)


def _shortened(reply: Reply) -> Reply:
    is_long = reply.error is not None and sum(map(len, reply.messages)) > KEPT_REFUSAL
    return Reply((), reply.error) if is_long else reply


_decode = json.Decoder(Kept).decode


class Retries:
    """The table of a database; only the primary changes it."""

    def __init__(self, pipeline: Pipeline, database: Database) -> None:
        self._pipeline = pipeline
        self._database = database

    def open(self) -> int:
        """Open a session; gives its id.

        :raise CommandError: writes are refused.
        """
        session = self._pipeline.journal.index + 1
        self.keep(session, Kept(1, {}))
        return session

    def find(self, session: int | bytes) -> Kept | None:
        """What is known of a session; None if it is not kept any more."""
        value = self._database.value(_key(session))
        return None if value is None else _decode(value)

    def has_dropped_since(self, seconds: float) -> bool:
        """Whether a session that was used after a wall time may be missing: the table is full, or
        the database was restored."""
        sessions = self._database.sessions
        oldest = self._database.find(next(iter(sessions)) if len(sessions) >= MOST else RESTORED)
        return oldest is not None and stamp_milliseconds(oldest[STAMP]) >= seconds * 1000.0

    def keep(self, session: int | bytes, kept: Kept) -> None:
        """Store what is known of a session, in the batch with the changes of its requests."""
        change, database = self._pipeline.change, self._database
        value = json.encode(kept)
        limit = PAGE_BYTES if database.session_bytes < TABLE_BYTES else FEW_BYTES
        while isinstance(session, bytes) and len(value) > limit and kept.answers:
            first = min(kept.answers)
            del kept.answers[first]
            kept.lowest = max(kept.lowest, first + 1)
            value = json.encode(kept)
        change(database, SET, _key(session), value)
        if len(database.sessions) > MOST:
            change(database, REMOVE, next(iter(database.sessions)))


def _key(session: int | bytes) -> bytes:
    return SESSION_PREFIX + (b"%d" % session if isinstance(session, int) else session)
