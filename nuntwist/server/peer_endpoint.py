"""Turns the address of another node into the endpoint that connects to it."""

from __future__ import annotations

from typing import Any

from twisted.internet.endpoints import clientFromString
from twisted.internet.interfaces import IStreamClientEndpoint

from nuntwist.base.addresses import client_endpoint, ip_address, split_endpoint
from nuntwist.client.name_endpoint import NameEndpoint
from nuntwist.errors import reason_of
from nuntwist.net.tls import ENDPOINT_ERRORS


def peer_endpoint(reactor: Any, address: str, seconds: int) -> IStreamClientEndpoint:
    """The endpoint that connects to the address of a node.

    The certificate files that the address names are read on each call, so renewals take effect.

    :param address: see :func:`nuntwist.base.addresses.client_endpoint`.
    :param seconds: how long an attempt to connect to one IP address may take.
    :raise ValueError: if the address is invalid, or its certificates cannot be used.
    """
    try:
        description = client_endpoint(address, seconds)
        arguments, named = split_endpoint(description)
        if arguments[0] == "tcp" and ip_address(named["host"]) is None:
            # A tcp: endpoint would look up only IPv4 addresses.
            return NameEndpoint(reactor, named["host"], int(named["port"]), seconds)
        endpoint: IStreamClientEndpoint = clientFromString(reactor, description)
    except ENDPOINT_ERRORS as reason:
        raise ValueError(reason_of(reason) or "trustRoots is no directory") from None
    return endpoint
