"""The fast path of the classic dialect: ``get``, ``set`` and ``increment`` on ordinary keys.

The general path (parse, authorise and run one command at a time) has the same effect; a test runs
both on random conversations and compares every byte. This module exists because these commands
are nearly all of the traffic, and each function call or attribute look-up that is saved is worth 2
to 5 % of a node's throughput. So whatever is the same for all lines of a read (the session, the
database, the watchers, the counters) is looked up once, outside the loops.

:func:`fast_database` decides whether a session may use this fast path or that of the JSON dialect.
In addition, each line must meet these conditions. The fast path stops at the first line that does
not, and leaves it to the general path:

- the chunk is plain (see :data:`nuntwist.core.protocol.framing.Chunk`), so a line needs no
  cleaning and its key is no ``$`` key;
- the policy of the session allows everything;
- for a write, writes are accepted, the quota and the memory have room, and the key is not too long;
- the key has no TTL, is not ephemeral, and has no open conflict.

``apply_sets`` is the fast path of a secondary, which gets these writes as replicated log entries.
"""

from collections import deque
from collections.abc import Mapping, Set
from typing import Any, Protocol

from nuntwist.base.limits import KEY_MEMORY, Limits
from nuntwist.base.log_entry import ADMIN_ID, SET, LogEntry
from nuntwist.base.metrics import Counters
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.pipeline.idempotency import IdempotencyTable
from nuntwist.core.protocol.classic.encoding import FRAMES, LINES
from nuntwist.core.protocol.framing import frame_head
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.delivery import Delivery
from nuntwist.core.sessions.output import OutputKind
from nuntwist.core.sessions.session import Session
from nuntwist.core.sessions.subscriptions import Subscriptions
from nuntwist.core.watches.send_changes import ChangeSender
from nuntwist.model.database import MASK, TOMBSTONE_VERSION, StoredDatabase
from nuntwist.model.json_values import EMPTY, whole_number

_G, _S, _SPACE, DOLLAR = b"gs $"
_INT64 = (-(2**63), 2**63 - 1)
_SMALL_INT = (1 << 30) - 1
"""CPython compares integers up to this size faster."""
_FRAMES = b"%bvalue %b\n" + FRAMES.ok


class PipelineParts(Protocol):
    """The attributes of :class:`nuntwist.core.pipeline.pipeline.Pipeline` that the fast paths
    use."""

    limits: Limits
    counters: Counters
    journal: Journal
    node_state: NodeState
    scheduler: Scheduler
    delivery: Delivery
    subscriptions: Subscriptions
    changes: ChangeSender
    idempotency: IdempotencyTable
    validated: Set[bytes]


def fast_database(pipeline: PipelineParts, session: Session) -> StoredDatabase | None:
    """Return the database of a session if it may use a fast path there; else None.

    The fast paths are off in ``$admin``, in a database with rules, validators, links or files,
    for a session with its own read or write concern, and until the node has caught up after its
    start.
    """
    database = session.identity.database
    validated = pipeline.validated
    if database is None or database.number == ADMIN_ID or session.has_concern:
        return None
    if database.rules is not None or database.links is not None or database.files.records:
        return None
    if validated and (b"" in validated or database.name in validated):
        return None
    return None if pipeline.node_state.is_starting else database


