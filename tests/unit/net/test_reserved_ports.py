"""A low port is bound early, and only on the interface that its endpoint names."""

import socket
from typing import Any
from unittest.mock import MagicMock

import pytest
from twisted.internet.protocol import Factory
from twisted.internet.testing import MemoryReactor

from nuntwist.net.reserved_ports import ReservedPort


@pytest.fixture
def bound(monkeypatch: pytest.MonkeyPatch) -> list[tuple[Any, ...]]:
    """Record the family, host and port of each bind. This needs neither root nor IPv6."""
    calls: list[tuple[Any, ...]] = []

    def fake_socket(family: int) -> MagicMock:
        fake = MagicMock()
        fake.__enter__.return_value = fake
        fake.bind = lambda address: calls.append((family, *address[:2]))
        return fake

    monkeypatch.setattr(socket, "socket", fake_socket)
    return calls


@pytest.mark.parametrize(
    ("endpoint", "family", "host"),
    [
        ("tcp:80:interface=127.0.0.1", socket.AF_INET, "127.0.0.1"),
        ("tcp:80", socket.AF_INET, "0.0.0.0"),
        (r"tcp:80:interface=\:\:1", socket.AF_INET6, "::1"),
        (r"tcp6:80:interface=\:\:1", socket.AF_INET6, "::1"),
        ("tcp6:80", socket.AF_INET6, "::"),
    ],
)
def test_a_low_port_is_bound_only_on_its_interface(
    bound: list[tuple[Any, ...]], endpoint: str, family: int, host: str
) -> None:
    ReservedPort(endpoint)
    assert bound == [(family, host, 80)]


def test_a_low_port_can_leave_ipv4_to_another_socket(monkeypatch: pytest.MonkeyPatch) -> None:
    opened = MagicMock()
    monkeypatch.setattr(socket, "socket", opened)
    ReservedPort("tcp6:80", ipv6_only=True)
    reserved = opened.return_value.__enter__.return_value
    reserved.setsockopt.assert_any_call(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)


def test_only_ports_that_need_root_are_bound_early(bound: list[tuple[Any, ...]]) -> None:
    for port in (0, 1, 1023, 1024):
        ReservedPort(f"tcp:{port}")
    assert [port for _family, _host, port in bound] == [1, 1023]


def test_a_high_port_listens_later_and_only_on_its_interface() -> None:
    reactor = MemoryReactor()
    factory = Factory()
    ReservedPort("tcp:3014:interface=127.0.0.1:backlog=7").listen(reactor, factory)
    assert reactor.tcpServers == [(3014, factory, 7, "127.0.0.1")]
