"""Which set a node belongs to, and how it joins and leaves it.

A node knows its set from its state (:mod:`nuntwist.cluster.membership.members`), or has none yet::

    no set ──none found within a round──▶ creates one ──another member joins──▶ formed
      │                                     │
      └──────finds a set──────────┴──finds one that remains──▶ joining ──▶ member of that set

Nodes tell each other their set by ``Hello``. A joining node sends ``JoinRequest`` to the nodes of
that set until its own state has it as a member. All members reply with the list of members, so the
node finds the primary, which adds it; meanwhile it follows the primary like any other secondary. If
the set disappears before the node has taken over any of its state, the node returns to its own.

Among several nodes without a set, the one with the most complete log creates it, then the one that
was started first; the others join. None is created while a configured address accepts connections
but has no link with this node: that process hangs or refuses it, and may belong to a set. A member
that has lost its state, as by a crash in a full sync, waits for the set that it was in.
"""

from __future__ import annotations

from typing import Final

from twisted.logger import Logger

from nuntwist.addresses import in_short
from nuntwist.cluster.member import Member, Part
from nuntwist.cluster.membership.members import (
    Hello,
    Invitation,
    JoinRequest,
    MemberList,
    Membership,
    decode_members,
    gives_way,
)

ASK_SECONDS: Final = 0.5
"""Seconds between two requests to join."""


