"""The variables and the data directory of the accounts server, and the application's name."""

import re
from pathlib import Path

import pytest
from django.core import mail

from nuntwist.accounts import config
from nuntwist.accounts.smtp import SmtpBackend
from tests.support.accounts_server import LOGIN, Browser, Server
from tests.support.accounts_server import server as server  # a fixture
from tests.support.documents import ROOT

VALID = {"ACCOUNTS_ORIGIN": "https://a.test/", "ACCOUNTS_DATA": "data", "ACCOUNTS_MAIL": "print"}


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("ACCOUNTS_ORIGN", "x"),
        ("ACCOUNTS_ORIGIN", ""),
        ("ACCOUNTS_ORIGIN", "https://a.test/path"),
        ("ACCOUNTS_ORIGIN", "https://["),
        ("ACCOUNTS_MAIL", "smtp://user:hidden@host:port"),
        ("ACCOUNTS_NODE", "node:3013"),
        ("ACCOUNTS_DATA", '"/data/accounts"'),
        ("ACCOUNTS_GITHUB_SECRET", '""'),
        ("ACCOUNTS_SENDER", "Notes"),
        ("ACCOUNTS_SENDER", "Notes no@a.test"),
        ("ACCOUNTS_SENDER", "Notes <>"),
        ("ACCOUNTS_SENDER", "no@"),
        ("ACCOUNTS_SENDER", "no@a.test, yes@a.test"),
        ("ACCOUNTS_SENDER", "Two\nlines <no@a.test>"),
        ("ACCOUNTS_POSTGRES_URL", "mysql://user:hidden@host"),
        ("ACCOUNTS_POSTGRES_URL", "postgresql://user:hidden@host/beside-a-directory"),
        ("ACCOUNTS_GUESTS_AN_HOUR", "many"),
        ("ACCOUNTS_MAILS_A_DAY", "19"),
        ("ACCOUNTS_TOKEN_SECONDS", "29"),
        ("ACCOUNTS_TOKEN_SECONDS", "3601"),
        ("ACCOUNTS_TOKEN_SECONDS", "1h"),
    ],
)
def test_a_bad_variable_is_named(name: str, value: str) -> None:
    with pytest.raises(config.AccountsStartError, match=name) as caught:
        config.read(VALID | {name: value})
    assert "hidden" not in str(caught.value)


def test_a_directory_of_two_quotes_may_hold_accounts() -> None:
    with pytest.raises(config.AccountsStartError, match=r"put \./ before the value"):
        config.read(VALID | {"ACCOUNTS_DATA": '""'})


@pytest.mark.parametrize(
    ("given", "sender"),
    [
        (" no@a.test ", "no@a.test"),
        ("<no@a.test>", "no@a.test"),
        ("no@bücher.test", "no@bücher.test"),
        ("Grüße <no@a.test>", "Grüße <no@a.test>"),
        ("Acme Inc. <no@a.test>", '"Acme Inc." <no@a.test>'),
        ('"Acme Inc." <no@a.test>', '"Acme Inc." <no@a.test>'),
        ("Acme, [Test]: a.test<no@a.test>", '"Acme, [Test]: a.test" <no@a.test>'),
    ],
)
@pytest.mark.usefixtures("server")
def test_the_sender_gets_a_form_that_django_sends(given: str, sender: str) -> None:
    assert config.read(VALID | {"ACCOUNTS_SENDER": given}).sender == sender
    assert SmtpBackend(alias="default", host="a.test").prep_address(sender).startswith("no@")


def test_the_database_is_that_of_the_application_by_default() -> None:
    assert config.read(VALID).database == "app"
    assert config.read(VALID | {"NUN_APP_DB": "a"}).database == "a"
    assert config.read(VALID | {"NUN_APP_DB": "a", "ACCOUNTS_DATABASE": "b"}).database == "b"


