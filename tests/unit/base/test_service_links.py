"""The variables that Kubernetes sets for services are not mistaken for settings."""

import pytest

from nuntwist.accounts import config as accounts
from nuntwist.base.service_links import is_service_link
from nuntwist.config import ELSEWHERE, SETTINGS, make_config
from nuntwist.errors import ConfigError

ACCOUNTS = {"ACCOUNTS_ORIGIN": "https://a.test", "ACCOUNTS_DATA": "data", "ACCOUNTS_MAIL": "print"}
LINKS = {
    "SERVICE_HOST": "10.0.0.1",
    "SERVICE_PORT": "80",
    "SERVICE_PORT_WEB_SOCKET": "80",
    "PORT": "tcp://10.0.0.1:80",
    "PORT_80_TCP": "tcp://10.0.0.1:80",
    "PORT_80_TCP_PROTO": "tcp",
    "PORT_80_TCP_PORT": "80",
    "PORT_80_TCP_ADDR": "10.0.0.1",
    "PORT_443_UDP_ADDR": "10.0.0.1",
}


@pytest.mark.parametrize("service", ["NUN", "NUN_DB", "NUN_DB_0", "ACCOUNTS", "ACCOUNTS_MAIL"])
def test_the_variables_of_a_service_change_nothing(service: str) -> None:
    links = {f"{service}_{suffix}": value for suffix, value in LINKS.items()}
    assert make_config({}, links) == make_config({}, {})
    assert accounts.read(ACCOUNTS | links) == accounts.read(ACCOUNTS)


@pytest.mark.parametrize(
    ("suffix", "value"), [("PORT", "80"), ("HOST", "a.test"), ("TCP_ADRR", "tcp://10.0.0.1:80")]
)
def test_a_similar_mistake_is_refused(suffix: str, value: str) -> None:
    with pytest.raises(ConfigError, match="not a setting"):
        make_config({}, {f"NUN_{suffix}": value})
    with pytest.raises(accounts.AccountsStartError, match="not a setting"):
        accounts.read(ACCOUNTS | {f"ACCOUNTS_{suffix}": value})


def test_no_service_can_overwrite_a_setting() -> None:
    names = [*(setting.variable for setting in SETTINGS), *ELSEWHERE, *accounts.VARIABLES]
    assert not [name for name in names if is_service_link(name, LINKS["PORT"])]
