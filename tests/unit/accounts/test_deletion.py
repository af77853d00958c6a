"""``nun-db accounts delete``, with a node in memory."""

import io
from contextlib import nullcontext
from functools import partial
from http.client import HTTPConnection
from typing import Any
from unittest import mock

import pytest
import requests

from nuntwist import local_password
from nuntwist.cli import classic_client
from nuntwist.cli.accounts import store
from nuntwist.testing import PASSWORD, USER, Connection
from tests.support.accounts_server import GITHUB, Browser, Server, github_address, last_code, server
from tests.support.memory_nodes.fake_node import Network, Run, is_refused, run
from tests.support.memory_nodes.rules import Site, site_with_functions

__all__ = ["run", "server"]

ANN = "ann@a.test"
RULES = """
[auth]
banned = "exists bans/{me}"
claims = ["email", "name"]
accounts.roles.staff = { claim = "email", has = "ann@a.test" }

[keys."notes/{user}"]
read = "{user} and signed-in"

[keys."bans/{user}"]
"""
FUNCTIONS = """
from nuntwist.app import App, Refused

app = App()

@app.transaction
def delete_account(context):
    context.require("read", f"notes/{context.user}")
    context.set("caller", [context.user, list(context.roles), context.claims])
    if context.get("debts"):
        raise Refused("Pay first.")
    if context.get("bug"):
        raise KeyError
"""


@pytest.fixture
def net() -> Network:
    return Network()


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Site:
    """A node that is reached at the host name ``node``. At ``web`` there is another program."""
    site = site_with_functions(rules=RULES, code=FUNCTIONS)

    def connect(url: Any, *_: object) -> HTTPConnection:
        if url.hostname not in ("node", "web"):
            raise ConnectionRefusedError
        peer = Connection(site.node, site.node.site)

        def response(mode: str) -> io.BytesIO:
            site.node.clock.advance(1)
            return io.BytesIO(
                peer.taken() if url.hostname == "node" else b"HTTP/1.0 200 OK\r\n\r\n"
            )

        connection = HTTPConnection("localhost")
        connection.sock = mock.Mock(makefile=response)
        if url.hostname == "node":
            connection.sock.sendall = peer.deliver
        return connection

    monkeypatch.setattr(classic_client, "_connect", connect)
    return site


@pytest.fixture
def delete(run: Run, site: Site, monkeypatch: pytest.MonkeyPatch) -> Run:
    monkeypatch.setattr(store, "django_on", nullcontext)
    monkeypatch.setattr(store, "find_writable", lambda: "/data")
    variables = {"ACCOUNTS_NODE": "http://node", "NUN_APP_DB": "d"}
    return partial(run, "accounts", "delete", NUN_USER=USER, NUN_PWD=PASSWORD, **variables)


@pytest.fixture(autouse=True)
def ann(server: Server) -> Browser:
    browser = Browser("10.0.0.1")
    browser.grant()
    browser.return_from_github(browser.post(GITHUB), [github_address(ANN)])
    return browser


def test_the_function_runs_as_a_banned_user(site: Site, ann: Browser, delete: Run) -> None:
    user = ann.grant()["user"]
    site.set({f"bans/{user}": "Spam"})
    outcome = delete(user, "--yes")
    assert f"Deleted {user} ({ANN})" in outcome.out, outcome
    assert site.value("caller") == [user, ["staff"], {"email": ANN, "name": "u"}]


def test_the_local_password_is_not_sent_to_the_node_of_the_accounts_server(
    delete: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_password, "read_password", lambda _: "the local password")
    sent = []
    monkeypatch.setattr(
        classic_client.RemoteNode, "post_json", lambda node, *_: sent.append(node.password)
    )
    delete(ANN, "--yes", NUN_PWD="")
    assert sent == ["nun-pwd"]


def test_only_the_id_remains(server: Server, ann: Browser, delete: Run) -> None:
    user = ann.grant()["user"]
    assert delete(ANN, "--yes").status == 0
    models = "auth.User", "sessions.Session", "account.EmailAddress", "socialaccount.SocialAccount"
    assert [model for model in models if server.rows(model).exists()] == []
    is_refused(delete(ANN, "--yes"), "No account has")
    assert ann.grant()["user"] != user
    assert ann.sign_in(ANN)["user"] != user


