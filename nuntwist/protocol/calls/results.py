"""The results of operations, and the notices that answer no request.

An operation without a result returns None, and one that reads a key returns its entry.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple, TypeAlias

from msgspec import Raw, Struct

from nuntwist.base.log_entry import LogEntry
from nuntwist.errors import Error

# -- keys ------------------------------------------------------------------------------------------


class Written(Struct, array_like=True, tag=True, omit_defaults=True, gc=False):
    """Writes were done.

    :ivar version: of the last change, as the JSON dialect shows it; None if nothing has changed,
        and for a classic write, whose answer is only ``ok``.
    :ivar values: as JSON text, the new values of the kinds of writes that show theirs, or the
        result of a plugin's command. A value that the session may not read is ``null``.
    """

    version: str | None
    values: tuple[str, ...] = ()


WriteResult: TypeAlias = Written | Error | None
"""What an operation that writes can return. These are sent between nodes, and kept in the log."""


class Entries(NamedTuple):
    """The answer to a query.

    :ivar entries: in the order of the query.
    :ivar levels: of a shallow query, each with the number of its keys.
    :ivar last: the item after which further keys follow; None if there are none.
    :ivar position: in the log, of the state that was read.
    """

    entries: Sequence[LogEntry]
    levels: Sequence[tuple[bytes, int]]
    last: bytes | None
    position: bytes


class Counted(NamedTuple):
    """The answer to a query that counts; ``position`` is as of :class:`Entries`."""

    total: int
    position: bytes


class KeyLifetime(Struct):
    """When a key ends by itself.

    :ivar expires: in seconds since 1970; None if it has no TTL.
    :ivar ephemeral: whether it ends with the session that wrote it.
    """

    expires: float | None
    ephemeral: bool


class Watching(NamedTuple):
    """A watch has begun, and the client knows everything up to a position.

    :ivar reset: whether it was sent the whole state, not only what had changed.
    :ivar window: the id of its live query; empty if it has none.
    """

    position: bytes
    reset: bool
    window: bytes = b""


# -- logins ----------------------------------------------------------------------------------------


class Authenticated(NamedTuple):
    """The result of giving the credentials of the node.

    :ivar is_admin: stays true after wrong credentials, if the session was an admin's before.
    """

    was_right: bool
    is_admin: bool


class LoggedIn(Struct, omit_defaults=True):
    """A session of the JSON dialect has selected a database.

    :ivar resumed: whether writes of the session are known.
    :ivar time: of the node, in milliseconds since 1970.
    :ivar message_limit: bytes that a message may have.
    :ivar rights: its permission list; ``rules`` for a visitor.
    :ivar roles: those of a visitor; None for others.
    :ivar token: what an anonymous visitor logs in with from now on; None for others.
    """

    resumed: bool
    time: int
    message_limit: int
    user: str | None
    rights: str
    roles: list[str] | None = None
    token: str | None = None


# -- rules -----------------------------------------------------------------------------------------


class RulesText(Struct):
    """The rules of a database as they were set; None if it has none."""

    text: str | None


class Verdict(Struct):
    """Whether the rules allow something.

    :ivar template: the one that has decided; None if none matches.
    :ivar reason: the condition that allows it, or the message of the refusal.
    """

    allowed: bool
    template: str | None
    reason: str


class InvalidValues(Struct):
    """How many stored values the rules would refuse, and the reason for a few of them, by key."""

    invalid: int
    examples: dict[str, str]


# -- links -----------------------------------------------------------------------------------------


class LinkReport(Struct):
    """How one link is doing.

    :ivar name: the URLs of the other site, or its id if it is the one that dials.
    :ivar direction: ``out`` if this site dials, else ``in``.
    :ivar last_contact: in seconds since 1970; None if it is not known.
    :ivar lag: the seconds since the oldest change that the other site has not confirmed.
    :ivar problem: why the link does not work; None while it does.
    :ivar clock_skew: the seconds by which the clock of the other site is ahead; negative if it is
        behind, and None if that is not known.
    """

    name: str
    direction: str
    user: str
    connected: bool
    last_contact: float | None
    lag: float
    problem: str | None
    clock_skew: float | None = None


class LinksReport(Struct):
    """The links of a database, and the number of its conflicts. A database that is not linked has
    no family and no site."""

    database: str
    family: str | None
    site: str | None
    conflicts: int
    links: list[LinkReport]


class Candidate(Struct):
    """One of the concurrent values of a key.

    :ivar time: when it was written, in seconds since 1970 by the clock of its site.
    :ivar local: whether it was written at this site.
    """

    value: Raw
    time: float
    local: bool


class Conflict(Struct):
    """A key with concurrent values, and the version that ``if_version`` takes."""

    key: str
    version: str
    winner: Candidate
    losers: list[Candidate]


class ConflictList(Struct):
    """Some conflicts of a database; ``next`` is the key after which more follow, or None."""

    total: int
    conflicts: list[Conflict]
    next: str | None


# -- the state of a node ---------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ReplicaView:
    """The status of one node of the set.

    :ivar address: ``host:port``.
    :ivar role: ``StartingUp``, ``Primary`` or ``Secoundary``, as on the wire; or ``Reader``.
    :ivar is_self: whether it is this node.
    :ivar connected: whether there is a connection to it, or it is this node.
    :ivar member: whether it counts in elections and acknowledgements.
    :ivar index: the last operation that it is known to have; None if unknown.
    :ivar durable: the last operation that it is known to have on its disk; None if unknown.
    :ivar lag: how many operations it is behind this node; None if unknown.
    :ivar heard: seconds since the last message from it; None for never, or this node.
    :ivar epoch: the number of the epoch of the operation ``index``; None if unknown.
    :ivar agreed: the index up to which its state was found equal to that of this primary; None if
        nothing was compared.
    :ivar differs: whether its state was found to differ, and it has had no full sync since.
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
class SetView:
    """The status of the set.

    :ivar set_id: 16 hexadecimal digits; all 0 while there is none.
    :ivar formed: whether it has ever had more than one member.
    :ivar epoch: the number of the epoch that this node serves or follows; 0 for none.
    :ivar primary: its address; None if there is none.
    :ivar state: of the election on this node.
    :ivar committed: the commit index, as far as it is known here.
    :ivar last: the last index of this node's log.
    :ivar stopped: why this node does not follow, or takes no part; None while it does.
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


class WorkerView(NamedTuple):
    """The status of one worker, as its main process knows it.

    :ivar address: its name in the set.
    :ivar down: why it takes no clients; None if it does.
    :ivar obstacle: why the writes of its clients fail; None if they do not.
    """

    address: str
    down: str | None
    obstacle: str | None


class SetState(NamedTuple):
    """The status of the set, and the figures of this node.

    :ivar counters: of events, by name.
    :ivar connections: of clients, that of the request included.
    :ivar log_bytes: the size of the log on the disk.
    :ivar log_failing: whether the disk is full or broken, so that writes fail.
    :ivar behind: committed operations that a secondary lacks; None on other nodes.
    :ivar not_serving: why the data here is not kept up to date; None if it is.
    :ivar obstacle: why this node cannot take writes; None if it can.
    :ivar workers: those of this node.
    """

    view: SetView
    counters: Mapping[str, int]
    connections: int
    log_bytes: int
    log_failing: bool
    behind: int | None
    not_serving: str | None
    obstacle: str | None
    workers: Sequence[WorkerView]


class Metrics(NamedTuple):
    """The figures that the exporter of NunDB reads.

    :ivar pending: operations that some replica does not have.
    :ivar log_size: in bytes.
    :ivar log_count: operations of clients in the log.
    :ivar replication_ms: moving average of the time until a replica acknowledges an operation.
    :ivar command_ms: moving average of the time of a command.
    """

    pending: int
    log_size: int
    log_count: int
    replication_ms: float
    command_ms: float


class LogState(NamedTuple):
    """What the log of a node holds.

    :ivar pending: operations that some replica does not have.
    :ivar size: in bytes.
    :ivar operations: how many it holds, from the index ``first`` to ``last``.
    :ivar covered: the index up to which snapshots contain it.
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

    :ivar bytes: of its keys and values.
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
    """One database.

    :ivar keys: how many it has, without those that begin with ``$``.
    :ivar sessions: how many sessions of this process have selected it.
    """

    name: str
    strategy: str
    keys: int
    sessions: int
    has_rules: bool
    is_linked: bool


