"""The durable state of a database that is linked with other sites. :mod:`nuntwist.features.links`
uses this state, and defines the terms.

The state is stored in hidden keys, which are logged and snapshotted like any other key. This module
parses those keys, and maintains indexes over them so that no lookup needs a scan.

========================== ===================================================================
``$$link_family``          the id that all linked copies share, then `` open`` if it may change
``$$link_site``            the id of this site
``$$link_own_REPLICA_ID``  the first log index that this site wrote under that replica id
``$$link_seen_REPLICA_ID`` one element of the version vector
``$$link_note_NUMBER``     a version vector to which the records of many keys may refer
``$$link_peer_SITE``       the position up to which the log of another site was merged
``$$link_dial_URLS``       an outgoing link: the user name and the encrypted token
``$$link_lag_LINK``        the time since which a link has lagged, in milliseconds since 1970
``$$link_ids_KEY``         the *record* of a key: its :class:`RecordKind`, then its CRDT entries
``$$link_due_KEY``         when a CRDT entry of a key expires, if not together with the key
========================== ===================================================================
"""

from bisect import bisect_right
from enum import Enum
from typing import Final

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

type VersionVector = dict[str, int]
"""For each replica id, the highest log index of its writes that a copy of the database contains."""


class RecordKind(bytes, Enum):
    """The first byte of a key's stored replication record. It lets the record be classified without
    decoding the rest."""

    VALUE = b"v"
    CONFLICT = b"c"
    """The key has concurrent values from several linked replica sets. Clients see one of them."""
    TOMBSTONE = b"r"
    """The key was removed, but its record is kept because it was a counter, or because the access
    rules test whether it exists."""
    CONTEXT_ONLY = b"n"
    """The key has no value. Its record only refers to a version vector that applies to this key
    alone."""


class LinkState:
    """The hidden link keys of one database, parsed.

    :ivar size: the number of these keys.
    :ivar lineage_id: the random id that all linked copies of the database share; empty while the
        hidden keys are being removed after unlinking.
    :ivar is_open: whether the database can still adopt the lineage id of another site.
    :ivar own: the replica ids of this site, by their first log index.
    :ivar vector: the version vector, without the replica id that this site currently writes under.
    :ivar contexts: the version vectors of single keys, by their number.
    :ivar peers: the unparsed ``$$link_peer_`` values, by site id.
    :ivar dials: the unparsed ``$$link_dial_`` values, by URLs.
    :ivar lags: for each link name, when its lag began, in seconds since 1970.
    :ivar conflicts: the keys that have concurrent values.
    :ivar valueless: the keys that have a record and no value.
    :ivar context_only: the valueless keys whose record has no entries.
    :ivar due: (deadline in milliseconds since 1970, key) for each key with an expiring entry.
    """

    def __init__(self) -> None:
        self.size = 0
        self.lineage_id = ""
        self.site = ""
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
        """Return the replica id that this replica set was using when it wrote the entry at a log
        index."""
        return self.own[self._firsts[bisect_right(self._firsts, index) - 1]]

    def update(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Apply the change of a hidden key. None means that the key does not exist."""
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
