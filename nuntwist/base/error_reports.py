"""Passes the uncaught exceptions of an application to its own error tracking, such as Sentry."""

import logging
import sys
from typing import Final

from twisted.logger import Logger
from twisted.python.reflect import safe_str

LOGGER_NAME: Final = "nuntwist.app.errors"
"""The name of the logger in Python's ``logging``. The server log skips its records, because the
node writes its own line about each exception."""

_logger = Logger()
_python_logger = logging.getLogger(LOGGER_NAME)
# Without any handler, ``logging`` would print each record to standard error.
_python_logger.addHandler(logging.NullHandler())


def report_exception(error: BaseException, kind: str, name: str) -> None:
    """Pass an exception to the handlers of ``logging``, and to Sentry if it has been imported.

    Call this in the process that has raised the exception, and if possible in its thread. No rate
    limit applies, and a handler that fails does not affect the caller.

    :param kind: the word that describes ``name``, such as ``job``.
    """
    try:
        # Version 3 of sentry-sdk ignores ``logging`` by default. Version 2 gets the exception
        # twice, and drops the duplicate.
        if (sentry := sys.modules.get("sentry_sdk")) is not None:
            sentry.capture_exception(error, tags={"function": name})
        _python_logger.error("the %s %s has failed", kind, name, exc_info=error)
    except Exception:
        _logger.failure("an exception of {name} could not be reported", name=name)


def message_with_notes(error: BaseException | None) -> str:
    """Return the message of an exception for the admin, with its notes (PEP 678) in parentheses."""
    notes = getattr(error, "__notes__", ())
    return safe_str(error) + "".join(f" ({safe_str(note)})" for note in notes)
