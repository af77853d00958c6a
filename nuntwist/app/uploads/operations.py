"""The operations that issue upload tickets and download URLs; see
:mod:`nuntwist.features.files`."""

import hmac
import mimetypes
import re
from dataclasses import dataclass
from pathlib import PurePosixPath
from secrets import token_hex
from typing import Final
from urllib.parse import quote

from msgspec import Struct, json

from nuntwist.app.uploads.quotas import UploadQuotas
from nuntwist.base.limits import INTERNAL_KEY_MEMORY
from nuntwist.core.operations.common import selected
from nuntwist.core.operations.writes.growth import Cost
from nuntwist.core.operations.writes.plan import Author
from nuntwist.core.operations.writes.writer import Writer
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.requests import Write
from nuntwist.core.protocol.calls.results import Written
from nuntwist.core.sessions.session import Session
from nuntwist.errors import CommandError, ErrorKind, wrong_parameters
from nuntwist.features.files.attachments import check_file, merge_upload, value_to_keep
from nuntwist.features.files.signing import ticket_of, url_signature
from nuntwist.model.access.policy import Action
from nuntwist.model.access.rules import value_checks
from nuntwist.model.access.rules.definitions import KeyRule, Rules
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy, rule_error
from nuntwist.model.database import StoredDatabase
from nuntwist.model.file_records import (
    CHECKSUM_PENDING,
    FileRecord,
    record_key,
    safe_name,
)
from nuntwist.model.json_values import to_text

CHUNK_BYTES: Final = 1 << 20
"""The maximum size of one chunk of an upload."""
TICKET_SECONDS: Final = 6 * 3_600
"""The time in which an upload must be finished, and its receipt be used."""
URL_SECONDS: Final = 3_600
"""A download URL stays the same for this long, and works for as long again."""
_TICKET_URL: Final = re.compile(rb"/([0-9a-f]{32})\?ticket=([0-9a-f]{32})\Z")
_MEDIA_TYPE: Final = re.compile(r"[\w.+-]{1,32}/[\w.+-]{1,96}", re.ASCII)


class FileUrl(Struct):
    """The path at which a key's ``file`` is served until ``expires``, in seconds since 1970.

    :ivar checksum: lets a client verify a file that it reads in ranges; empty if there is none.
    """

    url: str
    expires: int
    file: dict[str, object]
    checksum: str