def run(pipeline: PipelineParts, session: Session, lines: list[bytes], at: int, stop: int) -> int:
    """Run the commands ``lines[at:stop]``, up to the first one that needs the general path.

    :return: the index of the first line that was not run.
    """
    database = fast_database(pipeline, session)
    if database is None:
        return at
    if (
        session.identity.principal.user or database.permissions
    ) and session.identity.policy.text is not None:
        return at
    # A client that does not pipeline sends single lines. They skip the loop, whose overhead would
    # exceed their cost.
    single = len(lines) == 1 and lines[0][:4]
    if single == b"set ":
        try:
            at = stop = _sets(pipeline, session, database, lines)
            pipeline.counters.sets += at
        except Exception as error:
            pipeline.journal.interrupted(error)
            raise
    elif single == b"get " and session.output.direct and not session.output.dirty:
        key = lines[0][4:]
        journal = pipeline.journal
        entry = database.shards[hash(key) & MASK].get(key)
        if (
            entry
            and (value := entry.value)
            and journal.index == journal.visible
            and session.encoding is LINES
            and key not in database.lifetimes.by_key
        ):
            session.write(b"value " + value + b"\nok \n")
            pipeline.counters.gets += 1
            return 1
    while at < stop and (line := lines[at]) and line[0] in b"gsi":
        if line[0] == _G:
            count = _gets(pipeline, session, database, lines[at:stop], stop == len(lines))
        else:
            try:
                if line[0] == _S:
                    count = _sets(pipeline, session, database, lines[at:stop])
                    pipeline.counters.sets += count
                else:
                    count = _increments(pipeline, session, database, lines[at:stop])
            except Exception as error:
                pipeline.journal.interrupted(error)
                raise
        at += count
        if not count or session.output.room < 0:
            break
    if session.output.mark_dirty():
        pipeline.delivery.dirty.append(session)
    return at


def _gets(
    pipeline: PipelineParts,
    session: Session,
    database: StoredDatabase,
    lines: list[bytes],
    are_last: bool,
) -> int:
    """Run the ``get`` commands at the start of ``lines``; return how many were run."""
    shards = database.shards
    output = session.output
    room = output.room
    index = output.index
    visible = pipeline.journal.visible
    # If clients may already see all log entries, the loop need not read each entry's log index,
    # which would cost a CPU cache miss.
    is_ahead = pipeline.journal.index > visible
    values = []
    expiring = database.lifetimes.by_key
    for line in lines:
        key = line.removeprefix(b"get ")
        if key == line or (expiring and key in expiring):
            break
        if (entry := shards[hash(key) & MASK].get(key)) is not None:
            value = entry.value
            if value is None:
                value = EMPTY
            if is_ahead and entry.index > index:
                index = entry.index
        elif key and _SPACE not in key:
            value = EMPTY
        else:
            break
        values.append(value)
        room -= len(value)
        if room < 0:
            break
    count = len(values)
    if count and session.encoding is LINES:
        data = b"value " + b"\nok \nvalue ".join(values) + b"\nok \n"
    elif count and session.encoding is FRAMES:
        data = b"".join([_FRAMES % (frame_head(len(value) + 7), value) for value in values])
    else:
        return 0
    pipeline.counters.gets += count
    if not output.items and are_last and count == len(lines) and output.direct and index <= visible:
        # These reads return only data that clients may already see, so send the responses at once
        # instead of at the end of the batch.
        session.write(data)
    else:
        kind: OutputKind = "read" if is_ahead and pipeline.journal.waits_for_commit else "response"
        output.add_responses(kind, data, count, index, output.room - room)
    return count


def _sets(
    pipeline: PipelineParts, session: Session, database: StoredDatabase, lines: list[bytes]
) -> int:
    """Run the ``set`` commands at the start of ``lines``; return how many were run."""
    if not pipeline.node_state.accepts_writes:
        return 0
    journal = pipeline.journal
    shards = database.shards
    watchers = database.watchers
    entries = journal.batch
    key_index = database.key_index
    usage = database.usage
    must_store = usage.has_quota or database.scans
    is_simple = not (must_store or database.pattern_lengths or key_index.followers)
    room = usage.memory.room if usage.memory.room < _SMALL_INT else _SMALL_INT
    grown = 0
    created = 0
    expiring = database.lifetimes.by_key
    encoding: Any = session.encoding
    number = database.number
    index = responded = journal.index
    # The writes of a batch share one timestamp object, which saves a seventh of a small key.
    stamp = journal.stamps.last if entries else 0
    for line in lines:
        try:
            word, key, value = line.split(b" ", 2)
        except ValueError:
            break
        if word != b"set" or (expiring and key in expiring):
            break
        shard = shards[hash(key) & MASK]
        if (old := shard.get(key)) is not None and (version := old.version + 1) > 0:
            # Reuse the stored key object in the new entry, which saves memory and cache misses.
            key = old.key
            # The old value is not None here, because a removed key has a negative version.
            after = grown + len(value) - len(old.value)  # type: ignore[arg-type]
        elif (old is None or _is_removed(old)) and 0 < len(key) <= pipeline.limits.key:
            version = 0
            after = grown + KEY_MEMORY + len(key) + len(value)
        else:
            break
        if after > room and after > grown:
            break
        stamp = stamp or journal.stamps.next()
        entry = LogEntry(value, version, index + 1, stamp, SET, number, key)
        if is_simple and not (watchers and key in watchers):
            shard[key] = entry
            if not version:
                key_index.on_change(key, old, entry)
                created += 1
        else:
            is_watched = database.pattern_lengths or key in watchers or key_index.followers
            # A key may have thousands of watchers, so stop if the output is full or time is up.
            if is_watched and (session.output.room < 0 or pipeline.scheduler.turn_is_over()):
                break
            if not _store(database, shard, old, entry):
                break
            created += not version
            if is_watched:
                # If the writer watches this key, its earlier responses must precede the event.
                calls = index - responded
                responses = encoding.ok * calls
                session.output.add_responses("response", responses, calls, index, len(value))
                responded = index
                pipeline.subscriptions.notify(database, entry)
        entries.append(entry)
        index = entry.index
        grown = after
    if (grown or created) and not must_store:
        usage.grow(created, grown)
    if count := index - journal.index:
        calls = index - responded
        session.output.add_responses("response", encoding.ok * calls, calls, index, 0)
        journal.advance_to(index)
        database.last_index = index
    return count


