"""The results of operations, and *notices*: messages that a node sends without a request.

An operation without a result returns None, and one that reads a key returns its entry. Each
feature defines the results of its own operations.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

from msgspec import Struct

from nuntwist.base.log_entry import LogEntry
from nuntwist.errors import Error

# -- keys ------------------------------------------------------------------------------------------


class Written(Struct, array_like=True, tag=True, omit_defaults=True, gc=False):
    """The result of a successful write or transaction.

    :ivar version: the version of the last change, in the format of the JSON dialect. None if
        nothing has changed, and for a classic write, whose response is only ``ok``.
    :ivar values: JSON texts: the new values, for writes such as ``increment`` that return one, or
        the result of a plugin's command. A value that the session may not read is ``null``.
    """

    version: str | None
    values: tuple[str, ...] = ()


type WriteResult = Written | Error | None
"""What an operation that writes can return. These are sent between nodes, and kept in the log."""


class QueryEntries(NamedTuple):
    """The result of a query.

    :ivar entries: in the order of the query.
    :ivar levels: for a shallow query, the prefixes one level down, each with its number of keys.
    :ivar last: the sort key of the last result, from which the cursor is built; None if no more
        results follow.
    :ivar position: a resume token, which marks the point in the log at which the query ran.
    """

    entries: Sequence[LogEntry]
    levels: Sequence[tuple[bytes, int]]
    last: bytes | None
    position: bytes


class Counted(NamedTuple):
    """The result of a ``count`` query. ``position`` is a resume token, which marks the point in the
    log at which the keys were counted."""

    total: int
    position: bytes


class Returned(NamedTuple):
    """The result of ``read_call``: a query function's value as JSON text, at a log position."""

    value: bytes
    position: bytes


class KeyLifetime(Struct):
    """When a key is removed automatically.

    :ivar expires: in seconds since 1970; None if it has no TTL.
    :ivar ephemeral: whether it is removed when the session that wrote it ends.
    """

    expires: float | None
    ephemeral: bool


class Watching(NamedTuple):
    """The result of ``watch``. The client has been sent all changes up to the resume token
    ``position``.

    :ivar reset: whether the client was sent the whole state instead of the changes it had missed.
    :ivar window: the id of its live query; empty if it has none.
    :ivar fields: the fields of JSON values that the node fills in itself, such as the owner. They
        are listed for each access rule, such as ``notes/{id}``, that applies to watched keys.
    """

    position: bytes
    reset: bool
    window: bytes = b""
    fields: tuple[dict[str, Any], ...] = ()


# -- logins ----------------------------------------------------------------------------------------


class Authenticated(NamedTuple):
    """The result of an admin login (``auth``).

    :ivar is_admin: stays true after wrong credentials, if the session had logged in as admin
        before.
    """

    was_right: bool
    is_admin: bool


class LoggedIn(Struct, omit_defaults=True):
    """The result of a login in the JSON dialect.

    :ivar resumed: whether the node has saved responses to earlier writes of this named session.
    :ivar time: the node's wall clock, in milliseconds since 1970.
    :ivar message_limit: the maximum size of a message, in bytes.
    :ivar rights: the session's permission list; the word ``rules`` for a visitor.
    :ivar outbox: always true; it tells a client that it may send ``backlog`` and ``session``.
    :ivar late_retries: always true; it tells a client that it may send ``age_ms``.
    :ivar retry_token: what the client sends with each retry of a write that it first sends after
        this login.
    :ivar roles: the roles of a visitor; None for others.
    :ivar token: the token for an anonymous visitor's future logins; None for others.
    :ivar node: the public id of the node, which ``/readyz`` also sends; empty if it is standalone.
    :ivar single_writes: whether a client must not combine independent writes in a transaction,
        because the validators would then check all of them in one step, and see the counts from
        before all of them.
    """

    resumed: bool
    time: int
    message_limit: int
    user: str | None
    rights: str
    outbox: bool
    late_retries: bool
    retry_token: str
    roles: list[str] | None = None
    token: str | None = None
    node: str = ""
    single_writes: bool = False


# -- rules -----------------------------------------------------------------------------------------


