"""The operations that write keys (they delegate to ``Writer``), and the ``publish`` operation."""

import binascii
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from msgspec import Raw, json, structs
from twisted.internet.defer import Deferred

from nuntwist.client import mistakes
from nuntwist.core.commit.journal import Journal
from nuntwist.core.operations import prefix_mistakes
from nuntwist.core.operations.common import Hashing, named, selected
from nuntwist.core.operations.wildcards import misplaced_pattern, refuse_inner_wildcard
from nuntwist.core.operations.writes.conventions import CONVENTIONS
from nuntwist.core.operations.writes.pattern_removal import keys_to_remove, spend_refused_keys
from nuntwist.core.operations.writes.plan import Author, ValidatorTime
from nuntwist.core.operations.writes.rule_checks import sent_size
from nuntwist.core.operations.writes.write_kinds import KINDS, given_text
from nuntwist.core.operations.writes.writer import Writer
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.requests import MAX_WRITES, Published, Transaction, Write
from nuntwist.core.protocol.calls.results import Written
from nuntwist.core.sessions.session import Session
from nuntwist.core.watches.index_cache import IndexCache
from nuntwist.errors import DENIED, SORTING, CommandError, Error, ErrorKind, shorten
from nuntwist.model.access.permissions import check_list
from nuntwist.model.access.policy import UNRESTRICTED, Action
from nuntwist.model.access.rules import value_checks
from nuntwist.model.access.rules.definitions import Rules
from nuntwist.model.access.rules.lookups import first_entry
from nuntwist.model.access.rules.requirements import count_removable
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import (
    PERMISSION_PREFIX,
    RESERVED_NAMES,
    USER_PREFIX,
    StoredDatabase,
    is_secret,
)
from nuntwist.model.json_values import to_json
from nuntwist.model.lifetimes import StoredLifetime
from nuntwist.model.ranges import matched_by
from nuntwist.model.versions import ANY_VERSION

Outcome = Written | Error | Deferred[Written | Error]
REMOVAL_SECONDS: Final = 0.1
"""One request removes only as many keys of a pattern as the validators check in this time."""
CONFLICTING: Final = ANY_VERSION - 1
"""A version number for a classic-protocol write that conflicts with any existing version of the
key."""
NO_DATABASE_TO_REPLAY: Final = (
    b"their database does not exist on this node: create it first, then set the keys by hand"
    b" (nun-db oplog dump FILE shows them)"
)
_NOT_LISTED: Final = Error(
    ErrorKind.FORBIDDEN,
    b"permission denied: removing a pattern needs the right to list all its keys (the letter l)",
)


