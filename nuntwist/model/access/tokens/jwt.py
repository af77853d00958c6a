"""Signed tokens: a database's signing keys, and the claims of the tokens that they sign.

A signed token is a JSON Web Token (RFC 7519). The back end of an application issues it to one user,
usually for a few minutes. The database stores only the signing keys, as a JWK set (RFC 7517) in one
line of JSON. The type of the key, never the token, selects the signature algorithm:

=======  =======================================  =========
``kty``  requirement                              signature
=======  =======================================  =========
`oct`    a secret of 32 bytes or more             HS256
`RSA`    a public key of 2048 bits or more        RS256
`EC`     a public key on the curve P-256          ES256
=======  =======================================  =========

A database can have several keys, so that they can be rotated without downtime. A token that names a
key (``kid``) is checked with the keys of that name; any other token is checked with all keys of its
algorithm.

The claims of a token:

- ``db``: the name of the database, or a list of names;
- ``sub``: the name of the user. The user need not exist; the name is used in the audit log, and
  its permissions apply if the token has none;
- ``exp``: when the token expires, in seconds since 1970; ``nbf``, optional: when it becomes valid;
- ``permissions``, optional: a list as in ``set-permissions``, which replaces the user's list;
- ``roles``, optional: a list of the names of roles;
- ``aud``, optional: must contain ``nuntwist``;
- ``sts``, optional: must not be ``pending``, which marks an unfinished sign-in at Clerk.

In a database with rules, a token without ``permissions`` logs in a visitor. Its ``sub`` may then be
any text, and its ``roles`` apply. After the rules are removed, such a token is refused.

Other claims are ignored.

Secret keys are stored encrypted (*sealed*). Decryption runs scrypt in a thread and is as slow as a
login, so ``SigningKeys`` caches decrypted keys, and concurrent requests share one decryption.
"""

import contextlib
import json
import re
from base64 import b64decode
from collections.abc import Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import jwt
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_der_public_key, load_ssh_public_key
from cryptography.x509 import load_der_x509_certificate
from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from nuntwist.errors import CommandError
from nuntwist.model.access.permissions import check_list
from nuntwist.model.access.tokens.secrets import Results, ScryptSecrets
from nuntwist.model.access.tokens.verifier import (
    INVALID_JWK,
    MIN_RSA,
    UNREADABLE,
    Key,
    SignatureCache,
    as_list,
    check_audience,
    checked_expiry,
    is_usable_rsa,
    json_object,
    signed_claims,
)
from nuntwist.model.database import RESERVED_NAMES

AUDIENCE: Final = "nuntwist"
MAX_KEYS: Final = 16
"""The maximum number of signing keys of a database."""
MAX_SECRET: Final = 4 << 10
MIN_SECRET: Final = 32
"""A secret must have at least as many bytes as the hash of HS256 (RFC 7518, 3.2)."""
REMEMBERED: Final = 1_000
"""The maximum number of databases whose signing keys are cached. The least recently used entry is
dropped first."""
_PLAIN: Final = b"{"
_ALGORITHMS: Final = {"oct": "HS256", "RSA": "RS256", "EC": "ES256"}
_NAME: Final = re.compile(r"[^\s;|,]{1,256}")
_URL: Final = re.compile(rb"""["']?https?://""", re.IGNORECASE)
_PUBLIC_KEY_TEXT: Final = re.compile(
    rb'BEGIN (RSA )?(PUBLIC KEY|CERTIFICATE)--|"kty"\s*:\s*"(RSA|EC|OKP)"'
)
"""Finds PEM or a JWK in other text, such as a value in quotes."""
_PRIVATE: Final = frozenset("dpq")


class Keys(NamedTuple):
    """The signing keys of a database.

    :ivar text: the keys as one line of JSON, as they are stored.
    :ivar secret: whether the JWK set has a symmetric key, and so must be stored encrypted.
    """

    keys: tuple[Key, ...]
    text: bytes
    secret: bool

    def names(self) -> list[str]:
        """The algorithm of each key, and its name if it has one."""
        return [" ".join(filter(None, (key.algorithm, key.name))) for key in self.keys]


