"""The Python client at a full node: the admin gets in, and others learn why they do not."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from nuntwist import client
from nuntwist.cli.classic_client import RemoteNode
from nuntwist.cli.output import CliError
from nuntwist.net.connection_slots import ADMIN_SLOTS
from tests.support.processes.harness import PASSWORD, USER, Process


def test_only_the_admin_gets_in_until_there_is_room(tmp_path: Path) -> None:
    with Process(tmp_path, variables={"NUN_MAX_CONNECTIONS": "1"}) as node:
        host, port = node.address("HTTP")
        url = f"http://{host}:{port}"
        with node.tcp() as occupant:
            occupant.ask(f"auth {USER} {PASSWORD}")
            node.create("d")
            node.admin("use-db d tok", "create-user ann secret")
            warnings = client.Admin(url, USER, PASSWORD).status()["warnings"]
            assert any("NUN_MAX_CONNECTIONS" in warning for warning in warnings)
            with client.connect(url, "d", user=USER, token=PASSWORD) as db:
                db.set("k", 1)
            for user, token in ((None, "tok"), ("ann", "secret")):
                with pytest.raises(client.Unavailable, match=r"the node is full$"):
                    client.connect(url, "d", user=user, token=token)
            waiting = client.connect(url, "d", token="tok", wait=False)
        with waiting:
            assert waiting.get("k") == 1


def test_a_backup_says_that_even_the_slots_of_the_admin_are_taken(tmp_path: Path) -> None:
    with Process(tmp_path, variables={"NUN_MAX_CONNECTIONS": "1"}) as node, ExitStack() as stack:
        for _ in range(1 + ADMIN_SLOTS):
            stack.enter_context(node.tcp()).ask(f"auth {USER} {PASSWORD}")
        host, port = node.address("HTTP")
        remote = RemoteNode(f"http://{host}:{port}", USER, PASSWORD, None, timeout=30)
        with remote.pinned() as pinned, pytest.raises(CliError, match="node is full"):
            pinned.post(f"{remote.login};cluster-state", timeout=30)
