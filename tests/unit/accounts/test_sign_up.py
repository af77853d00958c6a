"""Sign-up that is closed, or limited to domains."""

import re
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from smtplib import SMTPDataError
from typing import Any
from unittest import mock

import pytest
from django.core import mail

from nuntwist.accounts import config, outbox
from nuntwist.accounts.sign_up import SignUpPolicy
from nuntwist.cli.app.processes import AccountsProcess
from nuntwist.cli.domain import launch
from nuntwist.cli.output import CliError
from nuntwist.cli.serve.accounts_settings import accounts_environment
from tests.support.accounts_server import CODE, GITHUB, LOGIN, Browser, Server, last_code
from tests.support.accounts_server import server as server  # a fixture
from tests.support.documents import ROOT, blocks

BACKEND = "django.core.mail.backends.locmem.EmailBackend"
DOMAINS = "Kiss.test, bücher.test,xn--mller-kva.test"
VALID = {
    "ACCOUNTS_ORIGIN": "https://a.test",
    "ACCOUNTS_DATA": "data",
    "ACCOUNTS_MAIL": "smtp://mail.test",
}
LOOK_ALIKES = [
    "eve@sub.kiss.test",
    "eve@notkiss.test",
    "eve@kiss.test.evil.test",
    "kiss.test@evil.test",
    "eve@kiss.test.",
    "eve@kiß.test",
    "eve@kis\N{LATIN SMALL LETTER LONG S}.test",
    "eve@k\N{CYRILLIC SMALL LETTER BYELORUSSIAN-UKRAINIAN I}ss.test",
    "eve@k\N{LATIN CAPITAL LETTER I WITH DOT ABOVE}ss.test",
    "eve@ki\N{SOFT HYPHEN}ss.test",
    "eve@bucher.test",
    '"eve@evil.test"@kiss.test',
    "eve@evil.test@kiss.test",
    "eve@evil.test,ann@kiss.test",
    "eve%evil.test@kiss.test",
    "evil.test!eve@kiss.test",
]


def allow(server: Server, setting: str) -> None:
    server.configure(sign_up=SignUpPolicy.parse(setting))


def close_after_ann(server: Server) -> None:
    """Close sign-up when only ann@a.test has an account, and let her rate limits expire."""
    Browser("10.0.0.1").sign_in("ann@a.test")
    server.advance(hours=25)
    mail.outbox.clear()
    allow(server, "closed")


def with_github(browser: Browser, primary: str, *, verified: bool = True) -> Any:
    """Sign in as a user whose public and secondary address is in an allowed domain."""
    emails = [
        {"email": "second@kiss.test", "primary": False, "verified": True},
        {"email": primary, "primary": True, "verified": verified},
    ]
    return browser.return_from_github(browser.post(GITHUB), emails)


def observed(response: Any, email: str) -> object:
    """Return all that a visitor learns from a response, without the address and random values."""
    text = re.sub(r'value="\w{64}"', "", response.text.replace(email, ""))
    cookies = {name: (len(cookie.value), dict(cookie)) for name, cookie in response.cookies.items()}
    return response.status_code, dict(response.headers), cookies, text


@pytest.mark.parametrize(
    "value",
    [
        *("", " ", "closd", "Closed", "off", "closed,a.test", "*", "*.a.test", ".a.test"),
        *("@a.test", "ann@a.test", "a.test.", "a.test,", "a.test b.test", "https://a.test"),
        *("-a.test", "10.0.0.10", "faß.test", "a\udcff.test"),
    ],
)
def test_an_invalid_value_stops_the_start(value: str) -> None:
    for read in (config.read, accounts_environment):
        with pytest.raises(config.AccountsStartError, match="ACCOUNTS_SIGN_UP must be open"):
            read(VALID | {"ACCOUNTS_SIGN_UP": value})


def test_dev_keeps_its_server_if_the_value_is_invalid(tmp_path: Path) -> None:
    with mock.patch("socket.create_server"):
        process = AccountsProcess(tmp_path, "app", "http://127.0.0.1:3013")
    with (
        mock.patch.object(process, "stop", side_effect=AssertionError),
        pytest.raises(CliError, match="'closd' is not a domain"),
    ):
        process.ensure_running(VALID | {"ACCOUNTS_SIGN_UP": "closd"})


