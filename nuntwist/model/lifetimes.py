"""Keys that are removed automatically: after a TTL, or when the session that wrote them ends.

The lifetime of KEY is stored in a separate key, ``$$lifetime_KEY``, which is replicated and saved
like any other. It identifies the entry to which it applies by the classic version, because backups
preserve versions. Overwriting KEY changes the version and so makes the key permanent, without a
plain ``set`` having to know about lifetimes. Versions restart after a removal, so removing KEY must
also remove its lifetime.
"""

import re
from collections import OrderedDict
from typing import Final, NamedTuple

from nuntwist.base.log_entry import EXPIRED, LogEntry

MAX_DISOWNED: Final = 4_096
"""How many disowned keys a database remembers. Only a client that was disconnected at the time
depends on this memory, because the others are told at once."""
_STORED: Final = re.compile(rb"([0-9]{1,19}) ([0-9]{1,19}) (.*)")


def client_of(owner: bytes) -> bytes:
    """Return the part of an owner id that stays the same when its client changes nodes."""
    return owner.partition(b"@")[0]


class StoredLifetime(NamedTuple):
    """When an entry is removed automatically.

    :ivar version: the classic version of the entry to which this lifetime applies.
    :ivar expires: wall time in milliseconds since 1970; 0 for never.
    :ivar owner: for an ephemeral key, the id of the session that owns it, which
        :mod:`nuntwist.core.operations.presence` describes; otherwise empty.
    """

    version: int
    expires: int
    owner: bytes

    @property
    def node(self) -> bytes:
        """The address of the owner's node; empty if there is no owner."""
        return self.owner.partition(b"@")[2]

    @property
    def name(self) -> bytes:
        """The name of the owner's session; empty if there is no owner."""
        return client_of(self.owner).partition(b".")[0]

    def encode(self) -> bytes:
        """Return the stored form, ``VERSION EXPIRES OWNER``."""
        return b"%d %d %b" % self

    @classmethod
    def decode(cls, value: bytes | None) -> StoredLifetime | None:
        """Parse a stored lifetime; None if it is malformed, which can happen after an import."""
        stored = None if value is None else _STORED.fullmatch(value)
        return None if stored is None else cls(int(stored[1]), int(stored[2]), stored[3])


class Lifetimes:
    """The lifetimes in one database.

    An ephemeral key is *disowned* when a write removes it, makes it permanent, or gives it to
    another session. Its client must not restore it then, unlike a key that has expired.

    :ivar by_key: the lifetime of each key. It may be outdated; :meth:`of` checks the version.
    :ivar by_owner: the ephemeral keys of each owner.
    :ivar by_node: the owners of ephemeral keys, by the address of their node.
    :ivar former_owner: the owner of the key that the last :meth:`update` has disowned; otherwise
        empty. It is meant for the listeners of that log entry.
    """

    __slots__ = ("_disowned", "by_key", "by_node", "by_owner", "former_owner")

    def __init__(self) -> None:
        # Hashes of a session name and a key, oldest first. A key itself could be long.
        self._disowned: OrderedDict[int, None] = OrderedDict()
        self.former_owner = b""
        self.by_key: dict[bytes, StoredLifetime] = {}
        self.by_owner: dict[bytes, dict[bytes, None]] = {}
        self.by_node: dict[bytes, dict[bytes, None]] = {}

    def of(self, entry: LogEntry | None) -> StoredLifetime | None:
        """The lifetime of an entry; None if it is permanent."""
        found = None if entry is None else self.by_key.get(entry.key)
        return found if found and entry and found.version == entry.version else None

    def was_disowned(self, name: bytes, key: bytes) -> bool:
        """Whether a key has recently been disowned from the session with this name."""
        return hash((name, key)) in self._disowned

    def update(self, key: bytes, value: bytes | None, entry: LogEntry | None) -> None:
        """Index a key's stored lifetime; None removes it.

        :param entry: the entry or tombstone of the key itself, which is written before its
            lifetime. Recovery keeps no tombstones, so it takes each removal for an expiry.
        """
        old = self.by_key.pop(key, None)
        new = StoredLifetime.decode(value)
        self.former_owner = b""
        if old is not None and old.owner:
            self._remove_from_owner(key, old)
            has_expired = entry is None or entry.version == EXPIRED
            if not has_expired and (new is None or new.name != old.name):
                self._disown(key, old)
        if new is None:
            return
        self.by_key[key] = new
        if new.owner:
            self._disowned.pop(hash((new.name, key)), None)
            self.by_owner.setdefault(new.owner, {})[key] = None
            self.by_node.setdefault(new.node, {})[new.owner] = None

    def _remove_from_owner(self, key: bytes, lifetime: StoredLifetime) -> None:
        keys = self.by_owner[lifetime.owner]
        del keys[key]
        if not keys:
            del self.by_owner[lifetime.owner]
            owners = self.by_node[lifetime.node]
            del owners[lifetime.owner]
            if not owners:
                del self.by_node[lifetime.node]

    def _disown(self, key: bytes, lifetime: StoredLifetime) -> None:
        self.former_owner = lifetime.owner
        self._disowned[hash((lifetime.name, key))] = None
        if len(self._disowned) > MAX_DISOWNED:
            self._disowned.popitem(last=False)
