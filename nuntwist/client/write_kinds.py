"""What the client knows about each kind of write. A test compares it with the node's table."""

from typing import Final, NamedTuple


class ClientWriteKind(NamedTuple):
    """One kind of write.

    :ivar argument: the field from which the node computes the new value; None for a kind that
        stores no value, and so takes no lifetime either.
    :ivar replaces: whether the write ignores the old value, and by default clears the key's
        lifetime.
    :ivar is_patch: whether its value is a merge patch, which needs an existing key, and in which
        null removes a field.
    :ivar accumulates: whether the write adds to the old value, and so is not idempotent. With
        ``keep_ttl``, it does not restart a running TTL.
    :ivar shows_value: whether the response includes the new value.
    """

    argument: str | None
    replaces: bool = False
    is_patch: bool = False
    accumulates: bool = False
    shows_value: bool = False


WRITE_KINDS: Final = {
    "set": ClientWriteKind("value", replaces=True),
    "merge": ClientWriteKind("value", is_patch=True),
    "increment": ClientWriteKind("by", accumulates=True, shows_value=True),
    "remove": ClientWriteKind(None, replaces=True),
    "check": ClientWriteKind(None),
}
_NO_WRITE: Final = ClientWriteKind(None)


def write_kind_of(method: str) -> ClientWriteKind:
    """Return the kind of write of a method, or of an operation's ``op``. Any other request, such as
    a plugin's command, has a kind that stores no value."""
    return WRITE_KINDS.get(method, _NO_WRITE)
