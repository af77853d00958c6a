"""Users, their permissions, tokens, and the keys that signed tokens are checked with."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from twisted.internet.defer import Deferred

from nuntwist.access.secrets import ScryptSecrets
from nuntwist.access.signed_tokens import Keys, SigningKeys, keys_from
from nuntwist.database.catalogue import Catalogue
from nuntwist.database.database import (
    PERMISSION_PREFIX,
    RESERVED_NAMES,
    SIGNED,
    SIGNED_OUT_PREFIX,
    SIGNING_KEYS,
    TOKEN_KEY,
    USER_PREFIX,
    Database,
    visible,
)
from nuntwist.database.versions import ANY_VERSION, version_of
from nuntwist.dialects.classic.parser import shorten
from nuntwist.dialects.classic.replies import EMPTY, OK, Reply
from nuntwist.engine.dispatch import Outcome
from nuntwist.engine.pipeline import Pipeline
from nuntwist.errors import CommandError
from nuntwist.operations.common import (
    depends_on_all,
    listing,
    refuse_if_dropped,
    selected,
    with_hash,
)
from nuntwist.operations.writes import Writing
from nuntwist.sessions.session import Session
from nuntwist.values import REMOVE, SET, stamp_milliseconds

NO_SUCH_USER = b"no such user: "
NONE = b"none"
NOT_OPENED = b"the signing keys cannot be opened here: set them again"


@dataclass(eq=False)
class Users:
    """The commands that manage users, permissions, tokens and the keys of signed tokens.

    :param writing: writes secure keys.
    :param secrets: hashes tokens.
    """

    pipeline: Pipeline
    catalogue: Catalogue
    writing: Writing
    secrets: ScryptSecrets
    signing_keys: SigningKeys

    def create_user(self, client: Session, name: bytes, token: bytes) -> Outcome:
        """Create a user, or change the token of one."""
        return self.writing.write_key(
            client, selected(client), USER_PREFIX + name, token, ANY_VERSION
        )

    def set_permissions(self, client: Session, name: bytes, listed: bytes) -> Outcome:
        """Set the permissions of a user, or of all sessions with the database's token."""
        key = PERMISSION_PREFIX + name
        return self.writing.write_key(client, selected(client), key, listed, ANY_VERSION)

    def drop_user(self, client: Session, name: bytes) -> Reply:
        """Remove a user and its permissions, and close its sessions.

        With signed tokens, a user need not exist, nor be connected to this node.
        """
        database = selected(client)
        is_there = database.user_token(name) is not None
        if not is_there and (name in RESERVED_NAMES or database.value(SIGNING_KEYS) is None):
            raise CommandError(NO_SUCH_USER + shorten(name))
        for key in (USER_PREFIX + name, PERMISSION_PREFIX + name):
            if database.value(key) is not None:
                self.pipeline.change(database, REMOVE, key)
        if not is_there:
            self._sign_out(database, name)
        return OK

    def list_users(self, client: Session) -> Outcome:
        """List the users of the selected database; a large one is read a shard a turn."""
        database = selected(client)
        found: list[bytes] = []

        def steps() -> Iterator[None]:
            for shard in database.shards:
                found.extend(key for key in visible(shard, True) if key.startswith(USER_PREFIX))
                if database.key_count() > self.pipeline.limits.keys_at_once:
                    yield None

        def answer(_: object) -> Reply:
            depends_on_all(client, database)
            return listing(b"users-list", (key.removeprefix(USER_PREFIX) for key in sorted(found)))

        return self.pipeline.streams.work(steps()).addCallback(answer)

    def get_permissions(self, client: Session, name: bytes) -> Reply:
        """The permissions of a user, or of all sessions with the database's token."""
        database = selected(client)
        listed = database.value(PERMISSION_PREFIX + name)
        depends_on_all(client, database)
        return Reply((b"permissions %b\n" % (EMPTY if listed is None else listed),))

    def set_token(
        self, client: Session, option: bytes, second: bytes, third: bytes
    ) -> Deferred[Reply]:
        """Change the token of a database or a user; existing sessions are kept or closed."""
        _refuse_option(b"set-token", option)
        user, token = (second, third) if third else (None, second)
        database = selected(client)
        key = TOKEN_KEY if user is None else USER_PREFIX + user
        self.writing.refuse_reserved_key(database, key)

        def change(stored: bytes) -> Reply:
            refuse_if_dropped(self.catalogue, database)
            if user is not None and database.user_token(user) is None:
                raise CommandError(NO_SUCH_USER + shorten(user))
            version = version_of(database.find(key)) + 1
            self.pipeline.change(database, SET, key, stored, version)
            if option == b"close":
                self._sign_out(database, user or b"")
            return OK

        return with_hash(self.secrets, self.pipeline, client, token, change)

    def set_signing_keys(self, client: Session, option: bytes, given: bytes) -> Outcome:
        """Change or remove the keys for signed tokens; sessions with such a token are kept or
        closed."""
        _refuse_option(b"set-signing-keys", option)
        database = selected(client)
        if database is self.catalogue.admin:
            raise CommandError(b"$admin takes no signed tokens")

        def change(kept: bytes | None) -> Reply:
            refuse_if_dropped(self.catalogue, database)
            if kept is not None:
                version = version_of(database.find(SIGNING_KEYS)) + 1
                self.pipeline.change(database, SET, SIGNING_KEYS, kept, version)
            elif database.value(SIGNING_KEYS) is not None:
                self.pipeline.change(database, REMOVE, SIGNING_KEYS)
            if option == b"close":
                self._sign_out(database, SIGNED)
            return OK

        if given == NONE:
            return change(None)
        return self.signing_keys.to_keep(keys_from(given)).addCallback(change)

    def get_signing_keys(self, client: Session) -> Outcome:
        """The algorithms and names of the keys."""
        database = selected(client)
        kept = database.value(SIGNING_KEYS)
        depends_on_all(client, database)
        if kept is None:
            return Reply((b"signing-keys \n",))

        def tell(keys: Keys | None) -> Reply:
            if keys is None:
                raise CommandError(NOT_OPENED)
            return listing(b"signing-keys", map(str.encode, keys.names()))

        return self.signing_keys.keys(kept, database.name).addCallback(tell)

    def _sign_out(self, database: Database, user: bytes) -> None:
        """Close the sessions of a user on all nodes; with an empty name, those with the database's
        own token."""
        key = SIGNED_OUT_PREFIX + user
        version = version_of(database.find(key)) + 1
        seconds = stamp_milliseconds(self.pipeline.journal.stamps.wall()) // 1000
        self.pipeline.change(database, SET, key, b"%d" % seconds, version)


def _refuse_option(word: bytes, option: bytes) -> None:
    if option not in (b"keep", b"close"):
        raise CommandError(b"%b takes keep or close: %b" % (word, shorten(option)))
