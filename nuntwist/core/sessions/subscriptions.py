"""Subscriptions: registers watched keys and patterns, and turns a log entry into events.

A pattern is a prefix and ``*``. It is kept as a watched key of that name. A change of a key looks
up one name for each length that a pattern has, so thousands of patterns cost no more than a few.

A live query is registered as a watched key too, under the name of the query. Its current result,
the *window*, is shared by all sessions with the same rights, and lives while one is subscribed.

An event is encoded once for all watchers with the same encoding. For each of them it is then one
append to the output of the current batch.

The memory that the subscriptions of all sessions take together is limited. The number of keys that
a session may watch is limited, too, but a key can be thousands of bytes long, and keys that do not
exist can be watched. Without a common limit, a few visitors of a public application could fill the
memory. Near the limit a new watch is refused, unless a client that holds far more can make room.
If existing watches outgrow the limit, sessions are closed (:mod:`nuntwist.core.sessions.eviction`).

One write, such as a change of the access rules, can revoke the watches of thousands of visitors.
One reactor iteration removes only about ``AT_ONCE`` of these subscriptions. The other sessions are
*suspended*: they are sent no more changes or messages, and their subscriptions are removed in a
later iteration, or before they log in or watch again. Checks of rights
(:mod:`nuntwist.core.sessions.watch_rights`) count against the same limit.
"""

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from twisted.logger import Logger

from nuntwist.base.client_memory import ClientMemory, shrink_if_sparse
from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import LogEntry
from nuntwist.base.log_throttle import LogThrottle
from nuntwist.base.metrics import Counters
from nuntwist.core.protocol.calls.results import RightsChanged
from nuntwist.core.sessions.backlogs import Backlogs
from nuntwist.core.sessions.delivery import Delivery
from nuntwist.core.sessions.eviction import MemoryOwner, displaced_by, owner_of, user_of, victims
from nuntwist.core.sessions.query_results import QueryResult, ReadSet, ResultTopic
from nuntwist.core.sessions.session import Session
from nuntwist.core.sessions.topics import (
    ChangeTracker,
    KeyTopic,
    LiveTopic,
    WindowGroup,
    WindowGroups,
    WindowTopic,
)
from nuntwist.core.sessions.watch_memory import WatchMemory
from nuntwist.core.sessions.watch_rights import RightsReview, WatchRight, WatchRights
from nuntwist.core.sessions.watch_set import ReadScope
from nuntwist.errors import ALREADY_LOGGED, CommandError, ErrorKind
from nuntwist.model.access.policy import Principal, policy_of
from nuntwist.model.database import StoredDatabase, is_secret
from nuntwist.model.json_values import HIDDEN
from nuntwist.model.key_index import SortedIndex
from nuntwist.model.prefixes import adjust_count
from nuntwist.model.queries.query import Selection
from nuntwist.model.queries.window import Window
from nuntwist.model.ranges import END, common_prefix

AT_ONCE: Final = 1_000
"""How many subscriptions are removed in one step; removing 100,000 takes 200 ms."""
PARTIAL_LENGTHS: Final = 8
"""Limits the watched patterns whose prefix does not end in a slash, such as ``cards/x*``. The
visitors at one IP address may use at most this many distinct lengths of such patterns per database,
because each length adds a lookup to every write."""
EACH: Final = 300
"""The memory overhead of a subscription in bytes, without its key (measured, rounded down)."""
SOLE_WATCHER: Final = 300
"""The further bytes of a subscription that no other session shares, for the key's tables of
watchers. With two or more watchers, ``EACH`` covers these tables."""
ADMITTED_PERCENT: Final = 90
"""The part of the memory limit that new watches may fill. The rest lets existing ones grow."""
SEARCH_SECONDS: Final = 1.0
"""How often the node searches for room for a user whom it has refused. A search visits all
sessions."""
_FULL: Final = b"the node's memory for watches is full: end other watches, or try again later"
_logger = Logger()

