"""Write concerns (how many nodes must store a write) and read concerns (how fresh a read is)."""

import pytest

from nuntwist.cluster.read_index import ReadIndexReply, ReadIndexRequest
from nuntwist.core.operations.connection import parse_concern
from nuntwist.core.protocol.calls.requests import Concern
from nuntwist.core.protocol.classic.messages import write_concern
from nuntwist.errors import CommandError
from nuntwist.testing import LineConnection, MemoryNode
from tests.support.memory_sets.memory_set import MemorySet


@pytest.fixture
def three() -> MemorySet:
    nodes = MemorySet()
    nodes.run(2.0)
    nodes.nodes[1].admin("create-db d t")
    nodes.run(0.1)
    return nodes


def client(nodes: MemorySet, me: int, *commands: str) -> LineConnection:
    """Return a client of node ``me`` that has selected the database and sent the commands."""
    found = nodes.nodes[me].tcp()
    for command in ("use-db d t", *commands):
        assert found.ask(command) == "ok \n"
    return found


@pytest.mark.parametrize(
    ("text", "concern"),
    [
        (b"primary", Concern(False)),
        (b"majority", Concern(True)),
        (b"majority 500", Concern(True, 500)),
    ],
)
def test_a_write_concern_is_parsed_and_formatted_back_to_the_same_text(
    text: bytes, concern: Concern
) -> None:
    assert parse_concern(text) == concern
    assert write_concern(concern) == (b"write-concern %b\n" % text,)


@pytest.mark.parametrize(
    "text",
    [
        b"",
        b"all",
        b"2",
        b"majority 0",
        b"majority x",
        b"majority 2 3",
        b"9" * 40,
        # These timeouts would be valid if the parser read only their first digits.
        b"majority 0000000000019999999999",
        b"majority 000000000001" + b"0" * 5000,
        b"majority +5",
        b"majority 1_0",
    ],
)
def test_an_invalid_write_concern_is_refused(text: bytes) -> None:
    with pytest.raises(CommandError):
        parse_concern(text)


def test_a_write_waits_for_a_majority_only_if_its_connection_asks_for_that(
    three: MemorySet,
) -> None:
    three.delay = 0.05
    plain, careful = client(three, 1), client(three, 1, "write-concern majority")
    assert plain.ask("set a 1") == "ok \n"
    assert careful.ask("set b 2") == ""
    assert careful.ask("get b") == ""
    three.run(0.09)
    assert careful.received() == ""
    three.run(0.02)
    assert careful.received() == "ok \nvalue 2\nok \n"
    assert careful.ask("write-concern") == "write-concern majority 1000\nok \n"
    careful.ask("write-concern default")
    assert careful.ask("set b 3") == "ok \n"


def test_pipelined_commands_get_their_responses_in_order_with_a_majority_concern(
    three: MemorySet,
) -> None:
    careful = client(three, 1, "write-concern majority")
    careful.send("set a 1\nget a\nincrement a 2\nget a\nset-safe a 0 x\nremove a\nget a")
    three.run(0.1)
    assert careful.received() == (
        "ok \nvalue 1\nok \nok \nvalue 3\nok \nerror Invalid version! \nok \nvalue <Empty>\nok \n"
    )


def test_without_a_majority_the_outcome_is_unknown(three: MemorySet) -> None:
    careful = client(three, 1, "write-concern majority 200")
    three.isolate(1)
    assert careful.ask("set a 1") == ""
    three.run(0.21)
    assert careful.received() == "error outcome unknown: write concern not met in 200 ms \n"
    careful.send("set a 2")
    three.run(1.0)
    # The isolated primary cannot commit this write either, so its outcome is also unknown.
    assert careful.received().startswith("error outcome unknown: ")


def test_a_waiting_write_fails_as_soon_as_the_primary_steps_down(three: MemorySet) -> None:
    careful = client(three, 1, "write-concern majority 60000")
    three.isolate(1)
    careful.send("set a 1")
    three.run(2.0)
    assert careful.received() == "error outcome unknown: this node is no longer primary \n"


def test_a_forwarded_write_waits_for_the_majority(three: MemorySet) -> None:
    careful = client(three, 2, "write-concern majority")
    careful.send("set a 1\nget a")
    three.run(0.1)
    assert careful.received() == "ok \nvalue 1\nok \n"


def test_clients_whose_writes_are_forwarded_together_keep_their_own_timeouts(
    three: MemorySet,
) -> None:
    plain, careful = client(three, 2), client(three, 2, "write-concern majority 400")
    # Send a warm-up write, because the first forwarded write must also open a session on the
    # primary.
    plain.ask("remove x")
    three.run(0.1)
    plain.received()
    three.isolate(3)
    three.delay = 0.3
    # Both writes are forwarded in one request.
    careful.protocol.dataReceived(b"set a 2\n")
    plain.protocol.dataReceived(b"set a 3\n")
    three.run(1.05)
    assert careful.received() == "error outcome unknown: write concern not met in 400 ms \n"
    assert plain.received() == ""
    # The next write is forwarded only after the primary has responded to the forwarded request with
    # both earlier writes.
    careful.send("get a\nset a 4")
    assert careful.received() == "value <Empty>\nok \n"
    three.run(0.2)
    assert plain.received() == "ok \n"
    three.delay = 0.001
    three.run(1.0)
    assert careful.received() == "ok \n"
    assert three.members[2].services.forwarding.forwarder.pending == 0


