"""Operations, epochs, positions and stamps: the values that all other modules use.

An operation is one change of the state. It is a plain tuple, not an object: a database holds
millions of them, and the garbage collector stops visiting tuples of bytes and numbers after the
first time, but visits objects with slots again and again. The log encodes this tuple, ``apply``
takes it, and the database keeps it as the entry of the key, so it is made once. Use the names below
to read its fields::

    entry[VALUE]     the new value of the key; None if the key is removed
    entry[VERSION]   the version of the value (-2: a conflict on the key waits for the arbiter)
    entry[INDEX]     its place in the log, from 1 without gaps; 0 if it was never in the log
    entry[STAMP]     when it was decided, by the hybrid clock below; a batch may share one
    entry[KIND]      SET, REMOVE, CREATE_DATABASE, DROP_DATABASE, NAME_DATABASE, BEGIN_EPOCH,
                  CHECK_STATE, PUBLISH
    entry[DATABASE]  the id of the database (the index of the operation that created it; ADMIN_ID)
    entry[KEY]       the key; the name of the database if one is created, dropped or named

The value of CREATE_DATABASE is ``STRATEGY SP TOKENHASH``. That of NAME_DATABASE is the id, in
decimal, of the database that had the name until then and is dropped, or nothing. BEGIN_EPOCH
changes nothing: it is the first operation of a new primary. Neither does CHECK_STATE: each member
of a set computes the checksum of its state there. PUBLISH is a message to those who watch a key
now, and is not stored. All texts are UTF-8 bytes.
"""

from __future__ import annotations

import gc
from typing import Any, Final, NamedTuple, TypeAlias

from msgspec import Struct

from nuntwist.base.clock import IClock

LogEntry: TypeAlias = tuple[bytes | None, int, int, int, int, int, bytes]

VALUE: Final = 0
VERSION: Final = 1
INDEX: Final = 2
STAMP: Final = 3
KIND: Final = 4
DATABASE: Final = 5
KEY: Final = 6

SET: Final = 1
REMOVE: Final = 2
CREATE_DATABASE: Final = 3
DROP_DATABASE: Final = 4
NAME_DATABASE: Final = 5
BEGIN_EPOCH: Final = 6
CHECK_STATE: Final = 7
PUBLISH: Final = 8

KIND_NAMES: Final = {
    SET: "set",
    REMOVE: "remove",
    CREATE_DATABASE: "create-database",
    DROP_DATABASE: "drop-database",
    NAME_DATABASE: "name-database",
    BEGIN_EPOCH: "begin-epoch",
    CHECK_STATE: "check-state",
    PUBLISH: "publish",
}
"""The names of the kinds of operations, for operators."""

ADMIN_ID: Final = 0
"""The id of the database ``$admin``, which always exists."""

IN_RESOLUTION: Final = -2
"""The version of a key with a conflict that waits for the arbiter."""
EXPIRED: Final = -3
"""The version of a REMOVE that deletes an expired key."""


class Epoch(NamedTuple):
    """The time during which one node is primary.

    :ivar number: rises with each election.
    :ivar origin: tells apart epochs with the same number. In the log it is 64 random bits that the
        primary draws when it begins, because a data directory that is put back from a copy uses
        its numbers again. In a vote it is the id of the node that was voted for.
    """

    number: int
    origin: int


class Position(Struct, frozen=True, order=True):
    """A place in the log. Nodes compare positions to find out what a replica has; never stamps."""

    epoch: Epoch
    index: int


NO_EPOCH = Epoch(0, 0)
START = Position(NO_EPOCH, 0)

_COUNTER_BITS = 16
_SCATTER = 1 << 20


def stamp_milliseconds(stamp: int) -> int:
    """The wall time of a stamp, in milliseconds since 1970."""
    return stamp >> _COUNTER_BITS


class StampClock:
    """A hybrid logical clock. Its stamps are unique on a node and rise even if the wall clock is
    set back.

    A stamp has 64 bits: the upper 48 are wall time in milliseconds, the lower 16 a counter. A
    counter that overflows uses the next millisecond. From Kulkarni et al., "Logical Physical
    Clocks" (2014).

    :ivar last: the highest stamp made or seen.
    """

    def __init__(self, clock: IClock) -> None:
        self._wall = clock.wall
        self.last = 0

    def wall(self) -> int:
        """Wall time as a stamp."""
        return int(self._wall() * 1000.0) << _COUNTER_BITS

    def catch_up(self) -> int:
        """Move to wall time if that is ahead; return the last stamp."""
        now = int(self._wall() * 1000.0) << _COUNTER_BITS
        if now > self.last:
            self.last = now
        return self.last

    def next(self) -> int:
        """Make a stamp above all that were made or seen."""
        self.last = self.catch_up() + 1
        return self.last

    def scatter(self, random: int) -> None:
        """Skip up to 16 ms of stamps, by some random bits, because a new epoch begins.

        While the wall clock is behind the last stamp, stamps only count up. After a log has gone
        back, an index would then get the same stamp again, and two values the same version.
        """
        self.last += random % _SCATTER

    def observe(self, stamp: int) -> None:
        """Advance to a stamp that was read from the log or sent by another node."""
        if stamp > self.last:
            self.last = stamp


# -- the cyclic garbage collector ------------------------------------------------------------------
#
# The collector visits every entry of every dictionary that it tracks. With a million keys that
# takes 100 ms, during which the node does nothing else, and it happens again and again. The data
# has no reference cycles, so the dictionaries that hold it are moved to the permanent generation
# (gc.freeze) once, while they are empty. Frozen objects are still freed when nothing refers to
# them. Only cycles among them stay, so the objects of a connection must not leave one.


def permanent_dicts(count: int) -> list[dict[Any, Any]]:
    """Make empty dictionaries that the garbage collector never visits."""
    dicts: list[dict[Any, Any]] = [{} for _ in range(count)]
    # Only a tracked dictionary can be moved, and Python tracks one when it holds a tracked value.
    for one in dicts:
        one[None] = [one]
    freeze_heap()
    for one in dicts:
        one.clear()
    return dicts


def freeze_heap() -> None:
    """Collect young garbage, and move everything else to the permanent generation."""
    gc.collect(1)
    gc.freeze()


def tune_heap() -> None:
    """Configure the garbage collector for a node that has loaded its data."""
    # Young generations are collected less often, because every write makes a tuple.
    gc.set_threshold(20_000, 20, 50)
    freeze_heap()
