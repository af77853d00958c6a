"""``nun-db backup``, ``restore`` and ``export``: transfer archives between a node and files.

Files are opened and checked before the node is contacted. The archive is then transferred in
chunks, several per POST. After an error or Ctrl-C, the transfer is cancelled on the node.
"""

from __future__ import annotations

import base64
import os
import re
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from itertools import islice
from typing import IO, Final

import click
import msgspec

from nuntwist.base.log_entry import KEY, VALUE, LogEntry
from nuntwist.cli.archive_files import (
    INCOMPLETE,
    S3,
    STANDARD,
    exists,
    file_errors,
    reading,
    remove_incomplete,
    scratch_directory,
    writing,
)
from nuntwist.cli.classic_client import (
    CommandRefused,
    RemoteNode,
    batches,
    begins_with,
    split_replies,
    word,
)
from nuntwist.cli.files.backup_folder import FOLDER_NAME, BackupFolder
from nuntwist.cli.files.backups import FileBackup, FileRestore, name_missing
from nuntwist.cli.offline_restore import check_disk_space, private_node
from nuntwist.cli.output import CliError, complain, interruptible, progress, remark, say, shown
from nuntwist.cli.usage import OF_A_NODE, refuse_unused
from nuntwist.database.database import CONNECTIONS_KEY, LIFETIME_PREFIX
from nuntwist.database.file_records import FILE_PREFIX
from nuntwist.database.ranges import Ranges, matched_by, union
from nuntwist.errors import NodeError, counted
from nuntwist.protocol.classic.fixed_texts import DATABASE_EXISTS, UNKNOWN_RESTORE_MODE
from nuntwist.storage.backups.credentials import LeftOut
from nuntwist.storage.backups.format import ArchiveHead, ArchiveReader, ArchiveWriter, DatabaseHead
from nuntwist.storage.backups.import_sources import line_of
from nuntwist.storage.backups.references import References, portable_record, with_records_first
from nuntwist.storage.backups.selection import RestoreSelection
from nuntwist.storage.backups.validation import is_name

INTERRUPTED: Final = "Interrupted; nothing was changed."
AT_ONCE: Final = 4
"""The number of archive chunks that are requested or sent in one POST."""
PIECE: Final = 256 << 10
"""The size of the archive chunk in one command, in bytes."""
ENTRY_OVERHEAD: Final = 48
"""The most bytes that the log or a snapshot needs for an entry, beside its key and value."""
_BACKUP: Final = re.compile(r"backup ([0-9]{1,19}) ([0-9]{1,19})\n\Z")
_LINKED: Final = re.compile(r'\{"database":"([^"]+)","family":"')
_RESTORE: Final = re.compile(r"restore ([0-9]{1,19})\n\Z")
_RESTORED: Final = re.compile(r"restored ([0-9]{1,19}) ([0-9]{1,19})(?: (\{.*\}))?\n\Z")
_PATTERN: Final = re.compile(r"\*|[^$*\s][^*\s]*\*?")


def _names(_: click.Context, option: click.Parameter, names: tuple[str, ...]) -> list[str]:
    # Refuse "|" in a database name, because it separates the names in the command sent to the node.
    if any("|" in name for name in names):
        raise click.BadParameter("a database name must not contain |")
    return list(dict.fromkeys(names))


databases_option = click.option(
    "--db",
    "-d",
    "names",
    type=word,
    multiple=True,
    callback=_names,
    help="Name of a database; may be given several times",
)
force_option = click.option(
    "--force", "-f", is_flag=True, help="Replace existing databases and all their data"
)
merge_option = click.option(
    "--merge", is_flag=True, help="Add the entries to existing databases; create missing ones"
)
replace_option = click.option("--force", "-f", is_flag=True, help="Overwrite an existing file")
folder_option = click.option(
    "--files",
    "folder",
    metavar="FOLDER",
    help=f"The folder or s3:// prefix for uploaded files, instead of {FOLDER_NAME} beside FILE",
)


