"""Shares the time of the reactor between sessions, and runs long work in slices.

A *turn* is one iteration of the reactor. Input runs at once until the turn has lasted
``Limits.turn_seconds``; further work waits as a *task* in one of three queues. At the end of a
turn, each queue gets its own slice of time, so none of them can starve another:

1. Sessions with a token, the admin and other nodes: first come, first served.
2. Visitors, and callers that have not logged in: by least time used
   (:mod:`nuntwist.core.scheduling.fair_queue`).
3. TLS and WebSocket handshakes: also by least time used. While the other queues are long, only one
   handshake runs per turn, so that thousands of clients that reconnect after a restart are
   admitted no faster than they can be served. On a slow machine even that is too fast. So while
   visitors at ``MANY_ADDRESSES`` wait, ``TASKS_PER_HANDSHAKE`` of their tasks run before each
   handshake, and handshakes never have priority. Requests for a page's first token wait here too.

CPU time is charged to *accounts*, one for each visitor at each IP address. An account that has
recently used much time is *heavy*. While others are active, all heavy accounts together get
``HEAVY_SHARE`` of the time: after each of their tasks, all of them are paused. Queue order alone
would not be enough, because a running task cannot be preempted by a request that arrives later.

An attacker can create users for free, and so could run each long task as a different user. If such
tasks take a fifth of the CPU time, all users at their address are heavy. Short tasks do not count
towards this, so many ordinary users can share an address.

After a step that has blocked the reactor for ``SLOW_STEP_SECONDS``, no request runs for
``PEER_SECONDS``. In that time the node exchanges heartbeats and acknowledgements with its peers, so
a series of slow steps does not add up to a silence that causes an election.

Long tasks leave only a few turns in a second, and so would starve the handshakes. A health check
over TLS needs a handshake, and clients leave a node that does not respond to it. So after a long
task, waiting handshakes have priority for a time that is proportional to the length of that task.
"""

import math
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import Cooperator
from twisted.logger import Logger

from nuntwist.base.clock import IClock
from nuntwist.base.metrics import Counters
from nuntwist.base.recent import Recent
from nuntwist.core.scheduling.fair_queue import FairQueue
from nuntwist.core.sessions.cpu_usage import (
    HALF_LIFE,
    HANDSHAKES,
    NEWCOMERS,
    NOT_LOGGED_IN,
    CpuAccount,
    CpuAccounts,
    Task,
    level_above_now,
)
from nuntwist.core.sessions.session import Session
from nuntwist.model.access.tokens.login_throttle import address_of

NO_TURN: Final = math.inf
SHORT_QUEUE: Final = 32
"""The number of requests that may wait before the node counts as busy."""
MANY_ADDRESSES: Final = 64
"""If visitors at more IP addresses than this wait, the node serves them before it admits others.
Addresses are counted instead of requests, so that one attacker cannot slow down the admission."""
TASKS_PER_HANDSHAKE: Final = 8
"""This is more tasks than a new client needs to log in and watch, so their queue shrinks."""
BACK_END_ADDRESSES: Final = 1_000
"""How many IP addresses of back ends are remembered, so that their handshakes skip a crowd."""
SLOW_STEP_SECONDS: Final = 0.25
"""A turn that exceeds its deadline by this many seconds contains a slow step."""
PEER_SECONDS: Final = 0.05
"""How long all requests wait after a slow step, so that the primary can renew its lease."""
LONG_TASK_SECONDS: Final = 0.02
"""A slice that exceeds its deadline by this many seconds contains a long task."""
HANDSHAKE_RATIO: Final = 0.5
"""For how long handshakes have priority after a long task, as a fraction of its length."""
HEAVY_SHARE: Final = 0.4
"""The share of CPU time that all heavy users get together while other clients are active."""
MAX_CHARGE: Final = 0.5
"""The maximum CPU time that is charged for one task, in seconds. A longer measurement is assumed to
mean that the process was suspended."""
MAX_PAUSE: Final = 0.3
"""The longest time for which the users that consume much CPU time are paused, in seconds. All of
them share one pause, so without a limit a user could wait for time that others had used long
before."""
ACTIVE_SECONDS: Final = 1.0
"""For how long after its last request a session counts as active."""
NEVER_HEAVY: Final = level_above_now(0.005)
ALWAYS_HEAVY: Final = level_above_now(0.02)
"""A user above this share of the node's CPU time always counts as heavy, and is paused in favour of
others. A user below ``NEVER_HEAVY`` never does.

In between, a user is heavy if it has used at least half as much as the heaviest one. This keeps a
busy legitimate user from being paused together with attackers.
"""
HEAVY_ADDRESS: Final = level_above_now(0.2)
OVERLOAD_SECONDS: Final = 1.0
"""The node counts as overloaded if a task has waited this many seconds. Tasks of users that are
delayed on purpose, for using much CPU time, do not count."""
CALM_SECONDS: Final = 30.0
"""An overload has ended when no task has waited too long for this many seconds."""
RENEWALS_FIRST_SECONDS: Final = 10.0
"""For this long after a renewal of a token was postponed, no newcomer gets a token."""
LASTING_SECONDS: Final = 60.0
"""An overload is logged as a warning after this time. A crowd's arrival causes a shorter one."""
_logger = Logger()


