"""A node whose state is not current reports that to its clients, in every dialect."""

import pytest

from nuntwist.storage.oplog.log import FileOplog
from nuntwist.testing import PASSWORD, USER, MemoryNode, PageConnection
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.forwarding_set import at, formed, responses
from tests.support.memory_sets.memory_set import MemorySet

UNAVAILABLE = "error unavailable: this node has not caught up with its replica set \n"
RETRY = {"kind": "unavailable", "retry": True}
BEARER = b"Authorization: Bearer t"


def response_of(nodes: MemorySet, page: PageConnection, method: str, **params: object) -> dict:
    """Send a request, and run the replica set until the response arrives."""
    response = page.call(method, **params)
    for _ in range(1_200):
        if response is not None:
            return response
        nodes.run(0.01)
        late = [message for message in page.messages() if "id" in message]
        response = late[0].get("result", late[0].get("error")) if late else None
    raise AssertionError(f"{method} was not answered")


def restarted_alone() -> MemorySet:
    """Return a replica set whose node 3 missed a permission change, restarted, and is isolated."""
    nodes = formed()
    nodes.nodes[1].admin("use-db d t", "set secret/pw x", "create-user ana s")
    nodes.run(1.5)
    nodes.kill(3)
    nodes.nodes[1].admin("use-db d t", "set-permissions all r cards/*", "drop-user ana")
    nodes.isolate(3)
    nodes.restart(3)
    nodes.run(2.0)
    return nodes


@pytest.mark.parametrize("command", ["use-db d t", "use-db d ana s", "use-db other t", "get k"])
def test_a_starting_node_refuses_classic_clients(command: str) -> None:
    node = restarted_alone().nodes[3]
    assert node.tcp().ask(command) == UNAVAILABLE
    assert node.post(command).startswith("unavailable: ")


def test_a_starting_node_closes_a_classic_websocket_so_that_the_client_logs_in_again() -> None:
    frames = restarted_alone().nodes[3].ws()
    assert frames.ask("use-db d t")[:1] == [UNAVAILABLE]
    assert frames.protocol.state != frames.protocol.STATE_OPEN


@pytest.mark.parametrize("database", ["d", "other"])
def test_a_starting_node_refuses_json_and_rest_clients(database: str) -> None:
    node = restarted_alone().nodes[3]
    assert node.page().call("login", database=database, token="t")["data"] == RETRY
    head, _ = node.request(b"GET", b"", b"/v1/db/%b/keys/secret/pw" % database.encode(), BEARER)
    assert head.startswith(b"HTTP/1.1 503")


def test_an_admin_can_inspect_and_back_up_a_starting_node_but_reads_no_old_keys() -> None:
    admin = restarted_alone().nodes[3].admin()
    for command in ("ping", "cluster-state", "debug list-dbs", "backup-begin", "use-db d t"):
        assert admin.ask(command).endswith("ok \n"), command
    for command in ("get secret/pw", "keys", "watch secret/pw", "use-db other t"):
        assert admin.ask(command) == UNAVAILABLE, command


def test_outdated_permissions_are_never_applied_while_a_new_node_catches_up() -> None:
    nodes = formed()
    admin = nodes.nodes[1].admin("use-db d t", "set secret/pw x")
    for number in range(40):
        admin.send(f"set filler/{number} {'x' * 200_000}")
        nodes.run(0.01)
    admin.send("set-permissions all r cards/*")
    nodes.run(0.1)
    nodes.kill(3)
    nodes.files[3], nodes.disks[3] = SimulatedFiles(), SimulatedFiles()
    nodes.restart(3)
    node, seen = nodes.nodes[3], []
    for _ in range(500):
        nodes.run(0.0005)
        head, _ = node.request(b"GET", b"", b"/v1/db/d/keys/secret/pw", BEARER)
        seen.append((head.split()[1], node.request(b"GET", b"", b"/readyz")[0].split()[1]))
    assert list(dict.fromkeys(seen)) == [(b"503", b"503"), (b"403", b"200")]


