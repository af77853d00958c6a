"""Passwords: who may set one, what that ends, and the limits on guesses and on hashing."""

import re
from contextlib import ExitStack
from typing import Any
from unittest import mock

import pytest
from django.contrib.auth import hashers
from django.core.exceptions import ValidationError

from nuntwist.accounts import limits
from nuntwist.accounts.config import MAX_QUEUED, WORKING_THREADS
from tests.support.accounts_server import LOGIN, Browser, Server, last_code
from tests.support.accounts_server import server as server  # a fixture

ANN = "ann@a.test"
RIGHT = "purple walrus tango"
OTHER = "green heron polka"
COMPOSED = "cr\u00e8me br\u00fbl\u00e9e"
DECOMPOSED = "cre\u0300me bru\u0302le\u0301e"
MIXED = "cr\u00e8me bru\u0302le\u0301e"
CHOOSE = "/accounts/password/"
SIGN_IN = "/accounts/login/password/"


@pytest.fixture(autouse=True)
def ann(server: Server, monkeypatch: pytest.MonkeyPatch) -> Browser:
    """Turn passwords on, and return a browser that has just signed up with one."""
    server.configure(passwords=True)
    monkeypatch.setattr(hashers.get_hasher(), "iterations", 1)
    browser = Browser("10.0.0.1")
    browser.sign_in(ANN)
    assert choose(browser, RIGHT)["Location"] == "/notes"
    return browser


def choose(browser: Browser, password: str) -> Any:
    return browser.post(CHOOSE, {"password1": password, "password2": password, "next": "/notes"})


def attempt(password: str, email: str = ANN, client: int = 2) -> Any:
    return Browser(f"10.0.0.{client}").post(SIGN_IN, {"login": email, "password": password})


def test_a_password_works_only_while_the_option_is_on(server: Server, ann: Browser) -> None:
    assert attempt(RIGHT, "Ann@A.test").client.grant()["user"] == ann.grant()["user"]
    assert attempt("").status_code == 200
    assert SIGN_IN in Browser("10.0.0.2").get(LOGIN).text
    server.configure(passwords=False)
    assert attempt(RIGHT).status_code == choose(ann, OTHER).status_code == 404
    assert SIGN_IN not in Browser("10.0.0.2").get(LOGIN).text


def test_a_token_says_whether_passwords_are_on(server: Server, ann: Browser) -> None:
    assert ann.grant()["passwords"] is True
    server.configure(passwords=False)
    assert ann.grant()["passwords"] is False


def test_setting_a_password_needs_a_recent_code(server: Server, ann: Browser) -> None:
    server.advance(minutes=10.1)
    unconfirmed = Browser("10.0.0.3")
    unconfirmed.ask(ANN)
    for browser in (ann, unconfirmed, attempt(RIGHT).client):
        assert "Confirm your address" in choose(browser, OTHER).text
    assert attempt(OTHER).status_code == 200
    ann.post(f"{CHOOSE}send/")
    ann.post(f"{CHOOSE}code/", {"code": "wrong"})
    assert choose(ann, OTHER).status_code == 200
    ann.post(f"{CHOOSE}code/", {"code": last_code()})
    assert choose(ann, OTHER).status_code == attempt(OTHER).status_code == 302


def test_the_codes_of_a_signed_in_user_are_limited(ann: Browser) -> None:
    assert [ann.post(f"{CHOOSE}send/").status_code for _ in range(5)] == [302] * 4 + [429]


def test_a_new_password_ends_the_other_sessions(server: Server, ann: Browser) -> None:
    other = attempt(RIGHT).client
    choose(ann, OTHER)
    assert other.grant()["guest"]
    assert ann.grant()["email"] == ANN
    assert attempt(RIGHT).status_code == 200
    assert server.rows("usersessions.UserSession").filter(session_key=ann.session.session_key)


@pytest.mark.parametrize("weak", ["x7!kq", "password1", "8302957164", ANN, "e\u0301" * 7])
def test_a_weak_password_is_refused(ann: Browser, weak: str) -> None:
    assert 'class="errorlist"' in choose(ann, weak).text


