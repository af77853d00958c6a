"""Finds log events that Twisted cannot format, in this process and in the output of its children.

Twisted raises no exception for such an event, so ``tests/conftest.py`` asks after each test.
"""

import re
from pathlib import Path

from twisted.logger import ILogObserver, LogEvent, formatEvent
from zope.interface import implementer

_UNFORMATTABLE = re.compile(r"Unable to format event.*|MESSAGE LOST: unformattable.*")


@implementer(ILogObserver)
class FormatFailures:
    """Collects the messages that Twisted writes in place of events that it cannot format."""

    def __init__(self) -> None:
        self._messages: list[str] = []
        self._offsets: dict[Path, int] = {}

    def __call__(self, event: LogEvent) -> None:
        self.scan(formatEvent(event))

    def scan(self, output: str) -> None:
        """Search the output of a process."""
        self._messages += _UNFORMATTABLE.findall(output)

    def follow(self, path: Path) -> None:
        """Search a new log file at each :meth:`take`, because its process may serve many tests."""
        self._offsets[path] = 0

    def ignore(self, path: Path) -> None:
        """Stop following a log file."""
        del self._offsets[path]

    def scan_files(self) -> None:
        """Search what was appended to the log files."""
        for path, offset in tuple(self._offsets.items()):
            try:
                if path.stat().st_size > offset:
                    self._scan_file(path, offset)
            except OSError:
                self.ignore(path)

    def take(self) -> list[str]:
        """Return the messages since the last call."""
        self.scan_files()
        messages = self._messages
        self._messages = []
        return messages

    def _scan_file(self, path: Path, offset: int) -> None:
        with path.open("rb") as file:
            file.seek(offset)
            self.scan(file.read().decode(errors="replace"))
            self._offsets[path] = file.tell()


FORMAT_FAILURES = FormatFailures()
