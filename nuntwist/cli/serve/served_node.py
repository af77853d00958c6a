"""The node of ``nun-db serve``, and its variant for an application on one machine."""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Final

from twisted.logger import Logger

from nuntwist.access.rules import parser
from nuntwist.base.lifecycle import Timer
from nuntwist.cli.app.folder import checked_rules
from nuntwist.cli.serve.accounts import AccountsService, accounts_environment, accounts_socket
from nuntwist.cli.serve.restore_request import RestoreRequest
from nuntwist.config import make_config
from nuntwist.errors import StartError
from nuntwist.programs.node_program import NodeProgram
from nuntwist.server.fatal_errors import exit_with_failure

RESTORE_CHECK_SECONDS: Final = 0.25


class ServedNode(NodeProgram):
    """A node that creates its application's database, and runs an accounts server if the rules
    need one. The environment has its settings.

    :param url: the URL at which the accounts server reaches this node.
    :param is_first: whether this is the first start, which fails if the accounts server does. Later
        the server is only retried, because the rest of the application works without it.
    :param options: options of a node, which override the environment.
    :raise NodeError: if the rules or a setting are invalid.
    """

    _creates_database = True
    _accounts: AccountsService | None = None

    def __init__(self, reactor: Any, url: str, is_first: bool, options: Mapping[str, str]) -> None:
        self._rules_text = checked_rules(Path(os.environ["NUN_APP"]))
        self._rules = parser.parse(self._rules_text, allow_loopholes=True)
        listener = None
        if self._rules.accounts:
            listener = accounts_socket()
            os.environ["NUN_ACCOUNTS_URL"] = f"http://127.0.0.1:{listener.getsockname()[1]}"
            os.environ["NUN_ACCOUNTS_PROXY"] = "on"
            # The first login fetches the keys of the accounts server. Importing the HTTP client
            # only then would block the node just when all pages return after a deployment.
            import_module("nuntwist.net.http.fetch")
        super().__init__(make_config(options, os.environ), reactor)
        # A logger of the class would be named after the module __main__.
        self._logger = Logger("nuntwist.programs.node_program.NodeProgram", source=self)
        self._is_first = is_first
        self._accounts_listener = listener
        if listener is not None:
            self._accounts_environment = accounts_environment(os.environ) | {"ACCOUNTS_NODE": url}

    def _build(self) -> None:
        super()._build()
        if self._accounts_listener is not None:
            self._accounts = AccountsService(
                self._accounts_environment,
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
            if self._is_first and self.running and not has_started:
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
