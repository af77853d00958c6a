"""The interfaces that plugins implement; :mod:`nuntwist.plugins` has the classes that they use.

- :class:`ICommandProvider`, :class:`IWriteValidator` and :class:`IChangeListener` add to a node.
  One object may provide several of them.
- :class:`IStorageKind` creates an :class:`IStorage`, which stores snapshots.
- :class:`IElectionKind` creates an :class:`IElection`, which elects the primary of a replica set.
  It sees its node as an :class:`IVoter`.
- :class:`IOplogKind` creates an :class:`IOplog`, a node's own copy of the operation log.
- :class:`ISharedLogKind` connects to an *engine*, such as NATS or PostgreSQL, that stores an
  :class:`ISharedLog`.

:mod:`nuntwist.testing` has a conformance suite for each of the last four. Methods are called in
the reactor's thread, unless they say otherwise. The node does not see exceptions in the timers and
requests of an election or an engine, so those plugins handle them themselves.

If a Deferred of a storage or a log is still pending after 10 seconds, a running node reports that
and keeps waiting. A stopping node cancels it, and does not call that plugin's ``close``.

The key and the value of a ``LogEntry`` are any bytes; in the log, the value of a removal is None.
All numbers in entries and snapshot headers fit a signed 64-bit integer, and only a version can be
negative. The exception is ``Epoch.origin``, which ranges from 0 to ``2**64 - 1``.

Entries, headers and positions can be stored with msgspec: encode them with ``msgpack.encode``, and
pass their type, such as ``type=list[LogEntry]``, to ``msgpack.decode``.
``msgspec.structs.astuple(entry)`` turns an entry into a row, and ``LogEntry(*row)`` turns it back.
"""

from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple, NoReturn

from zope.interface import Attribute, Interface

from nuntwist.base.log_entry import NO_EPOCH, Epoch, LogEntry, Position

if TYPE_CHECKING:
    from twisted.internet.base import ReactorBase
    from twisted.internet.defer import Deferred

    from nuntwist.base.file_access import InThread
    from nuntwist.config import NodeConfig
    from nuntwist.model.plugin_arguments.changes import Changes
    from nuntwist.model.plugin_arguments.local_database import LocalDatabase
    from nuntwist.model.plugin_arguments.proposed_write import ProposedWrite
    from nuntwist.model.plugin_arguments.storage_setup import StorageSetup


@dataclass(frozen=True, slots=True)
class SnapshotHeader:
    """The description of a snapshot. A storage must return all fields unchanged.

    :ivar database_id: the id of the database, from 0 (``$admin``) to ``2**63 - 1``.
    :ivar name: the name of the database, in UTF-8.
    :ivar strategy: its conflict strategy: ``none``, ``newer`` or ``arbiter``.
    :ivar index: the log index whose state the snapshot holds. A snapshot that release 1.1.0 or
        earlier wrote may also contain some later writes.
    :ivar epoch: the epoch of the node that took the snapshot.
    :ivar stamp: the hybrid logical clock's time when the snapshot began; 0 if unknown.
    :ivar partitions: the number of partitions (separately written parts): those of the base, which
        is a full snapshot, and one for each delta, which holds later changes.
    :ivar databases: only for ``$admin``: id and name of every other database that existed at
        ``index``; None for all others.
    :ivar base_entries: how many entries the base has; the entries after them belong to deltas. None
        if all entries belong to the base.
    """

    database_id: int
    name: bytes
    strategy: bytes
    index: int
    epoch: Epoch = NO_EPOCH
    partitions: int = 1
    stamp: int = 0
    databases: tuple[tuple[int, bytes], ...] | None = None
    base_entries: int | None = None


@dataclass(frozen=True, slots=True)
class Received:
    """A log record that another node has sent.

    :ivar epoch: the epoch in which the entries were written.
    :ivar entries: the decoded log entries.
    :ivar data: the encoded record, as it is stored in a segment file.
    :ivar committed: the commit index that the record holds.
    """

    epoch: Epoch
    entries: Sequence[LogEntry]
    data: bytes
    committed: int = 0


