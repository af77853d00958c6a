"""The parts with which a node runs an application.

The layer registers its operations in the ``Registry``, follows failovers as ``NodePart``, and
mounts its HTTP handlers in a table.
"""

import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, override

from nuntwist.app import App
from nuntwist.app.accounts_proxy import accounts_proxy
from nuntwist.app.environment import (
    StepsInFolder,
    call_in_folder,
    prepare_environment,
    with_real_paths,
)
from nuntwist.app.execution.executor import Executor
from nuntwist.app.execution.threads import Threads
from nuntwist.app.folder import RULES_FILE, app_plugins, warn_of_env_file, warn_of_other_rules
from nuntwist.app.jobs.operations import Jobs
from nuntwist.app.process.messages import AppProcessPlan
from nuntwist.app.process.supervisor import AppSupervisor
from nuntwist.app.queries.calls import Queries
from nuntwist.app.routes.http import MisdirectedWrites, RouteHandler
from nuntwist.app.routes.runner import Routes
from nuntwist.app.static.public_dir import PublicFiles
from nuntwist.app.transactions.calls import TransactionRunner
from nuntwist.app.uploads.http import UploadHandler
from nuntwist.app.uploads.operations import FileOperations
from nuntwist.app.uploads.quotas import UploadQuotas
from nuntwist.app.uploads.unfinished import UnfinishedUploads
from nuntwist.config import NodeConfig
from nuntwist.features.plugins.in_process.local_driver import CallFromThread
from nuntwist.net.http.handlers import HttpHandler
from nuntwist.server.children.code_changes import imported_sources
from nuntwist.server.children.record import ChildrenRecord, write_record
from nuntwist.server.deployment import Deployment
from nuntwist.server.node import Node
from nuntwist.server.service import DatabaseService
from nuntwist.server.service_parts import NodeSetup, ServicePart


class ApplicationLayer:
    """Builds the parts of the application layer, and adds them to a node before its recovery.

    :param call_from_thread: schedules a call in the reactor's thread.
    :param processes: run the plain jobs and the routes of applications, by the name of their
        database. Those of any other application run in threads of this process.
    :raise StartError: if two applications have the same route.
    """

    def __init__(
        self, node: Node, call_from_thread: CallFromThread, processes: Mapping[bytes, Executor]
    ) -> None:
        self._node = node
        core = node.core
        executors = {
            name: processes.get(name) or Threads(core, call_from_thread) for name in node.apps
        }
        self.functions = TransactionRunner(node)
        queries = Queries(core, self.functions)
        self.jobs = Jobs(node, executors)
        self.routes = Routes(node, executors)
        self.uploads = UnfinishedUploads(node)
        file_operations = FileOperations(core.writer, UploadQuotas(node, self.uploads))
        core.registry.add(self.functions, queries, self.jobs, file_operations)
        node.add_parts(self.jobs, self.routes, self.uploads)

    def http_handlers(
        self, config: NodeConfig, reactor: Any, public: str | None
    ) -> list[HttpHandler]:
        """Return the table of HTTP handlers, in the order of their precedence.

        :param public: the directory of the static site; None for none.
        """
        node = self._node
        core = node.core
        handlers: list[HttpHandler] = [UploadHandler(node.files, core.pipeline)]
        if config.accounts_proxy == "on":
            handlers.append(accounts_proxy(core, config, reactor))
        if node.apps:
            handlers.append(RouteHandler(self.routes, config.allowed_origins, config.route_hosts))
            handlers.append(MisdirectedWrites(self.routes, core.registry))
        if public is not None:
            handlers.append(PublicFiles(public, core.pipeline.scheduler))
        return handlers