@dataclass(eq=False)
class Writes:
    """The operations that change keys."""

    writer: Writer
    catalogue: Catalogue
    state: StateMachine
    hashing: Hashing
    indexes: IndexCache
    journal: Journal

    @operation(Needs.DATABASE, writes=True)
    def write(self, session: Session, write: Write) -> Written | Error:
        """Apply one write."""
        database = selected(session)
        if mistakes.is_enabled() and write.kind == "set":
            now_ms = round(self.writer.clock.wall() * 1000)
            prefix_mistakes.check_added_key(database, write.key, now_ms)
        return _pattern_error(session, write) or self._write(session, database, write)

    @operation(Needs.DATABASE, writes=True)
    def transaction(self, session: Session, transaction: Transaction) -> Written | Error:
        """Apply several writes atomically."""
        for index, write in enumerate(transaction.writes):
            if (error := _pattern_error(session, write)) is not None:
                return structs.replace(error, index=index)
        return self.writer.write(Author.of(session), selected(session), transaction.writes)

    @operation(Needs.DATABASE, writes=True)
    def remove_matching(self, session: Session, pattern: bytes) -> Written | Error:
        """Remove up to ``MAX_WRITES`` keys of a pattern, as one transaction.

        :return: a result with two values: the number of removed keys, and whether more keys match.
        """
        database = selected(session)
        if mistakes.is_enabled():
            prefix_mistakes.check_pattern(database, pattern)
        refuse_inner_wildcard(database, session.identity.policy, pattern, Action.REMOVE)
        ranges = matched_by(pattern)
        if isinstance(policy := session.identity.policy, VisitorPolicy):
            return self._remove_for_visitor(session, policy, pattern)
        # Require the rights for the whole pattern. A check per key would reveal which keys exist.
        if pattern[:1] == b"$" or policy.ranges(Action.REMOVE, pattern) != (ranges, True):
            raise CommandError(DENIED)
        if policy.ranges(Action.LIST, pattern) != (ranges, True):
            raise CommandError(_NOT_LISTED)
        if self.indexes.when_sorted(database) is not None:
            # The sorted index of keys is still being built. Refuse instead of waiting for it,
            # because the session's next write could otherwise overtake this one.
            raise CommandError(SORTING)
        keys = database.key_index.scan(ranges, MAX_WRITES + 1)
        return self._remove(Author.of(session), database, keys, len)

    def _remove_for_visitor(
        self, session: Session, policy: VisitorPolicy, pattern: bytes
    ) -> Written | Error:
        database = policy.database
        buckets = self.writer.buckets
        keys = keys_to_remove(session, policy, pattern, self.indexes, buckets)
        first = keys[:MAX_WRITES]
        now = self.writer.clock.wall()
        limit = self.writer.limits.max_message_bytes
        spend_refused_keys(policy, first, buckets, dry_run=True)

        def count_allowed(chosen: list[bytes]) -> int:
            principal = session.identity.principal
            return count_removable(database, principal, policy.rules, chosen, now, limit)

        try:
            # The rights have been checked, and the rate limits charged, for the whole pattern.
            author = structs.replace(Author.of(session), policy=UNRESTRICTED)
            result = self._remove(author, database, keys, count_allowed)
        except CommandError as error:
            result = error.error
        if isinstance(result, Error) and not result.retry:
            spend_refused_keys(policy, first, buckets)
        return result

    def _remove(
        self,
        author: Author,
        database: StoredDatabase,
        keys: list[bytes],
        count_allowed: Callable[[list[bytes]], int],
    ) -> Written | Error:
        """Remove the first of the keys.

        :param count_allowed: returns how many of some keys the rules allow to be removed together.
        """
        most = count_allowed(keys[:MAX_WRITES])
        writes = [Write("json", "remove", key) for key in keys[:most]]
        time = ValidatorTime(limit=REMOVAL_SECONDS)
        result = self.writer.write(author, database, writes, is_counted=True, validator_time=time)
        if isinstance(result, Error) and time.refusal is not None:
            # Remove only the keys that were validated in time. The client asks again for the rest.
            most = count_allowed(keys[: result.index])
            result = self.writer.write(author, database, writes[:most], is_counted=True)
        if isinstance(result, Error):
            return structs.replace(result, index=None)
        return Written(result.version, (str(most), str(len(keys) > most).lower()))

    @operation(Needs.ADMIN | Needs.DATABASE, writes=True, waits=True)
    def write_secure(self, session: Session, write: Write) -> Outcome:
        """Write a key that begins with ``$$``; a token is hashed first."""
        return self._write_any(session, selected(session), write)

    @operation(Needs.ADMIN, writes=True, waits=True)
    def write_in(self, session: Session, name: bytes, write: Write) -> Outcome:
        """Write a key of any database."""
        return self._write_any(session, named(self.catalogue, name), write)

    def _write(self, session: Session, database: StoredDatabase, write: Write) -> Written | Error:
        result = self.writer.write(Author.of(session), database, (write,))
        return structs.replace(result, index=None) if isinstance(result, Error) else result

    def _write_any(self, session: Session, database: StoredDatabase, write: Write) -> Outcome:
        key = write.key
        value = write.value or b""
        self.writer.authorise(Author.of(session), database, write)
        if write.kind == "remove" or not (is_secret(key) or key.startswith(PERMISSION_PREFIX)):
            return self._write(session, database, write)
        if write.kind != "set":
            raise CommandError(CONVENTIONS[write.source].no_sum)
        if not is_secret(key):
            check_list(value)
            return self._write(session, database, write)
        if key.startswith(USER_PREFIX):
            self._check_user(database, key.removeprefix(USER_PREFIX))
        if not value:
            raise CommandError(b"a token cannot be empty")
        if b" " in value:
            # `use-db` splits its arguments at spaces, so this token could never be used.
            raise CommandError(b"a token cannot hold spaces")

        def store(hashed: bytes) -> Written | Error:
            return self._write(session, database, structs.replace(write, value=hashed))

        return self.hashing.then(session, database, value, store)

    def _check_user(self, database: StoredDatabase, name: bytes) -> None:
        if database is self.catalogue.admin:
            raise CommandError(b"$admin has no users")
        if not name or name in RESERVED_NAMES or b"," in name or b" " in name:
            # A user with such a name could not log in, or would be ambiguous in a list of users.
            raise CommandError(b"no user can be called " + shorten(name))

    @operation(Needs.DATABASE, writes=True, reads=False)
    def publish(self, session: Session, key: bytes, value: bytes) -> None:
        """Send a message to the watchers of a key on every node. A visitor needs the ``publish``
        right in the access rules; any other client needs the right to ``set`` that key.

        The message waits for the earlier calls of its session, and for the entries that give the
        right to it, but not for other writes.

        :param value: JSON text.
        """
        database = selected(session)
        as_set = Write("json", "set", key, value)
        author = Author.of(session)
        rules = author.rules_in(database)
        session.output.depend_on(database.access_index)
        try:
            if isinstance(author.policy, VisitorPolicy):
                for wanted in author.policy.check_publish(key):
                    session.output.depend_on(self._last_change(database, wanted))
                author = structs.replace(author, policy=UNRESTRICTED)
            text = self._checked_message(author, database, rules, as_set)
        except CommandError as error:
            if rules is not None and author.principal.is_visitor:
                size = len(key) + len(value)
                self.writer.buckets.spend_refused(
                    database.number, rules, author.principal, error.error, size
                )
            raise
        user = (
            session.identity.principal.name or "" if session.identity.principal.is_visitor else ""
        )
        message = Published(session.identity.name.decode(), Raw(to_json(text)), user)
        self.state.publish(database, key, json.encode(message), session.output.own_index)

    def _last_change(self, database: StoredDatabase, wanted: bytes) -> int:
        """Return the log index of the entry on which a lookup of a key or a pattern rests."""
        if (entry := first_entry(database, wanted)) is not None:
            return entry.index
        is_pattern = wanted.endswith(b"*")
        return self.journal.last_removal(database, wanted[:-1]) if is_pattern else 0

    def _checked_message(
        self, author: Author, database: StoredDatabase, rules: Rules | None, as_set: Write
    ) -> bytes:
        """Check a message for ``publish``, charge it to a visitor's rate limits, and return it in
        the form in which values are stored.

        :raise CommandError: if it is refused.
        """
        key = as_set.key
        sent = as_set.value or b""
        is_visitor = author.principal.is_visitor
        self.writer.authorise(author, database, as_set)
        rule = None if rules is None else rules.of_key(key)

        def spend(dry_run: bool) -> None:
            if rules is not None and is_visitor:
                sizes = [(rule, len(key) + sent_size(sent))]
                self.writer.buckets.spend_writes(
                    database, rules, author.principal, sizes, "publish", dry_run
                )

        if rule is not None and is_visitor:
            value_checks.Meter().add(rule, sent, "publish")
        spend(dry_run=True)
        text = given_text(as_set)
        self.writer.check_size(text)
        if rule is not None:
            value_checks.check(rule, text, "publish", is_limited=is_visitor)
        spend(dry_run=False)
        return text

    @operation(Needs.ADMIN, writes=True)
    def replay(
        self,
        session: Session,
        number: int,
        stamp: int,
        version: int,
        key: bytes,
        value: bytes,
        stored_lifetime: bytes,
    ) -> Written | Error:
        """Redo a write that a failover has truncated from the log, unless its key has changed.

        With the strategy ``newer``, timestamps decide whether the key has changed; otherwise
        versions do, as in ``set-safe``. The write gets a new version and a new timestamp.

        :param key: the key in base64; ``value`` is in base64 too.
        :param stored_lifetime: the stored lifetime of the key, in base64; empty if it has none.
        """
        if (database := self.catalogue.by_id.get(number)) is None:
            # A database that was dropped and created again has a new id, so it is not found either.
            raise CommandError(NO_DATABASE_TO_REPLAY, ErrorKind.NOT_FOUND)
        write = Write("classic", "set", _decoded(key), _decoded(value))
        lifetime = StoredLifetime.decode(_decoded(stored_lifetime))
        entry = database.find(write.key)
        if write.key.startswith(b"$"):
            raise CommandError(b"keys that begin with $ are not replayed")
        if database.strategy != b"newer":
            # Make the write conditional on the version that the key had before it. For version 0
            # that would be -1, which means "any version", so force a conflict if the key exists
            # now.
            write.version = version - 1 if version > 0 or entry is None else CONFLICTING
        elif stamp <= (database.removed_stamp if entry is None else entry.stamp):
            # The node does not record when each key was removed, so a missing key is compared with
            # the time of the latest removal in the whole database.
            raise CommandError(b"a later change is there", ErrorKind.CONFLICT)
        if lifetime is not None and lifetime.version == version:
            write.lifetime = lifetime.expires, lifetime.owner
        return self._write(session, database, write)


def _pattern_error(session: Session, write: Write) -> Error | None:
    """Return an error if a removal or a check of the JSON dialect has a pattern as its key."""
    if b"*" not in write.key or write.source != "json":
        return None
    kind = KINDS[write.kind]
    # The writer refuses a session without the right, and does not reveal whether the key exists.
    if kind.compute is not None or not session.identity.policy.allows(kind.right, write.key):
        return None
    return misplaced_pattern(selected(session), write.key, is_removal=write.kind == "remove")


def _decoded(text: bytes) -> bytes:
    try:
        return binascii.a2b_base64(text, strict_mode=True)
    except binascii.Error:
        raise CommandError(b"not base64: " + shorten(text)) from None
