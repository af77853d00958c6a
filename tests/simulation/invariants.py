"""The invariants that are checked after every step, and at the end of a run.

- Each epoch of a replica set has one primary, and at most one node serves as primary at a time.
- A reader (a read-only node) is never a primary, a member or a learner (a node that is catching up
  to become a member).
- Logs that have the same epoch at the same log index are equal up to there. So the hash of the log
  up to a record is the same on all nodes.
- The log indexes of a journal (visible, applied, committed) are ordered as
  :mod:`nuntwist.core.commit.journal` describes.
- A node that has not been primary since its start has applied only committed operations, apart from
  those of a full sync.
- A write that a majority has acknowledged is in the log of every later primary
  (:mod:`tests.simulation.acknowledged_writes`).
- A watcher does not receive an older version of a key after a newer one, unless its node has rolled
  back operations.
- Nodes that compare their states find no difference, unless a test has caused one.
- After the faults there is one primary, and all states and logs are equal.
- At the end, the key index of each database on each node equals the database's sorted keys.

:mod:`tests.simulation.engine_checks` says what differs for a replica set on an engine.
"""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from operator import itemgetter
from typing import Final

from nuntwist.base.log_entry import NO_EPOCH, START, Epoch, LogEntry, Position
from nuntwist.cluster.bully.election.states import ElectionState
from nuntwist.model.database import SERVER_PREFIXES
from nuntwist.model.ranges import EVERYTHING
from nuntwist.storage.oplog.record import split
from tests.simulation.acknowledged_writes import AcknowledgedWrites, Violation
from tests.simulation.count_checks import CountChecks
from tests.simulation.node import SimulatedNode
from tests.simulation.states import States
from tests.support.memory_nodes.checksums import checksum

_INDEX: Final = itemgetter(0)
_PIECE: Final = 1 << 20


@dataclass(slots=True)
class _Seen:
    """What the checks have observed of a node since its process started.

    :ivar log: the last log index of each record, with the hash of the log up to there.
    :ivar role: the node's election state, and the number of the epoch.
    """

    log: list[tuple[int, bytes]] = field(default_factory=list)
    last: Position = START
    role: tuple[ElectionState, int] | None = None
    leads: bool = False
    applied: int = -1


