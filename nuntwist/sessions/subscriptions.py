"""Subscriptions: watching keys and patterns, and turning an operation into events.

A pattern is a prefix and ``*``. It is kept as a watched key of that name. A change of a key looks
up one name for each length that a pattern has, so thousands of patterns cost no more than a few.

An event is encoded once for all watchers with the same encoding. For each of them it is then one
append to the output of the current batch.

The memory that the subscriptions of all sessions take together is limited. The number of keys that
a session may watch is limited, too, but a key can be thousands of bytes long, and keys that do not
exist can be watched. Without a common limit, a few readers of a public page could fill the memory.
Above the limit the sessions with the largest subscriptions are closed, one after the other. A
session with a usual number is never closed; its next subscription is refused if no larger one is
left.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, Protocol, TypeAlias

from twisted.logger import Logger

from nuntwist.counters import Counters
from nuntwist.database.database import ALL_USERS, Database, is_secret
from nuntwist.errors import CommandError
from nuntwist.language.replies import HIDDEN
from nuntwist.sessions.session import Audience, Client, Event
from nuntwist.values import INDEX, KEY, VALUE, VERSION, Op

AT_ONCE: Final = 1_000
"""Subscriptions that are ended in one step; 100,000 of them take 200 ms."""
EACH: Final = 300
"""Bytes of a subscription beside its key (measured, rounded down)."""
USUAL: Final = 256 << 10
"""A session whose subscriptions take no more bytes is not closed."""


def subscribe(client: Client, database: Database, key: bytes, limit: int) -> None:
    """Watch a key; a second time changes nothing.

    :raise CommandError: the session watches as many keys as it may.
    """
    keys = client.watching.get(database, set())
    if key in keys:
        return
    if client.watch_count >= limit:
        raise CommandError(b"too many watches: the limit is %d" % limit)
    client.watching.setdefault(database, keys).add(key)
    client.watched_as[database] = client.user
    client.watch_count += 1
    if key not in database.watchers:
        database.watchers[key] = {}
        if key.endswith(b"*"):
            lengths = database.pattern_lengths
            lengths[len(key)] = lengths.get(len(key), 0) + 1
    database.watchers[key].setdefault(client.audience or client.encoding, {})[client] = None
    if client.subscription_memory is not None:
        client.subscription_memory.add(client, key)


def unsubscribe(client: Client, database: Database, key: bytes) -> None:
    """End a subscription, if there is one."""
    keys = client.watching.get(database)
    if keys is None or key not in keys:
        return
    keys.remove(key)
    client.watch_count -= 1
    if client.subscription_memory is not None:
        client.subscription_memory.take(client, key)
    if not keys:
        del client.watching[database]
        del client.watched_as[database]
        signed = None if client.database is database else client.tokens.pop(database, None)
        if signed is not None:
            signed.stop()
    encodings = database.watchers[key]
    group = client.audience or client.encoding
    clients = encodings[group]
    del clients[client]
    if not clients:
        del encodings[group]
    if not encodings:
        del database.watchers[key]
        if key.endswith(b"*"):
            database.pattern_lengths[len(key)] -= 1
            if not database.pattern_lengths[len(key)]:
                del database.pattern_lengths[len(key)]


def watches_as(client: Client, database: Database) -> bytes | None:
    """The user as which a session watches keys of a database; None with the database's own
    token."""
    return client.watched_as.get(database)


def unsubscribe_all(client: Client, database: Database) -> None:
    """End all subscriptions of a session to one database."""
    for _ in unsubscribe_in_steps(client, database):
        pass


def unsubscribe_in_steps(client: Client, database: Database) -> Iterator[None]:
    """The same, ``AT_ONCE`` a step."""
    keys = tuple(client.watching.get(database, ()))
    for at in range(0, len(keys), AT_ONCE):
        for key in keys[at : at + AT_ONCE]:
            unsubscribe(client, database, key)
        yield None


class Changes(Protocol):
    """Tells the sessions of the JSON dialect; see :mod:`nuntwist.jsonrpc.changes`.

    :ivar noted: changes that were not told yet.
    """

    noted: list[tuple[Audience, dict[Client, None], Op]]

    def before_answer(self, client: Client) -> None:
        """Send a watcher the changes of the request that is about to be answered."""

    def flush(self) -> None:
        """Tell all sessions what has changed."""

    def publish(self, database: Database, op: Op) -> None:
        """A message was published."""


Watchers: TypeAlias = dict[Any, dict[Client, None]]
"""The watchers of a key or pattern, by the encoding of their events or by their audience."""


def watchers_of(database: Database, key: bytes) -> list[Watchers]:
    """The watchers of a key: its own, and those of each pattern that matches it.

    A pattern matches keys that begin with ``$`` or ``$$`` only if it begins so, too.
    """
    watchers = database.watchers
    own = watchers.get(key)
    found = [] if own is None else [own]
    if database.pattern_lengths:
        least = 1 + len(key[:2]) - len(key[:2].lstrip(b"$"))
        lengths, possible = database.pattern_lengths, range(least, len(key) + 2)
        for length in lengths if len(lengths) < len(possible) else possible:
            if length in lengths and length in possible:
                matching = watchers.get(key[: length - 1] + b"*")
                if matching is not None and matching is not own:
                    found.append(matching)
    return found


def may_read(client: Client, database: Database, key: bytes) -> bool:
    """Whether a classic watcher of a pattern may be told of a key: read it, and list it."""
    if client.admin or key.startswith(b"$$"):
        return client.admin
    user = watches_as(client, database)
    listed = client.own_list(database) or database.permissions.get(user or ALL_USERS)
    return user is None if listed is None else listed.allow(b"r", key) and listed.lists(key)


def notify(
    database: Database,
    op: Op,
    dirty: list[Client],
    visible: int,
    in_set: bool,
    changes: Changes,
) -> None:
    """Notify the watchers of a key of an operation on it.

    :param dirty: the sessions that the current batch sends something to; watchers are added.
    :param visible: the last index that clients may know of.
    :param in_set: whether to keep events apart from the answers beside them until both are visible,
        because the answers become errors if this node is primary no longer.
    :param changes: tells the watchers of the JSON dialect.
    """
    found = watchers_of(database, op[KEY])
    if not found:
        return
    is_checked = bool(database.pattern_lengths)
    told: set[Client] = set()
    key, value, index = op[KEY], op[VALUE], op[INDEX]
    if value is not None and is_secret(key):
        value = HIDDEN
    own = database.watchers.get(key)
    for named, encoding, clients in [(one is own, *item) for one in found for item in one.items()]:
        if type(encoding) is Audience:
            if encoding.sees(key, named):
                changes.noted.append((encoding, clients, op))
            continue
        if is_checked:
            # A session may watch a key by several patterns, some of whose keys it may not read.
            if not named:
                clients = {c: None for c in clients if c not in told and may_read(c, database, key)}
            told.update(clients)
        if value is None:
            event = encoding.removed(key)
        else:
            event = encoding.changed(key, value, op[VERSION])
        kept = Event(0 if index <= visible else index, event) if in_set else None
        for client in clients:
            client.out.append(event)
            if kept is not None:
                client.events.append(kept)
            if index > client.needed:
                client.needed = index
            if not client.dirty:
                client.dirty = True
                dirty.append(client)


class SubscriptionMemory:
    """The memory of all subscriptions of a node.

    :param limit: bytes.
    :param counters: of the node.
    :ivar total: bytes of all subscriptions.
    :ivar count: how many subscriptions there are; ``watchers`` is how many sessions have some.
    """

    _log = Logger()

    def __init__(self, limit: int, counters: Counters) -> None:
        self._limit = limit
        self._counters = counters
        self._large: dict[Client, None] = {}
        self.total = self.count = self.watchers = 0

    def add(self, client: Client, key: bytes) -> None:
        """A session watches one more key."""
        self.count += 1
        self.watchers += client.watch_count == 1
        self.charge(client, EACH + len(key))

    def take(self, client: Client, key: bytes) -> None:
        """A session has stopped watching a key."""
        self.count -= 1
        self.watchers -= not client.watch_count
        self.charge(client, -EACH - len(key))

    def charge(self, client: Client, size: int) -> None:
        """The subscriptions of a session take so many bytes more, or fewer."""
        self.total += size
        client.watched_bytes += size
        if client.watched_bytes > USUAL:
            self._large[client] = None
        else:
            self._large.pop(client, None)

    def make_room(self) -> bool:
        """Close the sessions with the largest subscriptions while the total is above the limit.

        :return: whether there is room now.
        """
        if self.total <= self._limit:
            return True
        left = self.total
        for client in sorted(self._large, key=lambda one: one.watched_bytes, reverse=True):
            # The keys that were collected for it are released when its connection has ended.
            left -= client.watched_bytes
            if not client.revoked:
                self._close(client)
            if left <= self._limit:
                return True
        return False

    def _close(self, client: Client) -> None:
        self._log.warn(
            "closed {peer}: its {count} watches take {size} bytes, and all together may take"
            " {limit}; see what it watches, or raise NUN_MAX_CONNECTIONS",
            peer=client.peer,
            count=client.watch_count,
            size=client.watched_bytes,
            limit=self._limit,
        )
        self._counters.watches_closed += 1
        client.revoked = True
        client.backlog.clear()
        for database in tuple(client.watching):
            unsubscribe_all(client, database)
        client.connection.abort("watches")
