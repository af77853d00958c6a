"""Keeps a bug in the client's bookkeeping, such as that of ephemeral keys and watches, from losing
a response. The caller of a write that has run would otherwise get a timeout, and run it again.

The JavaScript client has the same functions, in nuntwist/web/errors.js.
"""

import inspect
import logging
from collections.abc import Callable
from functools import wraps

_logger = logging.getLogger(__name__)


def guarded[**Params, Result](
    function: Callable[Params, Result],
) -> Callable[Params, Result | None]:
    """Decorate a function so that it logs an exception and returns None, instead of raising."""

    @wraps(function)
    def call(*args: Params.args, **kwargs: Params.kwargs) -> Result | None:
        try:
            return function(*args, **kwargs)
        except Exception:
            _logger.exception("internal error in %s", function.__qualname__)
            return None

    return call


def guard_methods[Part](part: Part) -> Part:
    """Apply :func:`guarded` to each method of an object, and return the object. That includes the
    private methods, because some of them receive responses."""
    for name, member in vars(type(part)).items():
        if inspect.isfunction(member) and not name.startswith("__"):
            setattr(part, name, guarded(getattr(part, name)))
    return part
