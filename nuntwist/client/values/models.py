"""Validates Pydantic types and generates their JSON Schema. Pydantic is imported only when a type
hint needs it."""

import inspect
import sys
from collections.abc import Sequence
from importlib import import_module
from typing import Annotated, Any, Final

from msgspec import Meta, MsgspecError, ValidationError, convert, json

from nuntwist.client.values.conversion import has_one_way_alias, unread_aliases
from nuntwist.client.values.table_models import DECODING, validate_tables_in

MAX_ERRORS: Final = 1_000
"""If a value has more validation errors than this, only their number is reported. Describing the
first error would be expensive, because Pydantic can only describe all errors at once."""
_MAX_MESSAGE: Final = 160
_MAX_PATH: Final = 80


class InvalidValue(ValueError):
    """Pydantic has refused a value.

    :ivar reason: the message without the place.
    :ivar path: the fields and positions that lead to the invalid part.
    """

    def __init__(self, reason: str, place: str = "", path: Sequence[str] = ()) -> None:
        super().__init__(f"`{place}`: {reason}" if place else reason)
        self.reason = reason
        self.path = path


def is_pydantic_type(kind: Any) -> bool:
    """Whether a class tells Pydantic how to validate it, as a model or ``SecretStr`` does."""
    return hasattr(kind, "__get_pydantic_core_schema__")


def is_model(kind: Any) -> bool:
    """Whether a class is a Pydantic model."""
    return is_pydantic_type(kind) and hasattr(kind, "model_dump")


def is_field(value: object) -> bool:
    """Whether a value is a ``Field(...)`` of Pydantic 2."""
    pydantic = sys.modules.get("pydantic")
    if pydantic is None or pydantic.VERSION.startswith("1."):
        return False
    return isinstance(value, import_module("pydantic.fields").FieldInfo)


class SharedMeta:
    """An ``Annotated`` item that makes Pydantic enforce a msgspec ``Meta`` constraint, which
    Pydantic would otherwise ignore.

    :param message: the error message for a value that violates the constraint.
    """

    def __init__(self, meta: Meta, message: str) -> None:
        self.meta = meta
        self._message = message

    def __get_pydantic_core_schema__(self, source: Any, handler: Any) -> Any:
        core = import_module("pydantic_core")
        hint: Any = Annotated[source, self.meta]

        def check(value: object) -> object:
            try:
                return convert(value, hint)
            except ValidationError:
                raise core.PydanticCustomError("constraint", self._message) from None

        return core.core_schema.no_info_after_validator_function(check, handler(source))


class Adapter:
    """Validates JSON text as one type.

    :param is_strict: whether the types outside models refuse ``"5"`` as a number, as msgspec does.
        A model always follows its own configuration.
    :param by_name: whether a field that has an alias is also read by its name, which is possible
        from Pydantic 2.11 on. A ``serialization_alias`` that the model cannot read is then refused.
    :raise TypeError: if Pydantic 2 is not installed, or does not support the type.
    """

    def __init__(self, hint: Any, is_strict: bool = False, by_name: bool = False) -> None:
        try:
            self._pydantic = import_module("pydantic")
            adapter_class = self._pydantic.TypeAdapter
        except ImportError, AttributeError:
            raise TypeError("its constraints need Pydantic 2; install it, or use Meta") from None
        try:
            # Pydantic takes no configuration for a bare model or dataclass, so wrap the type.
            self._adapter = adapter_class(tuple[hint], config={"strict": is_strict})
            # Build the validator now; otherwise a type with an undefined reference would fail only
            # at its first use.
            self._adapter.validator.title  # noqa: B018
            validate_tables_in(self._adapter.core_schema)
        except (self._pydantic.PydanticUserError, NameError) as error:
            raise TypeError(str(error).splitlines()[0].partition(". Set `")[0]) from None
        has_option = "by_name" in inspect.signature(self._adapter.validate_json).parameters
        self._options = {"by_name": True} if by_name and has_option else {}
        self._checks_aliases = by_name and has_one_way_alias(self.core_schema)

    @property
    def core_schema(self) -> Any:
        """Pydantic's description of how it validates a tuple with one item of the type."""
        return self._adapter.core_schema

    def decode(self, text: Any) -> Any:
        """Return the value of a JSON text.

        :raise InvalidValue: with a short description of the first error, without the value.
        """
        token = DECODING.set(self._options)
        try:
            value = self._adapter.validate_json(b"[%b]" % bytes(text), **self._options)[0]
        except self._pydantic.ValidationError as error:
            raise _first_error(error, text) from None
        finally:
            DECODING.reset(token)
        if self._checks_aliases:
            _check_aliases(json.decode(text), value)
        return value

    def convert(self, value: object, from_attributes: bool) -> Any:
        """Validate Python objects. An instance of a declared class is not validated again.

        :param from_attributes: whether a model may be built from an object of another class.
        :raise ValueError: if they do not fit. Unlike that of :meth:`decode`, it quotes the value.
        """
        token = DECODING.set(self._options)
        try:
            options = self._options | {"from_attributes": from_attributes or None}
            converted = self._adapter.validate_python((value,), **options)[0]
        finally:
            DECODING.reset(token)
        if self._checks_aliases:
            _check_aliases(value, converted)
        return converted

    def dump(self, value: object, **options: Any) -> Any:
        """Serialize a value by the declared type, and so without the fields of a subclass.

        :param options: those of ``pydantic.TypeAdapter.dump_python``.
        """
        return self._adapter.dump_python((value,), **options)[0]

    def schema(self, **options: Any) -> dict[str, Any]:
        """Return the JSON Schema of the type, or an empty one if Pydantic cannot describe it.

        :param options: those of ``pydantic.TypeAdapter.json_schema``.
        """
        try:
            wrapped = self._adapter.json_schema(**options)
        except self._pydantic.PydanticUserError:
            return {}
        return {"allOf": wrapped["prefixItems"], "$defs": wrapped.get("$defs", {})}


def _check_aliases(source: object, value: object) -> None:
    alias = next(unread_aliases(source, value), None)
    if alias is not None:
        reason = "the model cannot read this serialization_alias; add an equal validation_alias"
        raise InvalidValue(reason, alias)


def _first_error(error: Any, text: Any) -> InvalidValue:
    if error.error_count() > MAX_ERRORS:
        return InvalidValue(f"{error.error_count():,} values are invalid")
    first = error.errors(include_url=False, include_context=False, include_input=False)[0]
    message = _cut(first["msg"], _MAX_MESSAGE)
    place = _cut(".".join(map(str, first["loc"][1:])), _MAX_PATH)
    return InvalidValue(message, place, _path_of(first, text))


def _path_of(error: Any, text: Any) -> list[str]:
    """Return the steps of an error's location that exist in the JSON text, and the name of a
    missing field. Pydantic's location also has the names of a union's members."""
    try:
        value = json.decode(text)
    except MsgspecError, RecursionError:
        return []
    steps = list(error["loc"][1:])
    missing = [steps.pop()] if steps and error["type"].startswith("missing") else []
    path = []
    for step in steps:
        is_item = isinstance(value, list) and isinstance(step, int) and 0 <= step < len(value)
        if is_item or (isinstance(value, dict) and step in value):
            value = value[step]
            path.append(step)
    return [str(step) for step in path + missing]


def _cut(text: str, length: int) -> str:
    return text if len(text) <= length else f"{text[:length]}..."
