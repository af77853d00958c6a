"""The OpenAPI description of a node's routes.

``openapi.json`` describes the routes for keys and events. Every registered method that is available
over REST is added, including the commands of plugins. The query parameters are generated from
``QueryParams``.
"""

from collections.abc import Mapping
from importlib.resources import files
from types import NoneType
from typing import Any, Final, Union, get_args, get_origin

from msgspec import Raw, json, structs

from nuntwist.core.operations.writes.write_kinds import KINDS
from nuntwist.core.protocol.calls.requests import MAX_WRITES
from nuntwist.core.protocol.jsonrpc.methods import Method
from nuntwist.core.protocol.jsonrpc.parameters import Change, Numbered
from nuntwist.core.protocol.jsonrpc.queries import QueryParams

OPENAPI: Final = b"/v1/openapi.json"
OPENAPI_HEADERS: Final = (
    (b"content-type", b"application/json"),
    (b"cache-control", b"no-cache"),
    (b"access-control-allow-origin", b"*"),
    (b"cross-origin-resource-policy", b"cross-origin"),
)
_LEFT_OUT: Final = ("op", *Numbered.__struct_fields__, "ephemeral", "renew")
"""The request parameters that are omitted from the OpenAPI document. ``op`` is given by the URL
path; the others need a session that outlives one HTTP request."""
_RESULTS: Final[dict[str, Any]] = {
    "version": {"type": ["string", "null"]},
    "values": {"type": "array", "items": {"type": ["integer", "null"]}},
    "removed": {"type": ["integer", "null"]},
    "position": {"type": "string"},
    "url": {"type": "string"},
    "chunk_bytes": {"type": "integer"},
    "expires": {"type": ["number", "null"]},
    "ephemeral": {"type": "boolean"},
    "file": {"type": "object"},
    "more": {"type": "boolean"},
}
"""The schemas of result fields; a field that is not listed may be any JSON value."""
_BOUND: Final = "With order_by it is parsed as JSON, or else as a string. Otherwise it is a key."
_QUERY: Final = {
    "limit": "The maximum number of keys: 1,000 by default; at most 10,000, or 1,000 if live.",
    "reverse": "Sort in descending order.",
    "after": "The field next of the previous response.",
    "order_by": "A field of the values, such as votes or author.name; . for the value itself.",
    "from": f"The lowest value, inclusive. {_BOUND}",
    "to": f"The highest value, inclusive. {_BOUND}",
    "equal": f"The exact value to match. {_BOUND}",
    "count": "Return the number of keys instead of the keys.",
    "shallow": "Return only keys without a further /, and group deeper keys into prefixes.",
    "where": 'A JSON object of up to 4 fields with the values they must have: {"status": "open"}.'
    " A field such as tags[] is an array that must contain the value.",
}
"""What each parameter of a query means."""
_PROBLEM: Final = {"$ref": "#/components/responses/Problem"}
_CONDITIONS: Final = [{"$ref": f"#/components/parameters/{name}"} for name in ("match", "absent")]
_LONG_HEAD: Final = {
    "description": "The request exceeds 16 KiB of headers, 100 headers or 100 query parameters.",
    "content": {"text/plain": {"schema": {"type": "string"}}},
}


def describe(methods: Mapping[str, Method]) -> bytes:
    """Return the description as JSON.

    :param methods: all methods of the node, by name.
    """
    document = json.decode(files(__package__).joinpath("openapi.json").read_bytes())
    paths = document["paths"]
    for route in ("keys", "events"):
        paths[f"/v1/db/{{db}}/{route}"]["get"]["parameters"] += _query_parameters()
    for name, method in methods.items():
        if method.over_http:
            paths[f"/v1/db/{{db}}/{name}"] = {"post": _operation(name, method)}
    for path in paths.values():
        for verb in path.keys() - {"parameters"}:
            path[verb]["responses"] |= dict.fromkeys(("4XX", "503", "504"), _PROBLEM)
            path[verb]["responses"]["431"] = _LONG_HEAD
        path.setdefault("parameters", []).append({"$ref": "#/components/parameters/db"})
    change = document["components"]["schemas"]["Operation"] = _parameters(Change, ["key"])
    change["properties"]["op"] = {"enum": list(KINDS), "default": "set"}
    return json.encode(document)


def _query_parameters() -> list[dict[str, Any]]:
    """Describe the parameters of a query, except the pattern, whose name varies by route."""
    return [
        {
            "name": field.encode_name,
            "in": "query",
            "required": False,
            "description": _QUERY[field.encode_name],
            "schema": json.schema(_type_in_address(field)),
        }
        for field in structs.fields(QueryParams)
        if field.name != "pattern"
    ]


def _type_in_address(field: structs.FieldInfo) -> Any:
    """Return the type that a parameter has in a URL's query string. There, a JSON value is just a
    string, and no parameter can be null."""
    if field.name == "where":
        return str
    if get_origin(field.type) is Union:
        return next(member for member in get_args(field.type) if member is not NoneType)
    # Describe the cursor ``after`` as a plain string without its maximum length, because the size
    # limit for request headers is reached first.
    return str if field.type is Raw or field.name == "after" else field.type


def _operation(name: str, method: Method) -> dict[str, Any]:
    fields = method.gives.split()
    result = {
        "type": "object",
        "required": _required(method.gives),
        "properties": {field.strip("[]"): _RESULTS.get(field.strip("[]"), {}) for field in fields},
    }
    body = _parameters(method.params, _required(method.takes))
    for unused in method.unused:
        body["properties"].pop(unused, None)
    if "pattern" in body["properties"]:
        del body["required"]
        body["oneOf"] = [{"required": ["key"]}, {"required": ["pattern"]}]
    return {
        "operationId": name,
        "summary": method.help,
        "parameters": _CONDITIONS if name in KINDS else [],
        "requestBody": {"required": True, "content": {"application/json": {"schema": body}}},
        "responses": {
            "200": {"description": "Success.", "content": {"application/json": {"schema": result}}}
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
            properties[field.name] = {"type": "array", "items": operation, "maxItems": MAX_WRITES}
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
