"""Writes the server log: one line for each event, as text for people or as JSON for programs.

As text an event is one line::

    2026-11-23T14:00:00.123Z info  nuntwist.net.tcp: listening on 127.0.0.1:3014

An exception adds its traceback, indented, below the line, except at the levels info and warn. The
field ``log_traceback`` adds one at any level, and the dictionary ``log_extra`` adds ``name=value``
pairs. As JSON an event is always one line.

Clients cannot forge lines, because control characters are escaped. A field whose name says that it
is a secret (password, token, …) is written as ``<hidden>``. A secret within a text cannot be
recognized, so it must not be logged.

A terminal after Ctrl-S, a pipe that is not read and a hanging disk block every process that writes
to them. So lines of the server log and of the audit file go through a :class:`LineWriter`, whose
thread writes them. The thread is not created before :meth:`LineWriter.start`, because a process
that becomes a daemon forks first, and threads do not survive a fork.
"""

import json
import math
import os
import re
import select
import stat
import threading
import time
from collections import Counter
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any, NamedTuple

# Windows lacks this module.
lazy import syslog

from twisted.logger import (
    FilteringLogObserver,
    ILogObserver,
    LogEvent,
    Logger,
    LogLevel,
    LogLevelFilterPredicate,
    formatEvent,
    globalLogPublisher,
)
from twisted.python.failure import Failure
from twisted.python.log import textFromEventDict
from zope.interface import implementer, provider

from nuntwist.base.log_throttle import LogThrottle

if TYPE_CHECKING:
    from nuntwist.base.clock import IClock
    from nuntwist.config import NodeConfig

AUDIT = "nuntwist.audit"
"""The namespace of audit events: logins and what admins do
(:mod:`nuntwist.core.sessions.audit`)."""
QUEUED_LINES = 5_000
"""The maximum number of queued lines: a few seconds of heavy logging, and a few megabytes."""
ALIKE_LINES = 100
ALIKE_SECONDS = 60.0
"""The rate limit for similar log lines: at most ``ALIKE_LINES`` lines with the same format string
are logged per ``ALIKE_SECONDS``. It does not apply if the log level is ``debug``."""
FLUSH_SECONDS = 2.0
"""How long an exiting process waits for its queued log lines to be written, in seconds."""

Render = Callable[[LogEvent], str]
Put = Callable[[str], object]

HIDDEN = "<hidden>"
_SECRET = "(?:passw|pwd|secret|token|credential)"
_SECRET_NAME = re.compile(_SECRET, re.IGNORECASE)
_SECRET_FIELD = re.compile(rf"\{{[^{{}}]*{_SECRET}[^{{}}]*\}}", re.IGNORECASE)
_UNSAFE = re.compile(
    # Control characters, Unicode line ends, marks that change the text direction, surrogates.
    "[\x00-\x1f\x7f-\x9f\u2028\u2029\u202a-\u202e\u2066-\u2069\ud800-\udfff]"
)
_CHATTY = {
    "twisted.internet": LogLevel.warn,
    "twisted.application": LogLevel.warn,
    "twisted.web.client": LogLevel.warn,
    "log_legacy": LogLevel.warn,
    "autobahn": LogLevel.error,
    AUDIT: LogLevel.warn,
}
"""The minimum log level for noisy namespaces. Twisted and Autobahn log every opened port and every
client that uses the wrong protocol, and audit events have their own file. These minimums do not
apply if the log level is ``debug``."""


# -- writing -----------------------------------------------------------------------------------


def write_unbuffered(number: int, text: str) -> None:
    """Write a line to a file descriptor, which may be non-blocking.

    A buffered Python file holds a lock while its write blocks, which would keep the process from
    exiting.
    """
    data = text.encode("utf-8", "backslashreplace")
    while data:
        try:
            data = data[os.write(number, data) :]
        except BlockingIOError:
            select.select([], [number], [])


class SyslogOutput:
    """Sends the server log to syslog, under the name ``prefix``."""

    def __init__(self, prefix: str) -> None:
        syslog.openlog(prefix)
        self._send = syslog.syslog
        self._priorities = {
            "debug": syslog.LOG_DEBUG,
            "info": syslog.LOG_INFO,
            "warn": syslog.LOG_WARNING,
            "error": syslog.LOG_ERR,
            "critical": syslog.LOG_CRIT,
        }

    def write(self, text: str, level: str) -> None:
        """Send each line of a rendered event, with the priority for the event's level."""
        priority = self._priorities[level]
        for line in text.encode(errors="backslashreplace").decode().splitlines():
            self._send(priority, line)


