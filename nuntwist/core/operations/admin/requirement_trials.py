"""Evaluates the ``require`` expressions of the access rules for a hypothetical write.

The ``rules check`` command uses this. Its caller may omit the written value or the token's claims.
"""

from typing import Any, override

from msgspec import structs

from nuntwist.core.protocol.calls.requests import MAX_WRITES
from nuntwist.errors import SORTING, CommandError
from nuntwist.model.access.rules import value_checks
from nuntwist.model.access.rules.definitions import ANONYMOUS, KeyRule
from nuntwist.model.access.rules.requirements import RequirementChecker, count_removable
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy
from nuntwist.model.json_values import to_text


class _NotGivenError(Exception):
    """A ``require`` expression needs an input that the caller has omitted; the message names the
    input."""


class _Trial(RequirementChecker):
    """Evaluates ``require`` expressions, and raises ``_NotGivenError`` when one needs a value or
    token claims that the caller has omitted."""

    has_value = True

    @override
    def after(self, key: bytes) -> Any:
        if key == self.key and self.action != "delete" and not self.has_value:
            raise _NotGivenError("a value")
        return super().after(key)

    @override
    def claims(self) -> Any:
        user = self._principal.user or ANONYMOUS
        if not self._principal.claims and not user.startswith(ANONYMOUS):
            raise _NotGivenError("claims")
        return super().claims()


def try_requirements(
    policy: VisitorPolicy, action: str, key: bytes, value: bytes | None, now: float, limit: int
) -> str:
    """Evaluate the ``require`` expressions for a write whose rights and schema are already checked.

    :param value: JSON text; None if it is not given.
    :param now: wall time in seconds since 1970.
    :param limit: how many bytes of values may be decoded.
    :return: a suffix for the verdict, which names the requirements that could not be checked.
    :raise CommandError: if a requirement fails. The message names it.
    """
    if action == "delete" and key.endswith(b"*") and policy.rules.has_requirements:
        return _try_pattern(policy, key, now, limit)
    rule = policy.rules.of_key(key)
    if rule is None or action not in ("create", "update", "delete"):
        return ""
    text = None if action == "delete" else _planned(policy, rule, action, key, value, now)
    trial = _Trial(policy.database, policy.principal, now, limit, {key: text})
    trial.has_value = value is not None
    unchecked = ""
    # An ephemeral key is removed automatically later, so writing it must also meet the requirements
    # for ``delete``.
    for tried_action in dict.fromkeys((action, "delete") if rule.ephemeral else (action,)):
        for requirement in rule.requirements.get(tried_action, ()):
            try:
                error = trial.refusal(rule, key, tried_action, [requirement])
            except _NotGivenError as lack:
                unchecked += f'; "{requirement.expression.text}" is not checked without {lack}'
                continue
            if error is not None:
                message = error.cause + b": " * bool(requirement.message)
                message += requirement.message.encode()
                raise CommandError(structs.replace(error, message=message))
    return unchecked


def _try_pattern(policy: VisitorPolicy, pattern: bytes, now: float, limit: int) -> str:
    """Like :func:`try_requirements`, for a request that removes the keys matching a pattern. Only
    the first ``MAX_WRITES`` keys are checked."""
    database = policy.database
    rules = policy.rules
    if not database.key_index.is_complete:
        raise CommandError(SORTING)
    scanned = database.key_index.scan(policy.shown_ranges(pattern)[0], MAX_WRITES)
    keys = list(filter(rules.match, scanned))
    try:
        count_removable(database, policy.principal, rules, keys, now, limit, _Trial)
    except _NotGivenError as lack:
        return f"; the requirements are not checked without {lack}"
    except CommandError as error:
        raise CommandError(structs.replace(error.error, message=error.error.cause)) from None
    return ""


def _planned(
    policy: VisitorPolicy, rule: KeyRule, action: str, key: bytes, value: bytes | None, now: float
) -> bytes:
    """Return the text that a write would store; a placeholder if no value is given."""
    if value is None or not rule.node_fields:
        return b"null" if value is None else to_text(value)
    database = policy.database
    user = policy.principal.user
    old = database.find(key) if action == "update" and database.value(key) is not None else None
    return value_checks.with_fields(
        rule, database, key, to_text(value), old, user, now, is_back_end=False
    )
