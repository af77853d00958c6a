"""cluster-state, metrics-state, oplog-state, oplog-clean, debug."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

from twisted.internet.defer import Deferred

from nuntwist.counters import EVENTS, NodeInfo
from nuntwist.database.catalogue import Catalogue
from nuntwist.database.database import MEMBERS_KEY, Database
from nuntwist.dialects.classic.parser import shorten
from nuntwist.dialects.classic.replies import NO_DATABASE, OK, Reply
from nuntwist.engine.dispatch import Outcome
from nuntwist.engine.pipeline import Pipeline
from nuntwist.engine.replica_set import ReplicaSet, ReplicaView
from nuntwist.errors import CommandError
from nuntwist.operations.common import depends_on_all, listing
from nuntwist.sessions.session import Session
from nuntwist.snapshots.snapshotter import Snapshotter
from nuntwist.values import INDEX, KEY, STAMP, VALUE, VERSION, stamp_milliseconds

SLICE: Final = 10_000
"""Entries counted in one turn, about."""


@dataclass(eq=False)
class Status:
    """The commands that show the state of the node and its set.

    :param replica_set: gives the set of this node.
    """

    replica_set: Callable[[], ReplicaSet]
    pipeline: Pipeline
    catalogue: Catalogue
    snapshots: Snapshotter
    info: NodeInfo

    def cluster_state(self, client: Session, form: bytes) -> Reply:
        """The members of the set; on a node alone, the node itself."""
        if form not in (b"", b"json"):
            raise CommandError(b"cluster-state takes json, or nothing: " + shorten(form))
        view = self.replica_set().view()
        if not form:
            members = "".join(f" {_member(replica)}," for replica in view.replicas)
            return Reply((f"cluster-state {members}\n".encode(),))
        state = dataclasses.asdict(view)
        state["counters"] = {name: getattr(self.pipeline.counters, name) for name in EVENTS}
        for replica in state["replicas"]:
            index, epoch = replica.pop("index"), replica.pop("epoch")
            replica["position"] = None if index is None else {"epoch": epoch, "index": index}
            replica["index"] = index
            heard = replica.pop("heard")
            replica["last_heartbeat_ms"] = None if heard is None else round(heard * 1000.0)
            replica["role"] = "Secondary" if replica["role"] == "Secoundary" else replica["role"]
        return Reply((b"cluster-state-json " + json.dumps(state).encode() + b"\n",))

    def metrics_state(self, client: Session) -> Reply:
        """Counters, in the format of NunDB's exporter."""
        oplog, replica_set = self.pipeline.journal.oplog, self.replica_set()
        count = self._operation_count()
        text = (
            f"metrics-state pending_ops: {replica_set.pending_count()},"
            f" op_log_file_size: {oplog.size}, op_log_count: {count},"
            f"replication_time_moving_avg: {replica_set.replication_time():.1f},"
            f" get_query_time_moving_avg: {self.pipeline.counters.command_time:.1f}\n\n"
        )
        return Reply((text.encode(),))

    def _operation_count(self) -> int:
        """How many operations the log holds, without those that begin an epoch or change the
        members of the set.

        If the log has lost its beginning, at most one change of members is known.
        """
        oplog, members = self.pipeline.journal.oplog, self.catalogue.admin.find(MEMBERS_KEY)
        count: int = oplog.count
        if members is None:
            return count
        epochs = sum(first >= oplog.first for _, first in oplog.latest_epochs(count))
        changes = members[VERSION] + 1 if oplog.first == 1 else members[INDEX] >= oplog.first
        own: int = epochs + changes
        return max(0, count - own)

    def oplog_state(self, client: Session) -> Reply:
        """What the log holds, and whether it takes writes."""
        journal, oplog = self.pipeline.journal, self.pipeline.journal.oplog
        writes = "taken" if journal.refusal is None else "refused"
        last = oplog.last
        pending = self.replica_set().pending_count()
        text = (
            # Early exporters send this command and take the first number as pending operations.
            f"oplog-state pending_ops: {pending}, segments: {oplog.segments}, bytes: {oplog.size},"
            f" count: {oplog.count},"
            f" first: {oplog.first}, last: {last.index}, epoch: {last.epoch.number},"
            f" covered: {max(0, self.snapshots.covered())},"
            f" writes: {writes}\n"
        )
        return Reply((text.encode(),))

    def oplog_clean(self, client: Session, keep: int) -> Deferred[Reply]:
        """Drop the operations from the log that snapshots contain."""
        if keep < 0:
            raise CommandError(b"oplog-clean takes a number of bytes, 0 or more")
        freed = self.pipeline.journal.log.covered(self.snapshots.covered(), keep)
        return freed.addCallback(lambda size: Reply((b"oplog-clean %d bytes\n" % size,)))

    def debug(self, client: Session, word: bytes, form: bytes) -> Outcome:
        """Show what the node does, or hold an election."""
        if form == b"json" and word != b"list-dbs":
            raise CommandError(b"no JSON for: " + shorten(word))
        match word:
            case b"pending-ops":
                return _lines(word, self.replica_set().pending())
            case b"elections":
                return _lines(word, self.replica_set().elections())
            case b"process-info":
                return _lines(word, [f"process_id: {self.info.process_id}"])
            case b"list-dbs":
                return self._list_dbs(form == b"json")
            case b"pending-conflicts" | b"pendding-conflitcts":
                if client.database is None:
                    return NO_DATABASE
                depends_on_all(client, client.database)
                pending = (key for keys in client.database.conflicts.values() for key in keys)
                return listing(b"conflitcts-list", sorted(pending))
            case b"force-election":
                self.replica_set().force_election()
                return OK
        raise CommandError(b"unknown debug command: " + shorten(word))

    def _list_dbs(self, as_json: bool) -> Outcome:
        databases = [database for _, database in sorted(self.catalogue.by_name.items())]
        if not as_json:
            rows = (f"{one.name.decode()} : {one.strategy.decode()}" for one in databases)
            return _lines(b"dbs-list", rows)
        described: list[dict[str, Any]] = []

        def reply(_: object) -> Reply:
            text = json.dumps(described, ensure_ascii=False).encode()
            return Reply((b"dbs-list-json " + text + b"\n",))

        steps = (step for one in databases for step in _describe(one, described))
        return self.pipeline.streams.work(steps).addCallback(reply)


