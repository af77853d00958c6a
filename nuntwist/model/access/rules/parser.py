"""Parses the text of rules, which is TOML. Each error names the table and the setting."""

import difflib
import json
import re
import tomllib
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from hashlib import sha256
from itertools import combinations, pairwise
from typing import Any, Final, Literal, NoReturn

from twisted.logger import Logger

from nuntwist.base.text import is_ordinary
from nuntwist.errors import CommandError
from nuntwist.model.access.rules.definitions import (
    ACTIONS,
    DEFAULT_FILE_BYTES,
    DEFAULT_GROWTH,
    DEFAULT_MAX_BYTES,
    DEFAULT_RATE,
    DEFAULT_UPLOAD,
    FUNCTION_NAME,
    UNREADABLE_DIGEST,
    Condition,
    FileRule,
    KeyRule,
    Provider,
    Rate,
    Requirement,
    Role,
    Rules,
    Term,
)
from nuntwist.model.access.rules.expressions import Expression
from nuntwist.model.access.rules.issuers import (
    TENANT,
    checked_issuers,
    checked_tenants,
    checked_url,
)
from nuntwist.model.access.rules.lookups import MAX_STRING, FieldTest, as_state
from nuntwist.model.access.rules.schema_keywords import find_mistakes, has_default
from nuntwist.model.access.rules.schemas import Schema, compile_schema
from nuntwist.model.access.rules.templates import ME, NO_VARIABLES, KeyForm, Template
from nuntwist.model.catalogue import STAGED
from nuntwist.model.database import RULES_KEY, StoredDatabase
from nuntwist.model.json_values import is_json, parsed
from nuntwist.model.queries.array_index import check_paths
from nuntwist.model.queries.query import MAX_WHERE

