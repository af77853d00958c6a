"""Bugs that tests plant in real sites. Each function that takes only ``patch`` plants one."""

from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec import structs

from nuntwist.base.log_entry import SET, LogEntry
from nuntwist.features.links import counts, crdt
from nuntwist.features.links.crdt import CrdtEntry, CrdtKind, Entries
from nuntwist.features.links.exchange import Exchange
from nuntwist.features.links.interrupted_chunks import InterruptedChunks
from nuntwist.features.links.key_groups import KeyGroups
from nuntwist.features.links.messages import Bookmark, Chunk, Cursor, Finish, SitePosition
from nuntwist.features.links.site import Site
from nuntwist.features.links.site_registry import Sites
from nuntwist.features.links.sync import Sync
from nuntwist.model.database import StoredDatabase
from nuntwist.model.link_state import (
    OWN_PREFIX,
    RECORD_PREFIX,
    VECTOR_PREFIX,
    LinkState,
    VersionVector,
)
from nuntwist.model.ranges import END

Patch = pytest.MonkeyPatch
Context = Mapping[str, int]


def after_each_start(patch: Patch, change: Callable[[Site], None]) -> None:
    """Apply ``change`` to the link state of each new primary, before the primary uses it."""

    def resume(self: Sites, database: StoredDatabase, links: LinkState) -> Site | None:
        site = original(self, database, links)
        assert site is not None
        change(site)
        return site

    original = Sites._resume
    patch.setattr(Sites, "_resume", resume)


def change_chunks(patch: Patch, change: Callable[[Exchange, Chunk], Chunk]) -> None:
    """Change each chunk before it is sent."""
    original = Exchange._send_chunk
    patch.setattr(Exchange, "_send_chunk", lambda self, chunk: original(self, change(self, chunk)))


def change_dots_in_merges(patch: Patch, dots_of: Callable[[Entries], set[object]]) -> None:
    """Change how a merge decides whether the other site holds a stale entry."""
    patch.setattr(
        "nuntwist.features.links.site.crdt", SimpleNamespace(**vars(crdt) | {"dots_of": dots_of})
    )


def same_replica_id(patch: Patch) -> None:
    """Planted bug: a site keeps its replica id after it has lost the end of its log, so it reuses
    the ids of lost writes."""

    def keep_replica_id(site: Site) -> None:
        site.replica_id = next(iter(site.links.own.values()), site.replica_id)
        if site.links.own:
            site.claim(0)

    after_each_start(patch, keep_replica_id)


def epoch_position(patch: Patch) -> None:
    """Planted bug: a log position contains the epoch instead of the replica id. That is ambiguous,
    because a restored data directory reuses epochs."""

    def position(self: Exchange, index: int) -> SitePosition:
        epoch = self._journal.oplog.epoch_at(index)
        return SitePosition() if epoch is None else SitePosition(f"{epoch.number:x}", index)

    patch.setattr(Exchange, "_position", position)


def no_vector(patch: Patch) -> None:
    """Planted bug: a merge accepts writes that the site's version vector already covers, so
    replaced values come back."""

    def merged(mine: Entries, known: Context, theirs: Entries, context: Context) -> Entries:
        new = [one for one in theirs if (one.replica_id, one.index) not in crdt.dots_of(mine)]
        return [*original(mine, known, [one for one in theirs if one not in new], {}), *new]

    original, chunk = crdt.merged, Site.chunk
    patch.setattr(crdt, "merged", merged)
    patch.setattr(Site, "chunk", lambda self, keys, known, size: chunk(self, keys, {}, size))


def drop_siblings(patch: Patch) -> None:
    """Planted bug: a merge keeps only the winning value, and drops concurrent values."""

    def merged(mine: Entries, known: Context, theirs: Entries, context: Context) -> Entries:
        remaining = original(mine, known, theirs, context)
        return [one for one in remaining if one not in crdt.ranked(remaining)[1:]]

    original = crdt.merged
    patch.setattr(crdt, "merged", merged)


def position_first(patch: Patch) -> None:
    """Planted bug: the receiver logs the source's log position at the start of a sync instead of at
    its end, so an interrupted sync loses keys."""

    def with_position(exchange: Exchange, chunk: Chunk) -> Chunk:
        early = Finish(exchange._position(exchange._journal.visible), {})
        return structs.replace(chunk, finish=chunk.finish or early)

    change_chunks(patch, with_position)


def vector_at_end(patch: Patch) -> None:
    """Planted bug: the receiver adopts the version vector that the source has at the end of a sync
    instead of at its start, so the vector may cover writes that were not sent."""

    def with_later_vector(exchange: Exchange, chunk: Chunk) -> Chunk:
        return structs.replace(
            chunk, finish=chunk.finish and Finish(chunk.finish.position, chunk.vector)
        )

    change_chunks(patch, with_later_vector)


