"""The fast path of the JSON dialect: ``set`` with a key, a value and nothing else.

It is to :mod:`nuntwist.jsonrpc.writing` what :mod:`nuntwist.engine.fast_path` is to the classic
commands, and a test compares every byte of both. With it a pipelined ``set`` has 0.65 of the speed
of a classic one (docs/performance.md). It stops before the first message that it does not take.
"""

from __future__ import annotations

from typing import Literal

from msgspec import MsgspecError, Raw, Struct, json

from nuntwist.database.database import MASK
from nuntwist.engine.pipeline import Pipeline
from nuntwist.errors import CommandError
from nuntwist.jsonrpc.encoding import LONGEST_ID, JsonEncoding
from nuntwist.jsonrpc.values import to_text
from nuntwist.sessions.session import Client
from nuntwist.values import ADMIN_ID, KEY, SET, VERSION

_ANSWER = b'{"jsonrpc":"2.0","id":%d,"result":{"version":"%d-%x"}}'
_IDS = 10**LONGEST_ID


class _Params(Struct, forbid_unknown_fields=True, gc=False):
    key: str
    value: Raw


class _Set(Struct, gc=False):
    id: int
    method: Literal["set"]
    params: _Params


_decode = json.Decoder(_Set).decode


def run(pipeline: Pipeline, client: Client, lines: list[bytes], at: int, stop: int) -> int:
    """Run the messages ``lines[at:stop]`` as far as the fast path takes them.

    :return: the place of the first message that it did not take.
    """
    database, journal, encoding = client.database, pipeline.journal, client.encoding
    if database is None or database.number == ADMIN_ID or database.usage or database.scans:
        return at
    if journal.refusal or client.has_concern or client.watch_count:
        return at
    if (client.user is not None or database.permissions) and not client.unrestricted():
        return at
    assert isinstance(encoding, JsonEncoding)
    shards, ending, watchers = database.shards, database.lifetimes.by_key, database.watchers
    ops, wrap, out, longest = journal.ops, encoding.wrap, client.out, pipeline.limits.key
    requests, answered = encoding.requests, encoding.answered
    index, first = journal.index, at
    stamp = journal.stamps.last if ops else journal.stamps.catch_up()
    while at < stop:
        try:
            message = _decode(lines[at])
            value = to_text(bytes(message.params.value))
        except (MsgspecError, ValueError, RecursionError, CommandError):
            break
        name, number = message.params.key, message.id
        if not name or not name.isprintable() or " " in name or name[0] == "$" or name[-1] == "*":
            break
        key, version = name.encode(), 0
        shard = shards[hash(key) & MASK]
        old = shard.get(key)
        if old is not None:
            version, key = old[VERSION] + 1, old[KEY]
        if version < 0 or key in ending or len(key) > longest or not 0 < number < _IDS:
            break
        index += 1
        stamp += 1
        at += 1
        shard[key] = op = (value, version, index, stamp, SET, database.number, key)
        ops.append(op)
        out.append(wrap(_ANSWER % (number, index, stamp)))
        requests.popleft()
        answered.append(number)
        if watchers:
            pipeline.notify(database, op)
            if pipeline.turn_is_over():
                client.room = -1
                break
    if at > first:
        journal.index = database.last_index = client.needed = index
        journal.stamps.last = stamp
        client.answers += at - first
        pipeline.counters.sets += at - first
        if not client.dirty:
            client.dirty = True
            pipeline.delivery.dirty.append(client)
    return at
