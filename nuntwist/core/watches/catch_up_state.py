"""What one session that has fallen behind has yet to be sent, and how its catch-up is going."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain, islice

from twisted.internet.defer import Deferred

from nuntwist.core.sessions.backlogs import Backlog, Lag
from nuntwist.core.sessions.session import Session
from nuntwist.core.sessions.subscriptions import watchers_of
from nuntwist.core.sessions.watch_set import ReadScope
from nuntwist.core.watches.chunk_cache import KeyQueue
from nuntwist.core.watches.resume import STEP_KEYS, Keys
from nuntwist.model.database import StoredDatabase


@dataclass(slots=True)
class CatchUpState:
    """The catch-up state of one session: what it has yet to be sent.

    :ivar scope: the read permissions with which the keys were selected.
    :ivar since: the sequence number up to which the session had the changes of its live queries
        when it fell behind. While it is behind, ``WatchSet.known`` covers only keys and patterns.
    :ivar lag: the changes of its subscriptions that it lacks.
    :ivar initial: the next keys from ``source``.
    :ivar source: yields further keys: the initial state of a ``watch`` that has no response yet.
    :ivar ready: fires when the next step may run: the source may be read, or its turn has come.
    :ivar done: fires when the response to that ``watch`` can be sent.
    :ivar waiting: how many keys and live queries waited before the last step; None at first.
    :ivar is_slow: whether the client has read too slowly since the session fell behind.
    :ivar may_wait: whether the catch-up may still wait for pongs.
    :ivar awaited: the bytes of output when it began to wait for pongs; None if it has not.
    :ivar awaited_index: the log index of the held output for which the next step waits; None if it
        has found none.
    :ivar own_bytes: the size of the session's own changes that were sent ahead of the others.
    :ivar has_sent: whether a chunk was sent without a log position. The client applies it only when
        a position follows.
    :ivar has_just_stepped: whether the output of the last step may still be in the current batch.
    :ivar has_waited: whether the last step has sent nothing, and waited for memory instead.
    :ivar setbacks: how many steps had to refresh a live query again, and then reached their time or
        size limit before all others were up to date.
    :ivar starved_at: the time of the first setback.
    """

    database: StoredDatabase
    scope: ReadScope
    since: int
    lag: Lag
    initial: list[bytes] = field(default_factory=list)
    source: Keys | None = None
    ready: Deferred[None] | None = None
    done: Deferred[bool] | None = None
    waiting: int | None = None
    is_slow: bool = False
    may_wait: bool = True
    awaited: int | None = None
    awaited_index: int | None = None
    own_bytes: int = 0
    has_sent: bool = False
    has_just_stepped: bool = False
    has_waited: bool = False
    setbacks: int = 0
    starved_at: float = 0.0

    def is_for(self, session: Session) -> bool:
        """Whether this catch-up is still valid: the session was not revoked, and its database and
        read permissions have not changed."""
        is_same = (
            session.identity.database is self.database and session.watches.read_scope is self.scope
        )
        return is_same and not session.status.revoked

    def read_source(self) -> None:
        """Fetch more keys of an initial state, if few are left."""
        if self.source is not None and len(self.initial) < STEP_KEYS:
            # Fetch two batches of keys. If there is only one, this reveals the end of the keys
            # without another step.
            batches = list(islice(self.source, 2))
            self.initial += chain(*batches)
            if len(batches) < 2:
                self.source = None

    def queues(self, session: Session) -> Iterator[KeyQueue]:
        """Yield the keys that the session lacks of its watched keys and patterns."""
        yield KeyQueue(self.initial)
        yield KeyQueue(list(self.lag.keys))
        for backlog in self.lag.backlogs.values():
            yield queue_of(session, backlog)

    def lacks(self, session: Session, key: bytes) -> bool:
        """Whether a change waits for the session, which watches the key by name or by a pattern."""
        groups = [watchers.get(self.scope) for watchers in watchers_of(self.database, key)]
        backlogs = filter(None, [self.lag.backlogs.get(id(group)) for group in groups])
        return key in self.lag.keys or any(backlog.lacks(session, key) for backlog in backlogs)


def queue_of(session: Session, backlog: Backlog) -> KeyQueue:
    """Return the keys of a backlog that a session lacks."""
    return KeyQueue(backlog.keys, backlog.start_of(session), backlog.expired)
