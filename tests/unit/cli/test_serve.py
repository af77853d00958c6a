"""The settings and the supervision of ``nun-db serve``, and the files for its image."""

import os
from pathlib import Path
from unittest.mock import Mock

import pytest
from twisted.internet.task import Clock

from nuntwist.accounts.config import READY, WAITING
from nuntwist.base.metrics import Counters
from nuntwist.base.time_limit import STUCK_STATUS
from nuntwist.cli import nun_db
from nuntwist.cli.app import entrypoint, init
from nuntwist.cli.output import CliError
from nuntwist.cli.serve import command as serve
from nuntwist.cli.serve import restart_loop
from nuntwist.cli.serve.accounts_settings import accounts_environment
from nuntwist.config import NodeConfig
from nuntwist.errors import NodeError
from nuntwist.programs.serve import accounts_supervisor as accounts

ADDRESS = "0.0.0.0:8080"
ACCOUNTS = {
    "ACCOUNTS_ORIGIN": "https://app.test",
    "ACCOUNTS_SIGN_UP": "open",
    "ACCOUNTS_MAIL": "smtp://mail.test",
}
SETTINGS = {"NUN_USER": "admin", "NUN_PWD": "a-long-password", "NUN_DBS_DIR": "/data", **ACCOUNTS}


@pytest.mark.parametrize(
    "setting",
    [
        "NUN_PWD=",
        "NUN_PWD=nun-pwd",
        "NUN_PWD=admin",
        "NUN_DBS_DIR=",
        "NUN_REPLICATE_ADDR=one:3014",
        "NUN_TYPO=1",
        "NUN_OPLOG=nats://engine",
        "ACCOUNTS_POSTGRES_URL=postgresql://accounts",
        "ACCOUNTS_MAIL=print",
        "ACCOUNTS_ORIGIN=",
    ],
)
def test_an_unfit_setting_is_named(setting: str) -> None:
    name, value = setting.split("=")
    with pytest.raises(NodeError, match=name):
        accounts_environment(serve.node_environment(SETTINGS | {name: value}, ADDRESS))


def test_the_accounts_server_inherits_no_secrets() -> None:
    environment = accounts_environment(SETTINGS | {"STRIPE_KEY": "secret", "TZ": "UTC"})
    assert "arena_max=1" in environment.pop("GLIBC_TUNABLES")
    assert environment == ACCOUNTS | {"TZ": "UTC", "ACCOUNTS_DATA": "/data/accounts"}


@pytest.mark.parametrize(("port", "other"), [(8080, ""), (80, ",tcp:80:interface=127.0.0.1")])
def test_a_configured_listener_stays_unless_it_has_the_same_port(port: int, other: str) -> None:
    environment = serve.node_environment(SETTINGS | {"NUN_HTTP_ADDR": f"127.0.0.1:{port}"}, ADDRESS)
    assert environment["NUN_HTTP_ADDR"] == ADDRESS + other


@pytest.mark.parametrize(
    ("setting", "host"),
    [
        ("", "0.0.0.0"),
        ("127.0.0.1:80", "127.0.0.1"),
        ("unix:/run/a,10.0.0.1:80", "10.0.0.1"),
        ("[::1]:80", "[::1]"),
        ("127.0.0.1:81", "0.0.0.0"),
        ("[::]:80,0.0.0.0:80", "0.0.0.0"),
        ("nonsense", "0.0.0.0"),
    ],
)
def test_without_bind_the_configured_address_of_the_port_is_kept(setting: str, host: str) -> None:
    assert serve.default_bind({"NUN_HTTP_ADDR": setting}, 80) == host
    in_container = {"NUN_HTTP_ADDR": setting, "NUNTWIST_CONTAINER": "yes"}
    assert serve.default_bind(in_container, 80) == "0.0.0.0"


def test_a_wildcard_address_is_reached_on_loopback() -> None:
    assert serve.addresses("::", 80) == ("[::]:80", "http://[::1]:80")
    assert serve.addresses("app.internal", 80) == ("app.internal:80", "http://app.internal:80")
    with pytest.raises(CliError, match="IP address"):
        serve.addresses("example.com:80", 80)


