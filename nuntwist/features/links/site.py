"""One linked database: assigns unique ids (*dots*) to local writes, and merges the writes of other
sites.

A :class:`Site` exists only on the primary, for one epoch. Its durable state is in hidden keys
(:mod:`nuntwist.model.link_state`), which are written in the same batch as the key that they
describe. If the node refuses writes, methods that modify state raise CommandError without changing
anything.
"""

import heapq
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from hashlib import blake2b
from itertools import groupby, islice
from typing import Final

from msgspec import Struct, json, structs

from nuntwist.base.log_entry import (
    EXPIRED,
    IN_RESOLUTION,
    REMOVE,
    SET,
    LogEntry,
    stamp_milliseconds,
)
from nuntwist.core.commit.journal import Journal
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.errors import SORTING, CommandError
from nuntwist.features.links import counts, crdt
from nuntwist.features.links.crdt import CrdtEntry, CrdtKind, Entries
from nuntwist.features.links.key_groups import KeyGroups
from nuntwist.features.links.messages import (
    MAX_CHUNK,
    Bookmark,
    Chunk,
    Finish,
    Row,
    SitePosition,
    malformed,
    too_long,
)
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.database import CONFLICT_PREFIX, StoredDatabase
from nuntwist.model.link_state import (
    CONTEXT_PREFIX,
    DUE_PREFIX,
    LINEAGE_KEY,
    OPEN,
    OWN_PREFIX,
    PEER_PREFIX,
    RECORD_PREFIX,
    VECTOR_PREFIX,
    RecordKind,
    VersionVector,
)
from nuntwist.model.ranges import clip, matched_by
from nuntwist.model.versions import version_of

SHARED: Final = matched_by(b"*")
"""The keys that links replicate: all that do not begin with ``$``."""
_MAX_AHEAD: Final = 1_000
"""The limit, in milliseconds, on how far a write's timestamp may be ahead of the wall clock. Beyond
it, the wall clock's time is used instead to decide which of two conflicting writes wins."""
_MAX_EPHEMERAL: Final = 1_000
"""The maximum number of keys that :func:`is_empty` examines. A larger database is treated as
non-empty even if all its keys are ephemeral."""
_ITEM_BYTES: Final = 40
"""The estimated encoded size, in bytes, of one item of replication metadata: a CRDT entry without
its value, a cancelled counter total, or an element of a version vector."""


class Record(Struct, array_like=True, gc=False):
    """The CRDT state of a key.

    :ivar entries: the key's concurrent values, counter totals and tombstones.
    :ivar context_number: identifies a stored version vector (*context*) that applies to this key in
        addition to the database's own; 0 for none.
    """

    entries: Sequence[CrdtEntry] = ()
    context_number: int = 0


class RemoteSite(Struct):
    """The stored state of the link with another site.

    :ivar user: the user name with which the other site logs in here; empty if this site dials.
    :ivar position: the position in the other site's log up to which changes were merged here.
    :ivar bookmark: where the other site's interrupted sync resumes.
    """

    user: str = ""
    position: SitePosition = SitePosition()
    bookmark: Bookmark | None = None


_decode_record = json.Decoder(Record).decode


def record_of(database: StoredDatabase, key: bytes) -> Record:
    """Return the CRDT state of a key, with all values filled in. Most keys have no stored state,
    and theirs is derived from the key's log entry."""
    stored = database.value(RECORD_PREFIX + key)
    entry = database.find(key)
    if stored is not None:
        record = _decode_record(stored[1:])
        # To save space, the stored CRDT state omits a value that equals the key's current value.
        # Fill it in again.
        record.entries = [
            structs.replace(part, value=entry.value)
            if part.kind is CrdtKind.VALUE and part.value is None and entry is not None
            else part
            for part in record.entries
        ]
        return record
    lifetime = database.lifetimes.of(entry)
    if entry is None or entry.value is None or (lifetime and lifetime.owner):
        return Record()
    assert database.links is not None
    replica_id = database.links.replica_id_at(entry.index)
    expires = lifetime.expires if lifetime else 0
    value = counts.without_counts(database, key, entry.value)
    return Record([CrdtEntry(replica_id, entry.index, entry.stamp, value, expires)])


