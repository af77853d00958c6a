"""Opens a blocking TCP connection to a host that may have several addresses.

``socket.create_connection`` waits for the whole timeout of one address before it tries the next,
and reports only the last error. Here the attempts overlap, as in Happy Eyeballs (RFC 8305), so a
name works even if its IPv6 or its IPv4 packets are dropped.
"""

from __future__ import annotations

import errno
import os
import selectors
import socket
import time
from contextlib import ExitStack
from typing import Final, cast

ATTEMPT_DELAY: Final = 0.25
"""The seconds without a response after which the next address is tried too."""


def open_socket(host: str, port: int, timeout: float) -> socket.socket:
    """Return a socket that is connected to the first address of a host that accepts.

    :param timeout: the seconds that connecting, and each later call of the socket, may take.
    :raise OSError: if no address accepts. A refusal is preferred to the other errors, because it
        comes from the host itself.
    """
    untried = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    deadline = time.monotonic() + timeout
    errors: list[OSError] = []
    with selectors.DefaultSelector() as pending, ExitStack() as sockets:
        while untried or pending.get_map():
            if untried:
                family, kind, protocol, _, address = untried.pop(0)
                try:
                    attempt = sockets.enter_context(socket.socket(family, kind, protocol))
                    attempt.setblocking(False)
                    _check(attempt.connect_ex(address))
                except OSError as error:
                    errors.append(error)
                    continue
                pending.register(attempt, selectors.EVENT_WRITE)
            remaining = deadline - time.monotonic()
            if remaining <= 0:
                errors.insert(0, TimeoutError("timed out"))
                break
            for key, _ in pending.select(min(remaining, ATTEMPT_DELAY)):
                attempt = cast(socket.socket, pending.unregister(key.fileobj).fileobj)
                try:
                    _check(attempt.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))
                except OSError as error:
                    errors.append(error)
                else:
                    attempt.settimeout(timeout)
                    return attempt.dup()
    raise next((error for error in errors if isinstance(error, ConnectionRefusedError)), errors[0])


def _check(code: int) -> None:
    if code not in (0, errno.EINPROGRESS):
        raise OSError(code, os.strerror(code))