class IOplog(Interface):
    """The operation log of a node: all log entries in one total order, stored in records.

    A *record* is the batch of one ``append``, as :func:`nuntwist.plugins.encode_record` encodes it.
    A *segment* is a file of ``nuntwist.plugins.SEGMENT_HEAD`` followed by records. The node assigns
    ``progressed`` and ``written``, which ``open`` must leave as they are, and only reads the other
    attributes. A method that returns a Deferred may be ``async`` instead.
    ``nuntwist.testing.OplogConformance`` tests an implementation.

    Nodes exchange records, so a log that replaces the built-in one must use the same format, which
    ``encode_record`` and ``decode_records`` implement. An unexpected exception from a method that
    changes the log ends the process, because the log may then differ from the data in memory.
    """

    # -- life cycle ------------------------------------------------------------------------------

    def open() -> None:
        """Verify the stored log, and prepare it for appending.

        An incomplete last record, which was never acknowledged, is cut off and logged.

        :raise CorruptData: if anything else is damaged. The node then advises ``nun-db oplog
            repair``, which repairs only the built-in files; to give other advice, raise StartError.
        :raise StartError: if the log cannot be opened.
        """

    def begin_after(position: Position) -> None:
        """Make an empty log start after ``position``, the epoch and log index of the last entry
        that the snapshots contain. Its epoch is ``Epoch(0, 0)`` if that is unknown.

        :raise StartError: if the position could not be written to disk.
        """

    def tick() -> None:
        """Do periodic work. The node calls this every second."""

    def close() -> None:
        """Close the log, unless it is closed. Appending, ``cut``, ``keep`` and ``replace`` then
        fail with StorageUnavailable."""

    # -- what the log holds ----------------------------------------------------------------------

    first = Attribute("The log index of the first entry; last.index + 1 if there is none.")
    last = Attribute(
        "The Position of the last entry. In an empty log it is the position that the log begins"
        " after, at first ``Position(Epoch(0, 0), 0)``."
    )
    base = Attribute("The log index that ``begin_after`` or ``replace`` was last given, or 0.")
    count = Attribute("The number of entries in the log.")
    last_stamp = Attribute("The highest stamp in the log; 0 if there is none.")
    committed = Attribute(
        "The commit index that the last record held when the log was opened, whether ``append`` or"
        " ``append_records`` had stored it."
    )

    def read(after: int) -> Iterator[Sequence[LogEntry]]:
        """Return the entries with a log index above ``after``, in order, as one batch for each
        record that has any.

        Entries that are not durable yet, or are appended meanwhile, may be left out."""

    # -- appending and durability ----------------------------------------------------------------

    durable = Attribute("The last log index that is as durable as configured.")
    progressed = Attribute(
        "A function that is called when ``durable`` or ``refusal`` has changed outside of a call of"
        " ``append`` or ``append_records``."
    )

    def append(epoch: Epoch, entries: Sequence[LogEntry], committed: int = 0) -> None:
        """Append entries as one record, which is atomic in a crash.

        The entries are applied already, so a log that cannot be written must end the process.
        ``durable`` advances when the record is durable, which may be later.

        :param epoch: the epoch in which the entries were written.
        :param entries: one or more; the first has the log index ``last.index + 1``, and there is no
            gap.
        :param committed: the commit index.
        :raise ValueError: if the first entry has another log index.
        """

    def sync() -> Deferred[None]:
        """Flush everything that was appended so far to the disk.

        :return: fires with None after the flush; fails with StorageUnavailable if the log is
            closed.
        """

    # -- refusing new writes ---------------------------------------------------------------------

    refusal = Attribute(
        "Why new writes must be refused now, such as a full disk; otherwise None. Writes that were"
        " already accepted can still be appended. Only this bounds a log while snapshots fail, so"
        " set it when ``size`` reaches twice NUN_MAX_OP_LOG_SIZE."
    )
    failed = Attribute("Why new writes must be refused until a restart; otherwise None.")

    def refuse(reason: str) -> None:
        """Refuse new writes until a restart: set ``failed`` and ``refusal``."""

    # -- disk space and compaction ---------------------------------------------------------------

    size = Attribute("The size of the log, in bytes.")
    appended = Attribute("Bytes appended since open(); their growth makes snapshots due.")
    file_names = Attribute("The set of its files in the data directory, which must not disappear.")

    def rotate() -> Deferred[int]:
        """Begin a new segment, so that ``forget`` can remove all present entries.

        :return: fires with the last log index before the new segment; fails with StorageUnavailable
            if the segment cannot be created.
        """

    def forget(index: int, keep: int | None = None) -> Deferred[int]:
        """Compact the log: remove old segments that snapshots have made unnecessary.

        :param index: the last entry that snapshots cover; no later entry is removed.
        :param keep: how many bytes of the log to retain; None for the configured limit.
        :return: fires with the number of bytes removed. A segment that cannot be removed stays, and
            the error is logged.
        """

    # -- replication -----------------------------------------------------------------------------

    written = Attribute(
        "None, or a function that is called each time records have been written, with their first"
        " and last log index and their bytes: it sends them to secondaries. A failover can still"
        " remove these records. A wrapper that wants these calls declares ``written = None`` in its"
        " class, assigns its own function to ``written`` of the wrapped log, and passes each call"
        " on to ``self.written``."
    )

    def records(after: int, limit: int) -> bytes:
        """Return the encoded records that follow a log index. The result has only whole records,
        and at least one unless the log ends there.

        :param after: the last log index of a record, or the log index before the first entry.
        :param limit: the maximum number of bytes to return; a first record that is longer is
            returned alone.
        :return: empty bytes at the end of the log.
        :raise ValueError: if no record begins there.
        :raise CorruptData: if the log was damaged after it was checked.
        """

    def append_records(records: Sequence[Received]) -> None:
        """Append records of another node, byte for byte: all of them, or none. (After a crash only
        the first ones may be there, each of them complete.)

        :param records: one or more; their entries continue the log without a gap, and their epochs
            never decrease.
        :raise ValueError: if there is a gap, or an epoch is lower.
        """

    def epoch_at(index: int) -> Epoch | None:
        """Return the epoch of the entry at a log index; None if it is unknown.

        The epoch of the entry just before the first one is known too, if it was passed to
        ``begin_after`` or ``replace``, or if that entry was removed since the log was opened.
        """

    def latest_epochs(count: int) -> Sequence[tuple[Epoch, int]]:
        """Return the last ``count`` epochs, ascending, each with the log index of its first
        entry. An entry that the log begins after counts, if its epoch is known."""

    # -- giving up entries after a failover or for a full sync -----------------------------------

    def cut(index: int, saved_as: str) -> int:
        """Truncate the log after a log index. The change is on disk when this returns.

        The removed entries are first copied into a file with the format of a segment. After a crash
        during the call the log still opens, with all entries up to that log index and perhaps some
        later ones; repeating the call completes the truncation. No ``read`` may be running.

        :param index: the last log index of a record, or the log index before the first entry.
        :param saved_as: the name of the file; no file is created if there is nothing to remove.
        :return: how many entries were removed.
        :raise ValueError: if no record ends there, or the file exists and was not created by an
            earlier attempt of the same cut. Nothing was removed.
        :raise CorruptData: if the log was damaged after it was checked. Nothing was removed.
        :raise StorageUnavailable: if the entries could not be copied. Nothing was removed.
        """

    def keep(index: int, saved_as: str) -> Deferred[int]:
        """Copy all entries after a log index into a file with the format of a segment. Unlike
        ``cut``, this leaves them in the log.

        Nothing may be appended or removed meanwhile. Repeating the call succeeds.

        :param index: as for ``cut``.
        :return: fires with the number of entries (no file is created for 0); fails with ValueError,
            CorruptData or StorageUnavailable, in the cases in which ``cut`` raises them.
        """

    def replace(position: Position, commit: Callable[[], None]) -> None:
        """Remove all entries, and restart the log after ``position`` (an epoch and a log index).

        After a crash during the call, the log may be the old one or the new one.

        :param commit: called before the first change. After it, the next start discards the old
            log. If it raises OSError, the process exits.
        :raise StorageUnavailable: if the log cannot be replaced now; nothing has changed.
        """


