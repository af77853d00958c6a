"""Fuzz targets for the log files, and for starting a node from them."""

import re

from msgspec import structs

from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import (
    BEGIN_EPOCH,
    CREATE_DATABASE,
    NAME_DATABASE,
    Epoch,
    LogEntry,
)
from nuntwist.errors import CorruptData, StartError
from nuntwist.model.access.tokens import secrets
from nuntwist.model.database import CONNECTIONS_KEY, SHARDS
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.oplog.inspect import Logged, read_entries, segment_reports
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.record import encode
from nuntwist.storage.oplog.segment import (
    BASE,
    SEGMENT_HEAD,
    Segment,
    read_base,
    segment_name,
    write_base,
)
from nuntwist.testing import MemoryNode
from tests.fuzz.language import parse_number
from tests.fuzz.target import nothing_fails, put, tried

NAME = segment_name(1)
FIRST_STAMP = 1767323045678 << 16
LIMITS = Limits(max_message_bytes=4_000, failed_logins=0)
_FINAL_LINE = re.compile(r"ok \n|error .*\n")
CHEAP = 1
"""The highest scrypt cost that these targets allow, so that hashing stays fast. Higher costs are
covered by the fuzz target ``secret``."""


def _files(data: bytes) -> MemoryFiles:
    files = MemoryFiles()
    files.contents[NAME] = bytearray(data)
    return files


def segment(data: bytes) -> None:
    """Check that the log inspection tools and the log itself find the same records and the same
    corruption in a segment file."""
    files = _files(data)
    (report,) = segment_reports(files)
    seen: list[Logged | Segment] = []
    try:
        seen += read_entries(files)
        damage = None
    except CorruptData as error:
        damage = error
    assert str(report.damage) == str(damage)
    log = FileOplog(files, 7)
    opened = tried((CorruptData, StartError), lambda: log.open() or True)
    if damage is None:
        assert opened
        remaining = [op for ops in log.read(0) for op in ops]
        assert remaining == [one.entry for one in seen if isinstance(one, Logged)]
        assert log.last.index == len(remaining)
        assert [(one.torn, one.damage) for one in segment_reports(files)] == [(0, None)]
    else:
        assert 0 <= damage.offset <= len(data)


def base(data: bytes) -> None:
    """Check that the file with the log's base position is either rejected or round-trips."""
    files = MemoryFiles()
    files.contents[BASE] = bytearray(data)
    found = tried(CorruptData, read_base, files)
    if found is not None:
        assert 0 <= found.index < 1 << 64
        assert 0 <= found.epoch.number < 1 << 64
        write_base(files, found)
        assert read_base(files) == found


def start(data: bytes) -> None:
    """Start a node from a log segment that has valid checksums but arbitrary contents.

    The node must either start or raise a documented error. If it starts, its data must be readable
    and writable, and must survive a snapshot and a restart.
    """
    files = _files(data)
    log = FileOplog(files, 7)
    with nothing_fails(), put(secrets, HIGHEST_COST=CHEAP):
        if tried((CorruptData, StartError), lambda: log.open() or True) is None:
            return
        found = tried(CorruptData, lambda: [op for ops in log.read(0) for op in ops])
        if found is None or not all(map(_is_possible, found)):
            return
        node = tried((CorruptData, StartError), lambda: MemoryNode(oplog=log))
        if node is None:
            return
        use(node)
        before = content_of(node)
        log.close()
        again = MemoryNode(oplog=FileOplog(files, 7), storage=node.storage)
        assert content_of(again) == before


def admin(data: bytes) -> None:
    """Send the input as admin commands over TCP.

    Each command must get a response, unless the connection is closed. A restart must reproduce the
    data, first from the log that the commands have left, and then from new snapshots.
    """
    with nothing_fails(), put(secrets, HIGHEST_COST=CHEAP):
        files = MemoryFiles()
        node = MemoryNode(oplog=FileOplog(files, 7), limits=LIMITS)
        node.admin("create-db d t", "use-db d t", "set a 1").close()
        client = node.admin("use-db d t")
        for line in data.split(b"\n"):
            client.deliver(line + b"\n")
            response = client.received()
            if not line.strip(b" ;\r"):
                continue
            if not _FINAL_LINE.search(response):
                node.clock.advance(10)
                response += client.received()
            if client.closed:
                break
            assert _FINAL_LINE.search(response), (line, response)
        node.clock.advance(10)
        client.taken().decode()
        assert client.closed or client.ask("ping").endswith("pong\nok \n")
        # Restart before ``use``, which overwrites keys and takes snapshots that replace the log.
        client.close()
        node = _restart_and_compare(node, files)
        use(node)
        _restart_and_compare(node, files)


