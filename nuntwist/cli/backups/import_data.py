"""``nun-db import``: loads JSON Lines, a Firebase export, or the data of a NunDB server.

The source is converted to an archive, which is then restored. An import is therefore as atomic as a
restore, and nothing is sent until the whole source has been read.

A running NunDB is copied with classic commands. Each POST begins with ``use-db`` (after ``auth``,
if an admin is given), then lists the keys or reads a batch of them. Replies end with a newline,
which no value contains, so a response is split at ``\\n;`` even if values contain semicolons. If
that does not yield one value per key, the batch is halved, down to one key.
"""

import os
import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import click
from msgspec import Raw

from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import LogEntry
from nuntwist.base.text import NotText
from nuntwist.base.version import __version__
from nuntwist.cli.admin import warn_of_rules
from nuntwist.cli.backups.archive_files import file_errors, reading, temporary_file
from nuntwist.cli.backups.archive_options import (
    chosen_mode,
    databases_option,
    discard_option,
    force_option,
    merge_option,
)
from nuntwist.cli.backups.archive_transfer import INTERRUPTED, send
from nuntwist.cli.backups.replaced import ReplacedData, options_to_undo
from nuntwist.cli.classic_client import RemoteNode, batches, first_line, word
from nuntwist.cli.exec import STRATEGIES
from nuntwist.cli.output import (
    CliError,
    complain,
    interruptible,
    printable,
    progress,
    remark,
    shown,
)
from nuntwist.cli.python_client import admin, client_errors
from nuntwist.cli.rule_lines import check_rules, read_rules
from nuntwist.cli.text_input import STANDARD, input_name
from nuntwist.cli.usage import refuse_unused, require_tls
from nuntwist.core.operations.writes.foreign_entries import WrongEntry
from nuntwist.errors import counted
from nuntwist.features.backups import import_sources
from nuntwist.features.backups.firebase import (
    MAX_KEY,
    Conversion,
    WrongExport,
    proposed_templates,
    read_export,
)
from nuntwist.features.backups.validation import LARGEST, entry
from nuntwist.model.access.rules import parser
from nuntwist.model.access.rules.templates import Template
from nuntwist.model.access.tokens.secrets import hash_secret
from nuntwist.model.catalogue import ADMIN_NAME
from nuntwist.model.database import CONNECTIONS_KEY, RULES_KEY
from nuntwist.storage.archive_format import ArchiveHead, DatabaseHead, archive_of

COST: Final = 14
"""The scrypt cost (log2 of N) for hashing tokens. A node uses the same cost."""
BATCH_SIZE: Final = 60_000
"""The maximum total length of the keys that one request reads, in characters."""
EMPTY = "<Empty>"
_VALUE: Final = re.compile(r"value-version (-?[0-9]{1,19}) (.*)\Z", re.DOTALL)

Database = tuple[DatabaseHead, Iterable[LogEntry]]