@dataclass(frozen=True, slots=True)
class OplogSetup:
    """The parts of a node that a log may use.

    :ivar config: the settings, such as ``dbs_dir``, ``durability`` and ``max_oplog_bytes``.
    :ivar node_id: the id of the node, for ``encode_record``.
    :ivar is_worker: whether this is a worker process. It gets an empty ``config.dbs_dir`` of its
        own at each start, and its log must begin empty too.
    :ivar in_thread: ``in_thread(function, *arguments)`` returns a Deferred of the call's result.
        Two calls may run at once.
    :ivar fatal: ends the process, and logs the given reason why the log cannot be written.
    :ivar built_in: returns the log that the node would use without a plugin, not yet opened.
    """

    config: NodeConfig
    node_id: int
    is_worker: bool
    in_thread: InThread
    fatal: Callable[[str], NoReturn]
    built_in: Callable[[], IOplog]


class IOplogKind(Interface):
    """Creates operation logs of one kind. It is a Twisted plugin, found by its name like
    :class:`IStorageKind`."""

    name = Attribute("Its name in NUN_OPLOG_STRATEGY: str, like ``my-log``.")

    def make(setup: OplogSetup) -> IOplog:
        """Create a log; the node opens and closes it. Each worker process creates its own.

        :raise StartError: if the configuration does not allow it.
        """


