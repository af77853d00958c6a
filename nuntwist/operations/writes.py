"""set, set-safe, increment, remove, replay; and writes to secure keys."""

from __future__ import annotations

import binascii
from dataclasses import dataclass
from typing import Final

from nuntwist.access.permissions import check_list
from nuntwist.access.secrets import ScryptSecrets
from nuntwist.database.catalogue import Catalogue
from nuntwist.database.database import (
    CONFLICT_PREFIX,
    CONNECTIONS_KEY,
    PERMISSION_PREFIX,
    RESERVED_NAMES,
    SERVER_PREFIXES,
    SIGNING_KEYS,
    TOKEN_KEY,
    USER_PREFIX,
    Database,
    is_secret,
)
from nuntwist.database.lifetimes import Lifetime
from nuntwist.database.versions import (
    ANY_VERSION,
    HIGHEST_ASKED,
    next_version,
    refuse_jump,
    version_of,
)
from nuntwist.dialects.classic.commands import INT64_MAX, INT64_MIN
from nuntwist.dialects.classic.parser import SPACES, parse_number, shorten
from nuntwist.dialects.classic.replies import OK, Reply
from nuntwist.engine.dispatch import Outcome
from nuntwist.engine.pipeline import Pipeline
from nuntwist.errors import CommandError
from nuntwist.operations.common import (
    refuse_if_dropped,
    refuse_long_key,
    refuse_over_quota,
    selected,
    with_hash,
)
from nuntwist.operations.conflicts import Conflicts
from nuntwist.operations.expiry import set_lifetime
from nuntwist.sessions.session import Session
from nuntwist.values import IN_RESOLUTION, REMOVE, SET, STAMP, VALUE

NOT_NUMERIC = b"Key is not numeric"
CONFLICTING: Final = ANY_VERSION - 1
"""A version that always conflicts."""
NO_DATABASE_TO_REPLAY: Final = (
    b"their database does not exist on this node: create it first, then set the keys by hand"
    b" (nun-db oplog dump FILE shows them)"
)


