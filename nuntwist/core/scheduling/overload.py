"""Decides when a process that is behind sheds load; see docs/explanations/fairness.md.

The more a decision costs clients, the more evidence it needs. Those that delay clients count IP
addresses instead of requests, so that a flood from a few cannot trigger them. Each input is a gauge
of ``/metrics``.
"""

from typing import Final

from nuntwist.core.scheduling.scheduler import MANY_ADDRESSES, SHORT_QUEUE, Scheduler

BACKLOG_SECONDS: Final = 0.5
"""Unread input is a *backlog* if the process has had some for this long without a break."""


def should_skip_abandoned(scheduler: Scheduler, unread_connections: int) -> bool:
    """Whether to check that a client still waits, before its request is queued."""
    return scheduler.is_overloaded or unread_connections > 0


def should_stop_inviting(scheduler: Scheduler) -> bool:
    """Whether ``/readyz`` stops attracting the clients of a silent node, who would add load."""
    return scheduler.is_overloaded and (scheduler.is_busy or scheduler.keeps_clients_waiting)


def should_slow_newcomers(scheduler: Scheduler, backlog: int, renewal_addresses: int) -> bool:
    """Whether to pause between first tokens. ``backlog`` is a number of connections."""
    # A busy application has long queues for moments, which must not slow down its newcomers.
    queued = scheduler.waiting_addresses if scheduler.is_overloaded else 0
    return max(queued + backlog, renewal_addresses) > SHORT_QUEUE


def should_postpone_renewals(scheduler: Scheduler) -> bool:
    """Whether to ask pages later to renew their tokens."""
    return scheduler.is_overloaded and scheduler.waiting_addresses > MANY_ADDRESSES
