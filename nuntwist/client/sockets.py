"""Opens a TCP connection with asyncio to a host that may have several addresses.

The attempts overlap, as in Happy Eyeballs (RFC 8305), so a name works even if its IPv6 or its IPv4
packets are dropped. asyncio has an option for this, but uvloop lacks it.
"""

from __future__ import annotations

import asyncio
import socket
from typing import Any, Final

ATTEMPT_DELAY: Final = 0.25
"""The seconds without a response after which the next address is tried too."""


async def open_socket(host: str, port: int) -> socket.socket:
    """Return a socket that is connected to the first address of a host that accepts.

    :raise OSError: if no address accepts. A refusal is preferred to the other errors, because it
        comes from the host itself.
    """
    untried = await _look_up(host, port)
    pending: set[asyncio.Task[socket.socket]] = set()
    errors: list[OSError] = []
    try:
        while untried or pending:
            if untried:
                pending.add(asyncio.create_task(_connect(untried.pop(0))))
            delay = ATTEMPT_DELAY if untried else None
            done, _ = await asyncio.wait(pending, timeout=delay, return_when="FIRST_COMPLETED")
            for attempt in done:
                pending.remove(attempt)
                try:
                    return attempt.result()
                except OSError as error:
                    errors.append(error)
    finally:
        for attempt in pending:
            attempt.cancel()
            attempt.add_done_callback(_discard)
    raise next((error for error in errors if isinstance(error, ConnectionRefusedError)), errors[0])


async def _look_up(host: str, port: int) -> list[Any]:
    try:
        # An IP address need not wait for a free thread.
        return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        return await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)


async def _connect(found: Any) -> socket.socket:
    family, kind, _, _, address = found
    # asyncio sets TCP_NODELAY only on a socket that names its protocol.
    attempt = socket.socket(family, kind, socket.IPPROTO_TCP)
    try:
        attempt.setblocking(False)
        await asyncio.get_running_loop().sock_connect(attempt, address)
    except BaseException:
        attempt.close()
        raise
    return attempt


def _discard(attempt: asyncio.Task[socket.socket]) -> None:
    if not attempt.cancelled() and attempt.exception() is None:
        attempt.result().close()
