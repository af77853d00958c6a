"""``nun-db oplog``: reads, checks and repairs the log of a node in its data directory, and replays
entries of it.

``stat``, ``dump`` and ``verify`` only read, and may be used beside a running node; ``repair``
takes the lock of the data directory. Hashes of tokens are never shown.
"""

from __future__ import annotations

import json
import os
import random
from base64 import b64encode
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from itertools import islice
from typing import Any, Final

import click
from twisted.internet.defer import execute
from twisted.python.failure import Failure

from nuntwist.base.log_entry import (
    ADMIN_ID,
    CREATE_DATABASE,
    DATABASE,
    DROP_DATABASE,
    INDEX,
    KEY,
    KIND,
    KIND_NAMES,
    REMOVE,
    SET,
    STAMP,
    VALUE,
    VERSION,
    Epoch,
    LogEntry,
)
from nuntwist.cli.classic_client import RemoteNode, batches, first_line
from nuntwist.cli.exec import parts_of
from nuntwist.cli.output import CliError, complain, flush, interruptible, say, shown
from nuntwist.cluster.full_sync import state_file
from nuntwist.cluster.hard_state import FILE_NAME, Identity
from nuntwist.database.database import LIFETIME_PREFIX, is_secret
from nuntwist.errors import CorruptData, counted
from nuntwist.interfaces import SnapshotHeader
from nuntwist.storage.files import DiskFiles, Files
from nuntwist.storage.oplog.inspect import (
    Logged,
    SegmentReport,
    damage_of_base,
    operations,
    segment_reports,
)
from nuntwist.storage.oplog.record import Newer
from nuntwist.storage.oplog.repair import Held, Plan, carry_out, plan
from nuntwist.storage.oplog.segment import Segment, segments_in
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.storage.snapshots.stores.manifest import MANIFEST, WRITTEN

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

    :param name: the name of a file that is read in place of the log; it may name another directory.
    :param repairing: whether the log may be missing.
    :raise CliError: if there is no log, or something cannot be read.
    """
    directory = os.path.dirname(name or "") or _directory()
    if not os.path.isdir(directory):
        raise CliError(f"There is no directory {directory}; give another with --dbs-dir.")
    try:
        files = DiskFiles(directory, create=False)
        if name is None and not segments_in(files):
            if not _snapshot_files(files):
                raise CliError(f"There is no operation log in {directory}.")
            if not repairing:
                raise CliError(f"The operation log in {directory} is missing: {ASK_REPAIR}")
        yield files
    except BrokenPipeError:
        # The pipe of standard output was closed.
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
                # Print now, because checking the next segment may take a while.
                flush()
    whole = [report for report in reports if report.operations]
    size, count = sum(one.file_size for one in reports), sum(one.operations for one in reports)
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
    version, stamp, epoch and node, parted by tabs. Hashes of tokens are hidden. FILE is a file
    of the data directory, or any path: what a node of a set has cut off its log
    (divergent-EPOCH-INDEX.op); without it the log itself is printed.
    """
    line_of = json_line if as_json else text_line
    with _files(file) as files:
        found = operations(files, first, db, os.path.basename(file or ""))
        try:
            for one in islice(found, count):
                if isinstance(one, Logged):
                    say(line_of(one))
                else:
                    complain(f"{one.name} ends with an {_incomplete(one)}.")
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
    with _files(repairing=True) as files:
        if os.geteuid() == 0 != (owner := os.stat(_directory()).st_uid):
            # The node would be unable to read files that root has written.
            raise CliError(f"Run this as the owner of the directory: sudo -u '#{owner}' nun-db …")
        files.lock()
        try:
            return _repair(files, yes)
        finally:
            files.unlock()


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
    latest = _latest(os.path.expanduser(file))
    commands = (
        _command(entry, latest.get((number, LIFETIME_PREFIX + key)))
        for (number, key), entry in latest.items()
        if not key.startswith(b"$")
    )
    with interruptible("Interrupted; some entries may have been written."):
        for batch in batches(commands, REPLAYED_AT_ONCE):
            answers.update(map(first_line, parts_of(node.send(";".join(batch)))))
    say(f"{answers['empty']} of {answers.total()} keys were written")
    del answers["empty"]
    for reason, count in answers.most_common():
        say(f"{count} not written: {reason}")
    return int(bool(answers))


def _latest(path: str) -> dict[tuple[int, bytes], LogEntry]:
    """The last entry of each key, by the id of its database and the key."""
    directory, name = os.path.split(path)
    latest: dict[tuple[int, bytes], LogEntry] = {}
    for found in operations(DiskFiles(directory or ".", create=False), name=name or "."):
        if isinstance(found, Logged) and found.op[KIND] == SET:
            latest[found.op[DATABASE], found.op[KEY]] = found.op
        elif isinstance(found, Logged) and found.op[KIND] == REMOVE:
            latest.pop((found.op[DATABASE], found.op[KEY]), None)
    return latest


def _command(entry: LogEntry, lifetime: LogEntry | None) -> str:
    ends = None if lifetime is None else lifetime[VALUE]
    texts = [b64encode(text or b"").decode() for text in (entry[KEY], entry[VALUE], ends)]
    return f"replay {entry[DATABASE]} {entry[STAMP]} {entry[VERSION]} {' '.join(texts)}".rstrip()


# -- repair ----------------------------------------------------------------------------------------


