"""Decides the field ``file`` of a written value, for a key whose rule has the setting ``file``.

The field changes only if the write has ``file: {"receipt": ...}``. This holds for every author,
because a function or a back end may store what a visitor has sent.
"""

from __future__ import annotations

import hmac
from typing import NamedTuple

from msgspec import structs

from nuntwist.access.rules.definitions import KeyRule
from nuntwist.access.rules.visitor_policy import rule_error
from nuntwist.database.database import StoredDatabase
from nuntwist.database.files import FILE_FIELD, FileRecord
from nuntwist.database.json_values import parsed
from nuntwist.errors import CommandError, ErrorKind
from nuntwist.files.signatures import receipt_of


class Attachment(NamedTuple):
    """The file of a planned value.

    :ivar field: what to store in the field ``file``.
    :ivar used: if the write uses a receipt, the id of its object and the record to store.
    """

    field: object = None
    used: tuple[str, FileRecord] | None = None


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
    raise CommandError(rule_error(rule, "write", reason, kind))


def attachment_of(
    database: StoredDatabase,
    rule: KeyRule,
    key: bytes,
    held: bytes | None,
    value: bytes,
    now: float,
    recreates: bool,
) -> Attachment:
    """Return the file that a key has after a write.

    :param held: the key's stored text; None if it has none.
    :param value: the text that the write would store.
    :param now: wall time in seconds since 1970.
    :param recreates: whether the same call has removed the key first.
    :raise CommandError: if the value has an invalid receipt, or names a file of another key.
    """
    current = _file_field(held)
    given = _file_field(value)
    if given is None and recreates:
        return Attachment()
    if given is None or given == current:
        return Attachment(current)
    if isinstance(given, dict) and "receipt" in given:
        return _redeem(database, rule, key, str(given["receipt"]), now)
    # A client may send back a value that it has read before the file was replaced.
    record = database.files.records.get(str(given.get("id"))) if isinstance(given, dict) else None
    if held is None or record is None or record.expires or record.key.encode() != key:
        reason = "the field `file` changes only by an upload, and a file belongs to one key"
        raise CommandError(rule_error(rule, "write", reason, ErrorKind.INVALID, path="/file"))
    return Attachment(current)


def _file_field(text: bytes | None) -> object:
    value = parsed(text) if text else None
    return value.get(FILE_FIELD) if isinstance(value, dict) else None


def _redeem(
    database: StoredDatabase, rule: KeyRule, key: bytes, receipt: str, now: float
) -> Attachment:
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
        return Attachment(record.field(file_id), (file_id, used))
    reason = f"the receipt {problem}: upload the file again"
    raise CommandError(rule_error(rule, "write", reason, ErrorKind.INVALID, path="/file"))
