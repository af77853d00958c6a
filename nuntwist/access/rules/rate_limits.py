"""The rates of the rules: how much each user and each address may still do.

They are counted in the memory of one node, by the generic cell rate algorithm (ITU-T I.371). A
rate of five a minute allows five at once, and then one more every twelve seconds.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterable, Mapping
from typing import Final

from nuntwist.access.policy import Principal
from nuntwist.access.rules.definitions import KeyRule, Rate, Rules
from nuntwist.access.rules.visitor_policy import rule_error
from nuntwist.access.tokens.secrets import Recent
from nuntwist.base.clock import IClock
from nuntwist.errors import CommandError, Error, ErrorKind

REMEMBERED: Final = 200_000
"""Rates that are followed; the one that was used longest ago starts afresh."""


class TokenBuckets:
    """The rates of one node."""

    def __init__(self, clock: IClock) -> None:
        self._clock = clock
        self._full_at = Recent[Hashable, float](REMEMBERED)

    def spend(
        self, costs: Mapping[Hashable, tuple[Rate, int]], dry_run: bool = False
    ) -> tuple[Hashable, int] | None:
        """Take amounts from some buckets: from all of them, or from none.

        :param costs: by the name of the allowance, its rate and the amount.
        :param dry_run: whether to take nothing, even if all have their amounts.
        :return: None if they were taken; else the name of one that lacks its amount, and the
            milliseconds to wait.
        """
        now, after = self._clock.seconds(), {}
        for name, (rate, amount) in costs.items():
            full_at = max(now, self._full_at.get((name, rate), now))
            after[name, rate] = full_at = full_at + amount * rate.seconds / rate.amount
            # The margin makes up for rounding, which would refuse the last one of a burst.
            if (wait := full_at - rate.seconds - now) > 1e-6:
                return name, math.ceil(min(wait, rate.seconds) * 1000)
        for name_and_rate, full_at in () if dry_run else after.items():
            self._full_at[name_and_rate] = full_at
        return None

    def spend_refused(
        self, database: int, rules: Rules, visitor: Principal, error: Error, size: int
    ) -> None:
        """Count the bytes of a visitor's refused request against what is left of ``upload``.

        :param database: its id.
        """
        if error.kind is ErrorKind.RATE_LIMITED or error.retry:
            return
        rate, now = rules.upload, self._clock.seconds()
        name = (database, visitor.user), rate
        full_at = max(now, self._full_at.get(name, now)) + size * rate.seconds / rate.amount
        self._full_at[name] = min(full_at, now + rate.seconds)

    def spend_writes(
        self,
        database: int,
        rules: Rules,
        visitor: Principal,
        writes: Iterable[tuple[KeyRule | None, int]],
        action: str = "write",
        dry_run: bool = False,
    ) -> None:
        """Count the writes or the message of a visitor against ``rate`` and ``upload``.

        :param database: its id.
        :param writes: for each write, the rule of its key, and the bytes of its key and value.
        :param dry_run: whether to count nothing, even if they are allowed.
        :raise CommandError: if one of them is used up; then nothing is counted.
        """
        counts: dict[KeyRule, int] = {}
        size = 0
        for rule, length in writes:
            if rule is not None:
                counts[rule] = counts.get(rule, 0) + 1
                size += length
        if not counts:
            return
        names = {(database, visitor.user, rule.template.text): rule for rule in counts}
        limited = {} if visitor.roles else names
        costs: dict[Hashable, tuple[Rate, int]]
        costs = {name: (rule.rate, counts[rule]) for name, rule in limited.items()}
        costs[database, visitor.user] = rules.upload, size
        if (lack := self.spend(costs, dry_run)) is not None:
            name, wait = lack
            rule = next((one for its, one in names.items() if its == name), None)
            what = "a user may write" if rule is None else f'the rate for "{rule.template.text}" is'
            why = f"{what} {costs[name][0].text}"
            about = rule or next(iter(counts))
            raise CommandError(
                rule_error(about, action, why, ErrorKind.RATE_LIMITED, retry_after_ms=wait)
            )