class ISnapshotWriter(Interface):
    """Writes one snapshot, which has no effect until it is committed. The node ends each writer
    with one call of either ``commit`` or ``abort``, unless its process dies first."""

    def write(partition: int, entries: Sequence[LogEntry]) -> None:
        """Append a batch of entries to a partition. Clients wait until this returns.

        :param partition: one of the partitions that ``IStorage.begin`` was told to write. One that
            gets no entries is empty.
        :param entries: up to 1,000, which the storage must return unchanged. A key may occur in
            several partitions. The caller may reuse the sequence afterwards.
        :raise StorageUnavailable: if writing failed; the caller then aborts the snapshot.
        """

    def commit() -> Deferred[None]:
        """Atomically replace the previous snapshot of the database, and update ``IStorage.held``.

        :return: fires with None when the new one survives a power cut, because the node then
            removes entries from its log; fails with StorageUnavailable, and then the previous one
            stays.
        """

    def abort() -> None:
        """Discard the snapshot. The previous one stays."""


class IStorage(Interface):
    """Keeps one snapshot for each database: a header, and entries in numbered partitions.

    A starting node calls ``open``, ``load`` and ``tidy``, once each; it skips ``load`` if it has a
    newer state from its primary. A *round* of snapshots then calls ``begin`` for each changed
    database, and ``finish_round``. Writers of several databases may be open at once, but only one
    of each. A method that returns a Deferred, here or in a writer, may be ``async`` instead.
    ``nuntwist.testing.StorageConformance`` tests an implementation.

    Raise the exceptions of ``nuntwist.errors`` that the methods name; any other is also logged with
    its traceback. After StorageUnavailable, the node keeps its log, shows the reason in ``nun-db
    status``, and repeats a periodic snapshot. After StartError or CorruptData, it prints the
    message and exits. The ``path`` of CorruptData may name any file, object or row.

    A storage outside the data directory must keep other nodes out of its location, by storing and
    comparing ``StorageSetup.node_id``.
    """

    held = Attribute("A dict of the SnapshotHeader of each snapshot, by the id of the database.")

    def open() -> None:
        """Open the storage; after that ``held`` is complete. This may block, so give network
        calls a timeout.

        :raise StartError: if it cannot be used.
        :raise CorruptData: if it is damaged; nothing was changed.
        """

    def load(
        database: Callable[[SnapshotHeader], None], entries: Callable[[Sequence[LogEntry]], None]
    ) -> Deferred[None]:
        """Load all snapshots, in ascending order of database id. This must block until it is done,
        because the reactor may not run yet. The node cannot tell whether entries are missing or
        damaged, so the storage must check that.

        :param database: called with the header of each snapshot.
        :param entries: called after each header with the entries of that snapshot, in batches of
            any size: partition by partition in ascending order, and within each as they were
            written.
        :return: has already fired with None; or has failed with CorruptData or StartError, or with
            the exception that one of the two callbacks has raised.
        """

    def tidy() -> Deferred[None]:
        """Remove what the writers of an earlier process have left uncommitted. Called only after a
        successful start, because otherwise that may be needed for a repair.

        :return: fires with None. The node does not wait for it, and may begin snapshots meanwhile.
        """

    def begin(header: SnapshotHeader, changed: Collection[int] | None) -> ISnapshotWriter:
        """Begin a snapshot with the partitions 0 to ``header.partitions - 1``.

        :param changed: the partitions that will be written, perhaps none; the others are reused
            from the previous snapshot. None: all partitions are written, and nothing is reused.
            The node asks for reuse only if a database is large, and few of its keys have changed.
        :raise ValueError: if ``changed`` is not None, and there is no previous snapshot, or that
            has more partitions. The node then calls again with None, so a storage that never reuses
            partitions may raise this whenever ``changed`` is not None.
        :raise StorageUnavailable: if it failed.
        """

    def finish_round() -> Deferred[None]:
        """Called after a round of snapshots, when every database that needed a new snapshot has
        one, so that the storage can update a remote copy. If the storage has an attribute
        ``has_remote_copy`` that is true, its snapshots are then those of the whole node at one log
        index. Otherwise a node that has lost its data directory can find snapshots of different
        moments, because the command ``snapshot`` can save single databases.

        :return: fires with None; fails with StorageUnavailable, and is then called again after the
            next snapshots.
        """

    def drop(database_id: int) -> Deferred[None]:
        """Remove the snapshot of a database, if there is one, also from ``held``. A node also
        drops all its snapshots when a full sync replaces its data.

        :return: fires with None. After a failure, a later round tries again if ``held`` has the id.
        """

    def close() -> None:
        """Close the storage. All calls of ``StorageSetup.in_thread`` have returned by then."""


