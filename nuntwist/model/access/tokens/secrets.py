"""Tokens and secrets: hashing, checking and encryption, outside of the reactor's thread.

A *token* (of a database or a user) is only compared, so the node stores its hash. A secret *signing
key* for JWTs must be readable, so it is *sealed*: encrypted with AES-256-GCM (NIST SP 800-38D)
under a key derived from the secret of the node or its replica set. Both use scrypt (RFC 7914),
which deliberately takes tens of milliseconds and 16 MiB, so that stolen strings are expensive to
crack.

Every wrong token costs a full scrypt run in a thread, so a client that sends wrong tokens could
occupy all threads. Addresses with few failed logins therefore go first. A matching token and
hash are cached in memory as a keyed digest, so a client that reconnects is checked in microseconds.
"""

import base64
import hashlib
import hmac
import re
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from nuntwist.base.fair_limiter import FairLimiter, Overloaded
from nuntwist.base.recent import Recent
from nuntwist.errors import ALREADY_LOGGED, CommandError, Error, ErrorKind

LENGTH: Final = 32
"""The length of the output of scrypt, in bytes."""
SALT_BYTES = 16
NONCE_BYTES = 12
HIGHEST_COST: Final = 15
"""The highest accepted scrypt cost ``ln`` (log2 of N), which takes twice as long as the default. A
stored hash may come from a restored archive, whose author must not be able to make logins
arbitrarily slow."""
REMEMBERED = 20_000
"""How many successful checks are cached; the least recently used one is dropped first."""
PER_ADDRESS: Final = 100
"""How many token checks from one address may be queued: about three seconds of work. The limit is
this high because all clients behind one address may reconnect at the same time.
"""
TOTAL: Final = 1_000
"""How many token checks may be queued for all addresses together."""
TOO_MANY: Final = Error(
    ErrorKind.RATE_LIMITED,
    b"too many logins are waiting: try again in a few seconds",
    limit=ALREADY_LOGGED,
)

_HASH = b"scrypt"
_SEALED = b"sealed"
_TAG: Final = b"$sealed$"
_COSTS: Final = re.compile(rb"ln=([0-9]{1,2}),r=8,p=1")


# -- stored strings ----------------------------------------------------------------------------


def derive(secret: bytes, salt: bytes, log_n: int) -> bytes:
    """Derive a key from a secret; takes tens of milliseconds, and 2**log_n KiB."""
    memory = (1 << log_n + 11) + (1 << 20)
    return hashlib.scrypt(secret, salt=salt, n=1 << log_n, r=8, p=1, dklen=LENGTH, maxmem=memory)


def _to_text(name: bytes, log_n: int, salt: bytes, result: bytes) -> bytes:
    encoded = b"$".join(base64.b64encode(raw).rstrip(b"=") for raw in (salt, result))
    return b"$%b$ln=%d,r=8,p=1$%b" % (name, log_n, encoded)


def _parse(name: bytes, secret: bytes, text: bytes) -> tuple[bytes, bytes]:
    """Parse a stored string, and derive a key from ``secret`` with the string's salt and cost.

    :return: the derived key, and the last part of the string (the hash or the ciphertext).
    :raise ValueError: if it has another name or format, or its cost is too high.
    """
    begin, found, costs, *encoded = text.split(b"$")
    match = _COSTS.fullmatch(costs)
    if begin or found != name or match is None:
        raise ValueError("it has another format")
    log_n = int(match[1])
    if not 0 < log_n <= HIGHEST_COST:
        raise ValueError("its cost is out of range")
    salt, result = (
        base64.b64decode(part + b"=" * (-len(part) % 4), validate=True) for part in encoded
    )
    return derive(secret, salt, log_n), result


def hash_secret(secret: bytes, salt: bytes, log_n: int) -> bytes:
    """Hash a secret; takes tens of milliseconds."""
    return _to_text(_HASH, log_n, salt, derive(secret, salt, log_n))


def check_secret(secret: bytes, stored: bytes) -> bool:
    """Whether a stored string is the hash of a secret; False if the string is malformed."""
    try:
        return hmac.compare_digest(*_parse(_HASH, secret, stored))
    except ValueError:
        return False


def seal(text: bytes, secret: bytes, random: bytes, log_n: int) -> bytes:
    """Encrypt a text; takes tens of milliseconds.

    :param random: ``SALT_BYTES + NONCE_BYTES`` random bytes that are never used again.
    """
    salt = random[:SALT_BYTES]
    nonce = random[SALT_BYTES:]
    sealed = nonce + AESGCM(derive(secret, salt, log_n)).encrypt(nonce, text, _TAG)
    return _to_text(_SEALED, log_n, salt, sealed)


