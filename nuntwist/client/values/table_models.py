"""Validates the SQLModel classes that have ``table=True``.

Pydantic builds such a model by calling its constructor, which checks nothing: it accepts missing
fields and values of any type. The validators of enclosing models are compiled already, so a changed
schema would not reach a nested model. The constructor is therefore wrapped. The wrapper validates
only while nuntwist decodes a value, so the application's own use of the class is unchanged.
"""

import sys
from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from functools import wraps
from importlib import import_module
from typing import Any, Final

DECODING: Final = ContextVar[Mapping[str, bool] | None]("decoding", default=None)
"""The options of the validation in progress; None while no value is being decoded."""


def validate_tables_in(schema: object) -> None:
    """Make the table models in a core schema of Pydantic validate while ``DECODING`` is set."""
    if "sqlmodel" not in sys.modules:
        return
    for model in _model_schemas(schema, set()):
        kind = model["cls"]
        if kind.model_config.get("table") and getattr(kind.__init__, "validates", None) is not kind:
            _wrap_constructor(kind)


def load_fields(model: Any) -> None:
    """Read each field of a table model. After a commit, SQLAlchemy reloads a field only when it is
    read, and Pydantic would silently omit it from a dump."""
    if hasattr(type(model), "__table__"):
        for name in type(model).model_fields:
            getattr(model, name)


def _model_schemas(part: object, visited: set[int]) -> Iterator[dict[str, Any]]:
    if not isinstance(part, dict | list | tuple) or id(part) in visited:
        return
    visited.add(id(part))
    if isinstance(part, dict) and part.get("type") == "model" and "cls" in part:
        yield part
    for item in part.values() if isinstance(part, dict) else part:
        yield from _model_schemas(item, visited)


def _fields_validator(kind: Any) -> Any:
    """Return a validator for the fields of a model, which builds no instance."""
    core = import_module("pydantic_core")
    kind.model_rebuild()
    schema = kind.__pydantic_core_schema__
    model = next(part for part in _model_schemas(schema, set()) if part["cls"] is kind)
    fields = core.core_schema.definitions_schema(model["schema"], schema.get("definitions", []))
    return core.SchemaValidator(fields, model.get("config"))


def _wrap_constructor(kind: Any) -> None:
    original = kind.__init__
    validator = _fields_validator(kind)

    @wraps(original)
    def construct(model: Any, /, *args: Any, **data: Any) -> None:
        options = DECODING.get()
        # SQLModel's own ``model_validate`` first builds an empty instance, and validates it later.
        is_complete = sys.modules["sqlmodel.main"].finish_init.get()
        if options is None or not is_complete or type(model) is not kind:
            original(model, *args, **data)
            return
        fields, extras, fields_set = validator.validate_python(data, **options)
        # Pass only the fields, so that a caller cannot set a relationship.
        original(model, *args, **fields)
        object.__setattr__(model, "__pydantic_extra__", extras)
        object.__setattr__(model, "__pydantic_fields_set__", fields_set)

    vars(construct)["validates"] = kind
    type.__setattr__(kind, "__init__", construct)
