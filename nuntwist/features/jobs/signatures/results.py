"""Converts a result to its declared type, with the library that would check it as an argument.

The result is encoded, decoded as that type, and encoded again. This drops undeclared fields, also
those of a subclass, and adds defaults. Pydantic needs that detour only for objects of other
classes, because it serializes by the declared type.
"""

import sys
from contextlib import suppress
from functools import partial
from types import GenericAlias
from typing import Any, Final, Never, NoReturn, get_args, get_origin

from msgspec import MsgspecError, Raw, json

from nuntwist.client.database import Entries
from nuntwist.client.values import (
    check_keys,
    convert_other,
    decode_other,
    dump_model,
    dump_with,
    encode,
    encode_filled,
)
from nuntwist.client.values.conversion import (
    check_renamed_fields,
    post_init_of,
    renames_fields,
    undo_second_post_init,
)
from nuntwist.client.values.defaults import fill_defaults, loses_defaults, records_in
from nuntwist.client.values.generics import unaliased
from nuntwist.client.values.hints import Survey
from nuntwist.client.values.integers import decode_with_integers
from nuntwist.client.values.models import Adapter, is_model, is_pydantic_type
from nuntwist.client.values.table_models import load_fields

_PLACEHOLDER: Final = "<nuntwist: not a JSON value>"
_ADVICE: Final = (
    "Declare a type that a parameter could have, or Any. For a union of classes, use structs with"
    " `tag=True` or Pydantic models"
)


class ResultType:
    """Encodes values as one type.

    :param subject: what is encoded, for messages; such as ``the result of pay``.
    :ivar hint: the type as which values are sent.
    :raise TypeError: if neither msgspec nor Pydantic can convert a value to the type.
    """

    def __init__(self, hint: Any, subject: str) -> None:
        self.hint = _sent_type(hint)
        self._subject = subject
        self._adapter: Adapter | None = None
        try:
            survey = Survey(self.hint)
            survey.check()
            if survey.uses_pydantic:
                self._adapter = Adapter(self.hint, by_name=True)
            else:
                json.Decoder(self.hint)
                # A decoder accepts any class, and would fail only when the function is called.
                json.schema(self.hint, schema_hook=_check_class)
        except NameError as error:
            raise TypeError(f"{subject} cannot be checked: {error}; define it earlier") from None
        except TypeError as error:
            raise TypeError(f"{subject} cannot be checked: {error}. {_ADVICE}") from None
        self._loses_defaults = loses_defaults(survey)
        self._allows_extra = survey.allows_extra
        self._renames_fields = any(map(renames_fields, survey.fields))
        self._has_post_init = any(map(post_init_of, survey.fields))

    def encode(self, value: object) -> Raw:
        """Return the JSON text of a value, with exactly the fields that the type declares.

        :raise TypeError: if the value does not fit the type; the message names the path.
        :raise NotJSON: if it cannot be represented in JSON.
        """
        if self.hint is Any:
            return encode(value)
        detour = _Detour()
        try:
            if self._adapter is None:
                converted = self._convert_with_msgspec(value, detour)
            else:
                converted = self._convert_with_pydantic(self._adapter, value, detour)
        except (MsgspecError, ValueError) as error:
            reason = f"{error} ({detour.error})" if detour.error else str(error)
            raise TypeError(f"{self._subject} does not fit its declared type: {reason}") from None
        text = encode_filled(converted)
        if detour.error and _PLACEHOLDER.encode() in bytes(text):
            raise TypeError(f"{self._subject} is not a JSON value: {detour.error}")
        return text

    def _convert_with_msgspec(self, value: object, detour: _Detour) -> object:
        text = encode(value, detour.dump)
        decode = partial(json.decode, type=self.hint, dec_hook=detour.load)
        converted: object = decode_with_integers(decode, text)
        if self._renames_fields:
            check_renamed_fields(value, converted)
        if self._has_post_init:
            undo_second_post_init(value, converted)
        return fill_defaults(converted) if self._loses_defaults else converted

    def _convert_with_pydantic(self, adapter: Adapter, value: object, detour: _Detour) -> object:
        if "sqlmodel" in sys.modules:
            for record in records_in(value):
                load_fields(record)
        check_keys(value)
        with suppress(ValueError, TypeError):
            # The detour applies the serializers of an undeclared class, so it is preferred to
            # reading attributes, unless the fields of that class would become extra fields.
            converted = adapter.convert(value, from_attributes=self._allows_extra)
            # Pydantic only warns if a field was assigned another type, and does not filter it.
            return dump_with(adapter.dump, converted, warnings="error")
        decoded = decode_with_integers(adapter.decode, encode(value, detour.dump))
        return dump_with(adapter.dump, decoded, warnings="error")


class _Detour:
    """The hooks for the way of one result through JSON.

    A part that cannot be encoded, such as a secret, becomes a placeholder. It is an error only if
    the declared type keeps that part.

    :ivar error: the reason for the latest placeholder; empty if there is none.
    """

    def __init__(self) -> None:
        self.error = ""
        self._models: dict[tuple[type, bytes], object] = {}

    def dump(self, value: Any) -> object:
        is_pydantic = is_model(type(value))
        try:
            if not is_pydantic:
                return convert_other(value)
            text = encode(dump_model(value, warnings="error"))
        except (TypeError, ValueError) as error:
            return self._dump_fields(value) if is_pydantic else self._placeholder(error)
        self._models[type(value), bytes(text)] = value
        return text

    def load(self, kind: type, value: object) -> object:
        # Reuse a model of the declared class, so that its serializers are not applied twice.
        model = self._models.get((kind, json.encode(value)))
        return decode_other(kind, value) if model is None else model

    def _dump_fields(self, model: Any) -> object:
        if model.__pydantic_root_model__:
            return model.root
        fields = dict(model.model_extra or {})
        for name in type(model).model_fields:
            try:
                fields |= dump_model(model, include={name}, warnings=False)
            except TypeError, ValueError:
                # The encoder comes back to the parts of this field, of which some may be needed.
                fields |= model.model_dump(include={name}, by_alias=True, warnings=False)
        return fields

    def _placeholder(self, error: Exception) -> str:
        self.error = str(error)
        return _PLACEHOLDER


def _sent_type(hint: Any) -> Any:
    meant = unaliased(hint)
    if (get_origin(meant) or meant) is Entries:
        (item,) = get_args(meant) or (Any,)
        return GenericAlias(dict, (str, item))
    return Any if meant in (object, NoReturn, Never) else hint


def _check_class(kind: Any) -> dict[str, Any]:
    if is_pydantic_type(kind):
        Adapter(kind)
    elif kind is not object and not {str, int, float} & set(getattr(kind, "__mro__", ())):
        raise TypeError(f"msgspec does not support {kind.__name__}")
    return {"title": kind.__name__}