@dataclass
class ApplicationPart(ServicePart):
    """Loads ``NUN_APP``, adds the layer to the node, and runs the application process."""

    _service: DatabaseService
    _supervisor: AppSupervisor | None = None

    @override
    def prepare(self, setup: NodeSetup) -> None:
        if not self._service.is_worker:
            warn_of_env_file(self._service.config)

    @override
    def load(self, setup: NodeSetup) -> None:
        config = self._service.config
        if not config.app:
            return
        setup.plugins += self._load_in_folder(setup) if setup.owns_process else app_plugins(config)
        setup.has_app_process = self._supervisor is not None
        has_accounts = config.accounts_proxy == "on" and "accounts" in config.reserve_memory_for
        write_record(self._service.files, ChildrenRecord(setup.has_app_process, has_accounts))

    def _load_in_folder(self, setup: NodeSetup) -> list[App]:
        """Load the application in its own folder, and decide whether it needs a process."""
        service = self._service
        config = with_real_paths(service.config)
        setup.resolved_config = config
        prepare_environment(config.app_data)
        apps = call_in_folder(config.app, app_plugins, config)
        setup.sources = imported_sources(config.app)
        for app in apps:
            names = {*app.queries, *app.transactions, *app.jobs}
            setup.time_limit = StepsInFolder(config.app, names)
            has_plain_jobs = not all(job.is_async for job in app.jobs.values())
            # Workers and other readers never become primary, so they run no jobs.
            if app.routes or (has_plain_jobs and config.role != "reader"):
                plan = AppProcessPlan(config.app, app.name, os.getenv("PYTHONPATH"), setup.sources)
                self._supervisor = AppSupervisor(
                    plan, setup.counters, service.reactor, service.clock
                )
        return apps

    @override
    def extend(self) -> None:
        service = self._service
        name = service.config.app_database.encode()
        processes = {name: self._supervisor} if self._supervisor else {}
        self._layer = ApplicationLayer(service.node, service.reactor.callFromThread, processes)

    @override
    def http_handlers(self) -> list[HttpHandler]:
        config = self._service.config
        public = os.path.abspath(config.public_dir) if config.app else config.public_dir
        return self._layer.http_handlers(config, self._service.reactor, public)

    @override
    def opened(self) -> None:
        service = self._service
        if service.setup.owns_process and service.node.apps:
            fatal_calls = self._layer.functions.fatal_calls
            fatal_calls.open(service.config.dbs_dir, service.config.function_timeout)
            service.closing.callback(fatal_calls.close)

    @override
    async def become_ready(self) -> None:
        if self._supervisor is not None:
            self._supervisor.start_spawning()
            await self._supervisor.first_start

    @override
    def why_not_ready(self) -> str | None:
        is_starting = self._supervisor is not None and not self._supervisor.first_start.called
        return "the application process is starting" if is_starting else None

    @override
    def ready(self) -> None:
        # The stored rules may be out of date until the node has caught up.
        warn_of_other_rules(self._service.config, self._service.node.core.catalogue)

    @override
    def begin_stop(self) -> None:
        if self._supervisor is not None:
            self._supervisor.stop_spawning()

    @override
    async def stop(self) -> None:
        if self._supervisor is not None:
            await self._supervisor.stop()


@dataclass
class RulesDeployment(ServicePart):
    """Stores the application's rules on a single node. List it after the parts that must start
    for the deployment to count as finished.

    :param creates_database: whether the application's database is created if it is missing.
    """

    _service: DatabaseService
    creates_database: bool = False
    _deployment: Deployment | None = None

    @override
    def opened(self) -> None:
        service = self._service
        config = service.setup.resolved_config
        is_single = not config.replicate_addresses and not config.oplog_url
        if config.app and config.deploy_rules == "single-node" and is_single:
            file = Path(config.app, RULES_FILE)
            self._deployment = Deployment(
                service.node.core, service.files, config.app_database, file
            )
            self._deployment.begin(self.creates_database)

    @override
    async def become_ready(self) -> None:
        if self._deployment is not None:
            await self._service.replicas.flush()
            self._deployment.finish()
