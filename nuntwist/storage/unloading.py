"""Frees the memory of a database that an offline restore is about to replace.

Nothing is logged, so the database stays complete on the disk until the restore commits. If the
restore fails or is interrupted, the next start loads it again.
"""

from typing import Final

from nuntwist.base.log_entry import REMOVE, LogEntry
from nuntwist.model.database import JOB_PREFIX, LIFETIME_PREFIX, RESPONSES_PREFIX, StoredDatabase
from nuntwist.model.file_records import FILE_PREFIX

_INTERNAL_DATA: Final = (FILE_PREFIX, JOB_PREFIX, LIFETIME_PREFIX, RESPONSES_PREFIX)


def unload(database: StoredDatabase) -> None:
    """Remove the data of a database from memory. Its credentials and rules stay.

    Its snapshot must be current, and nothing may write to the database afterwards.
    """
    database.is_unloaded = True
    database.key_index.discard()
    for shard in database.shards:
        for key in list(shard):
            if not key.startswith(b"$$") or key.startswith(_INTERNAL_DATA):
                tombstone = LogEntry(None, -1, 0, 0, REMOVE, database.number, key)
                database.store(tombstone)
                database.purge(tombstone)
