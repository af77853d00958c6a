"""set, merge, increment, remove, transaction and publish.

All of them are a list of operations: first every right and condition is checked, then all are done,
in one batch. A write with a number is kept in the table of sessions together with its answer, so it
runs once however often it is sent (:mod:`nuntwist.engine.retries`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from msgspec import Raw, json

from nuntwist.database.database import CONFLICT_PREFIX, CONNECTIONS_KEY, Database
from nuntwist.database.json_values import (
    key_of,
    members_of,
    merge,
    to_json,
    to_text,
    version_of,
    writable_key_of,
)
from nuntwist.database.lifetimes import Lifetime
from nuntwist.dialects.classic.parser import parse_number
from nuntwist.dialects.classic.replies import OK, Reply, failure
from nuntwist.dialects.jsonrpc.parser import (
    EMPTY,
    MOST_OPERATIONS,
    End,
    Malformed,
    Operation,
    Publish,
    Single,
    Transaction,
    operations_of,
)
from nuntwist.engine.retries import Kept, Retries
from nuntwist.errors import CommandError
from nuntwist.operations.common import depends_on, refuse_over_quota, selected
from nuntwist.operations.expiry import Expiry, set_lifetime
from nuntwist.sessions.session import Session
from nuntwist.values import IN_RESOLUTION, INDEX, KEY, PUBLISH, REMOVE, SET, VALUE, VERSION, Op

if TYPE_CHECKING:
    from nuntwist.engine.pipeline import Pipeline

MOST_COUNTED: Final = 2**53 - 1
"""The largest whole number that every reader of JSON takes as it is."""
LONGEST_TTL: Final = 100 * 366 * 86_400_000
"""A hundred years, in milliseconds."""
UNANSWERED: Final = 64
"""Numbered writes of a session whose answers are kept."""
REPEAT_SECONDS: Final = 1_800.0
"""How long after its first sending a client may repeat a write."""
_RIGHTS: Final = {"set": b"w", "merge": b"w", "increment": b"i", "remove": b"x", "check": b"r"}
_UNKNOWN: Final = b"outcome_unknown: this write may have been done, and its session is not kept"
_OUT_OF_ORDER: Final = (
    b"interrupted: write %d of this session is missing; repeat it first, or count it as `answered`"
)


class Writing:
    """The handlers of a node's writes.

    :param wall: wall time in seconds since 1970.
    """

    def __init__(
        self,
        pipeline: Pipeline,
        expiry: Expiry,
        wall: Callable[[], float],
    ) -> None:
        self._pipeline = pipeline
        self._expiry = expiry
        self._limits = pipeline.limits
        self._wall = wall

    # -- once ----------------------------------------------------------------------------------

    def write(self, client: Session, request: Single | Transaction | Malformed) -> Reply:
        """Do all operations of a request, or none. Numbered writes run once, and in order."""
        database, once, answered = _writable(client), request.once, request.answered or 0
        if not once:
            return self._outcome(client, database, request)
        if client.page is None or not client.page.name:
            raise CommandError(b"invalid: `once` needs a session, named in the login")
        name, retries = client.page.name, Retries(self._pipeline, database)
        kept = retries.find(name)
        if kept is None:
            kept = Kept(1, {})
            if retries.has_dropped_since(self._wall() - REPEAT_SECONDS):
                # The table may have had this session, with this write or with earlier ones.
                kept.lowest = once + request.again
            elif not client.may_write:
                # A session that can change nothing leaves nothing behind.
                kept.lowest = once
        if once in kept.answers:
            return kept.replies(once)[0]
        if once < kept.lowest:
            raise CommandError(_UNKNOWN)
        if not kept.follows(once, answered):
            raise CommandError(_OUT_OF_ORDER % (once - 1))
        reply = self._outcome(client, database, request)
        # A refusal is kept too. If it were repeated after later writes, it might succeed.
        if kept.answers or client.may_write:
            kept.add(once, max(answered, once - UNANSWERED) + 1, (reply,))
            retries.keep(name, kept)
        return reply

    def _outcome(
        self, client: Session, database: Database, request: Single | Transaction | Malformed
    ) -> Reply:
        if isinstance(request, Malformed):
            return failure(request.error)
        try:
            return self._write(client, database, request)
        except CommandError as error:
            return failure(error.message)

    # -- operations ----------------------------------------------------------------------------

    def _write(self, client: Session, database: Database, request: Single | Transaction) -> Reply:
        operations = operations_of(request)
        if len(operations) > MOST_OPERATIONS:
            raise CommandError(b"too_large: a transaction may have %d operations" % MOST_OPERATIONS)
        changes, keys, merged = [], set[bytes](), 0
        for place, one in enumerate(operations):
            where = b"" if one is request else b'"index":%d' % place
            try:
                key = writable_key_of(one.key) if _gives_value(one) else key_of(one.key)
                if key in keys:
                    raise CommandError(b"invalid: a transaction may have one operation a key")
                keys.add(key)
                entry = depends_on(client, database.find(key))
                if entry is not None and entry[VALUE] is None:
                    entry = None
                self._check_key(client, key, one)
                is_taken = one.renew and entry and not _is_own(client, database.lifetimes.of(entry))
                if is_taken or not _is_met(one, entry):
                    return _conflict(entry if client.may(b"r", key) else None, where)
                merged += len(entry[VALUE] or b"") if entry and one.op == "merge" else 0
                if merged > self._limits.line:
                    raise CommandError(b"too_large: the values to merge into are too long")
                changes.append((key, one, entry, self._new_value(one, entry)))
            except CommandError as error:
                return Reply((b"{%b}" % where,), error.message)
        if database.usage is not None:
            writes = [(entry, key, value) for key, _, entry, value in changes if value is not None]
            refuse_over_quota(self._pipeline, database, *writes)
        changed = [self._apply(client, database, *change) for change in changes]
        return _answer(client, request, changed)

    def _check_key(self, client: Session, key: bytes, one: Operation) -> None:
        if key.startswith(b"$") and (_gives_value(one) or _is_servers(key)):
            raise CommandError(b"forbidden: keys that begin with $ belong to the server")
        # A lifetime removes the key later, so it needs the right to remove.
        ends = one.ephemeral or one.ttl_ms is not None
        if not client.may(_RIGHTS[one.op], key) or (ends and not client.may(b"x", key)):
            raise CommandError(b"permission denied")
        # An import may have brought a longer key.
        if len(key) > self._limits.key and _gives_value(one):
            raise CommandError(b"key too long: the limit is %d bytes" % self._limits.key)
        if one.ttl_ms is not None and not 0 < one.ttl_ms <= LONGEST_TTL:
            raise CommandError(b"invalid: ttl_ms must be above 0, and a hundred years at most")
        if one.ephemeral and (client.page is None or not client.page.name):
            raise CommandError(b"invalid: an ephemeral key needs a session, named in the login")

    def _new_value(self, one: Operation, entry: Op | None) -> bytes | None:
        """The text to store; None for ``remove`` and ``check``."""
        if one.op != "check" and entry is not None and entry[VERSION] == IN_RESOLUTION:
            raise CommandError(b"unavailable: an arbiter has yet to decide about this key")
        if not _gives_value(one):
            return None
        held = None if entry is None else entry[VALUE]
        if one.renew and held is not None:
            return held
        if one.op == "increment":
            return _sum(held, one.by)
        if one.value == EMPTY:
            raise CommandError(b"invalid: there is no `value`")
        text = to_text(bytes(one.value))
        if one.op == "merge":
            if held is None:
                raise CommandError(b"not_found: there is no such key")
            if bytes(one.value)[:1] == b"{":
                text = merge(to_json(held), text)
        longest = self._limits.line
        if len(text) > longest:
            raise CommandError(b"value too long: the limit is %d bytes" % longest)
        return text

    def _apply(
        self,
        client: Session,
        database: Database,
        key: bytes,
        one: Operation,
        entry: Op | None,
        value: bytes | None,
    ) -> Op | None:
        if one.op == "check" or (value is None and entry is None):
            return entry
        change = self._pipeline.change
        lifetime = database.lifetimes.of(entry)
        if value is None:
            changed = change(database, REMOVE, key)
        else:
            version = 0 if entry is None else entry[VERSION] + 1
            changed = change(database, SET, key, value, version)
        expires, owner = 0, b""
        if one.ttl_ms is not None:
            expires = int(self._wall() * 1000.0) + one.ttl_ms
        keeps = one.op != "set" or one.keep_ttl or one.renew
        # The owner names a node, and the session may have moved to another one.
        if client.page is not None and (one.ephemeral or (keeps and _is_own(client, lifetime))):
            owner = client.page.owner
        if lifetime is not None and keeps:
            expires, owner = expires or lifetime.expires, owner or lifetime.owner
        set_lifetime(self._pipeline, database, changed, expires, owner)
        return changed

    # -- messages, and ends of sessions --------------------------------------------------------

    def publish(self, client: Session, request: Publish) -> Reply:
        """Log a message, so that each node tells those who watch the key there."""
        database, key = _writable(client), writable_key_of(request.key)
        as_set = Operation(request.key, value=request.value)
        self._check_key(client, key, as_set)
        text = to_json(self._new_value(as_set, None) or b"")
        sender = b"" if client.page is None else client.page.name
        value = json.encode([sender.decode(), Raw(text)])
        op = self._pipeline.journal.add(PUBLISH, database.number, key, value)
        self._pipeline.changes.publish(database, op)
        self._pipeline.open_turn()
        return OK

    def end(self, client: Session, request: End) -> Reply:
        """A session has ended: remove its ephemeral keys."""
        if not client.admin:
            raise CommandError(b"permission denied")
        self._expiry.end_owner(_writable(client), request.owner.encode(), request.index)
        return OK


def _writable(client: Session) -> Database:
    database = selected(client)
    if database.name == b"$admin":
        raise CommandError(b"forbidden: $admin is changed by commands")
    return database


def _gives_value(one: Operation) -> bool:
    return one.op not in ("remove", "check")


def _is_servers(key: bytes) -> bool:
    """Whether a key that begins with ``$`` is the server's; a classic client can make others."""
    return key == CONNECTIONS_KEY or key.startswith((b"$$", CONFLICT_PREFIX))


