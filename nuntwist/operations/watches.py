"""get, watch and unwatch."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from nuntwist.database.json_values import key_of, members_of, pattern_of
from nuntwist.dialects.classic.replies import NOT_CAUGHT_UP, OK, Reply
from nuntwist.dialects.jsonrpc.parser import Get, Watch
from nuntwist.engine.changes import Changes, encode_entry
from nuntwist.engine.dispatch import Outcome
from nuntwist.engine.history import STEP_KEYS, History, Keys, Patterns, position_of
from nuntwist.engine.journal import Currency
from nuntwist.engine.pipeline import Pipeline
from nuntwist.errors import CommandError, StorageUnavailable
from nuntwist.operations.common import read_entry, selected
from nuntwist.sessions.session import Audience, Session
from nuntwist.values import VALUE

MOST_LISTED: Final = 10_000
"""Entries in one answer to ``get`` with a pattern."""
LONGEST_ANSWER: Final = 256 << 10
"""Bytes after which such an answer ends."""
INTERRUPTED: Final = b"interrupted: the rights or the database have changed meanwhile"


class Reading:
    """The handlers of a node's reads.

    :param call_later: IReactorTime.callLater.
    :param wall: wall time in seconds since 1970.
    """

    def __init__(
        self,
        pipeline: Pipeline,
        changes: Changes,
        call_later: Callable[..., Any],
        wall: Callable[[], float],
    ) -> None:
        self._wall = wall
        self._pipeline = pipeline
        self._journal = pipeline.journal
        self._history = History(pipeline.journal, pipeline.counters)
        self._changes = changes
        self._call_later = call_later

    # -- get -----------------------------------------------------------------------------------

    def get(self, client: Session, request: Get) -> Reply:
        """Read a key."""
        key = key_of(request.key or "")
        if not _audience(client).sees(key, True):
            raise CommandError(b"permission denied")
        entry = read_entry(client, key, self._wall())
        return OK if entry is None else Reply((b"{%b}" % members_of(entry),))

    def list_keys(self, client: Session, request: Get) -> Outcome:
        """Read the keys of a pattern, in order; a large database in slices."""
        database, audience = selected(client), _audience(client)
        patterns = Patterns([self._allowed(audience, request.pattern or "")], audience)
        limit, after = min(request.limit, MOST_LISTED), request.after.encode()
        # Of the beginning, because a key that comes during the search may be missed.
        position = position_of(self._journal, audience, self._journal.index)
        found: list[bytes] = []

        def steps() -> Iterator[None]:
            now = self._wall()
            for keys in patterns.all_keys(database):
                if after:
                    keys = [
                        key for key in keys if (key < after if request.reverse else key > after)
                    ]
                if database.lifetimes.by_key:
                    keys = [key for key in keys if not database.is_overdue(key, now)]
                found.extend(key for key in keys if database.value(key) is not None)
                found.sort(reverse=request.reverse)
                del found[limit + 1 :]
                yield None

        def answer(_: object) -> Reply:
            if client.audience is not audience or client.database is not database:
                raise CommandError(INTERRUPTED)
            entries, size, more = [], 0, len(found) > limit
            for entry in map(database.find, found[:limit]):
                if size > LONGEST_ANSWER:
                    more = True
                elif entry is not None and entry[VALUE] is not None:
                    entries.append(encode_entry(entry))
                    size += len(entries[-1])
            client.needed = self._journal.index
            text = b'{"entries":[%b],"more":%b,"position":"%b"}'
            return Reply((text % (b",".join(entries), _boolean(more), position),))

        if database.key_count() > self._pipeline.limits.keys_at_once:
            return self._pipeline.streams.work(steps()).addCallback(answer)
        return answer(list(steps()))

    def _allowed(self, audience: Audience, text: str) -> bytes:
        """Check a key or pattern to read.

        :raise CommandError: it is none, or the session could read no key of it.
        """
        pattern, longest = pattern_of(text), self._pipeline.limits.key
        if len(pattern) > longest:
            raise CommandError(b"key too long: the limit is %d bytes" % longest)
        if not audience.reaches(pattern):
            raise CommandError(b"permission denied")
        return pattern

    # -- watch ---------------------------------------------------------------------------------

    def watch(self, client: Session, request: Watch) -> Deferred[Reply]:
        """Watch patterns: send what the client lacks, then each change."""
        if not self._history.is_ahead(request.since):
            return self._watch(client, request)

        # The client knows more than this node, so it must not get the older state here. Either
        # this node is behind, or the log has lost the position. A linearizable read tells which.
        def refuse(reason: Failure) -> Deferred[Reply]:
            reason.trap(CommandError)
            raise CommandError(NOT_CAUGHT_UP)

        def watch_later(_: object) -> Deferred[Reply]:
            # The call that has applied the last entry is still running.
            later: Deferred[None] = Deferred()
            self._call_later(0.0, later.callback, None)
            return later.addCallback(lambda _: self._watch(client, request))

        confirmed: Deferred[Any] = self._pipeline.concerns.when_linearizable()
        return confirmed.addCallbacks(watch_later, refuse)

    def _watch(self, client: Session, request: Watch) -> Deferred[Reply]:
        database, audience, journal = selected(client), _audience(client), self._journal
        if journal.currency is not Currency.CURRENT:
            raise CommandError(NOT_CAUGHT_UP)
        wanted = [self._allowed(audience, text) for text in request.patterns]
        self._pipeline.commit()
        self._subscribe(client, wanted)
        patterns, until = Patterns(wanted, audience), journal.index
        since = self._history.find(audience, request.since)
        is_reset = True

        def lacking() -> Keys:
            nonlocal is_reset
            if since is not None:
                found = yield from self._history.changes_since(database, patterns, since, until)
                is_reset = not found
            if is_reset:
                yield from patterns.all_keys(database)

        def answer(is_complete: bool) -> Reply:
            if not is_complete:
                raise CommandError(INTERRUPTED)
            client.needed = journal.index
            position = position_of(journal, audience, journal.index)
            return Reply((b'{"position":"%b","reset":%b}' % (position, _boolean(is_reset)),))

        written = None
        if since is not None and journal.durable < until:
            written = journal.when(lambda: journal.durable >= until)
            # A full sync closes the session.
            written.addErrback(lambda reason: reason.trap(StorageUnavailable))
        are_few = since is not None or not patterns.prefixes or database.key_count() < STEP_KEYS
        return self._changes.send(client, lacking(), written, are_few).addCallback(answer)

    def _subscribe(self, client: Session, patterns: list[bytes]) -> None:
        """Subscribe to all patterns, or to none.

        :raise CommandError: there are too many watches.
        """
        database = selected(client)
        new = [one for one in patterns if one not in client.watching.get(database, ())]
        try:
            for pattern in new:
                self._pipeline.subscriptions.subscribe(client, database, pattern)
            if not self._pipeline.subscriptions.make_room() or client.revoked:
                raise CommandError(b"too many watches of all connections together")
        except CommandError:
            for pattern in new:
                self._pipeline.subscriptions.unsubscribe(client, database, pattern)
            raise

    def unwatch(self, client: Session, request: Watch) -> Reply:
        """End watches."""
        for pattern in [pattern_of(text) for text in request.patterns]:
            self._pipeline.subscriptions.unsubscribe(client, selected(client), pattern)
        return OK


def _audience(client: Session) -> Audience:
    assert client.audience is not None
    return client.audience


def _boolean(value: bool) -> bytes:
    return b"true" if value else b"false"
