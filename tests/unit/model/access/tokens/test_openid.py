"""Sign-in through OpenID providers, on in-memory nodes."""

import base64
import hmac
import json
import re
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from twisted.logger import capturedLogs, formatEvent

from nuntwist.model.access.tokens import openid
from nuntwist.model.access.tokens.openid import PAUSE_SECONDS, REFRESH_SECONDS
from nuntwist.testing import PASSWORD, USER, PageConnection
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.providers import (
    DISCOVERY,
    ISSUER,
    JWKS,
    RULES,
    Scene,
    Web,
    jwk,
    private,
    token,
)
from tests.support.memory_nodes.rules import QA
from tests.support.memory_nodes.signed_tokens import NOW
from tests.support.memory_sets.forwarding_set import formed


def response_of(page: PageConnection) -> Any:
    (response,) = [message for message in page.messages() if "id" in message]
    return response.get("result") or response["error"]


SHAPES: dict[str, dict[str, Any]] = {
    "auth0": {
        "iss": "https://TENANT.us.auth0.com/",
        "sub": "auth0|5dbc8d",
        "aud": ["https://qa.example.com/api", "https://TENANT.us.auth0.com/userinfo"],
        "azp": "client",
        "permissions": ["moderate:questions"],
    },
    "clerk": {
        "iss": "https://clerk.example.com",
        "sub": "user_2x",
        "aud": None,
        "azp": "https://example.com",
        "nbf": NOW - 10,
        "sts": "active",
    },
    "supabase": {
        "iss": "https://PROJECT.supabase.co/auth/v1",
        "sub": "6fe1b9b9-5ddd",
        "aud": "authenticated",
        "role": "authenticated",
    },
    "firebase": {"iss": "https://securetoken.google.com/PROJECT", "sub": "Xy9", "aud": "PROJECT"},
    "keycloak": {
        "iss": "https://auth.example.com/realms/REALM",
        "sub": "f:12:ann",
        "aud": ["qa", "account"],
        "azp": "page",
        "realm_access": {"roles": ["offline_access", "moderator"]},
    },
    "google": {
        "iss": "https://accounts.google.com",
        "sub": "1101",
        "aud": "CLIENT.apps.googleusercontent.com",
    },
    "compose": {"iss": "http://localhost:8080/realms/REALM", "sub": "ann"},
    "cognito": {
        "iss": "https://cognito-idp.REGION.amazonaws.com/POOL",
        "sub": "a1-b2",
        "aud": None,
        "client_id": "MOBILE_CLIENT",
        "cognito:groups": ["moderators"],
    },
    "entra": {
        "iss": "https://login.microsoftonline.com/TENANT/v2.0",
        "tid": "TENANT",
        "sub": "Ab_c",
        "aud": "APPLICATION",
        "scp": "access",
        "roles": ["Moderator"],
    },
}


@pytest.mark.parametrize("name", SHAPES)
def test_the_documented_rules_accept_the_tokens_of_each_provider(name: str) -> None:
    page = (Path(__file__).parents[5] / "docs/guide/sign-in.md").read_text()
    (table,) = re.findall(rf"\[auth\.providers\.{name}\][^`]*", page)
    site, claims = Scene(QA + table), SHAPES[name]
    key, algorithm = ("a", "ES256") if name == "supabase" else ("rsa", "RS256")
    keys = [jwk("rsa", use="enc", alg="RSA-OAEP", kid="e"), jwk(key, use="sig", alg=algorithm)]
    if uri := re.search(r'jwks_uri = "+\n?([^"]+)"', table):
        site.web.documents[uri[1]] = {"keys": keys}
    else:
        site.web.publish(claims["iss"], *keys)
    response = site.login(token(key, algorithm, **claims))
    source = "entra:TENANT" if name == "entra" else name
    assert (response["user"], response["rights"]) == (f"{source}:{claims['sub']}", "rules")
    assert response["roles"] == (["moderator"] if "roles." in table else [])


def test_a_token_of_an_unfinished_sign_in_is_refused_at_a_login_and_at_a_renewal() -> None:
    site = Scene()
    signed_in = site.node.page()
    assert signed_in.call("login", database="d", token=token(sts="active"))["user"] == "acme:ann"
    for page in (site.node.page(), signed_in):
        response = page.call("login", database="d", token=token(sts="pending"))
        assert kind(response) == "unauthorized"
        assert "the user has not finished signing in" in response["message"]


