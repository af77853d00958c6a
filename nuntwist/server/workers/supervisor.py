"""Starts the workers of a node, replaces those that end or hang, and stops them."""

import os
import shutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, override

from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredList
from twisted.logger import Logger, LogLevel
lazy from prometheus_client.core import Metric

from nuntwist.base.addresses import worker_address
from nuntwist.base.clock import IClock
from nuntwist.config import NodeConfig
from nuntwist.core.protocol.calls.results import WorkerView
from nuntwist.errors import CommandError, ErrorKind
from nuntwist.net.http.monitoring import merged_metrics, worker_metrics
from nuntwist.server.children.code_changes import Sources, report_changed_sources
from nuntwist.server.children.supervision import (
    MAX_DELAY,
    ChildProcess,
    parse_log_line,
    restart_delay,
)
from nuntwist.server.children.watchdog import TICK_SECONDS
from nuntwist.server.workers.channel import Channel

DIRECTORY: Final = "workers"
"""The subdirectory of the node's data directory that holds the workers' data directories."""
STOP_SECONDS: Final = 9.0
"""A worker is killed if it still runs this long after the node has begun to stop."""
MIN_STOP_SECONDS: Final = 3.0
"""The time that a worker gets for its running requests, however late it is asked to stop."""
METRICS_SECONDS: Final = 2.0
"""How long a request for metrics waits for a worker."""
SILENT_SECONDS: Final = 10.0
"""How long a worker may take to respond to a health check, before it is killed and restarted."""

_logger = Logger()


@dataclass(frozen=True, slots=True)
class WorkerPlan:
    """The parameters that a worker receives at its start.

    :ivar address: the name under which the replica set knows the worker.
    :ivar key: authenticates the worker to the main process of a standalone node; empty to use the
        cluster secret.
    :ivar password: the admin's password. A worker may be unable to read the local one itself.
    :ivar sources: the application's files as the node has imported them.
    :ivar number: the number of the worker, from 1.
    :ivar public_id: the id by which clients know the node.
    """

    config: NodeConfig
    address: str
    key: bytes
    password: str = field(repr=False)
    sources: Sources = ()
    number: int = 1
    public_id: str = ""


def reader_config(config: NodeConfig, main: str | None) -> NodeConfig:
    """Derive the workers' configuration from the node's. Workers run as non-voting replicas.

    :param main: the address of the main process; None if the workers need not connect to it.
    """
    return replace(
        config,
        role="reader",
        workers=1,
        files=config.files_location,
        replicate_addresses=(*config.replicate_addresses, *([main] if main else [])),
        tcp_endpoints=(),
        metrics_endpoints=(),
        # A worker's data is discarded at each start, so it is neither flushed nor sent to S3.
        durability="os",
        storage_strategy="disk",
        storage_read_strategy="",
        storage_write_strategy="",
        log_format="json",
        log_level="warn" if config.log_level == "info" else config.log_level,
    )


def remove_worker_data(dbs_dir: str) -> None:
    """Remove the data directories of a node's workers. No worker may be running."""
    shutil.rmtree(os.path.join(dbs_dir, DIRECTORY), ignore_errors=True)


