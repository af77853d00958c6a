"""Decides the field ``file`` of a written value.

A key gets a file by a receipt, or by a *move*: one request takes the file from its key and names it
in another. A merge of null removes the file, and a new name renames it. Everything else in the
field comes from the file's record. This holds for every author, because a function or a back end
may store what a visitor has sent.
"""

import hmac
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, override

from msgspec import MsgspecError, Struct, json, structs

from nuntwist.base.log_entry import SET
from nuntwist.client import mistakes
from nuntwist.core.operations.writes.hooks import PlanHooks
from nuntwist.core.operations.writes.plan import (
    Attachment,
    Author,
    PlannedChange,
    WritePlan,
    file_field,
)
from nuntwist.core.operations.writes.write_kinds import given_text
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.core.protocol.calls.requests import StagedSet, Write
from nuntwist.errors import CommandError, Error, ErrorKind
from nuntwist.features.files.signing import receipt_of
from nuntwist.model.access.policy import Action
from nuntwist.model.access.rules.definitions import KeyRule
from nuntwist.model.access.rules.value_checks import failure_of
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy, rule_error
from nuntwist.model.database import StoredDatabase
from nuntwist.model.file_records import (
    FILE_FIELD,
    FileRecord,
    named_file,
    record_key,
    safe_name,
)
from nuntwist.model.json_values import merge, parsed, to_json

MAX_EXAMINED_FILES: Final = 8
"""How many of the files that a request deletes are examined for a failed move."""
_HOW_TO_REMOVE: Final = 'to remove the file, `merge` {"file": null}'
_NO_ARBITRATION: Final = Error(ErrorKind.CONFLICT, b"a change of a file cannot go to an arbiter")
_FOREIGN: Final = (
    "a file belongs to one key: upload it, or move it with a transaction that also takes it from"
    " its key, which you must be allowed to read"
)


class _Receipt(Struct):
    receipt: str
    merge: bool


class _Upload(Struct):
    file: _Receipt


_decode_upload: Final = json.Decoder(_Upload).decode


class UploadMerge(Write, gc=False):
    """The ``merge`` that ends an upload to an existing key."""


@dataclass(eq=False)
class Attachments(PlanHooks):
    """Gives keys their files, and keeps the records of those files."""

    _state: StateMachine

    @override
    def rewrite(
        self, author: Author, database: StoredDatabase, writes: Sequence[Write]
    ) -> Sequence[Write]:
        if not database.files.records:
            return writes
        return [_resolve_upload(author, database, write) for write in writes]

    @override
    def attach(
        self,
        author: Author,
        database: StoredDatabase,
        plan: WritePlan,
        write: Write,
        held: bytes | None,
        value: bytes,
        now: float,
    ) -> tuple[bytes, Attachment | None]:
        rule = plan.key_rules.get(write.key)
        if not (database.files.records or (rule and rule.file)):
            return value, None
        if rule is not None and held and isinstance(write, UploadMerge):
            value = merge_upload(rule, to_json(held), given_text(write))
        return value, _attachment_of(author, database, plan, write, held, value, now)

    @override
    def refuse_conflict(self, plan: WritePlan) -> Error | None:
        return _NO_ARBITRATION if plan.files else None

    @override
    def check_together(self, database: StoredDatabase, plan: WritePlan) -> None:
        if database.files.records:
            _check_moves(database, plan)

    @override
    def store_records(self, database: StoredDatabase, plan: WritePlan) -> None:
        for file_id, record in plan.files:
            self._state.change(database, SET, record_key(file_id), record.encode())


def value_to_keep(author: Author, database: StoredDatabase, key: bytes) -> bytes | None:
    """Return the stored object into which an upload merges; None if the upload sets the key."""
    # The errors of a merge could reveal the stored fields.
    if _is_hidden(author, key):
        return None
    held = database.value(key)
    return held if held and isinstance(parsed(held), dict) else None


def merge_upload(rule: KeyRule, held: bytes, patch: bytes) -> bytes:
    """Merge the value of an upload into a stored object. A null removes its field, unless the
    schema refuses the result; then the nulls are stored, as by the first upload."""
    merged = merge(held, patch)
    if b"null" not in patch or failure_of(rule, merged, "write") is None:
        return merged
    return merge(held, patch, keeps_nulls=True)


def _resolve_upload(author: Author, database: StoredDatabase, write: Write) -> Write:
    """Convert the ``set`` that ends an upload to a ``merge``, if there are fields to keep.

    The client cannot choose, because the key may be created or removed while it sends the bytes.
    """
    text = write.value or b""
    is_plain_set = type(write) is Write and write.source == "json" and write.kind == "set"
    if not is_plain_set or b'"receipt"' not in text:
        return write
    try:
        file = _decode_upload(text).file
    except MsgspecError, ValueError, RecursionError:
        return write
    record = database.files.records.get(file.receipt.partition(".")[0])
    is_upload = file.merge and record is not None and record.key.encode() == write.key
    if is_upload and value_to_keep(author, database, write.key) is not None:
        return UploadMerge(**(structs.asdict(write) | {"kind": "merge"}))
    return write


