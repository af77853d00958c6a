"""Archives that are made by hand."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from nuntwist.base.log_entry import LogEntry
from nuntwist.storage.backups.format import DatabaseHead, Head
from nuntwist.storage.backups.format import archive_of as write


def archive_of(
    databases: Sequence[tuple[DatabaseHead, Iterable[LogEntry]]], made: str, release: str
) -> Iterator[bytes]:
    """An archive of databases, each with its entries."""
    head = Head(made, 0, release, tuple(database for database, _ in databases))
    return write(head, [entries for _, entries in databases])
