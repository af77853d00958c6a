"""Logs a warning when the data comes close to its memory limit.

A timer checks the estimate. That costs a write nothing, and covers every way in which data arrives.
"""

from typing import Final

from twisted.logger import Logger

from nuntwist.base.clock import IClock
from nuntwist.base.lifecycle import Timer
from nuntwist.model.catalogue import Catalogue

CHECK_SECONDS: Final = 10.0
RESET_PERCENT: Final = 75
"""The warning is repeated only after the data has fallen below this percentage of the limit."""
_logger = Logger()


class MemoryWarning(Timer):
    """Warns once, at the start or when the data has grown."""

    def __init__(self, clock: IClock, catalogue: Catalogue) -> None:
        super().__init__(clock, CHECK_SECONDS, self._check, now=True)
        self._catalogue = catalogue
        self._has_warned = False

    def _check(self) -> None:
        memory = self._catalogue.memory
        if memory.used * 100 < memory.limit * RESET_PERCENT:
            self._has_warned = False
        elif memory.warning and not self._has_warned:
            self._has_warned = True
            _logger.warn("{problem}", problem=memory.warning)
