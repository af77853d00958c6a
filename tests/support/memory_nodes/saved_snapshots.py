"""Writes snapshots to a storage whose Deferreds fire at once."""

from collections.abc import Collection, Mapping, Sequence

from nuntwist.base.log_entry import LogEntry
from nuntwist.interfaces import IStorage, SnapshotHeader
from nuntwist.testing.conformance.storage import done


def save(storage: IStorage, head: SnapshotHeader, *pieces: Sequence[LogEntry]) -> None:
    """Write and commit a snapshot with all entries in partition 0."""
    writer = storage.begin(head, None)
    for piece in pieces:
        writer.write(0, piece)
    done(writer.commit())


def save_parts(
    storage: IStorage,
    head: SnapshotHeader,
    changed: Collection[int] | None,
    parts: Mapping[int, Sequence[LogEntry]],
) -> None:
    """Write and commit the ``changed`` partitions of a snapshot, or all of them if it is None."""
    writer = storage.begin(head, changed)
    for partition, piece in parts.items():
        writer.write(partition, piece)
    done(writer.commit())
