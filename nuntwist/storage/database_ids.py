"""Finds the ids that a database name has had, because most log entries hold only the id."""

from collections.abc import Collection, Iterator
from contextlib import suppress

from nuntwist.base.file_access import Files
from nuntwist.base.log_entry import ADMIN_ID, CREATE_DATABASE, DROP_DATABASE, NAME_DATABASE
from nuntwist.errors import CorruptData
from nuntwist.model.catalogue import ADMIN_NAME
from nuntwist.storage.data_directory import pieces_of
from nuntwist.storage.oplog.inspect import read_batches
from nuntwist.storage.snapshots.stores import manifest


def ids_by_name(
    files: Files, names: Collection[bytes], file: str = ""
) -> dict[bytes, dict[int, int]]:
    """Search the log and the snapshots of a data directory for databases with these names.

    Damaged files are searched up to the damage, which the caller reports if it needs that part.

    :param file: a file of truncated entries to search as well.
    :return: for each name, a mapping from the ids of the databases that have had it to the log
        index at which each got the name.
    :raise OSError: if a file cannot be read.
    """
    found: dict[bytes, dict[int, int]] = {name: {} for name in names}
    for number, name in ((ADMIN_ID, ADMIN_NAME), *_in_snapshots(files)):
        if name in found:
            found[name][number] = number
    for source in dict.fromkeys(("", file)):
        with suppress(CorruptData):
            for batch in read_batches(files, name=source):
                for entry in batch.entries:
                    if (ids := found.get(entry.key)) is None:
                        continue
                    if entry.kind in (CREATE_DATABASE, DROP_DATABASE):
                        ids.setdefault(entry.database_id, entry.database_id)
                    elif entry.kind == NAME_DATABASE:
                        ids[entry.database_id] = entry.index
                        if entry.value:
                            ids.setdefault(int(entry.value), int(entry.value))
    return found


def _in_snapshots(files: Files) -> Iterator[tuple[int, bytes]]:
    for name in filter(manifest.MANIFEST.fullmatch, files.names()):
        # The manifest may be gone by now, because a running node removes it when its database is
        # dropped.
        with suppress(CorruptData, FileNotFoundError):
            for snapshot in manifest.decode(b"".join(pieces_of(files, name, 0)), name):
                yield snapshot.header.database_id, snapshot.header.name
                yield from snapshot.header.databases or ()
