"""Finds the parts of a valid JSON Schema that would have no effect.

JSON Schema ignores unknown keywords, and keywords that do not apply to the type of a value. In
rules, such a part is a limit that its author relies on and that nothing enforces.
"""

import difflib
from collections.abc import Collection, Iterator
from typing import Any, Final

import jsonschema_rs

from nuntwist.model.access.rules.schemas import (
    APPLICATORS,
    DEFINITIONS,
    IN_PLACE,
    Expansion,
    draft_of,
    subschemas,
)

_DRAFTS: Final = {
    jsonschema_rs.Draft4Validator: 4,
    jsonschema_rs.Draft6Validator: 6,
    jsonschema_rs.Draft7Validator: 7,
    jsonschema_rs.Draft201909Validator: 2019,
    jsonschema_rs.Draft202012Validator: 2020,
}
_BY_TYPE: Final = {
    "string": "minLength maxLength pattern format",
    "number": "minimum maximum exclusiveMinimum exclusiveMaximum multipleOf",
    "array": "items prefixItems additionalItems minItems maxItems uniqueItems"
    " contains minContains maxContains",
    "object": "properties patternProperties additionalProperties propertyNames required"
    " minProperties maxProperties dependencies dependentRequired dependentSchemas",
}
_TYPE_OF: Final = {
    keyword: kind for kind, keywords in _BY_TYPE.items() for keyword in keywords.split()
}
_UNSTATED: Final = "unstated"
"""A marker that stays among the allowed types until ``type``, ``enum`` or ``const`` restricts them.
It distinguishes a forgotten ``type`` from one that lists all types."""
_ANY_TYPE: Final = frozenset((*_BY_TYPE, "boolean", "null", _UNSTATED))
_HARMLESS: Final = (
    "title",
    "description",
    "default",
    "examples",
    "deprecated",
    "$comment",
    "$schema",
    "$id",
    "$anchor",
    "$dynamicAnchor",
    *DEFINITIONS,
)
"""The keywords that constrain nothing, and that an author would not mistake for limits."""
_KNOWN: Final = (*_TYPE_OF, *IN_PLACE, *_HARMLESS, "type", "enum", "const", "$ref")
_UNCHECKED: Final = (
    "readOnly",
    "writeOnly",
    "contentEncoding",
    "contentMediaType",
    "contentSchema",
)
_FIRST_DRAFT: Final = {
    **dict.fromkeys(("const", "contains", "propertyNames"), 6),
    **dict.fromkeys(("if", "then", "else"), 7),
    **dict.fromkeys(("dependentRequired", "dependentSchemas", "minContains", "maxContains"), 2019),
    "prefixItems": 2020,
}
_NEEDS_ONE_OF: Final = {
    "if": ("then", "else"),
    **dict.fromkeys(("then", "else"), ("if",)),
    **dict.fromkeys(("minContains", "maxContains"), ("contains",)),
}
_SAME_VALUE: Final = (*IN_PLACE, "dependentSchemas", "dependencies")
_MISPLACED: Final = ("additionalProperties", "required")
"""The keywords that are often put into ``properties`` by mistake. With the value true or false the
schema stays valid, but the keyword then names a field."""
_FORMATS: Final = (
    "date",
    "date-time",
    "time",
    "duration",
    "email",
    "idn-email",
    "hostname",
    "idn-hostname",
    "ipv4",
    "ipv6",
    "uri",
    "uri-reference",
    "iri",
    "iri-reference",
    "uri-template",
    "uuid",
    "json-pointer",
    "relative-json-pointer",
    "regex",
)


def find_mistakes(schema: dict[str, Any], unseen: Collection[str]) -> tuple[str, tuple[str, ...]]:
    """Describe the parts of a schema that check less than they seem to.

    :param schema: a valid schema whose cost is bounded.
    :param unseen: the dotted paths of the fields that are removed from a value before its check.
    :return: the first part that has no effect (empty if there is none), and the subschemas before
        that part which lack a ``type``.
    """
    if schema.keys() <= set(_HARMLESS) and any(map(schema.get, DEFINITIONS)):
        return "at /, the definitions would be ignored: no $ref uses them", ()
    search = _Search(schema, unseen)
    ignored = next(search.through(schema, "", _ANY_TYPE, ()), "")
    return ignored, tuple(search.untyped.values())


def has_default(schema: dict[str, Any]) -> bool:
    """Whether a schema has the keyword ``default``, at any depth."""
    return "default" in schema or any(
        has_default(subschema)
        for keyword in {*APPLICATORS, *DEFINITIONS} & schema.keys()
        for _, subschema in subschemas(keyword, schema[keyword])
    )


def _suggestion(word: str, known: Collection[str]) -> str:
    by_lower = {spelling.lower(): spelling for spelling in known}
    near = difflib.get_close_matches(word.lower(), by_lower, 1)
    return f"; did you mean {by_lower[near[0]]}?" if near else ""