@pytest.mark.parametrize("by_operator", [False, True])
def test_a_password_matches_in_every_unicode_form(
    server: Server, ann: Browser, by_operator: bool
) -> None:
    if by_operator:
        server.module("passwords").set_as_operator(ANN, lambda: MIXED, create=False)
    else:
        ann.post(CHOOSE, {"password1": MIXED, "password2": DECOMPOSED})
    assert {attempt(typed).status_code for typed in (COMPOSED, DECOMPOSED, MIXED)} == {302}
    assert attempt("creme brulee").status_code == 200


@pytest.mark.parametrize(
    ("stored", "typed"), [(MIXED, MIXED), (DECOMPOSED, DECOMPOSED), (DECOMPOSED, COMPOSED)]
)
def test_a_password_of_an_earlier_release_matches(server: Server, stored: str, typed: str) -> None:
    old_hash = hashers.make_password(stored)
    server.rows("auth.User").update(password=old_hash)
    assert attempt(typed).client.grant()["email"] == ANN
    # Another hash would end the sessions.
    assert server.rows("auth.User").get().password == old_hash


@pytest.mark.parametrize(("guess", "hashes"), [(OTHER, 10), (COMPOSED, 20), (MIXED, 30)])
def test_guesses_do_not_reveal_who_has_an_account(guess: str, hashes: int) -> None:
    Browser("10.0.0.3").sign_in("no-password@a.test")
    outcomes = set()
    for email in (ANN, "no-password@a.test", "nobody@a.test"):
        with mock.patch.object(hashers, "pbkdf2", wraps=hashers.pbkdf2) as hashing:
            responses = [attempt(guess, email) for _ in range(11)]
        assert hashing.call_count == hashes
        assert responses[-1].status_code == 429
        outcomes.add(tuple(re.sub('value=".*?"', "", each.text) for each in responses))
    assert len(outcomes) == 1
    assert attempt(RIGHT, client=3).status_code == 302


def test_the_owner_signs_in_by_code_when_many_clients_have_guessed() -> None:
    for client in range(10, 50):
        assert attempt(OTHER, client=client).status_code == 200
    assert attempt(RIGHT).status_code == 429
    assert Browser("10.0.0.2").sign_in(ANN)["email"] == ANN


@pytest.mark.parametrize("by_operator", [False, True])
def test_a_new_password_is_not_blocked_by_guesses_at_the_old_one(
    server: Server, ann: Browser, by_operator: bool
) -> None:
    for client in [2, 3, 4, 5] * 10:
        attempt("wrong", client=client)
    assert attempt(RIGHT).status_code == 429
    if by_operator:
        server.module("passwords").set_as_operator(ANN, lambda: OTHER, create=False)
    else:
        choose(ann, OTHER)
    assert attempt(OTHER).status_code == 302


@pytest.mark.parametrize("name", ["ann", "nobody"])
def test_a_stranger_can_neither_reset_nor_compare_the_counts_of_guesses(name: str) -> None:
    for _ in range(10):
        attempt(OTHER, f"{name}@a.test")
    Browser("10.0.0.2").ask(f"{name}@a.test")
    assert attempt(OTHER, f"{name.upper()}@a.test").status_code == 429
    assert attempt(OTHER, f"{name}+tag@a.test").status_code == 200


def test_one_ipv6_customer_blocks_neither_a_password_nor_its_neighbours() -> None:
    def guess(network: int, email: str) -> Any:
        browser = Browser(f"2001:db8:0:{network:x}00::1")
        return browser.post(SIGN_IN, {"login": email, "password": OTHER}).status_code

    assert [guess(network, ANN) for network in range(40)] == [200] * 10 + [429] * 30
    assert attempt(RIGHT).status_code == 302
    assert {guess(network, f"{network}@a.test") for network in range(120)} == {200}


def test_one_ipv6_household_cannot_use_up_the_codes_of_the_site() -> None:
    def ask(network: int) -> Any:
        return Browser(f"2001:db8:0:{network:x}::1").post(LOGIN, {"email": f"{network}@a.test"})

    assert [ask(network).status_code for network in range(101)] == [302] * 100 + [429]
    assert ask(0x100).status_code == 302


