"""The one function that does all writes of keys: :meth:`Writer.write`.

The writes of both dialects, REST, arbiters, expiry and plugins come here. Each is first turned into
the changes that it would make::

    authorise ──▶ condition ──▶ compute ──▶ validate

The rights of all come first, and the rules of the database check a value before the validators do.
A visitor's values are measured, and its rates are consulted, before any value is decoded.
Then the quota and the rates are checked for all of them together, and only then are they applied,
in one batch with the counts that they change.
Nothing can fail after the first change, because nothing in memory is ever undone.

In a linked database each write gets its id here. Only a restore, replication and links go around
this: they apply entries that were decided already.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec import Struct, structs
from twisted.logger import Logger

from nuntwist.access.policy import ADMIN, Action, Policy, Principal
from nuntwist.access.rules import value_checks
from nuntwist.access.rules.definitions import Rules
from nuntwist.access.rules.parser import rules_of
from nuntwist.access.rules.rate_limits import Allowances
from nuntwist.access.rules.visitor_policy import (
    Attempt,
    VisitorPolicy,
    refuse_unbounded,
    rule_error,
)
from nuntwist.base.clock import IClock
from nuntwist.base.limits import TELL_SECONDS, Limits
from nuntwist.base.log_entry import IN_RESOLUTION, INDEX, REMOVE, SET, VALUE, LogEntry, StampClock
from nuntwist.base.metrics import Counters
from nuntwist.database import json_values
from nuntwist.database.catalogue import Catalogue
from nuntwist.database.database import (
    CONFLICT_PREFIX,
    CONNECTIONS_KEY,
    RULES_KEY,
    SERVER_PREFIXES,
    SIGNING_KEYS,
    TOKEN_KEY,
    Database,
)
from nuntwist.database.versions import ANY_VERSION, next_version, refuse_jump, version_of
from nuntwist.errors import SORTING, CommandError, Error, ErrorKind
from nuntwist.links.site import Sites
from nuntwist.operations.writes.conventions import CONVENTIONS
from nuntwist.operations.writes.validators import Validators
from nuntwist.operations.writes.write_kinds import KINDS
from nuntwist.pipeline.arbitration import Arbitration
from nuntwist.pipeline.state_machine import StateMachine
from nuntwist.protocol.calls.requests import MOST_WRITES, Write
from nuntwist.protocol.calls.results import Written
from nuntwist.sessions.session import Session

FEW_WRITES: Final = 100
"""Writes of a visitor's transaction above which even their rights are checked after the rates."""
LONGEST_TTL: Final = 100 * 366 * 86_400_000
"""A hundred years, in milliseconds."""
_NO_ARBITER: Final = b"An conflitct happend and there is no arbiter client not connected"
_READ: Final = Action.READ
_log = Logger()


class Author(Struct, frozen=True, gc=False):
    """Who writes.

    :ivar name: the public name of the session; empty if it has none.
    :ivar owner: what its ephemeral keys belong to.
    """

    principal: Principal
    policy: Policy
    name: bytes = b""
    owner: bytes = b""

    @classmethod
    def of(cls, session: Session) -> Author:
        """Return the author of a session's writes."""
        return cls(session.principal, session.policy, session.name, session.owner)


NODE: Final = Author(Principal(admin=True), ADMIN)
"""The author of what the node writes by itself."""


class _Change(Struct, gc=False):
    """What is done to one key when all checks have passed.

    :ivar old: the entry that it replaces.
    :ivar value: None removes the key.
    :ivar lifetime: when the key ends, and its owner.
    :ivar write: that it follows from; None if it opens a conflict.
    """

    key: bytes
    old: LogEntry | None
    value: bytes | None
    version: int
    lifetime: tuple[int, bytes] = (0, b"")
    write: Write | None = None


class _Plan(Struct, gc=False):
    """What is known of the writes of one call, before any is applied.

    :ivar allowed: by key, what :meth:`Writer.authorise` has returned.
    :ivar sizes: by key, the bytes that count against the ``upload`` of a visitor.
    :ivar is_counted: whether the writes were counted against the rates of a visitor.
    :ivar read: the bytes of the old values from which new ones were computed.
    """

    rules: Rules | None
    allowed: dict[bytes, bool]
    changes: dict[bytes, _Change]
    sizes: dict[bytes, int]
    read: int = 0
    is_counted: bool = False


