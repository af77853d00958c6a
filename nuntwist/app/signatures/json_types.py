"""Reduces a type hint to the JSON that it describes: scalars, arrays, maps and records.

A hint becomes a list of *shapes*, with one for each member of a union. A *record* is a class with
named fields: a Pydantic model, a dataclass, a struct, an attrs class or a ``TypedDict``.
"""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    TypeAlias,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

from msgspec import Struct, UnsetType

from nuntwist.client.values.models import is_model

_QUALIFIERS: Final = ("Required", "NotRequired", "ReadOnly", "Final")
_SCALAR_MODULES: Final = ("datetime", "decimal", "uuid")


@dataclass(eq=False)
class Scalar:
    """A type without parts, or with ``literals``, one of these values."""

    kind: type
    literals: tuple[Any, ...] = ()


@dataclass(eq=False)
class Array:
    """An array. ``items`` has the type of all items, or if ``is_fixed``, that of each position."""

    items: list[Shapes]
    is_fixed: bool = False


@dataclass(eq=False)
class Map:
    """An object with arbitrary keys."""

    values: Shapes


@dataclass(eq=False)
class Record:
    """A class with named fields.

    :ivar fields: the types of the fields that are sent, by the names of their attributes.
    :ivar names: the name in JSON of each of these fields.
    :ivar required: the fields without a default.
    :ivar tag: the field and the value that identify a tagged struct.
    """

    kind: Any
    names: dict[str, str]
    required: set[str]
    fields: dict[str, Shapes] = field(default_factory=dict)
    tag: dict[str, Any] = field(default_factory=dict)


Shapes: TypeAlias = "list[Scalar | Array | Map | Record]"
ANYTHING: Final = Scalar(object)
"""The shape of ``Any``, and of each type that says nothing about its JSON."""


class ShapeBuilder:
    """Builds the shapes of a hint, which may be recursive.

    :ivar has_records: whether any part of the hint declares fields.
    """

    def __init__(self) -> None:
        self.has_records = False
        self._named: dict[tuple[Any, ...], Shapes] = {}
        self._arguments: list[Shapes] = []

    def build(self, hint: Any, variables: Mapping[Any, Shapes]) -> Shapes:
        """Return the shapes of a hint.

        :param variables: what the type variables in the hint stand for.
        """
        origin = get_origin(hint) or hint
        arguments = get_args(hint)
        if arguments and (origin is Annotated or getattr(origin, "__name__", "") in _QUALIFIERS):
            return self.build(arguments[0], variables)
        if isinstance(hint, TypeVar):
            return variables[hint] if hint in variables else self.build(hint.__bound__ or Any, {})
        if hasattr(hint, "__supertype__"):
            return self.build(hint.__supertype__, variables)
        if origin is Literal:
            return [Scalar(object, arguments)]
        parts = [self.build(part, variables) for part in arguments if part is not ...]
        if origin in (Union, UnionType):
            return [shape for part in parts for shape in part]
        if type(origin).__name__ == "TypeAliasType" or _has_fields(origin):
            used = [id(variables.get(name)) for name in getattr(hint, "__parameters__", ())]
            used += [id(part) for part in arguments if isinstance(part, type)]
            return self._build_named((origin, repr(arguments), *used), parts)
        if hint is None:
            return [Scalar(NoneType)]
        if not isinstance(origin, type):
            return [ANYTHING]
        is_scalar = issubclass(origin, str | bytes | bytearray | int | float | Enum | UnsetType)
        if is_scalar or origin is NoneType or origin.__module__ in _SCALAR_MODULES:
            return [Scalar(origin)]
        for base in () if parts else getattr(origin, "__orig_bases__", ()):
            # A class such as ``Users(list[User])`` has the type of its items in its base.
            if issubclass(get_origin(base) or object, Iterable):
                return self.build(base, {})
        if issubclass(origin, Mapping):
            is_counter = origin.__name__ == "Counter"
            return [Map(parts[-1] if parts and not is_counter else [ANYTHING])]
        if issubclass(origin, Iterable):
            is_fixed = origin is tuple and bool(parts) and ... not in arguments
            return [Array(parts or [[ANYTHING]], is_fixed)]
        return [ANYTHING]

    def _build_named(self, key: tuple[Any, ...], arguments: list[Shapes]) -> Shapes:
        if key in self._named:
            return self._named[key]
        # Register the result before its parts are built, because they may refer to it.
        shapes = self._named[key] = []
        kind = key[0]
        variables = self._variables(kind, arguments)
        if not isinstance(kind, type):
            shapes += self.build(_resolve(kind.__value__, kind), variables)
        elif issubclass(kind, tuple):
            array = Array([], is_fixed=True)
            shapes.append(array)
            array.items = [self.build(_hint_of(kind, name), variables) for name in key[0]._fields]
        else:
            self.has_records = True
            if is_model(kind):
                key[0].model_rebuild(raise_errors=False)
            record = Record(kind, json_names(kind), _required(kind))
            shapes.append(record)
            if issubclass(kind, Struct) and (tag_field := kind.__struct_config__.tag_field):
                record.tag = {tag_field: kind.__struct_config__.tag}
            for name in record.names:
                record.fields[name] = self.build(_hint_of(kind, name), variables)
        return shapes

    def _variables(self, kind: Any, arguments: list[Shapes]) -> dict[Any, Shapes]:
        """Bind the type variables of a generic class, and those of its bases."""
        # Retain the arguments, because their ids are in the keys of ``_named``.
        self._arguments += arguments
        variables = dict(zip(getattr(kind, "__parameters__", ()), arguments, strict=False))
        for base in getattr(kind, "__orig_bases__", ()):
            inherited = [self.build(part, variables) for part in get_args(base)]
            variables = self._variables(get_origin(base) or base, inherited) | variables
        return variables


