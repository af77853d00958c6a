"""``[auth] growth``: limits the memory that visitors at one IP address add to a database.

Each address has a token bucket of bytes on the primary. A visitor's request is charged the bytes
that it adds to the estimated memory, and is refunded those that it frees. When the node or a back
end removes a key, the bytes return to the address that was charged for it. That covers ephemeral
keys, TTLs, and the updates of a shared text that a back end compacts. Freed memory is returned to
only one bucket, so addresses gain nothing by removing each other's keys. A job that a visitor's
call has scheduled counts as that visitor.
"""

from collections.abc import Iterable
from typing import Final

from msgspec import Struct, structs
from twisted.logger import Logger

from nuntwist.base.clock import IClock
from nuntwist.base.limits import INTERNAL_KEY_MEMORY, KEY_MEMORY
from nuntwist.base.log_throttle import LogThrottle
from nuntwist.base.metrics import Counters
from nuntwist.base.recent import Recent
from nuntwist.core.operations.writes.hooks import ChangeHooks
from nuntwist.core.operations.writes.plan import Author, PlannedChange
from nuntwist.errors import ALREADY_LOGGED, Error, ErrorKind
from nuntwist.model.access.policy import Action
from nuntwist.model.access.rules.definitions import Rate, Rules
from nuntwist.model.access.rules.rate_limits import NEVER_FITS, TokenBuckets
from nuntwist.model.access.rules.visitor_policy import rule_error
from nuntwist.model.database import StoredDatabase

REMEMBERED_KEYS: Final = 50_000
"""The maximum number of keys for which the node remembers which IP address was charged. The key
that was charged longest ago is forgotten first. Its bytes are then refunded only if a visitor
removes it, and not if it expires or a back end removes it."""
LIFETIME_MEMORY: Final = INTERNAL_KEY_MEMORY + 100
"""The estimated memory of the internal record that stores a key's TTL or owning session, in bytes.
The length of the key is not included."""
_READ: Final = Action.READ
_logger = Logger()


def memory_before(database: StoredDatabase, change: PlannedChange) -> int:
    """Return the estimated memory that a key uses before a planned change is applied."""
    if change.old is None:
        return 0
    key = change.key
    size = KEY_MEMORY + len(key) + len(change.old.value or b"")
    return size + LIFETIME_MEMORY + len(key) if key in database.lifetimes.by_key else size


def memory_after(change: PlannedChange) -> int:
    """Return the estimated memory that a key has after a change."""
    if change.value is None:
        return 0
    size = KEY_MEMORY + len(change.key) + len(change.value)
    return size if change.lifetime == (0, b"") else size + LIFETIME_MEMORY + len(change.key)


class Cost(Struct, gc=False):
    """The bytes that one request is charged or refunded under the ``growth`` limit, which caps the
    data that the visitors at one IP address can add.

    :ivar address: the address of the visitor; empty if the author is not limited.
    :ivar is_of_job: whether the request comes from a job that the visitor has caused.
    :ivar total: the bytes to take from the bucket of that address; negative to return them.
    :ivar charges: the keys that make up the total, each with the bytes that can be refunded later.
    :ivar refunds: the keys whose bytes return to the address that was charged for them, each with
        the memory that it frees.
    """

    database: StoredDatabase
    rules: Rules
    rate: Rate
    address: str
    is_of_job: bool = False
    total: int = 0
    charges: list[tuple[bytes, int]] = []
    refunds: list[tuple[bytes, int]] = []


