"""Checks and decodes the arguments of a function by its type hints.

msgspec decodes the object of the arguments into a struct. A parameter whose hint needs Pydantic is
left as JSON text in that struct, and Pydantic decodes it afterwards.
"""

import inspect
from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import deepcopy
from functools import partial
from importlib import import_module
from typing import Annotated, Any, Final, get_args, get_origin

from msgspec import (
    NODEFAULT,
    UNSET,
    Meta,
    MsgspecError,
    Raw,
    defstruct,
    field,
    json,
    structs,
)
from msgspec.inspect import type_info

from nuntwist.client import mistakes
from nuntwist.client.errors import NotJSON
from nuntwist.client.values import encode
from nuntwist.client.values.defaults import field_names, fill_defaults, loses_defaults
from nuntwist.client.values.dropped_fields import report_unknown_arguments
from nuntwist.client.values.hints import Survey, is_declaration
from nuntwist.client.values.integers import with_integers
from nuntwist.client.values.models import Adapter, SharedMeta, is_field, is_pydantic_type
from nuntwist.client.values.unset import encode_arguments
from nuntwist.errors import CommandError, ErrorKind, shorten, wrong_parameters
from nuntwist.features.jobs.signatures.annotations import hints_of, signature_of
from nuntwist.features.jobs.signatures.argument_errors import locate
from nuntwist.features.jobs.signatures.argument_limits import ArgumentMeter, LimitExceeded
from nuntwist.model.access.rules.templates import MAX_SEGMENT
from nuntwist.model.json_values import raw_fields

_MAX_REASON: Final = 300
# A key segment of more than MAX_SEGMENT bytes matches no key template in the rules, so its value
# would evade the schema. A regular expression counts characters, not bytes, so an id that is not
# plain ASCII may have only a quarter as many characters (UTF-8 needs up to four bytes for each).
_ID_PATTERN: Final = (
    rf"^(?=(?:[!-~]{{1,{MAX_SEGMENT}}}|.{{1,{MAX_SEGMENT // 4}}})\Z)"
    r"(?!\$|(?:\.|%2[eE]){1,2}\Z)[^\s\x00-\x1f\x7f/\\*{}]+\Z"
)
_ID_META: Final = Meta(pattern=_ID_PATTERN)
_AN_ID: Final = "an `Id`, which is one segment of a key"
Id = Annotated[str, _ID_META, SharedMeta(_ID_META, f"Expected {_AN_ID}")]
"""The type hint for a string argument that can safely be used as one segment of a key. It also
works for a field of a Pydantic model."""


