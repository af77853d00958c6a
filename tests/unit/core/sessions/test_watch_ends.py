"""A watch never ends silently: see "When a watch ends" in docs/reference/commands.md."""

import base64

import pytest

from nuntwist.testing import MemoryNode
from tests.support.memory_sets.forwarding_set import at, formed, responses

NO_DB = "error no-db-selected\nerror error no-db-selected\n \n"
DROPPED = "error the database was dropped \n"
REPLACED = "error the database was replaced \n"


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode()
    node.admin("create-db d t", "create-db e t", "use-db d t", "set k 1", "create-user ana s")
    return node


def test_dropping_a_database_disconnects_its_watchers(node: MemoryNode) -> None:
    framed, line = node.ws(), node.tcp()
    for client in (framed, line):
        client.ask("use-db d t")
        client.ask("watch k")
    admin = node.admin()
    assert admin.ask("drop-db d") == "drop-db success\nok \n"
    assert framed.received_frames() == [(8, b"\x03\xe9the database was dropped")]
    assert line.received() == DROPPED
    assert line.closed
    admin.ask("create-db d t")
    again = node.tcp()
    again.ask("use-db d t")
    assert again.ask("watch k") == "ok \n"
    admin.ask("use-db d t")
    admin.ask("set k 2")
    assert again.received() == "changed k 2\nchanged-version k 0 2\n"


def test_a_watcher_that_has_selected_another_database_is_disconnected_too(node: MemoryNode) -> None:
    client = node.ws()
    for command in ("use-db d t", "watch k", "use-db e t"):
        client.ask(command)
    node.admin("drop-db d")
    assert client.received_frames() == [(8, b"\x03\xe9the database was dropped")]


def test_a_connection_without_a_watch_stays_open(node: MemoryNode) -> None:
    client, admin = node.tcp(), node.admin("use-db d t")
    client.ask("use-db d t")
    assert admin.ask("drop-db d") == "drop-db success\nok \n"
    assert admin.ask("create-db d t") == "create-db success\nok \n"
    assert client.ask("get k") == NO_DB
    assert client.ask("use-db d t") == "ok \n"


def test_a_client_that_drops_the_database_it_watches_gets_its_responses_first(
    node: MemoryNode,
) -> None:
    admin = node.admin("use-db d t", "watch k")
    assert admin.ask("drop-db d\nping") == f"drop-db success\nok \npong\nok \n{DROPPED}"
    assert node.post("auth nun nun-pwd; use-db e t; watch k; drop-db e; ping") == (
        "valid auth\n;empty;empty;drop-db success\n;pong\n"
    )


def test_a_restore_closes_a_watcher_that_has_selected_another_database(node: MemoryNode) -> None:
    admin, client, framed = node.admin(), node.tcp(), node.ws()
    for one in (client, framed):
        for command in ("use-db d t", "watch k", "use-db e t"):
            one.ask(command)
    number = admin.ask("backup-begin d").split()[1]
    archive = b""
    while data := admin.ask(f"backup-read {number}").partition("\n")[0].partition(" ")[2]:
        archive += base64.b64decode(data)
    number = admin.ask("restore-begin force").split()[1]
    admin.ask(f"restore-write {number} {base64.b64encode(archive).decode()}")
    assert admin.ask(f"restore-commit {number}").startswith("restored 1 ")
    assert client.received() == REPLACED
    assert framed.received_frames() == [(8, b"\x03\xe9the database was replaced")]


def test_a_dropped_user_is_disconnected_with_the_reason(node: MemoryNode) -> None:
    framed, line, admin = node.ws(), node.tcp(), node.admin("use-db d t", "set-permissions ana r *")
    for client in (framed, line):
        client.ask("use-db d ana s")
        client.ask("watch k")
    admin.ask("drop-user ana")
    assert framed.received_frames() == [(8, b"\x03\xf0signed out")]
    assert line.received() == "error signed out \n"
    assert line.closed


def test_watchers_on_every_node_of_a_replica_set_are_notified_of_a_drop() -> None:
    nodes = formed()
    watching = {me: at(nodes, me) for me in nodes.ids}
    for client in watching.values():
        assert client.ask("watch k") == "ok \n"
    admin = nodes.nodes[nodes.secondaries()[0]].admin()
    assert responses(nodes, admin, "drop-db d") == "drop-db success\nok \n"
    assert [client.received() for client in watching.values()] == [DROPPED] * 3