def _attachment_of(
    author: Author,
    database: StoredDatabase,
    plan: WritePlan,
    write: Write,
    held: bytes | None,
    value: bytes,
    now: float,
) -> Attachment | None:
    """Return the file that a key has after a write; None if its field ``file`` is plain data. A
    record that changes is added to the plan. A move is provisional until :func:`_check_moves` has
    seen the whole request.

    :param held: the key's stored text; None if it has none.
    :param value: the text that the write would store.
    :param now: wall time in seconds since 1970.
    :raise CommandError: if the value has an invalid receipt or name, names a file of another key,
        or would lose the key's file by accident.
    """
    key = write.key
    rule = plan.key_rules.get(key)
    current_id = database.file_of(key) if held and database.files.records else None
    allows_files = rule is not None and rule.file is not None
    if not (allows_files or current_id or _names_own_file(database, key, value)):
        return None
    is_merge = write.kind == "merge"
    fields = parsed(write.value or b"") if is_merge else parsed(value)
    if not isinstance(fields, dict):
        if allows_files:
            return Attachment()  # The rule refuses this value.
        raise _refusal(rule, f"the value of a key with a file is an object; {_HOW_TO_REMOVE}")
    is_dropped = isinstance(write, StagedSet) and (write.recreates or write.drops_file)
    kept = Attachment(None if is_dropped else file_field(held))
    if FILE_FIELD not in fields:
        return kept
    given = fields[FILE_FIELD]
    if given is None:
        if current_id and not (is_merge or is_dropped):
            if _is_hidden(author, key):
                # As for an unmet condition, the refusal comes last and gives no reason.
                plan.allowed[key] = False
                return kept
            reason = f"the key has a file: to keep it, omit the field `file`; {_HOW_TO_REMOVE}"
            raise _refusal(rule, reason)
        return Attachment()
    if isinstance(given, dict):
        if "receipt" in given and rule is not None:
            file_id, record = _redeem(database, rule, key, given, now)
            plan.files.append((file_id, record))
            return Attachment(record.field(file_id))
        can_rename = current_id and not is_dropped and not _is_hidden(author, key)
        if "id" not in given and not can_rename and given != kept.field:
            raise _refusal(rule, "the key has no file that you may read: upload one")
        file_id = str(given.get("id", current_id))
        if file_id == current_id or _may_take(author, database, plan, file_id, now):
            stored = database.files.records[file_id]
            record = structs.replace(_renamed(rule, stored, given), key=key.decode())
            if record != stored:
                plan.files.append((file_id, record))
            return Attachment(record.field(file_id))
        # A client may send back a value that it has read before the file was replaced.
        if held is not None and _names_own_file(database, key, value):
            return kept
    if given != kept.field:
        raise _refusal(rule, _FOREIGN)
    return kept


def _check_moves(database: StoredDatabase, plan: WritePlan) -> None:
    """Check that each file that moves has left its key, for one key whose template allows it.

    :raise CommandError: if not. ``plan.position`` is then that of the write which names the file.
    """
    positions = {key: position for position, key in enumerate(plan.allowed)}
    named = {key: named_file(change.value or b"") for key, change in plan.changes.items()}
    released = {
        file_id for key in named if (file_id := database.file_of(key)) and file_id != named[key]
    }
    accepted = []
    for file_id, record in plan.files:
        key = record.key.encode()
        if record.key != database.files.records[file_id].key:
            plan.position = positions[key]
            rule = plan.key_rules.get(key)
            if file_id not in released:
                if named_file(database.value(key) or b"") == file_id:
                    continue  # This copy is from before the template allowed files, and stays one.
                raise _refusal(rule, _FOREIGN)
            _check_destination(rule, record)
            released.remove(file_id)
        accepted.append((file_id, record))
    plan.files = accepted
    # Where the field is plain data, a new mention of a file that no key keeps was meant as a move.
    for key, file_id in named.items():
        if file_id in released and named_file(database.value(key) or b"") != file_id:
            plan.position = positions[key]
            _check_destination(plan.key_rules.get(key), database.files.records[file_id])
    if released and mistakes.is_enabled():
        _report_lost_files(database, plan, released)


def _report_lost_files(database: StoredDatabase, plan: WritePlan, deleted: set[str]) -> None:
    """Report the first deletion of a file that looks like an attempt to move it."""
    sources = [key for key in plan.changes if database.file_of(key) in deleted]
    for source in sources[:MAX_EXAMINED_FILES]:
        for key, change in plan.changes.items():
            if key not in sources and _resembles_move(database, plan, source, change):
                mistakes.report(
                    f"the file of {source.decode()!r} is deleted, not moved to {key.decode()!r}:"
                    " to move it, keep `file` at the top of the value and in its `type`, and give"
                    " the new key's rules the setting `file`; in an audit copy, omit `file.id`"
                )
                return