@pytest.mark.parametrize("origin", ["https://a.test", "http://localhost:3013"])
def test_serve_creates_accounts_only_when_it_knows_who_may_sign_up(
    tmp_path: Path, origin: str
) -> None:
    given = VALID | {"ACCOUNTS_ORIGIN": origin, "ACCOUNTS_DATA": str(tmp_path)}
    with pytest.raises(config.AccountsStartError, match="Set ACCOUNTS_SIGN_UP to say"):
        accounts_environment(given)
    assert config.read(accounts_environment(given | {"ACCOUNTS_SIGN_UP": "open"})).sign_up.is_open
    config.open_data(tmp_path)
    assert config.read(accounts_environment(given)).sign_up.is_open


def test_serve_refuses_a_restriction_that_is_only_in_the_env_file(tmp_path: Path) -> None:
    given = VALID | {"NUN_APP": str(tmp_path), "ACCOUNTS_DATA": str(tmp_path)}
    config.open_data(tmp_path)
    (tmp_path / ".env").write_text("not a variable")
    assert config.read(accounts_environment(given)).sign_up.is_open
    (tmp_path / ".env").write_text("ACCOUNTS_SIGN_UP=closed", "utf-16")
    with pytest.raises(CliError, match="Set ACCOUNTS_SIGN_UP in the environment"):
        accounts_environment(given)
    for text in (
        "ACCOUNTS_SIGN_UP:closed",
        "A=${UNSET}\nACCOUNTS_SIGN_UP=closed",
        "ACCOUNTS_SIGN_UP=closed",
    ):
        (tmp_path / ".env").write_text(text)
        with pytest.raises(CliError, match="Set ACCOUNTS_SIGN_UP in the environment"):
            accounts_environment(given)
    environment = accounts_environment(given | {"ACCOUNTS_SIGN_UP": "closed"})
    assert config.read(environment).sign_up.is_closed


def test_a_server_refuses_the_setting_in_the_file_of_the_node(tmp_path: Path) -> None:
    settings = tmp_path / "settings.env"
    settings.write_text("ACCOUNTS_SIGN_UP=closed")
    with mock.patch("os.execve") as execute:
        with pytest.raises(SystemExit, match="Move it to /etc/nuntwist/accounts"):
            launch.main([str(settings), "start"])
        launch.main([str(settings), "accounts"])
    assert execute.call_args.args[2]["ACCOUNTS_SIGN_UP"] == "closed"


@pytest.mark.parametrize(
    "email",
    ["A+b@KISS.test", "a@\N{KELVIN SIGN}iss.test", "a@xn--bcher-kva.test", "a@MÜLLER.test"],
)
def test_an_address_in_a_domain_signs_up(server: Server, email: str) -> None:
    allow(server, DOMAINS)
    assert Browser("10.0.0.1").sign_in(email)["email"] == email.lower()
    assert mail.outbox[0].to == [email.lower()]


@pytest.mark.parametrize("email", LOOK_ALIKES)
def test_a_look_alike_is_refused_in_the_form_and_at_a_provider(server: Server, email: str) -> None:
    allow(server, DOMAINS)
    eve = Browser("10.6.6.6")
    assert 'class="errorlist"' in eve.ask(email).text
    assert with_github(eve, email).status_code == 403
    assert mail.outbox == []
    assert not server.rows("auth.User").exists()


def test_a_provider_must_have_verified_an_allowed_primary_address(server: Server) -> None:
    ann = Browser("10.0.0.1")
    allow(server, "closed")
    assert "by invitation only. Your primary address" in with_github(ann, "ann@kiss.test").text
    allow(server, DOMAINS)
    assert with_github(ann, "ann@kiss.test", verified=False).status_code == 403
    assert with_github(ann, "ann@\N{KELVIN SIGN}iss.test").status_code == 403
    with_github(ann, "Ann@Kiss.test")
    assert ann.grant()["email"] == "ann@kiss.test"


@pytest.mark.parametrize("setting", ["closed", DOMAINS])
def test_an_account_signs_in_until_it_is_deleted(server: Server, setting: str) -> None:
    with_github(Browser("10.0.0.1"), "ann@a.test")
    mail.outbox.clear()
    allow(server, setting)
    user = Browser("10.0.0.1").sign_in("Ann@a.test")["user"]
    ann = Browser("10.0.0.1")
    with_github(ann, "changed@b.test")
    assert ann.grant()["user"] == user
    with mock.patch("requests.post"):
        assert ann.post("/accounts/delete", {"user": user}).status_code == 200
    ann.ask("ann@a.test")
    assert len(mail.outbox) == 1
    assert with_github(ann, "ann@a.test").status_code == 403


