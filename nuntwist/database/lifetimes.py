"""Keys that end by themselves: after a time, or with the session that wrote them.

The end of KEY is a key of its own, ``$$lifetime_KEY``, which replicates and is saved like any
other. It names the entry that it is about by its classic version, which a backup keeps. So an
entry that replaces that one is permanent, and a plain ``set`` need not know of lifetimes. Versions
begin again after a removal, so that removes the lifetime, too.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from nuntwist.base.log_entry import KEY, VERSION, LogEntry

_STORED: Final = re.compile(rb"([0-9]{1,19}) ([0-9]{1,19}) (.*)")


class Lifetime(NamedTuple):
    """When an entry ends.

    :ivar version: of the entry.
    :ivar expires: wall time in milliseconds since 1970; 0 for never.
    :ivar owner: the session with which it ends; empty for none.
    """

    version: int
    expires: int
    owner: bytes

    def encode(self) -> bytes:
        """As it is stored."""
        return b"%d %d %b" % self

    @classmethod
    def decode(cls, value: bytes | None) -> Lifetime | None:
        """Parse a stored lifetime; None if the text is not one, as an import may bring any text."""
        stored = None if value is None else _STORED.fullmatch(value)
        return None if stored is None else cls(int(stored[1]), int(stored[2]), stored[3])


class Lifetimes:
    """The lifetimes in one database.

    :ivar by_key: each lifetime; its entry may have been replaced since.
    :ivar by_owner: the keys of each session.
    """

    __slots__ = ("by_key", "by_owner")

    def __init__(self) -> None:
        self.by_key: dict[bytes, Lifetime] = {}
        self.by_owner: dict[bytes, dict[bytes, None]] = {}

    def of(self, entry: LogEntry | None) -> Lifetime | None:
        """The lifetime of an entry; None if it is permanent."""
        found = None if entry is None else self.by_key.get(entry[KEY])
        return found if found and entry and found.version == entry[VERSION] else None

    def update(self, key: bytes, value: bytes | None) -> Lifetime | None:
        """The lifetime of a key was written or removed; gives the new one."""
        old = self.by_key.pop(key, None)
        if old is not None and old.owner:
            keys = self.by_owner[old.owner]
            del keys[key]
            if not keys:
                del self.by_owner[old.owner]
        new = Lifetime.decode(value)
        if new is None:
            return None
        self.by_key[key] = new
        if new.owner:
            self.by_owner.setdefault(new.owner, {})[key] = None
        return new
