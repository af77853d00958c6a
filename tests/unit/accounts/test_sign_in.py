"""Connecting GitHub or Google to an existing account, and disconnecting it."""

import html
import re
from typing import Any
from unittest import mock

import pytest
from allauth.account.signals import user_logged_in
from django.contrib.auth import hashers
from django.core import mail

from nuntwist.accounts.sign_up import SignUpPolicy
from tests.support.accounts_server import GITHUB, Browser, Server, github_address, last_code
from tests.support.accounts_server import server as server  # a fixture

KIM = "kim@a.test"
CONNECT = "/accounts/github/connect/"
SESSIONS = "/accounts/sessions/"
PASSWORD = "purple walrus tango"
PRIMARY = [github_address("Kim@A.test")]
SECONDARY = [github_address("home@b.test"), github_address(KIM, primary=False)]


@pytest.fixture(autouse=True)
def kim(server: Server, monkeypatch: pytest.MonkeyPatch) -> Browser:
    """A browser that has just signed up with a code."""
    monkeypatch.setattr(hashers.get_hasher(), "iterations", 1)
    browser = Browser("10.0.0.1")
    browser.sign_in(KIM)
    return browser


def submit(page: Any, *, follow: bool = True, **entered: str) -> Any:
    """Post the first form of a page, with the values that it contains."""
    action, form = re.findall(r'(?s)<form method="post" action="(.*?)">(.*?)</form>', page.text)[0]
    inputs = re.findall(r'name="(\w+)" value="(.*?)"', form)
    fields = {name: html.unescape(value) for name, value in inputs}
    return page.client.post(action, fields | entered, follow=follow)


def with_github(emails: list[Any]) -> Any:
    browser = Browser("10.0.0.2")
    return browser.return_from_github(browser.post(GITHUB, {"next": "/notes?a=1&b=2"}), emails)


def connect_elsewhere() -> Browser:
    """Return another browser that has entered a code of Kim, and has connected GitHub."""
    browser = Browser("10.0.0.3")
    browser.sign_in(KIM)
    browser.return_from_github(browser.post(CONNECT), PRIMARY)
    return browser


def disconnect_path(browser: Browser) -> Any:
    return re.findall(r'action="(/accounts/disconnect/.*?)"', browser.get(SESSIONS).text)[0]


def connected(server: Server) -> list[str]:
    return list(server.rows("socialaccount.SocialAccount").values_list("user__email", flat=True))


@pytest.mark.parametrize("setting", ["open", "closed", "other.test"])
@pytest.mark.parametrize("emails", [PRIMARY, SECONDARY])
def test_the_refusal_leads_to_a_working_sign_in(
    server: Server, kim: Browser, setting: str, emails: list[Any]
) -> None:
    server.configure(sign_up=SignUpPolicy.parse(setting))
    refusal = with_github(emails)
    browser = refusal.client
    assert refusal.status_code == 403
    assert browser.grant()["guest"]
    offer = submit(submit(refusal), code=last_code())
    assert connected(server) == []
    response = browser.return_from_github(submit(offer, follow=False), emails)
    assert response["Location"] == "/notes?a=1&b=2"
    grant = with_github(emails).client.grant()
    assert (grant["user"], grant["email"], grant["name"]) == (kim.grant()["user"], KIM, "u")
    assert server.rows("account.EmailAddress").count() == 1


def test_an_older_session_needs_a_new_code(server: Server, kim: Browser) -> None:
    server.advance(minutes=10.1)
    offer = submit(submit(kim.post(CONNECT)), code=last_code())
    kim.return_from_github(submit(offer, follow=False), PRIMARY)
    assert connected(server) == [KIM]


@pytest.mark.parametrize("is_signed_in", [False, True])
@pytest.mark.parametrize(("minutes", "attempts"), [(16, 1), (0, 3)])
def test_the_way_continues_after_a_code_has_failed(
    server: Server, kim: Browser, is_signed_in: bool, minutes: int, attempts: int
) -> None:
    server.advance(hours=1)
    page = submit(kim.get(CONNECT) if is_signed_in else with_github(PRIMARY))
    server.advance(minutes=minutes)
    for _ in range(attempts):
        page = submit(page, code="WRONG")
    assert "<h1>Connect GitHub" in submit(submit(page), code=last_code()).text


