"""The ids in one linked database: local writes are recorded here, and those of others are merged.

A :class:`Site` lives on the primary, for one epoch. All that must outlast it is in hidden keys
(:mod:`nuntwist.database.link_state`), which are written in the same batch as the key that they are
about. Its methods that change something raise CommandError if the node takes no writes; nothing has
changed then.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby, islice
from typing import Final

from msgspec import Struct, json, structs
from twisted.logger import Logger

from nuntwist.access.rules.parser import rules_of
from nuntwist.base.log_entry import (
    EXPIRED,
    IN_RESOLUTION,
    INDEX,
    KEY,
    NO_EPOCH,
    REMOVE,
    SET,
    STAMP,
    VALUE,
    LogEntry,
    stamp_milliseconds,
)
from nuntwist.base.log_entry import Position as LogPosition
from nuntwist.commit.journal import Journal
from nuntwist.database.database import Database
from nuntwist.database.link_state import (
    DUE_PREFIX,
    FAMILY_KEY,
    IDS_PREFIX,
    NOTE_PREFIX,
    OPEN,
    OWN_PREFIX,
    PEER_PREFIX,
    SEEN_PREFIX,
    SITE_KEY,
    LinkState,
    Seen,
    Shape,
)
from nuntwist.database.ranges import END, clip, matched_by
from nuntwist.database.versions import version_of
from nuntwist.errors import SORTING, CommandError
from nuntwist.links import counts
from nuntwist.links import entries as rules
from nuntwist.links.arbiter_offers import offer
from nuntwist.links.entries import Entries, Entry, Kind
from nuntwist.links.messages import (
    LONGEST_PAGE,
    Bookmark,
    Finish,
    Page,
    Position,
    Row,
    malformed,
    too_long,
)
from nuntwist.links.passes import Passes
from nuntwist.pipeline.state_machine import StateMachine

HORIZON_SECONDS: Final = 30 * 86_400
"""How long the removal of a counter, or of a key that the rules look up, is kept."""
SHARED: Final = matched_by(b"*")
"""The keys that cross a link: all that do not begin with ``$``."""
_MOST_AHEAD: Final = 1_000
"""Milliseconds by which the stamp of a log entry may be ahead of the wall clock, and still serve as
the time of its write."""
_MOST_EPHEMERAL: Final = 1_000
"""A database with more keys is not taken as empty, even if all of them are ephemeral."""
_ITEM_BYTES: Final = 40
"""About the bytes of an entry without its value, of a cut, or of an origin in a note."""
_log = Logger()


class Record(Struct, array_like=True, gc=False):
    """The entries of a key, and the number of its note; 0 for none."""

    entries: Sequence[Entry] = ()
    note: int = 0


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
    stored, entry = database.value(IDS_PREFIX + key), database.find(key)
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
    origin, expires = database.links.origin_at(entry[INDEX]), lifetime.expires if lifetime else 0
    value = counts.without_counts(database, key, entry[VALUE])
    return Record([Entry(origin, entry[INDEX], entry[STAMP], value, expires)])


def is_empty(database: Database) -> bool:
    """Whether a database has nothing that would cross a link. Its keys must be sorted."""
    keys = database.order.scan(SHARED, _MOST_EPHEMERAL)
    lifetimes = (database.lifetimes.of(database.find(key)) for key in keys)
    return len(keys) < _MOST_EPHEMERAL and all(one and one.owner for one in lifetimes)


class Site:
    """One linked database, while this node is primary.

    :param origin: a new one, for the writes of this epoch.
    :ivar on_change: each of these is called once, at the next change that other sites must get.
    :ivar is_untidy: whether notes may have become needless.
    """

    def __init__(
        self, database: Database, state: StateMachine, journal: Journal, origin: str
    ) -> None:
        assert database.links is not None
        self.database, self.links, self.origin = database, database.links, origin
        self.on_change: dict[Callable[[], None], None] = {}
        self.is_untidy = True
        self._state, self._journal = state, journal
        self._last_write = 0
        self._last_note = 0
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

    def seen(self) -> Seen:
        """Return what this site has seen. Bookkeeping is no write, so it does not show here;
        otherwise two sites would tell each other of it for ever."""
        own = {self.origin: self._last_write} if self._last_write else {}
        return self.links.seen | own

    @property
    def is_alone(self) -> bool:
        """Whether this site has seen no write of another one."""
        return not self.links.notes and self.links.seen.keys() <= set(self.links.own.values())

    def set_family(self, family: str, is_open: bool) -> None:
        """Store the family, unless it is stored so already."""
        if (family, is_open) != (self.links.family, self.links.is_open):
            self.store(FAMILY_KEY, family.encode() + OPEN * is_open)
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
        self._last_write = self.store(OWN_PREFIX + self.origin.encode(), b"%d" % first)[INDEX]

    def before_write(self, key: bytes, needs_record: bool) -> Record | None:
        """Prepare a local write, and return what :meth:`after_write` needs.

        :param needs_record: whether the write is an increment, makes the key ephemeral, or removes
            a key that the rules look up.
        :return: None if neither the old state of the key nor the new one needs a record.
        """
        if not self._last_write:
            self.claim(self._journal.index + 1)
        needs_record = needs_record or self._is_ahead(self._journal.stamps.last)
        if needs_record or self.database.value(IDS_PREFIX + key) is not None:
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
            if value is None and rules.shown(held.entries) is None:
                return
            kind = Kind.REMOVAL if value is None else Kind.VALUE
            expires = lifetime.expires if lifetime and value is not None else 0
            value = counts.without_counts(self.database, entry[KEY], value)
            stamp = self._journal.stamps.wall() if self._is_ahead(entry[STAMP]) else entry[STAMP]
            write = Entry(self.origin, entry[INDEX], stamp, value, expires, kind)
            if by is None or value is None:
                entries = rules.after_write(held.entries, write)
                # A site that never held the key must still pass this removal on, ahead of values.
                if not entries and self.passes.is_looked_up(entry[KEY]):
                    entries = [write]
            else:
                entries = rules.after_increment(held.entries, write, by)
            note = held.note if held.note in self.links.notes else 0
            is_plain = value is not None and entries == [write] and stamp == entry[STAMP]
            self._store_record(entry[KEY], entries, note, is_plain)
        if entry[KEY] in self.database.conflicts and not is_answer:
            # Only an increment leaves losers.
            offer(self._state, self.database, entry[KEY], rules.ranked(entries)[1:])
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
        removal = Entry(self.origin, index, stamp, kind=Kind.REMOVAL)
        entries = rules.after_expiry(held.entries, removal, now)
        if not entries and self.passes.is_looked_up(key):
            entries = [removal]
        note = held.note if held.note in self.links.notes else 0
        if self._put(key, entries, note, removed_as=EXPIRED):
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
        stored = database.value(IDS_PREFIX + key)
        if held.entries and (stored is None or held != _decode_record(stored[1:])):
            self._store_record(key, held.entries, held.note)

    def _store_record(
        self, key: bytes, entries: Entries, note: int, is_plain: bool = False
    ) -> LogEntry:
        """Store the record of a key whose value is stored already. That tells the rounds of it.

        :param is_plain: whether the only entry follows from the key itself.
        """
        self.store_deadline(key, entries)
        if not note and (is_plain or not entries):
            return self.store(IDS_PREFIX + key, None)
        if not entries:
            shape = Shape.NOTE
        elif rules.shown(entries) is None:
            shape = Shape.REMOVED_COUNTER
        else:
            has_losers = len(entries) > 1 and len(rules.ranked(entries)) > 1
            shape = Shape.CONFLICT if has_losers else Shape.VALUE
        value = self.database.value(key)
        short = [structs.replace(e, value=None) if e.value == value else e for e in entries]
        return self.store(IDS_PREFIX + key, shape.value + json.encode(Record(short, note)))

    def store_deadline(self, key: bytes, entries: Entries) -> None:
        """Store when a loser or a part of a counter expires, unless it is stored so already."""
        # The lifetime of the key covers only the value that is shown, and ends with its last part.
        due = rules.next_deadline(entries) if len(entries) > 1 else 0
        is_covered = not due or due == (rules.shown(entries) or rules.Shown(b"", 0)).expires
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

    def page(self, keys: Sequence[bytes], known: Seen, size: int) -> Page:
        """Make a page of the first of some keys; it has one of them at least.

        :param known: what the other site has seen. It needs no value that it has seen.
        :param size: the bytes of keys and values after which the page ends.
        """
        page, places = Page(self.seen()), dict[int, int]()
        for key in keys:
            record = record_of(self.database, key)
            if record.note not in places:
                note = rules.beyond(self.links.notes.get(record.note, {}), page.seen)
                page.notes += [note] if note else []
                places[record.note] = len(page.notes) if note else 0
                size -= _ITEM_BYTES * (len(note) + len(page.seen)) if note else 0
            entries = [
                structs.replace(one, value=None) if rules.covers(known, one) else one
                for one in record.entries
            ]
            page.rows.append(Row(key, entries, places[record.note]))
            size -= len(key) + _size_of(entries)
            if size <= 0:
                break
        return page

    # -- merging ---------------------------------------------------------------------------------

    def merge(self, page: Page, rows: Sequence[Row], finish: Finish | None = None) -> bool:
        """Merge keys of another site. :func:`counts.can_count` must hold.

        :param page: gives what that site had seen of them.
        :param finish: ends the round in the same batch; most keys need no note then.
        :return: whether each key that has changed now has just the entries of that site.
        :raise LinkEnded: if the page cannot be true, or a key would have more losers than can be
            sent; nothing has changed.
        """
        before = self.seen()
        after = before if finish is None else rules.join(before, finish.seen)
        contexts = [page.seen, *(rules.join(page.seen, note) for note in page.notes)]
        # Such an entry would be passed on, and the other sites would refuse all pages with its key.
        if any(one.get(self.origin, 0) > self._last_write for one in (after, *contexts)):
            raise malformed("it has seen writes that this site has not made")
        known_by_note = {0: before}
        changes = []
        for row in rows:
            held = record_of(self.database, row.key)
            if held.note not in known_by_note:
                known_by_note[held.note] = rules.join(before, self.links.notes.get(held.note, {}))
            known = known_by_note[held.note]
            kept = rules.merged(held.entries, known, row.entries, contexts[row.note])
            if any(one.kind is Kind.VALUE and one.value is None for one in kept):
                raise malformed("a value is missing")
            if len(kept) > 1 and _size_of(kept) > LONGEST_PAGE:
                raise too_long(row.key)
            # A merge that changes nothing logs nothing, or two sites would never fall silent. But a
            # stale entry is answered, because this site may never have passed its removal on.
            if kept != list(held.entries) or not rules.ids_of(row.entries) <= rules.ids_of(kept):
                changes.append((row, held, kept))
        notes: dict[tuple[int, int], int] = {}
        came_or_went = []
        for row, held, kept in changes:
            if (pair := (held.note, row.note)) not in notes:
                context = rules.join(known_by_note[held.note], contexts[row.note])
                notes[pair] = self._note(rules.beyond(context, after))
            if self._put(row.key, kept, notes[pair], _has_new_loser(held.entries, kept)):
                came_or_went.append(row.key)
        self._recount_after(came_or_went)
        news = rules.beyond(after, before)
        news.pop(self.origin, None)
        for origin, index in news.items():
            self.store(SEEN_PREFIX + origin.encode(), b"%d" % index)
        if changes or news:
            self.is_untidy = True
            self._changed()
        return all(rules.ids_of(kept) == rules.ids_of(row.entries) for row, _, kept in changes)

    def _note(self, note: Seen) -> int:
        """Store a note once for the many keys of a page, and return its number."""
        if note and self.links.notes.get(self._last_note) != note:
            self._last_note = self._journal.index + 1
            self.store(NOTE_PREFIX + b"%d" % self._last_note, json.encode(note))
        return self._last_note if note else 0

    def _put(
        self,
        key: bytes,
        entries: Entries,
        note: int,
        has_new_loser: bool = False,
        removed_as: int = 0,
    ) -> bool:
        """Give a key merged entries. Rules, validators and quotas have no say in that.

        :param has_new_loser: gives the key a new version even if its value stays, so that a write
            with the version of an earlier listing does not replace a value that it has not seen.
        :param removed_as: the version of a removal, which tells watchers its reason.
        :return: whether the key has come or gone, which may change the counts of other keys.
        """
        database, state, shown = self.database, self._state, rules.shown(entries)
        old = database.find(key)
        value, lifetime = None if old is None else old[VALUE], database.lifetimes.of(old)
        expires, owner = (lifetime.expires, lifetime.owner) if lifetime else (0, b"")
        if shown is None:
            if value is not None and not owner:
                removal = state.change(database, REMOVE, key, None, removed_as)
                state.set_lifetime(database, removal, 0, b"")
        elif owner or has_new_loser or shown.expires != expires or not self._has(key, shown.value):
            new, version = counts.with_counts(database, key, shown.value), _next_version(old)
            entry = state.change(database, SET, key, new, version)
            state.set_lifetime(database, entry, shown.expires * (version >= 0), b"")
        self._store_record(key, entries, note)
        if database.strategy == b"arbiter":
            offer(self._state, self.database, key, rules.ranked(entries)[1:])
        return (value is None) != (database.value(key) is None)

    def _has(self, key: bytes, value: bytes) -> bool:
        """Whether a key has a value already, apart from its counts."""
        bare = partial(counts.without_counts, self.database, key)
        return bare(self.database.value(key)) == bare(value)

    # -- forgetting ------------------------------------------------------------------------------

    def drop_notes(self) -> Iterator[None]:
        """Remove the notes that say nothing beyond seen, and the records that only name such a
        note. A step is one note or record."""
        notes = self.links.notes
        for number in tuple(notes):
            if number in notes and not rules.beyond(notes[number], self.seen()):
                self.store(NOTE_PREFIX + b"%d" % number, None)
            yield None
        for key in tuple(self.links.only_noted):
            if key in self.links.only_noted and record_of(self.database, key).note not in notes:
                self.store(IDS_PREFIX + key, None)
            yield None

    def expire_due(self, now: float) -> Iterator[None]:
        """Remove the losers and the parts of counters that have expired. A step is one key.

        :param now: wall time in seconds since 1970.
        """
        due = self.links.due
        while due and due[0][0] <= now * 1e3 and counts.can_count(self.database):
            self.expire(due[0][1], max(due[0][0], int(now * 1e3)))
            yield None

    def drop_removed_counters(self, now: float) -> Iterator[None]:
        """Forget the counters and the looked-up keys that were removed before the horizon. A step
        is one key.

        :param now: wall time in seconds since 1970.
        """
        valueless, key = self.links.valueless, b""
        while (key := next(valueless.irange(key, END, (False, False)), END)) != END:
            stored = self.database.find(IDS_PREFIX + key)
            is_old = stored and stamp_milliseconds(stored[STAMP]) / 1e3 < now - HORIZON_SECONDS
            if is_old and key not in self.links.only_noted:
                self.forget_removal(key)
            yield None

    def forget_removal(self, key: bytes) -> None:
        """Drop the entries of a key that has no value."""
        held = self.before_write(key, needs_record=True) or Record()
        note = held.note if held.note in self.links.notes else 0
        self._last_write = self._store_record(key, (), note)[INDEX]
        self._changed()


def _next_version(old: LogEntry | None) -> int:
    """Return the next version of a key. A key that waits for an arbiter goes on waiting."""
    version = version_of(old)
    return version + (version != IN_RESOLUTION)


def _has_new_loser(held: Entries, kept: Entries) -> bool:
    """Whether a merge leaves a loser whose value the key did not have before."""
    losers = rules.ranked(kept)[1:] if len(kept) > 1 else ()
    return any(all(loser.value != one.value for one in held) for loser in losers)


def _size_of(entries: Entries) -> int:
    """Return about how many bytes some entries take in a page."""
    items = sum(1 + len(one.cuts) + len(one.renews or ()) for one in entries)
    return sum(len(one.value or b"") for one in entries) + _ITEM_BYTES * items


@dataclass(eq=False)
class Sites:
    """The linked databases of a node, while it is primary.

    :param random_bytes: gives so many random bytes.
    """

    _state: StateMachine
    _journal: Journal
    _random_bytes: Callable[[int], bytes]
    _sites: dict[Database, Site] = field(default_factory=dict)
    _began = 0
    _is_torn = False

    def new_id(self) -> str:
        """Draw an origin, or the id of a site or a family."""
        return self._random_bytes(8).hex()

    def lead(self) -> None:
        """This node has become primary, and has logged nothing in its epoch yet."""
        self._sites = {}
        self._began = self._journal.index
        # A log that has just begun without an epoch follows on snapshots alone, which are of no
        # single moment. Seen may claim writes that are missing, and a round would remove them
        # everywhere.
        oplog = self._journal.oplog
        self._is_torn = oplog.last == LogPosition(NO_EPOCH, oplog.base)

    def of(self, database: Database) -> Site | None:
        """Return the site of a database; None if it is not linked.

        :raise CommandError: if this is its first use in the epoch, and the node takes no writes.
        """
        site, links = self._sites.get(database), database.links
        if links is None or not links.family:
            return None
        return site if site is not None else self._resume(database, links)

    def _resume(self, database: Database, links: LinkState) -> Site | None:
        site = Site(database, self._state, self._journal, self.new_id())
        if self._is_torn:
            site.store(FAMILY_KEY, None)
            _log.warn(
                "the database {name} is no longer linked, because it was loaded from snapshots"
                " alone; to get the data of the other sites, link an empty database",
                name=database.name.decode(),
            )
            return None
        # The last origin may have written more than the log still has. Those writes must not count
        # as seen, so that they return from the other sites.
        for origin in [one for one in links.own.values() if one not in links.seen]:
            site.store(SEEN_PREFIX + origin.encode(), b"%d" % self._began)
        self._sites[database] = site
        return site

    def join(self, database: Database, family: str, site_id: str) -> Site:
        """Make a plain database a linked one. Its keys must be sorted.

        :raise CommandError: if the node takes no writes.
        """
        has_data = not is_empty(database)
        self._state.change(database, SET, FAMILY_KEY, family.encode() + OPEN * (not has_data))
        site = self._sites[database] = Site(database, self._state, self._journal, self.new_id())
        site.store(SITE_KEY, site_id.encode())
        if has_data:
            site.claim(0)
        return site

    def is_current(self, site: Site) -> bool:
        """Whether this node still leads the epoch of a site, and its database is still linked."""
        return self._sites.get(site.database) is site and self._journal.not_primary is None

    def forget(self, number: int) -> None:
        """The database with an id was dropped or replaced, or is no longer linked.

        Its rounds must stop at once. The memory of a dropped database is freed, and a round that
        went on would tell the other sites that its keys were removed.
        """
        self._sites = {one: site for one, site in self._sites.items() if one.number != number}
