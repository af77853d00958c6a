"""Describes the arguments and the results of functions as JSON Schemas."""

import dataclasses
from importlib import import_module
from typing import Any, get_args

from msgspec import Struct, UnsetType, json, structs

from nuntwist.client.values.hints import Survey
from nuntwist.client.values.models import Adapter, is_pydantic_type
from nuntwist.features.jobs.signatures.arguments import Arguments


def arguments_schema(arguments: Arguments) -> dict[str, Any]:
    """Return the schema of the object that a caller sends."""

    def describe(kind: type) -> dict[str, Any]:
        return _embedded(Adapter(kind).schema(), f"class-{id(kind)}")

    try:
        schema = json.schema(arguments.struct, schema_hook=describe)
    except TypeError:
        # Fall back to an empty schema. A schema includes the parameters' default values, and
        # msgspec raises TypeError for a default that it cannot encode.
        return {}
    properties = schema["$defs"][schema["$ref"].rpartition("/")[2]]["properties"]
    for name, adapter in arguments.adapters.items():
        properties[name] = _embedded(adapter.schema(), f"parameter-{id(adapter)}")
    return schema


def result_schema(hint: Any) -> dict[str, Any]:
    """Return the schema of a result as it is sent, or an empty one if it cannot be described."""

    def describe(kind: type) -> dict[str, Any]:
        if not is_pydantic_type(kind):
            return {"title": "unknown"}
        return _embedded(_dumped_schema(kind), f"class-{id(kind)}")

    survey = Survey(hint)
    if survey.uses_pydantic:
        return _dumped_schema(hint)
    try:
        schema = json.schema(hint, schema_hook=describe)
    except TypeError:
        return {}
    for definition in schema.get("$defs", {}).values():
        _require_sent_fields(definition, survey)
    return schema


def _embedded(schema: dict[str, Any], name: str) -> dict[str, Any]:
    """Add an ``$id`` to a schema, so that its ``$ref`` references still resolve within it after it
    is embedded in another schema."""
    return {"$id": name, **schema}


def _require_sent_fields(definition: dict[str, Any], survey: Survey) -> None:
    """Mark the fields that have a default as required, because the encoder always writes them."""
    title = definition.get("title", "").partition("[")[0]
    # Classes of different modules can have the same name. Require only the fields that all of them
    # send.
    sent = [
        _sent_fields(kind, hints) for kind, hints in survey.fields.items() if kind.__name__ == title
    ]
    required = definition.get("required", [])
    if sent and "properties" in definition:
        definition["required"] = [
            name
            for name in definition["properties"]
            if name in required or all(name in names for names in sent)
        ]


def _sent_fields(kind: type, hints: dict[str, Any]) -> set[str]:
    names = {name for name, hint in hints.items() if UnsetType not in get_args(hint)}
    if issubclass(kind, Struct):
        if kind.__struct_config__.omit_defaults:
            return set()
        return {field.encode_name for field in structs.fields(kind) if field.name in names}
    if hasattr(kind, "__attrs_attrs__"):
        return {name for name in names if not name.startswith("_")}
    return names if dataclasses.is_dataclass(kind) else set()


def _dumped_schema(hint: Any) -> dict[str, Any]:
    """Return the schema of what Pydantic writes for a type."""
    try:
        adapter = Adapter(hint)
    except TypeError:
        return {}
    base: Any = import_module("pydantic.json_schema").GenerateJsonSchema

    class Generator(base):  # type: ignore[misc]  # Pydantic is imported only when it is needed.
        def field_is_required(self, field: Any, total: bool) -> bool:
            if field["type"] == "typed-dict-field":
                return bool(super().field_is_required(field, total))
            return field.get("serialization_exclude_if") is None

        def model_fields_schema(self, schema: Any) -> Any:
            return super().model_fields_schema({**schema, "computed_fields": []})

        def dataclass_args_schema(self, schema: Any) -> Any:
            return super().dataclass_args_schema({**schema, "computed_fields": []})

    return adapter.schema(mode="serialization", by_alias=True, schema_generator=Generator)
