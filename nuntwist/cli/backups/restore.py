"""``nun-db restore``: verifies a backup, and sends all or a part of it to a node.

The options and the whole archive are checked before the node is contacted.
"""

import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import IO, Final

import click

from nuntwist.cli.backups.archive_files import file_errors, reading, temporary_file
from nuntwist.cli.backups.archive_options import (
    allow_missing_option,
    chosen_mode,
    databases_option,
    discard_option,
    folder_option,
    force_option,
    merge_option,
)
from nuntwist.cli.backups.archive_transfer import INTERRUPTED, Contents, send, verify
from nuntwist.cli.backups.disk_space import check_disk_space
from nuntwist.cli.backups.files import FileRestore, name_missing
from nuntwist.cli.backups.files_folder import FilesFolder
from nuntwist.cli.backups.local_node import restoring_node
from nuntwist.cli.backups.replaced import ReplacedData, node_to_copy, options_to_undo
from nuntwist.cli.classic_client import RemoteNode, word
from nuntwist.cli.output import CliError, interruptible, say, shown
from nuntwist.cli.usage import OF_A_NODE, refuse_unused
from nuntwist.errors import counted
from nuntwist.features.backups.references import References
from nuntwist.features.backups.selection import RestoreSelection
from nuntwist.features.backups.validation import is_name
from nuntwist.model.ranges import matched_by, union

_PATTERN: Final = re.compile(r"\*|[^$*\s][^*\s]*\*?")
_NO_MATCH: Final = (
    "--pattern matches no key in the backup, so nothing was changed. A prefix needs * at its end,"
    " and the backup must be older than the removal of the keys."
)
_NOT_FOR_CHECK: Final = (
    "force",
    "merge",
    "new_name",
    "missing",
    "patterns",
    "with_credentials",
    "with_rules",
    "allow_missing_files",
)


def _patterns(_: click.Context, option: click.Parameter, patterns: tuple[str, ...]) -> list[str]:
    if not all(map(_PATTERN.fullmatch, patterns)):
        raise click.BadParameter("give a key, or a prefix and *, that does not begin with $")
    return list(patterns)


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
@discard_option
@click.option("--missing", is_flag=True, help="With --merge: only the keys that do not exist now")
@click.option(
    "--pattern",
    "patterns",
    multiple=True,
    callback=_patterns,
    help="With --merge or --as: only this key, or this prefix and *; may be given several times",
)
@click.option(
    "--with-credentials",
    is_flag=True,
    help="With --force or --merge: also the token, users, permissions and signing keys",
)
@click.option("--with-rules", is_flag=True, help="With --force or --merge: also the rules")
@folder_option
@allow_missing_option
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
    discard: bool,
    missing: bool,
    patterns: list[str],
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
    An existing database keeps its rules, token, users, permissions and signing keys. Its data is
    first copied into a folder replaced-TIME. --check does not contact a node. --offline needs no
    memory for the old data beside the new.

    A copy that --as makes has no token, users, signing keys, rules or links. With --force, it
    replaces a database of that name, including its credentials and rules.

    --missing skips ephemeral and expired keys, and those that begin with $$; use it with --pattern,
    or keys that were removed on purpose return too. A merge with either option needs an existing
    database without links. These two options and --as need room for the selected keys in TMPDIR.
    """
    mode = chosen_mode(force, merge)
    if not force:
        refuse_unused("without --force", "offline")
    if missing or not (force or merge):
        refuse_unused("with --missing" if missing else "without --force or --merge", "discard")
    if offline:
        refuse_unused("with --offline", "new_name", *OF_A_NODE)
    if check:
        refuse_unused("with --check", *_NOT_FOR_CHECK, *OF_A_NODE)
    elif new_name is not None:
        _check_copy(names, new_name)
    else:
        mode = _restore_mode(
            mode,
            missing=missing,
            has_pattern=bool(patterns),
            with_credentials=with_credentials,
            with_rules=with_rules,
        )
    original = names[0] if new_name else None
    files = FileRestore(FilesFolder.of(file, folder), original, allow_missing_files)
    replaced = ReplacedData(is_wanted=not discard and mode not in ("new", "missing"))
    with reading(file) as archive, replaced, ExitStack() as opened:
        contents = verify(archive, file, names)
        if check:
            _check_files(contents.references, names, files.folder)
            _describe(contents)
            return
        restored = names or list(contents.counts)
        source = archive
        if new_name or patterns or missing:
            if new_name is None:
                _require_databases(node, restored)
            selected = _selected(archive, contents, restored, patterns, new_name)
            source = opened.enter_context(selected)
            # The new archive has only what is restored, so the node need not select by name.
            names = []
            restored = [new_name] if new_name else restored
        undo_options = options_to_undo(mode, patterns)
        if offline:
            size = check_disk_space(sum(contents.stored_bytes[name] for name in restored))
            if replaced.is_wanted:
                with node_to_copy(restored, size) as stopped:
                    replaced.keep(stopped, restored, [*undo_options, "--offline"])
            node = opened.enter_context(restoring_node(restored))
        else:
            replaced.keep(node, restored, undo_options)
        send(node, mode, source, restored, names, files=files, before_change=replaced.confirm)
        if new_name is not None:
            name = shown(new_name)
            say(f"Only the admin can open {name}: it has no token, users, rules or links.")


def _require_databases(node: RemoteNode, names: list[str]) -> None:
    if absent := set(names).difference(node.databases(), ["$admin"]):
        raise CliError(
            f"The node has no database {shown(min(absent))} to merge into: restore it without"
            " --missing and --pattern, or choose others with --db."
        )


@contextmanager
def _selected(
    archive: IO[bytes],
    contents: Contents,
    names: list[str],
    patterns: list[str],
    new_name: str | None,
) -> Iterator[IO[bytes]]:
    """Yield a temporary archive with some keys, or with one database under another name."""
    head = contents.head
    assert head is not None
    matched = [part for pattern in patterns for part in matched_by(pattern.encode())]
    selection = RestoreSelection(
        names=[name.encode() for name in names],
        ranges=union(matched) if patterns else None,
        new_name=None if new_name is None else new_name.encode(),
    )
    with temporary_file() as file:
        with interruptible(INTERRUPTED), file_errors("a temporary file"):
            if patterns and selection.is_empty(head, archive):
                raise CliError(_NO_MATCH)
            file.writelines(selection.archive(head, archive))
            file.seek(0)
        yield file


def _check_files(references: References, names: list[str], folder: FilesFolder | None) -> None:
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
        refuse_unused("without --merge or --as", "patterns")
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


def _describe(contents: Contents) -> None:
    head = contents.head
    assert head is not None
    for database in head.databases:
        entries = counted(contents.counts[database.name.decode()], "entry", "entries")
        say(f"{database.name.decode()}: {entries}, strategy {database.strategy.decode()}")
    sums = f"{contents.entries}, {counted(contents.size, 'byte')}"
    say(f"whole; made {head.made} by {head.release}; {sums}")
