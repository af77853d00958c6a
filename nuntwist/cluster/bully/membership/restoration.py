"""Brings a replica set back from snapshots, after all of its disks were lost.

A *restored* node has the snapshots of a former node, but neither its id nor its log. It cannot know
whether the replica set in those snapshots still runs, so it ignores their list of members, and
dials only its configured addresses. If those lead to a replica set, it joins that one, unless
its snapshots would be lost by that (:func:`would_be_lost`).

Otherwise the restored nodes create a new replica set, but only when no newer data can exist:

- all configured nodes are connected,
- none of them has a log,
- they are at least as many as the members in the newest snapshots, and
- those snapshots are not from a standalone node, such as a test, that took a member's prefix.

A node for which all this holds *nominates* the node with the newest snapshots, which then creates
the replica set. The nomination is needed because the nodes may all be configured with the address
of a single node, which is then the only one that can count them.
"""

from collections.abc import Collection, Mapping
from datetime import UTC, datetime
from typing import Final

from nuntwist.base.addresses import in_short
from nuntwist.base.log_entry import NO_EPOCH, stamp_milliseconds
from nuntwist.base.manual import manual
from nuntwist.cluster.bully.membership.members import (
    Hello,
    decode_members,
    own_members,
)
from nuntwist.cluster.bully.membership.peers import BullyPeers
from nuntwist.cluster.hard_state import NodeIdentity, RestoredData
from nuntwist.cluster.replica import Replica
from nuntwist.interfaces import SnapshotHeader

RUNBOOK: Final = manual("operations/runbooks.md", "All disks are lost")


def restored_data(
    identity: NodeIdentity, replica: Replica, headers: Collection[SnapshotHeader]
) -> RestoredData | None:
    """Describe the data of a restored node at its start; None for any other node.

    A node that was stopped while it joined a replica set also counts, because it too holds the data
    of a replica set of which it is no member.

    :param headers: those of the node's snapshots.
    """
    state = identity.hard_state
    if state.formed or state.own_data or state.reader:
        return None
    listed = decode_members(replica.members)
    if own_members(replica.members, identity).set_id or listed.set_id in state.original.set_ids:
        return None
    oplog = replica.journal.oplog
    has_only_snapshots = replica.last.index > 0 and oplog.count == 0
    if not listed.set_id and not has_only_snapshots:
        return None
    epoch = max([replica.last.epoch, *(header.epoch for header in headers)])
    stamp = max([oplog.last_stamp, *(header.stamp for header in headers)])
    return RestoredData(
        epoch_number=epoch.number,
        index=replica.last.index,
        time=stamp_milliseconds(stamp),
        set_id=listed.set_id,
        members=len(listed.members),
    )


def time_text(milliseconds: int) -> str:
    """Format a time, in milliseconds since 1970, for an operator."""
    return f"{datetime.fromtimestamp(milliseconds / 1000, UTC):%Y-%m-%dT%H:%M:%SZ}"


def would_be_lost(restored: RestoredData, hello: Hello) -> bool:
    """Whether another node lacks restored data, which joining its replica set would replace."""
    if restored.set_id == hello.set_id:
        # Snapshots hold only committed entries, but a primary without a quorum may lack those.
        return hello.position.index < restored.index
    if not hello.holds_data:
        return True
    source = hello.restored_from
    if source is not None and not _is_newer(restored, source):
        return False
    # The positions of unrelated logs cannot be compared. But a standalone node has no id of a
    # replica set, and may have become this one.
    return restored.set_id != 0 or hello.position.index < restored.index


def _is_newer(restored: RestoredData, other: RestoredData) -> bool:
    if restored.set_id == other.set_id and restored.index <= other.index:
        return False
    if NO_EPOCH.number in (restored.epoch_number, other.epoch_number):
        return restored.index > other.index
    return (restored.epoch_number, restored.index) > (other.epoch_number, other.index)


class Restoration:
    """Evaluates the conditions for a new replica set, as one node sees them at one moment.

    :param hellos: the ``Hello`` of this node and of each connected node, by node id. At least one
        of them must be restored, and none a reader.
    :param absent: the configured addresses that are not connected.
    """

    def __init__(
        self, peers: BullyPeers, hellos: Mapping[int, Hello], absent: Collection[str]
    ) -> None:
        self._peers = peers
        self._hellos = hellos
        self._absent = absent
        self._restored = {node: hello.restored for node, hello in hellos.items() if hello.restored}
        self._with_log = [node for node, hello in hellos.items() if _knows_a_log(hello)]
        self._newest = max(self._restored, key=self._rank)
        self._missing = self._restored[self._newest].members - len(hellos)
        has_members = any(restored.members for restored in self._restored.values())
        self._is_suspect = has_members and not self._restored[self._newest].members
        self._must_wait = bool(absent or self._with_log or self._is_suspect)

    def _rank(self, node: int) -> tuple[int, int, bool, int]:
        restored = self._restored[node]
        # Up to release 2.3.0, the snapshots of a secondary have no epoch.
        has_epochs = all(data.epoch_number != NO_EPOCH.number for data in self._restored.values())
        epoch_number = restored.epoch_number if has_epochs else 0
        return epoch_number, restored.index, self._hellos[node].eligible, node

    def nominee(self) -> int:
        """Return the id of the node with the newest snapshots if all conditions hold; else 0."""
        return 0 if self._must_wait or self._missing > 0 else self._newest

    def may_create(self) -> bool:
        """Whether this node creates the new replica set now."""
        me = self._peers.me
        if self._must_wait or self._newest != me or not self._hellos[me].eligible:
            return False
        nominees = [hello.nominee for node, hello in self._hellos.items() if node != me]
        return me in (self.nominee(), *nominees)

    def waiting_message(self) -> str:
        """Say for whom this node waits, and how an operator can go on."""
        newest = self._peers.names(self._newest)
        if self._with_log:
            return (
                f"this node waits to join {self._peers.names(*self._with_log)}, which has a log or"
                " reaches a node that has one: keep that data directory, and run nun-db status"
                " there. If that node was removed from the replica set, stop it"
            )
        if self._is_suspect:
            return (
                f"the newest snapshots, those of {newest}, were written by a standalone node, and"
                " the others by members. If that was a copy, restart that node with an empty data"
                " directory and a new NUN_S3_PREFIX. To continue with its data, restart it without"
                f" NUN_REPLICATE_ADDR; see {RUNBOOK}"
            )
        if self._absent:
            awaited = ", ".join(map(in_short, self._absent))
        elif self._missing > 0:
            members = self._restored[self._newest].members
            awaited = (
                f"more nodes, because the replica set of the snapshots had {members} members, and"
                f" it reaches only {self._peers.names(*self._hellos)}"
            )
        elif not self._hellos[self._newest].eligible:
            return f"{newest} has the newest snapshots: let NUN_ELECTION allow it to be primary"
        else:
            return f"this node waits for {newest}, which has the newest snapshots: see its status"
        election = "" if self._hellos[self._newest].eligible else ", and name it in NUN_ELECTION"
        return (
            f"this node has no log, and waits for {awaited}. An absent node may have newer data. To"
            f" go on without it, restart {newest}, whose snapshots of"
            f" {time_text(self._restored[self._newest].time)} are the newest here, without"
            f" NUN_REPLICATE_ADDR{election}; see {RUNBOOK}"
        )


def _knows_a_log(hello: Hello) -> bool:
    """Whether a node has a log that matters, or is joining the replica set of a node with one."""
    if hello.restored is not None:
        return hello.set_id != 0
    return hello.holds_data or hello.formed
