"""The latest exceptions of each transaction, job and route, which the console shows."""

import linecache
import os
from collections.abc import Sequence
from itertools import dropwhile
from pathlib import Path
from typing import Final

from msgspec import Struct
from twisted.python.failure import Failure

import twisted
from nuntwist.base.clock import IClock
from nuntwist.base.error_reports import message_with_notes
from nuntwist.base.metrics import Counters
from nuntwist.base.recent import Recent
from nuntwist.errors import shorten

SAVED_OF_FUNCTION: Final = 5
"""The number of distinct errors that are kept for each function, so that a function that fails
often does not displace the errors of others."""
LISTED: Final = 100
"""The maximum number of errors in one response."""
MAX_FRAMES: Final = 12
"""The maximum number of frames that are kept of a traceback. The middle frames of a longer one are
omitted."""
MAX_TEXT: Final = 500
"""The number of bytes to which an error message, and the text of each frame, is truncated."""
_LIBRARIES: Final = (
    f"{Path(__file__).parents[2]}{os.sep}",
    f"{Path(twisted.__file__).parent}{os.sep}",
)
_PLUGINS: Final = f"{Path(twisted.__file__).with_name('plugins')}{os.sep}"
"""The folder inside Twisted's own into which pip installs the plugins of other packages."""
type _Frame = tuple[str, str, int]
"""One frame of a traceback: the function name, the file and the line number."""


class FunctionError(Struct):
    """An exception that a function has raised, one or more times, with the same traceback.

    :ivar kind: ``query``, ``transaction``, ``job`` or ``route``.
    :ivar time: when it was last raised, in seconds since 1970.
    :ivar message: the type and the text of the last exception.
    """

    name: str
    kind: str
    time: float
    count: int
    message: str
    traceback: str


class RecentErrors:
    """Stores the recent exceptions of application code in this process. Only their text is stored,
    so that they keep no objects of the failed call alive."""

    def __init__(self, clock: IClock, counters: Counters) -> None:
        self._counters = counters
        self._clock = clock
        self._errors: dict[tuple[bytes, str, str], dict[object, FunctionError]] = {}

    def add(self, database: bytes, kind: str, name: str, failure: Failure) -> None:
        """Record an exception. If an earlier one has the same type and traceback, replace it and
        increase its count.

        :param name: the name of a declared function. It must not come from a client, because this
            class does not limit the number of names.
        """
        self._counters.functions[database, kind, name].errors += 1
        frames = _frames_of(failure)
        type_name = type(failure.value).__name__
        errors = self._errors.setdefault((database, kind, name), Recent(SAVED_OF_FUNCTION))
        identity = type_name, *frames
        earlier = errors.get(identity)
        errors[identity] = FunctionError(
            name=name,
            kind=kind,
            time=self._clock.wall(),
            count=earlier.count + 1 if earlier else 1,
            message=_clipped(
                f"{type_name}: {message_with_notes(failure.value)}".removesuffix(": ")
            ),
            traceback=earlier.traceback if earlier else _format(frames),
        )

    def of(self, database: bytes) -> list[FunctionError]:
        """Return the latest errors of a database's application, newest first."""
        found = [
            error
            for (owner, _, _), errors in self._errors.items()
            if owner == database
            for error in reversed(errors.values())
        ]
        return sorted(found, key=lambda error: -error.time)[:LISTED]


def _frames_of(failure: Failure) -> list[_Frame | None]:
    """Return a traceback's frames, without the leading ones in nuntwist and Twisted. None stands
    for frames that were omitted from the middle."""
    every: list[_Frame] = [(name, path, line) for name, path, line, *_ in failure.frames]
    frames: list[_Frame | None] = [*dropwhile(_is_in_library, every)]
    if len(frames) > MAX_FRAMES:
        frames[MAX_FRAMES // 2 : -MAX_FRAMES // 2] = [None]
    return frames


def _is_in_library(frame: _Frame) -> bool:
    _, path, _ = frame
    return path.startswith(_LIBRARIES) and not path.startswith(_PLUGINS)


def _format(frames: Sequence[_Frame | None]) -> str:
    return "\n".join("..." if frame is None else _format_frame(*frame) for frame in frames)


def _format_frame(name: str, path: str, line: int) -> str:
    source = linecache.getline(path, line or 0).strip()
    return _clipped(f'File "{path}", line {line}, in {name}\n  {source}'.rstrip())


def _clipped(text: str) -> str:
    # A lone surrogate could not be encoded as JSON.
    return shorten(text[: MAX_TEXT + 1].encode(errors="replace"), MAX_TEXT).decode()
