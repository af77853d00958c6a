"""With the write concern ``majority``, a call that waits for a stalled commit fails in time."""

from typing import Any

import pytest
from twisted.internet.defer import Deferred

from nuntwist.base.limits import Limits
from nuntwist.core.protocol.calls.call import DeclaredOperation
from nuntwist.core.protocol.calls.requests import TIMEOUT_MS, Concern
from nuntwist.server.workers.fresh_sessions import FreshSessions
from nuntwist.testing import PASSWORD, USER, Connection, LineConnection, MemoryNode, PageConnection
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.rules import QA
from tests.support.memory_sets.memory_set import MemorySet
from tests.support.memory_sets.quiet_set import QuietSet

UNAVAILABLE = "error unavailable: the result depends on a write that no majority has confirmed \n"
UNKNOWN = "error outcome unknown: this node is no longer primary \n"
NO_MAJORITY = "error outcome unknown: no majority has confirmed the write \n"
B = "value 1\nok \n"
READER = 4
LIMIT = 3.0
"""The longest time that a call may wait, which is three election timeouts."""


def formed(**options: Any) -> MemorySet:
    """Return a replica set with the keys ``a`` and ``b`` in ``d``. Node 1 is the primary."""
    nodes = MemorySet(concern=Concern(True, TIMEOUT_MS), readers=1, **options)
    nodes.run(2.0)
    nodes.nodes[1].admin("create-db d tok", "use-db d tok", "set a 1", "set b 1")
    nodes.run(0.2)
    return nodes


def user(node: MemoryNode, *commands: str) -> LineConnection:
    client = node.tcp()
    for command in ("use-db d tok", *commands):
        assert client.ask(command) == "ok \n"
    return client


def lose_majority(nodes: MemorySet, write: str = "set a 2") -> LineConnection:
    """Kill both secondaries, with a write in flight."""
    writer = user(nodes.nodes[1])
    assert writer.ask(write) == ""
    nodes.kill(2)
    nodes.kill(3)
    return writer


def block_disks(nodes: MemorySet, are_blocked: bool = True) -> None:
    """Block the disks of the secondaries, which still reply to heartbeats but confirm no write."""
    for threads in (nodes.threads[2], nodes.threads[3]):
        threads.hold = are_blocked
        while threads.busy and not are_blocked:
            threads.run_one()


def response_of(page: PageConnection) -> Any:
    (response,) = [message for message in page.messages() if "id" in message]
    return response.get("error") or response["result"]


@pytest.fixture(params=[0.0, 0.7, 2.0, 10.0])
def later(request: pytest.FixtureRequest) -> float:
    """The number of seconds between the loss of the majority and the call.

    The four values cover four states of the node: still primary, just stepped down, stalled, and
    marked as cut off.
    """
    return float(request.param)


@pytest.mark.parametrize("keys_at_once", [1_000, 1])
def test_classic_reads_of_an_uncommitted_write_fail_but_other_reads_and_logins_work(
    later: float, keys_at_once: int
) -> None:
    nodes = formed(limits=Limits(keys_at_once=keys_at_once))
    node = nodes.nodes[1]
    watchers = [user(node, "watch a") for _ in range(2)]
    writer = lose_majority(nodes)
    nodes.run(later)
    asked = [(user(node), text) for text in ("get a", "get-safe a", "keys")]
    for client, text in [*asked, (watchers[0], "keys")]:
        client.send(text)
    assert user(node).ask("get b") == B
    nodes.run(LIMIT)
    assert writer.received() == UNKNOWN
    for client in [*(client for client, _ in asked), watchers[0]]:
        assert client.received() == UNAVAILABLE
    # Neither an earlier failure nor a withheld event blocks later calls.
    for client in (writer, asked[0][0], *watchers):
        assert client.ask("get b") == B
        assert client.ask("use-db d tok") == "ok \n"
        assert client.ask("get a") == UNAVAILABLE


def test_pipelined_writes_fail_as_outcome_unknown_and_reads_as_unavailable() -> None:
    nodes = formed()
    writer = lose_majority(nodes, "set a 2\nget a\nget b\nincrement n\nget-safe a")
    nodes.run(LIMIT)
    assert writer.received() == UNKNOWN + UNAVAILABLE * 2 + UNKNOWN + UNAVAILABLE


