"""Drops the fields of a result that its declared type lacks.

A result is filtered, not validated: no validator runs, and no value is converted. A value of the
wrong type is logged and sent, unless it has an object for which the type declares no fields.
"""

from __future__ import annotations

from collections.abc import Mapping
from copy import copy
from functools import lru_cache
from types import NoneType
from typing import Any, Final

from msgspec import UNSET, Raw, Struct, json, structs
from twisted.logger import Logger

from nuntwist.app.signatures import json_types as declared
from nuntwist.app.signatures.json_types import (
    ANYTHING,
    Array,
    Map,
    Record,
    Scalar,
    ShapeBuilder,
    Shapes,
)
from nuntwist.client.values import decode_exactly, dump_model, plain_scalar
from nuntwist.client.values.models import is_model
from nuntwist.client.values.table_models import load_fields

_ARRAYS: Final = (list, tuple, set, frozenset)
_PLAIN: Final = frozenset([str, int, float, bool, NoneType])
_json_names: Final = lru_cache(256)(declared.json_names)
_is_record: Final[Any] = lru_cache(256)(declared.is_record)
_logger = Logger("nuntwist.app")


class ResultFilter:
    """Filters values by one type hint. Only the first mismatch is logged, without its value.

    :param subject: what is filtered, for messages; such as ``the result of pay``.
    """

    def __init__(self, hint: Any, subject: str) -> None:
        self._hint = hint
        self._subject = subject
        self._shapes: Shapes = []
        self._has_records = False
        self._has_logged = False

    def apply(self, value: object) -> object:
        """Return a value for ``encode`` that has only the declared fields.

        :raise TypeError: if the value has an object that cannot be filtered.
        """
        if not self._shapes:
            # The hint may refer to classes that are defined after the function, so read it late.
            builder = ShapeBuilder()
            shapes = builder.build(self._hint, {})
            self._has_records = builder.has_records
            self._shapes = shapes
        return self._filter(self._shapes, value, "$")

    def _filter(self, shapes: Shapes, value: Any, path: str) -> Any:
        kind = type(value)
        if shapes == [ANYTHING] or value is UNSET:
            return value
        if kind in _PLAIN and any(type(shape) is Scalar and shape.kind is kind for shape in shapes):
            return value
        if kind is Raw and bytes(value).lstrip()[:1] in (b"{", b"["):
            return self._filter(shapes, decode_exactly(value), path)
        records = {shape.kind: shape for shape in shapes if isinstance(shape, Record)}
        for base in kind.__mro__:
            if base in records:
                return self._instance(records[base], value, path)
        if _is_root(kind):
            return self._filter(shapes, value.root, path)
        shapes = _without_roots(shapes)
        if ANYTHING in shapes:
            return value
        if isinstance(value, _ARRAYS):
            return self._array(shapes, value, path)
        if _is_object(value):
            return self._object(shapes, value, path)
        if not _fits_scalar(shapes, value):
            return self._mismatch(value, path)
        return value

    def _array(self, shapes: Shapes, value: Any, path: str) -> Any:
        arrays = [array for shape in shapes if (array := _as_array(shape))]
        fitting = [
            array for array in arrays if not array.is_fixed or len(array.items) == len(value)
        ]
        if not arrays:
            return self._mismatch(value, path)
        if not fitting:
            self._log(f"`{path}` has the wrong length")
        path += "[*]"
        return [
            self._filter(_shapes_at(fitting or arrays, position), item, path)
            for position, item in enumerate(value)
        ]

    def _object(self, shapes: Shapes, value: Any, path: str) -> Any:
        """Filter a dict, or an instance of a class that is not declared."""
        records = [shape for shape in shapes if isinstance(shape, Record)]
        values = [part for shape in shapes if isinstance(shape, Map) for part in shape.values]
        if values and (isinstance(value, Mapping) or not records):
            if values == [ANYTHING]:
                return value
            items = _fields_of(value).items()
            return {key: self._filter(values, item, f"{path}.*") for key, item in items}
        if not records:
            return self._mismatch(value, path)
        if len(records) > 1:
            records.sort(key=lambda record: _distance(record, value))
        return self._record(records[0], value, path)

    def _instance(self, record: Record, value: Any, path: str) -> Any:
        """Filter an instance of the declared class, or of a subclass."""
        if is_model(record.kind):
            value = _narrowed(record.kind, value)
            try:
                # Pydantic filters nested values itself, except for those about which it warns.
                return dump_model(value, warnings="error")
            except (ValueError, TypeError):
                if _is_root(record.kind):
                    return self._filter(record.fields["root"], value.root, path)
        elif isinstance(value, Struct) and type(value) is record.kind:
            # A copy is encoded with the options of the struct, such as ``omit_defaults``.
            value = copy(value)
            for name, shapes in record.fields.items():
                item = getattr(value, name)
                filtered = self._filter(shapes, item, f"{path}.{name}")
                if not isinstance(item, _ARRAYS) or item:
                    structs.force_setattr(value, name, filtered)
            return value
        return self._record(record, value, path)

    def _record(self, record: Record, value: Any, path: str) -> Any:
        given = _declared_fields(record, value)
        if missing := record.required - given.keys():
            self._log(f"`{path}` lacks the field `{min(missing)}`")
        result = dict(record.tag)
        for name, item in given.items():
            result[record.names[name]] = self._filter(record.fields[name], item, f"{path}.{name}")
        if getattr(record.kind, "model_config", {}).get("extra") == "allow":
            extras = value if isinstance(value, Mapping) else getattr(value, "model_extra", None)
            fields = record.kind.model_fields
            known = {*result, *fields, *(field.alias for field in fields.values())}
            result |= {key: item for key, item in (extras or {}).items() if key not in known}
        return list(result.values()) if _as_array(record) else result

    def _mismatch(self, value: object, path: str) -> object:
        reason = f"`{path}` has the type {type(value).__name__}"
        if self._has_records and _has_object(value):
            raise TypeError(f"{self._subject} cannot be filtered by its declared type: {reason}")
        self._log(reason)
        return value

    def _log(self, reason: str) -> None:
        if not self._has_logged:
            self._has_logged = True
            _logger.warn(
                "{subject} does not fit its declared type: {reason}; correct the value or the type",
                subject=self._subject,
                reason=reason,
            )


