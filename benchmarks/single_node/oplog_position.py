"""Measures how long it takes to seek to an entry in the middle of the log and read it.

A replica that reconnects has to wait for such a seek. The log has small records of 100 bytes each.
That is the worst case, because it maximizes the number of records to scan between two entries of a
segment's sparse index.
"""

from __future__ import annotations

import random
import tempfile
import time
from collections.abc import Iterator

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from nuntwist.base.log_entry import INDEX, SET, Epoch
from nuntwist.storage.files import DiskFiles
from nuntwist.storage.oplog.log import FileOplog

BYTES_A_KEY = 1024
"""Bytes of log for each key of ``Settings.keys``, which makes 1 GB for a million."""
PLACES = 200
_EPOCH = Epoch(1, 1)


def run(bench: Bench) -> Iterator[Row]:
    """Measure how long it takes to read an entry at a random position in a large log."""
    size = bench.settings.keys * BYTES_A_KEY
    bench.say(f"writing a log of {size >> 20:,} MiB, then reading from {PLACES} places")
    with tempfile.TemporaryDirectory(prefix="nuntwist-position-") as directory:
        times = measure(directory, size, PLACES)
    title = f"First operation from a random place in a log of {size >> 20:,} MiB"
    yield Row("position", title, "ms", Side(times))
    yield Row("position-worst", f"The same, worst of {PLACES}", "ms", Side([max(times)]))


def measure(directory: str, size: int, places: int, seed: int = 1) -> list[float]:
    """Write a log, and read from random positions.

    :param directory: an empty directory for the log.
    :param size: the size of the log, in bytes.
    :return: for each position, the milliseconds until the first operation was read.
    """
    log = FileOplog(DiskFiles(directory), 1, limit=size)
    log.open()
    try:
        _fill(log, size)
        rng = random.Random(seed)
        return [_first_from(log, rng.randrange(log.count)) for _ in range(places)]
    finally:
        log.close()


def _fill(log: FileOplog, size: int) -> None:
    index = 0
    while log.size < size:
        index += 1
        log.append(_EPOCH, [(b"%04d" % (index % 10_000), 0, index, index, SET, 1, b"key-%04d" % 7)])


def _first_from(log: FileOplog, after: int) -> float:
    began = time.perf_counter()
    ops = next(log.read(after))
    taken = (time.perf_counter() - began) * 1000
    if ops[0][INDEX] != after + 1:
        raise ValueError(f"asked for entry {after + 1}, got {ops[0][INDEX]}")
    return taken
