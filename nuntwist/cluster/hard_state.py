"""The hard state of a node, on disk in its data directory: its id, and the highest epoch it has
voted in.

The id is random and created once; addresses are only ways to reach a node. An epoch is on disk
before it is used or sent, and never decreases. The same file has what the node must know of its set
after a restart (:class:`HardState`).

The file has its own creation time, too. A copy has a later one, so a start detects a data directory
that was copied or restored from a backup: its log may lack entries that the node acknowledged
since. (A snapshot of the whole disk keeps the creation time.)
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from zlib import crc32

from msgspec import MsgspecError, Raw, Struct, json, structs

from nuntwist.base.log_entry import NO_EPOCH, Epoch
from nuntwist.errors import StartError
from nuntwist.storage.files import NEW, Files, write_durably

FILE_NAME = "node.json"


class HardState(Struct, frozen=True):
    """What is kept beside the id and the epoch.

    :ivar formed: the set that is known to be formed; 0 for none.
    :ivar left: the set that the node was removed from; 0 for none.
    :ivar incomplete: whether the log may lack acknowledged entries
        (:mod:`nuntwist.cluster.bully.membership.log_integrity`).
    :ivar boot: boot id of the machine at the last start; empty if it is not known.
    :ivar clean: whether the node was stopped in an orderly way since.
    :ivar reached: an index up to which the log was once on disk, and that was not truncated since.
    :ivar own_data: whether the databases here exist nowhere else, so that no set may replace them.
    :ivar shared: the set on a shared log that the data here belongs to; 0 for none.
    :ivar reader: whether the directory belongs to a reader of a Bully set.
    """

    formed: int = 0
    left: int = 0
    incomplete: bool = False
    boot: str = ""
    clean: bool = True
    reached: int = 0
    own_data: bool = False
    shared: int = 0
    reader: bool = False


class _Stored(Struct):
    """:ivar made: the creation time of the file."""

    node_id: int
    epoch: Epoch
    made: int
    hard_state: HardState


class _File(Struct):
    """:ivar check: the CRC32 of ``kept``."""

    check: int
    kept: Raw


class Identity:
    """The id and the hard state of a node.

    :param files: its data directory.
    :param chance: random numbers, for a new id.
    :raise StartError: if the file cannot be read or written.
    :ivar node_id: 64 random bits.
    :ivar epoch: the highest epoch the node has voted in.
    :ivar hard_state: see :class:`HardState`.
    :ivar copied: whether the data directory was copied since the node ran last.
    """

    def __init__(self, files: Files, chance: random.Random) -> None:
        self._files = files
        self._chance = chance
        self.epoch = NO_EPOCH
        self.hard_state = HardState()
        self.copied = False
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
        except (MsgspecError, ValueError):
            raise StartError(
                f"The file {FILE_NAME} of the data directory is damaged. Move this file to another"
                " place and start again: the node keeps its data and gets a new id. A member of a"
                " replica set must start with an empty data directory instead: it gets everything"
                " from the others."
            ) from None

    def new_id(self) -> int:
        """64 random bits, not all 0."""
        return self._chance.getrandbits(64) or 1

    def raise_epoch(self, epoch: Epoch, reached: int = 0) -> None:
        """Write a higher epoch; it is on disk on return.

        :param reached: up to where the log is on disk; 0 if that is not known.
        :raise OSError: if it could not be written, and must not be used.
        """
        if epoch > self.epoch:
            self._change(epoch, self._changed(reached=reached) if reached else self.hard_state)

    def save(self, **changes: int | bool | str) -> None:
        """Change fields of the hard state; they are on disk on return.

        :raise OSError: if they could not be written.
        """
        changed = self._changed(**changes)
        if changed != self.hard_state:
            self._change(self.epoch, changed)

    def _changed(self, **changes: int | bool | str) -> HardState:
        changed: HardState = structs.replace(self.hard_state, **changes)
        return changed

    def _change(self, epoch: Epoch, hard_state: HardState) -> None:
        before = self.epoch, self.hard_state
        self.epoch, self.hard_state = epoch, hard_state
        try:
            self.write()
        except OSError:
            self.epoch, self.hard_state = before
            raise

    def record_role(self, is_reader: bool) -> None:
        """Record the role of the node in a Bully set, which its first start fixes.

        :raise StartError: if the directory has the other role. The set counts on the votes and the
            log of a member, and the copy of a reader may be of any age.
        :raise OSError: if it could not be written.
        """
        if self.hard_state.reader and not is_reader:
            raise StartError(
                "This data directory belongs to a reader: set NUN_ROLE=reader, or start the node"
                " with an empty data directory."
            )
        is_used = self.epoch != NO_EPOCH or self.hard_state.formed
        if is_reader and is_used and not self.hard_state.reader:
            raise StartError(
                "NUN_ROLE is reader, but this data directory belongs to a member of a set or to a"
                " node alone: start the reader with an empty data directory, and remove a former"
                " member from its set with the command leave."
            )
        self.save(reader=is_reader)

    def record_start(self, boot: str, flushed: bool, is_alone: bool) -> None:
        """Record a start, and mark the log as incomplete if the machine may have lost writes.

        :param boot: boot id of the machine. If it is empty, as on macOS, a crash of the process
            cannot be told from a loss of power, and counts as one.
        :param flushed: whether the log is flushed before the node answers.
        :param is_alone: whether it runs without other nodes.
        :raise OSError: if it could not be written.
        """
        hard_state = self.hard_state
        is_same_boot = bool(boot) and boot == hard_state.boot
        lost = not hard_state.clean and not is_same_boot and not flushed
        incomplete, own_data = hard_state.incomplete or lost, hard_state.own_data or is_alone
        self.save(boot=boot, clean=False, incomplete=incomplete, own_data=own_data)

    def _read(self) -> None:
        with self._files.open_read(FILE_NAME) as file:
            data = json.decode(file.read(), type=_File)
        if crc32(data.kept) != data.check:
            raise ValueError("it does not match its checksum")
        kept = json.decode(data.kept, type=_Stored)
        self.node_id, self.epoch, state = kept.node_id, kept.epoch, kept.hard_state
        numbers = self.node_id, *self.epoch, state.formed, state.left, state.reached, state.shared
        if not self.node_id or not all(0 <= number < 1 << 64 for number in numbers):
            raise ValueError("a number is out of range")
        self.hard_state = state
        made = self._files.born(FILE_NAME)
        self.copied = bool(made and kept.made and made != kept.made)
        if self.copied and self.hard_state.formed:
            self.hard_state = self._changed(incomplete=True)

    def write(self) -> None:
        """Write the file.

        :raise OSError: if it could not be written; the old one stays.
        """
        # A node must start, and vote, on a full disk too.
        with self._files.spare_block():
            write_durably(self._files, FILE_NAME, self._content())

    def _content(self) -> Iterator[bytes]:
        """Yield the content of the file. It is made lazily, because it holds the file's creation
        time."""
        made = self._files.born(FILE_NAME + NEW)
        kept = json.encode(_Stored(self.node_id, self.epoch, made, self.hard_state))
        yield json.encode(_File(crc32(kept), Raw(kept))) + b"\n"
