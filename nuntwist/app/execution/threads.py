"""Runs plain ``def`` jobs and routes in the node's own process, as an embedded node must.

Each run has a daemon thread of its own, so a function that blocks delays neither the reactor nor
other functions, and does not keep the process from exiting.
"""

import threading
import time
from functools import partial
from typing import override

from twisted.python.failure import Failure

from nuntwist.app.execution.database import Database
from nuntwist.app.execution.executor import Execution, Executor, NotStarted
from nuntwist.core.core import Core
from nuntwist.features.plugins.in_process.local_driver import CallFromThread, ThreadDriver


class Threads(Executor):
    """The executor of an application that has no application process."""

    def __init__(self, core: Core, call_from_thread: CallFromThread) -> None:
        super().__init__()
        self._call_from_thread = call_from_thread
        self._scheduler = core.pipeline.scheduler
        self._counters = core.counters

    @override
    def start(self, execution: Execution) -> None:
        """Start the thread of a task."""
        name = execution.task.name
        try:
            threading.Thread(target=self._run, args=(execution,), name=name, daemon=True).start()
        except RuntimeError:
            raise NotStarted("the system has no room for another thread") from None

    @override
    def abandon(self, execution: Execution) -> None:
        """Count a thread that has outlived its run."""
        super().abandon(execution)
        self._counters.threads_abandoned += 1

    def _run(self, execution: Execution) -> None:
        task = execution.task
        driver = ThreadDriver(execution.driver, self._call_from_thread)
        try:
            result = execution.invoke(Database(driver, task.job_id, task.attempt), task.argument)
        except BaseException:
            self._report(execution, Failure())
        else:
            self._report(execution, result)

    def _report(self, execution: Execution, outcome: object) -> None:
        self._call_from_thread(partial(self._returned, execution, outcome, time.thread_time()))

    def _returned(self, execution: Execution, outcome: object, cpu_seconds: float) -> None:
        if execution.task.kind == "route":
            # The thread has competed with the reactor for the GIL, so charge its CPU time to the
            # client's address, like work that the node does for that client.
            account = self._scheduler.accounts.of(execution.address)
            self._scheduler.charge_forwarded(account, cpu_seconds)
        self._finish(execution, outcome)