@dataclass(eq=False)
class Writer:
    """Does the writes of a node."""

    catalogue: Catalogue
    state: StateMachine
    sites: Sites
    arbitration: Arbitration
    validators: Validators
    allowances: Allowances
    stamps: StampClock
    limits: Limits
    counters: Counters
    clock: IClock

    def write(self, author: Author, database: Database, writes: Sequence[Write]) -> Written | Error:
        """Do all writes, or none.

        :return: the result, or why they are refused, with the index of the write. A classic write
            that becomes a conflict for an arbiter gives an error too, and that conflict is stored.
        :raise CommandError: if the node takes no writes now.
        """
        if len(writes) > MOST_WRITES:
            text = b"a transaction may have %d operations" % MOST_WRITES
            return Error(ErrorKind.TOO_LARGE, text)
        rules = None if database.rules is None else rules_of(database)
        if rules is not None and not database.order.is_complete:
            _refuse_unsorted(author, rules, writes)
        plan = _Plan(rules, {}, {}, {})
        result = self._write(author, database, writes, plan)
        if (
            rules is not None
            and author.principal.is_visitor
            and isinstance(result, Error)
            and not plan.is_counted
        ):
            sizes = (
                len(one.key) + plan.sizes.get(one.key, len(one.value or b"")) for one in writes
            )
            self.count_refusal(author, database, rules, result, sum(sizes))
        return result

    def count_refusal(
        self, author: Author, database: Database, rules: Rules, error: Error, size: int
    ) -> None:
        """Count the bytes of a visitor's refused request against ``upload``, unless the error asks
        the visitor to send it again."""
        if error.kind is not ErrorKind.RATE_LIMITED and not error.retry:
            self.allowances.spend_refused(database.number, rules, author.principal, size)

    def _write(
        self, author: Author, database: Database, writes: Sequence[Write], plan: _Plan
    ) -> Written | Error:
        rules, index = plan.rules, None
        limiting = rules if author.principal.is_visitor else None
        try:
            if limiting is not None and len(writes) > FEW_WRITES:
                self._spend(author, database, limiting, writes, {}, only_asks=True)
            for index, write in enumerate(writes):  # noqa: B007 (the handler uses the index)
                if write.key in plan.allowed:
                    raise CommandError(b"a transaction may have one operation a key")
                plan.allowed[write.key] = self.authorise(author, database, write)
            if limiting is not None:
                meter = value_checks.Meter()
                for index, write in enumerate(writes):  # noqa: B007
                    _measure(author, database, limiting, write, meter, plan)
                index = None
                self._spend(author, database, limiting, writes, plan.sizes, only_asks=True)
            for index, write in enumerate(writes):  # noqa: B007
                if (conflict := self._plan(author, database, write, plan)) is not None:
                    return conflict
        except CommandError as error:
            return structs.replace(error.error, index=index)
        changes, refusal = plan.changes, None
        if database.usage is not None and writes and not CONVENTIONS[writes[-1].source].is_decided:
            refusal = self._over_quota(database, list(changes.values()))
        if refusal is None and rules is not None and author.principal.is_visitor:
            refusal = self._last_refusal(author, database, rules, writes, plan)
        if refusal is not None:
            return refusal
        for change in changes.values():
            self._apply(database, change)
        if rules is not None and rules.counting:
            self._update_counts(database, rules, changes.values())
        if writes and not CONVENTIONS[writes[-1].source].shows_result:
            return Written(None)
        return _result(author.policy, database, writes, changes)

    def _plan(self, author: Author, database: Database, write: Write, plan: _Plan) -> Error | None:
        """Add the change of an authorised write to a plan.

        :return: the error of a classic write that has become a conflict for an arbiter.
        :raise CommandError: if it is refused.
        """
        key, kind, old = write.key, KINDS[write.kind], database.find(write.key)
        if old is not None and old[VALUE] is None:
            old = None
        try:
            version = self._condition(author, database, write, old)
        except CommandError:
            if not isinstance(author.policy, VisitorPolicy) or author.policy.allows(_READ, key):
                raise
            plan.allowed[key] = False
        if not plan.allowed[key]:
            # The write goes on as if the key were missing, so that no other error tells of it.
            old, version = None, 0
        held = None if old is None else old[VALUE]
        if kind.compute is None and (old is None or not kind.replaces):
            return None
        # To compute from old values takes time in proportion to their size.
        plan.read += 0 if kind.replaces else len(held or b"")
        if plan.read > self.limits.line:
            raise CommandError(b"the values to merge into are too long", ErrorKind.TOO_LARGE)
        value = None if kind.compute is None else kind.compute(held, write)
        if write.source != "node":
            shaped = self._shape(author, database, plan.rules, key, old, value)
            value = self.validators.run(author.principal, database, write, held, shaped)
            if value is not shaped:
                value = self._shape(author, database, plan.rules, key, old, value)
            self.check_size(value)
        # This follows the validators, because later they see the arbiter as the author.
        if version is None:
            if old is None:  # The conflict creates the key with an empty value.
                self._shape(author, database, plan.rules, key, None, b"")
                self.validators.run(author.principal, database, write, None, b"")
            return self._open_conflict(database, write, old, value or b"")
        lifetime = self._lifetime(author, database, write, old)
        plan.changes[key] = _Change(key, old, value, version, lifetime, write)
        return None

    def decide(
        self, database: Database, key: bytes, value: bytes | None, version: int = -1
    ) -> None:
        """Write or remove a key as the node itself, which nothing refuses but the log.

        :param version: the classic version to store; by default the next one.
        :raise CommandError: if the node takes no writes now.
        """
        kind = "remove" if value is None else "set"
        self.write(NODE, database, [Write("node", kind, key, value, version=version)])

    # -- authorise -----------------------------------------------------------------------------

    def authorise(self, author: Author, database: Database, write: Write) -> bool:
        """Check that an author may make a write.

        :return: False if a visitor may not, but has to be told so last; see
            :meth:`VisitorPolicy.check_write`. For all other authors it is True.
        :raise CommandError: if the author may not.
        """
        if write.source == "node":
            return True
        key, kind, conventions = write.key, KINDS[write.kind], CONVENTIONS[write.source]
        if len(key) > self.limits.key and isinstance(author.policy, VisitorPolicy):
            # To check a huge key takes long, and it matches no template anyway.
            author.policy.check_template(key, "read" if kind.right is _READ else "write")
        if conventions.check_key is not None:
            conventions.check_key(key, kind.compute is not None)
        policy, is_allowed = author.policy, True
        has_lifetime = write.ephemeral or write.ttl_ms is not None
        if isinstance(policy, VisitorPolicy) and kind.right is not _READ:
            is_allowed = policy.check_write(_attempt(write, has_lifetime))
        else:
            policy.check(conventions.right or kind.right, key)
            if has_lifetime:
                # A lifetime removes the key later, so it needs the right to remove.
                policy.check(Action.REMOVE, key)
        if has_lifetime:
            if write.ttl_ms is not None and not 0 < write.ttl_ms <= LONGEST_TTL:
                raise CommandError(b"ttl_ms must be above 0, and a hundred years at most")
            if write.ephemeral and not author.name:
                raise CommandError(b"an ephemeral key needs a session, named in the login")
        if key[:1] == b"$" or database is self.catalogue.admin:
            self._refuse_reserved(database, write)
        # An import may have brought a longer key, which stays in use.
        if len(key) > self.limits.key and kind.compute and database.value(key) is None:
            text = b"key too long: the limit is %d bytes" % self.limits.key
            raise CommandError(text, ErrorKind.TOO_LARGE)
        return is_allowed

    def _refuse_reserved(self, database: Database, write: Write) -> None:
        """Refuse a change of a key that only the server writes."""
        key, is_admins = write.key, database is self.catalogue.admin
        if is_admins and write.source == "json":
            why = b"$admin is changed by commands"
        elif key == TOKEN_KEY and write.kind == "remove":
            why = b"$$token key cannot be removed"
        elif key == CONNECTIONS_KEY:
            why = b"$connections cannot be changed"
        elif key.startswith(CONFLICT_PREFIX):
            why = b"conflict keys cannot be changed: an arbiter resolves them"
        elif key == SIGNING_KEYS:
            why = b"set-signing-keys sets the keys of signed tokens"
        elif key == RULES_KEY:
            why = b"nun-db rules sets the rules"
        elif is_admins and key in self.catalogue.by_name:
            why = b"%b is a database: its key cannot be changed" % key
        elif is_admins and key == TOKEN_KEY:
            why = b"the token of $admin is the admin password: configure it"
        elif key.startswith(SERVER_PREFIXES):
            prefix = next(filter(key.startswith, SERVER_PREFIXES))
            why = b"the server alone writes keys that begin with " + prefix
        else:
            return
        raise CommandError(why, ErrorKind.FORBIDDEN)

    # -- condition -----------------------------------------------------------------------------

    def _condition(
        self, author: Author, database: Database, write: Write, old: LogEntry | None
    ) -> int | None:
        """Check the conditions of a write against the entry of its key.

        :return: the classic version to store; None if an arbiter has to decide.
        :raise CommandError: if they do not hold.
        """
        conventions, current = CONVENTIONS[write.source], version_of(old)
        if conventions.is_decided:
            is_named = write.version != ANY_VERSION or write.kind == "remove"
            return write.version if is_named else current + 1
        if not _is_met(author, database, write, old):
            shown = old if author.policy.allows(Action.READ, write.key) else None
            text = b"the key is not as the condition says"
            raise CommandError(Error(ErrorKind.CONFLICT, text, current=shown))
        if write.kind == "check":
            return current
        if conventions.counts_versions and write.kind != "remove":
            return _classic_version(database, write, current)
        if current == IN_RESOLUTION:
            raise CommandError(b"key is in conflict resolution", ErrorKind.UNAVAILABLE)
        return ANY_VERSION if write.kind == "remove" else current + 1

    def _open_conflict(
        self, database: Database, write: Write, old: LogEntry | None, value: bytes
    ) -> Error:
        """Turn a write into a conflict; :mod:`nuntwist.operations.writes.conflicts` has the
        format."""
        key, current = write.key, version_of(old)
        if current != IN_RESOLUTION and not self.arbitration.has_arbiter(database):
            return Error(ErrorKind.CONFLICT, _NO_ARBITER)
        before, shown = b"" if old is None else old[VALUE] or b"", current
        above = max(0, current + 1)
        # The losers of a link are open conflicts too, but their key is not in resolution.
        if current == IN_RESOLUTION and (pending := database.conflicts.get(key)):
            before, shown = pending[-1], write.version + len(pending)
            above = version_of(database.find(pending[-1]))
        number = self.stamps.next()
        conflict = b"%b%b_%d" % (CONFLICT_PREFIX, key, number)
        text = b"resolve %d %b %d %b %b %b" % (number, database.name, shown, key, before, value)
        changes = [_Change(conflict, None, text, above)]
        if current != IN_RESOLUTION:
            changes.append(_Change(key, old, before, IN_RESOLUTION))
        refusal = self._over_quota(database, changes)
        if refusal is not None:
            return refusal
        for change in changes:
            self._apply(database, change)
        return Error(ErrorKind.CONFLICT, b"$$conflitct unresolved " + conflict)

    # -- rules ---------------------------------------------------------------------------------

    def _shape(
        self,
        author: Author,
        database: Database,
        rules: Rules | None,
        key: bytes,
        old: LogEntry | None,
        value: bytes | None,
    ) -> bytes | None:
        """Check a value by the rules, and return it with the members that the node writes.

        :raise CommandError: if it breaks them.
        """
        if rules is None or value is None or (rule := rules.of_key(key)) is None:
            return value
        # A trusted command of a plugin writes for a visitor, but with the policy of a back end.
        is_own = isinstance(author.policy, VisitorPolicy)
        if author.principal.is_visitor:
            refuse_unbounded(rule, "write")
        value_checks.check(rule, value, "write", is_limited=is_own)
        if not rule.members:
            return value
        user = author.principal.user if author.principal.is_visitor else None
        return value_checks.with_fields(
            rule, database, key, value, old, user, self.clock.wall(), not is_own
        )

    def _last_refusal(
        self, author: Author, database: Database, rules: Rules, writes: Sequence[Write], plan: _Plan
    ) -> Error | None:
        """Count the writes of a visitor against its rates. Then refuse those that were refused for
        a reason that it may not learn."""
        for key, change in plan.changes.items():
            plan.sizes[key] = max(plan.sizes.get(key, 0), len(change.value or b""))
        try:
            self._spend(author, database, rules, writes, plan.sizes)
        except CommandError as error:
            return error.error
        plan.is_counted = True
        if all(plan.allowed.values()):
            return None
        # The error names the first key that cannot be read, whichever one was refused.
        keys = (write.key for write in writes if KINDS[write.kind].right is not _READ)
        hidden = next(key for key in keys if not author.policy.allows(_READ, key))
        return rule_error(rules.of_key(hidden), "write")

    def _spend(
        self,
        author: Author,
        database: Database,
        rules: Rules,
        writes: Sequence[Write],
        sizes: dict[bytes, int],
        only_asks: bool = False,
    ) -> None:
        """Count writes against the rates of a visitor, as :meth:`Allowances.spend_writes` does."""
        keys = (write.key for write in writes if KINDS[write.kind].right is not _READ)
        spent = [(key, sizes.get(key, 0)) for key in keys]
        spend = self.allowances.spend_writes
        spend(database.number, rules, author.principal, spent, only_asks=only_asks)

    def _update_counts(self, database: Database, rules: Rules, changes: Iterable[_Change]) -> None:
        came_or_went = (one.key for one in changes if (one.old is None) != (one.value is None))
        for key in {found: None for one in came_or_went for found in rules.counting_keys(one)}:
            self.recount(database, key)

    def recount(self, database: Database, key: bytes) -> None:
        """Give a key its present counts, if it exists and has others. Its lifetime stays.

        :raise CommandError: if the node takes no writes now.
        """
        rules, entry = rules_of(database), database.find(key)
        rule = rules and rules.of_key(key)
        if rule and (value := value_checks.recounted(rule, database, key)) is not None:
            if (site := self.sites.of(database)) is not None:
                site.recount(key, value)
                return
            # A key that waits for an arbiter goes on waiting.
            version = IN_RESOLUTION if version_of(entry) == IN_RESOLUTION else ANY_VERSION
            self.write(
                NODE, database, [Write("node", "set", key, value, keep_ttl=True, version=version)]
            )

    # -- limits --------------------------------------------------------------------------------

    def check_size(self, value: bytes | None) -> None:
        """Refuse a value that could not be sent to a client.

        :raise CommandError: if it is too long.
        """
        if value is not None and len(value) > self.limits.line:
            text = b"value too long: the limit is %d bytes" % self.limits.line
            raise CommandError(text, ErrorKind.TOO_LARGE)

    def _over_quota(self, database: Database, changes: Sequence[_Change]) -> Error | None:
        """Return the error if a database has no room. Count it, and log one a minute."""
        usage = database.usage
        # The keys of the server are never refused, so an admin can act on a full database.
        writes = [
            (c.old, c.key, c.value) for c in changes if c.value is not None and c.key[:2] != b"$$"
        ]
        refusal = None if usage is None else usage.refusal(*writes)
        if usage is None or refusal is None:
            return None
        self.counters.quota_refusals += 1
        now = self.clock.seconds()
        if usage.told_at is None or now >= usage.told_at + TELL_SECONDS:
            usage.told_at = now
            _log.warn(
                "the database {name} is full, its writes are refused: {keys} keys of {size} bytes"
                "; remove keys, or raise NUN_MAX_DATABASE_SIZE",
                name=database.name.decode(),
                keys=usage.keys,
                size=usage.size,
            )
        return Error(ErrorKind.TOO_LARGE, refusal)

    # -- apply ---------------------------------------------------------------------------------

    def _lifetime(
        self, author: Author, database: Database, write: Write, old: LogEntry | None
    ) -> tuple[int, bytes]:
        """Return when the key ends after a write, and its owner."""
        expires, owner = write.lifetime or (0, b"")
        if write.ttl_ms is not None:
            expires = int(self.clock.wall() * 1000.0) + write.ttl_ms
        if write.ephemeral:
            owner = author.owner
        keeps = not KINDS[write.kind].replaces or write.keep_ttl or write.renew
        if keeps and (lifetime := database.lifetimes.of(old)) is not None:
            # The owner names a node, and the session may have moved to another one.
            kept_owner = author.owner if _owns(author, database, old) else lifetime.owner
            return expires or lifetime.expires, owner or kept_owner
        return expires, owner

    def _apply(self, database: Database, change: _Change) -> None:
        site = None if database.links is None or change.key[:1] == b"$" else self.sites.of(database)
        if site is None:
            self._store(database, change)
            return
        by, is_ephemeral = _added(change), bool(change.lifetime[1])
        is_kept = change.value is None and site.passes.is_looked_up(change.key)
        held = site.before_write(change.key, needs_record=by is not None or is_ephemeral or is_kept)
        is_answer = change.write is not None and change.write.source == "arbiter"
        site.after_write(self._store(database, change), held, by, is_answer)

    def _store(self, database: Database, change: _Change) -> LogEntry:
        kind = REMOVE if change.value is None else SET
        entry = self.state.change(database, kind, change.key, change.value, change.version)
        self.state.set_lifetime(database, entry, *change.lifetime)
        return entry