@pytest.mark.parametrize("place", [1, 3], ids=["primary", "secondary"])
def test_an_isolated_node_ends_watches_but_serves_single_reads(place: int) -> None:
    nodes = formed()
    assert responses(nodes, at(nodes, 1), "set k 1") == "ok \n"
    watcher, present = (nodes.nodes[place].page("d", "t", session=name) for name in ("", "s"))
    position = watcher.call("watch", patterns=["*"])["position"]
    nodes.isolate(place)
    nodes.run(2.5)
    assert [message for message in watcher.messages() if message["method"] == "ended"] == []
    nodes.run(3.0)
    for page in (watcher, present):
        assert page.messages()[-1]["params"] == {"patterns": ["*"], "reason": "no primary"}
    assert watcher.call("watch", patterns=["*"], since=position)["data"] == RETRY
    assert nodes.nodes[place].page("d", "t").call("get", key="k")["value"] == 1
    assert at(nodes, place).ask("get k") == "value 1\nok \n"
    nodes.heal()
    nodes.run(2.0)
    assert response_of(nodes, watcher, "watch", patterns=["*"], since=position)["reset"] is False


def test_a_failover_does_not_end_watches() -> None:
    nodes = formed()
    page = nodes.nodes[3].page("d", "t")
    page.call("watch", patterns=["k"])
    nodes.kill(1)
    nodes.run(10.0)
    assert responses(nodes, at(nodes, 2), "set k 2") == "ok \n"
    assert [message["method"] for message in page.messages()] == ["changes"]


def test_a_position_that_a_node_has_not_reached_is_unavailable() -> None:
    nodes = formed()
    nodes.isolate(3)
    assert responses(nodes, at(nodes, 1), "set k new") == "ok \n"
    position = nodes.nodes[1].page("d", "t").call("watch", patterns=["k"])["position"]
    page = nodes.nodes[3].page("d", "t")
    assert response_of(nodes, page, "watch", patterns=["k"], since=position)["data"] == RETRY
    assert page.changes() == []


def test_a_client_that_is_ahead_of_a_slow_secondary_receives_no_older_values() -> None:
    nodes = formed()
    writer = nodes.nodes[1].page("d", "t")
    writer.call("set", key="k", value=1)
    nodes.run(0.1)
    known = writer.call("watch", patterns=["k"])["position"]
    writer.call("set", key="k", value=2)
    position = writer.call("watch", patterns=["k"], since=known)["position"]
    page = nodes.nodes[3].page("d", "t")
    assert response_of(nodes, page, "watch", patterns=["k"], since=position)["reset"] is False
    assert page.changes() == []


def test_a_secondary_resets_a_watch_from_a_position_that_is_not_in_the_log() -> None:
    nodes = formed()
    page = nodes.nodes[3].page("d", "t")
    assert response_of(nodes, page, "watch", patterns=["k"], since="7-9999-0")["reset"] is True


def test_an_expired_key_reads_as_missing_without_a_primary() -> None:
    nodes = formed()
    nodes.nodes[1].page("d", "t").call("set", key="k", value=1, ttl_ms=2_000)
    nodes.run(0.1)
    nodes.isolate(3)
    line, page = at(nodes, 3), nodes.nodes[3].page("d", "t")
    assert line.ask("get k") == "value 1\nok \n"
    nodes.run(2.0)
    assert line.ask("get k") == "value <Empty>\nok \n"
    assert line.ask("get k\nget k") == "value <Empty>\nok \n" * 2
    assert line.ask("get-safe k") == "value-version 1 <Empty>\nok \n"
    assert page.call("get", key="k") == {}
    assert page.call("get", pattern="*")["entries"] == []


def test_a_position_of_a_lost_history_is_not_accepted_by_a_restored_directory() -> None:
    disk = SimulatedFiles()
    MemoryNode(FileOplog(disk, 1)).admin("create-db d t")
    copy, position = disk.copy(), ""
    for seed, (files, keys) in enumerate([(disk, ("lost1", "lost2")), (copy, ("new1", "new2"))]):
        files.restart()
        node = MemoryNode(FileOplog(files, 1), seed=2 + seed)
        node.admin("use-db d t", *(f"set {key} 1" for key in keys))
        page = node.page("d", "t")
        response = page.call("watch", patterns=["*"], since=position)
        assert position.rpartition("-")[0] in ("", response["position"].rpartition("-")[0])
        assert (response["reset"], sorted(change["key"] for change in page.changes())) == (
            True,
            [*keys],
        )
        position = response["position"]


def test_the_admin_logs_in_to_a_starting_node_and_wrong_guesses_are_counted() -> None:
    node = restarted_alone().nodes[3]
    page = node.page()
    assert page.call("login", database="$admin", user=USER, token="guess")["data"] == RETRY
    assert node.core.counters.failed_logins == 1
    assert page.call("login", database="other", user=USER, token=PASSWORD)["data"] == RETRY
    assert "time" in page.call("login", database="d", user=USER, token=PASSWORD)
    assert page.call("command", text="cluster-state json")["messages"]
    assert page.call("get", key="secret/pw")["data"] == RETRY
