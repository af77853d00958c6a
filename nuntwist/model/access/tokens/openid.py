"""Sign-in through OpenID providers: caches their public keys and checks their tokens.

The keys of a provider are fetched when its first token arrives. After that, a login waits only if
its token names an unknown key. Old keys are refreshed in the background, and they stay in use for
as long as the provider is down. The accounts server of ``[auth.accounts]`` is such a provider too.
"""

import contextlib
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple, override
from urllib.parse import urlsplit

import jwt
from msgspec import structs
from twisted.internet.defer import Deferred, fail, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.base.clock import IClock
from nuntwist.base.lifecycle import NodePart
from nuntwist.base.metrics import Counters
from nuntwist.base.recent import Recent
from nuntwist.errors import CommandError, Error, ErrorKind
from nuntwist.model.access.rules.definitions import Provider, Role
from nuntwist.model.access.rules.issuers import ANY_TENANT, TENANT, is_safe_url, tenant_in
from nuntwist.model.access.tokens.verifier import (
    ALGORITHM_BY_CURVE,
    INVALID_JWK,
    PUBLIC_KEY_ALGORITHMS,
    RSA_ALGORITHMS,
    Key,
    SignatureCache,
    as_list,
    check_audience,
    checked_expiry,
    is_usable_rsa,
    json_object,
    signed_claims,
    unverified,
    without_unverified,
)

Fetch = Callable[[str], Deferred[bytes]]
"""Fetches the document at a URL. The Deferred has a timeout, and can be cancelled."""

REFRESH_SECONDS: Final = 600.0
"""A login that uses keys older than this triggers a refresh in the background."""
PAUSE_SECONDS: Final = 60.0
"""The shortest time between two fetches, so that forged tokens cannot flood a provider."""
FIRST_PAUSE_SECONDS: Final = 5.0
"""The shortest time between two fetches until a provider first responds. It is shorter than
``PAUSE_SECONDS`` because none of the provider's users can log in until then."""
MAX_WAITING: Final = 1_000
"""How many logins may wait for the keys of one provider."""
MAX_PROVIDERS: Final = 1_000
"""How many providers have cached keys; the least recently used are dropped first."""
MAX_KEYS: Final = 64
"""The maximum number of keys that are read from one provider's JWK set."""
NO_KEY: Final = Error(
    ErrorKind.UNAVAILABLE,
    b"the key of this token could not be fetched from its provider yet: try again soon",
    retry=True,
)
_SCOPES: Final = (("scope",), ("scp",))
"""The JWT claims that hold a space-separated list (RFC 8693, 4.2). No other claim is split at
spaces, because a user who controls part of its text could then gain a role."""
_logger = Logger()


class FetchError(Exception):
    """A document could not be fetched or used. The message tells an operator why."""


def no_network(url: str) -> Deferred[bytes]:
    """A ``Fetch`` that always fails, for in-memory nodes."""
    return fail(FetchError("this node has no network"))


def may_follow(source: str, target: str) -> bool:
    """Whether the node may fetch ``target``, to which ``source`` refers in a redirect or an OpenID
    discovery document.

    A provider on https must not be able to direct the node to an http port on the node's own host.
    A provider that has ``allow_http`` can use http only on the host and port that the rules name.
    """
    if not is_safe_url(target, allow_http=True):
        return False
    old = urlsplit(source)
    new = urlsplit(target)
    if new.scheme == "https":
        return True
    is_local = is_safe_url(source) and is_safe_url(target)
    return old.scheme == "http" and (is_local or old.netloc == new.netloc)


class Token(NamedTuple):
    """A token that names a provider as its issuer. Nothing in it is verified yet.

    :ivar tenant: the tenant in its issuer; empty if the provider has no tenants.
    """

    text: bytes
    provider: Provider
    header: Mapping[str, Any]
    issuer: str
    tenant: str = ""

    @property
    def source(self) -> bytes:
        """The prefix of the user's id: ``provider:``, or ``provider:tenant:`` if there is a
        tenant."""
        return f"{self.provider.name}:{self.tenant and self.tenant + ':'}".encode()

    def may_be_signed_by(self, key: Key) -> bool:
        """Whether a key may sign tokens of this token's issuer. A key can be restricted to one
        issuer, because all tenants of a provider share one JWK set, and because an accounts server
        that was restored under another origin has the key of its original."""
        if key.issuer is None or not (self.tenant or self.provider.is_accounts_server):
            return True
        return key.issuer.replace(TENANT, self.tenant) == self.issuer