class Discovery(Part):
    """Finds the set of a node, and keeps the list of its members.

    :param member: its handlers are set.
    """

    _log = Logger()

    def __init__(self, member: Member) -> None:
        self._member = member
        self._changed_at = 0
        self._foreign: set[int] = set()
        waits = not member.set_id and member.terms.told_of > 1
        self._due = member.clock.seconds() + (member.timing.round if waits else 0.0)
        member.parts.append(self)
        member.listeners.append(self._update)
        member.handlers[JoinRequest] = self._join_requested
        member.handlers[MemberList] = self._member_list_received
        member.handlers[Invitation] = self._invited

    # -- other nodes -------------------------------------------------------------------------

    def hello_received(self, node: int, hello: Hello) -> None:
        """A node may be of another set: then one of the two sets is given up."""
        member = self._member
        if hello.set_id in (0, member.set_id, member.identity.hard_state.left):
            return
        is_given_up = gives_way(member.hello(), hello)
        formed = member.identity.hard_state.formed
        if formed and hello.set_id != formed and is_given_up:
            is_given_up = None if hello.formed else False
        if is_given_up:
            self._join(hello)
        elif is_given_up is None and node not in self._foreign:
            self._foreign.add(node)
            self._log.error(
                "the node at {address} belongs to another replica set, so its messages are ignored."
                " To make it join this one, stop it, move its data directory away, and start it"
                " again",
                address=in_short(member.address_of(node) or "-"),
            )

    def unlinked(self, node: int) -> None:
        """The set that this node wanted to join may have disappeared."""
        member = self._member
        joins = member.set_id and not member.is_logged and member.me not in member.members
        if joins and member.running and not member.connected:
            self._due = member.clock.seconds() + member.timing.round
            member.change_set(decode_members(member.seen_members), member.started, True)

    def _join(self, hello: Hello) -> None:
        member = self._member
        self._log.info(
            "this node joins the replica set {set_id:016x}{loss}",
            set_id=hello.set_id,
            loss="; writes that only this node has are kept in a file"
            if member.machine.holds_data
            else "",
        )
        self._due = member.clock.seconds()
        member.change_set(Membership(hello.set_id), hello.since, False)

    def _invited(self, node: int, message: Invitation) -> None:
        """An operator wants this node to join a set."""
        member = self._member
        if not member.is_member and member.set_id in (0, message.set_id):
            member.note(left=0)
            self._due = member.clock.seconds()
            hello = member.hellos.get(node)
            if not member.set_id and hello is not None and hello.set_id == message.set_id:
                self._join(hello)

    def _join_requested(self, node: int, message: JoinRequest) -> None:
        member = self._member
        if member.leadership is not None:
            member.leadership.admit(node, member.address_of(node) or "-")
            member.on_addresses()
        elif member.is_member:
            # It may know only this node, and needs the address of the primary.
            member.send(node, MemberList(member.election.number, member.membership.encode()))

    def _member_list_received(self, node: int, message: MemberList) -> None:
        member, told = self._member, decode_members(message.members)
        if not member.is_member and told.set_id == member.set_id and told != member.membership:
            member.membership = told
            member.on_addresses()

    # -- this node ---------------------------------------------------------------------------

    def _update(self) -> None:
        """Act on a new list of members, and do what is due."""
        member = self._member
        if member.machine.members != member.seen_members:
            self._read_members()
        if 0 < self._changed_at <= member.committed:
            self._committed()
        # The loop that calls this may be a moment early.
        if member.clock.seconds() + 0.001 >= self._due:
            self._settle()

    def _read_members(self) -> None:
        member = self._member
        member.seen_members = member.machine.members
        told, was_member = decode_members(member.seen_members), member.is_member
        member.is_logged = told.set_id == member.set_id
        if not member.is_logged:
            return
        member.membership = told
        self._changed_at = member.last.index
        if member.leadership is not None:
            member.leadership.reconfigured(told)
        member.on_addresses()
        if member.is_member:
            member.note(left=0)
        elif was_member:
            self._log.warn("this node was removed from its replica set")
            member.note(left=member.set_id, formed=0)

    def _committed(self) -> None:
        """The last change of the members is committed."""
        member = self._member
        if member.leadership is not None and not member.is_member:
            # This primary has removed itself from the set.
            member.election.step_down(member.leadership.best() or 0)
        elif member.is_member and len(member.members) > 1:
            self._changed_at = 0
            if member.identity.hard_state.formed != member.set_id:
                member.note(formed=member.set_id)
                self._log.info(
                    "the replica set {set_id:016x} is formed: {members}",
                    set_id=member.set_id,
                    members=", ".join(sorted(map(in_short, member.membership.members.values()))),
                )

    def _settle(self) -> None:
        """Create a set, or ask to join one."""
        member, now = self._member, self._member.clock.seconds()
        if member.set_id:
            self._due = now + ASK_SECONDS
            if not member.is_member or member.election.primary is None:
                self._ask()
            return
        self._due = now + member.timing.round
        is_new = not member.identity.hard_state.formed
        if is_new and self._is_first() and member.unlinked_peer() is None:
            members = Membership(member.identity.new_id(), {member.me: member.terms.address})
            self._log.info(
                "no replica set was found: this node creates the set {set_id:016x}",
                set_id=members.set_id,
            )
            member.membership, member.is_logged = members, False

    def _is_first(self) -> bool:
        """Whether this node should create the set."""
        member, terms = self._member, self._member.terms
        needed = terms.told_of // 2 + 1 if terms.quorum == "majority" else 1
        mine = member.hello()
        others = [_rank(hello, node) for node, hello in member.hellos.items() if _may_create(hello)]
        is_best = all(rank < _rank(mine, member.me) for rank in others)
        return _may_create(mine) and is_best and 1 + len(member.hellos) >= needed

    def _ask(self) -> None:
        member = self._member
        # A member asks if there is a primary that does not know it: the last one was lost before it
        # had logged this member.
        is_served = any(member.hellos[node].serves for node in member.connected)
        if member.identity.hard_state.left != member.set_id and (is_served or not member.is_member):
            for node in member.connected:
                member.send(node, JoinRequest(member.election.number, member.set_id))


def _may_create(hello: Hello) -> bool:
    return hello.eligible and not hello.set_id


def _rank(hello: Hello, node: int) -> tuple[int, int, int]:
    return hello.position.index, -hello.since, node
