"""Gives dataclasses their defaults.

When msgspec decodes a dataclass, it leaves a default on the class, and so does the constructor
for a field with ``init=False``. The encoder reads only the instance, and would omit the field.
"""

import dataclasses
import marshal
from collections.abc import Iterator
from functools import lru_cache
from types import NoneType
from typing import Any, Final

from nuntwist.client.values.hints import Survey
from nuntwist.client.values.models import is_model

SCALARS: Final = frozenset([str, int, bool, NoneType])
"""The types whose values have no parts, and are encoded as they are."""
_ARRAYS: Final = (list, tuple, set, frozenset)


def loses_defaults(survey: Survey) -> bool:
    """Whether the values of a hint need :func:`fill_defaults` after they are decoded."""
    return not survey.uses_pydantic and any(map(_class_defaults, survey.fields))


def fill_defaults[Value](value: Value) -> Value:
    """Copy the defaults of each dataclass within a value to its instance, and return the value."""
    if _is_builtin(value):
        return value
    for record in records_in(value, with_models=False):
        kind: Any = type(record)
        for name in _class_defaults(kind):
            vars(record).setdefault(name, getattr(record, name))
    return value


def _is_builtin(value: Any) -> bool:
    """Whether a value consists only of built-in types. ``marshal`` refuses all others, and is many
    times faster than a walk in Python."""
    try:
        marshal.dumps(value)
    except ValueError:
        return False
    return True


def records_in(value: object, with_models: bool = True) -> Iterator[Any]:
    """Yield the dataclasses, structs, attrs instances and Pydantic models within a value.

    :param with_models: False skips the models and their contents.
    """
    pending = [value]
    # A ``__post_init__`` may have linked a child to its parent.
    visited: dict[int, object] = {}
    while pending:
        item = pending.pop()
        kind: Any = type(item)
        if kind in SCALARS or id(item) in visited:
            continue
        visited[id(item)] = item
        if names := field_names(kind, with_models):
            yield item
            pending += [getattr(item, name, None) for name in names]
        elif isinstance(item, dict | frozendict):
            pending += item.values()
        elif isinstance(item, _ARRAYS):
            pending += item


@lru_cache(256)
def field_names(kind: Any, with_models: bool = True) -> tuple[str, ...]:
    """Return the fields of a dataclass, struct, attrs class or model; none for another class."""
    if is_model(kind) and not with_models:
        return ()
    if dataclasses.is_dataclass(kind):
        return tuple(field.name for field in dataclasses.fields(kind))
    if hasattr(kind, "__attrs_attrs__"):
        return tuple(field.name for field in kind.__attrs_attrs__)
    return tuple(getattr(kind, "__struct_fields__", ()) or getattr(kind, "model_fields", ()))


@lru_cache(256)
def _class_defaults(kind: Any) -> tuple[str, ...]:
    if not (kind.__dictoffset__ and dataclasses.is_dataclass(kind)):
        return ()
    fields = dataclasses.fields(kind)
    return tuple(field.name for field in fields if field.default is not dataclasses.MISSING)
