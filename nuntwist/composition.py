"""Adds the application layer (:mod:`nuntwist.app`) to the database.

No module of the database imports that layer, or this module. The layer registers its operations in
the ``Registry``, follows the lifecycle as ``NodePart``, and mounts its HTTP handlers in a table.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, succeed

from nuntwist.app.accounts_proxy import accounts_proxy
from nuntwist.app.execution.executor import Executor
from nuntwist.app.execution.threads import Threads
from nuntwist.app.folder import RULES_FILE, app_plugins, warn_of_env_file, warn_of_other_rules
from nuntwist.app.jobs.operations import Jobs
from nuntwist.app.queries.calls import Queries
from nuntwist.app.routes.http import MisdirectedWrites, RouteHandler
from nuntwist.app.routes.runner import Routes
from nuntwist.app.setup import AppSetup, set_up_app
from nuntwist.app.static.public_dir import PublicFiles
from nuntwist.app.transactions.calls import Functions
from nuntwist.app.uploads.http import UploadHandler
from nuntwist.app.uploads.operations import FileOperations
from nuntwist.app.uploads.quotas import UploadQuotas
from nuntwist.app.uploads.unfinished import UnfinishedUploads
from nuntwist.base.metrics import Counters
from nuntwist.config import NodeConfig
from nuntwist.net.http.handlers import HttpHandler
from nuntwist.operations.in_process.local_driver import CallFromThread
from nuntwist.server.children.record import ChildrenRecord, write_record
from nuntwist.server.deployment import Deployment
from nuntwist.server.memory_budget import memory_budget
from nuntwist.server.node import Node
from nuntwist.server.service import DatabaseService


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
        executors = {
            name: processes.get(name) or Threads(node, call_from_thread) for name in node.apps
        }
        self.functions = Functions(node)
        queries = Queries(node, self.functions)
        self.jobs = Jobs(node, executors)
        self.routes = Routes(node, executors)
        self.uploads = UnfinishedUploads(node)
        file_operations = FileOperations(node.writer, UploadQuotas(node, self.uploads))
        node.registry.add(self.functions, queries, self.jobs, file_operations)
        node.add_parts(self.jobs, self.routes, self.uploads)

    def http_handlers(
        self, config: NodeConfig, reactor: Any, public: str | None
    ) -> list[HttpHandler]:
        """Return the table of HTTP handlers, in the order of their precedence.

        :param public: the directory of the static site; None for none.
        """
        node = self._node
        handlers: list[HttpHandler] = [UploadHandler(node.files, node.pipeline)]
        if config.accounts_proxy == "on":
            handlers.append(accounts_proxy(node, config, reactor))
        if node.apps:
            handlers.append(RouteHandler(self.routes, config.allowed_origins, config.route_hosts))
            handlers.append(MisdirectedWrites(self.routes, node.registry))
        if public is not None:
            handlers.append(PublicFiles(public, node.pipeline.scheduler))
        return handlers


class NodeService(DatabaseService):
    """A node as a Twisted service, whose children are its listeners, timers and workers.

    Nothing is opened before the service is started. Give it a parent with ``setServiceParent``, or
    call ``startService`` and ``stopService`` yourself. It installs no signal handlers and
    no log observer for its messages, and does not notify systemd. It leaves the garbage collector,
    the reactor and the limit of open files as they are.

    :param config: the configuration. Each node needs its own data directory and addresses.
    :param reactor: the reactor to run on; None for the global one.
    :param plugins: objects that provide ICommandProvider, IWriteValidator or IChangeListener. They
        run after the installed plugins that ``config.plugins`` names.
    :param oplog_factory: returns the operation log, not yet opened. It gets the positional
        arguments of :class:`nuntwist.plugins.FileOplog`, which is the default.
    :ivar node: the node, after the start.
    :raise ConfigError: if a setting needs a process of its own, as ``function_timeout`` does.
    """

    _creates_database = False
    """Whether a deployment creates the application's database if it is missing."""
    _deployment: Deployment | None = None

    def _run_start_steps(self) -> None:
        if not self._is_worker:
            warn_of_env_file(self.config)
        super()._run_start_steps()
        # This comes late, so that few failures can follow it.
        self._deploy_rules()
        if self._owns_process and self.node.apps:
            fatal_calls = self._layer.functions.fatal_calls
            fatal_calls.open(self.config.dbs_dir, self.config.function_timeout)
            self._closing.callback(fatal_calls.close)

    def _build(self) -> None:
        config = self.config
        counters = Counters()
        if self._owns_process and config.app:
            self._app = set_up_app(config, counters, self._reactor, self._clock)
        else:
            self._app = AppSetup(config, app_plugins(config))
        has_app_process = self._app.supervisor is not None
        budget = memory_budget(config, has_app_process=has_app_process)
        if config.app:
            children = ChildrenRecord(has_app_process, config.accounts_proxy == "on")
            write_record(self._files, children)
        self._build_node(budget, counters, self._app.time_limit, *self._app.apps)
        self._layer = ApplicationLayer(self.node, self._reactor.callFromThread, self._app.executors)

    def _http_handlers(self) -> list[HttpHandler]:
        config = self.config
        public = os.path.abspath(config.public_dir) if config.app else config.public_dir
        return self._layer.http_handlers(config, self._reactor, public)

    def _plan_workers(self) -> None:
        self._add_workers(self._app.config, self._app.sources)

    def _deploy_rules(self) -> None:
        config = self._app.config
        is_single = not config.replicate_addresses and not config.oplog_url
        if config.app and config.deploy_rules == "single-node" and is_single:
            rules_file = Path(config.app, RULES_FILE)
            self._deployment = Deployment(self.node, self._files, config.app_database, rules_file)
            self._deployment.begin(self._creates_database)

    def _ready(self) -> None:
        # The stored rules may be out of date until the node has caught up.
        self._ready_notice.ready.addCallback(
            lambda _: warn_of_other_rules(self.config, self.node.catalogue)
        )
        super()._ready()

    async def _start_children(self) -> None:
        await self._app.start()

    async def _announce_start(self) -> None:
        if self.running and self._deployment is not None:
            await self._replicas.flush()
            self._deployment.finish()
        await super()._announce_start()

    def _why_not_ready(self) -> str | None:
        return "the application process is starting" if self._app.is_starting() else None

    async def _stop(self) -> None:
        if self._app.supervisor is not None:
            self._app.supervisor.stop_spawning()
        await super()._stop()

    def _stop_children(self) -> Deferred[Any]:
        supervisor = self._app.supervisor
        return succeed(None) if supervisor is None else supervisor.stop()