def _is_object(value: object) -> bool:
    return isinstance(value, Mapping) or bool(_is_record(type(value)))


def _has_object(value: object) -> bool:
    if isinstance(value, Raw):
        value = json.decode(value)
    return any(map(_has_object, value)) if isinstance(value, _ARRAYS) else _is_object(value)


def _is_root(kind: type) -> bool:
    return getattr(kind, "__pydantic_root_model__", False)


def _without_roots(shapes: Shapes) -> Shapes:
    """Replace each ``RootModel`` with the type that it wraps."""
    result: Shapes = []
    for shape in shapes:
        if isinstance(shape, Record) and _is_root(shape.kind):
            result += _without_roots(shape.fields["root"])
        else:
            result.append(shape)
    return result


def _as_array(shape: object) -> Array | None:
    if (
        isinstance(shape, Record)
        and issubclass(shape.kind, Struct)
        and shape.kind.__struct_config__.array_like
    ):
        tags: list[Shapes] = [[Scalar(object, (tag,))] for tag in shape.tag.values()]
        return Array([*tags, *shape.fields.values()], is_fixed=True)
    return shape if isinstance(shape, Array) else None


def _shapes_at(arrays: list[Array], position: int) -> Shapes:
    shapes: Shapes = []
    for array in arrays:
        if not array.is_fixed:
            shapes += array.items[0]
        elif position < len(array.items):
            shapes += array.items[position]
    return shapes


def _fits_scalar(shapes: Shapes, value: object) -> bool:
    value = plain_scalar(json.decode(value) if isinstance(value, Raw) else value)
    for shape in shapes:
        if not isinstance(shape, Scalar):
            fits = isinstance(shape, Array) and hasattr(value, "tolist")
        elif shape.literals:
            fits = any(value in (item, getattr(item, "value", item)) for item in shape.literals)
        elif shape.kind in _PLAIN:
            fits = isinstance(value, (int, float) if shape.kind is float else shape.kind)
        else:
            # A date or an enum may be in its JSON form already, as in a value that was read.
            fits = isinstance(value, (shape.kind, str, int, float))
        if fits:
            return True
    return False


def _narrowed(kind: Any, model: Any) -> Any:
    """Return a model as an instance of one of its base classes, without running validators."""
    if type(model) is kind:
        return model
    load_fields(model)
    narrowed = copy(model)
    object.__setattr__(narrowed, "__class__", kind)
    for name in vars(model).keys() - kind.model_fields.keys():
        del vars(narrowed)[name]
    return narrowed


def _fields_of(value: Any, only: set[str] | None = None) -> Mapping[Any, Any]:
    """Return the fields of an object by their JSON names.

    :param only: the fields that are needed of a model, whose other fields may not be encodable.
    """
    if isinstance(value, Mapping):
        return value
    kind: Any = type(value)
    if is_model(kind):
        dumped: dict[str, Any] = dump_model(value, include=only, warnings=False)
        return dumped
    fields = {sent: getattr(value, name, UNSET) for name, sent in _json_names(kind).items()}
    if isinstance(value, Struct) and (tag_field := kind.__struct_config__.tag_field):
        fields[tag_field] = kind.__struct_config__.tag
    return {name: item for name, item in fields.items() if item is not UNSET}


def _declared_fields(record: Record, value: Any) -> dict[str, Any]:
    """Return the fields of an object that a record declares, by the names of its attributes."""
    kind: Any = type(value)
    own_names = {} if isinstance(value, Mapping) else _json_names(kind)
    needed = {*record.names, *record.names.values()}
    needed |= {name for name, sent in own_names.items() if sent in needed}
    fields = _fields_of(value, needed)
    found = {}
    for name, sent in record.names.items():
        for key in (own_names.get(name, sent), sent, name):
            if key in fields:
                found[name] = fields[key]
                break
    return found


def _distance(record: Record, value: Any) -> tuple[int, ...]:
    """Rank a member of a union for an object: first by its tag, then by the fields that do not
    fit, and then by the fields that do."""
    given = _declared_fields(record, value)
    wrong_tags = sum(_fields_of(value).get(name) != tag for name, tag in record.tag.items())
    misfits = len(record.required - given.keys())
    for name, item in given.items():
        shapes = _without_roots(record.fields[name])
        if _is_object(item):
            fits = any(isinstance(shape, Record | Map) for shape in shapes)
        elif isinstance(item, _ARRAYS):
            fits = any(map(_as_array, shapes))
        else:
            fits = _fits_scalar(shapes, item)
        if not fits and ANYTHING not in shapes:
            misfits += 1
            wrong_tags += all(isinstance(shape, Scalar) and shape.literals for shape in shapes)
    return wrong_tags, misfits, -len(given)
