"""Verifies a JSON Web Token (RFC 7519): its signature, its audience and its period of validity.

Both kinds of JWT are verified here: those that a database's own keys sign (``jwt``), and those of
OpenID providers (``openid``). Those modules choose the keys and interpret the other claims.
Signatures are checked by PyJWT.
"""

import contextlib
import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import jwt
from cryptography.exceptions import UnsupportedAlgorithm

from nuntwist.base.recent import Recent
from nuntwist.errors import CommandError

MAX_TOKEN: Final = 16 << 10
"""The maximum length of a token, in bytes. It equals the limit on an HTTP request's headers."""
MAX_SIGNATURES: Final = 10_000
"""How many verified signatures a node caches; the least recently used are dropped first."""
MIN_RSA: Final = 2048
"""The minimum size of an RSA key, in bits (RFC 7518, 3.3)."""
LEEWAY_SECONDS: Final = 5.0
"""How far the issuer's clock may be ahead of this node's clock when ``nbf`` is checked."""
VERIFICATION_FLAGS: Final = {"email_verified": "email", "phone_number_verified": "phone_number"}
"""The claims that say whether another claim is verified (OpenID Connect Core, 5.1)."""
RSA_ALGORITHMS: Final = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")
ALGORITHM_BY_CURVE: Final = {
    ("EC", "P-256"): "ES256",
    ("EC", "P-384"): "ES384",
    ("EC", "P-521"): "ES512",
    ("OKP", "Ed25519"): "EdDSA",
}
PUBLIC_KEY_ALGORITHMS: Final = (*RSA_ALGORITHMS, *ALGORITHM_BY_CURVE.values())
UNREADABLE: Final = (jwt.PyJWTError, ValueError, RecursionError)
"""The exceptions that PyJWT and the JSON parser raise for an invalid token. Any other exception is
a programming error, which must not be reported as the client's mistake."""
INVALID_JWK: Final = (*UNREADABLE, UnsupportedAlgorithm, TypeError, KeyError)
"""The exceptions that reading an invalid JWK raises, as when a field has the wrong type."""
_JWS: Final = jwt.PyJWS(algorithms=["HS256", *PUBLIC_KEY_ALGORITHMS])


class Key(NamedTuple):
    """A key that verifies signatures.

    :ivar name: its ``kid``; None if it has none.
    :ivar jwk: the key in the form that PyJWT takes, which is bound to one algorithm.
    :ivar issuer: the JWK's ``issuer`` field, which Microsoft Entra uses to restrict a key to one
        tenant; or None.
    """

    name: str | None
    jwk: jwt.PyJWK
    issuer: str | None = None

    @property
    def algorithm(self) -> str:
        """The only algorithm that is accepted with this key, whatever a token says."""
        return self.jwk.algorithm_name


class SignatureCache:
    """Remembers which key has signed a token, because each REST request sends its token again.

    Only the signature is cached, so each login checks the claims and uses the current keys. The
    cache holds digests, which have a fixed size and cannot be used to log in.
    """

    def __init__(self) -> None:
        self._signers = Recent[bytes, Key](MAX_SIGNATURES)

    def payload(self, token: bytes, key: Key) -> bytes | None:
        """Return the payload of a token; None if the key has not signed it."""
        digest = hashlib.sha256(token).digest()
        if self._signers.get(digest) is key:
            self._signers.move_to_end(digest)
            return jwt.utils.base64url_decode(token.split(b".")[1])
        payload = _verified_payload(token, key)
        if payload is not None:
            self._signers[digest] = key
        return payload


def _verified_payload(token: bytes, key: Key) -> bytes | None:
    try:
        return bytes(_JWS.decode(token, key.jwk, algorithms=[key.algorithm]))
    except UNREADABLE:
        return None


def unverified(token: bytes) -> tuple[dict[str, Any], dict[str, Any]] | None:
    """Return the header and the claims of a token without verifying it; None if it is malformed."""
    if len(token) > MAX_TOKEN:
        return None
    try:
        parts = _JWS.decode_complete(token, options={"verify_signature": False})
    except UNREADABLE:
        return None
    return parts["header"], json_object(parts["payload"]) or {}


