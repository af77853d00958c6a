"""The file ``full-sync``: a snapshot of all databases, as it was received from the primary.

It is written as ``full-sync.new``, flushed, and renamed. That rename is the moment at which the new
state replaces the old one. While the file exists it is the only valid snapshot, and the only valid
log is one that begins after it. So a crash leaves the old state or the new one, never neither.

The file is removed when the node has snapshots of its own. Redis and etcd install the state of a
primary in the same way.

Its first line has a checksum and the message ``SyncBegin`` in JSON. The archive follows.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from itertools import chain
from typing import BinaryIO, Final, override
from zlib import crc32

from msgspec import json
from twisted.internet.defer import Deferred

from nuntwist.base.file_access import Files, InThread
from nuntwist.cluster.full_sync.messages import SyncBegin
from nuntwist.errors import CorruptData, StartError
from nuntwist.model.catalogue import ADMIN_NAME, Catalogue
from nuntwist.storage.archive_format import ArchiveHead, ArchiveReader, DatabaseHead
from nuntwist.storage.data_directory import COPIED_AT_ONCE, NEW, WriteBack, write_all
from nuntwist.storage.oplog.segment import read_base, remove_log, segments_in

NAME: Final = "full-sync"


class StateLoader:
    """Loads the archive of a full sync, from the primary or from the file.

    :param catalogue: an empty catalogue, which the loader fills.
    :ivar complete: whether the archive has ended.
    """

    def __init__(self, begin: SyncBegin, catalogue: Catalogue) -> None:
        self.begin = begin
        self.catalogue = catalogue
        self.complete = False
        self._reader = ArchiveReader(NAME)
        self._databases = deque(begin.databases)
        self._current = catalogue.admin

    def feed(self, data: bytes) -> None:
        """Load the next bytes of the archive.

        :raise CorruptData: if they are damaged.
        """
        for piece in self._reader.feed(data):
            if isinstance(piece, list):
                self._current.load(piece)
            elif isinstance(piece, DatabaseHead):
                self._begin_database(piece)
            elif isinstance(piece, ArchiveHead) and len(piece.databases) != len(self._databases):
                raise CorruptData(NAME, 0, "its databases do not match its header")
        if self._reader.ended:
            self.catalogue.loaded()
            self.complete = True

    def _begin_database(self, head: DatabaseHead) -> None:
        number, last_index = self._databases.popleft()
        if head.name == ADMIN_NAME:
            self._current = self.catalogue.admin
            self._current.strategy = head.strategy
        else:
            self._current = self.catalogue.restore(number, head.name, head.strategy)
        self._current.last_index = last_index
        self._reader.database = number


class StagedState(StateLoader):
    """A state that is being received: a new file, and a catalogue that no client uses yet.

    :param files: the data directory.
    :raise OSError: if the file cannot be created.
    :ivar discarded: whether the full sync was aborted.
    """

    def __init__(
        self, begin: SyncBegin, catalogue: Catalogue, files: Files, in_thread: InThread
    ) -> None:
        super().__init__(begin, catalogue)
        self.discarded = False
        self._files = files
        self._in_thread = in_thread
        self._write_back = WriteBack(in_thread)
        self._unwritten = _first_line(json.encode(begin))
        self._file = files.create(NAME + NEW)

    @override
    def feed(self, data: bytes) -> None:
        """Write the next bytes of the archive to the file, and load them.

        :raise CorruptData: if they are damaged.
        :raise OSError: if they cannot be written.
        """
        write_all(self._file, self._unwritten + data)
        self._unwritten = b""
        self._write_back.grown(self._file, self._file.size)
        super().feed(data)

    def flush(self) -> Deferred[None]:
        """Flush and close the complete file, in a thread; fails with OSError."""

        def flush() -> None:
            with closing(self._file):
                self._file.sync()

        return self._in_thread(flush)

    def put_in_place(self) -> None:
        """Rename the flushed file.

        :raise OSError: if it failed; the file may have the old name or the new one.
        """
        self._files.rename(NAME + NEW, NAME)

    def discard(self) -> Iterator[None]:
        """Abort the full sync and remove its file. Return an iterator that frees the received data
        a little at a time, so that the reactor is not blocked."""
        self.discarded = True
        with suppress(OSError):
            self._files.remove(NAME + NEW)
        if not self.complete:
            # Only an incomplete file is closed here. A complete one is closed by the thread that
            # flushes it.
            with suppress(OSError):
                self._file.close()
        return chain.from_iterable(
            database.free() for database in tuple(self.catalogue.by_id.values())
        )


def _first_line(text: bytes) -> bytes:
    return b"%08x %b\n" % (crc32(text), text)


# -- at the start ----------------------------------------------------------------------------------


def clean_up(files: Files) -> None:
    """Remove what a crash in a full sync has left: an unfinished file, or the log of the old state.
    Call this before the log is opened.

    :raise StartError: if the file cannot be used.
    """
    with suppress(OSError):
        files.remove(NAME + NEW)
    if NAME in files.names():
        with _opened(files) as (begin, _):
            if read_base(files) != begin.position or not segments_in(files):
                remove_log(files)


def load(files: Files, catalogue: Catalogue) -> SyncBegin | None:
    """Load the file into an empty catalogue.

    :return: the message in the file's first line; None if there is no such file.
    :raise StartError: if it cannot be used.
    """
    if NAME not in files.names():
        return None
    with _opened(files) as (begin, file):
        loader = StateLoader(begin, catalogue)
        while data := file.read(COPIED_AT_ONCE):
            loader.feed(data)
        if not loader.complete:
            raise CorruptData(NAME, file.tell(), "its end is missing")
    return begin


@contextmanager
def _opened(files: Files) -> Iterator[tuple[SyncBegin, BinaryIO]]:
    try:
        with files.open_read(NAME) as file:
            line = file.readline()
            text = line.partition(b" ")[2].rstrip()
            if line != _first_line(text):
                raise CorruptData(NAME, 0, "it does not match its checksum")
            yield json.decode(text, type=SyncBegin), file
    except OSError as error:
        raise StartError(f"The last full sync cannot be completed: {error.strerror}.") from None
    except CorruptData as error:
        raise StartError(
            f"{error}; if the replica set has a primary, move the data directory away and start"
            " again: this node gets everything from there. Otherwise keep the directory."
        ) from None
