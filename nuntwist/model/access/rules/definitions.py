"""Parsed access rules: what visitors may do, and which values are valid.

docs/guide/rules.md explains rules. :mod:`nuntwist.model.access.rules.parser` builds these objects
from the text, and :mod:`nuntwist.model.access.rules.visitor_policy` evaluates them.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Literal, NamedTuple

from nuntwist.model.access.policy import Principal
from nuntwist.model.access.rules.expressions import Expression
from nuntwist.model.access.rules.schemas import Schema
from nuntwist.model.access.rules.templates import KeyForm, Template
from nuntwist.model.file_records import FILE_FIELD
from nuntwist.model.queries.array_index import is_array
from nuntwist.model.ranges import Ranges, range_of, union

ACTIONS: Final = ("read", "list", "create", "update", "delete", "publish")
FUNCTION_NAME: Final = re.compile(r"[A-Za-z_]\w{0,63}", re.ASCII)
ANONYMOUS: Final = b"anon:"
SIGNED_USER: Final = b"signed:"
"""``ANONYMOUS`` is the prefix of the ids of anonymous users. ``SIGNED_USER`` is the prefix for
users whose JWT was signed with one of the database's own signing keys."""
UNREADABLE_DIGEST: Final = b"unreadable"
"""If the stored rules cannot be parsed, empty rules with this digest are used instead."""


class Rate(NamedTuple):
    """A rate limit of ``amount`` per ``seconds``; ``text`` is how the rules spell it."""

    amount: int
    seconds: int
    text: str


DEFAULT_RATE: Final = Rate(50, 1, "50/second")
DEFAULT_UPLOAD: Final = Rate(1 << 20, 60, "1MiB/minute")
DEFAULT_GROWTH: Final = Rate(64 << 20, 3_600, "64MiB/hour")
DEFAULT_MAX_BYTES: Final = 64 << 10
DEFAULT_FILE_BYTES: Final = 10 << 20


class FileRule(NamedTuple):
    """The files that the keys of a template may have.

    :ivar types: media types such as ``image/png`` or ``image/*``; empty for all.
    """

    max_bytes: int
    types: tuple[str, ...]

    def allows_type(self, media_type: str) -> bool:
        """Whether a media type, in lower case and without parameters, is allowed."""
        wildcard = media_type.partition("/")[0] + "/*"
        return not self.types or media_type in self.types or wildcard in self.types


class Term(NamedTuple):
    """One test in an access condition, such as ``role admin``. A condition joins terms with
    ``and``.

    :ivar argument: depends on ``kind``. For ``role`` it is the role's name; for ``variable``, the
        index of the variable's segment in the key; for ``exists`` and ``not exists``, the
        ``KeyForm`` of the key to look up; for ``field``, a ``FieldTest``.
    """

    kind: Literal[
        "anyone", "signed-in", "role", "variable", "exists", "not exists", "field", "owner"
    ]
    argument: Any = None

    @property
    def form(self) -> KeyForm | None:
        """The key or pattern that the term looks up; None if it looks up none."""
        form = self.argument.form if self.kind == "field" else self.argument
        return form if isinstance(form, KeyForm) else None


class Condition(NamedTuple):
    """An access condition, which is true if all its terms are true. ``text`` is the condition as
    written in the rules, such as ``signed-in and role admin``."""

    text: str
    terms: tuple[Term, ...]


class Requirement(NamedTuple):
    """A ``require`` entry of the rules: an expression that must be true for a write to be allowed.
    If it is not true, the write is refused with ``message``."""

    expression: Expression
    message: str = ""


