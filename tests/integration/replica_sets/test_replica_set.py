"""A replica set of three real nodes: forming, failover, full sync and merging."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.processes.command_line import CREDENTIALS, nun_db, url
from tests.support.processes.deadlines import (
    require_ok,
    set_in_time,
)
from tests.support.processes.harness import Lines, no_trace_of_trouble, wait_until
from tests.support.processes.replica_set import Nodes
from tests.support.processes.steady import steadily


@pytest.fixture
def settings() -> dict[str, str]:
    """The settings of all nodes. Some tests override this fixture."""
    return {}


@pytest.fixture
def nodes(tmp_path: Path, settings: dict[str, str]) -> Iterator[Nodes]:
    with Nodes(tmp_path, **settings) as nodes:
        yield nodes


@steadily(Nodes.forget)
def test_nodes_started_one_after_another_form_one_replica_set(nodes: Nodes) -> None:
    """Two nodes accept writes, and none of them is lost when the third joins."""
    nodes.start(0, 1)
    assert nodes.primary() == 0
    admin = nodes.admin(0, "create-db d t", "use-db d t", "set before 1")
    nodes.wait_until_formed()
    nodes.start(2)
    set_in_time(admin, "meanwhile", 2)
    nodes.wait_until_formed()
    nodes.expect_primary(0)
    nodes.wait_until_equal()
    for place in range(3):
        client = nodes.admin(place, "use-db d t")
        assert client.ask("get before") == [b"value 1\n", b"ok \n"]
        assert client.ask("get meanwhile") == [b"value 2\n", b"ok \n"]
    for process in nodes.processes:
        no_trace_of_trouble(process.log, allowed=["cannot be reached"])


@steadily(Nodes.forget)
@pytest.mark.smoke
def test_a_change_reaches_watchers_on_every_node(nodes: Nodes) -> None:
    primary = nodes.form()
    admin = nodes.admin(primary, "create-db d t", "use-db d t")
    nodes.wait_until_equal()
    watchers = [nodes.admin(place, "use-db d t", "watch k") for place in range(3)]
    require_ok(admin.ask("set k 1"))
    for watcher in watchers:
        assert [watcher.line(), watcher.line()] == [b"changed k 1\n", b"changed-version k 0 1\n"]


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
@steadily(Nodes.forget)
@pytest.mark.smoke
def test_a_secondary_takes_over_when_the_primary_is_killed_or_paused(
    nodes: Nodes, number: int
) -> None:
    primary = nodes.form()
    nodes.admin(primary, "create-db d t", "use-db d t", "set k 1")
    nodes.wait_until_equal()
    if number == signal.SIGKILL:
        nodes.kill(primary)
    else:
        nodes.pause(primary)
    successor = nodes.successor(primary)
    client = nodes.admin(successor, "use-db d t", "set k 2")
    if number == signal.SIGKILL:
        nodes.start(primary)
    else:
        nodes.go_on(primary)
    nodes.wait_until_formed()
    nodes.wait_until_equal()
    nodes.expect_primary(successor)
    assert client.ask("get k") == [b"value 2\n", b"ok \n"]
    back = nodes.admin(primary, "use-db d t")
    assert back.ask("get k") == [b"value 2\n", b"ok \n"]


@pytest.mark.parametrize("settings", [{"NUN_WRITE_CONCERN": "primary"}])
@steadily(Nodes.forget)
def test_an_isolated_primary_moves_its_unreplicated_writes_to_a_file_and_logs_it(
    nodes: Nodes,
) -> None:
    primary = nodes.form()
    admin = nodes.admin(primary, "create-db d t", "use-db d t", "set k 1", "watch k")
    nodes.wait_until_equal()
    last = nodes.state(primary)["last"]
    nodes.switch.isolate(primary)
    require_ok(admin.ask("set k lost"))
    successor = nodes.successor(primary)
    nodes.admin(successor, "use-db d t", "set k kept")
    nodes.switch.heal()
    nodes.wait_until_formed()
    nodes.wait_until_equal()
    assert nodes.admin(primary, "use-db d t").ask("get k") == [b"value kept\n", b"ok \n"]
    log = nodes.processes[primary].log
    assert f"entries after {last} that other nodes may not have" in log
    saved = [p.name for p in nodes.processes[primary].data.iterdir() if "divergent" in p.name]
    assert len(saved) == 1


@pytest.mark.parametrize("settings", [{"NUN_WRITE_CONCERN": "primary"}])
@steadily(Nodes.forget)
def test_oplog_replay_restores_the_writes_that_a_failover_discarded(nodes: Nodes) -> None:
    primary = nodes.form()
    admin = nodes.admin(primary, "create-db d t newer", "use-db d t", "set k 1")
    nodes.wait_until_equal()
    nodes.switch.isolate(primary)
    admin.send(b"".join(b"set k%d %d\n" % (number, number) for number in range(500)))
    for _ in range(500):
        require_ok(admin.response())
    require_ok(admin.ask("set k later"))
    nodes.successor(primary)
    nodes.switch.heal()
    nodes.wait_until_formed()
    nodes.wait_until_equal()
    former = nodes.processes[primary]
    (file,) = former.data.glob("divergent-*.op")
    ended = nun_db(*CREDENTIALS, "-h", url(former), "oplog", "replay", str(file))
    assert ended.returncode == 0, ended
    nodes.wait_until_equal()
    for place in range(3):
        client = nodes.admin(place, "use-db d t")
        assert client.ask("get k499") == [b"value 499\n", b"ok \n"]
        assert client.ask("get k") == [b"value later\n", b"ok \n"]


def is_in_parts(admin: Lines) -> bool:
    """Whether the log of a node has several segments."""
    return b"segments: 1," not in b"".join(admin.ask("oplog-state"))


@pytest.mark.parametrize("settings", [{"NUN_MAX_OP_LOG_SIZE": "4MiB"}], ids=["short-log"])
@steadily(Nodes.forget)
def test_a_node_that_joins_late_gets_a_full_sync(nodes: Nodes) -> None:
    """The primary's log has been trimmed, so the new node cannot replay it from the start."""
    nodes.start(0, 1)
    nodes.wait_until_formed()
    primary = nodes.primary()
    admin = nodes.admin(primary, "create-db d t", "use-db d t")
    admin.send(b"".join(b"set k%d %b\n" % (n, b"x" * 200) for n in range(3_000)))
    for _ in range(3_000):
        require_ok(admin.response())
    # The log starts a new segment only after the current one has been flushed.
    wait_until(lambda: admin.ask("set more 1") and is_in_parts(admin), "a second segment")
    nodes.wait_until_equal()
    for command in ("snapshot true $admin|d", "oplog-clean 0", "set last 1"):
        require_ok(admin.ask(command))
    nodes.start(2)
    nodes.wait_until_formed()
    nodes.wait_until_equal()
    late = nodes.admin(2, "use-db d t")
    assert late.ask("get k2999") == [b"value " + b"x" * 200 + b"\n", b"ok \n"]
    assert late.ask("get last") == [b"value 1\n", b"ok \n"]
    wait_until(
        lambda: "full sync from the primary has started" in nodes.processes[2].log, "the log line"
    )
    admin.ask("set last 2")
    nodes.wait_until_equal()
    nodes.kill(2)
    nodes.start(2)
    nodes.wait_until_formed()
    nodes.wait_until_equal()
    assert nodes.admin(2, "use-db d t").ask("get last") == [b"value 2\n", b"ok \n"]


