"""A token's signature is verified once, but its claims are checked at every login."""

from unittest.mock import Mock

import jwt
import pytest

from nuntwist.model.access.tokens import verifier
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.signed_tokens import SECRET, node_with, signed

OTHER_SECRET = SECRET[::-1]
OK = "ok \n"
INVALID = "error Invalid token \n"


@pytest.fixture
def verifications(monkeypatch: pytest.MonkeyPatch) -> Mock:
    spy = Mock(wraps=jwt.algorithms.HMACAlgorithm(jwt.algorithms.HMACAlgorithm.SHA256).verify)
    monkeypatch.setattr(jwt.algorithms.HMACAlgorithm, "verify", spy)
    return spy


@pytest.fixture
def node() -> MemoryNode:
    """A node that has accepted the usual token."""
    node = node_with()
    assert log_in(node, signed()) == OK
    return node


def log_in(node: MemoryNode, token: str, database: str = "d") -> str:
    return node.tcp().ask(f"use-db {database} jwt {token}")


def test_the_most_recently_used_signatures_are_not_verified_again(
    verifications: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(verifier, "MAX_SIGNATURES", 2)
    node = node_with()
    counts = []
    for user in ("ana", "bo", "ana", "cy", "ana", "bo"):
        assert log_in(node, signed(sub=user)) == OK
        counts.append(verifications.call_count)
    assert counts == [1, 2, 2, 3, 3, 4]


def test_a_cached_token_expires(node: MemoryNode) -> None:
    node.clock.advance(300)
    assert "has expired" in log_in(node, signed())


def test_a_cached_token_is_refused_after_its_key_is_replaced(node: MemoryNode) -> None:
    node.admin("use-db d t", f"set-signing-keys keep {OTHER_SECRET}").close()
    assert log_in(node, signed()) == INVALID


def test_a_cached_token_does_not_open_a_database_with_another_key(node: MemoryNode) -> None:
    node.admin("create-db e t", "use-db e t", f"set-signing-keys keep {OTHER_SECRET}").close()
    token = signed(db=["d", "e"])
    assert log_in(node, token) == OK
    assert log_in(node, token, database="e") == INVALID


def test_a_cached_signature_is_never_valid_for_other_claims(node: MemoryNode) -> None:
    forged = signed(sub="bo").rpartition(".")[0] + "." + signed().rpartition(".")[2]
    assert log_in(node, forged) == INVALID
    assert log_in(node, forged) == INVALID