@dataclass(eq=False, slots=True)
class KeyRule:
    """The rules for the keys that match one key template, such as ``votes/{question}/{user}``.

    :ivar conditions: for each action, the conditions of which at least one must be true. The
        conditions of ``list`` also allow ``read``.
    :ivar owner: the field in which the node stores the user who created the key.
    :ivar created: the field in which the node stores the creation time, in milliseconds since 1970.
    :ivar updated: the field in which the node stores the time of the last write, in the same unit.
    :ivar counts: maps a field to a pattern; the node stores the number of matching keys there.
    :ivar order_by: the paths of the fields by which visitors may order a query.
    :ivar where: the combinations of fields by which visitors may filter a query, each sorted.
    :ivar requirements: the ``require`` entries, by action. A write must satisfy all of them.
    :ivar file: the limits of a key's file; None if the keys have no files.
    :ivar loopholes: a message for each setting that allows more than it seems to, with the
        correction. New rules must have none.
    :ivar node_fields: the dotted paths of all fields that the node writes.
    :ivar array_filters: the combinations in ``where`` that include an array.
    """

    template: Template
    conditions: Mapping[str, tuple[Condition, ...]]
    schema: Schema | None = None
    owner: str | None = None
    created: str | None = None
    updated: str | None = None
    counts: Mapping[str, KeyForm] = field(default_factory=dict)
    order_by: frozenset[tuple[str, ...]] = frozenset()
    where: frozenset[tuple[tuple[str, ...], ...]] = frozenset()
    rate: Rate = DEFAULT_RATE
    max_bytes: int = DEFAULT_MAX_BYTES
    ephemeral: bool = False
    requirements: Mapping[str, Sequence[Requirement]] = field(default_factory=dict)
    file: FileRule | None = None
    loopholes: list[str] = field(default_factory=list)
    node_fields: tuple[str, ...] = field(init=False)
    array_filters: list[tuple[tuple[str, ...], ...]] = field(init=False)

    def __post_init__(self) -> None:
        self.node_fields = (*filter(None, (self.owner, self.created, self.updated)), *self.counts)
        if self.file is not None:
            self.node_fields += (FILE_FIELD,)
        self.array_filters = [paths for paths in sorted(self.where) if any(map(is_array, paths))]

    @property
    def expressions(self) -> list[Expression]:
        """The expressions of this rule's ``require`` entries, for all actions."""
        return [
            requirement.expression
            for of_action in self.requirements.values()
            for requirement in of_action
        ]

    def describe_fields(self, principal: Principal) -> dict[str, Any]:
        """Describe the fields that the server adds to values (owner, timestamps and counts), so
        that a client can predict them for its own writes. The result is sent in the response to
        ``watch``. It omits the names of template variables and the patterns that are counted."""
        segments = (b"*" if literal is None else literal for literal in self.template.literals)
        initial: dict[str, Any] = dict.fromkeys(self.node_fields) | dict.fromkeys(self.counts, 0)
        described = {"template": b"/".join(segments).decode(), "initial": initial}
        if self.created is not None:
            described["created"] = self.created
        if self.updated is not None:
            described["updated"] = self.updated
        if self.owner is not None and principal.is_visitor:
            initial[self.owner] = principal.name
        settable = [path for path in (self.owner, self.created, self.updated) if path]
        if settable and not principal.is_visitor:
            described["settable"] = settable
        return described


class Role(NamedTuple):
    """The test that gives a user a role: the JWT claim at the path ``claim`` must equal or contain
    the value ``has``."""

    claim: tuple[str, ...]
    has: str | int | bool


@dataclass(frozen=True, slots=True)
class Provider:
    """An OpenID Connect provider, through which visitors can sign in.

    :ivar name: the prefix of its users' ids, before the colon.
    :ivar issuers: the accepted variants of its ``iss`` claim; the first is a URL.
    :ivar jwks_uri: the URL of its public keys; None if OpenID discovery finds that URL.
    :ivar tenants: the allowed values of ``{tenantid}`` in the issuer, or ``*`` for any tenant;
        empty if the provider has no tenants.
    :ivar guest: the claim that marks a user as a guest, who does not meet the condition
        ``signed-in``; None if there are no guests.
    :ivar verifies_addresses: whether ``email`` and ``phone_number`` count as verified in a token
        that does not say whether they are.
    :ivar is_accounts_server: whether this is the built-in accounts server (``[auth.accounts]``).
        Its issuer, audience and URL are not in the rules, so one file serves development and
        production.
    """

    name: str
    issuers: tuple[str, ...]
    audiences: tuple[str, ...]
    jwks_uri: str | None
    roles: Mapping[str, Role]
    tenants: frozenset[str]
    guest: Role | None
    verifies_addresses: bool = False
    is_accounts_server: bool = False


