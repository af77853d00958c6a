"""Forwards the writes of a secondary's clients to the primary, and answers them.

A session that sends a write is marked as forwarding (``Session.forwards``) until all its forwarded
commands are answered. The writes that it sends together go into one request, and all further
commands wait in its backlog. So the fast path needs no check for forwarding, and the primary may
run only the beginning of a request: the rest returns to the backlogs, and keeps its order.

Commands that come in one turn are sent as one request, if their clients wait equally long for a
write concern; a blocking command is sent alone. Requests
are numbered in a session of this node on the primary (:mod:`nuntwist.pipeline.idempotency`), and up
to ``OPEN_REQUESTS`` are open::

    queued ──▶ sent ──Outcome──▶ decided there ──applied here──▶ answered
                ▲                      │
                └── another primary ───┘   (the same request again, which runs once)

Visitors pay for the time that the primary reports. The commands of heavy ones
(:mod:`nuntwist.commit.scheduler`) go into separate requests, only one of which is open, so others
never wait behind many of them. After each such request the primary may ask for a pause.

The clients are answered when their changes are applied *here*, so a client can read its own writes
on this node.

Without a primary all commands wait, up to a timeout after they came or after the primary was lost,
whichever is later. Then commands that were never sent fail, and for the others the outcome is
unknown. The same happens while forwarding is *held*, because the primary commits nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final, NamedTuple, TypeAlias

from twisted.internet.interfaces import IDelayedCall

from nuntwist.base.clock import IClock
from nuntwist.cluster.forwarding.requests import (
    REQUEST_BYTES,
    REQUEST_ITEMS,
    WITHDRAWN,
    ClientIdentity,
    Outcome,
    encode_call,
    identity_of,
)
from nuntwist.commit.concerns import not_met
from nuntwist.commit.replica_set import WriteForwarder
from nuntwist.errors import NO_PRIMARY, NOT_PRIMARY, Error, ErrorKind, outcome_unknown
from nuntwist.pipeline.dispatch import unmet_need
from nuntwist.pipeline.pipeline import Pipeline
from nuntwist.protocol.calls.call import Call, Operation
from nuntwist.protocol.calls.requests import Write
from nuntwist.protocol.calls.results import WriteResult
from nuntwist.sessions.session import ForwardedCommands, Inputs, Session

NOT_KEPT: Final = outcome_unknown(b"the primary does not know this node any more")
RESTORE_THERE: Final = (
    b"restore on the primary, whose TCP address is %b: run nun-db --host with the HTTP address of"
    b" that node"
)
OPEN_REQUESTS: Final = 16
"""Requests that may be open at the same time; further commands wait."""
HEAVY_SESSIONS: Final = 32
"""Sessions in the request of heavy visitors. The primary returns those it has no time for."""
HELD_SECONDS: Final = 1.0
"""How long a command waits at most while forwarding is held."""
OVERHEAD: Final = 200
"""Bytes of memory that a command needs beside its text, about."""

Items: TypeAlias = tuple[tuple[ClientIdentity, bytes], ...]
Send = Callable[[int, int, int, Items, bool], None]
"""Sends a request to the primary: the fields of a :class:`Forward`."""


class _Entry(NamedTuple):
    """One call.

    :ivar data: the call as it is sent.
    :ivar came: when it came, in seconds.
    """

    session: Session
    identity: ClientIdentity
    call: Call
    data: bytes
    size: int
    came: float
    blocking: bool


_Answer: TypeAlias = tuple[_Entry, WriteResult]


@dataclass(slots=True, eq=False)
class _Open:
    """An open request.

    :ivar outcome: the answer of the primary.
    :ivar timer: ends the wait until that is applied here.
    """

    entries: list[_Entry]
    is_heavy: bool
    outcome: Outcome | None = None
    timer: IDelayedCall | None = None

    def drop_outcome(self) -> None:
        """Discard the answer: it was delivered, or may be lost with its primary."""
        self.outcome = None
        if self.timer is not None and self.timer.active():
            self.timer.cancel()
        self.timer = None


class Forwarder(WriteForwarder):
    """Forwards the writes of a node's clients.

    :param wait: how long a command waits without a primary, in seconds.
    :param obstacle: returns why nothing is forwarded, if the reason is not a missing primary.
    """

    def __init__(
        self,
        pipeline: Pipeline,
        clock: IClock,
        wait: float,
        obstacle: Callable[[], Error | None],
    ) -> None:
        self._pipeline = pipeline
        self._clock = clock
        self._wait = wait
        self._obstacle = obstacle
        self._send: Send | None = None
        self._address = b""
        self._lost_at = clock.seconds()
        self._timer: IDelayedCall | None = None
        # The commands that are not sent yet, by session.
        self._queue: dict[Session, list[_Entry]] = {}
        self._requests: dict[int, _Open] = {}
        self._session = self._last = 0
        self._opening: Outcome | None = None
        self._is_opening = self._is_pausing = self._is_held = False
        self.pending = self._size = 0
        self._without_room: dict[Session, None] = {}

    # -- commands come in --------------------------------------------------------------------

    def takes(self, session: Session, call: Call) -> bool:
        """Whether a call must be forwarded; then call :meth:`take_over`."""
        refusal = self._pipeline.journal.refusal
        if refusal is not NO_PRIMARY and refusal is not NOT_PRIMARY:
            return False
        operation = self._pipeline.dispatcher.operations[call.operation]
        return (
            operation.writes and not operation.is_local and not unmet_need(session, operation, call)
        )

    def refusal(self, operation: Operation, reason: Error) -> Error:
        """The error for a write that is refused here and not forwarded."""
        if operation.is_local and self._address and reason is NOT_PRIMARY:
            return Error(ErrorKind.UNAVAILABLE, RESTORE_THERE % self._address)
        return (self._obstacle() or reason) if reason is NO_PRIMARY else reason

    def take_over(self, session: Session) -> None:
        """The next command in the backlog of a session must be forwarded."""
        session.forwards = ForwardedCommands()
        session.waiting = True

    def pull(self, session: Session) -> None:
        """Forward commands from the backlog of a forwarding session, as many as may be forwarded
        now."""
        forwards, backlog = session.forwards, session.backlog
        if forwards is None or session.closed:
            return
        while backlog and not session.paused and (not forwards.count or session in self._queue):
            lines, at, plain = backlog.popleft()
            at = self._take(session, forwards, lines, at)
            if at < len(lines):
                backlog.appendleft((lines, at, plain))
                break
        if backlog:
            session.connection.pause_reading()
        if not forwards.count and not session.paused and session not in self._without_room:
            self._release(session)
        elif not (backlog or session.paused or session.stalled):
            session.connection.resume_reading()
        # At the end of the turn, so that commands of other sessions go with the same request.
        self._pipeline.scheduler.open_turn()

    def _take(self, session: Session, forwards: ForwardedCommands, lines: Inputs, at: int) -> int:
        """Queue commands from a piece of input.

        :return: the position of the first command that was not queued.
        """
        now, dispatcher = self._clock.seconds(), self._pipeline.dispatcher
        identity = identity_of(session)
        while at < len(lines):
            call = dispatcher.parse(session, lines[at])
            operation = dispatcher.operations[call.operation]
            blocking = operation.waits
            if not self.takes(session, call) or (forwards.count and (blocking or forwards.alone)):
                break
            data = encode_call(call, operation)
            size = len(data) + OVERHEAD
            if not self._has_room(session, size, forwards):
                break
            if dispatcher.audit is not None:
                dispatcher.audit.forwarded(session, call)
            forwards.alone = blocking
            forwards.count += 1
            forwards.size += size
            self.pending += 1
            self._size += size
            entry = _Entry(session, identity, call, data, size, now, blocking)
            self._queue.setdefault(session, []).append(entry)
            at += 1
        return at

    def _has_room(self, session: Session, size: int, forwards: ForwardedCommands) -> bool:
        limits = self._pipeline.limits
        if forwards.count and (
            forwards.count >= limits.forwards or forwards.size + size > limits.forward_bytes
        ):
            return False
        if self.pending and (
            self.pending >= limits.all_forwards or self._size + size > limits.all_forward_bytes
        ):
            self._without_room[session] = None
            return False
        return True

    def _release(self, session: Session) -> None:
        """All forwarded commands of a session are answered: it continues normally."""
        session.forwards = None
        session.waiting = bool(session.parked)
        self._pipeline.scheduler.enqueue(session)

    # -- the primary -------------------------------------------------------------------------

    def found(self, address: str, send: Send) -> None:
        """There is a primary, and this node is in sync with it; it may be this node itself.

        :param address: where clients reach it.
        """
        self._send, self._address = send, address.encode()
        self._clear_timer()
        self._is_opening, self._opening = False, None
        for number, request in self._requests.items():
            request.drop_outcome()
            self._send_request(number, request)
        self.start()

    def lost(self) -> None:
        """There is no primary: answers that are not applied here yet may be lost."""
        if self._is_forwarding:
            self._lost_at = self._clock.seconds()
        self._send = None
        self._address = b""
        for request in self._requests.values():
            request.drop_outcome()
        self._set_timer()

    def hold(self, is_held: bool) -> None:
        """Begin or end to treat commands as if there were no primary. The outcomes of open requests
        still count."""
        if is_held == self._is_held:
            return
        if self._is_forwarding:
            self._lost_at = self._clock.seconds()
        self._is_held = is_held
        self._clear_timer()
        self.start()

    @property
    def _is_forwarding(self) -> bool:
        return self._send is not None and not self._is_held

    def stop(self) -> None:
        """The node stops: answer waiting commands with what is known of them."""
        self.lost()
        self._wait = 0.0
        self._clear_timer()
        self._give_up()

    def start(self) -> None:
        """Send queued commands; called at the end of a turn."""
        if self._send is None or self._is_held:
            self._set_timer()
        elif self._session == 0:
            if self._queue and not self._is_opening:
                self._is_opening = True
                self._send(0, 0, 0, (), False)
        elif self._queue and len(self._requests) < OPEN_REQUESTS:
            self._open_requests()

    def _open_requests(self) -> None:
        scheduler = self._pipeline.scheduler
        # The primary serves requests in their order, so here a busy address has to go last too.
        heavy = {
            session: None
            for session in self._queue
            if scheduler.is_heavy(session.account) or scheduler.has_heavy_address(session.account)
        }
        while len(self._queue) > len(heavy) and len(self._requests) < OPEN_REQUESTS:
            self._open(self._first(one for one in self._queue if one not in heavy), False)
        must_wait = self._is_pausing or any(one.is_heavy for one in self._requests.values())
        if heavy and not must_wait and len(self._requests) < OPEN_REQUESTS:
            self._open(self._first(sorted(heavy, key=_used_time)[:HEAVY_SESSIONS]), True)

    def _open(self, entries: list[_Entry], is_heavy: bool) -> None:
        self._last += 1
        request = self._requests[self._last] = _Open(entries, is_heavy)
        self._send_request(self._last, request)

    def _first(self, waiting: Iterable[Session]) -> list[_Entry]:
        """Take the commands of the next request from the queue: those of the first of some
        sessions, and of the following ones that fit."""
        time_of = self._pipeline.batches.concerns.time_of
        taken: list[_Entry] = []
        sessions, size = [], 0
        for session in waiting:
            entries = self._queue[session]
            first = (taken or entries)[0]
            size += sum(entry.size for entry in entries)
            if taken and (
                first.blocking
                or entries[0].blocking
                or len(taken) + len(entries) > REQUEST_ITEMS
                or size > REQUEST_BYTES
                or time_of(session) != time_of(first.session)
            ):
                break
            taken += entries
            sessions.append(session)
        for session in sessions:
            del self._queue[session]
        return taken

    def _send_request(self, number: int, request: _Open) -> None:
        if self._send is not None:
            items = tuple((entry.identity, _data_of(entry)) for entry in request.entries)
            self._send(self._session, number, next(iter(self._requests)), items, request.is_heavy)

    # -- outcomes ----------------------------------------------------------------------------

    def outcome(self, outcome: Outcome) -> None:
        """The primary has answered a request."""
        if self._send is None:
            return
        if outcome.request == 0:
            self._opening = outcome
        elif outcome.session == 0:
            self._end_session()
            return
        else:
            request = self._requests.get(outcome.request)
            if request is None or request.outcome is not None:
                return
            request.outcome = outcome
            for entry, spent in zip(request.entries, outcome.microseconds, strict=False):
                if entry.session.account is not None:
                    self._pipeline.scheduler.charge_forwarded(entry.session.account, spent / 1e6)
            if outcome.pause and not self._is_pausing:
                self._is_pausing = True
                self._clock.callLater(outcome.pause / 1e6, self._end_pause)
            milliseconds = self._pipeline.batches.concerns.time_of(request.entries[0].session)
            request.timer = self._clock.callLater(
                milliseconds / 1000.0, self._expire, outcome.request, outcome, milliseconds
            )
        self.on_visible()

    def _end_pause(self) -> None:
        self._is_pausing = False
        self.start()

    def on_visible(self) -> None:
        """More of the log is applied here, or committed."""
        visible = self._pipeline.journal.visible
        opening = self._opening
        if opening is not None and opening.index <= visible:
            self._opened(opening)
        for number, request in tuple(self._requests.items()):
            outcome = request.outcome
            if outcome is not None and outcome.index <= visible and self._are_met(request):
                self._done(number, request, outcome.results)

    def _opened(self, outcome: Outcome) -> None:
        """The session is open, or the primary refuses writes."""
        self._opening, self._is_opening = None, False
        self._session, self._last = outcome.session, 0
        if outcome.session == 0:
            refused = [entry for entries in self._queue.values() for entry in entries]
            self._queue.clear()
            self._answer([(entry, outcome.results[0]) for entry in refused])
        self.start()

    def _end_session(self) -> None:
        """The primary has dropped the session, so open requests may have run, or not."""
        self._session = 0
        failed: list[_Answer] = []
        for request in self._requests.values():
            request.drop_outcome()
            failed += [(entry, NOT_KEPT) for entry in request.entries]
        self._requests.clear()
        self._answer(failed)

    def _are_met(self, request: _Open) -> bool:
        """Whether the write concerns of all its clients are met."""
        journal, outcome = self._pipeline.journal, request.outcome
        return outcome is not None and (
            outcome.index <= journal.committed
            or not any(_wants_majority(entry.session) for entry in request.entries)
        )

    def _done(self, number: int, request: _Open, results: Sequence[WriteResult]) -> None:
        request.drop_outcome()
        del self._requests[number]
        answers = list(zip(request.entries, results, strict=False))
        served = {entry.session for entry, _ in answers}
        first: dict[Session, list[_Entry]] = {}
        returned: dict[Session, list[Call]] = {}
        for entry in request.entries[len(answers) :]:
            if entry.session in served:
                # It waits like input on the direct path: for its turn, and until its client reads.
                returned.setdefault(entry.session, []).append(entry.call)
                self._forget(entry)
            else:
                first.setdefault(entry.session, []).append(entry)
        for session, calls in returned.items():
            if not (session.closed or session.revoked):
                session.backlog.appendleft((tuple(calls), 0, False))
        if first:
            # Sessions that the primary has not reached keep their place, so that none starves.
            self._queue = first | self._queue
        self._answer(answers)

    def _expire(self, number: int, outcome: Outcome, milliseconds: int) -> None:
        """The changes were not applied here in time, or a write concern was not met."""
        unmet = not_met(milliseconds)
        results = [one if isinstance(one, Error) else unmet for one in outcome.results]
        self._done(number, self._requests[number], results)

    # -- answers -----------------------------------------------------------------------------

    def _forget(self, entry: _Entry) -> None:
        self.pending -= 1
        self._size -= entry.size
        if (forwards := entry.session.forwards) is not None:
            forwards.count -= 1
            forwards.size -= entry.size

    def _answer(self, answers: Sequence[_Answer]) -> None:
        """Answer clients, and forward what they have sent meanwhile."""
        batches, counters = self._pipeline.batches, self._pipeline.counters
        sessions: dict[Session, None] = {}
        for entry, result in answers:
            self._forget(entry)
            sessions[entry.session] = None
            counters.note_command(entry.call.name)
            if not entry.session.closed:
                batches.answer(entry.session, entry.call, result)
        batches.commit()
        waiting, self._without_room = self._without_room, {}
        for session in sessions:
            if session.forwards is not None and not session.forwards.count:
                waiting.pop(session, None)
                if not session.closed:
                    self._release(session)
        for session in waiting:
            if session.backlog:
                self.pull(session)
        self.start()

    # -- without a primary -------------------------------------------------------------------

    def _due(self, entry: _Entry) -> float:
        wait = min(self._wait, HELD_SECONDS) if self._is_held else self._wait
        return max(entry.came, self._lost_at) + wait

    def _give_up(self) -> None:
        """Answer commands that have waited too long for a primary."""
        self._timer = None
        now, obstacle = self._clock.seconds(), self._obstacle()
        unknown = outcome_unknown(b"no primary answered" if obstacle is None else obstacle.message)
        failed: list[_Answer] = []
        for number, request in tuple(self._requests.items()):
            if now >= self._due(request.entries[-1]):
                failed += [(entry, unknown) for entry in request.entries]
                request.drop_outcome()
                del self._requests[number]
        for session, entries in tuple(self._queue.items()):
            if now < self._due(entries[0]):
                break
            del self._queue[session]
            failed += [(entry, obstacle or NO_PRIMARY) for entry in entries]
        self._answer(failed)
        self._set_timer()

    def _set_timer(self) -> None:
        if self._timer is not None or self._is_forwarding:
            return
        first = [request.entries[-1] for request in self._requests.values()]
        first += [entries[0] for entries in islice(self._queue.values(), 1)]
        if first:
            delay = max(0.0, min(map(self._due, first)) - self._clock.seconds())
            self._timer = self._clock.callLater(delay, self._give_up)

    def _clear_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None


def _data_of(entry: _Entry) -> bytes:
    """Return what is sent for a call. The renewal of an ephemeral key is withdrawn when its
    connection has closed: it has no number, so it could overtake the renewal of the session's next
    connection, and this node would then own the key and remove it."""
    if entry.session.closed:
        writes = (one for one in entry.call.arguments if isinstance(one, Write))
        if any(one.renew for one in writes) and entry.call.numbering is None:
            return WITHDRAWN
    return entry.data


def _wants_majority(session: Session) -> bool:
    return session.concern is not None and session.concern.majority


def _used_time(session: Session) -> tuple[float, float]:
    assert session.account is not None
    return session.account.address.level, session.account.level