def is_empty(database: StoredDatabase) -> bool:
    """Whether a database has no keys that a link would replicate. Its keys must be sorted."""
    keys = database.key_index.scan(SHARED, _MAX_EPHEMERAL)
    lifetimes = (database.lifetimes.of(database.find(key)) for key in keys)
    return len(keys) < _MAX_EPHEMERAL and all(lifetime and lifetime.owner for lifetime in lifetimes)


class Site:
    """One linked database, while this node is primary.

    :param replica_id: a newly generated id, for the writes of this epoch.
    :ivar on_change: one-shot listeners, called at the next change that other sites must receive.
    :ivar has_stale_contexts: whether the site's version vector may have caught up with some per-key
        version vectors (contexts), which can then be deleted.
    """

    def __init__(
        self, database: StoredDatabase, state: StateMachine, journal: Journal, replica_id: str
    ) -> None:
        assert database.links is not None
        self.database = database
        self.links = database.links
        self.replica_id = replica_id
        self.on_change: dict[Callable[[], None], None] = {}
        self.has_stale_contexts = True
        self._state = state
        self._journal = journal
        self._last_write = 0
        self._last_context = 0
        self._key_groups = KeyGroups(None)

    @property
    def key_groups(self) -> KeyGroups:
        """The groups of keys that are replicated one after another, so that keys on which the
        access rules depend arrive first. They are derived from the current rules."""
        if (present := rules_of(self.database)) is not self._key_groups.rules:
            self._key_groups = KeyGroups(present)
        return self._key_groups

    def store(self, key: bytes, value: bytes | None) -> LogEntry:
        """Set a hidden key, or remove it."""
        return self._state.change(self.database, REMOVE if value is None else SET, key, value)

    def vector(self) -> VersionVector:
        """Return this site's version vector. Changes of hidden link keys do not advance it;
        otherwise two sites would keep triggering each other's syncs forever."""
        own = {self.replica_id: self._last_write} if self._last_write else {}
        return self.links.vector | own

    @property
    def is_alone(self) -> bool:
        """Whether this site has never merged a write of another site."""
        return not self.links.contexts and self.links.vector.keys() <= set(self.links.own.values())

    def set_lineage_id(self, lineage_id: str, is_open: bool) -> None:
        """Store the lineage id, and whether it may still be replaced, if either has changed."""
        if (lineage_id, is_open) != (self.links.lineage_id, self.links.is_open):
            self.store(LINEAGE_KEY, lineage_id.encode() + OPEN * is_open)
            self._changed()

    def peer(self, site: str) -> RemoteSite:
        """Return the stored state of the link with another site."""
        return json.decode(self.links.peers.get(site, b"{}"), type=RemoteSite)

    def set_peer(self, site: str, peer: RemoteSite) -> None:
        """Store the state of the link with another site, if it has changed."""
        if (stored := json.encode(peer)) != self.links.peers.get(site):
            self.store(PEER_PREFIX + site.encode(), stored)

    def _changed(self) -> None:
        listeners, self.on_change = self.on_change, {}
        for listener in listeners:
            listener()

    # -- local writes ----------------------------------------------------------------------------

    def claim(self, first: int) -> None:
        """Attribute the writes at or after the log index ``first`` to the current replica id. Most
        keys then need no stored :class:`Record`, because their log index identifies the writer."""
        self._last_write = self.store(OWN_PREFIX + self.replica_id.encode(), b"%d" % first).index

    def before_write(self, key: bytes, needs_record: bool) -> Record | None:
        """Prepare a local write, and return what :meth:`after_write` needs.

        :param needs_record: whether the write is an increment, makes the key ephemeral, or removes
            a key that the access rules test.
        :return: the key's current CRDT state; None if none needs to be stored for this key, before
            or after the write.
        """
        if not self._last_write:
            self.claim(self._journal.index + 1)
        needs_record = needs_record or self._is_ahead(self._journal.stamps.last)
        if needs_record or self.database.value(RECORD_PREFIX + key) is not None:
            return record_of(self.database, key)
        return None

    def _is_ahead(self, stamp: int) -> bool:
        """Whether a timestamp is far ahead of the wall clock. Timestamps in the log never decrease,
        so they stay ahead after a fast clock is corrected, and such writes would win every
        conflict."""
        return stamp_milliseconds(stamp - self._journal.stamps.wall()) > _MAX_AHEAD

    def after_write(
        self, entry: LogEntry, held: Record | None, by: int | None, is_response: bool
    ) -> None:
        """Update the CRDT state of a key and the version vector after a local write.

        :param held: the result of :meth:`before_write`.
        :param by: the amount added, if the write is an increment.
        :param is_response: whether the write comes from an arbiter. The key's other conflicts then
            stay listed, because the arbiter may still resolve them.
        """
        entries: Entries = ()
        if held is not None:
            lifetime = self.database.lifetimes.of(entry)
            # Ephemeral keys are not replicated, so other sites see such a write as a removal.
            value = None if lifetime and lifetime.owner else entry.value
            if value is None and crdt.shown(held.entries) is None:
                return
            kind = CrdtKind.REMOVAL if value is None else CrdtKind.VALUE
            expires = lifetime.expires if lifetime and value is not None else 0
            value = counts.without_counts(self.database, entry.key, value)
            stamp = self._journal.stamps.wall() if self._is_ahead(entry.stamp) else entry.stamp
            write = CrdtEntry(self.replica_id, entry.index, stamp, value, expires, kind)
            if by is None or value is None:
                entries = crdt.after_write(held.entries, write)
                # Keep a tombstone if access rules depend on whether this key exists, so that even a
                # site that never held the key forwards the removal ahead of later values.
                if not entries and self.key_groups.is_looked_up(entry.key):
                    entries = [write]
            else:
                entries = crdt.after_increment(held.entries, write, by)
            context_number = (
                held.context_number if held.context_number in self.links.contexts else 0
            )
            is_plain = value is not None and entries == [write] and stamp == entry.stamp
            self._store_record(entry.key, entries, context_number, is_plain)
        if entry.key in self.database.conflicts and not is_response:
            # Update the keys through which arbiters see this key's conflicting values. A set or a
            # removal replaces all those values, whereas an increment keeps them.
            _offer_to_arbiters(self._state, self.database, entry.key, crdt.ranked(entries)[1:])
        self._last_write = entry.index
        if self.on_change:
            self._changed()

    def expire(self, key: bytes, now: int) -> None:
        """Remove the writes of a key whose deadline has passed, and keep its other writes.

        :param now: wall time in milliseconds since 1970.
        :raise CommandError: if the node refuses writes, or counted fields cannot be computed yet.
        """
        if not counts.can_count(self.database):
            raise CommandError(SORTING)
        held = self.before_write(key, needs_record=True) or Record()
        # Like any removal, an expiry needs a unique write id. Use the index of the next log entry.
        index = self._journal.index + 1
        stamp = self._journal.stamps.wall()
        removal = CrdtEntry(self.replica_id, index, stamp, kind=CrdtKind.REMOVAL)
        entries = crdt.after_expiry(held.entries, removal, now)
        if not entries and self.key_groups.is_looked_up(key):
            entries = [removal]
        context_number = held.context_number if held.context_number in self.links.contexts else 0
        if self._put(key, entries, context_number, removed_as=EXPIRED):
            self._recount_after([key])
        self._last_write = removal.index
        self._changed()

    def _recount_after(self, came_or_went: Sequence[bytes]) -> None:
        for key, value in counts.recounted(self.database, came_or_went):
            self.recount(key, value)

    def recount(self, key: bytes, value: bytes) -> None:
        """Store a value whose counted fields (counts of other keys) have changed. Counts are
        computed locally and are not replicated, so the key keeps its CRDT entries and its
        lifetime."""
        database = self.database
        old = self.database.find(key)
        held = record_of(database, key)
        lifetime = database.lifetimes.of(old)
        entry = self._state.change(database, SET, key, value, _next_version(old))
        if lifetime is not None:
            self._state.set_lifetime(database, entry, lifetime.expires, lifetime.owner)
        # The key now has a new log index and new counts, so the id and the value of the original
        # write can no longer be derived from it. Store them explicitly, unless they are stored
        # already.
        stored = database.value(RECORD_PREFIX + key)
        if held.entries and (stored is None or held != _decode_record(stored[1:])):
            self._store_record(key, held.entries, held.context_number)

    def _store_record(
        self, key: bytes, entries: Entries, context_number: int, is_plain: bool = False
    ) -> LogEntry:
        """Store the CRDT state of a key in its hidden key. Call this after storing the key's value.
        The sender finds the changed key through the log entry that this creates.

        :param is_plain: whether the state can be derived from the key itself. Nothing is stored
            then, unless the key has its own version vector.
        """
        self.store_deadline(key, entries)
        if not context_number and (is_plain or not entries):
            return self.store(RECORD_PREFIX + key, None)
        if not entries:
            record_kind = RecordKind.CONTEXT_ONLY
        elif crdt.shown(entries) is None:
            record_kind = RecordKind.TOMBSTONE
        else:
            has_siblings = len(entries) > 1 and len(crdt.ranked(entries)) > 1
            record_kind = RecordKind.CONFLICT if has_siblings else RecordKind.VALUE
        value = self.database.value(key)
        short = [structs.replace(e, value=None) if e.value == value else e for e in entries]
        return self.store(
            RECORD_PREFIX + key, record_kind.value + json.encode(Record(short, context_number))
        )

    def store_deadline(self, key: bytes, entries: Entries) -> None:
        """Store when the next conflicting value or counter total of a key expires, if that time has
        changed."""
        # The key's ordinary expiry time says only when its whole visible value is gone. If a part
        # of its state expires at another time, that time is stored in a hidden key.
        due = crdt.next_deadline(entries) if len(entries) > 1 else 0
        is_covered = not due or due == (crdt.shown(entries) or crdt.Shown(b"", 0)).expires
        if (stored := None if is_covered else b"%d" % due) != self.database.value(DUE_PREFIX + key):
            self.store(DUE_PREFIX + key, stored)

    # -- sending ---------------------------------------------------------------------------------

    def keys_from(self, low: bytes, high: bytes, limit: int) -> list[bytes]:
        """Return up to ``limit`` keys of a range, in order. Removed keys that still have CRDT
        state, such as a tombstone, are included. The database's key index must be complete."""
        valued = self.database.key_index.scan(clip(SHARED, low, high), limit)
        valueless = self.links.valueless.irange(low, high, (True, False))
        return [key for key, _ in islice(groupby(heapq.merge(valued, valueless)), limit)]

    def has_value(self, key: bytes) -> bool:
        """Whether a key has a value that links replicate. Ephemeral keys are not replicated."""
        entry = self.database.find(key)
        lifetime = self.database.lifetimes.of(entry)
        return entry is not None and entry.value is not None and not (lifetime and lifetime.owner)

    def chunk(self, keys: Sequence[bytes], known: VersionVector, size: int) -> Chunk:
        """Build a chunk from as many of the keys as fit, but at least one.

        :param known: the receiver's version vector. Values that the receiver has already seen are
            omitted.
        :param size: the chunk is closed when its keys and values reach this many bytes.
        """
        chunk = Chunk(self.vector())
        places = dict[int, int]()
        for key in keys:
            record = record_of(self.database, key)
            if record.context_number not in places:
                context = crdt.beyond(
                    self.links.contexts.get(record.context_number, {}), chunk.vector
                )
                chunk.contexts += [context] if context else []
                places[record.context_number] = len(chunk.contexts) if context else 0
                size -= _ITEM_BYTES * (len(context) + len(chunk.vector)) if context else 0
            entries = [
                structs.replace(entry, value=None) if crdt.covers(known, entry) else entry
                for entry in record.entries
            ]
            chunk.rows.append(Row(key, entries, places[record.context_number]))
            size -= len(key) + _size_of(entries)
            if size <= 0:
                break
        return chunk

    # -- merging ---------------------------------------------------------------------------------

    def merge(self, chunk: Chunk, rows: Sequence[Row], finish: Finish | None = None) -> bool:
        """Merge the keys that another site has sent into the local database.
        :func:`counts.can_count` must be true.

        :param chunk: supplies the other site's version vector, and the per-key version vectors that
            the rows refer to.
        :param finish: given with the last chunk of a sync. The version vector then advances in the
            same batch, so most keys need no version vector of their own.
        :return: whether every changed key now has exactly the entries of the other site.
        :raise LinkEnded: if the chunk contradicts local state, or if the conflicting values of a
            key would no longer fit into a chunk. Nothing has changed then.
        """
        before = self.vector()
        after = before if finish is None else crdt.join(before, finish.vector)
        theirs = [chunk.vector, *(crdt.join(chunk.vector, context) for context in chunk.contexts)]
        # Reject a chunk that refers to writes under this site's replica id that this site has not
        # made. It would otherwise forward such an entry, and the other sites would then refuse
        # every chunk that contains the key.
        if any(vector.get(self.replica_id, 0) > self._last_write for vector in (after, *theirs)):
            raise malformed("its version vector covers writes that this site has not made")
        known_by_context = {0: before}
        changes = []
        for row in rows:
            held = record_of(self.database, row.key)
            if held.context_number not in known_by_context:
                known_by_context[held.context_number] = crdt.join(
                    before, self.links.contexts.get(held.context_number, {})
                )
            known = known_by_context[held.context_number]
            merged_entries = crdt.merged(
                held.entries, known, row.entries, theirs[row.context_number]
            )
            if any(map(_lacks_value, merged_entries)):
                raise malformed("a value is missing")
            if len(merged_entries) > 1 and _size_of(merged_entries) > MAX_CHUNK:
                raise too_long(row.key)
            # Log nothing for an unchanged key, or two sites would sync forever. The exception is a
            # row with an entry that was already replaced here: rewriting the record sends the
            # removal to the other site, which may never have received it.
            if merged_entries != list(held.entries) or not crdt.dots_of(
                row.entries
            ) <= crdt.dots_of(merged_entries):
                changes.append((row, held, merged_entries))
        numbers: dict[tuple[int, int], int] = {}
        came_or_went = []
        for row, held, merged_entries in changes:
            if (pair := (held.context_number, row.context_number)) not in numbers:
                context = crdt.join(
                    known_by_context[held.context_number], theirs[row.context_number]
                )
                numbers[pair] = self._store_context(crdt.beyond(context, after))
            if self._put(
                row.key,
                merged_entries,
                numbers[pair],
                _has_new_sibling(held.entries, merged_entries),
            ):
                came_or_went.append(row.key)
        self._recount_after(came_or_went)
        news = crdt.beyond(after, before)
        news.pop(self.replica_id, None)
        for replica_id, index in news.items():
            self.store(VECTOR_PREFIX + replica_id.encode(), b"%d" % index)
        if changes or news:
            self.has_stale_contexts = True
            self._changed()
        return all(
            crdt.dots_of(merged_entries) == crdt.dots_of(row.entries)
            for row, _, merged_entries in changes
        )

    def _store_context(self, context: VersionVector) -> int:
        """Store a per-key version vector, and return the number by which records refer to it.
        Consecutive equal vectors are stored only once."""
        if context and self.links.contexts.get(self._last_context) != context:
            self._last_context = self._journal.index + 1
            self.store(CONTEXT_PREFIX + b"%d" % self._last_context, json.encode(context))
        return self._last_context if context else 0

    def _put(
        self,
        key: bytes,
        entries: Entries,
        context_number: int,
        has_new_sibling: bool = False,
        removed_as: int = 0,
    ) -> bool:
        """Store the merged entries of a key, bypassing rules, validators and quotas.

        :param has_new_sibling: whether the merge has added a conflicting value. The key's version
            then increases even if its value is unchanged, so that a conditional write by a client
            that has not seen the new conflict fails.
        :param removed_as: the version field of a removal, which gives watchers the reason for it.
        :return: whether the key was created or removed, which may change the counts in other keys.
        """
        database = self.database
        state = self._state
        shown = crdt.shown(entries)
        old = database.find(key)
        value = None if old is None else old.value
        lifetime = database.lifetimes.of(old)
        expires, owner = (lifetime.expires, lifetime.owner) if lifetime else (0, b"")
        if shown is None:
            if value is not None and not owner:
                removal = state.change(database, REMOVE, key, None, removed_as)
                state.set_lifetime(database, removal, 0, b"")
        elif (
            owner or has_new_sibling or shown.expires != expires or not self._has(key, shown.value)
        ):
            new = counts.with_counts(database, key, shown.value)
            version = _next_version(old)
            entry = state.change(database, SET, key, new, version)
            state.set_lifetime(database, entry, shown.expires * (version >= 0), b"")
        self._store_record(key, entries, context_number)
        if database.strategy == b"arbiter":
            _offer_to_arbiters(self._state, self.database, key, crdt.ranked(entries)[1:])
        return (value is None) != (database.value(key) is None)

    def _has(self, key: bytes, value: bytes) -> bool:
        """Whether a key already has this value, ignoring counted fields."""
        bare = partial(counts.without_counts, self.database, key)
        return bare(self.database.value(key)) == bare(value)

    # -- cleanup ---------------------------------------------------------------------------------

    def drop_contexts(self) -> Iterator[None]:
        """Delete the per-key version vectors that are redundant because the database's version
        vector has caught up with them. Then delete the per-key CRDT states that held nothing but a
        reference to such a vector. Yields after each item."""
        contexts = self.links.contexts
        for number in tuple(contexts):
            if number in contexts and not crdt.beyond(contexts[number], self.vector()):
                self.store(CONTEXT_PREFIX + b"%d" % number, None)
            yield None
        for key in tuple(self.links.context_only):
            if (
                key in self.links.context_only
                and record_of(self.database, key).context_number not in contexts
            ):
                self.store(RECORD_PREFIX + key, None)
            yield None

    def expire_due(self, now: float) -> Iterator[None]:
        """Remove the conflicting values and counter totals that have expired. Yields after each
        key.

        :param now: wall time in seconds since 1970.
        """
        due = self.links.due
        while due and due[0][0] <= now * 1e3 and counts.can_count(self.database):
            self.expire(due[0][1], max(due[0][0], int(now * 1e3)))
            yield None

    def forget_removal(self, key: bytes) -> None:
        """Delete the tombstone of a removed key."""
        held = self.before_write(key, needs_record=True) or Record()
        context_number = held.context_number if held.context_number in self.links.contexts else 0
        self._last_write = self._store_record(key, (), context_number).index
        self._changed()


