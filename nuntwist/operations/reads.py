"""The operations that read keys: one key, the names of keys, and the entries of a pattern."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import Deferred

from nuntwist.access.policy import Action
from nuntwist.calls.call import Needs, operation
from nuntwist.calls.results import Entries
from nuntwist.database.database import is_secret, shown
from nuntwist.database.json_values import HIDDEN
from nuntwist.database.limits import Limits
from nuntwist.database.listing import Listing
from nuntwist.database.patterns import matching
from nuntwist.engine.history import Patterns, position_of
from nuntwist.engine.journal import Journal
from nuntwist.engine.scheduler import Scheduler
from nuntwist.errors import CommandError, Error, ErrorKind
from nuntwist.operations.common import depends_on_all, selected
from nuntwist.sessions.session import Audience, Session
from nuntwist.values import INDEX, KEY, VALUE, Op

MOST_LISTED: Final = 10_000
"""Entries in one answer to ``get`` with a pattern."""
LONGEST_ANSWER: Final = 256 << 10
"""Bytes after which such an answer ends."""
_EACH: Final = 50
"""Bytes of an entry in it, beside its key and its value."""
INTERRUPTED: Final = Error(
    ErrorKind.UNAVAILABLE, b"the rights or the database have changed meanwhile", retry=True
)


@dataclass(eq=False)
class Reads:
    """The operations that read keys.

    :param wall: wall time in seconds since 1970.
    """

    journal: Journal
    scheduler: Scheduler
    limits: Limits
    wall: Callable[[], float]

    @operation(Needs.DATABASE, Action.READ)
    def get(self, client: Session, key: bytes) -> Op | None:
        """Read a key; None if it has no value, or if its TTL is over."""
        database = selected(client)
        entry = database.find(key)
        if entry is None:
            return None
        # The answer waits until the entry, or its removal, is visible.
        client.needed = max(client.needed, entry[INDEX])
        if entry[VALUE] is None or database.is_overdue(key, self.wall()):
            return None
        return (HIDDEN, *entry[1:]) if is_secret(key) else entry

    @operation(Needs.DATABASE, waits=True)
    def keys(self, client: Session, pattern: bytes) -> list[bytes] | Listing:
        """List the names of keys, sorted; a large database in slices."""
        database, policy, now = selected(client), client.policy, self.wall()

        def is_listed(key: bytes) -> bool:
            return policy.allows(Action.LIST, key) and not database.is_overdue(key, now)

        listed = is_listed if policy.text is not None or database.lifetimes.by_key else None
        if database.key_count() > self.limits.keys_at_once:
            return Listing(database, pattern, policy.admin, listed)
        chosen = matching(pattern, shown(database, database.visible_keys(policy.admin)))
        depends_on_all(client, database)
        return sorted(filter(listed, chosen) if listed else chosen)

    @operation(Needs.DATABASE, Action.LIST, waits=True)
    def list_entries(
        self, client: Session, pattern: bytes, limit: int, after: bytes, reverse: bool
    ) -> Entries | Deferred[Entries]:
        """Read the entries of a pattern, in order; a large database in slices.

        :param after: the key after which they begin; empty for the first.
        """
        database, audience, now = selected(client), audience_of(client), self.wall()
        check_length(self.limits, pattern)
        patterns, limit = Patterns([pattern], audience), min(limit, MOST_LISTED)
        # Take the position before scanning; the scan may miss new keys.
        position = position_of(self.journal, audience, self.journal.index)
        found: list[bytes] = []

        def steps() -> Iterator[None]:
            for keys in patterns.all_keys(database):
                if after:
                    keys = [key for key in keys if (key < after if reverse else key > after)]
                if database.lifetimes.by_key:
                    keys = [key for key in keys if not database.is_overdue(key, now)]
                found.extend(key for key in keys if database.value(key) is not None)
                found.sort(reverse=reverse)
                del found[limit + 1 :]
                yield None

        def answer(_: object) -> Entries:
            if client.audience is not audience or client.database is not database:
                raise CommandError(INTERRUPTED)
            entries, size, more = [], 0, len(found) > limit
            for entry in map(database.find, found[:limit]):
                if size > LONGEST_ANSWER:
                    more = True
                elif entry is not None and (value := entry[VALUE]) is not None:
                    entries.append(entry)
                    size += _EACH + len(entry[KEY]) + len(value)
            client.needed = self.journal.index
            return Entries(entries, more, position)

        if database.key_count() > self.limits.keys_at_once:
            return self.scheduler.work(steps()).addCallback(answer)
        return answer(list(steps()))


def audience_of(client: Session) -> Audience:
    """Return the audience of a session of the JSON dialect."""
    assert client.audience is not None
    return client.audience


def check_length(limits: Limits, pattern: bytes) -> None:
    """Refuse a key or pattern that is too long.

    :raise CommandError: if it is.
    """
    if len(pattern) > limits.key:
        raise CommandError(b"key too long: the limit is %d bytes" % limits.key, ErrorKind.TOO_LARGE)
