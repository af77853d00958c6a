"""An address with an international domain has one account, however it is spelt."""

import re

import pytest
from django.contrib.auth import hashers
from django.core import mail
from django.core.exceptions import ValidationError

from nuntwist.accounts.addresses import spellings
from nuntwist.accounts.sign_up import SignUpPolicy
from nuntwist.accounts.user_file import ListedUser, UserFile
from tests.support.accounts_server import CODE, GITHUB, Browser, Server, github_address, last_code
from tests.support.accounts_server import server as server  # a fixture

UNICODE = "ann@bücher.test"
PUNYCODE = "ann@xn--bcher-kva.test"
DECOMPOSED = "Ann@BU\u0308cher.test"
PASSWORD = "purple walrus tango"
other_spellings = pytest.mark.parametrize(
    ("stored", "typed"), [(UNICODE, PUNYCODE), (PUNYCODE, UNICODE), (PUNYCODE, DECOMPOSED)]
)


@pytest.fixture(autouse=True)
def fast_passwords(server: Server) -> None:
    server.configure(passwords=True)
    server.monkeypatch.setattr(hashers.get_hasher(), "iterations", 1)


def import_addresses(server: Server, *emails: str) -> UserFile:
    file = UserFile([ListedUser(line, email, id="") for line, email in enumerate(emails)])
    server.module("importing").import_users(file, advance=lambda _: None)
    return file


def attempt(email: str, password: str) -> object:
    fields = {"login": email, "password": password}
    return Browser("10.0.0.2").post("/accounts/login/password/", fields).status_code


@pytest.mark.parametrize("email", ["a@faß.test", "a@xn--fa-hia.test", "a@xn--.test", "a@\udcff"])
def test_an_ambiguous_or_invalid_domain_has_no_other_spelling(email: str) -> None:
    assert spellings(email) == [email]


@other_spellings
@pytest.mark.parametrize("setting", ["open", "closed", "other.test"])
def test_every_sign_in_finds_the_account(
    server: Server, stored: str, typed: str, setting: str
) -> None:
    browser = Browser("10.0.0.1")
    browser.ask(typed)
    server.configure(sign_up=SignUpPolicy.parse(setting))
    import_addresses(server, stored)
    assert browser.sign_in(typed)["email"] == stored
    assert mail.outbox[-1].message()["To"] == PUNYCODE
    emails = [github_address(typed)]
    other = Browser("10.0.0.3")
    refusal = other.return_from_github(other.post(GITHUB), emails)
    assert "has an account already" in refusal.text
    assert f'value="{PUNYCODE}"' in refusal.text
    redirect = browser.post("/accounts/github/connect/")
    assert browser.return_from_github(redirect, emails).status_code == 302
    server.module("passwords").set_as_operator(typed, lambda: PASSWORD, create=True)
    assert attempt(typed, PASSWORD) == 302
    assert server.rows("accounts.Identity").count() == 1


@other_spellings
def test_no_second_account_is_created(server: Server, stored: str, typed: str) -> None:
    waiting = Browser("10.0.0.1")
    waiting.ask(typed)
    assert "also in line 0" in import_addresses(server, stored, typed).errors[1]
    import_addresses(server, stored, "ben@a.test")
    assert import_addresses(server, typed).users[0].exists
    assert "Sign in again" in waiting.enter(last_code()).text
    administration = server.module("administration")
    assert administration.describe_account(typed).email == stored
    with pytest.raises(ValidationError, match="belongs to"):
        administration.change_address("ben@a.test", typed)


def test_a_provider_signs_up_in_an_international_domain(server: Server) -> None:
    server.configure(sign_up=SignUpPolicy.parse(DECOMPOSED.partition("@")[2]))
    browser = Browser("10.0.0.1")
    browser.return_from_github(browser.post(GITHUB), [github_address(DECOMPOSED)])
    assert browser.grant()["email"] == UNICODE


def test_both_accounts_of_an_earlier_release_stay_reachable(server: Server) -> None:
    import_addresses(server, UNICODE, "ben@a.test")
    for model in ("auth.User", "account.EmailAddress"):
        server.rows(model).filter(email="ben@a.test").update(email=PUNYCODE)
    for email in (UNICODE, PUNYCODE):
        assert Browser("10.0.0.1").sign_in(email)["email"] == email


@pytest.mark.parametrize("accounts", [[], [UNICODE]])
def test_the_spelling_reveals_no_account(server: Server, accounts: list[str]) -> None:
    server.configure(sign_up=SignUpPolicy.parse("closed"))
    import_addresses(server, *accounts)
    browser = Browser("10.0.0.1")
    browser.ask(PUNYCODE)
    pages = [browser.get(CODE), *(browser.enter("WRONG") for _ in range(3))]
    for page in pages:
        assert set(re.findall(r"ann@[\w.-]+", page.text)) == {PUNYCODE}
    statuses = [attempt(email, "wrong") for email in (UNICODE, PUNYCODE, DECOMPOSED) * 4]
    assert statuses == [200] * 10 + [429] * 2
