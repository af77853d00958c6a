"""Decides on which IP addresses a node listens.

A socket has one address, so an endpoint that names a host becomes one endpoint for each address of
that host. Names are looked up once, at the start, and workers are given the result.

A socket on ``[::]`` accepts IPv4 too, and therefore conflicts with an IPv4 socket on the same port.
It is restricted to IPv6 only if there is such a socket.
"""

import re
import socket
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from nuntwist.base.addresses import PROXIED, ip_address, quote, split_endpoint
from nuntwist.config import NodeConfig

_DEFAULT_INTERFACES = {"tcp": "0.0.0.0", "ssl": "0.0.0.0", "tcp6": "::"}


@dataclass(frozen=True, slots=True)
class ResolvedEndpoints:
    """The listening endpoints of a node, with IP addresses in place of host names."""

    tcp: tuple[str, ...]
    websocket: tuple[str, ...]
    http: tuple[str, ...]
    metrics: tuple[str, ...]

    def __iter__(self) -> Iterator[str]:
        return iter((*self.tcp, *self.websocket, *self.http, *self.metrics))

    def is_ipv6_only(self, endpoint: str) -> bool:
        """Whether an endpoint is on ``[::]``, and must leave IPv4 to another one on its port."""
        host, port = _interface_and_port(endpoint)
        if host != "::" or port == "0":
            return False
        others = map(_interface_and_port, self)
        return any(number == port and ":" not in other for other, number in others)


def resolve_endpoints(config: NodeConfig) -> ResolvedEndpoints:
    """Look up the host names in the listening endpoints. This blocks."""
    return ResolvedEndpoints(
        tcp=_resolve(config.tcp_endpoints),
        websocket=_resolve(config.websocket_endpoints),
        http=_resolve(config.http_endpoints),
        metrics=_resolve(config.metrics_endpoints),
    )


def _resolve(endpoints: Sequence[str]) -> tuple[str, ...]:
    taken = set(map(_interface_and_port, endpoints))
    resolved = []
    for endpoint in endpoints:
        name, port = _interface_and_port(endpoint)
        hosts = _addresses_of(name) if name and ip_address(name) is None else []
        if not hosts:
            # An unknown name is reported when the node tries to listen on it.
            resolved.append(endpoint)
        elif port == "0":
            # Each further socket would get another port.
            resolved.append(_with_interface(endpoint, hosts[0]))
        else:
            free = [host for host in hosts if (host, port) not in taken]
            taken.update((host, port) for host in free)
            resolved += [_with_interface(endpoint, host) for host in free]
    return tuple(resolved)


def _interface_and_port(endpoint: str) -> tuple[str, str]:
    """Return the interface and the port of a TCP or TLS endpoint; empty texts for any other."""
    arguments, named = split_endpoint(endpoint.removeprefix(PROXIED))
    default = _DEFAULT_INTERFACES.get(arguments[0])
    if default is None:
        return "", ""
    port = arguments[1] if len(arguments) > 1 else named.get("port", "")
    return named.get("interface") or default, port


def _with_interface(endpoint: str, host: str) -> str:
    return re.sub(r"(?<!\\):interface=[^:]*", lambda _: f":interface={quote(host)}", endpoint)


def _addresses_of(name: str) -> list[str]:
    """Return the addresses of a name that this machine has, with those of IPv4 first.

    ``localhost`` often has ``::1`` even where IPv6 is turned off. If the machine has none of the
    addresses, the first one is returned, so that listening fails with the reason.
    """
    try:
        found = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        return []
    hosts = list(dict.fromkeys(str(address[0]) for *_, address in found))
    hosts.sort(key=lambda host: ":" in host)
    return [host for host in hosts if _can_bind(host)] or hosts[:1]


def _can_bind(host: str) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
    except OSError:
        return False
    return True
