"""Measures when the first and the last watcher of a pattern have a single change.

The times are those at which the kernel has put the change into each watcher's socket. The generator
sleeps meanwhile, so they include neither its reading nor the cost of waking it.

The server is idle before each change, and the watchers are those of the group ``delivery``.
"""

import socket
import statistics
import struct
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from benchmarks.harness.bench import Bench, alternate
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.servers import Node, RedisServer, ask, closing_all
from benchmarks.harness.wire import Redis, value_of
from benchmarks.web_pages import delivery

WRITES = 11
"""The number of writes in one measurement."""
REST_SECONDS = 0.005
SECONDS_PER_WATCHER = 30e-6
"""How long the generator sleeps for each watcher after a write. A delivery takes a third of it."""
_SO_TIMESTAMPNS = 35
_TIMESPEC = struct.Struct("ll")


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure the node beside Redis, or beside the revision in the directory ``earlier``."""
    # The targets depend on the baseline, so the names of the rows do too.
    suffix = "-compared" if earlier else ""
    with delivery.running_servers(bench, earlier) as servers:
        for count in delivery.WATCHERS:
            bench.say(f"the first and the last of {count:,} watchers")
            with ExitStack() as opened:
                turns = [_Audience(server, count, opened).measure for server in servers]
                results = alternate(turns, bench.settings.rounds)
            firsts = [Side([first for first, _ in series]) for series in results]
            lasts = [Side([last for _, last in series]) for series in results]
            title = f"From a write to the first of {count:,} watchers"
            yield Row(f"last-watcher-{count}-first{suffix}", title, "ms", *firsts)
            yield Row(f"last-watcher-{count}{suffix}", "  to the last", "ms", *lasts)


def _arrival(watcher: socket.socket) -> int:
    """Wait for data, and return the wall time of its arrival in nanoseconds. It stays unread."""
    _, ((_, _, stamp),), _, _ = watcher.recvmsg(
        1, socket.CMSG_SPACE(_TIMESPEC.size), socket.MSG_PEEK
    )
    seconds, nanoseconds = _TIMESPEC.unpack(stamp)
    return int(seconds * 10**9 + nanoseconds)


class _Audience:
    """A writer and its watchers on one server."""

    def __init__(self, server: Node | RedisServer, count: int, opened: ExitStack) -> None:
        self._server = server
        self._watchers = [
            opened.enter_context(delivery.watch(server, number)) for number in range(count)
        ]
        for watcher in self._watchers:
            watcher.setsockopt(socket.SOL_SOCKET, _SO_TIMESTAMPNS, 1)
        (self._writer,) = opened.enter_context(closing_all(server.connect(1)))
        write = server.dialect.set if isinstance(server, Node) else Redis().set_and_publish
        self._request = write(b"fan/1", value_of(1))

    def measure(self) -> tuple[float, float]:
        """Return the median milliseconds from a write to its first watcher, and to its last."""
        delivery.send_pongs(self._server, self._watchers)
        firsts, lasts = zip(*[self._write() for _ in range(WRITES)], strict=True)
        return statistics.median(firsts), statistics.median(lasts)

    def _write(self) -> tuple[float, float]:
        for watcher in self._watchers:
            delivery.drain(self._server, watcher)
        time.sleep(REST_SECONDS)
        began = time.time_ns()
        ask(self._writer, self._request.data, self._request.newlines)
        time.sleep(REST_SECONDS + SECONDS_PER_WATCHER * len(self._watchers))
        delays = [(_arrival(watcher) - began) / 1e6 for watcher in self._watchers]
        return min(delays), max(delays)
