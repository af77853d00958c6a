"""The operations that show the state of a node and its replica set."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from twisted.internet.defer import Deferred

from nuntwist.base.lifecycle import FeaturePart
from nuntwist.base.log_entry import stamp_milliseconds
from nuntwist.base.metrics import EVENTS, Counters, NodeInfo
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.commit.replica_set import ReplicaSet
from nuntwist.core.operations.admin.sealed_secrets import SealedSecrets
from nuntwist.core.operations.common import depends_on_all, selected
from nuntwist.core.operations.hanging_calls import NO_SNAPSHOT, HangingCalls
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.results import (
    DatabaseState,
    LogState,
    Metrics,
    SetState,
    WorkerView,
)
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.session import Session
from nuntwist.core.snapshots.cleaning import clean_log
from nuntwist.core.snapshots.snapshotter import Snapshotter
from nuntwist.errors import CommandError, shorten
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import MEMBERS_KEY, StoredDatabase
from nuntwist.storage.failures import FAILING_SECONDS

SLICE: Final = 10_000
"""About how many keys ``debug list-dbs`` measures before it lets other requests run."""


@dataclass(eq=False)
class StatusOperations:
    """The operations that show the state of a node and its replica set.

    :param replica_set: returns the replica set of this node.
    :param workers: returns the status of this node's worker processes.
    """

    replica_set: Callable[[], ReplicaSet]
    catalogue: Catalogue
    journal: Journal
    node_state: NodeState
    scheduler: Scheduler
    snapshots: Snapshotter
    features: Sequence[FeaturePart]
    counters: Counters
    info: NodeInfo
    workers: Callable[[], Sequence[WorkerView]]
    hanging_calls: HangingCalls
    sealed_secrets: SealedSecrets

    @operation(Needs.ADMIN, reads=False)
    def cluster_state(self, session: Session, form: bytes) -> SetState:
        """Return the members of the replica set; a standalone node returns itself."""
        if form not in (b"", b"json"):
            raise CommandError(b"cluster-state takes json, or nothing: " + shorten(form))
        counters = {name: getattr(self.counters, name) for name in EVENTS}
        replica_set = self.replica_set()
        oplog = self.journal.oplog
        unavailable = replica_set.why_unavailable()
        view = replica_set.view()
        # The warning of an unsettled copy already mentions its uploads.
        upload_warnings = [] if view.unsettled else self.snapshots.warnings()
        limit_warnings = [] if session.slot is None else session.slot.warnings()
        return SetState(
            view=view,
            counters=counters,
            connections=self.counters.connections,
            log_bytes=oplog.size,
            log_failing=self.journal.log_health.fault is not None,
            behind=replica_set.behind(),
            not_serving=replica_set.not_serving(),
            obstacle=None if unavailable is None else str(unavailable),
            workers=self.workers(),
            memory_warning=self.catalogue.memory.warning,
            accounts_failing=self.counters.accounts_failing,
            not_saving=self._has_stopped_saving(),
            uploads_failing=any(part.has_stopped_storing for part in self.features),
            held_jobs=self.catalogue.count_held_jobs(),
            warnings=[
                *replica_set.warnings(),
                *upload_warnings,
                *self.hanging_calls.warnings(),
                *self.sealed_secrets.warnings(),
                *limit_warnings,
                *(warning for part in self.features for warning in part.warnings()),
            ],
        )

    def _has_stopped_saving(self) -> bool:
        is_hanging = self.hanging_calls.longest(NO_SNAPSHOT) >= FAILING_SECONDS
        return self.snapshots.has_stopped_saving or is_hanging

    @operation(Needs.ADMIN, reads=False)
    def metrics_state(self, session: Session) -> Metrics:
        """Return the metrics that NunDB's Prometheus exporter reads."""
        replica_set = self.replica_set()
        return Metrics(
            replica_set.pending_count(),
            self.journal.oplog.size,
            self._operation_count(),
            replica_set.replication_time(),
            self.counters.command_time,
        )

    def _operation_count(self) -> int:
        """Count the log entries, excluding those that begin an epoch or change the membership.

        If the log has been truncated, only the latest membership change can be excluded.
        """
        oplog = self.journal.oplog
        members = self.catalogue.admin.find(MEMBERS_KEY)
        count: int = oplog.count
        if members is None:
            return count
        epochs = sum(first >= oplog.first for _, first in oplog.latest_epochs(count))
        changes = members.version + 1 if oplog.first == 1 else members.index >= oplog.first
        own: int = epochs + changes
        return max(0, count - own)

    # Because of `waits=True`, the session's earlier writes reach the log before this operation
    # runs, so the result includes them.
    @operation(Needs.ADMIN, waits=True, reads=False)
    def oplog_state(self, session: Session) -> LogState:
        """Return the size of the log, its first and last log index, and whether it accepts
        writes."""
        oplog = self.journal.oplog
        return LogState(
            pending=self.replica_set().pending_count(),
            segments=len(oplog.file_names),
            size=oplog.size,
            operations=oplog.count,
            first=oplog.first,
            last=oplog.last.index,
            epoch=oplog.last.epoch.number,
            covered=max(0, self.snapshots.trimmable_index()),
            takes_writes=self.node_state.accepts_writes,
        )

    @operation(Needs.ADMIN, waits=True, reads=False)
    def oplog_clean(self, session: Session, keep: int) -> Deferred[int]:
        """Shorten the log to ``keep`` bytes, removing only entries that are already saved in
        snapshots. If ``keep`` is 0, first take the snapshots that are needed to empty the log.
        Fires with the number of freed bytes."""
        if keep < 0:
            raise CommandError(b"oplog-clean takes a number of bytes, 0 or more")
        if keep == 0:
            cleaning = clean_log(self.journal, self.scheduler, self.snapshots, self.catalogue.admin)
            return Deferred.fromCoroutine(cleaning)
        return self.journal.log.trim(self.snapshots.trimmable_index(), keep)

    @operation(Needs.ADMIN, waits=True, sets_index=True)
    def debug(self, session: Session, word: bytes, form: bytes) -> Any:
        """Run a ``debug`` subcommand: report internal state, or force an election."""
        if form == b"json" and word != b"list-dbs":
            raise CommandError(b"no JSON for: " + shorten(word))
        match word:
            case b"pending-ops":
                return self.replica_set().pending()
            case b"elections":
                return self.replica_set().elections()
            case b"process-info":
                return self.info.process_id
            case b"list-dbs":
                return self._databases(form == b"json")
            case b"pending-conflicts" | b"pendding-conflitcts":
                database = selected(session)
                depends_on_all(session, database)
                return sorted(key for keys in database.conflicts.values() for key in keys)
            case b"force-election":
                self.replica_set().force_election()
                return None
        raise CommandError(b"unknown debug command: " + shorten(word))

    def _databases(self, with_sizes: bool) -> list[DatabaseState] | Deferred[list[DatabaseState]]:
        databases = [database for _, database in sorted(self.catalogue.by_name.items())]
        states = [
            DatabaseState(database.name.decode(), database.strategy.decode())
            for database in databases
        ]
        if not with_sizes:
            return states
        steps = (step for pair in zip(databases, states, strict=True) for step in _measure(*pair))
        return self.scheduler.work(steps).addCallback(lambda _: states)


def _measure(database: StoredDatabase, state: DatabaseState) -> Iterator[None]:
    """Count a database's keys and bytes, yielding regularly so that other requests can run. They
    are counted on demand, because keeping running totals would slow down every write."""
    counted = 0
    last = database.removed_stamp
    for shard in database.shards:
        held = [entry for entry in shard.values() if entry.value is not None and entry.index > 0]
        state.keys += len(held)
        state.bytes += sum(len(entry.key) + len(entry.value or b"") for entry in held)
        last = max([last, *(entry.stamp for entry in held)])
        counted += len(shard)
        if counted >= SLICE:
            counted = 0
            yield None
    state.last_write = stamp_milliseconds(last) / 1000
    state.last_selected = database.selected_at
    state.connections = len(database.sessions)
    state.watched_keys = len(database.watchers)
    state.last_snapshot = stamp_milliseconds(database.saved_stamp) / 1000
    state.changed_since = database.last_index > database.saved_index