def _lines(title: bytes, lines: Iterable[str]) -> Reply:
    return Reply((title + b" \n" + "".join(line + "\n" for line in lines).encode(),))


def _member(replica: ReplicaView) -> str:
    if replica.is_self:
        return f"{replica.address}(self):{replica.role} "
    reached = "Connected" if replica.connected else "Disconnected"
    return f"{replica.address}({reached}):{replica.role}"


def _describe(database: Database, described: list[dict[str, Any]]) -> Iterator[None]:
    """Count a slice a turn. To count with each change would cost every write."""
    keys = size = counted = 0
    last = database.removed_stamp
    for shard in database.shards:
        held = [op for op in shard.values() if op[VALUE] is not None and op[INDEX] > 0]
        keys += len(held)
        size += sum(len(op[KEY]) + len(op[VALUE] or b"") for op in held)
        last = max([last, *(op[STAMP] for op in held)])
        counted += len(shard)
        if counted >= SLICE:
            counted = 0
            yield None
    described.append(
        {
            "name": database.name.decode(),
            "strategy": database.strategy.decode(),
            "keys": keys,
            "bytes": size,
            "last_write": _time(stamp_milliseconds(last) / 1000),
            "last_selected": _time(database.selected_at),
            "connections": len(database.selected),
            "watched_keys": len(database.watchers),
            "last_snapshot": _time(stamp_milliseconds(database.saved_stamp) / 1000),
            "changed_since": database.last_index > database.saved_index,
        }
    )


def _time(seconds: float) -> str | None:
    """Wall time as ISO 8601; None if it is 0, for never or unknown."""
    if not seconds:
        return None
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="milliseconds")