MAX_FILE: Final = 64 << 10
"""The maximum size of the text of the rules, in bytes."""
MAX_TEMPLATES: Final = 200
MAX_FUNCTIONS: Final = 200
MAX_CLAIMS: Final = 16
MAX_MESSAGE: Final = 200
"""The maximum length of the error message of a ``require`` entry, in characters."""
MAX_PATH: Final = 8
"""The maximum depth of the dotted path of a server-written field, such as ``author.uid``."""
_PERIODS: Final = {"second": 1, "minute": 60, "hour": 3_600, "day": 86_400}
_UNITS: Final = {"": 1, "B": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
_SIZE: Final = re.compile(r"([1-9][0-9]{0,11}) ?(|B|KiB|MiB|GiB)")
_NAME: Final = re.compile(r"[A-Za-z][\w-]{0,31}", re.ASCII)
_STYLESHEET: Final = re.compile(r"(/|https://)[\w.~-][!-~]*", re.ASCII)
_MEDIA_RANGE: Final = re.compile(r"[\w.+-]+/(?:\*|[\w.+-]+)", re.ASCII)
_NOT_IN_FIELDS: Final = re.compile(r'["\\\x00-\x1f]')
_WRITES: Final = ("create", "update", "delete")
_UNDECIDED_DELETE: Final = (
    "this includes delete, so a visitor could evade the requirement that reads old by removing the"
    " key and creating it again: replace write with create and update, and say in delete who may"
    ' remove the key; or add a requirement with on = ["delete"]'
)
_logger = Logger()


def rules_of(database: StoredDatabase) -> Rules | None:
    """Return the rules of a database; None if it has none. They are parsed at their first use."""
    stored = database.rules
    if not isinstance(stored, bytes):
        rules: Rules | None = stored
        return rules
    try:
        rules = parse(json.loads(stored), is_stored=True)
    except (CommandError, ValueError, AttributeError) as error:
        # A newer release may have stored rules that this one cannot parse.
        rules = Rules(UNREADABLE_DIGEST)
        _logger.error(
            "the rules of the database {name} cannot be read ({error}), so visitors may do nothing"
            " and only the admin may write: upgrade this node, or set the rules again",
            name=_name_in_log(database),
            error=str(error),
        )
    for rule in rules.keys:
        if rule.schema is not None and rule.schema.unbounded:
            _logger.error(
                'visitors cannot write to "{template}" in the database {name}: its schema could'
                " take too long to check, because {why}; simplify it, and set the rules again",
                template=rule.template.text,
                name=_name_in_log(database),
                why=rule.schema.unbounded,
            )
        if rule.schema is not None and rule.schema.ignored:
            _logger.warn(
                'the schema for "{template}" in the database {name} checks less than it seems to:'
                " {why}. Correct it, and set the rules again",
                template=rule.template.text,
                name=_name_in_log(database),
                why=rule.schema.ignored,
            )
    if rules.loopholes:
        _logger.warn(
            "the rules of the database {name} allow more than they seem to: {loophole}. Correct"
            " them, and set them again",
            name=_name_in_log(database),
            loophole=rules.loopholes[0],
        )
    database.rules = rules
    return rules


def _name_in_log(database: StoredDatabase) -> str:
    name = database.name.removeprefix(STAGED).decode()
    return f"{name} (being restored)" if database.name.startswith(STAGED) else name


def text_of(database: StoredDatabase) -> str | None:
    """Return the text of a database's rules as it was set; None if it has none."""
    stored = database.value(RULES_KEY)
    return None if stored is None else str(json.loads(stored))


def stored_form(text: str) -> bytes:
    """Encode the text of rules as a JSON string, because a stored value must be a single line."""
    return json.dumps(text).encode()


def parse(text: str, is_stored: bool = False, *, allow_loopholes: bool = False) -> Rules:
    """Parse the text of rules.

    :param is_stored: whether the text is already stored in a database. Stored rules may have a
        schema of unbounded cost or with ignored parts, because release 1.0.0 accepted those.
        They may have loopholes too.
    :param allow_loopholes: whether to accept :attr:`Rules.loopholes`, as release 1.4.0 did. This is
        for an application's file, which may be unchanged since that release stored it.
    :raise CommandError: if the text is invalid.
    """
    if len(text.encode()) > MAX_FILE:
        raise CommandError(b"the rules may have at most %d bytes" % MAX_FILE)
    try:
        top = _Table("", tomllib.loads(text))
    except (ValueError, RecursionError) as error:
        raise CommandError(f"the rules are not TOML: {error}".encode()) from None
    auth = top.table("auth")
    keys = top.table("keys").tables(MAX_TEMPLATES)
    functions = top.table("functions").tables(MAX_FUNCTIONS)
    top.finish()
    anonymous = auth.get("anonymous", parse_rate)
    upload = auth.get("upload", _byte_rate)
    growth = auth.get("growth", _growth) or DEFAULT_GROWTH
    file_quota = auth.get("file_quota", _size)
    providers = [
        _provider(*named_table, is_stored)
        for named_table in auth.table("providers").tables(16).items()
    ]
    if accounts := auth.get("accounts", lambda _: _accounts(auth.table("accounts"))):
        if any(provider.name == accounts.name for provider in providers):
            auth.fail("accounts", f"this replaces [auth.providers.{accounts.name}], so remove that")
        providers.append(accounts)
    for_all = {
        setting: auth.get(setting, _conditions_for_all) or ()
        for setting in ("superusers", "banned")
    }
    claims = auth.get("claims", _claim_names) or ()
    auth.finish()
    issuers = [issuer for provider in providers for issuer in provider.issuers]
    if len(set(issuers)) < len(issuers):
        auth.fail("providers", "two providers have the same issuer")
    rules = [_key_rule(*named_table, is_stored) for named_table in keys.items()]
    for template, other in combinations([rule.template for rule in rules], 2):
        if template.overlaps(other):
            keys[other.text].fail("", f'a key could match both this and "{template.text}"')
    for rule in rules:
        # A JWT claim that is missing from ``[auth] claims`` would always be null in expressions, so
        # a test such as `claims.muted != true` would always pass.
        for name in (
            name for expression in rule.expressions for name in expression.claims.difference(claims)
        ):
            keys[rule.template.text].fail("require", f'[auth] claims does not list "{name}"')
        if rule.loopholes and not (is_stored or allow_loopholes):
            raise CommandError(rule.loopholes[0].encode())
    digest = sha256(text.encode()).hexdigest()[:16].encode()
    return Rules(
        digest,
        rules,
        anonymous=anonymous,
        upload=upload or DEFAULT_UPLOAD,
        providers=providers,
        growth=None if growth == "off" else growth,
        file_quota=file_quota,
        claims=claims,
        functions={name: _function_rule(name, table) for name, table in functions.items()},
        **for_all,
    )


class _Table:
    """One table of the file, whose settings are read one by one.

    :param place: the table's name as written in the file, without the brackets.
    """

    def __init__(self, place: str, settings: Mapping[str, Any]) -> None:
        self._place = place
        self._settings = settings
        self._known: list[str] = []

    def fail(self, setting: str, why: object) -> NoReturn:
        """Raise CommandError for a setting of this table, or for the table if ``setting`` is
        empty."""
        raise CommandError(self.message(setting, why).encode())

    def message(self, setting: str, why: object) -> str:
        """Return a message that begins with the names of this table and of a setting."""
        place = " ".join(filter(None, (self._place and f"[{self._place}]", setting)))
        return f"{place}: {why}"

    def get[Value](self, setting: str, read: Callable[[Any], Value]) -> Value | None:
        """Convert a setting with ``read``, which may raise ValueError; None if it is absent."""
        self._known.append(setting)
        try:
            return read(self._settings[setting]) if setting in self._settings else None
        except ValueError as error:
            self.fail(setting, error)

    def require[Value](self, setting: str, read: Callable[[Any], Value]) -> Value:
        """Like :meth:`get`, but the setting is mandatory."""
        value = self.get(setting, read)
        return self.fail(setting, "this setting is missing") if value is None else value

    def table(self, name: str) -> _Table:
        """Return a nested table; an empty one if it is absent."""
        written = name if _NAME.fullmatch(name) else f'"{name}"'
        place = ".".join(filter(None, (self._place, written)))
        return _Table(place, self.get(name, partial(_typed, dict, "a table")) or {})

    def tables(self, most: int) -> dict[str, _Table]:
        """Return the nested tables by name. Raise CommandError if there are more than ``most``."""
        if len(self._settings) > most:
            self.fail("", f"there may be {most} at most")
        return {name: self.table(name) for name in self._settings}

    def finish(self) -> None:
        """Refuse the settings that were not read; a misspelt limit must not go unnoticed."""
        for name in self._settings.keys() - self._known:
            near = difflib.get_close_matches(name, self._known, 1)
            hint = f"did you mean {near[0]}?" if near else f"there are {', '.join(self._known)}"
            self.fail(name, f"there is no such setting; {hint}")


def _typed[Value](kind: type[Value], what: str, value: object) -> Value:
    if not isinstance(value, kind) or value == "":
        raise ValueError(f"this must be {what}")
    return value


_text: Final = partial(_typed, str, "a text")


def _texts(value: object) -> list[str]:
    """Read a string, or a list of strings."""
    return [_text(item) for item in (value if isinstance(value, list) else [value])]


def _size(value: object) -> int:
    found = _SIZE.fullmatch(str(value))
    if found is None:
        raise ValueError('this must be a number of bytes, or a size such as "64KiB"')
    return int(found[1]) * _UNITS[found[2]]


def parse_rate(value: object, example: str = "5/minute") -> Rate:
    """Parse a rate such as ``example``; raise ValueError if it is invalid."""
    amount, _, period = str(value).partition("/")
    found = _SIZE.fullmatch(amount)
    if found is None or period not in _PERIODS or (found[2] and example[1] == "/"):
        raise ValueError(f'this must be a rate such as "{example}", per {", ".join(_PERIODS)}')
    return Rate(_size(amount), _PERIODS[period], str(value))


def _byte_rate(value: object) -> Rate:
    return parse_rate(value, DEFAULT_UPLOAD.text)


def _growth(value: object) -> Rate | Literal["off"]:
    try:
        return "off" if value == "off" else parse_rate(value, DEFAULT_GROWTH.text)
    except ValueError as error:
        raise ValueError(f'{error}; or "off"') from None


# -- providers -------------------------------------------------------------------------------------


def _provider(name: str, table: _Table, is_stored: bool) -> Provider:
    if not _NAME.fullmatch(name) or name in ("anon", "signed"):
        table.fail("", "the name of a provider is a short word, and neither anon nor signed")
    allow_http = table.get("allow_http", partial(_typed, bool, "true or false")) or False
    issuers = table.require("issuer", lambda value: checked_issuers(_texts(value), allow_http))
    if not (audiences := tuple(table.require("audience", _texts))):
        table.fail("audience", "this list must not be empty")
    jwks_uri = table.get("jwks_uri", lambda value: checked_url(_text(value), allow_http))
    tenants = table.get("tenants", lambda value: checked_tenants(_texts(value))) or frozenset()
    if tenants and issuers[0].count(TENANT) != 1:
        table.fail("issuer", f"with tenants, this must contain {TENANT} once")
    if tenants and (jwks_uri is None or TENANT in jwks_uri):
        table.fail("jwks_uri", "with tenants, this must be the one URL of the keys of all tenants")
    # Earlier releases accepted an issuer with {tenantid} but no ``tenants`` setting, so stored
    # rules may still have one. Such an issuer matches no tenant.
    if TENANT in issuers[0] and not (tenants or is_stored):
        table.fail("tenants", f'an issuer with {TENANT} needs a list of tenants, or "*" for all')
    roles = _roles(table)
    guest = table.get("guest", lambda _: _role(table.table("guest")))
    verifies = table.get("verifies_addresses", partial(_typed, bool, "true or false")) or False
    table.finish()
    return Provider(name, issuers, audiences, jwks_uri, roles, tenants, guest, verifies)


def _accounts(table: _Table) -> Provider:
    # Only validate these two settings. The accounts server reads them itself, for its web forms.
    table.get("name", _message)
    table.get("stylesheet", _stylesheet)
    roles = _roles(table)
    for name, role in roles.items():
        _check_account_role(role, table.table("roles").table(name))
    table.finish()
    return Provider(
        name="account",
        issuers=(),
        audiences=(),
        jwks_uri=None,
        roles=roles,
        tenants=frozenset(),
        guest=Role(("guest",), True),
        verifies_addresses=True,
        is_accounts_server=True,
    )


def _check_account_role(role: Role, table: _Table) -> None:
    """Refuse a role that no user could get, because the accounts server never puts that claim, or
    that spelling of an email address, into a token."""
    if role.claim not in (("email",), ("sub",), ("guest",)):
        table.fail("claim", "accounts have no such claim for roles; there are email, sub, guest")
    if role.claim == ("email",) and role.has != str(role.has).lower():
        table.fail("has", "this must be an address in lower case, as accounts have it")


def _stylesheet(value: object) -> str:
    url = _text(value)
    if not _STYLESHEET.fullmatch(url):
        raise ValueError('this must be a path such as "/accounts.css", or a URL with https')
    return url


def _roles(provider: _Table) -> dict[str, Role]:
    roles = {}
    for name, table in provider.table("roles").tables(64).items():
        if not _NAME.fullmatch(name):
            table.fail("", "the name of a role is a short word")
        roles[name] = _role(table)
    return roles


def _role(table: _Table) -> Role:
    role = Role(tuple(table.require("claim", _texts)), table.require("has", _claim_value))
    table.finish()
    return role


def _claim_names(value: object) -> tuple[str, ...]:
    names = tuple(dict.fromkeys(_texts(value)))
    if len(names) > MAX_CLAIMS:
        raise ValueError(f"there may be {MAX_CLAIMS} at most")
    return names


def _claim_value(value: object) -> str | int | bool:
    if not isinstance(value, str | int):
        raise ValueError("this must be a text, a whole number, true or false")
    return value


# -- keys ------------------------------------------------------------------------------------------


def _key_rule(text: str, table: _Table, is_stored: bool) -> KeyRule:
    try:
        template = Template(text)
    except ValueError as error:
        table.fail("", error)
    owner = table.get("owner", _path)
    given = {
        action: table.get(action, partial(_conditions, template, action, bool(owner))) or ()
        for action in (*ACTIONS, "write")
    }
    conditions = {
        action: given[action] + (given["write"] if action in _WRITES else ()) for action in ACTIONS
    }
    conditions["read"] += conditions["list"]
    rule = KeyRule(
        template,
        conditions,
        owner=owner,
        created=table.get("created", _path),
        updated=table.get("updated", _path),
        counts=table.get("counts", partial(_counts, template)) or {},
        order_by=table.get("order_by", partial(_sort_fields, is_stored)) or frozenset(),
        where=table.get("where", partial(_filters, is_stored)) or frozenset(),
        rate=table.get("rate", parse_rate) or DEFAULT_RATE,
        max_bytes=table.get("max_bytes", _size) or DEFAULT_MAX_BYTES,
        ephemeral=table.get("ephemeral", partial(_typed, bool, "true or false")) or False,
        requirements=table.get("require", partial(_requirements, template)) or {},
        file=table.get("file", lambda _: _file_rule(table.table("file"))),
    )
    # Server-written fields (owner, timestamps, counts) are removed from a stored value before
    # schema validation, but not from a published message. So the schema can apply to them only if
    # the rule allows publishing.
    unseen = () if conditions["publish"] else rule.node_fields
    rule.schema = table.get("schema", partial(_schema, is_stored, unseen))
    table.finish()
    if any(_NOT_IN_FIELDS.search(path or "") for path in (rule.owner, rule.created, rule.updated)):
        table.fail(
            "",
            "owner, created and updated must not contain quotes, backslashes or control characters",
        )
    if rule.file and [path.partition(".")[0] for path in rule.node_fields].count("file") > 1:
        table.fail("file", "this setting needs the field `file` for itself")
    paths = sorted(f"{path}." for path in rule.node_fields)
    if any(other.startswith(path) for path, other in pairwise(paths)):
        table.fail(
            "", "owner, created, updated and counts must name different fields, none within another"
        )
    if rule.schema is not None:
        rule.loopholes += [table.message("schema", why) for why in rule.schema.untyped]
    if given["write"] and _is_evaded_by_removal(rule):
        rule.loopholes.append(table.message("write", _UNDECIDED_DELETE))
    return rule


def _is_evaded_by_removal(rule: KeyRule) -> bool:
    """Whether requirements protect the stored value from an update, but none checks a removal."""
    on_update = rule.requirements.get("update", ())
    reads_old = any(requirement.expression.reads_old for requirement in on_update)
    return reads_old and "delete" not in rule.requirements


def _file_rule(table: _Table) -> FileRule:
    max_bytes = table.get("max_bytes", _size) or DEFAULT_FILE_BYTES
    types = table.get("types", _media_types) or ()
    table.finish()
    return FileRule(max_bytes, types)


def _media_types(value: object) -> tuple[str, ...]:
    types = tuple(text.lower() for text in _texts(value))
    if not types or not all(map(_MEDIA_RANGE.fullmatch, types)):
        raise ValueError('this must list media types, such as ["image/png", "video/*"]')
    return types


def _function_rule(name: str, table: _Table) -> KeyRule:
    if not FUNCTION_NAME.fullmatch(name):
        table.fail("", "the name of a function has up to 64 ASCII letters, digits and underscores")
    conditions = table.get("call", _conditions_without_key)
    rate = table.get("rate", parse_rate) or DEFAULT_RATE
    max_bytes = table.get("max_bytes", _size) or DEFAULT_MAX_BYTES
    table.finish()
    if conditions is None:
        table.fail("call", "this setting is missing")
    return KeyRule(Template(name), {"call": conditions}, rate=rate, max_bytes=max_bytes)


def _conditions(
    template: Template, action: str, has_owner: bool, value: object
) -> tuple[Condition, ...]:
    conditions = []
    for text in _texts(value):
        words = " ".join(text.split())
        terms = tuple(_term(word, template) for word in words.split(" and "))
        if Term("owner") in terms and action not in ("update", "delete"):
            raise ValueError("owner is a condition only for update and delete")
        if Term("owner") in terms and not has_owner:
            raise ValueError('the condition owner needs a setting such as owner = "author"')
        conditions.append(Condition(words, terms))
    return tuple(conditions)


def _conditions_without_key(value: object) -> tuple[Condition, ...]:
    return _conditions(NO_VARIABLES, "", False, value)


def _conditions_for_all(value: object) -> tuple[Condition, ...]:
    """Parse the conditions of the setting ``superusers`` or ``banned``, which apply to all keys."""
    conditions = _conditions_without_key(value)
    for term in (term for condition in conditions for term in condition.terms):
        if term.kind in ("anyone", "not exists"):
            raise ValueError(f"{term.kind} is not allowed here, because it holds for a new user")
    return conditions


def _field_test(field: str, key: str, value: str, template: Template) -> FieldTest:
    path = tuple(field.split("."))
    expected = None
    if not all(path) or any(character in field for character in "{}\"'"):
        raise ValueError(f"{field} is not a field, such as type or settings.type")
    if key.endswith("*"):
        raise ValueError(f"a field belongs to one key, and {key} is a pattern")
    if value != "{me}":
        expected = as_state(parsed(value.encode())) if is_json(value.encode()) else None
        if expected is None:
            raise ValueError(
                f"{value} is none of {{me}}, a number, true, false, null and a string of up to"
                f" {MAX_STRING} characters in double quotes"
            )
    return FieldTest(KeyForm.parse(key, template), path, expected)


def _term(text: str, template: Template) -> Term:
    match text.split(" "):
        case ["anyone" | "signed-in" | "owner" as word]:
            return _SIMPLE[word]
        case ["role", name] if _NAME.fullmatch(name):
            return Term("role", name.encode())
        case ["exists", key]:
            return Term("exists", KeyForm.parse(key, template))
        case ["not", "exists", key]:
            return Term("not exists", KeyForm.parse(key, template))
        case [_, "of", _, "is", "not", *_] | ["not", _, "of", _, "is", *_]:
            raise ValueError(
                'there is no "is not", because it would hold for a removed key; compare with each'
                " value that is allowed"
            )
        case [field, "of", key, "is", value]:
            return Term("field", _field_test(field, key, value, template))
        case [word] if word.startswith("{") and word.endswith("}"):
            if word[1:-1] not in template.places:
                raise template.unknown_variable(word[1:-1])
            return Term("variable", template.places[word[1:-1]])
    raise ValueError(
        f'"{text}" is none of anyone, signed-in, role NAME, {{variable}}, exists KEY,'
        " not exists KEY, FIELD of KEY is VALUE (without white space) and owner;"
        ' join terms with "and", and put alternatives into a list'
    )


_SIMPLE: Final = {term.kind: term for term in (Term("anyone"), Term("signed-in"), Term("owner"))}


def _requirements(template: Template, value: object) -> dict[str, list[Requirement]]:
    by_action: dict[str, list[Requirement]] = {}
    for number, declared in enumerate(value if isinstance(value, list) else [value], 1):
        item = _Table("", declared if isinstance(declared, dict) else {"if": declared})
        try:
            expression = item.require("if", lambda text: Expression(_text(text), template.places))
            actions = item.get("on", _write_actions)
            message = item.get("message", _message)
            item.finish()
        except CommandError as error:
            raise ValueError(f"item {number}, {error}") from None
        for action in actions or ("create", "update"):
            by_action.setdefault(action, []).append(Requirement(expression, message or ""))
    return by_action


def _write_actions(value: object) -> set[str]:
    actions = set(_texts(value))
    if not actions or not actions.issubset(_WRITES):
        raise ValueError("this must be a list of one or more of create, update and delete")
    return actions


def _message(value: object) -> str:
    text = _text(value)
    expected = f"this must be one line of up to {MAX_MESSAGE} characters"
    if len(text) > MAX_MESSAGE:
        raise ValueError(expected)
    for character in text:
        if not is_ordinary(character):
            raise ValueError(f"{expected}, without the invisible U+{ord(character):04X}")
    return text


def _path(value: object) -> str:
    names = _text(value).split(".")
    if not all(names) or len(names) > MAX_PATH:
        raise ValueError(f'a field is a name, or a path of up to {MAX_PATH} such as "author.uid"')
    return str(value)


def _counts(template: Template, value: object) -> dict[str, KeyForm]:
    counts = {}
    for field, text in _typed(dict, 'a table such as { votes = "votes/{id}/*" }', value).items():
        if isinstance(text, dict):
            raise ValueError('put a path into quotes, as in { "stats.votes" = "votes/{id}/*" }')
        form = counts[_path(field)] = KeyForm.parse(_text(text), template)
        places = {part for part in form.parts if isinstance(part, int)}
        # The pattern must use every variable, so that a key (a vote) is counted in the value of
        # exactly one other key (its question).
        if form.parts[-1] != b"*" or ME in places or len(places) < len(template.places):
            raise ValueError(
                f'"{text}" must end in /*, and use exactly the variables of the template'
            )
    return counts


def _fields(value: object) -> frozenset[tuple[str, ...]]:
    paths = frozenset(() if text == "." else tuple(text.split(".")) for text in _texts(value))
    if not all(map(all, paths)):
        raise ValueError('this must be a list of fields, such as "votes" or "a.b", or "."')
    return paths


def _sort_fields(is_stored: bool, value: object) -> frozenset[tuple[str, ...]]:
    paths = _fields(value)
    # Release 1.3.0 allowed [] in any name, and the rules that it has stored must stay readable.
    if not is_stored:
        check_paths(order_by=paths)
    return paths


def _filters(is_stored: bool, value: object) -> frozenset[tuple[tuple[str, ...], ...]]:
    if not isinstance(value, list) or not all(isinstance(item, list) for item in value):
        raise ValueError('this must be a list of lists of fields, such as [["status", "owner"]]')
    filters = [tuple(sorted(_fields(item))) for item in value]
    for given, paths in zip(value, filters, strict=True):
        if not 1 <= len(given) == len(paths) <= MAX_WHERE:
            raise ValueError(f"each list must have 1 to {MAX_WHERE} different fields")
        if not is_stored:
            check_paths(where=paths)
    return frozenset(filters)


def _schema(is_stored: bool, unseen: tuple[str, ...], value: object) -> Schema:
    given = _typed(dict, "a table with a JSON Schema", value)
    schema = compile_schema(given)
    if schema.unbounded and not is_stored:
        raise ValueError(f"a value could take too long to check, because {schema.unbounded}")
    if schema.unbounded:
        return schema
    ignored, untyped = find_mistakes(given, unseen)
    if ignored and not is_stored:
        raise ValueError(ignored)
    return replace(schema, ignored=ignored, untyped=untyped, has_default=has_default(given))
