"""Compiles a JSON Schema so that the time to check a value is bounded, and known in advance.

jsonschema-rs does the validation, but on a copy of the schema in which all references are expanded.
That copy is a small tree, so each subschema is applied at most once to each part of a value. The
copy also gives an upper bound on the cost of a value, in *steps* of about 0.3 microseconds.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, NoReturn
from urllib.parse import unquote, urldefrag, urljoin

import jsonschema_rs
from msgspec.json import Encoder

MAX_SUBSCHEMAS: Final = 200
"""The maximum number of subschemas in a schema, after its references are expanded."""
MAX_REGEX: Final = 4_096
"""The maximum length of a string with the format ``regex``, whose check takes quadratic time."""

IN_PLACE: Final = ("allOf", "anyOf", "oneOf", "not", "if", "then", "else")
_DEPENDENT: Final = ("dependentSchemas", "dependencies")
_REPEATED: Final = (
    "items",
    "additionalItems",
    "contains",
    "additionalProperties",
    "patternProperties",
    "propertyNames",
)
DEFINITIONS: Final = ("$defs", "definitions")
_BY_NAME: Final = ("properties", "patternProperties", *_DEPENDENT, *DEFINITIONS)
APPLICATORS: Final = (*IN_PLACE, *_DEPENDENT, *_REPEATED, "properties", "prefixItems")
_LEFT_OUT: Final = ("$ref", "$id", "id", "$anchor", "$dynamicAnchor", *DEFINITIONS)
_UNBOUNDED: Final = ("unevaluatedProperties", "unevaluatedItems", "$dynamicRef", "$recursiveRef")
_BOUNDS: Final = ("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf")
_UNIONS: Final = {"anyOf": "any", "oneOf": "exactly one"}
_OLD_DRAFTS: Final = (
    jsonschema_rs.Draft4Validator,
    jsonschema_rs.Draft6Validator,
    jsonschema_rs.Draft7Validator,
)
_ROOT: Final = "https://schema.invalid/"
_AS_ZEROS: Final = bytes.maketrans(b"123456789E", b"000000000e")


class _Width(NamedTuple):
    """The worst-case cost of validating one array item or object field: the number of subschemas
    applied, and the number of numeric comparisons."""

    subschemas: int = 0
    comparisons: int = 0


@dataclass(frozen=True, slots=True)
class Schema:
    """A compiled schema.

    :ivar unbounded: why the validation time has no upper bound; empty if it is bounded.
    :ivar ignored: describes a part of the schema that has no effect; empty if there is none.
    :ivar untyped: describes each subschema with a keyword whose type nothing enforces.
    :ivar has_default: whether it has the keyword ``default``, which is never applied.
    """

    _validator: Any
    _width: _Width
    unbounded: str = ""
    ignored: str = ""
    untyped: tuple[str, ...] = ()
    has_default: bool = False

    def failure(self, value: Any) -> tuple[str, str] | None:
        """Check a value; return None if it is valid, and else a JSON Pointer and the reason."""
        if self.unbounded:
            # Building a detailed error for an unbounded schema could exhaust memory.
            return None if self._validator.is_valid(value) else ("", "it fails the schema")
        try:
            self._validator.validate(value)
        except jsonschema_rs.ValidationError as error:
            for keyword, many in _UNIONS.items():
                if error.message.startswith(f'{{"not":{{"{keyword}":'):
                    reason = f"it is not valid under {many} of the schemas listed in '{keyword}'"
                    return _pointer(error), reason
            return _pointer(error), error.message
        return None

    def steps(self, parts: int, structure: bytes) -> int:
        """Return an upper bound on the cost of validating a value, in steps of 0.3 microseconds.

        :param parts: how many items and fields the value has, at all levels.
        :param structure: the value's JSON text with its strings removed.
        """
        applied, comparisons = self._width
        if not comparisons:
            return parts * applied
        # jsonschema-rs compares numbers as exact fractions (300 digits for 1e-308), so decimal
        # points and exponents are charged extra.
        count = structure.translate(_AS_ZEROS).count
        numbers = count(b"0") // 2 + 8 * count(b".") + 150 * count(b"0e")
        return parts * applied + numbers * comparisons


def compile_schema(schema: dict[str, Any]) -> Schema:
    """Compile a schema. The caller decides what to do if the result is ``unbounded``.

    :raise ValueError: if it is not a valid JSON Schema.
    """
    try:
        json.dumps(schema, allow_nan=False)
        as_written = _validator(schema)
        try:
            expanded, width = Expansion(schema).expand(schema, False, ())
        except _Unbounded as error:
            return Schema(as_written, _Width(), str(error))
        try:
            return Schema(_validator(expanded), width)
        except ValueError:
            # jsonschema-rs allows about 250 levels of nesting, and inlining the references has made
            # the schema deeper than that.
            return Schema(as_written, _Width(), "it is nested too deeply")
    except TypeError:
        raise ValueError("JSON has no dates or times: put them in quotes") from None
    except jsonschema_rs.ValidationError as error:
        reason = f"at {_pointer(error) or '/'}, {error.message}"
        if error.instance_path[-1:] == ["pattern"]:
            reason += " without look-around and back-references"
        raise ValueError(f"this is not a valid JSON Schema: {reason}") from None


def draft_of(schema: dict[str, Any]) -> Any:
    """Return the validator class of the draft that a valid schema names; by default the latest."""
    try:
        return jsonschema_rs.validator_cls_for(schema)
    except jsonschema_rs.ReferencingError:
        # A valid schema may name a single vocabulary in place of a draft.
        return jsonschema_rs.Draft202012Validator


def _pointer(error: jsonschema_rs.ValidationError) -> str:
    """Return the location of an error within the value, as a JSON Pointer (RFC 6901)."""
    return "".join(
        "/" + str(step).replace("~", "~0").replace("/", "~1") for step in error.instance_path
    )


# -- the library -----------------------------------------------------------------------------------


def _validator(schema: dict[str, Any]) -> Any:
    def refuse(uri: str) -> NoReturn:
        raise ValueError("a schema cannot refer to another document")

    is_regex = jsonschema_rs.validator_for({"format": "regex"}, validate_formats=True).is_valid
    options: dict[str, Any] = {
        # This regex implementation runs in linear time, and rejects patterns that need
        # backtracking.
        "pattern_options": jsonschema_rs.RegexOptions(),
        "retriever": refuse,
        "keywords": {"uniqueItems": _UniqueItems},
        "formats": {"regex": lambda text: len(text) <= MAX_REGEX and is_regex(text)},
    }
    return jsonschema_rs.validator_for(schema, validate_formats=True, mask="it", **options)


class _UniqueItems:
    """Replaces the ``uniqueItems`` of jsonschema-rs, which takes quadratic time for items whose
    hashes collide, such as nested empty lists."""

    def __init__(self, schema: object, is_wanted: object, path: object) -> None:
        self._is_wanted = is_wanted is True

    def validate(self, value: object) -> None:
        if self._is_wanted and isinstance(value, list):
            # Items are compared by their JSON text, so normalise 1.0 to 1 first.
            items = json.loads(json.dumps(value), parse_float=_whole_if_possible)
            if len(set(map(_canonical, items))) < len(items):
                raise ValueError("it has non-unique elements")


_canonical: Final = Encoder(order="sorted").encode


def _whole_if_possible(text: str) -> int | float:
    number = float(text)
    return int(number) if number.is_integer() and abs(number) <= 2**53 else number


# -- references ------------------------------------------------------------------------------------


class _Unbounded(Exception):
    """The validation time of a schema has no upper bound; the message says why."""


class Expansion:
    """Copies one valid schema, with each reference replaced by its target."""

    def __init__(self, root: dict[str, Any]) -> None:
        draft = draft_of(root)
        self._is_old = draft in _OLD_DRAFTS
        self._id = "id" if draft is jsonschema_rs.Draft4Validator else "$id"
        self._named: dict[tuple[str, str], Any] = {(_ROOT, ""): root}
        self._bases: dict[int, str] = {}
        self._count = 0
        self._index(root, _ROOT)

    def _index(self, schema: dict[str, Any], base: str) -> None:
        """Record the base URI of each subschema, and the subschemas that have a name."""
        if isinstance(name := schema.get(self._id), str):
            base, anchor = _resolved(base, name)
            self._named[base, anchor] = schema
        for keyword in ("$anchor", "$dynamicAnchor"):
            if isinstance(name := schema.get(keyword), str):
                self._named[base, name] = schema
        self._bases[id(schema)] = base
        for keyword in (*APPLICATORS, *DEFINITIONS):
            for _, subschema in subschemas(keyword, schema.get(keyword)):
                self._index(subschema, base)

    def target(self, schema: dict[str, Any]) -> Any:
        """Return what the ``$ref`` of a subschema refers to."""
        base, fragment = _resolved(self._bases[id(schema)], schema["$ref"])
        anchor, *path = unquote(fragment).split("/")
        try:
            found = self._named[base, anchor]
            for name in (step.replace("~1", "/").replace("~0", "~") for step in path):
                found = found[int(name) if isinstance(found, list) else name]
        except LookupError, ValueError, TypeError:
            raise _Unbounded("it refers to another document") from None
        if isinstance(found, dict) and id(found) not in self._bases:
            self._index(found, base)
        return found

    def expand(
        self, schema: dict[str, Any], is_repeated: bool, above: tuple[int, ...]
    ) -> tuple[dict[str, Any], _Width]:
        """Return the expanded copy of a subschema, and its cost per item or field of a value.

        :param is_repeated: whether the subschema can apply to any number of items or fields.
        :param above: the ``id()`` of each enclosing subschema, to detect reference cycles.
        :raise _Unbounded: if the time to check a value has no bound.
        """
        if id(schema) in above:
            raise _Unbounded("its references form a cycle")
        above = (*above, id(schema))
        self._count = self._count + 1
        if self._count > MAX_SUBSCHEMAS:
            raise _Unbounded(f"it has over {MAX_SUBSCHEMAS} subschemas with references expanded")
        for keyword in _UNBOUNDED:
            if keyword in schema:
                raise _Unbounded(f"it uses {keyword}")
        copy = {name: value for name, value in schema.items() if name not in _LEFT_OUT}
        if "$ref" in schema:
            # Up to draft 7, the keywords beside a reference are ignored.
            copy = {k: v for k, v in copy.items() if k == "$schema" or not self._is_old}
            copy["allOf"] = [*copy.get("allOf", ()), self.target(schema)]
        # The costs of subschemas add up, except in `properties` and `prefixItems`: only one of
        # their subschemas applies to a given field or item, so take the maximum.
        added = [_Width(1, _comparisons(copy)) if is_repeated else _Width()]
        named = [_Width()]
        for keyword in (applicator for applicator in APPLICATORS if applicator in copy):
            given = copy[keyword]
            is_named = keyword in ("properties", "prefixItems")
            repeats = is_repeated or keyword in _REPEATED
            if isinstance(given, list) or keyword in _BY_NAME:
                copy[keyword] = given.copy()
            for place, subschema in subschemas(keyword, given):
                expanded, width = self.expand(subschema, repeats, above)
                holder: Any = copy if place is None else copy[keyword]
                holder[keyword if place is None else place] = expanded
                (named if is_named else added).append(width)
        # Wrap anyOf and oneOf in a double `not`. Their errors would include the errors of all
        # branches, which can be huge, whereas the error of `not` includes none.
        for keyword in (union for union in _UNIONS if union in copy):
            union = {"not": {"not": {keyword: copy.pop(keyword)}}}
            copy["allOf"] = [*copy.get("allOf", ()), union]
        added.append(_Width(*map(max, zip(*named, strict=True))))
        return copy, _Width(*map(sum, zip(*added, strict=True)))


def _resolved(base: str, reference: str) -> tuple[str, str]:
    """Return the absolute URI of a reference, and its fragment."""
    uri, fragment = urldefrag(reference)
    return urljoin(base, uri), fragment


def subschemas(keyword: str, given: Any) -> Iterator[tuple[str | int | None, dict[str, Any]]]:
    """Yield a keyword's subschemas with their names or indexes, skipping true and false."""
    found: Any = [(None, given)]
    if isinstance(given, list):
        found = enumerate(given)
    elif isinstance(given, dict) and keyword in _BY_NAME:
        found = given.items()
    return ((place, subschema) for place, subschema in found if isinstance(subschema, dict))


def _comparisons(schema: dict[str, Any]) -> int:
    """Count the numeric constants with which a subschema compares a value, ignoring its
    children."""
    return _numbers([schema.get(keyword) for keyword in (*_BOUNDS, "const", "enum")])


def _numbers(value: object) -> int:
    if isinstance(value, list | dict):
        return sum(map(_numbers, value.values() if isinstance(value, dict) else value))
    return type(value) in (int, float)
