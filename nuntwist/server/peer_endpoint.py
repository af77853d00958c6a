"""Turns the address of another node into the endpoint that connects to it."""

from pathlib import Path
from typing import Any

from twisted.internet.endpoints import HostnameEndpoint, clientFromString, wrapClientTLS
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.internet.ssl import PrivateCertificate, optionsForClientTLS, trustRootFromCertificates

from nuntwist.base.addresses import client_endpoint, ip_address, split_endpoint
from nuntwist.client.name_endpoint import NameEndpoint
from nuntwist.errors import reason_of
from nuntwist.net.tls import ENDPOINT_ERRORS, read_authorities, read_certificates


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
        if "certificate" in named and (chain := read_certificates(named["certificate"])[1:]):
            return _endpoint_with_chain(reactor, arguments[1], int(arguments[2]), named, chain)
    except ENDPOINT_ERRORS as reason:
        raise ValueError(reason_of(reason) or "trustRoots is no directory") from None
    return endpoint


def _endpoint_with_chain(
    reactor: Any, host: str, port: int, named: dict[str, str], chain: list[Any]
) -> IStreamClientEndpoint:
    """Build a valid ``tls:`` endpoint as Twisted does, but send the intermediate certificates."""
    files = (named["certificate"], named.get("privateKey", named["certificate"]))
    identity = PrivateCertificate.loadPEM(b"\n".join(Path(file).read_bytes() for file in files))
    trusted = None
    if "trustRoots" in named:
        trusted = trustRootFromCertificates(read_authorities(named["trustRoots"]))
    extra = {"extraCertChain": chain}
    options = optionsForClientTLS(host, trusted, identity, extraCertificateOptions=extra)
    if "endpoint" in named:
        return wrapClientTLS(options, clientFromString(reactor, named["endpoint"]))
    source = (named["bindAddress"], 0) if "bindAddress" in named else None
    below = HostnameEndpoint(reactor, host, port, int(named["timeout"]), source)
    return wrapClientTLS(options, below)
