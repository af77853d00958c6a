"""Rules with ``[auth.accounts]`` accept the tokens of the node's accounts server, and no others."""

from typing import Any

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.errors import CommandError
from nuntwist.model.access.rules import parser
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.providers import Scene, jwk, token

SERVER = "http://127.0.0.1:3020/accounts"
RULES = """
[auth]
claims = ["email"]
[auth.accounts]
name = "Notes"
stylesheet = "/accounts.css"
roles.admin = { claim = "email", has = "ann@example.com" }
[keys.private]
read = "signed-in"
[keys.settings]
read = "role admin"
[keys.address]
write = "anyone"
require = "new == claims.email"
"""


def scene_with_server() -> Scene:
    scene = Scene(RULES)
    scene.web.publish(SERVER, jwk("ed"))
    return scene


def account_token(key: str = "ed", **claims: Any) -> str:
    defaults = {"iss": "https://app.example.com/accounts", "aud": "d", "guest": False}
    return token(key, "EdDSA" if key == "ed" else "ES256", **defaults | claims)


def test_any_origin_is_accepted_and_the_key_is_fetched_only_from_the_configured_server() -> None:
    scene = scene_with_server()
    for origin in ("https://app.example.com", "http://127.0.0.1:3013"):
        assert scene.login(account_token(iss=f"{origin}/accounts"))["user"] == "account:ann"
    assert scene.web.asked == [f"{SERVER}/keys"]


@pytest.mark.parametrize(
    "claims", [{"aud": "other"}, {"aud": None}, {"iss": "https://app.example.com"}, {"key": "a"}]
)
def test_a_token_for_another_database_or_with_another_key_is_refused(claims: Any) -> None:
    assert kind(scene_with_server().login(account_token(**claims))) == "unauthorized"


def test_the_rules_distinguish_guests_accounts_and_email_addresses() -> None:
    scene = scene_with_server()
    guest, ann, ben = (scene.node.page() for _ in range(3))
    guest.call("login", database="d", token=account_token(sub="g", guest=True))
    ann.call("login", database="d", token=account_token(email="ann@example.com"))
    ben.call("login", database="d", token=account_token(sub="b", email="ben@example.com"))
    assert kind(guest.call("get", key="private")) == "forbidden"
    assert kind(ben.call("get", key="settings")) == "forbidden"
    assert kind(ben.call("set", key="address", value="ann@example.com")) == "forbidden"
    assert "code" not in ann.call("set", key="address", value="ann@example.com")
    assert "code" not in ben.call("get", key="private")
    assert "code" not in ann.call("get", key="settings")


@pytest.mark.parametrize(
    ("flag", "is_trusted"),
    [(True, True), ("true", True), (False, False), ("false", False), (0, False), ([], False)],
)
def test_an_unverified_address_reaches_no_role_or_requirement(flag: Any, is_trusted: bool) -> None:
    page = scene_with_server().node.page()
    email = "ann@example.com"
    page.call("login", database="d", token=account_token(email=email, email_verified=flag))
    assert "code" not in page.call("get", key="private")
    assert ("code" not in page.call("get", key="settings")) == is_trusted
    assert ("code" not in page.call("set", key="address", value=email)) == is_trusted


def test_a_declared_role_is_kept_although_no_condition_names_it() -> None:
    """Functions and routes can test such a role. Here a requirement counts it instead."""
    rules = RULES.replace("role admin", "anyone").replace("claims.email", "len(roles)")
    scene = Scene(rules)
    scene.web.publish(SERVER, jwk("ed"))
    page = scene.node.page()
    page.call("login", database="d", token=account_token(email="ann@example.com"))
    assert "code" not in page.call("set", key="address", value=1)


def test_the_log_names_the_setting_when_the_server_is_down() -> None:
    scene = Scene(RULES)
    with capturedLogs() as events:
        assert kind(scene.login(account_token())) == "unavailable"
    assert any("NUN_ACCOUNTS_URL" in formatEvent(event) for event in events)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[auth]\naccounts = true", "must be a table"),
        ('[auth.accounts]\nroles.a = { claim = "email", has = "Ann@a.test" }', "in lower case"),
        ('[auth.accounts]\nroles.a = { claim = "mail", has = "ann@a.test" }', "no such claim"),
        ('[auth.accounts]\ntitle = "a"', "no such setting"),
        ('[auth.accounts]\nname = "a\\nb"', "one line"),
        ('[auth.accounts]\nstylesheet = "//evil.test/a.css"', "must be a path"),
        ('[auth.accounts]\nstylesheet = "a.css"', "must be a path"),
        (
            '[auth.accounts]\n[auth.providers.account]\nissuer = "https://a.test"\naudience = "a"',
            "this replaces",
        ),
    ],
)
def test_invalid_settings_are_refused(text: str, message: str) -> None:
    with pytest.raises(CommandError, match=message):
        parser.parse(text)


def test_only_a_current_token_of_the_server_proves_a_renewal() -> None:
    scene = scene_with_server()
    keys = scene.node.core.provider_keys
    valid = account_token()
    assert not keys.is_accounts_token(valid.encode())
    scene.login(valid)
    assert keys.is_accounts_token(valid.encode())
    for text in (account_token(exp=1), account_token(exp="x"), account_token("a"), "ä.."):
        assert not keys.is_accounts_token(text.encode())


def test_the_token_of_a_copy_under_another_origin_is_refused() -> None:
    scene = Scene(RULES)
    scene.web.publish(SERVER, jwk("ed", issuer="https://app.example.com/accounts"))
    copied = account_token(iss="https://staging.example.com/accounts")
    with capturedLogs() as events:
        assert kind(scene.login(copied)) == "unauthorized"
    assert any("belongs to another issuer" in formatEvent(event) for event in events)
    assert scene.login(account_token())["user"] == "account:ann"
    assert "code" in scene.login(copied)
    keys = scene.node.core.provider_keys
    assert keys.is_accounts_token(account_token().encode())
    assert not keys.is_accounts_token(copied.encode())


def test_after_a_change_of_the_origin_the_node_learns_the_new_issuer() -> None:
    scene = Scene(RULES)
    scene.web.publish(SERVER, jwk("ed", issuer="https://app.example.com/accounts"))
    scene.login(account_token())
    scene.web.publish(SERVER, jwk("ed", issuer="https://new.example.com/accounts"))
    moved = account_token(iss="https://new.example.com/accounts")
    assert kind(scene.login(moved)) == "unavailable"
    scene.advance(60)
    assert scene.login(moved)["user"] == "account:ann"
