"""The operations that start and cancel watches.

A classic watch sends only future changes. A watch in the JSON dialect first sends everything that
the client has missed since the resume token (``position``) that it passes; after that,
:mod:`nuntwist.core.watches.send_changes` sends each new change.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from nuntwist.base.limits import Limits
from nuntwist.client import mistakes
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.operations import prefix_mistakes
from nuntwist.core.operations.common import selected
from nuntwist.core.operations.reads import ban_keys, check_pattern, check_query, has_had_rights
from nuntwist.core.operations.wildcards import refuse_watched_wildcard
from nuntwist.core.pipeline.batches import Batches
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.results import Watching
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.query_results import QueryResult
from nuntwist.core.sessions.session import Session
from nuntwist.core.sessions.subscriptions import AT_ONCE, Subscriptions
from nuntwist.core.sessions.watch_rights import WatchRight
from nuntwist.core.watches.index_cache import IndexCache
from nuntwist.core.watches.resume import STEP_KEYS, ChangeHistory, Keys, Patterns, position_of
from nuntwist.core.watches.send_changes import ChangeSender
from nuntwist.errors import (
    UNCOMMITTED,
    CommandError,
    Error,
    ErrorKind,
    StorageUnavailable,
    shorten,
)
from nuntwist.model.access.policy import Action
from nuntwist.model.access.rules.definitions import KeyRule, ranges_of
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.json_values import check_length
from nuntwist.model.queries.query import IndexQuery
from nuntwist.model.ranges import intersection

MAX_VISITOR_PATTERNS: Final = 100
"""The maximum number of patterns in one watch request of a visitor. It is limited because the
access rules are evaluated for all of them without a pause. If such a request is refused, clients
request each pattern separately."""
INTERRUPTED: Final = Error(
    ErrorKind.UNAVAILABLE, b"the rights or the database have changed meanwhile", retry=True
)


@dataclass(eq=False)
class Watches:
    """The operations on the subscriptions of a session."""

    subscriptions: Subscriptions
    changes: ChangeSender
    history: ChangeHistory
    indexes: IndexCache
    journal: Journal
    node_state: NodeState
    scheduler: Scheduler
    batches: Batches
    limits: Limits

    @operation(Needs.DATABASE, Action.READ, sets_index=True)
    def watch(self, session: Session, key: bytes) -> None:
        """Start a watch in NunDB's classic protocol: from now on, send the session each change of a
        key, or of all keys with a prefix if the key ends in ``*``."""
        _refuse_other_pattern(b"watch", key)
        # A key above the length limit may exist from an import, and can still be watched.
        if selected(session).value(key) is None:
            check_length(self.limits, key)
        self._subscribe(session, [key])

    @operation(Needs.DATABASE, waits=True, sets_index=True)
    def watch_json(
        self, session: Session, wanted: list[bytes] | IndexQuery, since: str
    ) -> Watching | Deferred[Watching]:
        """Start a JSON-dialect watch: send the changes that the client has missed, then new ones.

        :param wanted: patterns, or a live query.
        :param since: the resume token, which marks the point in the log up to which the client has
            all changes of these patterns; empty if it has no earlier state.
        :raise CommandError: if the watch is forbidden or exceeds a limit.
        """
        is_visitor = session.identity.principal.is_visitor
        if is_visitor and isinstance(wanted, list) and len(wanted) > MAX_VISITOR_PATTERNS:
            text = b"a visitor may watch at most %d patterns with one request: send several"
            raise CommandError(text % MAX_VISITOR_PATTERNS, ErrorKind.TOO_LARGE)
        return self.when_reached(session, since, lambda: self._watch(session, wanted, since))

    def when_reached(
        self, session: Session, since: str, start: Callable[[], Watching | Deferred[Watching]]
    ) -> Watching | Deferred[Watching]:
        """Start a watch as soon as this node has reached the client's resume token ``since``."""
        if not self.history.is_ahead(since):
            return start()

        # The client's resume token is ahead of this node's log, and the client must not be sent
        # older state. Either this node lags, or the entries that the client saw were lost from the
        # log. Waiting until this node is up to date, as for a linearizable read, distinguishes the
        # two cases.
        def refuse(reason: Failure) -> Deferred[Watching]:
            reason.trap(CommandError)
            raise CommandError(self.node_state.stale_error)

        # Continue in a later reactor iteration, after the call that applies the last log entry.
        confirmed = self.scheduler.in_turn(session, self.batches.concerns.when_linearizable())
        return confirmed.addCallbacks(lambda _: start(), refuse)

    @contextmanager
    def awaiting_if_refused(self, session: Session, right: WatchRight) -> Iterator[None]:
        """Monitor a right if the check in a ``with`` block forbids it, so that the session is
        notified when the right is granted."""
        try:
            yield
        except CommandError as refusal:
            if refusal.error.kind is ErrorKind.FORBIDDEN:
                self.changes.notifications.review(session)
                self.subscriptions.finish_end(session)
                self.subscriptions.await_right(session, right)
            raise

    def _check_current(self) -> None:
        if not self.node_state.is_current:
            raise CommandError(self.node_state.stale_error)
        if self.node_state.commits_stalled:
            raise CommandError(UNCOMMITTED)

    def _send_pending(self, session: Session) -> None:
        """Send pending changes, or a new watch would report changes from before it began."""
        self.batches.commit()
        self.subscriptions.finish_end(session)
        self.changes.update(session)

    def _watch(
        self, session: Session, wanted: list[bytes] | IndexQuery, position: str
    ) -> Watching | Deferred[Watching]:
        self._check_current()
        policy = session.identity.policy
        for pattern in [wanted.pattern] if isinstance(wanted, IndexQuery) else wanted:
            if mistakes.is_enabled():
                prefix_mistakes.check_pattern(selected(session), pattern)
            refuse_watched_wildcard(selected(session), policy, pattern, resumes=bool(position))
        if isinstance(wanted, IndexQuery):
            with self.awaiting_if_refused(session, WatchRight(wanted.pattern)):
                check_query(self.limits, session, wanted)
        else:
            for pattern in wanted:
                with self.awaiting_if_refused(session, WatchRight(pattern)):
                    check_pattern(self.limits, session, pattern)
        self._send_pending(session)
        if wanted:
            session.begin_flow_control()
        if isinstance(wanted, IndexQuery):
            return self._watch_query(session, wanted)
        finished = self.changes.catch_up.finish_before(session, wanted)
        if finished is None:
            return self._watch_patterns(session, wanted, position)

        def start(is_complete: bool) -> Watching | Deferred[Watching]:
            if not is_complete:
                raise CommandError(INTERRUPTED)
            return self._watch(session, wanted, position)

        return finished.addCallback(start)

    def _watch_query(self, session: Session, query: IndexQuery) -> Watching | Deferred[Watching]:
        database = selected(session)
        selection = self.indexes.select(session, database, query)
        if isinstance(selection, Deferred):
            return selection.addCallback(lambda _: self._watch(session, query, ""))
        with self.subscriptions.adding(session, database, [query.name]):
            self.subscriptions.open_window(session, database, selection)
            self.subscriptions.rights.hold(session, query.name, WatchRight(query.pattern))
        return self._send_window(session, query.name, [query.pattern], is_reset=True)

    def open_result(
        self, session: Session, result: QueryResult, shared: bytes | None
    ) -> Deferred[None] | None:
        """Subscribe a session, whose rights have been checked, to the result of a query function.

        :param shared: the pattern that a subscriber of a shared query must be allowed to list.
        :return: None if :meth:`send_result` must follow now. If an index has to be built first,
            there is no subscription yet, and the Deferred fires when the caller can start again.
        :raise CommandError: if the node is not current, or a limit is exceeded.
        """
        database = selected(session)
        self._check_current()
        self._send_pending(session)
        session.begin_flow_control()
        subscriptions = self.subscriptions
        with subscriptions.adding(session, database, [result.name]):
            topic = subscriptions.open_result(session, database, result)
            subscriptions.rights.hold(session, result.name, WatchRight(shared, result.function))
            index_built = self.changes.reruns.run_for_subscriber(session, topic)
            if index_built is not None:
                self.unwatch(session, result.name)
            elif session not in self.changes.catch_up.sessions:
                # The run has changed nothing but this result, which `send_result` sends.
                session.watches.advance(max(session.watches.known, subscriptions.tracker.sequence))
        return index_built

    def send_result(
        self, session: Session, name: bytes, since: str, digest: bytes
    ) -> Watching | Deferred[Watching]:
        """Send a new subscriber its first result, or only confirm the ``digest`` that it has."""
        result = session.watches.results[name].result
        scope = session.watches.read_scope
        is_reset = self.history.find(scope, since) is None
        if digest != result.digest or session in self.changes.catch_up.sessions:
            return self._send_window(session, name, [], is_reset)
        watching = self._respond(True, session, is_reset, [], name)
        unchanged = b"{%b}" % result.head(watching.position)
        notifications = self.changes.notifications
        text = notifications.changes(scope, (), [unchanged], has_position=False)
        notifications.write((session,), text)
        return watching

    def _send_window(
        self, session: Session, name: bytes, patterns: list[bytes], is_reset: bool
    ) -> Watching | Deferred[Watching]:
        catch_up = self.changes.catch_up
        if catch_up.send_shared(session, name):
            # The initial result has already been sent. Respond directly, because returning a
            # Deferred would pause the session's input and queue it again.
            return self._respond(True, session, is_reset, patterns, name)
        session.watches.set_loading([name])
        sent = catch_up.send(session, keys=None, ready=None, are_few=True, window=name)
        return sent.addCallback(self._respond, session, is_reset, patterns, name)

    def _watch_patterns(
        self, session: Session, wanted: list[bytes], position: str
    ) -> Deferred[Watching]:
        database = selected(session)
        scope = session.watches.read_scope
        journal = self.journal
        patterns = Patterns(wanted, scope, self.changes.chunks)
        until = journal.index
        since = self.history.find(scope, position)
        bans = None if since is None else ban_keys(session)
        if since is not None and (bans is None or not has_had_rights(session, wanted, since)):
            since = None
        are_few = since is not None or not patterns.prefixes
        if not are_few:
            if (unsorted := self.indexes.when_sorted(database, session)) is not None:
                return unsorted.addCallback(lambda _: self._watch(session, wanted, position))
            # Scan instead of counting: a count makes the sorted list maintain a positional index,
            # which slows down every later insert.
            are_few = len(database.key_index.scan(patterns.ranges(), STEP_KEYS)) < STEP_KEYS
        self._subscribe(session, wanted)
        is_reset = True

        def lacking() -> Keys:
            nonlocal is_reset
            if since is not None and (
                yield from self.history.are_unchanged(database, bans or (), since, until)
            ):
                found = yield from self.history.changes_since(database, patterns, since, until)
                is_reset = not found
            if is_reset:
                yield from patterns.all_keys(database)

        written = None
        if since is not None and journal.durable < until:
            written = journal.when(lambda: journal.durable >= until)
            # Ignore this failure: it happens only when a full sync replaces the log, and that
            # closes the session anyway.
            written.addErrback(lambda reason: reason.trap(StorageUnavailable))
        session.watches.set_loading(set(wanted))
        sent = self.changes.catch_up.send(session, lacking(), written, are_few)
        return sent.addCallback(lambda is_whole: self._respond(is_whole, session, is_reset, wanted))

    def _respond(
        self,
        is_complete: bool,
        session: Session,
        is_reset: bool,
        patterns: list[bytes],
        window: bytes = b"",
    ) -> Watching:
        session.watches.set_loading(())
        if not is_complete:
            raise CommandError(INTERRUPTED)
        index = self.journal.index
        session.output.depend_on(index)
        session.watches.note_watched()
        position = position_of(self.journal, session.watches.read_scope, index)
        return Watching(position, is_reset, window, _node_fields(session, patterns))

    def _subscribe(self, session: Session, patterns: list[bytes]) -> None:
        """Subscribe to all patterns, or to none.

        :raise CommandError: if there are too many watches.
        """
        database = selected(session)
        with self.subscriptions.adding(session, database, patterns) as new:
            for pattern in new:
                self.subscriptions.subscribe(session, database, pattern)
                self.subscriptions.rights.hold(session, pattern, WatchRight(pattern))

    @operation(Needs.DATABASE, reads=False)
    def unwatch(self, session: Session, *patterns: bytes) -> None:
        """Cancel subscriptions."""
        for pattern in patterns:
            if not session.speaks_json:
                _refuse_other_pattern(b"unwatch", pattern)
            self.subscriptions.unsubscribe(session, selected(session), pattern)

    @operation(Needs.DATABASE, waits=True, reads=False)
    def unwatch_all(self, session: Session) -> Deferred[Any] | None:
        """Cancel all subscriptions of a session to its database. If there are many, other requests
        run in between."""
        database = selected(session)
        if len(session.watches.watching.get(database, ())) > AT_ONCE:
            return self.scheduler.work(self.subscriptions.unsubscribe_in_steps(session, database))
        self.subscriptions.unsubscribe_all(session, database)
        return None


