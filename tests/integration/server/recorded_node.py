"""Starts and stops one kind of node in the working directory, and prints its steps and parts.

The arguments are the kind, and the qualified names of the functions to report at their first call.
Child processes and PostgreSQL are fakes, so that a run is fast and its order is always the same.
"""

import os
import random
import signal
import sys
from dataclasses import replace
from types import FrameType
from typing import Any
from unittest.mock import AsyncMock, MagicMock, patch

from twisted.internet.task import deferLater, react

from nuntwist import NodeConfig, NodeService
from nuntwist.app.process.supervisor import AppSupervisor
from nuntwist.cli.serve.node import _make_node
from nuntwist.cluster.shared_log import postgresql
from nuntwist.programs import worker_node
from nuntwist.programs.node_program import NodeProgram
from nuntwist.programs.serve.accounts_supervisor import _AccountsProcess
from nuntwist.programs.serve.stored_set import StoredSet
from nuntwist.server.restore_node import RestoreNode
from nuntwist.server.workers.supervisor import WorkerPlan
from tests.support.memory_sets.memory_engine import MemoryEngine

KIND, *WANTED = sys.argv[1:]
steps: dict[str, None] = {}


def record(frame: FrameType, event: str, _: object) -> None:
    if event != "call":
        return
    name = frame.f_code.co_qualname
    if name == "notify":
        name = frame.f_locals["state"].decode()
    elif name == "signal" and frame.f_locals["signalnum"] == signal.SIGHUP:
        name = "SIGHUP"
    elif name == "Logger.info" and "is ready" in frame.f_locals["format"]:
        name = "ready"
    if name in WANTED:
        steps[name] = None


def application_is_ready(supervisor: AppSupervisor) -> None:
    supervisor.first_start.callback(None)


def accounts_are_ready(process: _AccountsProcess) -> None:
    process._report_ready()


def compare_history() -> None:
    """Stands for the last step of a worker's start."""


def fake_the_surroundings(reactor: Any) -> None:
    def spawn_application(supervisor: AppSupervisor) -> None:
        if supervisor._may_spawn and not supervisor.first_start.called:
            reactor.callLater(0, application_is_ready, supervisor)

    def spawn_accounts(process: _AccountsProcess, *_: object) -> None:
        # Twenty turns take longer than any step that would fail to wait for this process.
        def turn(left: int) -> None:
            if left:
                reactor.callLater(0.01, turn, left - 1)
            else:
                accounts_are_ready(process)

        turn(20)

    stored_set = MagicMock(local_host="127.0.0.1")
    stored_set.__enter__.return_value = stored_set
    stored_set.accepted_losses.return_value = 0
    engine = MemoryEngine(reactor, random.Random(0)).open("set")
    patch.object(AppSupervisor, "_review", spawn_application).start()
    patch.object(_AccountsProcess, "start", spawn_accounts).start()
    patch.object(StoredSet, "from_environment", return_value=stored_set).start()
    patch.object(postgresql.KIND, "open", return_value=engine).start()
    patch.multiple(worker_node, socket=MagicMock(), adopt_socket=MagicMock()).start()
    patch.object(worker_node.SameHistory, "run", AsyncMock(side_effect=compare_history)).start()


def build(reactor: Any) -> Any:
    if KIND == "instance":
        os.environ["NUN_OPLOG"] = "postgresql://127.0.0.1/fake"
    config = NodeConfig.from_environment()
    if KIND == "embedded":
        return NodeService(config, reactor)
    if KIND == "twistd":
        return NodeProgram(config, reactor)
    if KIND == "restore":
        return RestoreNode(config, reactor, "a-password", frozenset(), on_engine=False)
    if KIND == "worker":
        main = ("127.0.0.1:1",)
        config = replace(config, role="reader", replicate_addresses=main, http_endpoints=())
        return worker_node.WorkerService(WorkerPlan(config, "127.0.0.1:1/1", b"key", "pw"), reactor)
    return _make_node(reactor, "http://127.0.0.1:1", is_first=True)


async def main(reactor: Any) -> None:
    fake_the_surroundings(reactor)
    service = build(reactor)
    sys.setprofile(record)
    service.startService()
    while steps.keys().isdisjoint({"ready", "compare_history"}):
        await deferLater(reactor, 0.01)
    await service.stopService()
    sys.setprofile(None)
    print(*steps)
    print([type(part).__name__ for part in service.parts])


if __name__ == "__main__":
    react(main)
