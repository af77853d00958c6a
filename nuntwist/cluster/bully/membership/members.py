"""The list of members, the messages about it, and which of two replica sets remains when they meet.

The list is a key of ``$admin`` that only the primary writes. So it is in the log, in snapshots and
in full syncs, and each node gets it together with what was decided by those members. It changes by
one node at a time, and the next change waits until the last one is committed. Then a majority of
the old list and one of the new list share a node, so different lists cannot elect two primaries
(Ongaro, 2014, section 4.1).

The first node of a replica set creates it, with itself as the only member. A replica set is
*formed* when it has more than one member and that is committed. When nodes of two replica sets
connect, one of the two is abandoned (:func:`gives_way`): its nodes join the other, and the entries
that were only in their logs are kept in a file.

``Hello`` is the first message on a connection, and is sent again when anything in it changes.
Messages about elections or the log count only between nodes whose last ``Hello`` named the same
replica set.

================  ================================================================================
``Hello``         any node: my replica set, and my role in it
``JoinRequest``   a node to the members of the replica set it wants to join (the primary adds it)
``MemberList``    the reply: the members; the primary will send you the log
``LogShortened``  either to a member: your log lacks entries that you acknowledged, so you do not
                  count
``LogRecovered``  the primary to that member: you have all entries again
``Invitation``    the primary to a node outside the replica set: an operator wants you to join
================  ================================================================================
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Annotated, Final

from msgspec import Meta, MsgspecError, Struct, json

from nuntwist.base.log_entry import Position
from nuntwist.cluster.hard_state import NodeIdentity, RestoredData
from nuntwist.cluster.peers.frames import PeerMessage

MAX_MEMBERS: Final = 32
"""The maximum number of members in a replica set."""
MAX_REMOVED: Final = 256
"""How many removed members a replica set remembers. The oldest is forgotten first."""

_Id = Annotated[str, Meta(pattern=r"\A[0-9a-f]{16}\Z")]
_Address = Annotated[str, Meta(pattern=r"\A[!-~]{1,255}\Z")]


class Hello(PeerMessage):
    """Announces a node's replica set, role and log position to another node.

    :ivar epoch_number: the epoch in which the sender is primary or secondary; 0 for none.
    :ivar set_id: the id of the sender's replica set; 0 for none.
    :ivar formed: whether that replica set has had more than one member.
    :ivar complete: whether the sender's log has all entries that the sender has acknowledged.
    :ivar holds_data: whether it has a database other than ``$admin``.
    :ivar serves: whether it is primary.
    :ivar member: whether it is a member of that replica set, as far as it knows.
    :ivar eligible: whether it may be primary.
    :ivar can_write: whether its log accepts new entries.
    :ivar since: when the first node of the replica set was started, in milliseconds since 1970.
    :ivar position: where the sender's log ends.
    :ivar plugins: the names of its plugins, in their order.
    :ivar reader: whether it is a reader, which never becomes a member.
    :ivar rule_settings: the settings in access rules that the sender supports, among
        :data:`nuntwist.model.access.rule_compatibility.NEW_SETTINGS`.
    :ivar unsettled: whether the sender may be a copy (:mod:`nuntwist.server.copies`).
    :ivar restored: the snapshots from which it has started, until it is a member.
    :ivar refused: the ids of the replica sets that lack those snapshots.
    :ivar nominee: the id of the node that may create a replica set from snapshots; 0 for none.
    :ivar restored_from: the snapshots from which its replica set was created, if any.
    :ivar election: its NUN_ELECTION; empty for a reader.
    """

    set_id: int
    formed: bool
    complete: bool
    holds_data: bool
    serves: bool
    member: bool
    eligible: bool
    can_write: bool
    since: int
    position: Position
    plugins: tuple[str, ...] = ()
    reader: bool = False
    rule_settings: tuple[str, ...] = ()
    unsettled: bool = False
    restored: RestoredData | None = None
    refused: frozenset[int] = frozenset()
    nominee: int = 0
    restored_from: RestoredData | None = None
    election: str = ""


class JoinRequest(PeerMessage):
    """The sender asks to become a member of the replica set with this id."""

    set_id: int


class MemberList(PeerMessage):
    """The response to a ``JoinRequest``: the current members of the replica set.

    :ivar members: an encoded :class:`nuntwist.cluster.bully.membership.members.Membership`.
    """

    members: bytes


class LogRecovered(PeerMessage):
    """The primary tells a member that had lost log entries that it has all of them again."""


class LogShortened(PeerMessage):
    """Tells a member that it has lost log entries: it once acknowledged the log up to ``position``,
    but its log now ends earlier."""

    position: Position


class Invitation(PeerMessage):
    """The primary asks a node to join the replica set with this id, on behalf of an operator."""

    set_id: int


class _Stored(Struct, omit_defaults=True):
    """The list of members as it is stored in its key of ``$admin``."""

    set: _Id
    members: Annotated[dict[_Id, _Address], Meta(max_length=MAX_MEMBERS)]
    removed: Annotated[tuple[_Id, ...], Meta(max_length=MAX_REMOVED)] = ()


@dataclass(frozen=True, slots=True)
class Membership:
    """The members of a replica set.

    :ivar set_id: 64 random bits; 0 for no replica set.
    :ivar members: the address of each member, by node id.
    :ivar removed: the ids of the nodes that an operator has removed, oldest first. The primary
        refuses their requests to join.
    """

    set_id: int = 0
    members: Mapping[int, str] = field(default_factory=dict)
    removed: tuple[int, ...] = ()

    def encode(self) -> bytes:
        """Encode the list for its key in ``$admin``."""
        members = {f"{node:016x}": address for node, address in sorted(self.members.items())}
        removed = tuple(f"{node:016x}" for node in self.removed)
        return json.encode(_Stored(f"{self.set_id:016x}", members, removed))

    def joined(self, node: int, address: str) -> Membership:
        """The list with one more member, or with a new address for a member."""
        return replace(self.readmitted(node), members={**self.members, node: address})

    def left(self, node: int) -> Membership:
        """The list with one member less."""
        return replace(self, members={n: a for n, a in self.members.items() if n != node})

    def barred(self, node: int) -> Membership:
        """The list without a member, which may not join again until it is readmitted."""
        removed = (*self.removed, node)
        return replace(self.left(node), removed=removed[-MAX_REMOVED:])

    def readmitted(self, node: int) -> Membership:
        """The list that allows a removed node to join again."""
        return replace(self, removed=tuple(other for other in self.removed if other != node))

    def at(self, address: str) -> int | None:
        """The id of the member at an address; None if there is none."""
        return next((node for node, held in self.members.items() if held == address), None)


def decode_members(value: bytes | None) -> Membership:
    """Decode a stored list of members. A missing or invalid value means that there is no replica
    set."""
    try:
        saved = json.decode(value or b"", type=_Stored)
    except MsgspecError, RecursionError:
        return Membership()
    members = {int(node, 16): address for node, address in saved.members.items()}
    removed = tuple(int(node, 16) for node in saved.removed)
    return Membership() if 0 in members else Membership(int(saved.set, 16), members, removed)


def own_members(value: bytes | None, identity: NodeIdentity) -> Membership:
    """Decode a stored list of members, unless this node has never belonged to that replica set.

    Such a list has come with the snapshots or the directory of another node. Dialling its addresses
    would let a staging copy join production.
    """
    listed = decode_members(value)
    is_named = identity.node_id in (*listed.members, *listed.removed)
    is_known = listed.set_id in (identity.hard_state.formed, identity.hard_state.left)
    return listed if is_named or is_known else Membership()


def gives_way(mine: Hello, theirs: Hello) -> bool | None:
    """When nodes of two replica sets meet, return whether this node must abandon its replica set
    and join the other.

    A replica set that has had several members (is *formed*) is preferred. Ties go to the one whose
    node may be primary, then to the one with data, then to the older one.

    :return: None if both replica sets are formed: then neither is abandoned.
    """
    if mine.formed and theirs.formed:
        return None
    return standing(theirs) > standing(mine)


def standing(hello: Hello) -> tuple[bool, bool, bool, int, int]:
    """Return the rank of a replica set, given the ``Hello`` of one of its nodes. When two replica
    sets meet, the nodes of the lower-ranking one join the other."""
    return hello.formed, hello.eligible, hello.holds_data, -hello.since, hello.set_id
