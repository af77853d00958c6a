"""The plans of runs.

A plan says how many nodes and clients there are, how they are configured, how they start, and which
faults may happen. ``python -m tests.simulation`` uses the named plans in turn; a seed
and the name of its plan repeat a run.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from nuntwist.config import NodeConfig

NETWORK_FAULTS: Final = ("one-way", "isolate", "bridge", "slow", "drop", "no-links")
USUAL_FAULTS: Final = (*NETWORK_FAULTS, "pause", "crash", "stop", "clock", "disk-full")
"""Faults that may happen to nodes at any time."""
PAGE_FAULTS: Final = (*USUAL_FAULTS, "isolate", "snapshot", "crash-in-sync")
CROWD_FAULTS: Final = ("isolate", "crash")
CHANGES: Final = ("join", "leave", "replace")
"""The faults that change the membership."""
START_FAULTS: Final = (*NETWORK_FAULTS, "pause", "crash")
ENGINE_FAULTS: Final = (
    "engine-cut",
    "engine-loses",
    "engine-slow",
    "engine-away",
    "engine-hole",
    "cut-off-primary",
    "isolate",
    "one-way",
    "slow",
    "drop",
    "pause",
    "crash",
    "stop",
    "lose-disk",
)
"""The usual faults of a replica set whose log is stored in an external engine."""


@dataclass(frozen=True)
class Plan:
    """The plan of a run.

    :ivar nodes: the number of members at the start.
    :ivar readers: the number of additional reader nodes. Each knows two members at first.
    :ivar spare: how many more nodes may join.
    :ivar keys: the number of keys of each kind (see
        :class:`tests.simulation.clients.writers.Writer`).
    :ivar apart: the minimum and maximum time between the starts of two nodes, in seconds.
    :ivar start_faults: faults that may happen for ``start_seconds`` while the replica set forms. If
        there are any, the nodes start in random order.
    :ivar seconds: how long faults happen while clients are connected.
    :ivar in_turn: whether each fault begins soon after the previous one has ended. Otherwise faults
        begin at random times, and may overlap.
    :ivar rest: how many seconds the nodes may take to become equal after the faults.
    :ivar config: the configuration of all nodes, without their addresses.
    :ivar silence_timeouts_ms: the seed chooses one of these for all nodes. With a short one, more
        faults cause an election.
    :ivar conflict_writers: the number of clients that cause conflicts in a separate database.
        ``arbiters`` is the number of clients that resolve these conflicts.
    :ivar pages: the number of clients of the JSON dialect.
    :ivar crowd: the number of further such clients, each of which uses only the keys of one room.
    :ivar visitors: the number of clients whose rights come from rules, which an administrator
        changes now and then.
    :ivar query_readers: the number of clients that send linearizable queries.
    :ivar contenders: the number of clients that compete for a lock.
    :ivar bursts: the share of a JSON client's writes that begin a burst of pipelined increments. If
        it is not zero, half of the nodes run only a few calls of each forwarded request, as a busy
        primary does.
    :ivar replay: the bytes of log after which a snapshot is due; None for the usual limit. With an
        engine, a checkpoint is due after a quarter of that.
    :ivar loses_responses: whether saved responses expire so soon that a retry may find none.
    """

    nodes: int = 3
    spare: int = 0
    readers: int = 0
    writers: int = 4
    watchers: int = 2
    pages: int = 0
    crowd: int = 0
    visitors: int = 0
    query_readers: int = 0
    contenders: int = 0
    bursts: float = 0.0
    conflict_writers: int = 0
    arbiters: int = 0
    keys: int = 4
    apart: tuple[float, float] = (0.01, 0.01)
    start_faults: tuple[str, ...] = ()
    start_seconds: float = 5.0
    seconds: float = 10.0
    in_turn: bool = False
    rest: float = 30.0
    config: NodeConfig = field(default_factory=lambda: NodeConfig(write_concern="majority"))
    silence_timeouts_ms: tuple[int, ...] = (1_000, 2_000, NodeConfig().silence_timeout_ms)
    faults: tuple[str, ...] = USUAL_FAULTS
    replay: int | None = None
    loses_responses: bool = False

    @property
    def has_engine(self) -> bool:
        """Whether an external engine stores the log. Otherwise the nodes elect a primary and
        replicate the log themselves."""
        return bool(self.config.oplog_url)

    @property
    def keeps_all(self) -> bool:
        """Whether the plan forbids the loss of any acknowledged write."""
        return self.config.write_concern == "majority"


_DISK: Final = Plan(faults=(*USUAL_FAULTS, "disk-fails"))
_STARTS: Final = Plan(apart=(0.0, 1.5), start_faults=START_FAULTS, seconds=3.0)
_PAGES: Final = Plan(writers=2, watchers=0, pages=4, faults=PAGE_FAULTS)
_LOCKS: Final = Plan(
    writers=1,
    watchers=0,
    contenders=3,
    seconds=25.0,
    rest=60.0,
    faults=("stop", "stop", "crash", "crash", "drop", "flush-hangs"),
    in_turn=True,
)
_CROWD: Final = Plan(writers=1, watchers=0, pages=1, crowd=1_000, seconds=6.0, faults=CROWD_FAULTS)
_ENGINE: Final = Plan(
    config=NodeConfig(write_concern="majority", oplog_url="memory://"),
    faults=(*ENGINE_FAULTS, "lose-all-disks", "disk-full", "clock"),
    writers=3,
    watchers=1,
    seconds=8.0,
    replay=4_000,
)


def _lazy(plan: Plan) -> Plan:
    """Return the plan with the default write concern, ``primary``.

    An acknowledged write may then be rolled back, but a node must have saved it in a file.
    """
    return replace(plan, config=replace(plan.config, write_concern="primary"))


PLANS: Final[Mapping[str, Plan]] = {
    "usual": Plan(),
    "primary": _lazy(Plan()),
    # The log is flushed once a second, and the power does not fail.
    "interval": Plan(config=NodeConfig(write_concern="majority", durability="interval")),
    # Disks fail too.
    "disk": _DISK,
    "primary-disk": _lazy(_DISK),
    "five": Plan(nodes=5, seconds=8.0),
    # The primary fails repeatedly, at the moments when writes are most likely to be lost.
    "failovers": Plan(faults=("depose", "crash-ahead", "crash-in-election"), in_turn=True),
    # Disks fill up or fail, together with network faults and stops.
    "full": Plan(faults=("disk-full", "disk-fails", "drop", "isolate", "stop")),
    # Flushes hang for long enough that a primary hands over its role.
    "hung": Plan(writers=2, pages=1, seconds=20.0, faults=("flush-hangs", "drop", "crash")),
    # Clients compete for a lock, during restarts, kills and hung flushes.
    "locks": _LOCKS,
    # The nodes start for the first time in random order, while connections fail.
    # Each may create a replica set of its own.
    "starts": replace(_STARTS, config=NodeConfig(write_concern="majority", election_quorum="auto")),
    # Five nodes start in random order while connections fail.
    "starts-five": replace(_STARTS, nodes=5, apart=(0.0, 1.0)),
    "members": Plan(spare=2, faults=(*USUAL_FAULTS, *CHANGES, *CHANGES)),
    # Members lose their disks, and start again from their snapshots.
    "from-snapshots": Plan(faults=("replace-from-snapshots", "crash", "drop", "slow")),
    # Members are restored from old copies of their files.
    "restored": Plan(faults=("restore", "restore", "restore-voter", "crash", "drop", "slow")),
    # Clients use the JSON dialect, while logs are trimmed or rolled back.
    "pages": _PAGES,
    "pages-primary": _lazy(_PAGES),
    # Clients pipeline writes and send linearizable queries, while the primary is often lost.
    "bursts": replace(
        _PAGES,
        writers=1,
        query_readers=1,
        bursts=0.1,
        faults=("depose", "crash-ahead"),
        in_turn=True,
    ),
    # Visitors read and write under access rules that keep changing, while the primary is often
    # lost.
    "rules": Plan(
        writers=2,
        watchers=0,
        visitors=4,
        query_readers=1,
        faults=(*PAGE_FAULTS, "depose", "depose"),
    ),
    # A thousand clients send 3,000 writes a second. A seed takes about a minute.
    "crowd": _CROWD,
    "crowd-primary": _lazy(_CROWD),
    # Clients cause conflicts, and arbiters on any node resolve them or stay silent.
    "arbiters": Plan(writers=1, watchers=0, conflict_writers=3, arbiters=3, seconds=8.0),
    # Clients also connect to two read-only nodes, while the members change and the primary is often
    # lost.
    "readers": Plan(
        readers=2,
        spare=1,
        pages=2,
        query_readers=2,
        faults=(*PAGE_FAULTS, "join", "leave", "depose", "crash-ahead"),
    ),
    "readers-starts": _lazy(replace(_STARTS, readers=2)),
    # Logs are trimmed, so that nodes need a full sync.
    "copies": Plan(
        spare=1, faults=(*USUAL_FAULTS, *CHANGES, "snapshot", "snapshot", "crash-in-sync")
    ),
    # An external engine stores the log. The low limit ``replay`` makes the nodes write checkpoints
    # and trim the log all the time.
    "engine": _ENGINE,
    "engine-disk": replace(
        _ENGINE,
        nodes=2,
        config=replace(_ENGINE.config, durability="disk"),
        faults=(*_ENGINE.faults, "disk-fails"),
    ),
    "engine-hung": replace(_ENGINE, seconds=20.0, faults=("flush-hangs", "drop", "crash")),
    "engine-locks": replace(_LOCKS, config=_ENGINE.config, readers=1),
    "engine-failovers": replace(
        _ENGINE,
        faults=("cut-off-primary", "crash-ahead", "crash-in-election", "engine-slow", "stop"),
        in_turn=True,
    ),
    "engine-pages": replace(
        _ENGINE,
        nodes=2,
        readers=2,
        writers=1,
        pages=2,
        query_readers=2,
        bursts=0.05,
        seconds=6.0,
        faults=(*ENGINE_FAULTS, "lose-all-disks", "snapshot", "crash-in-sync"),
    ),
    # One node after another is cut off from the other nodes, but still reaches the log engine.
    "engine-partitions": replace(
        _ENGINE, writers=1, pages=1, seconds=18.0, faults=("only-engine",), in_turn=True
    ),
    # Visitors write keys with TTLs, under access rules that maintain counted fields. They also
    # connect to a read-only node.
    "engine-rules": replace(
        _ENGINE,
        readers=1,
        writers=1,
        watchers=0,
        visitors=4,
        query_readers=1,
        faults=(*ENGINE_FAULTS, "cut-off-primary", "snapshot", "crash-in-sync"),
    ),
    # The log engine loses its last entries, so acknowledged writes may be lost. From then on, the
    # run checks only that each node keeps the records that it has seen committed.
    "engine-forgets": replace(_ENGINE, faults=(*ENGINE_FAULTS, *["engine-forgets"] * 8), writers=4),
}
"""The named plans."""

MIX: Final[Sequence[str]] = (
    "usual",
    "disk",
    "members",
    "primary",
    "starts",
    "full",
    "interval",
    "copies",
    "disk",
    "primary-disk",
    "members",
    "starts",
    "usual",
    "five",
    "starts-five",
    "arbiters",
    "restored",
    "pages",
    "pages-primary",
    "failovers",
    "rules",
    "readers",
    "readers-starts",
    "bursts",
    "from-snapshots",
    "hung",
    "locks",
)
"""The names of the plans that consecutive seeds cycle through."""
ENGINE_MIX: Final[Sequence[str]] = (
    "engine",
    "engine-pages",
    "engine-disk",
    "engine",
    "engine-failovers",
    "engine-forgets",
    "engine-partitions",
    "engine-rules",
    "engine-hung",
    "engine-locks",
)
"""The names of the plans that consecutive seeds cycle through with ``--engine``."""


def plan_of(seed: int, has_engine: bool = False) -> str:
    """The name of the plan for a seed."""
    mix = ENGINE_MIX if has_engine else MIX
    return mix[seed % len(mix)]