def _added(change: _Change) -> int | None:
    """Return what an increment has added. For other writes it is None, and also if a validator has
    made something of the sum that is no number."""
    if change.write is None or change.write.kind != "increment":
        return None
    lowest, highest = CONVENTIONS["classic"].sums
    before = b"0" if change.old is None else change.old[VALUE]
    old, new = (
        json_values.whole_number(one or b"", lowest, highest) for one in (before, change.value)
    )
    return None if old is None or new is None else new - old


def _attempt(write: Write, has_lifetime: bool) -> Attempt:
    kind = KINDS[write.kind]
    return Attempt(
        write.key,
        removes=kind.compute is None,
        reads=not kind.replaces,
        only_creates=write.if_exists is False,
        sets_lifetime=has_lifetime,
        keeps_lifetime=not kind.replaces or write.keep_ttl or write.renew,
        is_ephemeral=write.ephemeral,
    )


def _measure(
    author: Author,
    database: Database,
    rules: Rules,
    write: Write,
    meter: value_checks.Meter,
    plan: _Plan,
) -> None:
    """Note the size of a visitor's authorised write in a plan, without decoding its value.

    :raise CommandError: if it is too large.
    """
    kind, sent = KINDS[write.kind], write.value or b""
    if kind.compute is None or (rule := rules.of_key(write.key)) is None:
        return
    # Whoever may compute from the old value may also read it, so its size is no secret.
    held = None if kind.replaces else database.value(write.key) or b""
    plan.sizes[write.key] = max(sent_size(sent), len(held or b""))
    # The values of a trusted command come from its plugin, and `max_bytes` does not apply.
    if isinstance(author.policy, VisitorPolicy):
        meter.add(rule, sent, "write", held)


