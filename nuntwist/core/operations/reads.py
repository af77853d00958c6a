"""The operations that read keys: one key, the names of keys, and queries."""

from dataclasses import dataclass
from typing import Final

from msgspec import structs
from twisted.internet.defer import Deferred

from nuntwist.base.clock import IClock
from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import LogEntry
from nuntwist.client import mistakes
from nuntwist.core.commit.journal import Journal
from nuntwist.core.operations import prefix_mistakes
from nuntwist.core.operations.common import depends_on_all, selected
from nuntwist.core.operations.wildcards import refuse_inner_wildcard
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.results import Counted, KeyLifetime, QueryEntries
from nuntwist.core.sessions.session import Session
from nuntwist.core.watches.index_cache import IndexCache
from nuntwist.core.watches.resume import position_of
from nuntwist.errors import KEY_IS_PATTERN, CommandError, ErrorKind
from nuntwist.model.access.policy import Action
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy
from nuntwist.model.database import ALL_USERS, PERMISSION_PREFIX, RULES_KEY, is_secret
from nuntwist.model.json_values import HIDDEN, check_length
from nuntwist.model.queries.field_index import MAX_STRING, sort_key
from nuntwist.model.queries.listing import Listing
from nuntwist.model.queries.query import MAX_IN_WINDOW, IndexQuery
from nuntwist.model.ranges import NEXT

MAX_LISTED: Final = 10_000
"""The maximum number of entries in the result of a query."""
MAX_RESPONSE: Final = 256 << 10
"""The result of a query is truncated once it exceeds this many bytes."""
_MAX_SORT_KEY: Final = len(sort_key("\0" * MAX_STRING))
_EACH: Final = 50
"""The estimated overhead of one entry in a result, in bytes, excluding its key and value."""


@dataclass(eq=False)
class Reads:
    """The operations that read keys.

    If an operation needs a sorted index that is still being built, it waits and then restarts,
    because the session's rights or database may have changed meanwhile.
    """

    journal: Journal
    indexes: IndexCache
    limits: Limits
    clock: IClock

    @operation(Needs.DATABASE, Action.READ, sets_index=True)
    def get(self, session: Session, key: bytes) -> LogEntry | None:
        """Read a key; None if it has no value or has expired."""
        database = selected(session)
        entry = database.find(key)
        if entry is None:
            return None
        # Hold back the response until clients may see this write or removal.
        session.output.depend_on(entry.index)
        if entry.value is None or database.is_overdue(key, self.clock.wall()):
            return None
        return structs.replace(entry, value=HIDDEN) if is_secret(key) else entry

    @operation(Needs.DATABASE, Action.READ, sets_index=True)
    def get_json(self, session: Session, key: bytes) -> LogEntry | None:
        """Read a key for the JSON dialect, which refuses a pattern in its place."""
        entry = self.get(session, key)
        if entry is None and key.endswith(b"*"):
            raise CommandError(KEY_IS_PATTERN)
        return entry

    @operation(Needs.DATABASE, Action.READ, sets_index=True)
    def lifetime(self, session: Session, key: bytes) -> KeyLifetime:
        """Return when a key expires, and whether it is ephemeral."""
        database = selected(session)
        depends_on_all(session, database)
        found = database.lifetimes.of(self.get_json(session, key))
        expires = found.expires / 1000.0 if found and found.expires else None
        return KeyLifetime(expires, bool(found and found.owner))

    @operation(Needs.DATABASE, waits=True, sets_index=True)
    def keys(
        self, session: Session, pattern: bytes
    ) -> list[bytes] | Listing | Deferred[list[bytes] | Listing]:
        """List the names of matching keys in sorted order. A long result is returned as a
        ``Listing``, which produces the names in batches."""
        database = selected(session)
        policy = session.identity.policy
        now = self.clock.wall()
        if (unsorted := self.indexes.when_sorted(database, session)) is not None:
            return unsorted.addCallback(lambda _: self.keys(session, pattern))

        def is_listed(key: bytes) -> bool:
            return policy.allows(Action.LIST, key) and not database.is_overdue(key, now)

        listed = is_listed if policy.text is not None or database.lifetimes.by_key else None
        listing = Listing(database, pattern, policy.admin, listed)
        keys = listing.at_once(self.limits.keys_at_once)
        if keys is None:
            return listing
        depends_on_all(session, database)
        return keys

    @operation(Needs.DATABASE, waits=True, sets_index=True)
    def query(
        self, session: Session, query: IndexQuery
    ) -> QueryEntries | Counted | Deferred[QueryEntries | Counted]:
        """Read or count the entries that match a query."""
        database = selected(session)
        now = self.clock.wall()
        if mistakes.is_enabled():
            prefix_mistakes.check_pattern(database, query.pattern)
        if not query.after:
            refuse_inner_wildcard(database, session.identity.policy, query.pattern)
        check_query(self.limits, session, query)
        selection = self.indexes.select(session, database, query)
        if isinstance(selection, Deferred):
            return selection.addCallback(lambda _: self.query(session, query))
        session.output.depend_on(self.journal.index)
        position = position_of(self.journal, session.watches.read_scope, self.journal.index)
        if query.count:
            return Counted(selection.count(), position)
        limit = min(query.limit, MAX_IN_WINDOW if query.shallow else MAX_LISTED)
        names = selection.names(limit + 1)
        size = 0
        taken = 0
        entries: list[LogEntry] = []
        levels: list[tuple[bytes, int]] = []
        while taken < min(limit, len(names)) and size <= MAX_RESPONSE:
            name = names[taken]
            taken = taken + 1
            entry = database.find(selection.sorted_index.key_of(name))
            if selection.is_level(name):
                levels.append((name, selection.count(name)))
                size += _EACH + len(name)
            elif entry is not None and not database.is_overdue(entry.key, now):
                entries.append(entry)
                size += _EACH + len(entry.key) + len(entry.value or b"")
        last = names[taken - 1] if taken < len(names) else None
        return QueryEntries(entries, levels, last, position)


