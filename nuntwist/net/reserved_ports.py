"""Does the part of listening that may need root: binding a low port, and reading a TLS key.

twistd gives up root before the node loads its data. A reserved socket is bound but does not listen
yet, so clients are refused, and try another node, until this one can respond.
"""

import socket
from typing import Any, Final

from twisted.internet.defer import Deferred, fail, maybeDeferred
from twisted.internet.protocol import Factory
from twisted.python.failure import Failure

from nuntwist.base.addresses import PROXIED
from nuntwist.net.bind_addresses import ResolvedEndpoints
from nuntwist.net.tls import server_endpoint

PRIVILEGED_PORTS: Final = range(1, 1024)


class ReservedPort:
    """Stands in for the reactor while an endpoint listens, and repeats that call later.

    A failure is kept until :meth:`listen`, so that it is reported like that of any other endpoint.

    :param ipv6_only: whether the socket leaves IPv4 to another one.
    """

    def __init__(self, endpoint: str, ipv6_only: bool = False) -> None:
        self._ipv6_only = ipv6_only
        self._socket: socket.socket | None = None
        self._failures: list[Failure] = []
        self._port = 0
        self._options: dict[str, Any] = {}
        maybeDeferred(self._reserve, endpoint).addErrback(self._failures.append)

    def _reserve(self, endpoint: str) -> Deferred[Any]:
        listening: Deferred[Any] = server_endpoint(self, endpoint).listen(Factory())
        return listening

    def listenTCP(self, port: int, factory: Any, **options: Any) -> None:
        """Record the call, and bind the port if that needs root."""
        self._port = port
        self._options = options
        if port not in PRIVILEGED_PORTS:
            return
        host = options["interface"] or "0.0.0.0"
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        address = socket.getaddrinfo(host, port, family)[0][4]
        with socket.socket(family) as bound:
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if self._ipv6_only:
                bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            bound.bind(address)
            self._socket = bound.dup()

    listenSSL = listenTCP

    def detach(self) -> int | None:
        """Hand over the descriptor of the bound socket, if there is one."""
        return None if self._socket is None else self._socket.detach()

    def listen(self, reactor: Any, factory: Any) -> Deferred[Any]:
        """Repeat the call with a reactor that has the result of :meth:`detach`.

        :return: fires with the port, or fails as the endpoint would have.
        """
        if self._failures:
            return fail(self._failures[0])
        listen = reactor.listenSSL if "contextFactory" in self._options else reactor.listenTCP
        return maybeDeferred(listen, self._port, factory, **self._options)

    def close(self) -> None:
        """Release the socket, unless it was handed over."""
        if self._socket is not None:
            self._socket.close()


def reserve_ports(endpoints: ResolvedEndpoints) -> dict[str, ReservedPort]:
    """Reserve the TCP and TLS endpoints. A unix socket is a file, so the final user creates it."""
    return {
        endpoint: ReservedPort(endpoint.removeprefix(PROXIED), endpoints.is_ipv6_only(endpoint))
        for endpoint in set(endpoints)
        if endpoint.removeprefix(PROXIED).startswith(("tcp:", "tcp6:", "ssl:"))
    }