@click.command()
@databases_option
@click.option("--token", "-t", type=word, help="Token for a new database")
@click.option("--strategy", "-s", type=STRATEGIES, help="Strategy of a new database")
@force_option
@merge_option
@discard_option
@click.option("--host", help="URL of a running NunDB to copy from")
@click.option("--source-token", type=word, help="Token of the source database  [default: --token]")
@click.option("--source-user", help="Admin of the source; also copies users and permissions")
@click.option("--source-pwd", help="Password of that admin  [NUN_SOURCE_PWD]")
@click.option("--nundb-dir", help="Data directory of a stopped NunDB")
@click.option("--firebase", metavar="FILE", help="Export of a Firebase Realtime Database")
@click.option(
    "--template",
    "templates",
    type=Template,
    multiple=True,
    help="Paths that become keys, such as 'messages/{room}/{id}'; may be given several times"
    "  [default: the templates of the rules]",
)
@click.option("--rules", metavar="FILE", help="Rules to store  [default: those of the database]")
@click.option("--partial", is_flag=True, help="Import the rest if some paths cannot become keys")
@click.option(
    "--max-value",
    type=click.IntRange(1, LARGEST - MAX_KEY),
    metavar="BYTES",
    default=Limits().max_message_bytes,
    help="Size limit of a value from Firebase",
)
@click.argument("file", required=False)
@click.pass_obj
def import_data(
    node: RemoteNode,
    /,
    names: list[str],
    token: str | None,
    strategy: str | None,
    force: bool,
    merge: bool,
    discard: bool,
    host: str | None,
    source_token: str | None,
    source_user: str | None,
    source_pwd: str | None,
    nundb_dir: str | None,
    file: str | None,
    **of_firebase: Any,
) -> int:
    """Import entries into the node given by the --host before the word import.

    The source is FILE (JSON Lines as written by export or ls --json; - for standard input), an
    export of Firebase, a running NunDB (--host after the word import), or the data directory of a
    stopped NunDB. The whole source is read before anything is sent. The import is atomic, except
    with --merge, which applies entries as they arrive. Tokens are hashed.
    """
    _check_options(node, click.get_current_context().params)
    mode = chosen_mode(force, merge)
    for_new = strategy or (token and (source_token or not host))
    copy: _Copy | None = None
    conversion: Conversion | None = None
    with ExitStack() as opened:
        if host is not None:
            if not (source_token or token):
                raise click.UsageError("import --host needs --token or --source-token")
            password = source_pwd or os.environ.get("NUN_SOURCE_PWD") or ""
            if source_user and not password:
                raise CliError("--source-user needs --source-pwd or NUN_SOURCE_PWD.")
            source = replace(node, host=host, user=source_user or "", password=password)
            copy = _Copy(source, names[0], source_token or token or "")
            with interruptible(INTERRUPTED):
                databases = [copy.read(strategy)]
            token = token or source_token
        elif nundb_dir is not None:
            directory = os.path.expanduser(nundb_dir)
            databases = _of_directory(directory, names, strategy, mode)
        elif file is not None:
            entries = _refuse_empty(_lines(file, opened), file, mode)
            databases = [_named(names[0], strategy, entries)]
        else:
            conversion, entries = _Firebase(**of_firebase).read(node, names[0], mode, token)
            databases = [_named(names[0], strategy, entries)]
        existing = node.databases() if merge and for_new else {}
        _restore(node, mode, databases, token=token, conversion=conversion, discard=discard)
    for name in sorted(existing.keys() & {head.name.decode() for head, _ in databases}):
        remark(f"The database {shown(name)} existed, so it has kept its token and its strategy.")
    return 0 if copy is None else copy.report()


def _check_options(node: RemoteNode, given: dict[str, Any]) -> None:
    """Refuse the options that are missing, or that do not fit the source."""
    names = given["names"]
    host = given["host"]
    nundb_dir = given["nundb_dir"]
    source_token = given["source_token"]
    if [given["file"], given["firebase"], host, nundb_dir].count(None) != 3:
        raise click.UsageError("import needs one of a file, --firebase, --host and --nundb-dir")
    if given["firebase"] is None:
        refuse_unused("without --firebase", "templates", "rules", "partial", "max_value")
    elif given["firebase"] == given["rules"] == STANDARD:
        raise click.UsageError("only one of --firebase and --rules can be standard input")
    if nundb_dir is None and len(names) != 1:
        raise click.UsageError("import needs one --db")
    if nundb_dir is not None and given["token"] and len(names) != 1:
        raise click.UsageError("--token needs exactly one --db")
    if host is None and any((source_token, given["source_user"], given["source_pwd"])):
        raise click.UsageError("--source-token, --source-user and --source-pwd require --host")
    if not given["force"]:
        refuse_unused("without --force", "discard")
    if given["source_user"] is None:
        refuse_unused("without --source-user", "source_pwd")
    if names == [ADMIN_NAME.decode()]:
        # The database $admin has no token, so refuse --token, unless it serves as the token of the
        # source server given by --host.
        refuse_unused("for $admin", "strategy", *(["token"] if source_token or not host else []))
        refuse_unused("for $admin", "firebase")
    require_tls(node.host, host or "")


