"""Compares a converted value with its source, to find what the conversion has lost.

A field under a name that its class does not read silently gets its default. A ``__post_init__``
that runs a second time may compute other values, such as a new id.
"""

import dataclasses
from collections import deque
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any

from msgspec import Struct, structs

type FieldPath = tuple[str, ...]
"""The names that lead to a field, without the positions in arrays."""


def has_one_way_alias(schema: object) -> bool:
    """Whether a field in a core schema has different aliases for writing and reading."""
    if isinstance(schema, dict):
        if schema.get("serialization_alias") not in (None, schema.get("validation_alias")):
            return True
        schema = list(schema.values())
    return isinstance(schema, list | tuple) and any(map(has_one_way_alias, schema))


def unread_aliases(source: object, value: object) -> Iterator[str]:
    """Yield the aliases in ``source`` that Pydantic ignored when it built ``value``."""
    for given, record in _records(source, value):
        if not isinstance(given, dict):
            continue
        for name, info in _pydantic_fields(type(record)).items():
            alias = info.serialization_alias
            if hasattr(record, "model_fields_set"):
                was_read = name in record.model_fields_set
            else:
                readable = getattr(info.validation_alias, "choices", [info.validation_alias])
                was_read = name in given or alias in readable
            if alias in given and not was_read:
                yield alias


def renames_fields(kind: Any) -> bool:
    """Whether a class is a struct whose fields have other names in JSON."""
    return issubclass(kind, Struct) and kind.__struct_fields__ != kind.__struct_encode_fields__


def check_renamed_fields(source: object, value: object) -> None:
    """Raise ValueError if ``source`` has a renamed field of a struct only under its Python name."""
    for given, record in _records(source, value):
        if type(given) is type(record) or not isinstance(record, Struct):
            continue
        present = given if isinstance(given, Mapping) else json_names(given.__class__).values()
        names = json_names(record.__class__)
        for name, json_name in names.items():
            if json_name not in present and name in present and name not in names.values():
                raise ValueError(f"{type(record).__name__} needs `{json_name}` instead of `{name}`")


def post_init_of(kind: Any) -> object:
    """Return the method that a class runs after it is built; None if it has none."""
    return getattr(kind, "__post_init__", None) or getattr(kind, "__attrs_post_init__", None)


def undo_second_post_init(source: object, value: object) -> None:
    """Give each rebuilt object the fields of its original, except those that need filtering."""
    for original, record in _records(source, value):
        post_init = post_init_of(type(record))
        if post_init is None or post_init is not post_init_of(type(original)):
            continue
        assign: Any = structs.force_setattr if isinstance(record, Struct) else object.__setattr__
        for name in json_names(record.__class__):
            before = getattr(original, name, None)
            after = getattr(record, name, None)
            if type(before) is type(after) and not _has_fields(before) and before != after:
                assign(record, name, before)


def unknown_fields(
    source: Any, value: Any, unless_chosen: bool = False, path: FieldPath = ()
) -> Iterator[FieldPath]:
    """Yield the fields of the JSON value ``source`` that were ignored in building ``value``.

    :param unless_chosen: whether to omit those of a model that states ``extra="ignore"``.
    """
    if getattr(value, "__pydantic_root_model__", False):
        value = value.root
    if isinstance(source, list) and isinstance(value, list | tuple | deque):
        for given, item in zip(source, value, strict=False):
            yield from unknown_fields(given, item, unless_chosen, path)
    if not isinstance(source, dict):
        return
    if isinstance(value, Mapping):
        known = value
        is_checked = all(type(name) is str for name in value)
        if not is_checked and len(source) == len(value):
            known = dict(zip(source, value.values(), strict=True))
    else:
        known = _readable_fields(value)
        config = getattr(value, "model_config", None) or getattr(value, "__pydantic_config__", {})
        extra = config.get("extra") if isinstance(config, dict) else None
        is_checked = bool(known) and extra != "allow" and not (extra and unless_chosen)
    for name, given in source.items():
        if name in known:
            yield from unknown_fields(given, known[name], unless_chosen, (*path, name))
        elif is_checked:
            yield (*path, name)


def _readable_fields(record: Any) -> dict[str, Any]:
    """Map the names from which an object may have read its fields to the values of the fields."""
    names = json_names(record.__class__)
    known = {json_name: getattr(record, name, None) for name, json_name in names.items()}
    if isinstance(record, Struct) and (tag_field := record.__struct_config__.tag_field):
        known[tag_field] = None
    for name, info in _pydantic_fields(type(record)).items():
        value = getattr(record, name, None)
        if name in getattr(record, "model_fields_set", names):
            known[name] = value
        for alias in getattr(info.validation_alias, "choices", [info.validation_alias]):
            if isinstance(alias, str):
                known[alias] = value
            elif alias is not None:
                known[alias.path[0]] = None
    return known


def _has_fields(value: Any) -> bool:
    if isinstance(value, list | tuple | set | frozenset):
        return any(map(_has_fields, value))
    return isinstance(value, Mapping) or bool(json_names(value.__class__))


def _records(source: Any, value: Any) -> Iterator[tuple[Any, Any]]:
    """Yield each new object with fields within ``value``, after its counterpart in ``source``."""
    if source is value or source is None or isinstance(value, str | int | float):
        return
    if getattr(value, "__pydantic_root_model__", False):
        yield from _records(source, value.root)
    elif isinstance(source, list | tuple) and isinstance(value, list | tuple | deque):
        for source_item, item in zip(source, value, strict=False):
            yield from _records(source_item, item)
    elif isinstance(source, Mapping) and isinstance(value, Mapping):
        for key, item in value.items():
            yield from _records(source.get(key, source.get(str(key))), item)
    elif names := json_names(value.__class__):
        yield source, value
        for name, json_name in names.items():
            if isinstance(source, Mapping):
                given = source.get(json_name, source.get(name))
            else:
                given = getattr(source, name, None)
            yield from _records(given, getattr(value, name, None))


def _pydantic_fields(kind: Any) -> Any:
    return getattr(kind, "__pydantic_fields__", None) or getattr(kind, "model_fields", {})


@lru_cache(256)
def json_names(kind: Any) -> dict[str, str]:
    """Map the fields of a class to the names under which they are written."""
    if issubclass(kind, Struct):
        return dict(zip(kind.__struct_fields__, kind.__struct_encode_fields__, strict=True))
    if fields := _pydantic_fields(kind):
        return {name: info.serialization_alias or name for name, info in fields.items()}
    if dataclasses.is_dataclass(kind):
        return {field.name: field.name for field in dataclasses.fields(kind)}
    return {field.name: field.name for field in getattr(kind, "__attrs_attrs__", ())}
