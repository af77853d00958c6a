"""Reports fields that are lost because a type lacks them; see :mod:`nuntwist.client.mistakes`."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

from msgspec import MsgspecError, Raw

from nuntwist.client import mistakes
from nuntwist.client.bookkeeping import guarded
from nuntwist.client.values import decode, decode_exactly
from nuntwist.client.values.conversion import FieldPath, unknown_fields

MAX_KEYS: Final = 10_000
"""How many incomplete reads are remembered. Beyond that, the record starts again."""
MAX_NAMED: Final = 5
"""How many fields a report names."""


def report_unknown_arguments(function: str, text: bytes, arguments: dict[str, Any]) -> None:
    """Report the fields within the JSON text of arguments that their decoded values lack."""
    with suppress(MsgspecError, RecursionError):
        paths = set(unknown_fields(decode_exactly(text), arguments, unless_chosen=True))
        if paths:
            mistakes.report(
                f"{function} ignores {_named(paths)} in its arguments: correct the caller, or"
                " declare the field in the argument's type"
            )


class TypedReads:
    """Notices when a connection or a call reads a part of a value, and sets the key to that part.

    The verdict needs the value that is stored afterwards, because the node keeps some fields by
    itself, such as the owner and the file.
    """

    def __init__(self) -> None:
        self._read: dict[str, tuple[type, set[FieldPath]]] = {}
        self._written: dict[str, set[FieldPath]] = {}

    def decode(self, key: str, text: Raw, kind: Any) -> Any:
        """Decode the value of a key, and remember the fields that ``kind`` lacks.

        :raise Invalid: if the value does not have that type.
        """
        value = decode(key, text, kind)
        if kind is not None and mistakes.is_enabled():
            self._read.pop(key, None)
            if len(self._read) + len(self._written) >= MAX_KEYS:
                self._read.clear()
                self._written.clear()
            with suppress(MsgspecError, RecursionError):
                if paths := set(unknown_fields(decode_exactly(text), value)):
                    self._read[key] = type(value), paths
        return value

    @guarded
    def note_set(self, key: str, value: object) -> None:
        """Record that a key is being set to a value."""
        kind, paths = self._read.pop(key, (None, None))
        if paths and type(value) is kind:
            self._written[key] = paths

    def suspects(self) -> list[str]:
        """Return the keys that may have lost fields, and are waiting for :meth:`verify`."""
        return list(self._written)

    @guarded
    def verify(self, key: str, stored: bytes) -> None:
        """Report the fields that a key has lost.

        :param stored: the key's JSON text after the write; empty if it is unknown.
        """
        unread = self._written.pop(key, set())
        with suppress(MsgspecError, RecursionError):
            present = set(_paths(decode_exactly(stored), ()))
            # The removal of a whole object is deliberate.
            objects = {path[:-1] for path in present}
            if lost := [path for path in unread - present if path[:-1] in objects]:
                mistakes.report(
                    f"`set` has removed {_named(lost)} from {key!r}, which was read with a `type`"
                    " that lacks them: use `merge` or a client's `update`, or declare the fields"
                )


def _paths(value: object, path: FieldPath) -> Iterator[FieldPath]:
    if isinstance(value, list):
        for item in value:
            yield from _paths(item, path)
    elif isinstance(value, dict):
        for name, item in value.items():
            yield (*path, name)
            yield from _paths(item, (*path, name))


def _named(paths: Iterable[FieldPath]) -> str:
    names = sorted(".".join(path) for path in paths)
    return ", ".join(f"{name!r:.80}" for name in names[:MAX_NAMED])
