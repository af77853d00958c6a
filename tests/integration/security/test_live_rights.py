"""Real nodes announce lost and gained rights: over TLS, on a worker and through a secondary."""

import json
import socket
import time
from pathlib import Path
from typing import Any

from tests.support.inputs.certificates import Authority
from tests.support.memory_nodes.rooms import RULES
from tests.support.memory_nodes.signed_tokens import SECRET, signed
from tests.support.processes.harness import (
    LIMIT,
    PASSWORD,
    USER,
    Frames,
    Process,
    no_trace_of_trouble,
    over_tls,
    wait_until,
)
from tests.support.processes.replica_set import Nodes
from tests.support.processes.workers import paused, worker_of

MEMBER = "members/a/signed:ann"


def connect(node: Process, has_tls: bool = False) -> Frames:
    connection = socket.create_connection(node.address("WebSocket"), LIMIT)
    return Frames(over_tls(connection) if has_tls else connection, "/v1/ws")


def receive(client: Frames) -> Any:
    """Return the next message, but no heartbeat."""
    message = json.loads(client.text())
    return receive(client) if message.get("params", {}).get("changes") == [] else message


def call(client: Frames, method: str, **params: Any) -> Any:
    client.send(json.dumps({"id": 1, "method": method, "params": params}))
    return receive(client)


def check_rights(primary: Process, admin: Frames, ann: Frames) -> None:
    """Add Ann to a room and remove her again, while she watches another one."""
    primary.create("d")
    primary.admin("use-db d tok", f"set-signing-keys keep {SECRET}")
    assert "result" in call(admin, "login", database="d", user=USER, token=PASSWORD)
    assert "result" in call(admin, "set_rules", text=RULES)
    call(admin, "set", key="rooms/b", value={"open": True})
    token = signed(sub="ann", permissions=None, exp=time.time() + 3_000)

    def watches_the_open_room() -> bool:
        login = call(ann, "login", database="d", token=token)
        return "result" in login and "result" in call(ann, "watch", patterns=["notes/b/*"])

    wait_until(watches_the_open_room, "the rules")
    refusal = call(ann, "watch", patterns=["notes/a/*"])["error"]
    call(admin, "set", key=MEMBER, value=1)
    assert receive(ann)["params"]["event"] == "granted"
    assert "result" in call(ann, "watch", patterns=["notes/a/*"])
    writes = [{"op": "set", "key": f"notes/{room}/1", "value": room} for room in "ab"]
    call(admin, "transaction", operations=[*writes, {"op": "remove", "key": MEMBER}])
    ended = {"patterns": ["notes/a/*"], "reason": "rights", "error": refusal}
    assert receive(ann)["params"] == ended
    assert [change["key"] for change in receive(ann)["params"]["changes"]] == ["notes/b/1"]
    call(admin, "set", key=MEMBER, value=1)
    assert receive(ann)["params"]["event"] == "granted"


def test_over_tls(tmp_path: Path) -> None:
    key, certificate = Authority(tmp_path / "authority").issue(tmp_path / "node")
    address = f"ssl:0:interface=127.0.0.1:privateKey={key}:certKey={certificate}"
    with (
        Process(tmp_path, variables={"NUN_WS_ADDR": address}) as node,
        connect(node, has_tls=True) as admin,
        connect(node, has_tls=True) as ann,
    ):
        check_rights(node, admin, ann)
        no_trace_of_trouble(node.log)


def test_on_a_worker(tmp_path: Path) -> None:
    with Process(tmp_path, "--workers", "2") as node:
        worker_of(node)
        with paused(node.pid):
            ann = connect(node)
        with ann, connect(node) as admin:
            check_rights(node, admin, ann)
        no_trace_of_trouble(node.log)


def test_through_a_secondary(tmp_path: Path) -> None:
    with Nodes(tmp_path) as nodes:
        place = nodes.form()
        primary = nodes.processes[place]
        with connect(primary) as admin, connect(nodes.processes[place - 1]) as ann:
            check_rights(primary, admin, ann)
