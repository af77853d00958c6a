"""Runs query functions again when their results are stale
(:mod:`nuntwist.core.sessions.query_results`).

Reruns take place between batches, so each sees the state at one position. Together they get at most
``SHARE`` of the thread. The IP address whose reruns have recently used the least time is first, and
within an address, the user. All writes that arrive while a result is queued are covered by its one
run.

The response to a write is parked until the stale results of its session have run, or for at most
``MAX_WAIT``. Every second run serves such a result. The session's next writes run meanwhile, so one
run serves them all, and a steady writer does not fall behind.
"""

import math
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from hashlib import blake2b
from heapq import heappop, heappush
from itertools import count, islice
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from nuntwist.base.clock import cancel_timer
from nuntwist.core.commit.journal import Journal
from nuntwist.core.protocol.jsonrpc.encoding import error_object
from nuntwist.core.scheduling.fair_queue import least_used
from nuntwist.core.scheduling.pauses import Pauses
from nuntwist.core.scheduling.scheduler import MAX_CHARGE, Scheduler
from nuntwist.core.sessions.cpu_usage import CpuAccount, CpuAccounts, RecentCpuTime
from nuntwist.core.sessions.query_results import QueryResult, QueryRun, ResultTopic
from nuntwist.core.sessions.session import Session
from nuntwist.core.sessions.subscriptions import Subscriptions
from nuntwist.core.sessions.topics import LARGE_TOPIC
from nuntwist.core.watches.resume import position_of
from nuntwist.errors import INTERNAL, CommandError, Error

SHARE: Final = 1 / 3
"""The fraction of the thread's time that reruns may take. Short reruns for a large audience may
also use the time that nothing else needs."""
BURST: Final = 0.001
"""For how many seconds reruns may exceed their share before they pause."""
MAX_WAIT: Final = 0.2
"""For how many seconds the response to a write waits for the results of its session."""
MIN_BACKOFF: Final = 1.0
MAX_BACKOFF: Final = 60.0
"""The pause in seconds after a run that was too slow, or has failed temporarily. It doubles with
each such run in a row."""
MAX_COMPARED: Final = 16
"""A result is queued for the least-served of this many addresses of its subscribers, and of this
many subscribers at that address, so that one abusive subscriber cannot delay a shared result."""
_MIN_COST: Final = 1e-6


class _Queue:
    """Stale results: by the usage of their address, then of their user, and then in order."""

    def __init__(self) -> None:
        self.queued: dict[QueryResult, CpuAccount] = {}
        self._by_account: dict[CpuAccount, OrderedDict[QueryResult, None]] = {}
        self._addresses: list[tuple[float, int, RecentCpuTime]] = []
        self._accounts: dict[RecentCpuTime, list[tuple[float, int, CpuAccount]]] = {}
        self._numbers = count()

    def add(self, result: QueryResult, account: CpuAccount) -> None:
        if result in self.queued:
            return
        self.queued[result] = account
        address = account.address
        if address not in self._accounts:
            self._accounts[address] = []
            heappush(self._addresses, (address.level, next(self._numbers), address))
        if account not in self._by_account:
            self._by_account[account] = OrderedDict()
            heappush(self._accounts[address], (account.level, next(self._numbers), account))
        self._by_account[account][result] = None

    def discard(self, result: QueryResult) -> None:
        if (account := self.queued.pop(result, None)) is not None:
            del self._by_account[account][result]
        if not self.queued:
            self._by_account.clear()
            self._addresses.clear()
            self._accounts.clear()

    def first(self) -> tuple[QueryResult, CpuAccount]:
        while True:
            address = least_used(self._addresses)
            account = least_used(self._accounts[address])
            if results := self._by_account[account]:
                return next(iter(results)), account
            del self._by_account[account]
            heappop(self._accounts[address])
            if not self._accounts[address]:
                del self._accounts[address]
                heappop(self._addresses)


@dataclass(slots=True)
class _Wait:
    """The results for which the responses of a session are parked.

    :ivar timer: fires at the first deadline, or earlier.
    :ivar results: each stale result, with the log index of the first write that it lacks.
    :ivar writes: the log index and the deadline of each write that waits, oldest first.
    """

    timer: IDelayedCall
    results: dict[QueryResult, int] = field(default_factory=dict)
    writes: deque[tuple[int, float]] = field(default_factory=deque)


