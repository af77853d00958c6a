"""What the ``oplog`` commands share: the data directory, and how times and epochs are printed."""

import os
import random
import re
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from typing import Final

import click

from nuntwist.base.file_access import Files
from nuntwist.base.log_entry import (
    Epoch,
)
from nuntwist.cli.output import CliError, shown
from nuntwist.cluster.hard_state import FILE_NAME, NodeIdentity
from nuntwist.storage.data_directory import DiskFiles
from nuntwist.storage.oplog.flushed_index import read_flushed
from nuntwist.storage.oplog.inspect import Moment
from nuntwist.storage.oplog.segment import Segment, segments_in
from nuntwist.storage.snapshots.stores.kinds import BUILT_IN_STORAGES
from nuntwist.storage.snapshots.stores.manifest import MANIFEST, WRITTEN

ASK_REPAIR: Final = "nun-db oplog repair shows how to repair it."
NUMBER: Final = re.compile("[0-9]{1,20}")
_1970 = datetime(1970, 1, 1, tzinfo=UTC)

json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON")


def moment(text: str) -> Moment:
    """Parse the value of an option as a log index, or as a time in ISO 8601.

    A time needs a zone, because the log is printed in UTC while people report local times.

    :raise BadParameter: if it is neither.
    """
    if NUMBER.fullmatch(text):
        return Moment(index=int(text))
    try:
        time = datetime.fromisoformat(text)
    except ValueError:
        reason = "is neither a log index nor a time like 2026-12-27T10:41:00Z"
        raise click.BadParameter(f"{shown(text)} {reason}") from None
    if time.tzinfo is None:
        reason = "has no time zone: add Z for UTC, or an offset like +01:00"
        raise click.BadParameter(f"{shown(text)} {reason}")
    return Moment(milliseconds=(time - _1970) // timedelta(milliseconds=1))


def data_directory() -> str:
    """Return the path of the data directory that the running command uses."""
    group = click.get_current_context().parent
    given = group and group.params["dbs_dir"]
    return os.path.expanduser(given or os.environ.get("NUN_DBS_DIR") or "dbs")


@contextmanager
def open_directory(
    name: str | None = None, repairing: bool = False, may_be_empty: bool = False
) -> Iterator[DiskFiles]:
    """Open the data directory for reading.

    :param name: a file to read instead of the log. If it includes a directory, that directory is
        opened.
    :param repairing: whether the log may be missing.
    :param may_be_empty: whether the snapshots may be missing too.
    :raise CliError: if there is no log, or something cannot be read.
    """
    directory = os.path.dirname(name or "") or data_directory()
    if not os.path.isdir(directory):
        raise CliError(f"There is no directory {directory}; give another with --dbs-dir.")
    try:
        files = DiskFiles(directory, create=False)
        if name is None and not segments_in(files):
            has_had_log = snapshot_files(files) or read_flushed(files) or plugin_name(files)
            if not (has_had_log or may_be_empty):
                raise CliError(f"There is no operation log in {directory}.")
            if not repairing:
                raise CliError(f"The operation log in {directory} is missing: {ASK_REPAIR}")
        yield files
    except BrokenPipeError:
        # Standard output was closed, which is not an error of the data directory.
        raise
    except OSError as error:
        failed = os.path.basename(error.filename or "")
        path = os.path.join(directory, failed) if failed else directory
        raise CliError(f"{shown(path)} cannot be read or written: {error.strerror}.") from None


def snapshot_files(files: Files) -> tuple[str, ...]:
    """Return the names of all snapshot files: first the partition files, which hold the data, then
    the manifests, which list them. At startup, a node deletes any partition file that no manifest
    lists."""
    names = files.names()
    return tuple(n for kind in (WRITTEN, MANIFEST) for n in names if kind.fullmatch(n))


def plugin_name(files: Files) -> str | None:
    """Return the name of the plugin that has the node's snapshots; None for a built-in storage."""
    if FILE_NAME not in files.names():
        return None
    name = NodeIdentity(files, random.SystemRandom()).hard_state.storage
    return None if name in ("", *BUILT_IN_STORAGES) else name


def incomplete_text(segment: Segment) -> str:
    """Describe the incomplete record at the end of a log segment file."""
    return f"incomplete last record of {segment.torn} bytes (being written, or cut off at a start)"


def time_text(stamp: int) -> str:
    """Format a log entry's hybrid timestamp as UTC with milliseconds; ``-`` if out of range."""
    try:
        moment = _1970 + timedelta(milliseconds=stamp >> 16)
    except OverflowError:
        return "-"
    return moment.strftime("%Y-%m-%dT%H:%M:%S.") + f"{moment.microsecond // 1000:03d}Z"


def epoch_text(epoch: Epoch) -> str:
    """Format an epoch as its number, a dot, and its ``origin`` in hexadecimal."""
    return f"{epoch.number}.{epoch.origin:016x}"