class WorkerProcess(ChildProcess):
    """The process of one worker, which is started again whenever it exits.

    :param descriptors: those of the listening sockets, and then that of the load table.
    :param on_exit: called with the number of a worker whose process has ended.
    :param handlers: the functions that the worker may call, by name.
    :param why_not_ready: returns why the main process is not ready, which the worker reports too.
    :ivar channel: the channel to the most recently started process.
    :ivar restarts: how often the process has exited, or could not be started.
    """

    def __init__(
        self,
        plan: WorkerPlan,
        descriptors: Sequence[int],
        on_exit: Callable[[int], object],
        handlers: Mapping[str, Callable[..., Any]],
        why_not_ready: Callable[[], str | None],
        reactor: Any,
        clock: IClock,
    ) -> None:
        super().__init__(reactor, clock)
        self.number = plan.number
        self._plan = plan
        self._descriptors = descriptors
        self._on_exit = on_exit
        self._why_not_ready = why_not_ready
        self._handlers = {**handlers, "ready": self._ready}
        self.channel = Channel({})
        self._takes_clients = False
        self._why_unavailable: str | None = None
        self.restarts = 0
        self._started_at = 0.0
        self._delay = 0.0  # The delay before the last restart, in seconds.

    def start(self) -> None:
        """Start the process, with an empty data directory."""
        self._started_at = self._clock.seconds()
        shutil.rmtree(self._plan.config.dbs_dir, ignore_errors=True)
        self.channel = Channel(self._handlers)
        try:
            self._spawn("nuntwist.programs.worker", self._plan, self.channel, self._descriptors)
        except OSError as error:
            self._on_end(f"could not be started ({error.strerror})")
        else:
            self._check()

    @property
    def view(self) -> WorkerView:
        """The status of the worker."""
        down = None
        if not self.is_running:
            down = "this worker has ended, and is started again"
        elif not self._takes_clients:
            down = "this worker is starting"
        elif self._watchdog.silence >= METRICS_SECONDS:
            down = "this worker does not respond"
        return WorkerView(self._plan.address, down, None if down else self._why_unavailable)

    def _check(self) -> None:
        # Ignore a failed health check. It fails only if the worker has exited, which
        # ``_on_end`` handles.
        checked = self.channel.call("check", self._why_not_ready())
        checked.addCallbacks(self._checked, lambda _: None)

    def _checked(self, why_unavailable: str | None) -> None:
        self._why_unavailable = why_unavailable
        if self.is_running and self._stopped is None:
            self._watchdog.expect(SILENT_SECONDS)
            self._timer = self._clock.callLater(TICK_SECONDS, self._check)

    @override
    def _on_silence(self) -> None:
        _logger.error(
            "worker {worker} has not responded for {seconds:g} s, and is killed",
            worker=self.number,
            seconds=self._watchdog.silence,
        )
        self._kill()

    def _ready(self) -> None:
        # Clear the stored reason why writes fail in the worker: the last health check may have
        # found it still catching up.
        self._takes_clients = self.is_running
        self._why_unavailable = None
        _logger.info(
            "worker {worker} accepts clients, as process {pid}",
            worker=self.number,
            pid=self.transport.pid,
        )
        report_changed_sources(self._plan.sources, f"worker {self.number}")

    @override
    def _on_line(self, descriptor: int, line: str) -> None:
        # A line that is not a log event was printed directly by the interpreter or a plugin.
        logger, level, event = parse_log_line(line) or (_logger, LogLevel.error, {})
        event["log_kind"] = f"{level.name} {logger.namespace} in a worker"
        text = event.pop("log_message", line)
        logger.emit(level, "worker {worker}: {text}", worker=self.number, text=text, **event)

    @override
    def _on_end(self, what: str) -> None:
        self._takes_clients = False
        if self._stopped is not None:
            return
        self._on_exit(self.number)
        self.restarts += 1
        has_lasted = self._clock.seconds() - self._started_at >= MAX_DELAY
        self._delay = restart_delay(0.0 if has_lasted else self._delay)
        _logger.error(
            "worker {worker} {what}, and is started again in {seconds:g} s; the other processes"
            " serve its clients",
            worker=self.number,
            what=what,
            seconds=self._delay,
        )
        self._timer = self._clock.callLater(self._delay, self.start)