type Watchers = dict[Any, dict[Session, None]]
"""The watchers of a key or pattern, grouped so that they can share a message: by encoding in the
classic dialect, and by read permissions (``ReadScope``) in the JSON dialect."""


def watchers_of(database: StoredDatabase, key: bytes) -> list[Watchers]:
    """The watchers of a key: its own, and those of each pattern that matches it.

    A key that begins with ``$`` or ``$$`` matches only patterns that begin the same way.
    """
    watchers = database.watchers
    own = watchers.get(key)
    found = [] if own is None else [own]
    if database.pattern_lengths:
        minimum = 0 if key[:1] != b"$" else 2 if key[:2] == b"$$" else 1
        for length in database.pattern_lengths.candidates(key):
            if minimum <= length <= len(key):
                matching = watchers.get(key[:length] + b"*")
                if matching is not None and matching is not own:
                    found.append(matching)
    return found


def _is_partial(name: bytes) -> bool:
    """Whether a subscription is a pattern whose prefix does not end in a slash, such as
    ``cards/x*``."""
    return name.endswith(b"*") and name != b"*" and not name.endswith(b"/*")


def _visitor(database: StoredDatabase, principal: Principal) -> tuple[StoredDatabase, bytes] | None:
    """Return the key for the per-user limit of live queries; None if that limit does not apply."""
    return (database, principal.user) if principal.is_visitor and principal.user else None


