"""Peers that announce the same version understand each other, whichever release they run."""

from enum import Enum
from typing import Any, NamedTuple

import pytest
from msgspec import Struct, defstruct, msgpack

from nuntwist.cluster.forwarding.requests import ClientIdentity, Forward
from nuntwist.cluster.peers.frames import _decoder
from nuntwist.model.access.policy import Principal
from tests.support.message_shapes import (
    COMMAND,
    PROTOCOLS,
    Protocol,
    breaking_changes,
    shapes_of,
)

each_protocol = pytest.mark.parametrize("protocol", PROTOCOLS, ids=lambda one: one.name)


@each_protocol
def test_the_message_shapes_match_those_pinned_for_the_version(protocol: Protocol) -> None:
    assert protocol.problem() is None
    assert protocol.current() == protocol.pinned(), f"record the change: {COMMAND}"


@each_protocol
def test_each_type_ignores_added_fields(protocol: Protocol) -> None:
    """``Epoch`` is the exception, because the file formats fix its two numbers."""
    layouts = {name: shape[0].split()[0] for name, shape in shapes_of(protocol.types).items()}
    assert {name for name, one in layouts.items() if one in ("tuple", "strict")} <= {"Epoch"}


def test_added_fields_are_ignored_at_each_level() -> None:
    sent = Forward(1, 2, 3, 3, ((ClientIdentity(7, Principal(b"ann")), b"call"),))
    newer = msgpack.decode(msgpack.encode(sent))
    identity = newer[5][0][0]
    for fields in (newer, identity, identity[1]):
        fields += [0.5, {"more": [b"x"]}]
    assert _decoder().decode(msgpack.encode(newer)) == sent


def struct(name: str, *fields: Any, **options: Any) -> type[Struct]:
    return defstruct(name, fields, **{"array_like": True, **options})


def outer(*fields: Any, **options: Any) -> list[type]:
    """Return a message type that contains, two levels down, a struct with these fields."""
    inner: Any = struct("Inner", *fields, **options)
    return [struct("Outer", ("items", list[inner | None]), tag=True)]


A, B = ("a", int), ("b", bytes, b"")


@pytest.mark.parametrize(
    ("new", "found"),
    [
        (outer(A, B), []),
        (outer(A, B, ("c", struct("Extra", A) | None, None)), []),
        (outer(A, ("c", int, 0), B), ["Inner has changed"]),
        (outer(A), ["Inner has changed"]),
        (outer(("a", str), B), ["Inner has changed"]),
        (outer(A, ("b", bytes, b"x")), ["Inner has changed"]),
        (outer(A, B, array_like=False), ["Inner has changed"]),
        (outer(A, B, forbid_unknown_fields=True), ["Inner has changed"]),
        ([*outer(A, B), struct("Other", tag=True)], ["Other is a new message"]),
        ([], ["Inner was removed", "Outer was removed"]),
    ],
)
def test_only_a_trailing_field_with_a_default_is_compatible(
    new: list[type], found: list[str]
) -> None:
    assert breaking_changes(shapes_of(outer(A, B)), shapes_of(new)) == found


def test_a_required_field_and_a_longer_tuple_or_enum_are_not_compatible() -> None:
    make_tuple: Any = NamedTuple
    make_enum: Any = Enum
    old = [*outer(A), make_tuple("Pair", [A]), make_enum("Kind", "X")]
    new = [*outer(A, ("b", int)), make_tuple("Pair", [A, ("b", int)]), make_enum("Kind", "X Y")]
    assert breaking_changes(shapes_of(old), shapes_of(new)) == [
        "Inner has a new field without a default",
        "Kind cannot be extended",
        "Pair cannot be extended",
    ]


@each_protocol
def test_a_breaking_change_can_be_pinned_only_with_a_higher_version(protocol: Protocol) -> None:
    changed = protocol._replace(types=protocol.types[1:])
    assert "raise VERSION" in (changed.problem() or "")
    assert changed._replace(version=protocol.version + 1).problem() is None
    assert "lower" in (protocol._replace(version=protocol.version - 1).problem() or "")
