"""An arbiter that is connected to any node resolves the conflicts of the whole replica set."""

import pytest

from nuntwist.cluster.arbiters import WAIT_SECONDS
from nuntwist.testing import FrameConnection
from tests.support.memory_nodes.restarts import state
from tests.support.memory_sets.forwarding_set import at, responses
from tests.support.memory_sets.memory_set import MemorySet

NO_ARBITER = "error An conflitct happend and there is no arbiter client not connected \n"
UNRESOLVED = "error $$conflitct unresolved $conflicts_k_"


@pytest.fixture
def three() -> MemorySet:
    """Return a replica set whose primary, node 1, no longer waits for its peers to report their
    arbiters. Until then, a new primary assumes that every database has one."""
    nodes = MemorySet()
    nodes.run(2.0)
    admin = nodes.nodes[1].admin("create-db d t arbiter", "use-db d t", "create-user ana secret")
    admin.ask("set k first")
    admin.close()
    nodes.run(2 * WAIT_SECONDS)
    return nodes


def arbiter(nodes: MemorySet, me: int, use: str = "use-db d t") -> FrameConnection:
    """Connect a client to node ``me``, and register it as an arbiter."""
    client = nodes.nodes[me].ws()
    assert client.ask(use) == ["ok \n"]
    assert client.ask("arbiter")[-1] == "ok \n"
    nodes.run(0.1)
    return client


def conflict(nodes: MemorySet, me: int, value: str = "mine", key: str = "k") -> str:
    """Make a conflicting write on node ``me``, and return the response."""
    return responses(nodes, at(nodes, me), f"set-safe {key} -5 {value}")


def decided(nodes: MemorySet, client: FrameConnection, value: str) -> list[str]:
    """Resolve every conflict that the arbiter has received, and return the responses."""
    output = []
    for message in client.received():
        _, number, database, version, key = message.split(" ")[:5]
        client.send(f"resolve {number} {database} {key} {version} {value}")
        nodes.run(0.1)
        output += [text for text in client.received() if not text.startswith("resolve ")]
    return output


@pytest.mark.parametrize("where", [1, 2, 3])
@pytest.mark.parametrize("writer", [1, 2, 3])
def test_an_arbiter_on_any_node_resolves_a_conflict_from_any_node(
    three: MemorySet, where: int, writer: int
) -> None:
    client = arbiter(three, where)
    assert conflict(three, writer).startswith(UNRESOLVED)
    assert decided(three, client, "decided") == ["ok \n"]
    assert at(three, writer).ask("get-safe k") == "value-version 1 decided\nok \n"
    three.run(0.2)
    assert state(three.nodes[2]) == state(three.nodes[3]) == state(three.nodes[1])


def test_a_conflicting_write_is_refused_if_no_node_has_an_arbiter(three: MemorySet) -> None:
    assert conflict(three, 2) == NO_ARBITER
    client = arbiter(three, 3)
    assert conflict(three, 2).startswith(UNRESOLVED)
    decided(three, client, "decided")
    client.close()
    three.run(0.1)
    assert conflict(three, 2) == NO_ARBITER
    # An arbiter that selects another database no longer counts for this one.
    client = arbiter(three, 3)
    assert client.ask("use-db $admin nun-pwd") == ["ok \n"]
    three.run(0.1)
    assert conflict(three, 2) == NO_ARBITER


def test_an_arbiter_on_an_isolated_node_does_not_count(three: MemorySet) -> None:
    arbiter(three, 3)
    three.isolate(3)
    three.run(3.0)
    assert conflict(three, 2) == NO_ARBITER
    three.heal()
    three.run(3.0)
    assert conflict(three, 2).startswith(UNRESOLVED)


def test_a_new_primary_learns_of_an_arbiter_on_another_node(three: MemorySet) -> None:
    client = arbiter(three, 3)
    three.kill(1)
    three.run(2 + 2 * WAIT_SECONDS)
    assert three.primary() != 1
    assert conflict(three, 2).startswith(UNRESOLVED)
    assert decided(three, client, "decided") == ["ok \n"]


def test_a_new_primary_stores_conflicts_until_it_knows_whether_there_is_an_arbiter(
    three: MemorySet,
) -> None:
    """Until the secondaries report their arbiters, a conflict is stored for the next one."""
    three.kill(1)
    primary = 1
    while primary == 1:
        three.run(0.01)
        now = three.clock.seconds()
        serving = [me for me in (2, 3) if three.members[me].voter.election.machine.serves(now)]
        primary = next(iter(serving), 1)
    writer = at(three, primary)
    writer.send("set-safe k -5 mine")
    three.run(0.005)
    assert writer.received().startswith(UNRESOLVED)
    three.run(2 * WAIT_SECONDS)
    three.nodes[primary].admin("use-db d t", "set other 1").close()
    assert conflict(three, primary, key="other") == NO_ARBITER
    client = three.nodes[primary].ws()
    client.ask("use-db d t")
    assert [text.split(" ")[0] for text in client.ask("arbiter")] == ["resolve", "ok"]


def test_a_conflict_reaches_the_arbiters_of_all_nodes_and_the_first_resolution_wins(
    three: MemorySet,
) -> None:
    clients = [arbiter(three, me) for me in (1, 2, 3)]
    assert conflict(three, 2).startswith(UNRESOLVED)
    messages = {text for client in clients for text in client.received()}
    (message,) = messages
    _, number, _, version, key = message.split(" ")[:5]
    output = []
    for client in (clients[2], clients[0], clients[1]):
        client.send(f"resolve {number} d {key} {version} decided")
        three.run(0.1)
        output += client.received()
    late = f"error no such conflict: $conflicts_k_{number} \n"
    assert output == ["ok \n", late, late]


def test_an_arbiter_on_a_secondary_receives_only_the_conflicts_that_it_may_resolve(
    three: MemorySet,
) -> None:
    admin = three.nodes[2].admin("use-db d t")
    responses(three, admin, "set-permissions ana a other")
    client = arbiter(three, 3, "use-db d ana secret")
    for key in ("k", "other"):
        responses(three, admin, f"set {key} 1")
        assert conflict(three, 2, key=key).startswith("error $$conflitct unresolved")
    assert [text.split(" ")[4] for text in client.received()] == ["other"]
    responses(three, admin, "set-permissions ana a *")
    three.run(0.1)
    assert [text.split(" ")[4] for text in client.received()] == ["k"]


def test_open_conflicts_are_sent_again_after_a_failover(three: MemorySet) -> None:
    client = arbiter(three, 3)
    conflict(three, 2)
    before = client.received()
    three.kill(1)
    three.run(2 + 2 * WAIT_SECONDS)
    assert client.received() == before
    assert decided_message(three, client, before[0]) == ["ok \n"]


def decided_message(nodes: MemorySet, client: FrameConnection, message: str) -> list[str]:
    """Resolve the conflict in ``message``, and return the responses."""
    _, number, database, version, key = message.split(" ")[:5]
    client.send(f"resolve {number} {database} {key} {version} decided")
    nodes.run(0.1)
    return client.received()


def test_open_conflicts_are_sent_again_after_a_full_sync(three: MemorySet) -> None:
    client = arbiter(three, 3)
    conflict(three, 2)
    before = client.received()
    three.nodes[3].node.core.revoker.recheck_all()
    three.run(0.1)
    assert client.received() == before


def test_an_arbiter_whose_node_waits_for_a_full_sync_does_not_count(three: MemorySet) -> None:
    arbiter(three, 3)
    member = three.members[3]
    member.secondary._pause(10.0)
    three.run(0.05)
    assert conflict(three, 1) == NO_ARBITER