def _restart_and_compare(node: MemoryNode, files: MemoryFiles) -> MemoryNode:
    before = content_of(node)
    node.oplog.close()
    restarted = MemoryNode(oplog=FileOplog(files, 7), storage=node.storage, limits=LIMITS)
    assert content_of(restarted) == before
    return restarted


def replay(data: bytes) -> None:
    """Build a well-formed log from lines of text, and start a node from it.

    The fuzzer thus mutates the entries without breaking the log's framing. Each line has the kind,
    database, version, key and value of a log entry.
    """
    ops: list[LogEntry] = []
    for line in data.split(b"\n"):
        kind, database, version, key, value = (*line.split(b" ", 4), *[b""] * 5)[:5]
        numbers = [parse_number(one) for one in (kind, database, version)]
        if None not in numbers and 0 < numbers[0] <= BEGIN_EPOCH and numbers[1] >= 0:
            index = len(ops) + 1
            ops.append(LogEntry(value, numbers[2], index, FIRST_STAMP + index, *numbers[:2], key))
    start(SEGMENT_HEAD + b"".join(encode(Epoch(1, 7), 7, [op]) for op in ops))


def _is_possible(op: LogEntry) -> bool:
    """Return whether a real node could have written this log entry.

    A database's id must be the log index of the entry that created it, keys and values must be
    UTF-8, and the timestamp and the version must leave room to be incremented.
    """
    try:
        # Check that both are UTF-8. The space keeps an incomplete character at the end of the key
        # from combining with the first bytes of the value.
        (op.key + b" " + (op.value or b"")).decode()
    except UnicodeDecodeError:
        return False
    kind, value = op.kind, op.value or b""
    return (
        op.stamp < 1 << 63
        and abs(op.version) < 1 << 62
        and (kind != CREATE_DATABASE or (op.database_id == op.index and b" " in value))
        and (kind != NAME_DATABASE or (value.isdigit() and len(value) < 20) or not value)
        and not {*b" \n"} & {*op.key}
        and b"\n" not in value
    )


def use(node: MemoryNode) -> None:
    """Exercise a node's data: list, read, write and remove keys, and take snapshots."""
    admin = node.admin("debug list-dbs", "debug list-dbs json", "list-users", "snapshot true")
    for name in sorted(node.core.catalogue.by_name):
        for text in (
            b"use-db %b nun-pwd" % name,
            b"keys",
            b"set new 1",
            b"conflicts",
            b"list-users",
            b"snapshot true",
        ):
            admin.deliver(text + b"\n")
        database = node.core.catalogue.by_name.get(name)
        if database is None:
            continue
        for key in [key for shard in range(SHARDS) for key in database.shards[shard]][:10]:
            for text in (b"get-safe %b", b"set %b 5", b"increment %b", b"remove %b", b"set %b v"):
                admin.deliver(text % key + b"\n")
        for key, pending in list(database.conflicts.items())[:5]:
            for number in [one.rpartition(b"_")[2] for one in pending]:
                admin.deliver(b"resolve %b %b %b 0 v\n" % (number, name, key))
    node.clock.advance(1)


def _comparable(op: LogEntry) -> LogEntry:
    """Leave out the timestamp of a key that lists a database in ``$admin``. A node that finds the
    database in a snapshot derives that key again, without a timestamp."""
    is_listing = op.database_id == 0 and op.value == b"{}"
    return structs.replace(op, stamp=0) if is_listing else op


def content_of(node: MemoryNode) -> list[object]:
    """Return the contents of all databases, without tombstones and the connection count."""
    return [
        (
            number,
            database.name,
            sorted(
                structs.astuple(_comparable(op))
                for shard in database.shards
                for op in shard.values()
                if op.value is not None and op.key != CONNECTIONS_KEY
            ),
        )
        for number, database in sorted(node.core.catalogue.by_id.items())
    ]
