"""Lists of issuers and audiences, tenants, plain http, and the causes of refused tokens."""

import json
from typing import Any

import jwt
import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.base.log_throttle import LOG_SECONDS
from nuntwist.errors import CommandError
from nuntwist.model.access.rules.parser import parse
from nuntwist.model.access.tokens.causes import MAX_LOGGED, CauseLog
from nuntwist.model.access.tokens.openid import PAUSE_SECONDS, may_follow
from nuntwist.model.access.tokens.verifier import MAX_TOKEN
from nuntwist.testing import PASSWORD, USER
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.providers import (
    DISCOVERY,
    ISSUER,
    JWKS,
    RULES,
    Scene,
    Web,
    jwk,
    token,
)
from tests.support.memory_nodes.rules import QA
from tests.support.memory_nodes.signed_tokens import signed
from tests.support.memory_sets.forwarding_set import formed

PATTERN, KEYS = "https://ms.example/{tenantid}/v2.0", "https://ms.example/keys"
TENANTS = f'issuer = "{PATTERN}"\njwks_uri = "{KEYS}"\n'


def provider(settings: str, name: str = "p") -> str:
    return f'\n[auth.providers.{name}]\naudience = ["qa", "app"]\n{settings}\n'


def with_tenants(tenants: str, more: str = "") -> Scene:
    site = Scene(RULES + provider(f"{TENANTS}tenants = {tenants}") + more)
    keys = [jwk("a", issuer=PATTERN), jwk("b", issuer=PATTERN.format(tenantid="two"))]
    site.web.documents[KEYS] = {"keys": keys}
    return site


def of_tenant(tenant: str, key: str = "a", **more: Any) -> str:
    return token(key, iss=PATTERN.format(tenantid=tenant), **more)


def reasons(site: Scene) -> list[str]:
    return [one["reason"] for one in site.admin.call("refusals")["refusals"]]


def test_all_listed_issuers_and_audiences_map_to_the_same_user() -> None:
    site = Scene(QA + provider(f'issuer = ["acme.example", "{ISSUER}"]'))
    for issuer, audience in ((ISSUER, "qa"), ("acme.example", "app")):
        assert site.login(token(iss=issuer, aud=audience))["user"] == "p:ann"
    assert site.web.asked == [DISCOVERY, JWKS]
    assert kind(site.login(token(iss="https://acme.example"))) == "unauthorized"
    assert "than qa or app" in site.login(token(aud="q"))["message"]


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ('issuer = ["https://a/one", "https://a/two"]', "issuer: the entries may differ only"),
        ('issuer = ["https://a", "http://a"]', "issuer: the entries may differ only"),
        ("issuer = []", "issuer: this must be a URL"),
        ('issuer = "a.example"', "issuer: this must be a URL"),
        ('issuer = "http://keycloak:8080"', "issuer: .* set allow_http = true"),
        ('issuer = "https://a"\njwks_uri = "http://a"', "jwks_uri: .* set allow_http = true"),
        ('issuer = "ftp://a"\nallow_http = true', "issuer: this must be a URL"),
        ('issuer = "http://a"\nallow_http = "no"', "allow_http: this must be true or false"),
        (TENANTS, "tenants: an issuer with {tenantid} needs a list"),
        (TENANTS + "tenants = []", "tenants: this must be a list"),
        (TENANTS + 'tenants = ["a", "*"]', "tenants: this must be a list"),
        (TENANTS + 'tenants = ["a:b"]', "tenants: this must be a list"),
        (f'issuer = "{PATTERN}"\ntenants = "*"', "jwks_uri: with tenants"),
        (f'issuer = "{PATTERN}"\njwks_uri = "{PATTERN}"\ntenants = "*"', "jwks_uri: with tenants"),
        ('issuer = "https://a"\ntenants = "*"', "issuer: with tenants"),
        ('issuer = ["https://a", "a"]' + provider('issuer = ["https://a/", "a"]', "q"), "same"),
    ],
)
def test_unsafe_providers_are_refused(settings: str, said: str) -> None:
    with pytest.raises(CommandError, match=said):
        parse(provider(settings))


def test_a_provider_needs_an_audience() -> None:
    with pytest.raises(CommandError, match="audience: this list must not be empty"):
        parse(f'[auth.providers.p]\nissuer = "{ISSUER}"\naudience = []')


