"""Signed tokens, and nodes in memory that accept them."""

from typing import Any

from nuntwist.testing import (
    EPOCH_2026,
    MemoryNode,
)
from tests.support.inputs.jwts import encode_jwt

SECRET = "0123456789abcdef0123456789abcdef"

NOW = EPOCH_2026


def claims(**more: Any) -> dict[str, Any]:
    """Return the claims of a valid token, with overrides. An override of None removes a claim."""
    original = {"db": "d", "sub": "ana", "exp": NOW + 300, "permissions": "r a*|w b"}
    return {name: value for name, value in (original | more).items() if value is not None}


def signed(key: Any = SECRET, algorithm: str = "HS256", kid: str | None = None, **more: Any) -> str:
    headers = {} if kid is None else {"kid": kid}
    return encode_jwt(claims(**more), key, algorithm, **headers)


def node_with(keys: str = SECRET, **arguments: Any) -> MemoryNode:
    node = MemoryNode(**arguments)
    node.admin(
        "create-db d t", "use-db d t", "set a1 x", "set b y", f"set-signing-keys keep {keys}"
    ).close()
    return node
