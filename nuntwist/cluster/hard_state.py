"""The hard state of a node (Raft's term for what must survive a restart), in ``node.json``.

The file holds the node id, the highest epoch in which the node has voted, and :class:`HardState`.
The id is random and is created once, so a node may change its address. An epoch is written to disk
before it is used or sent, and never decreases.

The file also records its own creation time. A copy of the file is created later, so the node
detects at startup that its data directory was copied or restored from a backup. The log in such a
directory may lack entries that the node has acknowledged. A block-level snapshot of the disk
preserves the creation time and is not detected. :mod:`nuntwist.server.copies` acts on the finding.
"""

import random
from collections.abc import Callable, Iterator
from zlib import crc32

from msgspec import MsgspecError, Raw, Struct, field, json, structs

from nuntwist.base.file_access import Files
from nuntwist.base.log_entry import NO_EPOCH, Epoch
from nuntwist.base.manual import manual
from nuntwist.errors import StartError
from nuntwist.storage.data_directory import NEW, write_durably

FILE_NAME = "node.json"
_WHOLE_LOG = (1 << 63) - 1
"""The value of ``copied_until`` from the detection of a copy until the log has been read."""
MOVED = "moved"
COPY = "copy"
UNSETTLED = (
    "the data directory was copied or moved, so this node writes no snapshots to S3 or to a plugin,"
    " uses no links, and at a new address contacts no member. If the original is gone for good, run"
    " nun-db declare moved; otherwise run nun-db declare copy. See "
    + manual("operations/staging.md", "If a node reports that it was copied or moved")
)


class ExternalBindings(Struct, frozen=True):
    """What connects data directories to the world. 0 and the empty text stand for none.

    :ivar set_ids: the ids of their replica sets.
    :ivar prefixes: the URIs of their snapshots in S3.
    :ivar site_ids: the ids under which their databases are linked with other sites.
    """

    set_ids: frozenset[int] = frozenset()
    prefixes: frozenset[str] = frozenset()
    site_ids: frozenset[str] = frozenset()


class RestoredData(Struct, frozen=True, array_like=True):
    """Describes the snapshots from which a node has started
    (:mod:`nuntwist.cluster.bully.membership.restoration`).

    :ivar index: their log index.
    :ivar time: when they were taken, in milliseconds since 1970.
    :ivar set_id: the id of their replica set; 0 if they are those of a standalone node.
    :ivar members: the number of members that it had.
    """

    epoch_number: int
    index: int
    time: int
    set_id: int
    members: int


class HardState(Struct, frozen=True):
    """What a node must remember about its replica set across restarts.

    :ivar formed: the id of this node's Bully replica set, once a second member has joined it; else
        0.
    :ivar left: the id of the replica set from which the node was removed; 0 for none.
    :ivar incomplete: whether the log may lack acknowledged entries
        (:mod:`nuntwist.cluster.bully.membership.log_integrity`).
    :ivar boot: boot id of the machine at the last start; empty if it is not known.
    :ivar flushes: whether, since its last start, the node has flushed each write before
        acknowledging it.
    :ivar clean: whether the node has shut down cleanly since its last start.
    :ivar reached: a log index up to which the log is known to have been on disk. A log that ends
        before this index has lost entries.
    :ivar own_data: whether the databases here exist nowhere else, so that no replica set may
        replace them.
    :ivar shared: if NATS or PostgreSQL stores the log, the id of the replica set to which this
        node's data belongs; else 0.
    :ivar reader: whether the directory belongs to a non-voting secondary of a Bully replica set.
    :ivar copied_until: the log index up to which the data came from a copy or from snapshots
        (:mod:`nuntwist.features.files.ownership`).
    :ivar unsettled: whether the directory was copied, and it is unknown if its original still
        exists.
    :ivar original: if the directory is a declared copy, the ties that it must never use.
    :ivar prefix: the URI of the S3 prefix to which the node last uploaded snapshots, or was to.
    :ivar restored_from: the snapshots from which this node or its replica set was last restored.
    :ivar refused: the ids of the replica sets that this node does not join unless it is invited,
        because that would replace its snapshots with worse data.
    :ivar storage: the name of the storage to which the node last wrote snapshots.
    :ivar oplog: the name of the kind of log that the node last used.
    :ivar suspended_at: the last log index when the storage of a plugin was suspended; None if it is
        not. Any later snapshot there was written by another node.
    :ivar jobs_until: the last log index when the directory first started after it was copied; 0 if
        it never was. The jobs up to that index are held, unless ``declared`` is ``moved``.
    :ivar declared: ``moved`` or ``copy``; empty while that is unknown.
    """

    formed: int = 0
    left: int = 0
    incomplete: bool = False
    boot: str = ""
    flushes: bool = False
    clean: bool = True
    reached: int = 0
    own_data: bool = False
    shared: int = 0
    reader: bool = False
    copied_until: int = 0
    unsettled: bool = False
    original: ExternalBindings = ExternalBindings()
    prefix: str = ""
    restored_from: RestoredData | None = None
    refused: frozenset[int] = frozenset()
    storage: str = ""
    oplog: str = "disk"
    suspended_at: int | None = None
    jobs_until: int = 0
    declared: str = ""

    @property
    def is_replicated(self) -> bool:
        """Whether other nodes or an engine have this node's log too."""
        return bool(self.formed or self.shared or self.reader)


