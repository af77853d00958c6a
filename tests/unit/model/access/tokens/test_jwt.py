"""Signed tokens: authentication, permissions, expiry and signing keys."""

import json
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import execute

from nuntwist.base.log_entry import LogEntry
from nuntwist.cluster.forwarding.requests import ClientIdentity, encode_call
from nuntwist.core.protocol.calls.results import WriteResult, Written
from nuntwist.core.protocol.classic.parser import parse
from nuntwist.core.sessions.audit import Audit
from nuntwist.errors import DENIED, NO_DATABASE, CommandError
from nuntwist.model.access.policy import Principal
from nuntwist.model.access.tokens.jwt import MAX_KEYS, check, keys_from
from nuntwist.model.access.tokens.verifier import MAX_TOKEN
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.testing import (
    EPOCH_2026,
    USER,
    Connection,
    FrameConnection,
    LineConnection,
    MemoryNode,
    MemoryOplog,
    memory_storage,
)
from nuntwist.testing.clock import SkewedClock
from tests.support.inputs.jwts import encode_jwt, signing_key
from tests.support.memory_nodes.held_threads import LateNode
from tests.support.memory_nodes.signed_tokens import NOW, SECRET, claims, node_with, signed
from tests.support.memory_sets.forwarding_set import NO_DATABASE as NOT_SELECTED
from tests.support.memory_sets.forwarding_set import at, formed, forwarder, responses, run
from tests.support.memory_sets.full_sync_pair import FullSyncPair, trim
from tests.support.memory_sets.memory_set import MemorySet

OTHER = "fedcba9876543210fedcba9876543210"
RSA_KEY = rsa.generate_private_key(65537, 2048)
EC_KEY = ec.generate_private_key(ec.SECP256R1())
OK = "ok \n"
INVALID = "error Invalid token \n"


def jwk(key: Any, **more: Any) -> dict[str, Any]:
    """Return the JWK of the public half of a private key."""
    algorithm = jwt.algorithms.RSAAlgorithm if key is RSA_KEY else jwt.algorithms.ECAlgorithm
    found: dict[str, Any] = algorithm.to_jwk(key.public_key(), as_dict=True)
    return found | more


@pytest.fixture
def node() -> MemoryNode:
    return node_with()


def using(node: MemoryNode, token: str) -> LineConnection:
    client = node.tcp()
    assert client.ask(f"use-db d jwt {token}") == OK
    return client


# -- authentication --


def test_a_token_grants_exactly_the_permissions_in_its_claim(node: MemoryNode) -> None:
    client = using(node, signed())
    assert client.ask("get a1") == "value x\nok \n"
    assert client.ask("set b z") == OK
    assert "permission denied" in client.ask("set a1 z")
    assert "permission denied" in client.ask("get b")
    assert "permission denied" in client.ask("watch b")
    assert client.ask("watch a1") == OK
    assert client.ask("keys") == "keys ,a1\nok \n"
    assert client.ask("get $$signing_keys").startswith("error To read security keys")


def test_a_signed_token_works_over_http_and_leaves_no_timer(node: MemoryNode) -> None:
    assert node.post(f"use-db d jwt {signed()}; get a1") == "empty;value x\n"
    # The request has ended, so no timer may still wait for the token to expire.
    assert node.timers() == []


@pytest.mark.parametrize(
    ("key", "algorithm"), [(SECRET, "HS256"), (RSA_KEY, "RS256"), (EC_KEY, "ES256")]
)
def test_each_supported_key_type_verifies_its_tokens(key: Any, algorithm: str) -> None:
    keys = SECRET if key is SECRET else json.dumps(jwk(key))
    node = node_with(keys)
    assert using(node, signed(key, algorithm)).ask("get a1") == "value x\nok \n"
    assert node.tcp().ask(f"use-db d jwt {signed(OTHER)}") == INVALID
    admin = node.admin("use-db d t")
    assert admin.ask("get-signing-keys") == f"signing-keys ,{algorithm}\nok \n"


def test_a_token_is_verified_by_the_key_it_names_or_else_by_any_matching_key() -> None:
    oct_key = {"kty": "oct", "k": jwt.utils.base64url_encode(SECRET.encode()).decode(), "kid": "h"}
    keys = {"keys": [jwk(RSA_KEY, kid="one"), jwk(EC_KEY, use="sig"), oct_key]}
    node = node_with(json.dumps(keys))
    for token in (
        signed(RSA_KEY, "RS256", "one"),
        signed(RSA_KEY, "RS256"),
        signed(RSA_KEY, "RS256", "renamed"),
        signed(EC_KEY, "ES256"),
        signed(SECRET, "HS256", "h"),
    ):
        using(node, token).close()
    assert node.tcp().ask(f"use-db d jwt {signed(EC_KEY, 'ES256', 'one')}") == INVALID
    admin = node.admin("use-db d t")
    assert admin.ask("get-signing-keys") == "signing-keys ,RS256 one,ES256,HS256 h\nok \n"


