"""Finds look-ups that match no template, which are usually mistyped.

Such a look-up can fail open: ``banned = "exists ban/{me}"`` beside the template ``bans/{user}``
bans nobody. It is not an error, because a back end may write keys that have no template.
"""

from __future__ import annotations

import ast
import difflib
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final

from nuntwist.access.rules.definitions import Condition, KeyRule, Rules
from nuntwist.access.rules.templates import ME, NO_VARIABLES, KeyForm, Template

MAX_WARNINGS: Final = 10
"""How many look-ups are named. The search for a similar template is too slow for thousands."""
_COMPARED: Final = 60
"""How many characters of a look-up and a template are compared for a suggestion."""
_VARIABLE: Final = re.compile(r"\{[^{}/]*\}")
_COMPUTED: Final = "{...}"
"""Stands for a part of a key that an expression computes, and that may have several segments."""


def warnings_of(rules: Rules) -> list[str]:
    """Return a warning for each key or pattern that the rules look up, and no template matches."""
    templates = [rule.template for rule in rules.keys]
    places: dict[str, str] = {}
    for place, key in _lookups(rules):
        places.setdefault(key, place)
    unmatched = (key for key in places if not _may_match(key, templates))
    warnings = [
        f'{places[key]} looks up "{key}", which matches no template; {_remedy(key, templates)}'
        for key in islice(unmatched, MAX_WARNINGS)
    ]
    if next(unmatched, None) is not None:
        warnings.append("further look-ups match no template")
    return warnings


def _lookups(rules: Rules) -> Iterator[tuple[str, str]]:
    """Yield the place and the text of each look-up."""
    general = {"[auth] banned": rules.banned, "[auth] superusers": rules.superusers}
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


def _may_match(key: str, templates: Sequence[Template]) -> bool:
    """Whether a look-up could find a key of any template."""
    known = key.removesuffix("*").partition(_COMPUTED)[0]
    is_prefix = known != key
    segments = [None if "{" in segment else segment.encode() for segment in known.split("/")]
    if is_prefix:
        segments[-1] = None
    for template in templates:
        literals = template.literals[: len(segments)] if is_prefix else template.literals
        if len(literals) == len(segments) and all(
            literal is None or segment in (None, literal)
            for literal, segment in zip(literals, segments, strict=True)
        ):
            return True
    return False


def _remedy(key: str, templates: Sequence[Template]) -> str:
    by_shape = {_shape(template.text): template.text for template in templates}
    if near := difflib.get_close_matches(_shape(key), by_shape, n=1):
        return f'did you mean "{by_shape[near[0]]}"?'
    return "if only a back end writes it, add a template without conditions"


def _shape(text: str) -> str:
    return _VARIABLE.sub("*", text)[:_COMPARED]