class IStorageKind(Interface):
    """Creates storages of one kind. It is a Twisted plugin, found by its name.

    A package with such a plugin has a module in a directory ``twisted/plugins`` (without
    ``__init__.py``), with an object that provides this interface.
    """

    name = Attribute("Its name in NUN_STORAGE_STRATEGY: str, like ``my-store``.")

    def make(setup: StorageSetup) -> IStorage:
        """Create a storage; the node opens and closes it. A node with an empty data directory loads
        its initial data from the snapshots in this storage. Workers use the built-in storage.

        :raise StartError: if the configuration does not allow it.
        """


class LogPage(NamedTuple):
    """A batch of entries that was read from a log in an external system, such as NATS or
    PostgreSQL.

    :ivar last: the number of the newest entry of the log; 0 if it has never had one. It covers
        this batch, and every append of this connection that had completed before the read.
    :ivar entries: each with its number, ascending. Entries that were trimmed or lost are missing.
    """

    last: int
    entries: Sequence[tuple[int, bytes]]


class ISharedLog(Interface):
    """A log in an external system (*engine*), such as NATS or PostgreSQL.

    Entries are opaque, numbered from 1 without gaps, and up to ``MAX_ENTRY`` bytes long. Only
    committed entries may be returned or announced. Each Deferred fires in the reactor thread, or
    fails with EngineUnavailable, whose text has no credentials. The node cancels a call that takes
    too long, and then retries; a call that hangs must not block later ones for ever. The
    implementation reconnects by itself. No method may be ``async``.
    """

    def append(after: int, data: bytes) -> Deferred[bool]:
        """Compare and append: add an entry only if the number of the last entry is ``after``.

        This must be one atomic step, also after a trim, because nothing else keeps a deposed
        primary from writing.

        :return: fires with True when the entry is durable; with False if the last entry has another
            number. After a failure or a cancellation, the entry may or may not have been appended;
            the node then reads that number, and acknowledges the writes if it finds its entry.
            Fail with EngineRefuses if the engine is full or read-only: the primary then keeps its
            role and refuses writes at once, since no other node could append either.
        """

    def read(after: int, limit: int) -> Deferred[LogPage]:
        """Read a batch of entries, starting after the entry with the number ``after``.

        :param limit: the maximum number of entries to return. The batch may have fewer, and at most
            ``4 * MAX_ENTRY`` bytes, but it has at least one entry if any exists.
        """

    def follow(tell: Callable[[int, bytes | None], None]) -> None:
        """Subscribe to new entries. For each one, call ``tell`` with its number and its content, or
        with None in place of the content. Some notifications may be lost, late or repeated."""

    def trim(before: int) -> Deferred[None]:
        """Remove the entries with a number below ``before``. The newest entry is never among
        them."""


