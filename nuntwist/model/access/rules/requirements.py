"""Evaluates the ``require`` expressions of the access rules for the writes of one request."""

from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, override

from msgspec import structs

from nuntwist.errors import SORTING, CommandError, Error, ErrorKind, shorten
from nuntwist.model.access.policy import Principal
from nuntwist.model.access.rules.definitions import KeyRule, Requirement, Rules
from nuntwist.model.access.rules.expressions import (
    MAX_STEPS,
    EvaluationError,
    OverBudgetError,
    Scope,
)
from nuntwist.model.access.rules.visitor_policy import rule_error
from nuntwist.model.database import StoredDatabase
from nuntwist.model.json_values import parsed, stored_text
from nuntwist.model.ranges import matched_by

MAX_CLAIMS_BYTES: Final = 2_048
"""The maximum size, as JSON, of the JWT claims that are kept for ``require`` expressions. They are
sent along with every write that is forwarded to the primary."""
_SHOWN_TEXT: Final = 160
"""The maximum length, in bytes, of the expression text that is quoted to explain a refused
write."""


def listed_claims(rules: Rules, claims: Mapping[str, Any]) -> bytes:
    """Return the JWT claims named in ``[auth] claims`` as JSON, to be stored in a
    :class:`Principal`.

    :raise CommandError: if they are too long, or not valid JSON. Dropping the claims instead could
        let the visitor pass a requirement that the claims would fail.
    """
    if not rules.claims:
        return b""
    try:
        text = stored_text({name: claims[name] for name in rules.claims if name in claims})
    except ValueError, RecursionError:
        reason = b"a claim that the rules list is not a valid value"
        raise CommandError(reason, ErrorKind.UNAUTHORIZED) from None
    if len(text) > MAX_CLAIMS_BYTES:
        reason = b"the claims that the rules list may have %d bytes" % MAX_CLAIMS_BYTES
        raise CommandError(reason, ErrorKind.UNAUTHORIZED)
    return text


