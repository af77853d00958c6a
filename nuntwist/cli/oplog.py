"""``nun-db oplog``: reads, checks and repairs the log of a node in its data directory, and replays
entries of it.

``stat``, ``dump`` and ``verify`` only read, and may be used beside a running node; ``repair``
takes the lock of the data directory. Hashes of tokens are never shown.
"""

from __future__ import annotations

import json
import os
from base64 import b64encode
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from itertools import islice
from typing import Any, Final

import click

from nuntwist.cli.client import RemoteNode, batches, first_line
from nuntwist.cli.exec import parts_of
from nuntwist.cli.output import CliError, complain, flush, interruptible, say, shown
from nuntwist.cli.repair import has_snapshots, incomplete, repair_log
from nuntwist.database.database import is_secret
from nuntwist.errors import CorruptData, counted
from nuntwist.files import DiskFiles
from nuntwist.oplog.inspect import (
    Logged,
    SegmentReport,
    damage_of_base,
    operations,
    operations_in,
    segment_reports,
)
from nuntwist.oplog.segment import segments_in
from nuntwist.values import (
    CREATE_DATABASE,
    DATABASE,
    DROP_DATABASE,
    KEY,
    KIND,
    KIND_NAMES,
    REMOVE,
    SET,
    STAMP,
    VALUE,
    VERSION,
    Epoch,
    Op,
)

HIDDEN: Final = b"<hidden>"
ASK_REPAIR: Final = "nun-db oplog repair says what can be done."
REPLAYED_AT_ONCE: Final = 1 << 20
"""Characters of the commands in one request."""
_1970 = datetime(1970, 1, 1, tzinfo=UTC)

json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON")


@click.group(no_args_is_help=False)
@click.option("--dbs-dir", help="Data directory of the node  [NUN_DBS_DIR; default: dbs]")
def oplog(dbs_dir: str | None) -> None:
    """Read, check or repair the log of a node in its data directory.

    Only replay asks a node.
    """


def _directory() -> str:
    group = click.get_current_context().parent
    given = group and group.params["dbs_dir"]
    return os.path.expanduser(given or os.environ.get("NUN_DBS_DIR") or "dbs")


@contextmanager
def _files(name: str | None = None, repairing: bool = False) -> Iterator[DiskFiles]:
    """Open the data directory for reading.

    :param name: of a file that is read in place of the log; it may name another directory.
    :param repairing: whether the log may be missing.
    :raise CliError: there is no log, or something cannot be read.
    """
    directory = os.path.dirname(name or "") or _directory()
    if not os.path.isdir(directory):
        raise CliError(f"There is no directory {directory}; give another with --dbs-dir.")
    try:
        files = DiskFiles(directory, as_it_is=True)
        if name is None and not segments_in(files):
            if not has_snapshots(files):
                raise CliError(f"There is no operation log in {directory}.")
            if not repairing:
                raise CliError(f"The operation log in {directory} is missing: {ASK_REPAIR}")
        yield files
    except BrokenPipeError:
        # The reader of the output has gone.
        raise
    except OSError as error:
        path = os.path.basename(error.filename or "") or directory
        raise CliError(f"{shown(path)} cannot be read or written: {error.strerror}.") from None


@oplog.command()
@json_option
def stat(as_json: bool) -> int:
    """Check all of the log, as a start of the node does, and show its segments.

    The status is 1 for damage.
    """
    reports: list[SegmentReport] = []
    with _files() as files:
        base = damage_of_base(files)
        if base is not None and not as_json:
            say(str(base))
        for report in segment_reports(files):
            reports.append(report)
            if not as_json:
                say(f"{report.name}: {_in_words(report)}")
                # A large segment takes a while.
                flush()
    whole = [report for report in reports if report.operations]
    size, count = sum(report.size for report in reports), sum(one.operations for one in reports)
    if as_json:
        total: dict[str, Any] = {
            "first": whole[0].first if whole else None,
            "last": whole[-1].last if whole else None,
            "operations": count,
            "bytes": size,
            "segments": [_as_data(report) for report in reports],
        }
        say(json.dumps(total, ensure_ascii=False))
    else:
        say(f"{counted(len(reports), 'segment')}, {size} bytes, {count} operations")
    if base is None and all(report.damage is None for report in reports):
        return 0
    return complain(f"The log is damaged: {ASK_REPAIR}")


oplog.add_command(stat, "verify")


@oplog.command()
@json_option
@click.option(
    "--from", "first", type=click.IntRange(1), default=1, help="Index of the first operation"
)
@click.option("--db", type=click.IntRange(0), help="Id of the only database to print operations of")
@click.option("--count", type=click.IntRange(0), help="How many operations to print at most")
@click.argument("file", required=False)
def dump(as_json: bool, first: int, db: int | None, count: int | None, file: str | None) -> int:
    """Print operations of the log.

    The fields, one operation a line, are index, time, kind, id of the database, key, value,
    version, stamp, epoch and origin, parted by tabs. Hashes of tokens are hidden. FILE is a file
    of the data directory, or any path: what a node of a set has cut off its log
    (divergent-EPOCH-INDEX.op); without it the log itself is printed.
    """
    line_of = json_line if as_json else text_line
    with _files(file) as files:
        if file is None:
            found = operations(files, first, db)
        else:
            found = operations_in(files, os.path.basename(file), first, db)
        try:
            for one in islice(found, count):
                if isinstance(one, Logged):
                    say(line_of(one))
                else:
                    complain(f"{one.name} ends with an {incomplete(one)}.")
        except CorruptData as damage:
            return complain(f"{damage}; the operations before it were printed.")
    return 0


