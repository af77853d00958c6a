"""The node's side of one application process."""

import contextlib
import os
import pickle
import signal
from collections.abc import Callable
from itertools import count
from typing import Any, Final, override

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Protocol
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from nuntwist.app.execution.executor import Execution
from nuntwist.app.process.messages import (
    LENGTH_BYTES,
    LOG_DESCRIPTOR,
    AppProcessPlan,
    ErrorReport,
    RemoteFailure,
    encode,
)
from nuntwist.base.clock import IClock
from nuntwist.client.errors import Internal, NuntwistError
from nuntwist.client.files.chunks import ChunkRequest, ChunkResponse
from nuntwist.server.children.code_changes import Sources, report_changed_sources
from nuntwist.server.children.supervision import PIPE_SECONDS, ChildProcess, parse_log_line
from nuntwist.server.children.watchdog import TICK_SECONDS

BUSY_SECONDS: Final = 1.5
"""A process gets no new runs while it has not responded to a health check for this long."""
SILENT_SECONDS: Final = 5.0
"""A process that has not responded for this long is stuck, as when a function holds the GIL."""
_logger = Logger()


class _Channel(Protocol):
    """Splits the input into messages. Twisted's ``Int32StringReceiver`` copies its buffer at each
    read, which would stall the node while a route returns a large body."""

    transport: Any

    def __init__(self, on_message: Callable[[Any], None]) -> None:
        self._on_message = on_message
        self._buffer = bytearray()

    def send(self, *message: object) -> None:
        self.transport.write(encode(*message))

    @override
    def dataReceived(self, data: bytes) -> None:
        buffer = self._buffer
        buffer += data
        while len(buffer) >= (end := LENGTH_BYTES + int.from_bytes(buffer[:LENGTH_BYTES], "big")):
            message = pickle.loads(memoryview(buffer)[LENGTH_BYTES:end])
            del buffer[:end]
            self._on_message(message)


