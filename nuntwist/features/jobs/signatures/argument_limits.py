"""Bounds a visitor's arguments before they are decoded.

The time limit cannot interrupt Pydantic's core, or arithmetic with a huge ``Decimal``. A limit on
depth is not enough: Pydantic tries each member of a union, so a recursive union of five models
takes 5**10 attempts at a depth of ten. So the arguments are walked along their declared types, to
estimate that work, and to find the strings that will become numbers.
"""

import json
from array import array
from collections.abc import Iterator, Mapping
from decimal import Decimal, InvalidOperation
from itertools import accumulate, chain, repeat
from typing import Any, Final

from msgspec import inspect

from nuntwist.client.values.models import Adapter
from nuntwist.model.json_limits import AS_STEPS, NO_BRACKETS, without_strings

MAX_DEPTH: Final = 32
MAX_ITEMS: Final = 25_000
"""The maximum number of array items and object fields in the arguments of one call."""
MAX_EXPONENT: Final = 400
"""The largest decimal exponent, positive or negative. Every double is within this limit."""
MAX_STEPS: Final = 1_000_000
"""The work that Pydantic may do for one call. A step is about the cost of copying one item."""
_STEPS_PER_ERROR: Final = 4
_CHARACTERS_PER_STEP: Final = 32


class LimitExceeded(Exception):
    """The arguments exceed a limit, which the message names."""


class ArgumentMeter:
    """Checks the arguments of one call.

    :param nested: the adapters of the Pydantic types within types that msgspec decodes.
    """

    def __init__(self, nested: Mapping[type, Adapter]) -> None:
        self._nested = nested
        self._items = 0
        self._steps = 0
        self._definitions: dict[str, Any] = {}
        self._documents: dict[str, Any] = {}
        self._sizes: dict[int, int] = {}
        self._costs: dict[tuple[str, int], int] = {}

    def check(self, text: bytes, declared: inspect.Type, adapters: Mapping[str, Adapter]) -> None:
        """Check a JSON object of arguments.

        :param declared: the type of the struct that has a field for each parameter.
        :param adapters: the adapters of the parameters that Pydantic decodes, by name.
        :raise LimitExceeded: if decoding or using the arguments could take too long.
        :raise ValueError: if the text is not JSON, or repeats a field.
        """
        arguments = self._parse(text)
        self._visit(declared, arguments)
        for name, adapter in adapters.items():
            if isinstance(arguments, dict) and name in arguments:
                self._charge(adapter, arguments[name])

    def _parse(self, text: bytes) -> Any:
        bare = without_strings(text)
        levels = bare.translate(AS_STEPS, NO_BRACKETS)
        # An array or object has one more item than commas. An empty one counts as an item too.
        self._items += bare.count(b",") + len(levels) // 2
        if self._items > MAX_ITEMS:
            raise LimitExceeded(f"they may have {MAX_ITEMS:,} items")
        if max(accumulate(array("b", levels)), default=0) > MAX_DEPTH:
            raise LimitExceeded(f"they may be {MAX_DEPTH} levels deep")
        return json.loads(text, object_pairs_hook=_unique_fields, parse_float=_bounded_float)

    # -- the types of msgspec, whose work is linear ----------------------------------------------

    def _visit(self, declared: Any, value: Any) -> None:
        kind = type(declared)
        if kind is inspect.DecimalType:
            _check_exponent(value)
        elif kind is inspect.Metadata:
            self._visit(declared.type, value)
        elif kind is inspect.UnionType:
            members = [_without_metadata(member) for member in declared.types]
            tagged = [member for member in members if getattr(member, "tag_field", None)]
            for member in members:
                if len(tagged) < 2 or _fits_tag(member, value):
                    self._visit(member, value)
        elif kind is inspect.CustomType and declared.cls in self._nested:
            self._charge(self._nested[declared.cls], value)
        elif isinstance(value, list | dict):
            for part, item in _msgspec_parts(declared, value):
                self._visit(part, item)

    # -- the core schemas of Pydantic ------------------------------------------------------------

    def _charge(self, adapter: Adapter, value: object) -> None:
        schema = adapter.core_schema
        self._definitions.update({part["ref"]: part for part in schema.get("definitions", ())})
        # An adapter wraps its type in a tuple.
        (wrapped,) = schema.get("schema", schema)["items_schema"]
        self._steps = _within_budget(self._steps + self._cost(wrapped, value, depth=0))

    def _cost(self, schema: Any, value: Any, depth: int) -> int:
        """Return the steps that validation takes at worst, which is when every check fails."""
        kind = schema["type"]
        if kind == "definition-ref":
            key = (schema["schema_ref"], id(value))
            if key not in self._costs:
                self._costs[key] = self._cost(self._definitions[key[0]], value, depth)
            return self._costs[key]
        if kind == "nullable" and value is None:
            return 1
        if kind == "json" and isinstance(value, str):
            return self._cost(schema.get("schema", _ANY), self._document(value), depth)
        if kind == "tagged-union":
            return max(self._cost(choice, value, depth) for choice in _choices(schema, value))
        if _is_exact_number(schema):
            _check_exponent(value)
        if "schema" in schema:
            return self._cost(schema["schema"], value, depth)
        if alternatives := _alternatives(schema):
            return _within_budget(sum(self._cost(part, value, depth) for part in alternatives))
        steps = 0
        if isinstance(value, list | dict):
            for part, item in _pydantic_parts(schema, value):
                steps = _within_budget(steps + self._cost(part, item, depth + 1))
        if steps:
            own_steps = _STEPS_PER_ERROR + len(value) + len(schema.get("fields", ()))
            return steps + own_steps + _key_steps(value, steps)
        # An error has a copy of its path, and one of the invalid value.
        return _STEPS_PER_ERROR + depth + self._size(value)

    def _document(self, text: str) -> Any:
        """Parse the string of a ``Json[...]``. The result is retained, so its id stays unique."""
        if text not in self._documents:
            try:
                self._documents[text] = self._parse(text.encode())
            except json.JSONDecodeError:
                return None
        return self._documents[text]

    def _size(self, value: object) -> int:
        if isinstance(value, str):
            return 1 + len(value) // _CHARACTERS_PER_STEP
        if not isinstance(value, list | dict):
            return 1
        if id(value) not in self._sizes:
            items = chain(value, value.values()) if isinstance(value, dict) else value
            self._sizes[id(value)] = 1 + sum(map(self._size, items))
        return self._sizes[id(value)]


