"""What a linked database remembers. :mod:`nuntwist.links` explains the terms, and does the work.

All of it is in hidden keys, which replicate and are saved like any others. This module parses them,
and keeps the indexes that spare a scan:

====================== =====================================================================
``$$link_family``      the family, followed by `` open`` until data has crossed a link
``$$link_site``        the id of this site
``$$link_own_ORIGIN``  the first log index at which this site has written under that origin
``$$link_seen_ORIGIN`` the highest index that it has seen of an origin
``$$link_note_NUMBER`` a note, which the records of many keys may name
``$$link_peer_SITE``   another site, and the position in its log
``$$link_dial_URLS``   a link for which this site dials: the user, and the sealed token
``$$link_lag_LINK``    since when a link has been behind, in milliseconds since 1970
``$$link_ids_KEY``     the record of a key: one letter for its :class:`RecordKind`, then its entries
``$$link_due_KEY``     when an entry of a key expires, if that is not when its lifetime ends
====================== =====================================================================
"""

from __future__ import annotations

from bisect import bisect_right
from enum import Enum
from typing import Final, TypeAlias

from msgspec import json
from sortedcontainers import SortedDict, SortedSet

LINK_PREFIX: Final = b"$$link_"
LINEAGE_KEY: Final = LINK_PREFIX + b"family"
SITE_KEY: Final = LINK_PREFIX + b"site"
OWN_PREFIX: Final = LINK_PREFIX + b"own_"
VECTOR_PREFIX: Final = LINK_PREFIX + b"seen_"
CONTEXT_PREFIX: Final = LINK_PREFIX + b"note_"
PEER_PREFIX: Final = LINK_PREFIX + b"peer_"
DIAL_PREFIX: Final = LINK_PREFIX + b"dial_"
LAG_PREFIX: Final = LINK_PREFIX + b"lag_"
RECORD_PREFIX: Final = LINK_PREFIX + b"ids_"
DUE_PREFIX: Final = LINK_PREFIX + b"due_"
OPEN: Final = b" open"

VersionVector: TypeAlias = dict[str, int]
"""For each origin, the highest index of its writes that has been seen."""


class RecordKind(bytes, Enum):
    """What the record of a key holds."""

    VALUE = b"v"
    CONFLICT = b"c"
    """A value, and other values that have lost against it."""
    TOMBSTONE = b"r"
    """The removal of a counter, or of a key that the rules look up."""
    CONTEXT_ONLY = b"n"
    """Nothing but the number of a note."""


class LinkState:
    """The hidden keys of one database, parsed.

    :ivar size: how many of them there are.
    :ivar lineage_id: empty while the database forgets its links.
    :ivar is_open: whether the family may still be given up for another one.
    :ivar own: the origins of this site, by their first index.
    :ivar vector: lacks the origin under which this site is writing.
    :ivar peers: the stored text by site; so is ``dials``, by URLs.
    :ivar lags: by the name of a link, when its lag began, in seconds since 1970.
    :ivar conflicts: the keys that have losers.
    :ivar valueless: the keys that have a record and no value.
    :ivar context_only: those of them whose record holds no entries.
    :ivar due: the keys of which a part expires, each after its deadline in milliseconds since 1970.
    """

    def __init__(self) -> None:
        self.size = 0
        self.lineage_id = self.site = ""
        self.is_open = False
        self.own: SortedDict[int, str] = SortedDict()
        self.vector: VersionVector = {}
        self.contexts: dict[int, VersionVector] = {}
        self.peers: dict[str, bytes] = {}
        self.dials: dict[str, bytes] = {}
        self.lags: dict[str, float] = {}
        self.conflicts: SortedSet[bytes] = SortedSet()
        self.valueless: SortedSet[bytes] = SortedSet()
        self.context_only: set[bytes] = set()
        self.due: SortedSet[tuple[int, bytes]] = SortedSet()
        self._firsts: list[int] = []

    def replica_id_at(self, index: int) -> str:
        """Return the origin under which this site has made the write with a log index."""
        return self.own[self._firsts[bisect_right(self._firsts, index) - 1]]

    def update(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Take the change of a hidden key; None stands for no value."""
        self.size += (new is not None) - (old is not None)
        if key.startswith(RECORD_PREFIX):
            if (old or b"v")[:1] != (new or b"v")[:1]:
                self._index(key[len(RECORD_PREFIX) :], (new or b"v")[:1])
        elif key.startswith(DUE_PREFIX):
            if old is not None:
                self.due.discard((int(old), key[len(DUE_PREFIX) :]))
            if new is not None:
                self.due.add((int(new), key[len(DUE_PREFIX) :]))
        elif key == LINEAGE_KEY:
            self.is_open = (new or b"").endswith(OPEN)
            self.lineage_id = (new or b"").removesuffix(OPEN).decode()
        elif key == SITE_KEY:
            self.site = (new or b"").decode()
        elif old is not None or new is not None:
            kind, _, name = key.removeprefix(LINK_PREFIX).partition(b"_")
            self._update_table(LINK_PREFIX + kind + b"_", name.decode(), old, new)

    def _update_table(self, prefix: bytes, name: str, old: bytes | None, new: bytes | None) -> None:
        if prefix == OWN_PREFIX:
            if old is not None:
                del self.own[int(old)]
            if new is not None:
                self.own[int(new)] = name
            self._firsts = list(self.own)
        elif prefix == VECTOR_PREFIX:
            self.vector.pop(name, None)
            if new is not None:
                self.vector[name] = int(new)
        elif prefix == CONTEXT_PREFIX:
            self.contexts.pop(int(name), None)
            if new is not None:
                self.contexts[int(name)] = json.decode(new)
        elif prefix == LAG_PREFIX:
            self.lags.pop(name, None)
            if new is not None:
                self.lags[name] = int(new) / 1e3
        elif prefix in (PEER_PREFIX, DIAL_PREFIX):
            table = self.peers if prefix == PEER_PREFIX else self.dials
            table.pop(name, None)
            if new is not None:
                table[name] = new

    def _index(self, key: bytes, record_kind: bytes) -> None:
        for keys, belongs in (
            (self.conflicts, record_kind == RecordKind.CONFLICT),
            (self.valueless, record_kind in (RecordKind.TOMBSTONE, RecordKind.CONTEXT_ONLY)),
            (self.context_only, record_kind == RecordKind.CONTEXT_ONLY),
        ):
            (keys.add if belongs else keys.discard)(key)
