"""The ids in one linked database: local writes are recorded here, and those of others are merged.

A :class:`Site` lives on the primary, for one epoch. All that must outlast it is in hidden keys
(:mod:`nuntwist.database.link_state`), which are written in the same batch as the key that they are
about. Its methods that change something raise CommandError if the node takes no writes; nothing has
changed then.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from hashlib import blake2b
from itertools import groupby, islice
from typing import Final

from msgspec import Struct, json, structs

from nuntwist.access.rules.parser import rules_of
from nuntwist.base.log_entry import (
    EXPIRED,
    IN_RESOLUTION,
    INDEX,
    KEY,
    REMOVE,
    SET,
    STAMP,
    VALUE,
    VERSION,
    LogEntry,
    stamp_milliseconds,
)
from nuntwist.commit.journal import Journal
from nuntwist.database.database import CONFLICT_PREFIX, Database
from nuntwist.database.link_state import (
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
from nuntwist.database.ranges import clip, matched_by
from nuntwist.database.versions import version_of
from nuntwist.errors import SORTING, CommandError
from nuntwist.links import counts
from nuntwist.links import entries as crdt
from nuntwist.links.entries import Entries, Entry, Kind
from nuntwist.links.messages import (
    LONGEST_CHUNK,
    Bookmark,
    Chunk,
    Finish,
    Position,
    Row,
    malformed,
    too_long,
)
from nuntwist.links.passes import Passes
from nuntwist.pipeline.state_machine import StateMachine

SHARED: Final = matched_by(b"*")
"""The keys that cross a link: all that do not begin with ``$``."""
_MOST_AHEAD: Final = 1_000
"""Milliseconds by which the stamp of a log entry may be ahead of the wall clock, and still serve as
the time of its write."""
_MOST_EPHEMERAL: Final = 1_000
"""A database with more keys is not taken as empty, even if all of them are ephemeral."""
_ITEM_BYTES: Final = 40
"""About the bytes of an entry without its value, of a cut, or of an origin in a note."""


class Record(Struct, array_like=True, gc=False):
    """The entries of a key, and the number of its note; 0 for none."""

    entries: Sequence[Entry] = ()
    context_number: int = 0


class Peer(Struct):
    """What is stored of another site.

    :ivar user: as whom it logs in here; empty if this site dials.
    :ivar position: up to which its log was merged here.
    :ivar bookmark: where its unfinished round goes on.
    """

    user: str = ""
    position: Position = Position()
    bookmark: Bookmark | None = None


_decode_record = json.Decoder(Record).decode


def record_of(database: Database, key: bytes) -> Record:
    """Return the entries of a key in a linked database, with all their values."""
    stored, entry = database.value(RECORD_PREFIX + key), database.find(key)
    if stored is not None:
        record = _decode_record(stored[1:])
        # The record leaves out the value that the key itself has.
        record.entries = [
            structs.replace(one, value=entry[VALUE])
            if one.kind is Kind.VALUE and one.value is None and entry is not None
            else one
            for one in record.entries
        ]
        return record
    lifetime = database.lifetimes.of(entry)
    if entry is None or entry[VALUE] is None or (lifetime and lifetime.owner):
        return Record()
    assert database.links is not None
    replica_id, expires = (
        database.links.replica_id_at(entry[INDEX]),
        lifetime.expires if lifetime else 0,
    )
    value = counts.without_counts(database, key, entry[VALUE])
    return Record([Entry(replica_id, entry[INDEX], entry[STAMP], value, expires)])


def is_empty(database: Database) -> bool:
    """Whether a database has nothing that would cross a link. Its keys must be sorted."""
    keys = database.order.scan(SHARED, _MOST_EPHEMERAL)
    lifetimes = (database.lifetimes.of(database.find(key)) for key in keys)
    return len(keys) < _MOST_EPHEMERAL and all(one and one.owner for one in lifetimes)


class Site:
    """One linked database, while this node is primary.

    :param replica_id: a new one, for the writes of this epoch.
    :ivar on_change: each of these is called once, at the next change that other sites must get.
    :ivar has_stale_contexts: whether notes may have become needless.
    """

    def __init__(
        self, database: Database, state: StateMachine, journal: Journal, replica_id: str
    ) -> None:
        assert database.links is not None
        self.database, self.links, self.replica_id = database, database.links, replica_id
        self.on_change: dict[Callable[[], None], None] = {}
        self.has_stale_contexts = True
        self._state, self._journal = state, journal
        self._last_write = 0
        self._last_context = 0
        self._passes = Passes(None)

    @property
    def passes(self) -> Passes:
        """The passes of a round, by the present rules of the database."""
        if (present := rules_of(self.database)) is not self._passes.rules:
            self._passes = Passes(present)
        return self._passes

    def store(self, key: bytes, value: bytes | None) -> LogEntry:
        """Set a hidden key, or remove it."""
        return self._state.change(self.database, REMOVE if value is None else SET, key, value)

    def vector(self) -> VersionVector:
        """Return what this site has seen. Bookkeeping is no write, so it does not show here;
        otherwise two sites would tell each other of it for ever."""
        own = {self.replica_id: self._last_write} if self._last_write else {}
        return self.links.vector | own

    @property
    def is_alone(self) -> bool:
        """Whether this site has seen no write of another one."""
        return not self.links.contexts and self.links.vector.keys() <= set(self.links.own.values())

    def set_lineage_id(self, lineage_id: str, is_open: bool) -> None:
        """Store the family, unless it is stored so already."""
        if (lineage_id, is_open) != (self.links.lineage_id, self.links.is_open):
            self.store(LINEAGE_KEY, lineage_id.encode() + OPEN * is_open)
            self._changed()

    def peer(self, site: str) -> Peer:
        """Return what is stored of another site."""
        return json.decode(self.links.peers.get(site, b"{}"), type=Peer)

    def set_peer(self, site: str, peer: Peer) -> None:
        """Store what is known of another site, unless it is stored so already."""
        if (stored := json.encode(peer)) != self.links.peers.get(site):
            self.store(PEER_PREFIX + site.encode(), stored)

    def _changed(self) -> None:
        listeners, self.on_change = self.on_change, {}
        for listener in listeners:
            listener()

    # -- local writes ----------------------------------------------------------------------------

    def claim(self, first: int) -> None:
        """Store that the plain keys from a log index on have the origin of this epoch."""
        self._last_write = self.store(OWN_PREFIX + self.replica_id.encode(), b"%d" % first)[INDEX]

    def before_write(self, key: bytes, needs_record: bool) -> Record | None:
        """Prepare a local write, and return what :meth:`after_write` needs.

        :param needs_record: whether the write is an increment, makes the key ephemeral, or removes
            a key that the rules look up.
        :return: None if neither the old state of the key nor the new one needs a record.
        """
        if not self._last_write:
            self.claim(self._journal.index + 1)
        needs_record = needs_record or self._is_ahead(self._journal.stamps.last)
        if needs_record or self.database.value(RECORD_PREFIX + key) is not None:
            return record_of(self.database, key)
        return None

    def _is_ahead(self, stamp: int) -> bool:
        """Whether a stamp is far ahead of the wall clock. The stamps of the log never go back, so
        they stay ahead after a fast clock was corrected, and would win every conflict."""
        return stamp_milliseconds(stamp - self._journal.stamps.wall()) > _MOST_AHEAD

    def after_write(
        self, entry: LogEntry, held: Record | None, by: int | None, is_answer: bool
    ) -> None:
        """Give a local write its id.

        :param by: what it has added, if it is an increment.
        :param is_answer: whether it is the answer of an arbiter, who may still have others to give.
        """
        entries: Entries = ()
        if held is not None:
            lifetime = self.database.lifetimes.of(entry)
            # To other sites, a key that has become ephemeral is removed.
            value = None if lifetime and lifetime.owner else entry[VALUE]
            if value is None and crdt.shown(held.entries) is None:
                return
            kind = Kind.REMOVAL if value is None else Kind.VALUE
            expires = lifetime.expires if lifetime and value is not None else 0
            value = counts.without_counts(self.database, entry[KEY], value)
            stamp = self._journal.stamps.wall() if self._is_ahead(entry[STAMP]) else entry[STAMP]
            write = Entry(self.replica_id, entry[INDEX], stamp, value, expires, kind)
            if by is None or value is None:
                entries = crdt.after_write(held.entries, write)
                # A site that never held the key must still pass this removal on, ahead of values.
                if not entries and self.passes.is_looked_up(entry[KEY]):
                    entries = [write]
            else:
                entries = crdt.after_increment(held.entries, write, by)
            context_number = (
                held.context_number if held.context_number in self.links.contexts else 0
            )
            is_plain = value is not None and entries == [write] and stamp == entry[STAMP]
            self._store_record(entry[KEY], entries, context_number, is_plain)
        if entry[KEY] in self.database.conflicts and not is_answer:
            # Only an increment leaves losers.
            _offer_to_arbiters(self._state, self.database, entry[KEY], crdt.ranked(entries)[1:])
        self._last_write = entry[INDEX]
        if self.on_change:
            self._changed()

    def expire(self, key: bytes, now: int) -> None:
        """Remove those writes of a key whose deadline has passed. Concurrent writes stay.

        :param now: wall time in milliseconds since 1970.
        :raise CommandError: also while counts cannot be computed.
        """
        if not counts.can_count(self.database):
            raise CommandError(SORTING)
        held = self.before_write(key, needs_record=True) or Record()
        # Like any removal, an expiry has an id: the index of the first log entry that follows.
        index, stamp = self._journal.index + 1, self._journal.stamps.wall()
        removal = Entry(self.replica_id, index, stamp, kind=Kind.REMOVAL)
        entries = crdt.after_expiry(held.entries, removal, now)
        if not entries and self.passes.is_looked_up(key):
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
        """Give a key a value with other counts. Its entries and its lifetime stay."""
        database, old = self.database, self.database.find(key)
        held, lifetime = record_of(database, key), database.lifetimes.of(old)
        entry = self._state.change(database, SET, key, value, _next_version(old))
        if lifetime is not None:
            self._state.set_lifetime(database, entry, lifetime.expires, lifetime.owner)
        # The id and the value of the winner no longer follow from the key, so a record must hold
        # them. A record that has them already is not written again.
        stored = database.value(RECORD_PREFIX + key)
        if held.entries and (stored is None or held != _decode_record(stored[1:])):
            self._store_record(key, held.entries, held.context_number)

    def _store_record(
        self, key: bytes, entries: Entries, context_number: int, is_plain: bool = False
    ) -> LogEntry:
        """Store the record of a key whose value is stored already. That tells the rounds of it.

        :param is_plain: whether the only entry follows from the key itself.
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
        """Store when a loser or a part of a counter expires, unless it is stored so already."""
        # The lifetime of the key covers only the value that is shown, and ends with its last part.
        due = crdt.next_deadline(entries) if len(entries) > 1 else 0
        is_covered = not due or due == (crdt.shown(entries) or crdt.Shown(b"", 0)).expires
        if (stored := None if is_covered else b"%d" % due) != self.database.value(DUE_PREFIX + key):
            self.store(DUE_PREFIX + key, stored)

    # -- sending ---------------------------------------------------------------------------------

    def keys_from(self, low: bytes, high: bytes, limit: int) -> list[bytes]:
        """Return the first keys of a range that have a value or a record. The keys of the database
        must be sorted."""
        valued = self.database.order.scan(clip(SHARED, low, high), limit)
        valueless = self.links.valueless.irange(low, high, (True, False))
        return [key for key, _ in islice(groupby(heapq.merge(valued, valueless)), limit)]

    def has_value(self, key: bytes) -> bool:
        """Whether a key exists for other sites. An ephemeral one does not."""
        entry = self.database.find(key)
        lifetime = self.database.lifetimes.of(entry)
        return entry is not None and entry[VALUE] is not None and not (lifetime and lifetime.owner)

    def chunk(self, keys: Sequence[bytes], known: VersionVector, size: int) -> Chunk:
        """Make a page of the first of some keys; it has one of them at least.

        :param known: what the other site has seen. It needs no value that it has seen.
        :param size: the bytes of keys and values after which the page ends.
        """
        chunk, places = Chunk(self.vector()), dict[int, int]()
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
                structs.replace(one, value=None) if crdt.covers(known, one) else one
                for one in record.entries
            ]
            chunk.rows.append(Row(key, entries, places[record.context_number]))
            size -= len(key) + _size_of(entries)
            if size <= 0:
                break
        return chunk

    # -- merging ---------------------------------------------------------------------------------

    def merge(self, chunk: Chunk, rows: Sequence[Row], finish: Finish | None = None) -> bool:
        """Merge keys of another site. :func:`counts.can_count` must hold.

        :param chunk: gives what that site had seen of them.
        :param finish: ends the round in the same batch; most keys need no note then.
        :return: whether each key that has changed now has just the entries of that site.
        :raise LinkEnded: if the page cannot be true, or a key would have more losers than can be
            sent; nothing has changed.
        """
        before = self.vector()
        after = before if finish is None else crdt.join(before, finish.vector)
        theirs = [chunk.vector, *(crdt.join(chunk.vector, one) for one in chunk.contexts)]
        # Such an entry would be passed on, and the other sites would refuse all pages with its key.
        if any(one.get(self.replica_id, 0) > self._last_write for one in (after, *theirs)):
            raise malformed("it has seen writes that this site has not made")
        known_by_context = {0: before}
        changes = []
        for row in rows:
            held = record_of(self.database, row.key)
            if held.context_number not in known_by_context:
                known_by_context[held.context_number] = crdt.join(
                    before, self.links.contexts.get(held.context_number, {})
                )
            known = known_by_context[held.context_number]
            kept = crdt.merged(held.entries, known, row.entries, theirs[row.context_number])
            if any(one.kind is Kind.VALUE and one.value is None for one in kept):
                raise malformed("a value is missing")
            if len(kept) > 1 and _size_of(kept) > LONGEST_CHUNK:
                raise too_long(row.key)
            # A merge that changes nothing logs nothing, or two sites would never fall silent. But a
            # stale entry is answered, because this site may never have passed its removal on.
            if kept != list(held.entries) or not crdt.dots_of(row.entries) <= crdt.dots_of(kept):
                changes.append((row, held, kept))
        numbers: dict[tuple[int, int], int] = {}
        came_or_went = []
        for row, held, kept in changes:
            if (pair := (held.context_number, row.context_number)) not in numbers:
                context = crdt.join(
                    known_by_context[held.context_number], theirs[row.context_number]
                )
                numbers[pair] = self._store_context(crdt.beyond(context, after))
            if self._put(row.key, kept, numbers[pair], _has_new_sibling(held.entries, kept)):
                came_or_went.append(row.key)
        self._recount_after(came_or_went)
        news = crdt.beyond(after, before)
        news.pop(self.replica_id, None)
        for replica_id, index in news.items():
            self.store(VECTOR_PREFIX + replica_id.encode(), b"%d" % index)
        if changes or news:
            self.has_stale_contexts = True
            self._changed()
        return all(crdt.dots_of(kept) == crdt.dots_of(row.entries) for row, _, kept in changes)

    def _store_context(self, context: VersionVector) -> int:
        """Store a note once for the many keys of a page, and return its number."""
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
        """Give a key merged entries. Rules, validators and quotas have no say in that.

        :param has_new_sibling: gives the key a new version even if its value stays, so that a write
            with the version of an earlier listing does not replace a value that it has not seen.
        :param removed_as: the version of a removal, which tells watchers its reason.
        :return: whether the key has come or gone, which may change the counts of other keys.
        """
        database, state, shown = self.database, self._state, crdt.shown(entries)
        old = database.find(key)
        value, lifetime = None if old is None else old[VALUE], database.lifetimes.of(old)
        expires, owner = (lifetime.expires, lifetime.owner) if lifetime else (0, b"")
        if shown is None:
            if value is not None and not owner:
                removal = state.change(database, REMOVE, key, None, removed_as)
                state.set_lifetime(database, removal, 0, b"")
        elif (
            owner or has_new_sibling or shown.expires != expires or not self._has(key, shown.value)
        ):
            new, version = counts.with_counts(database, key, shown.value), _next_version(old)
            entry = state.change(database, SET, key, new, version)
            state.set_lifetime(database, entry, shown.expires * (version >= 0), b"")
        self._store_record(key, entries, context_number)
        if database.strategy == b"arbiter":
            _offer_to_arbiters(self._state, self.database, key, crdt.ranked(entries)[1:])
        return (value is None) != (database.value(key) is None)

    def _has(self, key: bytes, value: bytes) -> bool:
        """Whether a key has a value already, apart from its counts."""
        bare = partial(counts.without_counts, self.database, key)
        return bare(self.database.value(key)) == bare(value)

    # -- forgetting ------------------------------------------------------------------------------

    def drop_contexts(self) -> Iterator[None]:
        """Remove the notes that say nothing beyond seen, and the records that only name such a
        note. A step is one note or record."""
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
        """Remove the losers and the parts of counters that have expired. A step is one key.

        :param now: wall time in seconds since 1970.
        """
        due = self.links.due
        while due and due[0][0] <= now * 1e3 and counts.can_count(self.database):
            self.expire(due[0][1], max(due[0][0], int(now * 1e3)))
            yield None

    def forget_removal(self, key: bytes) -> None:
        """Drop the entries of a key that has no value."""
        held = self.before_write(key, needs_record=True) or Record()
        context_number = held.context_number if held.context_number in self.links.contexts else 0
        self._last_write = self._store_record(key, (), context_number)[INDEX]
        self._changed()


