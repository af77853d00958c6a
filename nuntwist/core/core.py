"""Builds the core of a node: its databases, journal, pipeline, snapshots and operations.

Time, the log and the storage are arguments. A test builds the core on a Clock with a log in memory;
:mod:`nuntwist.server.service` builds the same core on a reactor with real files.
"""

from collections.abc import Callable, Sequence

from twisted.logger import Logger

from nuntwist.base.client_memory import ClientMemory
from nuntwist.base.clock import IClock
from nuntwist.base.lifecycle import FeaturePart, NodePart
from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import Epoch, StampClock
from nuntwist.base.metrics import Counters, NodeInfo
from nuntwist.base.time_limit import TimeLimit
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.commit.replica_set import ReplicaSet
from nuntwist.core.operations.admin.cluster import Cluster
from nuntwist.core.operations.admin.databases import Databases
from nuntwist.core.operations.admin.figures import Sampler
from nuntwist.core.operations.admin.refusals import Refusals
from nuntwist.core.operations.admin.rules import RuleOperations
from nuntwist.core.operations.admin.sealed_secrets import SealedSecrets
from nuntwist.core.operations.admin.sessions import Sessions
from nuntwist.core.operations.admin.status import StatusOperations
from nuntwist.core.operations.admin.users import Users
from nuntwist.core.operations.common import Hashing
from nuntwist.core.operations.connection import ConnectionOperations
from nuntwist.core.operations.key_expiry import Expiry
from nuntwist.core.operations.logins import Logins
from nuntwist.core.operations.plugin_calls import PluginCalls
from nuntwist.core.operations.presence import Presence
from nuntwist.core.operations.reads import Reads
from nuntwist.core.operations.visitors import Visitors
from nuntwist.core.operations.watches import Watches
from nuntwist.core.operations.writes.conflicts import Conflicts
from nuntwist.core.operations.writes.growth import GrowthLimit
from nuntwist.core.operations.writes.validators import Validators
from nuntwist.core.operations.writes.write_calls import Writes
from nuntwist.core.operations.writes.write_kinds import KINDS, add_methods
from nuntwist.core.operations.writes.writer import Writer
from nuntwist.core.pipeline.arbitration import Arbitration
from nuntwist.core.pipeline.pipeline import Pipeline
from nuntwist.core.pipeline.registry import Registry
from nuntwist.core.pipeline.response_expiry import ResponseExpiry
from nuntwist.core.pipeline.revocation import AccessRevoker
from nuntwist.core.protocol.calls.results import WorkerView
from nuntwist.core.snapshots.snapshotter import Snapshotter
from nuntwist.core.watches.index_cache import IndexCache
from nuntwist.core.watches.resume import ChangeHistory
from nuntwist.interfaces import (
    IOplog,
    IStorage,
)
from nuntwist.model.access.rules.rate_limits import TokenBuckets
from nuntwist.model.access.tokens.jwt import SigningKeys
from nuntwist.model.access.tokens.login_throttle import LoginThrottle
from nuntwist.model.access.tokens.openid import Fetch, ProviderKeys, no_network
from nuntwist.model.access.tokens.secrets import ScryptSecrets
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.clock_skew import ForeignStamps
from nuntwist.settings import ACCOUNTS_URL


