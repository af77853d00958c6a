"""Creates the accounts of a sample, and checks that their owners can still sign in."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support.browsers.domain import Mail, served
from tests.support.processes.instances import NUN_DB
from tests.support.processes.launcher import Launcher, clean_environment
from tests.support.processes.ports import free_ports
from tests.support.processes.visitor import ORIGIN, Visitor
from tests.support.samples.databases import Address, logged_in
from tests.support.samples.dumps import run_sqlite
from tests.support.servers.postgresql import Postgres

FIRST, SECOND, IMPORTED = "first@example.com", "second@example.com", "imported@example.com"
ACCOUNT_PASSWORD = "grüne-Tasse-42"
_LONG_ID = "imported-" + "0123456789" * 5
APP_RULES = f"""\
[auth.accounts]
roles.manager = {{ claim = "email", has = "{FIRST}" }}

[keys."notes/{{user}}"]
read = "{{user}}"
write = "{{user}}"
rate = "60/minute"
max_bytes = 100

[keys."report"]
read = "role manager"
"""


@contextmanager
def mail_settings(has_passwords: bool = True) -> Iterator[dict[str, str]]:
    """Run a mail server, and yield the settings of an accounts server that uses it."""
    with served(Mail) as address:
        settings = {
            "ACCOUNTS_ORIGIN": ORIGIN,
            "ACCOUNTS_SIGN_UP": "open",
            "ACCOUNTS_MAIL": f"smtp://{address}",
        }
        if has_passwords:
            settings["ACCOUNTS_PASSWORDS"] = "on"
        yield settings


@contextmanager
def accounts_server(directory: Path, **variables: str) -> Iterator[int]:
    """Run ``nun-db accounts`` without a node, and yield its port."""
    (port,) = free_ports(1)
    server = Launcher(directory)
    environment = clean_environment(**variables, ACCOUNTS_ADDRESS=f"127.0.0.1:{port}")
    server.spawn([*NUN_DB, "accounts"], environment)
    try:
        server.wait_for_start(lambda: "listens on" in server.log)
        yield port
    finally:
        server.kill()
        print(f"--- the log of the accounts server:\n{server.log}")


def grant(visitor: Visitor) -> dict[str, Any]:
    """Return a new token of a visitor, with the user's id and address."""
    return visitor.send("POST", "/accounts/token").raise_for_status().json()


def signed_in(port: int, email: str, password: str | None = None) -> Visitor:
    """Return a new browser that has signed in with a password, or else with a code."""
    visitor = Visitor(port)
    if password is None:
        visitor.sign_in(email)
    else:
        visitor.submit("/accounts/login/password/", f"login={email}&password={password}")
    return visitor


def sign_up(port: int, email: str) -> str:
    """Sign in with a code, which creates the account if it is missing. Return the user id."""
    return grant(signed_in(port, email))["user"]


def create_accounts(port: int, command: Callable[..., str]) -> dict[str, Any]:
    """Create accounts in each way that a release has, and return their description.

    :param command: runs a subcommand of ``nun-db accounts``, with ``text`` as its input.
    """
    browser = signed_in(port, FIRST)
    ids = {FIRST: grant(browser)["user"], SECOND: sign_up(port, SECOND)}
    passwords = {}
    usage = command("--help")
    if "\n  set-password " in usage:
        command("set-password", SECOND, text=f"{ACCOUNT_PASSWORD}\n")
        passwords[SECOND] = ACCOUNT_PASSWORD
    if "\n  import " in usage:
        command("import", "-", text=f"email,id\n{IMPORTED},{_LONG_ID}\n")
        ids[IMPORTED] = sign_up(port, IMPORTED)
    keys = _public_keys(port)
    return {"ids": ids, "passwords": passwords, "cookies": browser.cookies, "public_keys": keys}


def _public_keys(port: int) -> list[str]:
    key_set = Visitor(port).send("GET", "/accounts/keys").json()
    return [key["x"] for key in key_set["keys"]]


def write_notes(address: Address, accounts: dict[str, Any]) -> None:
    """Give each account of an application a key that only it may read."""
    for email, user in accounts["ids"].items():
        token = grant(signed_in(address[1], email))["token"]
        with logged_in(address, "app", token=token) as caller:
            caller.call("set", key=f"notes/{user}", value=email)


def prolong_sessions(place: Path | Postgres) -> None:
    """Keep the recorded sessions, which last 90 days, from expiring.

    :param place: the folder or the server that has the accounts.
    """
    change = "SET expire_date = '2100-01-01 00:00:00'"
    if isinstance(place, Path):
        run_sqlite(place / "accounts.sqlite3", f"UPDATE django_session {change}")
    else:
        place.sql(f"UPDATE nuntwist_accounts_nuntwist.django_session {change}")


def check_accounts(port: int, accounts: dict[str, Any]) -> dict[str, str]:
    """Check the signing key, the recorded session, and each sign-in. Return a token for each."""
    assert _public_keys(port) == accounts["public_keys"]
    browser = Visitor(port)
    browser.cookies = dict(accounts["cookies"])
    assert grant(browser)["email"] == FIRST
    tokens = {}
    for email, user in accounts["ids"].items():
        granted = grant(signed_in(port, email, accounts["passwords"].get(email)))
        assert (granted["user"], granted["email"], granted["guest"]) == (user, email, False)
        tokens[email] = granted["token"]
    return tokens


def check_application(address: Address, accounts: dict[str, Any]) -> None:
    """Check that each account of an application signs in, and has its data and its role."""
    for email, token in check_accounts(address[1], accounts).items():
        with logged_in(address, "app", token=token) as caller:
            assert caller.call("get", key=f"notes/{accounts['ids'][email]}")["value"] == email
            is_manager = caller.refusal("get", key="report") is None
            assert is_manager == (email == FIRST)
