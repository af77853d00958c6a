"""Refuses the calls that have ended this node's process, so that their retries do not do it again.

Each call writes its name and a hash of its arguments into a memory-mapped file, and erases them
when it returns. The next process therefore knows which call was running. That call may be innocent,
as after ``kill -9``, so it is refused only after ``MAX_CRASHES`` crashes in a row, or at once if it
had exceeded its time limit. No Python code runs during a stuck C call, so a timer has
``faulthandler`` record the latter, by appending a traceback to the file.

A clean stop removes the file, because a deployment may have corrected the function.
"""

import faulthandler
import mmap
import os
import signal
import struct
from contextlib import suppress
from hashlib import blake2b
from typing import Final

from twisted.logger import Logger

from nuntwist.base.time_limit import is_signal_free
from nuntwist.errors import CommandError, ErrorKind

FILE_NAME: Final = "fatal-calls"
MAX_CRASHES: Final = 3
MAX_REMEMBERED: Final = 200
"""The number of calls whose crashes are counted. Beyond it, the oldest call is forgotten."""

_RUNNING: Final = struct.Struct("16s65p")
"""The file begins with the hash and the name of the running call."""
_CRASHES: Final = struct.Struct("16sB")
"""A table follows, whose rows have the hash of a call and the number of its crashes."""
_TRACEBACK_AT: Final = _RUNNING.size + MAX_REMEMBERED * _CRASHES.size
_SIZE: Final = _TRACEBACK_AT + 1
_logger = Logger()


class FatalCalls:
    """The calls during which the process has ended. Nothing is recorded before :meth:`open`."""

    def __init__(self) -> None:
        self._map: mmap.mmap | None = None
        self._crashes: dict[bytes, int] = {}
        self._running = b""

    def open(self, directory: str, time_limit: float) -> None:
        """Read what the previous process has left in the data directory, and handle SIGVTALRM.

        :param time_limit: the seconds after which a call should have been interrupted; 0 for never.
        """
        self._path = os.path.join(directory, FILE_NAME)
        self._time_limit = time_limit if is_signal_free(signal.SIGVTALRM) else 0.0
        try:
            self._descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT, 0o600)
            # Write real zeros: on a full disk, a store into a sparse file would raise SIGBUS.
            size = os.lseek(self._descriptor, 0, os.SEEK_END)
            os.write(self._descriptor, bytes(max(0, _SIZE - size)))
            self._map = mmap.mmap(self._descriptor, _SIZE)
        except (OSError, ValueError) as error:
            _logger.warn(
                "{path} cannot be written ({reason}), so a call that ends this process is not"
                " refused afterwards; check the disk, and restart the node",
                path=self._path,
                reason=str(error),
            )
            return
        self._load(self._map)
        os.lseek(self._descriptor, _TRACEBACK_AT, os.SEEK_SET)
        if self._time_limit:
            faulthandler.register(signal.SIGVTALRM, self._descriptor)

    def close(self) -> None:
        """Forget all calls, because the node stops cleanly."""
        if self._map is not None:
            faulthandler.unregister(signal.SIGVTALRM)
            self._map.close()
            self._map = None
            os.close(self._descriptor)
            with suppress(OSError):
                os.remove(self._path)

    def begin(self, database: bytes, name: str, arguments: bytes) -> None:
        """Record that a call runs until :meth:`end`.

        :raise CommandError: if the same call has ended the process before.
        """
        if self._map is None:
            return
        call = b"%b %b %b" % (database, name.encode(), arguments)
        self._running = blake2b(call, digest_size=16).digest()
        if self._crashes.get(self._running, 0) >= MAX_CRASHES:
            text = f"the function {name} is refused, as these arguments have crashed the node"
            raise CommandError(text.encode(), ErrorKind.INTERNAL)
        _RUNNING.pack_into(self._map, 0, self._running, name.encode())
        if self._time_limit:
            signal.setitimer(signal.ITIMER_VIRTUAL, self._time_limit)

    def end(self) -> None:
        """Record that the process has survived the call."""
        if self._map is None:
            return
        if self._time_limit:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0.0)
        self._erase_running(self._map)
        if self._crashes.pop(self._running, 0):
            self._store_crashes(self._map)

    def _load(self, contents: mmap.mmap) -> None:
        rows = _CRASHES.iter_unpack(contents[_RUNNING.size : _TRACEBACK_AT])
        self._crashes = {digest: crashes for digest, crashes in rows if crashes}
        digest, name = _RUNNING.unpack_from(contents)
        if name:
            crashes = self._crashes.pop(digest, 0) + 1
            if contents[_TRACEBACK_AT] or crashes >= MAX_CRASHES:
                crashes = MAX_CRASHES
                _logger.error(
                    "the function {name} has ended the previous process, so calls with the same"
                    " arguments are refused; correct the function, and restart the node",
                    name=name.decode(errors="replace"),
                )
            self._crashes[digest] = crashes
            self._store_crashes(contents)
        self._erase_running(contents)

    def _store_crashes(self, contents: mmap.mmap) -> None:
        rows = [_CRASHES.pack(*row) for row in self._crashes.items()][-MAX_REMEMBERED:]
        table = b"".join(rows).ljust(_TRACEBACK_AT - _RUNNING.size, b"\0")
        contents[_RUNNING.size : _TRACEBACK_AT] = table

    def _erase_running(self, contents: mmap.mmap) -> None:
        _RUNNING.pack_into(contents, 0, b"", b"")
        if contents[_TRACEBACK_AT]:
            contents[_TRACEBACK_AT] = 0
            os.lseek(self._descriptor, _TRACEBACK_AT, os.SEEK_SET)