class Subscriptions:
    """The subscriptions of all sessions of a node.

    :ivar tracker: the changes that :mod:`nuntwist.core.watches.send_changes` has yet to send.
    :ivar backlogs: the keys that :mod:`nuntwist.core.watches.catch_up` has yet to send.
    :ivar rights: the rights of visitors that have allowed a subscription, or refused one.
    :ivar unreadable_indexes: the indexes whose watchers have yet to lose their watches.
    :ivar suspended: the sessions whose watches have ended but are still registered, each with the
        log index that its notice waits for; None if it gets no notice.
    :ivar results: the results of query functions that have subscribers, by their ``key``.
    :ivar closed_results: the results without subscribers that have yet to leave their groups.
    :ivar count: how many subscriptions there are; ``watchers`` is how many sessions have some.
    """

    def __init__(
        self,
        limits: Limits,
        counters: Counters,
        delivery: Delivery,
        pool: ClientMemory,
        seconds: Callable[[], float],
    ) -> None:
        self.minimum = limits.watch_total
        self._seconds = seconds
        self._refusal_log = LogThrottle()
        self._refused: set[MemoryOwner] = set()
        self._refused_until = 0.0
        self._pool = pool
        pool.add(self, has_priority=True)
        self._most = limits.watches
        self._most_of_visitor_session = limits.visitor_watches
        self._counters = counters
        self._delivery = delivery
        self._memory = WatchMemory()
        self.tracker = ChangeTracker()
        self._windows: dict[tuple[StoredDatabase, bytes, object], WindowTopic] = {}
        self.backlogs = Backlogs(self._charge_queue)
        self.groups = WindowGroups(self.tracker)
        self.results: dict[Hashable, QueryResult] = {}
        self.closed_results: list[QueryResult] = []
        self._most_windows = limits.windows
        self._most_of_visitor = limits.visitor_windows
        self._visitor_windows: dict[tuple[StoredDatabase, object], int] = {}
        self.rights = WatchRights(self._memory)
        self.unreadable_indexes: dict[SortedIndex, None] = {}
        self.suspended: OrderedDict[Session, int | None] = OrderedDict()
        self._ended_in_turn = 0
        self._partial_lengths: dict[tuple[StoredDatabase, str], dict[int, int]] = {}
        self._queued = 0  # The part of the total that holds the changes which catch-ups will send.
        self.count = 0
        self.watchers = 0  # The number of sessions that have a subscription.
        self._has_logged_limit = False
        self._has_logged_eviction = False

    @property
    def total(self) -> int:
        """The bytes that all subscriptions and monitored rights hold."""
        return self._memory.total

    @property
    def limit(self) -> int:
        """The bytes that all subscriptions may hold now."""
        return self._pool.limit_of(self)

    def notify(self, database: StoredDatabase, entry: LogEntry) -> None:
        """Notify the watchers of the key that a log entry has changed, in the current batch."""
        key = entry.key
        value = entry.value
        if key[:2] == b"$$" and value is not None and is_secret(key):
            value = HIDDEN
        found = watchers_of(database, key)
        lists = database.permissions
        notified: set[Session] = set()
        # The loops visit groups of sessions that share an encoding. Consecutive groups usually have
        # the same rights, so the last result is reused.
        checked = None
        is_shown = False
        for watchers in found:
            is_named = watchers is database.watchers.get(key)
            for encoding, sessions in watchers.items():
                if type(encoding) is ReadScope:
                    if checked != (rights := (encoding.fingerprint, is_named)):
                        checked = rights
                        is_shown = encoding.shows(key, is_named)
                    if is_shown:
                        self.tracker.record(sessions, entry, is_named)
                    continue
                # A pattern may match keys that the session may not read. And a session whose
                # watches overlap must get the event only once.
                if not is_named:
                    sessions = {
                        session: None
                        for session in sessions
                        if session not in notified
                        and policy_of(session.watches.watched_as[database], lists).shows(key, False)
                    }
                if len(found) > 1:
                    notified.update(sessions)
                if value is None:
                    event = encoding.removed(key)
                else:
                    event = encoding.changed(key, value, entry.version)
                self._delivery.add_event(sessions, event, entry.index)

    def sessions_of(self, database: StoredDatabase) -> dict[Session, None]:
        """Return the sessions that watch any key of a database, except those whose watches have
        ended and only await removal."""
        return {
            session: None
            for session in self._memory.holders
            if database in session.watches.watching and session not in self.suspended
        }

    def changed_for(self, session: Session) -> list[KeyTopic]:
        """Return the watched keys and patterns with changes that a session has not been sent."""
        topics = self.tracker.key_topics
        known = session.watches.known
        if len(topics) <= session.watches.count:
            return [
                topic
                for topic in topics.values()
                if topic.last > known and session in topic.sessions
            ]
        return [
            topic
            for database, names in session.watches.watching.items()
            # Sorted, because the iteration order of a Python set differs between processes.
            for name in sorted(names)
            if (topic := topics.get(id(database.watchers[name][session.watches.read_scope])))
            and topic.last > known
        ]

    def subscribe(self, session: Session, database: StoredDatabase, key: bytes) -> None:
        """Watch a key or pattern. Watching it again has no effect.

        :raise CommandError: if the session or its address has reached a limit on watches.
        """
        if key in session.watches.watching.get(database, ()):
            return
        maximum = (
            self._most_of_visitor_session if session.identity.principal.is_visitor else self._most
        )
        if session.watches.count >= maximum:
            raise CommandError(b"too many watches: the limit is %d" % maximum, ErrorKind.TOO_LARGE)
        if session.identity.principal.is_visitor and _is_partial(key):
            self._count_partial(session, database, key, 1)
        self.watchers += not session.watches.count
        session.watches.add(database, key, session.identity.principal)
        if key not in database.watchers:
            database.watchers[key] = {}
            if key.endswith(b"*"):
                database.pattern_lengths.adjust(key[:-1], 1)
        group = session.watches.read_scope if session.speaks_json else session.encoding
        sessions = database.watchers[key].setdefault(group, {})
        self._charge_sole_watcher(sessions, -SOLE_WATCHER)
        sessions[session] = None
        self._charge_sole_watcher(sessions, SOLE_WATCHER)
        self.count += 1
        self._memory.charge(session, EACH + len(key))

    def _charge_sole_watcher(self, sessions: dict[Session, None], size: int) -> None:
        if len(sessions) == 1:
            (session,) = sessions
            self._memory.charge(session, size)

    def _count_partial(
        self, session: Session, database: StoredDatabase, pattern: bytes, change: int
    ) -> None:
        owner = database, session.identity.address
        lengths = self._partial_lengths.setdefault(owner, {})
        if change > 0 and len(pattern) not in lengths and len(lengths) >= PARTIAL_LENGTHS:
            text = (
                b"your address already watches patterns of %d lengths that do not end in /*:"
                b" end this one in /*, or use a live query"
            )
            raise CommandError(text % PARTIAL_LENGTHS, ErrorKind.TOO_LARGE)
        adjust_count(lengths, len(pattern), change)
        if not lengths:
            del self._partial_lengths[owner]

    def await_right(self, session: Session, right: WatchRight) -> None:
        """Monitor a right that has just refused a watch, unless the memory for watches is full."""
        if self.total < self._admitted():
            self.rights.await_right(session, right)

    @property
    def may_review(self) -> bool:
        """Whether this reactor iteration may still check the rights of a further session."""
        return self._ended_in_turn < AT_ONCE

    def review_rights(self, session: Session) -> RightsReview:
        """Check the rights of an unchecked session again, and end the forbidden subscriptions,
        unless the caller must end all."""
        if session in self.suspended or session.status.closed:
            # All its watches have ended already, and only await removal.
            del self.rights.unchecked[session]
            return RightsReview()
        review = self.rights.review(session)
        self._ended_in_turn += review.cost
        if review.must_end_all:
            return review
        self._counters.watches_taken += len(review.lost)
        for database in tuple(session.watches.watching):
            for name in review.lost:
                self.unsubscribe(session, database, name)
        return review

    def end_all(self, session: Session) -> list[bytes]:
        """End all subscriptions of a session of the JSON dialect because its rights have changed,
        and cancel the changes that are still being sent for them.

        :return: their names.
        """
        names = sorted(name for names in session.watches.watching.values() for name in names)
        self._counters.watches_taken += len(names)
        self._unsubscribe_everywhere(session)
        session.watches.renew_scope()
        return names

    def defer_end(self, session: Session, notice_index: int | None = None) -> bool:
        """Postpone ending a visitor's watches if this reactor iteration has already ended many. The
        session is *suspended* meanwhile: it is sent no more changes.

        :param notice_index: if given, the session is later notified that its rights have changed,
            once this log index is visible.
        :return: False if the caller has to end the watches now.
        """
        if session not in self.suspended:
            if not (self._weight(session) and session.identity.principal.is_visitor):
                return False
            if self._ended_in_turn < AT_ONCE:
                self._ended_in_turn += 1 + self._weight(session)
                return False
            session.watches.suspend()
        if self.suspended.get(session) is None:
            self.suspended[session] = notice_index
        return True

    def _weight(self, session: Session) -> int:
        """Return how many subscriptions and awaited rights end with the watches of a session."""
        return session.watches.count + len(self.rights.awaited.get(session, ()))

    def release(self, session: Session) -> None:
        """End all watches of a session without notifying its client. For a visitor, the removal may
        be postponed; see :meth:`defer_end`."""
        if not self.defer_end(session):
            self._unsubscribe_everywhere(session)

    def _unsubscribe_everywhere(self, session: Session) -> None:
        self.rights.stop_awaiting(session)
        for database in tuple(session.watches.watching):
            self.unsubscribe_all(session, database)

    def finish_end(self, session: Session) -> None:
        """If :meth:`defer_end` has postponed ending a session's watches, remove them now, and queue
        the notice that its rights have changed, if one is due."""
        if session not in self.suspended:
            return
        index = self.suspended.pop(session)
        self._ended_in_turn += 1 + self._weight(session)
        if index is None or session.status.closed:
            self._unsubscribe_everywhere(session)
        else:
            notice = RightsChanged(self.end_all(session))
            self._delivery.add_event((session,), session.encoding.notice(notice), index)
        session.watches.advance(self.tracker.sequence)

    def end_turn(self) -> None:
        """Finish a reactor iteration: remove postponed subscriptions until about ``AT_ONCE`` have
        been removed in this iteration, and then reset that count."""
        while self.suspended and self._ended_in_turn < AT_ONCE:
            self.finish_end(next(iter(self.suspended)))
        self._ended_in_turn = 0

    def open_window(self, session: Session, database: StoredDatabase, selection: Selection) -> None:
        """Subscribe a session of the JSON dialect to a live query. Doing so again has no effect.

        :raise CommandError: if the session or its user has reached the limit of live queries.
        """
        name = selection.query.name
        scope = session.watches.read_scope
        self._subscribe_to_window(session, database, name)
        topic = self._windows.get((database, name, scope))
        if topic is not None and topic.group.sorted_index is not selection.sorted_index:
            # This live query uses an index that was evicted. Its watchers were closed but are not
            # all removed yet, so start a new live query on the new index.
            self._close_window(topic)
            topic.sessions = {}
            topic = None
        if topic is None:
            sessions = database.watchers[name][scope]
            prefix = common_prefix(selection.ranges) if selection.ranges else END
            group = self.groups.open(selection.sorted_index, prefix)
            topic = WindowTopic(sessions, Window(database, selection), group)
            self._windows[database, name, scope] = topic
            group.topics[topic] = None
            self._memory.charge(None, topic.window.growth())
        if name not in session.watches.windows:
            session.watches.attach_window(name, topic)

    def open_result(
        self, session: Session, database: StoredDatabase, result: QueryResult
    ) -> ResultTopic:
        """Subscribe a session to the result of a query function, which counts as a live query.

        :param result: a new result. It is used unless one with the same key exists.
        :raise CommandError: if the session or its user has reached the limit of live queries.
        """
        self._subscribe_to_window(session, database, result.name)
        if result.name not in session.watches.results:
            result = self.results.setdefault(result.key, result)
            session.watches.attach_result(result.name, result.add(session))
            self.resize(result)
        return session.watches.results[result.name]

    def _subscribe_to_window(self, session: Session, database: StoredDatabase, name: bytes) -> None:
        if name in session.watches.windows:
            return
        if len(session.watches.windows) >= self._most_windows:
            text = b"too many live queries: the limit is %d" % self._most_windows
            raise CommandError(text, ErrorKind.TOO_LARGE)
        visitor = _visitor(database, session.identity.principal)
        count = self._visitor_windows.get(visitor, 0) if visitor else 0
        if count >= self._most_of_visitor:
            text = b"too many live queries: the limit is %d for a user" % self._most_of_visitor
            raise CommandError(text, ErrorKind.TOO_LARGE)
        self.subscribe(session, database, name)
        if visitor is not None:
            self._visitor_windows[visitor] = count + 1

    def _close_window(self, topic: WindowTopic) -> None:
        self._memory.charge(None, -topic.window.size)
        del topic.group.topics[topic]
        self.groups.close_if_unused(topic.group)

    def _leave_result(self, session: Session, topic: ResultTopic) -> None:
        result = topic.result
        result.remove(session, topic)
        self.resize(result)
        if not result.topics:
            del self.results[result.key]
            self.closed_results.append(result)

    def refresh(self, topic: LiveTopic) -> None:
        """Bring the result of a live query up to date, and count the memory that it has gained."""
        self._memory.charge(None, topic.refresh())

    def follow(self, result: QueryResult, reads: ReadSet) -> None:
        """Replace the read set of a query function's result."""
        for new_owner in result.follow(reads, self.groups):
            self.resize(new_owner)

    def resize(self, result: QueryResult) -> None:
        """Count the memory of a query function's result again, after it has changed."""
        self._memory.charge(None, result.resize())

    def unsubscribe(self, session: Session, database: StoredDatabase, key: bytes) -> None:
        """End a subscription, if there is one."""
        keys = session.watches.watching.get(database)
        if keys is None or key not in keys:
            return
        self._memory.charge(session, -EACH - len(key))
        if session.watches.watched_as[database].is_visitor:
            self._release_visitor(session, database, key)
        if key in session.watches.results:
            self._leave_result(session, session.watches.results[key])
        is_window = key in session.watches.windows
        session.watches.remove(database, key)
        self.count -= 1
        self.watchers -= not session.watches.count
        if not keys and session.identity.database is not database:
            session.identity.drop_token(database)
        watchers = database.watchers[key]
        group = session.watches.read_scope if session.speaks_json else session.encoding
        sessions = watchers[group]
        self.backlogs.discard(session, key, sessions, is_window)
        self._charge_sole_watcher(sessions, -SOLE_WATCHER)
        del sessions[session]
        self._charge_sole_watcher(sessions, SOLE_WATCHER)
        shrink_if_sparse(sessions)
        if not sessions:
            del watchers[group]
            if (topic := self._windows.pop((database, key, group), None)) is not None:
                self._close_window(topic)
        if not watchers:
            del database.watchers[key]
            if key.endswith(b"*"):
                database.pattern_lengths.adjust(key[:-1], -1)

    def _release_visitor(self, session: Session, database: StoredDatabase, name: bytes) -> None:
        if _is_partial(name):
            self._count_partial(session, database, name, -1)
        self.rights.release(session, name)
        visitor = _visitor(database, session.watches.watched_as[database])
        if visitor is not None and name in session.watches.windows:
            adjust_count(self._visitor_windows, visitor, -1)

    def unsubscribe_all(self, session: Session, database: StoredDatabase) -> None:
        """End all subscriptions of a session to one database, and stop awaiting rights."""
        self.rights.stop_awaiting(session)
        for key in tuple(session.watches.watching.get(database, ())):
            self.unsubscribe(session, database, key)

    def unsubscribe_in_steps(self, session: Session, database: StoredDatabase) -> Iterator[None]:
        """End all subscriptions of a session to one database, ``AT_ONCE`` in each step."""
        self.rights.stop_awaiting(session)
        for count, key in enumerate(tuple(session.watches.watching.get(database, ())), 1):
            self.unsubscribe(session, database, key)
            if count % AT_ONCE == 0:
                yield None

    def _charge_queue(self, session: Session | None, size: int) -> None:
        """Count the bytes of keys that wait for one lagging session, or for several."""
        self._queued += size
        self._memory.charge(session, size)

    @contextmanager
    def adding(
        self, session: Session, database: StoredDatabase, names: list[bytes]
    ) -> Iterator[list[bytes]]:
        """Keep all subscriptions that a ``with`` block adds, or none. Yield the new ``names``.

        :raise CommandError: if there is no memory for them.
        """
        watched = session.watches.watching.get(database, ())
        new = [name for name in names if name not in watched]
        before = self.total
        try:
            yield new
            if new and not self._find_room(session, self.total - before):
                self._report_refusal(session)
                raise CommandError(_FULL, ErrorKind.TOO_LARGE, limit=ALREADY_LOGGED)
        except CommandError:
            for name in new:
                self.unsubscribe(session, database, name)
            raise

    def _admitted(self) -> int:
        """Return the total up to which new watches are accepted."""
        # A refusal is final for the client, so the queues of a short burst must not cause one.
        return self.limit * ADMITTED_PERCENT // 100 + self._queued

    def _find_room(self, session: Session, added: int) -> bool:
        """Return whether the bytes that a session has added fit, perhaps after closing others."""
        admitted = self._admitted()
        if added <= 0 or self.total <= admitted:
            return True
        if self._seconds() >= self._refused_until:
            self._refused.clear()
            self._refused_until = self._seconds() + SEARCH_SECONDS
        if user_of(session) in self._refused:
            return False
        sizes, total = self._open_sizes()
        if total <= admitted:
            return True
        displaced = displaced_by(session, sizes, min(added, total - admitted), self.limit)
        for other in displaced:
            self._close(other, sizes[other])
        if not displaced:
            self._refused.add(user_of(session))
        return bool(displaced)

    def _report_refusal(self, session: Session) -> None:
        self._counters.watches_refused += 1
        if count := self._refusal_log.add(self._seconds()):
            _logger.warn(
                "watches refused as all together may take {limit} bytes (watch less, or add memory"
                " or nodes; see NUN_TOTAL_MEMORY): {count}, the last one from {peer}",
                limit=self.limit,
                count=count,
                peer=session.identity.peer,
            )

    def enforce_limit(self) -> None:
        """Close sessions until the memory of all subscriptions is within its limit."""
        if self.total <= self.minimum or self.total <= self.limit:
            return
        sizes, total = self._open_sizes()
        if total > self.limit:
            for session in victims(sizes, total, self.limit, owner_of):
                self._close(session, sizes[session])

    def _open_sizes(self) -> tuple[dict[Session, int], int]:
        """Return the bytes of each session and their total, without the sessions that are closed or
        revoked, because those are about to release their memory."""
        share_of = self.backlogs.share_of
        sizes = {session: _held_by(session) + share_of(session) for session in self._memory.holders}
        closed = [
            sizes.pop(session)
            for session in self._memory.holders
            if session.status.revoked or session.status.closed
        ]
        return sizes, self.total - sum(closed)

    def end_watches_of(self, sorted_index: SortedIndex) -> None:
        """End the watches of the sessions that use an index which can no longer be read, before
        any further change is sent. Their clients watch again, and wait or get an error."""
        self.unreadable_indexes[sorted_index] = None

    def close_watchers_of(self, sorted_index: SortedIndex) -> None:
        """Close the sessions with a live query on a sorted index, so that it can be dropped."""
        for session in abandon_index(sorted_index):
            if session.status.revoked or session.status.closed:
                continue
            # Visitors can cause evictions at will, so log only the first one.
            if not self._has_logged_eviction:
                self._has_logged_eviction = True
                _logger.warn(
                    "closed {peer}, because its index was evicted to make room for another; see"
                    " which live queries visitors make, or spread them over more nodes. The metric"
                    " connections_closed counts further ones",
                    peer=session.identity.peer,
                )
            self._abort(session)

    def _close(self, session: Session, size: int) -> None:
        # Visitors can reach this limit at will, so for them log only the first time.
        if session.identity.account is None or not self._has_logged_limit:
            self._has_logged_limit = True
            _logger.warn(
                "closed {peer}: its {count} watches take {size} bytes, and all together may take"
                " {limit}; see what its address watches, or raise NUN_MAX_CONNECTIONS. The metric"
                " connections_closed counts further ones",
                peer=session.identity.peer,
                count=session.watches.count,
                size=size,
                limit=self.limit,
            )
        self._abort(session)

    def _abort(self, session: Session) -> None:
        self._counters.watches_closed += 1
        session.status.revoke()
        session.input.clear()
        self.release(session)
        session.connection.abort("watches")