class RulesText(Struct, omit_defaults=True):
    """The text of a database's access rules as the admin has set it, and any warnings about them.
    ``text`` is None if the database has no rules."""

    text: str | None
    warnings: tuple[str, ...] = ()


class AccessCheckResult(Struct):
    """The result of ``check_access``: whether the rules allow an action.

    :ivar template: the key template whose rule has decided; None if none matches the key.
    :ivar reason: the condition that allows it, or the message of the refusal.
    """

    allowed: bool
    template: str | None
    reason: str


class ValueCheckResult(Struct):
    """The result of ``check_values``. Each count has a few examples that map a key to the reason.

    :ivar invalid: the number of stored values that the rules would refuse from any writer.
    :ivar oversized: the number of stored values that exceed ``max_bytes``.
    """

    invalid: int
    examples: dict[str, str]
    oversized: int
    oversized_examples: dict[str, str]


# -- the state of a node ---------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ReplicaView:
    """The status of one node of the replica set.

    :ivar address: ``host:port``.
    :ivar role: ``StartingUp``, ``Primary`` or ``Secoundary``, as on the wire; or ``Reader``.
    :ivar is_self: whether it is this node.
    :ivar connected: whether there is a connection to it, or it is this node.
    :ivar member: whether it counts in elections and acknowledgements.
    :ivar index: the log index of the last entry that it is known to have; None if unknown.
    :ivar durable: the log index of the last entry known to be on its disk; None if unknown.
    :ivar lag: how many log entries it is behind this node; None if unknown.
    :ivar heard: seconds since the last message from it; None for never, or this node.
    :ivar epoch: the epoch of the log entry at ``index``; None if unknown.
    :ivar agreed: the last log index at which a consistency check found its state equal to the
        primary's; None if there was no check.
    :ivar differs: whether a consistency check has failed, and it has had no full sync since.
    :ivar plugins: the names of its plugins; None if unknown.
    """

    address: str
    role: str
    is_self: bool
    connected: bool
    member: bool
    index: int | None = None
    durable: int | None = None
    lag: int | None = None
    heard: float | None = None
    epoch: int | None = None
    agreed: int | None = None
    differs: bool = False
    plugins: Sequence[str] | None = None


@dataclass(frozen=True, slots=True)
class ReplicaSetView:
    """The status of the replica set.

    :ivar set_id: 16 hexadecimal digits; all 0 until the replica set has an id.
    :ivar formed: whether the replica set has ever had more than one member.
    :ivar epoch: the number of the current epoch as this node knows it; 0 for none.
    :ivar primary: the address of the primary; None if there is none.
    :ivar state: this node's state in the election protocol.
    :ivar committed: the commit index, as far as it is known here.
    :ivar last: the log index of this node's last entry.
    :ivar stopped: why this node has stopped replicating or taking part in the replica set; normally
        None.
    :ivar unsettled: whether the data directory was copied or moved, and has yet to be declared.
    :ivar restored_from: the time of the snapshots from which the data was last restored, in ISO
        8601; None if it never was.
    :ivar listed: the other addresses in this node's ``NUN_REPLICATE_ADDR``.
    """

    set_id: str
    formed: bool
    epoch: int
    primary: str | None
    state: str
    committed: int
    last: int
    stopped: str | None
    replicas: Sequence[ReplicaView]
    unsettled: bool = False
    restored_from: str | None = None
    listed: Sequence[str] = ()


class WorkerView(NamedTuple):
    """The status of one worker process, as the node's main process knows it.

    :ivar address: its name in the replica set.
    :ivar down: why it accepts no clients; None if it accepts them.
    :ivar obstacle: why the writes of its clients fail; None if they succeed.
    """

    address: str
    down: str | None
    obstacle: str | None


