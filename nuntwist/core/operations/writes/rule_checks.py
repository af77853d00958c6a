"""The checks that a database's access rules add to a write: value sizes, schemas, rate limits, and
the fields that the node fills in itself."""

from collections.abc import Sequence
from typing import Final

from msgspec import structs

from nuntwist.base.log_entry import LogEntry
from nuntwist.core.operations.writes.plan import Attachment, Author, WritePlan
from nuntwist.core.operations.writes.write_kinds import KINDS
from nuntwist.core.protocol.calls.requests import StagedSet, Write
from nuntwist.errors import SORTING, CommandError, Error, ErrorKind, shorten
from nuntwist.model.access.policy import Action
from nuntwist.model.access.rules import value_checks
from nuntwist.model.access.rules.definitions import UNREADABLE_DIGEST, KeyRule, Rules
from nuntwist.model.access.rules.field_paths import with_paths, without_paths
from nuntwist.model.access.rules.rate_limits import TokenBuckets
from nuntwist.model.access.rules.requirements import RequirementChecker
from nuntwist.model.access.rules.visitor_policy import (
    Attempt,
    VisitorPolicy,
    refuse_unbounded,
    rule_error,
)
from nuntwist.model.database import StoredDatabase
from nuntwist.model.file_records import FILE_FIELD
from nuntwist.model.json_values import parsed

MERGE_DISCOUNT: Final = 16
"""A merge counts towards ``upload`` with the bytes that it sends, but at least with the size of the
value divided by this number. The node logs and delivers the whole value each time."""
_READ: Final = Action.READ


def attempt_of(write: Write, has_lifetime: bool) -> Attempt:
    """Convert a write to the ``Attempt`` that is checked against the access rules."""
    kind = KINDS[write.kind]
    return Attempt(
        write.key,
        removes=kind.compute is None,
        reads=not kind.replaces,
        only_creates=write.if_exists is False,
        sets_lifetime=has_lifetime,
        keeps_lifetime=kind.keeps_lifetime(write),
        is_ephemeral=write.ephemeral,
    )


def sent_size(sent: bytes) -> int:
    """Return the size of a JSON text for the ``upload`` limit, without a string's quotes."""
    return len(sent) - 2 * (sent[:1] == b'"')


def refuse_unsorted(author: Author, rules: Rules, writes: Sequence[Write]) -> None:
    """Refuse the writes that may need the sorted index of keys; called while it is being built.
    These are the writes of visitors, and those that affect a field that counts other keys.

    :raise CommandError: a retryable error, if there is such a write.
    """
    for key in (write.key for write in writes):
        if (
            author.principal.is_visitor
            or rules.of_key(key) in rules.counting
            or rules.counting_keys(key)
        ):
            raise CommandError(SORTING)


def refuse_unchecked(author: Author, database: StoredDatabase, rules: Rules, write: Write) -> None:
    """Refuse an authorised write that would evade the schema that is meant for its key.

    :raise CommandError: if this node cannot read the rules, or if a new key would match a key
        template but for its leading slash.
    """
    if rules.digest == UNREADABLE_DIGEST and not author.principal.admin:
        raise CommandError(
            b"the primary cannot read the rules of this database, so only the admin may write:"
            b" upgrade that node, or set the rules again",
            ErrorKind.UNAVAILABLE,
        )
    if write.key[:1] == b"/" and write.source == "json" and KINDS[write.kind].compute:
        meant = write.key.lstrip(b"/")
        if rules.of_key(meant) is not None and database.value(write.key) is None:
            text = b'a key with a leading slash matches no template; did you mean "%b"?'
            raise CommandError(text % shorten(meant))