class Claims(NamedTuple):
    """The claims of a valid token.

    :ivar expires: seconds since 1970.
    :ivar permissions: the token's permission list; None if the user's stored list applies.
    :ivar payload: all claims of the token if it logs in a visitor; otherwise empty.
    """

    subject: bytes
    expires: float
    permissions: bytes | None
    roles: tuple[str, ...] = ()
    payload: Mapping[str, Any] = MappingProxyType({})


def keys_from(text: bytes) -> Keys:
    """Parse keys as an admin enters them: a JWK set, one JWK, or any other text as a secret.

    :raise CommandError: if the text is none of these.
    """
    if text.startswith(b"-----"):
        raise CommandError(
            b"a key in PEM must be converted to a JWK: nun-db signing-keys does that"
        )
    if text.startswith(_PLAIN):
        found = json_object(text)
        listed = None if found is None else found.get("keys", [found])
    else:
        _refuse_public_text(text)
        _refuse_size(text)
        listed = [{"kty": "oct", "k": jwt.utils.base64url_encode(text).decode()}]
    if not isinstance(listed, list) or not all(isinstance(jwk, dict) for jwk in listed):
        raise CommandError(b"signing keys are a JWK set in JSON, or a secret")
    # A JWK set may also contain keys for encryption, which are ignored.
    listed = [jwk for jwk in listed if jwk.get("use", "sig") == "sig"]
    if not 0 < len(listed) <= MAX_KEYS:
        raise CommandError(b"there have to be one to %d signing keys" % MAX_KEYS)
    keys = tuple(map(_key_of, listed))
    text = json.dumps({"keys": listed}, separators=(",", ":"), ensure_ascii=True).encode()
    return Keys(keys, text, any(key.algorithm == "HS256" for key in keys))


def _refuse_size(secret: bytes) -> None:
    if not MIN_SECRET <= len(secret) <= MAX_SECRET:
        raise CommandError(
            b"the secret of signed tokens has to have %d to %d bytes" % (MIN_SECRET, MAX_SECRET)
        )


def _refuse_public_text(secret: bytes) -> None:
    """Refuse what providers publish about their keys. As a secret, it would let anybody sign
    tokens."""
    if _URL.match(secret):
        raise CommandError(
            b"this is a URL, and so no secret: give the JWK set that it serves, or name the"
            b" provider in the rules"
        )
    forms = [secret]
    with contextlib.suppress(ValueError):
        # Surplus padding is ignored, so this accepts both alphabets, with and without padding.
        forms.append(b64decode(secret.replace(b"-", b"+").replace(b"_", b"/") + b"=="))
    if any(map(_is_public_key, forms)):
        raise CommandError(b"this is a public key, and so no secret: give it as PEM or as a JWK")


def _is_public_key(data: bytes) -> bool:
    for read in (load_der_public_key, load_der_x509_certificate, load_ssh_public_key):
        with contextlib.suppress(ValueError, UnsupportedAlgorithm):
            read(data)
            return True
    return _PUBLIC_KEY_TEXT.search(data) is not None


def _key_of(jwk: Mapping[str, Any]) -> Key:
    if (algorithm := _ALGORITHMS.get(str(jwk.get("kty")))) is None:
        raise CommandError(b"a signing key has to be of the kty oct, RSA or EC")
    if jwk.get("alg", algorithm) != algorithm:
        raise CommandError(f"a signing key of the kty {jwk['kty']} is for {algorithm}".encode())
    if algorithm != "HS256" and _PRIVATE & jwk.keys():
        raise CommandError(b"a signing key is a private key: give only the public key")
    if algorithm == "ES256" and jwk.get("crv") != "P-256":
        raise CommandError(b"an EC key has to be on the curve P-256")
    name = jwk.get("kid")
    if name is not None and not (isinstance(name, str) and _is_name(name)):
        raise CommandError(b"the kid of a signing key is a word of 256 characters or less")
    try:
        found = jwt.PyJWK(dict(jwk), algorithm)
        material = found.Algorithm.prepare_key(found.key)
    except INVALID_JWK:
        raise CommandError(b"a signing key cannot be read") from None
    if algorithm == "HS256":
        _refuse_size(material)
    if algorithm == "RS256" and not is_usable_rsa(material):
        raise CommandError(b"an RSA key has to have %d bits or more" % MIN_RSA)
    return Key(name, found)


def _is_name(text: str) -> bool:
    return bool(_NAME.fullmatch(text)) and text.isprintable()


