"""Divides the memory of the machine among everything in a node that can grow large.

The *free* memory is what remains beside the empty processes. A quarter of it is for indexes. The
pools for clients, queues and caches have their full sizes from ``FULL_SIZE_FROM``, and shrink in
proportion below it. An eighth is kept for snapshots, socket buffers, the cache of chunks and the
fragmentation of the heap. The data gets the rest, up to a half. Clients borrow some of the room
that data and indexes do not use (:mod:`nuntwist.base.client_memory`).

Caddy needs far more for a connection than the node does. If it shares the machine, its room for the
default number of connections is subtracted from the free memory too.

An explicit setting replaces only the limits that follow from it, so the sum may then not fit.
"""

import os
import re
import resource
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from twisted.logger import Logger

from nuntwist.base.client_memory import LOAN_DIVISOR
from nuntwist.base.limits import Limits
from nuntwist.config import NodeConfig
from nuntwist.net.connection_slots import download_allowance
from nuntwist.settings import GIB, KIB, MIB

PROCESS_MEMORY: Final = 100 * MIB
"""The resident memory of a process without data, including ``MINIMUM_POOLS``."""
MINIMUM_POOLS: Final = 24 * MIB
"""What the pools of a very small machine need beyond their share, to hold one large request."""
APP_PROCESS_MEMORY: Final = 128 * MIB
"""The most that is left for an application process, which suffices for several large SDKs."""
ACCOUNTS_MEMORY: Final = 56 * MIB
"""The memory of an accounts server that issues tokens, without the files that it has mapped."""
ACCOUNTS_BURST: Final = 14 * MIB
"""What a burst of sign-ins adds to that, on SQLite or PostgreSQL. It comes out of the eighth that
is kept, so that it lowers no limit."""
BURST_FITS_FROM: Final = 110 * MIB
"""The free memory from which a burst is counted. With less, it fits only if a pool or the cache
of chunks is not full."""
CADDY_MEMORY: Final = 20 * MIB
"""The memory of Caddy without clients."""
CADDY_CONNECTION_MEMORY: Final = 256 * KIB
"""What Caddy needs for a browser that has a WebSocket and an HTTP/2 connection."""
PROCESS_RESERVATIONS = {resource.RLIMIT_DATA: 150 << 20, resource.RLIMIT_AS: 750 << 20}
"""The bytes of RLIMIT_DATA and RLIMIT_AS that a node uses before it stores any data. Both limits
also count the unused part of each thread's stack (8 MiB). RLIMIT_AS also counts the shared
libraries, and the 64 MiB that glibc reserves for each thread."""
MIN_MEMORY = 4 << 20
"""The lower bound for the automatically chosen memory limit, in bytes, so that a node can always
store some data."""
FULL_SIZE_FROM: Final = 4 * GIB
"""The free memory from which no pool shrinks."""
FULL_POOLS: Final = 1200 * MIB
"""The sum of the pools at their full sizes, without data and indexes, rounded up."""
FULL_CONNECTIONS: Final = 20_000
MIN_CONNECTIONS: Final = 100
CONNECTION_MEMORY: Final = 12 * KIB
"""The memory of an idle connection without TLS or compression."""
MIN_BUCKETS: Final = 5_000
BUCKET_MEMORY: Final = 400
"""The bytes for each unit of ``Limits.rate_buckets``, over the tables that writes fill."""
CHUNK_TOTAL_DIVISOR: Final = 64
CHUNK_FREE_DIVISOR: Final = 36
"""The cache of chunks gets at most the total memory, and at most the free memory, divided by these.
It shrinks less than the pools do, because it helps only if it holds all that an audience loads."""
TIGHT_BELOW: Final = GIB
"""The free memory below which a node gives up some speed of uploads and logins to save memory."""
SOCKET_UNSENT: Final = 16 * KIB
SOCKET_RECEIVE: Final = 128 * KIB
TINY_BELOW: Final = 128 * MIB
"""The free memory below which receive buffers are halved. Each request that waits fills one."""
SMALLEST_BELOW: Final = 96 * MIB
"""The free memory below which the pools for output are halved, and freed buffers go back to the
system at once, so that the 16 MiB of a login fit. Each pool still holds four of the largest
values."""

