"""The order in which the hosts of a PostgreSQL URL are tried, and names that move."""

import math
from unittest.mock import Mock

import pytest

from nuntwist.base.postgresql import PostgresConnector, with_host_first


def parameters(hosts: str) -> dict[str, object]:
    return PostgresConnector(f"postgresql://{hosts}/db", "NUN_OPLOG").parameters


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("b", "b"),
        ("", ""),
        ("b,a", "b,a"),
        ("a,b,c", "b,c,a"),
        ("a:1,b", "b,a:1"),
        ("b:1,b:5432", "b:5432,b:1"),
    ],
)
def test_the_used_host_moves_to_the_front_with_its_port(before: str, after: str) -> None:
    used = Mock(host="b", hostaddr="10.0.0.2", port=5432)
    assert with_host_first(parameters(before), used) == parameters(after)


@pytest.mark.parametrize(("address", "has_moved"), [("10.0.0.2", False), ("10.0.0.3", True)])
def test_a_name_has_moved_only_if_it_has_lost_the_address_in_use(
    monkeypatch: pytest.MonkeyPatch, address: str, has_moved: bool
) -> None:
    found = [(0, 0, 0, "", (each, 5432)) for each in ("10.0.0.1", address)]
    monkeypatch.setattr("socket.getaddrinfo", Mock(return_value=found))
    connector = PostgresConnector("postgresql://b/db", "NUN_OPLOG")
    connector._follows_name_until = math.inf
    connection = Mock(info=Mock(host="b", hostaddr="10.0.0.2", port=5432))
    assert connector.has_name_moved_again(connection) == has_moved
