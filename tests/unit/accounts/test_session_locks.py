"""The connection that locks sessions in PostgreSQL, and the errors about that database."""

from unittest.mock import Mock

import psycopg
import pytest

from nuntwist.accounts.config import AccountsStartError, AccountsUnreachable, PostgresLocation
from nuntwist.accounts.postgresql import AccountsSchema, SessionLocks
from nuntwist.base.postgresql import PostgresConnector


def schema(name: str = "shop", url: str = "postgresql://user:hidden@host/db") -> AccountsSchema:
    return AccountsSchema(PostgresLocation(url, name, "ACCOUNTS_POSTGRES_URL"))


def connection(grants: bool) -> Mock:
    result = Mock(closed=False)
    result.execute.return_value.fetchall.return_value = [(grants,)]
    return result


def unlocks(of: Mock) -> int:
    return sum("unlock" in call.args[0] for call in of.execute.call_args_list)


def test_a_lock_is_released_only_on_the_connection_that_got_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    before, after = connection(grants=True), connection(grants=False)
    monkeypatch.setattr(PostgresConnector, "connect", Mock(side_effect=[before, after]))
    locks = SessionLocks(schema())

    def fail(*_: object) -> None:
        before.closed = True
        raise psycopg.OperationalError("PostgreSQL has restarted")

    with locks.hold("ann") as is_locked:
        assert is_locked
        before.execute.side_effect = fail
        with locks.hold("bob") as is_locked:
            assert not is_locked
    assert (unlocks(before), unlocks(after)) == (1, 0)


def test_two_replica_sets_share_no_locks() -> None:
    assert schema("one").lock_number("write") != schema("two").lock_number("write")


def test_a_refused_connection_is_temporary_only_for_the_url_that_the_node_uses() -> None:
    error = AccountsUnreachable("Connection refused")
    shared = AccountsSchema(PostgresLocation("postgresql://host/db", "shop", "NUN_OPLOG"))
    assert shared.is_temporary(error)
    assert not schema().is_temporary(error)


def test_errors_name_the_variable_and_hide_the_password(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        PostgresConnector, "connect", Mock(side_effect=psycopg.Error("hidden is wrong"))
    )
    with pytest.raises(AccountsStartError, match=r"ACCOUNTS_POSTGRES_URL: \*\*\* is wrong"):
        schema().exists()
    with pytest.raises(AccountsStartError, match="ACCOUNTS_POSTGRES_URL is not a valid") as caught:
        schema(url="postgresql://user:hid@den@host/db")
    assert "den" not in str(caught.value)