def _snapshot_files(files: Files) -> tuple[str, ...]:
    """The files of all snapshots, manifests last: a partition that no manifest names is removed by
    the next start."""
    names = files.names()
    return tuple(n for kind in (WRITTEN, MANIFEST) for n in names if kind.fullmatch(n))


def _held(files: Files) -> Held:
    """Read all snapshots.

    :raise CorruptData: if one is damaged.
    :raise StartError: if they cannot be read.
    """
    covered, last = 0, 0

    def database(header: SnapshotHeader) -> None:
        nonlocal covered, last
        last = max(last, header.index)
        if header.database_id == ADMIN_ID:
            covered = header.index

    def entries(log_entries: Sequence[LogEntry]) -> None:
        nonlocal last
        last = max(last, *(entry[INDEX] for entry in log_entries))

    storage = DiskStorage(files, execute)
    storage.open()
    failures: list[Failure] = []
    storage.load(database, entries).addErrback(failures.append)
    if failures:
        failures[0].raiseException()
    return Held(covered, last, _snapshot_files(files))


def _repair(files: Files, yes: bool) -> int:
    if state_file.NAME in files.names():
        return complain(
            "This node was stopped in a full sync; nothing was changed. If it does not start, move"
            " the data directory away: it gets everything from its primary."
        )
    try:
        held = _held(files)
    except CorruptData as damage:
        todo = plan(files)
        if todo.cuts or todo.first != 1 or not todo.last:
            return complain(f"{damage}; restore the data directory from a backup.")
        # The log has every operation: the snapshots are not needed.
        say(str(damage))
        held = Held(0, todo.last + 1, _snapshot_files(files))
    todo = plan(files, held)
    if todo.is_empty:
        say("The log is not damaged; nothing was changed.")
        return 0
    newer = next((cut for cut in todo.cuts if isinstance(cut.damage, Newer)), None)
    if newer is not None:
        return complain(f"{newer.damage}; use that release: nothing was changed.")
    identity = Identity(files, random.SystemRandom()) if FILE_NAME in files.names() else None
    in_set = identity is not None and identity.hard_state.formed != 0 and todo.lost is not None
    if yes and identity is not None and in_set:
        identity.save(incomplete=True)
    for line in carry_out(files, todo, dry_run=not yes):
        say(line)
        flush()
    for line in _consequences(todo, not held.names, in_set):
        say(line)
    if yes:
        return 0
    return complain("Nothing was changed: copy the data directory, then add --yes to do it.")


def _consequences(todo: Plan, alone: bool, in_set: bool) -> Iterator[str]:
    """Describe the consequences of a repair, and what the operator can do about them.

    :param alone: whether there are no snapshots beside the log.
    :param in_set: whether the node is a member of a replica set.
    """
    if todo.begin_after is None and any(cut.damage is None for cut in todo.cuts):
        yield "All databases will be read from the log at the next start."
    if todo.lost is None:
        yield "No operation is lost."
        return
    first, last = todo.lost
    if todo.begin_after is not None:
        yield (
            f"The node keeps what its snapshots hold. Writes after operation {first - 1} are lost,"
            " unless a later snapshot of a single database has them."
        )
    else:
        lost = f"from {first} on" if last is None else f"{first} to {last}"
        yield f"Lost are operations {lost}; the log ends at operation {todo.last}."
    if alone and todo.first != 1:
        yield (
            f"The log begins with operation {todo.first}, and there are no snapshots beside it:"
            " where there are none in S3 either, restore the whole data directory from a backup."
        )
    if in_set:
        yield (
            "This node is a member of a replica set: after the repair it has no vote, and its"
            " acknowledgements do not count, until its primary has given it everything again."
        )


# -- segments --------------------------------------------------------------------------------------


def _incomplete(segment: Segment) -> str:
    return f"incomplete last record of {segment.torn} bytes (being written, or cut off at a start)"


def _in_words(report: SegmentReport) -> str:
    """What a segment holds, in one line."""
    parts = [f"{report.file_size} bytes"]
    if report.epochs:
        times = f"{_time(report.stamps[0])} to {_time(report.stamps[1])}"
        parts.insert(0, f"operations {report.first} to {report.last}")
        parts += [times, f"epoch {_epoch(report.epochs[-1][0])}"]
    else:
        parts.insert(0, "no operations")
    if report.torn:
        parts.append(_incomplete(report))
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
        "bytes": report.file_size,
        "epoch": _epoch(report.epochs[-1][0]) if report.epochs else None,
        "first_stamp": report.stamps[0],
        "last_stamp": report.stamps[1],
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
        "node": f"{logged.node:016x}",
    }


def text_line(logged: Logged) -> str:
    """Format an operation as tab-separated fields."""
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
    """Decode bytes for one field of a line. Invalid UTF-8 and control characters are escaped as in
    Python."""
    decoded = text.replace(b"\\", b"\\\\").decode("utf-8", "backslashreplace")
    if decoded.isprintable():
        return decoded
    return "".join(
        one if one.isprintable() else one.encode("unicode_escape").decode() for one in decoded
    )


def _time(stamp: int) -> str:
    """The time in a stamp, UTC, to the millisecond; ``-`` if it is out of range."""
    try:
        moment = _1970 + timedelta(milliseconds=stamp >> 16)
    except OverflowError:
        return "-"
    return moment.strftime("%Y-%m-%dT%H:%M:%S.") + f"{moment.microsecond // 1000:03d}Z"


def _epoch(epoch: Epoch) -> str:
    return f"{epoch.number}.{epoch.origin:016x}"
