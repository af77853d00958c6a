"""The operations on the access rules of a database, and the background job that recomputes the
fields in which the node counts other keys."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import Final, override

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from nuntwist.base.lifecycle import NodePart
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.operations.admin.requirement_trials import try_requirements
from nuntwist.core.operations.common import depends_on_all, selected
from nuntwist.core.operations.visitors import assumed_principal
from nuntwist.core.operations.writes.writer import Writer
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.requests import Question
from nuntwist.core.protocol.calls.results import AccessCheckResult, RulesText, ValueCheckResult
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.session import Session
from nuntwist.core.watches.index_cache import IndexCache
from nuntwist.errors import LINKED_FILES, CommandError, Error, ErrorKind
from nuntwist.model.access.policy import Action
from nuntwist.model.access.rule_compatibility import refuse_unreadable
from nuntwist.model.access.rules import parser, value_checks
from nuntwist.model.access.rules.definitions import (
    DEFAULT_MAX_BYTES,
    Condition,
    KeyRule,
    Rules,
    ranges_of,
)
from nuntwist.model.access.rules.lint import KEEP_ANONYMOUS, cuts_off_anonymous_users, warnings_of
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.access.rules.visitor_policy import (
    WRITE_NEEDS_USER,
    Attempt,
    VisitorPolicy,
    refuse_unbounded,
    rule_error,
)
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import HAD_RULES_KEY, RECOUNT_KEY, RULES_KEY, StoredDatabase
from nuntwist.model.json_values import to_text

STEP_KEYS: Final = 100
STEP_BYTES: Final = 128 << 10
"""The maximum bytes of values that a scan reads before it lets other requests run. ``STEP_KEYS`` is
the maximum number of keys. One such step takes 1 to 2 ms."""
NAMED: Final = 10
"""How many values of each kind a report lists by key; the others are only counted."""
RETRY_SECONDS: Final = 1.0
_DONE: Final = object()
NO_RULES: Final = Error(ErrorKind.NOT_FOUND, b"this database has no rules")
_logger = Logger()


@dataclass(eq=False)
class RuleOperations(NodePart):
    """The operations that set, remove, return and test the access rules of a database.

    :ivar is_development: whether this is the node of ``nun-db dev``, whose users may lose keys.
    """

    catalogue: Catalogue
    writer: Writer
    indexes: IndexCache
    journal: Journal
    node_state: NodeState
    scheduler: Scheduler
    is_development: bool = False
    # A token for the latest recount job of each database. A job stops when it finds that a newer
    # job has replaced its token.
    _recounts: dict[StoredDatabase, object] = field(default_factory=dict)

    @operation(Needs.ADMIN | Needs.DATABASE, writes=True, waits=True)
    def set_rules(self, session: Session, text: bytes) -> None:
        """Check and store the rules of the selected database."""
        database = selected(session)
        rules = _parse_for(database, text.decode())
        self.check_change(database, rules)
        self.store(database, text.decode(), rules)

    def check_change(self, database: StoredDatabase, rules: Rules) -> None:
        """Raise CommandError if new rules would cost the users of a database their keys."""
        is_harmful = cuts_off_anonymous_users(rules_of(database), rules) and _has_keys(database)
        if is_harmful and not self.is_development:
            raise CommandError(KEEP_ANONYMOUS.encode())

    def store(self, database: StoredDatabase, text: str, rules: Rules) -> None:
        """Store the text of rules, of which ``rules`` is the parsed form.

        :raise CommandError: if the database cannot have them, or the node is not accepting writes.
        """
        if database is self.catalogue.admin:
            raise CommandError(b"$admin has no rules")
        if rules.has_files and database.links is not None:
            raise CommandError(LINKED_FILES)
        stored = parser.stored_form(text)
        # Storing unchanged rules, as every deployment does, must not trigger a write or a recount.
        if stored != database.value(RULES_KEY):
            refuse_unreadable(stored, self.journal.log.rule_settings())
            self.writer.write_unchecked(database, RULES_KEY, stored)
            self.recount(database)
            for warning in warnings_of(rules):
                _logger.warn(
                    "in the rules of the database {name}, {problem}",
                    name=database.name.decode(),
                    problem=warning,
                )

    @operation(Needs.ADMIN | Needs.DATABASE, writes=True, waits=True)
    def remove_rules(self, session: Session) -> None:
        """Remove the access rules of the selected database. Visitors can then no longer log in."""
        self.remove(selected(session))

    def remove(self, database: StoredDatabase) -> None:
        """Remove the rules of a database; raise CommandError if the node accepts no writes."""
        if database.rules is not None:
            self.writer.write_unchecked(database, HAD_RULES_KEY, b"true")
            self.writer.write_unchecked(database, RULES_KEY, None)

    @operation(Needs.ADMIN | Needs.DATABASE, sets_index=True)
    def get_rules(self, session: Session) -> RulesText:
        """Return the rules of the selected database as they were set, and their warnings."""
        database = selected(session)
        depends_on_all(session, database)
        rules = rules_of(database)
        warnings = () if rules is None else tuple(warnings_of(rules))
        return RulesText(parser.text_of(database), warnings)

    @operation(Needs.ADMIN | Needs.DATABASE, sets_index=True)
    def check_access(self, session: Session, question: Question) -> AccessCheckResult:
        """Report whether the access rules would allow a visitor to perform an action now. Rate
        limits are ignored."""
        database = selected(session)
        (user, roles, action, key, value, query, claims) = question
        rules = _required(database)
        principal = assumed_principal(rules, user, roles, claims)
        depends_on_all(session, database)
        policy = VisitorPolicy(database, principal)
        now = self.writer.clock.wall()
        limit = self.writer.limits.max_message_bytes
        reached = [rules.of_key(key)]
        segments = key.split(b"/")
        if action in ("read", "list"):
            action = "list" if key.endswith(b"*") else "read"
        if action in ("list", "delete") and key.endswith(b"*"):
            reached[:], segments = rules.reached_by(key[:-1])
        try:
            _try(policy, action, key, value)
            if query is not None:
                policy.check_query(query)
            unchecked = try_requirements(policy, action, key, value, now, limit)
        except CommandError as error:
            if error.error.details is None:
                raise
            template = error.error.details["template"]
            reason = str(error)
            if error.error.details["action"] == "list":
                action = "list"  # Removing the keys of a pattern also needs the right to list them.
            for rule in filter(None, reached):
                if rule.template.text == template and not policy.allowing(rule, action, segments):
                    reason += _failing_terms(policy, rule, action, segments)
            if unknown := b", ".join(role for role in roles if role not in rules.roles):
                reason += f"; no condition names the role {unknown.decode()}"
            return AccessCheckResult(False, None if template is None else str(template), reason)
        first = reached[0]
        assert first is not None
        condition = policy.allowing(first, action, segments)
        setting = action if condition in first.conditions[action] else "superusers"
        reason = f'{setting} = "{condition and condition.text}"{unchecked}'
        return AccessCheckResult(True, first.template.text, reason)

    @operation(Needs.ADMIN | Needs.DATABASE, waits=True, sets_index=True)
    def check_values(self, session: Session, text: bytes | None) -> Deferred[ValueCheckResult]:
        """Count the stored values that violate the given rules. Other requests run during the scan.

        :param text: the rules, which are not stored; None for those of the database.
        """
        database = selected(session)
        rules = _required(database) if text is None else _parse_for(database, text.decode())

        def respond(found: ValueCheckResult) -> ValueCheckResult:
            depends_on_all(session, database)
            return found

        return self.find_invalid(database, rules).addCallback(respond)

    def find_invalid(self, database: StoredDatabase, rules: Rules) -> Deferred[ValueCheckResult]:
        """Scan a database in the background; fires with the values that violate the rules."""
        found = ValueCheckResult(0, {}, 0, {})
        validated = {
            rule for rule in rules.keys if rule.schema or rule.node_fields or rule.array_filters
        }
        limited = {rule for rule in rules.keys if _limits_size(rules, rule)}

        def validate(key: bytes, rule: KeyRule, text: bytes) -> None:
            error = value_checks.failure_of(rule, text, "write")
            error = error or value_checks.oversized_array(rule, key, text)
            found.invalid += error is not None
            if error is not None and len(found.examples) < NAMED:
                found.examples[key.decode()] = error.text

        def measure(key: bytes, rule: KeyRule, text: bytes) -> None:
            if not value_checks.is_too_long(rule, text):
                return
            found.oversized += 1
            if len(found.oversized_examples) < NAMED:
                limit = f'the rules for "{rule.template.text}" allow {rule.max_bytes}'
                found.oversized_examples[key.decode()] = f"it has {len(text)} bytes, and {limit}"

        def steps() -> Iterator[object]:
            checked = [rule for rule in rules.keys if rule in validated or rule in limited]
            for step in self._scan(database, rules, checked):
                if not isinstance(step, tuple):
                    yield step
                    continue
                key, rule = step
                text = database.value(key) or b""
                if rule in validated:
                    validate(key, rule, text)
                if rule in limited:
                    measure(key, rule, text)

        return self.scheduler.work(steps()).addCallback(lambda _: found)

    # -- counts --------------------------------------------------------------------------------

    def recount(self, database: StoredDatabase) -> None:
        """Start to recompute all fields that count other keys (``counts`` in the rules).
        ``RECOUNT_KEY`` exists until the job is done, so that a new primary restarts it.

        :raise CommandError: if the node is not accepting writes.
        """
        rules = rules_of(database)
        if rules is not None and rules.counting:
            self.writer.write_unchecked(database, RECOUNT_KEY, b"")
            self._start(database)

    def recount_all(self) -> None:
        """Recompute the count fields of all databases. This is needed after a restore, because a
        restore stores keys without updating the fields that count them."""
        if self.node_state.accepts_writes:
            for database in tuple(self.catalogue.by_name.values()):
                self.recount(database)

    @override
    def become_primary(self) -> None:
        """Restart the unfinished recomputations of count fields; called when this node becomes the
        primary."""
        for database in self.catalogue.by_name.values():
            if database.value(RECOUNT_KEY) is not None:
                self._start(database)

    @override
    def stop(self) -> None:
        """Cancel all recomputations of count fields; called when the node shuts down."""
        self._recounts.clear()

    def _start(self, database: StoredDatabase) -> None:
        job = self._recounts[database] = object()
        self.scheduler.work(self._recount(database, job))

    def _recount(self, database: StoredDatabase, job: object) -> Iterator[object]:
        rules = rules_of(database)
        for step in chain(self._scan(database, rules, rules.counting) if rules else (), [_DONE]):
            while not self.node_state.accepts_writes and self._is_current(database, job):
                yield deferLater(self.scheduler.clock, RETRY_SECONDS)
            if not self._is_current(database, job):
                break
            if isinstance(step, tuple):
                self.writer.recount(database, step[0])
            elif step is _DONE:
                self.writer.write_unchecked(database, RECOUNT_KEY, None)
            else:
                yield step
        if self._recounts.get(database) is job:
            del self._recounts[database]

    def _is_current(self, database: StoredDatabase, job: object) -> bool:
        is_there = self.catalogue.by_id.get(database.number) is database
        return is_there and self._recounts.get(database) is job and self.node_state.is_primary

    def _scan(
        self, database: StoredDatabase, rules: Rules, wanted: Sequence[KeyRule]
    ) -> Iterator[tuple[bytes, KeyRule] | object]:
        """Yield ``(key, rule)`` for each key that one of the wanted rules matches. In between,
        yield None or a Deferred, which the caller must pass to the scheduler."""
        while (unsorted := self.indexes.when_sorted(database)) is not None:
            yield unsorted
        for keys in database.key_index.slices(ranges_of(wanted), STEP_KEYS):
            size = 0
            for key in keys:
                rule = rules.of_key(key)
                value = database.value(key)
                if rule in wanted and value is not None:
                    yield key, rule
                    if (size := size + len(value)) > STEP_BYTES:
                        size = 0
                        yield None
            yield None


def _has_keys(database: StoredDatabase) -> bool:
    """Whether a database has a key that a visitor can have written."""
    keys = chain.from_iterable(database.shards)
    return any(not key.startswith(b"$") and database.value(key) is not None for key in keys)


def _limits_size(rules: Rules, rule: KeyRule) -> bool:
    """Whether the ``max_bytes`` of a rule matters. Its default does not for keys that only back
    ends write, whose large values would otherwise be reported at every deployment."""
    writers = rule.conditions["create"] + rule.conditions["update"] + rules.superusers
    return bool(writers) or rule.max_bytes != DEFAULT_MAX_BYTES


def _parse_for(database: StoredDatabase, text: str) -> Rules:
    """Parse rules for a database. Every deployment sends its rules again, so the checks that are
    newer than the stored text apply only once that text changes."""
    is_unchanged = parser.stored_form(text) == database.value(RULES_KEY)
    return parser.parse(text, allow_loopholes=is_unchanged)


def _required(database: StoredDatabase) -> Rules:
    rules = rules_of(database)
    if rules is None:
        raise CommandError(NO_RULES)
    return rules


def _failing_terms(policy: VisitorPolicy, rule: KeyRule, action: str, segments: list[bytes]) -> str:
    """Return a suffix for a refusal message that names the first false term of each condition."""
    if ban := policy.banning(rule, action):
        return f': banned = "{ban.text}" holds for this user'
    failing = []
    for text, terms in rule.conditions[action]:
        for words, term in zip(text.split(" and "), terms, strict=True):
            alone = replace(rule, conditions={action: (Condition(words, (term,)),)})
            if not policy.allowing(alone, action, segments):
                failing.append(f'"{words}" does not hold')
                break
    return ": " + (", and ".join(failing) or f"it has no setting {action}")


def _try(policy: VisitorPolicy, action: str, key: bytes, value: bytes | None) -> None:
    """Check a visitor's action without performing it. ``create`` or ``update`` is checked as given,
    whether or not the key exists.

    :raise CommandError: with details, if it is refused.
    """
    if action in ("read", "list"):
        policy.check(Action.LIST, key)
        return
    if action == "delete" and key.endswith(b"*"):
        policy.check_removal(key)
        return
    rule = policy.rules.of_key(key)
    if rule is None or not policy.allowing(rule, action, key.split(b"/")):
        raise CommandError(rule_error(rule, action))
    if policy.principal.user is None:
        raise CommandError(rule_error(rule, action, WRITE_NEEDS_USER))
    refuse_unbounded(rule, action)
    if action == "create":
        attempt = Attempt(
            key, only_creates=True, sets_lifetime=rule.ephemeral, is_ephemeral=rule.ephemeral
        )
        if not policy.check_write(attempt):
            raise CommandError(rule_error(rule, action))
    if value is not None and action != "delete":
        value_checks.Meter().add(rule, value, action)
        value_checks.check(rule, to_text(value), action, is_limited=True)
        error = value_checks.oversized_array(rule, key, to_text(value))
        if error is not None and action != "publish":
            raise CommandError(error)