class Rules:
    """The rules of one database. They never change; new rules replace them.

    :param digest: a hash of the text of the rules; never empty.
    :param anonymous: the rate at which one address may create anonymous users; None if anonymous
        users are disabled.
    :param upload: the rate at which one user may write bytes.
    :param growth: the rate at which the visitors of one address may increase the size of the stored
        data; None for no limit.
    :param file_quota: the bytes of files that the visitors of one address may upload in a day;
        None for the default, which depends on the file store.
    :param superusers: a visitor who meets one of these conditions may do every action.
    :param banned: a visitor who meets one of these conditions may do no action.
    :param claims: the names of the JWT claims that ``require`` expressions can read.
    :param functions: the rule of each function that visitors may call, by name. Its template is
        that name, and its only action is ``call``.
    :ivar accounts: whether the rules have the table ``[auth.accounts]``.
    :ivar granting: the conditions of all templates and functions, and those of ``superusers``.
    :ivar has_requirements: whether any template has a ``require`` entry.
    :ivar has_files: whether any template has the setting ``file``.
    :ivar has_node_fields: whether any template has server-written fields, such as the owner.
    :ivar loopholes: the ``loopholes`` of all key rules.
    :ivar counting: the key rules whose values have a field that counts other keys.
    :ivar roles: the roles that a provider declares, or that a condition or requirement names.
    :ivar match: takes a key, and returns a true value if it matches a template.
    """

    def __init__(
        self,
        digest: bytes,
        keys: Sequence[KeyRule] = (),
        anonymous: Rate | None = None,
        upload: Rate = DEFAULT_UPLOAD,
        providers: Sequence[Provider] = (),
        *,
        growth: Rate | None = DEFAULT_GROWTH,
        file_quota: int | None = None,
        superusers: tuple[Condition, ...] = (),
        banned: tuple[Condition, ...] = (),
        claims: Sequence[str] = (),
        functions: Mapping[str, KeyRule] | None = None,
    ) -> None:
        self.digest = digest
        self.keys = keys
        self.anonymous = anonymous
        self.upload = upload
        self.growth = growth
        self.file_quota = file_quota
        self.has_files = any(rule.file for rule in keys)
        self.providers = providers
        self.accounts = any(provider.is_accounts_server for provider in providers)
        self.claims = claims
        self.functions = functions or {}
        self.has_node_fields = any(rule.node_fields for rule in keys)
        self.has_requirements = any(rule.requirements for rule in keys)
        self.loopholes = [loophole for rule in keys for loophole in rule.loopholes]
        self.counting = [rule for rule in keys if rule.counts]
        conditions = [
            condition
            for rule in keys
            for of_action in rule.conditions.values()
            for condition in of_action
        ]
        self.superusers = superusers
        self.banned = banned
        self.granting = (*conditions, *superusers)
        for function in self.functions.values():
            self.granting += function.conditions["call"]
        self.roles = _roles_of(self.granting) | _roles_of(banned)
        self.roles.update(*(expression.roles for rule in keys for expression in rule.expressions))
        self.roles.update(name.encode() for provider in providers for name in provider.roles)
        groups = b"|".join(b"(%b)" % rule.template.regex for rule in keys)
        self.match = re.compile(rb"(?!\$)(?:%b)" % groups).fullmatch
        # Cache the results of ``reached_by`` only for the templates' own prefixes, because nearly
        # all watches use one of those.
        self._reached: dict[bytes, list[KeyRule]] = {rule.template.prefix: [] for rule in keys}

    def of_key(self, key: bytes) -> KeyRule | None:
        """Return the rule whose template matches a key; None if there is none."""
        found = self.match(key)
        return self.keys[found.lastindex - 1] if found and found.lastindex else None

    def reached_by(self, prefix: bytes) -> tuple[list[KeyRule], list[bytes]]:
        """Return the rules whose templates can match a key that begins with ``prefix``, and the
        complete segments of the prefix (those before its last slash)."""
        *closed, rest = prefix.split(b"/")
        reached = self._reached.get(prefix)
        if not reached:
            reached = [rule for rule in self.keys if rule.template.is_reached(closed, rest)]
            if prefix in self._reached:
                self._reached[prefix] = reached
        return [] if prefix.startswith(b"$") else list(reached), closed

    def counting_keys(self, key: bytes) -> list[bytes]:
        """Return the keys whose values hold a count that includes the given key. For example,
        ``questions/7`` may hold the number of keys that match ``votes/7/*``."""
        segments = key.split(b"/")
        forms = ((form, rule) for rule in self.counting for form in rule.counts.values())
        return [
            found for form, rule in forms if (found := form.counting_key(segments, rule.template))
        ]


def _roles_of(conditions: Sequence[Condition]) -> set[bytes]:
    return {
        term.argument for condition in conditions for term in condition.terms if term.kind == "role"
    }


def ranges_of(rules: Sequence[KeyRule]) -> Ranges:
    """Return key ranges that contain every key that the given rules' templates can match."""
    return union(range_of(rule.template.prefix + b"*") for rule in rules)
