"""Explains to the admin why a token was refused; the client learns only that it is invalid.

A cause may quote the issuer, the algorithm and the name of the key, which are public. It never
contains any other part of the token. Quoted text is escaped and truncated, because an attacker can
choose it.
"""

import difflib
import json
from collections.abc import Sequence
from typing import Final

import jwt
from twisted.logger import Logger

from nuntwist.base.log_throttle import LogThrottle
from nuntwist.model.access.rules.definitions import Provider
from nuntwist.model.access.rules.issuers import tenant_in
from nuntwist.model.access.tokens.openid import Token, token_of
from nuntwist.model.access.tokens.verifier import (
    MAX_TOKEN,
    PUBLIC_KEY_ALGORITHMS,
    UNREADABLE,
    Key,
    json_object,
    unverified,
)

MAX_QUOTED: Final = 120
"""The maximum number of characters of a token's field that are quoted to explain a refusal."""
MAX_LOGGED: Final = 20
"""The maximum number of different reasons for refusing a token that are logged per minute."""
UNREADABLE_KEYS: Final = "the signing keys of the database cannot be read, or have just changed"
_logger = Logger()


def of_provider_token(token: Token, keys: Sequence[Key]) -> str:
    """Explain why none of the OpenID provider's keys verifies a token.

    :param keys: the provider's keys that match the token's ``kid`` header.
    """
    algorithm = token.header.get("alg")
    provider = f"the provider {token.provider.name}"
    key = _quoted(token.header.get("kid"))
    if algorithm not in PUBLIC_KEY_ALGORITHMS:
        return (
            f"the token has the algorithm {_quoted(algorithm)}, but {provider} must sign with an"
            " RSA, ECDSA or Ed25519 key"
        )
    if not keys:
        return f"{provider} publishes no usable key {key}"
    if not any(map(token.may_be_signed_by, keys)):
        return f"the key {key} of {provider} belongs to another issuer"
    if all(key.algorithm != algorithm for key in keys):
        return f"the key {key} of {provider} is not for the algorithm {algorithm}"
    return f"the signature does not match the key {key} of {provider}"


def of_signed_token(text: bytes, providers: Sequence[Provider], has_keys: bool) -> str:
    """Say why a token failed the check against the database's own signing keys."""
    if len(text) > MAX_TOKEN:
        return f"the token has {len(text)} bytes, and the limit is {MAX_TOKEN}"
    if (parts := unverified(text)) is None:
        return _encrypted(text) or "the token is not a well-formed JWT"
    if token_of(text, providers) is not None:
        return "the token is from a provider, and use-db does not accept such tokens"
    header, claims = parts
    own = "the database has no signing keys"
    if has_keys:
        algorithm = _quoted(header.get("alg"))
        own = f"the signature ({algorithm}) matches no signing key of the database"
    if isinstance(issuer := claims.get("iss"), str):
        return _unknown_issuer(issuer, providers) + (f"; {own}" if has_keys else "")
    return f"the token names no issuer, and {own}" if providers else own


def of_plain_token(text: bytes, providers: Sequence[Provider]) -> str:
    """Explain why a rejected token was treated as a plain token instead of a JWT. Return an empty
    string if the token is unlikely to come from an OpenID provider."""
    opaque = "the token is neither that of the database nor a JWT; a provider's may be opaque"
    return _encrypted(text) or (opaque if providers else "")


def _encrypted(text: bytes) -> str:
    """Return the reason for refusing an encrypted JWT (RFC 7516); empty if the text is not one."""
    try:
        head = jwt.utils.base64url_decode(text[:MAX_TOKEN].partition(b".")[0])
    except UNREADABLE:
        return ""
    is_encrypted = "enc" in (json_object(head) or {})
    return "the token is encrypted (JWE), and only signed ones are accepted" if is_encrypted else ""


def _unknown_issuer(issuer: str, providers: Sequence[Provider]) -> str:
    for provider in providers:
        if provider.tenants and (tenant := tenant_in(issuer, provider.issuers)):
            return f"the tenant {tenant} is not in the tenants of the provider {provider.name}"
    known = [spelling[:MAX_QUOTED] for provider in providers for spelling in provider.issuers]
    near = difflib.get_close_matches(issuer[:MAX_QUOTED], known, 1)
    hint = f" (the nearest is {_quoted(near[0])})" if near else ""
    return f"no provider in the rules has the issuer {_quoted(issuer)}{hint}"


def _quoted(value: object) -> str:
    return json.dumps(value[:MAX_QUOTED])[: MAX_QUOTED + 2] if isinstance(value, str) else "(none)"


class CauseLog:
    """Logs why tokens were refused. Each reason is logged at most once a minute, and at most
    ``MAX_LOGGED`` different reasons are logged per minute."""

    def __init__(self) -> None:
        self._throttle = LogThrottle(MAX_LOGGED)

    def tell(self, database: bytes, peer: str, cause: str, now: float) -> None:
        """Log why a token for a database was refused, unless a limit is reached.

        :param now: the time of a monotonic clock, in seconds.
        """
        reason = database, cause
        if not self._throttle.has_room(now, reason) or not self._throttle.add(now, reason):
            return
        is_last = self._throttle.is_full(now)
        _logger.info(
            "a token from {peer} for the database {name} is refused: {cause}{more}",
            peer=peer,
            name=database.decode(),
            cause=cause,
            more="; further causes of this minute are only in the list of refusals" * is_last,
        )
