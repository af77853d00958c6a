"""``nun-db accounts list``, on the tables that the accounts server has written."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from django.db import connection

from tests.support.accounts_server import Browser, github_address, server
from tests.support.memory_nodes.fake_node import Network, Run, is_refused, run

__all__ = ["run", "server"]


@pytest.fixture
def net() -> Network:
    """An empty network, because the subcommand contacts no node."""
    return Network()


@pytest.mark.usefixtures("server")
def test_accounts_are_listed_and_found_by_address_or_id(run: Run) -> None:
    Browser("10.0.0.1").sign_in("ben@bücher.test")
    browser = Browser("10.0.0.2")
    ann = browser.sign_in("ann@a.test")["user"]
    redirect = browser.post("/accounts/github/connect/")
    browser.return_from_github(redirect, [github_address("ann@a.test")])
    redirect = browser.post("/accounts/google/connect/")
    profile = {"id": "1", "email": "ann@a.test", "verified_email": True}
    browser.return_from_provider(redirect, profile)
    Browser("10.0.0.3").ask("unfinished@a.test")
    # The fixture never commits, so another connection needs a copy.
    with closing(sqlite3.connect("accounts.sqlite3")) as copy:
        copy.executescript("\n".join(connection.connection.iterdump()))
    rows = run("accounts", "list", ACCOUNTS_DATA=".").out.splitlines()
    assert [row.split()[1] for row in rows] == ["EMAIL", "ann@a.test", "ben@bücher.test"]
    assert "ben@" in run("accounts", "list", "@xn--bcher-kva", ACCOUNTS_DATA=".").out
    assert rows[1].endswith(" github:u,google:ann@a.test")
    for text in ("@A.test", ann):
        account = json.loads(run("accounts", "list", text, "--json", ACCOUNTS_DATA=".").out)
        assert account["user"] == ann
        assert account["providers"] == ["github:u", "google:ann@a.test"]
        assert account["last_sign_in"].endswith("Z")
    is_refused(run("accounts", "list", "%", ACCOUNTS_DATA="."), "No account matches")


def test_a_wrong_directory_gets_no_database(run: Run) -> None:
    is_refused(run("accounts", "list", ACCOUNTS_DATA="."), "cannot be read")
    assert not Path("accounts.sqlite3").exists()
