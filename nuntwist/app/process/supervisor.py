"""Keeps an application process running, and gives it the runs of jobs and routes.

A retired process takes runs until its replacement has loaded the application. So whoever provokes
timeouts causes no pause, and never ends the runs of others.
"""

from typing import Any, Final, override

from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.app.execution.executor import Execution, Executor, NotStarted, ProcessCrashed
from nuntwist.app.process.messages import AppProcessPlan
from nuntwist.app.process.process import AppProcess
from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.base.metrics import Counters
from nuntwist.server.children.supervision import MAX_DELAY, restart_delay

MAX_PROCESSES: Final = 2
EXIT_SECONDS: Final = 2.5
"""How long the exit handlers of a process may take. Sentry's sends its events for up to 2 s."""
NOT_RUNNING: Final = "the application process is not running"
_logger = Logger()


class AppSupervisor(Executor):
    """The executor that runs tasks in the application process.

    :ivar first_start: fires when the first process has loaded the application, or has failed to.
    """

    is_in_node = False

    def __init__(
        self, plan: AppProcessPlan, counters: Counters, reactor: Any, clock: IClock
    ) -> None:
        super().__init__()
        self.first_start: Deferred[None] = Deferred()
        self._plan = plan
        self._counters = counters
        self._reactor = reactor
        self._clock = clock
        self._processes: list[AppProcess] = []
        # The job runner starts one job at a time that must run alone.
        self._suspect: Execution | None = None
        self._may_spawn = False
        self._spawned_at = 0.0
        self._delay = 0.0  # The delay before the last restart, in seconds.
        self._restart: IDelayedCall | None = None

    def start_spawning(self) -> None:
        """Start the first process. The reactor must be running."""
        self._may_spawn = True
        self._review()

    def stop_spawning(self) -> None:
        """Replace no more processes, because the node is stopping."""
        self._may_spawn = False
        cancel_timer(self._restart)

    def stop(self) -> Deferred[Any]:
        """End all processes; fires when they have exited."""
        self.stop_spawning()
        return DeferredList([process.stop(EXIT_SECONDS) for process in self._processes])

    # -- tasks ---------------------------------------------------------------------------------

    def _newest_usable(self) -> AppProcess | None:
        """Return the newest process that can take runs, even if it is busy; None if none can."""
        for process in reversed(self._processes):
            if process.is_exclusive or process.was_stopped or process.is_stuck:
                continue
            if process.has_loaded:
                return None if process.has_exited else process
        return None

    def _current(self) -> AppProcess | None:
        """Return the process that takes new runs; None if they must wait."""
        process = self._newest_usable()
        return process if process is not None and process.responds else None

    @override
    def is_ready(self) -> bool:
        """Whether there is a process in which tasks can start."""
        return self._current() is not None

    @override
    def start(self, execution: Execution) -> None:
        """Send a task to the current process, or start a process for one that must run alone."""
        if execution.runs_alone:
            execution.is_waiting = True
            self._suspect = execution
            self._review()
        elif (process := self._newest_usable()) is not None:
            # The process may have become busy while the start of a job was being committed.
            process.run(execution)
        else:
            raise NotStarted(NOT_RUNNING)

    @override
    def abandon(self, execution: Execution) -> None:
        """Retire the process of a task, which is the only way to end the task's thread."""
        if execution is self._suspect:
            self._suspect = None
            execution.on_end = None
            return
        super().abandon(execution)
        self._counters.threads_abandoned += 1
        for process in self._processes:
            process.abandon(execution)
        self._review()

    def _on_outcome(self, execution: Execution, outcome: object) -> None:
        self._finish(execution, outcome)
        self._review()

    # -- processes -----------------------------------------------------------------------------

    def _review(self) -> None:
        """End the processes that are no longer needed, and start one if it is."""
        for process in reversed(self._processes):
            if process.is_retired and self._may_end(process):
                process.stop(EXIT_SECONDS)
        is_delayed = self._restart is not None and self._restart.active()
        if not self._may_spawn or is_delayed or len(self._processes) >= MAX_PROCESSES:
            return
        if self._suspect is not None and self._current() is not None:
            self._spawn(self._suspect)
        elif all(process.is_retired for process in self._processes):
            self._spawn(None)

    def _may_end(self, process: AppProcess) -> bool:
        executions = process.executions.values()
        if process.is_stuck and not self.abandoned.isdisjoint(executions):
            return True
        if not self.abandoned.issuperset(executions):
            return False
        if process is not self._current():
            return True
        # The process is idle, and would serve until its replacement is ready. But while a long run
        # keeps the other process alive, only this one can make room for the replacement.
        others = (other for other in self._processes if other is not process)
        return any(not self.abandoned.issuperset(other.executions.values()) for other in others)

    def _spawn(self, suspect: Execution | None) -> None:
        process = AppProcess(
            self._reactor,
            self._clock,
            on_change=self._on_change,
            on_outcome=self._on_outcome,
            on_exit=self._on_exit,
        )
        self._spawned_at = self._clock.seconds()
        try:
            process.spawn(self._plan)
        except OSError as error:
            self._restart_later(process, f"could not be started ({error.strerror})")
            self._on_change()
            return
        self._processes.append(process)
        if suspect is not None:
            self._suspect = None
            process.is_exclusive = True
            process.is_retired = True
            process.run(suspect)

    def _on_change(self) -> None:
        # Waiting tasks start first, or a retired process could end although there is work for it.
        self._notify()
        self._review()
        if self._may_spawn and not self.first_start.called:
            self.first_start.callback(None)

    def _on_exit(self, process: AppProcess, what: str) -> None:
        self._processes.remove(process)
        if self._may_spawn and not process.was_stopped:
            self._restart_later(process, what)
        error_class = ProcessCrashed if process.has_loaded else NotStarted
        executions, process.executions = process.executions, {}
        for execution in executions.values():
            self._finish(execution, Failure(error_class(f"the application process {what}")))
        self._on_change()

    def _restart_later(self, process: AppProcess, what: str) -> None:
        self._counters.application_crashes += 1
        # The delay grows only if the process fails by itself. Otherwise a visitor who can crash one
        # route could keep all jobs and routes down.
        was_working = process.has_loaded and bool(process.executions)
        has_lasted = process.has_loaded and self._clock.seconds() - self._spawned_at >= MAX_DELAY
        self._delay = restart_delay(0.0 if was_working or has_lasted else self._delay)
        _logger.error(
            "the application process {what}, and is started again in {seconds:g} s;"
            " it ran: {names}",
            what=what,
            seconds=self._delay,
            names=process.task_names(),
        )
        cancel_timer(self._restart)
        self._restart = self._clock.callLater(self._delay, self._review)