class Arguments:
    """Validates and decodes the arguments of an application's function. The first parameter
    (``context`` or ``db``) is excluded, because the node supplies it.

    :param by_name: whether a field of a model is read by its name as well as by its alias.
    :param only: the name of the one parameter to decode; by default all are decoded.
    :ivar hints: the type hints of the parameters, by name.
    :ivar struct: a struct with a field for each parameter.
    :ivar adapters: the adapters of the parameters that Pydantic decodes, by name.
    :raise TypeError: if a parameter is not suitable, or has a constraint that nothing enforces.
    """

    def __init__(self, function: Callable[..., Any], by_name: bool, only: str = "") -> None:
        self.adapters: dict[str, Adapter] = {}
        self._name = function.__name__
        self._by_name = by_name
        self._defaults: dict[str, Callable[[], Any]] = {}
        self._nested: dict[type, Adapter] = {}
        self._with_pydantic: set[str] = set()
        self._losing_defaults: list[str] = []
        parameters = list(signature_of(function).parameters.values())
        if not parameters or parameters[0].kind > inspect.Parameter.POSITIONAL_OR_KEYWORD:
            raise TypeError(f"{self._name} needs a first parameter: `context`, or `db` for a job")
        decoded = [parameter for parameter in parameters[1:] if only in ("", parameter.name)]
        self.hints = hints_of(function, [parameter.name for parameter in decoded])
        fields = [self._field_of(parameter) for parameter in decoded]
        self.struct = defstruct(self._name, fields, kw_only=True, forbid_unknown_fields=True)
        self._decoder = json.Decoder(self.struct, dec_hook=self._decode_nested)
        self._type_info = type_info(self.struct)

    def decode(self, text: bytes, is_limited: bool = False) -> dict[str, Any]:
        """Validate a JSON object of arguments, and return them by name.

        :param is_limited: whether they come from a visitor, so that ``argument_limits`` applies.
        :raise CommandError: if an argument is missing, unknown, too large or of the wrong type.
        """
        arguments = self._decode(text, is_limited)
        if mistakes.is_enabled():
            report_unknown_arguments(self._name, text, arguments)
        return arguments

    def _decode(self, text: bytes, is_limited: bool) -> dict[str, Any]:
        try:
            if is_limited:
                ArgumentMeter(self._nested).check(text, self._type_info, self.adapters)
            arguments = structs.asdict(self._decoder.decode(text))
            for name in self._losing_defaults:
                fill_defaults(arguments[name])
            for name in self.adapters:
                arguments[name] = self._validate(name, arguments[name])
        except LimitExceeded as error:
            reason = f"the arguments of {self._name} are too large: {error}"
            raise CommandError(reason.encode(), ErrorKind.TOO_LARGE) from None
        except (MsgspecError, ValueError, RecursionError) as error:
            message = f"wrong arguments for {self._name}: {_for_caller(str(error))}"
            path, reason = map(_for_caller, locate(error))
            raise wrong_parameters(message, {"path": path, "reason": reason}) from None
        return arguments

    def encode(self, arguments: Mapping[str, object], is_limited: bool = False) -> bytes:
        """Return the JSON text from which :meth:`decode` restores these arguments.

        :param is_limited: as for :meth:`decode`.
        :raise CommandError: if they do not fit the hints.
        :raise NotJSON: if one cannot be encoded, such as a ``SecretStr``.
        :raise ValueError: if a Pydantic model would be changed by encoding and decoding it.
        """
        with suppress(CommandError):
            text, changed = self._round_trip(dict(arguments), is_limited, by_alias=True)
            if not changed:
                return text
        # The round trip has failed, perhaps because a model's field has different aliases for
        # serialization and validation. Try again with the names of the fields instead of their
        # aliases.
        text, changed = self._round_trip(dict(arguments), is_limited, by_alias=False)
        if changed:
            raise ValueError(
                f"the argument `{changed[0]}` of {self._name} would change on its way through"
                " JSON: a field is excluded, or a validator or a serializer alters it"
            )
        return text

    def _round_trip(
        self, arguments: dict[str, object], is_limited: bool, by_alias: bool
    ) -> tuple[bytes, list[str]]:
        """Encode the arguments, and return the text and the names of those that it changes. Unset
        fields are omitted, unless an argument cannot be restored without them."""
        sparse: dict[str, Raw] = {}
        complete: dict[str, Raw] = {}
        for name, value in arguments.items():
            by_name = not by_alias and name in self._with_pydantic
            sparse |= raw_fields(encode_arguments({name: value}, by_alias=not by_name))
            complete[name] = (
                Raw(json.encode(value, enc_hook=_dump_by_name)) if by_name else encode(value)
            )
        chosen = sparse
        if sparse != complete:
            names = self._needing_defaults(arguments, sparse, complete, is_limited)
            chosen = sparse | {name: complete[name] for name in names}
        text = json.encode(chosen)
        try:
            decoded = self.decode(text, is_limited)
        except CommandError:
            # An argument may come from a stored value, in which 300.0 counts as an integer.
            rewritten = with_integers(text)
            if rewritten is None:
                raise
            text = rewritten
            decoded = self.decode(text, is_limited)
        return text, self._changed(arguments, decoded)

    def _needing_defaults(
        self, arguments: dict[str, object], sparse: object, complete: object, is_limited: bool
    ) -> list[str]:
        try:
            decoded = self._decode(json.encode(sparse), is_limited)
        except CommandError:
            return list(arguments)
        names = self._changed(arguments, decoded)
        with suppress(CommandError):
            # Without its defaults, a model may be taken for another member of a union.
            expected = self._decode(json.encode(complete), is_limited)
            names += [
                name for name in arguments if _classes(decoded[name]) != _classes(expected[name])
            ]
        return names

    def _changed(self, arguments: Mapping[str, object], decoded: dict[str, Any]) -> list[str]:
        names = sorted(self._with_pydantic & arguments.keys())
        return [name for name in names if not _is_restored(arguments[name], decoded[name])]

    def _validate(self, name: str, text: Any) -> Any:
        if text is UNSET:
            return self._defaults[name]()
        try:
            return self.adapters[name].decode(text)
        except ValueError as error:
            raise ValueError(f"{error} - at `$.{name}`") from error

    def _decode_nested(self, kind: type, value: object) -> object:
        """Decode a model within a type that msgspec decodes, such as a struct."""
        return self._nested[kind].decode(json.encode(value)) if kind in self._nested else value

    def _field_of(self, parameter: inspect.Parameter) -> tuple[str, Any, Any]:
        name = parameter.name
        about = f"the parameter `{name}` of {self._name}"
        if parameter.kind not in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
            raise TypeError(f"{about} must be a single argument that is passed by name")
        if name not in self.hints:
            raise TypeError(f"{about} needs a type hint, such as Id, str, int or Any")
        hint = self.hints[name]
        default = NODEFAULT if parameter.default is parameter.empty else parameter.default
        if is_field(default):
            hint = Annotated[hint, default]
            default = NODEFAULT
        try:
            survey = _checked_survey(hint, default)
            if survey.has_pydantic:
                self._with_pydantic.add(name)
            if loses_defaults(survey):
                self._losing_defaults.append(name)
            hint, make_default = _without_fields(hint)
            if survey.uses_pydantic:
                self.adapters[name] = Adapter(hint, not survey.converts, self._by_name)
        except TypeError as error:
            raise TypeError(f"{about} cannot be checked: {error}") from None
        if not survey.uses_pydantic:
            self._check_for_msgspec(hint, about)
            if make_default is not None and default is NODEFAULT:
                default = field(default_factory=make_default)
            return name, hint, default
        if default is not NODEFAULT:
            make_default = partial(deepcopy, default)
        if make_default is None:
            return name, Raw, NODEFAULT
        self._defaults[name] = make_default
        return name, Raw, UNSET

    def _check_for_msgspec(self, hint: Any, about: str) -> None:
        def add_nested(kind: type) -> dict[str, Any]:
            if not is_pydantic_type(kind):
                raise TypeError(f"the class {kind.__name__} is not supported")
            self._nested[kind] = Adapter(kind, by_name=self._by_name)
            return {"title": kind.__name__}

        try:
            # Build the schema to reject an unsupported class now. A decoder accepts any class, and
            # would fail only when the function is called.
            json.schema(hint, schema_hook=add_nested)
        except TypeError as error:
            raise TypeError(f"{about} has a type that msgspec cannot decode: {error}") from None