def test_nothing_replaces_the_code(server: Server, kim: Browser) -> None:
    server.configure(passwords=True)
    server.module("passwords").set_as_operator(KIM, lambda: PASSWORD, create=False)
    connect_elsewhere()
    guest, waiting, sharer = (Browser("10.6.6.6") for _ in range(3))
    guest.grant()
    waiting.ask(KIM)
    sharer.sign_in("eve@a.test")
    sharer.post("/accounts/logout/")
    sharer.post("/accounts/login/password/", {"login": KIM, "password": PASSWORD})
    assert sharer.grant()["email"] == KIM
    switcher = Browser("10.6.6.6")
    switcher.sign_in("eve@a.test")
    switcher.return_from_github(switcher.post(GITHUB), PRIMARY)
    assert switcher.grant()["email"] == KIM
    for browser in (kim, guest, waiting, sharer, switcher):
        assert "Before you connect Google" in browser.post("/accounts/google/connect/").text
        assert browser.post(GITHUB, {"process": "connect"}).status_code == 400


def test_only_a_post_with_a_csrf_token_connects(server: Server, kim: Browser) -> None:
    assert kim.return_from_github(kim.post(GITHUB), PRIMARY).status_code == 403
    assert connected(server) == []
    kim.handler.enforce_csrf_checks = True
    assert kim.post(CONNECT).status_code == 403
    assert kim.head(CONNECT).status_code == 200
    assert submit(kim.get(CONNECT), follow=False).status_code == 302


@pytest.mark.parametrize(
    ("email", "is_verified", "status"),
    [
        ("KIM@a.test", True, 302),
        (KIM, False, 403),
        ("kim+2@a.test", True, 403),
        ("\N{KELVIN SIGN}im@a.test", True, 403),
        ("", True, 403),
    ],
)
def test_the_provider_must_have_verified_the_same_address(
    server: Server, kim: Browser, email: str, is_verified: bool, status: int
) -> None:
    emails = [github_address(email, primary=False, verified=is_verified), SECONDARY[0]]
    assert kim.return_from_github(kim.post(CONNECT), emails).status_code == status
    profile = {"id": "1", "email": email, "verified_email": is_verified}
    redirect = kim.post("/accounts/google/connect/")
    assert kim.return_from_provider(redirect, profile).status_code == status
    assert connected(server) == ([KIM, KIM] if status == 302 else [])


def test_an_unverified_address_reveals_no_account() -> None:
    assert "Verify your primary" in with_github([github_address(KIM, verified=False)]).text


def test_a_provider_is_never_moved(server: Server, kim: Browser) -> None:
    with_github(SECONDARY[:1])
    refusal = kim.return_from_github(kim.post(CONNECT), SECONDARY)
    assert "connected to another account" in refusal.text
    for _ in range(2):
        redirect = submit(refusal, follow=False)
        assert kim.return_from_github(redirect, PRIMARY, github_id=2).status_code == 302
    assert sorted(connected(server)) == ["home@b.test", KIM]


def test_a_state_works_once_and_briefly_in_its_own_session(server: Server, kim: Browser) -> None:
    other = Browser("10.0.0.2")
    other.sign_in(KIM)
    used, late, foreign = kim.post(CONNECT), kim.post(CONNECT), other.post(CONNECT)
    kim.return_from_github(used, SECONDARY[:1])
    kim.return_from_github(used, PRIMARY)
    kim.return_from_github(foreign, PRIMARY)
    server.advance(minutes=10.1)
    kim.return_from_github(late, PRIMARY)
    assert connected(server) == []


def test_a_state_does_not_pass_to_the_next_user(server: Server, kim: Browser) -> None:
    redirect = kim.post(CONNECT)
    kim.return_from_github(kim.post(GITHUB), SECONDARY[:1])
    kim.return_from_github(redirect, SECONDARY, github_id=2)
    assert connected(server) == ["home@b.test"]


@pytest.mark.parametrize("change", ["address", "password", "session"])
@pytest.mark.parametrize("is_during_callback", [False, True])
def test_a_revoked_session_connects_nothing(
    server: Server, kim: Browser, change: str, is_during_callback: bool
) -> None:
    def revoke() -> None:
        if change == "address":
            server.module("administration").change_address(KIM, "home@b.test")
        elif change == "password":
            server.module("passwords").set_as_operator(KIM, lambda: PASSWORD, create=False)
        else:
            server.rows("sessions.Session").delete()

    def revoke_and_read(profile: object) -> object:
        if is_during_callback:
            revoke()
        return profile

    redirect = kim.post(CONNECT)
    if not is_during_callback:
        revoke()
    with mock.patch.object(server.module("providers"), "storable", revoke_and_read):
        assert kim.return_from_github(redirect, SECONDARY).status_code in (401, 403)
    assert connected(server) == []
    assert kim.grant()["guest"]