def _is_own(client: Session, lifetime: Lifetime | None) -> bool:
    return bool(lifetime and client.page and lifetime.owner.startswith(client.page.name + b"@"))


def _is_met(one: Operation, entry: Op | None) -> bool:
    if one.if_exists is not None and one.if_exists != (entry is not None):
        return False
    if one.if_version is None:
        return True
    return entry is not None and version_of(entry).decode() == one.if_version


def _conflict(entry: Op | None, where: bytes) -> Reply:
    """The error that tells the current version and value."""
    parts = [where] if where else []
    if entry is not None:
        parts.append(members_of(entry))
    return Reply((b"{%b}" % b",".join(parts),), b"conflict: the key is not as the condition says")


def _sum(held: bytes | None, by: int) -> bytes:
    number = 0 if held is None else parse_number(held, -MOST_COUNTED, MOST_COUNTED)
    if number is None or abs(number + by) > MOST_COUNTED:
        raise CommandError(b"invalid: the key holds no whole number, or the sum is beyond 2^53")
    return b"%d" % (number + by)


def _answer(client: Session, request: Single | Transaction, changed: Sequence[Op | None]) -> Reply:
    last, sums = None, []
    for one, op in zip(operations_of(request), changed, strict=True):
        if op is not None and (last is None or op[INDEX] > last[INDEX]):
            last = op
        if one.op == "increment":
            sums.append((op[VALUE] if op and client.may(b"r", op[KEY]) else None) or b"null")
    text = b'"version":null' if last is None else b'"version":"%b"' % version_of(last)
    if isinstance(request, Transaction):
        text += b',"values":[%b]' % b",".join(sums)
    elif sums:
        text += b',"value":' + sums[0]
    return Reply((b"{%b}" % text,))