def _named(name: str, strategy: str | None, entries: Iterable[LogEntry]) -> Database:
    chosen = b"newer" if name.encode() == ADMIN_NAME else (strategy or "none").encode()
    return DatabaseHead(name.encode(), chosen), entries


def _restore(
    node: RemoteNode,
    mode: str,
    databases: list[Database],
    token: str | None,
    *,
    conversion: Conversion | None,
    discard: bool,
) -> None:
    """Create an archive in a temporary file, with hashed tokens, and restore it.

    :param token: the token of a new database; None if the entries hold it.
    :param conversion: produces the entries and counts the keys, if the source is Firebase.
    :param discard: whether to keep no copy of the databases that are replaced.
    """
    has_rules = False

    def noting_rules(entries: Iterable[LogEntry]) -> Iterator[LogEntry]:
        nonlocal has_rules
        for found in entries:
            has_rules = has_rules or found.key == RULES_KEY
            yield found

    def prepared(name: bytes, entries: Iterable[LogEntry]) -> Iterable[LogEntry]:
        new = None if token is None or name == ADMIN_NAME else token.encode()
        found = import_sources.secured(
            noting_rules(entries), new, lambda secret: hash_secret(secret, os.urandom(16), COST)
        )
        return found if mode == "merge" else import_sources.with_token(name, found)

    created = datetime.now(UTC).isoformat(timespec="seconds")
    head = ArchiveHead(
        created, 0, f"nun-db {__version__}", tuple(database for database, _ in databases)
    )
    pieces = archive_of(head, [prepared(database.name, entries) for database, entries in databases])
    is_copy_wanted = mode == "force" and not discard
    with temporary_file() as file, ReplacedData(is_wanted=is_copy_wanted) as replaced:
        with file_errors("a temporary file"):
            file.writelines(pieces)
            file.seek(0)
        if mode == "force" and not has_rules:
            mode = "force-keep-rules"
        held = [database.name.decode() for database in head.databases]
        replaced.keep(node, held, options_to_undo(mode))
        keys = None if conversion is None else conversion.keys
        send(node, mode, file, held=held, keys=keys, before_change=replaced.confirm)


def _lines(name: str, opened: ExitStack) -> Iterator[LogEntry]:
    file = opened.enter_context(reading(name))
    lines = iter(lambda: file.readline(import_sources.LONGEST + 1), b"")
    try:
        yield from import_sources.read_lines(lines, input_name(name))
    except import_sources.WrongLine as error:
        raise CliError(f"{error}; nothing was changed.") from None


def _refuse_empty(entries: Iterator[LogEntry], file: str, mode: str) -> Iterator[LogEntry]:
    """Yield the entries of a file. If it has none, as after a failed export, refuse ``--force``."""
    first = next(entries, None)
    if first is not None:
        yield first
        yield from entries
    elif mode == "force":
        raise CliError(
            f"{input_name(file)} has no keys, so --force would only remove data; nothing was"
            " changed."
        )


# -- an export of Firebase -------------------------------------------------------------------------


