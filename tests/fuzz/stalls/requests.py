"""Generates requests from a method's parameter types, and keys and values from the rules."""

import re
from dataclasses import dataclass
from functools import cache
from random import Random
from typing import Any, Final

import msgspec
from msgspec import inspect

from nuntwist.model.queries.array_index import MAX_ELEMENTS
from tests.fuzz.stalls.functions import APP
from tests.fuzz.stalls.scenarios import METHODS, TEMPLATES, Flood, Scenario

DATABASE: Final = "site"
TTL_MS: Final = 2_000
_type_info: Final = cache(inspect.type_info)


@dataclass(frozen=True)
class User:
    """An anonymous user. ``number`` is the user's position among the scenario's users."""

    scenario: Scenario
    number: int
    id: str
    token: str

    def name(self, number: int) -> str:
        """Return a segment of a key, which begins with the scenario's common prefix."""
        return "x" * self.scenario.prefix + f"{number:x}"

    @property
    def home(self) -> str:
        """The name of this user's room or card."""
        return self.name(0 if self.scenario.together else self.number)

    def key(self, template: str, number: int, *, own: bool = True) -> str:
        """Build a key from a template such as ``cards/{id}``.

        A variable at the end is replaced by a name derived from ``number``. If that variable is
        ``{user}`` and ``own`` is true, it is replaced by this user's id instead.
        """
        if own:
            template = template.replace("{user}", self.id)
        if template.endswith("}"):
            template = template[: template.rindex("{")] + self.name(number)
        return re.sub(r"{\w+}", self.home, template.replace("{user}", self.id))

    def first_keys(self) -> dict[str, Any]:
        """Return the keys and values that this user must write first, such as a room membership, so
        that the access rules allow later writes."""
        if self.scenario.rules == "board":
            return {f"cards/{self.name(self.number)}": {"text": "x"}}
        keys: dict[str, Any] = {f"members/{self.home}/{self.id}": True}
        if self.scenario.together and self.number:
            return keys | {f"joined/{self.id}/{self.home}": {"seen": 0, "code": "c" * 32}}
        return keys | {
            f"moderators/{self.home}/{self.id}": True,
            f"rooms/{self.home}": {"name": "x"},
        }


def valid_value(rule: dict[str, Any], size: int) -> Any:
    """Return a value that satisfies a rule's schema, with strings of up to ``size`` characters."""
    limit = rule.get("max_bytes", size + 100)
    if isinstance(limit, str):
        limit = int(limit.removesuffix("KiB")) << 10
    return _instance(rule.get("schema", {}), max(1, min(size, limit - 100)))


def _instance(schema: dict[str, Any], size: int) -> Any:
    if "const" in schema:
        return schema["const"]
    if "enum" in schema:
        return schema["enum"][0]
    kind = schema.get("type", "object")
    if kind == "object":
        return {
            name: _instance(schema["properties"][name], size) for name in schema.get("required", ())
        }
    if kind == "array":
        return list(range(min(size, MAX_ELEMENTS)))
    return {"string": "x" * min(size, schema.get("maxLength", size)), "boolean": True}.get(kind, 1)


