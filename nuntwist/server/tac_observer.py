"""Sends the server log to the observer that a .tac file has set, if there is one.

After it has run a .tac file, twistd logs to the application's ``twisted.logger.ILogObserver``, or
else to its legacy ``twisted.python.log.ILogObserver``. The file may set either before or after it
adds the node, so the node cannot choose an observer when it is added. It sets a
:class:`TacObserver` instead, which chooses when the first event arrives.

The file's observer gets all events, without their secrets. It does its own filtering and writing.
"""

import logging
import threading
from functools import cached_property
from typing import Any

from twisted.logger import (
    ILogObserver,
    LegacyLogObserverWrapper,
    LogEvent,
    LogPublisher,
    globalLogPublisher,
)
from twisted.python import log as legacy
from twisted.python.components import Componentized
from zope.interface import implementer

from nuntwist.server.logger import for_other_observer
from nuntwist.server.python_logging import capture_python_logging


@implementer(ILogObserver)
class TacObserver:
    """Passes events to the observer of the .tac file, or else to that of the node.

    :ivar default: the observer of the node.
    """

    def __init__(self, application: Componentized, default: ILogObserver) -> None:
        self._application = application
        self._earlier = application.getComponent(ILogObserver)
        self._is_started = False
        self.default = default

    @classmethod
    def install(cls, application: Componentized, default: ILogObserver) -> TacObserver:
        """Become the observer of an application. Its nodes share one, and the last node writes."""
        observer = application.getComponent(ILogObserver)
        if not isinstance(observer, cls):
            observer = cls(application, default)
            application.setComponent(ILogObserver, observer)
        observer.default = default
        return observer

    @cached_property
    def chosen(self) -> ILogObserver:
        """The observer that gets the events. Read it only after the .tac file has run."""
        of_file = self._earlier
        if of_file is None:
            of_file = self._application.getComponent(legacy.ILogObserver)
        return self.default if of_file is None else _SecretHidingObserver(of_file)

    def __call__(self, event: LogEvent) -> None:
        """Pass an event on."""
        self.chosen(event)

    def start(self) -> None:
        """Send Python's ``logging`` to the same observer. Call this once twistd is logging."""
        if self._is_started:
            return
        self._is_started = True
        observer = self.chosen
        current = self._application.getComponent(ILogObserver)
        if current is not self:
            # The file has replaced this observer, so twistd logs directly to that of the file.
            observer = _SecretHidingObserver(current)
            # Any other callable is inside a wrapper of twistd, and cannot be removed.
            if ILogObserver.providedBy(current):
                globalLogPublisher.removeObserver(current)
                globalLogPublisher.addObserver(observer)
        # If the file has configured ``logging`` too, its observer may write there, and every record
        # would appear twice.
        if observer is self.default or not logging.getLogger().handlers:
            # A publisher keeps an exception of the observer from reaching the code that logs.
            capture_python_logging(LogPublisher(observer))


@implementer(ILogObserver)
class _SecretHidingObserver:
    """Wraps the observer of a .tac file. As in twistd, a plain callable is a legacy observer."""

    def __init__(self, observer: Any) -> None:
        is_legacy = not ILogObserver.providedBy(observer)
        self._observer = LegacyLogObserverWrapper(observer) if is_legacy else observer
        self._thread = threading.local()

    def __call__(self, event: LogEvent) -> None:
        """Pass an event on without its secrets."""
        # The observer may write to ``logging``, which sends the record back here.
        if getattr(self._thread, "is_writing", False):
            return
        self._thread.is_writing = True
        try:
            self._observer(for_other_observer(event))
        finally:
            self._thread.is_writing = False
