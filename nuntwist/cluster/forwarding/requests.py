"""The messages that carry forwarded calls and their results between a secondary and the primary."""

import hmac
from collections.abc import Callable
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from msgspec import MsgspecError, Struct, msgpack, structs

from nuntwist.cluster.peers.frames import PeerMessage
from nuntwist.core.protocol.calls.call import Call, DeclaredOperation
from nuntwist.core.protocol.calls.requests import Numbering, Transaction, Write
from nuntwist.core.protocol.calls.results import WriteResult
from nuntwist.core.sessions.audit import is_audited
from nuntwist.core.sessions.session import Session
from nuntwist.errors import Error
from nuntwist.model.access.policy import Principal

REQUEST_ITEMS: Final = 512
"""The maximum number of calls in one request. The primary runs that many in a few milliseconds."""
REQUEST_BYTES: Final = 256 << 10
"""The maximum total bytes of the calls in one request. A larger call is sent alone."""
WITHDRAWN: Final = msgpack.encode(None)
"""A placeholder that is sent instead of a call that must no longer run. The primary refuses it, so
the results of the other calls still line up with their calls."""


class ClientIdentity(Struct, frozen=True, array_like=True, gc=False):
    """Identifies the client that made a forwarded call, so that the primary can authorise the call
    itself.

    :ivar database: the id of the selected database.
    :ivar name: the name that the client has given its session at the login.
    :ivar owner: the id under which the session owns its ephemeral keys.
    :ivar address: the IP address of the visitor who writes, or on whose behalf a job writes. The
        ``growth`` limit of the access rules is counted per address.
    :ivar login_index: the log index at the client's last JSON login; None without one.
    """

    database: int | None
    principal: Principal
    name: bytes = b""
    owner: bytes = b""
    address: str = ""
    login_index: int | None = None


type _Argument = bytes | int | Write | Transaction | None


class _SentCall(Struct, array_like=True, omit_defaults=True, gc=False):
    """The fields of a call that the primary needs to run it; the secondary formats the reply."""

    operation: str
    arguments: tuple[_Argument, ...]
    numbering: Numbering | None = None
    error: Error | None = None
    name: str = ""
    words: tuple[bytes | int, ...] = ()
    as_admin: bool = False
    late_numbering: Numbering | None = None  # Unused, but a part of this peer VERSION.


_decode_call = msgpack.Decoder(_SentCall).decode


def encode_call(call: Call, operation: DeclaredOperation) -> bytes:
    """Encode a call for the primary."""
    audited = (call.name, call.words, call.as_admin) if is_audited(call, operation) else ()
    sent = _SentCall(call.operation, call.arguments, call.numbering, call.error, *audited)
    return msgpack.encode(sent)


def decode_call(data: bytes) -> Call | None:
    """Decode a call of another node.

    :return: None if the bytes are malformed.
    """
    try:
        sent = _decode_call(data)
    except MsgspecError, UnicodeDecodeError, RecursionError:
        return None
    return Call(
        sent.operation,
        sent.arguments,
        sent.name,
        None,
        sent.words,
        None,
        sent.numbering,
        sent.error,
        sent.as_admin,
    )


class Forward(PeerMessage):
    """A secondary asks the primary to run commands of the secondary's clients.

    :ivar session: the sender's id in the primary's idempotency table
        (:mod:`nuntwist.core.pipeline.idempotency`); 0 asks for a new id.
    :ivar request: the sequence number of this request under that id.
    :ivar lowest: the number of the oldest pending request; earlier results may be discarded.
    :ivar items: the encoded calls, in order, each with its client.
    :ivar encrypted: whether the calls are encrypted; see :class:`RequestCipher`.
    :ivar is_heavy: whether the clients have recently used much CPU time, and so have a lower
        priority (:mod:`nuntwist.core.scheduling.scheduler`).
    """

    session: int
    request: int
    lowest: int
    items: tuple[tuple[ClientIdentity, bytes], ...]
    encrypted: bool = False
    is_heavy: bool = False


class Outcome(PeerMessage):
    """The primary's response to a :class:`Forward`.

    :ivar session: the secondary's id in the idempotency table; 0 if the primary does not know it.
    :ivar index: the log index that the secondary must have applied before it responds to the
        clients.
    :ivar results: the results of the first calls, in order. Calls without a result were not run.
    :ivar microseconds: the primary's time for each call, which is charged to the call's client.
    :ivar pause: the microseconds for which the secondary must send no request with ``is_heavy``.
    """

    session: int
    request: int
    index: int
    results: tuple[WriteResult, ...]
    microseconds: tuple[int, ...] = ()
    pause: int = 0


class RequestCipher:
    """Encrypts commands that may contain a token or a signing secret, so that these do not cross
    the network between nodes in clear text, even without TLS.

    AES-SIV (RFC 5297) needs no nonce, so a request can be sent again safely.

    :param key: a key that is derived from the cluster secret.
    """

    def __init__(self, key: bytes) -> None:
        self._cipher = AESSIV(hmac.digest(key, b"forwarded commands", "sha512"))

    def encrypt(self, message: Forward) -> Forward:
        """Encrypt a request if it has only one call. Calls with secrets are always sent alone."""
        return _convert(message, self._cipher.encrypt) if len(message.items) == 1 else message

    def decrypt(self, message: Forward) -> Forward | None:
        """Return the request in clear text; None if it was altered in transit."""
        try:
            return _convert(message, self._cipher.decrypt) if message.encrypted else message
        except InvalidTag, ValueError:
            return None


def _convert(message: Forward, convert: Callable[[bytes, list[bytes]], bytes]) -> Forward:
    # The associated data keeps equal commands in two requests from having equal ciphertexts.
    context = [b"%d %d" % (message.session, message.request)]
    items = tuple((identity, convert(text, context)) for identity, text in message.items)
    return structs.replace(message, items=items, encrypted=not message.encrypted)


def identity_of(session: Session) -> ClientIdentity:
    """Return the identity of a session's client, in the form that is sent to the primary."""
    identity = session.identity
    return ClientIdentity(
        database=None if identity.database is None else identity.database.number,
        principal=identity.principal,
        name=identity.name,
        owner=identity.owner,
        address=identity.charged_address,
        login_index=identity.login_index,
    )
