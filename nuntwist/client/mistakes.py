"""Reports calls that are valid, but probably lose data by mistake.

The checks cost time, so they run only during development: in a node with ``NUN_LOG_LEVEL=debug``,
as under ``nun-db dev``, and in a test that uses the fixtures. A report is a warning in Python's
``logging``. A node copies it to its server log, and the fixtures turn it into a warning of pytest.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

LOGGER_NAME: Final = "nuntwist.mistakes"
DROP_MARK: Final = "a database was dropped"
_logger = logging.getLogger(LOGGER_NAME)


def enable() -> None:
    """Turn the checks on for this process."""
    _logger.setLevel(logging.DEBUG)


def is_enabled() -> bool:
    """Whether to look for mistakes. The level of the root logger has no effect on this."""
    return _logger.level == logging.DEBUG


def report(message: str) -> None:
    """Log a mistake with its remedy. The message may name keys and fields, but no values."""
    _logger.warning("%s", message)


def mark_drop() -> None:
    """Log the drop of a database. A thread writes the server log, so a fixture waits for this line
    to know that the earlier reports are there."""
    if is_enabled():
        _logger.info(DROP_MARK)


@contextmanager
def collected() -> Iterator[list[str]]:
    """Turn the checks on for a block, and collect the reports of this process in a list."""
    messages: list[str] = []

    def collect(record: logging.LogRecord) -> bool:
        messages.append(record.getMessage())
        return False

    level = _logger.level
    enable()
    _logger.addFilter(collect)
    try:
        yield messages
    finally:
        _logger.removeFilter(collect)
        _logger.setLevel(level)
