"""Records the operations of clients, with their responses and their order.

A client creates an :class:`Operation` before it sends a command, and closes it with the response::

    history = History()
    write = history.call(client=1, kind=SET, key=b"k", value=b"1")
    connection.send(write.command())
    history.close(write, connection.received())

An operation without a response, or with the response "outcome unknown", may take effect at any time
after the call, or never. A refused operation has had no effect, and is not checked.

Events are ordered by the calls of ``call`` and ``close``, so even events at the same simulated time
have an order. If several processes record, they all use one monotonic clock (``order``), and
:func:`merge` joins their histories. A response and a call with the same time then count as
concurrent.
"""

import json
import math
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Any, Final, NamedTuple, override

SET: Final = "set"
SET_SAFE: Final = "set-safe"
GET: Final = "get"
GET_SAFE: Final = "get-safe"
INCREMENT: Final = "increment"
REMOVE: Final = "remove"

KINDS: Final = (SET, SET_SAFE, GET, GET_SAFE, INCREMENT, REMOVE)
READS: Final = (GET, GET_SAFE)

REFUSALS: Final = (
    "no primary",
    "not primary",
    "storage unavailable",
    "this node takes no part",
    "not enough replicas",
    "writes are not committed in time",
    "the primary cannot write its log",
    "the engine is not available",
    "the engine refuses writes",
    "permission denied",
    "no db selected",
)
"""The prefixes of the errors which guarantee that nothing has changed."""
READ_REFUSALS: Final = ("unavailable: ", "this node has not caught up")
"""The prefixes of further errors that a read may get: it depends on a write that cannot be
committed, a full sync has interrupted it, or its node is behind."""

_EMPTY: Final = "<Empty>"


class Response(NamedTuple):
    """The response to an operation.

    :ivar word: ``ok``, ``value``, ``value-version``, ``conflict`` or ``not numeric``.
    :ivar value: the value that was read; None for no value.
    :ivar version: the version that was read.
    """

    word: str
    value: bytes | None = None
    version: int = 0


DONE: Final = Response("ok")
CONFLICT: Final = Response("conflict")
NOT_NUMERIC: Final = Response("not numeric")


class Fate(StrEnum):
    """The outcome of an operation."""

    OPEN = "not answered"
    ANSWERED = "answered"
    UNKNOWN = "outcome unknown"
    REFUSED = "refused"


@dataclass(slots=True, eq=False)
class Operation:
    """One command of one client.

    :ivar kind: one of :data:`KINDS`.
    :ivar value: the value to set.
    :ivar amount: the version of set-safe, or the amount of increment.
    :ivar called: when it was sent, in the order of the history.
    :ivar closed: when its outcome was known; infinite before that.
    :ivar response: the response, if there was one.
    """

    client: int
    kind: str
    key: bytes
    value: bytes
    amount: int
    called: float
    closed: float = math.inf
    fate: Fate = Fate.OPEN
    response: Response | None = None

    def command(self) -> str:
        """The text of the command."""
        key = self.key.decode()
        if self.kind == SET:
            return f"set {key} {self.value.decode()}"
        if self.kind == SET_SAFE:
            return f"set-safe {key} {self.amount} {self.value.decode()}"
        if self.kind == INCREMENT:
            return f"increment {key} {self.amount}"
        return f"{self.kind} {key}"

    @override
    def __str__(self) -> str:
        if self.response is None:
            output = self.fate.value
        else:
            output = self.response.word
            if output in ("value", "value-version"):
                value = self.response.value
                output = _EMPTY if value is None else value.decode("utf-8", "replace")
                if self.response.word == "value-version":
                    output += f" at version {self.response.version}"
        interval = f"{self.called:g} to {self.closed:g}"
        return f"client {self.client}, {interval}: {self.command()} -> {output}"