@pytest.mark.parametrize(
    ("method", "params"),
    [
        ("get", {"key": "a"}),
        ("get", {"pattern": "*"}),
        ("watch", {"patterns": ["a"]}),
        ("watch", {"query": {"pattern": "*"}}),
    ],
)
def test_json_reads_and_watches_of_an_uncommitted_write_fail_as_unavailable(
    later: float, method: str, params: dict[str, Any]
) -> None:
    nodes = formed()
    lose_majority(nodes)
    nodes.run(later)
    page = nodes.nodes[1].page("d")
    response = page.call(method, **params)
    nodes.run(LIMIT)
    assert kind(response or response_of(page)) == "unavailable"
    assert page.call("get", key="b")["value"] == 1
    assert page.changes() == []
    assert not nodes.nodes[1].node.core.catalogue.by_name[b"d"].watchers


def test_a_watch_whose_initial_data_needs_several_messages_fails_as_unavailable() -> None:
    nodes = formed()
    user(nodes.nodes[1]).send("\n".join(f"set k{n} {'x' * 1_000}" for n in range(2_000)))
    nodes.run(0.1)
    lose_majority(nodes)
    page = nodes.nodes[1].page("d")
    assert page.call("watch", patterns=["*"]) is None
    nodes.run(LIMIT)
    assert kind(response_of(page)) == "unavailable"
    assert page.changes() == []


def test_http_reads_of_an_uncommitted_write_fail_with_status_503(later: float) -> None:
    nodes = formed()
    lose_majority(nodes)
    nodes.run(later)
    node, sent = nodes.nodes[1], []
    for target in (b"keys/a", b"keys/b", b"keys?pattern=*", b"events?watch=a"):
        sent.append(connection := Connection(node, node.site))
        head = b"Host: localhost\r\nAuthorization: Bearer tok\r\n\r\n"
        connection.deliver(b"GET /v1/db/d/%b HTTP/1.1\r\n%b" % (target, head))
    nodes.run(LIMIT)
    *responses, stream = [one.taken() for one in sent]
    assert [response[9:12] for response in responses] == [b"503", b"200", b"503"]
    # An event stream that has already subscribed gets the event "ended" instead.
    assert stream[9:12] == b"503" or b"event: ended" in stream
    assert b"event: changes" not in stream


def test_reads_and_watches_of_visitors_fail_while_any_write_is_uncommitted(later: float) -> None:
    """The access rules may look up any key, so any read by a visitor could depend on the
    uncommitted write."""
    nodes = formed()
    node = nodes.nodes[1]
    node.page("d", PASSWORD, user=USER).call("set_rules", text=QA)
    nodes.run(0.1)
    lose_majority(nodes)
    nodes.run(later)
    reader, watcher = node.page(), node.page()
    for page in (reader, watcher):
        assert page.call("login", database="d")["rights"] == "rules"
    responses = (
        reader.call("get", key="questions/1"),
        watcher.call("watch", patterns=["questions/*"]),
    )
    nodes.run(LIMIT)
    for page, response in zip((reader, watcher), responses, strict=True):
        assert kind(response or response_of(page)) == "unavailable"


def test_a_login_to_a_database_whose_creation_is_not_committed_fails_as_unavailable(
    later: float,
) -> None:
    nodes = formed()
    assert nodes.nodes[1].admin().ask("create-db e tok") == ""
    nodes.kill(2)
    nodes.kill(3)
    nodes.run(later)
    client = nodes.nodes[1].tcp()
    client.send("use-db e tok")
    nodes.run(LIMIT)
    assert client.received() == UNAVAILABLE


def test_a_new_session_on_a_worker_reads_the_committed_value_during_a_stall(later: float) -> None:
    nodes = formed()
    worker = nodes.nodes[READER]
    FreshSessions(worker.node.core.pipeline)
    lose_majority(nodes)
    nodes.run(later)
    client = worker.tcp()
    client.send("use-db d tok\nget a")
    nodes.run(LIMIT)
    assert client.received() == f"ok \n{B}"


def test_a_backup_can_be_started_during_a_stall() -> None:
    nodes = formed()
    lose_majority(nodes)
    admin = nodes.nodes[1].admin()
    assert admin.ask("backup-begin") == ""
    nodes.run(LIMIT)
    assert admin.received().endswith("ok \n")


