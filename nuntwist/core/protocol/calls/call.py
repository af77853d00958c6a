"""A call of an operation, and what an operation declares about itself."""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import IntFlag
from typing import Any, Final

from msgspec import Struct

from nuntwist.core.protocol.calls.requests import Numbering, Transaction
from nuntwist.errors import Error
from nuntwist.model.access.policy import Action


class Needs(IntFlag):
    """How a session must have logged in before it may call an operation."""

    NOTHING = 0
    ADMIN = 1
    """The session has logged in with the admin's credentials."""
    DATABASE = 2
    """The session has selected a database."""
    ADMIN_OR_DATABASE = 4
    """The session is an admin's, or has selected a database."""


@dataclass(frozen=True, slots=True)
class DeclaredOperation:
    """Something that a client can do. The dispatcher enforces all that is declared here.

    :ivar run: takes the session and the arguments of a call. It returns the result or an Error, or
        a Deferred of one if the operation ``waits``. It may raise CommandError instead.
    :ivar right: the permission that is checked on the first argument, a key or a pattern.
        Operations that write keys declare none, because ``Writer`` checks each written key.
    :ivar reads: whether its response depends on the replicated state, so that the read concern of a
        session applies unless the operation ``writes``. It is true by default, because a forgotten
        declaration must not cause stale reads. Only operations about the connection or about this
        node set it to False, and ``publish``, which calls ``Output.depend_on`` itself.
    :ivar writes: whether it can change data. A secondary forwards such an operation to the primary.
    :ivar waits: whether it may block (on password hashing or disk I/O) or changes the session
        itself. Such an operation runs alone, outside a batch.
    :ivar only_reports: whether it changes nothing that clients see, and declares ``writes`` only to
        be forwarded to the primary. It still runs when the log is full.
    :ivar sets_index: whether a read itself calls ``Output.depend_on`` with the log entries that its
        response reveals, if any. Its response then need not wait for unrelated entries, which
        matters when commits have stalled.
    :ivar awaits_log: whether the response is held until clients may see every log entry so far.
        This is false only for an operation that declares ``reads=False``, or ``sets_index`` without
        ``writes``. So a forgotten declaration cannot reveal a write that may still be lost.
    """

    run: Callable[..., Any]
    needs: Needs = Needs.NOTHING
    right: Action | None = None
    writes: bool = False
    waits: bool = False
    only_reports: bool = False
    reads: bool = True
    sets_index: bool = False
    awaits_log: bool = field(init=False)

    def __post_init__(self) -> None:
        # This is a stored attribute, because a property would add a function call to every request.
        object.__setattr__(self, "awaits_log", self.reads and (self.writes or not self.sets_index))


def operation[Handler: Callable[..., Any]](
    needs: Needs, right: Action | None = None, **properties: bool
) -> Callable[[Handler], Handler]:
    """Return a decorator that declares a method as the operation of the same name. The arguments
    are fields of :class:`DeclaredOperation`."""

    def declare(handler: Handler) -> Handler:
        vars(handler)["operation"] = DeclaredOperation(handler, needs, right, **properties)
        return handler

    return declare


INVALID: Final = "invalid"
"""The operation name for input that could not be parsed. Running it returns ``Call.error``."""


class Call(Struct, gc=False):
    """One request of a client, whatever its dialect.

    :ivar operation: the name of the operation.
    :ivar arguments: its arguments, without the session.
    :ivar name: the name of the command or method, for metrics and the audit log.
    :ivar encode: encodes the result in the caller's dialect, given the result and the arguments;
        None if the result has no content.
    :ivar words: the arguments in the form of a classic command, for the audit log.
    :ivar id: the id of a JSON-RPC request, as JSON text; None if no response is expected.
    :ivar numbering: the sequence number that makes a write idempotent and ordered, if it has one.
    :ivar error: the error to respond with, if the input was invalid.
    :ivar as_admin: whether only an admin may make this call, whatever the operation needs.
    """

    operation: str
    arguments: tuple[Any, ...] = ()
    name: str = INVALID
    encode: Callable[..., Any] | None = None
    words: tuple[bytes | int, ...] = ()
    id: bytes | None = None
    numbering: Numbering | None = None
    error: Error | None = None
    as_admin: bool = False

    def subject(self, index: int | None) -> object:
        """Return what an error of this call is about: its first argument, or the write of a
        transaction that has the error's ``index``."""
        first = self.arguments[0] if self.arguments else None
        if not isinstance(first, Transaction) or index is None:
            return first
        # The index can be out of range: a retry gets the saved response of the first attempt, even
        # if it carries different writes.
        return first.writes[index] if index < len(first.writes) else None
