"""Sets and removes the nested fields that the node writes, such as ``author.uid``.

The functions work on JSON text, and decode only the objects on a path, so numbers lose no digits.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec import Raw, json

from nuntwist.model.json_values import raw_fields


def _opened(holder: dict[str, Any], name: str) -> dict[str, Any] | None:
    """Replace the raw JSON in ``holder[name]`` with a dictionary, and return that dictionary; None
    if the field is not a JSON object."""
    field = holder[name]
    if isinstance(field, Raw) and bytes(memoryview(field)[:1]) == b"{":
        field = holder[name] = raw_fields(field)
    return field if isinstance(field, dict) else None


def with_paths(text: bytes, values: Mapping[str, object]) -> bytes:
    """Set fields of a JSON object by their dotted paths, and create the objects on the way. A path
    that leads through anything other than an object is skipped."""
    fields: dict[str, Any] = raw_fields(text)
    for path, value in values.items():
        *parents, last = path.split(".")
        holder = fields
        for name in parents:
            holder.setdefault(name, {})
            if (inner := _opened(holder, name)) is None:
                break
            holder = inner
        else:
            holder[last] = value
    return json.encode(fields)


def without_paths(text: bytes, paths: Iterable[str]) -> bytes:
    """Return the text of a JSON object without the fields at the given dotted paths. If nothing is
    removed, the original text is returned."""
    fields = raw_fields(text)
    return json.encode(fields) if remove_paths(fields, paths) else text


def remove_paths(fields: dict[str, Any], paths: Iterable[str]) -> bool:
    """Remove the fields at the given dotted paths, and return whether anything was removed. Parent
    objects that are left empty are removed too, because the server may have created them only to
    hold those fields."""
    return sum(_remove(fields, path) for path in paths) > 0


def _remove(holder: dict[str, Any], path: str) -> bool:
    name, _, rest = path.partition(".")
    if name not in holder:
        return False
    if rest:
        inner = _opened(holder, name)
        if inner is None:
            return False
        is_removed = _remove(inner, rest)
        if inner:
            return is_removed
    del holder[name]
    return True


def first_non_object(value: object, paths: Iterable[str]) -> str | None:
    """Find what prevents setting fields at the given dotted paths: a parent that is not an object.
    Return the JSON Pointer of the first such parent; None if all fields can be set."""
    for path in paths:
        part = value
        pointer = ""
        for name in path.split("."):
            if not isinstance(part, dict):
                return pointer
            part = part.get(name, {})
            pointer += "/" + name.replace("~", "~0").replace("/", "~1")
    return None
