"""Runs the DNS look-ups of a node, in threads that its application cannot block."""

import socket
import threading
from functools import partial
from typing import Any, Final

# Twisted has no public name for its default resolver.
from twisted.internet._resolver import GAIResolver
from twisted.python.threadpool import ThreadPool

RESOLVER_THREADS: Final = 10


def resolve_in_own_threads(reactor: Any) -> None:
    """Run DNS look-ups in their own thread pool, because an application can fill the reactor's pool
    with ``deferToThread``."""
    if not isinstance(getattr(reactor, "nameResolver", None), GAIResolver):
        return
    pool: Any = ThreadPool(0, RESOLVER_THREADS, "resolving")
    # Use daemon threads and never stop the pool, because stopping it could hang on a name server
    # that does not respond.
    pool.threadFactory = partial(threading.Thread, daemon=True)
    pool.start()
    reactor.installNameResolver(GAIResolver(reactor, lambda: pool, routable_addresses))


def routable_addresses(*arguments: Any, **named: Any) -> list[Any]:
    """Call ``getaddrinfo``, and omit the addresses without a route, unless none has one.

    Twisted reports the error of the last address that it has tried. On a machine without IPv6,
    "network is unreachable" would otherwise hide that the IPv4 address has refused the connection.
    """
    found = socket.getaddrinfo(*arguments, **named)
    return [entry for entry in found if _has_route(entry[0], entry[4])] or found


def _has_route(family: int, address: Any) -> bool:
    try:
        # Connecting a UDP socket sends no packet.
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect(address)
    except OSError:
        return False
    return True