def test_the_function_can_run_after_the_deletion(site: Site, ann: Browser, delete: Run) -> None:
    user = ann.grant()["user"]
    delete(ANN, "--yes", "--account-only")
    assert "deleted already" in delete(user, "--yes").out
    assert site.value("caller") == [user, [], {}]
    is_refused(delete("account:unknown", "--yes"), "No account has")


@pytest.mark.parametrize("error", [TimeoutError, KeyboardInterrupt])
def test_an_unknown_outcome_is_reported(ann: Browser, delete: Run, error: type) -> None:
    with mock.patch.object(HTTPConnection, "getresponse", side_effect=error):
        is_refused(delete(ANN, "--yes"), "delete_account may run")
    assert ann.grant()["email"] == ANN


def test_a_pending_code_stops_working(delete: Run) -> None:
    phone = Browser("10.0.0.2")
    phone.ask(ANN)
    delete(ANN, "--yes")
    phone.enter(last_code())
    assert phone.grant()["guest"]


@pytest.mark.parametrize(
    ("keys", "variables", "reason"),
    [
        ({"debts": 1}, {}, "Pay first."),
        ({"bug": 1}, {}, "http://node refused"),
        ({}, {"ACCOUNTS_DATABASE": "bare"}, "no functions"),
        ({}, {"NUN_URL": "http://down"}, "Cannot reach http://down"),
        ({}, {"NUN_URL": "http://web"}, "not as a node does"),
    ],
)
def test_nothing_changes_if_the_call_fails(
    site: Site,
    ann: Browser,
    delete: Run,
    keys: dict[str, int],
    variables: dict[str, str],
    reason: str,
) -> None:
    site.set(keys)
    site.node.admin("create-db bare t")
    site.node.page("bare", PASSWORD, user=USER).call("set_rules", text=RULES)
    outcome = delete(ANN, "--yes", **variables)
    is_refused(outcome, reason)
    assert "--account-only" in outcome.err
    assert ann.grant()["email"] == ANN
    assert delete(ANN, "--yes", "--account-only", **variables).status == 0
    assert ann.grant()["guest"]
    assert site.value("caller") is None


def test_a_mistake_deletes_nothing(
    site: Site, ann: Browser, delete: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_refused(delete(ANN, "--yes", NUN_PWD="wrong"), "check NUN_USER and NUN_PWD")
    is_refused(delete("ann@", "--yes"), "No account has")
    is_refused(delete(ANN, "--yes", "--account-only", "--db", "d"), "--db cannot be used")
    is_refused(delete(ANN), "needs --yes")
    monkeypatch.setattr("sys.stdin", mock.Mock(readline=lambda: "n\n"))
    assert (
        f"({ANN}) from /data, and its keys from the database d at http://node?" in delete(ANN).err
    )
    assert (ann.grant()["email"], site.value("caller")) == (ANN, None)


@pytest.mark.parametrize(
    ("setting", "can_return"),
    [(None, True), ("open", True), ("a.test", True), ("b.test", False), ("closed", False)],
)
def test_the_command_says_if_the_person_can_return(
    delete: Run, setting: str | None, can_return: bool
) -> None:
    outcome = delete(ANN, "--yes", **({"ACCOUNTS_SIGN_UP": setting} if setting else {}))
    assert (outcome.status, "can return under a new id" in outcome.out) == (0, can_return)


def test_a_users_own_deletion_leaves_no_session_of_another_device(
    server: Server, ann: Browser
) -> None:
    user = Browser("10.0.0.2").sign_in(ANN)["user"]
    with mock.patch("requests.post"):
        response = ann.post("/accounts/delete", {"user": user})
    assert response["Clear-Site-Data"]
    assert not server.rows("sessions.Session").exists()


def test_a_banned_user_is_sent_to_the_operator(ann: Browser) -> None:
    forbidden = requests.Response()
    forbidden.status_code = 403
    with mock.patch("requests.post", return_value=forbidden):
        response = ann.post("/accounts/delete", {"user": ann.grant()["user"]})
    assert (response.status_code, ann.grant()["email"]) == (403, ANN)
    assert "Ask the operator" in response.json()["error"]