class _Line(NamedTuple):
    """A rendered event, and the name of its level."""

    text: str
    level: str


class LineWriter:
    """Queues lines and writes them in a thread.

    At most :data:`QUEUED_LINES` lines wait. Lines beyond that, and those that could not be written,
    are dropped; a notice with their number is written before the next line.

    :param output: syslog, or a function that writes a line; it may block, or raise OSError.
    :param render: renders the line that reports dropped lines.
    :ivar lost: how many lines were dropped so far.
    :ivar reason: why the last one was dropped.
    """

    def __init__(self, output: Put | SyslogOutput, render: Render) -> None:
        self._output = output
        self._render = render
        self._queue: SimpleQueue[tuple[int, _Line | Callable[[], object]] | None] = SimpleQueue()
        self._dropped = 0
        self._missing = 0
        self._thread: threading.Thread | None = None
        self.lost = 0
        self.reason = ""

    def start(self) -> None:
        """Start the thread, which first writes the lines that are already queued."""
        self._thread = threading.Thread(target=self.write_waiting, name="log", daemon=True)
        self._thread.start()

    def write(self, text: str, level: str = "info") -> None:
        """Queue a line. Only syslog needs its level."""
        if self._queue.qsize() >= QUEUED_LINES:
            self._dropped += 1
            self._lose("it accepts lines more slowly than they are logged")
        else:
            self.call(_Line(text, level))

    def call(self, item: _Line | Callable[[], object]) -> None:
        """Queue a line, or a function to call between two lines, for example to rotate the file."""
        dropped, self._dropped = self._dropped, 0
        self._queue.put((dropped, item))

    def close(self) -> bool:
        """Write the queued lines, and end the thread, but wait no longer than FLUSH_SECONDS.

        :return: whether the thread has ended; if not, it still uses the output.
        """
        self._queue.put(None)
        if self._thread is None:
            self.write_waiting()
            return True
        self._thread.join(FLUSH_SECONDS)
        return not self._thread.is_alive()

    def write_waiting(self) -> None:
        """Write queued lines until ``close`` is called."""
        while (next_one := self._queue.get()) is not None:
            dropped, item = next_one
            self._missing += dropped
            try:
                if callable(item):
                    item()
                    continue
                if self._missing:
                    notice = _gap(self._missing)
                    self._put(_Line(self._render(notice), notice["log_level"].name))
                    self._missing = 0
                self._put(item)
            except (OSError, ValueError) as error:
                # ValueError: the file is closed.
                self._missing += not callable(item)
                self._lose(getattr(error, "strerror", None) or str(error))

    def _put(self, line: _Line) -> None:
        if isinstance(self._output, SyslogOutput):
            self._output.write(line.text, line.level)
        else:
            self._output(line.text)

    def _lose(self, reason: str) -> None:
        self.lost += 1
        self.reason = reason


def _gap(count: int) -> LogEvent:
    text = "{count} lines dropped here; the output was blocked or full"
    return _warning(time.time(), text, count=count)


def _warning(now: float, text: str, **fields: object) -> LogEvent:
    """Create a warning about the server log itself, to be written without Twisted's publisher."""
    about = {"log_time": now, "log_level": LogLevel.warn, "log_namespace": __name__}
    return {**about, "log_format": text, **fields}