class ILossMarker(Interface):
    """Records in an engine that the engine has lost committed entries of a replica set.

    Losses are numbered from 1. The marker is *set* while the latest one is not accepted by an
    operator, and the main log then rejects every append.
    """

    is_set = Attribute("Whether the marker was set at the latest read of the main log.")
    accepted = Attribute("The number of the latest accepted loss; 0 if there is none.")

    def store(number: int) -> Deferred[None]:
        """Record a loss, unless this one or a later one is recorded already.

        :return: fires with None, or fails as the calls of :class:`ISharedLog` do.
        """


MAX_ENTRY: Final = (512 << 10) + 4096


@dataclass(frozen=True, slots=True)
class Engine:
    """An open connection to the system that stores one replica set's log, such as NATS.

    :ivar entries: the operation log of the replica set.
    :ivar checkpoints: a second log, which stores snapshots of the whole state.
    :ivar close: closes the connection, unless it is closed; it blocks for a few seconds at most.
    :ivar description: names the engine for the operator, without credentials.
    :ivar warnings: sentences that the node logs when it starts.
    :ivar loss_marker: keeps new nodes from serving a log that has lost entries; None if the engine
        has no such marker.
    :ivar silence: returns the seconds since the server has responded to a probe. While that is
        below 2, the node waits for a call up to 10 seconds, instead of 2.
    """

    entries: ISharedLog
    checkpoints: ISharedLog
    close: Callable[[], None]
    description: str
    warnings: Sequence[str] = ()
    loss_marker: ILossMarker | None = None
    silence: Callable[[], float] = lambda: float("inf")


class ISharedLogKind(Interface):
    """Connects to one kind of external log store, such as NATS or PostgreSQL. It is a Twisted
    plugin, found by the scheme of the URL in NUN_OPLOG."""

    name = Attribute("The scheme of its URLs: str, like ``nats``.")

    def open(url: str, set_name: str, reactor: ReactorBase) -> Engine:
        """Connect, create a replica set's two logs if missing, and check the server's settings.

        This blocks, because the reactor may not run yet. Several nodes may call it at once, and
        it may be called in another thread than that of the reactor.

        :raise StartError: if the server cannot be reached within a few seconds, refuses the login,
            or has settings with which it can lose acknowledged entries. The message names those
            settings.
        """