def _is_removed(entry: LogEntry) -> bool:
    return entry.value is None and entry.version == TOMBSTONE_VERSION


def _increments(
    pipeline: PipelineParts, session: Session, database: StoredDatabase, lines: list[bytes]
) -> int:
    """Run the ``increment`` commands at the start of ``lines``, each as a ``set`` of its sum;
    return how many were run."""
    count = 0
    for line in lines:
        word, _, arguments = line.partition(b" ")
        if word != b"increment":
            break
        key, _, amount = arguments.partition(b" ")
        held = database.value(key)
        number = 0 if held is None else whole_number(held, *_INT64)
        added = whole_number(amount or b"1", *_INT64)
        if number is None or added is None or abs(number + added) >= 2**63:
            break
        if not _sets(pipeline, session, database, [b"set %b %d" % (key, number + added)]):
            break
        count += 1
        pipeline.counters.note_command("increment")
    return count


def _store(
    database: StoredDatabase, shard: dict[bytes, LogEntry], old: LogEntry | None, entry: LogEntry
) -> bool:
    """Store an entry; return False if the quota refuses it. The database's size is updated here
    only if it has a quota or a scan in progress. Otherwise the caller updates the size once for all
    its commands."""
    key = entry.key
    if database.usage.has_quota or database.scans:
        if database.usage.refusal((old, key, entry.value or b"")):
            return False
        database.store(entry)
    else:
        shard[key] = entry
        database.key_index.on_change(key, old, entry)
    return True


def apply_sets(
    journal: Journal, by_id: Mapping[int, StoredDatabase], entries: deque[LogEntry], last: int
) -> None:
    """Apply and pop the log entries at the front of a queue, as long as they set plain keys of one
    database that are not watched on this node.

    :param entries: not empty; the first is the successor of the last applied entry.
    :param last: the last log index to apply.
    """
    database = by_id.get(entries[0].database_id)
    if database is None or database.pattern_lengths:
        return
    shards = database.shards
    watchers = database.watchers
    number = database.number
    key_index = database.key_index
    applied = 0
    created = 0
    grown = 0
    while entries and not key_index.followers:
        entry = entries[0]
        key = entry.key
        value = entry.value
        if entry.index > last or entry.kind != SET or entry.database_id != number or value is None:
            break
        if not key or key[0] == DOLLAR or key in watchers:
            break
        shard = shards[hash(key) & MASK]
        old = shard.get(key)
        if database.scans:
            database.before_replace(key, old)
        shard[key] = entries.popleft()
        if old is None or (held := old.value) is None:
            key_index.on_change(key, old, entry)
            created += 1
            grown += KEY_MEMORY + len(key) + len(value)
        else:
            grown += len(value) - len(held)
        applied = entry.index
    if applied:
        database.usage.grow(created, grown)
        journal.advance_to(applied)
        database.last_index = applied
