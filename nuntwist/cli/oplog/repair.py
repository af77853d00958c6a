"""``nun-db oplog repair``: repairs a data directory from which the node does not start."""

from __future__ import annotations

import os
import random
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace

import click
from twisted.internet.defer import execute
from twisted.python.failure import Failure

from nuntwist.base.log_entry import (
    ADMIN_ID,
    INDEX,
    LogEntry,
)
from nuntwist.cli.oplog.common import (
    data_directory,
    open_directory,
    snapshot_files,
)
from nuntwist.cli.oplog.set_aside import check_allowed, check_names, download_others, set_aside
from nuntwist.cli.output import CliError, complain, flush, say
from nuntwist.cluster.full_sync import state_file
from nuntwist.cluster.hard_state import FILE_NAME, NodeIdentity
from nuntwist.errors import CorruptData, StorageUnavailable
from nuntwist.interfaces import SnapshotHeader
from nuntwist.storage.data_directory import Files
from nuntwist.storage.oplog.record import Newer
from nuntwist.storage.oplog.repair import Held, RepairPlan, carry_out, plan
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.storage.snapshots.stores.inspect import SnapshotReport, snapshot_reports
from nuntwist.storage.snapshots.stores.manifest import KNOWN, NEWER

NOT_CHANGED = "Nothing was changed: copy the data directory, then add --yes to do it."


@click.command()
@click.option("--yes", is_flag=True, help="Carry out the repair instead of printing the plan")
@click.option(
    "--set-aside",
    "names",
    metavar="NAME",
    multiple=True,
    help="Give up this database, whose snapshot is damaged, so that the others start; repeatable",
)
def repair(yes: bool, names: tuple[str, ...]) -> int:
    """Repair a log or a snapshot that prevents the node from starting.

    The log may be damaged, missing, or end before its snapshots. A damaged log is truncated where
    the damage begins; if the snapshots are newer than the rest, a new log starts after them. The
    truncated part is saved in files with .cut- in their names, but the node loses those writes.
    Without --yes, only print the plan. Stop the node and copy its data directory first.
    """
    with open_directory(repairing=True, may_be_empty=bool(names)) as files, _as_owner():
        files.lock()
        try:
            return _repair(files, yes, names)
        except StorageUnavailable as error:
            raise CliError(f"The repair could not be completed: {error}.") from None
        finally:
            files.unlock()


@contextmanager
def _as_owner() -> Iterator[None]:
    """Let root act as the owner of the data directory, so that the node can read the new files."""
    directory = os.stat(data_directory())
    with ExitStack() as stack:
        if os.geteuid() == 0 and directory.st_uid != 0:
            stack.callback(os.setegid, os.getegid())
            os.setegid(directory.st_gid)
            stack.callback(os.seteuid, 0)
            os.seteuid(directory.st_uid)
        yield


def _held(files: Files, reports: Sequence[SnapshotReport]) -> Held:
    """Read the intact snapshots, to find out up to which log index they reach.

    :raise CorruptData: if one is damaged.
    :raise StartError: if they cannot be read.
    """
    covered = 0
    last = 0

    def database(header: SnapshotHeader) -> None:
        nonlocal covered, last
        last = max(last, header.index)
        if header.database_id == ADMIN_ID:
            covered = header.index

    def entries(log_entries: Sequence[LogEntry]) -> None:
        nonlocal last
        last = max(last, *(entry[INDEX] for entry in log_entries))

    storage = DiskStorage(files, execute)
    for report in reports:
        if report.snapshot is not None and report.damage is None:
            storage.snapshots[report.number] = report.snapshot
        elif report.snapshot is not None and report.number == ADMIN_ID:
            # Use the header of the $admin snapshot even though its data is damaged, because
            # --set-aside writes a new snapshot of $admin with the same log index.
            database(report.snapshot.header)
    failures: list[Failure] = []
    storage.load(database, entries).addErrback(failures.append)
    if failures:
        failures[0].raiseException()
    return Held(covered, last, snapshot_files(files))


def _repair(files: Files, yes: bool, names: Sequence[str] = ()) -> int:
    if state_file.NAME in files.names():
        return complain(
            "This node was stopped in a full sync; nothing was changed. If it does not start, and"
            " its replica set has a primary, move the data directory away: the node then copies all"
            " data from there."
        )
    reports = list(snapshot_reports(files))
    if names and not reports:
        for line in download_others(files, names, dry_run=not yes):
            say(line)
        return 0 if yes else complain(NOT_CHANGED)
    damaged = [report for report in reports if report.damage]
    check_names(damaged, names)
    log = plan(files)
    for damage in (*(cut.damage for cut in log.cuts), *(report.damage for report in damaged)):
        if isinstance(damage, Newer) or (damage is not None and damage.reason == NEWER):
            return complain(f"{damage}; use that release: nothing was changed.")
    try:
        held = _held(files, reports)
    except CorruptData as error:
        return complain(f"{error}; restore the data directory from a backup.")
    if damaged and log.is_empty and log.first == 1 and log.last >= max(1, held.last):
        # The log is complete from log index 1, so every database can be rebuilt from it.
        for report in damaged:
            say(str(report.damage))
        held = Held(covered=0, last=log.last + 1, names=snapshot_files(files))
    elif damaged:
        if KNOWN in files.names():
            say(
                "The bucket may have an intact copy, which is deleted after --set-aside. To use it,"
                " move all database-* files away and start the node."
            )
        check_allowed(files, damaged, names)
        for line in set_aside(files, reports, dry_run=not yes):
            say(line)
        held = replace(held, names=snapshot_files(files))
    todo = plan(files, held)
    if not todo.is_empty:
        return _repair_log(files, todo, held, yes)
    if not damaged:
        say("The log is not damaged; nothing was changed.")
    return complain(NOT_CHANGED) if damaged and not yes else 0


def _repair_log(files: Files, todo: RepairPlan, held: Held, yes: bool) -> int:
    identity = NodeIdentity(files, random.SystemRandom()) if FILE_NAME in files.names() else None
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
    return complain(NOT_CHANGED)


def _consequences(todo: RepairPlan, alone: bool, in_set: bool) -> Iterator[str]:
    """Describe the consequences of a repair, and what the operator can do about them.

    :param alone: whether the data directory contains no snapshots.
    :param in_set: whether the node is a member of a replica set.
    """
    if todo.begin_after is None and any(cut.damage is None for cut in todo.cuts):
        yield "All databases will be read from the log at the next start."
    if todo.lost is None:
        yield "No log entry is lost."
        return
    first, last = todo.lost
    if todo.begin_after is not None:
        yield (
            f"The node keeps what its snapshots hold. Writes after entry {first - 1} are lost,"
            " unless a later snapshot of a single database has them."
        )
    else:
        lost = f"from {first} on" if last is None else f"{first} to {last}"
        yield f"Entries {lost} are lost; the log ends at entry {todo.last}."
    if alone and todo.first != 1:
        yield (
            f"The log begins with entry {todo.first}, and there are no snapshots beside it:"
            " if the storage in NUN_STORAGE_STRATEGY has none either, restore the whole data"
            " directory from a backup."
        )
    if in_set:
        yield (
            "This node is a member of a replica set: after the repair it has no vote, and its"
            " acknowledgements do not count, until it has caught up with its primary."
        )