class Contents:
    """Verifies an archive as it is read, and counts its contents.

    :ivar counts: the number of entries in each database, by name.
    :ivar size: the number of bytes read so far.
    :ivar stored_bytes: the uncompressed size of the entries of each database, by name.
    """

    def __init__(self, name: str) -> None:
        self._reader = ArchiveReader(shown(name))
        self.head: ArchiveHead | None = None
        self.counts: dict[str, int] = {}
        self.size = 0
        self.stored_bytes: Counter[str] = Counter()
        self.references = References()
        self.finish = self._reader.finish

    @property
    def entries(self) -> str:
        """The number of entries, as text for the summary."""
        return counted(sum(self.counts.values()), "entry", "entries")

    def feed(self, data: bytes) -> list[LogEntry]:
        """Parse the next bytes of the archive; return the entries that they complete.

        :raise CorruptData: if they are damaged.
        """
        self.size += len(data)
        found: list[LogEntry] = []
        for piece in self._reader.feed(data):
            self.references.add(piece)
            if isinstance(piece, ArchiveHead):
                self.head = piece
            elif isinstance(piece, DatabaseHead):
                self.counts[piece.name.decode()] = 0
            else:
                name = next(reversed(self.counts))
                self.counts[name] += len(piece)
                self.stored_bytes[name] += sum(
                    ENTRY_OVERHEAD + len(entry[KEY]) + len(entry[VALUE] or b"") for entry in piece
                )
                found += piece
        return found


# -- backup and export -----------------------------------------------------------------------------


@click.command()
@databases_option
@replace_option
@folder_option
@click.option("--no-files", is_flag=True, help="Do not copy uploaded files")
@click.argument("file")
@click.pass_obj
def backup(
    node: RemoteNode, names: list[str], force: bool, folder: str | None, no_files: bool, file: str
) -> None:
    """Copy databases of a running node into a file.

    FILE may be - for standard output, or s3://BUCKET/KEY. Without --db, all databases including
    $admin are copied, as of one point in time. Keep the file safe: it contains all data, and the
    hashes of tokens. Uploaded files go into a folder that the backups of a directory share. Only a
    complete backup replaces FILE; one that lacks files is then written to FILE.incomplete.
    """
    if no_files:
        refuse_unused("with --no-files", "folder")
    if folder is not None and os.path.basename(os.path.realpath(folder)) == FOLDER_NAME:
        raise click.UsageError(f"{FOLDER_NAME} keeps only the files of the backups beside it")
    make_backup(node, file, force=force, names=names, folder=folder, no_files=no_files)


def make_backup(
    node: RemoteNode,
    file: str,
    *,
    force: bool,
    names: Sequence[str] = (),
    folder: str | None = None,
    no_files: bool = False,
    last_step: Callable[[bool], None] = lambda is_complete: None,
) -> None:
    """Do the work of :func:`backup`, whose options these are, and print the result.

    :param last_step: copies whatever else belongs to the backup, before the archive gets its name.
        It is told whether the backup is complete so far, and may raise NodeError.
    :raise CliError: if the backup has failed, or is incomplete.
    """
    began = time.monotonic()
    target = None if no_files else BackupFolder.of(file, folder)
    problems: list[str] = []
    suffix = ""

    def take(data: bytes, _: list[LogEntry]) -> None:
        copying.keep_alive()
        write(data)

    def finish() -> str:
        nonlocal suffix
        problems.extend(copying.copy(contents.references))
        try:
            last_step(not problems)
        except NodeError as error:
            problems.append(str(error))
        if problems and force and exists(file):
            suffix = INCOMPLETE
        return suffix

    with interruptible(INTERRUPTED), ExitStack() as opened:
        with writing(file, force, finish) as write:
            copying = opened.enter_context(FileBackup(node, target))
            contents = _fetch(node, names, take)
        with interruptible("Interrupted after the backup was written."):
            if force and not problems:
                # The backup has succeeded even if its credentials do not allow deletions.
                with suppress(CliError):
                    remove_incomplete(file)
            if folder is None and not suffix:
                copying.prune(file)
    databases = counted(len(contents.counts), "database")
    _print_summary(file, f"{databases}, {contents.entries}", contents.size, began)
    if problems:
        name_missing(copying.missing)
        reasons = "; ".join(problem.rstrip(".") for problem in problems)
        kept = f" The keys are in {shown(file + suffix)}, beside the earlier backup."
        raise CliError(
            f"The backup has all keys, but is incomplete: {reasons}.{kept if suffix else ''}"
        )
    files = counted(len(copying.files), "file")
    if copying.files and target is not None:
        (complain if file == STANDARD else say)(f"{files} in {shown(target.location)}")
        if target.node_store is not None:
            remark("Copy the backup off this volume: hard links share any damage to the files.")
    elif copying.files and not no_files:
        raise CliError(f"The backup was written, but lacks {files}: add --files or --no-files.")