@dataclass
class _Firebase:
    """Reads a Firebase export. Each attribute holds the command-line option of the same name."""

    firebase: str
    templates: Sequence[Template]
    rules: str | None
    partial: bool
    max_value: int

    def read(
        self, node: RemoteNode, name: str, mode: str, token: str | None
    ) -> tuple[Conversion, Iterator[LogEntry]]:
        """Check the options against the target database. Return the ``Conversion``, which collects
        statistics, and an iterator that yields the converted entries."""
        exists = name in node.databases()
        # Fail early: the restore would refuse these two cases too, but only after a long
        # conversion.
        if exists and mode == "new":
            raise CliError(f"The database {shown(name)} exists: give --force or --merge.")
        if token is None and not (exists and mode == "merge"):
            raise CliError(f"The database {shown(name)} needs a token: give one with --token.")
        if exists and mode == "merge":
            # Refuse --rules, because a merge is not atomic: a failure could leave new rules with
            # old data.
            refuse_unused("to merge into an existing database", "rules")
        text = None
        if exists:
            with client_errors():
                text = admin(node, node.urls).get_rules(name)
        if self.rules is not None:
            current = text
            text = read_rules(self.rules)
            check_rules(self.rules, text, allow_loopholes=text == current)
        rules = None if text is None else parser.parse(text, is_stored=True)
        templates = self.templates or [rule.template for rule in (rules.keys if rules else ())]
        if not templates:
            self._propose_templates()
            raise CliError("No rules say which paths become keys: give --template or --rules.")
        warn_of_rules(text or "")
        stored = None if exists and mode == "merge" else text
        conversion = Conversion(templates, rules, self.max_value)
        return conversion, self._entries(conversion, stored, mode)

    @contextmanager
    def _export(self) -> Iterator[Raw]:
        name = input_name(self.firebase)
        where = name.lower() if self.firebase == STANDARD else name
        try:
            with reading(self.firebase) as file:
                yield read_export(file, name)
        except WrongExport as error:
            raise CliError(f"Cannot import {where}: {error}; nothing was changed.") from None
        except NotText as error:
            raise CliError(f"{error}; nothing was changed.") from None
        except MemoryError:
            raise CliError(f"{name} does not fit into memory; nothing was changed.") from None

    def _propose_templates(self) -> None:
        with self._export() as export:
            templates = proposed_templates(export)
        if templates:
            remark("The export suggests these templates:")
            options = [f"--template {shlex.quote(text)}" for text in templates]
            remark(printable("  " + " ".join(options)))

    def _entries(self, conversion: Conversion, rules: str | None, mode: str) -> Iterator[LogEntry]:
        if rules is not None:
            yield entry(RULES_KEY, parser.stored_form(rules), 0)
        yield from _refuse_empty(self._converted(conversion), self.firebase, mode)

    def _converted(self, conversion: Conversion) -> Iterator[LogEntry]:
        with self._export() as export:
            yield from conversion.entries(export)
        for line in conversion.left_out.lines():
            remark(line)
        if conversion.left_out.count:
            paths = counted(conversion.left_out.count, "path")
            if not self.partial:
                hint = "--partial imports the rest"
                raise CliError(f"{paths} cannot be imported, so nothing was changed; {hint}.")
            remark(f"Leaving out {paths}.")
        if conversion.priorities:
            remark(f"Dropping {counted(conversion.priorities, 'priority', 'priorities')}.")
        if conversion.renamed:
            remark(f"Percent-encoding names in {counted(conversion.renamed, 'key')}.")


# -- a directory of NunDB --------------------------------------------------------------------------


def _of_directory(
    directory: str, names: list[str], strategy: str | None, mode: str
) -> list[Database]:
    listing = os.listdir(directory)
    found = import_sources.databases_in(listing)
    missing = [name for name in names if name not in found]
    if missing or not found:
        what = f"database {missing[0]}" if missing else "databases"
        raise CliError(f"{shown(directory)} has no {what} of a NunDB.")
    old = [
        name
        for name in import_sources.databases_in(listing, import_sources.OLD)
        if name not in found
    ]
    if old:
        raise CliError(
            f"{shown(directory)} has a database of an early NunDB, {shown(old[0])}:"
            " start a current NunDB on it once to convert its files."
        )
    read = [_database(directory, name, strategy, mode) for name in names or found]
    # Omit the database $admin if none of its entries is to be imported.
    return [database for database in read if database[0].name != ADMIN_NAME or database[1]]


def _database(directory: str, name: str, strategy: str | None, mode: str) -> Database:
    word(name, "--db")
    path = os.path.join(directory, name)
    keys, values = (
        Path(path + ending).read_bytes() for ending in (import_sources.KEYS, import_sources.VALUES)
    )
    entries = import_sources.entries_in(name, keys, values)
    if name.encode() == ADMIN_NAME:
        return _named(name, None, import_sources.of_admin(entries))
    meta = Path(path + import_sources.META)
    if strategy is None and meta.exists():
        strategy = import_sources.strategy_in(meta.name, meta.read_bytes()).decode()
    entries = _refuse_empty(entries, path + import_sources.KEYS, mode)
    return _named(name, strategy or "newer", entries)