class SetState(NamedTuple):
    """The status of the replica set, and the statistics of this node.

    :ivar counters: event counters, by name.
    :ivar connections: the number of client connections, including the caller's.
    :ivar log_bytes: the size of the log on the disk.
    :ivar log_failing: whether the disk is full or broken, or a flush hangs.
    :ivar behind: how many committed log entries a secondary lacks; None on other nodes.
    :ivar not_serving: why the data here is not kept up to date; None if it is.
    :ivar obstacle: why this node cannot accept writes; None if it can. The fields of this
        class and of ``WorkerView`` are those of ``cluster-state json``, so they keep their names.
    :ivar workers: the worker processes of this node.
    :ivar memory_warning: says that the data is near its memory limit, or at it; otherwise None.
    :ivar accounts_failing: whether the node runs an accounts server that does not respond.
    :ivar not_saving: whether its snapshots are suspended, its S3 prefix is taken, S3 refuses them,
        or they have failed for minutes.
    :ivar uploads_failing: whether its file store refuses uploads, or has failed for minutes.
    :ivar held_jobs: the number of jobs that wait for the admin after a restore or a copy.
    :ivar warnings: what else needs an operator, each with advice.
    """

    view: ReplicaSetView
    counters: Mapping[str, int]
    connections: int
    log_bytes: int
    log_failing: bool
    behind: int | None
    not_serving: str | None
    obstacle: str | None
    workers: Sequence[WorkerView]
    memory_warning: str | None
    accounts_failing: bool
    not_saving: bool
    uploads_failing: bool
    held_jobs: int
    warnings: Sequence[str]


class Metrics(NamedTuple):
    """The statistics that NunDB's metrics exporter reads.

    :ivar pending: the number of log entries that some replica does not have yet.
    :ivar log_size: in bytes.
    :ivar log_count: the number of log entries that clients have written.
    :ivar replication_ms: moving average of the time until a replica acknowledges a log entry.
    :ivar command_ms: moving average of the time of a command.
    """

    pending: int
    log_size: int
    log_count: int
    replication_ms: float
    command_ms: float


class LogState(NamedTuple):
    """The size and the contents of a node's log, as the ``oplog-state`` command reports them.

    :ivar pending: the number of log entries that some replica does not have yet.
    :ivar size: in bytes.
    :ivar operations: the number of log entries, from the log index ``first`` to ``last``.
    :ivar covered: the log index up to which snapshots cover the log.
    """

    pending: int
    segments: int
    size: int
    operations: int
    first: int
    last: int
    epoch: int
    covered: int
    takes_writes: bool


@dataclass(slots=True)
class DatabaseState:
    """The size and the use of a database. Times are in seconds since 1970; 0 if they are unknown.

    :ivar bytes: the total size of its keys and values.
    :ivar changed_since: whether it has changed since its last snapshot.
    """

    name: str
    strategy: str
    keys: int = 0
    bytes: int = 0
    last_write: float = 0.0
    last_selected: float = 0.0
    connections: int = 0
    watched_keys: int = 0
    last_snapshot: float = 0.0
    changed_since: bool = False


class DatabaseReport(Struct):
    """The summary of one database in the admin's list of databases.

    :ivar keys: the number of its keys, without those that begin with ``$``.
    :ivar sessions: how many sessions of this process have selected it.
    """

    name: str
    strategy: str
    keys: int
    sessions: int
    has_rules: bool
    is_linked: bool


class DatabaseList(Struct):
    """All databases except ``$admin``, sorted by name."""

    databases: list[DatabaseReport]


# -- the clients of a process ----------------------------------------------------------------------

type Standing = Literal["admin", "token", "user", "visitor", "nobody"]
"""How a session has logged in: ``token`` means with the database token, ``nobody`` not at all."""


class SessionReport(Struct):
    """The description of one client session in the admin's list of sessions.

    :ivar public_id: the ``db.id`` of its client; None if its login has named no session.
    :ivar since: when it connected, in seconds since 1970.
    :ivar watches: how many keys, patterns and live queries it watches; ``watching`` names a few.
    :ivar backlog: the bytes of its unsent output.
    :ivar is_self: whether it is the session that has requested the list.
    """

    id: int
    public_id: str | None
    address: str
    since: float
    dialect: str
    database: str | None
    standing: Standing
    user: str | None
    watches: int
    watching: list[str]
    backlog: int
    is_self: bool


