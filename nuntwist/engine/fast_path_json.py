"""The fast path of the JSON dialect: ``set`` without a condition or a lifetime.

It is to :mod:`nuntwist.operations.writer` what :mod:`nuntwist.engine.fast_path` is to the classic
commands, and a test compares every byte of both. Two things are done once for writes that arrive
together: their session is stored, and their changes are sent to a writer that watches them.
"""

from __future__ import annotations

from typing import Literal

from msgspec import MsgspecError, Raw, Struct, json

from nuntwist.database.database import MASK, Database
from nuntwist.database.json_values import to_text
from nuntwist.dialects.classic.replies import Reply
from nuntwist.dialects.jsonrpc.encoding import LONGEST_ID, JsonEncoding
from nuntwist.dialects.jsonrpc.parser import Count
from nuntwist.engine.pipeline import Pipeline
from nuntwist.engine.retries import Retries
from nuntwist.errors import CommandError
from nuntwist.operations.writer import UNANSWERED
from nuntwist.sessions.session import Session
from nuntwist.values import ADMIN_ID, KEY, SET, VERSION

_ANSWER = b'{"jsonrpc":"2.0","id":%d,"result":%b}'
_IDS = 10**LONGEST_ID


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


def run(pipeline: Pipeline, client: Session, lines: list[bytes], at: int, stop: int) -> int:
    """Run the messages ``lines[at:stop]`` as far as the fast path takes them.

    :return: the place of the first message that it did not take.
    """
    database, journal, encoding = client.database, pipeline.journal, client.encoding
    if database is None or database.number == ADMIN_ID or database.usage or database.scans:
        return at
    if journal.refusal or client.has_concern:
        return at
    assert isinstance(encoding, JsonEncoding)
    results = _sets(pipeline, client, database, lines[at:stop])
    for result in results:
        if client.watch_count:
            pipeline.changes.before_answer(client)
        encoding.requests.popleft()
        encoding.answered.append(result[0])
        client.out.append(encoding.wrap(_ANSWER % result))
        client.answers += 1
    if results:
        database.last_index = client.needed = journal.index
        pipeline.counters.sets += len(results)
        if not client.dirty:
            client.dirty = True
            pipeline.delivery.dirty.append(client)
    return at + len(results)


def _sets(
    pipeline: Pipeline, client: Session, database: Database, lines: list[bytes]
) -> list[tuple[int, bytes]]:
    """Do the leading writes; gives the id and the result of each."""
    journal, stamps, ending = pipeline.journal, pipeline.journal.stamps, database.lifetimes.by_key
    is_restricted = client.user is not None or database.permissions
    session = client.page.name if client.page else b""
    results, kept, has_added = [], None, False
    if not journal.ops:
        stamps.catch_up()
    for line in lines:
        try:
            message = _decode(line)
            value = to_text(bytes(message.params.value))
        except (MsgspecError, ValueError, RecursionError, CommandError):
            break
        name, once = message.params.key, message.params.once
        if not name or not name.isprintable() or " " in name or name[0] == "$" or name[-1] == "*":
            break
        if "." in name and (name[0] == "." or "/." in name):
            break
        key, version = name.encode(), 0
        shard = database.shards[hash(key) & MASK]
        old = shard.get(key)
        if old is not None:
            version, key = old[VERSION] + 1, old[KEY]
        if version < 0 or key in ending or len(key) > pipeline.limits.key:
            break
        if not 0 < message.id < _IDS or (is_restricted and not client.may(b"w", key)):
            break
        index, stamp = journal.index + 1, stamps.last + 1
        result = b'{"version":"%d-%x"}' % (index, stamp)
        if once:
            kept = kept or Retries(pipeline, database).find(session)
            if kept is None or once < kept.lowest or once in kept.answers:
                break
            if not kept.follows(once, message.params.answered):
                break
            kept.add(once, max(message.params.answered, once - UNANSWERED) + 1, (Reply((result,)),))
            has_added = True
        journal.index, stamps.last = index, stamp
        shard[key] = op = (value, version, index, stamp, SET, database.number, key)
        journal.ops.append(op)
        results.append((message.id, result))
        if database.watchers:
            pipeline.subscriptions.notify(database, op)
            if pipeline.turn_is_over():
                break
    if kept is not None and has_added:
        Retries(pipeline, database).keep(session, kept)
    return results
