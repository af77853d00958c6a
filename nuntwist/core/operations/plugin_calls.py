"""Calls the code of plugins and applications, and reports its exceptions."""

import inspect
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from twisted.internet.defer import Deferred
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from nuntwist.base.clock import IClock
from nuntwist.base.error_reports import report_exception
from nuntwist.base.log_throttle import LogThrottle
from nuntwist.base.metrics import Counters
from nuntwist.base.time_limit import Interrupted, TimeLimit
from nuntwist.core.operations.hanging_calls import HangingCalls
from nuntwist.core.operations.recent_errors import RecentErrors
from nuntwist.core.operations.refused import PLUGIN_FAILED
from nuntwist.errors import CommandError, Error, ErrorKind, UsageError

_application_logger = Logger("nuntwist.app")
_plugin_logger = Logger("nuntwist.plugins")


class PluginCalls:
    """Calls plugin code, so that an exception in it fails only the current request.

    :ivar time_limit: interrupts code that blocks the reactor.
    :ivar hanging: reports calls whose Deferred does not fire.
    :ivar recent_errors: the latest exceptions of applications.
    :ivar interruptions: how many calls the time limit has interrupted.
    """

    def __init__(self, counters: Counters, clock: IClock, time_limit: TimeLimit) -> None:
        self.time_limit = time_limit
        self.hanging = HangingCalls(clock, counters)
        self.recent_errors = RecentErrors(clock, counters)
        self.interruptions = 0
        self.counters = counters
        self.clock = clock
        self._failure_log = LogThrottle()

    def call[Result](
        self,
        name: str,
        function: Callable[..., Result],
        *arguments: Any,
        kind: str = "plugin",
        database: bytes | None = None,
    ) -> Result:
        """Call a function of a plugin.

        :param kind: the word that describes ``name`` in messages, such as ``plugin`` or
            ``function``. A ``query`` has a shorter time limit.
        :param database: for a transaction or a query, the database of its application.
        :raise CommandError: if the function has raised one; a ``UsageError`` is converted to
            ``invalid``, and any other exception to an internal error.
        """
        is_query = kind == "query"
        run = self.time_limit.run_query if is_query else self.time_limit.run
        try:
            result = run(name, function, *arguments)
            if inspect.iscoroutine(result):
                result.close()
            if isinstance(result, Deferred) or inspect.iscoroutine(result):
                raise TypeError("a validator or a command must not wait, but this one does")
        except CommandError:
            raise
        except BaseException as error:
            # Even SystemExit must not leave a request half done and without a response.
            self.failed(name, Failure(), "a request was refused", kind)
            if database is not None:
                self.recent_errors.add(
                    database, kind if is_query else "transaction", name, Failure()
                )
            if isinstance(error, UsageError):
                text = f"the {kind} {name} has failed: {error.reason}"
                raise CommandError(Error(ErrorKind.INVALID, text.encode(), PLUGIN_FAILED)) from None
            text = f"the {kind} {name} has failed: see the log of the node"
            if isinstance(error, Interrupted):
                self.interruptions += 1
                text = f"the {kind} {name} was {error}"
            raise CommandError(Error(ErrorKind.INTERNAL, text.encode(), PLUGIN_FAILED)) from None
        return result

    def failed(self, name: str, failure: Failure, effect: str, kind: str = "plugin") -> None:
        """Count and log an exception of a plugin; a CommandError is logged without a traceback. The
        same exception from the same line is logged at most once a minute, and otherwise at the
        level debug."""
        self.counters.plugin_errors += 1
        error = failure.value
        # An exception without a traceback is a copy, which the application process has reported.
        if error is not None and error.__traceback__ and not isinstance(error, CommandError):
            # The handlers of ``logging`` belong to the application, and may block.
            with suppress(Interrupted):
                self.time_limit.run("logging", report_exception, error, kind, name)
        lines = [(path, line) for _, path, line, *_ in failure.frames]
        place = name, failure.type, *lines[-1:]
        text = "the " + kind + " {name} has failed, so {effect}"
        logger = _plugin_logger if kind == "plugin" else _application_logger
        if self._failure_log.add(self.clock.seconds(), place):
            if failure.check(CommandError):
                logger.warn(text + ": {why}", name=name, effect=effect, why=str(failure.value))
            else:
                # With its own kind, a rare error is not dropped among those of other functions.
                log_kind = f"the {kind} {name} has failed"
                logger.failure(
                    text, failure, LogLevel.error, name=name, effect=effect, log_kind=log_kind
                )
        else:
            logger.failure(text, failure, LogLevel.debug, name=name, effect=effect)