@pytest.mark.parametrize(
    ("key", "algorithm", "more", "is_right"),
    [
        ("rsa", "RS256", {}, True),
        ("rsa", "RS384", {}, True),
        ("rsa", "RS512", {}, True),
        ("rsa", "PS256", {}, True),
        ("rsa", "PS384", {}, True),
        ("rsa", "PS512", {}, True),
        ("rsa", "PS256", {"alg": "PS256"}, True),
        ("rsa", "RS256", {"alg": "PS256"}, False),
        ("p384", "ES384", {}, True),
        ("ed", "EdDSA", {}, True),
        ("rsa", "PS256", {"alg": "RS256"}, False),
        ("rsa", "RS256", {"use": "enc"}, False),
        ("rsa-short", "RS256", {}, False),
    ],
)
@pytest.mark.filterwarnings("ignore:The RSA key")
def test_the_key_decides_the_algorithm(key: str, algorithm: str, more: Any, is_right: bool) -> None:
    site = Scene()
    site.web.publish(ISSUER, 7, {"kty": []}, {"kty": "RSA", "n": 1}, jwk("a"), jwk(key, **more))
    response = site.login(token(key, algorithm))
    assert response["user"] == "acme:ann" if is_right else kind(response) == "unauthorized"


@pytest.mark.parametrize(
    "wrong",
    [
        {"iss": "https://acme.example"},
        {"iss": [ISSUER]},
        {"iss": "https://other.example"},
        {"aud": "another", "azp": "qa"},
        {"aud": [], "azp": "qa"},
        {"aud": None},
        {"aud": "another", "client_id": "qa"},
        {"aud": None, "azp": "another", "client_id": "qa"},
        {"aud": [["qa"], {}]},
        {"exp": NOW},
        {"exp": None},
        {"exp": float("nan")},
        {"nbf": NOW + 60},
        {"sub": None},
        {"sub": 7},
        {"sub": "x" * 300},
        {"key": "o", "kid": "a"},
        {"key": "o"},
    ],
    ids=lambda wrong: str(wrong)[:40],
)
def test_a_wrong_token_is_unauthorized(wrong: Any) -> None:
    assert kind(Scene().login(token(**wrong))) == "unauthorized"


