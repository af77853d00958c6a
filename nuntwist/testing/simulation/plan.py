"""The plans of runs, and the options of the command line.

A plan says how many nodes and clients there are, how they are configured, how they start, and which
faults may happen. ``python -m nuntwist.testing.simulation`` uses the named plans in turn; a seed
and the name of its plan repeat a run.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from types import MappingProxyType
from typing import Final

from nuntwist.config import NodeConfig

NETWORK_FAULTS: Final = ("one-way", "isolate", "bridge", "slow", "drop", "no-links")
USUAL_FAULTS: Final = (*NETWORK_FAULTS, "pause", "crash", "stop", "clock", "disk-full")
"""Faults that may happen to nodes at any time."""
PAGE_FAULTS: Final = (*USUAL_FAULTS, "isolate", "snapshot", "crash-in-sync")
CROWD_FAULTS: Final = ("isolate", "crash")
CHANGES: Final = ("join", "leave", "replace")
"""Changes of the members."""
START_FAULTS: Final = (*NETWORK_FAULTS, "pause", "crash")


@dataclass(frozen=True)
class Plan:
    """The plan of a run.

    :ivar nodes: the number of nodes at the start.
    :ivar spare: how many more may join.
    :ivar keys: of each kind (see :class:`nuntwist.testing.simulation.clients.writers.Writer`).
    :ivar apart: the minimum and maximum time between the starts of two nodes, in seconds.
    :ivar shuffled: whether the nodes start in random order.
    :ivar start_faults: faults that may happen while the set forms, for ``start_seconds``.
    :ivar seconds: how long faults happen while clients are connected.
    :ivar rest: after that, how long it may take until all nodes are equal, in seconds.
    :ivar config: of all nodes, without their addresses.
    :ivar conflict_writers: clients that cause conflicts in a database of their own, which
        ``arbiters`` decide.
    :ivar pages: clients of the JSON dialect.
    :ivar crowd: further pages, in rooms.
    :ivar reads: whether clients also read, with linearizable reads.
    """

    nodes: int = 3
    spare: int = 0
    writers: int = 4
    watchers: int = 2
    pages: int = 0
    crowd: int = 0
    conflict_writers: int = 0
    arbiters: int = 0
    keys: int = 4
    apart: tuple[float, float] = (0.01, 0.01)
    shuffled: bool = False
    start_faults: tuple[str, ...] = ()
    start_seconds: float = 5.0
    seconds: float = 10.0
    rest: float = 30.0
    config: NodeConfig = field(default_factory=lambda: NodeConfig(write_concern="majority"))
    reads: bool = True
    faults: tuple[str, ...] = USUAL_FAULTS

    @property
    def keeps_all(self) -> bool:
        """Whether no answered write may be lost."""
        return self.config.write_concern == "majority"


def _settings(**settings: str | int) -> NodeConfig:
    return NodeConfig(**{"write_concern": "majority", **settings})  # type: ignore[arg-type]  # by name


PLANS: Final[Mapping[str, Plan]] = MappingProxyType(
    {
        "usual": Plan(),
        # Power may fail, which loses data that was not flushed.
        "disk": Plan(config=_settings(durability="disk"), faults=(*USUAL_FAULTS, "disk-fails")),
        "five": Plan(nodes=5, seconds=8.0),
        # The default write concern: an answered write may be removed from the log, but then it
        # is in a file.
        "primary": Plan(config=_settings(write_concern="primary"), reads=False),
        "primary-disk": Plan(
            config=_settings(write_concern="primary", durability="disk"),
            reads=False,
            faults=(*USUAL_FAULTS, "disk-fails"),
        ),
        # Mostly full disks.
        "full": Plan(faults=("disk-full", "disk-fails", "drop", "isolate", "stop")),
        # The first start in random order, while connections fail.
        "starts": Plan(apart=(0.0, 1.5), shuffled=True, start_faults=START_FAULTS, seconds=3.0),
        # The same with more nodes. They must not form two sets, so a majority is required.
        "starts-five": Plan(
            nodes=5,
            apart=(0.0, 1.0),
            shuffled=True,
            start_faults=START_FAULTS,
            seconds=3.0,
            config=_settings(election_quorum="majority"),
        ),
        "members": Plan(spare=2, faults=(*USUAL_FAULTS, *CHANGES, *CHANGES)),
        # Members are restored from old copies of their files.
        "restored": Plan(faults=("restore", "restore", "crash", "drop", "slow")),
        # Clients of the JSON dialect; logs drop their beginning, or are cut.
        "pages": Plan(writers=2, watchers=0, pages=4, faults=PAGE_FAULTS),
        "pages-primary": Plan(
            *(3, 0, 2, 0),
            pages=4,
            config=_settings(write_concern="primary"),
            reads=False,
            faults=PAGE_FAULTS,
        ),
        # A thousand pages with 3,000 writes a second; a seed takes about a minute.
        "crowd": Plan(*(3, 0, 1, 0), pages=1, crowd=1_000, seconds=6.0, faults=CROWD_FAULTS),
        "crowd-primary": Plan(
            *(3, 0, 1, 0),
            pages=1,
            crowd=1_000,
            seconds=6.0,
            config=_settings(write_concern="primary"),
            reads=False,
            faults=CROWD_FAULTS,
        ),
        # Arbiters on any node, some of which do not answer, and clients that cause conflicts.
        "arbiters": Plan(
            *(3, 0, 1, 0),
            conflict_writers=3,
            arbiters=3,
            seconds=8.0,
        ),
        # Logs drop their beginning, so that nodes need a full sync.
        "copies": Plan(
            spare=1, faults=(*USUAL_FAULTS, *CHANGES, "snapshot", "snapshot", "crash-in-sync")
        ),
    }
)
"""The named plans."""

MIX: Final[Sequence[str]] = (
    *("usual", "disk", "members", "primary", "starts"),
    *("full", "usual", "copies", "disk", "primary-disk"),
    *("members", "starts", "usual", "five", "starts-five", "arbiters", "restored"),
    *("pages", "pages-primary"),
)
"""The plans that seeds use in turn."""


def plan_of(seed: int) -> str:
    """The name of the plan for a seed."""
    return MIX[seed % len(MIX)]


PROGRAM: Final = "python -m nuntwist.testing.simulation"


@dataclass(frozen=True)
class Options:
    """The options of the command line that select a plan.

    :ivar plan: the name of the plan of all seeds; None for the mix.
    :ivar share: the duration of faults, as a share of that in the plan.
    """

    plan: str | None = None
    nodes: int | None = None
    seconds: float | None = None
    faults: str | None = None
    share: float | None = None

    def plan_of(self, seed: int) -> tuple[str, Plan]:
        """The plan of a seed, with its name."""
        name = self.plan or plan_of(seed)
        plan = PLANS[name]
        if self.nodes is not None:
            plan = replace(plan, nodes=self.nodes)
        if self.seconds is not None:
            plan = replace(plan, seconds=self.seconds)
        if self.share is not None:
            plan = replace(plan, seconds=plan.seconds * self.share)
        if self.faults is not None:
            plan = replace(plan, faults=tuple(filter(None, self.faults.split(","))))
        return name, plan

    def command(self, seed: int) -> str:
        """The command that repeats a seed."""
        words = [PROGRAM, "--seed", str(seed), "--plan", self.plan_of(seed)[0]]
        for name in ("nodes", "seconds", "share", "faults"):
            value = getattr(self, name)
            if value is not None:
                words += [f"--{name}", shlex.quote(str(value))]
        return " ".join([*words, "--trace"])