def is_record(kind: type) -> bool:
    """Whether the instances of a class have named fields as attributes."""
    markers = ("__dataclass_fields__", "__struct_fields__", "__attrs_attrs__")
    return any(hasattr(kind, marker) for marker in markers) or is_model(kind)


def json_names(kind: Any) -> dict[str, str]:
    """Return the JSON name of each field that a record class sends, by its attribute's name."""
    if is_model(kind):
        fields = kind.model_fields.items()
        return {name: info.serialization_alias or name for name, info in fields if not info.exclude}
    if issubclass(kind, Struct):
        return dict(zip(kind.__struct_fields__, kind.__struct_encode_fields__, strict=True))
    if dataclasses.is_dataclass(kind):
        return {info.name: info.name for info in dataclasses.fields(kind)}
    if hasattr(kind, "__attrs_attrs__"):
        return {info.name: info.name for info in kind.__attrs_attrs__ if info.name[0] != "_"}
    return {name: name for name in kind.__annotations__}


def _has_fields(kind: Any) -> bool:
    is_collection = hasattr(kind, "__required_keys__") or hasattr(kind, "_field_defaults")
    return isinstance(kind, type) and (is_collection or is_record(kind))


def _required(kind: Any) -> set[str]:
    if is_model(kind):
        return {name for name in json_names(kind) if kind.model_fields[name].is_required()}
    if issubclass(kind, Struct):
        names = kind.__struct_fields__
        return set(names[: len(names) - len(kind.__struct_defaults__)])
    if dataclasses.is_dataclass(kind):
        fields: Any = dataclasses.fields(kind)
        return {info.name for info in fields if info.default is info.default_factory}
    # ``__required_keys__`` misses a ``NotRequired`` in a postponed annotation.
    keys = getattr(kind, "__required_keys__", ())
    return {name for name in keys if "NotRequired[" not in repr(kind.__annotations__[name])}


def _hint_of(kind: Any, name: str) -> Any:
    if is_model(kind):
        return kind.model_fields[name].annotation
    for base in kind.__mro__:
        if name in getattr(base, "__annotations__", ()):
            return _resolve(base.__annotations__[name], base)
    return Any


def _resolve(hint: Any, owner: Any) -> Any:
    """Evaluate the strings in one hint, so that an undefined name affects no other field."""
    module = getattr(sys.modules.get(owner.__module__), "__dict__", {})
    members = getattr(owner, "__dict__", {}).items()
    names = {name: member for name, member in members if isinstance(member, type)}
    names |= {part.__name__: part for part in (owner, *getattr(owner, "__type_params__", ()))}
    holder = type("Holder", (), {"__annotations__": {"hint": hint}})
    try:
        return get_type_hints(holder, module, names)["hint"]
    except (NameError, TypeError):
        return Any
