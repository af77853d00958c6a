"""The messages between a node and its application process.

Each is a pickled tuple after its length. That is safe, because no other process can reach the
socket pair. ``run`` and ``request`` are numbers that identify a run, and a request within a run.
For a chunk of a file, a ``ChunkRequest`` and a ``ChunkResponse`` take the place of the JSON.

=========== ===================================== ==============================================
to          message                               meaning
=========== ===================================== ==============================================
the child   ``start, run, Task``                  call a function
the child   ``response, run, request, outcome``   a result as JSON, or an error of the client
the child   ``close, run``                        the run's ``db`` raises ``Closed`` from now on
the child   ``ping``                              a health check
the child   ``exit``                              run the exit handlers, and exit
the node    ``request, run, request, method, …``  a call of ``db``, with its parameters as JSON
the node    ``end, run, outcome``                 the function's result, or an ``ErrorReport``
the node    ``pong``                              the application is loaded, and responds
=========== ===================================== ==============================================
"""

import pickle
import traceback
from functools import lru_cache
from typing import Any, Final, NamedTuple, override

from twisted.python.failure import Failure

from nuntwist.base.error_reports import message_with_notes
from nuntwist.core.operations.refused import Refused
from nuntwist.server.children.code_changes import Sources

LENGTH_BYTES: Final = 8
LOG_DESCRIPTOR: Final = 4
"""The pipe for the child's log events, as JSON lines. Processes that it forks can use it too."""
MAX_TEXT: Final = 64 << 10
"""The characters of an exception's message, and of its traceback, that reach the node."""


class AppProcessPlan(NamedTuple):
    """What an application process receives at its start.

    :ivar folder: the application's folder, without symbolic links.
    :ivar python_path: the node's own ``PYTHONPATH``, for the programs that the application starts.
    :ivar sources: the application's files as the node has imported them.
    """

    folder: str
    database: str
    python_path: str | None
    sources: Sources = ()


def encode(*message: object) -> bytes:
    """Return the bytes of a message."""
    pickled = pickle.dumps(message)
    return len(pickled).to_bytes(LENGTH_BYTES, "big") + pickled


class ErrorReport(NamedTuple):
    """Describes an exception as text, because many exceptions cannot be pickled.

    :ivar frames: the function, the file and the line of each frame of the traceback.
    """

    type_name: str
    message: str
    is_refusal: bool
    frames: list[tuple[str, str, int]]
    traceback: str

    @classmethod
    def of(cls, error: BaseException) -> ErrorReport:
        """Describe an exception."""
        frames = traceback.walk_tb(error.__traceback__)
        return cls(
            type(error).__name__,
            message_with_notes(error)[:MAX_TEXT],
            isinstance(error, Refused),
            [(frame.f_code.co_name, frame.f_code.co_filename, line) for frame, line in frames],
            "".join(traceback.format_exception(error))[:MAX_TEXT],
        )


class RemoteFailure(Failure):
    """Presents an ``ErrorReport`` to the server log and the console like a local exception."""

    def __init__(self, report: ErrorReport) -> None:
        error_class = Refused if report.is_refusal else _class_named(report.type_name)
        super().__init__(error_class(report.message))
        self.frames = [(*frame, (), ()) for frame in report.frames]
        self._text = report.traceback

    @override
    def getTraceback(self, *args: Any, **options: Any) -> str:
        """Return the traceback as the application process has formatted it."""
        return self._text


@lru_cache(maxsize=256)
def _class_named(name: str) -> type[Exception]:
    return type(name, (Exception,), {})