class SignedIn(NamedTuple):
    """The user of a valid token.

    :ivar subject: the token's ``sub``; empty if it has none.
    :ivar expires: seconds since 1970.
    :ivar payload: all claims of the token.
    """

    subject: str
    roles: list[str]
    expires: float
    payload: Mapping[str, Any]


def token_of(text: bytes, providers: Sequence[Provider]) -> Token | None:
    """Read a token without verifying it; return None unless its ``iss`` is one of the providers."""
    if not providers or (parts := unverified(text)) is None:
        return None
    whole_header, claims = parts
    # Keep only the two header fields that are needed. The token may stay in memory while its login
    # waits for the provider's keys, and decoded JSON can be twenty times the size of its text.
    header = {"alg": whole_header.get("alg"), "kid": whole_header.get("kid")}
    if not isinstance(issuer := claims.get("iss"), str):
        return None
    # Prefer a provider whose issuer matches exactly, so that its users keep their ids when a
    # multi-tenant provider that also matches is added.
    for provider in providers:
        if not provider.tenants and issuer in provider.issuers:
            return Token(text, provider, header, issuer)
    for provider in providers:
        tenant = tenant_in(issuer, provider.issuers) if provider.tenants else None
        if tenant and (tenant in provider.tenants or ANY_TENANT in provider.tenants):
            return Token(text, provider, header, issuer, tenant)
    # The issuer of the accounts server begins with the application's origin, which the node does
    # not know, so match only the suffix. The server publishes its whole issuer with its key.
    for provider in providers:
        if provider.is_accounts_server and issuer.endswith("/accounts"):
            return Token(text, provider, header, issuer)
    return None


def verify(token: Token, keys: Sequence[Key], now: float, cache: SignatureCache) -> SignedIn | None:
    """Check the signature and the claims of a token.

    :param keys: the result of :meth:`ProviderKeys.keys_for`.
    :param now: seconds since 1970.
    :param cache: remembers verified signatures, so that they are not verified again.
    :return: the token's user; None if none of the keys has signed it.
    :raise CommandError: if the signature is valid, but the audience, tenant or time is wrong.
    """
    provider = token.provider
    claims = signed_claims(token.text, filter(token.may_be_signed_by, keys), cache)
    if claims is None:
        return None
    check_audience(claims, provider.audiences, default=claims.get("azp", claims.get("client_id")))
    if token.tenant and claims.get("tid", token.tenant) != token.tenant:
        raise CommandError(b"tid of the token is not the tenant of its issuer")
    claims = without_unverified(claims, trusts_unmarked=provider.verifies_addresses)
    subject = claims.get("sub")
    roles = [name for name, role in provider.roles.items() if _has_role(claims, role)]
    return SignedIn(
        subject if isinstance(subject, str) else "", roles, checked_expiry(claims, now), claims
    )


def is_guest(user: bytes, claims: Mapping[str, Any], providers: Sequence[Provider]) -> bool:
    """Whether a token has the claim with which its provider marks guests."""
    return any(
        provider.guest is not None and _has_role(claims, provider.guest)
        for provider in providers
        if user.startswith(f"{provider.name}:".encode())
    )


def roles_of(user: bytes, claims: Mapping[str, Any], providers: Sequence[Provider]) -> list[str]:
    """Return the roles that a token with these claims grants to a provider's user."""
    return [
        name
        for provider in providers
        if user.startswith(f"{provider.name}:".encode())
        for name, role in provider.roles.items()
        if _has_role(claims, role)
    ]


def _has_role(claims: Mapping[str, Any], role: Role) -> bool:
    found: object = claims
    for name in role.claim:
        found = found.get(name) if isinstance(found, dict) else None
    if role.claim in _SCOPES and isinstance(found, str):
        found = [found, *found.split(" ")]
    # The types are compared because True equals 1 in Python.
    return any(type(value) is type(role.has) and value == role.has for value in as_list(found))


