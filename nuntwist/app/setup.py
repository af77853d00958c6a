"""Loads the configured application into a node, and decides whether it gets its own process."""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from typing import Any

from twisted.internet.defer import Deferred, succeed

from nuntwist.app import App
from nuntwist.app.environment import (
    StepsInFolder,
    call_in_folder,
    prepare_environment,
    with_real_paths,
)
from nuntwist.app.folder import app_plugins
from nuntwist.app.process.messages import AppProcessPlan
from nuntwist.app.process.supervisor import AppSupervisor
from nuntwist.base.clock import IClock
from nuntwist.base.metrics import Counters
from nuntwist.base.time_limit import TimeLimit
from nuntwist.config import NodeConfig
from nuntwist.server.children.code_changes import Sources, imported_sources


@dataclass
class AppSetup:
    """What a node needs to run the application of ``NUN_APP``.

    :ivar config: the configuration from which that of workers is derived.
    :ivar apps: the application, if it has functions.
    :ivar supervisor: None if there is no application process.
    :ivar sources: the application's files as the node has imported them.
    """

    config: NodeConfig
    apps: list[App]
    time_limit: TimeLimit = field(default_factory=TimeLimit)
    supervisor: AppSupervisor | None = None
    sources: Sources = ()

    @property
    def executors(self) -> dict[bytes, AppSupervisor]:
        """The supervisor, by the name of its application's database."""
        return {self.config.app_database.encode(): self.supervisor} if self.supervisor else {}

    def is_starting(self) -> bool:
        """Whether the first application process has neither become ready nor failed."""
        return self.supervisor is not None and not self.supervisor.first_start.called

    def start(self) -> Deferred[None]:
        """Start the application process; fires when :meth:`is_starting` has become false."""
        if self.supervisor is None:
            return succeed(None)
        self.supervisor.start_spawning()
        return self.supervisor.first_start


def set_up_app(config: NodeConfig, counters: Counters, reactor: Any, clock: IClock) -> AppSetup:
    """Load the application of a node that owns its process.

    :raise StartError: if it cannot be loaded.
    """
    config = with_real_paths(config)
    prepare_environment(config.app_data)
    setup = AppSetup(config, call_in_folder(config.app, app_plugins, config))
    setup.sources = imported_sources(config.app)
    for app in setup.apps:
        setup.time_limit = StepsInFolder(config.app, {*app.queries, *app.transactions, *app.jobs})
        # Workers and other readers never become primary, so they run no jobs.
        runs_jobs = config.role != "reader" and not all(job.is_async for job in app.jobs.values())
        if app.routes or runs_jobs:
            plan = AppProcessPlan(config.app, app.name, os.environ.get("PYTHONPATH"), setup.sources)
            setup.supervisor = AppSupervisor(plan, counters, reactor, clock)
    return setup