def _resembles_move(
    database: StoredDatabase, plan: WritePlan, source: bytes, change: PlannedChange
) -> bool:
    """Whether a change names the file of ``source``, or could have taken that file and either
    creates its key or copies fields of ``source``."""
    if change.value is None or change.key.startswith(b"$"):
        return False
    if (database.file_of(source) or "").encode() in change.value:
        return True
    rule = plan.key_rules.get(change.key)
    if rule is None or rule.file is None or named_file(change.value):
        return False
    if change.old is None:
        return True
    texts = database.value(source), database.value(change.key), change.value
    original, before, after = (parsed(text or b"{}") for text in texts)
    if not (isinstance(original, dict) and isinstance(before, dict) and isinstance(after, dict)):
        return False
    is_copied = any(item == after.get(name) != before.get(name) for name, item in original.items())
    return is_copied or original | {FILE_FIELD: None} == after | {FILE_FIELD: None}


def check_file(rule: KeyRule, size: int, media_type: str) -> None:
    """Raise CommandError unless a rule allows a file of this size and type."""
    about = f'the rules for "{rule.template.text}"'
    kind = ErrorKind.INVALID
    if rule.file is None:
        reason = f"{about} allow no files: add the setting `file`"
    elif size > rule.file.max_bytes:
        reason = f"{about} allow files of up to {rule.file.max_bytes:,} bytes"
        kind = ErrorKind.TOO_LARGE
    elif not rule.file.allows_type(media_type):
        reason = f"{about} allow {', '.join(rule.file.types)}, and not {media_type}"
    else:
        return
    raise CommandError(rule_error(rule, "write", reason, kind, "file.max_bytes"))


def _is_hidden(author: Author, key: bytes) -> bool:
    return isinstance(author.policy, VisitorPolicy) and not author.policy.allows(Action.READ, key)


def _check_destination(rule: KeyRule | None, record: FileRecord) -> None:
    if rule is None:
        raise _refusal(rule, "a file can move only to a key whose rules have the setting `file`")
    check_file(rule, record.size, record.type)


def _names_own_file(database: StoredDatabase, key: bytes, value: bytes) -> bool:
    """Whether a value names a file that its key has, or was the last to have."""
    records = database.files.records
    record = records.get(named_file(value)) if records else None
    return record is not None and not record.expires and record.key.encode() == key


def _may_take(
    author: Author, database: StoredDatabase, plan: WritePlan, file_id: str, now: float
) -> bool:
    """Whether a file belongs to a key of this request that the author may read."""
    source = database.key_with_file(file_id)
    if source is None or source not in plan.allowed or database.is_overdue(source, now):
        return False
    return author.policy.allows(Action.READ, source)


def _renamed(rule: KeyRule | None, record: FileRecord, given: dict[str, Any]) -> FileRecord:
    """Return a record with the name in the field ``given``, if that has one."""
    name = given.get("name", record.name)
    if not isinstance(name, str):
        raise _refusal(rule, "`file.name` must be a string")
    if unknown := given.keys() - {*record.field(""), "receipt", "merge"}:
        reason = f"`file` has no field `{min(unknown):.40}`: store it beside `file`"
        raise _refusal(rule, reason)
    return structs.replace(record, name=safe_name(name))


def _refusal(rule: KeyRule | None, reason: str) -> CommandError:
    if rule is None:
        return CommandError(reason.encode(), ErrorKind.INVALID)
    return CommandError(rule_error(rule, "write", reason, ErrorKind.INVALID, path="/file"))


def _redeem(
    database: StoredDatabase, rule: KeyRule, key: bytes, given: dict[str, Any], now: float
) -> tuple[str, FileRecord]:
    """Return the id of the object that a receipt proves, and the record to store for it."""
    receipt = str(given["receipt"])
    claim = receipt.rpartition(".")[0]
    file_id, _, checksum = claim.partition(".")
    record = database.files.records.get(file_id)
    if not hmac.compare_digest(receipt.encode(), receipt_of(database, file_id, checksum).encode()):
        problem = "is invalid"
    elif record is None or 0 < record.expires <= now * 1000:
        problem = "has expired"
    elif record.key.encode() != key:
        problem = "is for another key"
    elif not record.expires:
        problem = "has been used"
    else:
        # The rules may have changed since the ticket was issued.
        check_file(rule, record.size, record.type)
        used = structs.replace(record, expires=0, checksum=checksum)
        # Beside an id, the name is that of the file which is being replaced.
        if "id" not in given:
            used = _renamed(rule, used, given)
        return file_id, used
    raise _refusal(rule, f"the receipt {problem}: upload the file again")
