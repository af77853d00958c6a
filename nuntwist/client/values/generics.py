"""Resolves type aliases, type variables and generic base classes in type hints."""

from collections.abc import Iterator
from types import get_original_bases
from typing import Any, TypeVar, get_args, get_origin


def unaliased(hint: Any) -> Any:
    """Return what a hint stands for, if it is the alias of a ``type`` statement."""
    origin = get_origin(hint) or hint
    return unaliased(substituted(origin.__value__, hint)) if is_alias(origin) else hint


def substituted(hint: Any, owner: Any) -> Any:
    """Replace the type variables in a hint with the arguments of its generic owner, such as
    ``Box[Decimal]``, or with those that the owner gives to its bases."""
    origin = get_origin(owner) or owner
    for base in getattr(origin, "__orig_bases__", getattr(origin, "__bases__", ())):
        hint = substituted(hint, base)
    arguments = dict(zip(getattr(origin, "__parameters__", ()), get_args(owner), strict=False))
    variables = getattr(hint, "__parameters__", ()) if get_origin(hint) else ()
    if variables:
        return hint[tuple(arguments.get(variable, variable) for variable in variables)]
    return arguments.get(hint, hint) if isinstance(hint, TypeVar) else hint


def is_alias(hint: Any) -> bool:
    """Whether a hint is the alias of a ``type`` statement."""
    # typing_extensions has its own class of that name.
    return type(hint).__name__ == "TypeAliasType"


def ancestry(kind: type) -> Iterator[Any]:
    """Yield the bases of a class as they were written, and theirs. A ``TypedDict`` has its bases
    only here, and not in ``__mro__``."""
    for base in get_original_bases(kind):
        yield base
        if isinstance(parent := get_origin(base) or base, type):
            yield from ancestry(parent)