def _keys_of(jwk: object) -> list[Key]:
    """Convert a JWK to one ``Key`` per algorithm that it supports. Return an empty list unless the
    JWK is a usable public key for signatures."""
    if not isinstance(jwk, dict) or jwk.get("use", "sig") != "sig" or "d" in jwk:
        return []
    with contextlib.suppress(*INVALID_JWK):
        is_rsa = jwk["kty"] == "RSA"
        allowed = RSA_ALGORITHMS if is_rsa else (ALGORITHM_BY_CURVE[jwk["kty"], jwk["crv"]],)
        names = [algorithm for algorithm in allowed if jwk.get("alg", algorithm) == algorithm]
        issuer = str(jwk["issuer"]) if "issuer" in jwk else None
        keys = [Key(jwk.get("kid"), jwt.PyJWK(jwk, algorithm), issuer) for algorithm in names]
        return [key for key in keys if not is_rsa or is_usable_rsa(key.jwk.key)]
    return []


@dataclass(eq=False)
class _Cached:
    """The cached keys of one provider, and the state of fetching them.

    :ivar keys: None until the provider has responded.
    :ivar fetched_at: when the last fetch succeeded.
    :ivar tried_at: when the last fetch ended.
    :ivar failure: why the last fetch failed; None if it succeeded.
    """

    keys: list[Key] | None = None
    fetched_at: float = -math.inf
    tried_at: float = -math.inf
    failure: str | None = None
    is_fetching: bool = False
    has_overflowed: bool = False
    waiting: list[Deferred[None]] = field(default_factory=list)

    def named_by(self, token: Token) -> list[Key]:
        name = token.header.get("kid")
        return [key for key in self.keys or () if name is None or key.name in (None, name)]


