"""The function that decides writes of keys on the general path: :meth:`Writer.write`.

The writes of both dialects, REST, arbiters, expiry and plugins come here. Each write is first
turned into a planned change, without touching the database::

    authorise ──▶ condition ──▶ compute ──▶ validate

The rights for all writes of a request are checked first. For a visitor, sizes and rate limits are
checked next, before any value is decoded. The rules check each value before the validators do. Then
the quota, the rate limits and the rules' ``require`` expressions are checked for the whole request,
and only then are the changes applied, in one batch with the counts that they affect. Nothing may
fail after the first change, because memory is never rolled back.

Features take part through :mod:`nuntwist.core.operations.writes.hooks`.

Three kinds of code bypass this module:

- The fast paths (:mod:`nuntwist.core.pipeline.fast_path`,
  :mod:`nuntwist.core.pipeline.fast_path_json`) do plain writes themselves in a database without
  rules, validators, links or files. A check that is added only here does not apply to those writes.
- Restores, replication and links apply entries that were already decided.
- The node stores some records of its own directly, such as saved responses.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec import structs
from twisted.logger import Logger

from nuntwist.base.clock import IClock
from nuntwist.base.limits import (
    INTERNAL_KEY_MEMORY,
    VISITOR_PERCENT,
    Limits,
)
from nuntwist.base.log_entry import IN_RESOLUTION, REMOVE, SET, LogEntry, StampClock
from nuntwist.base.log_throttle import LogThrottle
from nuntwist.base.metrics import Counters
from nuntwist.core.commit.journal import Journal
from nuntwist.core.operations.writes import rule_checks
from nuntwist.core.operations.writes.conditions import check_condition, owns
from nuntwist.core.operations.writes.conventions import CONVENTIONS
from nuntwist.core.operations.writes.growth import GrowthLimit, cost_of, memory_after, memory_before
from nuntwist.core.operations.writes.hooks import ChangeHooks, PlanHooks
from nuntwist.core.operations.writes.plan import (
    NODE,
    Author,
    PlannedChange,
    ValidatorTime,
    WritePlan,
)
from nuntwist.core.operations.writes.validators import Validators
from nuntwist.core.operations.writes.write_kinds import KINDS
from nuntwist.core.pipeline.arbitration import Arbitration
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.core.protocol.calls.requests import MAX_WRITES, JobWrite, StagedSet, Write
from nuntwist.core.protocol.calls.results import Written
from nuntwist.errors import ALREADY_LOGGED, CommandError, Error, ErrorKind
from nuntwist.model import json_values
from nuntwist.model.access.policy import Action, Policy
from nuntwist.model.access.rules import value_checks
from nuntwist.model.access.rules.definitions import Rules
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.access.rules.rate_limits import TokenBuckets
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy
from nuntwist.model.access.tokens.user_ids import proof_key_to_save
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import (
    ANONYMOUS_KEY,
    CONFLICT_PREFIX,
    CONNECTIONS_KEY,
    JOB_PREFIX,
    RULES_KEY,
    SERVER_PREFIXES,
    SIGNING_KEYS,
    TOKEN_KEY,
    StoredDatabase,
)
from nuntwist.model.versions import ANY_VERSION, version_of

FEW_WRITES: Final = 100
"""If a visitor's request has more writes than this, its rate limits are checked before its rights.
A request over the limit is then refused without the cost of authorising each write."""
MAX_TTL: Final = 100 * 366 * 86_400_000
"""The longest TTL: a hundred years, in milliseconds."""
_NO_ARBITER: Final = b"An conflitct happend and there is no arbiter client not connected"
_MEMORY_FULL: Final = Error(
    ErrorKind.TOO_LARGE, b"the memory of the node is full: remove keys, or raise NUN_MAX_MEMORY"
)
_MEMORY_FULL_FOR_VISITOR: Final = Error(
    ErrorKind.TOO_LARGE,
    b"the memory of the node is full, so nothing can be added now",
    limit=ALREADY_LOGGED,
)
_READ: Final = Action.READ
_logger = Logger()


@dataclass(eq=False)
class Writer:
    """Checks and applies the writes of keys that take the general path."""

    catalogue: Catalogue
    state: StateMachine
    arbitration: Arbitration
    validators: Validators
    buckets: TokenBuckets
    growth: GrowthLimit
    stamps: StampClock
    limits: Limits
    counters: Counters
    clock: IClock
    journal: Journal
    plan_hooks: PlanHooks = field(default_factory=PlanHooks, init=False)
    change_hooks: ChangeHooks = field(default_factory=ChangeHooks, init=False)
    _memory_log: LogThrottle = field(default_factory=LogThrottle, init=False)
    _quota_log: LogThrottle = field(default_factory=LogThrottle, init=False)

    def use_plan_hooks(self, hooks: PlanHooks) -> None:
        """Let a feature take part in deciding what requests store. Only one feature can."""
        assert type(self.plan_hooks) is PlanHooks, "another feature has the plan hooks"
        self.plan_hooks = hooks

    def use_change_hooks(self, hooks: ChangeHooks) -> None:
        """Let a feature take part in applying changes. Only one feature can."""
        assert type(self.change_hooks) is ChangeHooks, "another feature has the change hooks"
        self.change_hooks = hooks

    def write(
        self,
        author: Author,
        database: StoredDatabase,
        writes: Sequence[Write],
        is_counted: bool = False,
        validator_time: ValidatorTime | None = None,
    ) -> Written | Error:
        """Apply all writes atomically, or none of them.

        :param is_counted: whether the caller has charged them to a visitor's rate limits already.
        :param validator_time: what the validators have used and may use for this request.
        :return: the result, or an error with the position of the refused write. A classic write
            that becomes a conflict for an arbiter also returns an error, but the conflict is
            stored.
        :raise CommandError: if the node is not accepting writes.
        """
        if len(writes) > MAX_WRITES:
            text = b"a transaction may have %d operations" % MAX_WRITES
            return Error(ErrorKind.TOO_LARGE, text)
        validator_time = validator_time or ValidatorTime()
        rules = author.rules_in(database)
        if rules is None:
            return self._write(author, database, writes, WritePlan(validator_time=validator_time))
        if not database.key_index.is_complete:
            rule_checks.refuse_unsorted(author, rules, writes)
        writes = self.plan_hooks.rewrite(author, database, writes)
        key_rules = {write.key: rules.of_key(write.key) for write in writes}
        plan = WritePlan(rules, key_rules, is_counted=is_counted, validator_time=validator_time)
        result = self._write(author, database, writes, plan)
        if author.principal.is_visitor and isinstance(result, Error) and not plan.is_counted:
            size = sum(
                len(write.key) + plan.sizes.get(write.key, len(write.value or b""))
                for write in writes
            )
            self.buckets.spend_refused(database.number, rules, author.principal, result, size)
        return result

    def _write(
        self, author: Author, database: StoredDatabase, writes: Sequence[Write], plan: WritePlan
    ) -> Written | Error:
        """Run all stages of a request. Nothing is applied until every check has passed."""
        is_limited = plan.rules is not None and author.principal.is_visitor and not plan.is_counted
        try:
            if is_limited and len(writes) > FEW_WRITES:
                rule_checks.spend(self.buckets, author, database, writes, plan, dry_run=True)
            self._authorise_all(author, database, writes, plan)
            if is_limited:
                self._check_sizes_and_rates(author, database, writes, plan)
            refusal = self._plan_all(author, database, writes, plan)
        except CommandError as error:
            return structs.replace(error.error, index=plan.position)
        if refusal is None and writes and not CONVENTIONS[writes[-1].source].is_decided:
            refusal = self._lack_of_room(author, database, plan.changes.values())
        cost = cost_of(author, database, plan.rules, plan.changes.values(), self.change_hooks)
        if refusal is None and cost is not None:
            refusal = self.growth.refusal(cost)
        if refusal is None and is_limited:
            refusal = self._visitor_refusal(author, database, writes, plan)
        if refusal is not None:
            return refusal
        if cost is not None:
            self.growth.charge(cost)
        self._apply_all(database, plan)
        if writes and not CONVENTIONS[writes[-1].source].shows_result:
            return Written(None)
        return _result(author.policy, database, writes, plan.changes)

    def _authorise_all(
        self, author: Author, database: StoredDatabase, writes: Sequence[Write], plan: WritePlan
    ) -> None:
        """Check the author's right to each write, and that no key is written twice."""
        for position, write in enumerate(writes):
            plan.position = position
            if write.key in plan.allowed:
                raise CommandError(b"a transaction may have only one operation per key")
            plan.allowed[write.key] = self.authorise(author, database, write)
            if plan.rules is not None:
                rule_checks.refuse_unchecked(author, database, plan.rules, write)

    def _check_sizes_and_rates(
        self, author: Author, database: StoredDatabase, writes: Sequence[Write], plan: WritePlan
    ) -> None:
        """Check the value sizes and the rate limits of a visitor's writes, before any value is
        decoded."""
        meter = value_checks.Meter()
        for position, write in enumerate(writes):
            plan.position = position
            rule_checks.measure(author, database, write, meter, plan)
        plan.position = None
        rule_checks.spend(self.buckets, author, database, writes, plan, dry_run=True)

    def _plan_all(
        self, author: Author, database: StoredDatabase, writes: Sequence[Write], plan: WritePlan
    ) -> Error | None:
        """Plan the change of each write. Stop at a conflict, and return its error."""
        for position, write in enumerate(writes):
            plan.position = position
            if (conflict := self._plan(author, database, write, plan)) is not None:
                return conflict
        if len(writes) > 1:
            self.plan_hooks.check_together(database, plan)
        return None

    def _visitor_refusal(
        self, author: Author, database: StoredDatabase, writes: Sequence[Write], plan: WritePlan
    ) -> Error | None:
        """Run the last checks of a visitor's writes, and return the first error, if any. These are
        the rate limits, a refusal that was postponed to hide whether a key exists, and the rules'
        ``require`` expressions."""
        refusal = rule_checks.last_refusal(self.buckets, author, database, writes, plan)
        if refusal is not None or plan.rules is None or not plan.rules.has_requirements:
            return refusal
        now = self.clock.wall()
        return rule_checks.unmet_requirement(
            author, database, writes, plan, now, self.limits.max_message_bytes
        )

    def _apply_all(self, database: StoredDatabase, plan: WritePlan) -> None:
        """Apply the planned changes, and update the fields that count the changed keys."""
        try:
            for change in plan.changes.values():
                self._apply(database, change)
            for entry, expires, owner in plan.renewals.values():
                self.state.set_lifetime(database, entry, expires, owner)
            self.plan_hooks.store_records(database, plan)
            if plan.rules is not None and plan.rules.counting:
                self._update_counts(database, plan.rules, plan.changes.values())
        except Exception as error:
            self.journal.interrupted(error)
            raise

    def _plan(
        self, author: Author, database: StoredDatabase, write: Write, plan: WritePlan
    ) -> Error | None:
        """Add the change of an authorised write to a plan.

        :return: the error of a classic write that has become a conflict for an arbiter.
        :raise CommandError: if the write is refused.
        """
        spent = plan.validator_time
        key = write.key
        kind = KINDS[write.kind]
        old = database.find(write.key)
        if old is not None and old.value is None:
            old = None
        try:
            version = check_condition(author, database, write, old)
        except CommandError:
            if not isinstance(author.policy, VisitorPolicy) or author.policy.allows(_READ, key):
                raise
            plan.allowed[key] = False
        if not plan.allowed[key]:
            # The write will be refused, but only after all other checks. Continue as if the key did
            # not exist, so that no other error reveals its existence to a user who may not read it.
            old = None
            version = 0
        if write.renew and old is not None and (renewed := database.lifetimes.of(old)):
            plan.renewals[key] = old, renewed.expires, author.owner
            return None
        held = None if old is None else old.value
        if kind.compute is None and (old is None or not kind.replaces):
            return None
        if held and not kind.replaces:
            self._count_old_value(plan, held)
        value = None if kind.compute is None else kind.compute(held, write)
        rule = plan.key_rules.get(key)
        now = 0.0
        if rule is not None:
            now = write.time if isinstance(write, StagedSet) else self.clock.wall()
        if write.source != "node":
            recreates = isinstance(write, StagedSet) and write.recreates
            kept = None if recreates else old
            attached = None
            if value is not None:
                attach = self.plan_hooks.attach
                value, attached = attach(author, database, plan, write, held, value, now)
            checked = rule_checks.apply_rule(
                author, database, rule, write, kept, value, now, attached
            )
            value = self.validators.run(author.principal, database, write, held, checked, spent)
            if value is not checked:
                value = rule_checks.apply_rule(
                    author, database, rule, write, kept, value, now, attached
                )
            self.check_size(value)
        # The write conflicts, so an arbiter client must resolve it. The validators have run above,
        # before the conflict is opened, because at its resolution they would see the arbiter as the
        # author.
        if version is None:
            if (refusal := self.plan_hooks.refuse_conflict(plan)) is not None:
                return refusal
            if old is None:  # The conflict creates the key with an empty value.
                rule_checks.apply_rule(author, database, rule, write, old=None, value=b"", now=now)
                self.validators.run(author.principal, database, write, None, b"", spent)
            return self._open_conflict(author, database, write, old, value or b"")
        lifetime = self._lifetime(author, database, write, old)
        plan.changes[key] = PlannedChange(key, old, value, version, lifetime, write)
        return None

    def _count_old_value(self, plan: WritePlan, held: bytes) -> None:
        """Limit the total size of the old values that the merges and increments of a request read,
        because they take time in proportion to it."""
        plan.read += len(held)
        if plan.read > self.limits.max_message_bytes:
            raise CommandError(
                b"the values to merge into are too long", ErrorKind.TOO_LARGE, limit="NUN_MAX_LINE"
            )

    def write_unchecked(
        self, database: StoredDatabase, key: bytes, value: bytes | None, version: int = -1
    ) -> None:
        """Write or remove a key as the node itself, bypassing rights, rules, validators and quota.

        :param version: the classic version to store; by default the next one.
        :raise CommandError: if the node is not accepting writes.
        """
        kind = "remove" if value is None else "set"
        self.write(NODE, database, [Write("node", kind, key, value, version=version)])

    # -- authorise -----------------------------------------------------------------------------

    def authorise(self, author: Author, database: StoredDatabase, write: Write) -> bool:
        """Check that an author may make a write.

        :return: False if a visitor's write is refused but the refusal must be deferred, so as not
            to reveal an unreadable key (:meth:`VisitorPolicy.check_write`). Otherwise True.
        :raise CommandError: if the write is refused at once.
        """
        if write.source == "node" or type(write) is JobWrite:
            return True
        key = write.key
        kind = KINDS[write.kind]
        conventions = CONVENTIONS[write.source]
        if len(key) > self.limits.key and isinstance(author.policy, VisitorPolicy):
            # Refuse a visitor's oversized key early, because the checks below are slow for it.
            author.policy.check_template(key, "read" if kind.right is _READ else "write")
        if conventions.check_key is not None:
            conventions.check_key(key, kind.compute is not None)
        policy = author.policy
        is_allowed = True
        has_lifetime = write.ephemeral or write.ttl_ms is not None
        if isinstance(policy, VisitorPolicy) and kind.right is not _READ:
            is_allowed = policy.check_write(rule_checks.attempt_of(write, has_lifetime))
        else:
            policy.check(conventions.right or kind.right, key)
            if has_lifetime:
                # A key with a TTL, or an ephemeral key, is removed later, so writing one also needs
                # the right to remove it.
                policy.check(Action.REMOVE, key)
        if has_lifetime:
            if write.ttl_ms is not None and not 0 < write.ttl_ms <= MAX_TTL:
                raise CommandError(b"ttl_ms must be above 0, and a hundred years at most")
            if write.ephemeral and not author.name:
                raise CommandError(b"an ephemeral key needs a session, named in the login")
        if key[:1] == b"$" or database is self.catalogue.admin:
            self._refuse_reserved(database, write)
        # A key above the length limit may exist from an import, and stays writable.
        if len(key) > self.limits.key and kind.compute and database.value(key) is None:
            text = b"key too long: the limit is %d bytes" % self.limits.key
            raise CommandError(text, ErrorKind.TOO_LARGE)
        return is_allowed

    def _refuse_reserved(self, database: StoredDatabase, write: Write) -> None:
        """Refuse a change of a key that only the server writes."""
        key = write.key
        is_admins = database is self.catalogue.admin
        if is_admins and write.source == "json":
            reason = b"$admin is changed by commands"
        elif key == TOKEN_KEY and write.kind == "remove":
            reason = b"$$token key cannot be removed"
        elif key in (CONNECTIONS_KEY, ANONYMOUS_KEY):
            reason = key + b" cannot be changed"
        elif key.startswith(CONFLICT_PREFIX):
            reason = b"conflict keys cannot be changed: an arbiter resolves them"
        elif key == SIGNING_KEYS:
            reason = b"set-signing-keys sets the keys of signed tokens"
        elif key == RULES_KEY:
            reason = b"nun-db rules sets the rules"
        elif is_admins and key in self.catalogue.by_name:
            reason = b"%b is a database: its key cannot be changed" % key
        elif is_admins and key == TOKEN_KEY:
            reason = b"the token of $admin is the admin password: configure it"
        elif key.startswith(SERVER_PREFIXES):
            prefix = next(filter(key.startswith, SERVER_PREFIXES))
            reason = b"the server alone writes keys that begin with " + prefix
        else:
            return
        raise CommandError(reason, ErrorKind.FORBIDDEN)

    # -- conflicts -----------------------------------------------------------------------------

    def _open_conflict(
        self,
        author: Author,
        database: StoredDatabase,
        write: Write,
        old: LogEntry | None,
        value: bytes,
    ) -> Error:
        """Store a conflicting write for an arbiter client to resolve, in the format that
        :mod:`nuntwist.core.operations.writes.conflicts` describes."""
        key = write.key
        current = version_of(old)
        if current != IN_RESOLUTION and not self.arbitration.has_arbiter(database):
            return Error(ErrorKind.CONFLICT, _NO_ARBITER)
        before = b"" if old is None else old.value or b""
        shown = current
        above = max(0, current + 1)
        # `conflicts` also lists concurrent values from linked sites, which do not lock the key.
        # Only the version IN_RESOLUTION shows that a version conflict is already open.
        if current == IN_RESOLUTION and (pending := database.conflicts.get(key)):
            before = pending[-1]
            shown = write.version + len(pending)
            above = version_of(database.find(pending[-1]))
        number = self.stamps.next()
        conflict = b"%b%b_%d" % (CONFLICT_PREFIX, key, number)
        text = b"resolve %d %b %d %b %b %b" % (number, database.name, shown, key, before, value)
        changes = [PlannedChange(conflict, None, text, above)]
        if current != IN_RESOLUTION:
            changes.append(PlannedChange(key, old, before, IN_RESOLUTION))
        refusal = self._lack_of_room(author, database, changes)
        if refusal is not None:
            return refusal
        cost = cost_of(author, database, author.rules_in(database), changes, self.change_hooks)
        if cost is not None:
            if (refusal := self.growth.refusal(cost)) is not None:
                return refusal
            self.growth.charge(cost)
        for change in changes:
            self._apply(database, change)
        return Error(ErrorKind.CONFLICT, b"$$conflitct unresolved " + conflict)

    # -- counts --------------------------------------------------------------------------------

    def _update_counts(
        self, database: StoredDatabase, rules: Rules, changes: Iterable[PlannedChange]
    ) -> None:
        came_or_went = (
            change.key for change in changes if (change.old is None) != (change.value is None)
        )
        for key in {
            found: None
            for changed_key in came_or_went
            for found in rules.counting_keys(changed_key)
        }:
            self.recount(database, key)

    def recount(self, database: StoredDatabase, key: bytes) -> None:
        """Update the fields of a value that count other keys, keeping the key's TTL and owner.

        :raise CommandError: if the node is not accepting writes.
        """
        rules = rules_of(database)
        entry = database.find(key)
        rule = rules and rules.of_key(key)
        if rule and (value := value_checks.recounted(rule, database, key)) is not None:
            if self.change_hooks.recount(database, key, value):
                return
            # A key in conflict resolution must stay in that state.
            version = IN_RESOLUTION if version_of(entry) == IN_RESOLUTION else ANY_VERSION
            self.write(
                NODE, database, [Write("node", "set", key, value, keep_ttl=True, version=version)]
            )

    # -- limits --------------------------------------------------------------------------------

    def check_size(self, value: bytes | None) -> None:
        """Raise CommandError if a value is too long to be sent to a client."""
        if value is not None and len(value) > self.limits.max_message_bytes:
            text = b"value too long: the limit is %d bytes" % self.limits.max_message_bytes
            raise CommandError(text, ErrorKind.TOO_LARGE, limit="NUN_MAX_LINE")

    def check_room(self, author: Author, size: int) -> None:
        """Raise CommandError if the node's memory has no room for ``size`` more bytes."""
        is_for_visitor = bool(author.charged_address)
        if not self.catalogue.memory.fits(size, is_visitor=is_for_visitor):
            raise CommandError(self._memory_refusal(is_for_visitor))

    def _lack_of_room(
        self, author: Author, database: StoredDatabase, changes: Collection[PlannedChange]
    ) -> Error | None:
        """Return an error if changes would exceed the memory limit or the database's quota."""
        memory = self.catalogue.memory
        # Measure the changes only near the memory limit. Far from it, they fit even if every key
        # and value has the maximum length.
        if memory.room < memory.reserved + len(changes) * 3 * (
            self.limits.max_message_bytes + INTERNAL_KEY_MEMORY
        ):
            more = _growth(database, changes)
            is_for_visitor = author.principal.is_visitor or bool(author.charged_address)
            if not memory.fits(more, is_visitor=is_for_visitor):
                return self._memory_refusal(is_for_visitor)
        return self._over_quota(database, changes) if database.usage.has_quota else None

    def _memory_refusal(self, is_for_visitor: bool) -> Error:
        """Count a write that does not fit, and return its error; warn at most once a minute."""
        self.counters.memory_refusals += 1
        if self._memory_log.add(self.clock.seconds()):
            _logger.warn(
                "writes that add data are refused: the data needs about {used} of {limit} bytes,"
                " of which visitors may fill {percent} %; remove keys, or raise NUN_MAX_MEMORY",
                used=self.catalogue.memory.used,
                limit=self.catalogue.memory.limit,
                percent=VISITOR_PERCENT,
            )
        return _MEMORY_FULL_FOR_VISITOR if is_for_visitor else _MEMORY_FULL

    def _over_quota(
        self, database: StoredDatabase, changes: Collection[PlannedChange]
    ) -> Error | None:
        """Return an error if changes would exceed the quota; warn at most once a minute."""
        usage = database.usage
        # `$$` keys are exempt from the quota, so that an admin can still manage a full database.
        writes = [
            (c.old, c.key, c.value) for c in changes if c.value is not None and c.key[:2] != b"$$"
        ]
        refusal = usage.refusal(*writes)
        if refusal is None:
            return None
        self.counters.quota_refusals += 1
        if self._quota_log.add(self.clock.seconds(), database.number):
            _logger.warn(
                "the database {name} is full, its writes are refused: {keys} keys of {size} bytes"
                "; remove keys, or raise NUN_MAX_DATABASE_SIZE",
                name=database.name.decode(),
                keys=usage.keys,
                size=usage.size,
            )
        return Error(ErrorKind.TOO_LARGE, refusal, limit=ALREADY_LOGGED)

    # -- apply ---------------------------------------------------------------------------------

    def _lifetime(
        self, author: Author, database: StoredDatabase, write: Write, old: LogEntry | None
    ) -> tuple[int, bytes]:
        """Return a key's expiry time after a write (0 for none), and the id of the session that
        owns it if it is ephemeral."""
        expires, owner = write.lifetime or (0, b"")
        if write.ttl_ms is not None:
            expires = int(self.clock.wall() * 1000.0) + write.ttl_ms
        if write.ephemeral:
            owner = author.owner
        keeps = KINDS[write.kind].keeps_lifetime(write)
        if keeps and (lifetime := database.lifetimes.of(old)) is not None:
            # The owner id of an ephemeral key includes a node address. If the owning session
            # writes, update the id, because the session may have reconnected to another node.
            saved_owner = author.owner if owns(author, database, old) else lifetime.owner
            if KINDS[write.kind].accumulates and write.keep_ttl:
                # The first increment starts the TTL, so that a busy counter expires too.
                expires = lifetime.expires or expires
            return expires or lifetime.expires, owner or saved_owner
        return expires, owner

    def _apply(self, database: StoredDatabase, change: PlannedChange) -> None:
        if change.key == TOKEN_KEY and (proof_key := proof_key_to_save(database)):
            self.write_unchecked(database, ANONYMOUS_KEY, proof_key)
        self.change_hooks.apply(database, change, self._store)

    def _store(self, database: StoredDatabase, change: PlannedChange) -> LogEntry:
        kind = REMOVE if change.value is None else SET
        entry = self.state.change(database, kind, change.key, change.value, change.version)
        self.state.set_lifetime(database, entry, *change.lifetime)
        return entry


