"""The state of one session: its rights, its selected database, and its input and output.

A command adds its reply to ``out``. When the batch is in the log, ``out`` is joined and sent, or it
waits: in ``held`` until the operations it depends on are visible, or in ``ready`` for a turn in
which less is sent. A command that cannot run yet waits in ``backlog``, and the transport stops
reading.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, TypeAlias

from nuntwist.access.permissions import Permissions
from nuntwist.database.database import ALL_USERS, SERVER_PREFIXES

if TYPE_CHECKING:
    from twisted.internet.interfaces import IDelayedCall

    from nuntwist.database.database import Database
    from nuntwist.dialects.classic.parser import Concern
    from nuntwist.dialects.classic.replies import Encoding


class Event(bytes):
    """A message that answers no command.

    :ivar needed: the index of the operation that it tells of; 0 if it depends on none.
    """

    needed: int


Held: TypeAlias = tuple[int, bytes, int, list[Event]]
"""Output of one batch that waits: the index that must be visible first, the bytes, how many
commands they answer, and the events among them that are sent even if those answers are lost. It
is a plain tuple, because with the durability ``disk`` every answer is one."""


SIGNED_OUT: Final = b"signed out"
REPLACED: Final = b"the database was replaced"
DROPPED: Final = b"the database was dropped"
FULL_SYNC: Final = b"the node got a full sync: connect and watch again"
SILENT: Final = b"silent for too long"
"""Reasons why the node closes a connection, other than its own stop."""


class Connection(Protocol):
    """The transport of a session."""

    def write(self, data: bytes) -> None:
        """Send bytes, or buffer them."""

    def pause_reading(self) -> None:
        """Stop reading from the connection."""

    def resume_reading(self) -> None:
        """Read from the connection again."""

    def end(self) -> None:
        """Send what is buffered, then close."""

    def abort(self, reason: str) -> None:
        """Close at once; what is buffered is lost."""


def takes_nothing(data: bytes) -> int:
    """The value of ``Session.send`` if bytes may not bypass the transport's own buffer."""
    return 0


class _Gone:
    """The connection of a session that has no transport any more."""

    def write(self, data: bytes) -> None:
        """Do nothing."""

    pause_reading = resume_reading = end = lambda self: None

    def abort(self, reason: str) -> None:
        """Do nothing."""


GONE = _Gone()


@dataclass(slots=True)
class ForwardedCommands:
    """The commands of a session that were forwarded to the primary.

    :ivar count: how many are not answered.
    :ivar size: their bytes.
    :ivar alone: whether it is one exclusive command.
    """

    count: int = 0
    size: int = 0
    alone: bool = False


class Page(NamedTuple):
    """Names of a session of the JSON dialect.

    :ivar name: the public name of the session, which is a hash of its secret name; empty for none.
    :ivar node: the address of the node that it is connected to.
    """

    name: bytes
    node: bytes

    @property
    def owner(self) -> bytes:
        """The owner of its ephemeral keys."""
        return self.name + b"@" + self.node


@dataclass(frozen=True, slots=True)
class Audience:
    """What a session of the JSON dialect may read. Watchers with equal ones share their messages.

    :ivar wrap: puts a message into a frame or line of the transport.
    :ivar scope: names the database and the rights.
    :ivar permissions: None if all plain keys may be read.
    """

    wrap: Callable[[bytes], bytes]
    scope: bytes = b""
    admin: bool = False
    permissions: Permissions | None = field(default=None, compare=False)

    def sees(self, key: bytes, is_named: bool) -> bool:
        """Whether a key may be read.

        :param is_named: whether the client has asked for this key. One that a pattern finds needs
            the right to be listed, too.
        """
        if key[:2] == b"$$":
            return self.admin and not key.startswith(SERVER_PREFIXES)
        listed = self.permissions
        return listed is None or (listed.allow(b"r", key) and (is_named or listed.lists(key)))

    def reaches(self, pattern: bytes) -> bool:
        """Whether a key may be read, or any key of a pattern."""
        listed, prefix = self.permissions, pattern[:-1]
        if listed is None or pattern[:2] == b"$$" or not pattern.endswith(b"*"):
            return self.sees(pattern, True)
        return listed.reaches(b"r", prefix) and (listed.lists_all or listed.reaches(b"l", prefix))


class SignedToken:
    """A valid signed token, by which a session has access to a database.

    :ivar rights: its own permission list, as text; None if the permissions of the user apply.
    :ivar permissions: the same, parsed.
    :ivar told_at: when ``token-expiring`` is due, in seconds since 1970; None if it was sent.
    """

    __slots__ = ("expires", "permissions", "rights", "timer", "told_at")

    def __init__(self, rights: bytes | None, expires: float = math.inf) -> None:
        self.rights = rights
        self.permissions = None if rights is None else Permissions(rights)
        self.expires = expires
        self.told_at: float | None = None
        self.timer: IDelayedCall | None = None


