"""One node: its databases, log, snapshots and pipeline, put together.

Time, files and the reactor are arguments. A test builds a node on a Clock with a log in memory;
``nuntwist.server.service`` builds the same one on a reactor with files.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from twisted.logger import Logger

from nuntwist.access.login_throttle import LoginThrottle
from nuntwist.access.secrets import ScryptSecrets
from nuntwist.access.signed_tokens import SigningKeys
from nuntwist.archives.restore import Restore
from nuntwist.archives.transfers import Transfers
from nuntwist.cluster.full_sync import state_file
from nuntwist.counters import Counters, NodeInfo
from nuntwist.database.catalogue import Catalogue
from nuntwist.database.clock_skew import ForeignStamps
from nuntwist.database.database import Database
from nuntwist.database.lifetimes import Lifetime
from nuntwist.database.limits import Limits
from nuntwist.dialects.jsonrpc import parser
from nuntwist.engine import fast_path_json as fast_path
from nuntwist.engine.arbitration import Arbitration
from nuntwist.engine.changes import Changes
from nuntwist.engine.dispatch import Handler
from nuntwist.engine.pipeline import Pipeline
from nuntwist.engine.recovery import Recovery
from nuntwist.engine.replica_set import ReplicaSet
from nuntwist.engine.revocation import Access
from nuntwist.engine.state_machine import StateMachine
from nuntwist.files import Files
from nuntwist.interfaces import IOplog, IStorage
from nuntwist.operations import handlers
from nuntwist.operations import watches as reading
from nuntwist.operations import writer as writing
from nuntwist.operations.archives import Archives
from nuntwist.operations.cluster import Cluster
from nuntwist.operations.conflicts import Conflicts
from nuntwist.operations.databases import Databases
from nuntwist.operations.expiry import Expiry
from nuntwist.operations.logins import Connection
from nuntwist.operations.presence import Presence
from nuntwist.operations.reads import Reading
from nuntwist.operations.status import Status
from nuntwist.operations.users import Users
from nuntwist.operations.writes import Writing
from nuntwist.snapshots.snapshotter import Snapshotter
from nuntwist.values import Epoch, StampClock


class Node:
    """One node, alone or in a replica set.

    :param info: its identity.
    :param oplog: open.
    :param storage: open.
    :param wall: wall time in seconds since 1970; it dates operations, and decides nothing.
    :param call_later: IReactorTime.callLater.
    :param seconds: monotonic time, in seconds.
    :param call_at_end: as for the pipeline.
    :param is_new: as for the recovery.
    :ivar replica_set: the set it is in; :mod:`nuntwist.server.replicas` sets it after the recovery.
    :ivar arbitration: sends conflicts to arbiters.
    """

    _log = Logger()
    replica_set: ReplicaSet

    def __init__(
        self,
        *,
        info: NodeInfo,
        oplog: IOplog,
        storage: IStorage,
        secrets: ScryptSecrets,
        wall: Callable[[], float],
        call_later: Callable[..., Any],
        seconds: Callable[[], float],
        limits: Limits | None = None,
        call_at_end: Callable[[Callable[[], None]], object] | None = None,
        is_new: bool = False,
    ) -> None:
        self.info, self.oplog, self.storage, self.secrets = info, oplog, storage, secrets
        self.wall, self._is_new = wall, is_new
        # The state, and the way of each command through it.
        self.limits = limits or Limits()
        self.counters = Counters()
        self.catalogue = Catalogue(self.limits.quota)
        self.stamps = StampClock(wall)
        self.foreign_stamps = ForeignStamps(self.stamps, self.counters)
        self.pipeline = Pipeline(
            oplog=oplog,
            stamps=self.stamps,
            call_later=call_later,
            seconds=seconds,
            limits=self.limits,
            counters=self.counters,
            call_at_end=call_at_end,
        )
        # What follows from its operations.
        pipeline, catalogue = self.pipeline, self.catalogue
        self.state = StateMachine(pipeline, catalogue)
        self.arbitration = Arbitration(pipeline, catalogue, self.limits)
        self.access = Access(pipeline, catalogue, self.arbitration, wall, call_later)
        self.snapshots = Snapshotter(catalogue, storage, pipeline, call_later)
        self.state.on_dropped = self.snapshots.drop
        self.expiry = Expiry(pipeline, catalogue, wall, call_later)
        # The commands, in both dialects.
        self.login_throttle = LoginThrottle(self.limits.failed_logins, seconds)
        self.archives = Archives(
            catalogue,
            pipeline.journal,
            Transfers("backup", call_later),
            Transfers("restore", call_later),
            partial(Restore, self.state, pipeline, catalogue, self.snapshots.take_if_due),
        )
        pipeline.dispatcher.handlers = self._handlers(call_later)
        address = info.address.encode()
        self.presence = Presence(pipeline, catalogue, call_later, wall, address, self._reachable)
        catalogue.on_lifetime = self._on_lifetime
        self._add_json(call_later)

    def _add_json(self, call_later: Callable[..., Any]) -> None:
        pipeline = self.pipeline
        pipeline.changes = changes = Changes(pipeline)
        reads = reading.Reading(pipeline, changes, call_later, self.wall)
        writes = writing.Writing(pipeline, self.expiry, self.wall)
        pipeline.connections.on_left = self.presence.left
        pipeline.fast_messages = fast_path.run
        pipeline.dispatcher.parse_message = parser.parse
        pipeline.dispatcher.handlers |= {
            parser.GET.word: reads.get,
            parser.LIST.word: reads.list_keys,
            parser.WATCH.word: reads.watch,
            parser.UNWATCH.word: reads.unwatch,
            parser.LOGIN.word: self.presence.login,
            parser.WRITE.word: writes.write,
            parser.PUBLISH.word: writes.publish,
            parser.END.word: writes.end,
        }

    def _on_lifetime(self, database: Database, key: bytes, lifetime: Lifetime) -> None:
        self.expiry.note(database, key, lifetime)
        if lifetime.owner:
            self.presence.watch_owners()

    def _handlers(self, call_later: Callable[..., Any]) -> dict[str, Handler]:
        """Build the commands, each subject from what it uses."""
        pipeline, catalogue, secrets = self.pipeline, self.catalogue, self.secrets
        signing_keys = SigningKeys(secrets)
        conflicts = Conflicts(pipeline, catalogue, self.arbitration)
        writing = Writing(pipeline, catalogue, secrets, conflicts)
        databases = Databases(pipeline, catalogue, self.state, secrets, self.snapshots)

        def replica_set() -> ReplicaSet:
            return self.replica_set

        return handlers(
            self.archives,
            Cluster(replica_set, pipeline.dispatcher, catalogue, writing, databases),
            conflicts,
            databases,
            Connection(
                pipeline,
                catalogue,
                self.info,
                secrets,
                signing_keys,
                self.access,
                self.login_throttle,
                call_later,
            ),
            Reading(pipeline, self.wall),
            Status(replica_set, pipeline, catalogue, self.snapshots, self.info),
            Users(pipeline, catalogue, writing, secrets, signing_keys),
            writing,
        )

    # -- the start ---------------------------------------------------------------------------

    def recover(self, files: Files) -> int:
        """Load the snapshots, then replay the log after them.

        :param files: the data directory, which may have the snapshot of a full sync.
        :return: the number of replayed operations.
        :raise CorruptData: a file is damaged.
        :raise StartError: the node cannot start for another reason.
        """
        recovery = Recovery(self.catalogue, self.oplog, self.storage, self._is_new)
        received = state_file.load(files, self.catalogue)
        if received is None:
            replayed, committed = recovery.run(), recovery.applied
            self.snapshots.after_recovery()
        else:
            # The primary may have sent more than what is committed.
            replayed, committed = recovery.run_after(received.position), self.oplog.committed
            self.stamps.observe(received.stamp)
            self.snapshots.run_exclusively(self.snapshots.discard_all)
        self.pipeline.journal.reset(recovery.applied, committed)
        self.stamps.observe(recovery.last_stamp)
        return replayed

    def stop(self) -> None:
        """Remove no more keys that end, and wait for no commits."""
        self.snapshots.stop_waiting()
        self.expiry.stop()
        self.presence.stop()

    def lead(self, epoch: Epoch) -> None:
        """Become primary in an epoch that was won."""
        self.pipeline.commit()
        self.pipeline.journal.epoch = epoch
        self.info.role = "Primary"
        self._log.info(
            "this node is primary in epoch {number} at index {index}",
            number=epoch.number,
            index=self.pipeline.journal.index,
        )
        self.state.drop_staged(self.catalogue.staged())
        self.expiry.lead()
        if any(database.lifetimes.by_owner for database in self.catalogue.by_id.values()):
            self.presence.watch_owners()

    def _reachable(self) -> set[bytes] | None:
        """The addresses of the nodes that this primary reaches; None if it is not primary."""
        if self.info.role != "Primary":
            return None
        return {one.address.encode() for one in self.replica_set.view().replicas if one.connected}
