"""Tells systemd that the service is ready or stops (``Type=notify``).

The variable ``NOTIFY_SOCKET`` holds the name of a datagram socket; a name that begins with ``@`` is
an abstract one, without a file. Without the variable nothing is sent.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping
from typing import Final

from twisted.logger import Logger

VARIABLE: Final = "NOTIFY_SOCKET"
READY: Final = b"READY=1"
STOPPING: Final = b"STOPPING=1"

_logger = Logger()


def notify(state: bytes, environment: Mapping[str, str]) -> None:
    """Notify systemd, if it has started this process.

    :param state: lines such as ``READY`` or ``STOPPING``.
    :param environment: as ``os.environ``.
    """
    name = environment.get(VARIABLE)
    if not name:
        return
    address = "\0" + name[1:] if name.startswith("@") else name
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            # Do not block the reactor if systemd is not reading the socket.
            manager.setblocking(False)
            manager.sendto(state, address)
    except OSError as error:
        _logger.warn(
            "{state} could not be sent to systemd, which may stop this service: {error}",
            state=state.decode(),
            error=str(error),
        )