def _node_fields(session: Session, patterns: list[bytes]) -> tuple[dict[str, Any], ...]:
    """Describe the fields that the node fills in itself (such as the owner of a value), for each
    key template of the rules that the watched patterns can match."""
    rules = rules_of(selected(session))
    if rules is None or not rules.has_node_fields:
        return ()
    reached: dict[KeyRule | None, None] = {}
    for pattern in patterns:
        if not pattern.endswith(b"*"):
            reached[rules.of_key(pattern)] = None
            continue
        found, _ = rules.reached_by(pattern[:-1])
        # A visitor's watch is accepted only if the user may list all these templates. A permission
        # list may cover only some of them, so leave out the others.
        if not session.identity.principal.is_visitor:
            shown, _ = session.identity.policy.shown_ranges(pattern)
            found = [rule for rule in found if intersection(shown, ranges_of([rule]))]
        reached.update(dict.fromkeys(found))
    return tuple(
        rule.describe_fields(session.identity.principal)
        for rule in reached
        if rule and rule.node_fields
    )


def _refuse_other_pattern(word: bytes, key: bytes) -> None:
    """Refuse a classic watch pattern that is not of the form ``prefix*``. It would be treated as
    the name of one key, and the client would wait for events that never come.

    :raise CommandError: if the key has a ``*`` before its end.
    """
    if b"*" in key[:-1]:
        raise CommandError(word + b" takes a key, or a pattern such as card*: " + shorten(key))
