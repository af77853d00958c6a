"""Finds the constraints in a type hint, and the library that enforces all of them.

msgspec and Pydantic each ignore the constraints of the other, and those of any third library. So a
:class:`Survey` visits every part of a hint before a value is decoded. Other libraries are
recognised by the names of their modules and attributes, and are not imported.
"""

import dataclasses
from collections.abc import Iterable, Mapping
from enum import Enum
from types import MemberDescriptorType
from typing import (
    Annotated,
    Any,
    ClassVar,
    Final,
    Literal,
    Never,
    NoExtraItems,
    NoReturn,
    TypeVar,
    get_args,
    get_origin,
    get_type_hints,
)

from msgspec import Meta, Raw, Struct, UnsetType, structs

from nuntwist.client.values.generics import ancestry, is_alias
from nuntwist.client.values.models import SharedMeta, is_field, is_pydantic_type

_META_CONSTRAINTS: Final = (
    "gt",
    "ge",
    "lt",
    "le",
    "multiple_of",
    "pattern",
    "min_length",
    "max_length",
    "tz",
)
_CONSTRAINT_KEYS: Final = frozenset(
    [
        "gt",
        "ge",
        "lt",
        "le",
        "min",
        "max",
        "minimum",
        "maximum",
        "exclusiveminimum",
        "exclusivemaximum",
        "minvalue",
        "maxvalue",
        "range",
        "multipleof",
        "minlen",
        "maxlen",
        "minlength",
        "maxlength",
        "minitems",
        "maxitems",
        "pattern",
        "regex",
        "choices",
        "enum",
        "validate",
        "validator",
        "validators",
        "constraints",
        "marshmallowfield",
        "mmfield",
    ]
)
"""The keys in a field's ``metadata`` that declare a constraint. They are listed in lower case and
without underscores, and a key is normalised the same way for the comparison."""
_ENFORCED_BY_PYDANTIC: Final = (
    "Gt",
    "Ge",
    "Lt",
    "Le",
    "MultipleOf",
    "MinLen",
    "MaxLen",
    "Predicate",
    "Not",
)
"""The classes of ``annotated_types`` that Pydantic enforces. It ignores ``Timezone``."""
_DOCUMENTATION: Final = ("Doc", "DocInfo", "deprecated", "Unit")
_CONVERTERS: Final = ("BeforeValidator", "WrapValidator")
_VALIDATOR_KINDS: Final = ("field_validators", "model_validators", "validators", "root_validators")
_HIDDEN_TYPE_ADVICE: Final = (
    "if a field has the name of a type, as in `date: date`, begin its module with"
    " `from __future__ import annotations`"
)


