"""get, get-safe, keys, watch, unwatch, unwatch-all."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from nuntwist.access.permissions import matching
from nuntwist.database.database import is_secret, shown
from nuntwist.database.listing import Listing
from nuntwist.dialects.classic.parser import shorten
from nuntwist.dialects.classic.replies import EMPTY, HIDDEN, OK, Reply
from nuntwist.engine.dispatch import Outcome
from nuntwist.engine.pipeline import Pipeline
from nuntwist.errors import CommandError
from nuntwist.operations.common import (
    depends_on_all,
    listing,
    read_entry,
    refuse_long_key,
    selected,
)
from nuntwist.sessions import subscriptions
from nuntwist.sessions.session import Session
from nuntwist.values import VALUE, VERSION

_VERSION_OF_NOTHING = 1
TOO_MANY = b"too many watches of all connections together: they may take %d bytes"


@dataclass(eq=False)
class Reading:
    """The commands that read and watch keys.

    :param wall: wall time in seconds since 1970.
    """

    pipeline: Pipeline
    wall: Callable[[], float]

    def get(self, client: Session, key: bytes) -> Reply:
        """Read a key."""
        entry = read_entry(client, key, self.wall())
        value = None if entry is None else entry[VALUE]
        return Reply((b"value %b\n" % _shown(key, value),))

    def get_safe(self, client: Session, key: bytes) -> Reply:
        """Read a key and its version."""
        entry = read_entry(client, key, self.wall())
        value = None if entry is None else entry[VALUE]
        version = _VERSION_OF_NOTHING if entry is None or value is None else entry[VERSION]
        return Reply((b"value-version %d %b\n" % (version, _shown(key, value)),))

    def keys(self, client: Session, pattern: bytes) -> Outcome:
        """List keys, sorted; a large database in slices."""
        database = selected(client)
        permissions = client.permissions
        listed = None if permissions is None or permissions.lists_all else permissions.lists
        if database.key_count() > self.pipeline.limits.keys_at_once:
            return Listing(database, pattern, client.admin, listed)
        found = shown(database, database.visible_keys(client.admin))
        chosen = matching(pattern, found)
        chosen = sorted(chosen if listed is None else filter(listed, chosen))
        depends_on_all(client, database)
        return listing(b"keys", chosen)

    def watch(self, client: Session, key: bytes) -> Reply:
        """Send this session each change of a key from now on."""
        _refuse_other_pattern(b"watch", key)
        refuse_long_key(self.pipeline, selected(client), key)
        if client.revoked:
            # The session was closed for the memory of its subscriptions.
            raise CommandError(TOO_MANY % self.pipeline.limits.watch_total)
        self.pipeline.subscriptions.subscribe(client, selected(client), key)
        if not self.pipeline.subscriptions.make_room():
            self.pipeline.subscriptions.unsubscribe(client, selected(client), key)
            raise CommandError(TOO_MANY % self.pipeline.limits.watch_total)
        return OK

    def unwatch(self, client: Session, key: bytes) -> Reply:
        """End a subscription."""
        _refuse_other_pattern(b"unwatch", key)
        self.pipeline.subscriptions.unsubscribe(client, selected(client), key)
        return OK

    def unwatch_all(self, client: Session) -> Outcome:
        """End all subscriptions of this session to the selected database; many of them in steps."""
        database = selected(client)
        if len(client.watching.get(database, ())) > subscriptions.AT_ONCE:
            ended = self.pipeline.streams.work(
                self.pipeline.subscriptions.unsubscribe_in_steps(client, database)
            )
            return ended.addCallback(lambda _: OK)
        self.pipeline.subscriptions.unsubscribe_all(client, database)
        return OK


def _shown(key: bytes, value: bytes | None) -> bytes:
    if value is None:
        return EMPTY
    return HIDDEN if is_secret(key) else value


def _refuse_other_pattern(word: bytes, key: bytes) -> None:
    """Refuse a pattern other than ``x*``. It would be taken as the name of one key, and the client
    would wait for events that never come.

    :raise CommandError: the key has a ``*`` before its end.
    """
    if b"*" in key[:-1]:
        raise CommandError(word + b" takes a key, or a pattern such as card*: " + shorten(key))
