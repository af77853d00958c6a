"""The load generator, which drives every server with the same code.

A :class:`Channel` is a connection with a cyclic list of pre-encoded batches of commands. In
``drive``, every channel sends a batch, waits for the whole response (by counting newlines) and
sends the next. In ``deliver``, one write is sent in each round, and the round ends when every
listener has its event.

Both loops are in ``load.c``, which is compiled at run time. Loops in Python would saturate a core
before Redis does, which would make the node look better than it is.
"""

import ctypes
import shutil
import socket
import subprocess
from array import array
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from benchmarks.harness.wire import Ring

CAPACITY = 4_000_000
"""The maximum number of round-trip times that one run records."""


class LoadError(Exception):
    """The server closed a connection, stopped responding, or sent responses of the wrong size."""


@dataclass
class Channel:
    """A connection and what it sends.

    :ivar socket: a connected socket, after its greeting and login, with no unread data.
    :ivar ring: the batches to send. If there are none, the channel only listens (for
        ``deliver``).
    :ivar start: the number of the first batch, so that connections send different batches.
    :ivar limit: how many batches to send; 0 for as many as there is time for.
    :ivar record: whether the round-trip times are recorded.
    :ivar paced: whether the channel waits for the next tick before each batch.
    """

    socket: socket.socket
    ring: Ring
    start: int = 0
    limit: int = 0
    record: bool = False
    paced: bool = False


@dataclass(frozen=True)
class Outcome:
    """The result of a call of ``drive``.

    :ivar seconds: the time from the first request to the last response.
    :ivar batches: for each channel, the number of completed batches.
    :ivar received: for each channel, the number of received bytes.
    :ivar times: the round-trip times of the channels that record them, in seconds.
    """

    seconds: float
    batches: Sequence[int]
    received: Sequence[int]
    times: Sequence[float]


def check(channels: Sequence[Channel], outcome: Outcome) -> None:
    """Compare the number of received bytes with the expected number.

    :raise LoadError: they differ, so some responses were errors or otherwise unexpected.
    """
    for channel, batches, received in zip(channels, outcome.batches, outcome.received, strict=True):
        if channel.ring.size and received != batches * channel.ring.size:
            raise LoadError(
                f"{batches} batches were answered with {received} bytes "
                f"instead of {batches * channel.ring.size}"
            )


class _Channel(ctypes.Structure):
    """``struct channel`` of load.c."""

    _fields_ = (
        ("data", ctypes.c_char_p),
        ("offsets", ctypes.c_void_p),
        ("batches", ctypes.c_long),
        ("next", ctypes.c_long),
        ("newlines", ctypes.c_long),
        ("limit", ctypes.c_long),
        ("missing", ctypes.c_long),
        ("done", ctypes.c_long),
        ("bytes", ctypes.c_long),
        ("sent", ctypes.c_double),
        ("fd", ctypes.c_int),
        ("record", ctypes.c_int),
        ("paced", ctypes.c_int),
        ("waiting", ctypes.c_int),
        ("http2", ctypes.c_int),
        ("mark", ctypes.c_char),
    )


_FAILURES = {-1: "the server closed a connection", -2: "no response for a minute"}


class Engine:
    """A wrapper that calls the load generator's C functions, ``drive`` and ``deliver`` in
    ``load.c``.

    :param library: the result of :func:`compile_loops`.
    """

    def __init__(self, library: Path) -> None:
        self._library = ctypes.CDLL(str(library))
        self._times = (ctypes.c_float * CAPACITY)()

    def drive(self, channels: Sequence[Channel], seconds: float, tick: float = 0.0) -> Outcome:
        """Send batches for ``seconds``, or until the channels with a limit have reached it.

        :param tick: seconds between the batches of a paced channel (a millisecond or more).
        :raise LoadError: if the server closes a connection, stops responding or responds wrongly.
        """
        table, keep = _table(channels)
        recorded = ctypes.c_long()
        elapsed = ctypes.c_double()
        status = self._library.drive(
            table,
            len(channels),
            ctypes.c_double(seconds),
            ctypes.c_double(tick),
            self._times,
            ctypes.c_long(CAPACITY),
            ctypes.byref(recorded),
            ctypes.byref(elapsed),
        )
        _raise_for(status)
        del keep
        outcome = Outcome(
            elapsed.value,
            [entry.done for entry in table],
            [entry.bytes for entry in table],
            self._times[: recorded.value],
        )
        check(channels, outcome)
        return outcome

    def deliver(self, channels: Sequence[Channel], rounds: int) -> Sequence[float]:
        """Send a write ``rounds`` times, and return the seconds until all listeners had each event.

        :raise LoadError: if the server closes a connection or stops responding.
        """
        table, keep = _table(channels)
        _raise_for(self._library.deliver(table, len(channels), rounds, self._times))
        del keep
        return self._times[:rounds]


def _raise_for(status: int) -> None:
    if status:
        raise LoadError(_FAILURES.get(status, "epoll cannot be used"))


def _table(channels: Sequence[Channel]) -> tuple[ctypes.Array[_Channel], list[object]]:
    """Return the channels as C structures, and the buffers that must outlive these structures."""
    table = (_Channel * len(channels))()
    rings: dict[int, tuple[bytes, array[int]]] = {}
    for entry, channel in zip(table, channels, strict=True):
        ring = channel.ring
        if id(ring) not in rings:
            offsets = array("l", [0])
            for batch in ring.batches:
                offsets.append(offsets[-1] + len(batch))
            rings[id(ring)] = (b"".join(ring.batches), offsets)
        data, offsets = rings[id(ring)]
        entry.data = data
        entry.offsets = offsets.buffer_info()[0]
        entry.batches = len(ring.batches)
        entry.next = channel.start % max(1, len(ring.batches))
        entry.newlines = ring.newlines
        entry.mark = ring.mark
        entry.http2 = ring.http2
        entry.limit = channel.limit
        entry.fd = channel.socket.fileno()
        entry.record = channel.record
        entry.paced = channel.paced
    return table, [rings]


def compile_loops(directory: Path) -> Path:
    """Compile ``load.c`` into a directory and return the path of the library.

    :raise LoadError: if there is no C compiler, or if it fails.
    """
    compiler = shutil.which("cc") or shutil.which("gcc") or shutil.which("clang")
    if compiler is None:
        raise LoadError("the load generator needs a C compiler (Debian: apt install gcc)")
    library = directory / "load.so"
    source = Path(__file__).with_name("load.c")
    command = [compiler, "-O3", "-shared", "-fPIC", "-o", str(library), str(source)]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        raise LoadError(f"load.c cannot be compiled: {done.stderr.strip()}")
    return library
