"""The fast path of the JSON dialect: ``set`` without a condition, a TTL or ``ephemeral``.

It has the same effect as the general path through :mod:`nuntwist.core.operations.writes.writer`,
and a test compares every byte of both. For writes that arrive together, two things are done only
once:
saving their responses in the idempotency table, and sending their changes to a writer that watches
them.
"""

import re
from typing import Literal

from msgspec import MsgspecError, Raw, Struct, json

from nuntwist.base.limits import KEY_MEMORY
from nuntwist.base.log_entry import SET, LogEntry
from nuntwist.core.pipeline.fast_path import PipelineParts, fast_database
from nuntwist.core.pipeline.idempotency import UNANSWERED
from nuntwist.core.protocol.calls.requests import Write
from nuntwist.core.protocol.jsonrpc.encoding import JsonEncoding
from nuntwist.core.protocol.jsonrpc.parameters import Count
from nuntwist.core.protocol.jsonrpc.parser import MAX_ID
from nuntwist.core.sessions.session import Session
from nuntwist.errors import CommandError
from nuntwist.model.access.policy import Action
from nuntwist.model.database import MASK, StoredDatabase
from nuntwist.model.json_values import to_text

_RESPONSE = b'{"jsonrpc":"2.0","id":%d,"result":{"version":"%b"}}'
_SAVED = b'[["Written","%b",[]]]'
_is_ordinary = re.compile(r"(?![$.]|.*/\.)[^\x00-\x20\x7f%*\\\s]++").fullmatch
"""Matches the keys that need no further check. They have no white space, ``%``, ``*`` or backslash,
do not begin with ``$``, and have no segment that begins with a dot."""
_IDS = 10**MAX_ID


class _Params(Struct, forbid_unknown_fields=True, gc=False):
    key: str
    value: Raw
    once: Count = 0
    answered: Count = 0
    again: bool = False


class _Set(Struct, gc=False):
    id: int
    method: Literal["set"]
    params: _Params


_decode = json.Decoder(_Set).decode


def run(pipeline: PipelineParts, session: Session, lines: list[bytes], at: int, stop: int) -> int:
    """Run the messages ``lines[at:stop]``, up to the first one that needs the general path.

    :return: the index of the first message that was not run.
    """
    database = fast_database(pipeline, session)
    journal = pipeline.journal
    encoding = session.encoding
    if database is None or database.usage.has_quota or not pipeline.node_state.accepts_writes:
        return at
    # A substring search is cheaper than decoding a message of another method twice.
    if type(encoding) is not JsonEncoding or b'"set"' not in lines[at]:
        return at
    before = journal.index
    try:
        numbers, versions = _sets(pipeline, session, database, lines[at:stop])
    except Exception as error:
        journal.interrupted(error, since=before)
        raise
    if not numbers:
        return at
    database.last_index = journal.index
    session.output.depend_on(journal.index)
    pipeline.counters.sets += len(numbers)
    must_wait = session.output.parked > 0
    if session.watches.count:
        added = journal.batch[before - journal.index :]
        written = [Write("json", "set", entry.key) for entry in added]
        must_wait = pipeline.changes.before_response(
            session, written, not pipeline.node_state.commits_stalled
        )
    encoding.answered += numbers
    data = b"".join(map(encoding.wrap, map(_RESPONSE.__mod__, zip(numbers, versions, strict=True))))
    if must_wait:
        pipeline.delivery.park(session, data, len(numbers), journal.index)
    else:
        pipeline.delivery.add_responses(session, "response", data, len(numbers), 0)
    return at + len(numbers)


def _parse(line: bytes) -> tuple[int, bytes, bytes, _Params] | None:
    """Return the id, key, value and parameters of a ``set`` of an ordinary key; else None."""
    try:
        message = _decode(line)
        params = message.params
        value = to_text(bytes(params.value))
    except MsgspecError, ValueError, RecursionError, MemoryError, CommandError:
        return None
    return (message.id, params.key.encode(), value, params) if _is_ordinary(params.key) else None


def _sets(
    pipeline: PipelineParts, session: Session, database: StoredDatabase, lines: list[bytes]
) -> tuple[list[int], list[bytes]]:
    """Run the writes at the start of ``lines``; return their request ids and their versions."""
    journal = pipeline.journal
    stamps = pipeline.journal.stamps
    expiring = database.lifetimes.by_key
    policy = session.identity.policy
    shards = database.shards
    longest = pipeline.limits.key
    numbers: list[int] = []
    versions: list[bytes] = []
    saved = None
    has_added = False
    room = database.usage.memory.room
    grown = 0
    created = 0
    if not journal.batch:
        stamps.catch_up()
    for line in lines:
        if (request := _parse(line)) is None:
            break
        number, key, value, params = request
        once = params.once
        version = 0
        shard = shards[hash(key) & MASK]
        if (old := shard.get(key)) is not None:
            version = old.version + 1
            key = old.key
        if version < 0 or key in expiring or len(key) > longest or not 0 < number < _IDS:
            break
        if policy.text is not None and not policy.allows(Action.WRITE, key):
            break
        held = None if old is None else old.value
        more = KEY_MEMORY + len(key) + len(value) if held is None else len(value) - len(held)
        if more > 0 and grown + more > room:
            break
        index = journal.index + 1
        stamp = stamps.last + 1
        shown = b"%d-%x" % (index, stamp)
        if once:
            # `once` is the sequence number that makes a write safe to retry. Leave retries, and a
            # session's first numbered write, to the general path.
            saved = saved or pipeline.idempotency.find(database, session.identity.name)
            if saved is None or params.again or once < saved.lowest or once in saved.responses:
                break
            if not saved.follows(once, params.answered):
                break
            saved.add(once, max(params.answered, once - UNANSWERED) + 1, _SAVED % shown)
            has_added = True
        entry = LogEntry(value, version, index, stamp, SET, database.number, key)
        journal.add_prepared(entry)
        stamps.last = stamp
        if database.scans:
            database.before_replace(key, old)
        shard[key] = entry
        if not version or database.key_index.followers:
            database.key_index.on_change(key, old, entry)
        grown += more
        created += held is None
        numbers.append(number)
        versions.append(shown)
        if database.watchers or database.key_index.followers:
            pipeline.subscriptions.notify(database, entry)
            if pipeline.scheduler.turn_is_over():
                break
    if grown or created:
        database.usage.grow(created, grown)
    if saved is not None and has_added:
        pipeline.idempotency.keep(database, session.identity.name, saved)
    return numbers, versions