class RequirementChecker(Scope):
    """Evaluates ``require`` expressions for one request. All keys of the request share one cache of
    decoded values and one work budget. The database must not change while this object is in use.

    :param now: wall time in seconds since 1970.
    :param max_decoded: how many bytes of values may be decoded in all.
    :param planned: the text that the request stores for each key; None for a removal.
    :ivar is_exhausted: whether a requirement has failed because a limit was reached.
    """

    __slots__ = (
        "_claims",
        "_database",
        "_decoded",
        "_moved",
        "_planned",
        "_principal",
        "_room",
        "is_exhausted",
    )

    def __init__(
        self,
        database: StoredDatabase,
        principal: Principal,
        now: float,
        max_decoded: int,
        planned: dict[bytes, bytes | None],
    ) -> None:
        self._database = database
        self._principal = principal
        self._planned = planned
        self.me = principal.name
        self.now = int(now * 1000)
        self.steps = MAX_STEPS
        self._room = max_decoded
        self.is_exhausted = False
        self._claims: Any = None
        self._decoded: dict[tuple[bytes, bool], Any] = {}
        # The keys that the request creates, and those that it removes, both sorted.
        self._moved: tuple[list[bytes], list[bytes]] | None = None

    def refusal(
        self, rule: KeyRule, key: bytes, action: str, only: Iterable[Requirement] | None = None
    ) -> Error | None:
        """Evaluate the ``require`` expressions for an action on a key.

        For ``delete`` the key counts as removed, even if the request only gives it a TTL or makes
        it ephemeral.

        :param only: the ``require`` entries to check; by default, all entries for the action.
        :return: None if all expressions are true. Otherwise an error, which may be shown only to a
            visitor who is allowed to read the key.
        :raise CommandError: if a count needs the key index, which is still being built.
        """
        self.key = key
        self.action = action
        for requirement in rule.requirements.get(action, ()) if only is None else only:
            try:
                if requirement.expression.holds(self):
                    continue
                outcome = "does not hold"
            except EvaluationError as error:
                self.is_exhausted |= isinstance(error, OverBudgetError)
                outcome = f"has failed: {error}"
            text = shorten(requirement.expression.text.encode(), _SHOWN_TEXT)
            cause = b'the requirement "%b" for %b %b' % (text, action.encode(), outcome.encode())
            # The field ``reason`` lets a client distinguish a message meant for its user from the
            # default message.
            details: dict[str, Any] = {"reason": requirement.message} if requirement.message else {}
            refusal = rule_error(rule, action, requirement.message, **details)
            return structs.replace(refusal, cause=cause)
        return None

    # -- what expressions see ------------------------------------------------------------------

    @override
    def old(self) -> Any:
        return None if self.action == "create" else self.get(self.key)

    @override
    def roles(self) -> list[str]:
        self.spend(len(self._principal.roles))
        return [role.decode() for role in self._principal.roles]

    @override
    def claims(self) -> Any:
        if self._claims is None:
            self._claims = parsed(self._principal.claims or b"{}")
        return self._claims

    @override
    def get(self, key: bytes) -> Any:
        return self._value(key, is_planned=False)

    @override
    def after(self, key: bytes) -> Any:
        if self.action == "delete" and key == self.key:
            return None
        return self._value(key, key in self._planned)

    @override
    def count(self, pattern: bytes) -> int:
        if pattern[:1] == b"$":
            return 0
        database = self._database
        ranges = matched_by(pattern)
        if not database.key_index.is_complete:
            raise CommandError(SORTING)
        if self._moved is None:
            self._moved = [], []
            for key, text in sorted(self._planned.items()):
                if (text is None) != (database.value(key) is None):
                    self._moved[text is None].append(key)
        total = database.key_index.count(ranges)
        (created, removed) = self._moved
        goes_too = self.action == "delete" and self._text_after(self.key) is not None
        for low, high in ranges:
            total += bisect_left(created, high) - bisect_left(created, low)
            total -= bisect_left(removed, high) - bisect_left(removed, low)
            total -= goes_too and low <= self.key < high
        return total

    def _text_after(self, key: bytes) -> bytes | None:
        return self._planned[key] if key in self._planned else self._database.value(key)

    def _value(self, key: bytes, is_planned: bool) -> Any:
        text = self._planned[key] if is_planned else self._database.value(key)
        if text is None or key[:1] == b"$":
            return None
        if (name := (key, is_planned)) not in self._decoded:
            if len(text) > self._room:
                raise OverBudgetError("the values to decode are longer than NUN_MAX_LINE in all")
            self._room -= len(text)
            self._decoded[name] = parsed(text)
        return self._decoded[name]


def count_removable(
    database: StoredDatabase,
    principal: Principal,
    rules: Rules,
    keys: Sequence[bytes],
    now: float,
    max_decoded: int,
    new_checker: type[RequirementChecker] = RequirementChecker,
) -> int:
    """Evaluate the ``require`` expressions for deleting the given keys, which matched a pattern
    that the visitor may read.

    :return: how many keys, from the start of ``keys``, one request can remove within the work
        budget of a :class:`RequirementChecker`.
    :raise CommandError: if an expression forbids a removal, or the first key alone exceeds the
        budget.
    """
    count = len(keys)
    while rules.has_requirements:
        planned: dict[bytes, bytes | None] = dict.fromkeys(keys[:count])
        checker = new_checker(database, principal, now, max_decoded, planned)
        pairs = ((rules.of_key(key), key) for key in planned)
        errors = (checker.refusal(rule, key, "delete") if rule else None for rule, key in pairs)
        place, error = next(
            (numbered for numbered in enumerate(errors) if numbered[1] is not None), (0, None)
        )
        if error is None:
            break
        if not checker.is_exhausted or count == 1:
            raise CommandError(error)
        # The budget ran out, so retry with only the keys that passed. They must be checked again,
        # because their expressions may depend on the later keys, which now stay. If the budget runs
        # out a second time, try only one key, to bound the work.
        count = max(place, 1) if count == len(keys) else 1
    return count
