"""The definition of a fuzz target, and helpers for targets.

A target is a function that takes bytes and raises if the code under test misbehaves: it raises an
undocumented error, its result depends on how the input was split into chunks, or two
implementations disagree. Rejecting an invalid input is not a failure.

A format with checksums also has a *repair* function. It recomputes the checksums of a mutated
input, and optionally its length fields, so that the input reaches the code behind those checks.
Each input is tried unchanged, with repaired checksums, and with repaired checksums and lengths.
"""

import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple
from zlib import crc32

from twisted.logger import LogEvent, globalLogPublisher

MAX_PIECES = 1_000
"""The maximum number of chunks into which an input is split."""


class Target(NamedTuple):
    """A parser, together with the properties that it must satisfy.

    :ivar name: the target's name, which is also the name of its seed directory.
    :ivar about: a short description of the input.
    :ivar check: runs one input, and raises if a property is violated.
    :ivar repair: returns the input with valid checksums, and with valid lengths if its second
        argument is true. It is None for formats without checksums.
    :ivar largest: the largest input, in bytes, for measuring CPU time. It is smaller for targets
        that run a whole node several times.
    """

    name: str
    about: str
    check: Callable[[bytes], None]
    repair: Callable[[bytes, bool], bytes] | None = None
    largest: int = 1 << 20

    def run(self, data: bytes) -> None:
        """Check an input unchanged, and again after each kind of repair."""
        self.check(data)
        if self.repair is None:
            return
        tried = {data}
        for lengths in (False, True):
            repaired = self.repair(data, lengths)
            if repaired not in tried:
                tried.add(repaired)
                self.check(repaired)


def tried[T](
    errors: type[Exception] | tuple[type[Exception], ...], function: Callable[..., T], *args: object
) -> T | None:
    """Return the function's result, or None if it raises one of the expected ``errors``."""
    try:
        return function(*args)
    except errors:
        return None


def ways_to_cut(data: bytes) -> Iterator[list[bytes]]:
    """Yield ``data`` as one chunk, as tiny equal chunks, and as pseudorandom chunks."""
    if not data:
        yield []
        return
    yield [data]
    size = len(data) // MAX_PIECES + 1
    yield [data[at : at + size] for at in range(0, len(data), size)]
    yield cut(data)


def cut(data: bytes) -> list[bytes]:
    """Split ``data`` at pseudorandom offsets, which are always the same for the same data."""
    rng = random.Random(crc32(data))
    places = sorted(rng.randrange(len(data) + 1) for _ in range(rng.randrange(1, 8)))
    ends = [*places, len(data)]
    pieces = [data[start:end] for start, end in zip([0, *places], ends, strict=True)]
    return [piece for piece in pieces if piece]


def bundle(*parts: bytes) -> bytes:
    """Combine several files into one input. Each file except the last gets a length prefix."""
    *maximum, last = parts
    return b"".join(len(part).to_bytes(4, "little") + part for part in maximum) + last


def unbundle(data: bytes, count: int) -> list[bytes]:
    """Split an input from :func:`bundle` into ``count`` files. Missing files are empty."""
    parts = []
    for _ in range(count - 1):
        size = int.from_bytes(data[:4], "little")
        parts.append(data[4 : 4 + size])
        data = data[4 + size :]
    return [*parts, data]


@contextmanager
def nothing_fails() -> Iterator[None]:
    """Fail if an exception is logged within the block, even one that the node has caught."""
    failures: list[LogEvent] = []

    def observe(event: LogEvent) -> None:
        if event.get("log_failure") is not None:
            failures.append(event)

    globalLogPublisher.addObserver(observe)
    try:
        yield
    finally:
        globalLogPublisher.removeObserver(observe)
    for event in failures:
        raise AssertionError("an error was logged") from event["log_failure"].value


@contextmanager
def put(place: object, **changes: object) -> Iterator[None]:
    """Temporarily replace attributes of ``place``."""
    before = {name: getattr(place, name) for name in changes}
    for name, value in changes.items():
        setattr(place, name, value)
    try:
        yield
    finally:
        for name, value in before.items():
            setattr(place, name, value)
