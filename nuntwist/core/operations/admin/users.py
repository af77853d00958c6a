"""The admin operations on users, permissions, tokens, and the keys that verify signed tokens."""

from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred, succeed

from nuntwist.base.limits import Limits
from nuntwist.core.operations.common import Hashing, depends_on_all, refuse_if_dropped, selected
from nuntwist.core.operations.writes.plan import Author
from nuntwist.core.operations.writes.write_calls import Outcome, Writes
from nuntwist.core.operations.writes.writer import Writer
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.requests import Write
from nuntwist.core.sessions.session import Session
from nuntwist.core.watches.index_cache import IndexCache
from nuntwist.errors import CommandError, ErrorKind, shorten
from nuntwist.model.access.tokens.jwt import Keys, SigningKeys, keys_from
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import (
    PERMISSION_PREFIX,
    RESERVED_NAMES,
    SIGNED,
    SIGNED_OUT_PREFIX,
    SIGNING_KEYS,
    TOKEN_KEY,
    USER_PREFIX,
    StoredDatabase,
)
from nuntwist.model.ranges import matched_by

NO_SUCH_USER = b"no such user: "
NONE = b"none"
NOT_OPENED = b"the signing keys cannot be opened here: set them again"


@dataclass(eq=False)
class Users:
    """The operations on users, permissions, tokens and the keys of signed tokens."""

    catalogue: Catalogue
    writes: Writes
    writer: Writer
    hashing: Hashing
    signing_keys: SigningKeys
    indexes: IndexCache
    limits: Limits

    @operation(Needs.ADMIN | Needs.DATABASE, writes=True, waits=True)
    def create_user(self, session: Session, name: bytes, token: bytes) -> Outcome:
        """Create a user, or change the token of one."""
        return self.writes.write_secure(session, Write("classic", "set", USER_PREFIX + name, token))

    @operation(Needs.ADMIN | Needs.DATABASE, writes=True, waits=True)
    def set_permissions(self, session: Session, name: bytes, listed: bytes) -> Outcome:
        """Set the permissions of a user, or of all sessions with the database's token."""
        key = PERMISSION_PREFIX + name
        return self.writes.write_secure(session, Write("classic", "set", key, listed))

    @operation(Needs.ADMIN | Needs.DATABASE, writes=True, waits=True)
    def drop_user(self, session: Session, name: bytes) -> None:
        """Remove a user and its permissions, and close its sessions.

        If the database has signing keys, the user need not exist: signed tokens can name any user,
        and those sessions are closed on all nodes.
        """
        database = selected(session)
        is_there = database.user_token(name) is not None
        if not is_there and (name in RESERVED_NAMES or database.value(SIGNING_KEYS) is None):
            raise CommandError(NO_SUCH_USER + shorten(name), ErrorKind.NOT_FOUND)
        for key in (USER_PREFIX + name, PERMISSION_PREFIX + name):
            self.writer.write_unchecked(database, key, None)
        if not is_there:
            self._sign_out(database, name)

    @operation(Needs.ADMIN | Needs.DATABASE, waits=True, sets_index=True)
    def list_users(self, session: Session) -> list[bytes] | Deferred[list[bytes]]:
        """List the users of the selected database."""
        database = selected(session)
        if (unsorted := self.indexes.when_sorted(database)) is not None:
            return unsorted.addCallback(lambda _: self.list_users(session))
        depends_on_all(session, database)
        slices = database.key_index.slices(matched_by(USER_PREFIX + b"*"))
        return [key.removeprefix(USER_PREFIX) for keys in slices for key in keys]

    @operation(Needs.ADMIN | Needs.DATABASE, waits=True, sets_index=True)
    def get_permissions(self, session: Session, name: bytes) -> bytes | None:
        """Return the permissions of a user, or of all sessions that log in with the database's
        token."""
        database = selected(session)
        depends_on_all(session, database)
        return database.permissions.get(name)

    @operation(Needs.ADMIN | Needs.DATABASE, writes=True, waits=True)
    def set_token(
        self, session: Session, option: bytes, second: bytes, third: bytes
    ) -> Deferred[None]:
        """Change the token of a database or a user. ``option`` says whether to ``keep`` or
        ``close`` the sessions that have logged in with the old token."""
        _refuse_option(b"set-token", option)
        user, token = (second, third) if third else (None, second)
        database = selected(session)
        key = TOKEN_KEY if user is None else USER_PREFIX + user
        self.writer.authorise(Author.of(session), database, Write("classic", "set", key))

        def change(stored: bytes) -> None:
            if user is not None and database.user_token(user) is None:
                raise CommandError(NO_SUCH_USER + shorten(user), ErrorKind.NOT_FOUND)
            self.writer.write_unchecked(database, key, stored)
            if option == b"close":
                self._sign_out(database, user or b"")

        return self.hashing.then(session, database, token, change)

    @operation(Needs.ADMIN | Needs.DATABASE, writes=True, waits=True)
    def set_signing_keys(self, session: Session, option: bytes, given: bytes) -> Deferred[None]:
        """Change or remove the keys that verify signed tokens. ``option`` says whether to ``keep``
        or ``close`` the sessions that have logged in with a signed token."""
        _refuse_option(b"set-signing-keys", option)
        database = selected(session)
        if database is self.catalogue.admin:
            raise CommandError(b"$admin takes no signed tokens")

        def change(stored_keys: bytes | None) -> None:
            refuse_if_dropped(self.catalogue, database)
            self.writer.write_unchecked(database, SIGNING_KEYS, stored_keys)
            if option == b"close":
                self._sign_out(database, SIGNED)

        sealed: Deferred[Any] = (
            succeed(None) if given == NONE else self.signing_keys.to_keep(keys_from(given))
        )
        return sealed.addCallback(change)

    @operation(Needs.ADMIN | Needs.DATABASE, waits=True, sets_index=True)
    def get_signing_keys(self, session: Session) -> Deferred[list[bytes]]:
        """Return the algorithm and the name of each signing key."""
        database = selected(session)
        stored_keys = database.value(SIGNING_KEYS)
        depends_on_all(session, database)
        if stored_keys is None:
            return succeed([])

        def tell(keys: Keys | None) -> list[bytes]:
            if keys is None:
                raise CommandError(NOT_OPENED)
            return [name.encode() for name in keys.names()]

        return self.signing_keys.keys(stored_keys, database.name).addCallback(tell)

    def _sign_out(self, database: StoredDatabase, user: bytes) -> None:
        """Close the sessions of a user on all nodes. If the name is empty, close the sessions that
        have logged in with the database's own token."""
        self.writer.write_unchecked(
            database, SIGNED_OUT_PREFIX + user, b"%d" % self.writer.clock.wall()
        )


def _refuse_option(word: bytes, option: bytes) -> None:
    if option not in (b"keep", b"close"):
        raise CommandError(b"%b takes keep or close: %b" % (word, shorten(option)))
