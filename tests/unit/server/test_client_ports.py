"""How a stopping node disconnects its clients, and how long it waits for them."""

from __future__ import annotations

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import Logger

from nuntwist.config import NodeConfig
from nuntwist.server.client_ports import ClientPorts
from nuntwist.sessions import lifecycle
from nuntwist.sessions.input import Reason
from nuntwist.testing import MemoryNode

CLOSE_FRAME = "<opcode 8>"


@pytest.fixture
def node() -> MemoryNode:
    return MemoryNode()


@pytest.fixture
def ports(node: MemoryNode) -> ClientPorts:
    ports = ClientPorts(
        NodeConfig(user="admin", password="a long password"),
        node.node,
        node.policy,
        accept_peer=None,
        why_not_ready=lambda: None,
        reactor=MemoryReactorClock(),
        clock=node.clock,
        logger=Logger(),
    )
    node.lines = ports._tcp
    node.frames = ports._websocket
    return ports


def stop(node: MemoryNode, ports: ClientPorts, seconds_used: float = 0.0) -> Deferred[None]:
    return Deferred.fromCoroutine(ports.disconnect_clients(node.clock.seconds() - seconds_used))


def test_a_stop_without_clients_does_not_wait(node: MemoryNode, ports: ClientPorts) -> None:
    assert stop(node, ports).called


def test_a_silent_client_delays_a_stop_by_a_second(node: MemoryNode, ports: ClientPorts) -> None:
    client = node.ws()
    stopped = stop(node, ports)
    node.clock.advance(0.9)
    assert client.received() == [CLOSE_FRAME]
    assert not stopped.called
    node.clock.advance(0.2)
    assert stopped.called


@pytest.mark.parametrize(("seconds_used", "wait"), [(0, 5), (5, 3), (60, 1)])
def test_the_wait_for_a_request_is_shorter_if_jobs_have_delayed_the_stop(
    node: MemoryNode, ports: ClientPorts, seconds_used: float, wait: float
) -> None:
    node.tcp().protocol.session.input.block(Reason.CALL)
    stopped = stop(node, ports, seconds_used)
    node.clock.advance(wait - 0.1)
    assert not stopped.called
    node.clock.advance(0.2)
    assert stopped.called


def test_a_running_request_is_answered_before_a_crowd_is_closed(
    node: MemoryNode, ports: ClientPorts, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lifecycle, "CLOSED_AT_ONCE", 2)
    crowd = [node.ws() for _ in range(20)]
    busy = node.ws()
    session = busy.protocol.session
    session.input.block(Reason.CALL)
    busy.send("ping")
    open_at_the_end: list[int] = []

    def note_end(closed: object) -> None:
        if closed is session:
            open_at_the_end.append(len(node.frames.clients))

    node.node.pipeline.connections.closed_listeners.append(note_end)
    stop(node, ports)
    assert crowd[-1].transport.producerState == "paused"
    session.input.unblock(Reason.CALL)
    node.node.pipeline.scheduler.enqueue(session)
    node.settle()
    assert busy.received() == ["pong\n", "ok \n", CLOSE_FRAME]
    assert open_at_the_end[0] > len(crowd) / 2
    assert [client.received() for client in crowd] == [[CLOSE_FRAME]] * len(crowd)


def test_a_stopping_node_refuses_a_late_handshake(node: MemoryNode, ports: ClientPorts) -> None:
    stop(node, ports)
    assert node.ws().handshake.startswith(b"HTTP/1.1 503 ")
    assert node.node.counters.connections == 0
