"""The exceptions of the client: one for each kind of error that a node can return."""

from typing import Any, ClassVar, Final


class NuntwistError(Exception):
    """The base class of all errors of the client. ``str()`` returns a readable message.

    :ivar kind: the stable name of the error, as in the JSON dialect.
    :ivar data: the details that the node has sent with the message, such as the ``index`` of the
        operation for which a transaction was refused, or the fields that a function, a validator
        or a command has passed to ``Refused``.
    :ivar is_refused: in a job or a route, whether the cause is a ``Refused``, and not a mistake
        such as the misspelt name of a function.
    """

    kind: ClassVar[str] = "internal"
    is_refused = False

    def __init__(self, message: str, data: dict[str, Any] | None = None) -> None:
        super().__init__(message)
        self.data = data or {}


class Invalid(NuntwistError):
    """The request is malformed, or a value does not have the requested type."""

    kind = "invalid"


class WrongType(Invalid, TypeError):
    """An argument has a type that the call does not take. Nothing was sent."""


class NotJSON(WrongType, ValueError):
    """A value cannot be represented in JSON. Code that catches the errors of ``json.dumps`` catches
    this one too."""


class Unauthorized(NuntwistError):
    """The token is wrong or has expired."""

    kind = "unauthorized"


class Forbidden(NuntwistError):
    """The user does not have permission for the requested operation."""

    kind = "forbidden"


class NotFound(NuntwistError):
    """There is no such key or database."""

    kind = "not_found"


class Conflict(NuntwistError):
    """A precondition of a write has failed. ``data`` may have the current ``version`` and
    ``value``."""

    kind = "conflict"


class TooLarge(NuntwistError):
    """A limit or a quota is reached."""

    kind = "too_large"


class RateLimited(NuntwistError):
    """A rate limit is exceeded; try again later."""

    kind = "rate_limited"


class Internal(NuntwistError):
    """A function or a plugin has failed or run too long, or the node has a bug. The server log has
    the traceback. A write may have been applied."""


class Unavailable(NuntwistError):
    """The request was not executed, and may succeed later."""

    kind = "unavailable"


class OutcomeUnknown(NuntwistError):
    """The write may or may not have been applied.

    No majority has confirmed it in time, the node no longer has its response or its session, the
    next login was refused, or the response to ``publish`` or ``command`` was lost.
    """

    kind = "outcome_unknown"


class Timeout(Unavailable, TimeoutError):
    """The call has timed out, and nothing has changed."""


class WriteTimeout(OutcomeUnknown, TimeoutError):
    """A write has timed out after it was sent, so it may have been applied."""


class Closed(NuntwistError):
    """The database or the watch was closed. A write that was already sent may still be applied."""

    kind = "closed"


TEMPORARY: Final = (Unavailable, RateLimited, OutcomeUnknown, Internal)
"""The errors that are caused by the state of a node and not by the request, so that a later attempt
may succeed."""
_REFUSALS: Final = (Invalid, Unauthorized, Forbidden, NotFound, Conflict, TooLarge)
_BY_KIND: Final = {error_class.kind: error_class for error_class in (*_REFUSALS, *TEMPORARY)}


def error_of(message: str, data: dict[str, Any]) -> NuntwistError:
    """Create the exception for an error that a node has returned."""
    return _BY_KIND.get(str(data.get("kind")), NuntwistError)(message, data)