class Core:
    """The state machine with its log, snapshots and operations. It works without any feature.

    A feature adds its operations to ``registry``, its hooks to ``writer`` or ``validators``, its
    listeners to ``state`` and ``pipeline``, and its parts with :meth:`add_parts`.

    :param info: the identity of the node.
    :param oplog: the log, already open.
    :param storage: the snapshot storage, already open.
    :param clock: its monotonic time drives timers. Its wall time dates log entries, and decides
        when keys and tokens expire.
    :param call_at_end: schedules a call for the end of the reactor's iteration.
    :param is_worker: whether this is a worker process.
    :param fetch: downloads the documents of OpenID providers.
    :param accounts_url: the base URL of the accounts server, from which its public key is fetched.
    :param fatal: ends the process when an exception has interrupted a change of the data.
    :param plugin_calls: runs the code of applications and plugins; by default with no time limit.
    :ivar features: the parts that features have added.
    :ivar replica_set: the status of its replica set; :mod:`nuntwist.server.replicas` assigns it
        after recovery.
    :ivar declare: settles a copied data directory; the same module assigns it.
    :ivar workers: returns the status of the worker processes; the service sets it if any exist.
    :ivar arbitration: sends write conflicts to the clients that have offered to resolve them
        (arbiters).
    """

    _logger = Logger()
    replica_set: ReplicaSet
    declare: Callable[[bool], None]
    workers: Callable[[], Sequence[WorkerView]] = tuple

    def __init__(
        self,
        *,
        info: NodeInfo,
        oplog: IOplog,
        storage: IStorage,
        secrets: ScryptSecrets,
        clock: IClock,
        limits: Limits | None = None,
        call_at_end: Callable[[Callable[[], None]], object] | None = None,
        counters: Counters | None = None,
        is_worker: bool = False,
        fetch: Fetch = no_network,
        accounts_url: str = ACCOUNTS_URL,
        fatal: Callable[[Exception], object] | None = None,
        plugin_calls: PluginCalls | None = None,
    ) -> None:
        self.info = info
        self.oplog = oplog
        self.storage = storage
        self.secrets = secrets
        self.clock = clock
        self.is_worker = is_worker
        self.features: list[FeaturePart] = []
        # Build the databases, and the pipeline that runs, logs and responds to client commands.
        limits = self.limits = limits or Limits()
        counters = self.counters = counters or Counters()
        catalogue = self.catalogue = Catalogue(limits.quota, limits.memory)
        stamps = self.stamps = StampClock(clock)
        self.foreign_stamps = ForeignStamps(stamps, counters)
        self.registry = Registry()
        self.plugin_calls = plugin_calls or PluginCalls(counters, clock, TimeLimit())
        self.validators = Validators(self.plugin_calls)
        self.node_state = NodeState()
        self.journal = Journal(oplog, stamps, self.node_state, fatal)
        self.client_memory = ClientMemory(limits.client_loan, self._unused_memory)
        pipeline = self.pipeline = Pipeline(
            client_memory=self.client_memory,
            catalogue=catalogue,
            journal=self.journal,
            node_state=self.node_state,
            registry=self.registry,
            limits=limits,
            counters=counters,
            clock=clock,
            call_at_end=call_at_end,
            validated=self.validators.databases,
        )
        self.state = pipeline.state
        self.indexes = IndexCache(pipeline.scheduler, limits, counters, pipeline.subscriptions)
        self.provider_keys = ProviderKeys(fetch, clock, counters, accounts_url)
        self.history = ChangeHistory(self.journal, counters, limits.resume_cache)
        # Each step uses the parts of earlier steps. The parts also register listeners for log
        # entries and sessions, which are called in this order.
        self._add_access()
        self._add_snapshots()
        self._add_writer()
        self._add_expiry()
        self._add_monitoring()
        self._add_operations()
        self._own_parts = self._list_own_parts()

    def _list_own_parts(self) -> list[NodePart]:
        return [
            self.expiry,
            self.response_expiry,
            self.rules,
            self.presence,
            self.provider_keys,
            *(() if self.is_worker else [self.sealed_secrets]),
            self.snapshots,
            self.indexes,
            self.pipeline.changes.chunks,
        ]

    @property
    def parts(self) -> list[NodePart]:
        """The parts that receive each event of the lifecycle, in this order."""
        return [*self.features, *self._own_parts]

    def add_parts(self, *parts: FeaturePart, before: FeaturePart | None = None) -> None:
        """Add the parts of a feature. Call this before recovery.

        :param before: the part that they directly precede. By default they precede all parts that
            were added earlier, so that each part stops before those that it uses.
        """
        position = 0 if before is None else self.features.index(before)
        self.features[position:position] = parts

    def _unused_memory(self) -> int:
        """Return the bytes by which data and indexes may still grow."""
        return self.catalogue.memory.room + self.indexes.room

    def _add_access(self) -> None:
        """Build the parts that track access rights, throttle logins, and send write conflicts to
        the clients that resolve them (arbiters)."""
        entry_listeners = self.state.entry_listeners
        scheduler = self.pipeline.scheduler
        batches = self.pipeline.batches
        session_manager = self.pipeline.session_manager
        self.arbitration = Arbitration(
            entry_listeners, session_manager, self.journal, scheduler, batches, self.limits
        )
        self.revoker = AccessRevoker(
            self.catalogue,
            entry_listeners,
            batches,
            self.node_state,
            session_manager,
            self.pipeline.subscriptions,
            self.arbitration,
            self.limits,
            self.counters,
            self.clock,
            self.secrets.random_bytes,
            self.pipeline.scheduler,
        )
        self.login_throttle = LoginThrottle(self.limits.failed_logins, self.clock)

    def _add_snapshots(self) -> None:
        """Build the part that takes snapshots, and removes those of dropped databases."""
        self.snapshots = Snapshotter(
            self.catalogue,
            self.storage,
            self.journal,
            self.node_state,
            self.pipeline.scheduler,
            self.pipeline.batches.commit,
            self.limits,
            self.counters,
            self.clock,
        )
        self.state.entry_listeners.of_drops.append(self.snapshots.drop)

    def _add_writer(self) -> None:
        """Build the component that performs all writes, and the one that stores access rules. Call
        this after ``_add_access``."""
        self.buckets = TokenBuckets(self.clock, self.limits.rate_buckets)
        self.writer = Writer(
            catalogue=self.catalogue,
            state=self.state,
            arbitration=self.arbitration,
            validators=self.validators,
            buckets=self.buckets,
            growth=GrowthLimit(self.clock, self.counters, self.limits.rate_buckets),
            stamps=self.stamps,
            limits=self.limits,
            counters=self.counters,
            clock=self.clock,
            journal=self.journal,
        )
        self.rules = RuleOperations(
            self.catalogue,
            self.writer,
            self.indexes,
            self.journal,
            self.node_state,
            self.pipeline.scheduler,
        )

    def _add_expiry(self) -> None:
        """Build the parts that remove expired keys, the responses saved for retried requests, and
        the ephemeral keys of closed sessions. Call this after ``_add_writer``."""
        catalogue = self.catalogue
        node_state = self.node_state
        scheduler = self.pipeline.scheduler
        clock = self.clock
        self.expiry = Expiry(
            self.state.entry_listeners,
            self.writer,
            self.journal,
            node_state,
            scheduler,
            catalogue,
            clock,
        )
        self.response_expiry = ResponseExpiry(
            self.state,
            node_state,
            scheduler,
            catalogue,
            self.counters,
            clock,
            self.pipeline.idempotency,
        )
        address = self.info.address.encode()
        self.presence = Presence(
            self.pipeline, catalogue, self.expiry, address, self._reachable, self._has_primary
        )

    def _add_monitoring(self) -> None:
        """Build the parts that report the load, refusals and unreadable secrets."""
        self.sealed_secrets = SealedSecrets(
            self.catalogue, self.node_state, self.state.entry_listeners, self.secrets, self.clock
        )
        self.sampler = Sampler(self.pipeline, self.clock)
        self.refusals = Refusals(self.catalogue, self.clock)
        self.pipeline.batches.error_listeners.append(self.refusals.record)

    def _add_operations(self) -> None:
        """Register the built-in operations."""
        signing_keys = SigningKeys(self.secrets)
        hashing = Hashing(self.secrets, self.catalogue, self.pipeline.batches.commit)
        self.reads = Reads(self.journal, self.indexes, self.limits, self.clock)
        writes = Writes(
            self.writer, self.catalogue, self.state, hashing, self.indexes, self.journal
        )
        self._add_watches()

        def replica_set() -> ReplicaSet:
            return self.replica_set

        def workers() -> Sequence[WorkerView]:
            return self.workers()

        self.registry.add(
            self.reads,
            writes,
            self.presence,
            self.rules,
            self.watches,
            Conflicts(self.catalogue, self.arbitration, self.writer, self.node_state, self.limits),
            ConnectionOperations(self.registry, self.pipeline.batches.concerns),
            Cluster(replica_set, lambda is_copy: self.declare(is_copy)),
            Databases(
                self.limits, self.catalogue, self.state, hashing, self.snapshots, self.indexes
            ),
            Sessions(self.pipeline.session_manager, self.info, self.clock),
            self.refusals,
            self.sampler,
            StatusOperations(
                replica_set=replica_set,
                catalogue=self.catalogue,
                journal=self.journal,
                node_state=self.node_state,
                scheduler=self.pipeline.scheduler,
                snapshots=self.snapshots,
                features=self.features,
                counters=self.counters,
                info=self.info,
                workers=workers,
                hanging_calls=self.plugin_calls.hanging,
                sealed_secrets=self.sealed_secrets,
            ),
            Users(
                self.catalogue,
                writes,
                self.writer,
                hashing,
                signing_keys,
                self.indexes,
                self.limits,
            ),
            self._logins(signing_keys),
        )
        add_methods(self.registry.methods)
        self.registry.write_kinds.update(KINDS)

    def _add_watches(self) -> None:
        self.watches = Watches(
            subscriptions=self.pipeline.subscriptions,
            changes=self.pipeline.changes,
            history=self.history,
            indexes=self.indexes,
            journal=self.journal,
            node_state=self.node_state,
            scheduler=self.pipeline.scheduler,
            batches=self.pipeline.batches,
            limits=self.limits,
        )

    def _logins(self, signing_keys: SigningKeys) -> Logins:
        logins = Logins(
            catalogue=self.catalogue,
            info=self.info,
            secrets=self.secrets,
            signing_keys=signing_keys,
            provider_keys=self.provider_keys,
            revoker=self.revoker,
            throttle=self.login_throttle,
            validated=self.pipeline.validated,
            presence=self.presence,
            visitors=Visitors(self.revoker, self.buckets, self.secrets.random_bytes),
            idempotency=self.pipeline.idempotency,
            journal=self.journal,
            node_state=self.node_state,
            scheduler=self.pipeline.scheduler,
            batches=self.pipeline.batches,
            limits=self.limits,
            counters=self.counters,
        )
        self.pipeline.session_manager.closed_listeners.append(logins.cancel_wait)
        return logins

    # -- the lifecycle -----------------------------------------------------------------------

    def restrict_to_restore(self, *features: FeaturePart) -> None:
        """Leave out the parts that write keys by themselves, because they would take an unloaded
        database for an empty one. Call this before recovery.

        :param features: the only parts of features to keep.
        """
        self.features[:] = features
        self._own_parts = [self.snapshots, self.indexes]
        # Restored entries would start the timers of these parts.
        for part in (self.expiry, self.response_expiry, self.presence):
            part.stop()

    def start(self) -> None:
        """Start the parts. Call this after recovery."""
        for part in self.parts:
            part.start()

    def become_primary(self, epoch: Epoch) -> None:
        """Become primary after winning the election for an epoch."""
        self.pipeline.batches.commit()
        self.journal.begin_epoch(epoch)
        self.stamps.scatter(epoch.origin)
        self._logger.info(
            "this node is primary in epoch {number} at index {index}",
            number=epoch.number,
            index=self.journal.index,
        )
        for part in self.parts:
            part.become_primary()
        self.state.drop_staged(self.catalogue.staged())

    async def finish(self) -> None:
        """Let the parts finish their work, at the beginning of a graceful stop."""
        for part in self.parts:
            await part.finish()

    def step_down(self) -> None:
        """Let the parts make their last writes before another node becomes primary."""
        for part in self.parts:
            part.step_down()

    def stop(self) -> None:
        """Cancel the timers and the background work of all parts."""
        for part in self.parts:
            part.stop()

    def _has_primary(self) -> bool:
        return self.node_state.is_elected or self.replica_set.view().primary is not None

    def _reachable(self) -> set[bytes] | None:
        """Return the addresses of the nodes that are connected to this primary; None if this node
        is not the primary."""
        if not self.node_state.is_elected:
            return None
        return {
            replica.address.encode()
            for replica in self.replica_set.view().replicas
            if replica.connected
        }
