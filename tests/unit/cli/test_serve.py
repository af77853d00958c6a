"""The settings and the supervision of ``nun-db serve``, and the files for its image."""

from __future__ import annotations

import os
import signal
from pathlib import Path
from unittest.mock import Mock

import pytest

from nuntwist import client
from nuntwist.cli.app import entrypoint, init, serve
from nuntwist.cli.output import CliError
from nuntwist.errors import NuntwistError

ADDRESS = "0.0.0.0:8080"
ACCOUNTS = {"ACCOUNTS_ORIGIN": "https://app.test", "ACCOUNTS_MAIL": "smtp://mail.test"}
SETTINGS = {"NUN_USER": "admin", "NUN_PWD": "secret", "NUN_DBS_DIR": "/data", **ACCOUNTS}


@pytest.mark.parametrize(
    "setting",
    [
        "NUN_PWD=",
        "NUN_PWD=nun-pwd",
        "NUN_DBS_DIR=",
        "NUN_REPLICATE_ADDR=one:3014",
        "NUN_TYPO=1",
        "ACCOUNTS_MAIL=print",
        "ACCOUNTS_ORIGIN=",
    ],
)
def test_an_unfit_setting_is_named(setting: str) -> None:
    name, value = setting.split("=")
    with pytest.raises(NuntwistError, match=name):
        serve.accounts_environment(serve.node_environment(SETTINGS | {name: value}, ADDRESS))


def test_the_accounts_server_inherits_no_secrets() -> None:
    environment = serve.accounts_environment(SETTINGS | {"STRIPE_KEY": "secret", "TZ": "UTC"})
    assert environment == ACCOUNTS | {"TZ": "UTC", "ACCOUNTS_DATA": "/data/accounts"}


@pytest.mark.parametrize(("port", "other"), [(8080, ""), (80, ",tcp:80:interface=127.0.0.1")])
def test_a_configured_listener_stays_unless_it_has_the_same_port(port: int, other: str) -> None:
    environment = serve.node_environment(SETTINGS | {"NUN_HTTP_ADDR": f"127.0.0.1:{port}"}, ADDRESS)
    assert environment["NUN_HTTP_ADDR"] == ADDRESS + other


def test_a_wildcard_address_is_reached_on_loopback() -> None:
    assert serve.addresses("::", 80) == ("[::]:80", "http://[::1]:80")
    with pytest.raises(CliError, match="IP address"):
        serve.addresses("example.com", 80)


def test_only_a_failure_of_the_node_ends_the_server(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = init.TEMPLATES / "accounts"
    node = Mock(exit_status=-9)
    accounts = Mock(is_running=False, exit_status=1)
    admin = Mock()
    monkeypatch.setattr(os, "environ", dict(SETTINGS))
    monkeypatch.setattr(serve, "time", Mock(monotonic=lambda: 1.0))
    monkeypatch.setattr(serve, "NodeProcess", Mock(return_value=node))
    monkeypatch.setattr(serve, "AccountsProcess", Mock(return_value=accounts))
    monkeypatch.setattr(client, "Admin", Mock(return_value=admin))
    admin.get_rules.side_effect = ["", (folder / "rules.toml").read_text()]
    admin.check_values.side_effect = client.Unavailable("too slow")
    server = serve._Server(folder, "app", "127.0.0.1", 80)
    server.start()
    accounts.ensure_running = Mock(side_effect=CliError("no accounts"))
    server.request_reload()
    server.supervise()
    server.supervise()
    accounts.ensure_running.assert_called_once()
    node.send_signal.assert_called_once_with(signal.SIGHUP)
    node.is_running = False
    node.restart.side_effect = CliError("no node")
    with pytest.raises(CliError, match="no node"):
        server.supervise()
    log = capsys.readouterr().err
    assert "The accounts server has exited with status 1," in log
    assert "The node was killed by signal 9 (check whether memory ran out)," in log


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change an owner")
def test_a_link_in_a_volume_gives_away_no_other_file(tmp_path: Path) -> None:
    inside = tmp_path / "data/files/a"
    inside.parent.mkdir(parents=True)
    inside.touch()
    outside = tmp_path / "secret"
    outside.touch()
    inside.with_name("file").symlink_to(outside)
    inside.with_name("folder").symlink_to(tmp_path)
    entrypoint.change_owner(str(tmp_path / "data"), 3012, 3012)
    paths = (inside, inside.parent, tmp_path / "data", outside, tmp_path)
    assert [path.stat().st_uid for path in paths] == [3012, 3012, 3012, 0, 0]


@pytest.mark.parametrize("template", ["plain", "react"])
@pytest.mark.parametrize("accounts", [False, True])
def test_each_template_has_the_files_for_an_image(template: str, accounts: bool) -> None:
    files = init._files(template, accounts=accounts)
    requirement = b"nuntwist[accounts]" if accounts else b"nuntwist"
    assert requirement in files["requirements.txt"].splitlines()
    assert b"**/.env*" in files[".dockerignore"].splitlines()
    for step in (b"npm run build", b"COPY --from=pages"):
        assert files["Dockerfile"].count(step) == (template == "react")
