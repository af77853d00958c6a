"""Transfers an archive from a node (:func:`fetch`) or to a node (:func:`send`).

The archive is transferred in chunks, over a connection that stays with one node. After an error or
Ctrl-C, the transfer is cancelled on the node.
"""

import base64
import os
import re
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from itertools import islice
from typing import IO, Any, Final

import click
import msgspec

from nuntwist.base.log_entry import LogEntry
from nuntwist.cli.backups.archive_files import reading
from nuntwist.cli.backups.files import FileRestore
from nuntwist.cli.classic_client import RemoteNode, batches, begins_with, split_replies
from nuntwist.cli.output import (
    CliError,
    complain,
    interruptible,
    printable,
    progress,
    remark,
    say,
    shown,
)
from nuntwist.cli.text_input import STANDARD
from nuntwist.core.protocol.classic.fixed_texts import (
    DATABASE_EXISTS,
    NO_SUCH_BACKUP,
    NO_SUCH_RESTORE,
    OUTCOME_UNKNOWN,
)
from nuntwist.errors import counted
from nuntwist.features.backups.credentials import LeftOut
from nuntwist.features.backups.references import References, with_records_first
from nuntwist.features.backups.validation import is_name
from nuntwist.storage.archive_format import ArchiveHead, ArchiveReader, ArchiveWriter, DatabaseHead

INTERRUPTED: Final = "Interrupted; nothing was changed."
AT_ONCE: Final = 4
"""The number of archive chunks that are requested or sent together."""
PIECE: Final = 256 << 10
"""The size of the archive chunk in one command, in bytes."""
ENTRY_OVERHEAD: Final = 48
"""The most bytes that the log or a snapshot needs for an entry, beside its key and value."""
_BACKUP: Final = re.compile(r"backup ([0-9]{1,19}) ([0-9]{1,19})\n\Z")
_LINKED: Final = re.compile(r'\{"database":"([^"]+)","family":"')
_RESTORE: Final = re.compile(r"restore ([0-9]{1,19})\n\Z")
_RESTORED: Final = re.compile(r"restored ([0-9]{1,19}) ([0-9]{1,19})(?: (\{.*\}))?\n\Z")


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
                    ENTRY_OVERHEAD + len(entry.key) + len(entry.value or b"") for entry in piece
                )
                found += piece
        return found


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


def time_of_backup(file: str) -> str:
    """Return when a backup was made, in ISO 8601. Only its beginning is read and verified."""
    contents = Contents(file)
    with reading(file) as archive:
        while contents.head is None:
            if data := archive.read(PIECE):
                contents.feed(data)
            else:
                contents.finish()
    return contents.head.made


def print_summary(file: str, what: str, size: int, began: float) -> None:
    """Print the summary; use standard error if the data goes to standard output."""
    (complain if file == STANDARD else say)(f"{what}, {counted(size, 'byte')} {_since(began)}")


def _since(began: float) -> str:
    return f"in {time.monotonic() - began:.1f} s"


# -- from a node -----------------------------------------------------------------------------------


def fetch(
    node: RemoteNode, names: Sequence[str], take: Callable[[bytes, list[LogEntry]], object]
) -> Contents:
    """Make a backup; return its contents when it is complete.

    :param names: the databases to back up; empty for all.
    :param take: called with each piece of the archive, and the entries in it.
    """
    contents = Contents("the backup")
    with interruptible(INTERRUPTED), node.pinned() as node:
        begun = node.expect(" ".join(["backup-begin", "|".join(names)]).strip(), _BACKUP)
        try:
            _warn_if_not_current(node)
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


def node_state(node: RemoteNode) -> dict[str, Any]:
    """Return a node's report of its state; it is empty if the node gives none."""
    word, _, text = node.send("cluster-state json").partition(" ")
    return msgspec.json.decode(text, type=dict) if word == "cluster-state-json" else {}


def _warn_if_not_current(node: RemoteNode) -> None:
    """Warn if a node may lack acknowledged writes. A recovery needs such backups, so they work."""
    state = node_state(node)
    if state.get("not_serving"):
        reason = state.get("stopped") or state["not_serving"]
        remark(printable(f"Warning: this copy is from a node that is not current ({reason})."))


