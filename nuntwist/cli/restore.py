"""``nun-db restore``: verifies a backup, and sends all or a part of it to a node.

The options and the whole archive are checked before the node is contacted.
"""

from __future__ import annotations

import re
import tempfile
from typing import IO, Final

import click

from nuntwist.cli.archive_files import (
    file_errors,
    reading,
    scratch_directory,
)
from nuntwist.cli.archive_options import (
    chosen_mode,
    databases_option,
    folder_option,
    force_option,
    merge_option,
)
from nuntwist.cli.archive_transfer import (
    INTERRUPTED,
    Contents,
    send,
    verify,
)
from nuntwist.cli.classic_client import (
    RemoteNode,
    word,
)
from nuntwist.cli.files.backup_folder import BackupFolder
from nuntwist.cli.files.backups import FileRestore, name_missing
from nuntwist.cli.offline_restore import check_disk_space, private_node
from nuntwist.cli.output import CliError, interruptible, say, shown
from nuntwist.cli.usage import OF_A_NODE, refuse_unused
from nuntwist.database.ranges import Ranges, matched_by, union
from nuntwist.errors import counted
from nuntwist.storage.backups.format import ArchiveHead
from nuntwist.storage.backups.references import References
from nuntwist.storage.backups.selection import RestoreSelection
from nuntwist.storage.backups.validation import is_name

_PATTERN: Final = re.compile(r"\*|[^$*\s][^*\s]*\*?")


def _ranges(_: click.Context, option: click.Parameter, patterns: tuple[str, ...]) -> Ranges | None:
    if not all(map(_PATTERN.fullmatch, patterns)):
        raise click.BadParameter("give a key, or a prefix and *, that does not begin with $")
    found = [part for pattern in patterns for part in matched_by(pattern.encode())]
    return union(found) if patterns else None


@click.command()
@databases_option
@click.option(
    "--as",
    "new_name",
    type=word,
    metavar="NAME",
    help="Restore one database under this name, as a copy that only the admin can open",
)
@force_option
@merge_option
@click.option("--missing", is_flag=True, help="With --merge: only the keys that do not exist now")
@click.option(
    "--pattern",
    "ranges",
    multiple=True,
    callback=_ranges,
    help="With --merge or --as: only this key, or this prefix and *; may be given several times",
)
@click.option(
    "--with-credentials",
    is_flag=True,
    help="With --force or --merge: also the token, users, permissions and signing keys",
)
@click.option("--with-rules", is_flag=True, help="With --force or --merge: also the rules")
@folder_option
@click.option("--allow-missing-files", is_flag=True, help="Restore keys whose files are lost")
@click.option("--offline", is_flag=True, help="With --force: into the stopped node in NUN_DBS_DIR")
@click.option("--check", is_flag=True, help="Only verify the file and list its contents")
@click.argument("file")
@click.pass_obj
def restore(
    node: RemoteNode,
    *,
    names: list[str],
    new_name: str | None,
    force: bool,
    merge: bool,
    missing: bool,
    ranges: Ranges | None,
    with_credentials: bool,
    with_rules: bool,
    folder: str | None,
    allow_missing_files: bool,
    offline: bool,
    check: bool,
    file: str,
) -> None:
    """Restore all databases of a backup, or those given with --db, into a running node.

    FILE may be - for standard input, or s3://BUCKET/KEY. The whole file is verified before anything
    is sent. The restore is atomic, except with --merge, which applies entries as they arrive.
    An existing database keeps its rules, token, users, permissions and signing keys. --check does
    not contact a node. --offline needs no memory for the data that it replaces.
    """
    mode = chosen_mode(force, merge)
    if not force:
        refuse_unused("without --force", "offline")
    if offline:
        refuse_unused("with --offline", "new_name", *OF_A_NODE)
    if check:
        options = (
            "force",
            "merge",
            "new_name",
            "missing",
            "ranges",
            "with_credentials",
            "with_rules",
        )
        refuse_unused("with --check", *options, "allow_missing_files", *OF_A_NODE)
    elif new_name is not None:
        _check_copy(names, new_name)
    else:
        mode = _restore_mode(
            mode,
            missing=missing,
            has_pattern=ranges is not None,
            with_credentials=with_credentials,
            with_rules=with_rules,
        )
    original = names[0] if new_name else None
    files = FileRestore(BackupFolder.of(file, folder), original, allow_missing_files)
    with reading(file) as archive:
        contents = verify(archive, file, names)
        if check:
            _check_files(contents.references, names, files.folder)
            _describe(contents)
        elif offline:
            replaced = names or list(contents.counts)
            check_disk_space(sum(contents.stored_bytes[name] for name in replaced))
            with private_node(replaced) as private:
                send(private, mode, archive, contents.counts, names, files=files)
        elif new_name or ranges or missing:
            assert contents.head is not None
            selection = RestoreSelection(
                names=[name.encode() for name in names or contents.counts],
                ranges=ranges,
                new_name=None if new_name is None else new_name.encode(),
            )
            _send_selection(node, mode, selection, head=contents.head, archive=archive, files=files)
        else:
            send(node, mode, archive, contents.counts, names, files=files)


