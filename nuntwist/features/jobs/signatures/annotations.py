"""Reads the signature and the type hints of an application's function.

Only the hints that the node applies are evaluated. The others, such as that of ``context``, may use
names that only type checkers import.
"""

import inspect
from annotationlib import Format, get_annotations
from collections.abc import Callable, Collection
from typing import Any, get_type_hints


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return the signature of a function, even if one of its hints cannot be evaluated."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def hints_of(function: Callable[..., Any], names: Collection[str]) -> dict[str, Any]:
    """Evaluate some hints of a function. A name without a hint is omitted from the result.

    :param names: parameters, or ``return``.
    :raise TypeError: if one of these hints uses an undefined name.
    """

    def selection() -> None: ...

    declared = get_annotations(function, format=Format.FORWARDREF)
    selection.__annotations__ = {name: declared[name] for name in names if name in declared}
    selection.__type_params__ = getattr(function, "__type_params__", ())
    namespace = getattr(inspect.unwrap(function), "__globals__", {})
    try:
        return get_type_hints(selection, namespace, include_extras=True)
    except NameError as error:
        raise TypeError(
            f"a type hint of {function.__name__} cannot be checked: {error}; define or import it"
            " above the function, and not under TYPE_CHECKING"
        ) from None
