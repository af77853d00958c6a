"""Records the format of the messages between nodes and between linked sites, so that tests can
detect incompatible changes.

A *shape* is what a receiver relies on: the layout of a type, and the names, types and defaults of
its fields. ``python -m tests.support.message_shapes`` rewrites the files in
``tests/recorded/format_versions``. It refuses a change that would break a peer of the same version.
"""

import json
import sys
from collections.abc import Iterable
from enum import Enum
from pathlib import Path
from typing import Any, NamedTuple

from msgspec import NODEFAULT, inspect, structs

from nuntwist.cluster.forwarding.requests import _SentCall
from nuntwist.cluster.peers import handshake
from nuntwist.cluster.peers.frames import PeerMessage
from nuntwist.features.links import messages as links
from nuntwist.server import replicas

assert replicas, "it imports all that nodes send each other"

type Shapes = dict[str, list[str]]
"""Maps each type's name to its layout, followed by its fields or enum values."""

COMMAND = "python -m tests.support.message_shapes"
_FOLDER = Path(__file__).parents[1] / "recorded/format_versions"
_EXTENSIBLE = ("array", "map")
"""The encodings of a struct to which fields can be added, because older receivers ignore extra
fields."""


class Protocol(NamedTuple):
    """A protocol: the module that defines its ``VERSION``, that version, and its message types."""

    name: str
    module: str
    version: int
    types: tuple[type, ...]

    @property
    def path(self) -> Path:
        return _FOLDER / f"messages-between-{self.name}.json"

    def current(self) -> dict[str, Any]:
        return {"version": self.version, "shapes": shapes_of(self.types)}

    def pinned(self) -> dict[str, Any]:
        return dict(json.loads(self.path.read_text()))

    def problem(self) -> str | None:
        """Return why the current message formats must not replace the recorded ones, or None if
        they may. An incompatible change requires a higher ``VERSION``."""
        pinned = self.pinned()
        if self.version > pinned["version"]:
            return None
        if self.version < pinned["version"]:
            return f"VERSION in {self.module} is lower than the pinned version"
        found = breaking_changes(pinned["shapes"], shapes_of(self.types))
        return f"raise VERSION in {self.module}, because {'; '.join(found)}" if found else None


PROTOCOLS = (
    Protocol(
        "nodes", handshake.__name__, handshake.VERSION, (*PeerMessage.__subclasses__(), _SentCall)
    ),
    Protocol("sites", links.__name__, links.VERSION, (links.SiteHello, links.Start, links.Chunk)),
)


def shapes_of(types: Iterable[type]) -> Shapes:
    """Return the shape (the encoding and the fields) of each given type, and of all types nested in
    them."""
    shapes: Shapes = {}
    names: dict[type, str] = {}

    def describe(info: Any) -> str:
        if not hasattr(info, "cls"):
            parts = [part(name, value) for name, value in structs.asdict(info).items()]
            kind = type(info).__name__.removesuffix("Type").lower()
            return f"{kind}[{', '.join(filter(None, parts))}]".removesuffix("[]")
        if info.cls not in names:
            name = names[info.cls] = info.cls.__name__
            assert name not in shapes, f"two types are called {name}"
            shapes[name] = []
            shapes[name] = [_layout(info), *members(info)]
        return names[info.cls]

    def part(name: str, value: Any) -> str:
        if isinstance(value, inspect.Type):
            return describe(value)
        if isinstance(value, tuple):
            return ", ".join(part(name, one) for one in value)
        return "" if value is None else f"{name} {value!r}"

    def members(info: Any) -> list[str]:
        if isinstance(info, inspect.EnumType):
            return sorted(repr(cl.value) for cl in info.cls)
        return [
            f"{field.encode_name}: {describe(field.type)}{_default(field)}" for field in info.fields
        ]

    for one in types:
        describe(inspect.type_info(one))
    return dict(sorted(shapes.items()))


def _layout(info: Any) -> str:
    if isinstance(info, inspect.EnumType):
        return "enum"
    if not isinstance(info, inspect.StructType):
        return "tuple"
    layout = "array" if info.array_like else "map"
    strictness = "strict " if info.forbid_unknown_fields else ""
    return strictness + layout + ("" if info.tag is None else f" tagged {info.tag}")


def _default(field: inspect.Field) -> str:
    if field.required:
        return ""
    value = field.default_factory() if field.default is NODEFAULT else field.default
    return f" = {value.value if isinstance(value, Enum) else value!r}"


def breaking_changes(old: Shapes, new: Shapes) -> list[str]:
    """List the changes that would make old and new peers incompatible."""
    found = [f"{name} was removed" for name in sorted(old.keys() - new.keys())]
    for name, shape in new.items():
        if name not in old:
            # A new type without a tag is not a message, but only the type of a field. That field is
            # checked with the type that contains it.
            if " tagged " in shape[0]:
                found.append(f"{name} is a new message")
            continue
        retained, added = shape[: len(old[name])], shape[len(old[name]) :]
        if retained != old[name]:
            found.append(f"{name} has changed")
        elif added and not shape[0].startswith(_EXTENSIBLE):
            found.append(f"{name} cannot be extended")
        elif not all(" = " in field for field in added):
            found.append(f"{name} has a new field without a default")
    return found


def main() -> None:
    for protocol in PROTOCOLS:
        if protocol.path.exists() and (problem := protocol.problem()):
            sys.exit(problem)
        protocol.path.write_text(json.dumps(protocol.current(), indent=2) + "\n")


if __name__ == "__main__":
    main()
