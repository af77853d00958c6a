"""The ids of visitors, and the tokens of anonymous visitors.

An anonymous token is ``anon.SECRET.PROOF``. The user id is a hash of SECRET, so a node stores
nothing about anonymous users, and their ids survive a restore and new credentials. PROOF is an HMAC
that shows only that the user was already charged to the rate limit for new anonymous users. If it
does not verify, the user is charged again and gets a new proof.

The HMAC key is the salted hash of the database's token: all nodes have it, and no client can read
it. Before the token first changes, that key is saved in ``ANONYMOUS_KEY``, so proofs stay valid.
"""

import hmac
import re
from hashlib import sha256
from typing import Final

from nuntwist.model.access.rules.definitions import ANONYMOUS
from nuntwist.model.access.rules.templates import MAX_SEGMENT
from nuntwist.model.database import ANONYMOUS_KEY, StoredDatabase

_TOKEN: Final = re.compile(rb"anon\.([0-9a-f]{32})\.[0-9a-f]{32}")
_SAVED_KEY: Final = re.compile(rb"(?:[0-9a-f]{2})+")
_ENCODED: Final = re.compile(r"[\s\x00-\x1f\x7f/\\*{}%]")


def escaped(text: str) -> str:
    """Percent-encode ``%`` and the characters that are not allowed in one segment of a key."""
    return _ENCODED.sub(lambda found: "".join(f"%{b:02X}" for b in found[0].encode()), text)


def user_id(source: bytes, subject: str) -> bytes | None:
    """Build the id of a signed-in user, escaped to be usable as one key segment. Return None if the
    subject is empty, too long or not valid Unicode.

    :param source: the name of the provider, followed by a colon.
    """
    try:
        found = source + escaped(subject).encode()
    except UnicodeEncodeError:
        return None
    return found if subject and len(found) <= MAX_SEGMENT else None


def anonymous_secret(token: bytes) -> bytes | None:
    """Return the secret in an anonymous token; None if it is no such token."""
    found = _TOKEN.fullmatch(token)
    return None if found is None else found[1]


def anonymous_user(secret: bytes) -> bytes:
    """Derive an anonymous user's id from the secret in that user's token."""
    return ANONYMOUS + sha256(secret).hexdigest()[:24].encode()


def proof_key(database: StoredDatabase) -> bytes:
    """Return the HMAC key that signs and verifies a database's anonymous tokens."""
    saved = database.value(ANONYMOUS_KEY) or b""
    if _SAVED_KEY.fullmatch(saved):
        return bytes.fromhex(saved.decode())
    return database.user_token(None) or b""


def proof_key_to_save(database: StoredDatabase) -> bytes | None:
    """Return the HMAC key to store in ``ANONYMOUS_KEY`` before the database's token changes, so
    that existing anonymous tokens still verify. Return None if a key is already stored, or if the
    database has never had visitors."""
    if not database.has_had_visitors or database.value(ANONYMOUS_KEY) is not None:
        return None
    key = database.user_token(None) or b""
    # HMAC replaces a key that is longer than a block by its digest (RFC 2104). So storing the
    # digest gives the same signatures, and avoids keeping the hash of a revoked database token.
    hashed = sha256(key)
    return (hashed.digest() if len(key) > hashed.block_size else key).hex().encode()


def anonymous_token(secret: bytes, key: bytes) -> bytes:
    """Create the token of an anonymous user.

    :param key: the HMAC key. It must be the same on all nodes, and unknown to clients.
    """
    return b"anon.%b.%b" % (secret, hmac.digest(key, secret, "sha256")[:16].hex().encode())