@dataclass(slots=True, weakref_slot=True, eq=False, repr=False)
class Session:
    """The state of one session.

    :param connection: its transport.
    :param encoding: how replies and events are encoded for that transport.
    :param peer: the address of the client, for logs.

    :ivar write: gives bytes to the transport, which sends or buffers them.
    :ivar send: offers bytes to the socket and returns how many it took; the rest goes to ``write``.
        It may raise OSError, which means none.
    :ivar database: the selected database.
    :ivar user: the user it was selected as; None with the database's own token.
    :ivar admin: whether ``auth`` has succeeded.
    :ivar page: the names of a session of the JSON dialect; None for a classic one.
    :ivar audience: what such a session may read; it changes only while nothing is watched.
    :ivar has_left: whether its client has closed the connection in order.
    :ivar watching: the watched keys, by database.
    :ivar watched_as: the user as which it watches keys, by database; None with the database's own
        token.
    :ivar watched_bytes: the memory that its subscriptions take.
    :ivar tokens: its signed tokens, by database.
    :ivar out: encoded replies and events of the current batch.
    :ivar needed: the index that must be visible before ``out`` is sent.
    :ivar held: output of earlier batches that waits until its operations are visible.
    :ivar ready: output that is sent in a later turn.
    :ivar answers: how many commands ``out`` answers.
    :ivar stalled: so much is held that nothing is read until all of it is sent.
    :ivar backlog: commands that wait, as (lines, next, plain).
    :ivar waiting: a command waits for a hash, a disk, a slice of a long listing or the primary.
    :ivar forwards: commands that were sent to the primary; None if there are none.
    :ivar streaming: a long answer is being sent; nothing else may be written meanwhile.
    :ivar paused: the buffer of the transport is full.
    :ivar concern: its own write concern; None for that of the node.
    :ivar linearizable: whether its reads are linearizable.
    :ivar has_concern: whether one of these two is set; it does not use the fast path then.
    :ivar direct: output may be written at once: it is neither paused nor streaming, and nothing is
        held or ready.
    :ivar dirty: the current batch sends it something.
    :ivar queued: a later turn will run its backlog.
    :ivar room: bytes of replies that it may still produce in this run.
    :ivar unsent: bytes that wait for it, held or in a full transport.
    :ivar revoked: it has lost the right to be connected.
    :ivar ending: it sends no more commands; it is closed when everything is answered.
    :ivar close_reason: why the node closes it, for transports that can tell; None if the node stops
        or the client has closed.
    """

    connection: Connection
    encoding: Encoding
    peer: str
    write: Callable[[bytes], None] = field(init=False)
    send: Callable[[bytes], int] = takes_nothing
    database: Database | None = None
    user: bytes | None = None
    admin: bool = False
    page: Page | None = None
    audience: Audience | None = None
    has_left: bool = False
    watching: dict[Database, set[bytes]] = field(default_factory=dict)
    watched_as: dict[Database, bytes | None] = field(default_factory=dict)
    tokens: dict[Database, SignedToken] = field(default_factory=dict)
    watch_count: int = 0
    watched_bytes: int = 0
    out: list[bytes] = field(default_factory=list)
    needed: int = 0
    held: deque[Held] = field(default_factory=deque)
    ready: list[bytes] = field(default_factory=list)
    answers: int = 0
    backlog: deque[tuple[list[bytes], int, bool]] = field(default_factory=deque)
    waiting: bool = False
    forwards: ForwardedCommands | None = None
    streaming: bool = False
    paused: bool = False
    direct: bool = True
    dirty: bool = False
    queued: bool = False
    closed: bool = False
    ending: bool = False
    revoked: bool = False
    close_reason: bytes | None = None
    room: int = 0
    unsent: int = 0
    stalled: bool = False
    concern: Concern | None = None
    linearizable: bool = False
    has_concern: bool = False

    def __post_init__(self) -> None:
        self.write = self.connection.write

    def detach(self) -> None:
        """Drop the references to the transport, so that no reference cycle is left."""
        self.connection = GONE
        self.write = GONE.write
        self.send = takes_nothing

    def may(self, letter: bytes, key: bytes) -> bool:
        """Whether it has a permission for a plain key of the selected database.

        :param letter: of the permission.
        """
        if self.admin or self.database is None:
            return self.admin
        listed = self.permissions
        if listed is None:
            return self.user is None
        return listed.allow(letter, key)

    @property
    def may_write(self) -> bool:
        """Whether it may change any key of the selected database."""
        listed = self.permissions
        if listed is None:
            return self.unrestricted()
        return any(map(listed.names, (b"w", b"i", b"x")))

    @property
    def may_arbitrate(self) -> bool:
        """Whether it may decide conflicts of any key of the selected database."""
        listed = self.permissions
        if listed is None:
            return self.admin or (self.database is not None and self.user is None)
        return listed.names(b"a")

    @property
    def rights(self) -> bytes | None:
        """The permission list in its signed token for the selected database, as text."""
        signed = None if self.database is None else self.tokens.get(self.database)
        return None if signed is None else signed.rights

    @property
    def permissions(self) -> Permissions | None:
        """The permission list for plain keys; None if there is none, or if the session is an
        admin's."""
        if self.admin or self.database is None:
            return None
        return self.permissions_in(self.database, self.user)

    def permissions_in(self, database: Database, user: bytes | None) -> Permissions | None:
        """The permission list in its signed token for a database, or else that of a user."""
        signed = self.tokens.get(database)
        return (signed and signed.permissions) or database.permissions.get(user or ALL_USERS)

    def drop_token(self, database: Database) -> None:
        """End the access that it has to a database by a signed token, if any."""
        signed = self.tokens.pop(database, None)
        if signed is not None and signed.timer is not None:
            signed.timer.cancel()

    def set_concerns(self, concern: Concern | None, linearizable: bool) -> None:
        """Set the write concern and the read concern of this session."""
        self.concern, self.linearizable = concern, linearizable
        self.has_concern = linearizable or concern is not None

    def unrestricted(self) -> bool:
        """Whether it may do everything with every plain key of the selected database."""
        if self.database is None:
            return False
        return self.admin or (self.user is None and ALL_USERS not in self.database.permissions)
