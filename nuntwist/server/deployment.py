"""Stores an application's ``rules.toml`` when a single node starts (``NUN_DEPLOY_RULES``).

The rules are stored before the reactor runs, so no client or job sees new functions with old rules.
A record in the data directory identifies the file that was deployed last. The same file is not
stored again, so a restart keeps rules that an admin has set in an emergency.

Until the node is ready, the record also has the rules that were replaced. If the start fails, the
previous release finds them there, and puts them back.
"""

import hashlib
import json
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Final

from twisted.logger import Logger

from nuntwist.base.file_access import Files
from nuntwist.base.log_entry import CREATE_DATABASE
from nuntwist.base.text import NotText, decode_text
from nuntwist.core.core import Core
from nuntwist.core.protocol.calls.results import ValueCheckResult
from nuntwist.errors import CommandError, StartError, counted
from nuntwist.model.access.rules import parser
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import StoredDatabase
from nuntwist.storage.data_directory import replace_durably

RECORD_NAME: Final = "deployment.json"
_logger = Logger()


@dataclass(frozen=True)
class _Record:
    """What a node remembers about its deployments.

    :ivar deployed: the digest of the file with which the node was last ready.
    :ivar is_unfinished: whether a start has changed the rules since, without becoming ready.
    :ivar replaced: the rules that the database had before that start.
    :ivar tolerated: the digest of the last stored rules that had loopholes. Such rules are refused
        if they are new, but a rollback must be able to return to these.
    """

    database: str
    deployed: str | None = None
    is_unfinished: bool = False
    replaced: str | None = None
    tolerated: str | None = None

    @property
    def is_of_restore(self) -> bool:
        """Whether :func:`forget_lost_rules` has written this, so the rules are a backup's."""
        return self.deployed is None and not self.is_unfinished


class Deployment:
    """The deployment of a rules file during one start of a node.

    :param core: that of a single node that has become primary.
    :param files: its data directory.
    :param name: the name of the application's database.
    :raise StartError: if the file or the record cannot be read.
    """

    def __init__(self, core: Core, files: Files, name: str, rules_file: Path) -> None:
        self._core = core
        self._files = files
        self._name = name
        self._rules_file = rules_file
        try:
            self._text = decode_text(rules_file.read_bytes(), str(rules_file))
        except OSError as error:
            raise StartError(f"{rules_file} cannot be read: {error.strerror}.") from None
        except NotText as error:
            raise StartError(f"{error}.") from None
        record = _read_record(files, str(rules_file))
        self._completes_restore = record is not None and record.is_of_restore
        self._record = record if record and record.database == name else _Record(name)

    @property
    def _database(self) -> StoredDatabase | None:
        return self._core.catalogue.by_name.get(self._name.encode())

    def begin(self, creates_database: bool) -> None:
        """Store the rules if the file has changed, or undo a deployment that has failed.

        :param creates_database: whether a missing database is created, with a token that nobody
            knows. Otherwise it is left to ``nun-db apply`` or to a restore.
        :raise StartError: if the rules are invalid or cannot be stored.
        """
        database = self._database
        is_new_file = _digest(self._text) != self._record.deployed
        try:
            if database is None:
                if creates_database:
                    self._deploy(None)
            elif is_new_file:
                self._deploy(database)
            elif self._record.is_unfinished:
                self._undo(database)
        except (CommandError, OSError) as error:
            reason = str(error).rstrip(".")
            raise StartError(f"{self._rules_file} cannot be deployed: {reason}.") from None
        self._core.pipeline.batches.commit()

    def _deploy(self, database: StoredDatabase | None) -> None:
        current = None if database is None else parser.text_of(database)
        if current == self._text:
            return
        record = self._record
        is_known = _digest(self._text) in (record.tolerated, record.deployed)
        rules = parser.parse(self._text, allow_loopholes=is_known)
        if database is not None and not self._completes_restore:
            self._core.rules.check_change(database, rules)
        current_rules = None if database is None else parser.rules_of(database)
        if current is not None and current_rules is not None and current_rules.loopholes:
            record = replace(record, tolerated=_digest(current))
        if database is None:
            record = replace(record, deployed=None)
        if not record.is_unfinished:
            record = replace(record, is_unfinished=True, replaced=current)
        self._save(record)
        if database is None:
            database = create_database(self._core, self._name)
        self._core.rules.store(database, self._text, rules)
        _logger.info("stored the rules of {file}", file=str(self._rules_file))

    def _undo(self, database: StoredDatabase) -> None:
        text = self._record.replaced
        if text is None:
            self._core.rules.remove(database)
        else:
            self._core.rules.store(database, text, parser.parse(text, is_stored=True))
        _logger.warn("the last deployment did not start, so the rules from before it apply again")

    def finish(self) -> None:
        """Record that the start has succeeded, and report stored values that do not fit new rules.
        Flush the log first, so that a loss of power cannot keep the record and lose the rules."""
        database = self._database
        rules = None if database is None else parser.rules_of(database)
        if self._record.is_unfinished and database is not None and rules is not None:
            self._core.rules.find_invalid(database, rules).addCallback(_report_invalid)
        record = _Record(self._name, _digest(self._text), tolerated=self._record.tolerated)
        try:
            self._save(record)
        except OSError as error:
            _logger.warn(
                "{name} cannot be written, so the next start stores the rules again; check the"
                " disk: {why}",
                name=RECORD_NAME,
                why=error.strerror,
            )

    def _save(self, record: _Record) -> None:
        if record == self._record:
            return
        replace_durably(self._files, RECORD_NAME, json.dumps(asdict(record)).encode())
        self._record = record