def _growth(database: StoredDatabase, changes: Iterable[PlannedChange]) -> int:
    """Return the bytes that changes add to the estimated memory."""
    # `$$` keys other than jobs are exempt, so that an admin can still manage a full node.
    counted = (
        change for change in changes if change.key[:2] != b"$$" or change.key.startswith(JOB_PREFIX)
    )
    return sum(memory_after(change) - memory_before(database, change) for change in counted)


def _result(
    policy: Policy,
    database: StoredDatabase,
    writes: Sequence[Write],
    changes: dict[bytes, PlannedChange],
) -> Written:
    last = None
    values = []
    for write in writes:
        entry = database.find(write.key)
        if entry is None or (entry.value is None and write.key not in changes):
            continue
        is_visitor = isinstance(policy, VisitorPolicy)
        if is_visitor and entry.value is None and not policy.allows(_READ, write.key):
            # The user may not read this key, and returning the version of its removal would reveal
            # that it existed.
            continue
        if last is None or entry.index > last.index:
            last = entry
        if KINDS[write.kind].shows_value:
            # A visitor may always see the result, because the rules allow an increment only
            # together with the right to read the key.
            shown = entry.value if is_visitor or policy.allows(_READ, write.key) else None
            values.append("null" if shown is None else json_values.to_json(shown).decode())
    return Written(None if last is None else json_values.version_of(last).decode(), tuple(values))
