"""The primary adds and removes members, one at a time.

A node that joins is a *learner* first: it gets the log and does not count. When it has all entries
that existed when it connected, it becomes a member. Removals are made before additions::

    learner ──has the log──▶┐
                            ├─▶ logged ──committed──▶ settled: the next change
    removal ──its turn─────▶┘

The next change waits until the last one is committed, and the first one until an entry of this
epoch is (Ongaro's correction of 2015 to single-server changes). So a majority of the old list and
one of the new list share a node, and different lists cannot elect two primaries.
"""

from collections.abc import Callable, Container, Mapping

from twisted.internet.defer import Deferred, fail
from twisted.logger import Logger

from nuntwist.base.addresses import in_short
from nuntwist.cluster.bully.membership.members import MAX_MEMBERS, Membership
from nuntwist.errors import NO_LONGER_PRIMARY, CommandError

_logger = Logger()


class MemberChanges:
    """Adds and removes members while this node is primary in one epoch.

    :param membership: the members, as the log has them.
    :param begins: the log index of the first entry of the epoch.
    :param configure: logs an encoded list of members, and returns the log index of that entry.
    :ivar changed_at: the log index that must be committed before the next change.
    :ivar leaving: the members that are to be removed, in order.
    """

    def __init__(
        self, membership: Membership, begins: int, configure: Callable[[bytes], int]
    ) -> None:
        self.membership = membership
        self.changed_at = begins
        self.leaving: dict[int, Deferred[None]] = {}
        self._configure = configure

    def leave(self, node: int) -> Deferred[None]:
        """Queue the removal of a member.

        :return: fires with None when the removal is committed; fails with CommandError if it is
            refused, or its outcome is unknown.
        """
        if node in self.leaving:
            return fail(CommandError(b"that node is leaving already"))
        if not self.membership.members.keys() - {node, *self.leaving}:
            return fail(CommandError(b"the last member cannot leave"))
        return self.leaving.setdefault(node, Deferred())

    def readmit(self, node: int, committed: int) -> None:
        """Allow a removed node to join again. This does nothing while another change is
        uncommitted, so the caller must repeat it."""
        if node in self.membership.removed and committed >= self.changed_at:
            self.membership = self.membership.readmitted(node)
            self.changed_at = self._configure(self.membership.encode())

    def move(self, node: int, address: str, committed: int) -> None:
        """Store the new address of a member. This does nothing while another change is uncommitted,
        so the caller must repeat it."""
        if committed >= self.changed_at:
            _logger.info(
                "the member at {before} has moved to {address}",
                before=in_short(self.membership.members[node]),
                address=in_short(address),
            )
            self.membership = self.membership.joined(node, address)
            self.changed_at = self._configure(self.membership.encode())

    def next(self, committed: int, ready: Mapping[int, str], following: Container[int]) -> None:
        """Add or remove one member, if such a change is waiting and the previous change is
        committed.

        :param ready: the addresses of the learners that have caught up, by id.
        :param following: the ids of the nodes that currently replicate the log.
        """
        if committed < self.changed_at:
            return
        for node in self.leaving.keys() - self.membership.members.keys():
            self.leaving.pop(node).callback(None)
        change = self._choose(ready, following)
        if change is not None:
            _logger.info(
                "the members of the replica set will be {members}",
                members=", ".join(sorted(map(in_short, change.members.values()))),
            )
            # Switch to the new member list before logging it, because its log entry must be
            # committed by a majority of the new list.
            self.membership = change
            self.changed_at = self._configure(change.encode())

    def _choose(self, ready: Mapping[int, str], following: Container[int]) -> Membership | None:
        members = self.membership
        for node in self.leaving:
            return members.barred(node)
        for node, address in ready.items():
            before = members.at(address)
            if before is None and len(members.members) < MAX_MEMBERS:
                return members.joined(node, address)
            if before is not None and before not in following:
                # An old member is still listed at the address of the joining node. Remove the old
                # member first.
                return members.left(before)
        return None

    def end(self) -> None:
        """Fail the pending removals, because this node is no longer primary."""
        for done in self.leaving.values():
            done.errback(CommandError(NO_LONGER_PRIMARY))
