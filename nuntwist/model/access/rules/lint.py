"""Warns when the rules look up a key that matches no key template, which is usually a typo.

Such a look-up can fail open: ``banned = "exists ban/{me}"`` beside the template ``bans/{user}``
bans nobody. It is not an error, because a back end may write keys that have no template.
"""

import ast
import difflib
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final

from nuntwist.base.manual import manual
from nuntwist.model.access.rules.definitions import Condition, KeyRule, Rules
from nuntwist.model.access.rules.templates import ME, NO_VARIABLES, KeyForm, Template

MAX_WARNINGS: Final = 10
"""The maximum number of warnings about unmatched keys. Each warning searches for a similar template
to suggest, which would be too slow for thousands of keys."""
_COMPARED: Final = 60
"""How many leading characters are compared when searching for a template to suggest for a mistyped
key."""
_VARIABLE: Final = re.compile(r"\{[^{}/]*\}")
_COMPUTED: Final = "{...}"
"""The placeholder for a part of a key that an expression computes. It may span several segments."""

KEEP_ANONYMOUS: Final = (
    "these rules turn accounts on and drop auth.anonymous in one step, so the anonymous users would"
    " lose their keys; keep auth.anonymous for now, and follow "
    + manual("guide/accounts.md", "Move the keys of anonymous users")
)
"""The refusal of rules for which :func:`cuts_off_anonymous_users` holds."""


def warnings_of(rules: Rules) -> list[str]:
    """Return a warning for each key or pattern that the rules look up and no template matches, for
    each loophole, which only the rules stored by an earlier release can have, and for each schema
    with a ``default``."""
    templates = [rule.template for rule in rules.keys]
    places: dict[str, str] = {}
    for place, key in _lookups(rules):
        places.setdefault(key, place)
    index = _TemplateIndex(templates)
    unmatched = (key for key in places if not index.may_match(key))
    warnings = [
        f'{places[key]} looks up "{key}", which matches no template; {_remedy(key, templates)}'
        for key in islice(unmatched, MAX_WARNINGS)
    ]
    if next(unmatched, None) is not None:
        warnings.append("further look-ups match no template")
    warnings += rules.loopholes[:MAX_WARNINGS]
    if len(rules.loopholes) > MAX_WARNINGS:
        warnings.append("further settings allow more than they seem to")
    with_default = [rule for rule in rules.keys if rule.schema and rule.schema.has_default]
    warnings += [
        f'[keys."{rule.template.text}"] has a schema with `default`, which is never applied;'
        " remove it, and supply the value in the code that writes or reads the key"
        for rule in with_default[:MAX_WARNINGS]
    ]
    return warnings


def _lookups(rules: Rules) -> Iterator[tuple[str, str]]:
    """For each key or pattern that the rules look up, yield its location in the rules file and its
    text."""
    general = {"[auth] banned": rules.banned, "[auth] superusers": rules.superusers}
    for name, function in rules.functions.items():
        general[f"[functions.{name}]"] = function.conditions["call"]
    for place, conditions in general.items():
        for key in _of_conditions(conditions, NO_VARIABLES):
            yield place, key
    for rule in rules.keys:
        for key in _of_key_rule(rule):
            yield f'[keys."{rule.template.text}"]', key


def _of_key_rule(rule: KeyRule) -> Iterator[str]:
    for conditions in rule.conditions.values():
        yield from _of_conditions(conditions, rule.template)
    for form in rule.counts.values():
        yield _text_of(form, rule.template)
    for expression in rule.expressions:
        for argument in expression.lookups:
            yield _text_of_argument(argument, rule.template)


def _of_conditions(conditions: Iterable[Condition], template: Template) -> Iterator[str]:
    for condition in conditions:
        for term in condition.terms:
            if term.form is not None:
                yield _text_of(term.form, template)


def _text_of(form: KeyForm, template: Template) -> str:
    names = {place: name for name, place in template.places.items()} | {ME: "me"}
    return "/".join(
        part.decode() if isinstance(part, bytes) else f"{{{names[part]}}}" for part in form.parts
    )


def _text_of_argument(node: ast.expr, template: Template) -> str:
    match node:
        case ast.Constant(str(text)):
            return text
        case ast.Name(name) if name == "me" or name in template.places:
            return f"{{{name}}}"
        case ast.BinOp(left, ast.Add(), right):
            return _text_of_argument(left, template) + _text_of_argument(right, template)
    return _COMPUTED


class _TemplateIndex:
    """Finds templates by their segments. Comparing each look-up with each template would block a
    node for half a second with the largest rules."""

    def __init__(self, templates: Sequence[Template]) -> None:
        self._by_length = defaultdict[int, set[Template]](set)
        self._by_place = defaultdict[int, set[Template]](set)
        self._by_literal = defaultdict[tuple[int, bytes | None], set[Template]](set)
        for template in templates:
            self._by_length[len(template.literals)].add(template)
            for place, literal in enumerate(template.literals):
                self._by_place[place].add(template)
                self._by_literal[place, literal].add(template)

    def may_match(self, key: str) -> bool:
        """Whether a key or pattern that the rules look up could match any key template."""
        known = key.removesuffix("*").partition(_COMPUTED)[0]
        segments = known.encode().split(b"/")
        if known == key:
            found = self._by_length[len(segments)]
        else:
            # Only a prefix is known, so its last segment is incomplete, and more may follow.
            segments.pop()
            found = self._by_place[len(segments)]
        for place, segment in enumerate(segments):
            if b"{" not in segment:
                with_variable = found & self._by_literal[place, None]
                found = with_variable | (found & self._by_literal[place, segment])
        return bool(found)


def _remedy(key: str, templates: Sequence[Template]) -> str:
    by_shape = {_shape(template.text): template.text for template in templates}
    if near := difflib.get_close_matches(_shape(key), by_shape, n=1):
        return f'did you mean "{by_shape[near[0]]}"?'
    return "if only a back end writes it, add a template without conditions"


def _shape(text: str) -> str:
    return _VARIABLE.sub("*", text)[:_COMPARED]


def cuts_off_anonymous_users(old: Rules | None, new: Rules) -> bool:
    """Whether ``new`` turns accounts on and drops ``anonymous`` in one step. Guests have other ids
    than anonymous users, so nobody could reach or move the keys of those users."""
    if old is None or old.anonymous is None or old.accounts:
        return False
    return bool(new.accounts) and new.anonymous is None