def no_contexts(patch: Patch) -> None:
    """Planted bug: a merged key does not store the version vector of the site that sent it."""
    patch.setattr(Site, "_store_context", lambda self, context: 0)
    # Also disable the validation of received chunks. Otherwise the next site would refuse the
    # entries, because their sender's version vector does not cover them, and the planted bug would
    # be hidden.
    patch.setattr("nuntwist.features.links.messages._check_chunk", lambda chunk: None)


def no_sweep(patch: Patch) -> None:
    """Planted bug: after a sync that lists all of the source's keys, the receiver keeps the
    unlisted keys, although the source has removed them."""
    change_chunks(patch, lambda exchange, chunk: structs.replace(chunk, listed=None))


def no_response(patch: Patch) -> None:
    """Planted bug: a site that receives an outdated write does not send the current state of the
    key back."""
    change_dots_in_merges(patch, lambda entries: set())


def log_all(patch: Patch) -> None:
    """Planted bug: a merge that changes nothing is logged, so the sites send the key back and forth
    forever."""
    change_dots_in_merges(patch, lambda entries: {object()})
    patch.setattr("tests.simulation.sites.run.MAX_LOGGED", 500)


def count_bookkeeping(patch: Patch) -> None:
    """Planted bug: the end of a sync counts as a write, so each sync triggers another one."""

    def store(self: Site, key: bytes, value: bytes | None) -> LogEntry:
        op = original(self, key, value)
        if key.startswith(VECTOR_PREFIX) and self._last_write:
            self._last_write = op.index
        return op

    original = Site.store
    patch.setattr(Site, "store", store)
    patch.setattr("tests.simulation.sites.run.MAX_LOGGED", 500)


def no_totals(patch: Patch) -> None:
    """Planted bug: an increment is replicated as a ``set`` of the new sum, so concurrent increments
    are lost."""
    patch.setattr("nuntwist.features.links.writes._added", lambda change: None)


def no_cuts(patch: Patch) -> None:
    """Planted bug: a ``set`` or a removal does not record which increments it overwrites, so they
    come back."""
    original = crdt.after_write
    patch.setattr(crdt, "after_write", lambda held, write: original((), write))


def no_fresh_run(patch: Patch) -> None:
    """Planted bug: after a ``set`` or a removal has cancelled all increments of a replica, its next
    increment adds to the old total instead of starting a new one."""

    def after_increment(held: Entries, write: CrdtEntry, by: int) -> Entries:
        *others, last = original(held, write, by)
        for own in held:
            if own.kind is CrdtKind.TOTAL and own.replica_id == write.replica_id:
                last = structs.replace(last, run=own.run, total=own.total + by)
        return [*others, last]

    original = crdt.after_increment
    patch.setattr(crdt, "after_increment", after_increment)


def early_horizon(patch: Patch) -> None:
    """Planted bug: the tombstone of a removed counter is dropped before all sites know of the
    removal."""
    patch.setattr("nuntwist.features.links.tombstones.HORIZON_SECONDS", 0)
    patch.setattr("nuntwist.features.links.service.HORIZON_CHECK_SECONDS", 0.0)


def link_a_backup(patch: Patch) -> None:
    """Planted bug: a site forgets the ids of all writes at each start, as if it were restored from
    a backup. The simulation itself restores no backups."""

    def drop_ids(site: Site) -> None:
        for op in [op for shard in site.database.shards for op in shard.values()]:
            if op.value is not None and op.key.startswith(
                (RECORD_PREFIX, VECTOR_PREFIX, OWN_PREFIX)
            ):
                site.store(op.key, None)
        site.claim(0)

    after_each_start(patch, drop_ids)


def torn_snapshot(patch: Patch) -> None:
    """Planted bug: a site that has lost the end of its log keeps its later version vector.

    This imitates an inconsistent snapshot, because no simulated site starts from snapshots alone.
    """
    latest: dict[str, VersionVector] = {}

    def vector(self: Site) -> VersionVector:
        latest[self.links.site] = now = original(self)
        return now

    def claim_too_much(site: Site) -> None:
        for replica_id, index in crdt.beyond(
            latest.get(site.links.site, {}), original(site)
        ).items():
            site.store(VECTOR_PREFIX + replica_id.encode(), b"%d" % index)

    original = Site.vector
    patch.setattr(Site, "vector", vector)
    after_each_start(patch, claim_too_much)


def no_bookmark(patch: Patch) -> None:
    """Planted bug: an interrupted sync starts over instead of resuming."""
    change_chunks(patch, lambda exchange, chunk: structs.replace(chunk, bookmark=None))