def test_one_client_cannot_try_a_password_on_many_addresses() -> None:
    statuses = [attempt(OTHER, f"{number}@a.test").status_code for number in range(101)]
    assert statuses == [200] * 100 + [429]


def test_right_passwords_are_no_guesses() -> None:
    assert {attempt(RIGHT).status_code for _ in range(12)} == {302}


def test_only_passwords_wait_for_hashing(server: Server, ann: Browser) -> None:
    server.monkeypatch.setattr(limits, "QUEUE_SECONDS", 0)
    with server.module("guards").WAITING["the hashing of passwords"].hold("another client"):
        assert attempt(RIGHT).status_code == choose(ann, OTHER).status_code == 503
        assert Browser("10.0.0.2").sign_in(ANN)["email"] == ANN


def test_an_operator_sets_passwords_and_creates_accounts(server: Server, ann: Browser) -> None:
    set_password = server.module("passwords").set_as_operator
    user = ann.grant()["user"]
    with pytest.raises(ValidationError, match="too common"):
        set_password(ANN, lambda: "password", create=False)
    set_password("Ann@a.test", lambda: OTHER, create=False)
    assert ann.grant()["guest"]
    assert attempt(OTHER).client.grant()["user"] == user
    Browser("10.0.0.3").ask("demo@a.test")
    with pytest.raises(ValidationError, match="--create"):
        set_password("demo@a.test", lambda: OTHER, create=False)
    set_password("demo@a.test", lambda: OTHER, create=True)
    server.advance(hours=1)
    server.module("sessions").delete_expired()
    assert attempt(OTHER, "demo@a.test").client.grant()["email"] == "demo@a.test"


def test_waiting_passwords_leave_the_queue_of_codes_free(server: Server) -> None:
    waiting = server.module("guards").WAITING
    hashing = waiting["the hashing of passwords"]
    mail = waiting["the mail server"]
    queued = []

    def wait(_seconds: float) -> None:
        """Let the next request arrive while this one waits: first passwords, and then a code."""
        queued.append(len(queued))
        if len(queued) <= MAX_QUEUED:
            service = hashing if len(queued) < MAX_QUEUED else mail
            held.enter_context(service.hold(f"client {len(queued)}"))

    with ExitStack() as held, mock.patch.object(limits, "threading") as threading:
        threading.Event = lambda: mock.Mock(wait=wait, is_set=lambda: False)
        for number in range(WORKING_THREADS // 4):
            assert held.enter_context(mail.hold(f"sender {number}"))
        assert held.enter_context(hashing.hold("first"))
        held.enter_context(hashing.hold("second"))
    assert len(queued) == MAX_QUEUED + 1


@pytest.mark.parametrize("target", ["//evil.test", "https://evil.test", "/\\evil.test", "http://["])
def test_no_form_redirects_to_another_site(ann: Browser, target: str) -> None:
    fields = {"login": ANN, "next": target}
    fields |= dict.fromkeys(("password", "password1", "password2"), RIGHT)
    assert Browser("10.0.0.2").post(SIGN_IN, fields)["Location"] == "/"
    assert ann.post(CHOOSE, fields)["Location"] == "/"
    ann.post(f"{CHOOSE}send/", fields)
    assert ann.post(f"{CHOOSE}code/", fields | {"code": last_code()})["Location"] == "/"


def test_a_stolen_password_gives_three_attempts_at_one_code() -> None:
    thief = attempt(RIGHT).client
    thief.post(f"{CHOOSE}send/")
    code = last_code()
    for fields in ({"action": "resend"}, {"code": ""}, {"code": "-"}, {"code": code}):
        thief.post(f"{CHOOSE}code/", fields)
    assert last_code() == code
    assert "Confirm your address" in choose(thief, OTHER).text


@pytest.mark.parametrize("route", [SIGN_IN, CHOOSE, f"{CHOOSE}send/", f"{CHOOSE}code/"])
def test_every_form_needs_a_csrf_token(ann: Browser, route: str) -> None:
    assert Browser("10.0.0.2").get(route, follow=True).status_code == 200
    ann.handler.enforce_csrf_checks = True
    assert ann.post(route).status_code == 403