class _Search:
    """Searches one schema for parts that have no effect.

    :ivar untyped: a message for each visited subschema that lacks a ``type``, by JSON Pointer.
    """

    def __init__(self, root: dict[str, Any], unseen: Collection[str]) -> None:
        self.untyped: dict[str, str] = {}
        self._root = root
        self._unseen = {tuple(path.split(".")) for path in unseen}
        self._draft = _DRAFTS[draft_of(root)]
        self._target = Expansion(root).target

    def through(
        self, schema: dict[str, Any], place: str, types: frozenset[str], path: Any
    ) -> Iterator[str]:
        """Yield a message for each part of a subschema, at any depth, that would have no effect.

        :param place: where the subschema is, as a JSON Pointer.
        :param types: the types of value that the enclosing schemas allow.
        :param path: the path of the field that the subschema validates; None if it can apply to
            several fields or items.
        """
        if beside := self._beside_reference(schema):
            yield f"at {place or '/'}, {beside[0]} would be ignored beside $ref: use allOf"
            return
        types &= self._types(schema)
        # The node itself demands an object if it adds fields to the value.
        is_object = path == () and bool(self._unseen)
        if _UNSTATED in types and not is_object:
            self._record_untyped(schema, place or "/")
        for keyword in schema:
            if reason := self._fault(schema, keyword, types):
                yield f"at {place or '/'}, {keyword} would be ignored: {reason}"
        for word in _MISPLACED:
            if isinstance(schema.get("properties", {}).get(word), bool):
                yield f"{place}/properties/{word} would name a field: put it beside properties"
        if "$ref" in schema and isinstance(to := self._target(schema), dict):
            yield from self.through(to, schema["$ref"].removeprefix("#"), types, path)
        # Definitions are searched only through ``$ref``. Unused definitions check nothing, and may
        # have cycles.
        for keyword in APPLICATORS:
            for name, subschema in subschemas(keyword, schema.get(keyword)):
                below = f"{place}/{keyword}" + ("" if name is None else f"/{name}")
                if keyword in _SAME_VALUE:
                    yield from self.through(subschema, below, types, path)
                    continue
                field = (*path, name) if keyword == "properties" and path is not None else None
                if field in self._unseen:
                    yield f"{below} would be ignored: the schema does not see node-managed fields"
                allowed = frozenset(["string"]) if keyword == "propertyNames" else _ANY_TYPE
                yield from self.through(subschema, below, allowed, field)

    def _record_untyped(self, schema: dict[str, Any], place: str) -> None:
        keyword = next((keyword for keyword in schema if keyword in _TYPE_OF), None)
        if keyword is not None:
            kind = _TYPE_OF[keyword]
            self.untyped[place] = (
                f"at {place}, {keyword} checks only {kind}s, so null and all other types would"
                f' pass: add type = "{kind}"'
            )

    def _beside_reference(self, schema: dict[str, Any]) -> list[str]:
        """Return the keywords that are ignored because they are next to ``$ref``. JSON Schema
        ignores such keywords in draft 7 and earlier."""
        is_replaced = self._draft <= 7 and "$ref" in schema
        return sorted(schema.keys() - {*_HARMLESS, "$ref", "id"}) if is_replaced else []

    def _types(self, schema: dict[str, Any]) -> frozenset[str]:
        """Return the JSON types that a subschema allows, taking its ``allOf``, ``anyOf``, ``oneOf``
        and ``$ref`` into account."""
        if self._beside_reference(schema):
            return _ANY_TYPE
        given = schema.get("type", _ANY_TYPE)
        names = [given] if isinstance(given, str) else given
        types = frozenset("number" if name == "integer" else name for name in names)
        if "enum" in schema or "const" in schema:
            types -= {_UNSTATED}
        target = self._target(schema) if "$ref" in schema else None
        for _, subschema in subschemas("allOf", [*schema.get("allOf", ()), target]):
            types &= self._types(subschema)
        for branches in filter(None, map(schema.get, ("anyOf", "oneOf"))):
            each = (
                self._types(branch) if isinstance(branch, dict) else _ANY_TYPE
                for branch in branches
            )
            types &= frozenset[str]().union(*each)
        return types

    def _fault(self, schema: dict[str, Any], keyword: str, types: frozenset[str]) -> str:
        """Return why a keyword of a subschema has no effect; empty if it has one."""
        if keyword == "$schema" and schema[keyword] != self._root.get(keyword):
            return "only the whole schema can name a draft"
        if keyword == "$schema" and "/meta/" in schema[keyword]:
            return "it must name a whole draft, because one vocabulary turns the others off"
        if keyword in _HARMLESS or (keyword == "id" and self._draft == 4):
            return ""
        if keyword in _UNCHECKED:
            return "JSON Schema has it only as a description"
        if keyword not in _KNOWN:
            return "there is no such keyword" + _suggestion(keyword, _KNOWN)
        if self._draft < _FIRST_DRAFT.get(keyword, 0):
            return "the draft that $schema names does not have it"
        if keyword in _TYPE_OF and _TYPE_OF[keyword] not in types:
            fitting = [candidate for candidate, kind in _TYPE_OF.items() if kind in types]
            near = [
                candidate
                for candidate in fitting
                if candidate[:3] == keyword[:3] and candidate[:3] in ("min", "max")
            ]
            hint = f"; did you mean {near[0]}?" if near else ""
            return f"it applies only to the type {_TYPE_OF[keyword]}{hint}"
        if (needed := _NEEDS_ONE_OF.get(keyword)) and schema.keys().isdisjoint(needed):
            return f"it needs {' or '.join(needed)} beside it"
        if keyword == "additionalItems" and not isinstance(schema.get("items"), list):
            return "it needs a list in items; since draft 2020-12, use prefixItems and items"
        if keyword == "contains" and schema.get("minContains") == 0 and "maxContains" not in schema:
            return "with minContains = 0, it needs maxContains beside it"
        return self._format_fault(schema[keyword]) if keyword == "format" else ""

    def _format_fault(self, name: str) -> str:
        if name not in _FORMATS:
            return f'there is no format "{name}"' + _suggestion(name, _FORMATS)
        draft = draft_of(self._root)
        try:
            draft({"format": name}, validate_formats=True, ignore_unknown_formats=False)
        except ValueError:
            return f'the draft that $schema names does not have the format "{name}"'
        return ""