def test_a_connection_can_choose_a_weaker_write_concern_than_the_default() -> None:
    nodes = MemorySet(concern=Concern(True, 1000))
    nodes.run(2.0)
    nodes.nodes[1].admin("create-db d t")
    nodes.run(0.1)
    plain, quick = client(nodes, 1), client(nodes, 1, "write-concern primary")
    nodes.delay = 0.05
    assert plain.ask("set a 1") == ""
    assert quick.ask("set b 1") == "ok \n"
    nodes.run(0.11)
    assert plain.received() == "ok \n"


def test_a_node_alone_is_a_majority() -> None:
    node = MemoryNode()
    node.admin("create-db d t")
    alone = node.tcp()
    alone.ask("use-db d t")
    alone.ask("write-concern majority")
    assert alone.ask("set a 1") == "ok \n"
    alone.ask("read-concern linearizable")
    assert alone.ask("get a") == "value 1\nok \n"


# -- reads ---------------------------------------------------------------------------------------


def test_a_linearizable_read_waits_for_a_round_trip_to_a_majority(three: MemorySet) -> None:
    three.delay = 0.05
    reader = client(three, 1, "read-concern linearizable")
    assert reader.ask("get a") == ""
    three.run(0.09)
    assert reader.received() == ""
    three.run(0.02)
    assert reader.received() == "value <Empty>\nok \n"


def test_a_linearizable_read_on_a_secondary_sees_an_acknowledged_write(three: MemorySet) -> None:
    three.delay = 0.05
    reader, writer = client(three, 2, "read-concern linearizable"), client(three, 1)
    assert writer.ask("set a 1") == "ok \n"
    stale = client(three, 2)
    assert stale.ask("get a") == "value <Empty>\nok \n"
    assert reader.ask("get a") == ""
    three.run(0.3)
    assert reader.received() == "value 1\nok \n"
    reader.send("keys")
    three.run(0.3)
    assert reader.received() == "keys ,$connections,a\nok \n"


def test_a_linearizable_read_fails_on_an_isolated_primary(three: MemorySet) -> None:
    reader = client(three, 1, "read-concern linearizable")
    three.isolate(1)
    reader.send("get a")
    three.run(0.4)
    assert reader.received() == ""
    three.run(1.0)
    assert reader.received() == "error no primary has confirmed the read in 1000 ms \n"
    assert client(three, 1).ask("get a") == "value <Empty>\nok \n"


def test_a_linearizable_read_fails_at_once_if_the_peer_connection_is_lost(three: MemorySet) -> None:
    """The primary does not change, so only the lost connection can end the pending read."""
    three.delay = 0.05
    reader = client(three, 2, "read-concern linearizable")
    assert reader.ask("get a") == ""
    three.run(0.01)
    for ends in ((1, 2), (2, 1)):
        three.pipes[ends].end()
    three.connect(1, 2)
    three.run(0.2)
    assert reader.received() == "error no primary \n"
    assert three.members[2].voter.election.primary == 1
    three.run(0.5)
    reader.send("get a")
    three.run(0.3)
    assert reader.received() == "value <Empty>\nok \n"


def test_a_linearizable_read_times_out_on_a_secondary_that_cannot_catch_up(
    three: MemorySet,
) -> None:
    reader = client(three, 2, "read-concern linearizable")
    three.disks[2].room = 0
    # Write twice to hit the full disk of node 2, because the first write still fits into the space
    # that its log has reserved.
    for number in range(2):
        assert client(three, 1).ask(f"set a {number}") == "ok \n"
        three.run(0.1)
    reader.send("get a")
    three.run(2.5)
    assert reader.received() == ("error this node has not caught up with its primary in 1000 ms \n")


def test_a_linearizable_read_times_out_if_the_primary_does_not_reply(three: MemorySet) -> None:
    reader = client(three, 2, "read-concern linearizable")
    three.members[1].peers.handlers[ReadIndexRequest] = lambda sender, message: None
    reader.send("get a")
    three.run(0.9)
    assert reader.received() == ""
    three.run(0.2)
    assert reader.received() == "error no primary has confirmed the read in 1000 ms \n"
    three.run(1.0)
    # A reply that arrives after the timeout is ignored.
    three.members[2].peers.handlers[ReadIndexReply](1, ReadIndexReply(1, 1, 1))
    assert reader.received() == ""


def test_concurrent_linearizable_reads_share_heartbeats(three: MemorySet) -> None:
    three.delay = 0.02
    readers = [client(three, 1, "read-concern linearizable") for _ in range(50)]
    counts = 0

    def arrived(sender: int, receiver: int) -> None:
        nonlocal counts
        counts += sender == 1

    three.arrived = arrived
    for reader in readers:
        reader.send("get a")
    three.run(0.1)
    assert [reader.received() for reader in readers] == ["value <Empty>\nok \n"] * 50
    assert counts < 20
