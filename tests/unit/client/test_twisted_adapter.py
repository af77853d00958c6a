"""The connections of the client for Twisted, on a reactor in memory."""

import time
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.base import ReactorBase
from twisted.internet.defer import CancelledError
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.logger import capturedLogs

from nuntwist.client import twisted as for_twisted
from nuntwist.client.health import SLOW_OPEN_SECONDS
from nuntwist.client.settings import ConnectionSettings


def test_a_health_check_closes_its_connection_after_the_response(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # This reactor cannot resolve host names.
    monkeypatch.setattr(for_twisted, "ShuffledEndpoint", TCP4ClientEndpoint)
    reactor = MemoryReactorClock()
    urls = ["http://127.0.0.1:1", "http://127.0.0.1:2"]
    connecting = for_twisted.connect(urls, "board", token="tok", reactor=reactor)
    reactor.advance(SLOW_OPEN_SECONDS)
    _, _, factory, *_ = reactor.tcpClients[1]
    check, transport = factory.buildProtocol(None), Mock()
    check.makeConnection(transport)
    assert transport.write.call_args.args[0].startswith(b"HEAD /healthz ")
    check.dataReceived(b"HTTP/1.1 200 OK\r\n")
    transport.abortConnection.assert_not_called()
    check.dataReceived(b"\r\n")
    transport.abortConnection.assert_called_once()
    connecting.addErrback(lambda failure: failure.trap(CancelledError)).cancel()


def test_only_a_simulated_reactor_provides_the_steady_clock(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(time, "monotonic", lambda: 7.0)
    settings = ConnectionSettings("http://127.0.0.1:1", "board")
    real = Mock(spec=ReactorBase, seconds=lambda: 1_800_000_000.0)
    assert for_twisted.new_connection(settings, real).seconds() == 7.0
    assert for_twisted.new_connection(settings, MemoryReactorClock()).seconds() == 0.0


class Members:
    """A resolver for which each name has two IPv6 addresses, and then an IPv4 address."""

    def resolveHostName(self, receiver: Any, name: str, portNumber: int) -> None:
        receiver.resolutionBegan(None)
        receiver.addressResolved(IPv6Address("TCP", "fd00::1", portNumber))
        receiver.addressResolved(IPv6Address("TCP", "fd00::2", portNumber))
        receiver.addressResolved(IPv4Address("TCP", "10.0.0.1", portNumber))
        receiver.resolutionComplete()


def test_the_addresses_of_a_name_are_shuffled_within_the_preferred_family() -> None:
    orders = set()
    for _ in range(40):
        reactor: Any = MemoryReactorClock()
        reactor.nameResolver = Members()
        for_twisted.new_connection(ConnectionSettings("http://db:1", "board"), reactor).start()
        reactor.pump([0.4, 0.4])
        orders.add(tuple(host for host, *_ in reactor.tcpClients))
    assert orders == {("fd00::1", "fd00::2", "10.0.0.1"), ("fd00::2", "fd00::1", "10.0.0.1")}


def test_an_attempt_logs_nothing_and_needs_no_tcp_options(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(for_twisted, "ShuffledEndpoint", TCP4ClientEndpoint)
    reactor = MemoryReactorClock()
    transport = StringTransport()
    with capturedLogs() as events:
        for_twisted.new_connection(ConnectionSettings("http://db:1", "board"), reactor).start()
        _, _, factory, *_ = reactor.tcpClients[0]
        factory.doStart()
        factory.buildProtocol(None).makeConnection(transport)
    assert transport.value().startswith(b"GET /v1/ws?database=board HTTP/1.1\r\n")
    assert list(events) == []
