"""Checks that a parser's time and memory grow no faster than its input.

Each large input is generated twice, at full size and at a quarter of that size. A linear parser
takes four times as long on the full size, and a quadratic one sixteen times as long.
"""

import struct
import time
from collections.abc import Callable, Iterator

from nuntwist.base.log_entry import SET, Epoch, LogEntry
from nuntwist.cluster.bully.election.messages import Vote
from nuntwist.cluster.peers.frames import encode
from nuntwist.storage.archive_format import DatabaseHead
from nuntwist.storage.oplog import record
from nuntwist.storage.oplog.segment import SEGMENT_HEAD
from tests.fuzz.seeds import seeds_of
from tests.fuzz.table import TARGETS
from tests.fuzz.target import Target, bundle
from tests.support.inputs.archives import archive_of

FACTOR = 4
QUICK = 1 << 16
"""The input size in the tests, in bytes. ``python -m tests.fuzz times`` uses 1 MiB."""
MAX_PLACES = 60
MAX_TIMES = 11.0
"""The maximum factor by which CPU time may grow when the input is four times as large. A linear
parser has a factor of 4, and a quadratic one of 16."""
MEASURED = 5
"""How many times a slow input is measured again before it counts as a failure."""
SLACK_SECONDS = 0.15
"""An input that takes less CPU time than this always passes."""
PIECES = [b"a", b" ", b";", b"\n", b"\r\n", b"x;", b"a,", b"a|", b"r a|", b":"]
PIECES += [b"[", b"9", b"\0", b"\xff"]
WORDS = (b"\xff\xff\xff\xff", b"\xff\xff\xff\x7f", b"\0\0\0\x40", b"\0\0\0\x08")
"""Little-endian length fields: three of 1 GiB or more, and one of 128 MiB, which is legal."""


def large(name: str, size: int) -> Iterator[bytes]:
    """Generate inputs of about ``size`` bytes for the named target."""
    if name in _MANY:
        yield _MANY[name](size)
    for seed in seeds_of(name)[:3]:
        if seed:
            yield (seed * (size // len(seed) + 1))[:size]
            # Keep the valid first half, and repeat the entries, lines or arguments after it.
            half = len(seed) // 2
            end = seed[half:]
            yield (seed[:half] + end * (size // len(end) + 1))[:size]
    for piece in PIECES:
        yield (piece * (size // len(piece) + 1))[:size]


def _many_databases(size: int) -> bytes:
    members = [(DatabaseHead(b"%d" % number, b"none"), ()) for number in range(size // 100)]
    return b"".join(archive_of(members, "", ""))


def _many_records(size: int) -> bytes:
    ops = (LogEntry(b"v", 0, index, index, SET, 1, b"k") for index in range(1, size // 90 + 2))
    return b"".join(record.encode(Epoch(op.index, 1), 2, [op]) for op in ops)


def _many_keys(size: int) -> bytes:
    places = (b"k%d" % (number % 1000) for number in range(size // 40))
    keys = b"".join(struct.pack("<Q", len(key)) + key + struct.pack("<iQ", 1, 0) for key in places)
    return bundle(bytes(12), keys, struct.pack("<Q", 1) + b"v" + bytes(4))


_MANY: dict[str, Callable[[int], bytes]] = {
    "archive": _many_databases,
    "records": _many_records,
    "segment": lambda size: SEGMENT_HEAD + _many_records(size),
    "nundb": _many_keys,
    "peer-frames": lambda size: encode(Vote(1)) * (size // 17),
    "response": lambda size: b"value a;" * (size // 8),
    "restore": _many_databases,
}
"""Generators of valid inputs with many small items, for the targets that have one."""


def seconds(target: Target, data: bytes) -> float:
    """Return the CPU time that a target spends on an input."""
    began = time.process_time()
    target.run(data)
    return time.process_time() - began


def worst(name: str, largest: int = 0) -> tuple[float, float, bytes]:
    """Find the input whose CPU time grows fastest with its size.

    :return: the ratio of full-size to quarter-size time, the full-size time in seconds, and the
        first bytes of the input.
    """
    target = TARGETS[name]
    size = min(largest or QUICK, target.largest)
    found = (0.0, 0.0, b"")
    for small, whole in zip(large(name, size // FACTOR), large(name, size), strict=True):
        taken = seconds(target, whole)
        if taken <= SLACK_SECONDS:
            found = max(found, (0.0, taken, whole[:32]))
            continue
        # Use the fastest of several runs, because other load can only slow a run down.
        before = max(seconds(target, small), SLACK_SECONDS / 100)
        for _ in range(MEASURED):
            if taken < max(SLACK_SECONDS, MAX_TIMES * before):
                break
            taken = min(taken, seconds(target, whole))
        if taken > SLACK_SECONDS:
            found = max(found, (taken / before, taken, whole[:32]))
    return found


def report(name: str) -> None:
    """Print how much a target's CPU time grows, at worst, when its input is four times as large."""
    times, taken, begins = worst(name, 1 << 20)
    print(f"{name:14} {taken:7.3f} s, {times:5.1f} times a quarter of it: {begins!r}", flush=True)


def claims(data: bytes) -> Iterator[bytes]:
    """Generate copies of ``data`` with a huge length field written at various offsets."""
    step = len(data) // MAX_PLACES + 1
    for at in range(0, len(data), step):
        for word in WORDS[:: 1 + (step > 1)]:
            yield data[:at] + word + data[at + 4 :]
            yield data[:at] + word[::-1] + data[at + 4 :]