class History:
    """The operations of some clients.

    :param order: returns timestamps that never decrease; by default a counter.
    :ivar operations: all operations, in the order of their calls.
    """

    def __init__(self, order: Callable[[], float] | None = None) -> None:
        # The counter uses ``range`` because histories are pickled to be sent between processes, and
        # Python cannot pickle ``itertools.count``.
        self._order: Callable[[], float] = order or iter(range(1, 1 << 62)).__next__
        self.operations: list[Operation] = []

    def call(
        self, client: int, kind: str, key: bytes, value: bytes = b"", amount: int = 0
    ) -> Operation:
        """Record an operation before it is sent.

        :raise ValueError: the kind is unknown.
        """
        if kind not in KINDS:
            raise ValueError(f"{kind} is no kind of operation")
        operation = Operation(client, kind, key, value, amount, self._order())
        self.operations.append(operation)
        return operation

    def close(self, operation: Operation, text: str) -> None:
        """Record the response to an operation, from the whole text that a TCP client receives.

        :raise ValueError: the text is not a valid response to this kind of operation.
        """
        response = read_response(operation.kind, text)
        if isinstance(response, Fate):
            self.close_without(operation, response)
        else:
            self.close_with(operation, response)

    def close_with(self, operation: Operation, response: Response) -> None:
        """Record a parsed response."""
        operation.response = response
        self.close_without(operation, Fate.ANSWERED)

    def close_without(self, operation: Operation, fate: Fate) -> None:
        """Record the outcome of an operation without storing a response."""
        if operation.fate is not Fate.OPEN:
            raise ValueError(f"answered twice: {operation}")
        operation.fate, operation.closed = fate, self._order()

    def by_key(self) -> dict[bytes, list[Operation]]:
        """The operations to check, for each key, in the order of their calls.

        Refused operations and reads without a response are left out, because they have no effect.
        """
        keys: dict[bytes, list[Operation]] = {}
        for operation in self.operations:
            if operation.fate is Fate.REFUSED:
                continue
            if operation.fate is not Fate.ANSWERED and operation.kind in READS:
                continue
            keys.setdefault(operation.key, []).append(operation)
        return keys

    def to_lines(self) -> str:
        """The history as text: a JSON object for each operation."""
        lines = (
            json.dumps(asdict(operation), default=bytes.decode) for operation in self.operations
        )
        return "".join(f"{line}\n" for line in lines)


def from_lines(text: str) -> History:
    """Read the text of :meth:`History.to_lines`.

    :raise ValueError: the text has another format.
    """
    history = History()
    for line in text.splitlines():
        try:
            history.operations.append(_operation(json.loads(line)))
        except (KeyError, TypeError, AttributeError) as error:
            raise ValueError(f"no operation: {line[:80]}") from error
    return history


def merge(histories: Iterable[History]) -> History:
    """Join histories that were recorded with the same clock."""
    merged = History()
    found = [operation for history in histories for operation in history.operations]
    merged.operations = sorted(found, key=lambda operation: operation.called)
    return merged


def read_response(kind: str, text: str) -> Response | Fate:
    """Parse the response to one command of a TCP client.

    :raise ValueError: the text is not a valid response to this kind of operation.
    """
    message, _, closing = text.rpartition("\n")[0].rpartition("\n")
    if closing == "ok ":
        if not message:
            return DONE
        word, _, value = message.partition(" ")
        version = "0"
        if word == "value-version":
            version, _, value = value.partition(" ")
        if word in ("value", "value-version"):
            return Response(word, None if value == _EMPTY else value.encode(), int(version))
    elif closing.startswith("error "):
        output = closing.removeprefix("error ").strip()
        if output == "Invalid version!":
            return CONFLICT
        if output == "Key is not numeric":
            return NOT_NUMERIC
        if output.startswith("outcome unknown"):
            return Fate.UNKNOWN
        if output.startswith(REFUSALS) or (
            kind.startswith("get") and output.startswith(READ_REFUSALS)
        ):
            return Fate.REFUSED
    raise ValueError(f"{kind} was answered {text!r}")


def _operation(fields: dict[str, Any]) -> Operation:
    if fields["response"] is not None:
        word, value, version = fields["response"]
        fields["response"] = Response(word, None if value is None else value.encode(), version)
    fields.update(key=fields["key"].encode(), value=fields["value"].encode())
    return Operation(**{**fields, "fate": Fate(fields["fate"])})