class Invariants:
    """Checks nodes after each event.

    :param nodes: all nodes.
    :ivar promises: the acknowledged writes.
    :ivar states: the content of the clients' database at each log position.
    :ivar counts: checks the counted fields that the access rules of that database maintain.
    :ivar is_set_back: whether the external log engine has lost entries.
    """

    def __init__(self, nodes: Sequence[SimulatedNode]) -> None:
        self._nodes = nodes
        self.promises = AcknowledgedWrites()
        self.states = States()
        self.counts = CountChecks(self.states)
        self.is_set_back = False
        self._primaries: dict[tuple[int, int], int] = {}
        self._hashes: dict[tuple[Epoch, int], bytes] = {}
        self._seen: dict[int, _Seen] = {}
        # Maps the hash of each record to its operations, and to the hash of the previous record.
        self._records: dict[bytes, tuple[Sequence[LogEntry], bytes]] = {}
        self._committed: set[bytes] = set()
        # All nodes write the same bytes, so the hashes of these bytes are computed once and cached.
        self._additions: dict[tuple[bytes, bytes], list[tuple[int, bytes]]] = {}

    def check(self, node: SimulatedNode) -> None:
        """Check a node after an event.

        :raise Violation: an invariant is broken.
        """
        seen, last = self._seen[node.place], node.oplog.last
        if last != seen.last:
            seen.last, known = last, seen.log
            if not known or known[-1][0] != last.index or not self._is_there(node, *known[-1]):
                self._read_log(node, known)
        self._check_role(node)
        self._check_journal(node, seen)
        if node.core.counters.states_differed:
            raise Violation(f"node {node.place} has found states that differ: a false alarm")

    def _check_role(self, node: SimulatedNode) -> None:
        """Check the invariants of the election, and note which records are committed."""
        seen, primary = self._seen[node.place], node.member.primary
        if node.is_reader:
            self._check_reader(node)
        elif seen.role != (role := (node.machine.state, node.machine.epoch_number)):
            seen.role = role
            if node.machine.state is ElectionState.PRIMARY:
                self._check_new_primary(node)
        # A primary may commit a record and step down in the same event, so also read the commit
        # index of a node that was primary at the previous check.
        led, seen.leads = seen.leads, primary.epoch_number is not None
        if led or seen.leads:
            at = bisect_right(seen.log, primary.committed, key=_INDEX)
            self._commit(seen.log[at - 1][1] if at else b"")

    def _commit(self, hashed: bytes) -> None:
        """Note that a record is committed, and so are all before it."""
        while hashed and hashed not in self._committed:
            self._committed.add(hashed)
            hashed = self._records[hashed][1]

    def _check_reader(self, node: SimulatedNode) -> None:
        for other in self._nodes:
            peers = other.member.peers if other.running else None
            if peers and node.node_id in (peers.primary, *peers.members, *peers.learners):
                raise Violation(f"node {other.place} counts on the reader {node.place}")

    def _check_journal(self, node: SimulatedNode, seen: _Seen) -> None:
        journal = node.core.pipeline.journal
        last, known = seen.last.index, seen.log
        # A node that has moved to another replica set has the commit index 0, because nothing of
        # its old log is committed there. In that case, compare with the end of the log instead.
        committed = journal.committed if journal.needs_majority and journal.committed else last
        if journal.visible > min(journal.index, committed) or journal.committed > last:
            raise Violation(
                f"on node {node.place}, {journal.visible} is visible, {journal.index} applied,"
                f" {journal.committed} committed, and {last} the end of the log"
            )
        if not seen.leads and journal.epoch == NO_EPOCH and journal.index != seen.applied:
            at = bisect_left(known, journal.index, key=_INDEX)
            if at == len(known):
                # The checks see a record only after it is flushed, so check this one later.
                return
            seen.applied = journal.index
            if journal.index > node.oplog.base and known[at][1] not in self._committed:
                raise Violation(
                    f"node {node.place} has applied {journal.index}, which is not committed"
                )

    def _check_new_primary(self, node: SimulatedNode) -> None:
        number = node.machine.epoch_number
        set_id = node.member.peers.set_id
        first = self._primaries.setdefault((set_id, number), node.node_id)
        if first != node.node_id:
            raise Violation(f"epoch {number} has two primaries: {first} and {node.node_id}")
        for other in self._nodes:
            if other is not node and other.running and _serve_both(node, other):
                raise Violation(f"node {other.place} serves, and node {node.place} is primary")
        self.promises.check_primary(node.place, set_id, number, self._end_with_waiting(node))

    def _end_with_waiting(self, node: SimulatedNode) -> bytes:
        """The hash of a node's log, with the records of other nodes that wait for its disk."""
        known = self._seen[node.place].log
        for index in range(node.oplog.last.index, known[-1][0] if known else 0, -1):
            if hashed := self._hashes.get((node.oplog.epoch_at(index) or NO_EPOCH, index)):
                return hashed
        return self.end_of(node)

    def end_of(self, node: SimulatedNode) -> bytes:
        """The hash of the whole log of a node."""
        known = self._seen[node.place].log
        return known[-1][1] if known else b""

    def operations_of(self, node: SimulatedNode) -> list[LogEntry]:
        """Return all operations up to the end of a node's log, including those that were
        trimmed."""
        records, hashed = [], self.end_of(node)
        while hashed:
            ops, hashed = self._records[hashed]
            records.append(ops)
        return [op for ops in reversed(records) for op in ops]

    def written(self, node: SimulatedNode, first: int, data: bytes) -> None:
        """Note the records that a node has written to its log, from the log index ``first`` on."""
        known = self._seen[node.place].log
        while known and known[-1][0] >= first:
            known.pop()
        if known and not self._is_there(node, *known[-1]):
            # A full sync has replaced the node's log, so these records do not continue the known
            # ones. ``check`` will read the new log.
            return
        at, hashed = known[-1] if known else (0, b"")
        if at == first - 1:
            self._add(node, known, hashed, data)

    def _add(
        self, node: SimulatedNode, known: list[tuple[int, bytes]], hashed: bytes, data: bytes
    ) -> None:
        added = self._additions.setdefault((hashed, data), [])
        for record in () if added else split(data, "a log"):
            before, index = hashed, record.entries[-1].index
            hashed = blake2b(hashed + record.data, digest_size=16).digest()
            if self._hashes.setdefault((record.epoch, index), hashed) != hashed:
                raise Violation(
                    f"the log of node {node.place} agrees with another one on epoch"
                    f" {record.epoch.number} and index {index}, and not on what is before"
                )
            self._records[hashed] = record.entries, before
            added.append((index, hashed))
            self.promises.logged(record, hashed, before)
            self.states.logged(record, hashed, before)
            self.counts.logged(record, hashed, before)
        known += added

    def _read_log(self, node: SimulatedNode, known: list[tuple[int, bytes]]) -> None:
        oplog = node.oplog
        while known and not self._is_there(node, *known[-1]):
            known.pop()
        at, hashed = known[-1] if known else (oplog.first - 1, b"")
        if at < oplog.first - 1 or not known:
            # The known records are no longer in the node's log, because of a full sync or trimming.
            # Start again from the first log index that the node still has.
            known.clear()
            at = oplog.first - 1
            epoch = oplog.epoch_at(at)
            hashed = b"" if epoch is None else self._hashes.get((epoch, at), b"")
            if at and not hashed:
                raise Violation(f"the log of node {node.place} begins where no other log was")
            known.append((at, hashed))
        while data := oplog.records(at, _PIECE):
            self._add(node, known, hashed, data)
            at, hashed = known[-1]

    def _is_there(self, node: SimulatedNode, index: int, hashed: bytes) -> bool:
        """Whether the log of a node still has the same record at a log index."""
        oplog = node.oplog
        if not oplog.first - 1 <= index <= oplog.last.index:
            return False
        epoch = oplog.epoch_at(index)
        return epoch is not None and self._hashes.get((epoch, index)) == hashed

    def restarted(self, node: SimulatedNode) -> None:
        """Forget what was observed of a node, because it restarts and reads its log again."""
        self._seen[node.place] = _Seen()

    # -- end of a run ------------------------------------------------------------------------

    def unlike(self, nodes: Sequence[SimulatedNode], now: float) -> str | None:
        """Describe how nodes differ that should be equal by now, or return None if they do not."""
        serving = [node.place for node in nodes if node.serves(now)]
        if len(serving) != 1:
            return f"primaries: {serving}"
        ends = {node.place: node.oplog.last for node in nodes}
        if len(set(ends.values())) != 1:
            reported = {place: (end.epoch.number, end.index) for place, end in ends.items()}
            return f"logs end at {reported}"
        sums = {
            one.place: checksum(one.node.core.catalogue, one.node.core.pipeline.journal.index)
            for one in nodes
        }
        return None if len(set(sums.values())) == 1 else f"states differ: {sums}"