def cost_of(
    author: Author,
    database: StoredDatabase,
    rules: Rules | None,
    changes: Iterable[PlannedChange],
    hooks: ChangeHooks,
) -> Cost | None:
    """Compute what planned changes are charged or refunded under the ``growth`` limit (on the data
    that one IP address adds); None if they do not affect it."""
    if rules is None or rules.growth is None:
        return None
    address = author.charged_address
    cost = Cost(database, rules, rate=rules.growth, address=address)
    cost.is_of_job = not author.principal.is_visitor
    for change in changes:
        if not address:
            if change.value is None:
                cost.refunds.append((change.key, memory_before(database, change)))
            continue
        if extra := hooks.extra_memory(database, change):
            # These bytes stay when the key is removed, so they are not refundable.
            cost.charges.append((change.key, 0))
            cost.total += extra
        before = memory_before(database, change)
        if before and not author.policy.allows(_READ, change.key):
            # If the user may not read the key, charge the write as if the key were new. Otherwise
            # `retry_after_ms` in a refusal would reveal the size of the old value.
            cost.refunds.append((change.key, before))
            before = 0
        if added := memory_after(change) - before:
            cost.charges.append((change.key, added))
            cost.total += added
    return cost if cost.charges or cost.refunds else None


class GrowthLimit:
    """Enforces ``[auth] growth`` with a token bucket of bytes for each database and IP address."""

    def __init__(self, clock: IClock, counters: Counters, buckets: int) -> None:
        self._clock = clock
        self._counters = counters
        # These token buckets are stored apart from those of the `rate` limit, which are per user.
        # In a shared table of limited size, an address could create users until its own bucket is
        # evicted, and so reset it.
        self._buckets = TokenBuckets(clock, buckets)
        # For each key, the IP address that was charged and the number of bytes. The table is
        # indexed by a hash of the database and the key, because keys may be long.
        self._charged = Recent[int, tuple[str, int]](min(REMEMBERED_KEYS, buckets))
        self._refusal_log = LogThrottle()

    def refusal(self, cost: Cost) -> Error | None:
        """Return an error if a request would add more bytes than its IP address may still add.
        Nothing is charged."""
        if cost.total <= 0:
            return None
        wait = self._buckets.wait((cost.database.number, cost.address), cost.rate, cost.total)
        if not wait:
            return None
        self._report(cost)
        rule = cost.rules.of_key(next(key for key, added in cost.charges if added >= 0))
        reason = f"the growth for the visitors of one address is {cost.rate.text}"
        if cost.is_of_job:
            reason = f"this job writes for the visitor whose call scheduled it, and {reason}"
        if cost.total <= cost.rate.amount:
            return rule_error(
                rule, "write", reason, ErrorKind.RATE_LIMITED, ALREADY_LOGGED, retry_after_ms=wait
            )
        reason += f", so one request cannot add {cost.total:,} bytes"
        return structs.replace(
            rule_error(rule, "write", reason, ErrorKind.TOO_LARGE, ALREADY_LOGGED), code=NEVER_FITS
        )

    def charge(self, cost: Cost) -> None:
        """Update the buckets for a request that has passed all checks."""
        number = cost.database.number
        for key, freed in cost.refunds:
            address, charged = self._charged.pop(hash((number, key)), ("", 0))
            if charged:
                self._buckets.adjust((number, address), cost.rate, -min(charged, freed))
        for key, added in cost.charges:
            name = hash((number, key))
            address, charged = self._charged.pop(name, ("", 0))
            if added > 0 and address != cost.address:
                self._charged[name] = cost.address, added
            elif charged + added > 0:
                self._charged[name] = address, charged + added
        if cost.total:
            self._buckets.adjust((number, cost.address), cost.rate, cost.total)

    def _report(self, cost: Cost) -> None:
        """Count a refusal; warn at most once a minute."""
        self._counters.growth_refusals += 1
        if self._refusal_log.add(self._clock.seconds()):
            _logger.warn(
                "writes from {address} that add data to the database {name} are refused: its"
                ' visitors have reached [auth] growth = "{rate}". If it is your proxy, add it to'
                " NUN_TRUSTED_PROXIES; otherwise raise growth in the rules",
                address=cost.address,
                name=cost.database.name.decode(),
                rate=cost.rate.text,
            )
