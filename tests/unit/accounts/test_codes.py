"""Sign-in with a code: its lifetime, the limits of mail, and the addresses that are accepted."""

from typing import Any
from unittest import mock

import jwt
import pytest
from django.conf import settings
from django.core import mail

from nuntwist.accounts import config, limits
from tests.support.accounts_server import CODE, LOGIN, Browser, Server, last_code
from tests.support.accounts_server import server as server  # a fixture

pytestmark = pytest.mark.usefixtures("server")
SEND = "django.core.mail.backends.locmem.EmailBackend.send_messages"


def claims(grant: Any) -> Any:
    return jwt.decode(grant["token"], options={"verify_signature": False})


def sent(ip_address: str, emails: list[str]) -> int:
    """Request a code for each email from a new browser, and return the number of mails sent."""
    before = len(mail.outbox)
    for email in emails:
        assert Browser(ip_address).ask(email).status_code in (302, 429)
    return len(mail.outbox) - before


def test_a_token_has_the_configured_lifetime(server: Server) -> None:
    assert Browser("10.0.0.1").grant()["expires_in"] == 300
    server.configure(token_seconds=3600)
    grant = Browser("10.0.0.1").grant()
    assert grant["expires_in"] == claims(grant)["exp"] - claims(grant)["iat"] == 3600


def test_only_the_token_of_an_account_has_an_address() -> None:
    ann = Browser("10.0.0.1")
    guest = ann.grant()
    assert guest["email"] is None
    assert "email" not in claims(guest)
    ann.ask("Ann@A.test")
    assert ann.grant()["email"] is None
    ann.enter(last_code())
    account = ann.grant()
    assert account["user"] == guest["user"]
    assert account["email"] == claims(account)["email"] == "ann@a.test"


def test_a_code_works_for_fifteen_minutes(server: Server) -> None:
    ann = Browser("10.0.0.1")
    ann.ask("ann@a.test")
    server.advance(minutes=14.9)
    server.module("sessions").delete_expired()
    assert ann.enter(last_code(), next="/notes")["Location"] == "/notes"
    assert ann.get(f"{LOGIN}?next=/plans")["Location"] == "/plans"


@pytest.mark.parametrize("minutes", [15.1, 600])
def test_an_expired_code_says_so_and_offers_another(server: Server, minutes: float) -> None:
    ann = Browser("10.0.0.1")
    ann.ask("ann@a.test")
    assert ann.get(CODE).text.count('name="email" value="ann@a.test"') == 2
    server.advance(minutes=minutes)
    page = ann.enter(last_code(), email="ann@a.test", next="/notes").text
    for part in ("has expired", 'value="ann@a.test"', 'value="/notes"', "Send another code"):
        assert part in page
    assert ann.grant()["guest"]
    assert not ann.sign_in("ann@a.test")["guest"]


def test_another_code_replaces_the_last_and_has_its_own_time(server: Server) -> None:
    ann = Browser("10.0.0.1")
    ann.ask("ann@a.test")
    first = last_code()
    server.advance(minutes=14)
    assert "Enter the last code" in ann.get(LOGIN).text
    ann.ask("ann@a.test")
    server.advance(minutes=14)
    server.module("sessions").delete_expired()
    assert "Only the newest code" in ann.enter(first).text
    ann.enter(last_code())
    assert not ann.grant()["guest"]


def test_three_wrong_codes_end_only_that_code() -> None:
    ann = Browser("10.0.0.1")
    ann.ask("ann@a.test")
    code = last_code()
    stranger = Browser("10.6.6.6")
    for _ in range(5):
        stranger.ask("ann@a.test")
        pages = [stranger.enter(guess).text for guess in ("WRONG", "ü", "\0")]
    assert "Too many failed" in pages[-1]
    assert "expired" not in pages[-1]
    stranger.enter(last_code())
    assert stranger.grant()["guest"]
    ann.enter(code)
    assert not ann.grant()["guest"]


def test_one_client_cannot_lock_a_person_out(server: Server) -> None:
    spellings = ["ann@gmail.com", "A.nn@gmail.com", "ann+1@gmail.com", "an.n+x@googlemail.com"]
    counts = []
    for _ in range(4):
        addresses = [f"2001:db8:0:{number}000::1" for number in (1, 2)]
        counts.append(sum(sent(address, spellings) for address in addresses))
        assert not Browser("2001:db8:1::1").sign_in("ann@gmail.com")["guest"]
        server.advance(hours=1)
    assert counts == [5, 5, 0, 0]


def test_mail_to_one_mailbox_is_limited_across_all_clients(server: Server) -> None:
    counts = []
    for hours in (1, 1, 22, 0):
        counts.append(sum(sent(f"10.0.0.{n}", [f"ann+{n}@a.test"]) for n in range(22)))
        server.advance(hours=hours)
    assert counts == [20, 20, 0, 20]