@implementer(ILogObserver)
class AuditFile:
    """Writes audit events to a file, one JSON object a line.

    The file is only appended to, so another program may truncate it (``copytruncate`` of
    logrotate). It may be a FIFO. If it is full or blocked the node keeps running, and both the
    server log and the file report how many events are missing.

    :param path: the path of the file; it is created with mode 600.
    :param source: only events with this ``log_source`` are written, because other nodes in the same
        process have their own audit files.
    :ivar writer: writes the lines in a thread; the caller must start it.
    :raise OSError: if the file cannot be opened.
    """

    _logger = Logger()

    def __init__(self, path: str, clock: IClock, source: object = None) -> None:
        self._path = path
        self._clock = clock
        self._source = source
        is_fifo = os.path.exists(path) and stat.S_ISFIFO(os.stat(path).st_mode)
        # Open a FIFO for reading too, because opening it write-only would block until it has a
        # reader.
        access = os.O_RDWR if is_fifo else os.O_WRONLY
        self._file = os.open(path, access | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._reported_lost = 0
        self._loss_log = LogThrottle()
        self.writer = LineWriter(partial(write_unbuffered, self._file), render_json)
        globalLogPublisher.addObserver(self)

    def close(self) -> None:
        """Write queued events, and close the file."""
        globalLogPublisher.removeObserver(self)
        if self.writer.close():
            os.close(self._file)

    def __call__(self, event: LogEvent) -> None:
        """Write an audit event."""
        if event.get("log_namespace") != AUDIT or event.get("log_source") is not self._source:
            return
        self.writer.write(render_json(event))
        if self.writer.lost > self._reported_lost and self._loss_log.add(self._clock.seconds()):
            self._reported_lost = self.writer.lost
            self._logger.error(
                "the audit cannot be written to {path}: {why}; {lost} events are lost so far",
                path=self._path,
                why=self.writer.reason,
                lost=self._reported_lost,
            )


# -- filtering ---------------------------------------------------------------------------------


def renderer(config: NodeConfig) -> Render:
    """Return the function that formats log events in the configured format, text or JSON."""
    return render_json if config.log_format == "json" else render_text


def make_observer(config: NodeConfig, put: Callable[[str, str], object]) -> ILogObserver:
    """Create the log observer, with the configured format and log level.

    Text that other code prints to standard error (which twistd logs in the namespace ``stderr``) is
    never filtered out by level, because it may explain why the process exits.

    :param put: called with each rendered event and the name of its level.
    """
    render = renderer(config)

    @provider(ILogObserver)
    def write(event: LogEvent) -> None:
        if text := render(event):
            put(text, event["log_level"].name)

    level = LogLevel.levelWithName(config.log_level)
    predicate = LogLevelFilterPredicate(defaultLogLevel=level)
    predicate.setLogLevelForNamespace("stderr", min(level, LogLevel.error))
    for namespace, lowest in _CHATTY.items() if level > LogLevel.debug else ():
        predicate.setLogLevelForNamespace(namespace, max(level, lowest))
    return FilteringLogObserver(
        _FloodLimit(write) if level > LogLevel.debug else write, [predicate]
    )


@implementer(ILogObserver)
class _FloodLimit:
    """Rate-limits the server log to ``ALIKE_LINES`` similar lines per ``ALIKE_SECONDS``.

    Clients can cause many lines, for example by failed logins, and per-address limits do not bound
    the total. Lines are similar if they have the same ``log_kind`` or, without that field, the same
    format string.
    """

    def __init__(self, write: Callable[[LogEvent], None]) -> None:
        self._write = write
        self._counts: Counter[str] = Counter()
        self._began = -math.inf

    def __call__(self, event: LogEvent) -> None:
        """Write an event, unless too many similar ones were written; in that case only count it."""
        now = event.get("log_time", 0.0)
        kind = str(event.get("log_kind") or event.get("log_format"))
        # Start a new period when the current one is over, or when the wall clock was set back.
        if not self._began <= now < self._began + ALIKE_SECONDS:
            # Other threads log too, so the loop below needs a copy.
            counts = self._counts
            self._counts = Counter()
            self._began = now
            for counted_kind, count in tuple(counts.items()):
                if count > ALIKE_LINES:
                    text = 'left out {count} lines like "{kind}"'
                    self._write(_warning(now, text, count=count - ALIKE_LINES, kind=counted_kind))
        # Do not limit standard error: each line of a traceback there is a separate event.
        self._counts[kind] += event.get("log_namespace") != "stderr"
        if self._counts[kind] <= ALIKE_LINES:
            self._write(event)
        elif self._counts[kind] == ALIKE_LINES + 1:
            text = 'further lines like "{kind}" are left out for now; NUN_LOG_LEVEL=debug shows all'
            self._write(_warning(now, text, kind=kind))


# -- rendering ---------------------------------------------------------------------------------


def render_text(event: LogEvent) -> str:
    """Render an event as a line, with a traceback after an error; empty if it has no message."""
    record = record_of(event)
    if not record:
        return ""
    # Leave classes and private modules out of the logger's name.
    parts = [part for part in record["logger"].split(".") if part[:1].islower()]
    name = ".".join(parts) or record["logger"]
    message = record["message"]
    for field, value in record.get("extra", {}).items():
        message += f" {field}={json.dumps(value, ensure_ascii=False)}"
    failure = record.get("failure", "")
    below = ""
    if "traceback" in record:
        lines = record["traceback"].rstrip("\n").split("\n")
        below = "".join(f"    {clean(line)}\n" for line in lines)
    elif failure not in ("", message):
        message = f"{message} ({failure})"
    return f"{record['time']} {record['level']:<5} {clean(name)}: {clean(message)}\n{below}"


def render_json(event: LogEvent) -> str:
    """Render an event as one JSON object on one line; empty if it has no message."""
    record = record_of(event)
    # json.dumps escapes non-ASCII characters. That matters, because some programs treat U+2028 as
    # the end of a line.
    return json.dumps(record) + "\n" if record else ""


def clean(text: str) -> str:
    """Escape control characters, so that the text stays on its line."""
    return _UNSAFE.sub(lambda match: match[0].encode("unicode_escape").decode(), text)


def record_of(event: LogEvent) -> dict[str, Any]:
    """Return the parts of an event that are written; empty if it has no message."""
    # Events from Twisted's legacy API (twisted.python.log) include the traceback in their text, so
    # use only their "why" field as the message of a failure.
    older = "log_text" in event
    failure = event.get("failure" if older else "log_failure")
    if older and isinstance(failure, Failure):
        message = str(event.get("why") or "Unhandled error")
    else:
        message = formatEvent(_without_secrets(event))
    if not message and not isinstance(failure, Failure):
        return {}
    level = event.get("log_level") or LogLevel.info
    when = datetime.fromtimestamp(event.get("log_time", 0.0), UTC)
    record = {
        "time": when.isoformat(timespec="milliseconds").replace("+00:00", "Z"),
        "level": level.name,
        "logger": str(event.get("log_namespace") or "-"),
        "message": message,
    }
    fields = {} if older else _fields(event)
    if fields:
        record["fields"] = fields
    if event.get("log_extra"):
        record["extra"] = _fields(event["log_extra"])
    if isinstance(failure, Failure):
        name = getattr(failure.type, "__name__", str(failure.type))
        text = failure.getErrorMessage()
        record["failure"] = f"{name}: {text}" if text else name
        record["message"] = message or record["failure"]
        if level not in (LogLevel.info, LogLevel.warn):
            record["traceback"] = failure.getTraceback()
    if event.get("log_traceback"):
        record["traceback"] = event["log_traceback"]
    return record


def for_other_observer(event: LogEvent) -> LogEvent:
    """Copy an event for an observer that neither hides secrets nor knows ``log_traceback``."""
    safe = _without_secrets(event)
    if event.get("log_extra"):
        safe["log_extra"] = _fields(event["log_extra"])
    if event.get("log_traceback") and "log_failure" not in event:
        safe["log_format"] = f"{safe.get('log_format') or ''}\n{{log_traceback}}"
        safe["log_traceback"] = event["log_traceback"].rstrip("\n")
    return safe


def _without_secrets(event: LogEvent) -> LogEvent:
    # Hide secret fields in the event as well as in the format string, because Twisted prints all
    # fields if it cannot format the message.
    safe = {key: HIDDEN if _SECRET_NAME.search(key) else event[key] for key in event}
    if isinstance(event.get("log_format"), str):
        safe["log_format"] = _SECRET_FIELD.sub(HIDDEN, event["log_format"])
    if "log_text" in event and "format" in event:
        # Twisted's legacy ``log.msg`` has formatted its fields already.
        safe["log_text"] = textFromEventDict({"message": (), "isError": False} | safe)
    return safe


def _fields(event: LogEvent) -> dict[str, Any]:
    """The fields of an event that have simple values."""
    fields = {}
    for key, value in event.items():
        if key.startswith("log_"):
            continue
        if _SECRET_NAME.search(key):
            value = HIDDEN
        elif isinstance(value, bytes):
            value = value.decode("utf-8", "replace")
        elif isinstance(value, float) and not math.isfinite(value):
            value = str(value)
        if value is None or isinstance(value, str | int | float):
            fields[key] = value
    return fields
