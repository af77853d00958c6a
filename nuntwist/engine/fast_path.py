"""The fast path: ``get KEY`` and ``set KEY VALUE`` on plain keys.

The general path (parse, authorise, handler, one command at a time) does the same, and a test runs
both side by side on random conversations and compares every byte. This module exists because these
two commands are nearly all of the traffic, and each function call or attribute look-up that is left
out is worth 2 to 5 % of a node's throughput. So what is the same for a whole chunk (the session,
the database, the watchers, the counters) is looked up once, and the loops contain only what differs
from line to line.

It takes lines only under these conditions, and stops before the first line that does not meet them;
the general path then takes that line:

- the chunk is plain (see :class:`nuntwist.language.framing.Chunk`), so a line needs no
  cleaning and its key is no ``$`` key;
- the session may read and write every plain key of its database, and that is not ``$admin``,
  some of whose keys belong to the server;
- for ``set``, writes are taken, the quota of the database has room, and key and value are not
  too long;
- the session has no write concern or read concern of its own;
- the key is not in conflict resolution, no view of the database is open, and no listing would
  have to be told of a new key.

``single`` takes chunks of one line, under the same conditions. ``apply_sets`` is the same for a
secondary, which gets these commands as operations of its primary.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import TYPE_CHECKING, Protocol

from nuntwist.database.database import MASK
from nuntwist.language.replies import EMPTY, FRAMES, LINES
from nuntwist.values import ADMIN_ID, DATABASE, INDEX, KEY, SET, VALUE, VERSION, Op

if TYPE_CHECKING:
    from nuntwist.counters import Counters
    from nuntwist.database.database import Database
    from nuntwist.database.limits import Limits
    from nuntwist.engine.journal import Journal
    from nuntwist.engine.scheduler import Scheduler
    from nuntwist.sessions.session import Client

GET = b"get "
SET_WORD = b"set"
SPACE, DOLLAR = b" $"

LONGEST_SMALL_FRAME = 125 - len(b"value \n")
"""The longest value whose ``value`` message fits a frame with a head of two bytes."""

_LINE_VALUE = b"value %b\nok \n"
_FRAME_VALUE = b"\x81%cvalue %b\n\x81\x04ok \n"


class Core(Protocol):
    """What is used here of :class:`nuntwist.engine.pipeline.Pipeline`."""

    limits: Limits
    counters: Counters
    journal: Journal
    scheduler: Scheduler
    dirty: list[Client]

    def notify(self, database: Database, op: Op) -> None:
        """Notify the watchers of a key."""


def run(pipeline: Core, client: Client, lines: list[bytes], at: int, stop: int) -> int:
    """Run the commands ``lines[at:stop]`` as far as the fast path takes them.

    :return: the place of the first line that it did not take.
    """
    database = client.database
    if database is None or database.number == ADMIN_ID:
        return at
    if (client.user is not None or database.permissions) and not client.unrestricted():
        return at
    if client.has_concern:
        return at
    first, gets = at, 0
    while at < stop and client.room >= 0:
        start = at
        if lines[at][:4] == GET:
            at = _gets(pipeline, client, database, lines, at, stop)
            gets += at - start
        elif pipeline.journal.refusal is None:
            at = _sets(pipeline, client, database, lines, at, stop)
        if at == start:
            break
    if at > first:
        client.answers += at - first
        pipeline.counters.gets += gets
        pipeline.counters.sets += at - first - gets
        if not client.dirty:
            client.dirty = True
            pipeline.dirty.append(client)
    return at


def single(pipeline: Core, client: Client, lines: list[bytes]) -> bool:
    """Run a chunk of one plain line, of a session with nothing waiting.

    A client that waits for each answer sends such chunks. The loops below have nothing to share
    then, and would cost more than the command. A read that depends on nothing new is answered at
    once, without a batch.

    :return: whether the line was taken; if not, nothing has happened.
    """
    database, (line,) = client.database, lines
    if database is None or database.number == ADMIN_ID:
        return False
    if (client.user is not None or database.permissions) and not client.unrestricted():
        return False
    if client.has_concern:
        return False
    if line[:4] == GET:
        return _get(pipeline, client, database, line[4:])
    return _set(pipeline, client, database, lines)


def _get(pipeline: Core, client: Client, database: Database, key: bytes) -> bool:
    op = database.shards[hash(key) & MASK].get(key)
    if op is None:
        if not key or SPACE in key:
            return False
        found = EMPTY
    else:
        value, journal = op[VALUE], pipeline.journal
        if journal.index > journal.visible and op[INDEX] > journal.visible:
            return False
        found = EMPTY if value is None else value
    if client.dirty or not client.direct:
        return False
    encoding = client.encoding
    if encoding is LINES:
        client.write(_LINE_VALUE % found)
    elif encoding is FRAMES and len(found) <= LONGEST_SMALL_FRAME:
        client.write(_FRAME_VALUE % (len(found) + 7, found))
    else:
        return False
    pipeline.counters.gets += 1
    return True


def _set(pipeline: Core, client: Client, database: Database, lines: list[bytes]) -> bool:
    parts = lines[0].split(b" ", 2)
    if len(parts) != 3 or parts[0] != SET_WORD:
        return False
    _, key, value = parts
    journal = pipeline.journal
    if not key or key in database.watchers or database.pattern_lengths:
        return False
    if database.scans or journal.refusal is not None:
        return False
    usage = database.usage
    if usage is not None and not usage.fits(lines, 0, 1):
        return False
    shard = database.shards[hash(key) & MASK]
    old = shard.get(key)
    version = 0
    if old is not None:
        version, key = old[VERSION] + 1, old[KEY]
    if version <= 0:
        if version < 0 or len(key) > pipeline.limits.key:
            return False
        # The key is new, or was removed a moment ago.
        if usage is not None and not usage.free_keys():
            return False
    ops, stamps = journal.ops, journal.stamps
    stamp = stamps.last if ops else stamps.next()
    journal.index = database.last_index = client.needed = index = journal.index + 1
    shard[key] = op = (value, version, index, stamp, SET, database.number, key)
    if usage is not None:
        usage.note(old, op)
    ops.append(op)
    client.out.append(client.encoding.ok)
    client.answers += 1
    pipeline.counters.sets += 1
    if not client.dirty:
        client.dirty = True
        pipeline.dirty.append(client)
    return True


def _gets(
    pipeline: Core, client: Client, database: Database, lines: list[bytes], at: int, stop: int
) -> int:
    encoding = client.encoding
    if encoding is LINES:
        return _gets_as_lines(pipeline, client, database, lines, at, stop)
    if encoding is not FRAMES:
        return at
    # If all operations are visible, the index of an entry need not be fetched from memory.
    fresh = pipeline.journal.index > pipeline.journal.visible
    shards = database.shards
    add, needed, room = client.out.append, client.needed, client.room
    while at < stop and room >= 0:
        line = lines[at]
        if line[:4] != GET:
            break
        key = line[4:]
        op = shards[hash(key) & MASK].get(key)
        if op is None:
            if not key or SPACE in key:
                break
            found = EMPTY
        else:
            value = op[VALUE]
            found = EMPTY if value is None else value
            if fresh and op[INDEX] > needed:
                needed = op[INDEX]
        size = len(found)
        room -= size
        if size <= LONGEST_SMALL_FRAME:
            add(_FRAME_VALUE % (size + 7, found))
        else:
            add(encoding.message_head(size + 7) + b"value %b\n" % found + encoding.ok)
        at += 1
    client.needed, client.room = needed, room
    return at


def _gets_as_lines(
    pipeline: Core, client: Client, database: Database, lines: list[bytes], at: int, stop: int
) -> int:
    """The same as ``_gets`` for lines. The text between two values is always the same, so all
    answers are joined at once, for a fifth of the cost."""
    fresh = pipeline.journal.index > pipeline.journal.visible
    shards, needed, room = database.shards, client.needed, client.room
    values: list[bytes] = []
    add = values.append
    for line in lines[at:stop]:
        if line[:4] != GET:
            break
        key = line[4:]
        op = shards[hash(key) & MASK].get(key)
        if op is None:
            if not key or SPACE in key:
                break
            value: bytes | None = EMPTY
        else:
            value = op[VALUE]
            if fresh and op[INDEX] > needed:
                needed = op[INDEX]
        if value is None:
            value = EMPTY
        add(value)
        room -= len(value)
        if room < 0:
            break
    if values:
        client.out.append(b"value %b\nok \n" % b"\nok \nvalue ".join(values))
        client.needed, client.room = needed, room
    return at + len(values)


def _sets(
    pipeline: Core, client: Client, database: Database, lines: list[bytes], at: int, stop: int
) -> int:
    journal, shards, watchers = pipeline.journal, database.shards, database.watchers
    patterns = database.pattern_lengths
    if database.scans and any(scan.of_values for scan in database.scans):
        return at
    usage, longest = database.usage, pipeline.limits.key
    new, free = 0, stop
    if usage is not None:
        # In the loop these checks would cost 5 % even without a quota.
        free, stop = usage.free_keys(), usage.fits(lines, at, stop)
    number, listed = database.number, bool(database.scans)
    add_op = journal.ops.append
    replaced: list[Op | None] = []
    add_replaced = None if usage is None else replaced.append
    add, ok, room = client.out.append, client.encoding.ok, client.room
    index = before = journal.index
    stamp, answered = 0, at
    while at < stop and room >= 0:
        parts = lines[at].split(b" ", 2)
        if len(parts) != 3 or parts[0] != SET_WORD:
            break
        _, key, value = parts
        shard = shards[hash(key) & MASK]
        old = shard.get(key)
        if old is None:
            version = 0
        else:
            # One key object for the dictionary and the entry: less memory, fewer cache misses.
            version, key = old[VERSION] + 1, old[KEY]
        if not key:
            break
        if version <= 0:
            # The key is new, or was removed a moment ago.
            new += 1
            if version < 0 or listed or new > free or len(key) > longest:
                break
        index += 1
        stamp = stamp or journal.stamp()
        op = (value, version, index, stamp, SET, number, key)
        shard[key] = op
        add_op(op)
        if add_replaced is not None:
            add_replaced(old)
        if patterns or key in watchers:
            # This client may watch the key itself: the answers before the event come first.
            add(ok * (at - answered))
            answered = at
            pipeline.notify(database, op)
            # Thousands may watch the key: then the rest is run in a later turn.
            room = -1 if pipeline.scheduler.has_run_out() else room - len(value)
        at += 1
    if index > before:
        add(ok * (at - answered))
        journal.index = database.last_index = client.needed = index
        if usage is not None:
            usage.note_all(replaced, journal.ops[before - index :])
    client.room = room
    return at


def apply_sets(journal: Journal, by_id: Mapping[int, Database], ops: deque[Op], last: int) -> None:
    """Apply and remove the first operations of a queue, as long as they set plain keys of one
    database that are not watched here.

    :param ops: at least one; the first follows on the last one applied.
    :param last: the last index to apply.
    """
    database = by_id.get(ops[0][DATABASE])
    if database is None or database.scans or database.pattern_lengths or database.usage is not None:
        return
    shards, watchers, number = database.shards, database.watchers, database.number
    applied = 0
    while ops:
        _, _, index, _, kind, of_database, key = ops[0]
        if index > last or kind != SET or of_database != number:
            break
        if not key or key[0] == DOLLAR or key in watchers:
            break
        shards[hash(key) & MASK][key] = ops.popleft()
        applied = index
    if applied:
        journal.index = database.last_index = applied
