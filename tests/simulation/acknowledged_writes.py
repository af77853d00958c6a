"""Checks that acknowledged writes are not lost.

The writers of a run never write a value twice, so a value identifies its write in all logs. A
conflict is identified by the name of its key. Each log record is identified by the hash of the log
up to and including that record, and points to the hash of the previous record (its *parent*). The
chain of hashes shows whether a log contains a write, even after the log was trimmed.

A write that was acknowledged with the write concern ``majority`` must be in the log of every
primary of a later epoch (:meth:`AcknowledgedWrites.check_primary`). Any other acknowledged write
may be rolled back, but a node must then have saved it in a file (:meth:`AcknowledgedWrites.lost`).
"""

from collections.abc import Iterable, Iterator

from nuntwist.base.file_access import Files
from nuntwist.base.log_entry import SET
from nuntwist.interfaces import Received
from nuntwist.model.database import CONFLICT_PREFIX
from nuntwist.storage.oplog.inspect import Logged, read_entries


class Violation(AssertionError):
    """The error that fails a simulation run, because a checked guarantee does not hold."""


class AcknowledgedWrites:
    """The acknowledged writes of one run.

    :ivar set_id: the id of the replica set that clients use. A node that has not joined it yet may
        be the primary of a replica set of its own.
    :ivar saved: the writes that a majority has acknowledged, each with the highest epoch at the
        time of the response.
    :ivar answered: all other acknowledged writes, in the same form.
    """

    def __init__(self) -> None:
        self._parents: dict[bytes, bytes] = {}
        self._places: dict[bytes, set[bytes]] = {}
        self._highest = 0
        self.set_id = 0
        self.saved: dict[bytes, int] = {}
        self.answered: dict[bytes, int] = {}

    def logged(self, record: Received, hashed: bytes, before: bytes) -> None:
        """Note which values a record contains, when a node writes it to its log."""
        if hashed in self._parents:
            return
        self._parents[hashed] = before
        for op in record.entries:
            if op.kind != SET or op.value is None:
                continue
            if op.key.startswith(CONFLICT_PREFIX):
                # Identify a conflict by the name of the key that stores it, because that name is
                # what the response to the conflicting write contains.
                self._places.setdefault(op.key, set()).add(hashed)
            elif not op.key.startswith(b"$"):
                self._places.setdefault(op.value, set()).add(hashed)

    def answered_write(self, value: bytes, majority: bool) -> None:
        """Record that a write was acknowledged to a client.

        :raise Violation: the write is in no log.
        """
        if value not in self._places:
            raise Violation(f"the write of {value!r} was answered, and is in no log")
        (self.saved if majority else self.answered)[value] = self._highest

    def check_primary(self, place: int, set_id: int, number: int, end: bytes) -> None:
        """Check that the log of a new primary has all writes that a majority acknowledged.

        :param number: the number of the primary's epoch.
        :param end: the hash of the primary's whole log.
        :raise Violation: an acknowledged write is missing.
        """
        if set_id != self.set_id:
            return
        line = set(self._line(end))
        for value, highest in self.saved.items():
            if highest < number and not self._places[value] & line:
                raise Violation(
                    f"node {place}, primary of epoch {number}, lacks the write of {value!r}, which"
                    " was answered before"
                )
        self._highest = max(self._highest, number)

    def lost(self, end: bytes) -> list[bytes]:
        """Return the acknowledged writes that are missing from the log whose hash is ``end``."""
        line = set(self._line(end))
        values = {**self.saved, **self.answered}
        return [value for value in values if not self._places[value] & line]

    def _line(self, end: bytes) -> Iterator[bytes]:
        while end:
            yield end
            end = self._parents.get(end, b"")


def values_in_tails(disks: Iterable[Files]) -> set[bytes]:
    """Return all values in the files ``divergent-EPOCH-INDEX.op`` on the given disks.

    A node saves operations in these files when it rolls them back from its log.
    """
    values: set[bytes] = set()
    for files in disks:
        for name in files.names():
            if not name.startswith("divergent-"):
                continue
            for found in read_entries(files, name=name):
                value = found.entry.value if isinstance(found, Logged) else None
                if value is not None:
                    values.add(value)
    return values
