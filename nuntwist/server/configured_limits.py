"""Derives the limits of a node from its configuration and from the limits of its process."""

import contextlib
import resource
from typing import Any

from twisted.internet.selectreactor import SelectReactor
from twisted.logger import Logger

from nuntwist.base.addresses import is_postgresql
from nuntwist.base.limits import ADD_WORKERS, OUTPUT_LIMIT, Limits, Quota
from nuntwist.config import NodeConfig
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.net.timeouts import PING_SECONDS
from nuntwist.server.memory_budget import MemoryBudget

OPEN_FILES = 200
"""File descriptors that a node may need in addition to client connections."""
RESERVE_PERCENT = 10
"""A node that serves accounts adds this part of its connection limit for HTTP requests."""
SELECT_FILES = 1024
"""``FD_SETSIZE``: the ``select`` call, which Twisted uses on macOS, supports only file descriptors
below this number."""
DARWIN_OPEN_MAX = 10_240
"""The limit of open files that every version of macOS grants."""

_logger = Logger()


def allowed_connections(
    config: NodeConfig, budget: MemoryBudget, reactor: Any, *, may_raise: bool
) -> int:
    """The budget's limit of connections, or fewer if the process cannot serve so many.

    :param may_raise: whether the process's soft limit of open files may be raised.
    """
    most = budget.connections
    # Reserve descriptors for the node's own files. A snapshot opens one file for each partition.
    own = max(OPEN_FILES, OPEN_FILES // 2 + config.s3_number_of_partitions)
    sockets = most + _reserve(config, most)
    wanted = sockets + own
    watchable = min(wanted, SELECT_FILES) if isinstance(reactor, SelectReactor) else wanted
    allowed = _allowed_files(watchable, may_raise)
    if allowed == wanted:
        return most
    fitting = allowed - own
    if sockets > most:
        # The reserve shrinks with the limit.
        fitting = fitting * 100 // (100 + RESERVE_PERCENT)
    fitting = max(1, fitting)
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


def _reserve(config: NodeConfig, connections: int) -> int:
    """Return the connections beyond the limit, over which a full node's pages renew tokens."""
    return connections * RESERVE_PERCENT // 100 if config.accounts_proxy == "on" else 0


def overload_advice(config: NodeConfig) -> str:
    """Return what the operator of this node should do when it is overloaded."""
    is_instance = config.app and is_postgresql(config.oplog_url)
    if not is_instance:
        return ADD_WORKERS
    if config.accounts_proxy == "on":
        return "add instances, or raise ACCOUNTS_TOKEN_SECONDS"
    return "add instances"


def node_limits(config: NodeConfig, budget: MemoryBudget) -> Limits:
    """The size limits and quotas that apply to commands, watches and databases."""
    return Limits(
        max_message_bytes=config.max_line,
        # Let the unsent output hold a few values of the maximum size, so that a client that watches
        # such values is not disconnected as soon as it falls behind.
        output_limit=max(OUTPUT_LIMIT, 4 * config.max_line),
        output_total=budget.unsent_output,
        watch_total=budget.sessions,
        client_loan=budget.loan,
        index_total=budget.indexes,
        all_forward_bytes=budget.queue,
        queued_writes=budget.queue,
        resume_cache=budget.resume_cache,
        chunk_cache=budget.chunk_cache,
        rate_buckets=budget.rate_buckets,
        presence_grace=config.presence_grace,
        replay=config.max_oplog_bytes // 4,
        partitions=config.s3_number_of_partitions,
        quota=Quota(config.max_keys, config.max_database_size),
        memory=budget.data,
        file_bytes=config.max_files_size,
        jobs=config.max_jobs,
        overload_advice=overload_advice(config),
    )


def policy_settings(config: NodeConfig, budget: MemoryBudget, connections: int) -> PolicySettings:
    """The limits that the transports apply to clients.

    :param connections: the maximum number of client connections.
    """
    return PolicySettings(
        connections=connections,
        reserve=_reserve(config, connections),
        per_address=config.max_connections_of_one,
        ping=PING_SECONDS,
        rate=config.command_rate,
        overload_advice=overload_advice(config),
        proxies=config.trusted_proxies,
        is_for_development=config.is_for_development,
        input_total=budget.buffers,
        unread_total=budget.unread_responses,
        socket_unsent=budget.socket_unsent,
        socket_receive=budget.socket_receive,
    )