@pytest.mark.parametrize("target", ["//evil.test", "javascript:evil()"])
def test_a_link_chooses_neither_the_site_nor_the_scope(kim: Browser, target: str) -> None:
    assert "evil" not in kim.get(CONNECT, {"next": target}).text
    redirect = kim.post(f"{CONNECT}?scope=evil&auth_params=evil%3D1", {"next": target})
    assert "evil" not in redirect["Location"]
    assert kim.return_from_github(redirect, PRIMARY)["Location"] == "/"


def test_a_concurrent_request_cannot_hide_a_new_session(server: Server, kim: Browser) -> None:
    def list_sessions(**_: object) -> None:
        for session in server.rows("usersessions.UserSession"):
            session.purge()

    intruder = Browser("10.6.6.6")
    user_logged_in.connect(list_sessions)
    try:
        intruder.sign_in(KIM)
    finally:
        user_logged_in.disconnect(list_sessions)
    kim.post(SESSIONS)
    assert intruder.grant()["guest"]


def test_a_disconnection_locks_the_intruder_out(server: Server, kim: Browser) -> None:
    intruders = [connect_elsewhere(), with_github(PRIMARY).client]
    kim.return_from_github(kim.post(CONNECT), PRIMARY, github_id=2)
    server.advance(hours=1)
    assert "GitHub (u)" in kim.get(SESSIONS).text
    offer = submit(submit(kim.post(disconnect_path(kim))), code=last_code())
    assert connected(server) == [KIM, KIM]
    submit(offer)
    assert connected(server) == [KIM]
    assert kim.grant()["email"] == KIM
    for intruder in (*intruders, with_github(PRIMARY).client):
        assert intruder.grant()["guest"]


def test_only_the_owner_of_the_mailbox_disconnects(server: Server, kim: Browser) -> None:
    connect_elsewhere()
    path = disconnect_path(kim)
    eve = Browser("10.6.6.6")
    eve.sign_in("eve@a.test")
    kim.handler.enforce_csrf_checks = True
    for browser in (eve, Browser("10.6.6.6"), with_github(PRIMARY).client, kim):
        browser.post(path)
    assert connected(server) == [KIM]


def test_a_sign_in_does_not_outlast_a_concurrent_disconnection(server: Server) -> None:
    def disconnect(*_: object) -> None:
        server.rows("socialaccount.SocialAccount").delete()

    connect_elsewhere()
    server.monkeypatch.setattr(
        server.module("sign_in").ProviderAdapter, "pre_social_login", disconnect
    )
    response = with_github(PRIMARY)
    assert response.status_code == 403
    assert response.client.grant()["guest"]


def test_a_new_password_points_to_the_providers_and_back(server: Server, kim: Browser) -> None:
    server.configure(passwords=True)
    connect_elsewhere()
    assert "has a password" not in kim.get(SESSIONS).text
    page = kim.get("/accounts/password/")
    assert disconnect_path(kim) in page.text
    submit(page, follow=False, password1=PASSWORD, password2=PASSWORD)
    assert "has a password" in kim.get(SESSIONS).text


def test_a_password_from_the_operator_disconnects_the_providers(server: Server) -> None:
    other = Browser("10.0.0.4")
    other.return_from_github(other.post(GITHUB), SECONDARY[:1], github_id=2)
    intruder = connect_elsewhere()
    labels = server.module("passwords").set_as_operator(KIM, lambda: PASSWORD, create=False)
    assert labels == ["GitHub (u)"]
    assert connected(server) == ["home@b.test"]
    assert intruder.grant()["guest"]


def test_each_connection_sends_one_notice_even_when_codes_are_used_up(kim: Browser) -> None:
    assert [kim.post("/accounts/password/send/").status_code for _ in range(5)][-1] == 429
    mail.outbox.clear()
    for github_id in (1, *range(1, 11)):
        assert kim.return_from_github(kim.post(CONNECT), PRIMARY, github_id).status_code == 302
    assert kim.return_from_github(kim.post(CONNECT), PRIMARY, 11).status_code == 429
    assert [message.to for message in mail.outbox] == [[KIM]] * 10
    assert "GitHub (u)" in mail.outbox[0].body
    assert f"https://app.test{SESSIONS}" in mail.outbox[0].body


def test_a_sign_up_sends_a_notice_but_a_sign_in_does_not() -> None:
    mail.outbox.clear()
    for _ in range(2):
        with_github(SECONDARY[:1])
    assert [message.to for message in mail.outbox] == [["home@b.test"]]


def test_the_notice_is_printed_without_a_mail_server(
    server: Server, capsys: pytest.CaptureFixture[str]
) -> None:
    server.configure(mail=None)
    with_github(SECONDARY[:1])
    assert capsys.readouterr().out == "GitHub (u) is now connected to the account home@b.test.\n"