# -- a running NunDB -------------------------------------------------------------------------------


@dataclass
class _Copy:
    """Copies one database from a running NunDB.

    :ivar source: the server, with its admin's credentials if they were given.
    :ivar token: the token of the database on that server.
    :ivar missing: how many keys were listed and could not be read.
    """

    source: RemoteNode
    name: str
    token: str
    missing: int = 0

    def read(self, strategy: str | None) -> Database:
        """Read all keys."""
        self._refuse_nuntwist()
        if strategy is None and self.source.user:
            strategy = self.source.databases().get(self.name)
        listed = self._keys()
        # The listing is comma-separated, so a key that contains a comma appears as several names,
        # which may duplicate other keys.
        keys = dict.fromkeys(listed)
        self.missing = len(listed) - len(keys)
        entries: list[LogEntry] = []
        with progress("Copying", len(keys)) as bar:
            for batch in batches(keys, BATCH_SIZE):
                for key, version, value in self._values(batch):
                    entries += self._entry(key, version, value)
                bar.update(len(batch))
        is_admin = self.name.encode() == ADMIN_NAME
        return _named(
            self.name, strategy, import_sources.of_admin(entries) if is_admin else entries
        )

    def report(self) -> int:
        """Report the keys that could not be copied; return the exit status."""
        if self.missing:
            complain(
                f"{counted(self.missing, 'listed key')} could not be read: removed meanwhile, or"
                " with a comma in their names, which only --nundb-dir can import."
            )
        return int(self.missing > 0)

    def _refuse_nuntwist(self) -> None:
        """Refuse a nuntwist node, because classic commands cannot read its lifetimes and files."""
        # NunDB has no `ping`.
        if self.source.post("ping", self.source.timeout) == "pong\n":
            raise CliError(
                f"{self.source.host} is a nuntwist node, whose expiring and ephemeral keys this"
                " copy would make permanent: run nun-db export there and import its file, or use"
                " backup and restore, which also keep uploaded files."
            )

    def _send(self, commands: str) -> str:
        response = self.source.send(f"use-db {self.name} {self.token};{commands}")
        if not response.startswith("empty;"):
            raise self.source.refusal(response.partition(";")[0])
        return response.removeprefix("empty;")

    def _keys(self) -> list[str]:
        response = self._send("keys")
        if not response.startswith("keys ") or not response.endswith("\n"):
            raise self.source.refusal(response)
        skipped = CONNECTIONS_KEY.decode()
        keys = [key for key in response[5:-1].split(",") if key and key != skipped]
        odd = next((key for key in keys if ";" in key or key != key.strip()), None)
        if odd is not None:
            raise CliError(f"The key {odd!r} cannot be requested over HTTP; nothing was copied.")
        return keys

    def _values(self, keys: Sequence[str]) -> Iterator[tuple[str, int, str]]:
        """Yield the key, version and value of each key; halve the batch if it cannot be read."""
        response = self._send(";".join(f"get-safe {key}" for key in keys))
        found = [_VALUE.match(part) for part in response.removesuffix("\n").split("\n;")]
        if response.endswith("\n") and len(found) == len(keys) and None not in found:
            for key, match in zip(keys, found, strict=True):
                yield key, int(match[1]) if match else 0, match[2] if match else ""
        elif len(keys) == 1:
            reason = first_line(response)
            raise CliError(f"{self.source.host} did not return the key {keys[0]!r}: {reason}.")
        else:
            middle = len(keys) // 2
            yield from self._values(keys[:middle])
            yield from self._values(keys[middle:])

    def _entry(self, key: str, version: int, value: str) -> list[LogEntry]:
        """Create the entry of a key; the list is empty if its value could not be read."""
        if value == EMPTY:
            self.missing += 1
            return []
        try:
            return [entry(key.encode(), value.encode(), version)]
        except WrongEntry as error:
            sentence = f"The key {key!r} of {self.source.host} cannot be imported: {error}."
            raise CliError(sentence) from None