_FULL: Final = Limits()
_logger = Logger()


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryBudget:
    """The limits of one process. Sizes are in bytes.

    :ivar total: this process's share of the memory of the machine.
    :ivar free: what remains of that beside the empty processes.
    :ivar data: the estimated memory of all databases; 0 for no limit.
    :ivar indexes: the indexes of queries.
    :ivar connections: the number of client connections.
    :ivar sessions: the watches of all sessions.
    :ivar buffers: the unfinished input of all connections.
    :ivar queue: the writes that wait for the disk, the primary or an engine.
    :ivar resume_cache: the recent changes that are cached for clients that reconnect.
    :ivar chunk_cache: the encoded states that are cached for watchers that catch up.
    :ivar rate_buckets: the number of token buckets in each table of rate limits.
    :ivar other_programs: what Caddy and the accounts server may need of the free memory; negative
        if they leave some of their own room unused.
    """

    total: int
    free: int
    data: int
    indexes: int
    connections: int
    sessions: int
    buffers: int
    queue: int
    resume_cache: int
    chunk_cache: int
    rate_buckets: int
    other_programs: int

    @property
    def is_tight(self) -> bool:
        """Whether saving memory matters more than speed; see ``TIGHT_BELOW``."""
        return self.free < TIGHT_BELOW

    @property
    def is_smallest(self) -> bool:
        """Whether the machine is of the smallest size; see ``SMALLEST_BELOW``."""
        return self.free < SMALLEST_BELOW

    @property
    def unsent_output(self) -> int:
        """The unsent output of all sessions."""
        return self.sessions // 2 if self.is_smallest else self.sessions

    @property
    def unread_responses(self) -> int:
        """The responses that all connections have yet to read."""
        return self.buffers // 2 if self.is_smallest else self.buffers

    @property
    def client_pools(self) -> int:
        """All that is guaranteed to clients: for watches, input and both kinds of output."""
        return self.sessions + self.buffers + self.unsent_output + self.unread_responses

    @property
    def socket_unsent(self) -> int:
        """The unsent output that the kernel accepts for one socket; 0 for the system's default."""
        return SOCKET_UNSENT if self.free < FULL_SIZE_FROM else 0

    @property
    def socket_receive(self) -> int:
        """The kernel's receive buffer for one socket; 0 for the system's default."""
        if self.free < TINY_BELOW:
            return SOCKET_RECEIVE // 2
        return SOCKET_RECEIVE if self.is_tight else 0

    @property
    def excess(self) -> int:
        """How much memory would be lacking if all pools were full at once; 0 if they fit."""
        clients = self.connections * CONNECTION_MEMORY + self.client_pools
        caches = self.resume_cache + self.chunk_cache + self.rate_buckets * BUCKET_MEMORY
        needed = self.data + self.indexes + clients + self.queue + caches + self.other_programs
        return max(0, needed - MINIMUM_POOLS - self.free)

    @property
    def loan(self) -> int:
        """The most that clients may borrow, which at most doubles their memory. Nothing is lent if
        the unused room is unknown, or if the machine does not have it."""
        if not self.data:
            return 0
        lendable = max(0, self.data + self.indexes - self.excess) // LOAN_DIVISOR
        return min(lendable, max(0, self.client_pools - self.excess))

    def log(self) -> None:
        """Log the limits, and warn if their sum does not fit."""
        _logger.info(
            "memory budget of {total} MiB (NUN_TOTAL_MEMORY): data {data}, indexes {indexes} MiB,"
            " watches {sessions} MiB, output {output} MiB, input {buffers} MiB,"
            " {connections} connections, of which {downloads} may be downloads",
            total=self.total // MIB,
            data=f"{self.data // MIB} MiB" if self.data else "unlimited",
            indexes=self.indexes // MIB,
            sessions=self.sessions // MIB,
            output=(self.unsent_output + self.unread_responses) // MIB,
            buffers=self.buffers // MIB,
            connections=self.connections,
            downloads=download_allowance(self.connections),
        )
        if self.excess >= MIB:
            _logger.warn(
                "the limits exceed the memory by {excess} MiB, so clients could exhaust it; add"
                " memory, or lower NUN_MAX_MEMORY, NUN_MAX_CONNECTIONS, NUN_MAX_LINE or"
                " NUN_WORKERS",
                excess=self.excess // MIB,
            )