def test_stored_rules_with_a_pattern_and_no_tenants_stay_readable() -> None:
    assert not parse(provider(TENANTS), is_stored=True).providers[0].tenants


def test_only_listed_tenants_sign_in_and_their_ids_differ() -> None:
    site = with_tenants('["one", "two"]')
    assert kind(site.login(of_tenant("three"))) == "unauthorized"
    assert site.web.asked == []
    assert [site.login(of_tenant(one))["user"] for one in ("one", "two")] == [
        "p:one:ann",
        "p:two:ann",
    ]
    assert site.login(of_tenant("two", "b"))["user"] == "p:two:ann"
    assert kind(site.login(of_tenant("one", tid="two"))) == "unauthorized"


def test_a_wildcard_tenant_must_be_one_word_and_cannot_change_the_keys_url() -> None:
    exact = provider(TENANTS.format(tenantid="old"), "q")
    site = with_tenants('"*"', exact)
    assert site.login(of_tenant("new"))["user"] == "p:new:ann"
    for tenant in ("", "a:b", "a/b", "..", "*", "{tenantid}", "a\n", "x" * 65):
        assert kind(site.login(of_tenant(tenant))) == "unauthorized"
        assert site.login(of_tenant("old"))["user"] == "q:ann"
        site.advance(PAUSE_SECONDS)
    assert set(site.web.asked) == {KEYS}


def test_only_scopes_are_split_into_words() -> None:
    def roles(claim: str, value: str) -> Any:
        role = f'roles.moderator = {{ claim = "{claim}", has = "write" }}'
        site = Scene(QA + provider(f'issuer = "{ISSUER}"\n{role}'))
        claims: dict[str, Any] = {claim: value}
        return site.login(token(**claims))["roles"]

    assert roles("scp", "read write") == roles("scope", "write") == ["moderator"]
    assert roles("scp", "read overwrite") == roles("team", "read write") == []


def test_discovery_over_http_needs_the_setting() -> None:
    issuer = "http://keycloak:8080/realms/r"
    site = Scene(QA + provider(f'issuer = "{issuer}"\nallow_http = true'))
    site.web.publish(issuer, jwk("a"))
    assert site.login(token(iss=issuer))["user"] == "p:ann"


@pytest.mark.parametrize(
    ("source", "target", "is_allowed"),
    [
        ("http://keycloak:8080/a", "http://keycloak:8080/b", True),
        ("http://keycloak:8080/a", "https://other/b", True),
        ("http://localhost:1/a", "http://127.0.0.1:2/b", True),
        ("http://keycloak:8080/a", "http://keycloak:9000/b", False),
        ("http://keycloak:8080/a", "http://127.0.0.1/b", False),
        ("http://localhost/a", "http://other/b", False),
        ("https://keycloak/a", "http://keycloak/b", False),
        ("https://keycloak/a", "http://[/b", False),
    ],
)
def test_a_plain_http_url_is_followed_only_on_the_same_host_or_loopback(
    source: str, target: str, is_allowed: bool
) -> None:
    assert may_follow(source, target) is is_allowed


def test_a_token_with_many_groups_works_also_over_http() -> None:
    site, text = Scene(), token(groups=["0" * 36] * 200)
    assert len(text) > 10_000
    assert site.login(text)["user"] == "acme:ann"
    bearer = b"Authorization: Bearer " + text.encode()
    assert (
        b" 200 "
        in site.node.request(b"PUT", '{"text":"a"}', b"/v1/db/d/keys/questions/1", bearer)[0]
    )


ENCRYPTED = jwt.utils.base64url_encode(b'{"alg":"dir","enc":"A256GCM"}').decode() + "..iv.text.tag0"
CAUSES = {
    f'issuer "https://acme.example" (the nearest is "{ISSUER}")': token(iss="https://acme.example"),
    'issuer "a\\nb\\ud800"': token(iss="a\nb\ud800"),
    'the algorithm "HS256", but the provider acme': signed(iss=ISSUER),
    "is encrypted": ENCRYPTED,
    "may be opaque": "ya29.a0AfH6SMB",
    "not a well-formed JWT": "ey.a.broken",
    'signature does not match the key "a"': token("o", kid="a"),
    'publishes no usable key "o"': token("o"),
    "not for the algorithm EdDSA": token("ed", "EdDSA", kid="a"),
    f"bytes, and the limit is {MAX_TOKEN}": token(groups="x" * MAX_TOKEN),
    "the tenant three is not in the tenants": of_tenant("three"),
    "belongs to another issuer": of_tenant("one", "b"),
    "matches no signing key of the database": signed("x" * 32),
}


