"""Encodes patches and arguments without the fields of Pydantic models that were never set.

In a patch, the default of such a field would overwrite or remove a stored field. In an argument, it
would count as set in the model that the function receives, and the function may merge that model.
"""

import dataclasses
import sys
from collections import deque
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any, Literal, get_args, get_origin

from msgspec import Raw, to_builtins

from nuntwist.client.errors import NotJSON
from nuntwist.client.values import (
    ENCODING_ERRORS,
    check_keys,
    convert_other,
    dump_model,
    encode,
    encode_filled,
)
from nuntwist.client.values.defaults import fill_defaults
from nuntwist.client.values.models import is_model


def encode_patch(patch: object) -> Raw:
    """Encode the value of a merge. A model in an array keeps its defaults, because a merge replaces
    an array as a whole.

    :raise Invalid: if the value cannot be represented in JSON.
    """
    return _Encoder(is_patch=True).encode(patch)


def encode_arguments(arguments: object, by_alias: bool = True) -> Raw:
    """Encode the arguments of a function. An unset field is sent only if the function could not
    restore it: a generated value such as an id, or the tag that selects a member of a union.

    :param arguments: if this is itself a model, each of its fields is an argument, and is sent.
    :raise Invalid: if the arguments cannot be represented in JSON.
    """
    return _Encoder(is_patch=False, by_alias=by_alias).encode(arguments)


class _Encoder:
    """Encodes one value. msgspec does not tell a hook where in the value it is, so the models are
    first replaced with placeholders, and are dumped in a second pass."""

    def __init__(self, is_patch: bool, by_alias: bool = True) -> None:
        self._is_patch = is_patch
        self._by_alias = by_alias
        self._models: dict[int, object] = {}
        self._complete: object = None

    def encode(self, value: object) -> Raw:
        if "pydantic" not in sys.modules:
            return encode(value)
        if not self._is_patch:
            self._complete = value
        fill_defaults(value)
        try:
            plain = to_builtins(value, builtin_types=[Raw, datetime], enc_hook=self._placeholder)
            if self._models:
                check_keys(value)
                value = self._dump(plain, omits=True)
        except ENCODING_ERRORS as error:
            raise NotJSON(f"this is not a JSON value: {error}") from None
        return encode_filled(value)

    def _placeholder(self, value: object) -> object:
        if not is_model(type(value)):
            return convert_other(value)
        placeholder = Raw(b"null")
        self._models[id(placeholder)] = value
        return placeholder

    def _dump(self, plain: object, omits: bool) -> object:
        if isinstance(plain, dict):
            return {name: self._dump(item, omits) for name, item in plain.items()}
        if isinstance(plain, list | tuple):
            return [self._dump(item, omits=not self._is_patch) for item in plain]
        model = self._models.get(id(plain))
        if model is None:
            return plain
        if omits and (excluded := self._excluded(model)):
            return dump_model(model, self._by_alias, exclude=excluded)
        return dump_model(model, self._by_alias)

    def _excluded(self, value: Any) -> dict[Any, Any]:
        """Return the fields to omit, in the nested form of ``model_dump(exclude=...)``."""
        omitted: list[str] = []
        children: Iterable[tuple[Any, Any]] = ()
        if is_model(type(value)):
            if value.__pydantic_root_model__:
                return self._excluded(value.root)
            # Other attributes, such as the relationships of SQLModel, may form a cycle.
            fields = {name: vars(value).get(name) for name in type(value).model_fields}
            children = (fields | (value.model_extra or {})).items()
            if value is not self._complete:
                unset = type(value).model_fields.keys() - value.model_fields_set
                omitted = [name for name in unset if self._may_omit(value, name)]
        elif isinstance(value, Mapping):
            children = value.items()
        elif dataclasses.is_dataclass(value):
            names = [field.name for field in dataclasses.fields(value)]
            children = [(name, getattr(value, name, None)) for name in names]
        elif isinstance(value, list | tuple | deque) and not self._is_patch:
            children = enumerate(value)
        nested = {name: inner for name, child in children if (inner := self._excluded(child))}
        if "__all__" in nested:
            raise ValueError("Pydantic takes the key `__all__` for a wildcard; use another key")
        return nested | dict.fromkeys(omitted, True)

    def _may_omit(self, model: Any, name: str) -> bool:
        field = type(model).model_fields[name]
        value = vars(model).get(name)
        is_container = isinstance(value, list | dict | set | deque | tuple | frozenset)
        if is_container or is_model(type(value)) or dataclasses.is_dataclass(value):
            # Pydantic does not notice a change in place, such as ``patch.tags.append(...)``.
            takes_data = getattr(field, "default_factory_takes_validated_data", False)
            options = {"validated_data": vars(model)} if takes_data else {}
            default = field.get_default(call_default_factory=True, **options)
            # Such a change keeps the type. Another type is the result of ``validate_default``.
            is_converted = is_container and type(value) is not type(default)
            return is_converted or bool(value == default)
        is_tag = get_origin(field.annotation) is Literal and len(get_args(field.annotation)) == 1
        is_generated = field.default_factory is not None and value is not None
        return self._is_patch or not (is_tag or is_generated)
