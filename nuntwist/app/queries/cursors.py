"""The encrypted cursors of ``context.paginate``.

A cursor holds the key and the sort value of a row, which the function may have filtered out.
AES-SIV hides them. It is deterministic, so all runs on all nodes return the same cursor for a row.
"""

import hmac
from base64 import urlsafe_b64decode, urlsafe_b64encode
from hashlib import blake2b
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from msgspec import json

from nuntwist.app.queries.pages import PageRequest
from nuntwist.errors import wrong_parameters
from nuntwist.model.access.tokens.user_ids import proof_key
from nuntwist.model.database import StoredDatabase
from nuntwist.model.queries.field_index import pad_time
from nuntwist.model.queries.query import IndexQuery
from nuntwist.model.ranges import END, NEXT, Range

_BLOCK: Final = 128
"""A row is padded to a multiple of this many bytes, to hide its length."""
_PADDING_START: Final = b"\x80"


class PageCursors:
    """Writes and reads the cursors of one pattern, filter and order."""

    def __init__(self, database: StoredDatabase, query: IndexQuery) -> None:
        order = (query.pattern, query.field, query.where, query.wanted, query.reverse)
        subject = json.encode((database.name, order))
        secret = proof_key(database)
        self._cipher = AESSIV(hmac.digest(secret, b"page cursors " + subject, "sha512"))
        self._id_key = hmac.digest(secret, b"row ids " + subject, "sha512")
        self._query = query

    def id_of(self, key: bytes) -> str:
        """Return an id of a row that does not reveal its key."""
        digest = blake2b(key, key=self._id_key, digest_size=9).digest()
        return urlsafe_b64encode(digest).decode()

    def encrypt(self, row: bytes) -> str:
        """Return the cursor of an item of the index."""
        padded = row + _PADDING_START
        padded += bytes(-len(padded) % _BLOCK)
        return urlsafe_b64encode(self._cipher.encrypt(padded, None)).decode()

    def range_of(self, page: PageRequest) -> Range:
        """Return the range of the index between the cursors of a page.

        :raise CommandError: if a cursor is forged, or belongs to another query.
        """
        if self._query.reverse:
            low = self._decrypt(page.until) if page.until else b""
            high = self._decrypt(page.after) if page.after else END
        else:
            low = self._decrypt(page.after) + NEXT if page.after else b""
            high = self._decrypt(page.until) + NEXT if page.until else END
        return low, high

    def _decrypt(self, cursor: str) -> bytes:
        try:
            padded = self._cipher.decrypt(urlsafe_b64decode(cursor), None)
        except InvalidTag, ValueError:
            reason = "the cursor does not belong to this query: begin again at the first page"
            raise wrong_parameters(reason, {"reason": "unknown_cursor"}) from None
        row = padded.rpartition(_PADDING_START)[0]
        return row if self._query.field is None else pad_time(row, len(self._query.wanted))
