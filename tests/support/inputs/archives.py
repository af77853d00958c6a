"""Builds backup archives without a node."""

from collections.abc import Iterable, Iterator, Sequence

from nuntwist.base.log_entry import LogEntry
from nuntwist.storage.archive_format import ArchiveHead, DatabaseHead
from nuntwist.storage.archive_format import archive_of as write


def archive_of(
    databases: Sequence[tuple[DatabaseHead, Iterable[LogEntry]]], made: str, release: str
) -> Iterator[bytes]:
    """Return the chunks of an archive that contains the given databases and their entries."""
    head = ArchiveHead(made, 0, release, tuple(database for database, _ in databases))
    return write(head, [entries for _, entries in databases])
