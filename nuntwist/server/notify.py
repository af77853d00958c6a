"""Notifies the process that has started a node: systemd, ``nun-db dev`` or a pytest fixture.

For systemd (``Type=notify``), the variable ``NOTIFY_SOCKET`` holds the name of a datagram socket; a
name that begins with ``@`` is an abstract one, without a file. Without the variable nothing is
sent. The others pass an inherited socket; see :mod:`nuntwist.client.child_node`.
"""

import json
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from twisted.logger import Logger

VARIABLE: Final = "NOTIFY_SOCKET"
READY: Final = b"READY=1"
STOPPING: Final = b"STOPPING=1"
WATCHDOG: Final = b"WATCHDOG=1"

_logger = Logger()
_parent: socket.socket | None = None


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


def set_parent_socket(descriptor: int) -> None:
    """Adopt the socket that the parent process has passed for the readiness notification. Call this
    before loading an application, so that its subprocesses do not inherit the socket."""
    global _parent
    _parent = socket.socket(fileno=descriptor)
    _parent.set_inheritable(False)


def notify_parent(http_addresses: Sequence[str]) -> None:
    """Report that the node is ready, if the parent process has passed a socket for that."""
    if _parent is not None:
        # Ignore errors, because the parent may have stopped waiting and closed its end.
        with _parent, suppress(OSError):
            _parent.send(json.dumps({"http": http_addresses}).encode())
