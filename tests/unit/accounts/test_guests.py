"""A guest's cookie outlives a server that has another secret, as before a restore."""

from typing import Any

import pytest
from django.conf import settings
from django.test import override_settings

from tests.support.accounts_server import Browser, Server
from tests.support.accounts_server import server as server  # a fixture

pytestmark = pytest.mark.usefixtures("server")


def user_under(secret: str, browser: Browser) -> Any:
    with override_settings(SECRET_KEY=secret):
        return browser.grant()["user"]


def test_a_guest_is_another_user_until_the_secret_is_back() -> None:
    browser = Browser("10.0.0.1")
    original = browser.grant()["user"]
    interim = user_under("empty", browser)
    assert interim != original
    for _ in range(2):
        assert user_under("empty", browser) == interim
        assert browser.grant()["user"] == original


def test_the_first_guest_outlives_many_secrets_and_becomes_the_account(server: Server) -> None:
    browser = Browser("10.0.0.1")
    original = browser.grant()["user"]
    users = [user_under(f"empty {number}", browser) for number in range(10)]
    assert user_under("empty 8", browser) == users[8]
    kept = browser.cookies[settings.UNVERIFIED_COOKIE_NAME].value.split("|")
    assert len(kept) == server.module("guests").MAX_UNVERIFIED
    assert browser.sign_in("ann@a.test")["user"] == original


def test_a_sign_out_leaves_no_guest_for_the_next_person() -> None:
    browser = Browser("10.0.0.1")
    earlier = user_under("earlier", browser)
    browser.grant()
    browser.sign_in("ann@a.test")
    browser.post("/accounts/logout/")
    assert user_under("earlier", browser) != earlier


def test_an_expired_guest_does_not_come_back(server: Server) -> None:
    browser = Browser("10.0.0.1")
    original = browser.grant()["user"]
    user_under("empty", browser)
    server.advance(hours=91 * 24)
    assert browser.grant()["user"] != original


def test_the_cookie_of_an_unknown_session_stays() -> None:
    browser = Browser("10.0.0.1")
    browser.cookies[settings.SESSION_COOKIE_NAME] = "a" * 32
    assert browser.grant()["guest"]
    assert browser.cookies[settings.SESSION_COOKIE_NAME].value == "a" * 32


def test_only_a_change_of_the_user_replaces_the_cookie_that_scripts_read() -> None:
    browser = Browser("10.0.0.1")
    assert browser.grant()["marks_changes"]
    assert settings.CHANGE_COOKIE_NAME not in browser.cookies
    browser.sign_in("ann@a.test")
    cookie = browser.cookies[settings.CHANGE_COOKIE_NAME]
    assert (cookie["httponly"], cookie["path"], cookie["secure"]) == ("", "/", True)
    signed_in = cookie.value
    browser.grant()
    browser.get("/accounts/sessions/")
    assert browser.cookies[settings.CHANGE_COOKIE_NAME].value == signed_in
    browser.post("/accounts/logout/")
    assert browser.cookies[settings.CHANGE_COOKIE_NAME].value not in ("", signed_in)


def test_the_sign_out_form_says_what_other_tabs_lose() -> None:
    browser = Browser("10.0.0.1")
    browser.sign_in("ann@a.test")
    form = browser.get("/accounts/logout/?next=/rooms").text
    assert "not saved yet are lost, also in other tabs" in form
    assert 'name="next" value="/rooms"' in form
