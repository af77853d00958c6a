"""What the client knows about each kind of write. A test compares it with the node's table."""

from __future__ import annotations

from typing import Final, NamedTuple


class ClientWriteKind(NamedTuple):
    """One kind of write.

    :ivar argument: the field from which the node computes the new value; None for a kind that
        stores no value, and so takes no lifetime either.
    :ivar replaces: whether the write ignores the old value, and by default clears the key's
        lifetime.
    """

    argument: str | None
    replaces: bool


WRITE_KINDS: Final = {
    "set": ClientWriteKind("value", replaces=True),
    "merge": ClientWriteKind("value", replaces=False),
    "increment": ClientWriteKind("by", replaces=False),
    "remove": ClientWriteKind(None, replaces=True),
    "check": ClientWriteKind(None, replaces=False),
}