class Survey:
    """Collects the constraints and libraries that a type hint uses. Each finding is a phrase for an
    error message, like ``Meta in Order.note``.

    :ivar uses_pydantic: whether Pydantic must decode the hint. Otherwise msgspec does, and passes
        any models in it to Pydantic.
    :ivar has_pydantic: whether any part of the hint comes from Pydantic.
    :ivar converts: whether the hint has a ``BeforeValidator`` or ``WrapValidator`` outside any
        model. Such a validator may convert the input before its type is checked.
    :ivar allows_extra: whether a model in the hint keeps undeclared fields.
    :ivar unknown: the metadata that may or may not be a constraint.
    :ivar fields: the hints of the fields of each class in the hint, except for models.
    """

    def __init__(self, hint: Any) -> None:
        self.has_pydantic = False
        self.converts = False
        self.allows_extra = False
        self.unknown: list[str] = []
        self.fields: dict[type, dict[str, Any]] = {}
        self._for_pydantic: list[str] = []
        self._for_msgspec: list[str] = []
        self._unenforced: list[str] = []
        self._beyond_msgspec: list[str] = []
        self._enclosing_aliases: list[Any] = []
        self._constraints = 0
        self._in_model = False
        self._visited: set[tuple[Any, bool]] = set()
        self._visit(hint, "")
        self.uses_pydantic = self.has_pydantic and not self._for_msgspec

    def check(self) -> None:
        """Raise TypeError if decoding would ignore a constraint, or could not follow the hint."""
        if self._unenforced:
            raise TypeError(f"nothing enforces {self._unenforced[0]}")
        if self._for_pydantic and self._for_msgspec:
            raise TypeError(
                f"only Pydantic checks {self._for_pydantic[0]}, and only msgspec checks"
                f" {self._for_msgspec[0]}; use one of the two"
            )
        if self._beyond_msgspec and not self.uses_pydantic:
            raise TypeError(f"msgspec does not support {self._beyond_msgspec[0]}")

    def _visit(self, hint: Any, place: str) -> None:
        origin = get_origin(hint)
        arguments = get_args(hint)
        if origin is Annotated:
            self._visit_metadata(arguments[1:], place)
            self._visit(arguments[0], place)
        elif origin not in (Literal, ClassVar):
            self._visit_named(origin or hint, place)
            self._visit_type_defaults(hint, place)
            for argument in arguments:
                self._visit(argument, place)

    def _visit_named(self, hint: Any, place: str) -> None:
        if isinstance(hint, TypeVar):
            for part in (hint.__bound__, *hint.__constraints__):
                self._visit(part, place)
        elif isinstance(hint, dataclasses.InitVar):
            self._visit(hint.type, place)
        elif isinstance(hint, MemberDescriptorType):
            raise TypeError(f"a field is used as a type{place}; {_HIDDEN_TYPE_ADVICE}")
        elif hasattr(hint, "__supertype__"):
            self._visit(hint.__supertype__, place)
        elif is_alias(hint):
            self._visit_alias(hint, place)
        elif isinstance(hint, type) and (hint, self._in_model) not in self._visited:
            self._visited.add((hint, self._in_model))
            # msgspec follows a recursion that leads through a class.
            aliases, self._enclosing_aliases = self._enclosing_aliases, []
            self._visit_class(hint, place)
            self._enclosing_aliases = aliases

    def _visit_alias(self, alias: Any, place: str) -> None:
        if alias in self._enclosing_aliases:
            self._exceed_msgspec(f"the recursive alias {alias.__name__}; use Any, or a class")
        elif (alias, self._in_model) not in self._visited:
            self._visited.add((alias, self._in_model))
            self._enclosing_aliases.append(alias)
            self._visit(alias.__value__, place)
            self._enclosing_aliases.pop()

    def _visit_type_defaults(self, hint: Any, place: str) -> None:
        """Visit the defaults of the type parameters that have no argument, as in a bare ``Box`` for
        ``class Box[T = Id]``. msgspec would accept any value for them."""
        generic = get_origin(hint) or hint
        variables = getattr(generic, "__parameters__", ())
        # In the class ``Union``, that attribute is a descriptor.
        if not isinstance(variables, tuple) or is_pydantic_type(generic):
            return
        for variable in variables[len(get_args(hint)) :]:
            if not variable.has_default() or (variable, self._in_model) in self._visited:
                continue
            self._visited.add((variable, self._in_model))
            if variable.__default__ not in (Any, variable.__bound__ or Any):
                name = generic.__name__
                self._exceed_msgspec(f"the default of {variable.__name__}; write {name}[...]")
                self._visit(variable.__default__, place)

    def _visit_class(self, kind: Any, place: str) -> None:
        name = kind.__name__
        if hasattr(kind, "__pydantic_validator__") and dataclasses.is_dataclass(kind):
            self._visit_pydantic_dataclass(kind)
        elif is_pydantic_type(kind):
            self.has_pydantic = True
            self._visit_model(kind)
            # msgspec would decode a struct, an enum or a dataclass itself, skipping Pydantic's
            # validation.
            if issubclass(kind, Struct | Enum) or dataclasses.is_dataclass(kind):
                self._need_pydantic(f"{name}{place}")
        elif hasattr(kind, "__get_validators__"):
            self._unenforced.append(f"{name}{place}, a type of Pydantic 1; use Pydantic 2")
        elif kind in (Raw, UnsetType):
            self._need_msgspec(f"{name}{place}")
        elif issubclass(kind, Struct) or hasattr(kind, "__attrs_attrs__"):
            self._need_msgspec(f"{name}{place}")
            self._visit_fields(kind)
        elif dataclasses.is_dataclass(kind) or _is_typed_collection(kind):
            self._visit_configuration(kind)
            self._visit_fields(kind)

    def _visit_model(self, model: Any) -> None:
        if not hasattr(model, "model_fields"):
            return
        # This resolves references to classes that were defined after the model.
        model.model_rebuild(raise_errors=False)
        self.allows_extra |= model.model_config.get("extra") == "allow"
        was_in_model = self._in_model
        self._in_model = True
        self._visit_pydantic_fields(model, model.model_fields)
        self._in_model = was_in_model

    def _visit_pydantic_dataclass(self, kind: Any) -> None:
        """Visit a Pydantic dataclass. msgspec can decode it too, but skips Pydantic's
        validation."""
        self.has_pydantic = True
        self._visit_configuration(kind)
        self._visit_pydantic_fields(kind, kind.__pydantic_fields__)
        self._visit_fields(kind)

    def _visit_pydantic_fields(self, kind: Any, fields: Mapping[str, Any]) -> None:
        for name, field in fields.items():
            place = f" in {kind.__name__}.{name}"
            self._visit_metadata(field.metadata, place)
            self._visit(field.annotation, place)
            self._visit_default(field.default, place)

    def _visit_configuration(self, kind: Any) -> None:
        decorators = getattr(kind, "__pydantic_decorators__", None)
        members = [member for base in kind.__mro__ for member in vars(base).values()]
        has_validators = any(getattr(decorators, name, None) for name in _VALIDATOR_KINDS) or any(
            type(member).__name__ == "PydanticDescriptorProxy" for member in members
        )
        if has_validators or getattr(kind, "__pydantic_config__", None):
            self._need_pydantic(kind.__name__)

    def _visit_fields(self, kind: Any) -> None:
        try:
            hints = get_type_hints(kind, include_extras=True)
        except NameError as error:
            if not hasattr(kind, "__pydantic_fields__"):
                self.unknown.append(f"the hints of {kind.__name__} ({error})")
            return
        except TypeError as error:
            reason = f"the hints of {kind.__name__} are invalid ({error})"
            raise TypeError(f"{reason}; {_HIDDEN_TYPE_ADVICE}") from None
        self.fields[kind] = hints
        for name, hint in hints.items():
            self._visit(hint, f" in {kind.__name__}.{name}")
        for name, default, metadata in _declarations(kind):
            place = f" in {kind.__name__}.{name}"
            self._visit_default(default, place)
            self._visit_field_metadata(metadata, place)
        self._visit_generic_bases(kind)
        self._visit_extra_items(kind)

    def _visit_extra_items(self, kind: Any) -> None:
        """Visit the ``extra_items`` of a ``TypedDict``, which msgspec would drop."""
        for owner in (kind, *ancestry(kind)):
            hint = getattr(owner, "__extra_items__", NoExtraItems)
            if hint not in (NoExtraItems, Never, NoReturn):
                self._exceed_msgspec(f"the `extra_items` of {kind.__name__}; use a dict")
                self._visit(hint, f" in the `extra_items` of {kind.__name__}")

    def _visit_generic_bases(self, kind: Any) -> None:
        """Visit generic base classes, as in ``class A(Box[Id])``. Only msgspec applies their type
        arguments."""
        place = f" in a base of {kind.__name__}"
        bases = list(ancestry(kind))
        for base in bases:
            self._visit_type_defaults(base, place)
        for argument in (argument for base in bases for argument in get_args(base)):
            if isinstance(argument, TypeVar):
                continue
            before = self._constraints
            self._visit(argument, place)
            if self._constraints > before or is_pydantic_type(argument):
                findings = self._unenforced if self._in_model else self._for_msgspec
                findings.append(f"the type argument{place}")

    def _visit_default(self, default: Any, place: str) -> None:
        if is_field(default):
            self._need_pydantic(f"Field{place}")
            self._visit_metadata(default.metadata, place)
        elif is_declaration(default):
            self._unenforced.append(f"the default {type(default).__name__}{place}")

    def _visit_field_metadata(self, metadata: Mapping[Any, Any], place: str) -> None:
        for key, value in metadata.items():
            if str(key).lower().replace("_", "") in _CONSTRAINT_KEYS or is_declaration(value):
                self._unenforced.append(f"the metadata `{key}`{place}; use Annotated")
            elif isinstance(value, Mapping):
                self._visit_field_metadata(value, place)

    def _visit_metadata(self, metadata: Iterable[Any], place: str) -> None:
        items = list(metadata)
        shared = [item.meta for item in items if isinstance(item, SharedMeta)]
        for item in items:
            if isinstance(item, SharedMeta):
                self._constraints += 1
            elif not (isinstance(item, Meta) and item in shared):
                self._visit_item(item, place)

    def _visit_item(self, item: Any, place: str) -> None:
        kind = item if isinstance(item, type) else type(item)
        package = kind.__module__.partition(".")[0]
        finding = f"{kind.__name__}{place}"
        if isinstance(item, Meta):
            if any(getattr(item, name) is not None for name in _META_CONSTRAINTS):
                self._need_msgspec(finding)
                if self._in_model:
                    self._unenforced.append(f"{finding}; use Pydantic's Field in a model")
        elif kind.__module__.startswith("pydantic.v1"):
            self._unenforced.append(f"{finding}, which is of Pydantic 1; use Pydantic 2")
        elif is_field(item):
            self.has_pydantic = True
            self._visit_metadata(item.metadata, place)
        elif package == "pydantic" or hasattr(item, "__get_pydantic_core_schema__"):
            self._need_pydantic(finding)
            self.converts |= kind.__name__ in _CONVERTERS and not self._in_model
        elif (
            item is None
            or isinstance(item, str | int | float | Enum)
            or kind.__name__ in _DOCUMENTATION
            # This describes a column in SQL, not the value.
            or (package, kind.__name__) == ("sqlmodel", "FieldInfoMetadata")
        ):
            pass
        elif kind is not item and hasattr(item, "__is_annotated_types_grouped_metadata__"):
            self._visit_metadata(item, place)
        elif package != "annotated_types":
            self.unknown.append(finding)
        elif kind is not item and kind.__name__ in _ENFORCED_BY_PYDANTIC:
            self._need_pydantic(finding)
        else:
            self._unenforced.append(finding)

    def _need_pydantic(self, finding: str) -> None:
        self.has_pydantic = True
        self._constraints += 1
        if not self._in_model:
            self._for_pydantic.append(finding)

    def _need_msgspec(self, finding: str) -> None:
        # Inside a Pydantic model, nothing needs recording: Pydantic itself refuses a class that it
        # cannot decode.
        if not self._in_model:
            self._for_msgspec.append(finding)

    def _exceed_msgspec(self, finding: str) -> None:
        if not self._in_model:
            self._beyond_msgspec.append(finding)


