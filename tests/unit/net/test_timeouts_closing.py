"""The timeout queue, and closing connections whose clients do not cooperate."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.abstract import FileDescriptor
from twisted.internet.error import ConnectionLost
from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure

from nuntwist.core.protocol.calls.call import DeclaredOperation
from nuntwist.core.sessions.input import Reason
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.net.timeouts import CLOSING_SECONDS, EXPIRED_AT_ONCE, Closing, ConnectionTimeout
from nuntwist.testing import Connection, HeapClock, MemoryNode, MemoryTransport, client_frame

# -- timeouts --


@given(st.lists(st.tuples(st.integers(0, 4), st.booleans(), st.integers(0, 700)), max_size=40))
def test_each_timeout_fires_on_time_and_at_most_a_tenth_late(
    steps: list[tuple[int, bool, int]],
) -> None:
    clock, ended, began = HeapClock(), dict[int, float](), dict[int, float]()
    timeout = ConnectionTimeout(10.0, clock, lambda one: ended.setdefault(one, clock.seconds()))
    for number, begins, hundredths in steps:
        if begins and number not in ended:
            timeout.start(number)
            began[number] = clock.seconds()
        elif number not in ended:
            timeout.cancel(number)
            began.pop(number, None)
        clock.advance(hundredths / 100)
    clock.advance(22.0)
    assert ended.keys() == began.keys()
    assert all(10.0 - 1e-6 <= ended[one] - since <= 11.0 for one, since in began.items())
    assert not clock.getDelayedCalls()


def test_restarted_timeouts_share_a_single_timer() -> None:
    clock = Clock()
    timeout = ConnectionTimeout(60.0, clock, lambda one: timeout.start(one))
    for number in range(20):
        timeout.start(number)
        clock.advance(3)
    for _ in range(20):
        clock.advance(60)
        assert len(clock.getDelayedCalls()) == 1
    timeout.stop()
    timeout.start(1)
    assert clock.getDelayedCalls() == []


def test_simultaneous_timeouts_are_handled_in_batches() -> None:
    clock, ended = Clock(), list[int]()
    # Run the timers by hand. ``Clock`` would run all batches in one call, whereas a real reactor
    # does other work between them.
    checks: list[Callable[[], None]] = []
    held: Any = SimpleNamespace(
        seconds=clock.seconds, callLater=lambda _, check: checks.append(check) or 1
    )
    timeout = ConnectionTimeout(10.0, held, ended.append)
    for number in range(3 * EXPIRED_AT_ONCE):
        timeout.start(number)
    clock.advance(10.0)
    counts = []
    while checks:
        checks.pop()()
        counts.append(len(ended))
    assert counts == [EXPIRED_AT_ONCE, 2 * EXPIRED_AT_ONCE, 3 * EXPIRED_AT_ONCE]


# -- clients that do not read --


class Transport(MemoryTransport):
    """A transport with unsent data in its buffer."""

    dataBuffer, offset = b"x" * 100, 0


def test_a_closing_connection_is_aborted_only_if_its_client_stops_reading() -> None:
    clock, transport, other, notifications = Clock(), Transport(), Transport(), list[str]()
    closing = Closing(clock, notifications.append)
    for one in (transport, other):
        closing.close(one)
        assert one.disconnecting
    for _ in range(int(CLOSING_SECONDS) + 2):
        clock.advance(1)
        other.offset += 1
    assert (transport.aborted, other.aborted) == (True, False)
    assert notifications == ["192.168.1.1:54321"]
    assert len(closing) == 1
    closing.gone(other)
    clock.advance(30)
    assert (other.aborted, clock.getDelayedCalls()) == (False, [])


def test_only_connections_without_unsent_output_are_left_to_the_exit() -> None:
    reactor = MemoryReactorClock()
    closing = Closing(reactor, lambda _: None)
    drained = FileDescriptor(reactor)
    sending = FileDescriptor(reactor)
    for transport in (drained, sending):
        transport.connected = True
        transport.startReading()
        transport.startWriting()
        closing.watch(transport)
    sending.write(b"the last response")
    closing.leave_to_exit()
    assert reactor.getReaders() == reactor.getWriters() == [sending]
    assert len(closing) == 1


def test_a_connection_that_closes_synchronously_is_forgotten() -> None:
    clock, transport, aborted = Clock(), MemoryTransport(), list[str]()
    closing = Closing(clock, aborted.append)
    transport.lose = lambda: closing.gone(transport)
    closing.watch(transport)
    clock.advance(1)
    assert len(closing) == 0
    clock.pump([1] * 30)
    assert aborted == []


def test_stopping_the_policy_cancels_all_timeouts() -> None:
    node = MemoryNode(policy=PolicySettings(handshake=10.0, command=10.0, ping=10.0))
    node.tcp().deliver(b"half")
    node.ws().deliver(client_frame(b"", 8))
    assert node.clock.getDelayedCalls() != []
    node.policy.stop()
    assert [one for one in node.clock.getDelayedCalls() if one not in node.timers()] == []
    node.tcp().deliver(b"half")
    node.clock.advance(30)
    assert node.core.counters.late_commands == 0


# -- cleanup --


def test_an_internal_error_over_http_does_not_leak_a_connection_count() -> None:
    node = MemoryNode()
    node.core.registry.operations["ping"] = DeclaredOperation(lambda client: 1 / 0)
    assert b" 500 " in node.request(b"POST", "ping")[0]
    assert node.core.counters.connections == 0


@pytest.mark.parametrize("kind", ["tcp", "ws"])
@pytest.mark.parametrize("before", [True, False])
def test_a_revoked_client_that_does_not_read_is_disconnected(kind: str, before: bool) -> None:
    node = MemoryNode()
    admin = node.admin(
        "create-db d t", "use-db d t", "create-user ana x", "set-permissions ana r *"
    )
    client: Any = node.tcp() if kind == "tcp" else node.ws()
    client.ask("use-db d ana x")
    backpressure = client.transport.producer
    if before:
        backpressure.pauseProducing()
    else:
        # One of the client's requests is still pending.
        client.protocol.session.input.block(Reason.CALL)
    admin.ask("drop-user ana")
    if not before:
        assert not client.closed
        backpressure.pauseProducing()
    node.settle()
    assert client.closed


def test_a_lost_websocket_releases_its_input_memory() -> None:
    node = MemoryNode()
    client = node.ws()
    whole = client_frame(b"x" * 100_000)
    client.protocol.dataReceived(bytes((whole[0] & 0x7F,)) + whole[1:])
    node.settle()
    assert node.policy.input_memory.total > 0
    # These pings are passed to Autobahn over several turns.
    client.protocol.dataReceived(client_frame(b"", 9) * 40)
    client.protocol.connectionLost(Failure(ConnectionLost()))
    node.settle()
    assert node.policy.input_memory.total == 0


# -- HTTP --


def test_an_empty_line_behind_a_request_begins_no_other() -> None:
    node = MemoryNode(policy=PolicySettings(handshake=10.0))
    connection = Connection(node, node.site)
    post = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\r\nping"
    connection.deliver(post + b"\r\n")
    assert b"pong" in connection.taken()
    node.clock.advance(30)
    assert connection.taken() == b""
    assert not connection.closed
    connection.deliver(post)
    assert b"pong" in connection.taken()


def test_a_response_that_is_read_slowly_is_not_aborted() -> None:
    node = MemoryNode()
    connection = Connection(node, node.site)
    connection.deliver(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\r\nping")
    transport: Any = connection.transport
    transport.lose = lambda: None
    for left in range(100, 0, -1):
        transport.dataBuffer = b"x" * left
        node.clock.advance(10)
        assert not transport.aborted
    node.clock.advance(61)
    assert transport.aborted
