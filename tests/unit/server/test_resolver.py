"""A node does not dial an address to which it has no route."""

import socket

import pytest

from nuntwist.server import resolver

IPV4 = (socket.AF_INET, 0, 0, "", ("10.0.0.1", 1))
IPV6 = (socket.AF_INET6, 0, 0, "", ("fd00::1", 1))


@pytest.mark.parametrize(("found", "expected"), [([IPV4, IPV6], [IPV4]), ([IPV6], [IPV6])])
def test_an_address_without_a_route_is_kept_only_if_there_is_no_other(
    monkeypatch: pytest.MonkeyPatch, found: list[object], expected: list[object]
) -> None:
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: found)
    monkeypatch.setattr(resolver, "_has_route", lambda family, _: family == socket.AF_INET)
    assert resolver.routable_addresses("a.example", 1) == expected
