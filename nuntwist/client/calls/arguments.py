"""Checks the arguments of the public calls against their annotations, before anything is sent.

Python does not check the names that ``**options`` collects, and msgspec would convert some wrong
types silently: it sends the key ``b"a"`` as ``"YQ=="``. The annotations are the only description of
what a call takes, so a type checker and the running program refuse the same calls.
"""

import inspect
import math
from annotationlib import Format
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache, wraps
from types import NoneType
from typing import (
    Any,
    Final,
    Literal,
    TypeAliasType,
    TypeVar,
    Union,
    cast,
    get_args,
    get_origin,
    get_type_hints,
)

from nuntwist.client.errors import WrongType
from nuntwist.client.values import decoder, plain_scalar

_SCALARS: Final = (str, int, float, bool, NoneType)


class _Parameter:
    """Checks the values of one parameter against its type annotation, which is analysed only
    once."""

    def __init__(self, name: str, hint: Any) -> None:
        self._name = name
        self._choices = _choices_of(hint)
        self._takes_all = object in self._choices or Any in self._choices
        self._scalars = {choice for choice in self._choices if choice in _SCALARS}
        if float in self._scalars:
            self._scalars.add(int)
        # The types whose values need no further check.
        self._plain_types = self._scalars - {float}
        if any(get_origin(choice) is Mapping for choice in self._choices):
            self._plain_types.add(dict)

    def take(self, value: object) -> object:
        """Check an argument, and return it. A NumPy scalar, or an instance of a subclass of
        ``str``, ``int`` or ``float``, is converted to the built-in type."""
        if self._takes_all or type(value) in self._plain_types:
            return value
        value = plain_scalar(value)
        if isinstance(value, float) and math.isnan(value):
            raise WrongType(f"`{self._name}` does not take NaN")
        if type(value) in self._scalars or any(_fits(value, choice) for choice in self._choices):
            return value
        # The message does not show the value, which may be a secret.
        wanted = " or ".join(map(_name_of, self._choices))
        raise WrongType(f"`{self._name}` takes {wanted}, not {_name_of(type(value))}")


def _choices_of(hint: Any) -> tuple[Any, ...]:
    """Return the members of a union, with aliases resolved. A type variable stands for anything."""
    if isinstance(hint, TypeAliasType):
        return _choices_of(hint.__value__)
    if get_origin(hint) is Union:
        return tuple(choice for member in get_args(hint) for choice in _choices_of(member))
    return (Any if isinstance(hint, TypeVar) else hint,)


def _fits(value: object, hint: Any) -> bool:
    kind = get_origin(hint) or hint
    if kind is Literal:
        return value in get_args(hint)
    if kind is type:
        return bool(decoder(value))
    # A string is iterable, but it is never meant as a list of its characters.
    if kind in _SCALARS or isinstance(value, str | bytes) or not isinstance(value, kind):
        return False
    return not (kind is Sequence and isinstance(value, Sequence)) or all(
        isinstance(item, get_args(hint)) for item in value
    )


def _name_of(hint: Any) -> str:
    if get_origin(hint) is Literal:
        return " or ".join(map(repr, get_args(hint)))
    if get_origin(hint) is Sequence:
        return f"a list of {_name_of(get_args(hint)[0])}"
    if get_origin(hint) is Iterable:
        return "a list or another iterable"
    return "None" if hint is NoneType else str(hint.__name__)


@cache
def _parameters(described: Any) -> dict[str, _Parameter]:
    """Return a checker for each parameter of a function, including the keywords that its
    ``**options`` accepts, or for each field of a ``TypedDict``."""
    # The result may name a type parameter of the method's class, which cannot be resolved here.
    hints = get_type_hints(described, format=Format.FORWARDREF)
    hints.pop("return", None)
    options = None
    if inspect.isfunction(described):
        options = inspect.getfullargspec(described, annotation_format=Format.FORWARDREF).varkw
    found = _parameters(get_args(hints.pop(options))[0]) if options else {}
    return {name: _Parameter(name, hint) for name, hint in hints.items()} | found


def check_fields(described: Any, given: Mapping[str, object], what: str) -> dict[str, object]:
    """Check named arguments against a function or a ``TypedDict``, and return them.

    :param what: names the function or the dictionary in an error.
    :raise TypeError: if a name is unknown.
    :raise WrongType: if a value has the wrong type.
    """
    known = _parameters(described)
    for name in given:
        if name not in known:
            raise TypeError(f"{what} has no option {name!r}; it takes {', '.join(known)}")
    return {name: known[name].take(value) for name, value in given.items()}


def check_value(name: str, hint: Any, value: object) -> object:
    """Check a part of an argument against an annotation, and return it.

    :raise WrongType: if it has the wrong type.
    """
    return _Parameter(name, hint).take(value)


def checked[Function: Callable[..., Any]](function: Function) -> Function:
    """Decorate a function so that each call checks its arguments against the type annotations. For
    the errors, see :func:`check_fields`."""
    # A signature would evaluate the annotations, which can wait until the first call.
    names = function.__code__.co_varnames[: function.__code__.co_argcount]
    what = function.__qualname__.removesuffix(".__init__") + "()"

    def call(*args: object, **kwargs: object) -> Any:
        known = _parameters(function)
        taken = list(args)
        for place, name in enumerate(names[: len(args)]):
            if name in known:
                taken[place] = known[name].take(args[place])
        return function(*taken, **(kwargs and check_fields(function, kwargs, what)))

    # A coroutine function must remain one, because ``unittest.mock`` and frameworks test for that.
    async def call_async(*args: object, **kwargs: object) -> Any:
        return await call(*args, **kwargs)

    wrapper = call_async if inspect.iscoroutinefunction(function) else call
    return cast(Function, wraps(function)(wrapper))


def checked_methods[Class: type](cls: Class) -> Class:
    """Apply :func:`checked` to each public method of a class."""
    for name, member in list(vars(cls).items()):
        if inspect.isfunction(member) and not name.startswith("_"):
            setattr(cls, name, checked(member))
    return cls