def test_the_stall_ends_when_the_write_is_committed() -> None:
    nodes = formed()
    watcher = user(nodes.nodes[1], "watch a")
    lose_majority(nodes)
    nodes.run(LIMIT)
    assert watcher.ask("get b") == B
    nodes.restart(2)
    nodes.run(5.0)
    assert watcher.received() == "changed a 2\nchanged-version a 1 2\n"
    assert watcher.ask("set b 2\nget b") == ""
    nodes.run(0.1)
    assert watcher.received() == "ok \nvalue 2\nok \n"


def test_a_stalled_primary_that_keeps_its_role_fails_reads_first_and_writes_later() -> None:
    nodes = formed(durability="disk")
    node = nodes.nodes[1]
    block_disks(nodes)
    writer, reader = user(node), user(node)
    assert writer.ask("set a 2") + reader.ask("get a") == ""
    nodes.run(LIMIT)
    assert (writer.received(), reader.received()) == ("", UNAVAILABLE)
    for _ in range(2):
        nodes.run(4.0)
        assert (nodes.primary(), writer.received()) == (1, NO_MAJORITY)
        assert writer.ask("set a 3") == ""
    block_disks(nodes, False)
    nodes.run(0.1)
    assert writer.received() == "ok \n"
    assert reader.ask("get a") == "value 3\nok \n"


def test_a_replica_set_that_commits_slowly_is_not_treated_as_stalled() -> None:
    nodes = formed()
    writer, reader = user(nodes.nodes[1]), user(nodes.nodes[1])
    nodes.delay = 0.1
    for _ in range(100):
        writer.send("increment a")
        reader.send("get a")
        nodes.run(0.05)
    nodes.run(0.3)
    assert reader.received().count("ok \n") == 100


def test_by_default_writes_succeed_while_a_second_node_joins_and_then_need_both() -> None:
    nodes = QuietSet(2)
    nodes.nodes[1].configure(replicate_addresses=(nodes.nodes[1].address,))
    nodes.start(1)
    nodes.until(nodes.primaries)
    assert nodes.ask(1, "create-db d tok", "use-db d tok", "set k 1")[-1] == "ok \n"
    nodes.start(2)
    while not nodes.is_formed():
        assert nodes.ask(1, "use-db d tok", "increment k")[-1] == "ok \n"
        nodes.run(0.01)
    nodes.nodes[2].crash()
    assert nodes.ask(1, "use-db d tok", "set k lost")[-1] == UNKNOWN
    assert nodes.ask(1, "use-db d tok", "get k")[-1] == UNAVAILABLE


@pytest.mark.parametrize("method", ["set", "increment"], ids=["fast path", "general path"])
@pytest.mark.parametrize("is_committed", [True, False])
def test_a_response_queued_behind_events_succeeds_if_its_own_write_is_committed(
    method: str, is_committed: bool
) -> None:
    nodes = formed()
    node = nodes.nodes[1]
    page, other = node.page("d", "tok"), user(node)
    page.call("watch", patterns=["*"])
    # The event of this uncommitted write is withheld, so the client cannot catch up at once.
    other.send("set a 2")
    session = page.protocol.session
    node.core.pipeline.changes.catch_up.fall_behind(session)
    assert page.call(method, key="b", **({"value": 2} if method == "set" else {})) is None
    assert session.output.parked
    nodes.run(1.5 * nodes.delay * is_committed)
    # The changes for the client will include this write, which no secondary receives.
    nodes.cut |= {(1, 2), (1, 3)}
    other.send("set a 3")
    nodes.run(LIMIT)
    response = response_of(page)
    assert "version" in response if is_committed else kind(response) == "outcome_unknown"
    assert 3 not in [change["value"] for change in page.changes()]


@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("declared", [{}, {"sets_index": True}, {"reads": False}], ids=str)
def test_an_operation_that_declares_nothing_waits_for_all_earlier_writes(
    declared: dict[str, Any], is_late: bool
) -> None:
    nodes = formed()
    node = nodes.nodes[1]
    result: Deferred[None] = Deferred()
    node.core.registry.operations["ping"] = DeclaredOperation(
        lambda session: result if is_late else None, waits=is_late, **declared
    )
    reader = user(node)
    writer = user(node)
    if is_late:
        reader.send("ping")
        writer.send("set a 2")
        result.callback(None)
    else:
        writer.send("set a 2")
        reader.send("ping")
    assert reader.received() == ("pong\nok \n" if declared else "")
    nodes.run(0.2)
    assert reader.received() == ("" if declared else "pong\nok \n")
