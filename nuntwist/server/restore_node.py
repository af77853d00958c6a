"""The program of the private node that receives an offline restore.

It runs an ordinary restore, whose commit is one record of the log. But it has no other clients, so
it can first unload the databases that are replaced (:mod:`nuntwist.storage.backups.unloading`).

The environment has the node's settings. The first line of standard input has a password for this
run and the names of those databases. The node prints its address when it is ready, and stops at a
second line. If the input ends without one, it exits at once.
"""

from __future__ import annotations

import os
import sys
import threading
from dataclasses import replace
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import react
from twisted.logger import LogEvent, LogLevel, formatEvent, globalLogBeginner

from nuntwist.config import NodeConfig, make_config
from nuntwist.errors import NodeError, StartError
from nuntwist.server.deployment import forget_lost_rules
from nuntwist.server.memory_budget import memory_budget
from nuntwist.server.service import NodeService
from nuntwist.storage.backups.unloading import unload

LIMIT_PERCENT: Final = 125
"""How much of the memory limit a restore may use. A full node can be a little above its limit, and
the credentials are held twice."""
_IN_A_SET: Final = "This node belongs to a replica set: restore into its running primary."


class RestoreNode(NodeService):
    """A single node without an application, workers or public ports.

    :param replaced: the names of the databases that the restore replaces.
    :raise StartError: if the node is configured for a replica set.
    """

    def __init__(
        self, config: NodeConfig, reactor: Any, password: str, replaced: frozenset[bytes]
    ) -> None:
        if config.replicate_addresses or config.oplog_url:
            raise StartError(_IN_A_SET)
        budget = memory_budget(config, has_app_process=bool(config.app))
        defaults = NodeConfig()
        private = replace(
            config,
            user="restore",
            password=password,
            http_endpoints=("tcp:0:interface=127.0.0.1",),
            websocket_endpoints=(),
            tcp_endpoints=(),
            metrics_endpoints=(),
            peer_ca=defaults.peer_ca,
            app=defaults.app,
            app_database=defaults.app_database,
            plugins=defaults.plugins,
            workers=1,
            durability="disk",
            max_memory=budget.data * LIMIT_PERCENT // 100,
            log_format=defaults.log_format,
            log_level=defaults.log_level,
            function_timeout=defaults.function_timeout,
        )
        super().__init__(private, reactor)
        self._replaced = replaced

    def _build(self) -> None:
        super()._build()
        if self._identity.hard_state.formed:
            raise StartError(_IN_A_SET)
        self.node.restrict_to_restore(self._replaced)

    async def make_room(self) -> str:
        """Unload the databases that recovery had to load, and return the node's HTTP address."""
        catalogue = self.node.catalogue
        forget_lost_rules(catalogue, self._files)
        await self.node.snapshots.take_changed()
        for name in self._replaced.intersection(catalogue.by_name):
            unload(catalogue.by_name[name])
        return self._http_addresses[0]


def _print_error(event: LogEvent) -> None:
    if event["log_level"] >= LogLevel.error:
        print(formatEvent(event), event.get("log_failure", ""), file=sys.stderr)


async def _run(reactor: Any) -> None:
    # A thread that waits in a buffered file would abort the interpreter at its exit.
    commands = os.fdopen(0, "rb", buffering=0, closefd=False)
    password, *names = commands.readline().split()
    stop_requested: Deferred[None] = Deferred()

    def wait_for_stop() -> None:
        if not commands.readline():
            os._exit(1)
        reactor.callFromThread(stop_requested.callback, None)

    threading.Thread(target=wait_for_stop, daemon=True).start()
    try:
        node = RestoreNode(
            make_config({}, os.environ), reactor, password.decode(), frozenset(names)
        )
        node.startService()
        try:
            print(await node.make_room(), flush=True)
            await stop_requested
        finally:
            await node.stopService()
    except NodeError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    _observer: Any = _print_error
    globalLogBeginner.beginLoggingTo([_observer], redirectStandardIO=False)
    react(_run)