@click.command()
@databases_option
@click.option(
    "--all",
    "-a",
    "secure",
    is_flag=True,
    help="Include the keys that begin with $$: token hashes, users, permissions",
)
@replace_option
@click.argument("file")
@click.pass_obj
def export(node: RemoteNode, names: list[str], secure: bool, force: bool, file: str) -> None:
    """Write a point-in-time copy of a database as JSON Lines in UTF-8.

    FILE may be - for standard output. A line is {"key": "k", "value": "v", "version": 0}. The lines
    are not sorted.
    """
    if len(names) != 1:
        raise click.UsageError("export needs one --db")
    if file.startswith(S3):
        raise CliError("export writes to a file or to standard output.")
    began = time.monotonic()
    keys = 0
    size = 0
    with writing(file, force) as write:

        def take(_: bytes, entries: list[LogEntry]) -> None:
            nonlocal keys, size
            lines = [f"{line_of(entry)}\n" for entry in _exported(entries, secure)]
            text = "".join(lines).encode()
            keys = keys + len(lines)
            size = size + len(text)
            write(text)

        _fetch(node, names, take)
    _print_summary(file, counted(keys, "key"), size, began)


def _exported(entries: list[LogEntry], secure: bool) -> Iterator[LogEntry]:
    for entry in entries:
        if entry[KEY].startswith(FILE_PREFIX):
            # Without its record, an imported key would lose its file.
            if found := portable_record(entry):
                yield (found[1].encode(), *entry[1:])
        elif _is_exported(entry[KEY], secure):
            yield entry


def _is_exported(key: bytes, secure: bool) -> bool:
    # Always export the internal keys that store expiry times; otherwise expiring keys would be
    # imported as permanent.
    if key.startswith(b"$$"):
        return secure or key.startswith(LIFETIME_PREFIX)
    return key != CONNECTIONS_KEY


def _print_summary(file: str, what: str, size: int, began: float) -> None:
    """Print the summary; use standard error if the data goes to standard output."""
    (complain if file == STANDARD else say)(f"{what}, {counted(size, 'byte')} {_since(began)}")


def _since(began: float) -> str:
    return f"in {time.monotonic() - began:.1f} s"


def _fetch(
    node: RemoteNode, names: Sequence[str], take: Callable[[bytes, list[LogEntry]], object]
) -> Contents:
    """Make a backup; return its contents when it is complete.

    :param names: the databases to back up; empty for all.
    :param take: called with each piece of the archive, and the entries in it.
    """
    contents = Contents("the backup")
    with interruptible(INTERRUPTED):
        begun = node.expect(" ".join(["backup-begin", "|".join(names)]).strip(), _BACKUP)
        try:
            with progress("Copying", int(begun[2])) as bar:
                for piece in _pieces(node, begun[1]):
                    entries = contents.feed(piece)
                    take(piece, entries)
                    bar.update(len(entries))
        except BaseException:
            node.drop(f"backup-drop {begun[1]}")
            raise
    contents.finish()
    return contents