def memory_budget(
    config: NodeConfig, root: Path = Path("/"), *, has_app_process: bool = False
) -> MemoryBudget:
    """Return the limits of each process of a node.

    :param root: the directory that contains ``proc`` and ``sys``.
    :param has_app_process: whether to leave room for an application process beside each process.
    """
    total = (config.total_memory or _machine_memory(root)) // config.workers
    programs = config.reserve_memory_for.split(",")
    has_accounts = "accounts" in programs
    free = total - _empty_processes(total, has_app_process, has_accounts)
    caddy_room = _caddy_room(free) if "caddy" in programs else 0
    free = _within_resource_limits(free - caddy_room)
    usable = max(free, MIN_MEMORY)

    def scaled(full_size: int) -> int:
        return full_size * min(usable, FULL_SIZE_FROM) // FULL_SIZE_FROM

    indexes = min(_FULL.index_total, usable // 4)
    data = config.max_memory
    if data is None:
        rest = usable * 7 // 8 - indexes - scaled(FULL_POOLS)
        data = max(min(usable // 2, rest), MIN_MEMORY)
    connections = config.max_connections or max(scaled(FULL_CONNECTIONS), MIN_CONNECTIONS)
    sessions = max(
        _FULL.output_total * connections // FULL_CONNECTIONS,
        scaled(_FULL.output_total // 4),
        8 * config.max_line,
    )
    chunk_cache = min(total // CHUNK_TOTAL_DIVISOR, usable // CHUNK_FREE_DIVISOR)
    other_programs = ACCOUNTS_BURST if has_accounts and free >= BURST_FITS_FROM else 0
    if caddy_room:
        other_programs += CADDY_MEMORY + connections * CADDY_CONNECTION_MEMORY - caddy_room
    return MemoryBudget(
        total=total,
        free=free,
        data=data,
        indexes=indexes,
        connections=connections,
        sessions=sessions,
        # The largest request must fit with its headers.
        buffers=max(sessions // 2, config.max_body + MIB),
        queue=max(scaled(_FULL.queued_writes), config.max_body),
        resume_cache=scaled(_FULL.resume_cache),
        chunk_cache=min(_FULL.chunk_cache, chunk_cache),
        rate_buckets=max(scaled(_FULL.rate_buckets), MIN_BUCKETS),
        other_programs=other_programs,
    )


def with_accounts_server(programs: str) -> str:
    """Add the accounts server to a valid value of ``NUN_RESERVE_MEMORY_FOR``."""
    return "caddy,accounts" if "caddy" in programs else "accounts"


def _empty_processes(total: int, has_app_process: bool, has_accounts: bool) -> int:
    memory = PROCESS_MEMORY
    if has_app_process:
        memory += min(APP_PROCESS_MEMORY, total // 8)
    if has_accounts:
        memory += ACCOUNTS_MEMORY
    return memory


def _caddy_room(shared: int) -> int:
    """Return Caddy's part of the memory that it shares with the node, so that both parts suffice
    for the same number of connections."""
    per_connection = FULL_SIZE_FROM // FULL_CONNECTIONS + CADDY_CONNECTION_MEMORY
    connections = max(0, shared - CADDY_MEMORY) // per_connection
    return CADDY_MEMORY + min(connections, FULL_CONNECTIONS) * CADDY_CONNECTION_MEMORY


def _within_resource_limits(free: int) -> int:
    # A resource limit applies to each process separately, so workers do not share it.
    for kind, reserved in PROCESS_RESERVATIONS.items():
        soft = resource.getrlimit(kind)[0]
        if soft != resource.RLIM_INFINITY:
            free = min(free, soft - reserved)
    return free


def _machine_memory(root: Path) -> int:
    """Return the lowest of the limits that the system shows. A container sees only part of the
    cgroup hierarchy, so each source may be the only one that has its limit."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    # LXC shows a container's limit in this file, while sysconf reports the host's memory.
    limits += [kib * KIB for kib in _read_numbers(root / "proc/meminfo", "MemTotal:")]
    for group in _memory_cgroups(root):
        limits += _read_numbers(group / "memory.max")
        limits += _read_numbers(group / "memory.limit_in_bytes")
        # In version 1, this includes the ancestors that are hidden, such as a task of ECS.
        limits += _read_numbers(group / "memory.stat", "hierarchical_memory_limit")
    return min(limits)


def _memory_cgroups(root: Path) -> Iterator[Path]:
    """Yield the directories of this process's cgroup and its ancestors, in version 1 or 2."""
    for line in _read_text(root / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers and "memory" not in controllers.split(","):
            continue
        group = Path(path.lstrip("/"))
        for directory in (group, *group.parents):
            yield root / "sys/fs/cgroup" / controllers / directory


def _read_numbers(file: Path, label: str = "") -> list[int]:
    """Return the positive number of each line that begins with a label. A cgroup without a limit
    has the word "max" in its place."""
    found = re.findall(rf"^{label}[ \t]*([1-9][0-9]*)", _read_text(file), re.MULTILINE)
    return [int(number) for number in found]


def _read_text(file: Path) -> str:
    """Return the text of a file of the kernel; empty if this system does not show it."""
    try:
        return os.fsdecode(file.read_bytes())
    except OSError:
        return ""
