"""How a stopping node disconnects its clients, and how long it waits for them."""

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import Logger

from nuntwist.config import NodeConfig
from nuntwist.core.sessions import lifecycle
from nuntwist.core.sessions.input import Reason
from nuntwist.server.client_ports import ClientPorts
from nuntwist.testing import UPGRADE, Connection, MemoryNode

CLOSE_FRAME = "<opcode 8>"
PING = b"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: 4\r\n\r\nping"


@pytest.fixture
def node() -> MemoryNode:
    return MemoryNode()


@pytest.fixture
def ports(node: MemoryNode) -> ClientPorts:
    ports = ClientPorts(
        NodeConfig(user="admin", password="a long password"),
        node.core,
        node.policy,
        handlers=(),
        accept_peer=None,
        why_not_ready=lambda: None,
        reactor=MemoryReactorClock(),
        clock=node.clock,
        logger=Logger(),
    )
    node.lines = ports._tcp
    node.frames = ports._websocket
    node.site = ports._http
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

    node.core.pipeline.session_manager.closed_listeners.append(note_end)
    stop(node, ports)
    assert crowd[-1].transport.producerState == "paused"
    session.input.unblock(Reason.CALL)
    node.core.pipeline.scheduler.enqueue(session)
    node.settle()
    assert busy.received() == ["pong\n", "ok \n", CLOSE_FRAME]
    assert open_at_the_end[0] > len(crowd) / 2
    assert [client.received() for client in crowd] == [[CLOSE_FRAME]] * len(crowd)


def test_a_stopping_node_refuses_a_late_handshake(node: MemoryNode, ports: ClientPorts) -> None:
    stop(node, ports)
    assert node.ws().handshake.startswith(b"HTTP/1.1 503 ")
    assert node.core.counters.connections == 0


@pytest.mark.parametrize("sent", [b"", PING], ids=["unused", "used"])
def test_an_idle_http_connection_is_closed_at_once(
    node: MemoryNode, ports: ClientPorts, sent: bytes
) -> None:
    client = Connection(node, node.site)
    client.deliver(sent)
    stopped = stop(node, ports)
    node.clock.advance(0.1)
    assert client.closed
    assert stopped.called


@pytest.mark.parametrize("cut", [3, 20, -2], ids=["request line", "headers", "body"])
def test_an_arriving_http_request_is_answered_but_not_the_next_one(
    node: MemoryNode, ports: ClientPorts, cut: int
) -> None:
    client = Connection(node, node.site)
    client.deliver(PING[:cut])
    stopped = stop(node, ports)
    node.clock.advance(1.5)
    assert not stopped.called
    client.deliver(PING[cut:] + PING)
    node.clock.advance(0.1)
    response = client.taken()
    assert response.count(b"pong") == 1
    assert b"Connection: close" in response
    assert stopped.called


def test_an_http_request_that_stays_incomplete_is_refused(
    node: MemoryNode, ports: ClientPorts
) -> None:
    client = Connection(node, node.site)
    client.deliver(PING[:-2])
    stopped = stop(node, ports)
    node.clock.advance(2.1)
    assert client.taken().startswith(b"HTTP/1.1 503 ")
    assert stopped.called


def test_an_event_stream_that_begins_during_a_stop_is_ended(
    node: MemoryNode, ports: ClientPorts
) -> None:
    node.admin("create-db d t").close()
    client = Connection(node, node.site)
    client.deliver(b"GET /v1/db/d/events?watch=k HTTP/1.1\r\nHost: test\r\n")
    stopped = stop(node, ports)
    client.deliver(b"Authorization: Bearer t\r\n\r\n")
    node.clock.advance(0.1)
    assert client.taken().startswith(b"HTTP/1.1 200 ")
    assert stopped.called


def test_the_http_port_forgets_a_connection_that_becomes_a_websocket(
    node: MemoryNode, ports: ClientPorts
) -> None:
    client = Connection(node, node.site)
    client.deliver(UPGRADE % b"/v1/ws")
    assert client.taken().startswith(b"HTTP/1.1 101 ")
    assert not node.site.connections
