"""Loads an application in the application process, and runs the tasks that the node sends."""

import contextlib
import gc
import io
import json
import os
import pickle
import socket
import sys
import threading
import time
from functools import partial
from typing import Final, NoReturn

from twisted.logger import ILogObserver, LogEvent, globalLogBeginner
from zope.interface import provider

from nuntwist.app import App, Database, Refused
from nuntwist.app.execution.executor import Task
from nuntwist.app.loading import load_app
from nuntwist.app.process.messages import (
    LENGTH_BYTES,
    LOG_DESCRIPTOR,
    AppProcessPlan,
    ErrorReport,
    encode,
)
from nuntwist.app.process.relay import RelayDriver
from nuntwist.app.process.subprocesses import kill_awaited_subprocess
from nuntwist.base.error_reports import report_exception
from nuntwist.errors import StartError
from nuntwist.server.logger import record_of, write_unbuffered
from nuntwist.server.process_setup import CHANNEL, end_forks_with_their_parent, exit_now
from nuntwist.server.python_logging import capture_python_logging

COLLECTION_SHARE: Final = 0.05
"""The largest share of the time that additional garbage collections may take."""
COLLECTION_SECONDS: Final = 0.05
"""The shortest pause between two of these collections."""


class TaskServer:
    """Runs each task in a new thread, while the main thread reads the node's messages."""

    def __init__(self, app: App, channel: socket.socket) -> None:
        self._app = app
        self._channel = channel
        self._pid = os.getpid()
        self._send_lock = threading.Lock()
        self._drivers: dict[int, RelayDriver] = {}
        self._threads: dict[int, threading.Thread] = {}
        self._has_garbage = threading.Event()

    def serve(self) -> None:
        """Handle messages until the node asks for the exit, or has gone."""
        threading.Thread(target=self._collect_garbage, name="collector", daemon=True).start()
        with self._channel.makefile("rb") as stream, contextlib.suppress(ConnectionError):
            while length := int.from_bytes(stream.read(LENGTH_BYTES), "big"):
                match pickle.loads(stream.read(length)):
                    case "response", run, request, outcome if driver := self._drivers.get(run):
                        driver.receive(request, outcome)
                    case "start", run, task:
                        self._start(run, task)
                    case "close", run if driver := self._drivers.get(run):
                        driver.close()
                        if thread := self._threads.get(run):
                            kill_awaited_subprocess(thread)
                    case ("ping",):
                        self._send("pong")
                        if self._drivers:
                            self._has_garbage.set()
                    case ("exit",):
                        return

    def _send(self, *message: object) -> None:
        if os.getpid() != self._pid:
            # A function has forked, and has ended in both processes. Only the original may report.
            os._exit(0)
        data = encode(*message)
        with self._send_lock:
            self._channel.sendall(data)

    def _start(self, run: int, task: Task) -> None:
        self._drivers[run] = RelayDriver(partial(self._send, "request", run))
        thread = threading.Thread(target=self._run, args=(run, task), name=task.name, daemon=True)
        try:
            thread.start()
        except RuntimeError as error:
            del self._drivers[run]
            self._send("end", run, ErrorReport.of(error))

    def _run(self, run: int, task: Task) -> None:
        self._threads[run] = threading.current_thread()
        db = Database(self._drivers[run], task.job_id, task.attempt)
        function = (self._app.jobs if task.kind == "job" else self._app.routes).get(task.key)
        try:
            if function is None:
                raise LookupError("the application's files have changed: restart the node")
            self._send("end", run, function.invoke(db, task.argument))
        except BaseException as error:
            if function is not None and not isinstance(error, Refused):
                report_exception(error, task.kind, function.name)
            self._send("end", run, ErrorReport.of(error))
        finally:
            del self._threads[run]
            self._drivers.pop(run).close()
            self._has_garbage.set()

    def _collect_garbage(self) -> NoReturn:
        """Run full collections during and after runs. Python counts objects and not bytes, so it
        is slow to free the few large bodies and connections that libraries leave in cycles."""
        seconds = 0.0
        while True:
            self._has_garbage.wait()
            time.sleep(max(COLLECTION_SECONDS, seconds / COLLECTION_SHARE))
            self._has_garbage.clear()
            began = time.thread_time()
            gc.collect()
            seconds = time.thread_time() - began


@provider(ILogObserver)
def _send_to_server_log(event: LogEvent) -> None:
    # The node applies the log level and the flood limit, for which it needs the kind of line.
    if record := record_of(event):
        record["kind"] = str(event.get("log_kind") or event.get("log_format"))
        write_unbuffered(LOG_DESCRIPTOR, json.dumps(record) + "\n")


def run_application(plan: AppProcessPlan) -> NoReturn:
    """Load the application, and serve the node. Exit with status 1 if it cannot be loaded."""
    os.chdir(plan.folder)
    del os.environ["PYTHONPATH"]
    if plan.python_path is not None:
        os.environ["PYTHONPATH"] = plan.python_path
    assert isinstance(sys.stdout, io.TextIOWrapper)
    sys.stdout.reconfigure(encoding="utf-8", errors="backslashreplace", line_buffering=True)
    globalLogBeginner.beginLoggingTo([_send_to_server_log], redirectStandardIO=False)
    capture_python_logging(_send_to_server_log)
    end_forks_with_their_parent()
    # Create the socket first, so that it ignores the application's ``socket.setdefaulttimeout``.
    channel = socket.socket(fileno=CHANNEL)
    try:
        app = load_app(plan.folder)
        if app is None:
            raise StartError(f"{plan.folder} no longer has functions.")
    except StartError as error:
        print(error, file=sys.stderr)
        exit_now(1)
    app.database = plan.database
    # Full collections are cheap if they skip the imported modules.
    gc.freeze()
    TaskServer(app, channel).serve()
    exit_now(0)
