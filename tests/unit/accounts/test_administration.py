"""``nun-db accounts set-email``."""

from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import Any
from unittest import mock

import pytest
from django.contrib.auth import hashers
from django.core.exceptions import ObjectDoesNotExist, ValidationError
from django.db import DatabaseError, IntegrityError, ProgrammingError, connection

from nuntwist.accounts.sign_up import SignUpPolicy
from nuntwist.cli.accounts import store
from tests.support.accounts_server import GITHUB, Browser, Server, github_address, last_code, server
from tests.support.memory_nodes.fake_node import Network, Outcome, Run, is_refused, run

__all__ = ["run", "server"]

OLD = "ann@old.test"
NEW = "ann@new.test"
PASSWORD = "purple walrus tango"
SetEmail = Callable[[str, str], Outcome]


@pytest.fixture
def net() -> Network:
    """An empty network, because the subcommand contacts no node."""
    return Network()


@pytest.fixture
def set_email(run: Run, monkeypatch: pytest.MonkeyPatch) -> SetEmail:
    """A function that runs the subcommand on the test's server."""
    monkeypatch.setattr(store, "django_on", nullcontext)
    monkeypatch.setattr(store, "find_writable", lambda: None)
    return partial(run, "accounts", "set-email")


@pytest.fixture(autouse=True)
def ann(server: Server, monkeypatch: pytest.MonkeyPatch) -> Browser:
    """A browser that has signed up with GitHub, and has then chosen a password."""
    server.configure(passwords=True)
    monkeypatch.setattr(hashers.get_hasher(), "iterations", 1)
    browser = Browser("10.0.0.1")
    browser.grant()
    with_github(browser)
    browser.post("/accounts/password/send/")
    browser.post("/accounts/password/code/", {"code": last_code()})
    assert choose_password(browser).status_code == 302
    return browser


def with_github(browser: Browser) -> Any:
    browser.return_from_github(browser.post(GITHUB), [github_address(OLD)])
    return browser.grant()


def choose_password(browser: Browser) -> Any:
    return browser.post("/accounts/password/", {"password1": PASSWORD, "password2": PASSWORD})


def with_password(email: str) -> Any:
    fields = {"login": email, "password": PASSWORD}
    return Browser("10.0.0.2").post("/accounts/login/password/", fields)


@pytest.mark.parametrize("name", ["Ann@OLD.test", "account:{}", "{}"])
def test_the_id_stays(server: Server, ann: Browser, set_email: SetEmail, name: str) -> None:
    user = ann.grant()["user"]
    times = server.rows("auth.User").values("date_joined", "last_login")
    before = times.get()
    server.advance(hours=1)
    server.configure(sign_up=SignUpPolicy.parse("other.test"))
    outcome = set_email(name.format(user.removeprefix("account:")), " Ann@NEW.test ")
    assert f"{user} from {OLD} to {NEW}." in outcome.out
    server.module("sessions").delete_expired()
    assert times.get() == before
    grant = Browser("10.0.0.2").sign_in(NEW)
    assert (grant["user"], grant["email"]) == (user, NEW)


def test_no_earlier_credential_works(server: Server, ann: Browser, set_email: SetEmail) -> None:
    user = ann.grant()["user"]
    set_email(OLD, NEW)
    assert not server.rows("sessions.Session").exists()
    assert ann.grant()["user"] != user
    assert choose_password(ann).status_code == 200
    assert with_password(OLD).status_code == with_password(NEW).status_code == 200
    assert with_github(Browser("10.0.0.2"))["user"] != user
    assert Browser("10.0.0.2").sign_in(OLD)["user"] != user


@pytest.mark.parametrize("email", [OLD, NEW])
@pytest.mark.parametrize("is_undone", [False, True])
def test_a_pending_code_no_longer_works(set_email: SetEmail, email: str, is_undone: bool) -> None:
    waiting = Browser("10.0.0.2")
    waiting.ask(email)
    assert set_email(OLD, NEW).status == 0
    if is_undone:
        assert set_email(NEW, OLD).status == 0
    assert "has expired" in waiting.enter(last_code()).text
    assert waiting.grant()["guest"]


@pytest.mark.parametrize("send", [choose_password, lambda _: with_password(OLD)])
def test_a_request_that_is_hashing_a_password_is_refused(
    ann: Browser, set_email: SetEmail, send: Callable[[Browser], Any]
) -> None:
    pbkdf2 = hashers.pbkdf2

    def change_and_hash(*arguments: Any, **options: Any) -> Any:
        set_email(OLD, NEW)
        return pbkdf2(*arguments, **options)

    with mock.patch.object(hashers, "pbkdf2", change_and_hash):
        response = send(ann)
    assert "has just been changed" in response.text
    assert response.client.grant()["guest"]
    assert with_password(NEW).status_code == 200


@pytest.mark.parametrize("error", [IntegrityError, DatabaseError, ObjectDoesNotExist])
def test_a_sign_in_that_loses_its_user_is_refused(error: type[Exception]) -> None:
    with mock.patch("allauth.account.adapter.DefaultAccountAdapter.login") as login:
        login.side_effect = error
        assert "has just been changed" in with_password(OLD).text
        login.side_effect = ProgrammingError
        with pytest.raises(ProgrammingError):
            with_password(OLD)


def test_an_open_password_prompt_creates_no_account(server: Server, set_email: SetEmail) -> None:
    def prompt() -> str:
        set_email(OLD, NEW)
        return PASSWORD

    with pytest.raises(ValidationError, match="--create"):
        server.module("passwords").set_as_operator(OLD, prompt, create=False)


def test_a_deactivated_user_stays_so(server: Server, set_email: SetEmail) -> None:
    server.rows("auth.User").update(is_active=False)
    set_email(OLD, NEW)
    assert Browser("10.0.0.2").ask(NEW).status_code == 403


@pytest.mark.parametrize(
    ("name", "email", "reason"),
    [
        (OLD, "Kim@a.test", "belongs to account:"),
        (OLD, "\N{KELVIN SIGN}im@a.test", "belongs to account:"),
        (OLD, OLD, "belongs to account:"),
        *((OLD, email, "not an address") for email in ("", "ann@a", "a%b@a.test", "a@faß.test")),
        *((OLD, email, "not an address") for email in ("a@\udcff.test", "a" * 250 + "@a.test")),
        *((name, NEW, "No account") for name in ("", "ann@", "\udcff", "deleted", NEW)),
    ],
)
def test_a_refusal_changes_nothing(
    server: Server, set_email: SetEmail, name: str, email: str, reason: str
) -> None:
    Browser("10.0.0.2").sign_in("kim@a.test")
    Browser("10.0.0.2").ask(NEW)
    server.rows("accounts.Identity").create(id="deleted")
    before = list(connection.connection.iterdump())
    is_refused(set_email(name, email), reason)
    assert list(connection.connection.iterdump()) == before
