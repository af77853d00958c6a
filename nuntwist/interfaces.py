"""The interfaces behind which a part of a node can be replaced.

- :class:`IOplog`: the copy of the log that one node has.
- :class:`IStorage`: keeps snapshots; :class:`IStorageKind` makes one, also as a plugin.
- :class:`IElection`: elects the primary of a set; :class:`IElectionKind` makes one, also as a
  plugin.

Each has a suite of tests that an implementation must pass (``nuntwist.testing.conformance``).

A plugin adds to a node with :class:`ICommandProvider`, :class:`IWriteValidator` and
:class:`IChangeListener`; one object may provide several of them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred
from twisted.plugin import getPlugins
from zope.interface import Attribute, Interface

from nuntwist.base.log_entry import NO_EPOCH, Epoch, LogEntry, Position
from nuntwist.errors import StartError


@dataclass(frozen=True, slots=True)
class SnapshotHeader:
    """The description of a snapshot.

    :ivar database_id: the id of the database, see :mod:`nuntwist.base.log_entry`.
    :ivar name: its name, UTF-8.
    :ivar strategy: ``none``, ``newer`` or ``arbiter``.
    :ivar index: the last index of the log when the snapshot began. Some entries are later, because
        writes went on while they were read. Replaying all operations after ``index`` corrects that,
        because operations hold outcomes.
    :ivar epoch: the epoch of the node that took the snapshot.
    :ivar stamp: when it began, by the hybrid clock; 0 if that is not known.
    :ivar partitions: the number of partitions; a hash of the key selects one.
    :ivar databases: only for ``$admin``: id and name of every other database that existed at
        ``index``; None for all others.
    """

    database_id: int
    name: bytes
    strategy: bytes
    index: int
    epoch: Epoch = NO_EPOCH
    partitions: int = 1
    stamp: int = 0
    databases: tuple[tuple[int, bytes], ...] | None = None


@dataclass(frozen=True, slots=True)
class Received:
    """A record of a log that another node has sent.

    :ivar epoch: in which its operations were decided.
    :ivar ops: the operations.
    :ivar data: the whole record, as in a file.
    """

    epoch: Epoch
    ops: Sequence[LogEntry]
    data: bytes


class IOplog(Interface):
    """The log of a node: all operations in one total order."""

    last = Attribute("The Position of the last operation; values.START if there is none.")
    last_stamp = Attribute("The highest stamp in the log; 0 if there is none.")
    count = Attribute("The number of operations in the log.")
    size = Attribute("The size of the log, in bytes.")
    first = Attribute("The index of the first operation; last.index + 1 if there is none.")
    segments = Attribute("The number of parts that can be removed separately.")
    appended = Attribute("Bytes appended since open().")
    durable = Attribute("The last index that is as durable as configured.")
    committed = Attribute("The commit index that the last record held when the log was opened.")
    refusal = Attribute(
        "Why nothing new may be decided now, as on a full disk; None while it may. What was decided"
        " before can still be appended."
    )
    failed = Attribute("Why nothing new may be decided until a restart; None while it may.")
    progressed = Attribute(
        "A function that is called when ``durable`` or ``refusal`` has changed outside of a call of"
        " ``append`` or ``append_records``."
    )
    base = Attribute("The index that the log begins after; 0 for a log with the first operation.")
    written = Attribute(
        "None, or a function that is called each time records have been written, with their first"
        " index, their last index and their bytes: it sends them to secondaries."
    )

    def open() -> None:
        """Check the content, and prepare to append.

        An incomplete last record, which was never acknowledged, is cut off and logged.

        :raise CorruptData: if anything else is damaged.
        :raise StartError: if the log cannot be opened.
        """

    def begin_after(position: Position) -> None:
        """Let an empty log continue after a position: the end of the snapshots.

        :raise StartError: if it could not be written.
        """

    def read(after: int) -> Iterator[Sequence[LogEntry]]:
        """Return the operations with an index above ``after``, in order, a record at a time."""

    def append(epoch: Epoch, entries: Sequence[LogEntry], committed: int = 0) -> None:
        """Append operations as one record: after a crash all of them are there, or none.

        This cannot fail: a log that cannot be written ends the process. ``durable`` advances when
        the record is safe, which may be later.

        :param epoch: in which they were decided.
        :param entries: one or more; the first has the index ``last.index + 1``, and there is no
            gap.
        :param committed: the commit index.
        """

    def append_records(records: Sequence[Received]) -> None:
        """Append records of another node, byte for byte: all of them, or none. (After a crash only
        the first ones may be there, each of them complete.)

        :param records: one or more; their operations continue the log without a gap, and no epoch
            is lower than the one before it.
        :raise ValueError: if there is a gap, or an epoch is lower.
        """

    def refuse(reason: str) -> None:
        """Refuse new writes until a restart: set ``failed`` and ``refusal``."""

    def tick() -> None:
        """Do periodic work. The node calls this every second."""

    def records(after: int, limit: int) -> bytes:
        """Return complete records as they were appended, at least one if there is one.

        :param after: the last index of a record, or the index before the first operation.
        :param limit: in bytes; a longer first record is given alone.
        :return: nothing at the end of the log.
        :raise ValueError: if no record begins there.
        :raise CorruptData: if the log was damaged after it was checked.
        """

    def epoch_at(index: int) -> Epoch | None:
        """The epoch of an operation; None if the log does not know it.

        It also knows the epoch of the operation before the first one, if the log was begun after a
        position with an epoch, or has removed that operation since it was opened.
        """

    def latest_epochs(count: int) -> Sequence[tuple[Epoch, int]]:
        """The last epochs, rising, each with the index of its first operation."""

    def sync() -> Deferred[None]:
        """Flush everything that was appended so far to the disk.

        :return: fires with None when it is there; fails with StorageUnavailable if the log is
            closed.
        """

    def forget(index: int, keep: int | None = None) -> Deferred[int]:
        """Remove old operations that are no longer needed.

        :param index: the last operation that snapshots cover; none after it is removed.
        :param keep: bytes of the log that may stay; None for its limit.
        :return: fires with the number of bytes removed. A part that cannot be removed stays, and is
            logged.
        """

    def cut(index: int, kept_as: str) -> int:
        """Remove all operations after an index, and continue there. The disk has the change on
        return.

        The operations are first copied into a file with the format of a segment. If the process
        ends meanwhile, the log still opens; it holds everything up to the index, and perhaps some
        operations after it. The same cut again completes it. No ``read`` may be running.

        :param index: the last of a record, or the index before the first operation.
        :param kept_as: the name of the file; no file is made if there is nothing to remove.
        :return: how many operations were removed.
        :raise ValueError: if no record ends there, or the file exists and was not made by an
            earlier attempt of the same cut. Nothing was removed.
        :raise CorruptData: if the log was damaged after it was checked. Nothing was removed.
        :raise StorageUnavailable: if the operations could not be copied. Nothing was removed.
        """

    def keep(index: int, kept_as: str) -> Deferred[int]:
        """Copy all operations after an index into a file, as ``cut`` does, without removing them.

        Nothing may be appended or removed meanwhile.

        :param index: as for ``cut``.
        :return: fires with the number of operations (no file is made for 0); fails with ValueError,
            CorruptData or StorageUnavailable, as ``cut`` does.
        """

    def replace(position: Position, commit: Callable[[], None]) -> None:
        """Remove all operations, and continue after a position.

        If the process ends meanwhile, the log may be the old one, the new one, or not open at all.

        :param commit: called before the first change. It must make sure that the next start does
            not use the old log; an OSError of it ends the process.
        :raise StorageUnavailable: if the log cannot be replaced now; nothing has changed.
        """

    def close() -> None:
        """Close the log. Nothing can be appended after that."""


class ISnapshotWriter(Interface):
    """Writes one snapshot, which has no effect until it is committed."""

    def write(partition: int, entries: Sequence[LogEntry]) -> None:
        """Add entries.

        :param partition: a partition that is to be written.
        :param entries: SET operations of this database.
        :raise StorageUnavailable: if it failed; abort the snapshot.
        """

    def commit() -> Deferred[None]:
        """Replace the previous snapshot of the database, in one step.

        :return: fires with None when the new one is on the disk; fails with StorageUnavailable, and
            then the previous one stays.
        """

    def abort() -> None:
        """Discard the snapshot. The previous one stays."""


class IStorage(Interface):
    """Keeps one snapshot for each database."""

    held = Attribute("The SnapshotHeader of each snapshot, by the id of the database.")

    def open() -> None:
        """Open the storage; after that ``held`` is complete.

        :raise StartError: if it cannot be used.
        :raise CorruptData: if it is damaged; nothing was changed.
        """

    def load(
        database: Callable[[SnapshotHeader], None], entries: Callable[[Sequence[LogEntry]], None]
    ) -> Deferred[None]:
        """Load all snapshots, by rising id.

        :param database: called with the header of each.
        :param entries: called after that with its entries, some at a time.
        :return: fires with None at the end; fails with CorruptData or StartError, and with any
            exception of the functions.
        """

    def tidy() -> Deferred[None]:
        """Remove files that belong to no snapshot. Called only after a successful start, because
        the files may be the rest of a damaged snapshot.

        :return: fires with None; a file that cannot be removed stays, and is logged.
        """

    def begin(header: SnapshotHeader, changed: Collection[int] | None) -> ISnapshotWriter:
        """Begin a snapshot.

        :param changed: the partitions that will be written; the others are reused from the previous
            snapshot, which has the same number of partitions. None: all partitions are written, and
            all other files of the database are removed.
        :raise StorageUnavailable: if it failed.
        """

    def finish_round() -> Deferred[None]:
        """Called when a round of snapshots is complete, for a storage that keeps a copy of them.

        :return: fires with None; fails with StorageUnavailable: the next round tries again.
        """

    def drop(database_id: int) -> Deferred[None]:
        """Remove the snapshot of a database, if there is one; fires with None.

        A failure is logged, and the next start tries again.
        """

    def close() -> None:
        """Close the storage."""


class IStorageKind(Interface):
    """Makes storages of one kind. It is a Twisted plugin, found by its name.

    A package with such a plugin has a module in a directory ``twisted/plugins`` (without
    ``__init__.py``), with an object that provides this interface.
    """

    name = Attribute("Its name in NUN_STORAGE_STRATEGY: str, like ``my-store``.")

    def make(setup: object) -> IStorage:
        """Make a storage; the node opens and closes it. A node with an empty data directory begins
        with the snapshots in it.

        :param setup: a :class:`nuntwist.storage.snapshots.stores.kinds.StorageSetup`.
        :raise StartError: if the configuration does not allow it.
        """


class LogPage(NamedTuple):
    """Entries of a shared log.

    :ivar last: the number of the newest entry of the log; 0 if it has never had one. It may be a
        moment old, but is not below the number of any entry in this page.
    :ivar entries: each with its number, ascending. Entries that were trimmed or lost are missing.
    """

    last: int
    entries: Sequence[tuple[int, bytes]]


class ISharedLog(Interface):
    """A log in an outside engine. Its entries are opaque, and numbered from 1 without gaps.

    An entry has up to ``LARGEST_ENTRY`` bytes. Only committed entries are read or told. Each
    Deferred fires in the thread of the reactor, or fails with EngineUnavailable, whose text has no
    credentials. The node cancels a call that takes too long, and then calls again; a call that
    hangs must not keep later ones waiting for ever. The log connects again by itself.
    """

    def append(after: int, data: bytes) -> Deferred[bool]:
        """Append an entry if the log ends at a number, also if its entries were trimmed.

        :return: fires with True when the engine cannot lose the entry any more; with False if the
            log ends elsewhere. After a failure or a cancellation it may be appended or not.
            Fail with EngineRefuses if the engine is full or read-only: the primary then keeps its
            role and refuses writes at once, since no other node would fare better.
        """

    def read(after: int, limit: int) -> Deferred[LogPage]:
        """Read the first entries after a number.

        :param limit: how many at most. The page may have fewer, and should end at about 1 MiB, but
            it has one if there is any.
        """

    def follow(tell: Callable[[int, bytes | None], None]) -> None:
        """From now on, call a function with the number of each new entry, and with its content if
        that is at hand. Calls may be lost, late or repeated."""

    def trim(before: int) -> Deferred[None]:
        """Remove the entries below a number, which is not above that of the newest one."""


LARGEST_ENTRY: Final = (512 << 10) + 4096


@dataclass(frozen=True, slots=True)
class Engine:
    """An open connection to an engine, for one set.

    :ivar entries: the log of the set.
    :ivar checkpoints: a second log, for whole states.
    :ivar close: ends the connection; it blocks for a few seconds at most.
    :ivar description: names the engine for the operator, without credentials.
    :ivar warnings: sentences that the node logs when it starts.
    """

    entries: ISharedLog
    checkpoints: ISharedLog
    close: Callable[[], None]
    description: str
    warnings: Sequence[str] = ()


class ISharedLogKind(Interface):
    """Connects to engines of one kind. It is a Twisted plugin, found by the scheme of NUN_OPLOG."""

    name = Attribute("The scheme of its URLs: str, like ``nats``.")

    def open(url: str, set_name: str, reactor: object) -> Engine:
        """Connect, create the two logs of a set unless they exist, and check the engine's settings.

        This blocks, because the reactor may not run yet. Several nodes may call it at once.

        :raise StartError: if the engine cannot be reached within some seconds, refuses the login,
            or has settings with which it can lose acknowledged entries. The text names them.
        """


class IElection(Interface):
    """Says which node of a set is primary, as one node sees it.

    An implementation sets ``number`` and ``primary``, and calls ``voter.updated()`` then.
    It guarantees, whatever messages are lost and whenever nodes stop: an epoch has one primary, and
    a higher number than those before; and a new primary has all entries that a majority has.
    """

    number = Attribute("The number of the current epoch; 0 before the first one.")
    primary = Attribute("The id of the primary, which may be this node; None if there is none.")
    eligible = Attribute("Whether this node may ever be primary. Only such a node creates a set.")

    def start() -> None:
        """Take part in elections."""

    def stop() -> None:
        """Stop taking part in elections, and release everything."""

    def step_down(successor: int = 0) -> None:
        """Let another node be primary. On a node that is not primary, ask for an election.

        :param successor: the id of the next primary; 0 for any, which may be this one.
        """

    def confirm() -> Deferred[None]:
        """Find out whether this node is still primary.

        :return: fires with None if no other node was primary until this call; fails with
            CommandError if that cannot be found out.
        """


class IElectionEvents(Interface):
    """An :class:`IElection` that also provides this interface is told what happens in its set."""

    def update() -> None:
        """Act on an event that may have changed the members or the connections."""

    def log_received(node: int, number: int) -> None:
        """Note that the primary ``node`` of the epoch ``number`` has sent part of its log or state.

        That counts as a heartbeat, because a real one may have to wait behind the data.
        """

    def log_acknowledged(node: int, number: int, sent: float) -> None:
        """Note that the secondary ``node`` has acknowledged part of the log in an epoch.

        :param sent: when that part was sent, in seconds of the node's clock.
        """


class IElectionKind(Interface):
    """Makes elections of one kind. It is a Twisted plugin, found by its name like
    :class:`IStorageKind`.
    """

    name = Attribute("Its name in NUN_ELECTION: str, like ``my-election``.")

    def make(voter: object) -> IElection:
        """Make an election for one node and one set; when the node joins another set, a new one is
        made.

        :param voter: a :class:`nuntwist.cluster.bully.election.voter.Voter`. It has the members,
            the end of the log, the clock and the connections, and keeps epochs on disk.
        :raise StartError: if it cannot be made as it is configured.
        """


class ICommandProvider(Interface):
    """A plugin that adds commands to the classic language, the JSON dialect and REST."""

    name = Attribute("Its name in NUN_PLUGINS: str.")
    commands = Attribute("Its commands: a sequence of nuntwist.plugins.Command.")


class IWriteValidator(Interface):
    """A plugin that is asked about writes before they are applied, on the primary.

    It sees the writes of clients, arbiters and commands of plugins. It does not see a restore, nor
    the end of a key with a TTL or of an ephemeral key.
    """

    name = Attribute("Its name in NUN_PLUGINS: str.")
    database = Attribute("The name of the database whose writes it checks: str; None for all.")
    patterns = Attribute("The keys whose writes it checks: a list of keys, or of prefixes with *.")

    def validate(write: Any) -> None:
        """Check a write. It must not wait, and must have no other effect: a write that it has
        allowed may still be refused, for instance with the rest of its transaction.

        :param write: a :class:`nuntwist.plugins.ProposedWrite`; call its ``replace`` to store
            another value.
        :raise nuntwist.plugins.Refused: to refuse the request. Any other exception refuses it too,
            as an internal error.
        """


class IChangeListener(Interface):
    """A plugin that is told committed changes. No write waits for it.

    Both methods may return a Deferred or be ``async``; neither is called again until that has
    ended. It is cancelled when the node stops, and with ``primary_only`` when the node steps down.
    After an exception the method is called again, with a delay that doubles from 1 s to 60 s. Their
    argument ``db`` is a :class:`nuntwist.LocalDatabase` for the database of the listener.
    """

    name = Attribute("Its name in NUN_PLUGINS: str.")
    database = Attribute("The name of its database, which need not exist yet: str.")
    patterns = Attribute("The keys that it is told of: a list of keys, or of prefixes with *.")
    primary_only = Attribute("Whether it runs only on the primary, or on every node: bool.")

    def position(db: Any) -> Any:
        """Return the stored position to go on from, or None to begin with all keys. It is called
        after a start, and with ``primary_only`` each time the node becomes primary."""

    def changed(db: Any, changes: Any) -> Any:
        """Handle changes.

        :param changes: a :class:`nuntwist.plugins.Changes`.
        """


def find_plugin(kind: Any, built_in: Mapping[str, Any], name: str, asked: str) -> Any:
    """Find an implementation by name.

    :param kind: the interface of the plugins, which must have the attribute ``name``.
    :param built_in: built-in implementations, by name; a plugin cannot replace them.
    :param asked: what is looked for and which setting names it, for the error.
    :raise StartError: if there is none.
    """
    found = built_in.get(name)
    if found is not None:
        return found
    plugins = {str(plugin.name): plugin for plugin in getPlugins(kind)}
    if name not in plugins:
        names = ", ".join([*built_in, *sorted(plugins)])
        raise StartError(f"There is no {asked}; there are: {names}.")
    return plugins[name]