class Reruns:
    """The queue of a node's stale results.

    :ivar waiting: the sessions whose responses wait for results.
    :ivar released: the sessions with a write whose wait has ended, although later writes may still
        wait. ``ChangeSender`` sends them their results, and then their responses.
    """

    def __init__(
        self, journal: Journal, scheduler: Scheduler, subscriptions: Subscriptions, pauses: Pauses
    ) -> None:
        self._journal = journal
        self._scheduler = scheduler
        self._subscriptions = subscriptions
        self._tracker = subscriptions.tracker
        # These are separate from the accounts of requests, which reruns must not delay.
        self._accounts = CpuAccounts()
        self._awaited = _Queue()
        self._stale = _Queue()
        self._queues = deque([self._awaited, self._stale])
        self._awaiting_index: set[QueryResult] = set()
        self._waiters: dict[QueryResult, dict[Session, None]] = {}
        self.waiting: dict[Session, _Wait] = {}
        self.released: dict[Session, None] = {}
        # This is a leaky bucket: the time at which the reruns so far will be within their share.
        self._paid_at = -math.inf
        # This bucket has only the reruns that must stay within the share on an idle node too.
        self._private_paid_at = -math.inf
        self._pauses = pauses
        self._is_pausing = False

    # -- running -----------------------------------------------------------------------------

    def run_slice(self) -> None:
        """Run stale results while the share of time lasts. The current batch must be empty."""
        self._remove_closed()
        for result in self._tracker.stale_results:
            if result.is_stale and result.topics and self._may_run(result):
                self._stale.add(result, self._least_served(result))
        self._tracker.stale_results.clear()
        scheduler = self._scheduler
        while (self._awaited.queued or self._stale.queued) and not self._is_pausing:
            began = scheduler.seconds()
            if self._paid_at > began + BURST / SHARE:
                self._is_pausing = True
                is_private = self._private_paid_at > began + BURST / SHARE
                pause = scheduler.call_later if is_private else self._pauses.pause
                pause(self._paid_at - began, self._end_pause)
                return
            if not self._queues[0].queued:
                self._queues.rotate()
            result, account = self._queues[0].first()
            self._queues.rotate()
            self._rerun(result)
            spent = min(scheduler.seconds() - began, MAX_CHARGE)
            for usage in (account, account.address):
                usage.add(max(spent, _MIN_COST), began)
            self._paid_at = max(self._paid_at, began) + spent / SHARE
            audience = sum(map(len, islice(result.addresses.values(), LARGE_TOPIC + 1)))
            # A request must not wait longer for a rerun than for one slice of a delivery.
            if not result.is_shared or audience <= LARGE_TOPIC or spent > scheduler.turn_seconds:
                self._private_paid_at = max(self._private_paid_at, began) + spent / SHARE

    def run_for_subscriber(self, session: Session, topic: ResultTopic) -> Deferred[None] | None:
        """Bring a result up to date at once, as a part of a new subscriber's request.

        :return: None if that is done; or a Deferred that fires when a missing index is built, and
            fails with CommandError if it cannot be built.
        """
        result = topic.result
        is_backing_off = result.is_unavailable and result.timer is not None
        has_other_limits = result.refused_address not in (None, session.identity.address)
        if result.match() and (has_other_limits or not is_backing_off):
            index_built = self._run(result, session)
            if index_built is not None:
                return index_built
        # The subscriber may have seen a later position than that of the last run.
        self._encode(topic)
        return None

    def _rerun(self, result: QueryResult) -> None:
        self._dequeue(result)
        if (session := self._choose_subscriber(result)) is None:
            return
        if (index_built := self._run(result, session)) is not None:
            self._awaiting_index.add(result)
            index_built.addBoth(self._end_index_wait, result, session)

    def _choose_subscriber(self, result: QueryResult) -> Session | None:
        """Return the session on whose behalf a result runs; None if all are about to leave."""
        suspended = self._subscriptions.suspended
        chosen = None
        for session in result.sessions():
            if not (session in suspended or session.status.closed or session.status.revoked):
                chosen = session
                if session.identity.address != result.refused_address:
                    break
        return chosen

    def _run(self, result: QueryResult, session: Session) -> Deferred[None] | None:
        run = result.run(session)
        if run.index_built is None and result.topics:
            self._store(result, run, session)
        return run.index_built

    def _store(self, result: QueryResult, run: QueryRun, session: Session) -> None:
        result.refused_address = session.identity.address if run.is_temporary else None
        self._dequeue(result)
        self._subscriptions.follow(result, run.reads)
        if isinstance(run.outcome, Error):
            body = b'"error":' + error_object(run.outcome)
            result.is_unavailable = run.is_temporary or run.is_slow
        else:
            body = b'"value":' + run.outcome
            result.is_unavailable = False
        result.is_stale = result.is_unavailable
        self._set_backoff(result, is_needed=run.is_slow or result.is_unavailable)
        if body != result.body:
            self._publish(result, body)
        self._subscriptions.resize(result)
        self._wake_waiters(result)

    def _publish(self, result: QueryResult, body: bytes) -> None:
        is_first = not result.body
        result.body = body
        result.digest = blake2b(body, digest_size=12).hexdigest().encode()
        if is_first:
            return
        self._tracker.sequence += 1
        for topic in result.topics.values():
            self._encode(topic)
            topic.mark(self._tracker.sequence)
            self._tracker.announce(topic)

    def _encode(self, topic: ResultTopic) -> None:
        position = position_of(self._journal, topic.scope, self._journal.index)
        topic.window.head = topic.result.head(position)
        topic.window.body = topic.result.body

    # -- the queue ---------------------------------------------------------------------------

    def _may_run(self, result: QueryResult) -> bool:
        return result.timer is None and result not in self._awaiting_index

    def _least_served(self, result: QueryResult) -> CpuAccount:
        addresses = islice(result.addresses.values(), MAX_COMPARED)
        accounts = [self._account_of(next(iter(sessions))) for sessions in addresses]
        address = min(accounts, key=lambda account: account.address.level).name
        sessions = islice(result.addresses[address], MAX_COMPARED)
        return min(map(self._account_of, sessions), key=lambda account: account.level)

    def _account_of(self, session: Session) -> CpuAccount:
        identity = session.identity
        user = None if identity.account is None else identity.account.user
        return self._accounts.of(identity.address, user)

    def _dequeue(self, result: QueryResult) -> None:
        self._awaited.discard(result)
        self._stale.discard(result)

    def _remove_closed(self) -> None:
        closed = self._subscriptions.closed_results
        deadline = self._scheduler.seconds() + self._scheduler.turn_seconds
        while closed and self._scheduler.seconds() <= deadline:
            result = closed.pop()
            self._subscriptions.follow(result, {})
            self._dequeue(result)
            self._wake_waiters(result)

    def _end_pause(self) -> None:
        self._paid_at = self._private_paid_at
        self._is_pausing = False
        self._scheduler.open_turn()

    def _set_backoff(self, result: QueryResult, is_needed: bool) -> None:
        # A run for a new subscriber must not lengthen the pause of the others.
        if is_needed and result.timer is not None:
            return
        cancel_timer(result.timer)
        if is_needed:
            result.backoff = min(max(2 * result.backoff, MIN_BACKOFF), MAX_BACKOFF)
            result.timer = self._scheduler.call_later(result.backoff, self._end_backoff, result)
        else:
            result.backoff = 0.0
            result.timer = None

    def _end_backoff(self, result: QueryResult) -> None:
        result.timer = None
        if result.is_stale:
            result.invalidate()
            self._scheduler.open_turn()

    def _end_index_wait(
        self, failure: Failure | None, result: QueryResult, session: Session
    ) -> None:
        self._awaiting_index.discard(result)
        if failure is None:
            result.invalidate()
        elif result.topics:
            error = failure.value.error if isinstance(failure.value, CommandError) else INTERNAL
            self._store(result, QueryRun(error, reads={}, is_temporary=True), session)
        self._scheduler.open_turn()

    # -- a session's own writes --------------------------------------------------------------

    def await_results(self, session: Session) -> bool:
        """Make a session's latest write wait for its stale results, and return whether there are
        any. If so, the session appears in ``released`` within ``MAX_WAIT``."""
        results = (topic.result for topic in session.watches.results.values())
        stale = [result for result in results if result.match() and result.timer is None]
        if not stale:
            return False
        index = self._journal.index
        deadline = self._scheduler.seconds() + MAX_WAIT
        if session not in self.waiting:
            timer = self._scheduler.call_later(MAX_WAIT, self._expire, session, deadline)
            self.waiting[session] = _Wait(timer)
            self._scheduler.open_turn()
        wait = self.waiting[session]
        # Responses are released by log index, so those of one index share the first deadline.
        if not wait.writes or wait.writes[-1][0] != index:
            wait.writes.append((index, deadline))
        for result in stale:
            wait.results.setdefault(result, index)
            self._waiters.setdefault(result, {})[session] = None
            if self._may_run(result) and result not in self._awaited.queued:
                self._awaited.add(result, self._least_served(result))
        return True

    def first_awaited(self, session: Session) -> float:
        """Return the log index of a session's first write that still waits for results; infinity
        if there is none."""
        wait = self.waiting.get(session)
        return math.inf if wait is None else wait.writes[0][0]

    def _wake_waiters(self, result: QueryResult) -> None:
        for session in self._waiters.pop(result, ()):
            results = self.waiting[session].results
            del results[result]
            first_lacking = min(results.values(), default=math.inf)
            self._release(session, before=first_lacking)

    def _expire(self, session: Session, deadline: float) -> None:
        # A timer may fire slightly early, or so late that further deadlines have passed.
        now = max(deadline, self._scheduler.seconds())
        wait = self.waiting[session]
        later = (write for write in wait.writes if write[1] > now)
        index, due = next(later, (math.inf, math.inf))
        self._release(session, before=index)
        if wait.writes:
            wait.timer = self._scheduler.call_later(due - now, self._expire, session, due)

    def _release(self, session: Session, before: float) -> None:
        """End the wait of a session's writes before a log index."""
        wait = self.waiting[session]
        while wait.writes and wait.writes[0][0] < before:
            wait.writes.popleft()
            self.released[session] = None
            self._scheduler.open_turn()
        if wait.writes:
            return
        del self.waiting[session]
        cancel_timer(wait.timer)
        for result in wait.results:
            del self._waiters[result][session]
