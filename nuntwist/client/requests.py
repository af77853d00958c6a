"""Keeps requests until they are answered, so that each write runs once and in order.

A request is queued until there is a connection. A write gets a sequence number when it is first
sent. If the connection is lost, all unanswered requests go back to the front of the queue, and the
next node recognises a retried write by its number (docs/reference/json.md, "Repeating a write").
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
"""The most writes in flight. A node keeps this many results per session for retries."""
REPEAT_SECONDS: Final = 1_800.0
"""How long a node is guaranteed to recognise a retried write, in seconds."""
MAX_WAITING: Final = 100_000
"""The most requests that may be queued or in flight."""

Reply: TypeAlias = Callable[[Any], object]
"""A callback that is called once, with a result or with an exception."""


class Kind(Enum):
    """What happens to a request whose answer is lost."""

    READ = auto()
    """The request changes nothing, so it is retried."""
    WRITE = auto()
    """The request is retried with its sequence number, so that it runs only once."""
    UNNUMBERED = auto()
    """The request cannot be retried safely, so it fails with ``OutcomeUnknown``."""
    OF_CONNECTION = auto()
    """The request applies only to its connection (a login, a watch), so it is silently dropped."""


@dataclass(slots=True, eq=False)
class Request:
    """One call of a method.

    :ivar reply: gets the result as a ``Body``, or a ``NuntwistError``.
    :ivar make_key: gives the parameter ``key`` when the request is first sent.
    :ivar once: the sequence number of a write; 0 until it is first sent.
    :ivar sent_at: when it was first sent; None if no node can have run it.
    :ivar id: the JSON-RPC id on the current connection; 0 while the request is queued.
    :ivar is_repeated: whether it is a write that may have been applied on an earlier connection.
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
        """The operations of a transaction, or else the request as one operation; each has an
        ``op``."""
        if self.method == "transaction":
            return [{"op": "set", **one} for one in self.params["operations"]]
        return [{**self.params, "op": self.method}]


class Requests:
    """The unanswered requests of a session.

    :param send: sends a message on the present connection.
    :param seconds: gives the wall time.
    :ivar message_limit: the node's maximum message size in bytes; None before the first login.
    """

    def __init__(self, send: Callable[[bytes], None], seconds: Callable[[], float]) -> None:
        self._send, self._seconds = send, seconds
        self.message_limit: int | None = None
        self._waiting: OrderedDict[Request, None] = OrderedDict()
        self._sent: dict[int, Request] = {}
        self._numbers: dict[int, None] = {}  # Sequence numbers in flight, ascending.
        self._last_id = self._last_number = 0

    def __iter__(self) -> Iterator[Request]:
        yield from self._sent.values()
        yield from self._waiting

    def add(self, request: Request) -> None:
        """Append a request to the queue, or fail it if the queue is full."""
        if len(self._waiting) + len(self._sent) < MAX_WAITING:
            self._waiting[request] = None
        else:
            request.reply(TooLarge(f"{MAX_WAITING} requests are already pending"))

    def ask(self, method: str, params: dict[str, Any], reply: Reply) -> None:
        """Send a request at once, on this connection only."""
        self._transmit(Request(method, params, Kind.OF_CONNECTION, reply), params)

    def send_waiting(self) -> None:
        """Send queued requests in order, until ``UNANSWERED`` writes are in flight.

        A node runs a write only if each earlier sequence number has run, or is at most the
        parameter ``answered``, up to which the client expects no more replies. A write that was
        sent and then withdrawn leaves a gap in the numbers, so the writes after the gap wait until
        those before it are answered.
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
        # An oversized message would make the node close the connection, at every retry.
        if self.message_limit is not None and len(text) > self.message_limit:
            request.reply(TooLarge(f"a request may have at most {self.message_limit} bytes"))
            return False
        request.id = self._last_id = number
        if request.sent_at is None:
            request.sent_at = self._seconds()
        self._sent[number] = request
        self._send(text)
        return True

    def take(self, number: int | None) -> Request | None:
        """Remove and return the request with an id; None if it was withdrawn."""
        request = self._sent.pop(number or 0, None)
        if request is not None:
            self._numbers.pop(request.once, None)
        return request

    def withdraw(self, request: Request) -> None:
        """Abandon a request. It gets no reply, and is not sent again."""
        self._waiting.pop(request, None)
        self.take(request.id)

    def not_done(self, number: int | None) -> None:
        """Record that a node has refused a request as unavailable, so that it is retried as a new
        request. This does not apply to a retried write, which may have run on an earlier
        connection."""
        request = self._sent.get(number or 0)
        if request is not None and not request.is_repeated:
            request.sent_at = None

    def lost(self, reason: str) -> None:
        """Requeue the requests of a lost connection, and fail those that cannot be retried."""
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
        # For a write that was already sent, ``error`` would wrongly imply that it was not applied.
        unknown = OutcomeUnknown(f"the write may have been done before the refusal: {error}")
        for request in failed:
            is_unknown = request.may_be_done and not isinstance(error, Closed)
            request.reply(unknown if is_unknown else error)