def measure(
    author: Author,
    database: StoredDatabase,
    write: Write,
    meter: value_checks.Meter,
    plan: WritePlan,
) -> None:
    """Record the size of a visitor's authorised write in a plan, without decoding the value.

    :raise CommandError: if the value is too large.
    """
    kind = KINDS[write.kind]
    sent = write.value or b""
    if kind.compute is None or (rule := plan.key_rules[write.key]) is None:
        return
    # Charging for the size of the old value leaks nothing, because a merge or an increment already
    # requires the right to read that value.
    held = None if kind.replaces else database.value(write.key) or b""
    plan.sizes[write.key] = max(sent_size(sent), len(held or b"") // MERGE_DISCOUNT)
    # A plugin's trusted command has no VisitorPolicy; `max_bytes` does not apply to its values.
    if isinstance(author.policy, VisitorPolicy):
        meter.add(rule, sent, "write", held)


def apply_rule(
    author: Author,
    database: StoredDatabase,
    rule: KeyRule | None,
    write: Write,
    old: LogEntry | None,
    value: bytes | None,
    now: float,
    file: Attachment | None = None,
) -> bytes | None:
    """Check a value against its key's rule; return it with the fields that the node fills in: the
    owner, the creation time and counts.

    :param now: wall time in seconds since 1970.
    :param file: the key's file; None if the field ``file`` is plain data.
    :raise CommandError: if the value violates the rule.
    """
    if file is not None and value is not None and (rule is None or rule.file is None):
        # The file is from earlier rules, so the schema and the size limit do not expect its field.
        if not isinstance(parsed(value), dict):
            raise CommandError(b"the value of a key with a file is an object")
        value = without_paths(value, [FILE_FIELD])
        value = apply_rule(author, database, rule, write, old, value, now) or value
        return value if file.field is None else with_paths(value, {FILE_FIELD: file.field})
    if rule is None or value is None:
        return value
    key = write.key
    # A plugin's trusted command may write on behalf of a visitor, but has unrestricted rights
    # instead of a VisitorPolicy. The limits for visitors do not apply to its values.
    is_limited = isinstance(author.policy, VisitorPolicy)
    if author.principal.is_visitor:
        refuse_unbounded(rule, "write")
    value_checks.check(rule, value, "write", is_limited)
    if rule.node_fields:
        value = with_node_fields(author, database, rule, write, old, value, now, file)
    if rule.array_filters and (error := value_checks.oversized_array(rule, key, value)):
        raise CommandError(error)
    return value


def with_node_fields(
    author: Author,
    database: StoredDatabase,
    rule: KeyRule,
    write: Write,
    old: LogEntry | None,
    value: bytes,
    now: float,
    file: Attachment | None,
) -> bytes:
    """Return a JSON object with the fields that the node fills in. The arguments are those of
    :func:`apply_rule`."""
    user = author.principal.user if author.principal.is_visitor else None
    is_back_end = not isinstance(author.policy, VisitorPolicy)
    if not author.sets_node_fields:
        value = without_paths(value, rule.node_fields)
        if rule.owner is not None and isinstance(write, StagedSet):
            value = with_paths(value, {rule.owner: write.owner})
    value = value_checks.with_fields(rule, database, write.key, value, old, user, now, is_back_end)
    if rule.file is not None:
        value = with_paths(value, {FILE_FIELD: None if file is None else file.field})
    return value


def spend(
    buckets: TokenBuckets,
    author: Author,
    database: StoredDatabase,
    writes: Sequence[Write],
    plan: WritePlan,
    dry_run: bool = False,
) -> None:
    """Charge a visitor's writes to its rate limits; see :meth:`TokenBuckets.spend_writes`."""
    assert plan.rules is not None
    keys = (write.key for write in writes if KINDS[write.kind].right is not _READ)
    sizes = [(plan.key_rules[key], len(key) + plan.sizes.get(key, 0)) for key in keys]
    buckets.spend_writes(database, plan.rules, author.principal, sizes, dry_run=dry_run)


def last_refusal(
    buckets: TokenBuckets,
    author: Author,
    database: StoredDatabase,
    writes: Sequence[Write],
    plan: WritePlan,
) -> Error | None:
    """Charge a visitor's writes to its rate limits, and then report a refusal that was deferred.

    A refusal is deferred if reporting it earlier would reveal whether an unreadable key exists.
    """
    for key, change in plan.changes.items():
        size = len(change.value or b"")
        if change.write is not None and not KINDS[change.write.kind].replaces:
            size //= MERGE_DISCOUNT
        plan.sizes[key] = max(plan.sizes.get(key, 0), size)
    try:
        spend(buckets, author, database, writes, plan)
    except CommandError as error:
        return error.error
    plan.is_counted = True
    if all(plan.allowed.values()):
        return None
    refusal = _discreet_refusal(author, writes, plan)
    assert refusal is not None
    return refusal


def unmet_requirement(
    author: Author,
    database: StoredDatabase,
    writes: Sequence[Write],
    plan: WritePlan,
    now: float,
    limit: int,
) -> Error | None:
    """Evaluate the rules' ``require`` expressions for a visitor's writes, and return the first
    error. Call this after charging the rate limits, so that guessing a secret by trial and error is
    rate limited.

    :param now: wall time in seconds since 1970.
    :param limit: how many bytes of values may be decoded.
    """
    # A plugin's trusted command may write on behalf of a visitor, but has unrestricted rights
    # instead of a VisitorPolicy. The `require` expressions do not apply to it.
    if not isinstance(author.policy, VisitorPolicy):
        return None
    checker = None
    for index, write in enumerate(writes):
        key = write.key
        kind = KINDS[write.kind]
        rule = plan.key_rules[write.key]
        if rule is None or not rule.requirements or kind.right is _READ or key in plan.renewals:
            continue
        if checker is None:
            planned = {its: change.value for its, change in plan.changes.items()}
            checker = RequirementChecker(database, author.principal, now, limit, planned)
        error = None
        removes = kind.compute is None
        if not removes:
            action = "create" if plan.changes[key].old is None else "update"
            error = checker.refusal(rule, key, action)
        # Check the removal of a missing key too. Otherwise it would always succeed, which would
        # reveal that the key does not exist.
        if error is None and (removes or write.ephemeral or write.ttl_ms is not None):
            error = checker.refusal(rule, key, "delete")
        if error is not None:
            if (discreet := _discreet_refusal(author, writes, plan)) is not None:
                return structs.replace(discreet, cause=error.cause)
            return structs.replace(error, index=index)
    return None


def _discreet_refusal(author: Author, writes: Sequence[Write], plan: WritePlan) -> Error | None:
    """If a request writes a key that the visitor may not read, return a generic error; otherwise
    return None. The error always names the first such key, so it does not reveal which write was
    refused, or why."""
    keys = (write.key for write in writes if KINDS[write.kind].right is not _READ)
    hidden = next((key for key in keys if not author.policy.allows(_READ, key)), None)
    return None if hidden is None else rule_error(plan.key_rules[hidden], "write")
