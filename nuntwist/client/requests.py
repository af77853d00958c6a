"""Keeps requests until they are answered, so that each write runs once and in order.

A request waits until the connection takes it. A write gets its number when it is first sent. If the
connection is lost, all unanswered requests go back to the front of the queue, and the next node
recognises a repeated write by its number (docs/reference/json.md, "Repeating a write").
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Final, TypeAlias

from msgspec import json

from nuntwist.client.errors import Closed, Invalid, NuntwistError, OutcomeUnknown, TooLarge

UNANSWERED: Final = 64
"""Writes whose answers a node keeps; so many may be on their way."""
REPEAT_SECONDS: Final = 1_800.0
"""How long a node is sure to know which writes were done."""
MOST_WAITING: Final = 100_000
"""Requests that may wait for their answer."""

Reply: TypeAlias = Callable[[Any], object]
"""Is called once, with a result or with an exception."""


class Kind(Enum):
    """What happens to a request whose answer is lost."""

    READ = auto()
    """It changes nothing, so it is sent again."""
    WRITE = auto()
    """It is sent again with its number."""
    UNNUMBERED = auto()
    """It cannot be repeated safely, so it fails."""
    OF_CONNECTION = auto()
    """It means nothing on another connection, so it is dropped without a reply."""


@dataclass(slots=True, eq=False)
class Request:
    """One call of a method.

    :ivar reply: gets the result as a ``Body``, or a ``NuntwistError``.
    :ivar make_key: gives the parameter ``key`` when the request is first sent.
    :ivar once: the number of a write; 0 until it is first sent.
    :ivar sent_at: when it was first sent; None if no node can have run it.
    :ivar id: its id on the present connection; 0 while it waits.
    :ivar is_repeated: whether it is a write that may have been done on an earlier connection.
    """

    method: str
    params: dict[str, Any]
    kind: Kind
    reply: Reply
    make_key: Callable[[], str] | None = None
    once: int = 0
    sent_at: float | None = None
    id: int = 0
    is_repeated: bool = False

    @property
    def may_be_done(self) -> bool:
        """Whether it may have changed something."""
        return self.sent_at is not None and self.kind is not Kind.READ

    @property
    def operations(self) -> list[dict[str, Any]]:
        """Its operations, each with an ``op``; a request that is no transaction has one."""
        if self.method == "transaction":
            return [{"op": "set", **one} for one in self.params["operations"]]
        return [{**self.params, "op": self.method}]


class Requests:
    """The unanswered requests of a session.

    :param send: sends a message on the present connection.
    :param seconds: gives the wall time.
    :ivar message_limit: bytes that a message may have; None until a node has told it.
    """

    def __init__(self, send: Callable[[bytes], None], seconds: Callable[[], float]) -> None:
        self._send, self._seconds = send, seconds
        self.message_limit: int | None = None
        self._waiting: OrderedDict[Request, None] = OrderedDict()
        self._sent: dict[int, Request] = {}
        self._numbers: dict[int, None] = {}  # Those of the writes in _sent, ascending.
        self._last_id = self._last_number = 0

    def __iter__(self) -> Iterator[Request]:
        yield from self._sent.values()
        yield from self._waiting

    def add(self, request: Request) -> None:
        """Queue a request behind all others."""
        if len(self._waiting) + len(self._sent) < MOST_WAITING:
            self._waiting[request] = None
        else:
            request.reply(TooLarge(f"{MOST_WAITING} requests wait for their answers already"))

    def ask(self, method: str, params: dict[str, Any], reply: Reply) -> None:
        """Send a request at once, on this connection only."""
        self._transmit(Request(method, params, Kind.OF_CONNECTION, reply), params)

    def send_waiting(self) -> None:
        """Send the waiting requests, in order, as far as a node takes them.

        A node runs a write only if each earlier number is done or covered by ``answered``. A write
        that was sent and then given up leaves a gap, so the writes behind it wait until those
        before it are answered.
        """
        while self._waiting:
            request, numbers = next(iter(self._waiting)), self._numbers
            if request.kind is not Kind.WRITE:
                del self._waiting[request]
                self._transmit(request, request.params)
                continue
            once = request.once or self._last_number + 1
            first = next(iter(numbers), once)
            if numbers and (once - 1 not in numbers or once >= first + UNANSWERED):
                return
            del self._waiting[request]
            self._send_write(request, once, first - 1)

    def _send_write(self, request: Request, once: int, answered: int) -> None:
        if request.sent_at is not None and request.sent_at < self._seconds() - REPEAT_SECONDS:
            why = "the write may have been done: the connection was lost for too long"
            request.reply(OutcomeUnknown(why))
            return
        if request.make_key is not None and not request.once:
            request.params["key"] = request.make_key()
        again = request.is_repeated = request.sent_at is not None
        params = {**request.params, "once": once, "answered": answered, "again": again}
        if self._transmit(request, params):
            request.once, self._last_number = once, max(once, self._last_number)
            self._numbers[once] = None

    def _transmit(self, request: Request, params: dict[str, Any]) -> bool:
        """Send a request, or else fail it; return whether it was sent."""
        number = self._last_id + 1
        message = {"jsonrpc": "2.0", "id": number, "method": request.method, "params": params}
        try:
            text = json.encode(message)
        except (TypeError, ValueError) as error:
            request.reply(Invalid(f"the request is not JSON: {error}"))
            return False
        # The node would close the connection, and so would each node that got it again.
        if self.message_limit is not None and len(text) > self.message_limit:
            request.reply(TooLarge(f"a request may have {self.message_limit} bytes"))
            return False
        request.id = self._last_id = number
        if request.sent_at is None:
            request.sent_at = self._seconds()
        self._sent[number] = request
        self._send(text)
        return True

    def take(self, number: int | None) -> Request | None:
        """Remove and return the request with an id; None if it was given up."""
        request = self._sent.pop(number or 0, None)
        if request is not None:
            self._numbers.pop(request.once, None)
        return request

    def withdraw(self, request: Request) -> None:
        """Give a request up. It gets no reply, and is not sent again."""
        self._waiting.pop(request, None)
        self.take(request.id)

    def not_done(self, number: int | None) -> None:
        """Note that a node has refused a request as unavailable, so it is sent again as a new
        one. A repeated write may still have been done on an earlier connection."""
        request = self._sent.get(number or 0)
        if request is not None and not request.is_repeated:
            request.sent_at = None

    def lost(self, reason: str) -> None:
        """Queue the requests of a lost connection again, as far as they can be repeated."""
        sent, self._sent, self._numbers = self._sent, {}, {}
        unknown = []
        for request in reversed(sent.values()):
            request.id = 0
            if request.kind is Kind.UNNUMBERED and request.may_be_done:
                unknown.append(request)
            elif request.kind is not Kind.OF_CONNECTION:
                self._waiting[request] = None
                self._waiting.move_to_end(request, last=False)
        for request in unknown:
            request.reply(OutcomeUnknown(f"the {request.method} may have been done: {reason}"))

    def fail(self, error: NuntwistError) -> None:
        """Fail all requests, because there will be no further connection."""
        failed = [one for one in self if one.kind is not Kind.OF_CONNECTION]
        self._waiting, self._sent, self._numbers = OrderedDict(), {}, {}
        # A refusal would tell the caller that its write was not done.
        unknown = OutcomeUnknown(f"the write may have been done before the refusal: {error}")
        for request in failed:
            is_unknown = request.may_be_done and not isinstance(error, Closed)
            request.reply(unknown if is_unknown else error)