def test_a_programming_error_is_not_reported_as_an_invalid_token(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(jwt.PyJWS, "decode", Mock(side_effect=TypeError("wrong call")))
    with pytest.raises(TypeError, match="wrong call"):
        check(signed().encode(), keys_from(SECRET.encode()), b"d", NOW)


@pytest.mark.parametrize("name", ["alg", "kid", "crit", "b64", "typ"])
@pytest.mark.parametrize("value", [None, False, 1.5, "\ud800", [], [[]], [{}], {"a": 1}])
def test_a_header_field_of_any_json_type_is_refused_without_an_exception(
    name: str, value: object
) -> None:
    header = json.dumps({"alg": "HS256", name: value}).encode()
    token = jwt.utils.base64url_encode(header) + b".e30.e30"
    for listed in ([jwk(RSA_KEY)], [jwk(RSA_KEY), jwk(EC_KEY)]):
        assert check(token, keys_from(json.dumps({"keys": listed}).encode()), b"d", NOW) is None


def public_pem() -> bytes:
    from cryptography.hazmat.primitives import serialization as s

    return RSA_KEY.public_key().public_bytes(s.Encoding.PEM, s.PublicFormat.SubjectPublicKeyInfo)


def forged_with_the_public_key() -> str:
    """Forge a token by algorithm confusion: HS256, with the public key as the secret."""
    import base64
    import hashlib
    import hmac

    def part(value: dict[str, Any]) -> bytes:
        return base64.urlsafe_b64encode(json.dumps(value).encode()).rstrip(b"=")

    text = part({"alg": "HS256", "typ": "JWT"}) + b"." + part(claims())
    digest = hmac.new(public_pem(), text, hashlib.sha256).digest()
    return (text + b"." + base64.urlsafe_b64encode(digest).rstrip(b"=")).decode()


@pytest.mark.parametrize(
    "token",
    [
        "x",
        "a.b.c",
        "..",
        jwt.encode(claims(), None, "none"),
        encode_jwt(claims(), SECRET * 2, "HS512"),
        signed(OTHER),
        signed(SECRET)[:-2],
        signed(SECRET) + "x" * MAX_TOKEN,
        forged_with_the_public_key(),
        encode_jwt(claims(), SECRET, crit=["x"], x=1),
        jwt.utils.base64url_encode(b"[" * 5000).decode() + ".e30.e30",
    ],
)
@pytest.mark.parametrize("keys", [SECRET, json.dumps(jwk(RSA_KEY)), json.dumps(jwk(EC_KEY)), None])
def test_a_token_without_a_valid_signature_is_refused(token: str, keys: str | None) -> None:
    node = node_with() if keys is None else node_with(keys)
    if keys is None:
        node.admin("use-db d t", "set-signing-keys keep none").close()
    client = node.tcp()
    assert client.ask(f"use-db d jwt {token}") == INVALID
    assert client.ask("get a1").startswith("error no-db-selected")
    assert node.core.counters.failed_logins == 1


@pytest.mark.parametrize(
    ("wrong", "said"),
    [
        ({"exp": NOW}, "the token has expired"),
        ({"exp": NOW - 1e9}, "the token has expired"),
        ({"exp": None}, "the token has no exp"),
        ({"exp": "soon"}, "exp of the token is not a time in seconds"),
        ({"exp": True}, "exp of the token is not a time in seconds"),
        ({"exp": float("nan")}, "exp of the token is not a time in seconds"),
        ({"exp": float("inf")}, "exp of the token is not a time in seconds"),
        ({"exp": 10**400}, "exp of the token is not a time in seconds"),
        ({"nbf": NOW + 6}, "the token is not valid yet"),
        ({"nbf": []}, "nbf of the token is not a time in seconds"),
        ({"db": "e"}, "the token is for another database"),
        ({"db": ["e", 1]}, "the token is for another database"),
        ({"db": None}, "the token is for another database"),
        ({"aud": "shop"}, "the token is for an audience other than nuntwist"),
        ({"sts": "pending"}, "the user has not finished signing in: sts of the token is pending"),
        ({"sub": None}, "sub of the token is not a valid user name"),
        ({"sub": 7}, "sub of the token is not a valid user name"),
        ({"sub": ""}, "sub of the token is not a valid user name"),
        ({"sub": "a b"}, "sub of the token is not a valid user name"),
        ({"sub": "a\x00"}, "sub of the token is not a valid user name"),
        ({"sub": "\ud800"}, "sub of the token is not a valid user name"),
        ({"sub": "x" * 257}, "sub of the token is not a valid user name"),
        ({"sub": "all"}, "no user can be called all"),
        ({"sub": "jwt"}, "no user can be called jwt"),
        ({"permissions": "q *"}, "permissions of the token: invalid permission list"),
        ({"permissions": ["r *"]}, "permissions of the token: invalid permission list"),
        (
            {"permissions": "r " + "a," * 1_000},
            "permissions of the token: permission list too long: the limit is 1000 patterns",
        ),
        ({"permissions": "r \n"}, "permissions of the token: invalid permission list"),
    ],
)
def test_a_signed_token_with_invalid_claims_is_refused_with_the_reason(
    node: MemoryNode, wrong: dict[str, Any], said: str
) -> None:
    client = node.tcp()
    assert client.ask(f"use-db d jwt {signed(**wrong)}") == f"error {said} \n"
    assert client.ask("get a1").startswith("error no-db-selected")
    # This is not a failed login: otherwise expired tokens could lock out an address that many
    # visitors share.
    assert node.core.counters.failed_logins == 0


def test_claims_that_are_no_object_are_refused(node: MemoryNode) -> None:
    token = jwt.api_jws.encode(b"[1]", signing_key(SECRET))
    assert (
        node.tcp().ask(f"use-db d jwt {token}") == "error the claims of the token are not JSON \n"
    )


@pytest.mark.parametrize(
    "more",
    [
        {"db": ["e", "d"]},
        {"aud": "nuntwist"},
        {"aud": ["x", "nuntwist"]},
        {"nbf": NOW + 4},
        {"iat": NOW + 1e6, "iss": "me", "jti": "1"},
        {"sub": "anä"},
        {"exp": NOW + 0.5},
    ],
)
def test_valid_optional_claims_are_accepted(node: MemoryNode, more: dict[str, Any]) -> None:
    using(node, signed(**more))


@given(st.binary(max_size=300), st.binary(max_size=300), st.booleans())
def test_random_bytes_as_a_token_are_refused_without_an_exception(
    head: bytes, rest: bytes, encoded: bool
) -> None:
    keys = keys_from(SECRET.encode())
    if encoded:
        head, rest = map(jwt.utils.base64url_encode, (head, rest))
    assert check(head + b"." + rest + b"." + rest, keys, b"d", NOW) is None


@given(
    st.recursive(
        st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
        lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
        max_leaves=5,
    ),
    st.sampled_from(["db", "sub", "exp", "nbf", "aud", "permissions", "kid", "b64"]),
)
def test_a_claim_of_any_json_type_is_accepted_or_refused_cleanly(value: Any, name: str) -> None:
    try:
        text = json.dumps(claims() | {name: value}).encode()
    except ValueError:
        return
    token = jwt.api_jws.encode(text, signing_key(SECRET)).encode()
    try:
        found = check(token, keys_from(SECRET.encode()), b"d", NOW)
    except CommandError:
        return
    assert found is not None
    assert found.expires > NOW


# -- permissions --


def test_a_token_without_permissions_uses_the_stored_list_of_its_user(node: MemoryNode) -> None:
    client = using(node, signed(permissions=None))
    assert "permission denied" in client.ask("get a1")
    admin = node.admin("use-db d t", "set-permissions ana r *")
    assert client.ask("get a1") == "value x\nok \n"
    assert client.ask("watch a1") == OK
    admin.ask("set-permissions ana r b*")
    assert client.received() == "unwatched a1\n"


def test_the_permissions_in_a_token_override_the_stored_lists(node: MemoryNode) -> None:
    client = using(node, signed())
    client.ask("watch a1")
    node.admin("use-db d t", "set-permissions ana w *", "set-permissions all w *").close()
    assert client.received() == ""
    assert client.ask("get a1") == "value x\nok \n"
    assert "permission denied" in using(node, signed(permissions="")).ask("get a1")


def test_a_token_needs_the_permission_a_to_act_as_arbiter(node: MemoryNode) -> None:
    node.admin("create-db e t arbiter", "use-db e t", f"set-signing-keys keep {SECRET}").close()

    def arbiter(listed: str) -> str:
        client = node.tcp()
        client.ask(f"use-db e jwt {signed(db='e', permissions=listed)}")
        return client.ask("arbiter")

    assert "permission denied" in arbiter("rw *")
    assert arbiter("a *") == OK


# -- expiry --


@pytest.fixture
def watcher(node: MemoryNode) -> Iterator[FrameConnection]:
    client = node.ws()
    assert client.ask(f"use-db d jwt {signed()}") == [OK]
    assert client.ask("watch a1") == [OK]
    yield client
    client.close()
    # Closing the connection must cancel the token's timer.
    assert node.timers() == []


def change(node: MemoryNode, value: str) -> None:
    node.admin("use-db d t", f"set a1 {value}").close()
    node.settle()


def test_expiry_is_announced_and_then_ends_the_watches(
    node: MemoryNode, watcher: FrameConnection
) -> None:
    node.clock.advance(239)
    assert watcher.received() == []
    node.clock.advance(1)
    assert watcher.received() == ["token-expiring 60\n"]
    change(node, "y")
    assert watcher.received()[0] == "changed a1 y\n"
    node.clock.advance(59)
    assert watcher.received() == []
    node.clock.advance(1)
    assert watcher.received() == ["token-expired d\n"]
    change(node, "z")
    assert watcher.received() == []
    assert watcher.ask("get a1")[0] == "error no-db-selected\n"
    assert node.core.counters.tokens_expired == 1
    connections = node.admin("use-db d t")
    assert connections.ask("get $connections") == "value 1\nok \n"
    # The client can log in again on the same connection.
    assert watcher.ask(f"use-db d jwt {signed(exp=NOW + 1000)}") == [OK]
    assert watcher.ask("get a1")[0] == "value z\n"


def test_renewing_a_token_loses_and_repeats_no_change(
    node: MemoryNode, watcher: FrameConnection
) -> None:
    for number in range(1, 6):
        node.clock.advance(240)
        assert watcher.received() == ["token-expiring 60\n"]
        change(node, f"{number}")
        received = watcher.received()
        # Renew the session directly after a change, and do so twice. The watcher must still receive
        # each change exactly once.
        token = signed(exp=NOW + 300 + number * 240)
        received += [*watcher.ask(f"use-db d jwt {token}"), *watcher.ask(f"use-db d jwt {token}")]
        change(node, f"{number}.5")
        received += watcher.received()
        assert [text for text in received if text.startswith("changed ")] == [
            f"changed a1 {number}\n",
            f"changed a1 {number}.5\n",
        ]
        assert received.count(OK) == 2
    assert node.core.counters.tokens_expired == 0
    node.clock.advance(300)
    assert watcher.received() == ["token-expiring 60\n", "token-expired d\n"]


def test_the_expiry_of_a_short_token_is_announced_at_half_its_lifetime(node: MemoryNode) -> None:
    client = using(node, signed(exp=NOW + 10))
    node.clock.advance(5)
    assert client.received() == "token-expiring 5\n"
    node.clock.advance(5)
    assert client.received() == "token-expired d\n"


def test_a_long_lived_token_stays_valid_until_its_expiry(node: MemoryNode) -> None:
    client = using(node, signed(exp=NOW + 86_400))
    node.clock.advance(86_400 - 61)
    assert client.received() == ""
    node.clock.advance(61)
    assert client.received() == "token-expiring 60\ntoken-expired d\n"


def test_a_jump_of_the_wall_clock_expires_a_token_within_a_minute(node: MemoryNode) -> None:
    client = using(node, signed(exp=NOW + 86_400))
    node.core.revoker.clock = SkewedClock(node.clock, lambda: 90_000)
    node.clock.advance(60)
    assert client.received() == "token-expired d\n"


def test_a_new_token_that_allows_less_ends_watches(
    node: MemoryNode, watcher: FrameConnection
) -> None:
    watcher.ask("unwatch a1")
    watcher.ask("watch a2")
    watcher.ask("watch a1")
    token = signed(exp=NOW + 600, permissions="r a2")
    assert watcher.ask(f"use-db d jwt {token}") == ["unwatched a1\n", OK]
    change(node, "y")
    assert watcher.received() == []


def test_a_failed_renewal_keeps_the_current_token(
    node: MemoryNode, watcher: FrameConnection
) -> None:
    assert watcher.ask(f"use-db d jwt {signed(OTHER)}") == [INVALID]
    assert watcher.ask(f"use-db d jwt {signed(exp=NOW - 1)}") == ["error the token has expired \n"]
    assert watcher.ask("get a1")[0] == "value x\n"
    node.clock.advance(240)
    assert watcher.received() == ["token-expiring 60\n"]


def test_logging_in_with_the_database_token_cancels_the_expiry(
    node: MemoryNode, watcher: FrameConnection
) -> None:
    assert watcher.ask("use-db d t") == [OK]
    node.clock.advance(1000)
    change(node, "y")
    assert watcher.received()[0] == "changed a1 y\n"
    assert watcher.ask("set a1 z") != []


def test_watches_outlast_selecting_another_database_until_the_token_expires(
    node: MemoryNode, watcher: FrameConnection
) -> None:
    node.admin("create-db e t").close()
    watcher.ask("use-db e t")
    change(node, "y")
    assert watcher.received()[0] == "changed a1 y\n"
    node.clock.advance(300)
    assert watcher.received() == ["token-expiring 60\n", "token-expired d\n"]
    change(node, "z")
    assert watcher.received() == []
    assert watcher.ask("set k v") == [OK]


def test_selecting_another_database_without_watches_discards_the_token(
    node: MemoryNode, watcher: FrameConnection
) -> None:
    watcher.ask("unwatch-all")
    node.admin("create-db e t").close()
    watcher.ask("use-db e t")
    node.clock.advance(300)
    assert watcher.received() == []


def test_dropping_a_database_cancels_the_timers_of_its_tokens(
    node: MemoryNode, watcher: FrameConnection
) -> None:
    watcher.ask("unwatch-all")
    node.admin("drop-db d").close()
    assert node.timers() == []
    node.clock.advance(1000)
    assert watcher.received() == []


# -- the keys --


@pytest.mark.parametrize(
    ("keys", "said"),
    [
        ("x" * 31, "the secret of signed tokens has to have 32 to 4096 bytes"),
        ("x" * 4097, "the secret of signed tokens has to have 32 to 4096 bytes"),
        ("-----BEGIN PUBLIC KEY----- abc", "a key in PEM must be converted to a JWK"),
        ("{", "signing keys are a JWK set in JSON, or a secret"),
        ('{"keys":7}', "signing keys are a JWK set in JSON, or a secret"),
        ('{"keys":[7]}', "signing keys are a JWK set in JSON, or a secret"),
        ('{"keys":[]}', "there have to be one to 16 signing keys"),
        ('{"kty":"OKP"}', "a signing key has to be of the kty oct, RSA or EC"),
        ('{"kty":"RSA"}', "a signing key cannot be read"),
        ('{"kty":"oct","k":"aGk"}', "the secret of signed tokens has to have 32 to 4096 bytes"),
        (json.dumps(jwk(RSA_KEY, alg="RS512")), "a signing key of the kty RSA is for RS256"),
        (json.dumps(jwk(RSA_KEY, d="x")), "a signing key is a private key"),
        (json.dumps(jwk(RSA_KEY, kid=7)), "the kid of a signing key is a word"),
        (json.dumps(jwk(RSA_KEY, use="enc")), "there have to be one to 16 signing keys"),
        (
            json.dumps({"keys": [jwk(RSA_KEY)] * (MAX_KEYS + 1)}),
            "there have to be one to 16 signing keys",
        ),
        (
            json.dumps(
                jwt.algorithms.ECAlgorithm.to_jwk(
                    ec.generate_private_key(ec.SECP384R1()).public_key(), as_dict=True
                )
            ),
            "an EC key has to be on the curve P-256",
        ),
        (
            json.dumps(
                jwt.algorithms.RSAAlgorithm.to_jwk(
                    rsa.generate_private_key(65537, 1024).public_key(), as_dict=True
                )
            ),
            "an RSA key has to have 2048 bits or more",
        ),
    ],
)
def test_keys_that_cannot_be_used_are_refused(node: MemoryNode, keys: str, said: str) -> None:
    admin = node.admin("use-db d t")
    response = admin.ask(f"set-signing-keys keep {keys}")
    assert response.startswith(f"error {said}")
    assert response.count("\n") == 1
    # The previous keys still work.
    using(node, signed())


def test_signing_keys_change_only_through_set_signing_keys_by_an_admin(node: MemoryNode) -> None:
    client = node.tcp()
    client.ask("use-db d t")
    for command in (f"set-signing-keys keep {SECRET}", "get-signing-keys"):
        assert client.ask(command) == "error To read security keys you must auth as an admin! \n"
    admin = node.admin("use-db d t")
    output = "error set-signing-keys sets the keys of signed tokens \n"
    assert admin.ask("set $$signing_keys x") == output
    assert admin.ask("remove $$signing_keys") == output
    assert admin.ask("replicate d $$signing_keys 7 x") == output
    assert admin.ask("set-signing-keys later x").startswith("error set-signing-keys takes keep")
    assert admin.ask(f"use-db $admin {node.core.info.password.decode()}") == OK
    assert admin.ask(f"set-signing-keys keep {SECRET}") == "error $admin takes no signed tokens \n"


def test_new_keys_apply_at_once_and_close_disconnects_token_sessions(node: MemoryNode) -> None:
    client, other = using(node, signed()), node.tcp()
    other.ask("use-db d t")
    admin = node.admin("use-db d t")
    assert admin.ask(f"set-signing-keys keep {OTHER}") == OK
    assert client.ask("get a1") == "value x\nok \n"
    assert node.tcp().ask(f"use-db d jwt {signed()}") == INVALID
    again = using(node, signed(OTHER))
    assert admin.ask("set-signing-keys close none") == OK
    node.settle()
    assert (client.closed, again.closed, other.closed) == (True, True, False)
    assert admin.ask("get-signing-keys") == "signing-keys \nok \n"
    assert admin.ask("set-signing-keys keep none") == OK


def test_dropping_a_user_disconnects_its_signed_token_sessions(node: MemoryNode) -> None:
    client, other = using(node, signed()), using(node, signed(sub="bob"))
    node.admin("use-db d t", "create-user ana x", "drop-user ana").close()
    node.settle()
    assert (client.closed, other.closed) == (True, False)


def test_the_signing_secret_is_never_shown_or_stored_in_clear(node: MemoryNode) -> None:
    disk = MemoryFiles()
    node = node_with(oplog=FileOplog(disk, 1, execute))
    admin = node.admin("use-db d t")
    assert admin.ask("get $$signing_keys") == "value <hidden>\nok \n"
    stored_keys = node.core.catalogue.by_name[b"d"].value(b"$$signing_keys") or b""
    assert stored_keys.startswith(b"$sealed$")
    encoded = jwt.utils.base64url_encode(SECRET.encode())
    for secret in (SECRET.encode(), encoded):
        assert secret not in stored_keys
        assert not any(secret in content for content in disk.contents.values())
    assert any(stored_keys in content for content in disk.contents.values())


def test_keys_survive_a_restart_but_not_a_change_of_the_admin_password() -> None:
    oplog, storage = MemoryOplog(), memory_storage()
    node_with(oplog=oplog, storage=storage)
    using(MemoryNode(oplog=oplog, storage=storage), signed())
    changed = MemoryNode(oplog=oplog, storage=storage, password="another")
    for _ in range(2):
        assert changed.tcp().ask(f"use-db d jwt {signed()}") == INVALID
    admin = changed.tcp()
    assert admin.ask(f"auth {USER} another") == "valid auth\nok \n"
    assert admin.ask("use-db d another") == OK
    assert admin.ask("get-signing-keys") == (
        "error the signing keys cannot be opened here: set them again \n"
    )
    admin.ask(f"set-signing-keys keep {SECRET}")
    using(changed, signed())


# -- in a replica set --


def set_with_keys() -> MemorySet:
    nodes = formed()
    admin = nodes.nodes[1].admin("use-db d t")
    for command in ("set a1 x", "set b y", f"set-signing-keys keep {SECRET}"):
        assert responses(nodes, admin, command) == OK
    return nodes


def test_a_token_grants_the_same_permissions_on_a_secondary() -> None:
    nodes = set_with_keys()
    token = signed(exp=EPOCH_2026 + nodes.clock.seconds() + 100)
    client = at(nodes, 2, f"use-db d jwt {token}")
    assert client.ask("watch a1") == OK
    assert responses(nodes, client, "set b z") == OK
    assert responses(nodes, client, "increment b").startswith("permission denied")
    # A second session of the same user has other permissions, and the two must not mix.
    other = at(nodes, 2, f"use-db d jwt {signed(exp=NOW + 1000, permissions='w c')}")
    for one, key in ((client, "b"), (other, "c"), (other, "b"), (client, "c")):
        one.send(f"set {key} 1")
    nodes.run(0.1)
    assert client.received().startswith("ok \npermission denied")
    assert other.received().startswith("ok \npermission denied")
    nodes.run(100.0)
    assert client.received().endswith("token-expired d\n")


def forwarded_set(
    nodes: MemorySet, principal: Principal, key: bytes
) -> tuple[ClientIdentity, bytes]:
    """Return a ``set`` in the database ``d``, as a secondary sends it."""
    node, call = nodes.nodes[1].node, parse(b"set %b 1" % key)
    identity = ClientIdentity(node.core.catalogue.by_name[b"d"].number, principal)
    return identity, encode_call(call, node.core.registry.operations[call.operation])


def test_the_primary_checks_the_permissions_of_a_forwarded_write_again() -> None:
    nodes = set_with_keys()
    received: list[WriteResult] = []
    # Only the first write is allowed. The primary must refuse the others: a key outside the
    # permissions, an unknown permission letter (as from a later release), and no permissions.
    items = [
        forwarded_set(nodes, Principal(b"ana", False, rights), key)
        for key, rights in ((b"b", b"w b"), (b"c", b"w b"), (b"b", b"q *"), (b"b", None))
    ]
    run(nodes.members[1].services.forwarding._executor, items, received)
    nodes.run(0.1)
    assert isinstance(received[0], Written)
    assert received[1:] == [DENIED] * 3
    reader = nodes.nodes[1].admin("use-db d t")
    assert [reader.ask(f"get {key}") for key in "bc"] == [
        "value 1\nok \n",
        "value <Empty>\nok \n",
    ]


@pytest.mark.parametrize(("seconds", "counts"), [(0.5, False), (100.0, True)])
def test_a_write_that_waited_for_a_primary_beyond_the_end_of_its_token_is_refused(
    seconds: float, counts: bool
) -> None:
    nodes = set_with_keys()
    # Let forwarded writes wait long enough for an election.
    for me in (2, 3):
        forwarder(nodes, me)._wait = 20.0
    end = EPOCH_2026 + nodes.clock.seconds() + seconds
    mine = at(nodes, 2, f"use-db d jwt {signed(exp=end, permissions='rw b')}")
    other = at(nodes, 2)
    nodes.kill(1)
    mine.send("set b late\nget b")
    other.send("set c kept")
    nodes.run(0.2)
    assert (mine.received(), other.received()) == ("", "")
    nodes.run(5.0)
    assert nodes.primary() != 1
    assert other.received() == OK
    received = mine.received()
    if counts:
        assert received == f"{OK}value late\n{OK}"
    else:
        # The client is notified at expiry, and gets its responses once there is a primary.
        assert received.endswith(f"token-expired d\n{NOT_SELECTED * 2}")
    reader = at(nodes, 3)
    assert reader.ask("get b") == f"value {'late' if counts else 'y'}\nok \n"


def test_the_primary_refuses_a_forwarded_write_whose_token_has_expired() -> None:
    nodes = set_with_keys()
    received: list[WriteResult] = []
    now = EPOCH_2026 + nodes.clock.seconds()
    items = [
        forwarded_set(nodes, Principal(b"ana", admin, rights, until), b"b")
        for admin, rights, until in (
            (False, b"w b", now + 1.0),
            (False, b"w b", now),
            (False, None, now - 1.0),
            (True, b"w b", now - 1.0),
        )
    ]
    run(nodes.members[1].services.forwarding._executor, items, received)
    nodes.run(0.1)
    # The writes with an expired token get the "no database selected" error, even an admin's.
    assert received[1:] == [NO_DATABASE] * 3
    assert isinstance(received[0], Written)


def test_a_key_change_on_any_node_disconnects_token_sessions_on_all_nodes() -> None:
    nodes = set_with_keys()
    clients = [at(nodes, me, f"use-db d jwt {signed(exp=NOW + 1000)}") for me in (1, 2, 3)]
    admin = nodes.nodes[3].admin("use-db d t")
    assert responses(nodes, admin, f"set-signing-keys close {OTHER}") == OK
    nodes.run(0.1)
    assert [client.closed for client in clients] == [True] * 3
    again = nodes.nodes[2].tcp()
    assert again.ask(f"use-db d jwt {signed(OTHER, exp=NOW + 1000)}") == OK


# -- the audit --


def test_the_audit_log_names_the_user_and_hides_tokens_and_keys(node: MemoryNode) -> None:
    from twisted.logger import globalLogPublisher

    events: list[Any] = []
    observer = lambda event: events.append(event)  # noqa: E731
    globalLogPublisher.addObserver(observer)
    try:
        node.core.pipeline.dispatcher.audit = Audit(
            node.core.catalogue, node.core.registry.operations
        )
        token = signed()
        node.tcp().ask(f"use-db d jwt {token}")
        node.tcp().ask(f"use-db d jwt {signed(OTHER)}")
        node.admin("use-db d t", f"set-signing-keys keep {OTHER}")
    finally:
        globalLogPublisher.removeObserver(observer)
    log_lines = [
        (event["who"], event["arguments"], event["outcome"])
        for event in events
        if event.get("log_namespace") == "nuntwist.audit"
    ]
    assert log_lines[0] == ("signed ana", "d jwt ***", "ok")
    assert log_lines[1] == ("nobody", "d jwt ***", "error Invalid token")
    assert ("admin", "keep ***", "ok") in log_lines
    assert not any(secret in str(log_lines) for secret in (token, OTHER))


# -- edge cases of expiry and revocation --


def test_a_delayed_http_request_loses_access_when_its_token_expires(node: MemoryNode) -> None:
    for _ in range(12):
        node.tcp().ask("use-db d wrong")
    body = f"use-db d jwt {signed(exp=NOW + 3)}; {'use-db d wrong; ' * 6}get a1; set b owned"
    connection = Connection(node, node.site)
    connection.deliver(
        b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body.encode())
    )
    node.clock.advance(200)
    response = connection.taken().decode()
    assert "error no-db-selected" in response
    assert "value x" not in response
    assert node.admin("use-db d t").ask("get b") == "value y\nok \n"


