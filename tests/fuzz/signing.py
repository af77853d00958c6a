"""Fuzz targets for signed tokens (JWTs), their verification keys, and rules files."""

import base64
import hashlib
import hmac
import math

from nuntwist.errors import CommandError
from nuntwist.model.access.permissions import Permissions
from nuntwist.model.access.rules import parser
from nuntwist.model.access.tokens.jwt import Claims, Keys, check, keys_from
from tests.fuzz.language import MAX_ERROR
from tests.fuzz.target import tried

SECRET = b"0123456789abcdef0123456789abcdef"
NOW = 1_767_225_600.0


def keys(data: bytes) -> None:
    """Check that verification keys from an admin are either rejected or round-trip."""
    found = _said(keys_from, data)
    if isinstance(found, Keys):
        assert found.keys
        again = keys_from(found.text)
        assert (again.names(), again.text, again.secret) == (
            found.names(),
            found.text,
            found.secret,
        )
        assert b"\n" not in found.text
        for name in found.names():
            assert "\n" not in name


def token(data: bytes) -> None:
    """Verify the input as a token, and then as the claims of a correctly signed token."""
    both = keys_from(SECRET)
    assert _said(check, data, both, b"d", NOW) is None
    signed = b".".join((_base64(b'{"alg":"HS256","typ":"JWT"}'), _base64(data)))
    signed += b"." + _base64(hmac.digest(SECRET, signed, hashlib.sha256))
    found = _said(check, signed, both, b"d", NOW)
    if isinstance(found, Claims):
        assert math.isfinite(found.expires)
        assert found.expires > NOW
        assert not {*" ;|,\n"} & {*found.subject.decode()}
        if found.permissions is not None:
            Permissions(found.permissions)
            assert b"\n" not in found.permissions


def rules(data: bytes) -> None:
    """Parse the input as a rules file. If it is accepted, a key built from each rule's key template
    must be matched by that same rule."""
    found = tried(CommandError, parser.parse, data.decode(errors="replace"))
    for rule in () if found is None else found.keys:
        assert found is not None
        parts = rule.template.text.split("/")
        key = "/".join("x" if part.startswith("{") else part for part in parts)
        assert found.of_key(key.encode()) is rule


def _base64(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")


def _said(function: object, *arguments: object) -> object:
    """Return a function's result, or its error message, which must be one short UTF-8 line."""
    try:
        return function(*arguments)  # type: ignore[operator]
    except CommandError as error:
        error.message.decode()
        assert len(error.message) <= MAX_ERROR
        assert b"\n" not in error.message
        return error.message