@pytest.mark.parametrize(
    ("address", "other"),
    [("0.0.0.0:80", r",tcp:80:interface=\:\:"), ("[::]:80", ""), ("127.0.0.1:80", "")],
)
def test_ipv6_can_be_added_to_the_default_address(address: str, other: str) -> None:
    settings = SETTINGS | {"NUN_HTTP_ADDR": "0.0.0.0:80,[::]:80"}
    assert serve.node_environment(settings, address)["NUN_HTTP_ADDR"] == address + other


def test_a_short_password_is_accepted_only_where_no_other_machine_can_try_it() -> None:
    settings = SETTINGS | {"NUN_PWD": "admin"}
    serve.node_environment(settings, "127.0.0.1:80")
    for exposure in ({"NUN_TCP_ADDR": "0.0.0.0:3014"}, {"NUN_TRUSTED_PROXIES": "127.0.0.1"}):
        with pytest.raises(CliError, match="could be guessed"):
            serve.node_environment(settings | exposure, "127.0.0.1:80")


@pytest.mark.parametrize("network", ["0.0.0.0/0", "::/0", "10.0.0.0/8"])
def test_trusting_every_address_causes_a_warning(network: str) -> None:
    warnings = " ".join(NodeConfig(trusted_proxies=(network,)).warnings)
    assert ("includes every address" in warnings) == network.endswith("/0")


def test_the_restart_loop_knows_the_status_of_a_stuck_node() -> None:
    assert restart_loop.STUCK_STATUS == STUCK_STATUS


def test_a_failing_accounts_server_is_retried_ever_later_and_keeps_no_request_waiting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    start = Mock(side_effect=OSError(12, "no memory"))
    monkeypatch.setattr(accounts._AccountsProcess, "start", start)
    clock = Clock()
    request = Mock()
    listener = Mock()
    listener.accept.side_effect = [(request, None), *[BlockingIOError] * 40]
    environment = {"ACCOUNTS_DATA": str(tmp_path)}
    service = accounts.AccountsService(environment, listener, Mock(), clock, Counters())
    service.startService()
    clock.pump([accounts.CHECK_SECONDS] * 40)
    assert service.first_start.result is False
    assert start.call_count == 7
    request.close.assert_called_once()
    service.stopService()
    assert not clock.getDelayedCalls()


def test_an_accounts_server_is_killed_only_when_its_heartbeats_stop() -> None:
    clock = Clock()
    on_ready = Mock()
    process = accounts._AccountsProcess(on_ready, Mock(), Mock(), clock)
    process.transport = Mock()
    process.is_running = True
    for state in [WAITING] * 100 + [READY] * 100:
        process._on_state(state)
        clock.pump([0.5] * 2)
        assert process.is_responsive == (state == READY)
    on_ready.assert_called_once()
    # A pause of the node itself does not count.
    clock.advance(3600)
    assert process.is_responsive
    clock.pump([0.5] * 6)
    assert not process.is_responsive
    process.transport.signalProcess.assert_not_called()
    clock.pump([0.5] * 12)
    process.transport.signalProcess.assert_called_once_with("KILL")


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
    for backup in (b"*.nun", b"*.incomplete", b"nun-backup-files", b"accounts.zip"):
        assert b"**/" + backup in files[".dockerignore"].splitlines()
        assert backup in files[".gitignore"].splitlines()
    for step in (b"npm run build", b"COPY --from=pages"):
        assert files["Dockerfile"].count(step) == (template == "react")
    # A second copy would put the settings of the build into a layer of the image.
    assert files["Dockerfile"].count(b"COPY . .") == 1


@pytest.mark.parametrize(
    ("variables", "port"),
    [
        ({"NUN_DBS_DIR": "/data"}, 8080),
        ({}, 3013),
        ({"NUN_DBS_DIR": "/data", "NUN_HTTP_ADDR": "0.0.0.0:3013"}, 3013),
        ({"NUN_DBS_DIR": "/data", "NUN_URL": "http://127.0.0.1:9000"}, 9000),
    ],
)
def test_subcommands_use_port_only_in_the_environment_of_serve(
    variables: dict[str, str], port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "environ", {"PORT": "8080", **variables})
    with nun_db.make_context("nun-db", ["help"]) as context:
        nun_db.invoke(context)
    assert context.obj.host == f"http://127.0.0.1:{port}"