@pytest.mark.parametrize("what", ["end", "signed out"])
def test_expiry_or_revocation_does_not_change_the_result_of_an_earlier_write(what: str) -> None:
    node = LateNode()
    admin = node.admin("use-db d t", f"set-signing-keys keep {SECRET}")
    client = using(node, signed(exp=NOW + 10))
    assert client.ask("watch a1") == OK
    node.hold()
    client.send("set b late")
    client.send("get b")
    if what == "signed out":
        admin.send("drop-user ana")
    node.clock.advance(11)
    assert client.received() == ""
    node.flush()
    assert client.received().startswith("ok \npermission denied\n")
    if what == "end":
        assert "no-db-selected" in client.ask("get b")
    else:
        assert client.closed


def test_keys_that_cannot_be_decrypted_do_not_count_as_failed_logins() -> None:
    oplog, storage = MemoryOplog(), memory_storage()
    node_with(oplog=oplog, storage=storage)
    changed = MemoryNode(oplog=oplog, storage=storage, password="another")
    for _ in range(20):
        assert changed.tcp().ask(f"use-db d jwt {signed()}") == INVALID
    assert changed.node.core.counters.failed_logins == 0


def test_unencrypted_signing_keys_are_ignored() -> None:
    """Such keys can come from the import of a handwritten file."""
    node = node_with(json.dumps(jwk(RSA_KEY)))
    database = node.core.catalogue.by_name[b"d"]
    oct_key = {"kty": "oct", "k": jwt.utils.base64url_encode(SECRET.encode()).decode()}
    text = json.dumps({"keys": [oct_key]}).encode()
    database.store(LogEntry(text, 5, database.last_index, 0, 0, database.number, b"$$signing_keys"))
    assert node.tcp().ask(f"use-db d jwt {signed()}") == INVALID