_ANY: Final = {"type": "any"}


def _within_budget(steps: int) -> int:
    if steps > MAX_STEPS:
        raise LimitExceeded(
            "validating them could take too long; send less, or give unions a discriminator"
        )
    return steps


def _key_steps(value: object, steps: int) -> int:
    """Return the cost of a long key, which is copied into the path of each error below it."""
    longest = max(map(len, value), default=0) if isinstance(value, dict) else 0
    return steps * (longest // (2 * _STEPS_PER_ERROR * _CHARACTERS_PER_STEP))


def _unique_fields(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    # A decoder also validates the earlier values of a repeated field, which the walk would miss.
    fields = dict(pairs)
    if len(fields) < len(pairs):
        raise ValueError("an object has the same field twice")
    return fields


def _bounded_float(text: str) -> float:
    _check_exponent(text)
    return float(text)


def _check_exponent(value: Any) -> None:
    # Pydantic also accepts a ``Decimal`` as an array of its sign, digits and exponent.
    if type(value) not in (str, int, list):
        return
    try:
        number = Decimal(value)
    except ValueError, OverflowError:
        return
    except InvalidOperation:
        # ``Fraction`` accepts exponents that are too large even for ``Decimal``.
        mantissa, _, digits = str(value).lower().replace("_", "").strip().rpartition("e")
        is_numeric = mantissa.lstrip("+-").replace(".", "").isdecimal()
        is_excessive = is_numeric and digits.lstrip("+-").isdecimal()
    else:
        exponent = int(number.as_tuple().exponent) if number.is_finite() else 0
        is_excessive = max(number.adjusted(), -exponent) > MAX_EXPONENT
    if is_excessive:
        raise LimitExceeded(f"a number may have an exponent from -{MAX_EXPONENT} to {MAX_EXPONENT}")


def _without_metadata(declared: Any) -> Any:
    return declared.type if isinstance(declared, inspect.Metadata) else declared


def _fits_tag(member: Any, value: object) -> bool:
    if getattr(member, "tag_field", None) is None:
        return True
    if isinstance(value, list):
        return value[:1] == [member.tag]
    return isinstance(value, dict) and value.get(member.tag_field) == member.tag


def _msgspec_parts(declared: Any, value: Any) -> Iterator[tuple[Any, Any]]:
    """Yield the items of an array or object, each after its declared type."""
    fields = getattr(declared, "fields", ())
    is_array = isinstance(declared, inspect.NamedTupleType) or getattr(
        declared, "array_like", False
    )
    if isinstance(value, dict):
        if hasattr(declared, "key_type"):
            yield from zip(repeat(declared.key_type), value)
            yield from zip(repeat(declared.value_type), value.values())
        for field in fields:
            if field.encode_name in value and not is_array:
                yield field.type, value[field.encode_name]
    elif is_array:
        items = value[1:] if getattr(declared, "tag_field", None) else value
        yield from zip((field.type for field in fields), items, strict=False)
    elif hasattr(declared, "item_type"):
        yield from zip(repeat(declared.item_type), value)
    else:
        yield from zip(getattr(declared, "item_types", ()), value, strict=False)


def _is_exact_number(schema: Any) -> bool:
    if schema["type"] == "function-plain":
        return getattr(schema["function"]["function"], "__name__", "") == "fraction_validator"
    return schema["type"] in ("decimal", "fraction")


def _choices(union: Any, value: object) -> list[Any]:
    """Return the members of a discriminated union that a value could select."""
    if isinstance(value, dict) and not callable(union["discriminator"]):
        for tag in _find(value, union["discriminator"]):
            if isinstance(tag, str | int) and tag in union["choices"]:
                return [union["choices"][tag]]
    return list(union["choices"].values())


def _alternatives(schema: Any) -> list[Any]:
    """Return the schemas to which a schema passes its whole value."""
    if schema["type"] == "union":
        return [choice[0] if isinstance(choice, tuple) else choice for choice in schema["choices"]]
    if schema["type"] == "call":
        return [schema["arguments_schema"]]
    inner = schema.get("json_schema") or schema.get("lax_schema")
    return [inner] if inner else list(schema.get("steps", ()))


def _pydantic_parts(schema: Any, value: Any) -> Iterator[tuple[Any, Any]]:
    """Yield the items of an array or object, each after its schema."""
    fields = schema.get("fields") or schema.get("arguments_schema") or {}
    if isinstance(fields, list):
        fields = {field["name"]: field for field in fields}
    if isinstance(value, list):
        items = schema.get("items_schema", [])
        if schema["type"] in ("arguments", "named-tuple"):
            items = list(fields.values())
        if isinstance(items, dict):
            items = [items]
        if items:
            yield from zip(chain(items, repeat(items[-1])), value, strict=False)
        return
    if "keys_schema" in schema:
        yield from zip(repeat(schema["keys_schema"]), value)
    for name, field in fields.items():
        found = _find(value, field.get("validation_alias") or field.get("alias") or name)
        if not found and field["schema"]["type"] != "default" and field.get("required", True):
            # The error about a missing field has a copy of the whole object.
            yield _ANY, value
        if name in value and not any(item is value[name] for item in found):
            found.append(value[name])
            if "extras_schema" in schema:
                # The name of a field that has an alias may be taken for an extra field.
                yield schema["extras_schema"], value[name]
        yield from zip(repeat(field["schema"]), found)
    others = schema.get("values_schema") or schema.get("extras_schema")
    if others or fields:
        yield from ((others or _ANY, item) for name, item in value.items() if name not in fields)


def _find(value: dict[str, Any], alias: Any) -> list[Any]:
    """Return the values that an alias selects. It is a name, a path or a list of paths."""
    if isinstance(alias, str):
        return [value[alias]] if alias in value else []
    found = {}
    for path in alias if isinstance(alias[0], list) else [alias]:
        item: Any = value
        try:
            for segment in path:
                item = item[segment]
        except LookupError, TypeError:
            continue
        found[id(item)] = item
    return list(found.values())