def _pieces(node: RemoteNode, number: str) -> Iterator[bytes]:
    while True:
        response = node.send(";".join([f"backup-read {number}"] * AT_ONCE))
        for part in response.split("\n;"):
            if part.rstrip("\n") == "backup-end":
                return
            if not part.startswith("backup-data "):
                raise node.refusal(part)
            try:
                yield base64.b64decode(part[12:].rstrip("\n"), validate=True)
            except ValueError:
                raise CliError(f"{node.host} sent a chunk that is not valid base64.") from None


# -- restore ---------------------------------------------------------------------------------------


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


def verify(archive: IO[bytes], file: str, names: list[str]) -> Contents:
    """Read a whole archive, check that it has the named databases, and rewind it."""
    contents = Contents("the backup" if file == STANDARD else file)
    with progress("Checking", os.fstat(archive.fileno()).st_size) as bar:
        while data := archive.read(PIECE * AT_ONCE):
            contents.feed(data)
            bar.update(len(data))
    contents.finish()
    archive.seek(0)
    unknown = [name for name in names if name not in contents.counts]
    if unknown:
        held = ", ".join(contents.counts)
        raise CliError(f"The backup has no database {unknown[0]}; it has {held}.")
    return contents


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


def chosen_mode(force: bool, merge: bool) -> str:
    """Convert ``--force`` and ``--merge`` into the mode argument of the node's ``restore-begin``
    command.

    :raise UsageError: if both were given.
    """
    if force and merge:
        raise click.UsageError("--force and --merge exclude each other")
    return "force" if force else "merge" if merge else "new"


def send(
    node: RemoteNode,
    mode: str,
    file: IO[bytes],
    held: Iterable[str],
    names: Sequence[str] = (),
    keys: int | None = None,
    files: FileRestore | None = None,
    before_commit: Callable[[], None] = lambda: None,
) -> None:
    """Restore an archive, and print the result.

    :param mode: a key of :data:`nuntwist.storage.backups.restore.MODES`.
    :param held: the names of the databases in the archive.
    :param names: the databases to restore; empty for all.
    :param keys: if given, the summary reports this number of keys instead of the node's count of
        entries, which also includes the token and the rules.
    :param files: where to find the objects of files; by default only in the node.
    :param before_commit: called when all is sent. After it, a failure can have an unknown outcome.
    :raise CliError: if it failed.
    """
    began = time.monotonic()
    partly = "Interrupted; the entries that were sent before have been applied."
    is_merge = mode.startswith(("merge", "missing"))
    with interruptible(partly if is_merge else INTERRUPTED):
        references = References.of(file)
        file.seek(0)
        pieces = iter(lambda: file.read(PIECE * AT_ONCE), b"")
        linked = _linked(node, names or held) if mode != "new" else []
        number = _begin(node, mode, names)
        has_sent_keys = False
        try:
            if references.records:
                # Send the head first, so that the node can refuse it before any object is copied.
                _send_pieces(node, number, ArchiveWriter().begin(references.head))
                used = references.used(names)
                lost = (files or FileRestore()).send(node, number, used)
                blocks = with_records_first(references.head, file, used, lost)
                pieces = _regrouped(islice(blocks, 1, None))
            has_sent_keys = True
            with progress("Sending", os.fstat(file.fileno()).st_size) as bar:
                for data in pieces:
                    _send_pieces(node, number, data)
                    bar.update(len(data))
            before_commit()
            done = _commit(node, number)
        except BaseException as error:
            node.drop(f"restore-drop {number}")
            # A failed merge may be partly applied. The exception is a database that is linked to
            # another deployment: the node refuses that merge before it writes anything.
            if is_merge and has_sent_keys and isinstance(error, CliError) and not linked:
                reason = str(error).rstrip(".")
                raise CliError(f"{reason}; some entries may have been applied.") from None
            raise
    amount = counted(int(done[2]), "entry", "entries") if keys is None else counted(keys, "key")
    sums = f"{counted(int(done[1]), 'database')}, {amount}"
    say(f"restored {sums} {_since(began)}")
    if done[3]:
        _print_left_out(done[3])
    for name in linked:
        remark(
            f"The links of {shown(name)} are removed, and the other sites refuse it as unrelated."
            " To get their data, link an empty database."
        )


