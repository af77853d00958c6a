"""Chooses the address at which the other instances reach this one.

All instances have the same environment, so it cannot name their addresses. But they all reach
PostgreSQL, so the address from which each does so is very likely on a network that they share.
"""

import socket
from dataclasses import dataclass
from typing import override

from nuntwist.base.addresses import host_and_port, ip_address, join_address
from nuntwist.config import NodeConfig
from nuntwist.errors import StartError
from nuntwist.server.replicas import peer_factory
from nuntwist.server.service import DatabaseService
from nuntwist.server.service_parts import ServicePart

_REMEDY = (
    "Set NUN_TCP_ADDR to the address on which this instance listens for the others, and"
    " NUN_EXTERNAL_ADDR to the one at which they reach it."
)


@dataclass
class PeerPort(ServicePart):
    """Accepts the other instances on the socket of :func:`open_peer_port`, if there is one."""

    _service: DatabaseService
    _socket: socket.socket | None

    @override
    def opened(self) -> None:
        service = self._service
        if self._socket is None or service.replicas.accept_peer is None:
            return
        factory = peer_factory(service.replicas.accept_peer)
        with self._socket as listener:
            port = service.reactor.adoptStreamPort(listener.fileno(), listener.family, factory)
        service.closing.callback(port.stopListening)
        address = service.config.external_address
        service.logger.info("listening for other instances on {address}", address=address)


def open_peer_port(local_host: str | None) -> tuple[socket.socket, str]:
    """Listen on a free port, and return the socket and its address.

    :param local_host: the address from which PostgreSQL is reached; None for a Unix socket.
    :raise StartError: if that address is not private, or cannot be listened on.
    """
    host = _private(local_host)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        listener = socket.create_server((host, 0), family=family)
    except OSError as error:
        raise StartError(f"Cannot listen on {host}: {error.strerror}. {_REMEDY}") from None
    listener.setblocking(False)
    return listener, join_address(host, listener.getsockname()[1])


def external_address(config: NodeConfig, local_host: str | None) -> str:
    """Return the address of an instance that has ``NUN_TCP_ADDR``, which may name all interfaces.

    :raise StartError: if no address can be derived.
    """
    host, _, port = config.node_address.rpartition(":")
    if config.external_address:
        return config.external_address
    if port in ("", "0"):
        raise StartError(f"NUN_TCP_ADDR names no interface and port for the instances. {_REMEDY}")
    if host not in ("0.0.0.0", "[::]"):
        return config.node_address
    private_host = _private(local_host)
    has_ipv6 = f"[::]:{port}" in map(host_and_port, config.tcp_endpoints)
    if ":" in private_host and not has_ipv6:
        raise StartError(f"NUN_TCP_ADDR does not include the address {private_host}. {_REMEDY}")
    return join_address(private_host, port)


def _private(local_host: str | None) -> str:
    address = None if local_host is None else ip_address(local_host)
    if address is None or address.is_global:
        way = "through a Unix socket" if address is None else f"from the public address {address}"
        raise StartError(
            f"This instance reaches PostgreSQL {way}, so it knows no private address of its own."
            f" {_REMEDY}"
        )
    return str(address)