class ProviderKeys(NodePart):
    """Fetches and caches the public keys of the OpenID providers that the rules name.

    :param accounts_url: the URL of the accounts server, without a path.
    """

    def __init__(self, fetch: Fetch, clock: IClock, counters: Counters, accounts_url: str) -> None:
        self._accounts_url = accounts_url
        self._fetch = fetch
        self._clock = clock
        self._counters = counters
        self._cache = Recent[tuple[tuple[str, ...], str | None], _Cached](MAX_PROVIDERS)
        self._fetches: set[Deferred[list[Key]]] = set()
        self._is_stopped = False

    def resolve(self, token: Token, database: bytes) -> Token:
        """If a token comes from the built-in accounts server, fill in that provider's URLs and
        audience, which are not written in the rules. Return any other token unchanged."""
        if not token.provider.is_accounts_server:
            return token
        provider = replace(
            token.provider,
            issuers=(f"{self._accounts_url}/accounts",),
            audiences=(database.decode(),),
            jwks_uri=f"{self._accounts_url}/accounts/keys",
        )
        return token._replace(provider=provider)

    def keys_for(self, token: Token) -> Deferred[list[Key]]:
        """Find the keys that may have signed a token.

        :return: a Deferred with the keys, which are empty if the provider has no matching key. It
            fails with a ``CommandError`` of the kind ``unavailable`` if they cannot be fetched now.
        """
        if token.header.get("alg") not in PUBLIC_KEY_ALGORITHMS:
            return succeed([])
        cached = self._cached(token.provider)
        now = self._clock.seconds()
        known = cached.named_by(token)
        if token.provider.is_accounts_server:
            # If the issuer differs, the origin may have changed since the key was fetched.
            known = list(filter(token.may_be_signed_by, known))
        pause = FIRST_PAUSE_SECONDS if cached.keys is None else PAUSE_SECONDS
        is_wanted = not known or now >= cached.fetched_at + REFRESH_SECONDS
        is_allowed = now >= cached.tried_at + pause and not (cached.is_fetching or self._is_stopped)
        if known:
            if is_wanted and is_allowed:
                self._start(token.provider, cached)
            return succeed(known)
        if not (is_allowed or cached.is_fetching) or self._is_full(token.provider, cached):
            return fail(self._unchecked(token, cached))

        def look_again(_: None) -> list[Key]:
            if cached.failure is not None:
                raise self._unchecked(token, cached)
            return cached.named_by(token)

        turn: Deferred[None] = Deferred(cached.waiting.remove)
        cached.waiting.append(turn)
        if is_allowed:
            self._start(token.provider, cached)
        return turn.addCallback(look_again)

    def is_accounts_token(self, text: bytes) -> bool:
        """Whether a cached key of the accounts server has signed a token that is still valid. This
        does not check the audience or bans, so it must grant no access to data."""
        issuer = f"{self._accounts_url}/accounts"
        cached = self._cache.get(((issuer,), f"{issuer}/keys"), _Cached())
        _, unchecked = unverified(text) or ({}, {})
        keys = [key for key in cached.keys or () if key.issuer in (None, unchecked.get("iss"))]
        try:
            claims = signed_claims(text, keys)
            checked_expiry(claims or {}, self._clock.wall())
        except CommandError:
            return False
        return True

    @override
    def stop(self) -> None:
        """Cancel all fetches, which fails the logins that wait for them, and start no more."""
        self._is_stopped = True
        for fetch in tuple(self._fetches):
            fetch.cancel()

    def _cached(self, provider: Provider) -> _Cached:
        # The cache key includes jwks_uri, as two databases may give one issuer different key URLs.
        name = provider.issuers, provider.jwks_uri
        cached = self._cache[name] = self._cache.get(name, _Cached())
        return cached

    def _unchecked(self, token: Token, cached: _Cached) -> CommandError:
        self._counters.unchecked_logins += 1
        if cached.failure is None:
            return CommandError(NO_KEY)
        cause = f"fetching the keys of the provider {token.provider.name} failed: {cached.failure}"
        return CommandError(structs.replace(NO_KEY, cause=cause.encode("utf-8", "replace")))

    def _is_full(self, provider: Provider, cached: _Cached) -> bool:
        is_full = len(cached.waiting) >= MAX_WAITING
        if is_full and not cached.has_overflowed:
            cached.has_overflowed = True
            _logger.warn(
                "logins are refused because {count} wait for the keys of {issuer}: clients retry"
                " automatically; if this lasts, check why the provider responds slowly",
                count=MAX_WAITING,
                issuer=provider.issuers[0],
            )
        return is_full

    def _start(self, provider: Provider, cached: _Cached) -> None:
        def finish(result: list[Key] | Failure) -> None:
            self._fetches.discard(fetch)
            cached.is_fetching = False
            cached.tried_at = self._clock.seconds()
            if isinstance(result, Failure):
                self._failed(provider, cached, result.getErrorMessage())
            else:
                # An empty JWK set also replaces the cached keys: the provider has revoked them.
                cached.keys = result
                cached.fetched_at = cached.tried_at
                if result:
                    cached.failure = None
                else:
                    self._failed(provider, cached, "it publishes no public key for signatures")
            while cached.waiting:
                cached.waiting.pop(0).callback(None)

        cached.is_fetching = True
        fetch = Deferred.fromCoroutine(self._download(provider))
        self._fetches.add(fetch)
        fetch.addBoth(finish)

    def _failed(self, provider: Provider, cached: _Cached, why: str) -> None:
        was_failing = cached.failure is not None
        cached.failure = why
        if self._is_stopped:
            return
        self._counters.provider_failures += 1
        if not was_failing:
            advice = "issuer and jwks_uri in the rules, and that this node can reach the provider"
            if provider.is_accounts_server:
                advice = "NUN_ACCOUNTS_URL, and that nun-db accounts runs"
            _logger.warn(
                "the keys of the provider {issuer} cannot be fetched ({why}), so only tokens of"
                " cached keys are accepted: check {advice}",
                advice=advice,
                issuer=provider.issuers[0],
                why=why,
            )

    async def _download(self, provider: Provider) -> list[Key]:
        url = provider.jwks_uri or await self._discover(provider.issuers)
        listed = (json_object(await self._fetch(url)) or {}).get("keys")
        if not isinstance(listed, list):
            raise FetchError("its keys are not a JWK set")
        return [key for jwk in listed[:MAX_KEYS] for key in _keys_of(jwk)]

    async def _discover(self, issuers: Sequence[str]) -> str:
        issuer = issuers[0]
        text = await self._fetch(issuer.removesuffix("/") + "/.well-known/openid-configuration")
        document = json_object(text) or {}
        named = document.get("issuer")
        url = document.get("jwks_uri")
        if named not in issuers:
            raise FetchError(f"its discovery document names the issuer {named!r:.200}")
        if not isinstance(url, str) or not may_follow(issuer, url):
            raise FetchError("its discovery document has no jwks_uri with https")
        return url
