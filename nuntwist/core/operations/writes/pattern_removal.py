"""Handles a visitor's request to remove the keys that match a pattern: chooses the keys, and
charges the user's rate limits."""

from typing import Final

from twisted.internet.defer import Deferred

from nuntwist.core.protocol.calls.requests import MAX_WRITES
from nuntwist.core.sessions.session import Session
from nuntwist.core.watches.index_cache import IndexCache
from nuntwist.errors import SORTING, CommandError, Error, ErrorKind
from nuntwist.model.access.rules.definitions import Rate, ranges_of
from nuntwist.model.access.rules.rate_limits import TokenBuckets
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy, rule_error
from nuntwist.model.queries.query import IndexQuery
from nuntwist.model.ranges import intersection, matched_by

MAX_SCANNED: Final = 2 * MAX_WRITES
"""The maximum number of keys that one request scans directly, including those that match no key
template of the rules. Beyond that, the request uses a query index."""
MAX_REFUSED_KEYS: Final = Rate(2 * MAX_WRITES, 60, f"{2 * MAX_WRITES}/minute")
"""A per-user rate limit on the number of keys in refused removals. A removal counts as one request
for the ``rate`` limit, however many keys it checks. A refused removal leaves its keys in place, so
without this limit a user could make the node check them again and again."""
_BUILDING: Final = Error(
    ErrorKind.UNAVAILABLE,
    b"the node is building an index for this pattern: try again soon",
    retry=True,
)


def keys_to_remove(
    session: Session,
    policy: VisitorPolicy,
    pattern: bytes,
    indexes: IndexCache,
    buckets: TokenBuckets,
) -> list[bytes]:
    """Authorise a visitor's removal of a pattern, charge its rate limits, and find the keys.

    :return: the first ``MAX_WRITES + 1`` keys that match both the pattern and a key template of the
        rules.
    :raise CommandError: if the removal is not allowed, is over a limit, or must be repeated later.
    """
    database = policy.database
    rules = policy.rules
    visitor = policy.principal
    if indexes.when_sorted(database) is not None:
        raise CommandError(SORTING)
    try:
        reached = policy.check_removal(pattern)
    except CommandError as error:
        buckets.spend_refused(database.number, rules, visitor, error.error, len(pattern))
        raise
    sizes = [(rule, 0 if place else len(pattern)) for place, rule in enumerate(reached)]
    buckets.spend_writes(database, rules, visitor, sizes)
    ranges = intersection(ranges_of(reached), matched_by(pattern))
    scanned = database.key_index.scan(ranges, MAX_SCANNED)
    keys = list(filter(rules.match, scanned))
    if len(keys) > MAX_WRITES or len(scanned) < MAX_SCANNED:
        return keys[: MAX_WRITES + 1]
    # The scan stopped early among keys that match no key template of the rules, and any number of
    # those may follow. Use the query index for visitors instead: it omits such keys, and is built
    # in the background within a budget.
    selection = indexes.select(session, database, IndexQuery(b"", pattern))
    if isinstance(selection, Deferred):
        # The index is built in the background. Ignore the failure of a build that exceeds a limit,
        # because the retry of this request gets the same error.
        selection.addErrback(lambda failure: failure.trap(CommandError))
        raise CommandError(_BUILDING)
    return selection.names(MAX_WRITES + 1)


def spend_refused_keys(
    policy: VisitorPolicy, keys: list[bytes], buckets: TokenBuckets, dry_run: bool = False
) -> None:
    """Charge the keys of a refused removal to ``MAX_REFUSED_KEYS``.

    :param dry_run: if true, only check that the limit has room for them.
    :raise CommandError: if it has no room.
    """
    name = "refused", policy.database.number, policy.principal.user
    if keys and (lack := buckets.spend({name: (MAX_REFUSED_KEYS, len(keys))}, dry_run)):
        rule = policy.rules.of_key(keys[0])
        reason = f"the limit for the keys of refused removals is {MAX_REFUSED_KEYS.text}"
        error = rule_error(rule, "delete", reason, ErrorKind.RATE_LIMITED, retry_after_ms=lack[1])
        raise CommandError(error)
