"""The node of ``nun-db serve`` on one machine, and the parts that instances share with it."""

import os
import shutil
import socket
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, override

from nuntwist.app.layer import ApplicationPart, RulesDeployment
from nuntwist.base.lifecycle import Timer
from nuntwist.config import make_config
from nuntwist.model.access.rules.definitions import Rules
from nuntwist.programs.node_program import (
    ParentNotifier,
    PortAdvice,
    ProcessTuning,
    SignalHandlers,
)
from nuntwist.programs.serve.accounts_check import AccountsCheck
from nuntwist.programs.serve.accounts_supervisor import AccountsService
from nuntwist.programs.serve.restore_request import RestoreRequest
from nuntwist.server.service import DatabaseService
from nuntwist.server.service_parts import ServicePart
from nuntwist.server.volume_check import VolumeCheck

RESTORE_CHECK_SECONDS: Final = 0.25


@dataclass(frozen=True)
class ServePlan:
    """What the command has read and checked for its node.

    :ivar accounts_environment: the environment of the accounts server; empty without accounts.
    :ivar accounts_listener: its socket; None without accounts.
    :ivar is_first: whether this is the first start, which fails if the accounts server does. Later
        the server is only retried, because the rest of the application works without it.
    """

    rules_text: str
    rules: Rules
    accounts_environment: Mapping[str, str] = field(repr=False)
    accounts_listener: socket.socket | None
    is_first: bool


def single_node(reactor: Any, plan: ServePlan) -> DatabaseService:
    """Build a node that keeps its data on its own volume; raise NodeError for a wrong setting."""
    service = DatabaseService(make_config({}, os.environ), reactor)
    signals = SignalHandlers(service)
    service.parts = [
        *served_parts(service, signals, plan),
        RestoreWatch(service, signals),
        RulesDeployment(service, creates_database=True),
        AccountsCheck(service, plan.accounts_environment.get("ACCOUNTS_DATA", "")),
    ]
    return service


def served_parts(
    service: DatabaseService, signals: SignalHandlers, plan: ServePlan
) -> list[ServicePart]:
    """Return the parts with which every node of ``nun-db serve`` begins."""
    parts = [
        VolumeCheck(plan.accounts_environment.get("ACCOUNTS_DATA", "")),
        ProcessTuning(service),
        signals,
        PortAdvice(service, "--port or PORT", "--bind"),
        ApplicationPart(service),
        ParentNotifier(service),
    ]
    if plan.accounts_listener is not None:
        parts.append(AccountsPart(service, plan, plan.accounts_listener))
    return parts


@dataclass
class AccountsPart(ServicePart):
    """Runs the accounts server. It stops after the clients, whose last requests may need it."""

    _service: DatabaseService
    _plan: ServePlan
    _listener: socket.socket

    @override
    def start(self) -> None:
        service = self._service
        self._is_instance = bool(service.config.oplog_url)
        self._accounts = AccountsService(
            self._plan.accounts_environment,
            self._listener,
            service.reactor,
            service.clock,
            service.node.core.counters,
            self._may_start,
        )
        self._accounts.startService()

    def _may_start(self) -> bool:
        # An instance with another cluster secret, or on a PostgreSQL that has lost its data, must
        # neither migrate the accounts nor create new ones.
        return not self._is_instance or self._service.node.core.replica_set.not_serving() is None

    @override
    async def become_ready(self) -> None:
        has_started = await self._accounts.first_start
        if self._plan.is_first and self._service.running and not has_started:
            await self._service.abort("The accounts server did not start.")

    @override
    def why_not_ready(self) -> str | None:
        if self._is_instance and not self._accounts.is_ready:
            return "the accounts server is not running"
        return None if self._accounts.first_start.called else "the accounts server is starting"

    @override
    async def clients_gone(self) -> None:
        await self._accounts.stopService()


@dataclass
class RestoreWatch(ServicePart):
    """Stops the process when ``nun-db restore-app`` has requested a restore."""

    _service: DatabaseService
    _signals: SignalHandlers

    @override
    def opened(self) -> None:
        self._request = RestoreRequest(self._service.config.dbs_dir)
        # The node must start on a full disk too.
        with suppress(OSError):
            self._request.root.mkdir(mode=0o700, exist_ok=True)

    @override
    def ready(self) -> None:
        # The restart loop starts a node again only if it has been ready.
        shutil.rmtree(self._request.finished, ignore_errors=True)
        self._service.add_child(Timer(self._service.clock, RESTORE_CHECK_SECONDS, self._check))

    def _check(self) -> None:
        if not self._signals.is_stopping and os.path.exists(self._request.pending):
            self._signals.stop_process("a restore")
