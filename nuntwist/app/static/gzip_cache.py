"""Compresses each public file once, in slices, and keeps the result.

A full cache evicts nothing until it is reset. Otherwise a visitor could keep the node compressing
by requesting many files in turn.
"""

import zlib
from collections import OrderedDict
from collections.abc import Callable, Iterator
from typing import Final

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from nuntwist.core.scheduling.scheduler import Scheduler

CACHE_BYTES: Final = 4 << 20
"""Once the compressed files have this size, further files are sent uncompressed."""
MAX_FILE_BYTES: Final = 8 << 20
"""The size of the largest file that is compressed."""
RESET_SECONDS: Final = 600.0
"""A full cache is emptied after this time, because its files may have been replaced."""
SLICE_BYTES: Final = 16 << 10
"""The bytes that are compressed in one step, which takes less than a millisecond."""
_ENTRY_BYTES: Final = 200
_GZIP_FORMAT: Final = 31
_logger = Logger()

type Read = Callable[[int, int], bytes]
"""Reads a part of a file, given its offset and its length. It may raise OSError."""


class GzipCache:
    """The compressed contents of public files, by their entity tags."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._contents: dict[bytes, bytes] = {}
        self._size = 0
        self._changed_at = 0.0
        self._waiting: OrderedDict[Deferred[bytes | None], tuple[bytes, int, Read]] = OrderedDict()
        self._is_working = False
        self._has_warned = False

    def get(self, tag: bytes, size: int, read: Read) -> Deferred[bytes | None]:
        """Fire with the compressed content of a file, or with None if there is no room or the file
        cannot be read. Cancel the Deferred when its client disconnects."""
        if tag in self._contents:
            return succeed(self._contents[tag])
        result: Deferred[bytes | None] = Deferred(self._waiting.__delitem__)
        self._waiting[result] = tag, size, read
        if not self._is_working:
            self._is_working = True
            self._scheduler.work(self._serve_waiting())
        return result

    def _serve_waiting(self) -> Iterator[None]:
        try:
            while self._waiting:
                result, (tag, size, read) = next(iter(self._waiting.items()))
                if tag not in self._contents and self._make_room():
                    yield from self._compress(tag, size, read)
                if self._waiting.pop(result, None) is not None:
                    result.callback(self._contents.get(tag))
                yield None
        finally:
            self._is_working = False

    def _make_room(self) -> bool:
        if self._size < CACHE_BYTES:
            return True
        if self._scheduler.seconds() > self._changed_at + RESET_SECONDS:
            self._contents.clear()
            self._size = 0
            return True
        if not self._has_warned:
            self._has_warned = True
            _logger.info("there are too many public files to compress all; a proxy or a CDN can")
        return False

    def _compress(self, tag: bytes, size: int, read: Read) -> Iterator[None]:
        compressor = zlib.compressobj(wbits=_GZIP_FORMAT)
        parts = []
        for start in range(0, size, SLICE_BYTES):
            try:
                data = read(start, min(SLICE_BYTES, size - start))
            except OSError:
                return  # The uncompressed download meets the same error, and reports it.
            parts.append(compressor.compress(data))
            yield None
        content = self._contents[tag] = b"".join([*parts, compressor.flush()])
        self._size += _ENTRY_BYTES + len(content)
        self._changed_at = self._scheduler.seconds()