@dataclass(eq=False)
class FileOperations:
    """The operations on the file of a key."""

    writer: Writer
    quotas: UploadQuotas

    @operation(Needs.DATABASE, writes=True)
    def upload(
        self, session: Session, key: bytes, size: int, media_type: bytes, name: bytes, value: bytes
    ) -> Written:
        """Check the rules and the quotas, reserve a new object, and return its ticket.

        :param value: the JSON text that will be merged into the key; empty if it is not known.
        """
        database = selected(session)
        author = Author.of(session)
        rules = author.rules_in(database)
        rule = None if rules is None else rules.of_key(key)
        is_ephemeral = rule is not None and rule.ephemeral and author.principal.is_visitor
        # A refusal that would reveal whether a hidden key exists is left to the later write.
        write = Write("json", "set", key, ephemeral=is_ephemeral, keep_ttl=True)
        self.writer.authorise(author, database, write)
        if rules is None or rule is None:
            raise CommandError(b"a file needs rules that have the setting `file` for its key")
        now = int(self.writer.clock.wall() * 1000)
        record = FileRecord(
            key=key.decode(),
            size=size,
            type=_media_type(media_type.decode() or _guess_type(name.decode())),
            name=safe_name(name.decode()),
            created=now,
            expires=now + TICKET_SECONDS * 1000,
            address=author.charged_address,
            checksum=CHECKSUM_PENDING,
        )
        check_file(rule, size, record.type)
        held = value_to_keep(author, database, key)
        if author.principal.is_visitor:
            value_checks.Meter().add(rule, value, "write", held)
            self._check_visitor(author, database, rules, rule, value)
        if value:
            text = to_text(value) if held is None else merge_upload(rule, held, to_text(value))
            value_checks.check(rule, text, "write", author.principal.is_visitor)
        self.quotas.check(database, rules, rule, record)
        self._charge_memory(author, database, rules, record)
        file_id = token_hex(16)
        self.writer.write_unchecked(database, record_key(file_id), record.encode())
        url = f"{_path(database, file_id)}?ticket={ticket_of(database, file_id)}"
        return Written(None, (json.encode({"url": url, "chunk_bytes": CHUNK_BYTES}).decode(),))

    @operation(Needs.DATABASE, writes=True)
    def cancel_upload(self, session: Session, url: bytes) -> None:
        """Free the room of the upload with this ticket, unless its receipt has been used."""
        database = selected(session)
        if (match := _TICKET_URL.search(url)) is None:
            raise wrong_parameters("`url` must be the one that `upload` has returned")
        file_id = match[1].decode()
        if (record := database.files.unfinished.get(file_id)) is None:
            return
        if not hmac.compare_digest(match[2], ticket_of(database, file_id).encode()):
            raise CommandError(b"the signature of the URL is wrong", ErrorKind.FORBIDDEN)
        self.writer.write_unchecked(database, record_key(file_id), record.cancelled().encode())

    @operation(Needs.DATABASE, Action.READ)
    def file_url(self, session: Session, key: bytes) -> FileUrl:
        """Return a signed URL for the file of a key."""
        database = selected(session)
        now = self.writer.clock.wall()
        file_id = database.file_of(key)
        if file_id is None or database.is_overdue(key, now):
            raise CommandError(b"the key has no file", ErrorKind.NOT_FOUND)
        record = database.files.records[file_id]
        # The hours count from the upload, so that the URLs of all files do not change at once.
        began = record.created // 1000
        expires = began + (int(now - began) // URL_SECONDS + 2) * URL_SECONDS
        signature = url_signature(database, file_id, expires)
        path = f"{_path(database, file_id)}/{quote(record.name, safe='')}"
        url = f"{path}?expires={expires}&signature={signature}"
        return FileUrl(url, expires, record.field(file_id), record.checksum)

    def _check_visitor(
        self, author: Author, database: StoredDatabase, rules: Rules, rule: KeyRule, value: bytes
    ) -> None:
        """Check the limits that the later write must meet, and charge the ticket to a rate."""
        buckets = self.writer.buckets
        writes = [(rule, len(value))]
        buckets.spend_writes(database, rules, author.principal, writes, dry_run=True)
        if VisitorPolicy(database, author.principal).is_superuser():
            return
        # Tickets have their own bucket, or each upload would count as two writes.
        bucket = database.number, author.principal.user, "ticket", rule.template.text
        if (lack := buckets.spend({bucket: (rule.rate, 1)})) is not None:
            _, wait = lack
            reason = f'the rate for "{rule.template.text}" is {rule.rate.text}'
            kind = ErrorKind.RATE_LIMITED
            raise CommandError(rule_error(rule, "write", reason, kind, "rate", retry_after_ms=wait))

    def _charge_memory(
        self, author: Author, database: StoredDatabase, rules: Rules, record: FileRecord
    ) -> None:
        """Check that a record fits in the node's memory, and charge it to ``[auth] growth``."""
        memory = INTERNAL_KEY_MEMORY + len(record.encode())
        self.writer.check_room(author, memory)
        if rules.growth is None or not record.address:
            return
        cost = Cost(database, rules, rules.growth, record.address, total=memory)
        cost.is_of_job = not author.principal.is_visitor
        # The record outlives its key by a week, so removing the key refunds none of it.
        cost.charges.append((record.key.encode(), 0))
        if (refusal := self.writer.growth.refusal(cost)) is not None:
            raise CommandError(refusal)
        self.writer.growth.charge(cost)


def _path(database: StoredDatabase, file_id: str) -> str:
    return f"/v1/files/{quote(database.name, safe='')}/{file_id}"


def _guess_type(name: str) -> str:
    """Return the media type of a name's extension; empty if it is unknown."""
    media_type, compression = mimetypes.guess_type("/file" + PurePosixPath(name).suffix)
    return "" if compression else media_type or ""


def _media_type(declared: str) -> str:
    """Return a media type in lower case, without parameters such as ``;codecs=opus``."""
    media_type = declared.partition(";")[0].strip().lower() or "application/octet-stream"
    if not _MEDIA_TYPE.fullmatch(media_type):
        raise wrong_parameters("`type` must be a media type, such as image/png")
    return media_type
