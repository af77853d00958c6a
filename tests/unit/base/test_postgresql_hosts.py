"""The order in which the hosts of a PostgreSQL URL are tried."""

from __future__ import annotations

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
