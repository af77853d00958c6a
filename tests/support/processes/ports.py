"""Allocates TCP ports for tests that must know a port before a server listens on it."""

import random
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

_LOWEST = 12_000
_HIGHEST = 32_767
"""The highest port to allocate, which is just below Linux's default ephemeral port range."""
_RANGE = Path("/proc/sys/net/ipv4/ip_local_port_range")


def free_ports(count: int) -> list[int]:
    """Return unused TCP ports on the loopback interface.

    The ports are outside the ephemeral range, where an outgoing connection could take one before
    the server listens. A port that a running test process has already allocated is not returned
    again, because its server may start or restart later.
    """
    try:
        highest = min(_HIGHEST, int(_RANGE.read_text().split()[0]) - 1)
    except OSError:
        highest = _HIGHEST
    chosen: list[int] = []
    with ExitStack() as probes:
        while len(chosen) < count:
            port = random.SystemRandom().randint(_LOWEST, highest)
            probe = probes.enter_context(socket.socket())
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            if (mark := _mark(port)) is not None:
                _marks.append(mark)
                chosen.append(port)
    return chosen


@contextmanager
def sole_use(port: int) -> Iterator[None]:
    """Reserve a fixed port for the block, after waiting until no other test holds it."""
    while (mark := _mark(port)) is None:
        time.sleep(0.05)
    with mark:
        yield


_marks: list[socket.socket] = []
"""The sockets that reserve this process's ports. They are released when the process exits."""


def _mark(port: int) -> socket.socket | None:
    """Reserve a port among all test processes. Return the lock socket, or None if it is taken."""
    mark = socket.socket(socket.AF_UNIX)
    if sys.platform == "linux":
        try:
            # An abstract socket has no file, so nothing is left behind if the process dies.
            mark.bind(f"\0nuntwist-test-port-{port}")
        except OSError:
            mark.close()
            return None
    return mark
