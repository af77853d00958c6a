"""Keeps requests until they have a response, so that each write runs once and in order.

A request is queued until there is a connection. A write gets a sequence number when it is first
sent. If the connection is lost, the requests in flight go back to the front of the queue, and the
next node recognises a retried write by its number (docs/reference/json.md, "Repeating a write").

Writes that have waited for a connection are a *backlog*, and reach the node in a burst. If a rate
limit refuses one of them for a short time, it goes back to the queue with its number, and the
writes pause. Requests that need not be ordered with the writes, such as reads, are still sent
during the pause.

A *combined* request is a transaction that stands for independent writes, its *parts*. If it is
refused, the parts take its place in the queue, so that each gets its own outcome. Nothing may
overtake them, so the queue waits while a combined request is in flight. A visitor sends only the
parts, because the access rules judge a visitor's transaction as a whole. So does a client whose
login has returned ``single_writes``.

A pending request is in one :class:`RequestState`, which changes as follows::

    from                 to              when
    QUEUED               SENT, RESENT    its turn has come (_send_in_order)
    QUEUED               SENT, EARLY     it may skip a pause (_send_during_pause)
    SENT, RESENT, EARLY  QUEUED          a rate limit has refused it (postpone)
    SENT, EARLY          QUEUED          it is forbidden in a pause (postpone_forbidden)
    SENT, RESENT, EARLY  QUEUED          an outage has begun (hold)
    SENT, RESENT, EARLY  QUEUED          the connection is lost (lost)

The JavaScript client has the same states, in nuntwist/web/requests.js, but combines no requests.
"""

import re
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from itertools import chain, takewhile
from typing import Any, Final

from msgspec import json

from nuntwist.client.errors import (
    TEMPORARY,
    Closed,
    Invalid,
    NuntwistError,
    OutcomeUnknown,
    TooLarge,
)
from nuntwist.client.values import Body
from nuntwist.client.write_kinds import write_kind_of

RETRY_BYTES: Final = 128
"""The room that a combined request leaves for the parameters that its retry would add."""
MAX_IN_FLIGHT: Final = 64
"""The maximum number of writes in flight. A node stores this many results per session, so that it
can respond to a retried write without running it again."""
REPEAT_SECONDS: Final = 1_800.0
"""How long a node is guaranteed to recognise a retried write, in seconds. A later retry states its
age, from which the node decides whether the write may have run."""
MAX_WAITING: Final = 100_000
"""The maximum number of requests that may be queued or in flight."""
_SETS_CONCERN: Final = re.compile(" *(write|read)-concern +[a-z]")

type Reply = Callable[[Any], object]
"""A callback that is called once, with a result or with an exception."""


def concern_of(command: object) -> str | None:
    """Return ``write`` or ``read`` if a classic command sets that concern; otherwise None."""
    found = _SETS_CONCERN.match(command) if isinstance(command, str) else None
    return found[1] if found else None


def is_transaction_refusal(outcome: Body | NuntwistError | None) -> bool:
    """Whether a response shows that a transaction was refused because of its contents."""
    if not isinstance(outcome, NuntwistError):
        return False
    return "index" in outcome.data or not isinstance(outcome, TEMPORARY)


class RequestKind(Enum):
    """The kind of a request, which determines what happens if its response is lost."""

    READ = auto()
    """The request changes nothing, so it is retried."""
    WRITE = auto()
    """The request is retried with its sequence number, so that it runs only once."""
    UNNUMBERED = auto()
    """The request cannot be retried safely, so it fails with ``OutcomeUnknown``."""
    OF_CONNECTION = auto()
    """The request applies only to its connection (a login, a watch), so it is silently dropped."""


class RequestState(Enum):
    """The state of a pending request: whether it is in flight, and whether an earlier attempt to
    send it may have been executed."""

    QUEUED = auto()
    """No attempt is in flight. If ``sent_at`` is set, an earlier attempt may have run."""
    SENT = auto()
    """An attempt is in flight. If it is a write, no earlier attempt can have run."""
    RESENT = auto()
    """A numbered write is in flight, and an earlier attempt may have run. So a refusal does not
    prove that the write was not applied, and ``sent_at`` stays set."""
    EARLY = auto()
    """A write of an ephemeral key is in flight without a sequence number, ahead of the writes that
    wait for a rate limit. No earlier attempt can have run. The write keeps its place in the queue,
    so if the wait ends before its response arrives, it blocks the requests behind it."""