class Workers(Service):
    """The workers of a node.

    :param count: the number of workers, not counting the main process.
    :param plan: the start parameters of the workers. Each worker's data directory and address are
        derived from the node's, which are given here.
    :param descriptors: those of the listening sockets, and then that of the load table.
    :param on_exit: called with the number of a worker whose process has ended.
    :param run_operation: runs an admin command that a worker has relayed.
    :param summarize: describes the committed log of the main process, for a worker to compare.
    :param own_metrics: returns the metrics of the main process.
    :param why_not_ready: returns what the application lacks in the main process; or None.
    """

    def __init__(
        self,
        count: int,
        plan: WorkerPlan,
        descriptors: Sequence[int],
        on_exit: Callable[[int], object],
        run_operation: Callable[..., Deferred[Any]],
        summarize: Callable[[int], object],
        own_metrics: Callable[[], list[Metric]],
        why_not_ready: Callable[[], str | None],
        reactor: Any,
        clock: IClock,
    ) -> None:
        self._own_metrics = own_metrics
        self._clock = clock
        self._reactor = reactor
        self._dbs_dir = plan.config.dbs_dir
        handlers: dict[str, Callable[..., Any]]
        handlers = {"operation": run_operation, "metrics": self.metrics, "summarize": summarize}
        self._processes = []
        for number in range(1, count + 1):
            directory = os.path.join(self._dbs_dir, DIRECTORY, str(number))
            address = worker_address(plan.address, number)
            config = replace(plan.config, dbs_dir=directory)
            own = replace(plan, config=config, address=address, number=number)
            self._processes.append(
                WorkerProcess(
                    plan=own,
                    descriptors=descriptors,
                    on_exit=on_exit,
                    handlers=handlers,
                    why_not_ready=why_not_ready,
                    reactor=reactor,
                    clock=clock,
                )
            )

    @override
    def startService(self) -> None:
        """Start the workers once the reactor runs; each accepts clients when it has caught up."""
        super().startService()
        for process in self._processes:
            self._reactor.callWhenRunning(process.start)

    @override
    def stopService(self, seconds_used: float = 0.0) -> Deferred[None]:
        """Stop the workers; fires with None when all have exited, and their data is removed.

        :param seconds_used: how long the node has been stopping already.
        """
        super().stopService()
        seconds = max(MIN_STOP_SECONDS, STOP_SECONDS - seconds_used)
        stopped: Deferred[Any] = DeferredList(
            [process.stop(seconds) for process in self._processes]
        )
        return stopped.addCallback(lambda _: remove_worker_data(self._dbs_dir))

    def views(self) -> list[WorkerView]:
        """Return the status of each worker."""
        return [process.view for process in self._processes]

    def reload_certificates(self) -> None:
        """Make the workers reload the TLS keys and certificates."""
        for process in self._processes:
            # Ignore failures, because a worker that is not running loads the certificates at its
            # start.
            process.channel.call("reload").addErrback(lambda _: None)

    def clean(self, index: int) -> Deferred[int]:
        """Make the workers replace their snapshots and empty their logs, up to a log index.

        :return: fires with the freed bytes; fails with CommandError if any worker has failed.
        """

        def add_up(responses: list[tuple[bool, Any]]) -> int:
            for process, (has_succeeded, response) in zip(self._processes, responses, strict=True):
                if not has_succeeded:
                    text = b"worker %d was not cleaned, so repeat oplog-clean: " % process.number
                    raise CommandError(text + response.value.error.message, ErrorKind.UNAVAILABLE)
            return sum(freed for _, freed in responses)

        asked = [process.channel.call("clean", index) for process in self._processes]
        return DeferredList(asked, consumeErrors=True).addCallback(add_up)

    def metrics(self) -> Deferred[bytes]:
        """Collect the metrics of all processes; the Deferred fires with them in the Prometheus text
        format. For a worker that is down, only its state and its restart count are reported."""
        serving = [process for process in self._processes if process.view.down is None]
        asked = [
            process.channel.call("metrics").addTimeout(METRICS_SECONDS, self._clock)
            for process in serving
        ]

        def merge(responses: list[tuple[bool, Any]]) -> bytes:
            found = {
                process: received
                for process, (has, received) in zip(serving, responses, strict=True)
                if has
            }
            theirs = {
                process.number: [
                    *found.get(process, ()),
                    *worker_metrics(process in found, process.restarts),
                ]
                for process in self._processes
            }
            return merged_metrics({0: self._own_metrics(), **theirs})

        return DeferredList(asked, consumeErrors=True).addCallback(merge)