def abandon_index(sorted_index: SortedIndex) -> list[Session]:
    """Invalidate the results that have read an index, and return the sessions that use it."""
    # The removal of the sessions may be postponed, and a new subscriber must not trust these.
    for result in _results_on(sorted_index):
        result.invalidate()
    return list(dict.fromkeys(watchers_of_index(sorted_index)))


def watchers_of_index(sorted_index: SortedIndex) -> list[Session]:
    """Return the sessions that watch a live query on a sorted index. A session appears once for
    each such live query."""
    topics: list[LiveTopic] = [
        topic for group in _groups_on(sorted_index) for topic in group.topics
    ]
    for result in _results_on(sorted_index):
        topics += result.topics.values()
    return [session for topic in topics for session in topic.sessions]


def _groups_on(sorted_index: SortedIndex) -> list[WindowGroup]:
    return [
        follower
        for followers in sorted_index.followers.values()
        for follower in followers
        if isinstance(follower, WindowGroup)
    ]


def _results_on(sorted_index: SortedIndex) -> dict[QueryResult, None]:
    return {read.result: None for group in _groups_on(sorted_index) for read in group.reads}


def _held_by(session: Session) -> int:
    """Return the bytes of a session's subscriptions, with its share of live query results."""
    windows = session.watches.windows.values()
    return session.watches.size + sum(
        [topic.window.size // len(topic.sessions) for topic in windows if topic.sessions]
    )
