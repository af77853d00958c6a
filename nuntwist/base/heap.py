"""Hides the data of a node from the cyclic garbage collector, if nuntwist owns the process.

The collector visits every entry of every dictionary that it tracks. With a million keys that takes
100 ms, during which the node does nothing else, and it happens again and again. The data has no
reference cycles, so the dictionaries that hold it are moved to the permanent generation
(``gc.freeze``) once, while they are empty.

``gc.freeze`` moves all objects of the process. Frozen objects are still freed when nothing refers
to them, but reference cycles among them are never collected. So the objects of a closed connection
must not form a cycle. A program that embeds a node makes no such promise, and therefore this module
leaves the collector alone until :func:`tune_heap` is called.
"""

import ctypes
import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

LARGE_BLOCK: Final = 4 << 20
"""The size from which a freed block of memory is returned to the system at once."""
SMALL_BLOCK: Final = 128 << 10
"""The same size on the smallest machines, where memory matters more than those system calls."""
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3

_may_freeze = False


def tune_heap() -> None:
    """Configure the collector, and allow freezing. Only the owner of the process may call this."""
    global _may_freeze
    _may_freeze = True
    # Young generations are collected less often, because every request creates objects.
    # The middle generation stays near 100,000 objects, because visiting 400,000 takes over 100 ms.
    # With the defaults, full collections also take over 100 ms while 7,000 clients connect.
    gc.set_threshold(20_000, 4, 200)
    release_blocks_from(LARGE_BLOCK)
    freeze_heap()


def release_blocks_from(size: int) -> None:
    """Fix the thresholds of glibc's allocator. By default they rise to the largest block that was
    freed, so each thread that has run scrypt would keep its 16 MiB. Only the owner of the process
    may call this."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None and sys.platform == "linux":
        mallopt(_M_MMAP_THRESHOLD, size)
        mallopt(_M_TRIM_THRESHOLD, 2 * size)


def freeze_heap() -> None:
    """Collect young garbage, and move everything else to the permanent generation."""
    if _may_freeze:
        gc.collect(1)
        gc.freeze()


def permanent_dicts(count: int) -> list[dict[Any, Any]]:
    """Create empty dictionaries that the garbage collector never scans, by moving them to its
    permanent generation."""
    dicts: list[dict[Any, Any]] = [{} for _ in range(count)]
    # gc.freeze affects only dictionaries that the collector tracks, and an empty one may be
    # untracked. Temporarily storing a list makes Python track it.
    for dictionary in dicts:
        dictionary[None] = [dictionary]
    freeze_heap()
    for dictionary in dicts:
        dictionary.clear()
    return dicts


@contextmanager
def permanent_objects() -> Iterator[None]:
    """Hide the objects that a ``with`` block creates from the garbage collector, by moving them to
    its permanent generation. No collection is run first."""
    if not _may_freeze:
        yield
        return
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