def unsorted(nodes: Sequence[SimulatedNode]) -> str | None:
    """Describe the first key index that differs from the sorted keys, or return None."""
    for node in nodes:
        for name, database in node.core.catalogue.by_name.items():
            keys = sorted(
                key
                for shard in database.shards
                for key, op in shard.items()
                if op.value is not None and not key.startswith(SERVER_PREFIXES)
            )
            if not database.key_index.is_complete:
                return f"node {node.place} has not built the order of {name!r}"
            if (found := database.key_index.scan(EVERYTHING, len(keys) + 1)) != keys:
                return f"node {node.place} has {found} in the order of {name!r}, not {keys}"
    return None


def _serve_both(node: SimulatedNode, other: SimulatedNode) -> bool:
    now = node.process.seconds()
    return node.set_id == other.set_id and node.serves(now) and other.serves(now)


class WatchOrder:
    """Checks that one watcher receives the versions of each key in ascending order.

    :param name: the name of the watcher, for error messages.
    :param cuts: returns how often the watcher's node has rolled back operations that clients may
        have seen. After each rollback the watcher receives the current value of each key once,
        which may be an older version.
    """

    def __init__(self, name: str, cuts: Callable[[], int] = lambda: 0) -> None:
        self._name = name
        self._cuts = cuts
        self._cuts_before = cuts()
        self._older: Counter[str] = Counter()
        self._versions: dict[str, tuple[int, str]] = {}
        self.seen = 0

    def take(self, line: str) -> None:
        """Check a line.

        :raise Violation: the line has an older version of a key than an earlier line.
        """
        if not line.startswith("changed-version "):
            return
        _, key, version, value = line.split(" ", 3)
        self.seen += 1
        now = int(version), value
        before = self._versions.get(key)
        if before is not None and (now[0] < before[0] or (now[0] == before[0] and now != before)):
            # Events that were in transit during a rollback arrive after it, so compare the totals
            # instead of expecting the older version at once.
            self._older[key] += 1
            if self._older[key] > self._cuts() - self._cuts_before:
                raise Violation(f"{self._name} was sent {key} {now} after {before}")
        self._versions[key] = now