def _for_caller(text: str) -> str:
    text = text.replace(f"`str` matching regex {_ID_PATTERN!r}", _AN_ID)
    return shorten(text.encode(), _MAX_REASON).decode()


def _checked_survey(hint: Any, default: Any) -> Survey:
    if is_declaration(default):
        raise TypeError(f"nothing enforces its default, {type(default).__name__}; use Annotated")
    survey = Survey(hint)
    survey.check()
    if survey.unknown:
        raise TypeError(f"nothing enforces {survey.unknown[0]}; use Meta or Pydantic's Field")
    return survey


def _without_fields(hint: Any) -> tuple[Any, Callable[[], Any] | None]:
    """Replace each Pydantic ``Field`` in a parameter's type hint with the constraints that it
    declares. Its other settings, such as a default, have no effect inside a type hint.

    :return: the hint, and the function that creates the default of a ``Field``, if there is one.
    """
    if get_origin(hint) is not Annotated:
        return hint, None
    bare, *metadata = get_args(hint)
    make_default = None
    for item in metadata:
        if not is_field(item):
            bare = Annotated[bare, item]
            continue
        if item.alias or item.validation_alias:
            raise TypeError("a parameter cannot have an alias")
        if item.discriminator is not None:
            bare = Annotated[
                bare, import_module("pydantic").Field(discriminator=item.discriminator)
            ]
        for constraint in item.metadata:
            bare = Annotated[bare, constraint]
        if not item.is_required():
            make_default = partial(item.get_default, call_default_factory=True)
    return bare, make_default


def _dump_by_name(value: Any) -> Any:
    if hasattr(value, "model_dump"):
        return value.model_dump(mode="json", by_alias=False, round_trip=True)
    return encode(value)


def _classes(value: Any) -> list[type]:
    """Return the classes of the models, structs and dataclasses within a value."""
    if isinstance(value, Mapping):
        return _classes(list(value.values()))
    if isinstance(value, list | tuple):
        return [kind for item in value for kind in _classes(item)]
    kind: Any = type(value)
    fields = [getattr(value, name, None) for name in field_names(kind)]
    return [kind, *_classes(fields)] if fields else []


def _is_restored(given: Any, decoded: Any) -> bool:
    """Whether each model within a value has the same fields after decoding. Anything else may
    change, because a caller may pass a dict in place of a model."""
    if isinstance(given, list | tuple) and isinstance(decoded, list | tuple):
        return all(map(_is_restored, given, decoded, strict=False))
    if isinstance(given, Mapping) and isinstance(decoded, Mapping):
        return all(_is_restored(item, decoded.get(key)) for key, item in given.items())
    kind: Any = type(decoded)
    if not isinstance(given, kind):
        return True
    compare = _is_same if hasattr(kind, "__pydantic_validator__") else _is_restored
    return all(compare(getattr(given, name), getattr(decoded, name)) for name in field_names(kind))


def _is_same(given: Any, decoded: Any) -> bool:
    if not _is_restored(given, decoded):
        return False
    kind: Any = type(decoded)
    if field_names(kind) or given == decoded:
        return True
    # A round trip through JSON turns a tuple into a list and a date into a string, if the field has
    # the type `Any`.
    try:
        return encode(given) == encode(decoded)
    except NotJSON:
        return False
