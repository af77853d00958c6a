"""A node listens on each address of a name, and shares a port between IPv4 and IPv6."""

import socket
from typing import Any

import pytest

from nuntwist.base.addresses import parse_listeners
from nuntwist.config import make_config
from nuntwist.net import bind_addresses
from nuntwist.net.bind_addresses import ResolvedEndpoints, resolve_endpoints

NAMES = {
    "six": ["fd00::1"],
    "both": ["fd00::1", "10.0.0.1", "10.0.0.1"],
    "half": ["fd00::9", "10.0.0.1"],
    "foreign": ["fd00::9"],
}
OWN_ADDRESSES = {"fd00::1", "10.0.0.1"}


@pytest.fixture(autouse=True)
def _machine(monkeypatch: pytest.MonkeyPatch) -> None:
    def look_up(name: str, *_: object, **__: object) -> list[Any]:
        if name not in NAMES:
            raise socket.gaierror
        return [(0, 0, 0, "", (host, 0)) for host in NAMES[name]]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.setattr(bind_addresses, "_can_bind", OWN_ADDRESSES.__contains__)


def resolved(addresses: str) -> ResolvedEndpoints:
    settings = {"NUN_USER": "ann", "NUN_PWD": "secret", "NUN_TRUSTED_PROXIES": "10.0.0.2"}
    return resolve_endpoints(make_config({}, settings | {"NUN_HTTP_ADDR": addresses}))


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("six:80", "[fd00::1]:80"),
        ("both:80", "10.0.0.1:80,[fd00::1]:80"),
        ("both:0", "10.0.0.1:0"),
        ("both:80,[fd00::1]:80,six:80", "10.0.0.1:80,[fd00::1]:80"),
        ("half:80", "10.0.0.1:80"),
        ("foreign:80", "[fd00::9]:80"),
        ("unknown:80,unix:/run/six", "unknown:80,unix:/run/six"),
        ("haproxy:ssl:1:interface=six:certKey=c", r"haproxy:ssl:1:interface=fd00\:\:1:certKey=c"),
    ],
)
def test_a_name_stands_for_its_addresses_on_this_machine(given: str, expected: str) -> None:
    assert resolved(given).http == parse_listeners(expected)


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("[::]:80", [False]),
        ("0.0.0.0:80,[::]:80", [False, True]),
        ("tcp6:80,ssl:80", [True, False]),
        ("0.0.0.0:81,[::]:80", [False, False]),
        ("0.0.0.0:0,[::]:0", [False, False]),
    ],
)
def test_the_ipv6_wildcard_leaves_ipv4_only_to_a_listener_on_its_port(
    given: str, expected: list[bool]
) -> None:
    endpoints = resolved(given)
    assert [endpoints.is_ipv6_only(endpoint) for endpoint in endpoints.http] == expected
