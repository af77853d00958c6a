"""A few connections to SQLite stay open, and carry nothing over from one request to the next."""

from collections.abc import Callable, Iterator
from pathlib import Path
from queue import LifoQueue
from typing import Any

import pytest
from django.db import connection

from nuntwist.accounts.sqlite_pool import base
from tests.support.accounts_server import set_up_django


@pytest.fixture
def connect(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[], Any]]:
    """Connects as a new thread would, through an empty pool."""
    set_up_django()
    monkeypatch.setattr(base, "_idle", LifoQueue(base._idle.maxsize))
    options = connection.settings_dict | {"NAME": tmp_path / "db"}
    wrappers = []

    def open_one() -> Any:
        wrappers.append(base.DatabaseWrapper(options))
        wrappers[-1].cursor().execute("CREATE TABLE IF NOT EXISTS t (n)")
        return wrappers[-1]

    yield open_one
    for wrapper in wrappers:
        wrapper.close()
        wrapper.close_pool()


def test_only_a_few_connections_of_a_burst_are_reused(connect: Callable[[], Any]) -> None:
    burst = [connect() for _ in range(40)]
    first = {wrapper.connection for wrapper in burst}
    for wrapper in burst:
        wrapper.close()
    second = {connect().connection for _ in range(40)}
    assert (len(second), len(first & second)) == (40, base.MAX_IDLE)


def test_an_unfinished_transaction_is_rolled_back(connect: Callable[[], Any]) -> None:
    failed = connect()
    failed.cursor().execute("BEGIN")
    failed.cursor().execute("INSERT INTO t VALUES (1)")
    failed.close()
    assert connect().cursor().execute("SELECT n FROM t").fetchall() == []


def test_a_closed_pool_leaves_a_single_file(connect: Callable[[], Any], tmp_path: Path) -> None:
    wrapper = connect()
    wrapper.close()
    assert (tmp_path / "db-wal").exists()
    wrapper.close_pool()
    assert list(tmp_path.iterdir()) == [tmp_path / "db"]
