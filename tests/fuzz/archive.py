"""Fuzz targets for backup archives, NunDB data files, JSON lines and Firebase exports."""

import base64
import io
import re

from nuntwist.base.log_entry import IN_RESOLUTION, SET, LogEntry
from nuntwist.base.text import NotText
from nuntwist.core.operations.writes.foreign_entries import HIGHEST_VERSION
from nuntwist.errors import CorruptData
from nuntwist.features.backups import import_sources
from nuntwist.features.backups.firebase import Conversion, WrongExport, read_export
from nuntwist.features.backups.import_sources import WrongLine, line_of, read_lines
from nuntwist.model.access.rules.templates import Template
from nuntwist.model.access.tokens import secrets
from nuntwist.storage.archive_format import (
    ArchiveHead,
    ArchiveReader,
    ArchiveWriter,
    DatabaseHead,
    Piece,
)
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.testing import MemoryNode
from tests.fuzz.language import parse_number
from tests.fuzz.oplog import CHEAP, content_of, use
from tests.fuzz.target import nothing_fails, put, tried, unbundle, ways_to_cut
from tests.support.inputs.archives import archive_of

MAX_REASON = 300


def archive(data: bytes) -> None:
    """Check that an archive parses the same however it is split into chunks, and that a valid
    archive is unchanged after being written and read again."""
    results = []
    for pieces in ways_to_cut(data):
        found = list[Piece]()
        reader = ArchiveReader("a test")
        output = ""
        try:
            for piece in pieces:
                for one in reader.feed(piece):
                    found.append(one)
            reader.finish()
        except CorruptData as error:
            output = error.reason
            _check_reason(error)
        results.append((found, output))
    assert all(result == results[0] for result in results)
    if results and not results[0][1]:
        assert _entries(_written(results[0][0])) == _entries(results[0][0])


def _check_reason(error: CorruptData) -> None:
    """Check that the error is one short line, because it is sent to a terminal or a client."""
    assert "\n" not in str(error)
    assert len(error.reason) <= MAX_REASON
    str(error).encode()


def _written(pieces: list[Piece]) -> list[Piece]:
    writer, written = ArchiveWriter(), b""
    for piece in pieces:
        if isinstance(piece, ArchiveHead):
            written += writer.begin(piece)
        elif isinstance(piece, DatabaseHead):
            written += writer.database(piece)
        elif isinstance(piece, list):
            written += writer.entries(piece)
    return list(ArchiveReader("a test").feed(written + writer.end()))


def _entries(pieces: list[Piece]) -> list[object]:
    found: list[object] = []
    for piece in pieces:
        found += piece if isinstance(piece, list) else [piece]
    return found


def restore(data: bytes) -> None:
    """Restore the input as an archive, in each restore mode.

    Except in merge mode, a failed restore must leave the databases unchanged. Afterwards the data
    must be usable and survive a restart.
    """
    with nothing_fails(), put(secrets, HIGHEST_COST=CHEAP):
        for mode in ("new", "force", "merge"):
            saved = MemoryFiles()
            node = MemoryNode(oplog=FileOplog(saved, 7))
            admin = node.admin("create-db shop t", "use-db shop t", "set apple 1")
            before = content_of(node)
            admin.ask(f"restore-begin {mode}")
            output = admin.ask(
                f"restore-write 1 {base64.b64encode(data).decode()}\nrestore-commit 1"
            )
            output = output.partition("error the database was replaced")[0]
            assert len(output.splitlines()) == 2 + ("restored" in output), output
            if "restored" not in output and mode != "merge":
                assert content_of(node)[1:] == before[1:]
            use(node)
            content = content_of(node)
            node.oplog.close()
            again = MemoryNode(oplog=FileOplog(saved, 7), storage=node.storage)
            assert content_of(again) == content


def entries(data: bytes) -> None:
    """Build a well-formed archive from lines of text, and restore it.

    The fuzzer thus mutates the entries without breaking the archive's framing. The first line has
    the database's conflict strategy and name. Each other line has the version, key and value of an
    entry.
    """
    first, *rest = data.split(b"\n")
    strategy, _, name = first.decode("utf-8", "replace").encode().partition(b" ")
    ops: list[LogEntry] = []
    for line in rest:
        version, key, value = (*line.split(b" ", 2), b"", b"")[:3]
        number = parse_number(version)
        if number is not None:
            ops.append(LogEntry(value, number, 0, 0, SET, 0, key))
    restore(b"".join(archive_of([(DatabaseHead(name, strategy), ops)], "", "")))


def lines(data: bytes) -> None:
    """Check that JSON lines either fail with a short error or parse to entries that round-trip."""
    try:
        found = list(read_lines(data.split(b"\n")))
    except WrongLine as error:
        assert "\n" not in str(error)
        assert len(str(error)) <= MAX_REASON
        str(error).encode()
        return
    for op in found:
        _check_entry(op)
        assert list(read_lines([line_of(op).encode()])) == [op]


def firebase(data: bytes) -> None:
    """Check that a converted Firebase export has unique keys, each matching a given key
    template."""
    templates = [Template(one) for one in ("{a}/c", "m/{a}/{b}", "m/{a}")]
    conversion = Conversion(templates, None, 200)
    found = tried(
        (WrongExport, NotText), lambda: list(conversion.entries(read_export(io.BytesIO(data))))
    )
    keys = [op.key for op in found or ()]
    assert len(set(keys)) == len(keys)
    for op in found or ():
        _check_entry(op)
        assert not op.key.startswith(b"$")
        assert any(re.fullmatch(template.regex, op.key) for template in templates)
    assert all(line.isprintable() for line in conversion.left_out.lines())


def _check_entry(op: LogEntry) -> None:
    key, value = op.key, op.value
    assert value is not None
    assert key
    assert not {*b" \n"} & {*key}
    assert b"\n" not in value
    key.decode()
    value.decode()
    assert 0 <= op.version <= HIGHEST_VERSION or op.version == IN_RESOLUTION


def files(data: bytes) -> None:
    """Check that NunDB's data files are either reported as corrupt or parse to valid entries."""
    meta, keys, values = unbundle(data, 3)
    strategy = tried(CorruptData, import_sources.strategy_in, "meta", meta)
    assert strategy in (None, b"none", b"newer", b"arbiter")
    try:
        found = list(import_sources.entries_in("d", keys, values))
    except CorruptData as error:
        str(error).encode()
        assert len(error.reason) <= MAX_REASON
        return
    for op in found:
        _check_entry(op)
    assert len({op.key for op in found}) == len(found)