def is_sealed(stored: bytes) -> bool:
    """Whether a stored string has the form that :func:`seal` returns."""
    return stored.startswith(_TAG)


def unseal(stored: bytes, secret: bytes) -> bytes | None:
    """Decrypt a stored string; None if it is damaged, or was encrypted with another secret."""
    try:
        key, sealed = _parse(_SEALED, secret, stored)
        return AESGCM(key).decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], _TAG)
    except ValueError, InvalidTag:
        return None


# -- checks ------------------------------------------------------------------------------------


class Results[V]:
    """Caches the results of a slow function; concurrent requests for a key share one call. False is
    not cached, so that wrong tokens cannot push out correct ones."""

    def __init__(self, size: int) -> None:
        self._known = Recent[bytes, V](size)
        self._waiting: dict[bytes, list[Deferred[V]]] = {}

    def get(self, key: bytes, work: Callable[[], Deferred[V]]) -> Deferred[V]:
        """Return a Deferred with the cached result for a key, or with the outcome of ``work``."""
        if key in self._known:
            self._known.move_to_end(key)
            return succeed(self._known[key])
        result: Deferred[V] = Deferred()
        self._waiting.setdefault(key, []).append(result)
        if len(self._waiting[key]) == 1:
            work().addBoth(self._done, key)
        return result

    def _done(self, outcome: Any, key: bytes) -> None:
        if outcome is not False and not isinstance(outcome, Failure):
            self._known[key] = outcome
        for result in self._waiting.pop(key):
            # If the outcome is a Failure, ``callback`` runs the errbacks.
            result.callback(outcome)


class ScryptSecrets:
    """Hashes and checks the tokens of a node.

    :param in_thread: runs a function in a thread, as ``deferToThreadPool(reactor, pool, ...)``; the
        pool limits how many run at the same time.
    :param random_bytes: ``os.urandom``, or a seeded function in tests.
    :param log_n: the cost of scrypt, which uses 2**log_n KiB of memory.
    :param sealing: the secret from which :meth:`seal` derives its encryption key.
    :param threads: how many checks run at the same time.
    :ivar hash_of_no_token: a hash that no token matches. It is checked for unknown users, so that
        the response time does not reveal whether a user exists.
    """

    def __init__(
        self,
        in_thread: Callable[..., Deferred[Any]],
        random_bytes: Callable[[int], bytes],
        log_n: int = 14,
        sealing: bytes = b"",
        threads: int = 4,
    ) -> None:
        self._in_thread = in_thread
        self.random_bytes = random_bytes
        self._log_n = log_n
        self._sealing = sealing
        self._key = random_bytes(32)
        self.hash_of_no_token = _to_text(_HASH, log_n, random_bytes(16), random_bytes(LENGTH))
        self._right = Results[bool](REMEMBERED)
        self._limiter = FairLimiter(threads, TOTAL)

    def hash(self, secret: bytes) -> Deferred[bytes]:
        """Hash a secret; fires with the string to store."""
        return self._in_thread(hash_secret, secret, self.random_bytes(SALT_BYTES), self._log_n)

    def hash_of_unknown_secret(self) -> bytes:
        """Return a string to store that no known secret matches. This needs no hashing."""
        return _to_text(
            _HASH, self._log_n, self.random_bytes(SALT_BYTES), self.random_bytes(LENGTH)
        )

    def seal(self, text: bytes) -> Deferred[bytes]:
        """Encrypt a text; fires with the string to store."""
        random = self.random_bytes(SALT_BYTES + NONCE_BYTES)
        return self._in_thread(seal, text, self._sealing, random, self._log_n)

    def unseal(self, stored: bytes) -> Deferred[bytes | None]:
        """Decrypt a string; fires with the text, or with None if another secret encrypted it."""
        return self._in_thread(unseal, stored, self._sealing)

    def verify(
        self, secret: bytes, stored: bytes, address: str = "", failures: float = 0.0
    ) -> Deferred[bool]:
        """Check a secret; fires with whether ``stored`` is its hash. Fails with CommandError if too
        many checks wait.

        :param address: the address of the client that sent the secret.
        :param failures: recent failed logins from that address; addresses with few go first.
        """
        text = len(stored).to_bytes(4, "big") + stored + secret
        digest = hashlib.blake2b(text, key=self._key, digest_size=16).digest()
        check = partial(self._in_thread, check_secret, secret, stored)

        async def check_in_turn() -> bool:
            # Each waiting check may be a guess that the login throttle has not counted yet.
            waiting = self._limiter.waiting_from(address)
            if waiting < PER_ADDRESS:
                with suppress(Overloaded):
                    return bool(await self._limiter.run(address, check, penalty=failures + waiting))
            raise CommandError(TOO_MANY)

        return self._right.get(digest, lambda: Deferred.fromCoroutine(check_in_turn()))
