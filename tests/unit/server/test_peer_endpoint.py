"""The IP addresses that a node dials for the address of another node."""

from typing import Any

import pytest
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.protocol import Factory
from twisted.internet.testing import MemoryReactorClock

from nuntwist.base.addresses import parse_peer
from nuntwist.server.peer_endpoint import peer_endpoint


class BothFamilies:
    """A resolver for which each name has an IPv6 and an IPv4 address."""

    def resolveHostName(self, receiver: Any, name: str, portNumber: int) -> None:
        receiver.addressResolved(IPv6Address("TCP", "fd00::1", portNumber))
        receiver.addressResolved(IPv4Address("TCP", "10.0.0.1", portNumber))
        receiver.resolutionComplete()


@pytest.mark.parametrize(
    ("address", "hosts"),
    [
        ("a.example:3014", ["fd00::1", "10.0.0.1"]),
        ("app_node_1:3014", ["fd00::1", "10.0.0.1"]),
        ("tls:a.example:3014", ["fd00::1", "10.0.0.1"]),
        ("[fd00::2]:3014", ["fd00::2"]),
        ("tls:[fd00::2]:3014", ["fd00::2"]),
    ],
)
def test_each_address_is_dialled_while_the_others_are_silent(
    address: str, hosts: list[str]
) -> None:
    reactor: Any = MemoryReactorClock()
    reactor.nameResolver = BothFamilies()
    peer_endpoint(reactor, parse_peer(address), 2).connect(Factory())
    reactor.advance(1)
    dialled = [(host, port, timeout) for host, port, _, timeout, _ in reactor.tcpClients]
    assert dialled == [(host, 3014, 2) for host in hosts]