@steadily(Nodes.forget)
def test_a_joining_node_with_its_own_data_sets_that_data_aside(nodes: Nodes) -> None:
    """When two replica sets with data meet, the one that has run longer wins."""
    nodes.switch.refuse()
    for process in nodes.processes:
        process.variables["NUN_ELECTION_QUORUM"] = "auto"
    nodes.start(0, 2)
    wait_until(lambda: len(nodes.primaries()) == 2, "two lone primaries")
    nodes.admin(0, "create-db d t", "use-db d t", "set k first")
    nodes.admin(2, "create-db d t", "use-db d t", "set k second", "create-db e t")
    nodes.switch.heal()
    nodes.wait_until_formed()
    nodes.wait_until_equal()
    for place in (0, 2):
        assert nodes.admin(place, "use-db d t").ask("get k") == [b"value first\n", b"ok \n"]
        assert nodes.admin(place).ask("use-db e t")[-1] != b"ok \n"
    saved = [p.name for p in nodes.processes[2].data.iterdir() if "divergent" in p.name]
    assert saved == ["divergent-1-1.op"]


@steadily(Nodes.forget)
def test_a_member_that_has_left_stays_out_until_it_is_joined_again(nodes: Nodes) -> None:
    primary = nodes.form()
    leaves = next(place for place in range(3) if place != primary)
    admin = nodes.admin(primary)
    require_ok(admin.ask(f"leave {nodes.addresses[leaves]}"))

    def members() -> set[str]:
        return {r["address"] for r in nodes.state(primary)["replicas"] if r["member"]}

    assert nodes.addresses[leaves] not in members()
    wait_until(lambda: "was removed" in nodes.processes[leaves].log, "the node to see its removal")
    nodes.processes[leaves].stop()
    nodes.start(leaves)
    assert nodes.addresses[leaves] not in members()
    require_ok(admin.ask(f"join {nodes.addresses[leaves]}"))
    wait_until(lambda: nodes.addresses[leaves] in members(), "the node to be a member again")


