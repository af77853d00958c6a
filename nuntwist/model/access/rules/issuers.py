"""Validates the issuers, tenants and URLs of the OpenID providers in the rules."""

import ipaddress
import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import urlsplit

from nuntwist.base.addresses import has_credentials

TENANT: Final = "{tenantid}"
"""The placeholder for the tenant in an issuer. Microsoft Entra publishes its issuer in this
form."""
ANY_TENANT: Final = "*"
# A tenant id must not contain a colon, because user ids have the form provider:tenant:subject.
_TENANT_ID: Final = re.compile(r"[A-Za-z0-9][\w.-]{0,63}", re.ASCII)


def is_safe_url(url: str, allow_http: bool = False) -> bool:
    """Whether public keys may be fetched from a URL: it is https, or http to this machine.

    :param allow_http: whether http to any host is accepted too.
    """
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
        is_plain = url.isascii() and url.isprintable()
        if not (host and is_plain and parts.port != 0) or " " in url or has_credentials(url):
            return False
        if parts.scheme != "http":
            return parts.scheme == "https"
        return allow_http or host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def checked_url(url: str, allow_http: bool) -> str:
    """Return the URL unchanged if public keys may safely be fetched from it; otherwise raise
    ValueError."""
    if not is_safe_url(url, allow_http):
        raise ValueError(
            "this must be a URL with https, or with http and a loopback address; for http in a"
            " network that you trust, set allow_http = true"
        )
    return url


def checked_issuers(spellings: Sequence[str], allow_http: bool) -> tuple[str, ...]:
    """Validate the variants of one provider's issuer (such as with and without ``https://``), and
    return them with the URL for OpenID discovery first.

    :raise ValueError: if no variant is a safe URL, or the variants name different issuers. A
        ``sub`` claim is unique only within its issuer, so two people could then get the same user
        id.
    """
    issuers = sorted(dict.fromkeys(spellings), key=lambda spelling: "://" not in spelling)
    checked_url(issuers[0] if issuers else "", allow_http)
    if len({spelling.removeprefix("https://").removesuffix("/") for spelling in issuers}) > 1:
        raise ValueError(
            "the entries may differ only in https:// and in a final /, because their users share"
            f" ids; give each other issuer its own provider, or use {TENANT} and tenants"
        )
    return tuple(issuers)


def checked_tenants(tenants: Sequence[str]) -> frozenset[str]:
    """Return a provider's list of tenants as a set. Raise ValueError unless the list consists of
    valid tenant ids, or of ``*`` alone."""
    if list(tenants) != [ANY_TENANT] and not (tenants and all(map(_TENANT_ID.fullmatch, tenants))):
        raise ValueError(f'this must be a list of ids of tenants, or "{ANY_TENANT}" for all')
    return frozenset(tenants)


def tenant_in(issuer: str, patterns: Sequence[str]) -> str | None:
    """Return what a token's issuer has in place of ``{tenantid}``; None if no pattern matches."""
    for pattern in patterns:
        before, _, after = pattern.partition(TENANT)
        tenant = issuer[len(before) : len(issuer) - len(after)]
        if before + tenant + after == issuer and _TENANT_ID.fullmatch(tenant):
            return tenant
    return None
