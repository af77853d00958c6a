"""Keys that are removed automatically: after a TTL, or when the session that wrote them ends.

The lifetime of KEY is stored in a separate key, ``$$lifetime_KEY``, which is replicated and saved
like any other. It identifies the entry to which it applies by the classic version, because backups
preserve versions. Overwriting KEY changes the version and so makes the key permanent, without a
plain ``set`` having to know about lifetimes. Versions restart after a removal, so removing KEY must
also remove its lifetime.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from nuntwist.base.log_entry import KEY, VERSION, LogEntry

_STORED: Final = re.compile(rb"([0-9]{1,19}) ([0-9]{1,19}) (.*)")


class StoredLifetime(NamedTuple):
    """When an entry is removed automatically.

    :ivar version: the classic version of the entry to which this lifetime applies.
    :ivar expires: wall time in milliseconds since 1970; 0 for never.
    :ivar owner: for an ephemeral key, the session that owns it; otherwise empty.
    """

    version: int
    expires: int
    owner: bytes

    @property
    def node(self) -> bytes:
        """The address of the owner's node; empty if there is no owner."""
        return self.owner.partition(b"@")[2]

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

    :ivar by_key: the lifetime of each key. It may be outdated; :meth:`of` checks the version.
    :ivar by_owner: the ephemeral keys of each owner.
    :ivar by_node: the owners of ephemeral keys, by the address of their node.
    """

    __slots__ = ("by_key", "by_node", "by_owner")

    def __init__(self) -> None:
        self.by_key: dict[bytes, StoredLifetime] = {}
        self.by_owner: dict[bytes, dict[bytes, None]] = {}
        self.by_node: dict[bytes, dict[bytes, None]] = {}

    def of(self, entry: LogEntry | None) -> StoredLifetime | None:
        """The lifetime of an entry; None if it is permanent."""
        found = None if entry is None else self.by_key.get(entry[KEY])
        return found if found and entry and found.version == entry[VERSION] else None

    def update(self, key: bytes, value: bytes | None) -> StoredLifetime | None:
        """Index a key's stored lifetime (None removes it), and return the parsed lifetime."""
        old = self.by_key.pop(key, None)
        if old is not None and old.owner:
            keys = self.by_owner[old.owner]
            del keys[key]
            if not keys:
                del self.by_owner[old.owner]
                owners = self.by_node[old.node]
                del owners[old.owner]
                if not owners:
                    del self.by_node[old.node]
        new = StoredLifetime.decode(value)
        if new is None:
            return None
        self.by_key[key] = new
        if new.owner:
            self.by_owner.setdefault(new.owner, {})[key] = None
            self.by_node.setdefault(new.node, {})[new.owner] = None
        return new