def _next_version(old: LogEntry | None) -> int:
    """Return the next version of a key. A key that is locked while a client resolves its conflict
    keeps the special version that marks the lock."""
    version = version_of(old)
    return version + (version != IN_RESOLUTION)


def _lacks_value(entry: CrdtEntry) -> bool:
    return entry.kind is CrdtKind.VALUE and entry.value is None


def _has_new_sibling(held: Entries, merged_entries: Entries) -> bool:
    """Whether a merge adds a sibling with a value that the key did not hold before."""
    siblings = crdt.ranked(merged_entries)[1:] if len(merged_entries) > 1 else ()
    return any(all(sibling.value != entry.value for entry in held) for sibling in siblings)


def _size_of(entries: Entries) -> int:
    """Estimate the encoded size of entries in a chunk, in bytes."""
    items = sum(1 + len(entry.cuts) + len(entry.renews or ()) for entry in entries)
    return sum(len(entry.value or b"") for entry in entries) + _ITEM_BYTES * items


def _offer_to_arbiters(
    state: StateMachine, database: StoredDatabase, key: bytes, siblings: Entries
) -> None:
    """Publish the conflicts of a key to arbiters.

    Create a conflict key for each sibling, and remove the conflict keys of siblings that no longer
    exist. See :mod:`nuntwist.core.operations.writes.conflicts` for the format.
    """
    entry = database.find(key)
    offers = {
        b"%b%b_%d" % (CONFLICT_PREFIX, key, _number_of(sibling)): sibling for sibling in siblings
    }
    if version_of(entry) != IN_RESOLUTION:
        for conflict in tuple(database.conflicts.get(key, ())):
            if conflict not in offers:
                state.change(database, REMOVE, conflict)
    for conflict, sibling in offers.items():
        if entry is not None and database.value(conflict) is None:
            about = (_number_of(sibling), database.name, entry.version, key)
            values = entry.value or b"", sibling.value or b""
            text = b"resolve %d %b %d %b %b %b" % (*about, *values)
            state.change(database, SET, conflict, text, max(0, entry.version + 1))


def _number_of(sibling: CrdtEntry) -> int:
    """Return the id under which clients see a conflicting value. It has only 48 bits, so that a
    JavaScript number can hold it exactly."""
    name = b"%b %d" % (sibling.replica_id.encode(), sibling.index)
    return int.from_bytes(blake2b(name, digest_size=6).digest())