@dataclass(eq=False)
class Writing:
    """The commands that change keys.

    :param secrets: hashes tokens.
    """

    pipeline: Pipeline
    catalogue: Catalogue
    secrets: ScryptSecrets
    conflicts: Conflicts

    def set(self, client: Session, key: bytes, value: bytes) -> Outcome:
        """Set a key, whatever its version."""
        return self.write_key(client, selected(client), key, value, ANY_VERSION)

    def set_safe(self, client: Session, key: bytes, version: int, value: bytes) -> Outcome:
        """Set a key if its version allows it."""
        return self.write_key(client, selected(client), key, value, version)

    def increment(self, client: Session, key: bytes, amount: int) -> Outcome:
        """Add to a number."""
        return self.increment_key(client, selected(client), key, amount)

    def remove(self, client: Session, key: bytes) -> Outcome:
        """Remove a key."""
        return self.remove_key(client, selected(client), key)

    def write_key(
        self, client: Session, database: Database, key: bytes, value: bytes, asked: int
    ) -> Outcome:
        """Set a key of any database.

        :param asked: the version that the command carries.
        :raise CommandError: it is refused.
        """
        self.refuse_reserved_key(database, key)
        refuse_long_key(self.pipeline, database, key)
        if asked > HIGHEST_ASKED:
            refuse_jump(version_of(database.find(key)), asked)
        if key.startswith(b"$$"):
            return self._write_secure(client, database, key, value, asked)
        entry = database.find(key)
        version = _decide(database, version_of(entry), asked)
        if version is None:
            return self.conflicts.open_conflict(database, key, value, asked)
        refuse_over_quota(self.pipeline, database, (entry, key, value))
        self.pipeline.change(database, SET, key, value, version)
        return OK

    def increment_key(
        self, client: Session, database: Database, key: bytes, amount: int
    ) -> Outcome:
        """Add to a key of any database. The log contains the sum, so a replay is safe.

        :raise CommandError: the key holds no whole number, or the sum does not fit 64 bits.
        """
        self.refuse_reserved_key(database, key)
        if is_secret(key):
            raise CommandError(NOT_NUMERIC)
        lifetime = database.lifetimes.of(database.find(key))
        outcome = self.write_key(client, database, key, _sum(database, key, amount), ANY_VERSION)
        if lifetime is not None and (changed := database.find(key)):
            set_lifetime(self.pipeline, database, changed, lifetime.expires, lifetime.owner)
        return outcome

    def remove_key(self, client: Session, database: Database, key: bytes) -> Outcome:
        """Remove a key of any database; if it does not exist, nothing is logged.

        :raise CommandError: the key cannot be removed.
        """
        if key == TOKEN_KEY:
            raise CommandError(b"$$token key cannot be removed")
        self.refuse_reserved_key(database, key)
        entry = database.find(key)
        if entry is None or entry[VALUE] is None:
            return OK
        if version_of(entry) == IN_RESOLUTION:
            raise CommandError(b"key is in conflict resolution")
        set_lifetime(self.pipeline, database, self.pipeline.change(database, REMOVE, key))
        return OK

    def _write_secure(
        self, client: Session, database: Database, key: bytes, value: bytes, asked: int
    ) -> Outcome:
        """Set a key that begins with ``$$``. A token is hashed first, and no arbiter is asked."""

        def store(stored: bytes) -> Reply:
            refuse_if_dropped(self.catalogue, database)
            current = version_of(database.find(key))
            version = _decide(database, current, asked)
            version = current + 1 if version is None else version
            self.pipeline.change(database, SET, key, stored, version)
            return OK

        if key.startswith(USER_PREFIX):
            name = key.removeprefix(USER_PREFIX)
            if database is self.catalogue.admin:
                raise CommandError(b"$admin has no users")
            if not name or name in RESERVED_NAMES or b"," in name or b" " in name:
                # It could not log in, or would be ambiguous in a list.
                raise CommandError(b"no user can be called " + shorten(name))
        if key.startswith(PERMISSION_PREFIX):
            check_list(value)
        if not is_secret(key):
            return store(value)
        if not value:
            raise CommandError(b"a token cannot be empty")
        if b" " in value:
            # Such a token could not be sent to log in.
            raise CommandError(SPACES)
        return with_hash(self.secrets, self.pipeline, client, value, store)

    def refuse_reserved_key(self, database: Database, key: bytes) -> None:
        """Refuse a change of a key that only the server writes.

        :raise CommandError: it is such a key.
        """
        if key == CONNECTIONS_KEY:
            raise CommandError(b"$connections cannot be changed")
        if key.startswith(CONFLICT_PREFIX):
            raise CommandError(b"conflict keys cannot be changed: an arbiter resolves them")
        if key == SIGNING_KEYS:
            raise CommandError(b"set-signing-keys sets the keys of signed tokens")
        if database is self.catalogue.admin:
            if key in self.catalogue.by_name:
                raise CommandError(b"%b is a database: its key cannot be changed" % key)
            if key == TOKEN_KEY:
                raise CommandError(b"the token of $admin is the admin password: configure it")
        if key.startswith(SERVER_PREFIXES):
            prefix = next(filter(key.startswith, SERVER_PREFIXES))
            raise CommandError(b"the server alone writes keys that begin with " + prefix)

    def replay(
        self,
        client: Session,
        number: int,
        stamp: int,
        version: int,
        key: bytes,
        value: bytes,
        ends: bytes,
    ) -> Outcome:
        """Write an operation that a failover has cut off the log, unless the key has changed since.

        With the strategy ``newer`` the stamps decide, otherwise the versions, as with ``set-safe``.
        The write gets a new version and a new stamp.

        :param ends: the stored lifetime of the key, in base64; empty if it has none.
        """
        database = self.catalogue.by_id.get(number)
        if database is None:
            # One that is created again under its name has another number.
            raise CommandError(NO_DATABASE_TO_REPLAY)
        key, value, lifetime = _decoded(key), _decoded(value), Lifetime.decode(_decoded(ends))
        if key.startswith(b"$"):
            raise CommandError(b"keys that begin with $ are not replayed")
        entry = database.find(key)
        if database.strategy != b"newer":
            # -1 would mean any version; version 0 was written to a key that did not exist.
            asked = version - 1 if version > 0 or entry is None else CONFLICTING
        elif stamp <= (database.removed_stamp if entry is None else entry[STAMP]):
            # Removals are forgotten, except for the time of the latest one.
            raise CommandError(b"a later change is there")
        else:
            asked = ANY_VERSION
        outcome = self.write_key(client, database, key, value, asked)
        changed = database.find(key) if outcome is OK else None
        if changed is not None and lifetime is not None and lifetime.version == version:
            set_lifetime(self.pipeline, database, changed, lifetime.expires, lifetime.owner)
        return outcome


def _sum(database: Database, key: bytes, amount: int) -> bytes:
    value = database.value(key)
    number = 0 if value is None else parse_number(value)
    if number is None or not INT64_MIN <= number + amount <= INT64_MAX:
        raise CommandError(NOT_NUMERIC)
    return b"%d" % (number + amount)


def _decide(database: Database, current: int, asked: int) -> int | None:
    """The version to store a write with; None if an arbiter has to decide."""
    version = next_version(current, asked)
    if version is not None:
        return version
    if database.strategy == b"newer":
        # This write is the newest one.
        return current + 1
    if database.strategy == b"arbiter":
        return None
    raise CommandError(b"Invalid version!")


def _decoded(text: bytes) -> bytes:
    try:
        return binascii.a2b_base64(text, strict_mode=True)
    except binascii.Error:
        raise CommandError(b"not base64: " + shorten(text)) from None
