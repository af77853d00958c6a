"""Finds a field that a Pydantic model writes under an alias which it does not read.

Pydantic takes such an alias for an unknown field, and gives the real field its default.
"""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Iterator
from typing import Any


def has_one_way_alias(schema: object) -> bool:
    """Whether a field in a core schema has different aliases for writing and reading."""
    if isinstance(schema, dict):
        if schema.get("serialization_alias") not in (None, schema.get("validation_alias")):
            return True
        schema = list(schema.values())
    return isinstance(schema, list | tuple) and any(map(has_one_way_alias, schema))


def unread_aliases(source: Any, value: Any) -> Iterator[str]:
    """Yield the aliases in ``source`` that were ignored when it was validated as ``value``."""
    if source is value:
        return
    if getattr(value, "__pydantic_root_model__", False):
        yield from unread_aliases(source, value.root)
    elif isinstance(source, list | tuple) and isinstance(value, list | tuple | deque):
        for source_item, item in zip(source, value, strict=False):
            yield from unread_aliases(source_item, item)
    elif isinstance(source, dict):
        yield from _unread_in_object(source, value)


def _unread_in_object(source: dict[Any, Any], value: Any) -> Iterator[str]:
    if isinstance(value, dict):
        for key, item in value.items():
            yield from unread_aliases(source.get(key, source.get(str(key))), item)
    elif dataclasses.is_dataclass(value):
        for field in dataclasses.fields(value):
            yield from unread_aliases(source.get(field.name), getattr(value, field.name, None))
    else:
        for name, info in getattr(type(value), "model_fields", {}).items():
            alias = info.serialization_alias
            if name in value.model_fields_set:
                given = source.get(alias, source.get(name))
                yield from unread_aliases(given, vars(value).get(name))
            elif alias in source:
                yield alias
