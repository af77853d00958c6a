"""Checks that answered writes are not lost.

The writers of a run never write a value twice, so a value identifies its write in all logs; a
conflict is identified by the name of its key. Each record is known by the hash of everything up to
it, and by the hash of the record before (its *parent*). So for any log it can be decided whether it
contains a write, even if its beginning was removed.

A write that was answered after a majority had it must be in the log of every primary of a later
epoch (:meth:`AcknowledgedWrites.check_primary`). Any other answered write may be removed, but then
it is in a file of a node (:meth:`AcknowledgedWrites.lost`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from nuntwist.base.log_entry import KEY, KIND, SET, VALUE
from nuntwist.database.database import CONFLICT_PREFIX
from nuntwist.interfaces import Received
from nuntwist.storage.files import Files
from nuntwist.storage.oplog.inspect import Logged, read_entries


class Violation(AssertionError):
    """An invariant is broken."""


class AcknowledgedWrites:
    """The answered writes of one run.

    :ivar set_id: the id of the set that clients use; a node that has not joined it yet may be
        primary of a set of its own.
    :ivar kept: writes that a majority had, with the highest epoch at the time of the answer.
    :ivar answered: all other answered writes, in the same way.
    """

    def __init__(self) -> None:
        self._parents: dict[bytes, bytes] = {}
        self._places: dict[bytes, set[bytes]] = {}
        self._highest = 0
        self.set_id = 0
        self.kept: dict[bytes, int] = {}
        self.answered: dict[bytes, int] = {}

    def logged(self, record: Received, hashed: bytes, before: bytes) -> None:
        """A record was written to a log."""
        if hashed in self._parents:
            return
        self._parents[hashed] = before
        for op in record.entries:
            if op[KIND] != SET or op[VALUE] is None:
                continue
            if op[KEY].startswith(CONFLICT_PREFIX):
                # The client was answered the name of the conflict.
                self._places.setdefault(op[KEY], set()).add(hashed)
            elif not op[KEY].startswith(b"$"):
                self._places.setdefault(op[VALUE], set()).add(hashed)

    def answered_write(self, value: bytes, majority: bool) -> None:
        """A write was answered.

        :raise Violation: it is in no log.
        """
        if value not in self._places:
            raise Violation(f"the write of {value!r} was answered, and is in no log")
        (self.kept if majority else self.answered)[value] = self._highest

    def check_primary(self, place: int, set_id: int, number: int, end: bytes) -> None:
        """Check the log of a new primary.

        :param number: of its epoch.
        :param end: the hash of its whole log.
        :raise Violation: an acknowledged write is missing.
        """
        if set_id != self.set_id:
            return
        line = set(self._line(end))
        for value, highest in self.kept.items():
            if highest < number and not self._places[value] & line:
                raise Violation(
                    f"node {place}, primary of epoch {number}, lacks the write of {value!r}, which"
                    " was answered before"
                )
        self._highest = max(self._highest, number)

    def lost(self, end: bytes) -> list[bytes]:
        """The answered writes that are missing in the log with a hash."""
        line = set(self._line(end))
        values = {**self.kept, **self.answered}
        return [value for value in values if not self._places[value] & line]

    def _line(self, end: bytes) -> Iterator[bytes]:
        while end:
            yield end
            end = self._parents.get(end, b"")


def values_in_tails(disks: Iterable[Files]) -> set[bytes]:
    """All values in the files ``divergent-EPOCH-INDEX.op`` of some nodes, which hold operations
    that were removed from their logs.
    """
    values: set[bytes] = set()
    for files in disks:
        for name in files.names():
            if not name.startswith("divergent-"):
                continue
            for found in read_entries(files, name=name):
                value = found.entry[VALUE] if isinstance(found, Logged) else None
                if value is not None:
                    values.add(value)
    return values