class IVoter(Interface):
    """What an :class:`IElection` may use of its node. The node provides this interface.

    A node id is a number from 1 to ``2**64 - 1``, which stays the same across restarts. An election
    assigns only ``lease``, and should read the other attributes anew whenever it needs them.
    """

    node_id = Attribute("The id of this node.")
    set_id = Attribute(
        "The id of the replica set, up to ``2**64 - 1``; 0 until the node has found or created one."
        " Use it to keep several replica sets apart in one coordinator."
    )
    members = Attribute(
        "The ids of the members, as a set. Only a member may be primary. A new replica set has one"
        " member, and another node is added only after it has followed the primary."
    )
    clock = Attribute("An IReactorTime with monotonic time, for all timers and for the lease.")
    last = Attribute(
        "The Position at which the log of this node ends. A greater one is more up to date."
        " Compare whole positions, not only their log indexes."
    )
    epoch = Attribute("The highest Epoch that ``save_epoch`` has stored, also before a restart.")
    lease = Attribute(
        "The time of ``clock`` before which no other node can become primary; infinite by default."
        " An election with a lease assigns it before it reports this node as primary, and after"
        " each renewal. After that time, the primary acknowledges only committed writes."
    )
    can_write = Attribute("Whether the log accepts entries. If not, this node must not be elected.")
    reluctant = Attribute("Whether this node is stopping, so that another one should be elected.")

    def address_of(node: int) -> str:
        """Return the address of a member, like ``one.example:3014``."""

    def is_quorum(nodes: Collection[int]) -> bool:
        """Return whether the support of these nodes is enough to make this node primary.

        That takes a majority of the members, unless NUN_ELECTION_QUORUM is ``none``. Another node
        counts only while it is connected to this one. A member that may have lost entries, as after
        a power cut, counts only if all members do.
        """

    def save_epoch(epoch: Epoch) -> bool:
        """Write an epoch to disk, if it is higher than the stored one.

        :param epoch: ``Epoch(number, node)``, with the id of the node that this one supports, or 0.
        :return: False if the disk has failed. The node has then stopped the election.
        """

    def updated() -> None:
        """Let the node act on the election's ``number`` and ``primary``. When this returns, the
        node acknowledges no more entries of a former primary. It may call the election meanwhile.
        """

    def record(line: str) -> None:
        """Write a line to the server log, and keep it for the command ``debug elections``."""


class IElection(Interface):
    """Runs the election on one node, and reports which member of the replica set is primary.

    An implementation sets ``number`` and ``primary``, and then calls :meth:`IVoter.updated`. The
    node does the replication. No method may block or be ``async``. An *epoch* is the term of one
    primary. Despite lost messages and crashes, an election keeps these rules, which
    ``nuntwist.testing.ElectionConformance`` tests:

    1. An epoch has one primary, which saves it first, and never resumes it after losing its role.
       Its number is above that of every epoch in which that node has followed or been a primary,
       even if the coordinator has forgotten those.
    2. A node reports no primary of an epoch whose number is below that of its saved epoch.
    3. A new primary has every entry that a majority has acknowledged to an earlier primary.
    4. No node becomes primary while another one is primary and has a finite, unexpired lease.
    5. A primary that reaches no quorum gives up its role. A fault of a minority of secondaries
       causes no election.
    6. A quorum elects a primary, if an eligible node has the entries. All connected nodes report
       that primary, including those that are not members yet.

    A lock or a lease alone breaks rule 3, and loses acknowledged writes. Let each node first report
    no primary, then save the new epoch, and only then publish ``voter.last``. Elect a node whose
    log is at least as up to date as those of a quorum.

    A node can have saved a later epoch than the current one, for instance before it joined. By
    rules 2 and 6, it must then request an election with a higher number.
    """

    number = Attribute("The number of the current epoch, below ``2**63``; 0 before the first one.")
    primary = Attribute("The id of the primary, which may be this node; None if there is none.")
    eligible = Attribute(
        "Whether this node may ever be primary. Only such a node creates a replica set."
    )

    def start() -> None:
        """Take part in elections. This is called once, perhaps before the reactor runs."""

    def stop() -> None:
        """Cancel all timers and requests. The election must not use its voter afterwards."""

    def step_down(successor: int = 0) -> None:
        """Give up the role of primary. On a secondary, request an election. Either leads to a new
        epoch. The node may repeat this call until ``primary`` has changed.

        :param successor: the id of the member that is to be primary if it can; 0 for any, which
            may be this one.
        """

    def confirm() -> Deferred[None]:
        """Find out whether this node is still primary, for a linearizable read.

        :return: fires with None if this node is primary, and no other node had become primary at
            the time of this call; fails with any exception if that cannot be confirmed.
        """