@pytest.mark.parametrize("cause", CAUSES)
def test_only_the_admin_and_the_log_learn_the_cause(cause: str) -> None:
    site, text = with_tenants('["one", "two"]'), CAUSES[cause]
    with capturedLogs() as events:
        response = site.login(text)
    assert (kind(response), response["message"]) == ("unauthorized", "Invalid token")
    assert cause not in json.dumps(response)
    (reason,), log = reasons(site), "\n".join(map(formatEvent, events))
    assert cause in reason
    assert cause in log
    assert text.rpartition(".")[2] not in reason + log


def test_the_admin_sees_refusals_caused_by_use_db_and_by_failed_key_fetches() -> None:
    site = Scene()
    site.web.documents.clear()
    assert "use-db does" not in site.node.tcp().ask(f"use-db d jwt {token()}")
    assert "it is down" not in json.dumps(site.login(token()))
    down, classic = reasons(site)
    assert "acme failed: it is down" in down
    assert "use-db does not accept" in classic


def test_a_wrong_audience_is_logged_once() -> None:
    site = Scene()
    with capturedLogs() as events:
        for _ in range(3):
            site.login(token(aud="another"))
    assert sum("an audience other than qa" in formatEvent(event) for event in events) == 1


def test_the_log_has_a_limited_number_of_causes_in_a_minute() -> None:
    log = CauseLog()
    with capturedLogs() as events:
        for number in range(2 * MAX_LOGGED):
            log.tell(b"d", "peer", str(number), 0.0)
        log.tell(b"d", "peer", "0", LOG_SECONDS)
    assert len(events) == MAX_LOGGED + 1
    assert "further causes" in formatEvent(events[-2])


def test_a_secondary_forwards_the_tenant_and_lists_its_own_causes() -> None:
    nodes, web = formed(), Web()
    nodes.fetch, web.documents[KEYS] = web.fetch, {"keys": [jwk("a")]}
    admin = nodes.nodes[1].page("d", PASSWORD, user=USER)
    admin.call("set_rules", text=QA + provider(TENANTS + 'tenants = "one"'))
    nodes.run(0.5)
    secondary = nodes.nodes[2]
    secondary.page("d", of_tenant("one")).call("set", key="questions/1", value={"text": "a"})
    nodes.run(0.5)
    assert admin.call("get", key="questions/1")["value"]["author"] == "p:one:ann"
    secondary.page().call("login", database="d", token=of_tenant("two"))
    (refusal,) = secondary.page("d", PASSWORD, user=USER).call("refusals")["refusals"]
    assert "the tenant two" in refusal["reason"]


GUESTS = (
    provider(f'issuer = "{ISSUER}"\nguest = {{ claim = ["firebase", "via"], has = "anonymous" }}')
    + '[keys.private]\nread = "signed-in"\n[keys.public]\nwrite = "anyone"\n'
)
GUEST: dict[str, Any] = {"firebase": {"via": "anonymous"}}


def test_a_user_is_signed_in_only_while_its_token_lacks_the_guest_claim() -> None:
    site = Scene(GUESTS)
    page = site.node.page()
    assert page.call("login", database="d", token=token(**GUEST))["user"] == "p:ann"
    assert "version" in page.call("set", key="public", value=1)
    assert kind(page.call("get", key="private")) == "forbidden"
    page.call("login", database="d", token=token(firebase={"via": "google.com"}))
    assert "position" in page.call("watch", patterns=["private"])
    page.call("login", database="d", token=token(**GUEST))
    assert site.node.core.pipeline.subscriptions.count == 0


@pytest.mark.parametrize(("user", "is_allowed"), [("p:ann", False), ("pp:ann", True)])
def test_check_access_recognises_the_guests_of_a_provider(user: str, is_allowed: bool) -> None:
    admin = Scene(GUESTS).admin
    verdict = admin.call("check_access", user=user, action="read", key="private", claims=GUEST)
    assert verdict["allowed"] is is_allowed


@pytest.mark.parametrize("guest", ["true", "{}", '{ claim = "g", has = true, hass = 1 }'])
def test_a_malformed_guest_setting_is_refused(guest: str) -> None:
    with pytest.raises(CommandError, match="guest"):
        parse(provider(f'issuer = "{ISSUER}"\nguest = {guest}'))
