"""cluster-state, metrics-state, oplog-state, oplog-clean."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import Deferred

from nuntwist.database.catalogue import Catalogue
from nuntwist.database.database import MEMBERS_KEY
from nuntwist.engine.pipeline import Pipeline
from nuntwist.engine.replica_set import ReplicaSet, ReplicaView
from nuntwist.errors import CommandError
from nuntwist.language.parser import shorten
from nuntwist.language.replies import Reply
from nuntwist.sessions.session import Client
from nuntwist.snapshots.snapshotter import Snapshotter
from nuntwist.values import INDEX, VERSION

_COUNTED: Final = (
    *("tails_cut", "operations_cut"),
    *("full_syncs", "full_sync_changed_watches", "states_differed", "stamps_ahead"),
    *("watches_taken", "signed_out", "failed_logins", "delayed_logins", "refused_connections"),
    *("watchers_closed", "watches_closed", "unfinished_closed"),
    *("tokens_expired", "quota_refusals", "refused_logins"),
    *("late_handshakes", "late_commands", "idle_closed", "cut_off", "slowed"),
    *("proxies_refused", "pages_refused", "nodes_refused", "failed_handshakes"),
)
"""The counters that are shown."""


@dataclass(eq=False)
class Status:
    """The commands that show the state of the node and its set.

    :param replica_set: gives the set of this node.
    """

    replica_set: Callable[[], ReplicaSet]
    pipeline: Pipeline
    catalogue: Catalogue
    snapshots: Snapshotter

    def cluster_state(self, client: Client, arguments: tuple[bytes]) -> Reply:
        """The members of the set; on a node alone, the node itself."""
        (form,) = arguments
        if form not in (b"", b"json"):
            raise CommandError(b"cluster-state takes json, or nothing: " + shorten(form))
        return self._as_json() if form else self._as_text()

    def metrics_state(self, client: Client, arguments: tuple[()]) -> Reply:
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

    def oplog_state(self, client: Client, arguments: tuple[()]) -> Reply:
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

    def oplog_clean(self, client: Client, arguments: tuple[int]) -> Deferred[Reply]:
        """Drop the operations from the log that snapshots contain."""
        (keep,) = arguments
        if keep < 0:
            raise CommandError(b"oplog-clean takes a number of bytes, 0 or more")
        freed = self.pipeline.journal.forget(self.snapshots.covered(), keep)
        return freed.addCallback(lambda size: Reply((b"oplog-clean %d bytes\n" % size,)))

    def _as_text(self) -> Reply:
        """``cluster-state  M, M,``, each member as ``ADDRESS(connection):ROLE``."""
        members = "".join(
            f" {_describe(replica)}," for replica in self.replica_set().view().replicas
        )
        return Reply((f"cluster-state {members}\n".encode(),))

    def _as_json(self) -> Reply:
        """One JSON object, with times in milliseconds; ``counters`` are those of this node since
        its start."""
        view = dataclasses.asdict(self.replica_set().view())
        view["counters"] = {name: getattr(self.pipeline.counters, name) for name in _COUNTED}
        for replica in view["replicas"]:
            index, epoch = replica.pop("index"), replica.pop("epoch")
            replica["position"] = None if index is None else {"epoch": epoch, "index": index}
            replica["index"] = index
            heard = replica.pop("heard")
            replica["last_heartbeat_ms"] = None if heard is None else round(heard * 1000.0)
            replica["role"] = "Secondary" if replica["role"] == "Secoundary" else replica["role"]
        return Reply((b"cluster-state-json " + json.dumps(view).encode() + b"\n",))


def _describe(replica: ReplicaView) -> str:
    if replica.is_self:
        return f"{replica.address}(self):{replica.role} "
    reached = "Connected" if replica.connected else "Disconnected"
    return f"{replica.address}({reached}):{replica.role}"