@pytest.mark.parametrize("algorithm", ["none", "HS256", ["ES256"]], ids=str)
def test_an_unsigned_token_or_one_signed_with_the_public_key_is_refused(algorithm: Any) -> None:
    def encoded(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    site = Scene()
    public = private("a").public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    site.web.publish(ISSUER, jwk("a"), {"kty": "oct", "k": encoded(public), "kid": "a"})
    assert site.login(token())["user"] == "acme:ann"
    head = encoded(json.dumps({"alg": algorithm, "kid": "a"}).encode())
    text = f"{head}.{token().split('.')[1]}"
    for signature in (b"", hmac.digest(public, text.encode(), "sha256")):
        assert kind(site.login(f"{text}.{encoded(signature)}")) == "unauthorized"


def test_only_the_declared_claim_of_the_same_provider_gives_a_role() -> None:
    site = Scene()
    for staff, roles in ((True, ["moderator"]), ([True], ["moderator"]), (1, []), ("true", [])):
        assert site.login(token(app={"staff": staff}))["roles"] == roles
    assert site.login(token(app="staff", roles=["moderator"]))["roles"] == []
    other = site.login(token("o", iss="https://other.example", app={"staff": True}))
    assert (other["user"], other["roles"]) == ("other:ann", [])


def test_a_provider_token_grants_no_permissions_and_use_db_refuses_it() -> None:
    site, text = Scene(), token(permissions="rwix *", db="d", sub="a/b")
    page = site.node.page()
    assert page.call("login", database="d", token=text)["user"] == "acme:a%2Fb"
    assert kind(page.call("set", key="secret", value=1)) == "forbidden"
    assert "Invalid token" in site.node.tcp().ask(f"use-db d jwt {text}")
    assert kind(site.back_end.call("command", text=f"use-db d jwt {text}")) == "invalid"


def test_an_unknown_key_is_fetched_at_most_once_a_minute() -> None:
    site = Scene()
    assert site.web.asked == []
    assert site.login(token())["user"] == site.login(token())["user"]
    site.web.publish(ISSUER, jwk("b"))
    site.advance(PAUSE_SECONDS - 1)
    assert kind(site.login(token("b"))) == "unavailable"
    assert site.web.asked == [DISCOVERY, JWKS]
    site.advance(1)
    assert site.login(token("b"))["user"] == "acme:ann"
    site.advance(PAUSE_SECONDS)
    assert kind(site.login(token("a"))) == "unauthorized"


@pytest.mark.parametrize("left", [[], ["b"]], ids=str)
def test_a_refresh_delays_no_login_and_withdraws_keys(left: list[str]) -> None:
    site = Scene()
    site.login(token())
    site.web.publish(ISSUER, *map(jwk, left))
    site.web.held = []
    site.advance(REFRESH_SECONDS)
    assert site.login(token())["user"] == "acme:ann"
    site.web.release()
    assert kind(site.login(token())) == "unavailable"


def test_cached_keys_outlast_an_outage_which_is_logged_once() -> None:
    site = Scene()
    site.login(token())
    site.web.documents.clear()
    with capturedLogs() as logged:
        for _ in range(3):
            site.advance(REFRESH_SECONDS)
            assert kind(site.login(token("b"))) == "unavailable"
            assert site.login(token())["user"] == "acme:ann"
    assert sum("it is down" in formatEvent(one) for one in logged) == 1
    counters = site.counters
    assert (counters.provider_failures, counters.unchecked_logins) == (3, 3)
    assert counters.failed_logins == 0


@pytest.mark.parametrize(
    "document",
    [
        {"issuer": "https://other.example", "jwks_uri": JWKS},
        {"issuer": ISSUER, "jwks_uri": "http://acme.example/keys"},
        {"issuer": ISSUER, "jwks_uri": "http://127.0.0.1/keys"},
        {"issuer": ISSUER},
        [],
    ],
)
def test_a_wrong_discovery_document_is_not_followed(document: Any) -> None:
    site = Scene()
    site.web.documents[DISCOVERY] = document
    assert kind(site.login(token())) == kind(site.login(token())) == "unavailable"
    assert site.web.asked == [DISCOVERY]
    site.web.publish(ISSUER, jwk("a"))
    site.advance(openid.FIRST_PAUSE_SECONDS)
    assert site.login(token())["user"] == "acme:ann"


def test_a_slow_provider_delays_only_its_own_logins(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(openid, "MAX_WAITING", 2)
    site = Scene()
    site.web.held = []
    pages = [site.waiting(token(sub=name)) for name in ("x", "y")]
    assert kind(site.login(token())) == "unavailable"
    assert site.login(token("o", iss="https://other.example"))["user"] == "other:ann"
    site.visitor("bob")
    site.web.release()
    site.advance(0)
    assert [response_of(page)["user"] for page in pages] == ["acme:x", "acme:y"]
    assert site.web.asked.count(JWKS) == 1


def test_a_closed_session_stops_waiting_for_the_provider(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(openid, "MAX_WAITING", 1)
    site = Scene()
    site.web.held = []
    site.waiting(token(sub="eve")).close()
    page = site.waiting(token())
    site.web.release()
    site.advance(0)
    assert response_of(page)["user"] == "acme:ann"


@pytest.mark.parametrize("change", ["rules", "no rules", "drop", "stop"])
def test_a_login_fails_if_its_database_changes_while_it_waits(change: str) -> None:
    site = Scene()
    held = site.web.held = []
    page = site.waiting(token())
    if change == "stop":
        site.node.core.stop()
        assert held[0].called
    else:
        if change == "drop":
            site.node.admin("drop-db d")
        else:
            site.admin.call("set_rules", text=QA if change == "rules" else None)
        site.web.release()
    site.advance(0)
    assert kind(response_of(page)) == ("not_found" if change == "drop" else "unavailable")
    assert site.counters.provider_failures == 0


def test_rest_accepts_the_token_of_a_provider() -> None:
    site, path = Scene(), b"/v1/db/d/keys/questions/1"
    bearer = b"Authorization: Bearer " + token().encode()
    assert b" 200 " in site.node.request(b"PUT", '{"text":"a"}', path, bearer)[0]
    assert site.value("questions/1")["author"] == "acme:ann"
    unknown = b"Authorization: Bearer " + token("b").encode()
    assert b" 503 " in site.node.request(b"GET", "", path, unknown)[0]


def test_a_secondary_signs_users_in_and_forwards_their_roles() -> None:
    nodes = formed()
    nodes.fetch = Web().fetch
    admin = nodes.nodes[1].page("d", PASSWORD, user=USER)
    admin.call("set_rules", text=RULES)
    nodes.run(0.5)
    outcomes = []
    for claims in ({"sub": "ann"}, {"sub": "bob"}, {"sub": "eve", "app": {"staff": True}}):
        page = nodes.nodes[2].page("d", token(**claims))
        page.call("set", key="questions/1", value={"text": claims["sub"]})
        nodes.run(0.5)
        outcomes.append("version" in response_of(page))
    assert outcomes == [True, False, True]
    assert admin.call("get", key="questions/1")["value"]["author"] == "acme:ann"


def test_requirements_see_the_listed_claims_of_a_provider() -> None:
    rules = RULES.replace("[auth]\n", '[auth]\nclaims = ["name"]\n')
    page = Scene(rules + '[keys.n]\nwrite = "anyone"\nrequire = ["new == claims.name"]').node.page()
    page.call("login", database="d", token=token(name="Ann"))
    assert kind(page.call("set", key="n", value="Bob")) == "forbidden"
    assert "version" in page.call("set", key="n", value="Ann")
