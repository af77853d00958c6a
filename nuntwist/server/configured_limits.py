"""Derives the limits of a node from its configuration and from the limits of its process."""

from __future__ import annotations

import contextlib
import os
import resource
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from twisted.internet.selectreactor import SelectReactor
from twisted.logger import Logger

from nuntwist.base.limits import OUTPUT_LIMIT, Limits, Quota
from nuntwist.config import NodeConfig
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.net.timeouts import PING_SECONDS

OPEN_FILES = 200
"""File descriptors that a node may need in addition to client connections."""
SELECT_FILES = 1024
"""``FD_SETSIZE``: the ``select`` call, which Twisted uses on macOS, supports only file descriptors
below this number."""
DARWIN_OPEN_MAX = 10_240
"""The limit of open files that every version of macOS grants."""
PROCESS_MEMORY = 100 << 20
"""The resident memory of a process without data, in bytes."""
APP_PROCESS_MEMORY = 128 << 20
"""The bytes that are left for an application process, which suffice for several large SDKs."""
PROCESS_RESERVATIONS = {resource.RLIMIT_DATA: 150 << 20, resource.RLIMIT_AS: 750 << 20}
"""The bytes of RLIMIT_DATA and RLIMIT_AS that a node uses before it stores any data. Both limits
also count the unused part of each thread's stack (8 MiB). RLIMIT_AS also counts the shared
libraries, and the 64 MiB that glibc reserves for each thread."""
MIN_MEMORY = 4 << 20
"""The lower bound for the automatically chosen memory limit, in bytes, so that a node can always
store some data."""

_logger = Logger()


def allowed_connections(config: NodeConfig, reactor: Any, *, may_raise: bool) -> int:
    """The configured limit of connections, or fewer if the process cannot serve so many.

    :param may_raise: whether the process's soft limit of open files may be raised.
    """
    most = config.max_connections
    # Reserve descriptors for the node's own files. A snapshot opens one file for each partition.
    own = max(OPEN_FILES, OPEN_FILES // 2 + config.s3_number_of_partitions)
    wanted = most + own
    watchable = min(wanted, SELECT_FILES) if isinstance(reactor, SelectReactor) else wanted
    allowed = _allowed_files(watchable, may_raise)
    if allowed == wanted:
        return most
    fitting = max(1, allowed - own)
    if allowed < watchable:
        reason = "this process may open"
        remedy = f"ulimit -n {wanted}"
    else:
        reason = "Twisted's select reactor can watch"
        remedy = "another reactor (twistd --reactor)"
    _logger.info(
        "{reason} {allowed} files, so {fitting} connections are allowed and not {most}"
        " (NUN_MAX_CONNECTIONS); {remedy} allows them",
        reason=reason,
        allowed=allowed,
        fitting=fitting,
        most=most,
        remedy=remedy,
    )
    return fitting


def _allowed_files(wanted: int, may_raise: bool) -> int:
    """Return the number of files that the process may open, up to ``wanted``. If ``may_raise`` is
    true, first try to raise the soft limit as far as needed."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return wanted
    if not may_raise:
        return soft
    allowed = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    # macOS reports an unlimited hard limit, but refuses values above a kernel limit.
    for attempt in (allowed, min(allowed, DARWIN_OPEN_MAX)):
        if attempt > soft:
            with contextlib.suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (attempt, hard))
                return attempt
    return soft


def memory_limit(
    config: NodeConfig, root: Path = Path("/"), *, has_app_process: bool = False
) -> int:
    """The configured memory limit, or half of the memory that each process has left for data.

    The other half is for clients, indexes, snapshots and the fragmentation of the heap.

    :param root: the directory that contains ``proc`` and ``sys``.
    :param has_app_process: whether to leave room for an application process beside each process.
    """
    if config.max_memory is not None:
        return config.max_memory
    machine = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    available = min([machine, *_cgroup_limits(root)]) // config.workers - PROCESS_MEMORY
    if has_app_process:
        available -= APP_PROCESS_MEMORY
    # A resource limit applies to each process separately, so workers do not share it.
    for kind, reserved in PROCESS_RESERVATIONS.items():
        soft = resource.getrlimit(kind)[0]
        if soft != resource.RLIM_INFINITY:
            available = min(available, soft - reserved)
    return max(available // 2, MIN_MEMORY)


def _cgroup_limits(root: Path) -> Iterator[int]:
    """Yield the memory limits of this process's cgroup and its ancestors, in version 1 or 2."""
    try:
        lines = os.fsdecode((root / "proc/self/cgroup").read_bytes()).splitlines()
    except OSError:
        return
    for line in lines:
        _, controllers, path = line.split(":", 2)
        if controllers and "memory" not in controllers.split(","):
            continue
        name = "memory.limit_in_bytes" if controllers else "memory.max"
        group = Path(path.lstrip("/"))
        for directory in (group, *group.parents):
            # Skip a limit that cannot be read: a container sees only part of the cgroup hierarchy,
            # and the file contains "max" if there is no limit.
            with contextlib.suppress(OSError, ValueError):
                yield int((root / "sys/fs/cgroup" / controllers / directory / name).read_text())


def node_limits(config: NodeConfig, *, has_app_process: bool = False) -> Limits:
    """The size limits and quotas that apply to commands, watches and databases."""
    return Limits(
        line=config.max_line,
        # Let the unsent output hold a few values of the maximum size, so that a client that watches
        # such values is not disconnected as soon as it falls behind.
        output_limit=max(OUTPUT_LIMIT, 4 * config.max_line),
        output_total=config.client_memory,
        watch_total=config.client_memory,
        presence_grace=config.presence_grace,
        replay=config.max_oplog_bytes // 4,
        partitions=config.s3_number_of_partitions,
        quota=Quota(config.max_keys, config.max_database_size),
        memory=memory_limit(config, has_app_process=has_app_process),
        file_bytes=config.max_files_size,
        jobs=config.max_jobs,
    )


def policy_settings(config: NodeConfig, connections: int) -> PolicySettings:
    """The limits that the transports apply to clients.

    :param connections: the maximum number of client connections.
    """
    return PolicySettings(
        connections=connections,
        per_address=config.max_connections_of_one,
        ping=PING_SECONDS,
        rate=config.command_rate,
        proxies=config.trusted_proxies,
        has_credentials=config.credentials_configured,
        input_total=config.client_memory // 2,
    )
