"""The OpenAPI description of a node's routes.

``openapi.json`` has the routes of keys and events. Each method of the registry that REST takes is
added to them, so the description has the commands of the node's plugins too.
"""

from __future__ import annotations

from collections.abc import Mapping
from importlib.resources import files
from typing import Any, Final

from msgspec import Raw, json, structs

from nuntwist.dialects.jsonrpc.methods import Change, Method
from nuntwist.operations.write_kinds import KINDS
from nuntwist.operations.writer import MOST_WRITES

OPENAPI: Final = b"/v1/openapi.json"
OPENAPI_HEADERS: Final = (
    (b"content-type", b"application/json"),
    (b"cache-control", b"no-cache"),
    (b"access-control-allow-origin", b"*"),
    (b"cross-origin-resource-policy", b"cross-origin"),
)
_LEFT_OUT: Final = ("op", "once", "answered", "again", "ephemeral", "renew")
"""The path names the kind of a write. The other parameters need a named session, and a request has
none."""
_RESULTS: Final[dict[str, Any]] = {
    "version": {"type": ["string", "null"]},
    "values": {"type": "array", "items": {"type": ["integer", "null"]}},
}
"""The members of results that have a type; any other is any JSON value."""
_PROBLEM: Final = {"$ref": "#/components/responses/Problem"}


def describe(methods: Mapping[str, Method]) -> bytes:
    """Return the description as JSON.

    :param methods: all methods of the node, by name.
    """
    document = json.decode(files(__package__).joinpath("openapi.json").read_bytes())
    paths = document["paths"]
    for name, method in methods.items():
        if method.over_http:
            paths[f"/v1/db/{{db}}/{name}"] = {"post": _operation(name, method)}
    for path in paths.values():
        for verb in path.keys() - {"parameters"}:
            path[verb]["responses"] |= dict.fromkeys(("4XX", "503", "504"), _PROBLEM)
        path.setdefault("parameters", []).append({"$ref": "#/components/parameters/db"})
    change = document["components"]["schemas"]["Operation"] = _parameters(Change, ["key"])
    change["properties"]["op"] = {"enum": list(KINDS), "default": "set"}
    return json.encode(document)


def _operation(name: str, method: Method) -> dict[str, Any]:
    members = method.gives.split()
    result = {
        "type": "object",
        "required": _required(method.gives),
        "properties": {one.strip("[]"): _RESULTS.get(one.strip("[]"), {}) for one in members},
    }
    body = _parameters(method.params, _required(method.takes))
    return {
        "operationId": name,
        "summary": method.help,
        "requestBody": {"required": True, "content": {"application/json": {"schema": body}}},
        "responses": {
            "200": {"description": "Done.", "content": {"application/json": {"schema": result}}}
        },
    }


def _required(names: str) -> list[str]:
    return [name for name in names.split() if not name.startswith("[")]


def _parameters(params: Any, required: list[str]) -> dict[str, Any]:
    """Return the schema of a struct of parameters."""
    properties: dict[str, Any] = {}
    for field in structs.fields(params):
        if field.type == list[Change]:
            operation = {"$ref": "#/components/schemas/Operation"}
            properties[field.name] = {"type": "array", "items": operation, "maxItems": MOST_WRITES}
        elif field.name == "key":
            properties[field.name] = {"$ref": "#/components/schemas/Key"}
        elif field.name not in _LEFT_OUT:
            properties[field.name] = {} if field.type is Raw else json.schema(field.type)
    return {
        "type": "object",
        "required": required,
        "properties": properties,
        "additionalProperties": False,
    }
