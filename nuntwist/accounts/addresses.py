"""The spellings of an e-mail address. This module does not import Django.

An international domain can be written in Unicode or in Punycode, and browsers differ in which they
send. An account keeps the spelling with which it was created, because an application's roles and
keys contain it. So every lookup tries all spellings.
"""

import unicodedata
from contextlib import suppress


def normalized(text: str) -> str:
    """Return an address or a domain as a new account stores it: in lower case and in NFC."""
    return unicodedata.normalize("NFC", text.strip().lower())


def spellings(email: str) -> list[str]:
    """Return the lower-case forms in which an address may be stored, with the given one first."""
    encoded = ascii_address(email)
    found = [email.lower(), normalized(email), encoded]
    local, _, domain = encoded.rpartition("@")
    if "xn--" in domain:
        # The codec refuses a result that it would encode as another domain.
        with suppress(UnicodeError):
            found.append(f"{local}@{domain.encode().decode('idna')}")
    return list(dict.fromkeys(found))


def ascii_address(email: str) -> str:
    """Return the same text for all spellings of an address. Its domain is in Punycode, unless
    :func:`ascii_domain` refuses it."""
    email = normalized(email)
    if email.isascii():
        return email
    local, separator, domain = email.rpartition("@")
    return local + separator + (ascii_domain(domain) or domain)


def ascii_domain(domain: str) -> str | None:
    """Return a lower-case domain as mail servers get it; None if it cannot be encoded, or if the
    encoding makes it another domain, as "faß.de" becomes "fass.de"."""
    try:
        encoded = domain.encode("idna")
        is_same_domain = domain.isascii() or encoded.decode("idna") == domain
    except UnicodeError:
        return None
    return encoded.decode() if is_same_domain else None