def _pieces(node: RemoteNode, number: str) -> Iterator[bytes]:
    # A WebSocket runs one command at a time, so more would only take memory beside a full node.
    count = AT_ONCE if node.connection is None else 1
    while True:
        response = node.send(";".join([f"backup-read {number}"] * count))
        for part in response.split("\n;"):
            if part.rstrip("\n") == "backup-end":
                return
            if node.connection is None and begins_with(part, NO_SUCH_BACKUP):
                raise node.refusal("no such backup; a load balancer must forward WebSockets")
            if not part.startswith("backup-data "):
                raise node.refusal(part)
            try:
                yield base64.b64decode(part[12:].rstrip("\n"), validate=True)
            except ValueError:
                raise CliError(f"{node.host} sent a chunk that is not valid base64.") from None


# -- to a node -------------------------------------------------------------------------------------


def send(
    node: RemoteNode,
    mode: str,
    file: IO[bytes],
    held: Iterable[str],
    names: Sequence[str] = (),
    keys: int | None = None,
    files: FileRestore | None = None,
    before_change: Callable[[], None] = lambda: None,
) -> None:
    """Restore an archive, and print the result.

    :param mode: a key of :data:`nuntwist.features.backups.restore.MODES`.
    :param held: the names of the databases in the archive.
    :param names: the databases to restore; empty for all.
    :param keys: if given, the summary reports this number of keys instead of the node's count of
        entries, which also includes the token and the rules.
    :param files: where to find the objects of files; by default only in the node.
    :param before_change: called just before clients can see a change, which is at the commit unless
        this is a merge. After it, a failure can have an unknown outcome.
    :raise CliError: if it failed.
    """
    began = time.monotonic()
    partly = "Interrupted; the entries that were sent before have been applied."
    is_merge = mode.startswith(("merge", "missing"))
    with interruptible(partly if is_merge else INTERRUPTED), ExitStack() as opened:
        references = References.of(file)
        file.seek(0)
        pieces = iter(lambda: file.read(PIECE * AT_ONCE), b"")
        linked = _linked(node, names or held) if mode != "new" else []
        node = opened.enter_context(node.pinned())
        begin = " ".join(["restore-begin", mode, "|".join(names)]).strip()
        number = node.expect(begin, _RESTORE)[1]
        may_be_partly_applied = False
        try:
            if references.records:
                # Send the head first, so that the node can refuse it before any object is copied.
                _send_pieces(node, number, ArchiveWriter().begin(references.head))
                used = references.used(names)
                lost = (files or FileRestore()).send(node, number, used)
                blocks = with_records_first(references.head, file, used, lost)
                pieces = _regrouped(islice(blocks, 1, None))
            # The node refuses a merge into a linked database before it writes anything.
            may_be_partly_applied = is_merge and not linked
            if may_be_partly_applied:
                before_change()
            with progress("Sending", os.fstat(file.fileno()).st_size) as bar:
                for data in pieces:
                    _send_pieces(node, number, data)
                    bar.update(len(data))
            if not may_be_partly_applied:
                before_change()
            done = _commit(node, number)
        except BaseException as error:
            node.drop(f"restore-drop {number}")
            if may_be_partly_applied and isinstance(error, CliError):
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
    """Yield the bytes of an archive's blocks in the amounts that are sent together."""
    size = PIECE * AT_ONCE
    pending = b""
    for block in blocks:
        pending += block
        while len(pending) > size:
            yield pending[:size]
            pending = pending[size:]
    yield pending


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
    if left_out.rules and context is not None and "with_rules" in context.params:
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
        response = node.send(f"restore-commit {number}")
        # After a failover, a secondary repeats the commit, which the old primary may have done.
        if begins_with(response, OUTCOME_UNKNOWN, NO_SUCH_RESTORE):
            raise node.refusal(response)
    except (CliError, KeyboardInterrupt) as error:
        reason = str(error).rstrip(".") or "Interrupted"
        unknown = "so whether the databases were restored is not known"
        raise CliError(f"{reason}, {unknown}.") from None
    if (restored := _RESTORED.match(response)) is None:
        raise node.refusal(response)
    return restored