class IElectionEvents(Interface):
    """Optional for an :class:`IElection`: notifications about members, connections and
    replication. The connection to a silent node closes only after NUN_SILENCE_TIMEOUT."""

    def update() -> None:
        """Called when the members or the peer connections may have changed."""

    def log_received(node: int, number: int) -> None:
        """Called when ``node``, the primary of epoch ``number``, has sent log records or snapshot
        data.

        That counts as a heartbeat, because real heartbeats may be queued behind the data.
        """

    def log_acknowledged(node: int, number: int, sent: float) -> None:
        """Called when the secondary ``node`` has acknowledged log records in epoch ``number``.

        :param sent: when this node sent those records, in seconds of its own clock.
        """


class IElectionKind(Interface):
    """Creates elections of one kind. It is a Twisted plugin, found by its name like
    :class:`IStorageKind`.
    """

    name = Attribute("Its name in NUN_ELECTION: str, like ``my-election``.")

    def make(voter: IVoter) -> IElection:
        """Create an election for one node. If the node joins another replica set, it stops that
        election and calls this again. A standalone node, a reader and a worker never call it.

        :raise StartError: if it cannot be created as it is configured.
        """


class ICommandProvider(Interface):
    """A plugin that adds commands to the classic language, the JSON dialect and REST."""

    name = Attribute("Its name in NUN_PLUGINS: str.")
    commands = Attribute("Its commands: a sequence of nuntwist.plugins.Command.")


class IApplication(Interface):
    """A plugin with the functions of one database. ``nuntwist.app.App`` provides it."""

    name = Attribute("Its name in NUN_PLUGINS, which is the name of its database: str.")
    queries = Attribute("The read-only functions that clients can call and watch, by name.")
    transactions = Attribute("The functions that clients can call, by name.")
    jobs = Attribute("Its jobs, by name.")
    routes = Attribute("Its HTTP routes.")


class IWriteValidator(Interface):
    """A plugin that checks writes on the primary, before they are applied.

    It is called for the writes of clients, arbiters and plugin commands. It is not called for a
    restore, nor when a TTL expires or an ephemeral key is removed with its session.
    """

    name = Attribute("Its name in NUN_PLUGINS: str.")
    database = Attribute("The name of the database whose writes it checks: str; None for all.")
    patterns = Attribute("A list of the keys that it checks, or of prefixes with ``*``.")

    def validate(write: ProposedWrite) -> None:
        """Check a write. It must not wait, and must have no other effect: a write that it has
        allowed may still be refused, for instance with the rest of its transaction.

        :param write: call its ``replace`` to store another value.
        :raise nuntwist.plugins.Refused: to refuse the request. Any other exception refuses it too,
            as an internal error.
        """


class IChangeListener(Interface):
    """A plugin that is notified of committed changes. No write waits for it.

    Both methods may return a Deferred or be ``async``; neither is called again until that call has
    completed. The call is cancelled when the node stops, and with ``primary_only`` when the node
    steps down. After an exception the method is called again, with a delay that doubles from 1 s to
    60 s. The argument ``db`` is a :class:`nuntwist.LocalDatabase` for the listener's database.
    """

    name = Attribute("Its name in NUN_PLUGINS: str.")
    database = Attribute("The name of its database, which need not exist yet: str.")
    patterns = Attribute("A list of the keys that it listens to, or of prefixes with ``*``.")
    primary_only = Attribute("Whether it runs only on the primary, or on every node: bool.")

    def position(db: LocalDatabase) -> str | Awaitable[str | None] | None:
        """Return the resume token (a ``Changes.position``) that the listener has saved, or None to
        receive all keys first. This is called when the node starts and, if ``primary_only`` is set,
        each time the node becomes primary. A token is valid on every member of a replica set."""

    def changed(db: LocalDatabase, changes: Changes) -> Awaitable[None] | None:
        """Handle changes. Raise ``Refused`` for an expected failure, which is logged without a
        traceback.

        The call is a reset after ``position`` has returned None, after a restore or a full sync,
        and if the position is over 100,000 entries old or no longer in the log. A dropped database
        causes no call; if it is created again, the next call is a reset.
        """
