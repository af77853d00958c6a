"""``nun-db import``: lines, another server or a directory of NunDB become an archive, which is
restored.

So an import is all or nothing as a restore is, and nothing is sent before all was read.

Another server, a NunDB or a nuntwist, is copied live over its text protocol. Each POST begins
with ``use-db`` (and ``auth``, where there is an admin), then lists the keys or reads a batch of
them. Messages end with a newline and no value holds one, so an answer is split at ``\\n;``,
whatever semicolons the values have. If that does not give one value for each key, or the answer is
too large for the server, the batch is halved, down to one key.
"""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import click

from nuntwist import __version__
from nuntwist.access.tokens.secrets import hash_secret
from nuntwist.base.log_entry import LogEntry
from nuntwist.cli.archive_files import STANDARD, file_errors, reading
from nuntwist.cli.backup import (
    INTERRUPTED,
    chosen_mode,
    databases_option,
    force_option,
    merge_option,
    send,
)
from nuntwist.cli.classic_client import Refused, RemoteNode, batches, first_line, word
from nuntwist.cli.exec import STRATEGIES
from nuntwist.cli.output import CliError, complain, interruptible, progress, shown
from nuntwist.database.catalogue import ADMIN_NAME
from nuntwist.database.database import CONNECTIONS_KEY, TOKEN_KEY, is_secret
from nuntwist.errors import counted
from nuntwist.storage.backups import sources
from nuntwist.storage.backups.entries import WrongEntry, entry
from nuntwist.storage.backups.format import DatabaseHead, Head, archive_of

COST: Final = 14
"""The cost of scrypt for tokens, the same as a node uses."""
BATCH_SIZE: Final = 60_000
"""Characters of the keys that one request asks for."""
EMPTY, HIDDEN = "<Empty>", "<hidden>"
TOO_LARGE: Final = 413
_VALUE: Final = re.compile(r"value-version (-?[0-9]{1,19}) (.*)\Z", re.DOTALL)

Database = tuple[DatabaseHead, Iterable[LogEntry]]


@click.command()
@databases_option
@click.option("--token", "-t", type=word, help="Token for a new database")
@click.option("--strategy", "-s", type=STRATEGIES, help="Strategy of a new database")
@force_option
@merge_option
@click.option("--host", help="URL of another server to copy from")
@click.option("--source-token", type=word, help="Token of the database there; without it --token")
@click.option("--source-user", help="Admin there; then users and permissions come too")
@click.option("--source-pwd", help="Password there  [NUN_SOURCE_PWD]")
@click.option("--nundb-dir", help="Directory of a NunDB to read")
@click.argument("file", required=False)
@click.pass_obj
def import_data(
    node: RemoteNode,
    names: list[str],
    token: str | None,
    strategy: str | None,
    force: bool,
    merge: bool,
    host: str | None,
    source_token: str | None,
    source_user: str | None,
    source_pwd: str | None,
    nundb_dir: str | None,
    file: str | None,
) -> int:
    """Put entries into the node that --host before the word import names.

    They come from FILE (- for standard input) with lines of JSON as export writes them, live from
    another server (--host, a NunDB or a nuntwist), or from the directory of a NunDB that is
    stopped. All of it is read before anything is sent, and all databases appear at once or none
    does. Tokens that come in clear are hashed.
    """
    if [file, host, nundb_dir].count(None) != 2:
        raise click.UsageError("import needs one of a file, --host and --nundb-dir")
    if nundb_dir is None and len(names) != 1:
        raise click.UsageError("import needs one --db")
    if nundb_dir is not None and token and len(names) != 1:
        raise click.UsageError("--token is for one --db")
    if host is None and any((source_token, source_user, source_pwd)):
        raise click.UsageError("--source-token, --source-user and --source-pwd go with --host")
    mode = chosen_mode(force, merge)
    copy: _Copy | None = None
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
            databases = _of_directory(directory, names, strategy)
        else:
            databases = [_named(names[0], strategy, _lines(file or "", opened))]
        _restore(node, mode, databases, token)
    return 0 if copy is None else copy.report()


def _named(name: str, strategy: str | None, entries: Iterable[LogEntry]) -> Database:
    chosen = b"newer" if name.encode() == ADMIN_NAME else (strategy or "none").encode()
    return DatabaseHead(name.encode(), chosen), entries


def _restore(node: RemoteNode, mode: str, databases: list[Database], token: str | None) -> None:
    """Make an archive in a temporary file, with hashed tokens, and restore it.

    :param token: the token of a new database; None if the entries hold it.
    """

    def prepared(name: bytes, entries: Iterable[LogEntry]) -> Iterable[LogEntry]:
        new = None if token is None or name == ADMIN_NAME else token.encode()
        found = sources.secured(
            entries, new, lambda secret: hash_secret(secret, os.urandom(16), COST)
        )
        return found if mode == "merge" else sources.with_token(name, found)

    made = datetime.now(UTC).isoformat(timespec="seconds")
    head = Head(made, 0, f"nun-db {__version__}", tuple(one for one, _ in databases))
    pieces = archive_of(head, [prepared(one.name, entries) for one, entries in databases])
    with tempfile.TemporaryFile() as file:
        with file_errors("a temporary file"):
            file.writelines(pieces)
            file.seek(0)
        send(node, mode, file, [one.name.decode() for one in head.databases])


def _lines(name: str, opened: ExitStack) -> Iterator[LogEntry]:
    file = opened.enter_context(reading(name))
    try:
        yield from sources.read_lines(iter(lambda: file.readline(sources.LONGEST + 1), b""))
    except sources.WrongLine as error:
        where = "standard input" if name == STANDARD else shown(name)
        raise sources.WrongLine(f"{where}, {error}; nothing was changed") from None


