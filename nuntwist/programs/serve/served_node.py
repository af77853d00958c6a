"""The node of ``nun-db serve``, and its variant for an application on one machine."""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from importlib import import_module
from typing import Any, Final

from nuntwist.access.rules.definitions import Rules
from nuntwist.base.lifecycle import Timer
from nuntwist.config import make_config
from nuntwist.errors import StartError
from nuntwist.programs.node_program import NodeProgram
from nuntwist.programs.serve.accounts_supervisor import AccountsService, accounts_socket
from nuntwist.programs.serve.restore_request import RestoreRequest
from nuntwist.server.fatal_errors import exit_with_failure

RESTORE_CHECK_SECONDS: Final = 0.25


@dataclass(frozen=True)
class ServePlan:
    """What the command has read and checked for its node.

    :ivar accounts_environment: the environment of the accounts server; empty without accounts.
    :ivar is_first: whether this is the first start, which fails if the accounts server does. Later
        the server is only retried, because the rest of the application works without it.
    """

    rules_text: str
    rules: Rules
    accounts_environment: Mapping[str, str]
    is_first: bool


class ServedNode(NodeProgram):
    """A node that creates its application's database, and runs an accounts server if the rules
    need one. The environment has its settings.

    :param options: options of a node, which override the environment.
    :raise NodeError: if a setting is invalid.
    """

    _creates_database = True
    _accounts: AccountsService | None = None

    def __init__(self, reactor: Any, plan: ServePlan, options: Mapping[str, str]) -> None:
        self._plan = plan
        listener = None
        if plan.rules.accounts:
            listener = accounts_socket()
            os.environ["NUN_ACCOUNTS_URL"] = f"http://127.0.0.1:{listener.getsockname()[1]}"
            os.environ["NUN_ACCOUNTS_PROXY"] = "on"
            # The first login fetches the keys of the accounts server. Importing the HTTP client
            # only then would block the node just when all pages return after a deployment.
            import_module("nuntwist.net.http.fetch")
        super().__init__(make_config(options, os.environ), reactor)
        self._accounts_listener = listener

    def _build(self) -> None:
        super()._build()
        if self._accounts_listener is not None:
            self._accounts = AccountsService(
                self._plan.accounts_environment,
                self._accounts_listener,
                self._reactor,
                self._clock,
                self.node.counters,
                may_start=self._may_start_accounts,
            )
            self._accounts.setServiceParent(self)

    def _may_start_accounts(self) -> bool:
        return True

    def _open(self) -> None:
        """Open the data directory and the ports.

        :raise StartError: if that fails.
        """
        try:
            super()._open()
        except StartError as error:
            # The first endpoint comes from the command's options, and NUN_HTTP_ADDR only adds more.
            if self.config.http_endpoints[0] not in str(error):
                raise
            raise StartError(str(error).replace("NUN_HTTP_ADDR", "--port or PORT")) from error

    def _why_not_ready(self) -> str | None:
        if self._accounts is not None and not self._accounts.first_start.called:
            return "the accounts server is starting"
        return super()._why_not_ready()

    async def _start_children(self) -> None:
        await super()._start_children()
        if self._accounts is not None:
            has_started = await self._accounts.first_start
            if self._plan.is_first and self.running and not has_started:
                self._logger.critical("The accounts server did not start.")
                await self.stopService()
                exit_with_failure()

    def _stopped_later(self) -> tuple[object, ...]:
        return (*super()._stopped_later(), self._accounts)

    async def _disconnect_clients(self, stop_began: float) -> None:
        # The last requests may need the accounts server.
        await super()._disconnect_clients(stop_began)
        if self._accounts is not None:
            await self._accounts.stopService()


class SingleNode(ServedNode):
    """A node that keeps the application's data on its own volume, and stops for a restore."""

    def _open(self) -> None:
        super()._open()
        self._restore = RestoreRequest(self.config.dbs_dir)
        # The node must start on a full disk too.
        with suppress(OSError):
            self._restore.root.mkdir(mode=0o700, exist_ok=True)

    def _ready(self) -> None:
        super()._ready()
        # The restart loop starts a node again only if it has been ready.
        self._ready_notice.ready.addCallback(lambda _: self._accept_restores())

    def _accept_restores(self) -> None:
        shutil.rmtree(self._restore.finished, ignore_errors=True)
        self._add(Timer(self._clock, RESTORE_CHECK_SECONDS, self._stop_for_restore))

    def _stop_for_restore(self) -> None:
        if not self._stopping and os.path.exists(self._restore.pending):
            self._stop_reactor("a restore")