class SessionList(Struct):
    """One batch from the admin's list of sessions.

    :ivar total: the number of all sessions, regardless of the filter.
    :ivar next: the cursor (a session id) for the rest of the list; None at the end.
    """

    total: int
    sessions: list[SessionReport]
    next: int | None


class Refusal(Struct, frozen=True):
    """A request that was refused.

    :ivar request: such as ``login``, ``watch`` or ``set``.
    :ivar key: its key or pattern; None if it has none.
    :ivar kind: the kind of the error; ``reason`` is its message.
    :ivar template: the key template whose rule has refused the request, if any.
    :ivar action: the action that the rules have refused; None if the rules had no part in it.
    :ivar by_plugin: whether the code of a plugin or of a function has refused it, or has failed.
    :ivar count: how often it was refused.
    :ivar time: when it was refused last, in seconds since 1970.
    """

    address: str
    database: str | None
    standing: Standing
    user: str | None
    roles: tuple[str, ...]
    request: str
    key: str | None
    kind: str
    reason: str
    template: str | None
    action: str | None
    by_plugin: bool
    count: int = 0
    time: float = 0.0


class RefusalList(Struct):
    """The latest refusals, newest first."""

    refusals: list[Refusal]


class Sample(Struct):
    """The load of a process during one sampling interval of a few seconds.

    :ivar time: the end of the interval, in seconds since 1970.
    :ivar writes: write requests per second.
    :ivar deliveries: messages to watchers per second.
    :ivar latency_ms: the mean time from a read or write to its response; None if there was none.
    :ivar latency_p99_ms: the 99th percentile of that time, rounded up to a histogram bucket.
    :ivar sessions: the number of sessions at the end of the interval.
    """

    time: float
    writes: float
    deliveries: float
    latency_ms: float | None
    latency_p99_ms: float | None
    sessions: int


class Figures(Struct):
    """The result of the ``figures`` operation: recent measurements of the node's load, oldest
    first, and the seconds between two of them."""

    interval: float
    samples: list[Sample]


# -- notices ---------------------------------------------------------------------------------------


class RightsChanged(NamedTuple):
    """Notifies a client that its watches of these keys or patterns have ended, because its access
    rights have changed."""

    patterns: Sequence[bytes]


class WatchForbidden(NamedTuple):
    """Notifies a visitor that one subscription has ended, because the access rules now forbid it.
    Its other subscriptions go on.

    :ivar name: the key, the pattern, or the id of the window.
    """

    name: bytes
    refusal: Error


class WatchGranted(NamedTuple):
    """Notifies a visitor that the access rules now allow a watch that they have refused."""


class TokenExpiring(NamedTuple):
    """Warns a client that its signed token expires in the given number of seconds."""

    seconds: int


class TokenExpired(NamedTuple):
    """Notifies a client that its signed token for a database has expired, and that its watches of
    that database have ended."""

    database: bytes


class CutOff(NamedTuple):
    """Notifies a client that all its watches have ended, because this node has lost contact with
    the primary and so receives no changes."""


class Paused(NamedTuple):
    """Notifies a client that this node has lost its engine, and keeps the session's watches.

    :ivar check_seconds: the time over which clients spread their checks for a ready node.
    """

    check_seconds: int


class Resumed(NamedTuple):
    """Notifies a paused client that this node has its engine again, and is current."""


class Disowned(NamedTuple):
    """Notifies a client that a write has removed or replaced one of its ephemeral keys."""

    key: bytes


class RenewalNeeded(NamedTuple):
    """Asks a client to renew its ephemeral keys, because some still belong to another node."""


class ConflictOpened(NamedTuple):
    """Asks an arbiter to resolve a conflict. ``stored`` is the conflict's description, as it is
    stored in its ``$conflicts_`` key."""

    stored: bytes


class NamedEvent(NamedTuple):
    """An event that a feature sends. Only the JSON dialect has such events."""

    name: str
    text: str


type Notice = (
    RightsChanged
    | WatchForbidden
    | WatchGranted
    | TokenExpiring
    | TokenExpired
    | CutOff
    | Paused
    | Resumed
    | Disowned
    | RenewalNeeded
    | ConflictOpened
    | NamedEvent
)