def test_mail_from_one_client_is_limited_and_a_refusal_stores_nothing(server: Server) -> None:
    counts = []
    for hour in range(5):
        for _ in range(98):
            limits.take({server.module("guards").MAIL_OF_CLIENT: "10.0.0.1"})
        counts.append(sent("10.0.0.1", [f"user{hour}.{n}@a.test" for n in range(3)]))
        server.advance(hours=1)
    assert counts == [2, 2, 2, 2, 0]
    assert server.rows("auth.User").count() == 8
    assert sent("10.0.0.2", ["ann@a.test"]) == 1


def test_the_daily_mail_limit_refuses_new_codes_and_logs_advice(
    server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(1999):
        server.module("guards").ALL_MAIL.add("", server.now)
    ann = Browser("10.0.0.1")
    ann.ask("ann@a.test")
    refused = ann.ask("ann@a.test")
    assert (refused.status_code, refused["Retry-After"]) == (429, "86400")
    assert "too many codes today. Try again in 24 hours." in refused.text
    assert "Raise ACCOUNTS_MAILS_A_DAY" in caplog.text
    assert "Enter the last code" in refused.text
    assert ann.enter(last_code()).status_code == 302


def test_an_outage_does_not_use_up_the_limit_of_a_mailbox() -> None:
    ann = Browser("10.0.0.1")
    with mock.patch(SEND, side_effect=ConnectionRefusedError):
        assert {ann.ask("ann@a.test").status_code for _ in range(6)} == {503}
    assert not ann.sign_in("ann@a.test")["guest"]


@pytest.mark.parametrize(
    "email",
    [
        '"eve@evil.test"@a.test',
        "eve%evil.test@a.test",
        "evil.test!eve@a.test",
        "=?utf-8?q?eve?=@a.test",
        "eve@[10.0.0.1]",
        "eve@faß.test",
        f"eve@{'ü' * 62}.test",
    ],
)
def test_an_address_whose_mail_may_go_elsewhere_is_refused(email: str) -> None:
    assert "unusual characters" in Browser("10.0.0.1").ask(email).text
    assert mail.outbox == []


@pytest.mark.parametrize("email", ["o'neil+a.b@a.test", "ann@bücher.test", "a@xn--fa-hia.test"])
def test_a_usual_address_is_accepted(email: str) -> None:
    assert Browser("10.0.0.1").sign_in(email)["email"] == email


def test_a_deactivated_user_gets_no_mail(server: Server) -> None:
    Browser("10.0.0.1").sign_in("ann@a.test")
    server.rows("auth.User").update(is_active=False)
    assert Browser("10.0.0.1").ask("ann@a.test").status_code == 403
    assert len(mail.outbox) == 1


@pytest.mark.parametrize("origin", ["http://localhost:5173", "http://[::1]:3013"])
def test_development_prints_codes_without_limits_on_any_port(
    server: Server, origin: str, capsys: pytest.CaptureFixture[str]
) -> None:
    server.monkeypatch.setattr(settings, "ALLOWED_HOSTS", ["localhost", "[::1]"])
    ann = Browser("127.0.0.1", origin)
    assert "Only pages of" in ann.grant()["error"]
    server.configure(origin="http://127.0.0.1:3013", host="127.0.0.1", mail=None)
    for _ in range(6):
        ann.ask("ann@a.test")
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) == 6
    ann.enter(lines[-1].removeprefix("The code for ann@a.test is ").removesuffix("."))
    assert claims(ann.grant())["iss"] == "http://127.0.0.1:3013/accounts"
    assert ann.get("/accounts/keys").json()["keys"][0]["issuer"] == "http://127.0.0.1:3013/accounts"
    assert not ann.grant()["guest"]
    other_port = {"Origin": "http://localhost:9"}
    assert ann.post("/accounts/token", headers=other_port).status_code == 403
    assert Browser("127.0.0.1", "http://evil.test").post("/accounts/token").status_code == 400


def test_the_mail_server_is_greeted_with_the_domain(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(settings, "MAILERS", {"default": {"OPTIONS": {"host": "smtp.test"}}})
    with mock.patch("smtplib.SMTP") as smtp:
        Browser("10.0.0.1").ask("ann@a.test")
    assert smtp.call_args.kwargs["local_hostname"] == "app.test"
    assert config.ehlo_name("192.0.2.1") == "[192.0.2.1]"
    assert config.ehlo_name("[::1]") == "[IPv6:::1]"


def test_a_refused_address_is_not_offered_for_another_code(server: Server) -> None:
    ann = Browser("10.0.0.1")
    ann.ask("mistyped")
    page = ann.get(CODE).text
    assert "Send another code" in page
    assert "mistyped" not in page
