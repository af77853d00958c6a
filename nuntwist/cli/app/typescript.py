"""Translates JSON Schema into TypeScript. What it cannot express becomes ``unknown``."""

import json
from collections.abc import Iterable
from typing import Any, Final

from nuntwist.model.access.rules.schemas import Expansion

_SCALARS: Final = {"integer": "number"}
"""The scalar types that have another name in TypeScript."""


def type_of(schema: Any) -> str:
    """Return the TypeScript type of the values that a valid JSON Schema allows."""
    return _Translator(schema).translate(schema)


def property_name(name: str) -> str:
    """Return the name of a property, quoted if it is not an identifier."""
    return name if name.isascii() and name.isidentifier() else json.dumps(name)


def object_of(members: Iterable[str]) -> str:
    """Return an object type with the given members, such as ``name: string``."""
    # Give an empty object an index signature, because TypeScript's {} would allow every value
    # except null and undefined.
    return f"{{ {'; '.join(members) or '[name: string]: never'} }}"


def union(types: Iterable[str]) -> str:
    """Return the type of the values that have any of the given types."""
    return " | ".join(dict.fromkeys(types)) or "never"


def intersection(types: Iterable[str]) -> str:
    """Return the type of the values that have all of the given types."""
    known = [text for text in types if text != "unknown"]
    if len(known) > 1:
        known = [f"({text})" if "|" in text else text for text in known]
    return " & ".join(known) or "unknown"


class _Translator:
    """Translates the subschemas of one schema, and follows the references between them."""

    def __init__(self, root: Any) -> None:
        self._references = Expansion(root if isinstance(root, dict) else {})
        self._following: set[int] = set()

    def translate(self, schema: Any) -> str:
        if not isinstance(schema, dict):
            return "never" if schema is False else "unknown"
        if "const" in schema:
            return json.dumps(schema["const"])
        if "enum" in schema:
            return union(map(json.dumps, schema["enum"]))
        parts = [self.translate(part) for part in schema.get("allOf", ())]
        parts += [
            union(map(self.translate, schema[keyword]))
            for keyword in ("anyOf", "oneOf")
            if keyword in schema
        ]
        # Do not follow a reference that is already being followed. A function's type hints can be
        # recursive, which an inline TypeScript type cannot express.
        if "$ref" in schema and id(schema) not in self._following:
            self._following.add(id(schema))
            parts.append(self.translate(self._references.target(schema)))
            self._following.remove(id(schema))
        if kinds := schema.get("type", "object" if "properties" in schema else None):
            kinds = [kinds] if isinstance(kinds, str) else kinds
            has_parts = intersection(parts) != "unknown"
            parts.append(union(self._of_kind(kind, schema, has_parts) for kind in kinds))
        return intersection(parts)

    def _of_kind(self, kind: str, schema: dict[str, Any], has_parts: bool) -> str:
        if kind == "object":
            return self._object(schema, has_parts)
        if kind == "array":
            return self._array(schema)
        return _SCALARS.get(kind, kind)

    def _object(self, schema: dict[str, Any], has_parts: bool) -> str:
        """Translate the schema of an object. ``has_parts`` is whether the schema also has
        subschemas (``allOf``, ``anyOf``, ``oneOf`` or ``$ref``), which may declare more fields."""
        required = schema.get("required", ())
        declared = schema.get("properties", {})
        members = [
            f"{property_name(name)}{'' if name in required else '?'}: {self.translate(field)}"
            for name, field in (dict.fromkeys(required, True) | declared).items()
        ]
        additional = schema.get("additionalProperties", not declared and not has_parts)
        others = [*schema.get("patternProperties", {}).values(), additional]
        if others := [self.translate(other) for other in others if other is not False]:
            # Use ``unknown`` if there are declared fields, because TypeScript requires those to
            # match the index signature too.
            members.append(f"[name: string]: {'unknown' if members else union(others)}")
        return "object" if has_parts and not members else object_of(members)

    def _array(self, schema: dict[str, Any]) -> str:
        leading = schema.get("prefixItems", ())
        rest = schema.get("items", True)
        if isinstance(rest, list):
            # This is how drafts before 2020-12 describe a tuple.
            leading = rest
            rest = schema.get("additionalItems", True)
        array = f"Array<{self.translate(rest)}>"
        if not leading:
            return array
        items = [
            text if index < schema.get("minItems", 0) else f"({text})?"
            for index, text in enumerate(map(self.translate, leading))
        ]
        if rest is not False and schema.get("maxItems") != len(leading):
            items.append(f"...{array}")
        return f"[{', '.join(items)}]"