@dataclass(frozen=True, slots=True)
class SkippableTask:
    """A task such as a WebSocket handshake, which is skipped if its client no longer waits."""

    run: Task
    is_waiting: Callable[[], bool]

    def __call__(self) -> None:
        self.run()


def _is_abandoned(task: Task) -> bool:
    return isinstance(task, SkippableTask) and not task.is_waiting()


class Scheduler:
    """Limits the work in each reactor iteration (*turn*), and runs the queued tasks.

    :param turn_seconds: how long one turn runs commands.
    :param call_at_end: schedules a call for the end of the reactor's iteration; None to use a timer
        with no delay.
    :param end_turn: completes the work of a turn, and returns whether work is left for the next.
    :param commit: sends the responses that are ready.
    :param resume: continues with the backlog of a session.
    :param overload_advice: what the warnings about overload tell the operator to do.
    :ivar deadline: when the time of the current turn or slice is over; ``NO_TURN`` between turns.
    :ivar trusted_at: when a session that is exempt from CPU accounting (one with a token, or the
        admin's) was last active.
    :ivar running: the account whose task is running, if any.
    """

    def __init__(
        self,
        turn_seconds: float,
        counters: Counters,
        clock: IClock,
        call_at_end: Callable[[Callable[[], None]], object] | None,
        end_turn: Callable[[], bool],
        commit: Callable[[], None],
        resume: Callable[[Session], None],
        overload_advice: str,
    ) -> None:
        self.clock = clock
        self.turn_seconds = turn_seconds
        self.overload_advice = overload_advice
        self.call_later = clock.callLater
        self.seconds = clock.seconds
        self.deadline = NO_TURN
        self.accounts = CpuAccounts()
        self._counters = counters
        self._call_at_end = call_at_end or partial(clock.callLater, 0.0)
        self._end_turn = end_turn
        self._commit = commit
        self._resume = resume
        self._trusted: deque[tuple[Task, float]] = deque()
        self._visitors = FairQueue()
        self._handshakes = FairQueue()
        self._tasks_since_handshake = 0
        self._back_end_addresses = Recent[str, None](BACK_END_ADDRESSES)
        self._slices = Cooperator(
            terminationPredicateFactory=lambda: lambda: True,
            scheduler=lambda call: clock.callLater(0.0, call),
        )
        # An account records the CPU time of one user at one IP address. `running` is the account of
        # the running task, and `_began` is when the task began. `_charged_account` is the account
        # that is charged for the task, which differs if the task logs in.
        self.running: CpuAccount | None = None
        self._charged_account: CpuAccount | None = None
        self._began = 0.0
        # Heavy CPU users are paused only while another user is active. To decide that, keep the
        # most recently active light user (`_last_light`), when it was active (`_light_at`), and
        # when a different light user last was (`_other_light_at`).
        self._last_light: CpuAccount | None = None
        self._light_at = -math.inf  # When a light account was last charged.
        # When a light account other than that one was last charged.
        self._other_light_at = -math.inf
        self.trusted_at = -math.inf
        self._highest_level = -math.inf  # The highest level that any account has reached.
        self._paused_until = -math.inf  # When the pause of the heavy accounts ends.
        self._overloaded_at = -math.inf  # When an overload was last noticed.
        self._warn_of_overload_at = math.inf
        self._handshakes_first_until = -math.inf
        self._renewals_first_until = -math.inf
        self._were_visitors_skipped = False
        self._is_unpausing = False
        self._is_serving_peers = False

    # -- turns ---------------------------------------------------------------------------------

    def open_turn(self) -> None:
        """Start the time limit of this reactor iteration, unless it has already started, and
        arrange for the current batch to be committed at the end of the iteration."""
        if self.deadline is NO_TURN:
            if self._is_serving_peers:
                self.deadline = -math.inf
            else:
                self.deadline = self.seconds() + self.turn_seconds
            self._call_at_end(self._close_turn)

    def turn_is_over(self) -> bool:
        """Whether this reactor iteration has used up its time for requests."""
        return self.seconds() > self.deadline

    @property
    def waiting_requests(self) -> int:
        """The number of queued requests, not counting those of paused heavy CPU users."""
        return len(self._trusted) + self._visitors.size - self._visitors.paused_size

    @property
    def waiting_handshakes(self) -> int:
        """The number of queued handshakes and requests for tokens."""
        return self._handshakes.size

    @property
    def is_busy(self) -> bool:
        """Whether many requests are queued."""
        return self.waiting_requests > SHORT_QUEUE

    @property
    def has_paused_requests(self) -> bool:
        """Whether requests of heavy CPU users wait for the end of their pause."""
        return self._visitors.paused_size > 0

    @property
    def keeps_clients_waiting(self) -> bool:
        """Whether many clients wait for their handshake, as after a restart."""
        return self._handshakes.size > SHORT_QUEUE

    @property
    def waiting_addresses(self) -> int:
        """The number of IP addresses in the longer of the queues for visitors and handshakes."""
        return max(len(self._visitors.addresses), len(self._handshakes.addresses))

    @property
    def waiting_newcomers(self) -> int:
        """The number of IP addresses whose request for a first token waits to be parsed."""
        return self._handshakes.accounts_at(self.accounts.of(NEWCOMERS).address)

    @property
    def _keeps_visitors_waiting(self) -> bool:
        return len(self._visitors.addresses) > MANY_ADDRESSES

    @property
    def is_overloaded(self) -> bool:
        """Whether ordinary requests have recently waited for over ``OVERLOAD_SECONDS``."""
        return self.seconds() < self._overloaded_at + CALM_SECONDS

    @property
    def is_behind_with_renewals(self) -> bool:
        """Whether the node has as many signed-in pages as it can keep online."""
        return self.seconds() < self._renewals_first_until

    def note_postponed_renewal(self) -> None:
        """Record that there was no time for the renewal of a token."""
        self._renewals_first_until = self.seconds() + RENEWALS_FIRST_SECONDS

    # -- accounts ------------------------------------------------------------------------------

    def meter(self, session: Session) -> None:
        """Start charging a network session for the CPU time that it uses."""
        session.identity.set_address(address_of(session.identity.peer))
        self.assign_cpu_account(session)

    def assign_cpu_account(self, session: Session) -> None:
        """Choose the account that is charged for a session's CPU time; call this when its login
        changes. It also reports the login to the connection limiter."""
        if session.slot is not None:
            session.slot.note_login(session.identity)
        principal = session.identity.principal
        database = session.identity.database
        if not session.identity.address or session.status.closed:
            return
        if principal.admin or (database is not None and not principal.is_visitor):
            session.identity.charge_to(None)
            self._back_end_addresses[session.identity.address] = None
        elif database is None:
            session.identity.charge_to(self.accounts.of(session.identity.address))
        else:
            session.identity.charge_to(
                self.accounts.of(session.identity.address, (database.number, principal.user))
            )
        # Charge the CPU time of a successful login to the user who has logged in, not to the
        # account that all unauthenticated clients at that IP address share.
        if (
            self._charged_account is not None
            and self._charged_account.user is NOT_LOGGED_IN
            and database is not None
        ):
            self._charged_account = session.identity.account

    def is_heavy(self, account: CpuAccount | None) -> bool:
        """Whether an account has recently used so much CPU time that it must yield to others."""
        return account is not None and self._is_heavy(account, self.seconds())

    def has_heavy_address(self, account: CpuAccount | None) -> bool:
        """Whether all users at an account's IP address together use over a fifth of the CPU."""
        return account is not None and account.address.level > self.seconds() + HEAVY_ADDRESS

    def _is_heavy(self, account: CpuAccount, now: float) -> bool:
        if account.address.long_tasks.level > now + HEAVY_ADDRESS and account.is_visitor:
            return True
        return self._has_used_much(account, now)

    def _has_used_much(self, account: CpuAccount, now: float) -> bool:
        level = account.level
        return level > now + NEVER_HEAVY and (
            level > now + ALWAYS_HEAVY or level > self._highest_level - HALF_LIFE
        )

    def charge(self, account: CpuAccount | None, seconds: float) -> None:
        """Charge the CPU time of work that this node has just done to an account (one user at one
        IP address). The time is deducted from the running task, if any, so that it is not charged
        twice. If ``account`` is None, nobody is charged."""
        self._began += seconds
        if account is not None:
            self._charge(account, seconds, self.seconds())

    def charge_forwarded(self, account: CpuAccount, seconds: float) -> None:
        """Charge a user's account for the CPU time that its forwarded writes have used on the
        primary. This node does not pause the user for that time, because the primary already
        does."""
        if seconds > 0.0:
            self._add(account, min(seconds, MAX_CHARGE), self.seconds())

    def _add(self, account: CpuAccount, seconds: float, now: float) -> None:
        account.add(seconds, now)
        account.address.add(seconds, now)
        if account.level > self._highest_level:
            self._highest_level = account.level

    def _charge(self, account: CpuAccount, seconds: float, now: float) -> None:
        seconds = min(seconds, MAX_CHARGE)
        if seconds > 0.0:
            if seconds > self.turn_seconds and not self._has_used_much(account, now):
                account.address.long_tasks.add(seconds, now)
            self._add(account, seconds, now)
        if not self._is_heavy(account, now):
            if account.user is HANDSHAKES:
                # A handshake does not count as the activity of another user. Otherwise a heavy user
                # would be paused in favour of its own handshake.
                return
            if account is not self._last_light:
                self._last_light = account
                self._other_light_at = self._light_at
            self._light_at = now
            return
        others_at = self._other_light_at if account is self._last_light else self._light_at
        if now < max(others_at, self.trusted_at) + ACTIVE_SECONDS:
            until = max(self._paused_until, now - seconds) + seconds / HEAVY_SHARE
            self._paused_until = min(until, now + MAX_PAUSE)

    def pause_of(self, account: CpuAccount) -> float:
        """Return how many more seconds an account (one user at one IP address) is paused for having
        used too much CPU time; 0 if it is not paused."""
        return max(0.0, self._paused_until - self.seconds()) if self._must_pause(account) else 0.0

    def _must_pause(self, account: CpuAccount) -> bool:
        # Timers are not precise, so short pauses are accumulated until they exceed
        # ``turn_seconds``.
        now = self.seconds()
        return self._paused_until > now + self.turn_seconds and self._is_heavy(account, now)

    # -- tasks ---------------------------------------------------------------------------------

    def run_now(self, account: CpuAccount, task: Callable[..., object], *arguments: Any) -> bool:
        """Run a task at once and charge its CPU time to an account, unless other work has priority.

        :return: False if the task has not run; the caller must then queue it.
        """
        if account is not self.running:
            queue = self._handshakes if account.is_arriving else self._visitors
            if queue.addresses or account.tasks:
                return False
            now = self.seconds()
            if now > self.deadline or (self._paused_until > now and self._must_pause(account)):
                return False
            if self.running is None:
                self._run_charged(account, now, task, *arguments)
                return True
        task(*arguments)
        return True

    def admit(
        self, peer: str, handshake: Task, is_waiting: Callable[[], bool] = lambda: True
    ) -> None:
        """Run the handshake of a WebSocket at once, or queue it if the node is busy.

        :param is_waiting: returns False once the client has left.
        """
        if self.is_overloaded and not is_waiting():
            return
        account = self.accounts.of(address_of(peer), HANDSHAKES)
        task = SkippableTask(handshake, is_waiting)
        if self._may_skip_crowd(account):
            self.open_turn()
            self._run_charged(account, self.seconds(), task)
        elif self.is_busy and account is not self.running:
            self.submit(account, task)
        else:
            self.run_soon(account, task)

    def _may_skip_crowd(self, account: CpuAccount) -> bool:
        """Whether a handshake probably comes from a back end, and would wait behind a crowd.
        Visitors may share the back end's address, so it gets only a little CPU time this way."""
        return (
            self.keeps_clients_waiting
            and self.running is None
            and not account.tasks
            and account.name in self._back_end_addresses
            and account.level < self.seconds() + NEVER_HEAVY
        )

    def run_soon(self, account: CpuAccount | None, task: Task) -> None:
        """Run a task at once if no other work has priority; otherwise queue it."""
        self.open_turn()
        if account is None and not self._trusted and not self.turn_is_over():
            task()
        elif account is None or not self.run_now(account, task):
            self.submit(account, task)

    def submit(self, account: CpuAccount | None, task: Task) -> None:
        """Queue a task to run at the end of this reactor iteration, or in a later one."""
        if account is None:
            self._trusted.append((task, self.seconds()))
        else:
            queue = self._handshakes if account.is_arriving else self._visitors
            queue.add(account, task, self.seconds())
        self.open_turn()

    def enqueue(self, session: Session) -> None:
        """Queue a task that runs a session's waiting requests, unless it has one already."""
        if not session.input.queued:
            session.input.set_queued(True)
            self.submit(session.identity.account, partial(self._resume_session, session))

    def in_turn[T](self, session: Session, wait: Deferred[T]) -> Deferred[T]:
        """Make the callbacks that are added to a Deferred from now on run as a queued task of a
        session. Otherwise all calls that wait for the same event would resume at once, and their
        CPU time would be charged to no client."""

        def queue(result: T) -> Deferred[T]:
            turn: Deferred[T] = Deferred()
            self.submit(session.identity.account, partial(turn.callback, result))
            return turn

        return wait.addCallback(queue)

    def work(self, steps: Iterator[object]) -> Deferred[Any]:
        """Run a generator as background work. All such generators take turns, one step per reactor
        iteration. A step may yield a Deferred to wait for.

        :return: fires when the generator ends; fails with what it raises.
        """
        return self._slices.coiterate(steps)

    def _resume_session(self, session: Session) -> None:
        session.input.set_queued(False)
        if session.identity.account is None:
            self.trusted_at = self.seconds()
        try:
            self._resume(session)
        except Exception:
            # Close this connection, because its client would otherwise wait for a response forever.
            # Other connections are not affected.
            _logger.failure("unexpected error in a command")
            session.connection.abort("internal error")

    def _run_charged(
        self, account: CpuAccount, now: float, task: Callable[..., object], *arguments: Any
    ) -> None:
        self.running = account
        self._charged_account = account
        self._began = now
        try:
            task(*arguments)
        finally:
            charged_account = self._charged_account
            now = self.seconds()
            self.running = None
            self._charged_account = None
            if charged_account is not None:
                self._charge(charged_account, now - self._began, now)

    # -- the queues ----------------------------------------------------------------------------

    def _close_turn(self) -> None:
        may_run_tasks = self._may_run_tasks()
        self.deadline = NO_TURN
        visitors = self._visitors
        handshakes = self._handshakes
        if self._end_turn():
            self.open_turn()
        are_handshakes_first = handshakes.size and self.seconds() < self._handshakes_first_until
        if are_handshakes_first and not self._keeps_visitors_waiting:
            self._run_handshakes_first()
        elif may_run_tasks and (self._trusted or visitors.addresses or handshakes.addresses):
            self.open_turn()
            # A slow step ends the turn. If the visitors lost their slice to one, they run next.
            if self._trusted and not self._were_visitors_skipped:
                self._run_trusted()
                self._note_long_task()
            self._were_visitors_skipped = bool(visitors.addresses) and not self._may_run_tasks()
            if visitors.addresses and not self._were_visitors_skipped:
                self._tasks_since_handshake += self._run_fairly(visitors, visitors.size)
                self._note_long_task()
            if handshakes.addresses and self._may_run_tasks():
                self._run_handshakes()

    def _run_handshakes(self) -> None:
        if self._keeps_visitors_waiting and self._tasks_since_handshake < TASKS_PER_HANDSHAKE:
            return
        if self._run_fairly(self._handshakes, 1 if self.is_busy else self._handshakes.size):
            self._tasks_since_handshake = 0

    def _note_long_task(self) -> None:
        """Give the handshakes priority if the slice that has just ended contained a long task."""
        now = self.seconds()
        overrun = now - self.deadline
        if overrun > LONG_TASK_SECONDS:
            until = now + min(overrun, MAX_CHARGE) * HANDSHAKE_RATIO
            self._handshakes_first_until = max(self._handshakes_first_until, until)

    def _run_handshakes_first(self) -> None:
        """Spend this turn's slice on handshakes alone, including those of heavy addresses."""
        self.open_turn()
        self._handshakes.unpause()
        # Leave the turn's deadline as it is. During the peers' time it has expired, which keeps a
        # request that arrived together with its handshake from running.
        slice_end = self.seconds() + self.turn_seconds
        for _ in range(self._handshakes.size):
            taken = self._handshakes.take(lambda _: False)
            assert taken is not None
            account, task, _since = taken
            if not _is_abandoned(task):
                with _logger.failuresHandled("unexpected error in a task"):
                    self._run_charged(account, self.seconds(), task)
            if self.seconds() > slice_end:
                break

    def _may_run_tasks(self) -> bool:
        """Return False during the peers' time, which begins now if this turn had a slow step."""
        if not self._is_serving_peers and self.seconds() > self.deadline + SLOW_STEP_SECONDS:
            self._is_serving_peers = True
            self.call_later(PEER_SECONDS, self._resume_tasks)
            # The slow step may have run as soon as its input arrived, outside any queue.
            self._note_long_task()
        return not self._is_serving_peers

    def _resume_tasks(self) -> None:
        self._is_serving_peers = False
        self.open_turn()
        # A turn that was already open has an expired deadline, which would look like a slow step.
        self.deadline = self.seconds() + self.turn_seconds

    def _run_trusted(self) -> None:
        now = self.seconds()
        self.deadline = now + self.turn_seconds
        self._note_wait(now - self._trusted[0][1])
        for _ in range(len(self._trusted)):
            task, _ = self._trusted.popleft()
            # A context manager would cost as much as a short task.
            try:
                task()
            except BaseException:
                _logger.failure("unexpected error in a task")
            if self.turn_is_over():
                break

    def _run_fairly(self, queue: FairQueue, most: int) -> int:
        """Run up to ``most`` tasks in one slice, and return how many have run."""
        self._commit()
        self.deadline = self.seconds() + self.turn_seconds
        count = 0
        while count < most:
            if (taken := queue.take(self._must_pause)) is None:
                break
            account, task, since = taken
            if _is_abandoned(task):
                # Charge nothing, or the client's next attempt would wait behind all new addresses.
                if self.turn_is_over():
                    break
                continue
            count += 1
            if self.is_heavy(account):
                # Send the pending responses of other sessions first, because this task may be long.
                self._commit()
            else:
                self._note_wait(self.seconds() - since)
            with _logger.failuresHandled("unexpected error in a task"):
                self._run_charged(account, self.seconds(), task)
            if self.turn_is_over():
                break
        if queue.paused and not self._is_unpausing:
            self._begin_pause(queue.paused[-1])
        return count

    def _begin_pause(self, account: CpuAccount) -> None:
        self._is_unpausing = True
        self.call_later(max(0.0, self._paused_until - self.seconds()), self._end_pause)
        self._counters.heavy_pauses += 1
        if self._counters.heavy_pauses == 1:
            _logger.info(
                "visitors that use much CPU time, such as one from {address}, now wait so"
                " that others do not; the metric heavy_pauses counts further pauses",
                address=account.name,
            )

    def _end_pause(self) -> None:
        self._is_unpausing = False
        self._visitors.unpause()
        self._handshakes.unpause()
        self.open_turn()

    def _note_wait(self, seconds: float) -> None:
        if seconds <= OVERLOAD_SECONDS:
            return
        now = self.seconds()
        if not self.is_overloaded:
            self._warn_of_overload_at = now + LASTING_SECONDS
            _logger.info(
                "this node is overloaded: a request has waited for {seconds:.1f} s; the metric"
                " overloaded is 1 while this lasts",
                seconds=seconds,
            )
        elif now >= self._warn_of_overload_at:
            self._warn_of_overload_at = math.inf
            _logger.warn(
                "this node is overloaded, and has been for a minute: {advice}",
                advice=self.overload_advice,
            )
        self._overloaded_at = now