def is_declaration(value: object) -> bool:
    """Whether a value describes a field or a constraint, and so is not meant as data."""
    kind = type(value)
    package = kind.__module__.partition(".")[0]
    return (
        isinstance(value, Meta | dataclasses.Field)
        or package in ("annotated_types", "marshmallow")
        or (package == "attr" and kind.__name__ == "_CountingAttr")
        or kind.__module__ in ("attr.validators", "pydantic.functional_validators")
        or any(base.__name__ in ("FieldInfo", "StringConstraints") for base in kind.__mro__)
    )


def _is_typed_collection(kind: type) -> bool:
    """Whether a class is a ``TypedDict`` or a ``NamedTuple``."""
    return hasattr(kind, "__required_keys__") or hasattr(kind, "_field_defaults")


def _declarations(kind: Any) -> list[tuple[str, Any, Mapping[Any, Any]]]:
    """Return the name, the default and the metadata of the fields of a class."""
    if issubclass(kind, Struct):
        return [(field.name, field.default, {}) for field in structs.fields(kind)]
    if hasattr(kind, "_field_defaults"):
        return [(name, default, {}) for name, default in kind._field_defaults.items()]
    fields: Any = getattr(kind, "__attrs_attrs__", ())
    if dataclasses.is_dataclass(kind):
        fields = dataclasses.fields(kind)
    return [(field.name, field.default, field.metadata) for field in fields]