def sent_size(sent: bytes) -> int:
    """Return the bytes of a JSON text that count against ``upload``: a string has no quotes."""
    return len(sent) - 2 * (sent[:1] == b'"')


def _refuse_unsorted(author: Author, rules: Rules, writes: Sequence[Write]) -> None:
    """Refuse writes that may need the order of keys, for a count or for a visitor's condition,
    while it is being built.

    :raise CommandError: if there is one.
    """
    for key in (write.key for write in writes):
        if (
            author.principal.is_visitor
            or rules.of_key(key) in rules.counting
            or rules.counting_keys(key)
        ):
            raise CommandError(SORTING)


def _owns(author: Author, database: Database, entry: LogEntry | None) -> bool:
    lifetime = database.lifetimes.of(entry)
    return lifetime is not None and lifetime.owner.startswith(author.name + b"@")


def _is_met(author: Author, database: Database, write: Write, old: LogEntry | None) -> bool:
    if old is None:
        return not write.if_exists and write.if_version is None
    if write.if_exists is False or (write.renew and not _owns(author, database, old)):
        return False
    return write.if_version is None or json_values.version_of(old).decode() == write.if_version


def _classic_version(database: Database, write: Write, current: int) -> int | None:
    """Return the version to store by the strategy of a database; None if an arbiter decides."""
    refuse_jump(current, write.version)
    version = next_version(current, write.version)
    if version is not None:
        return version
    if database.strategy == b"none":
        raise CommandError(b"Invalid version!", ErrorKind.CONFLICT)
    # No arbiter may see a secure key, so there the newest write wins too.
    return current + 1 if database.strategy == b"newer" or write.key[:2] == b"$$" else None


def _result(
    policy: Policy, database: Database, writes: Sequence[Write], changes: dict[bytes, _Change]
) -> Written:
    last, values = None, []
    for write in writes:
        entry = database.find(write.key)
        if entry is None or (entry[VALUE] is None and write.key not in changes):
            continue
        is_visitor = isinstance(policy, VisitorPolicy)
        if is_visitor and entry[VALUE] is None and not policy.allows(_READ, write.key):
            # The version would tell that the key has existed.
            continue
        if last is None or entry[INDEX] > last[INDEX]:
            last = entry
        if KINDS[write.kind].shows_value:
            # A visitor has needed the right to read for this write.
            shown = entry[VALUE] if is_visitor or policy.allows(_READ, write.key) else None
            values.append("null" if shown is None else json_values.to_json(shown).decode())
    return Written(None if last is None else json_values.version_of(last).decode(), tuple(values))