@pytest.mark.parametrize("setting", ["closed", DOMAINS])
def test_a_code_from_before_the_restriction_is_refused(server: Server, setting: str) -> None:
    eve = Browser("10.6.6.6")
    guest = eve.grant()["user"]
    eve.ask("eve@a.test")
    allow(server, setting)
    Browser("10.6.6.6").ask("eve@a.test")
    assert len(mail.outbox) == 1
    assert eve.enter(last_code()).status_code == 403
    assert dict(eve.session) == {}
    assert "has expired" in eve.enter(last_code()).text
    assert eve.grant()["guest"]
    assert eve.grant()["user"] == guest
    assert not server.rows("auth.User").exists()


def test_the_operator_admits_an_outsider_who_then_uses_passwords(server: Server) -> None:
    passwords = server.module("passwords")
    server.monkeypatch.setattr(passwords.PasswordHasher, "iterations", 1)
    server.configure(passwords=True)
    allow(server, "closed")
    ben = Browser("10.0.0.1")
    ben.ask("ben@a.test")
    assert "Sign up" not in ben.get("/accounts/login/password/").text
    assert "by invitation only" in ben.get("/accounts/password/").text
    passwords.set_as_operator("ben@a.test", lambda: "plum-cake-17", create=True)
    ben.post("/accounts/login/password/", {"login": "ben@a.test", "password": "plum-cake-17"})
    assert ben.grant()["email"] == "ben@a.test"
    ben.post("/accounts/password/send/")
    assert len(mail.outbox) == 1


@pytest.mark.parametrize(
    ("failing_step", "first_status", "mails"),
    [(None, 302, 5), ("open", 503, 0), ("send_messages", 302, 0)],
)
def test_an_outsider_sees_what_an_account_sees(
    server: Server,
    caplog: pytest.LogCaptureFixture,
    failing_step: str | None,
    first_status: int,
    mails: int,
) -> None:
    close_after_ann(server)
    if failing_step:
        failure = mock.Mock(side_effect=SMTPDataError(451, "later"))
        server.monkeypatch.setattr(f"{BACKEND}.{failing_step}", failure)

    def visit(email: str) -> list[object]:
        browser = Browser("10.6.6.6")
        responses = [browser.ask(email), browser.get(CODE), browser.get(LOGIN)]
        responses.append(browser.post(CODE, {"action": "resend"}))
        responses += [browser.enter("WRONG") for _ in range(4)]
        responses += [browser.ask(email) for _ in range(6)]
        assert responses[0].status_code == first_status
        return [observed(response, email) for response in responses]

    assert visit("eve@a.test") == visit("ann@a.test")
    assert [message.to for message in mail.outbox] == [["ann@a.test"]] * mails
    assert ("check ACCOUNTS_MAIL" in caplog.text) == bool(failing_step)


def test_closed_sign_up_reveals_no_unusual_or_deactivated_account(server: Server) -> None:
    close_after_ann(server)
    server.rows("auth.User").update(is_active=False)
    for email in ("ann@a.test", "a%b@a.test"):
        assert Browser("10.6.6.6").ask(email).status_code == 302
    assert "too long" in Browser("10.6.6.6").ask(f"{'a' * 250}@a.test").text
    assert mail.outbox == []


def test_the_examples_of_the_guide(server: Server, capsys: pytest.CaptureFixture[str]) -> None:
    guide = ROOT / "docs/guide/accounts.md"
    domains, refusal = map(str.strip, blocks(guide, "text", "Name your domains"))
    _, printed = map(str.strip, blocks(guide, "text", "Or close sign-up, and invite people"))
    close_after_ann(server)
    server.configure(mail=None)
    browser = Browser("10.0.0.1")
    browser.ask("eve@example.com")
    browser.ask("ann@a.test")
    assert capsys.readouterr().out.startswith(f"{printed}\nThe code for ann@a.test is ")
    assert "Sign-up is by invitation only." in browser.get(LOGIN).text
    allow(server, domains.removeprefix("ACCOUNTS_SIGN_UP="))
    assert browser.ask("eve@example.com").text.count(refusal) == 1


def test_a_stop_drops_and_counts_the_codes_that_are_still_queued(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    message = mock.Mock()
    is_free = threading.Event()
    with ThreadPoolExecutor(1) as senders:
        monkeypatch.setattr(outbox, "_senders", senders)
        monkeypatch.setattr(outbox, "STOP_SECONDS", 0)
        senders.submit(is_free.wait)
        for _ in range(3):
            outbox.send_later(message)
        outbox.close()
        is_free.set()
    assert not message.send.called
    assert caplog.messages == ["Codes not sent before the stop: 3. Their users must ask again."]