@dataclass(slots=True, eq=False)
class PendingRequest:
    """One call of a method.

    :ivar reply: receives the result as a ``Body``, or a ``NuntwistError``.
    :ivar make_key: returns the parameter ``key`` when the request is first sent.
    :ivar is_backlog: whether the request was queued while offline, or is behind a write that was.
    :ivar make_parts: for a combined request, returns a request for each of its operations. If it is
        called, those requests get the outcomes, and ``reply`` gets none.
    :ivar is_in_renewal: whether it is a retried merge whose patch is also in the renewal of an
        ephemeral key on this connection.
    :ivar parts: the requests that have replaced it.
    :ivar place: its position among all requests of the session.
    :ivar id: the JSON-RPC id of the attempt in flight; 0 while the request is queued.
    :ivar once: the sequence number of a write; 0 until it is assigned, and then constant.
    :ivar sent_at: when it was first sent; None if no attempt can have run.
    :ivar retry_token: the connection's retry token at the time ``sent_at``.
    :ivar is_held: whether the node has refused it during an outage, so that it waits for the end.
    :ivar has_skipped: whether it is a read or a write whose attempt in flight is ahead of the
        paused writes.
    :ivar refusal: the error of such an attempt, while the request waits to be repeated.
    """

    method: str
    params: dict[str, Any]
    kind: RequestKind
    reply: Reply
    make_key: Callable[[], str] | None = None
    is_backlog: bool = False
    make_parts: Callable[[], list[PendingRequest]] | None = None
    is_in_renewal: bool = False

    # Only ``Requests`` changes the following fields.
    state: RequestState = RequestState.QUEUED
    parts: Sequence[PendingRequest] = ()
    place: int = 0
    id: int = 0
    once: int = 0
    sent_at: float | None = None
    retry_token: str = ""
    is_held: bool = False
    has_skipped: bool = False
    refusal: NuntwistError | None = None

    @property
    def may_be_done(self) -> bool:
        """Whether the request may already have changed data: it was sent, and is not a read."""
        if self.parts:
            return any(part.may_be_done for part in self.parts)
        return self.sent_at is not None and self.kind is not RequestKind.READ

    @property
    def may_skip_pause(self) -> bool:
        """Whether the request may be sent while the writes wait for a rate limit. This is true for
        a read, for a ``publish``, and for an unconditional write of an ephemeral key that has not
        been sent before."""
        if self.kind is not RequestKind.WRITE:
            return self.kind is RequestKind.READ or self.method == "publish"
        if self.once or self.may_be_done or self.make_key:
            return False
        return self._is_presence_write

    @property
    def _is_presence_write(self) -> bool:
        """Whether it is an unconditional write of an ephemeral key. Such a write is idempotent, so
        it is safe without a sequence number."""
        kind = write_kind_of(self.method)
        return (
            kind.argument is not None
            and not kind.accumulates
            and bool(self.params.get("ephemeral"))
            and not self.has_condition
        )

    @property
    def has_condition(self) -> bool:
        """Whether any of its operations depends on the version or the existence of a key."""
        return any("if_version" in write or "if_exists" in write for write in self.operations)

    @property
    def operations(self) -> list[dict[str, Any]]:
        """The operations of a transaction, or else the request as one operation; each has an
        ``op``."""
        if self.method == "transaction":
            return [{"op": "set", **operation} for operation in self.params["operations"]]
        return [{**self.params, "op": self.method}]


