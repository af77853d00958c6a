"""Gives each local write of a linked database its dot, and updates the record of its key."""

from dataclasses import dataclass
from typing import Final, override

from nuntwist.base.clock import IClock
from nuntwist.base.limits import INTERNAL_KEY_MEMORY
from nuntwist.core.operations.writes.conventions import CONVENTIONS
from nuntwist.core.operations.writes.hooks import ChangeHooks, Store
from nuntwist.core.operations.writes.plan import PlannedChange
from nuntwist.features.links.crdt import CrdtKind
from nuntwist.features.links.site import record_of
from nuntwist.features.links.site_registry import Sites
from nuntwist.model import json_values
from nuntwist.model.database import StoredDatabase
from nuntwist.model.link_state import RECORD_PREFIX

COUNTER_MEMORY: Final = INTERNAL_KEY_MEMORY + 200
"""The estimated memory of the internal record that lets linked sites merge the increments of a key,
in bytes. The length of the key is not included."""


@dataclass(eq=False)
class LinkedWrites(ChangeHooks):
    """Records the changes of linked databases for the other sites."""

    _sites: Sites
    _clock: IClock

    @override
    def extra_memory(self, database: StoredDatabase, change: PlannedChange) -> int:
        """The first increment of a key creates the record of a counter, which stays for 30 days
        after the key is removed. Ephemeral keys get no such record."""
        if database.links is None or not database.links.lineage_id:
            return 0
        if change.write is None or change.write.kind != "increment" or change.lifetime[1]:
            return 0
        entries = record_of(database, change.key).entries
        is_counter = any(entry.kind is CrdtKind.TOTAL for entry in entries)
        return 0 if is_counter else COUNTER_MEMORY + len(change.key)

    @override
    def apply(self, database: StoredDatabase, change: PlannedChange, store: Store) -> None:
        is_local = database.links is None or change.key[:1] == b"$"
        site = None if is_local else self._sites.of(database)
        if site is None:
            store(database, change)
            return
        by = _added(change)
        is_ephemeral = bool(change.lifetime[1])
        is_saved = change.value is None and site.key_groups.is_looked_up(change.key)
        needs_record = by is not None or is_ephemeral or is_saved
        record = site.before_write(change.key, needs_record=needs_record)
        is_response = change.write is not None and change.write.source == "arbiter"
        site.after_write(store(database, change), record, by, is_response)

    @override
    def recount(self, database: StoredDatabase, key: bytes, value: bytes) -> bool:
        site = self._sites.of(database)
        if site is not None:
            site.recount(key, value)
        return site is not None

    @override
    def expire(self, database: StoredDatabase, key: bytes, expires_ms: int) -> bool:
        """A key with a record may also hold concurrent writes of other sites, which must stay."""
        has_record = database.value(RECORD_PREFIX + key) is not None
        site = self._sites.of(database) if has_record else None
        if site is not None:
            site.expire(key, max(expires_ms, int(self._clock.wall() * 1000.0)))
        return site is not None


def _added(change: PlannedChange) -> int | None:
    """Return the amount by which an increment has changed a number. Return None for other writes,
    and if a validator has replaced the sum with something that is not a number."""
    if change.write is None or change.write.kind != "increment":
        return None
    lowest, highest = CONVENTIONS["classic"].sums
    before = b"0" if change.old is None else change.old.value
    old, new = (
        json_values.whole_number(value or b"", lowest, highest) for value in (before, change.value)
    )
    return None if old is None or new is None else new - old
