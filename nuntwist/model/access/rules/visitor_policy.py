"""Decides what a visitor may do, from the access rules and the current data.

A pattern is either allowed as a whole or refused. So all visitors who may watch a pattern see the
same keys, namely those that match a template, and delivering a change evaluates no condition.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple, override

from nuntwist.errors import RULES_CHANGED, CommandError, Error, ErrorKind, shorten
from nuntwist.model.access.policy import Action, Policy, Principal
from nuntwist.model.access.rules.definitions import (
    ANONYMOUS,
    Condition,
    KeyRule,
    Rules,
    Term,
    ranges_of,
)
from nuntwist.model.access.rules.lookups import Lookup, first_entry, state_of
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.access.rules.templates import NO_VARIABLES
from nuntwist.model.database import StoredDatabase
from nuntwist.model.json_values import plain_field
from nuntwist.model.queries.query import IndexQuery
from nuntwist.model.ranges import Ranges, intersection, matched_by

NO_RULES: Final = Rules(b"none")
_NO_RULE: Final = KeyRule(NO_VARIABLES, {})


class Attempt(NamedTuple):
    """The properties of a write that the rules depend on.

    :ivar removes: whether the write removes the key.
    :ivar reads: whether the new value is computed from the old one.
    :ivar only_creates: whether the write is conditional on the key not existing.
    :ivar sets_lifetime: whether the write sets a TTL or makes the key ephemeral.
    :ivar keeps_lifetime: whether the write leaves the key's existing TTL and owning session in
        place.
    """

    key: bytes
    removes: bool = False
    reads: bool = False
    only_creates: bool = False
    sets_lifetime: bool = False
    keeps_lifetime: bool = False
    is_ephemeral: bool = False


def rule_error(
    rule: KeyRule | None,
    action: str,
    why: str = "",
    kind: ErrorKind = ErrorKind.FORBIDDEN,
    limit: str = "",
    **more: str | int,
) -> Error:
    """Build the error for a refusal by the rules, with the template and the action as details.

    :param rule: None if no template matches.
    :param why: the message; by default it says that the action is not allowed.
    :param limit: the setting that has refused; see :class:`~nuntwist.errors.Error`.
    """
    template = None if rule is None else rule.template.text
    about = f'"{template}"' if template else "keys that match no template"
    message = why or f"the rules do not allow {action} for {about}"
    details = {"template": template, "action": action, **more}
    return Error(kind, message.encode(), details=details, limit=limit)


def refuse_unbounded(rule: KeyRule, action: str) -> None:
    """Refuse a visitor's write if validating it against the rule's schema could stall the node.

    :raise CommandError: if the time to validate a value against the rule's schema has no bound.
    """
    if rule.schema is not None and rule.schema.unbounded:
        reason = f'the schema for "{rule.template.text}" is too costly: see the server log'
        raise CommandError(rule_error(rule, action, reason))


class VisitorPolicy(Policy):
    """The rights of one visitor. If the rules have changed since the visitor's login, the policy
    allows nothing, because the new rules may give the visitor different roles.

    :ivar built_from: the rules that the database had when this policy was created.
    :ivar rules: the rules that the policy applies; ``NO_RULES`` if they have changed since the
        login.
    :ivar looked_up: if not None, collects each database read made by a condition, with its outcome,
        so that a watch can be cancelled when a write changes an outcome.
    :ivar since: if not None, a condition counts as true only if it is known to have been true ever
        since this log index; see :meth:`has_allowed`.
    """

    __slots__ = ("built_from", "database", "looked_up", "principal", "rules", "since", "text")
    admin = False

    def __init__(self, database: StoredDatabase, principal: Principal) -> None:
        self.built_from = rules = rules_of(database)
        self.rules = rules if rules is not None and rules.digest == principal.rules else NO_RULES
        self.database = database
        self.principal = principal
        self.text = b"rules " + self.rules.digest
        self.looked_up: dict[Lookup, bool] | None = None
        self.since: int | None = None

    def is_current_for(self, database: StoredDatabase) -> bool:
        """Whether this policy is still valid: it was created for ``database``, and the rules of
        that database have not changed since."""
        return database is self.database and database.rules is self.built_from

    # -- conditions ----------------------------------------------------------------------------

    def allowing(
        self, rule: KeyRule, action: str, segments: Sequence[bytes], is_new: bool = False
    ) -> Condition | None:
        """Return the condition that allows the visitor an action; None if the action is not allowed
        or the visitor is banned. The action's own conditions are tried first, and then
        ``superusers``.

        :param segments: the segments of a key; for a pattern, only those before its last slash.
        :param is_new: whether the visitor is about to create the key, and so will own it.
        :raise CommandError: if the result needs the key index, which is still being built.
        """
        rules = self.rules
        # With ``since``, the caller checks for past bans itself; see ``ban_keys``.
        if rules.banned and self.since is None and self.banning(rule, action):
            return None
        # Test the superuser conditions last. A watch is checked again whenever a key that was read
        # to allow it changes, and ordinary watches should not depend on the keys that define
        # superusers.
        for condition in rule.conditions[action] + rules.superusers:
            for term in condition.terms:
                if term.kind != "anyone" and not self._holds(term, rule, segments, is_new):
                    break
            else:
                return condition
        return None

    def banning(self, rule: KeyRule = _NO_RULE, action: str = "") -> Condition | None:
        """Return the first condition of the setting ``banned`` that the visitor meets; None if the
        visitor is not banned, or if the admin forces the request. No other code decides a ban.

        :param rule: for the action ``call``, a ban that this rule lists as a condition is ignored.
            A function that has banned its caller can thus be repeated.
        :raise CommandError: if the result needs the key index, which is still being built.
        """
        if self.principal.is_forced:
            return None
        bans = self.rules.banned
        if action == "call":
            admitted = [condition.text for condition in rule.conditions[action]]
            bans = tuple(ban for ban in bans if ban.text not in admitted)
        return self._first_met(bans)

    def effective_principal(self) -> Principal:
        """Return the visitor as an HTTP route sees it. No rule protects a route, so a banned user
        appears as signed out.

        :raise CommandError: if the rules have changed since the login, or the result needs the key
            index, which is still being built.
        """
        if self.rules is NO_RULES:
            raise CommandError(RULES_CHANGED)
        return Principal() if self.banning() else self.principal

    def is_superuser(self) -> bool:
        """Whether the visitor meets a condition of the setting ``superusers``, and is not banned.

        :raise CommandError: if the result needs the key index, which is still being built.
        """
        return self._first_met(self.rules.superusers) is not None and self.banning() is None

    def _first_met(self, conditions: Sequence[Condition]) -> Condition | None:
        for condition in conditions:
            for term in condition.terms:
                if not self._holds(term, _NO_RULE, (), False):
                    break
            else:
                return condition
        return None

    def ban_keys(self) -> list[bytes] | None:
        """Return the keys that prove that the visitor is not banned, one for each ``banned``
        condition.

        Each key (or pattern) currently makes its condition false, so the visitor has not been
        banned since the latest write to these keys. Return None if some condition has no such key.

        :raise CommandError: if the result needs the key index, which is still being built.
        """
        keys = []
        for condition in self.rules.banned if self.principal.user else ():
            lookups = filter(None, (self._lookup(term, ()) for term in condition.terms))
            if (
                false := next((lookup for lookup in lookups if not self._finds(lookup)), None)
            ) is None:
                return None
            keys.append(false.wanted)
        return keys

    def _holds(self, term: Term, rule: KeyRule, segments: Sequence[bytes], is_new: bool) -> bool:
        user = self.principal.user
        (kind, argument) = term
        if user is None:
            return False
        if kind == "variable":
            return bool(argument < len(segments) and segments[argument] == user)
        if self.since is not None:
            # The caller asks whether this test has been true ever since a past log index. The times
            # of sign-ins, role changes and key removals are not recorded, so that can be proved
            # only for a test of a key that exists and has not changed since.
            lookup = None if kind == "not exists" else self._lookup(term, segments)
            return lookup is not None and self._finds(lookup) and self._is_older(lookup, self.since)
        if kind == "signed-in":
            return not (user.startswith(ANONYMOUS) or self.principal.is_guest)
        if kind == "role":
            return argument in self.principal.roles
        if kind == "owner":
            if len(segments) < len(rule.template.literals):
                # A pattern has no owner, and joining its leading segments could name an unrelated
                # key.
                return False
            text = self.database.value(b"/".join(segments)) or b""
            return is_new or plain_field(text, rule.owner or "") == user.decode()
        lookup = self._lookup(term, segments)
        return lookup is not None and self._finds(lookup) != (kind == "not exists")

    def _lookup(self, term: Term, segments: Sequence[bytes]) -> Lookup | None:
        """Return the database read that one term of a condition needs, with its variables filled
        in; None if the term reads no key, or needs a key segment that is not given."""
        user = self.principal.user or b""
        form = term.form
        if form is None or (wanted := form.fill(segments, user)) is None:
            return None
        if term.kind != "field":
            return Lookup(wanted)
        _, path, expected = term.argument
        return Lookup(wanted, path, user.decode() if expected is None else expected)

    def exists(self, wanted: bytes) -> bool:
        """Whether a key exists; for a pattern, whether any matching key exists.

        :raise CommandError: if the result needs the key index, which is still being built.
        """
        return self._finds(Lookup(wanted))

    def _finds(self, lookup: Lookup) -> bool:
        wanted, path, expected = lookup
        # A template variable can expand to a reserved ``$`` key, which visitors must never match.
        if wanted.startswith(b"$"):
            return False
        outcome = state_of(self.database, wanted, path) == expected
        if self.looked_up is not None:
            self.looked_up[lookup] = outcome
        return outcome

    def _is_older(self, lookup: Lookup, since: int) -> bool:
        """Whether the looked-up key was last written at or before the log index ``since``."""
        entry = first_entry(self.database, lookup.wanted)
        return entry is not None and entry.index <= since

    def has_allowed(self, patterns: Sequence[bytes], since: int) -> bool:
        """Whether the visitor is known to have been allowed to watch all of ``patterns`` at all
        times since the log index ``since``. Bans are left out; see :meth:`ban_keys`."""
        self.since = since
        try:
            for pattern in patterns:
                self.check(Action.LIST, pattern)
        except CommandError:
            return False
        finally:
            self.since = None
        return True

    # -- reads ---------------------------------------------------------------------------------

    @override
    def allows(self, action: Action, key: bytes) -> bool:
        rule = self.rules.of_key(key)
        if rule is None:
            return False
        segments = key.split(b"/")
        if action is Action.READ:
            return bool(self.allowing(rule, "read", segments))
        if self.principal.user is None:
            return False
        if action is Action.INCREMENT and not self.allowing(rule, "read", segments):
            return False
        # The response must not reveal whether the key exists, so the right to either create or
        # update is enough here. `check_write` later checks the right that the write really needs.
        needed = _ONE_OF.get(action, ())
        return any(self.allowing(rule, rule_action, segments) for rule_action in needed)

    @override
    def allows_any(self, *actions: Action) -> bool:
        return self.principal.user is not None and any(
            rule_action in _ONE_OF for rule_action in actions
        )

    @override
    def shows(self, key: bytes, is_named: bool = False) -> bool:
        return self.rules.of_key(key) is not None

    @override
    def ranges(self, action: Action, pattern: bytes) -> tuple[Ranges, bool]:
        return (), True

    @override
    def shown_ranges(self, pattern: bytes) -> tuple[Ranges, bool]:
        reached, _ = self.rules.reached_by(pattern.removesuffix(b"*"))
        return intersection(ranges_of(reached), matched_by(pattern)), False

    @override
    def check(self, action: Action, key: bytes) -> None:
        if action is Action.LIST and key.endswith(b"*"):
            reached, closed = self.rules.reached_by(key[:-1])
            if not reached:
                raise CommandError(rule_error(None, "list"))
            for rule in reached:
                if not self.allowing(rule, "list", closed):
                    raise CommandError(rule_error(rule, "list"))
        elif not self.allows(Action.READ if action is Action.LIST else action, key):
            is_read = action in (Action.READ, Action.LIST)
            raise CommandError(rule_error(self.rules.of_key(key), "read" if is_read else "write"))

    def check_query(self, query: IndexQuery) -> None:
        """Check the options of a query whose pattern has already been allowed.

        :raise CommandError: if visitors may not use them.
        """
        if not query.shallow and not query.paths:
            return
        reached, _ = self.rules.reached_by(query.prefix)
        if query.shallow:
            raise CommandError(rule_error(reached[0], "list", "visitors cannot use `shallow`"))
        # The node builds an index for each queried pattern and field. The pattern must end at a
        # slash, so that visitors cannot make the node build an index for every possible prefix.
        if query.pattern != b"*" and not query.pattern.endswith(b"/*"):
            option = "where" if query.where else "order_by"
            reason = f"with `{option}`, the pattern of a visitor ends in /*"
            raise CommandError(rule_error(reached[0], "list", reason))
        for rule in reached:
            if query.where and query.where not in rule.where:
                reason = (
                    f'the rules for "{rule.template.text}" do not list the fields of this `where`'
                )
                raise CommandError(rule_error(rule, "list", reason))
            if query.field is not None and query.field not in rule.order_by:
                reason = f'the rules for "{rule.template.text}" do not list this `order_by`'
                raise CommandError(rule_error(rule, "list", reason))

    # -- writes --------------------------------------------------------------------------------

    def check_publish(self, key: bytes) -> list[bytes]:
        """Check that the visitor may publish a message to a key.

        :return: the keys and patterns that were looked up to decide that.
        :raise CommandError: if it is not allowed.
        """
        rule = self._writable(key, "publish")
        looked_up: dict[Lookup, bool] = {}
        self.looked_up = looked_up
        try:
            condition = self.allowing(rule, "publish", key.split(b"/"))
        finally:
            self.looked_up = None
        if not condition:
            raise CommandError(rule_error(rule, "publish"))
        return [lookup.wanted for lookup in looked_up]

    def check_call(self, name: bytes) -> KeyRule:
        """Check that the visitor may call a server-side function, and return the function's rule.

        :raise CommandError: if it is not allowed.
        """
        rule = self.rules.functions.get(name.decode())
        if rule is None:
            reason = f"the rules have no [functions.{shorten(name).decode()}]"
            raise CommandError(rule_error(None, "call", reason))
        if self.principal.user is None:
            raise CommandError(rule_error(rule, "call", CALL_NEEDS_USER))
        if not self.allowing(rule, "call", ()):
            raise CommandError(rule_error(rule, "call"))
        return rule

    def check_removal(self, pattern: bytes) -> list[KeyRule]:
        """Check that the visitor may list and delete every key that a pattern could match.

        :return: the rules of the templates that the pattern can match.
        :raise CommandError: if it is not allowed.
        """
        self.check(Action.LIST, pattern)
        if pattern.endswith(b"*"):
            reached, segments = self.rules.reached_by(pattern[:-1])
        else:
            reached = [self.check_template(pattern, "delete")]
            segments = pattern.split(b"/")
        for rule in reached:
            if self.principal.user is None:
                raise CommandError(rule_error(rule, "delete", WRITE_NEEDS_USER))
            refuse_unbounded(rule, "delete")
            if not self.allowing(rule, "delete", segments):
                raise CommandError(rule_error(rule, "delete"))
        return reached

    def check_write(self, attempt: Attempt) -> bool:
        """Check that the visitor may perform a write.

        :return: False if the write is refused but the refusal must be deferred, because reporting
            it now would reveal whether a key exists that the visitor may not read.
        :raise CommandError: if the write is refused and the visitor may be notified at once.
        """
        key = attempt.key
        rule = self._writable(key, "write")
        segments = key.split(b"/")
        error = self._write_refusal(rule, segments, attempt)
        if error is not None and self.allowing(rule, "read", segments):
            raise CommandError(error)
        if error is not None and (attempt.removes or attempt.reads):
            raise CommandError(rule_error(rule, "write"))
        if error is not None and not self.allows(Action.WRITE, key):
            raise CommandError(rule_error(rule, "write"))
        if rule.ephemeral and not (attempt.is_ephemeral or attempt.removes):
            # The rule allows only ephemeral keys. A write that leaves an existing key ephemeral,
            # such as a merge, satisfies that too.
            lifetime = self.database.lifetimes.of(self.database.find(key))
            is_saved = attempt.keeps_lifetime and lifetime is not None and lifetime.owner
            if not (is_saved and self.allowing(rule, "read", segments)):
                reason = f'the rules for "{rule.template.text}" allow only ephemeral keys'
                raise CommandError(rule_error(rule, "write", reason))
        return error is None

    def check_template(self, key: bytes, action: str) -> KeyRule:
        """Return the rule of a key.

        :raise CommandError: if the key matches no template.
        """
        rule = self.rules.of_key(key)
        if rule is None:
            raise CommandError(rule_error(None, action))
        return rule

    def _writable(self, key: bytes, action: str) -> KeyRule:
        rule = self.check_template(key, action)
        if self.principal.user is None:
            raise CommandError(rule_error(rule, action, WRITE_NEEDS_USER))
        refuse_unbounded(rule, action)
        return rule

    def _write_refusal(
        self, rule: KeyRule, segments: list[bytes], attempt: Attempt
    ) -> Error | None:
        database = self.database
        key = attempt.key
        is_new = attempt.only_creates or database.value(key) is None
        action = "delete" if attempt.removes else "create" if is_new else "update"
        if not self.allowing(rule, action, segments):
            return rule_error(rule, action)
        # A remove with ``if_exists: false`` changes nothing but reveals whether the key exists, so
        # it needs the right to read.
        reads = attempt.reads or (attempt.removes and attempt.only_creates)
        if reads and not self.allowing(rule, "read", segments):
            return rule_error(rule, "read")
        if attempt.removes:
            return None
        ends_lifetime = not (is_new or attempt.keeps_lifetime) and key in database.lifetimes.by_key
        changes_lifetime = attempt.sets_lifetime or ends_lifetime
        if changes_lifetime and not self.allowing(rule, "delete", segments, is_new):
            return rule_error(
                rule, "delete", "to set or change a lifetime needs the right to delete"
            )
        if rule.counts and database.value(key) is None:
            # Refuse to create a key while the keys that it counts exist. Otherwise a user who
            # recreates a removed question would inherit its votes.
            for form in rule.counts.values():
                if self.exists(form.fill(segments) or b""):
                    return rule_error(
                        rule, "create", "the keys that this key would count exist already"
                    )
        return None


_LOG_IN: Final = (
    "sign in or, from a server, send the database's token (`nun-db set-token` makes a new one)"
)
CALL_NEEDS_USER: Final = f"only a user can call a function: {_LOG_IN}"
WRITE_NEEDS_USER: Final = f"only a user can write: {_LOG_IN}"
_ONE_OF: Final = {
    Action.WRITE: ("create", "update"),
    Action.INCREMENT: ("create", "update"),
    Action.REMOVE: ("delete",),
}
"""Maps each kind of write to the actions in the rules (create, update, delete) that can permit it.
One allowed action is enough."""
