"""The command rate limit delays a fast client, keeps its order, and affects no other client."""

import pytest

from nuntwist.net.connection_limits import PolicySettings
from nuntwist.testing import Connection, MemoryNode, client_frame

RATE = 100


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode(policy=PolicySettings(rate=RATE))
    node.admin("create-db d t").close()
    return node


def connected(node: MemoryNode, kind: str) -> Connection:
    return node.tcp() if kind == "tcp" else node.ws()


def encoded(kind: str, commands: list[bytes]) -> bytes:
    if kind == "tcp":
        return b"".join(command + b"\n" for command in commands)
    return b"".join(client_frame(command) for command in commands)


@pytest.mark.parametrize("kind", ["tcp", "ws"])
@pytest.mark.many_cases
def test_a_client_within_the_rate_limit_is_never_delayed(node: MemoryNode, kind: str) -> None:
    client = connected(node, kind)
    for _ in range(100):
        node.clock.advance(1.0)
        client.deliver(encoded(kind, [b"ping"] * RATE))
        assert client.taken().count(b"pong") == RATE
    assert node.core.counters.slowed == 0


@pytest.mark.parametrize("kind", ["tcp", "ws"])
def test_reading_from_a_fast_client_pauses_in_proportion_to_its_excess(
    node: MemoryNode, kind: str
) -> None:
    client, other = connected(node, kind), node.tcp()
    client.deliver(encoded(kind, [b"ping"] * 5 * RATE))
    client.deliver(encoded(kind, [b"keys"]))
    assert client.taken().count(b"pong") == 5 * RATE
    assert client.transport.producerState == "paused"
    # The first second's worth of commands is allowed as a burst.
    node.clock.advance(3.9)
    assert (client.transport.producerState, client.taken()) == ("paused", b"")
    assert other.ask("ping") == "pong\nok \n"
    node.clock.advance(0.2)
    assert client.transport.producerState == "producing"
    client.deliver(b"")
    assert b"no-db-selected" in client.taken()
    assert node.core.counters.slowed == 1


def test_the_commands_of_one_long_message_are_rate_limited(node: MemoryNode) -> None:
    client = node.ws()
    commands = 100 * RATE
    client.deliver(client_frame(b"ping;" * commands))
    assert len(client.received()) < commands
    node.clock.advance(commands / RATE + 1)
    assert client.protocol._is_feeding is False


def test_a_throttled_client_that_disconnects_leaves_no_timer(node: MemoryNode) -> None:
    client = node.tcp()
    client.deliver(b"ping\n" * 50 * RATE)
    client.close()
    node.clock.advance(2.0)
    assert node.timers() == []


def request(count: int) -> bytes:
    body = b";".join([b"ping"] * count)
    return b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)


def test_all_requests_of_a_connection_count_together(node: MemoryNode) -> None:
    connection = Connection(node, node.site)
    connection.deliver(request(RATE))
    assert connection.taken().count(b"pong") == RATE
    connection.deliver(request(RATE) + request(10))
    node.clock.advance(0.9)
    assert connection.taken() == b""
    node.clock.advance(0.3)
    assert connection.taken().count(b"pong") == RATE + 10
    # Each connection has its own rate limit.
    other = Connection(node, node.site)
    other.deliver(request(RATE))
    assert other.taken().count(b"pong") == RATE


def test_commands_that_have_run_take_no_input_memory_while_the_client_is_slowed(
    node: MemoryNode,
) -> None:
    client = node.tcp()
    memory = client.protocol.factory.policy.input_memory
    client.protocol.pauseProducing()
    client.protocol.dataReceived(b"ping\n" * 50 * RATE)
    assert memory.total > 0
    client.protocol.resumeProducing()
    node.settle()
    assert client.taken().count(b"pong") == 50 * RATE
    assert client.transport.producerState == "paused"
    assert memory.total == 0
