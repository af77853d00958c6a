"""What the runners of jobs and routes need from the place where plain ``def`` functions run."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.app.execution.database import Database

if TYPE_CHECKING:
    from nuntwist.features.plugins.in_process.local_driver import LocalDriver

MAX_ABANDONED: Final = 64
"""A function is not started while this many of its threads have outlived their runs."""
_logger = Logger()


class NotStarted(Exception):
    """The function was not called, because there was no thread or process for it."""


class ProcessCrashed(Exception):
    """The application process has ended during a run. Any of its runs may be the cause."""


class Task(NamedTuple):
    """One call of a job or a route, in a form that can be sent to another process.

    :ivar key: the key of the function in ``App.jobs`` or ``App.routes``.
    :ivar argument: the arguments of a job as JSON, or the ``Request`` of a route.
    """

    kind: Literal["job", "route"]
    key: str
    argument: Any
    job_id: str = ""
    attempt: int = 1

    @property
    def name(self) -> str:
        """The name of the function's threads, such as ``job send_mail``."""
        return f"{self.kind} {self.key}"


@dataclass(eq=False)
class Execution:
    """A task that an executor has been given.

    :ivar invoke: calls this process's copy of the function.
    :ivar driver: runs the requests of the function's ``db``.
    :ivar address: the client address that has caused the task; empty if there is none.
    :ivar on_end: receives the function's result or a ``Failure``; None once it is not wanted.
    :ivar runs_alone: whether the task is suspected of crashing its process.
    :ivar is_waiting: whether the task waits for a process of its own.
    """

    task: Task
    invoke: Callable[[Database, Any], object]
    driver: LocalDriver
    address: str
    on_end: Callable[[Any], object] | None
    runs_alone: bool = False
    is_waiting: bool = False


class Executor:
    """Runs each task in a new thread. Python cannot kill a thread, so one whose run has timed out
    or was cancelled is *abandoned* until it returns, or until its process ends.

    :ivar is_in_node: whether a crash of a function ends the node.
    :ivar abandoned: the executions whose threads are abandoned.
    :ivar observers: are called when a task that had to wait may be able to start.
    """

    is_in_node = True

    def __init__(self) -> None:
        self.abandoned: set[Execution] = set()
        self.observers: list[Callable[[], object]] = []

    def is_ready(self) -> bool:
        """Whether there is a process in which tasks can start."""
        return True

    def may_start(self, name: str) -> bool:
        """Whether a task with this ``name`` can start now."""
        return self.is_ready() and self.count_abandoned(name) < MAX_ABANDONED

    def start(self, execution: Execution) -> None:
        """Start a task.

        :raise NotStarted: if that is not possible now.
        """
        raise NotImplementedError

    def abandon(self, execution: Execution) -> None:
        """Give up a task that has not ended. The caller closes its driver."""
        execution.on_end = None
        self.abandoned.add(execution)
        if self.count_abandoned(execution.task.name) == MAX_ABANDONED:
            _logger.error(
                "the {name} is not started again while {count} of its threads are still blocked"
                " after their runs have ended; give its network calls a timeout",
                name=execution.task.name,
                count=MAX_ABANDONED,
            )

    def count_abandoned(self, name: str) -> int:
        """Return how many threads of the tasks with this ``name`` have outlived their runs."""
        return sum(execution.task.name == name for execution in self.abandoned)

    def _finish(self, execution: Execution, outcome: object | Failure) -> None:
        # The callback refers to the owner of the execution, so keeping it would leave a cycle.
        on_end, execution.on_end = execution.on_end, None
        if on_end is not None:
            on_end(outcome)
        else:
            self.abandoned.discard(execution)
            self._notify()

    def _notify(self) -> None:
        for observer in self.observers:
            observer()