def create_database(core: Core, name: str) -> StoredDatabase:
    """Create an application's database on a primary, with a token that nobody knows.

    :raise CommandError: if the name is invalid, or the node accepts no writes.
    """
    encoded = name.encode()
    if encoded.startswith(b"$") or b"|" in encoded or encoded.split() != [encoded]:
        raise CommandError(b"invalid database name: " + encoded)
    token_hash = core.secrets.hash_of_unknown_secret()
    core.state.decide(CREATE_DATABASE, None, encoded, b"none " + token_hash)
    _logger.info(
        "created the database {name}; for a back end, get a token with nun-db set-token -d {name}",
        name=name,
    )
    return core.catalogue.by_name[encoded]


def forget_lost_rules(catalogue: Catalogue, files: Files) -> None:
    """Have the next start store the rules file if the application's database has no rules that a
    restore could keep. Otherwise the rules of the backup would pass for those of an emergency.

    :raise StartError: if the record cannot be read.
    """
    record = _read_record(files, "the application's rules")
    databases = catalogue.by_name.items()
    with_rules = {name.decode() for name, one in databases if parser.text_of(one) is not None}
    if record is None and not with_rules:
        # On a new volume, only the next start knows the name of the application's database.
        record = _Record(database="")
    elif record is not None and record.deployed is not None and record.database not in with_rules:
        record = _Record(record.database, tolerated=record.deployed)
    else:
        return
    replace_durably(files, RECORD_NAME, json.dumps(asdict(record)).encode())


def _read_record(files: Files, rules_name: str) -> _Record | None:
    if RECORD_NAME not in files.names():
        return None
    try:
        with files.open_read(RECORD_NAME) as file:
            return _Record(**json.load(file))
    except OSError, ValueError, TypeError:
        raise StartError(
            f"{RECORD_NAME} in the data directory cannot be read: remove it, and the next start"
            f" stores {rules_name}."
        ) from None


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def _report_invalid(found: ValueCheckResult) -> None:
    if found.invalid:
        _logger.warn(
            "the rules would refuse {values}; none was removed. For example, {examples}",
            values=counted(found.invalid, "stored value"),
            examples=_listed(found.examples),
        )
    if found.oversized:
        _logger.warn(
            "max_bytes is too low for {values}; a visitor can change such a value only by making it"
            " short enough. For example, {examples}",
            values=counted(found.oversized, "stored value"),
            examples=_listed(found.oversized_examples),
        )


def _listed(examples: dict[str, str]) -> str:
    return "; ".join(f"{key}: {reason}" for key, reason in examples.items())
