"""Forwarded commands, as both the secondary and the primary see them."""

from __future__ import annotations

import hmac
import math
from collections.abc import Callable
from typing import Final, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from msgspec import structs

from nuntwist.cluster.transport.frames import Message
from nuntwist.dialects.classic.parser import Request, parse
from nuntwist.dialects.classic.replies import Reply
from nuntwist.engine.blocking import is_blocking
from nuntwist.engine.dispatch import refusal_of
from nuntwist.errors import CommandError
from nuntwist.sessions.session import Page, Session

REQUEST_ITEMS: Final = 256
"""Commands in one request, at most: some milliseconds of the primary's time."""
REQUEST_BYTES: Final = 256 << 10
"""Bytes of commands in one request, at most; a longer command is sent alone."""


class ClientIdentity(NamedTuple):
    """The client that sent a command; the primary checks its permissions again.

    :ivar database: the id of the selected database.
    :ivar user: the user of the session; None with the token of the database.
    :ivar admin: whether the session has passed ``auth``.
    :ivar rights: the permissions in its signed token; None if those of the user apply.
    :ivar until: when its signed token expires, in seconds since 1970; None if it has none. A
        command that still waits for a primary then is refused.
    :ivar page: the names of a session of the JSON dialect.
    """

    database: int | None
    user: bytes | None
    admin: bool
    rights: bytes | None = None
    until: float | None = None
    page: Page | None = None


class Forward(Message):
    """Secondary to primary: run these commands of my clients.

    :ivar session: of this node (:mod:`nuntwist.engine.retries`); 0 to open one.
    :ivar request: its number in that session.
    :ivar lowest: the lowest request that is not answered yet.
    :ivar items: the commands, in order, each with its client.
    :ivar encrypted: whether their texts are; see :class:`RequestCipher`.
    """

    session: int
    request: int
    lowest: int
    items: tuple[tuple[ClientIdentity, bytes], ...]
    encrypted: bool = False


class Outcome(Message):
    """Primary to secondary: the replies to a request.

    :ivar session: 0 if the primary does not know the session.
    :ivar index: must be visible on the secondary before the clients are answered.
    :ivar replies: to its first commands, in order; the others were not run.
    """

    session: int
    request: int
    index: int
    replies: tuple[Reply, ...]


class RequestCipher:
    """Encrypts commands that may contain a token or a signing secret, so that these do not cross
    the network between nodes in clear text, even without TLS.

    AES-SIV (RFC 5297) needs no nonce, so a request can be sent again safely.

    :param key: made from the secret of the set.
    """

    def __init__(self, key: bytes) -> None:
        self._cipher = AESSIV(hmac.digest(key, b"forwarded commands", "sha512"))

    def encrypt(self, message: Forward) -> Forward:
        """Encrypt a request of one command: those with a secret are blocking, so they go alone."""
        return _convert(message, self._cipher.encrypt) if len(message.items) == 1 else message

    def decrypt(self, message: Forward) -> Forward | None:
        """The request in clear text; None if it was changed on its way."""
        try:
            return _convert(message, self._cipher.decrypt) if message.encrypted else message
        except (InvalidTag, ValueError):
            return None


def _convert(message: Forward, convert: Callable[[bytes, list[bytes]], bytes]) -> Forward:
    # Equal commands in two requests must not look equal.
    context = [b"%d %d" % (message.session, message.request)]
    items = tuple((identity, convert(text, context)) for identity, text in message.items)
    return structs.replace(message, items=items, encrypted=not message.encrypted)


def identity_of(client: Session) -> ClientIdentity:
    """The identity of a client of this node."""
    database = client.database
    signed = None if database is None else client.tokens.get(database)
    number = None if database is None else database.number
    if signed is None:
        return ClientIdentity(number, client.user, client.admin, page=client.page)
    until = signed.expires if math.isfinite(signed.expires) else None
    return ClientIdentity(number, client.user, client.admin, signed.rights, until, client.page)


def is_forwarded(request: Request) -> bool:
    """Whether a command is for the primary: it changes replicated data, and does not read a file of
    its node as a restore does."""
    command = request.command
    if command.word == "rp":
        # What it carries decides.
        try:
            inner = parse(bytes(request.arguments[1]))
        except (CommandError, TypeError):
            return False
        return inner.command.word != "rp" and is_forwarded(inner)
    return command.writes and not command.word.startswith("restore-")


def kind_of(client: Session, request: Request) -> bool | None:
    """Whether a command for the primary is blocking; None if it is answered here, without the
    primary."""
    if not is_forwarded(request):
        return None
    if refusal_of(client, request.command, request.arguments) is not None:
        return None
    return is_blocking(request)
