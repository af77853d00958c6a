"""Reports calls of plugins that do not complete, and gives them up when the node stops.

A running node never gives up a call, because a repeated one could overlap with it.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from twisted.logger import Logger

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.base.log_throttle import LogThrottle
from nuntwist.base.metrics import Counters

HANG_SECONDS: Final = 10.0
"""The time after which a call counts as hanging."""
NO_SNAPSHOT: Final = "no snapshot is taken"
"""The effect of a hanging call of a storage or a log."""

_logger = Logger("nuntwist.plugins")


class _PendingCall(NamedTuple):
    description: str
    effect: str
    began: float
    give_up: Callable[[], object] | None


class HangingCalls:
    """Watches the calls of plugins for which the node waits."""

    def __init__(self, clock: IClock, counters: Counters) -> None:
        self._clock = clock
        self._counters = counters
        self._hanging: list[_PendingCall] = []
        self._throttle = LogThrottle()
        self._is_stopping = False

    @contextmanager
    def watch(
        self, description: str, effect: str, give_up: Callable[[], object] | None = None
    ) -> Iterator[None]:
        """Report a call if the block that waits for it lasts for ``HANG_SECONDS``.

        :param description: names the method and the plugin.
        :param effect: a clause that says what does not happen meanwhile.
        :param give_up: ends the wait, if the call hangs while the node stops.
        """
        call = _PendingCall(description, effect, self._clock.seconds(), give_up)
        timer = self._clock.callLater(HANG_SECONDS, self._report, call)
        try:
            yield
        finally:
            cancel_timer(timer)
            if call in self._hanging:
                self._hanging.remove(call)

    def warnings(self) -> list[str]:
        """Describe the calls that hang now; of several calls of one method, only the oldest."""
        oldest = {call.description: call for call in reversed(self._hanging)}
        return [self._describe(call) for call in oldest.values()]

    def longest(self, effect: str) -> float:
        """Return for how many seconds the oldest call with an effect has hung; 0 if none hangs."""
        now = self._clock.seconds()
        waits = (now - call.began for call in self._hanging if call.effect == effect)
        return max(waits, default=0.0)

    def begin_stop(self) -> None:
        """Give up the calls that hang, now and from now on."""
        self._is_stopping = True
        for call in tuple(self._hanging):
            if call.give_up is not None and call in self._hanging:
                call.give_up()

    def _report(self, call: _PendingCall) -> None:
        self._hanging.append(call)
        self._counters.plugin_errors += 1
        if self._is_stopping and call.give_up is not None:
            call.give_up()
        elif self._throttle.add(self._clock.seconds(), call.description):
            _logger.warn("{problem}", problem=self._describe(call))

    def _describe(self, call: _PendingCall) -> str:
        seconds = self._clock.seconds() - call.began
        return (
            f"{call.description} has not completed after {seconds:.0f} s, and {call.effect} until"
            " it does. Check what the plugin waits for, or restart the node"
        )
