"""The arguments of operations that take more than keys, texts and numbers."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple, TypeAlias

from msgspec import Raw, Struct

from nuntwist.database.versions import ANY_VERSION

MOST_WRITES: Final = 1_000
"""Writes of one transaction."""
TIMEOUT_MS: Final = 5000
"""The default timeout of a write concern."""

Source: TypeAlias = Literal["classic", "json", "arbiter", "node"]
"""Where a write comes from; :mod:`nuntwist.operations.writes.conventions` says what follows from
it."""


class Write(Struct, array_like=True, tag=True, gc=False):
    """One change of one key.

    :ivar kind: the name of a row of :mod:`nuntwist.operations.writes.write_kinds`, such as ``set``.
    :ivar value: as its source writes values: JSON text from ``json``, else the text to store.
    :ivar by: what ``increment`` adds.
    :ivar if_version: the version that the key must have, as the JSON dialect shows it.
    :ivar if_exists: whether the key must have a value, or must not.
    :ivar ttl_ms: after how many milliseconds the key is removed.
    :ivar ephemeral: whether the key is removed when the session ends.
    :ivar keep_ttl: whether ``set`` leaves these two as they are.
    :ivar renew: whether ``set`` only restores an ephemeral key of its session after a reconnect.
    :ivar version: from ``classic``, the version that the command carries. From an arbiter or the
        node, the version to store.
    :ivar lifetime: the wall time in milliseconds at which the key ends, and its owner, for a write
        that is replayed with the lifetime that it had.
    """

    source: Source
    kind: str
    key: bytes
    value: bytes | None = None
    by: int = 1
    if_version: str | None = None
    if_exists: bool | None = None
    ttl_ms: int | None = None
    ephemeral: bool = False
    keep_ttl: bool = False
    renew: bool = False
    version: int = ANY_VERSION
    lifetime: tuple[int, bytes] | None = None


class Transaction(Struct, array_like=True, tag=True):
    """Writes that are done together or not at all."""

    writes: list[Write]


class Published(Struct, array_like=True, omit_defaults=True):
    """A message as the log has it.

    :ivar session: the public name of its sender.
    :ivar user: the id of its sender, if that is a visitor.
    """

    session: str
    value: Raw
    user: str = ""


class Numbering(Struct, array_like=True, gc=False):
    """The place of a write among those of its session.

    :ivar once: the number of this write, from 1.
    :ivar answered: the client has the answers to all writes up to this number.
    :ivar again: whether the write was sent before, so it may have been done.
    """

    once: int
    answered: int = 0
    again: bool = False


class Credentials(NamedTuple):
    """The arguments of a login to a database.

    :ivar user: empty for the token of the database, or for a signed token.
    :ivar session: a secret name, by which a client goes on after a reconnect; empty for none.
    :ivar may_be_new: whether an empty token makes a new anonymous user. Over REST it does not.
    """

    database: bytes
    token: bytes
    user: bytes = b""
    session: bytes = b""
    may_be_new: bool = True


class Question(NamedTuple):
    """What a visitor would like to do.

    :ivar user: its id; None for a caller without a user.
    :ivar action: one of the actions of the rules.
    :ivar key: a key, or a pattern to list.
    :ivar value: as JSON text; None to leave the value unchecked.
    """

    user: bytes | None
    roles: tuple[bytes, ...]
    action: str
    key: bytes
    value: bytes | None


class SessionFilter(NamedTuple):
    """Which sessions are listed.

    :ivar after: only those with a higher id.
    :ivar match: only those with this text in their user, their address or their database.
    :ivar backlog: only those for which output waits.
    """

    limit: int
    after: int
    match: str
    backlog: bool


class Concern(NamedTuple):
    """A write concern.

    :ivar majority: whether a majority of the members must have a write before it is answered;
        otherwise the primary is enough.
    :ivar milliseconds: the timeout; None for that of the node.
    """

    majority: bool
    milliseconds: int | None = None