class _Stored(Struct):
    """The data that is stored in ``node.json``.

    :ivar made: the creation time of the file, by which a copied data directory is detected.
    """

    node_id: int
    epoch: Epoch
    made: int
    hard_state: HardState


class _File(Struct):
    """The outer structure of ``node.json``: the data and its checksum.

    :ivar check: the CRC32 of ``saved``, which is a ``_Stored`` in JSON.
    """

    check: int
    saved: Raw = field(name="kept")


class NodeIdentity:
    """The id of a node and its hard state (what must survive a restart), stored in ``node.json``.

    :param files: its data directory.
    :param rng: random numbers, for a new id.
    :raise StartError: if the file cannot be read or written.
    :ivar node_id: 64 random bits.
    :ivar epoch: the highest epoch in which the node has voted.
    :ivar copied: whether the data directory is a copy of the one that the node last used.
    :ivar listeners: are called when a change of the hard state is on disk.
    """

    def __init__(self, files: Files, rng: random.Random) -> None:
        self._files = files
        self._rng = rng
        self.epoch = NO_EPOCH
        self.hard_state = HardState()
        self.copied = False
        self.listeners: list[Callable[[], None]] = []
        try:
            if FILE_NAME in files.names():
                self._read()
            else:
                self.node_id = self.new_id()
                self.write()
        except OSError as error:
            raise StartError(
                f"The file {FILE_NAME} of the data directory cannot be used: {error.strerror}."
            ) from None
        except MsgspecError, ValueError:
            raise StartError(
                f"The file {FILE_NAME} of the data directory is damaged. Move this file to another"
                " place and start again: the node keeps its data and gets a new id. A member of a"
                " replica set then needs NUN_REPLICATE_ADDR, through which it joins again."
            ) from None

    def new_id(self) -> int:
        """Return a random nonzero 64-bit id."""
        return self._rng.getrandbits(64) or 1

    def raise_epoch(self, epoch: Epoch, reached: int = 0) -> None:
        """Write an epoch durably to disk, if it is higher than the stored one.

        :param reached: the last log index that is on disk; 0 if it is unknown.
        :raise OSError: if the write has failed. The caller must not use the epoch then.
        """
        if epoch > self.epoch:
            self._change(epoch, self._changed(reached=reached) if reached else self.hard_state)

    def save(self, **changes: object) -> None:
        """Change fields of the hard state, and write them durably to disk.

        :raise OSError: if the file could not be written.
        """
        changed = self._changed(**changes)
        if changed != self.hard_state:
            self._change(self.epoch, changed)

    def become_copy(
        self, node_id: int, original: ExternalBindings, last_index: int, jobs_until: int
    ) -> None:
        """Give the node a new id, and forget its replica set, in one durable write.

        :param last_index: the last log index of the copied data.
        :param jobs_until: the log index up to which the stored jobs are those of the original.
        :raise OSError: if the file could not be written. Nothing has changed then.
        """
        changed = self._changed(
            formed=0,
            left=0,
            incomplete=False,
            unsettled=False,
            original=original,
            copied_until=last_index,
            jobs_until=jobs_until,
            declared=COPY,
        )
        former_id = self.node_id
        self.node_id = node_id
        try:
            self._change(self.epoch, changed)
        except OSError:
            self.node_id = former_id
            raise

    def _changed(self, **changes: object) -> HardState:
        changed: HardState = structs.replace(self.hard_state, **changes)
        return changed

    def _change(self, epoch: Epoch, hard_state: HardState) -> None:
        before = self.epoch, self.hard_state
        self.epoch = epoch
        self.hard_state = hard_state
        try:
            self.write()
        except OSError:
            self.epoch, self.hard_state = before
            raise
        for listener in self.listeners:
            listener()

    def record_role(self, is_reader: bool) -> None:
        """Record whether the node is a reader or a voting member. The role can never change.

        :raise StartError: if the data directory was used in the other role. The replica set relies
            on a member's votes and log, whereas a reader's log may be arbitrarily old.
        :raise OSError: if the file could not be written.
        """
        if self.hard_state.reader and not is_reader:
            raise StartError(
                "This data directory belongs to a reader: set NUN_ROLE=reader. To make the node a"
                " member, check that its replica set has a primary, and start it with an empty data"
                " directory. If no member is left, run nun-db backup on the reader."
            )
        is_used = self.epoch != NO_EPOCH or self.hard_state.formed
        if is_reader and is_used and not self.hard_state.reader:
            raise StartError(
                "NUN_ROLE is reader, but this data directory belongs to a member of a replica set"
                " or to a standalone node: keep it, start the reader with an empty data directory,"
                " and remove a former member from its replica set with the command leave."
            )
        self.save(reader=is_reader)

    def record_start(self, boot: str, flushes: bool, is_alone: bool) -> None:
        """Record a start, and mark the log as incomplete if the machine may have lost writes.

        :param boot: boot id of the machine. If it is empty, as on macOS, a crash of the process
            cannot be distinguished from a power failure, and is treated as one.
        :param flushes: whether the node will flush its log before it acknowledges a write. The
            previous run may have had another setting, and is judged by its own.
        :param is_alone: whether the node runs without other nodes.
        :raise OSError: if the file could not be written.
        """
        hard_state = self.hard_state
        is_same_boot = bool(boot) and boot == hard_state.boot
        lost = not hard_state.clean and not is_same_boot and not hard_state.flushes
        incomplete = hard_state.incomplete or lost
        own_data = hard_state.own_data or is_alone
        self.save(boot=boot, flushes=flushes, clean=False, incomplete=incomplete, own_data=own_data)

    def record_copy(self, last_index: int) -> int:
        """Record and return the log index up to which the data came from a copy or from snapshots.
        Call this before :meth:`raise_epoch`, because a new directory is recognised by its epoch.

        :param last_index: the last log index at this start.
        :raise OSError: if the file could not be written.
        """
        known = _WHOLE_LOG if self.epoch == NO_EPOCH else self.hard_state.copied_until
        self.save(copied_until=min(known, last_index))
        return self.hard_state.copied_until

    def _read(self) -> None:
        with self._files.open_read(FILE_NAME) as file:
            data = json.decode(file.read(), type=_File)
        if crc32(data.saved) != data.check:
            raise ValueError("it does not match its checksum")
        saved = json.decode(data.saved, type=_Stored)
        self.node_id = saved.node_id
        self.epoch = saved.epoch
        state = saved.hard_state
        numbers = self.node_id, *self.epoch, state.formed, state.left, state.reached, state.shared
        if not self.node_id or not all(0 <= number < 1 << 64 for number in numbers):
            raise ValueError("a number is out of range")
        self.hard_state = state
        created = self._files.born(FILE_NAME)
        self.copied = bool(created and saved.made and created != saved.made)
        if self.copied:
            # A reader and a node on an engine only cache the data of their replica set.
            is_cache = bool(state.reader or state.shared)
            self.hard_state = self._changed(copied_until=_WHOLE_LOG, unsettled=not is_cache)
        if self.copied and self.hard_state.formed:
            self.hard_state = self._changed(incomplete=True)

    def write(self) -> None:
        """Replace ``node.json`` atomically.

        :raise OSError: if the write has failed. The previous file is then unchanged.
        """
        # Use the disk space that is reserved for this file, so that a node can start and vote on a
        # full disk.
        with self._files.spare_space():
            write_durably(self._files, FILE_NAME, self._content())

    def _content(self) -> Iterator[bytes]:
        """Yield the content of the file. This is a generator because the content includes the
        creation time of the new file, which must therefore exist first."""
        created = self._files.born(FILE_NAME + NEW)
        saved = json.encode(_Stored(self.node_id, self.epoch, created, self.hard_state))
        yield json.encode(_File(crc32(saved), Raw(saved))) + b"\n"
