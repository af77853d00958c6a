"""Opens a blocking TCP connection to a host that may have several addresses.

``socket.create_connection`` waits for the whole timeout of one address before it tries the next,
and reports only the last error. Here the attempts overlap, as in Happy Eyeballs (RFC 8305), so a
name works even if its IPv6 or its IPv4 packets are dropped.
"""

import os
import socket
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final
lazy import asyncio

lazy from aiohappyeyeballs import start_connection

if TYPE_CHECKING:
    from aiohappyeyeballs import AddrInfoType

ATTEMPT_DELAY: Final = 0.25
"""The seconds without a response after which the next address is tried too."""


def open_socket(host: str, port: int, timeout: float) -> socket.socket:
    """Return a socket that is connected to the first address of a host that accepts. The calling
    thread must not be running an event loop of asyncio.

    :param timeout: the seconds that connecting, and each later call of the socket, may take.
    :raise OSError: if no address accepts. If their errors differ, its message lists them.
    """
    addresses = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    if len(addresses) == 1:
        family, kind, protocol, _, address = addresses[0]
        with socket.socket(family, kind, protocol) as attempt:
            attempt.settimeout(timeout)
            attempt.connect(address)
            return attempt.dup()
    connected = _race(addresses, timeout)
    connected.settimeout(timeout)
    return connected


def _race(addresses: Sequence[AddrInfoType], timeout: float) -> socket.socket:
    connecting = start_connection(addresses, happy_eyeballs_delay=ATTEMPT_DELAY)
    try:
        return asyncio.run(asyncio.wait_for(connecting, timeout))
    except TimeoutError:
        raise TimeoutError("timed out") from None
    except OSError as error:
        if error.errno is None:
            raise
        # The text of asyncio is "Connect call failed", whatever the reason.
        raise OSError(error.errno, os.strerror(error.errno)) from None