def signed_claims(
    token: bytes, keys: Iterable[Key], cache: SignatureCache | None = None
) -> dict[str, Any] | None:
    """Return the claims of a token, without unverified addresses; None if no key has signed it.

    :param cache: remembers verified signatures, so that they are not verified again.
    :raise CommandError: if the signature is valid, but the payload is not a JSON object, or says
        that its user has not finished signing in.
    """
    for key in keys if len(token) <= MAX_TOKEN else ():
        payload = _verified_payload(token, key) if cache is None else cache.payload(token, key)
        if payload is None:
            continue
        claims = json_object(payload)
        if claims is None:
            raise CommandError(b"the claims of the token are not JSON")
        # Clerk issues such a token before a required step, such as setting up a second factor.
        # No other issuer is known to use the claim, and Clerk's URLs cannot be recognised.
        if claims.get("sts") == "pending":
            raise CommandError(b"the user has not finished signing in: sts of the token is pending")
        return without_unverified(claims)
    return None


def without_unverified(
    claims: Mapping[str, Any], *, trusts_unmarked: bool = True
) -> dict[str, Any]:
    """Return the claims without their unverified addresses. Anybody can enter another person's
    address at a provider, so such an address must not grant anything.

    :param trusts_unmarked: whether an address counts as verified if the claims do not say.
    """
    trusted = dict(claims)
    for flag, address in VERIFICATION_FLAGS.items():
        # Some providers, such as Apple and Amazon Cognito, send the flag as a string.
        if claims.get(flag, trusts_unmarked) not in (True, "true"):
            trusted.pop(address, None)
    return trusted


def check_audience(claims: Mapping[str, Any], audiences: Sequence[str], default: object) -> None:
    """Raise CommandError unless the claim ``aud`` contains one of the given audiences.

    :param default: is used in place of ``aud`` if the token has no such claim.
    """
    if not any(audience in audiences for audience in as_list(claims.get("aud", default))):
        names = " or ".join(audiences)
        raise CommandError(b"the token is for an audience other than " + names.encode())


def checked_expiry(claims: Mapping[str, Any], now: float) -> float:
    """Return when a token expires. Both times are seconds since 1970.

    :raise CommandError: if its ``exp`` or ``nbf`` says that it is not valid now.
    """
    expires = _time(claims, "exp")
    if expires is None:
        raise CommandError(b"the token has no exp")
    if expires <= now:
        raise CommandError(b"the token has expired")
    if (_time(claims, "nbf") or 0.0) > now + LEEWAY_SECONDS:
        raise CommandError(b"the token is not valid yet")
    return expires


def issue_time(claims: Mapping[str, Any]) -> float | None:
    """Return when a token was issued, in seconds since 1970; None without a valid ``iat``."""
    try:
        return _time(claims, "iat")
    except CommandError:
        # The claim only times the renewal, so it is no reason to refuse a token.
        return None


def as_list(claim: object) -> list[object]:
    """Normalise a claim that may be a single value or a list to a list."""
    return claim if isinstance(claim, list) else [claim]


def _time(claims: Mapping[str, Any], name: str) -> float | None:
    if (value := claims.get(name)) is None:
        return None
    if type(value) in (int, float) and abs(value) <= 1e15:
        return float(value)
    raise CommandError(f"{name} of the token is not a time in seconds".encode())


def json_object(text: bytes) -> dict[str, Any] | None:
    """Parse a JSON object; return None for any other text."""
    with contextlib.suppress(*UNREADABLE):
        if isinstance(found := json.loads(text), dict):
            return found
    return None


def is_usable_rsa(material: Any) -> bool:
    """Whether an RSA key is large enough to be safe, and small enough to be fast."""
    return bool(MIN_RSA <= material.key_size <= 4 * MIN_RSA)
