"""Waits for an operation with a timeout, on any event loop."""

from collections.abc import Callable

from nuntwist.client.errors import NuntwistError
from nuntwist.client.health import CancellableCall
from nuntwist.client.requests import Reply

type AbortCall = Callable[[], NuntwistError]
"""A function that abandons a pending operation, and returns the timeout error to raise. The error
says whether a write may have been applied."""
type Start = Callable[[Reply], AbortCall]
"""A function that starts an operation in the connection's thread, and returns an ``AbortCall`` for
it. The operation passes its outcome to the ``Reply`` callback, possibly before the function
returns."""


def wait_for(
    call_later: Callable[[float, Callable[[], object]], CancellableCall],
    start: Start,
    timeout: float | None,
    finish: Reply,
) -> Callable[[], None]:
    """Run ``start``, and wait for its reply with a timeout.

    :param timeout: in seconds; None for no limit.
    :param finish: is called once with the outcome, unless the wait is cancelled.
    :return: a function that cancels the wait.
    """
    timer: CancellableCall | None = None
    is_over = False

    def end() -> bool:
        nonlocal is_over
        was_over, is_over = is_over, True
        if timer is not None and not was_over:
            timer.cancel()
        return not was_over

    def expire() -> None:
        nonlocal is_over
        is_over = True
        finish(abort())

    def cancel() -> None:
        if end():
            abort()

    abort = start(lambda outcome: end() and finish(outcome))
    if timeout is not None and not is_over:
        timer = call_later(max(0.0, timeout), expire)
    return cancel
