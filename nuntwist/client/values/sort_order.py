"""Refuses an ``order_by`` whose field is a ``Decimal`` or a ``timedelta``.

Both types are stored as JSON strings, and the node sorts strings character by character. So a query
that sorts by price would put ``"10"`` before ``"9.50"``. The node does not know the Python types,
so the client makes this check, with the ``type=`` of the query.

For ``type=Order`` and ``order_by="item.price"``, the check looks up the field ``item`` of
``Order``, and then the field ``price`` of that field's type. It accepts the query whenever it
cannot be sure that the field is stored as a string: if the field is not declared, or if a Pydantic
model has a custom serializer for it, which may write a number.
"""

from collections.abc import Iterable, Mapping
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

_UNSORTABLE_TYPES: Final = {Decimal: "cents", timedelta: "milliseconds"}
"""The types that are stored as strings in the wrong order, each with the unit of the integer that
the error message suggests instead."""
_UNIONS_AND_QUALIFIERS: Final = (Union, UnionType, Required, NotRequired, ReadOnly, Final)
"""The hints whose value has the type of one of their arguments, such as ``Decimal | None``."""
_SERIALIZER_CLASS_NAMES: Final = ("PlainSerializer", "WrapSerializer")
"""Pydantic's serializers for ``Annotated``. Comparing their names avoids importing Pydantic."""


def check_order(kind: Any, order_by: str | None) -> None:
    """Check that the node can sort by a field.

    :param kind: the type hint of the query's values; None if the query has none.
    :param order_by: the stored names that lead to the field, separated by dots, or ``.`` for the
        whole value; None if the query sorts by key.
    :raise WrongType: if the field is declared as a ``Decimal`` or a ``timedelta``.
    """
    if kind is not None and order_by is not None:
        _check_order_cached(kind, order_by)


@lru_cache(256)
def _check_order_cached(value_hint: Any, order_by: str) -> None:
    path = () if order_by == "." else tuple(order_by.split("."))
    unsortable = _UnsortableTypeFinder(value_hint).find(value_hint, path, model=None)
    if unsortable is not None:
        unit = _UNSORTABLE_TYPES[unsortable]
        raise WrongType(
            f"`order_by` cannot sort by {order_by!r}: a {unsortable.__name__} is stored as text,"
            f" where 10 comes before 9. Store the field as an integer of {unit}"
        )


class _UnsortableTypeFinder:
    """Follows a path of field names through a type hint, to see if it ends at an unsortable type.

    :param value_hint: the type hint of the whole value.
    """

    def __init__(self, value_hint: Any) -> None:
        # The field hints of each dataclass, struct, TypedDict and the like within the value.
        self._fields_by_class = Survey(value_hint).fields

    def find(self, hint: Any, path: FieldPath, model: Any) -> type | None:
        """Return the type of ``_UNSORTABLE_TYPES`` at the end of a path; None if there is none.

        :param hint: the type hint of the part of the value that has been reached.
        :param path: the stored names that remain to be followed; empty if ``hint`` belongs to the
            field that is sorted.
        :param model: the innermost Pydantic model around that part; None if there is none.
        """
        hint = unaliased(hint)
        origin = get_origin(hint) or hint
        arguments = get_args(hint)
        if origin is Annotated:
            annotated_hint, *metadata = arguments
            # Pydantic's serializers take effect only inside a model.
            if model is not None and _has_serializer(metadata):
                return None
            return self.find(annotated_hint, path, model)
        if origin in _UNIONS_AND_QUALIFIERS:
            return self._find_in_any(arguments, path, model)
        if hasattr(hint, "__supertype__"):  # The hint is a NewType.
            return self.find(hint.__supertype__, path, model)
        if not isinstance(origin, type):
            return None
        if is_model(origin):
            return self._find_in_model(origin, path)
        if not path:
            return _unsortable_base(origin, model)
        return self._find_in_any(self._field_hints(hint, path[0]), path[1:], model)

    def _find_in_any(self, hints: Iterable[Any], path: FieldPath, model: Any) -> type | None:
        """Return the first unsortable type that the path reaches from one of several hints."""
        for hint in hints:
            if (unsortable := self.find(hint, path, model)) is not None:
                return unsortable
        return None

    def _field_hints(self, hint: Any, stored_name: str) -> list[Any]:
        """Return the hints of what a class or a mapping stores under a name: normally one, and
        none if the name is not declared. The class is not a Pydantic model."""
        kind = get_origin(hint) or hint
        arguments = get_args(hint)
        if kind in self._fields_by_class:
            stored_names = json_names(kind)
            return [
                # In a generic class, such as Box[Decimal], the field's hint may be a type variable.
                substituted(field_hint, hint)
                for name, field_hint in self._fields_by_class[kind].items()
                if stored_names.get(name, name) == stored_name
            ]
        if issubclass(kind, Mapping) and len(arguments) == 2:
            _, item_hint = arguments
            return [item_hint]
        return []

    def _find_in_model(self, model: Any, path: FieldPath) -> type | None:
        """Do as :meth:`find` does, for a hint that is a Pydantic model."""
        field_hints = _fields_without_serializer(model)
        if model.__pydantic_root_model__:
            # A RootModel is stored as the value of its only field, so the path does not name it.
            return self._find_in_any(field_hints.values(), path, model)
        if not path:
            return None
        stored_names = json_names(model)
        hints = [hint for name, hint in field_hints.items() if stored_names[name] == path[0]]
        return self._find_in_any(hints, path[1:], model)


def _unsortable_base(kind: type, model: Any) -> type | None:
    """Return the type of ``_UNSORTABLE_TYPES`` that a class is or extends; None if there is none,
    or if the enclosing Pydantic model stores that type in another form."""
    for base in _UNSORTABLE_TYPES:
        if issubclass(kind, base) and not _has_custom_encoding(model, base):
            return base
    return None


def _fields_without_serializer(model: Any) -> dict[str, Any]:
    """Return the hints of the fields that a Pydantic model stores in their default form, by name.

    That leaves out each field with a ``@field_serializer`` or a serializer in ``Annotated``, and
    all fields if the model has a ``@model_serializer``.
    """
    decorators = model.__pydantic_decorators__
    serializers = decorators.field_serializers.values()
    serialized_names = {name for serializer in serializers for name in serializer.info.fields}
    if decorators.model_serializers or "*" in serialized_names:
        return {}
    return {
        name: field.annotation
        for name, field in model.model_fields.items()
        if name not in serialized_names and not _has_serializer(field.metadata)
    }


def _has_serializer(metadata: Iterable[object]) -> bool:
    """Whether the metadata of an ``Annotated`` hint include a Pydantic serializer."""
    return any(type(item).__name__ in _SERIALIZER_CLASS_NAMES for item in metadata)


def _has_custom_encoding(model: Any, kind: type) -> bool:
    """Whether the ``model_config`` of a Pydantic model replaces the default string of a type.

    :param model: None outside any model.
    """
    if model is None:
        return False
    config = model.model_config
    if kind in (config.get("json_encoders") or ()):
        return True
    # Every format of a timedelta is a number, except for the default, ISO 8601.
    formats = config.get("ser_json_timedelta"), config.get("ser_json_temporal")
    return kind is timedelta and any(name not in (None, "iso8601") for name in formats)
