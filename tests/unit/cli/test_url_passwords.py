"""No part of a URL's password reaches an error or a log, even if it is not percent-encoded."""

import io
from pathlib import Path

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.accounts import config as accounts
from nuntwist.base.postgresql import PostgresConnector
from nuntwist.client import Invalid
from nuntwist.client.proxy import proxy_for
from nuntwist.client.settings import websocket_url
from nuntwist.cluster.shared_log import nats
from nuntwist.config import make_config
from nuntwist.core.sessions.audit import Audit
from nuntwist.errors import NodeError
from nuntwist.model.access.rules.issuers import is_safe_url
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.fake_node import Network, Run, behind, run

__all__ = ["run"]

PASSWORDS = [f"5757{character}hidden" for character in "#/?@%[ ,:"]
ACCOUNTS = {"ACCOUNTS_ORIGIN": "https://a.test", "ACCOUNTS_DATA": "data", "ACCOUNTS_MAIL": "print"}
GITHUB = {"ACCOUNTS_GITHUB_ID": "id", "ACCOUNTS_GITHUB_SECRET": "secret"}


def urls(scheme: str) -> list[str]:
    return [f"{scheme}://ann:{password}@host" for password in PASSWORDS]


def assert_hidden(output: object) -> None:
    assert "5757" not in str(output)
    assert "hidden" not in str(output)


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode(user="nun", password="nun-pwd")
    node.admin("create-db d t").close()
    return node


@pytest.fixture
def net(node: MemoryNode) -> Network:
    return Network(**{"127.0.0.1": behind(node)})


@pytest.mark.parametrize(
    ("scheme", "command"),
    [
        ("http", "--host URL exec keys"),
        ("http", "--host URL status"),
        ("http", "--host URL get -d d k"),
        ("http", "--host http://127.0.0.1,URL status"),
        ("ftp", "--host URL backup file"),
        ("http", "import -d e -t t --host URL"),
        ("ws", "link add -d d URL site"),
        ("s3", "backup URL/key"),
        ("s3", "backup file --files URL"),
        ("s3", "restore URL/key"),
    ],
)
def test_a_command_refuses_credentials(
    run: Run, scheme: str, command: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    for url in urls(scheme):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"token")))
        result = run(*(word.replace("URL", url) for word in command.split()))
        assert "must not contain" in result[2]
        assert_hidden(result)


def test_a_url_in_place_of_a_file_is_shown_without_its_password(run: Run) -> None:
    for url in urls("https"):
        assert "https://***@host cannot be read" in run("restore", url).err


def test_a_backup_refuses_credentials_in_the_url_of_s3(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    for url in urls("https"):
        monkeypatch.setenv("NUN_S3_API_URL", url)
        result = run("restore", "s3://bucket/key")
        assert "must not contain" in result[2]
        assert_hidden(result)


@pytest.mark.parametrize(
    "name",
    ["ACCOUNTS_URL", "ALLOWED_ORIGINS", "FILES", "HTTP_ADDR", "REPLICATE_ADDR", "S3_API_URL"],
)
def test_a_setting_of_the_node_refuses_credentials(name: str) -> None:
    for url in urls("http") + urls("s3"):
        with pytest.raises(NodeError, match=name) as caught:
            make_config({}, {f"NUN_{name}": url})
        assert_hidden(caught.value)


@pytest.mark.parametrize("name", ["ORIGIN", "NODE", "GITHUB_URL"])
def test_a_setting_of_the_accounts_server_refuses_credentials(name: str) -> None:
    for url in urls("http"):
        with pytest.raises(NodeError, match=name) as caught:
            accounts.read(ACCOUNTS | GITHUB | {f"ACCOUNTS_{name}": url})
        assert_hidden(caught.value)


@pytest.mark.parametrize("scheme", ["smtp", "http", "nats", "postgresql"])
def test_a_url_that_takes_a_password_names_the_right_host_or_is_refused_with_the_remedy(
    scheme: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def host_of(url: str) -> str:
        if scheme == "smtp":
            return accounts.read(ACCOUNTS | {"ACCOUNTS_MAIL": url}).mail.hostname
        if scheme == "nats":
            return nats.parse_url(url).servers[0]
        if scheme == "postgresql":
            return PostgresConnector(url, "NUN_OPLOG").parameters["host"]
        monkeypatch.setenv("http_proxy", url)
        return proxy_for("http://node.test").host

    hosts = ("host", "nats://host:4222")
    assert host_of(f"{scheme}://ann:57%23x@host") in hosts
    for url in urls(scheme):
        try:
            outcome = host_of(url)
        except (NodeError, Invalid, ValueError) as error:
            outcome = str(error)
        assert outcome in hosts or "percent-encode" in outcome.lower()
        assert_hidden(outcome)


def test_the_audit_log_hides_the_password_of_a_refused_link(node: MemoryNode) -> None:
    node.core.pipeline.dispatcher.audit = Audit(node.core.catalogue, node.core.registry.operations)
    admin = node.admin()
    # In a classic command, a space ends the URL.
    for url in (url for url in urls("ws") if " " not in url):
        with capturedLogs() as events:
            admin.send(f"link-db d {url} site token\nunlink-db d {url}")
        logged = [formatEvent(event) for event in events]
        assert "ws://***@host" in logged[0]
        assert_hidden([logged, admin.received()])


def test_an_issuer_has_no_credentials() -> None:
    assert not any(map(is_safe_url, urls("https")))


def test_an_at_sign_in_a_path_is_no_password() -> None:
    assert websocket_url("https://a.test/@ann") == "wss://a.test/@ann/v1/ws"