@steadily(Nodes.forget)
def test_a_rolling_restart_loses_nothing(nodes: Nodes) -> None:
    primary = nodes.form()
    nodes.admin(primary, "create-db d t")
    for number in range(3):
        before = nodes.primary()
        client = nodes.admin(before, "use-db d t")
        require_ok(client.ask("increment n 1"))
        assert client.ask("get n")[0] == b"value %d\n" % (number + 1)
        place = (before + 1 + number) % 3
        assert nodes.processes[place].stop() == 0
        nodes.start(place)
        nodes.wait_until_formed()
    nodes.wait_until_equal()
    assert nodes.admin(0, "use-db d t").ask("get n") == [b"value 3\n", b"ok \n"]


@steadily(Nodes.forget)
def test_a_lone_survivor_takes_over_only_with_the_quorum_set_to_none(nodes: Nodes) -> None:
    """This is the documented procedure for when a majority is permanently lost."""
    for process in nodes.processes:
        # An earlier attempt may have ended halfway.
        process.variables.pop("NUN_ELECTION_QUORUM", None)
    primary = nodes.form()
    nodes.admin(primary, "create-db d t", "use-db d t", "set k 1")
    nodes.wait_until_equal()
    survivor, *dead = [place for place in range(3) if place != primary] + [primary]
    for place in dead:
        nodes.kill(place)
    refused = nodes.admin(survivor, "use-db d t")
    assert refused.ask("set k 2") == [b"error no primary \n"]
    nodes.processes[survivor].stop()
    nodes.processes[survivor].variables["NUN_ELECTION_QUORUM"] = "none"
    nodes.start(survivor)
    assert nodes.primary() == survivor
    client = nodes.admin(survivor, "use-db d t", "set k 3")
    for place in dead:
        require_ok(client.ask(f"leave {nodes.addresses[place]}"))
    nodes.processes[survivor].stop()
    del nodes.processes[survivor].variables["NUN_ELECTION_QUORUM"]
    nodes.start(survivor)
    assert nodes.primary() == survivor
    assert nodes.admin(survivor, "use-db d t").ask("get k") == [b"value 3\n", b"ok \n"]