def _regrouped(blocks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the bytes of an archive's blocks in the amounts that one POST carries."""
    size = PIECE * AT_ONCE
    pending = b""
    for block in blocks:
        pending += block
        while len(pending) > size:
            yield pending[:size]
            pending = pending[size:]
    yield pending


def _begin(node: RemoteNode, mode: str, names: Sequence[str]) -> str:
    response = node.send(" ".join(["restore-begin", mode, "|".join(names)]).strip())
    if found := _RESTORE.match(response):
        return found[1]
    # Release 1.4.0 lacks the modes that keep the rules.
    if mode.endswith("-keep-rules") and begins_with(response, UNKNOWN_RESTORE_MODE):
        raise CliError(
            f"{node.host} runs an older release, which cannot keep the current rules in a restore."
            " Nothing was changed. Upgrade the node, or add --with-rules to replace them."
        )
    raise node.refusal(response)


def _print_left_out(report: str) -> None:
    try:
        left_out = msgspec.json.decode(report, type=LeftOut)
    except msgspec.DecodeError:
        raise CliError("The node's report of what it left out cannot be read.") from None
    if left_out.existing:
        say(f"left out {counted(left_out.existing, 'existing key')}")
    if left_out.ended:
        say(f"left out {counted(left_out.ended, 'expired or ephemeral key')}")
    if left_out.credentials:
        say("left out these credentials of the backup, which have been changed or revoked since:")
        for description in sorted(left_out.listed):
            say(f"  {description}")
        if unlisted := left_out.credentials - len(left_out.listed):
            say(f"  and {unlisted:,} more")
        say("--with-credentials restores them too.")
    for name in sorted(left_out.rules):
        say(f"kept the current rules of {shown(name)}, which differ from those of the backup")
    context = click.get_current_context(silent=True)
    if left_out.rules and context is not None and context.command is restore:
        say("--with-rules restores the rules of the backup.")
    for name, count in sorted(left_out.held_jobs.items()):
        say(f"held {counted(count, 'job')} of {shown(name)}, which may have run since the backup")
    if left_out.held_jobs:
        say("Review them with nun-db jobs list -d NAME --state held, then retry or discard them.")


def _linked(node: RemoteNode, names: Iterable[str]) -> list[str]:
    """Return the databases among ``names`` that replicate with another deployment (a linked
    site)."""
    # Skip invalid names, which could inject a command. The restore itself rejects them later.
    commands = (f"link-state {name}" for name in names if is_name(name.encode()))
    responses = (node.send(";".join(batch)) for batch in batches(commands, PIECE))
    return [name for response in responses for name in _LINKED.findall(response)]


def _send_pieces(node: RemoteNode, number: str, data: bytes) -> None:
    pieces = [data[at : at + PIECE] for at in range(0, len(data), PIECE)]
    texts = (base64.b64encode(piece).decode() for piece in pieces)
    response = node.send(";".join(f"restore-write {number} {text}" for text in texts))
    parts = split_replies(response)
    if parts != ["empty"] * len(pieces):
        # Report the first error; the commands after it fail only because of it.
        refusal = next((part for part in parts if part != "empty"), "")
        hint = "; --force replaces databases" if begins_with(refusal, DATABASE_EXISTS) else ""
        raise node.refusal(refusal + hint)


def _commit(node: RemoteNode, number: str) -> re.Match[str]:
    try:
        return node.expect(f"restore-commit {number}", _RESTORED)
    except (CliError, KeyboardInterrupt) as error:
        if isinstance(error, CommandRefused) and error.code == 200:
            raise
        reason = str(error).rstrip(".") or "Interrupted"
        unknown = "so whether the databases were restored is not known"
        raise CliError(f"{reason}, {unknown}.") from None