@cache
def _large_json(shape: str, size: int) -> msgspec.Raw:
    if shape == "fields":
        return msgspec.Raw("{" + ",".join(f'"{n:x}":0' for n in range(size // 10)) + "}")
    element = {"numbers": "0", "lists": "[]", "deep": "[" * 30 + "]" * 30}[shape]
    return msgspec.Raw('{"text":[' + ",".join([element] * (size // (len(element) + 1))) + "]}")


class Requests:
    """Generates the parameters for a flood of requests, which vary only with their sequence
    number."""

    def __init__(self, scenario: Scenario, flood: Flood) -> None:
        self._flood = flood
        self._rule = TEMPLATES[scenario.rules][flood.template]
        self._pick = cache(self._choose)

    def params(self, user: User, number: int) -> dict[str, Any]:
        """Return the parameters of the flood's request with this number."""
        method = METHODS[self._flood.method]
        kind = _type_info(method.params)
        size = self._flood.size
        params = self._struct(kind, method.takes.split(), user, number, size)
        name = self._flood.method
        if name.endswith("call") and self._pick("is a function", *[True] * 9, False):
            return params | self._function_call(user, number)
        if name.endswith("watch") and self._pick("is a query function", True, False):
            return {"call": self._function_call(user, number)}
        query = params.get("query", params if name == "get" else {})
        if (
            "pattern" in query
            and "where" in self._rule
            and self._pick("filters", True, True, False)
        ):
            query["pattern"] = user.key(self._flood.template, number).rpartition("/")[0] + "/*"
            query["where"] = dict.fromkeys(self._rule["where"][0], number % MAX_ELEMENTS)
        return params

    def _function_call(self, user: User, number: int) -> dict[str, Any]:
        functions = APP.transactions if self._flood.method == "call" else APP.queries
        function = self._pick("function", *functions.values())
        kind = _type_info(function.arguments.struct)
        arguments = self._struct(kind, [], user, number, self._flood.size)
        return {"name": function.name, "args": arguments}

    def _choose(self, subject: str, *options: Any) -> Any:
        return Random(f"{self._flood.seed} {subject}").choice(options)

    def _struct(
        self, kind: Any, takes: list[str], user: User, number: int, size: int
    ) -> dict[str, Any]:
        # A method often needs one of its first two optional parameters, such as ``key`` or
        # ``pattern``, so choose one of the two.
        optional = [word.strip("[]") for word in takes if word.startswith("[")] or [""]
        names = [field.encode_name for field in kind.fields]
        chosen = {
            *takes,
            self._pick("alternative", optional[0], *optional[:2]),
            self._pick("option", "", *names, *[""] * len(names)),
            self._pick("second option", "", *names, *[""] * 3 * len(names)),
        }
        return {
            field.encode_name: self._value(field.encode_name, field.type, user, number, size)
            for field in kind.fields
            if field.required or field.encode_name in chosen
        }

    def _value(self, name: str, kind: Any, user: User, number: int, size: int) -> Any:
        match kind:
            case inspect.UnionType():
                return self._value(name, kind.types[0], user, number, size)
            case inspect.StrType():
                return self._text(name, user, number, min(size, kind.max_length or size))
            case inspect.StructType():
                takes = ["pattern", "limit", "value", "[]", "[order_by]"]
                return self._struct(kind, takes, user, number, size)
            case inspect.ListType():
                count = min(self._flood.items, kind.max_length or self._flood.items)
                numbers = range(number * count, (number + 1) * count)
                return [self._value(name, kind.item_type, user, n, size // count) for n in numbers]
            case inspect.IntType() | inspect.FloatType():
                return self._pick(name, number + 1, self._flood.items, kind.le or 1_000)
            case inspect.BoolType():
                return True
            case inspect.LiteralType():
                return self._pick(name, *kind.values)
        shape = self._pick(name, *["valid"] * 4, "fields", "numbers", "lists", "deep")
        return valid_value(self._rule, size) if shape == "valid" else _large_json(shape, size)

    def _text(self, name: str, user: User, number: int, size: int) -> str:
        if name == "database":
            return DATABASE
        if self._pick(f"{name} is meaningful", *[True] * 9, False):
            if name.startswith("pattern"):
                return self._pattern(user, number)
            if name == "key":
                return user.key(self._flood.template, number)
            if name == "ids":
                return f"{number:x}"
            if name == "order_by":
                return str(self._rule.get("order_by", ["."])[0])
            if name == "op":
                return str(self._pick(name, "merge", "increment", "remove"))
        return str(number).rjust(size, self._pick(name, *"xxxx*/ ."))

    def _pattern(self, user: User, number: int) -> str:
        key = user.key(self._flood.template, number, own=False)
        folder, _, last = key.rpartition("/")
        match self._pick("pattern", "key", "distinct", "nested", "nested", "folder", "wildcards"):
            case "key":
                return key
            case "distinct":
                return f"{key}*"
            case "nested":
                return f"{folder}/{last[: number % len(last)]}*"
            case "folder":
                return f"{folder}/*"
        return f"{folder}/*{last[number % len(last) :]}"
