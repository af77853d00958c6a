"""``nun-db oplog dump``: prints log entries. Token hashes are never printed."""

from __future__ import annotations

import json
import os
from itertools import islice
from typing import Any, Final

import click

from nuntwist.base.log_entry import (
    CREATE_DATABASE,
    DROP_DATABASE,
    KIND_NAMES,
    SET,
)
from nuntwist.cli.oplog.common import (
    data_directory,
    epoch_text,
    incomplete_text,
    json_option,
    open_directory,
    time_text,
)
from nuntwist.cli.output import complain, say
from nuntwist.cli.usage import refuse_unused
from nuntwist.database.database import is_secret
from nuntwist.errors import CorruptData
from nuntwist.storage.oplog.inspect import (
    Logged,
    read_entries,
)

HIDDEN: Final = b"<hidden>"


@click.command()
@json_option
@click.option("--from", "first", type=click.IntRange(1), default=1, help="Index of the first entry")
@click.option(
    "--db", type=click.IntRange(0), help="Print only the entries of the database with this id"
)
@click.option("--count", type=click.IntRange(0), help="Maximum number of entries to print")
@click.argument("file", required=False)
def dump(as_json: bool, first: int, db: int | None, count: int | None, file: str | None) -> int:
    """Print the entries of the log, one per line.

    The tab-separated fields are index, time, kind, database id, key, value, version, stamp, epoch
    and node. Token hashes are hidden. With FILE (a name in the data directory, or a path), print
    that file instead of the log: for example divergent-EPOCH-INDEX.op, which holds the entries that
    a member of a replica set truncated from its log after a failover.
    """
    place = os.path.dirname(file or "")
    if place and os.path.realpath(place) != os.path.realpath(data_directory()):
        refuse_unused("with a FILE in another directory", "dbs_dir")
    line_of = json_line if as_json else text_line
    with open_directory(file) as files:
        found = read_entries(files, first, db, os.path.basename(file or ""))
        try:
            for one in islice(found, count):
                if isinstance(one, Logged):
                    say(line_of(one))
                else:
                    complain(f"{one.name} ends with an {incomplete_text(one)}.")
        except CorruptData as damage:
            return complain(f"{damage}; the entries before it were printed.")
    return 0


def _fields(logged: Logged) -> dict[str, bytes | str | int | None]:
    """Return the printed fields of a log entry, in order, with secrets hidden."""
    value, version, index, stamp, kind, database, key = logged.entry
    if kind == CREATE_DATABASE:
        strategy, space, _ = (value or b"").partition(b" ")
        value = strategy + space + HIDDEN if space else HIDDEN
    elif kind == SET and is_secret(key):
        value = HIDDEN
    return {
        "index": index,
        "time": time_text(stamp),
        "kind": KIND_NAMES[kind],
        "db": database,
        "key": key,
        "value": None if kind == DROP_DATABASE else value,
        "version": version,
        "stamp": stamp,
        "epoch": epoch_text(logged.epoch),
        "node": f"{logged.node:016x}",
    }


def text_line(logged: Logged) -> str:
    """Format a log entry as tab-separated fields."""
    return "\t".join(
        "-" if field is None else _escaped(field) if isinstance(field, bytes) else str(field)
        for field in _fields(logged).values()
    )


def json_line(logged: Logged) -> str:
    """Format a log entry as JSON. Bytes that are not UTF-8 are also given in hexadecimal."""
    data: dict[str, Any] = {}
    for name, field in _fields(logged).items():
        if isinstance(field, bytes):
            data[name] = field.decode("utf-8", "backslashreplace")
            if data[name].encode() != field:
                data[f"{name}_hex"] = field.hex()
        elif field is not None:
            data[name] = field
    return json.dumps(data, ensure_ascii=False)


def _escaped(text: bytes) -> str:
    """Decode bytes for one field of a line. Invalid UTF-8 and control characters are escaped as in
    Python."""
    decoded = text.replace(b"\\", b"\\\\").decode("utf-8", "backslashreplace")
    if decoded.isprintable():
        return decoded
    return "".join(
        one if one.isprintable() else one.encode("unicode_escape").decode() for one in decoded
    )
