"""Reports calls that are valid, but probably lose or miss data by mistake.

The checks cost time, so they run only during development: in a node with ``NUN_LOG_LEVEL=debug``,
as under ``nun-db dev``, and in a test that uses the fixtures. A report is a warning in Python's
``logging``. A node copies it to its server log, and the fixtures turn it into a warning of pytest.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

LOGGER_NAME: Final = "nuntwist.mistakes"
DROP_MARK: Final = "a database was dropped"
_logger = logging.getLogger(LOGGER_NAME)
_reported: set[str] = set()


def enable() -> None:
    """Turn the checks on for this process."""
    _logger.setLevel(logging.DEBUG)


def is_enabled() -> bool:
    """Whether to look for mistakes. The level of the root logger has no effect on this."""
    return _logger.level == logging.DEBUG


def report(message: str) -> None:
    """Log a mistake with its remedy. The message may name keys and fields, but no values."""
    _logger.warning("%s", message)


def report_once(message: str) -> None:
    """Like :func:`report`, but skip a repeated message. The messages are kept in memory, so they
    must contain nothing that a client can choose."""
    if message not in _reported:
        _reported.add(message)
        report(message)


def mark_drop() -> None:
    """Log the drop of a database. A thread writes the server log, so a fixture waits for this line
    to know that the earlier reports are there. The next test then gets its own reports."""
    _reported.clear()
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
    _reported.clear()
    _logger.addFilter(collect)
    try:
        yield messages
    finally:
        _logger.removeFilter(collect)
        _logger.setLevel(level)
