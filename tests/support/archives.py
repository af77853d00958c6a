"""Archives that are made by hand."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from nuntwist.archives.format import DatabaseHead, Head
from nuntwist.archives.format import archive_of as write
from nuntwist.values import Op


def archive_of(
    databases: Sequence[tuple[DatabaseHead, Iterable[Op]]], made: str, release: str
) -> Iterator[bytes]:
    """An archive of databases, each with its entries."""
    head = Head(made, 0, release, tuple(database for database, _ in databases))
    return write(head, [entries for _, entries in databases])
