"""One epoch of a primary: it sends its log, counts acknowledgements, and changes the members.

Each secondary sends a ``LogSummary`` and gets a stream
(:mod:`nuntwist.cluster.replication.sender`); the acknowledgements of members move the commit index
(:mod:`nuntwist.cluster.replication.commit_index`). Two kinds of nodes get the stream and do not
count until they have all entries that existed when they connected:

- a *learner* is not a member yet; it becomes one when it has caught up;
- a *doubtful* member may have lost entries that it acknowledged; when it has caught up, the primary
  sends it ``LogRecovered``.

Changes of the members are in :mod:`nuntwist.cluster.membership.member_changes`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

from twisted.internet.defer import Deferred

from nuntwist.cluster.membership.member_changes import MemberChanges
from nuntwist.cluster.membership.members import LogRecovered, MemberList, Membership
from nuntwist.cluster.replication.commit_index import CommitIndex
from nuntwist.cluster.replication.messages import AppendRejected, AppendReply, LogSummary
from nuntwist.cluster.replication.replica import Replica
from nuntwist.cluster.replication.sender import LogSender, Stage
from nuntwist.interfaces import IOplog


class Leadership:
    """One epoch of a primary.

    :param number: of the epoch.
    :param begins: the index of its first entry.
    :param membership: the members now.
    :param send: sends a message to a node.
    :param lacking: called with a node that needs a full sync.
    :param changed: called when a change of the members was logged.
    :param seconds: monotonic time, in seconds.
    :param reachable: returns the connected members, if only those count; None if all do.
    :ivar outgoing: the stream to each node, by id.
    :ivar doubtful: members whose log may be incomplete.
    :ivar replication_time: moving average of the time until an acknowledgement, in ms.
    """

    def __init__(
        self,
        me: int,
        number: int,
        begins: int,
        membership: Membership,
        machine: Replica,
        log: IOplog,
        send: Callable[[int, object], None],
        lacking: Callable[[int], None],
        changed: Callable[[], None],
        seconds: Callable[[], float],
        reachable: Callable[[], Collection[int]] | None = None,
    ) -> None:
        self.number = number
        self.outgoing: dict[int, LogSender] = {}
        self.doubtful: set[int] = set()
        self._me = me
        self._begins = begins
        self._machine = machine
        self._oplog = log
        self._send = send
        self._lacking = lacking
        self._seconds = seconds
        self._reachable = reachable
        self.replication_time = 0.0
        self.commits = CommitIndex(me, self._counted(membership), begins)
        self._changes = MemberChanges(
            membership,
            begins,
            self.commits,
            self._has_all,
            lambda node: node in self.outgoing,
            machine.configure,
            changed,
        )

    @property
    def membership(self) -> Membership:
        """The members, as the log has them."""
        return self._changes.membership

    @property
    def learners(self) -> Mapping[int, str]:
        """Nodes that will become members, with their addresses, by id."""
        return self._changes.learners

    def _counted(self, membership: Membership) -> Collection[int]:
        members = membership.members.keys()
        if self._reachable is None:
            return members
        return {self._me, *(node for node in self._reachable() if node in members)}

    # -- the streams -------------------------------------------------------------------------

    def begin_stream(self, node: int, have: LogSummary) -> None:
        """A node has sent a summary of its log: start its stream."""
        stream = LogSender(
            self._oplog,
            self.number,
            lambda message: self._send(node, message),
            seconds=self._seconds,
        )
        # The first records carry the commit index.
        stream.committed(self.commits.index)
        self.outgoing[node] = stream
        stream.lacks = lambda: self._lacking(node)
        stream.have(have)

    def written(self, first: int, last: int, data: bytes) -> None:
        """Records were written to the log."""
        for stream in self.outgoing.values():
            stream.written(first, last, data)

    def acknowledged(self, node: int, message: AppendReply | AppendRejected) -> None:
        """A node has acknowledged or rejected records."""
        stream = self.outgoing.get(node)
        if stream is None:
            return
        if isinstance(message, AppendRejected):
            stream.refused(message)
            return
        stream.acknowledged(message)
        self.replication_time += (stream.took * 1000.0 - self.replication_time) * 0.1
        if stream.stage is not Stage.STREAMING:
            return
        self._tell_whole(node)
        more = self.commits.note(self._me, self._machine.durable)
        if node not in self.doubtful:
            more = self.commits.note(node, stream.durable) or more
        if more:
            self._tell_committed()
        self._changes.next()

    def durable(self) -> None:
        """More of the log is on disk here."""
        self.count()
        self._changes.next()

    def count(self) -> bool:
        """Count what is on disk here, and announce a new commit index; nothing is logged.

        :return: whether the commit index has advanced.
        """
        more = self.commits.note(self._me, self._machine.durable)
        if more:
            self._tell_committed()
        return more

    def _tell_committed(self) -> None:
        index = self.commits.index
        self._machine.commit(index)
        for stream in self.outgoing.values():
            stream.committed(index)

    def best(self) -> int | None:
        """The id of the member that has most of the log; None if no member follows."""
        having = [
            (stream.applied, node)
            for node, stream in self.outgoing.items()
            if stream.stage is Stage.STREAMING
            and node in self.membership.members
            and node not in self.doubtful
        ]
        return max(having)[1] if having else None

    # -- who counts --------------------------------------------------------------------------

    def unlinked(self, node: int) -> None:
        """The connection to a node is closed."""
        self.outgoing.pop(node, None)
        self._changes.unlinked(node)
        self.recount()

    def recount(self) -> None:
        """Recompute the commit index, because other members count now."""
        if self.commits.reconfigure(self._counted(self.membership)):
            self._tell_committed()
        self._changes.next()

    def set_complete(self, node: int, whole: bool) -> None:
        """A member tells whether its log is complete."""
        if not whole:
            self.doubtful.add(node)
            self.commits.forget(node)
            # It may have caught up already, and no further acknowledgement may come.
            self._tell_whole(node)
        elif node in self.doubtful:
            self.doubtful.discard(node)
            stream = self.outgoing.get(node)
            if stream is not None and self.commits.note(node, stream.durable):
                self._tell_committed()
            self._changes.next()

    def _tell_whole(self, node: int) -> None:
        """Tell a doubtful member that its log is complete again, once it is."""
        stream = self.outgoing.get(node)
        if node not in self.doubtful or stream is None or stream.stage is not Stage.STREAMING:
            return
        if stream.durable >= stream.target:
            self._send(node, LogRecovered(self.number))

    def reconfigured(self, membership: Membership) -> None:
        """The log has a new list of members."""
        self._changes.reconfigured(membership)
        self.recount()

    def _has_all(self, node: int) -> bool:
        """Whether a node has all entries that existed when it connected, and one of this epoch."""
        stream = self.outgoing.get(node)
        if stream is None or stream.stage is not Stage.STREAMING or node in self.doubtful:
            return False
        return stream.durable >= max(stream.target, self._begins)

    # -- changes of the members --------------------------------------------------------------

    def admit(self, node: int, address: str) -> None:
        """A node asks to become a member: it starts as a learner."""
        self._send(node, MemberList(self.number, self.membership.encode()))
        # A member that asks has lost its log, and with it the list of members.
        if node not in self.membership.members:
            self._changes.learn(node, address)

    def leave(self, node: int) -> Deferred[None]:
        """Remove a member; see
        :meth:`nuntwist.cluster.membership.member_changes.MemberChanges.leave`."""
        return self._changes.leave(node)

    @property
    def is_settled(self) -> bool:
        """Whether the last change of the members is committed, so the next one may be made."""
        return self._changes.is_settled

    def end(self) -> None:
        """The epoch is over."""
        self._changes.end()