# -- a directory of NunDB --------------------------------------------------------------------------


def _of_directory(directory: str, names: list[str], strategy: str | None) -> list[Database]:
    listing = os.listdir(directory)
    found = sources.databases_in(listing)
    missing = [name for name in names if name not in found]
    if missing or not found:
        what = f"database {missing[0]}" if missing else "databases"
        raise CliError(f"{shown(directory)} has no {what} of a NunDB.")
    old = [name for name in sources.databases_in(listing, sources.OLD) if name not in found]
    if old:
        raise CliError(
            f"{shown(directory)} has a database of an early NunDB, {shown(old[0])}:"
            " start a NunDB of today on it once, which rewrites it."
        )
    read = [_database(directory, name, strategy) for name in names or found]
    # Leave out $admin if it has no entries of its own.
    return [one for one in read if one[0].name != ADMIN_NAME or one[1]]


def _database(directory: str, name: str, strategy: str | None) -> Database:
    word(name, "--db")
    path = os.path.join(directory, name)
    keys, values = (Path(path + ending).read_bytes() for ending in (sources.KEYS, sources.VALUES))
    entries = sources.entries_in(name, keys, values)
    if name.encode() == ADMIN_NAME:
        return _named(name, None, sources.of_admin(entries))
    meta = Path(path + sources.META)
    if strategy is None and meta.exists():
        strategy = sources.strategy_in(meta.name, meta.read_bytes()).decode()
    return _named(name, strategy or "newer", entries)


# -- another server --------------------------------------------------------------------------------


@dataclass
class _Copy:
    """A copy of a database of another server.

    :ivar source: the server; with a login if there is an admin.
    :ivar token: the token of the database there.
    :ivar missing: how many keys were listed and could not be read.
    :ivar hidden: keys whose values the server does not show.
    """

    source: RemoteNode
    name: str
    token: str
    missing: int = 0
    hidden: list[str] = field(default_factory=list)

    def read(self, strategy: str | None) -> Database:
        """Read all keys."""
        if strategy is None and self.source.user:
            strategy = self.source.databases().get(self.name)
        listed = self._keys()
        # A key with a comma is listed as several, which may be the names of others.
        keys = dict.fromkeys(listed)
        self.missing = len(listed) - len(keys)
        entries: list[LogEntry] = []
        with progress("Copying", len(keys)) as bar:
            for batch in batches(keys, BATCH_SIZE):
                for key, version, value in self._values(batch):
                    entries += self._entry(key, version, value)
                bar.update(len(batch))
        is_admin = self.name.encode() == ADMIN_NAME
        return _named(self.name, strategy, sources.of_admin(entries) if is_admin else entries)

    def report(self) -> int:
        """Report the keys that could not be copied; return the exit status."""
        if self.missing:
            complain(
                f"{counted(self.missing, 'listed key')} could not be read: removed meanwhile, or"
                " with a comma in their names, which only a backup or a copy of the files keeps."
            )
        if self.hidden:
            hidden = ", ".join(self.hidden)
            complain(f"The server does not show these secrets, so set them anew: {hidden}.")
        return int(self.missing > 0)

    def _send(self, commands: str) -> str:
        answer = self.source.send(f"use-db {self.name} {self.token};{commands}")
        if not answer.startswith("empty;"):
            raise self.source.refusal(answer.partition(";")[0])
        return answer.removeprefix("empty;")

    def _keys(self) -> list[str]:
        answer = self._send("keys")
        if not answer.startswith("keys ") or not answer.endswith("\n"):
            raise self.source.refusal(answer)
        skipped = CONNECTIONS_KEY.decode()
        keys = [key for key in answer[5:-1].split(",") if key and key != skipped]
        odd = next((key for key in keys if ";" in key or key != key.strip()), None)
        if odd is not None:
            raise CliError(f"The key {odd!r} cannot be asked for over HTTP; nothing was copied.")
        return keys

    def _values(self, keys: Sequence[str]) -> Iterator[tuple[str, int, str]]:
        """Key, version and value of each key."""
        try:
            answer = self._send(";".join(f"get-safe {key}" for key in keys))
        except Refused as error:
            if error.code != TOO_LARGE or len(keys) == 1:
                raise
            answer = ""
        found = [_VALUE.match(part) for part in answer.removesuffix("\n").split("\n;")]
        if answer.endswith("\n") and len(found) == len(keys) and None not in found:
            for key, one in zip(keys, found, strict=True):
                yield key, int(one[1]) if one else 0, one[2] if one else ""
        elif len(keys) == 1:
            reason = first_line(answer)
            raise CliError(f"{self.source.host} does not give the key {keys[0]!r}: {reason}.")
        else:
            middle = len(keys) // 2
            yield from self._values(keys[:middle])
            yield from self._values(keys[middle:])

    def _entry(self, key: str, version: int, value: str) -> list[LogEntry]:
        """Make the entry of a key; the list is empty if its value could not be read."""
        name = key.encode()
        if value == EMPTY:
            self.missing += 1
        elif value == HIDDEN and is_secret(name):
            if name != TOKEN_KEY:
                self.hidden.append(key)
        else:
            try:
                return [entry(name, value.encode(), version)]
            except WrongEntry as error:
                sentence = f"The key {key!r} of {self.source.host} cannot be taken: {error}."
                raise CliError(sentence) from None
        return []
