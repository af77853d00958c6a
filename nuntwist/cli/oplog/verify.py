"""``nun-db oplog stat`` and ``verify``: check the files of a data directory."""

import json
from typing import Any

import click

from nuntwist.cli.oplog.common import (
    ASK_REPAIR,
    epoch_text,
    incomplete_text,
    json_option,
    open_directory,
    time_text,
)
from nuntwist.cli.output import complain, flush, printable, say
from nuntwist.cluster.full_sync import state_file
from nuntwist.errors import counted
from nuntwist.storage.oplog.flushed_index import read_flushed
from nuntwist.storage.oplog.inspect import (
    SegmentReport,
    damage_of_base,
    segment_reports,
)
from nuntwist.storage.oplog.segment import CLEANED
from nuntwist.storage.snapshots.stores.inspect import SnapshotReport, snapshot_reports


@click.command()
@json_option
def stat(as_json: bool) -> int:
    """Verify the whole log and the snapshots, and list the segments of the log.

    The exit status is 1 if the log or a snapshot is damaged. A copy in S3 is not read, and neither
    are the snapshots that a plugin stores elsewhere.
    """
    reports: list[SegmentReport] = []
    with open_directory() as files:
        base = damage_of_base(files) or damage_of_base(files, CLEANED)
        if base is not None and not as_json:
            say(str(base))
        # Read this before the segments, because a running node advances both.
        flushed = read_flushed(files)
        for report in segment_reports(files):
            reports.append(report)
            if not as_json:
                say(f"{report.name}: {_in_words(report)}")
                # Print now, because checking the next segment may take a while.
                flush()
        # Skip the snapshots if the state file of a full sync exists, because the node ignores them
        # at startup until it has written new ones.
        snapshots = [] if state_file.NAME in files.names() else list(snapshot_reports(files))
    damaged = [snapshot for snapshot in snapshots if snapshot.damage]
    whole = [report for report in reports if report.entry_count]
    size = sum(report.file_size for report in reports)
    count = sum(report.entry_count for report in reports)
    if as_json:
        total: dict[str, Any] = {
            "first": whole[0].first if whole else None,
            "last": whole[-1].last if whole else None,
            "operations": count,
            "bytes": size,
            "segments": [_as_data(report) for report in reports],
            "snapshots": [_snapshot_as_data(snapshot) for snapshot in snapshots],
        }
        say(printable(json.dumps(total, ensure_ascii=False)))
    else:
        say(f"{counted(len(reports), 'segment')}, {size} bytes, {count} entries")
        for snapshot in damaged:
            say(printable(f"database {snapshot.name}: {snapshot.damage}"))
        if snapshots:
            say(f"{counted(len(snapshots), 'snapshot')}, {len(damaged)} damaged")
    if base is not None or any(report.damage for report in reports):
        return complain(f"The log is damaged: {ASK_REPAIR}")
    if (last := reports[-1].last if reports else 0) < flushed:
        return complain(f"The log has lost the entries {last + 1} to {flushed}: {ASK_REPAIR}")
    if damaged:
        return complain(
            "A snapshot is damaged. If the node is running, nun-db exec 'snapshot true NAME' writes"
            f" it again; otherwise {ASK_REPAIR}"
        )
    return 0


def _snapshot_as_data(report: SnapshotReport) -> dict[str, Any]:
    """Describe a snapshot for ``--json``."""
    damage = report.damage
    details = damage and {"file": damage.path, "offset": damage.offset, "reason": damage.reason}
    return {"id": report.number, "name": report.name, "damage": details}


def _in_words(report: SegmentReport) -> str:
    """Describe a segment in one line."""
    parts = [f"{report.file_size} bytes"]
    if report.epochs:
        times = f"{time_text(report.stamps[0])} to {time_text(report.stamps[1])}"
        parts.insert(0, f"entries {report.first} to {report.last}")
        parts += [times, f"epoch {epoch_text(report.epochs[-1][0])}"]
    else:
        parts.insert(0, "no entries")
    if report.torn:
        parts.append(incomplete_text(report))
    if report.damage is not None:
        parts.append(f"damaged at byte {report.damage.offset}: {report.damage.reason}")
    return ", ".join(parts)


def _as_data(report: SegmentReport) -> dict[str, Any]:
    """Describe a segment for ``--json``."""
    damage = report.damage
    return {
        "name": report.name,
        "first": report.first,
        "last": report.last,
        "operations": report.entry_count,
        "bytes": report.file_size,
        "epoch": epoch_text(report.epochs[-1][0]) if report.epochs else None,
        "first_stamp": report.stamps[0],
        "last_stamp": report.stamps[1],
        "incomplete_bytes": report.torn,
        "damage": None if damage is None else {"offset": damage.offset, "reason": damage.reason},
    }
