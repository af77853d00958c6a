"""The rate limits of the rules, as token buckets per user and per address.

Each node keeps its own buckets in memory, using the generic cell rate algorithm (ITU-T I.371). A
rate of five a minute allows a burst of five, and then one more every twelve seconds.
"""

import math
from collections.abc import Hashable, Iterable, Mapping
from typing import Final

from msgspec import structs

from nuntwist.base.clock import IClock
from nuntwist.base.recent import Recent
from nuntwist.errors import CommandError, Error, ErrorKind
from nuntwist.model.access.policy import Principal
from nuntwist.model.access.rules.definitions import KeyRule, Rate, Rules
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy, rule_error
from nuntwist.model.database import StoredDatabase

DROPPED_AT_ONCE: Final = 4
"""How many full buckets are dropped, at most, whenever a bucket is used."""
NEVER_FITS: Final = "never_fits"
"""The code of the error for a request that needs more tokens than a full bucket has."""
_MARGIN: Final = 1e-6
"""A tolerance in seconds. Without it, a rounding error could refuse the last request of a burst."""


class TokenBuckets:
    """The token buckets of one node. A bucket is stored as the time at which it is full again.

    The key is a hash of its name and rate, which is much smaller than the name. Python salts the
    hashes of strings, so a client cannot aim at the bucket of another.

    :param size: the maximum number of buckets. The least recently used one is dropped, which
        refills it.
    """

    def __init__(self, clock: IClock, size: int) -> None:
        self._clock = clock
        self._full_at = Recent[int, float](size)

    def _store(self, bucket: int, full_at: float, now: float) -> None:
        # A full bucket is the same as none, so a visitor who has left needs no memory.
        for _ in range(DROPPED_AT_ONCE):
            oldest = next(iter(self._full_at), None)
            if oldest is None or self._full_at[oldest] > now:
                break
            del self._full_at[oldest]
        self._full_at[bucket] = full_at

    def spend(
        self, costs: Mapping[Hashable, tuple[Rate, int]], dry_run: bool = False
    ) -> tuple[Hashable, int] | None:
        """Take tokens from several buckets, either from all of them or from none.

        :param costs: maps the name of each bucket to its rate and the number of tokens to take.
        :param dry_run: if true, only check that the tokens are available.
        :return: None on success; otherwise the name of the bucket that needs the longest wait, and
            that wait in milliseconds.
        """
        now = self._clock.seconds()
        after = {}
        waits = {}
        for name, (rate, amount) in costs.items():
            bucket = hash((name, rate))
            full_at = max(now, self._full_at.get(bucket, now))
            after[bucket] = full_at = full_at + amount * rate.seconds / rate.amount
            if (wait := full_at - rate.seconds - now) > _MARGIN:
                waits[name] = math.ceil(min(wait, rate.seconds) * 1000)
        if waits:
            return max(waits.items(), key=lambda wait: wait[1])
        for bucket, full_at in () if dry_run else after.items():
            self._store(bucket, full_at, now)
        return None

    def wait(self, name: Hashable, rate: Rate, amount: int) -> int:
        """Return the milliseconds until a bucket has ``amount`` tokens; 0 if it has them now."""
        now = self._clock.seconds()
        used = max(0.0, self._full_at.get(hash((name, rate)), now) - now)
        wait = used + (amount - rate.amount) * rate.seconds / rate.amount
        return math.ceil(wait * 1000) if wait > _MARGIN else 0

    def adjust(self, name: Hashable, rate: Rate, amount: int) -> None:
        """Take tokens from a bucket without a check, or return them if ``amount`` is negative. The
        bucket becomes neither less than empty nor more than full."""
        now = self._clock.seconds()
        bucket = hash((name, rate))
        full_at = max(now, self._full_at.get(bucket, now)) + amount * rate.seconds / rate.amount
        self._store(bucket, min(full_at, now + rate.seconds), now)

    def spend_refused(
        self, database: int, rules: Rules, visitor: Principal, error: Error, size: int
    ) -> None:
        """Charge the bytes of a visitor's refused request to its ``upload`` bucket, so that invalid
        requests are limited too. The bucket never goes into debt, and nothing is charged if the
        error comes from a rate limit or asks the visitor to retry.

        :param database: the id of the database.
        """
        if error.kind is ErrorKind.RATE_LIMITED or error.code == NEVER_FITS or error.retry:
            return
        self.adjust((database, visitor.user), rules.upload, size)

    def spend_call(
        self, policy: VisitorPolicy, rule: KeyRule, size: int
    ) -> dict[Hashable, tuple[Rate, int]]:
        """Charge a visitor's function call to the function's ``rate`` limit and to the user's
        ``upload`` limit.

        :param size: the bytes of the arguments.
        :return: what was charged, in the format of the ``costs`` of :meth:`spend`.
        :raise CommandError: if a limit would be exceeded; nothing is charged in that case.
        """
        upload = (policy.database.number, policy.principal.user)
        costs: dict[Hashable, tuple[Rate, int]] = {
            (*upload, "call", rule.template.text): (rule.rate, 1),
            upload: (policy.rules.upload, size),
        }
        if (lack := self.spend(costs)) is None:
            return costs
        name, wait = lack
        what = "a user may write" if name == upload else f'the rate for "{rule.template.text}" is'
        reason = f"{what} {costs[name][0].text}"
        limit = "[auth] upload" if name == upload else "rate"
        error = rule_error(rule, "call", reason, ErrorKind.RATE_LIMITED, limit, retry_after_ms=wait)
        raise CommandError(error)

    def spend_writes(
        self,
        database: StoredDatabase,
        rules: Rules,
        visitor: Principal,
        writes: Iterable[tuple[KeyRule | None, int]],
        action: str = "write",
        dry_run: bool = False,
    ) -> None:
        """Charge a visitor's writes, or a published message, to the ``rate`` and ``upload`` limits.
        Superusers are exempt from ``rate``.

        :param writes: for each write, the rule of its key, and the bytes of its key and value.
        :param dry_run: if true, only check the limits.
        :raise CommandError: if a limit would be exceeded; nothing is charged in that case. The
            kind is ``TOO_LARGE`` if waiting would not help.
        """
        counts: dict[KeyRule, int] = {}
        size = 0
        for rule, length in writes:
            if rule is not None:
                counts[rule] = counts.get(rule, 0) + 1
                size += length
        if not counts:
            return
        names = {(database.number, visitor.user, rule.template.text): rule for rule in counts}
        is_exempt = rules.superusers and VisitorPolicy(database, visitor).is_superuser()
        limited = {} if is_exempt else names
        costs: dict[Hashable, tuple[Rate, int]]
        costs = {name: (rule.rate, counts[rule]) for name, rule in limited.items()}
        costs[database.number, visitor.user] = rules.upload, size
        excess = ((name, None) for name, (rate, amount) in costs.items() if amount > rate.amount)
        if (lack := next(excess, None) or self.spend(costs, dry_run)) is None:
            return
        name, wait = lack
        rule = next((candidate for its, candidate in names.items() if its == name), None)
        what = "a user may write" if rule is None else f'the rate for "{rule.template.text}" is'
        rate, amount = costs[name]
        reason = f"{what} {rate.text}"
        limit = "[auth] upload" if rule is None else "rate"
        about = rule or next(iter(counts))
        if wait is not None:
            raise CommandError(
                rule_error(
                    about, action, reason, ErrorKind.RATE_LIMITED, limit, retry_after_ms=wait
                )
            )
        unit = "bytes" if rule is None else "such keys"
        reason += f", so one request cannot write {amount:,} {unit}: the limit is {rate.amount:,}"
        error = rule_error(about, action, reason, ErrorKind.TOO_LARGE, limit)
        raise CommandError(structs.replace(error, code=NEVER_FITS))
