"""Sends the records of Python's ``logging`` to the server log, if the node is its own program.

The handler is installed before an application is loaded. Python's ``logging.basicConfig`` silently
does nothing once there is a handler, so it is wrapped: it applies ``level``, and warns of the rest.
"""

import logging
import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, override

from twisted.logger import ILogObserver, LogEvent, LogLevel
from twisted.python.failure import Failure

from nuntwist.base.error_reports import LOGGER_NAME
from nuntwist.client import mistakes

CHATTY_LIBRARIES: Final = ("azure", "botocore", "httpx", "httpx2", "stripe")
"""Libraries that log routine work at ``INFO``, often with request URLs that may contain API keys.
Only their warnings and errors are logged, unless the application sets their level."""
_STANDARD_ATTRIBUTES: Final = {*vars(logging.makeLogRecord({})), "message", "asctime"}
"""All other attributes of a record come from the argument ``extra``."""
_LEVELS: Final = {
    logging.CRITICAL: LogLevel.critical,
    logging.ERROR: LogLevel.error,
    logging.WARNING: LogLevel.warn,
    logging.INFO: LogLevel.info,
}


class ServerLogHandler(logging.Handler):
    """Passes records to the observer of the server log, from any thread.

    It bypasses Twisted's publisher, because a plugin may forward that to ``logging``, which would
    create a loop.
    """

    def __init__(self, observer: ILogObserver) -> None:
        super().__init__()
        self._observer = observer

    @override
    def emit(self, record: logging.LogRecord) -> None:
        """Write a record to the server log. Skip records forwarded from Twisted's logger and the
        reports of uncaught exceptions, because the server log already has those."""
        if record.name in ("twisted", LOGGER_NAME):
            return
        try:
            event = _event_of(record)
        except Exception:
            # Follow the convention of logging handlers: report a record that cannot be formatted,
            # instead of raising an exception in the caller.
            self.handleError(record)
        else:
            self._observer(event)


def _event_of(record: logging.LogRecord) -> LogEvent:
    levels = (level for number, level in _LEVELS.items() if record.levelno >= number)
    message = record.getMessage()
    if record.stack_info:
        message += f"\n{record.stack_info}"
    event: LogEvent = {
        "log_time": record.created,
        "log_level": next(levels, LogLevel.debug),
        "log_namespace": record.name,
        # Pass the message as a field, because Twisted would interpret its braces if it were the
        # format string.
        "log_format": "{log_message}",
        "log_message": message,
        "log_kind": f"{record.name} in {record.filename}, line {record.lineno}",
    }
    extra = {
        str(name): value if isinstance(value, str | int | float | None) else str(value)
        for name, value in vars(record).items()
        if name not in _STANDARD_ATTRIBUTES
    }
    if extra:
        event["log_extra"] = extra
    if record.exc_info and record.exc_info[1] is not None:
        event["log_failure"] = Failure(record.exc_info[1])
        event["log_traceback"] = logging.Formatter().formatException(record.exc_info)
    return event


def _basic_config(original: Callable[..., None], /, **options: Any) -> None:
    root = logging.getLogger()
    if options.pop("force", False) or not root.handlers:
        original(force=True, **options)
        return
    ignored = {name for name, value in options.items() if value is not None}
    if "level" in ignored:
        with suppress(TypeError, ValueError):
            root.setLevel(options["level"])
            ignored.remove("level")
    if ignored:
        logger = logging.getLogger("logging")
        # The level that was just set must not hide the warning.
        logger.setLevel(logging.WARNING)
        logger.warning(
            "basicConfig applies only a valid level, and has ignored: %s. Records go to the server"
            " log; for another destination or format, call logging.getLogger().addHandler",
            ", ".join(sorted(ignored)),
        )


def capture_python_logging(observer: ILogObserver) -> None:
    """Send all records of Python's ``logging`` to an observer, which filters them by the node's log
    level. With ``NUN_LOG_LEVEL=debug``, these include the reports of likely mistakes."""
    if os.environ.get("NUN_LOG_LEVEL") == "debug":
        mistakes.enable()
    root = logging.getLogger()
    root.addHandler(ServerLogHandler(observer))
    vars(logging)["basicConfig"] = partial(_basic_config, logging.basicConfig)
    # DEBUG is off, because many libraries log credentials and request bodies at that level.
    root.setLevel(logging.INFO)
    for name in CHATTY_LIBRARIES:
        logging.getLogger(name).setLevel(logging.WARNING)