@oplog.command()
@click.option("--yes", is_flag=True, help="Do it")
def repair(yes: bool) -> int:
    """Repair the log, so that the node starts.

    It may be damaged, too short for its snapshots, or missing. A damaged log is cut where the
    damage begins; where the snapshots hold more than what is left, a new log begins after them.
    What is cut off is kept beside it, in files whose names hold .cut-; what it held is lost to the
    node. Without --yes only says what it would do. Copy the data directory first. The node must be
    stopped.
    """
    with _files(repairing=True):
        return repair_log(_directory(), yes)


@oplog.command()
@click.argument("file")
@click.pass_obj
def replay(node: RemoteNode, file: str) -> int:
    """Write again what a failover has cut off.

    FILE is what was cut off the log of a node (divergent-EPOCH-INDEX.op); nun-db --host names the
    running node that gets it. Of each key the last entry counts, and only where there is no later
    change. Removals are not replayed. The status is 1 where some entries were not written.
    """
    answers: Counter[str] = Counter()
    commands = map(_command, _latest(os.path.expanduser(file)))
    with interruptible("Interrupted; some entries may have been written."):
        for batch in batches(commands, REPLAYED_AT_ONCE):
            answers.update(map(first_line, parts_of(node.send(";".join(batch)))))
    say(f"{answers['empty']} of {answers.total()} keys were written")
    del answers["empty"]
    for reason, count in answers.most_common():
        say(f"{count} not written: {reason}")
    return int(bool(answers))


def _latest(path: str) -> Iterable[Op]:
    """The last entry of each key."""
    directory, name = os.path.split(path)
    latest: dict[tuple[int, bytes], Op] = {}
    for found in operations_in(DiskFiles(directory or ".", as_it_is=True), name):
        if isinstance(found, Logged) and found.op[KIND] == SET and found.op[KEY][:1] != b"$":
            latest[found.op[DATABASE], found.op[KEY]] = found.op
        elif isinstance(found, Logged) and found.op[KIND] == REMOVE:
            latest.pop((found.op[DATABASE], found.op[KEY]), None)
    return latest.values()


def _command(op: Op) -> str:
    texts = [b64encode(text).decode() for text in (op[KEY], op[VALUE] or b"")]
    return f"replay {op[DATABASE]} {op[STAMP]} {op[VERSION]} {' '.join(texts)}".rstrip()


# -- segments --------------------------------------------------------------------------------------


def _in_words(report: SegmentReport) -> str:
    """What a segment holds, in one line."""
    parts = [f"{report.size} bytes"]
    if report.epoch is not None:
        times = f"{_time(report.first_stamp)} to {_time(report.last_stamp)}"
        parts.insert(0, f"operations {report.first} to {report.last}")
        parts += [times, f"epoch {_epoch(report.epoch)}"]
    else:
        parts.insert(0, "no operations")
    if report.torn:
        parts.append(incomplete(report))
    if report.damage is not None:
        parts.append(f"damaged at byte {report.damage.offset}: {report.damage.reason}")
    return ", ".join(parts)


def _as_data(report: SegmentReport) -> dict[str, Any]:
    """What a segment holds, for JSON."""
    damage = report.damage
    return {
        "name": report.name,
        "first": report.first,
        "last": report.last,
        "operations": report.operations,
        "bytes": report.size,
        "epoch": None if report.epoch is None else _epoch(report.epoch),
        "first_stamp": report.first_stamp,
        "last_stamp": report.last_stamp,
        "incomplete_bytes": report.torn,
        "damage": None if damage is None else {"offset": damage.offset, "reason": damage.reason},
    }


# -- operations ----------------------------------------------------------------------------------


def _fields(logged: Logged) -> dict[str, bytes | str | int | None]:
    """What is shown of an operation, in order."""
    value, version, index, stamp, kind, database, key = logged.op
    if kind == CREATE_DATABASE:
        strategy, space, _ = (value or b"").partition(b" ")
        value = strategy + space + HIDDEN if space else HIDDEN
    elif kind == SET and is_secret(key):
        value = HIDDEN
    return {
        "index": index,
        "time": _time(stamp),
        "kind": KIND_NAMES[kind],
        "db": database,
        "key": key,
        "value": None if kind == DROP_DATABASE else value,
        "version": version,
        "stamp": stamp,
        "epoch": _epoch(logged.epoch),
        "origin": f"{logged.origin:016x}",
    }


def text_line(logged: Logged) -> str:
    """An operation as fields parted by tabs."""
    return "\t".join(
        "-" if field is None else _escaped(field) if isinstance(field, bytes) else str(field)
        for field in _fields(logged).values()
    )


def json_line(logged: Logged) -> str:
    """An operation as a JSON object. Bytes that are not UTF-8 are also given in hexadecimal."""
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
    """Bytes as text in one piece of a line: what is not UTF-8, and what would spoil the line, is
    escaped as Python does it."""
    decoded = text.replace(b"\\", b"\\\\").decode("utf-8", "backslashreplace")
    if decoded.isprintable():
        return decoded
    return "".join(
        one if one.isprintable() else one.encode("unicode_escape").decode() for one in decoded
    )


def _time(stamp: int) -> str:
    """The time in a stamp, UTC, to the millisecond; ``-`` for one that no calendar has."""
    try:
        moment = _1970 + timedelta(milliseconds=stamp >> 16)
    except OverflowError:
        return "-"
    return moment.strftime("%Y-%m-%dT%H:%M:%S.") + f"{moment.microsecond // 1000:03d}Z"


def _epoch(epoch: Epoch) -> str:
    return f"{epoch.number}.{epoch.node:016x}"