def check(
    token: bytes,
    keys: Keys,
    database: bytes,
    now: float,
    has_visitors: bool = False,
    cache: SignatureCache | None = None,
) -> Claims | None:
    """Check a token for a database.

    :param now: seconds since 1970.
    :param has_visitors: whether visitors can log in, which requires the database to have rules.
    :param cache: remembers verified signatures, so that they are not verified again.
    :return: the token's claims; None if none of the keys has signed it.
    :raise CommandError: if the signature is valid, but a claim is invalid or the token has expired.
    """
    claims = signed_claims(token, _candidates(token, keys.keys), cache)
    if claims is None:
        return None
    check_audience(claims, [AUDIENCE], default=AUDIENCE)
    if database.decode() not in as_list(claims.get("db")):
        raise CommandError(b"the token is for another database")
    expires = checked_expiry(claims, now)
    permissions = _permissions(claims)
    subject = claims.get("sub")
    if permissions is not None or not has_visitors:
        return Claims(_subject(claims), expires, permissions)
    if not isinstance(subject, str) or not subject.isprintable():
        raise CommandError(b"sub of the token is not a valid user name")
    roles = [
        role for role in as_list(claims.get("roles")) if isinstance(role, str) and _is_name(role)
    ]
    return Claims(subject.encode(), expires, None, tuple(roles), claims)


def _candidates(token: bytes, keys: Sequence[Key]) -> Iterator[Key]:
    """Yield the keys that may have signed a token, according to its header. This is a generator so
    that the header of an oversized token is never parsed."""
    if len(keys) == 1:
        yield keys[0]
        return
    try:
        header = jwt.get_unverified_header(token)
    except UNREADABLE:
        return
    named = [key for key in keys if key.name is not None and key.name == header.get("kid")]
    yield from (key for key in named or keys if key.algorithm == header.get("alg"))


def _subject(claims: Mapping[str, Any]) -> bytes:
    subject = claims.get("sub")
    if not isinstance(subject, str) or not _is_name(subject):
        raise CommandError(b"sub of the token is not a valid user name")
    if subject.encode() in RESERVED_NAMES:
        raise CommandError(b"no user can be called " + subject.encode())
    return subject.encode()


def _permissions(claims: Mapping[str, Any]) -> bytes | None:
    if (listed := claims.get("permissions")) is None:
        return None
    if not isinstance(listed, str) or not listed.isprintable():
        raise CommandError(b"permissions of the token: invalid permission list")
    try:
        check_list(listed.encode())
    except CommandError as error:
        raise CommandError(b"permissions of the token: " + error.message) from None
    return listed.encode()


class SigningKeys:
    """Encrypts, decrypts and caches the signing keys of a node's databases.

    :param secrets: does the encryption and decryption.
    """

    _logger = Logger()

    def __init__(self, secrets: ScryptSecrets) -> None:
        self._secrets = secrets
        self._known = Results[Keys | None](REMEMBERED)

    def to_keep(self, keys: Keys) -> Deferred[bytes]:
        """Return a Deferred with the stored form of the given keys, which is encrypted if they
        include a symmetric secret."""
        return self._secrets.seal(keys.text) if keys.secret else succeed(keys.text)

    def keys(self, stored_keys: bytes, name: bytes) -> Deferred[Keys | None]:
        """Decrypt and parse a database's stored signing keys. The Deferred fires with the keys, or
        with None if this node cannot read them.

        :param name: the name of the database, for the error message.
        """
        read: Any = succeed if stored_keys.startswith(_PLAIN) else self._secrets.unseal
        return self._known.get(
            stored_keys, lambda: read(stored_keys).addCallback(self._parse, stored_keys, name)
        )

    def _parse(self, text: bytes | None, stored_keys: bytes, name: bytes) -> Keys | None:
        # A newer release may have stored keys that this one cannot parse.
        with contextlib.suppress(CommandError):
            keys = keys_from(text or b"")
            # Reject an unencrypted secret: set-signing-keys never stores one, and a backup would
            # reveal it.
            if not (keys.secret and stored_keys.startswith(_PLAIN)):
                return keys
        self._logger.error(
            "the signing keys of the database {name} cannot be used, so its signed tokens are"
            " refused: the credentials or NUN_CLUSTER_SECRET have changed since they were set, or"
            " they were stored unencrypted; set them again (set-signing-keys)",
            name=name.decode(),
        )
        return None
