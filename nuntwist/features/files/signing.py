"""Signs the tickets, receipts and download URLs of files.

The key is that of the database's anonymous tokens: every node has it, no client can read it, and it
is unrelated to the secret of the peers. Each message begins with its purpose, so that no signature
is valid for another one.
"""

import hmac

from nuntwist.model.access.tokens.user_ids import proof_key
from nuntwist.model.database import StoredDatabase


def ticket_of(database: StoredDatabase, file_id: str) -> str:
    """Return the signature that allows a client to send the bytes of an object."""
    return _sign(database, f"ticket {file_id}")


def receipt_of(database: StoredDatabase, file_id: str, checksum: str = "") -> str:
    """Return the proof that an object is durable: ``ID.CHECKSUM.SIGNATURE`` or ``ID.SIGNATURE``."""
    claim = f"{file_id}.{checksum}" if checksum else file_id
    return claim + "." + _sign(database, f"receipt {claim}")


def url_signature(database: StoredDatabase, file_id: str, expires: int) -> str:
    """Return the signature that allows a download until ``expires``, in seconds since 1970."""
    return _sign(database, f"download {file_id} {expires}")


def _sign(database: StoredDatabase, text: str) -> str:
    message = b"%b %b" % (text.encode(), database.name)
    return hmac.digest(proof_key(database), message, "sha256")[:16].hex()
