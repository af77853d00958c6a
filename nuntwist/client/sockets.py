"""Opens a TCP connection with asyncio to a host that may have several addresses.

The attempts overlap, as in Happy Eyeballs (RFC 8305), so a name works even if its IPv6 or its IPv4
packets are dropped. asyncio has an option for this, but uvloop lacks it.

The addresses are shuffled. They may belong to the members of a replica set, and a frozen member
still accepts connections, so a fixed order would lead every attempt to that member. The
family that the system prefers stays first.
"""

import asyncio
import random
import socket
from typing import Final

from aiohappyeyeballs import AddrInfoType, start_connection

from nuntwist.client.forks import track_socket

ATTEMPT_DELAY: Final = 0.25
"""The seconds without a response after which the next address is tried too."""


async def open_socket(host: str, port: int) -> socket.socket:
    """Return a socket that is connected to the first address of a host that accepts.

    :raise OSError: if no address accepts.
    """
    # asyncio sets TCP_NODELAY only on a socket that names its protocol.
    tcp = {"type": socket.SOCK_STREAM, "proto": socket.IPPROTO_TCP}
    try:
        # An IP address need not wait for a free thread.
        addresses = socket.getaddrinfo(host, port, flags=socket.AI_NUMERICHOST, **tcp)
    except socket.gaierror:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, **tcp)
        addresses = random.SystemRandom().sample(found, len(found))
        addresses.sort(key=lambda address: address[0] != found[0][0])
    return await start_connection(
        addresses, happy_eyeballs_delay=ATTEMPT_DELAY, socket_factory=_new_socket
    )


def _new_socket(address: AddrInfoType) -> socket.socket:
    family, kind, protocol, *_ = address
    created = socket.socket(family, kind, protocol)
    track_socket(created)
    return created