def test_the_engine_keeps_the_accounts_unless_a_directory_is_asked_for(tmp_path: Path) -> None:
    engine = VALID | {"NUN_OPLOG": "postgres://engine", "NUN_DBS_DIR": str(tmp_path)}
    assert config.read(engine).store == Path("data")
    of_image = engine | {"ACCOUNTS_DATA": str(tmp_path / "accounts"), "NUN_SET_NAME": "shop"}
    expected = config.PostgresLocation("postgres://engine", "nuntwist_accounts_shop", "NUN_OPLOG")
    assert config.read(of_image).store == expected
    assert config.read(of_image | {"ACCOUNTS_POSTGRES_URL": "postgres://b"}).store.url[-1] == "b"
    assert config.read(of_image | {"NUN_OPLOG": "nats://engine"}).store == tmp_path / "accounts"
    with pytest.raises(config.AccountsStartError, match="NUN_SET_NAME"):
        config.read(of_image | {"NUN_SET_NAME": "a; DROP SCHEMA b"})
    (tmp_path / "accounts").mkdir()
    (tmp_path / "accounts/accounts.sqlite3").touch()
    assert config.read(of_image).store == tmp_path / "accounts"


def test_only_loopback_without_tls_is_development() -> None:
    origins = ["http://localhost:1", "http://[::1]", "https://localhost", "http://a.test"]
    configs = [config.read(VALID | {"ACCOUNTS_ORIGIN": origin}) for origin in origins]
    assert [each.is_development for each in configs] == [True, True, False, False]


def test_the_secret_is_kept_and_an_unusable_directory_is_explained(tmp_path: Path) -> None:
    assert config.open_data(tmp_path) == config.open_data(tmp_path)
    with pytest.raises(config.AccountsStartError, match="as ACCOUNTS_DATA"):
        config.open_data(tmp_path / "secret/below")


@pytest.mark.parametrize("remains", [b"", bytes(64)], ids=["empty", "zeros"])
def test_a_secret_that_a_power_cut_has_emptied_is_replaced(
    tmp_path: Path, remains: bytes, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "secret").write_bytes(remains)
    secret = config.open_data(tmp_path)
    assert len(bytes.fromhex(secret)) == 32
    assert config.open_data(tmp_path) == secret
    assert capsys.readouterr().err.count("a new secret was created") == 1


def test_the_reference_lists_each_variable() -> None:
    reference = (ROOT / "docs/reference/accounts.md").read_text()
    assert set(re.findall(r"\bACCOUNTS_[A-Z_]+", reference)) == set(config.VARIABLES)


def test_the_forms_and_the_mail_follow_the_rules_of_each_release(
    server: Server, tmp_path: Path
) -> None:
    appearance = server.module("appearance")
    current = tmp_path / "current"
    server.monkeypatch.setattr(appearance, "current", appearance.Appearance(current))
    ann = Browser("10.0.0.1")

    def page_of_release(name: str, table: str) -> str:
        (tmp_path / name).mkdir()
        (tmp_path / name / "rules.toml").write_text(f"[auth.accounts]\n{table}", "utf-8-sig")
        current.unlink(missing_ok=True)
        current.symlink_to(name)
        return str(ann.get(LOGIN).text)

    assert "<title>Sign in</title>" in ann.get(LOGIN).text
    page = page_of_release("first", 'name = "Q&A"\nstylesheet = "/forms.css"')
    assert "<title>Sign in · Q&amp;A</title>" in page
    assert page.index("/accounts/forms.css") < page.index('href="/forms.css"')
    ann.ask("ann@a.test")
    assert mail.outbox[0].subject == "Your sign-in code for Q&A"
    assert "sign in to Q&A" in mail.outbox[0].body
    assert "Q&amp;A" in page_of_release("broken", "name = ")
    assert "Q&amp;A" in page_of_release("mistyped", "name = 1")
    name = "Q\u00a0&\u3000A \U0001f469\u200d\U0001f4bb"
    assert name.replace("&", "&amp;") in page_of_release("special", f'name = "{name}"')
    Browser("10.0.0.2").ask("bob@a.test")
    assert mail.outbox[1].message()["Subject"] == f"Your sign-in code for {name}"
    assert "Q&amp;A" not in page_of_release("plain", "")
