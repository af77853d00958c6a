"""A call of an operation, and what an operation declares about itself."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import IntFlag
from typing import Any, Final, TypeVar

from msgspec import Struct

from nuntwist.access.policy import Action
from nuntwist.errors import Error
from nuntwist.protocol.calls.requests import Numbering

_Handler = TypeVar("_Handler", bound=Callable[..., Any])


class Needs(IntFlag):
    """What a session must have done before an operation."""

    NOTHING = 0
    ADMIN = 1
    """It has given the credentials of the node."""
    DATABASE = 2
    """It has selected a database."""
    ADMIN_OR_DATABASE = 4
    """It has done one of the two."""


@dataclass(frozen=True, slots=True)
class Operation:
    """Something that a client can do. The dispatcher enforces all that is declared here.

    :ivar run: takes the session and the arguments of a call. It returns the result or an Error, or
        a Deferred of one if the operation ``waits``. It may raise CommandError instead.
    :ivar right: the right that is checked on the first argument, a key or a pattern. Operations
        that write keys declare none, because the writer checks each key.
    :ivar reads: whether its answer depends on the replicated state, so that the read concern of a
        session applies unless the operation ``writes``. It is true by default, because a forgotten
        declaration must not give stale answers. Only operations about the connection or about this
        node set it to False.
    :ivar writes: whether it can change data. A secondary forwards it then, unless it ``is_local``.
    :ivar waits: whether it may wait (for a hash, a disk) or changes the session. It is in no batch
        with other operations then.
    :ivar is_local: whether it uses something that only this node has, such as a running restore.
    :ivar only_reports: whether it has ``writes`` only in order to be forwarded to the primary. A
        full log does not refuse it.
    """

    run: Callable[..., Any]
    needs: Needs = Needs.NOTHING
    right: Action | None = None
    writes: bool = False
    waits: bool = False
    is_local: bool = False
    only_reports: bool = False
    reads: bool = True


def operation(
    needs: Needs, right: Action | None = None, **properties: bool
) -> Callable[[_Handler], _Handler]:
    """Declare a method as the operation of its name; the arguments are those of Operation."""

    def declare(handler: _Handler) -> _Handler:
        vars(handler)["operation"] = Operation(handler, needs, right, **properties)
        return handler

    return declare


INVALID: Final = "invalid"
"""The operation of input that could not be parsed; it only gives the error of its call."""


class Call(Struct, gc=False):
    """One request of a client, whatever its dialect.

    :ivar operation: the name of the operation.
    :ivar arguments: its arguments, without the session.
    :ivar name: of the command or method, for the counters and the audit log.
    :ivar encode: lays out the result for the dialect, given the result and the arguments; None if
        the result has no content.
    :ivar words: the arguments as a classic command has them, for the audit log.
    :ivar id: of a JSON-RPC request, as text; None if it gets no answer.
    :ivar numbering: makes a write run once and in order; None for a write without a number.
    :ivar error: why the call is refused, if its input was wrong.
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