def check_pattern(limits: Limits, session: Session, pattern: bytes) -> None:
    """Raise CommandError if a pattern is too long, or the session may not list it."""
    check_length(limits, pattern)
    session.identity.policy.check(Action.LIST, pattern)


def check_query(limits: Limits, session: Session, query: IndexQuery) -> None:
    """Check the pattern of a query, and refuse a bound that is longer than a key may be.

    :raise CommandError: if the query is refused.
    """
    check_pattern(limits, session, query.pattern)
    if query.field is not None:
        # The parser has checked `low` and `high`. The cursor is a sort key followed by a key.
        longest = len(query.after) - _MAX_SORT_KEY
    else:
        # An imported key may exceed the length limit. Exempt a cursor that is an existing key, so
        # that clients can page past such a key.
        is_key = selected(session).value(query.after.removeprefix(query.wanted)) is not None
        after = b"" if is_key else query.after
        longest = max(len(query.low), len(query.high.removesuffix(NEXT)), len(after))
    if longest - len(query.wanted) > limits.key:
        text = b"a bound of a query may be as long as a key: the limit is %d bytes" % limits.key
        raise CommandError(text, ErrorKind.TOO_LARGE)


def has_had_rights(session: Session, patterns: list[bytes], since: int) -> bool:
    """Whether a session has certainly been allowed to read the given patterns ever since the log
    index ``since``.

    If not, the session must not resume from that index: it would learn the names of keys that were
    removed while it could not see them.
    """
    principal = session.identity.principal
    policy = session.identity.policy
    if principal.admin or principal.rights is not None:
        # An admin may see everything. For a signed token, the watch's resume token contains a
        # checksum of the permission list, so it is accepted only if the rights are unchanged.
        return True
    source = (
        RULES_KEY if principal.is_visitor else PERMISSION_PREFIX + (principal.user or ALL_USERS)
    )
    entry = selected(session).find(source)
    if entry is not None and entry.index > since:
        return False
    return not isinstance(policy, VisitorPolicy) or policy.has_allowed(patterns, since)


def ban_keys(session: Session) -> list[bytes] | None:
    """Return the keys and patterns that decide whether the session's user is banned.

    A watch may resume only if none of them has changed since its resume token, because the user may
    have been banned meanwhile. None means that the watch must not resume at all.
    """
    policy = session.identity.policy
    try:
        return policy.ban_keys() if isinstance(policy, VisitorPolicy) else []
    except CommandError:
        return None
