"""Decides which key has a file when a backup is merged into a database.

A file may have been moved or renamed since the backup. It stays as it is unless the restore
overwrites the key that has it now. The records of an archive precede its keys.
"""

from collections.abc import Iterator

from twisted.logger import Logger

from nuntwist.base.log_entry import SET
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.model.database import StoredDatabase
from nuntwist.model.file_records import FileRecord, named_file, record_key, with_file
from nuntwist.model.versions import version_of

_logger = Logger()


class MergedFiles:
    """The files of one merging restore."""

    def __init__(self, state: StateMachine) -> None:
        self._state = state
        self._archived: dict[tuple[StoredDatabase, str], FileRecord] = {}
        self._waiting: dict[tuple[StoredDatabase, str], int] = {}

    def add_record(self, database: StoredDatabase, file_id: str, record: FileRecord) -> None:
        """Note a record of the archive, and store it unless a key has the file."""
        self._archived[database, file_id] = record
        if database.key_with_file(file_id) is None:
            self._store_record(database, file_id)

    def value_for(
        self, database: StoredDatabase, key: bytes, value: bytes | None, version: int
    ) -> bytes | None:
        """Return the value with which to restore a key now: without its file, if another key has
        that.

        :param version: the classic version that the key is about to get.
        """
        if not self._archived or value is None:
            return value
        file_id = named_file(value)
        if (record := self._archived.get((database, file_id))) is None:
            return value
        if database.key_with_file(file_id) in (None, key):
            self._store_record(database, file_id)
        elif record.key.encode() == key:
            self._waiting[database, file_id] = version
            return with_file(value, None)
        return value

    @property
    def is_waiting(self) -> bool:
        """Whether a key was restored without its file."""
        return bool(self._waiting)

    def finish(self, databases: dict[int, StoredDatabase]) -> Iterator[None]:
        """Give back the files that later keys of the archive have released, one in each step.

        :param databases: those that still exist, by their ids.
        """
        left = 0
        for (database, file_id), version in self._waiting.items():
            yield
            record = self._archived[database, file_id]
            key = record.key.encode()
            value = database.value(key)
            if databases.get(database.number) is not database or value is None:
                continue
            if database.key_with_file(file_id) is not None:
                left += 1
            elif version_of(database.find(key)) == version:
                self._store_record(database, file_id)
                # The version stays, because the key's TTL refers to it.
                value = with_file(value, record.field(file_id))
                self._state.change(database, SET, key, value, version)
        if left:
            _logger.warn(
                "keys restored with file: null, because their files have moved to other keys:"
                " {count}; move the files back, or restore a copy with --as",
                count=left,
            )

    def _store_record(self, database: StoredDatabase, file_id: str) -> None:
        record = self._archived[database, file_id]
        if database.files.records.get(file_id) != record:
            self._state.change(database, SET, record_key(file_id), record.encode())
