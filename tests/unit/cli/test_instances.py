"""The settings and the addresses of ``nun-db serve`` as an instance."""

from pathlib import Path
from unittest.mock import Mock

import pytest
from twisted.internet.task import Clock

from nuntwist.accounts.config import MALLOC_VARIABLES
from nuntwist.base.metrics import Counters
from nuntwist.cli.serve.accounts_settings import accounts_environment
from nuntwist.cli.serve.command import node_environment
from nuntwist.config import make_config
from nuntwist.errors import NodeError
from nuntwist.programs.serve import accounts_supervisor as accounts
from nuntwist.programs.serve import peer_port

ADDRESS = "0.0.0.0:8080"
ACCOUNTS = {"ACCOUNTS_ORIGIN": "https://app.test", "ACCOUNTS_MAIL": "smtp://mail.test"}
SETTINGS = ACCOUNTS | {
    "NUN_USER": "admin",
    "NUN_PWD": "a-long-password",
    "NUN_DBS_DIR": "/no-data",
    "NUN_OPLOG": "postgresql://engine",
    "NUN_CLUSTER_SECRET": "the-secret-of-the-instances",
}


@pytest.mark.parametrize(
    "setting",
    [
        "NUN_CLUSTER_SECRET=",
        "NUN_DBS_DIR=",
        "NUN_FILES=/volume/files",
        "NUN_EXTERNAL_ADDR=one:3014",
        "NUN_PEER_CA=ca.pem",
        "ACCOUNTS_DATA=/volume/accounts",
    ],
)
def test_an_unfit_setting_is_named(setting: str) -> None:
    name, value = setting.split("=")
    with pytest.raises(NodeError, match=name):
        node_environment(SETTINGS | {name: value}, ADDRESS)


@pytest.mark.parametrize("name", ["accounts/accounts.sqlite3", ".restore/pending"])
def test_the_volume_of_a_single_node_is_refused(tmp_path: Path, name: str) -> None:
    (tmp_path / name).parent.mkdir()
    (tmp_path / name).touch()
    with pytest.raises(NodeError, match="has the data of a single node"):
        node_environment(SETTINGS | {"NUN_DBS_DIR": str(tmp_path)}, ADDRESS)


def test_the_accounts_server_gets_only_the_url_that_it_uses() -> None:
    shared = {"NUN_SET_NAME": "shop", "PGSSLMODE": "require"} | MALLOC_VARIABLES
    of_image = SETTINGS | shared | {"ACCOUNTS_DATA": "/no-data/accounts"}
    environment = accounts_environment(node_environment(of_image, ADDRESS))
    assert environment == ACCOUNTS | shared | {"NUN_OPLOG": "postgresql://engine"}
    own_role = {"ACCOUNTS_POSTGRES_URL": "postgresql://accounts"}
    assert accounts_environment(of_image | own_role) == ACCOUNTS | shared | own_role


def test_the_accounts_server_starts_only_when_it_may(monkeypatch: pytest.MonkeyPatch) -> None:
    start = Mock()
    monkeypatch.setattr(accounts._AccountsProcess, "start", start)
    clock = Clock()
    listener = Mock()
    may_start = Mock(return_value=False)
    accounts.AccountsService({}, listener, Mock(), clock, Counters(), may_start).startService()
    clock.pump([accounts.CHECK_SECONDS] * 10)
    start.assert_not_called()
    listener.accept.assert_not_called()
    # An instance may wait for an operator, and its visitors must not wait with it.
    listener.accept.side_effect = BlockingIOError
    clock.advance(accounts.HOLD_SECONDS)
    listener.accept.assert_called_once()
    may_start.return_value = True
    clock.pump([accounts.CHECK_SECONDS] * 10)
    start.assert_called_once()


@pytest.mark.parametrize("local_host", [None, "93.184.216.34", "2606:2800:220:1::1"])
def test_without_a_private_address_both_settings_are_named(local_host: str | None) -> None:
    with pytest.raises(NodeError, match=r"NUN_TCP_ADDR.*NUN_EXTERNAL_ADDR"):
        peer_port.open_peer_port(local_host)


@pytest.mark.parametrize(
    ("listens_on", "external", "local_host", "expected"),
    [
        ("0.0.0.0:3014", "", "10.1.2.3", "10.1.2.3:3014"),
        ("[::]:3014", "", "fdaa::3", "[fdaa::3]:3014"),
        ("0.0.0.0:3014,[::]:3014", "", "fdaa::3", "[fdaa::3]:3014"),
        ("10.9.9.9:3014", "", None, "10.9.9.9:3014"),
        ("0.0.0.0:3014", "one:4014", "93.184.216.34", "one:4014"),
        ("0.0.0.0:3014", "", "93.184.216.34", None),
        ("0.0.0.0:3014", "", "fdaa::3", None),
        ("10.9.9.9:0", "", "10.1.2.3", None),
    ],
)
def test_a_configured_port_gets_an_address_that_others_can_reach(
    listens_on: str, external: str, local_host: str | None, expected: str | None
) -> None:
    config = make_config({}, SETTINGS | {"NUN_TCP_ADDR": listens_on, "NUN_EXTERNAL_ADDR": external})
    if expected is None:
        with pytest.raises(NodeError, match="NUN_EXTERNAL_ADDR"):
            peer_port.external_address(config, local_host)
    else:
        assert peer_port.external_address(config, local_host) == expected