class Requests:
    """The pending requests of a session.

    :param send: sends a message on the present connection.
    :param seconds: the clock for the age of a retried write, which must not be underestimated.
    :ivar message_limit: the node's maximum message size in bytes; None before the first login.
    :ivar is_visitor: whether the latest login was that of a visitor under access rules.
    :ivar may_combine: whether that login allows combined requests.
    :ivar retry_token: the token of the present login, with the log index of the latest position.
    :ivar is_paused: whether the writes wait for a rate limit.
    """

    def __init__(self, send: Callable[[bytes], None], seconds: Callable[[], float]) -> None:
        self._send = send
        self._seconds = seconds
        self.message_limit: int | None = None
        self.is_visitor = False
        self.may_combine = True
        self.retry_token = ""
        self.is_paused = False
        # The requests that are QUEUED or EARLY, in order.
        self._waiting: OrderedDict[PendingRequest, None] = OrderedDict()
        self._skipping: dict[PendingRequest, None] = {}  # Queued requests that may skip a pause.
        self._sent: dict[int, PendingRequest] = {}  # The requests in flight, by id.
        self._numbers: dict[int, None] = {}  # Sequence numbers in flight, ascending.
        self._max_in_flight = MAX_IN_FLIGHT  # The present limit on writes in flight.
        self._combined_id = 0  # The id with which a combined request was last sent.
        self._last_id = 0
        self._last_number = 0
        self._last_place = 0
        self._in_renewal: set[PendingRequest] = set()  # Those in flight with ``is_in_renewal``.
        self._write_places: set[int] = set()  # The places of the pending writes.
        self._settled_place = 0  # No pending write has this place or an earlier one.

    def __iter__(self) -> Iterator[PendingRequest]:
        yield from self._sent.values()
        yield from (request for request in self._waiting if request.state is RequestState.QUEUED)

    @property
    def has_backlog(self) -> bool:
        """Whether the last pending write was queued while offline, or behind a write that was."""
        latest = chain(reversed(self._waiting), reversed(self._sent.values()))
        return next(
            (request.is_backlog for request in latest if request.kind is RequestKind.WRITE), False
        )

    @property
    def barrier(self) -> int | None:
        """A place that is behind all pending writes and before all later ones; None if no write is
        pending."""
        return self._last_place if self._write_places else None

    def settled_place(self) -> int:
        """Return the last place up to which all writes have an outcome or were withdrawn. A call
        takes a step for each place that has settled since the previous call."""
        while self._settled_place < self._last_place:
            if self._settled_place + 1 in self._write_places:
                break
            self._settled_place += 1
        return self._settled_place

    def add(self, request: PendingRequest) -> None:
        """Append a request to the queue, or fail it if the queue is full."""
        if len(self._waiting) + len(self._sent) >= MAX_WAITING:
            request.reply(TooLarge(f"{MAX_WAITING} requests are already pending"))
            return
        if request.kind is RequestKind.WRITE:
            request.is_backlog |= self.has_backlog
        self._last_place += 1
        request.place = self._last_place
        if request.make_parts is not None:
            # Reserve a place for each part.
            self._last_place += len(request.params["operations"])
        self._waiting[request] = None
        if request.kind is RequestKind.WRITE:
            self._write_places.add(request.place)
        if request.may_skip_pause:
            self._skipping[request] = None

    def ask(self, method: str, params: dict[str, Any], reply: Reply) -> None:
        """Send a request immediately, bypassing the queue. It is not retried after a reconnect."""
        self._transmit(
            PendingRequest(method, params, RequestKind.OF_CONNECTION, reply),
            params,
            RequestState.SENT,
        )

    def send_waiting(self) -> None:
        """Send the queued requests that may be sent now."""
        if self.is_paused:
            self._send_during_pause()
        else:
            self._send_in_order()

    def send_reads(self) -> None:
        """During an outage, send the reads at the front of the queue."""
        while self._waiting and self._combined_id not in self._sent:
            request = next(iter(self._waiting))
            if request.kind is not RequestKind.READ or request.is_held:
                return
            self._dequeue(request)
            self._transmit(request, request.params, RequestState.SENT)

    def _send_in_order(self) -> None:
        """Send the queued requests in order, up to the first one that must wait."""
        while self._waiting and self._combined_id not in self._sent:
            request = next(iter(self._waiting))
            if request.state is RequestState.EARLY:
                return
            if request.kind is not RequestKind.WRITE:
                self._dequeue(request)
                self._transmit(request, request.params, RequestState.SENT)
                continue
            if not self.may_combine and not request.may_be_done and self.split(request):
                continue
            once = request.once or self._last_number + 1
            if not self._may_follow(once):
                return
            # If the node refuses a renewal, a new merge needs the renewal that follows.
            if self._in_renewal and not request.may_be_done:
                return
            self._dequeue(request)
            if request.is_in_renewal:
                self._in_renewal.add(request)
            self._send_write(request, once)

    def _may_follow(self, once: int) -> bool:
        """Whether the write with this number may be sent while earlier writes have no response.

        A node runs a write only if each lower number has run or is at most ``answered``, the
        client's cumulative acknowledgement. A write that was sent and then withdrawn leaves a gap
        in the numbers, so the writes after the gap wait for the responses to those before it.
        """
        if not self._numbers:
            return True
        first = next(iter(self._numbers))
        is_consecutive = once - 1 in self._numbers
        is_within_limit = once < first + self._max_in_flight
        return is_consecutive and is_within_limit

    def _send_during_pause(self) -> None:
        """Send the requests that need not wait for the rate limit. A write of an ephemeral key is
        tried once, without a sequence number, because the node would not run a numbered write
        before the paused ones."""
        for request in tuple(self._skipping):
            # An earlier request of this loop may have failed, and its callback may have sent or
            # withdrawn this one.
            if request not in self._skipping:
                continue
            if request.kind is not RequestKind.WRITE:
                self._dequeue(request)
                # Repeating a message would put it behind newer ones.
                request.has_skipped = request.kind is RequestKind.READ
                self._transmit(request, request.params, RequestState.SENT)
            elif not self._follows_write_of_its_key(request):
                del self._skipping[request]
                request.has_skipped = True
                self._transmit(request, request.params, RequestState.EARLY)

    def _follows_write_of_its_key(self, request: PendingRequest) -> bool:
        key = request.params["key"]
        earlier = takewhile(lambda queued: queued is not request, self)
        writes = (queued for queued in earlier if queued.kind is RequestKind.WRITE)
        return any(change.get("key") == key for write in writes for change in write.operations)

    def _dequeue(self, request: PendingRequest) -> None:
        self._waiting.pop(request, None)
        self._skipping.pop(request, None)

    def _remove(self, request: PendingRequest) -> None:
        """Stop counting a request as pending."""
        self._dequeue(request)
        self._write_places.discard(request.place)
        self._in_renewal.discard(request)

    def _requeue(self, requests: list[PendingRequest]) -> None:
        """Put requests that were sent back into the queue, in their original order."""
        for request in requests:
            request.state = RequestState.QUEUED
            request.id = 0
            request.has_skipped = False
            if request.kind is RequestKind.WRITE:
                self._write_places.add(request.place)
        last = max((request.place for request in requests), default=0)
        earlier = takewhile(lambda waiting: waiting.place < last, self._waiting)
        for request in sorted({*requests, *earlier}, key=lambda queued: -queued.place):
            self._waiting[request] = None
            self._waiting.move_to_end(request, last=False)

    def _send_write(self, request: PendingRequest, once: int) -> None:
        age = 0.0 if request.sent_at is None else self._seconds() - request.sent_at
        is_late = age > REPEAT_SECONDS
        if request.make_key is not None and not request.once:
            request.params["key"] = request.make_key()
        answered = next(iter(self._numbers), once) - 1
        again = request.sent_at is not None
        params = {**request.params, "once": once, "answered": answered, "again": again}
        if again and request.retry_token:
            params["retry_token"] = request.retry_token
        if is_late:
            params["age_ms"] = round(age * 1000)
        # Only visitors have rate limits, and the parameter would slow the node down for others.
        if request.is_backlog and self.is_visitor:
            params["backlog"] = True
        state = RequestState.RESENT if again else RequestState.SENT
        if self._transmit(request, params, state):
            request.once = once
            self._last_number = max(once, self._last_number)
            self._numbers[once] = None
            if request.make_parts is not None:
                self._combined_id = request.id

    def _transmit(
        self, request: PendingRequest, params: dict[str, Any], state: RequestState
    ) -> bool:
        """Send a queued request and put it into ``state``, or else fail it.

        :return: whether it was sent.
        """
        request_id = self._last_id + 1
        message = {"jsonrpc": "2.0", "id": request_id, "method": request.method, "params": params}
        try:
            text = json.encode(message)
        except (TypeError, ValueError) as error:
            return self._refuse(request, Invalid(f"the request is not JSON: {error}"))
        # An oversized message would make the node close the connection, at every retry.
        reserve = RETRY_BYTES if request.make_parts and not request.may_be_done else 0
        if self.message_limit is not None and len(text) + reserve > self.message_limit:
            reason = f"a request may have at most {self.message_limit} bytes"
            return self._refuse(request, TooLarge(reason))
        self._last_id = request_id
        request.id = request_id
        request.state = state
        if request.sent_at is None:
            request.sent_at = self._seconds()
            request.retry_token = self.retry_token
        self._sent[request_id] = request
        self._send(text)
        return True

    def _refuse(self, request: PendingRequest, error: NuntwistError) -> bool:
        self._remove(request)
        if request.may_be_done:
            error = OutcomeUnknown(f"the write may have been done, and cannot be retried: {error}")
        elif self.split(request):
            return False
        request.reply(error)
        return False

    def split(self, request: PendingRequest) -> bool:
        """Replace a combined request, which must not have been applied, with its parts.

        :return: False if it is not a combined request.
        """
        if request.make_parts is None:
            return False
        parts = request.make_parts()
        for place, part in enumerate(parts, request.place):
            part.place = place
            part.is_backlog = request.is_backlog
        request.parts = parts
        self._dequeue(request)
        self._requeue(parts)
        return True

    def take(self, request_id: int | None) -> PendingRequest | None:
        """Remove and return the request with an id; None if it was withdrawn."""
        request = self._sent.pop(request_id or 0, None)
        if request is not None:
            self._remove(request)
            self._numbers.pop(request.once, None)
            if request.once:
                self._max_in_flight = min(MAX_IN_FLIGHT, self._max_in_flight + 1)
        return request

    def is_alone(self, request: PendingRequest) -> bool:
        """Whether a request is the only one in flight."""
        return len(self._sent) == 1 and request.id in self._sent

    def method_of(self, request_id: int | None) -> str | None:
        """Return the method of a request in flight; None if there is no such request."""
        request = self._sent.get(request_id or 0)
        return None if request is None else request.method

    def postpone(self, request_id: int | None, may_retry: bool) -> bool:
        """Put a write that a rate limit has refused back into the queue.

        :param may_retry: whether the node has left the write's sequence number unused.
        :return: False if the refusal is final.
        """
        request = self._sent.get(request_id or 0)
        if request is None or request.kind is not RequestKind.WRITE:
            return False
        # A write that was sent ahead of the queue (``EARLY``) has no sequence number, so it can
        # always be sent again when it reaches the front. A numbered write needs the node's
        # permission.
        if request.once and not may_retry:
            return False
        self.take(request_id)
        # This attempt was not applied, but an attempt on an earlier connection still may be, so a
        # retried write continues to count as sent.
        request.sent_at = self._seconds() if request.state is RequestState.RESENT else None
        self._requeue([request])
        if request.once:
            self._max_in_flight = 1
        return True

    def postpone_forbidden(self, request_id: int | None, error: NuntwistError) -> bool:
        """Put a forbidden request back into the queue if it has skipped the paused writes, because
        one of them may grant the right.

        :return: False if the refusal is final.
        """
        request = self._sent.get(request_id or 0)
        if request is None or not request.has_skipped:
            return False
        self.take(request_id)
        request.sent_at = None
        request.refusal = error
        self._requeue([request])
        return True

    def withdraw(self, request: PendingRequest) -> None:
        """Abandon a request. Its ``reply`` is not called, and it is not sent again."""
        for part in request.parts:
            self.withdraw(part)
        self._remove(request)
        self.take(request.id)

    def not_done(self, request_id: int | None) -> None:
        """Record that a node has refused a request as unavailable, so that it is retried as a new
        request. This does not apply to a retried write, which may have run on an earlier
        connection."""
        request = self._sent.get(request_id or 0)
        if request is not None and request.state is not RequestState.RESENT:
            request.sent_at = None

    def hold(self, request_id: int | None, reason: str) -> None:
        """Queue a request that the node has refused during an outage. The requests behind it are
        queued too, so that they cannot be answered before it."""
        request = self._sent.get(request_id or 0)
        if request is None or request.kind is RequestKind.OF_CONNECTION:
            return
        request.is_held = True
        self.lost(reason, is_still_open=True)

    def make_backlog(self) -> None:
        """Mark the queued requests, so that a rate limit delays them and does not fail them."""
        for request in self._waiting:
            request.is_backlog = True

    def lost(self, reason: str, *, is_still_open: bool = False) -> None:
        """Requeue the requests of a lost connection, and fail those that cannot be retried.

        :param is_still_open: whether logins and watches will still get their responses.
        """
        sent = self._sent
        self._sent = {}
        self._numbers = {}
        unknown = []
        repeated = []
        for request in reversed(sent.values()):
            if request.kind is RequestKind.UNNUMBERED and request.may_be_done:
                unknown.append(request)
            elif request.kind is not RequestKind.OF_CONNECTION:
                repeated.append(request)
            elif is_still_open:
                self._sent[request.id] = request
        self._requeue(repeated)
        self._in_renewal.clear()
        for request in self._waiting:
            request.is_in_renewal = False
        self._skipping = {request: None for request in self._waiting if request.may_skip_pause}
        self.make_backlog()
        for request in unknown:
            request.reply(OutcomeUnknown(f"the {request.method} may have been done: {reason}"))

    def fail(self, error: NuntwistError) -> None:
        """Fail all requests, because there will be no further connection."""
        failed = [request for request in self if request.kind is not RequestKind.OF_CONNECTION]
        self._waiting = OrderedDict()
        self._skipping = {}
        self._sent = {}
        self._numbers = {}
        self._write_places = set()
        # For a write that was already sent, ``error`` would wrongly imply that it was not applied.
        unknown = OutcomeUnknown(f"the write may have been done before the refusal: {error}")
        for request in failed:
            is_unknown = request.may_be_done and not isinstance(error, Closed)
            request.reply(unknown if is_unknown else error)