def no_partial_chunks(patch: Patch) -> None:
    patch.setattr(InterruptedChunks, "receive", lambda self, chunk_id: bytearray())


def resume_with_later_vector(patch: Patch) -> None:
    """Planted bug: a resumed sync ends with the source's version vector from the time of resuming,
    instead of the one from the sync's start."""

    async def resume(self: Sync, bookmark: Bookmark) -> SitePosition | None:
        return await original(self, structs.replace(bookmark, vector=self._site.vector()))

    original = Sync.resume
    patch.setattr(Sync, "resume", resume)


def resume_after_lost_writes(patch: Patch) -> None:
    """Planted bug: a sync resumes although its source has since lost writes that the sync's version
    vector covers."""
    patch.setattr(Sync, "_has_lost", lambda self, vector: False)


def resume_in_another_log(patch: Patch) -> None:
    """Planted bug: a sync resumes although the source's log was rolled back and rewritten in the
    meantime."""

    async def resume(self: Sync, bookmark: Bookmark) -> SitePosition | None:
        cursors = [
            structs.replace(cursor, until=self._callbacks.position(cursor.until.index))
            for cursor in bookmark.cursors
        ]
        return await original(self, structs.replace(bookmark, cursors=cursors))

    original = Sync.resume
    patch.setattr(Sync, "resume", resume)


def no_key_groups(patch: Patch) -> None:
    patch.setattr(Site, "key_groups", KeyGroups(None))


def ahead_only_once(patch: Patch) -> None:
    """Planted bug: keys that access rules look up are sent at the start and the end of a sync, but
    not before each chunk of values."""

    async def send(self: Sync, group_number: int, chunk: Chunk, after: Cursor) -> None:
        is_middle = self in begun and group_number == self._last and after.key != END
        skipping.update([self] * is_middle)
        await usual_send(self, group_number, chunk, after)
        skipping.discard(self)
        begun.update([self] * (group_number == self._last))

    async def catch_up(self: Sync, group_number: int, index: int) -> None:
        if self not in skipping:
            await original(self, group_number, index)

    usual_send, original, begun, skipping = Sync._send, Sync._catch_up, set[Sync](), set[Sync]()
    patch.setattr(Sync, "_send", send)
    patch.setattr(Sync, "_catch_up", catch_up)


def removals_not_first(patch: Patch) -> None:
    """Planted bug: among the keys that access rules look up, removals are not sent first."""
    patch.setattr(Site, "has_value", lambda self, key: True)


def no_tombstones(patch: Patch) -> None:
    """Planted bug: the removal of a key that access rules look up leaves no tombstone."""

    def store_record(self: Site, key: bytes, entries: Entries, *others: Any) -> LogEntry:
        remaining = [entry for entry in entries if entry.kind is not CrdtKind.REMOVAL or entry.cuts]
        return original(self, key, remaining, *others)

    original = Site._store_record
    patch.setattr(Site, "_store_record", store_record)


def expire_all(patch: Patch) -> None:
    """Planted bug: an expiry removes the whole key, including concurrent writes that have not
    expired."""
    patch.setattr(crdt, "after_expiry", lambda held, removal, now: [])


def no_renewal(patch: Patch) -> None:
    """Planted bug: the TTL of an increment applies only to that replica's share of the counter,
    instead of the whole value."""

    def after_increment(held: Entries, write: CrdtEntry, by: int) -> Entries:
        return [structs.replace(entry, renews=()) for entry in original(held, write, by)]

    original = crdt.after_increment
    patch.setattr(crdt, "after_increment", after_increment)


def expiry_drops_cuts(patch: Patch) -> None:
    """Planted bug: an expiry forgets which increments the expired values had overwritten, so those
    increments come back."""

    def after_expiry(held: Entries, removal: CrdtEntry, now: int) -> Entries:
        return original([structs.replace(entry, cuts=()) for entry in held], removal, now)

    original = crdt.after_expiry
    patch.setattr(crdt, "after_expiry", after_expiry)


def siblings_never_expire(patch: Patch) -> None:
    patch.setattr(Site, "expire_due", lambda self, now: iter(()))


def recount_as_write(patch: Patch) -> None:
    def recount(self: Site, key: bytes, value: bytes) -> None:
        held = self.before_write(key, needs_record=False)
        self.after_write(self._state.change(self.database, SET, key, value), held, None, False)

    patch.setattr(Site, "recount", recount)


def no_recount_after_merges(patch: Patch) -> None:
    patch.setattr(counts, "recounted", lambda database, came_or_went: [])


def counts_travel(patch: Patch) -> None:
    patch.setattr(counts, "without_counts", lambda database, key, value: value)
