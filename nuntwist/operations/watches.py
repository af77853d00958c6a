"""The operations that begin and end watches.

A classic watch sends each change from now on. One of the JSON dialect first sends what the client
lacks, by the position that it names; :mod:`nuntwist.watches.send_changes` goes on from there.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from nuntwist.access.policy import Action
from nuntwist.base.limits import Limits
from nuntwist.commit.journal import Currency, Journal
from nuntwist.commit.scheduler import Scheduler
from nuntwist.database.queries.query import Query
from nuntwist.errors import (
    NOT_CAUGHT_UP,
    UNCOMMITTED,
    CommandError,
    Error,
    ErrorKind,
    StorageUnavailable,
    shorten,
)
from nuntwist.operations.common import selected
from nuntwist.operations.reads import (
    audience_of,
    check_length,
    check_pattern,
    check_query,
    has_had_rights,
)
from nuntwist.pipeline.batches import Batches
from nuntwist.protocol.calls.call import Needs, operation
from nuntwist.protocol.calls.results import Watching
from nuntwist.sessions.session import Session
from nuntwist.sessions.subscriptions import AT_ONCE, Subscriptions
from nuntwist.watches.order_cache import OrderCache
from nuntwist.watches.resume import STEP_KEYS, History, Keys, Patterns, position_of
from nuntwist.watches.send_changes import Changes

INTERRUPTED: Final = Error(
    ErrorKind.UNAVAILABLE, b"the rights or the database have changed meanwhile", retry=True
)


@dataclass(eq=False)
class Watches:
    """The operations on the subscriptions of a session."""

    subscriptions: Subscriptions
    changes: Changes
    history: History
    orders: OrderCache
    journal: Journal
    scheduler: Scheduler
    batches: Batches
    limits: Limits

    @operation(Needs.DATABASE, Action.READ)
    def watch(self, client: Session, key: bytes) -> None:
        """Send a classic session each change of a key, or of a prefix with ``*``, from now on."""
        _refuse_other_pattern(b"watch", key)
        # An import may have brought a longer key, which stays in use.
        if selected(client).value(key) is None:
            check_length(self.limits, key)
        self._subscribe(client, [key])

    @operation(Needs.DATABASE, waits=True)
    def watch_json(
        self, client: Session, wanted: list[bytes] | Query, since: str
    ) -> Deferred[Watching]:
        """Send a session of the JSON dialect what it lacks, then each change.

        :param wanted: patterns, or a live query.
        :param since: the position up to which it knows the patterns; empty for none.
        """
        if not self.history.is_ahead(since):
            return self._watch(client, wanted, since)

        # The client knows more than this node, so it must not get the older state here. Either
        # this node is behind, or the log has lost the position. A linearizable read tells which.
        def refuse(reason: Failure) -> Deferred[Watching]:
            reason.trap(CommandError)
            raise CommandError(NOT_CAUGHT_UP)

        # The call that applies the last entry must end first, which waiting for a turn ensures.
        confirmed = self.scheduler.in_turn(client, self.batches.concerns.when_linearizable())
        return confirmed.addCallbacks(lambda _: self._watch(client, wanted, since), refuse)

    def _watch(
        self, client: Session, wanted: list[bytes] | Query, position: str
    ) -> Deferred[Watching]:
        if self.journal.currency is not Currency.CURRENT:
            raise CommandError(NOT_CAUGHT_UP)
        if self.journal.is_stalled:
            raise CommandError(UNCOMMITTED)
        if isinstance(wanted, Query):
            check_query(self.limits, client, wanted)
        else:
            for pattern in wanted:
                check_pattern(self.limits, client, pattern)
        self.batches.commit()
        # A new watch must not bring changes from before its beginning.
        self.changes.update(client)
        if isinstance(wanted, Query):
            return self._watch_query(client, wanted)
        return self._watch_patterns(client, wanted, position)

    def _watch_query(self, client: Session, query: Query) -> Deferred[Watching]:
        database = selected(client)
        selection = self.orders.select(client, database, query)
        if isinstance(selection, Deferred):
            return selection.addCallback(lambda _: self._watch(client, query, ""))
        self.subscriptions.open_window(client, database, selection)
        self.subscriptions.guard(client, query.name, query.pattern)
        self._check_memory(client)
        sent = self.changes.catch_up.send(client, None, None, True, query.name)
        return sent.addCallback(self._answer, client, True, query.name)

    def _watch_patterns(
        self, client: Session, wanted: list[bytes], position: str
    ) -> Deferred[Watching]:
        database, audience, journal = selected(client), audience_of(client), self.journal
        patterns, until = Patterns(wanted, audience), journal.index
        since = self.history.find(audience, position)
        if since is not None and not has_had_rights(client, wanted, since):
            since = None
        are_few = since is not None or not patterns.prefixes
        if not are_few:
            if (unsorted := self.orders.when_sorted(database, client)) is not None:
                return unsorted.addCallback(lambda _: self._watch(client, wanted, position))
            # A count would make the order keep positions, and that slows down each new key.
            are_few = len(database.order.scan(patterns.ranges(), STEP_KEYS)) < STEP_KEYS
        self._subscribe(client, wanted)
        is_reset = True

        def lacking() -> Keys:
            nonlocal is_reset
            if since is not None:
                found = yield from self.history.changes_since(database, patterns, since, until)
                is_reset = not found
            if is_reset:
                yield from patterns.all_keys(database)

        written = None
        if since is not None and journal.durable < until:
            written = journal.when(lambda: journal.durable >= until)
            # A full sync closes the session.
            written.addErrback(lambda reason: reason.trap(StorageUnavailable))
        sent = self.changes.catch_up.send(client, lacking(), written, are_few)
        return sent.addCallback(lambda is_complete: self._answer(is_complete, client, is_reset))

    def _answer(
        self, is_complete: bool, client: Session, is_reset: bool, window: bytes = b""
    ) -> Watching:
        if not is_complete:
            raise CommandError(INTERRUPTED)
        index = client.needed = self.journal.index
        return Watching(position_of(self.journal, audience_of(client), index), is_reset, window)

    def _subscribe(self, client: Session, patterns: list[bytes]) -> None:
        """Subscribe to all patterns, or to none.

        :raise CommandError: if there are too many watches.
        """
        database = selected(client)
        new = [one for one in patterns if one not in client.watching.get(database, ())]
        try:
            for pattern in new:
                self.subscriptions.subscribe(client, database, pattern)
                self.subscriptions.guard(client, pattern, pattern)
        except CommandError:
            self.unwatch(client, *new)
            raise
        self._check_memory(client)

    def _check_memory(self, client: Session) -> None:
        """Make room for the new subscriptions of a session.

        :raise CommandError: if the session itself was closed for that.
        """
        self.subscriptions.make_room()
        if client.revoked:
            text = b"too many watches of all connections together: they may take %d bytes"
            raise CommandError(text % self.limits.watch_total, ErrorKind.TOO_LARGE)

    @operation(Needs.DATABASE, reads=False)
    def unwatch(self, client: Session, *patterns: bytes) -> None:
        """End subscriptions."""
        for pattern in patterns:
            if client.audience is None:
                _refuse_other_pattern(b"unwatch", pattern)
            elif self.changes.catch_up.has_collected(client) and self.subscriptions.is_guarded(
                client, pattern
            ):
                # The keys that were collected for it would be sent without a guard.
                self.changes.notifications.end_watches(client)
            self.subscriptions.unsubscribe(client, selected(client), pattern)

    @operation(Needs.DATABASE, waits=True, reads=False)
    def unwatch_all(self, client: Session) -> Deferred[Any] | None:
        """End all subscriptions of a session to the selected database; many of them in steps."""
        database = selected(client)
        if len(client.watching.get(database, ())) > AT_ONCE:
            return self.scheduler.work(self.subscriptions.unsubscribe_in_steps(client, database))
        self.subscriptions.unsubscribe_all(client, database)
        return None


def _refuse_other_pattern(word: bytes, key: bytes) -> None:
    """Refuse a classic pattern other than ``x*``. It would be taken as the name of one key, and the
    client would wait for events that never come.

    :raise CommandError: if the key has a ``*`` before its end.
    """
    if b"*" in key[:-1]:
        raise CommandError(word + b" takes a key, or a pattern such as card*: " + shorten(key))
