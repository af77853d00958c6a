"""Refuses to sort by a field whose declared type is stored as text that has another order.

The node compares the stored JSON, in which a ``Decimal`` or a ``timedelta`` is a string, so
``"10"`` comes before ``"9.50"``. The check follows the path of ``order_by`` through a type hint.
"""

from collections.abc import Iterator, Mapping
from datetime import timedelta
from decimal import Decimal
from functools import lru_cache
from types import UnionType
from typing import (
    Annotated,
    Any,
    Final,
    NotRequired,
    ReadOnly,
    Required,
    Union,
    get_args,
    get_origin,
)

from nuntwist.client.errors import WrongType
from nuntwist.client.values.conversion import FieldPath, json_names
from nuntwist.client.values.generics import substituted, unaliased
from nuntwist.client.values.hints import Survey
from nuntwist.client.values.models import is_model

_WRAPPERS: Final = (Union, UnionType, Required, NotRequired, ReadOnly, Final)
_SERIALIZERS: Final = ("PlainSerializer", "WrapSerializer")
_REMEDIES: Final = {Decimal: "cents", timedelta: "milliseconds"}


def check_order(kind: Any, order_by: str | None) -> None:
    """Raise WrongType if the type of a query's values declares the field of ``order_by`` as a
    ``Decimal`` or a ``timedelta``."""
    if kind is not None and order_by is not None:
        _check_path(kind, order_by)


@lru_cache(256)
def _check_path(kind: Any, order_by: str) -> None:
    path = () if order_by == "." else tuple(order_by.split("."))
    for found in _TextSearch(kind).types_at(kind, path, model=None):
        raise WrongType(
            f"`order_by` cannot sort by {order_by!r}: a {found.__name__} is stored as text,"
            f" where 10 comes before 9. Store the field as an integer of {_REMEDIES[found]}"
        )


class _TextSearch:
    """Finds the types of ``_REMEDIES`` that a hint stores as text."""

    def __init__(self, hint: Any) -> None:
        self._fields = Survey(hint).fields

    def types_at(self, hint: Any, path: FieldPath, model: Any) -> Iterator[type]:
        """Yield such types at a path within a hint.

        :param model: the enclosing Pydantic model, whose serializers may store a number instead.
        """
        hint = unaliased(hint)
        origin = get_origin(hint) or hint
        arguments = get_args(hint)
        if origin is Annotated:
            if model is None or not _has_serializer(arguments[1:]):
                yield from self.types_at(arguments[0], path, model)
        elif origin in _WRAPPERS:
            for argument in arguments:
                yield from self.types_at(argument, path, model)
        elif hasattr(hint, "__supertype__"):
            yield from self.types_at(hint.__supertype__, path, model)
        elif isinstance(origin, type):
            yield from self._in_class(hint, path, model)

    def _in_class(self, hint: Any, path: FieldPath, model: Any) -> Iterator[type]:
        kind = get_origin(hint) or hint
        if is_model(kind):
            yield from self._in_model(kind, path)
        elif not path:
            for base in _REMEDIES:
                if issubclass(kind, base) and not _is_configured(model, base):
                    yield base
        elif kind in self._fields:
            stored_names = json_names(kind)
            for name, field in self._fields[kind].items():
                if stored_names.get(name, name) == path[0]:
                    yield from self.types_at(substituted(field, hint), path[1:], model)
        elif issubclass(kind, Mapping) and len(get_args(hint)) == 2:
            yield from self.types_at(get_args(hint)[1], path[1:], model)

    def _in_model(self, model: Any, path: FieldPath) -> Iterator[type]:
        decorators = model.__pydantic_decorators__
        if decorators.model_serializers:
            return
        serializers = decorators.field_serializers.values()
        serialized = {name for serializer in serializers for name in serializer.info.fields}
        for name, field in model.model_fields.items():
            if serialized & {name, "*"} or _has_serializer(field.metadata):
                continue
            if model.__pydantic_root_model__:
                yield from self.types_at(field.annotation, path, model)
            elif path and json_names(model)[name] == path[0]:
                yield from self.types_at(field.annotation, path[1:], model)


def _has_serializer(metadata: Any) -> bool:
    return any(type(item).__name__ in _SERIALIZERS for item in metadata)


def _is_configured(model: Any, kind: type) -> bool:
    """Whether the configuration of a Pydantic model replaces the text form of a type."""
    config = {} if model is None else model.model_config
    forms = {config.get("ser_json_timedelta"), config.get("ser_json_temporal")} - {None, "iso8601"}
    return kind in (config.get("json_encoders") or ()) or (kind is timedelta and bool(forms))