class AppProcess(ChildProcess):
    """One application process, from its start to its end.

    :param on_change: is called when the process begins or ceases to respond.
    :param on_outcome: is called with an execution that has ended, and its result or ``Failure``.
    :param on_exit: is called with this object, and a description of its end for the server log.
    :ivar executions: the tasks whose threads have not returned, by the number of their run.
    :ivar has_loaded: whether the process has imported the application.
    :ivar has_exited: whether the process has exited, although its last output may be unread.
    :ivar is_retired: whether the process is to be replaced.
    :ivar is_exclusive: whether it exists for one task that runs alone.
    """

    def __init__(
        self,
        reactor: Any,
        clock: IClock,
        *,
        on_change: Callable[[], None],
        on_outcome: Callable[[Execution, object], None],
        on_exit: Callable[[AppProcess, str], None],
    ) -> None:
        super().__init__(reactor, clock)
        self.executions: dict[int, Execution] = {}
        self.has_loaded = False
        self.has_exited = False
        self.is_retired = False
        self.is_exclusive = False
        self._on_change = on_change
        self._on_outcome = on_outcome
        self._on_exit = on_exit
        self._channel = _Channel(self._on_message)
        self._numbers = count()
        self._sources: Sources = ()
        self._group = 0

    def spawn(self, plan: AppProcessPlan) -> None:
        """Start the process; raise OSError if that fails."""
        self._sources = plan.sources
        self._spawn("nuntwist.app.process", plan, self._channel, ["r"])
        self._group = self.transport.pid
        self._channel.send("ping")

    @property
    def was_stopped(self) -> bool:
        """Whether the node has decided to end the process."""
        return self._stopped is not None

    @property
    def responds(self) -> bool:
        """Whether the process would start a task without delay."""
        is_ending = self.was_stopped or self.has_exited
        return self.has_loaded and not is_ending and self._watchdog.silence < BUSY_SECONDS

    @property
    def is_stuck(self) -> bool:
        """Whether the process has loaded the application, and then ceased to respond."""
        return self.has_loaded and self._watchdog.silence >= SILENT_SECONDS

    def run(self, execution: Execution) -> None:
        """Send a task, which starts as soon as the application is loaded."""
        run = next(self._numbers)
        self._channel.send("start", run, execution.task)
        self.executions[run] = execution

    def abandon(self, execution: Execution) -> None:
        """If this process runs a task, close the task's ``db`` and retire the process."""
        for run, candidate in self.executions.items():
            if candidate is execution:
                self._channel.send("close", run)
                self.is_retired = True

    def _on_message(self, message: tuple[Any, ...]) -> None:
        match message:
            case "request", run, request, method, params if run in self.executions:
                Deferred.fromCoroutine(self._relay(run, request, method, params))
            case "end", run, outcome if run in self.executions:
                if isinstance(outcome, ErrorReport):
                    outcome = RemoteFailure(outcome)
                self._on_outcome(self.executions.pop(run), outcome)
            case ("pong",) if self.is_running and not self.was_stopped:
                self._on_pong()

    async def _relay(
        self, run: int, request: int, method: str, params: bytes | ChunkRequest
    ) -> None:
        outcome: bytes | ChunkResponse | NuntwistError
        driver = self.executions[run].driver
        try:
            if isinstance(params, ChunkRequest):
                outcome = await driver.move_chunk(params)
            else:
                outcome = await driver.request(method, params)
        except NuntwistError as error:
            outcome = error
        except Exception:
            _logger.failure("a request of the application process has failed")
            outcome = Internal("the request has failed: see the log of the node")
        self._channel.send("response", run, request, outcome)

    def _on_pong(self) -> None:
        has_changed = not self.responds
        if not self.has_loaded:
            _logger.info("the application process {pid} has started", pid=self._group)
            report_changed_sources(self._sources, "the application process")
            self.has_loaded = True
            for execution in self.executions.values():
                execution.is_waiting = False
        self._watchdog.expect(SILENT_SECONDS)
        self._timer = self._clock.callLater(TICK_SECONDS, self._channel.send, "ping")
        if has_changed:
            self._on_change()

    @override
    def _on_silence(self) -> None:
        _logger.error(
            "the application process has not responded for {seconds:g} s, and is replaced; it"
            " runs: {names}",
            seconds=self._watchdog.silence,
            names=self.task_names(),
        )
        if self.has_loaded:
            self.is_retired = True
            self._on_change()
        else:
            self._kill()

    def task_names(self) -> str:
        """List the functions that are running, for the server log."""
        names = {execution.task.name for execution in self.executions.values()}
        return ", ".join(sorted(names)) or "no job or route"

    @override
    def _on_line(self, descriptor: int, line: str) -> None:
        parsed = parse_log_line(line) if descriptor == LOG_DESCRIPTOR else None
        if parsed is None:
            name, level = (
                ("stdout", LogLevel.info) if descriptor == 1 else ("stderr", LogLevel.error)
            )
            parsed = Logger(name), level, {"log_message": line, "log_kind": name}
        logger, level, event = parsed
        logger.emit(level, "{log_message}", log_is_application=True, **event)

    @override
    def _ask_to_exit(self) -> None:
        if self.has_loaded and not self.is_stuck:
            self._channel.send("exit")
        else:
            self._kill()

    @override
    def processExited(self, reason: Failure) -> None:
        self.has_exited = True
        if self._group:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self._group, signal.SIGKILL)
            self._clock.callLater(PIPE_SECONDS, _reap_group, self._group)
        super().processExited(reason)

    @override
    def _on_end(self, what: str) -> None:
        # Twisted may report the end during ``spawnProcess``, or before it reads the last results.
        self._clock.callLater(0.0, self._close, what)

    def _close(self, what: str) -> None:
        self._channel.transport.abortConnection()
        self._on_exit(self, what)


def _reap_group(group: int) -> None:
    """Remove the zombies of a process group. A node that is process 1 of a container inherits
    them."""
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-group, os.WNOHANG)[0]:
            pass
