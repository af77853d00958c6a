"""What a node does as the primary: it sends its log, and counts the acknowledgements.

Each secondary sends a ``LogSummary`` and gets a stream
(:mod:`nuntwist.cluster.bully.replication.sender`). Two kinds of nodes get the stream and do not
count until they have caught up:

- a *learner* is not a member yet (:mod:`nuntwist.cluster.bully.membership.member_changes`);
- an *incomplete* member may have lost entries that it acknowledged
  (:mod:`nuntwist.cluster.bully.membership.log_integrity`).

A reader gets the stream too, and never counts towards a majority.
"""

from collections.abc import Callable, Collection
from functools import partial

from twisted.logger import Logger

from nuntwist.base.log_entry import Epoch, Position
from nuntwist.cluster.bully.election.voter import Voter
from nuntwist.cluster.bully.membership.member_changes import MemberChanges
from nuntwist.cluster.bully.membership.members import Hello, LogRecovered, LogShortened
from nuntwist.cluster.bully.replication.messages import AppendReply, LogSummary
from nuntwist.cluster.bully.replication.sender import LogSender, Progress
from nuntwist.cluster.replica import Replica
from nuntwist.errors import StorageUnavailable

_logger = Logger()


def commit_index(durable: Collection[int], begins: int) -> int:
    """Return the last log index that a majority has on disk; 0 if that entry is of an earlier
    epoch.

    An entry of an earlier epoch is not committed just because a majority has it: a node without it
    could still win an election (Ongaro and Ousterhout, 2014, section 5.4.2). That is why each
    primary begins its epoch with an entry of its own.

    :param durable: for each member, the last log index on its disk.
    :param begins: the log index of the first entry of this epoch.
    """
    reached = sorted(durable)[(len(durable) - 1) // 2]
    return reached if reached >= begins else 0


class Primary:
    """What one node does as the primary.

    :param offer_full_sync: called with the id of a node that needs a full sync.
    :ivar changes: adds and removes members during this epoch; None while this node is not primary.
    :ivar committed: the commit index; 0 until an entry of this epoch is committed.
    :ivar replication_time: moving average of the time until an acknowledgement, in ms.
    """

    def __init__(
        self, voter: Voter, replica: Replica, offer_full_sync: Callable[[int], None]
    ) -> None:
        self._voter = voter
        self._peers = voter.peers
        self._replica = replica
        self._offer_full_sync = offer_full_sync
        self.changes: MemberChanges | None = None
        self.committed = 0
        self._begins = 0  # The log index at which this primary's epoch begins.
        self.replication_time = 0.0
        self._peers.register(self._begin_stream, LogSummary)
        self._peers.register(self._acknowledged, AppendReply)
        voter.oplog.written = self._written if voter.peers.is_followed else None

    @property
    def epoch_number(self) -> int | None:
        """The epoch whose log this node replicates; None before :meth:`begin` and after
        :meth:`end`."""
        return None if self.changes is None else self._peers.epoch_number

    @property
    def streams(self) -> dict[int, LogSender]:
        """The ``LogSender`` that replicates the log to each secondary, by node id."""
        return {
            node: progress.stream
            for node, progress in self._peers.progress.items()
            if progress.stream
        }

    # -- the epoch ---------------------------------------------------------------------------

    def begin(self) -> None:
        """Take up the role of primary after an election: log the first entry of the new epoch, and
        start replicating to the secondaries."""
        peers = self._peers
        replica = self._replica
        # Clear the flag that says that this log may have lost entries. A node with that flag wins
        # only with the votes of all members, so no member has a longer log.
        self._voter.save(incomplete=False)
        if peers.failed is not None:
            return
        try:
            epoch = Epoch(peers.epoch_number, self._voter.rng.getrandbits(64))
            # A worker process serves clients only after it has applied a committed entry, so an
            # empty log needs a first entry.
            needs_entry = peers.is_followed and not replica.last.index
            self._begins = replica.lead(epoch, peers.is_alone and not needs_entry)
        except StorageUnavailable as error:
            # Step down, because the other nodes would wait for a primary that cannot write.
            _logger.error("this node cannot lead: {error}", error=str(error))
            replica.stand_by()
            self._voter.election.step_down()
            return
        membership = peers.membership
        address = peers.options.address
        if not peers.is_logged or membership.members.get(peers.me, address) != address:
            membership = membership.joined(peers.me, address)
            replica.configure(membership.encode())
        elif peers.is_alone and replica.members and self._voter.can_write:
            # The list is that of the replica set from whose data this node has started.
            replica.configure(None)
        self._warn_without_majority()
        self.committed = 0
        self.changes = MemberChanges(membership, self._begins, replica.configure)
        self.advance_commit_index()
        for node, progress in tuple(peers.progress.items()):
            if progress.summary is not None:
                self._begin_stream(node, progress.summary)
        peers.set_in_sync_with(peers.me)

    def _warn_without_majority(self) -> None:
        peers = self._peers
        reached = len({*peers.connected, peers.me} & peers.members)
        if peers.options.quorum == "none" and reached <= len(peers.members) // 2:
            _logger.critical(
                "this node becomes primary without a majority (NUN_ELECTION_QUORUM=none): it"
                " reaches {reached} of {members} members. If the other members still run, there are"
                " two primaries, and the writes of one are lost when they reconnect. Remove"
                " members that are lost for good with the command leave, then reset the quorum",
                reached=reached,
                members=len(peers.members),
            )

    def end(self) -> None:
        """Stop being primary; does nothing on other nodes."""
        changes, self.changes = self.changes, None
        if changes is not None:
            self.replication_time = 0.0
            for progress in self._peers.progress.values():
                self._end_stream(progress)
            changes.end()

    def check_lease(self) -> None:
        """Delay the responses to uncommitted writes while the primary's lease has expired, because
        another node may be primary by then. Send them when the lease has been renewed."""
        self._note_lapsed_lease()
        node_state = self._replica.node_state
        if node_state.is_lease_lapsed and not self._is_lease_lapsed:
            node_state.set_lease_lapsed(False)
            self._replica.batches.progress()

    @property
    def _is_lease_lapsed(self) -> bool:
        return self.changes is not None and self._peers.clock.seconds() >= self._voter.lease

    def _note_lapsed_lease(self) -> None:
        if self._is_lease_lapsed:
            self._replica.node_state.set_lease_lapsed(True)

    def change_members(self) -> None:
        """Add or remove the next member, if such a change is due."""
        if self.changes is None:
            return
        progress = self._peers.progress
        ready = {
            node: address
            for node, address in self._peers.learners.items()
            if progress[node].has_caught_up and not progress[node].incomplete
        }
        if ready or self.changes.leaving:
            # A learner replaces the member at its address, so the addresses must be current.
            self.update_addresses()
            self.changes.next(self.committed, ready, {self._peers.me, *self.streams})
            for node in ready.keys() & self.changes.membership.members.keys():
                progress[node].learns = False

    def update_addresses(self) -> None:
        """Store the address that a member announces, unless two processes claim its node id."""
        changes = self.changes
        peers = self._peers
        if changes is None or peers.is_alone:
            return
        for node in sorted(peers.connected & changes.membership.members.keys()):
            address = peers.address_of(node)
            has_moved = address != changes.membership.members[node]
            if has_moved and self._voter.can_write and not peers.connections.is_contested(node):
                changes.move(node, address, self.committed)

    def successor(self) -> tuple[int, int] | None:
        """The member that should be the next primary, and how many entries it lacks.

        :return: None if this node is not primary, or no other member can be.
        """
        peers = self._peers
        able = [
            (node, stream.lag)
            for node, stream in self.streams.items()
            if stream.is_streaming
            and peers.connections.is_responsive(node)
            and node in peers.members
            and peers.hellos[node].eligible
            and peers.hellos[node].can_write
            and not peers.progress[node].incomplete
        ]
        return min(able, key=lambda candidate: (candidate[1], -candidate[0]), default=None)

    # -- the streams -------------------------------------------------------------------------

    def _begin_stream(self, node: int, summary: LogSummary) -> None:
        peers = self._peers
        progress = self._peers.progress[node]
        if summary.epoch_number != self.epoch_number:
            progress.summary = summary
            return
        send = partial(peers.send, node)
        lacks = partial(self._lacks, node)
        stream = LogSender(self._voter.oplog, peers.epoch_number, send, lacks, peers.clock)
        progress.stream = stream
        progress.summary = None
        # Set the commit index before the stream starts, so that its first message carries it.
        stream.committed(self.committed)
        stream.start_from(summary)

    def _lacks(self, node: int) -> None:
        _logger.info(
            "the log no longer has the entries that the node at {address} needs: full sync",
            address=self._peers.names(node),
        )
        self._offer_full_sync(node)

    def _end_stream(self, progress: Progress) -> None:
        index = 0 if progress.stream is None else progress.stream.durable
        epoch = self._voter.oplog.epoch_at(index) if index else None
        if epoch is not None:
            progress.acknowledged = Position(epoch, index)
        progress.stream = None
        progress.learns = False

    def _written(self, first: int, last: int, data: bytes) -> None:
        # Check the lease here too: after the process was suspended, client writes may be handled
        # before the timer that would notice the expired lease.
        self._note_lapsed_lease()
        for progress in self._peers.progress.values():
            if progress.stream is not None:
                progress.stream.written(first, last, data)

    def _acknowledged(self, node: int, reply: AppendReply) -> None:
        stream = self._peers.progress[node].stream
        if stream is not None and reply.epoch_number == self._peers.epoch_number:
            stream.acknowledged(reply)
            self.replication_time += (stream.took * 1000.0 - self.replication_time) * 0.1
            if (events := self._voter.events) is not None:
                events.log_acknowledged(node, reply.epoch_number, stream.answered)
            self._tell_recovered(node)
            self.advance_commit_index()

    def advance_commit_index(self) -> None:
        """Compute the commit index, and announce it if it has advanced."""
        if self.changes is None:
            return
        peers = self._peers
        mine = self._replica.durable
        members: Collection[int] = self.changes.membership.members
        if peers.options.quorum == "none":
            members = peers.connected.intersection(members) | {peers.me}
        durable = [mine if node == peers.me else peers.progress[node].counted for node in members]
        index = commit_index(durable, self._begins)
        if index > self.committed:
            self.committed = index
            self._replica.commit(index)
            for stream in self.streams.values():
                stream.committed(index)

    # -- connections to other nodes ----------------------------------------------------------

    def disconnected(self, node: int) -> None:
        """End the stream to a node that is disconnected, or has left the replica set."""
        progress = self._peers.progress[node]
        self._end_stream(progress)
        progress.summary = None
        progress.incomplete = False
        self.advance_commit_index()

    def hello_received(self, node: int, hello: Hello) -> None:
        """Decide whether a node's log is complete, by comparing its ``Hello`` with what it has
        acknowledged earlier. If it has lost entries without noticing, send it ``LogShortened``."""
        if hello.reader:
            return
        progress = self._peers.progress[node]
        progress.incomplete = not hello.complete
        had = progress.acknowledged
        if hello.complete and had is not None and hello.position < had:
            progress.incomplete = True
            _logger.error(
                "the log of the node at {address} ends at {last}, but the node had acknowledged all"
                " entries up to {had}: its data directory was probably restored from an old backup."
                " It does not vote or count for a majority until it has these entries again",
                address=self._peers.names(node),
                last=hello.position.index,
                had=had.index,
            )
            self._peers.send(node, LogShortened(self._peers.epoch_number, had))
        # Check now, because a node that has caught up already sends no further acknowledgement.
        self._tell_recovered(node)
        self.advance_commit_index()

    def _tell_recovered(self, node: int) -> None:
        progress = self._peers.progress[node]
        if progress.incomplete and progress.has_caught_up:
            self._peers.send(node, LogRecovered(self._peers.epoch_number))