class DatabaseList(Struct):
    """All databases but ``$admin``, by name."""

    databases: list[DatabaseReport]


# -- the clients of a process ----------------------------------------------------------------------

Standing: TypeAlias = Literal["admin", "token", "user", "visitor", "nobody"]
"""How a session has logged in. ``token`` is that of the database; ``nobody`` has not logged in."""


class SessionReport(Struct):
    """One session.

    :ivar since: when it connected, in seconds since 1970.
    :ivar watches: how many keys, patterns and live queries it watches; ``watching`` names a few.
    :ivar backlog: bytes of output that wait for it.
    :ivar is_self: whether it is the session that asks.
    """

    id: int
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
    """A page of sessions.

    :ivar total: how many sessions there are, whatever was asked for.
    :ivar next: the id after which more follow; None if none do.
    """

    total: int
    sessions: list[SessionReport]
    next: int | None


class Refusal(Struct, frozen=True):
    """A request that was refused.

    :ivar request: such as ``login``, ``watch`` or ``set``.
    :ivar key: its key or pattern; None if it has none.
    :ivar kind: that of the error; ``reason`` is its message.
    :ivar template: the one whose rules have refused it, if any.
    :ivar action: the action that the rules have refused; None if the rules had no part in it.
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
    count: int = 0
    time: float = 0.0


class RefusalList(Struct):
    """The latest refusals, newest first."""

    refusals: list[Refusal]


class Sample(Struct):
    """The load of a process during a few seconds.

    :ivar time: when they ended, in seconds since 1970.
    :ivar writes: requests a second that write keys.
    :ivar deliveries: messages a second to watchers.
    :ivar latency_ms: the mean time from a request to its answer; None if none was timed.
    :ivar latency_p99_ms: the bound of the histogram below which 99 % of these times were.
    :ivar sessions: how many there were at the end.
    """

    time: float
    writes: float
    deliveries: float
    latency_ms: float | None
    latency_p99_ms: float | None
    sessions: int


class Figures(Struct):
    """Samples, oldest first, and the seconds between two of them."""

    interval: float
    samples: list[Sample]


# -- notices ---------------------------------------------------------------------------------------


class RightsChanged(NamedTuple):
    """The watches of some keys or patterns have ended, because the rights have changed."""

    patterns: Sequence[bytes]


class TokenExpiring(NamedTuple):
    """The signed token of the session expires in some seconds."""

    seconds: int


class TokenExpired(NamedTuple):
    """The signed token of the session for a database has expired, and its watches have ended."""

    database: bytes


class CutOff(NamedTuple):
    """All watches have ended, because the node gets no changes from a primary."""


class ConflictOpened(NamedTuple):
    """An arbiter is asked to decide a conflict; ``stored`` is the value of the conflict's key."""

    stored: bytes


class LinkFrame(NamedTuple):
    """A frame for a site that has dialled in; see :mod:`nuntwist.links.messages`."""

    text: str


Notice: TypeAlias = (
    RightsChanged | TokenExpiring | TokenExpired | CutOff | ConflictOpened | LinkFrame
)
