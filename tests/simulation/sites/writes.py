"""The writes of a run, and the checks of what the sites must show after them.

The checks see only what clients see: the value of a key, and its concurrent values (siblings). Each
set writes a unique value, and each increment adds a unique power of four. So a value shows which
sets are present, which increments are included, and whether one was counted twice.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

from tests.simulation.acknowledged_writes import Violation


class Reading(NamedTuple):
    """What a site shows of one key.

    :ivar sets: the numbers of the ``set`` commands whose values are present, as the winner or as
        concurrent values.
    :ivar counted: the sum of the increments that the value includes.
    """

    sets: frozenset[int] = frozenset()
    counted: int = 0


NOTHING: Final = Reading()


@dataclass
class Write:
    """One write of a client.

    :ivar number: for a set, the number in its value, which is above 0 and unique in the run.
    :ivar replaced: for a set or a removal, what its site showed just before.
    :ivar by: for an increment, its power of four.
    :ivar index: the write's log index at its site.
    :ivar is_lost: whether its site has lost the write. It then survives only if another site had
        received it.
    :ivar mortal: the writes that may expire because of this one: the write itself for a set with a
        TTL, or everything in the value after an increment with a deadline.
    """

    number: int
    site: int
    key: str
    kind: Literal["set", "remove", "increment", "forget"]
    replaced: Reading = NOTHING
    by: int = 0
    index: int = 0
    is_lost: bool = False
    mortal: Reading = NOTHING


def check_replaced(write: Write, reading: Reading) -> None:
    """Check that a site does not show what a write has replaced.

    :raise Violation: if the reading includes a replaced set or increment.
    """
    if back := reading.sets & write.replaced.sets:
        raise Violation(f"a value came back: {min(back)} of {write.key}, after {write}")
    if counted := reading.counted & write.replaced.counted:
        raise Violation(f"a count came back: {counted} of {write.key}, after {write}")


def check_expiry(writes: Sequence[Write], before: Reading, after: Reading) -> Reading:
    """Check that an expiry has removed only writes with a deadline, and return what it has removed.

    :param writes: all writes of the key, at all sites.
    :raise Violation: if it has removed another write, or has brought one back.
    """
    if after.sets - before.sets or after.counted & ~before.counted:
        raise Violation(f"an expiry has brought a write back: {before} became {after}")
    sets, counted = removed = Reading(before.sets - after.sets, before.counted & ~after.counted)
    for write in writes:
        sets, counted = sets - write.mortal.sets, counted & ~write.mortal.counted
    if sets or counted:
        raise Violation(f"an expiry has removed a permanent write: {sorted(sets)} + {counted:#x}")
    return removed


def check_outcome(writes: Sequence[Write], reading: Reading) -> None:
    """Check what all sites show of a key in the end.

    :param writes: all writes of that key.
    :raise Violation: if an increment counts twice, if something replaced is present, or if a write
        is missing that nothing has replaced.
    """
    # A secondary forwards a write again if a failover has lost it, so the same increment may be in
    # the list twice. Sum only the distinct ones.
    if reading.counted & ~sum({write.by for write in writes}):
        raise Violation(f"a sum is wrong: {reading.counted} after {writes}")
    sets = reading.sets.union(*(write.replaced.sets for write in writes))
    counted = reading.counted
    for write in writes:
        counted |= write.replaced.counted
    for write in writes:
        if write.is_lost:
            continue
        check_replaced(write, reading)
        if write.kind == "set" and write.number not in sets:
            raise Violation(f"a write is lost: {write}")
        if write.by & ~counted:
            raise Violation(f"an increment is lost: {write}")
