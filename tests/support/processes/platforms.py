"""Skip markers for tests that need Linux features, and helpers for the limit on open files, which
is lower on macOS."""

import contextlib
import os
import resource
import socket
import sys

import pytest

OPEN_FILES = 10_240
"""The limit of open files that the integration tests ask for. macOS may refuse a higher one."""

needs_proc = pytest.mark.skipif(
    sys.platform != "linux" or not os.path.exists("/proc/self/fd"), reason="needs /proc of Linux"
)
needs_full_device = pytest.mark.skipif(
    not os.path.exists("/dev/full"), reason="needs /dev/full of Linux"
)
needs_tcp_options = pytest.mark.skipif(
    not (hasattr(socket, "TCP_KEEPIDLE") and hasattr(socket, "TCP_USER_TIMEOUT")),
    reason="needs TCP_KEEPIDLE and TCP_USER_TIMEOUT of Linux",
)


def raise_file_limit() -> None:
    """Raise the soft limit of open files to ``OPEN_FILES``, as far as the hard limit allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES if hard == resource.RLIM_INFINITY else min(OPEN_FILES, hard)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def need_files(count: int) -> None:
    """Skip the running test if this process may not open ``count`` files."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != resource.RLIM_INFINITY and soft < count:
        pytest.skip(f"needs {count} open files, and the hard limit is {soft} (ulimit -Hn)")