def test_a_token_is_discarded_when_its_last_watch_is_revoked(node: MemoryNode) -> None:
    client = using(node, signed(permissions=None))
    admin = node.admin("create-db e t", "use-db d t", "set-permissions ana r *")
    client.ask("watch a1")
    client.ask("use-db e t")
    admin.ask("set-permissions ana r b*")
    assert client.received() == "unwatched a1\n"
    assert client.protocol.session.identity.tokens == {}
    admin.ask("drop-db d")
    for command in ("create-db d t", "use-db d t", f"set-signing-keys keep {SECRET}"):
        admin.ask(command)
    assert client.ask(f"use-db d jwt {signed(exp=NOW + 3000)}") == OK
    node.clock.advance(400)
    assert client.received() == ""


def test_a_full_sync_disconnects_sessions_that_were_revoked_during_the_outage() -> None:
    pair = FullSyncPair()
    pair.fill(50)
    pair.admin.ask("use-db d t")
    pair.admin.ask(f"set-signing-keys keep {SECRET}")
    pair.connect()
    pair.run(20)
    end = pair.secondary.node.core.clock.wall() + 100_000
    visitor, plain, other = pair.secondary.tcp(), pair.secondary.tcp(), pair.secondary.tcp()
    assert visitor.ask(f"use-db d jwt {signed(exp=end)}") == OK
    assert plain.ask("use-db d t") == OK
    pair.disconnect()
    pair.admin.ask("set-signing-keys close none")
    pair.admin.ask("set-token close newer")
    for number in range(200):
        pair.admin.send(f"set z{number} {'y' * 200}")
    trim(pair.primary)
    assert pair.primary.oplog.first > pair.secondary.oplog.last.index
    pair.connect()
    pair.run(30)
    assert pair.placed == 2
    assert (visitor.closed, plain.closed, other.closed) == (True, True, False)