def _check_files(references: References, names: list[str], folder: BackupFolder | None) -> None:
    files = references.used(names)
    if missing := [file for file in files if folder is None or not folder.has_intact(file)]:
        name_missing(missing)
        raise CliError(
            f"The archive is whole, but the backup lacks {counted(len(missing), 'intact file')}."
            " If its folder is elsewhere, name it with --files."
        )
    if files:
        say(f"found {counted(len(files), 'file')}")


def _check_copy(names: list[str], new_name: str) -> None:
    refuse_unused("with --as", "merge", "missing", "with_credentials", "with_rules")
    if len(names) != 1 or not is_name(names[0].encode()):
        raise click.UsageError("--as needs one --db, other than $admin")
    if not is_name(new_name.encode()) or new_name == names[0]:
        raise click.UsageError("--as needs a valid database name, other than that of --db")


def _restore_mode(
    mode: str, *, missing: bool, has_pattern: bool, with_credentials: bool, with_rules: bool
) -> str:
    """Refine the result of :func:`chosen_mode` by the options that only ``restore`` has.

    :raise UsageError: if an option would have no effect.
    """
    if mode != "merge":
        refuse_unused("without --merge", "missing")
        refuse_unused("without --merge or --as", "ranges")
    if mode == "new":
        refuse_unused("without --force or --merge", "with_credentials", "with_rules")
        return mode
    if missing or has_pattern:
        refuse_unused("with --missing or --pattern", "with_credentials", "with_rules")
        # No pattern can match the key of a credential or of the rules, so these modes need no
        # variant that keeps them.
        return "missing" if missing else mode
    if not with_credentials:
        mode += "-data"
    elif mode == "merge":
        mode = "merge-all"
    return mode if with_rules else f"{mode}-keep-rules"


def _send_selection(
    node: RemoteNode,
    mode: str,
    selection: RestoreSelection,
    head: ArchiveHead,
    archive: IO[bytes],
    files: FileRestore,
) -> None:
    if selection.new_name is not None:
        names = [selection.new_name.decode()]
    else:
        names = [name.decode() for name in selection.names]
        if absent := set(names).difference(node.databases(), ["$admin"]):
            raise CliError(
                f"The node has no database {shown(min(absent))} to merge into: restore it without"
                " --missing and --pattern, or choose others with --db."
            )
    with tempfile.TemporaryFile(dir=scratch_directory()) as file:
        with interruptible(INTERRUPTED), file_errors("a temporary file"):
            if selection.ranges is not None and selection.is_empty(head, archive):
                raise CliError(
                    "--pattern matches no key in the backup, so nothing was changed. A prefix needs"
                    " * at its end, and the backup must be older than the removal of the keys."
                )
            file.writelines(selection.archive(head, archive))
            file.seek(0)
        send(node, mode, file, names, files=files)
    if selection.new_name is not None:
        say(f"Only the admin can open {shown(names[0])}: it has no token, users, rules or links.")


def _describe(contents: Contents) -> None:
    head = contents.head
    assert head is not None
    for database in head.databases:
        entries = counted(contents.counts[database.name.decode()], "entry", "entries")
        say(f"{database.name.decode()}: {entries}, strategy {database.strategy.decode()}")
    sums = f"{contents.entries}, {counted(contents.size, 'byte')}"
    say(f"whole; made {head.made} by {head.release}; {sums}")
