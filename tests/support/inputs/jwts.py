"""Signs JWTs with secrets and private keys, which PyJWT takes only as a ``PyJWK``."""

from functools import cache
from typing import Any

import jwt


@cache
def signing_key(material: Any, algorithm: str = "HS256") -> jwt.PyJWK:
    """Convert a secret or a private key. The result is cached, because RSA keys load slowly."""
    jwk = jwt.get_algorithm_by_name(algorithm).to_jwk(material, as_dict=True)
    return jwt.PyJWK(jwk, algorithm)


def encode_jwt(
    claims: dict[str, Any], material: Any, algorithm: str = "HS256", **headers: Any
) -> str:
    """Return a token with these claims, signed with a secret or a private key."""
    return jwt.encode(claims, signing_key(material, algorithm), headers=headers)