def _next_version(old: LogEntry | None) -> int:
    """Return the next version of a key. A key that waits for an arbiter goes on waiting."""
    version = version_of(old)
    return version + (version != IN_RESOLUTION)


def _has_new_sibling(held: Entries, kept: Entries) -> bool:
    """Whether a merge leaves a loser whose value the key did not have before."""
    siblings = crdt.ranked(kept)[1:] if len(kept) > 1 else ()
    return any(all(sibling.value != one.value for one in held) for sibling in siblings)


def _size_of(entries: Entries) -> int:
    """Return about how many bytes some entries take in a page."""
    items = sum(1 + len(one.cuts) + len(one.renews or ()) for one in entries)
    return sum(len(one.value or b"") for one in entries) + _ITEM_BYTES * items


def _offer_to_arbiters(
    state: StateMachine, database: Database, key: bytes, siblings: Entries
) -> None:
    """Offer the losers of a key to arbiters, and withdraw the offers of losers that are gone.
    :mod:`nuntwist.operations.writes.conflicts` has the format."""
    entry = database.find(key)
    offers = {b"%b%b_%d" % (CONFLICT_PREFIX, key, _number_of(one)): one for one in siblings}
    if version_of(entry) != IN_RESOLUTION:
        for conflict in tuple(database.conflicts.get(key, ())):
            if conflict not in offers:
                state.change(database, REMOVE, conflict)
    for conflict, sibling in offers.items():
        if entry is not None and database.value(conflict) is None:
            about = (_number_of(sibling), database.name, entry[VERSION], key)
            values = entry[VALUE] or b"", sibling.value or b""
            text = b"resolve %d %b %d %b %b %b" % (*about, *values)
            state.change(database, SET, conflict, text, max(0, entry[VERSION] + 1))


def _number_of(sibling: Entry) -> int:
    """Return the number under which a loser is offered. JavaScript reads 48 bits exactly."""
    name = b"%b %d" % (sibling.replica_id.encode(), sibling.index)
    return int.from_bytes(blake2b(name, digest_size=6).digest())
