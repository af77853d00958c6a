"""The Python client refuses unknown options and wrong types before it sends anything."""

import inspect
from datetime import datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any

import numpy
import pytest

from nuntwist import client
from nuntwist.client import admin, asyncio, database, twisted
from nuntwist.client.testing import TemporaryDatabase
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.json_node import node
from tests.support.memory_nodes.memory_client import MemoryDatabase, memory_admin

__all__ = ["node"]

URL = "http://127.0.0.1:1"
Price = Enum("Price", {"LOW": Decimal(1)})
REQUIRED: dict[str, Any] = {
    "keys": ["k"],
    "members": {},
    "values": {"k": 1},
    "operations": [],
    "change": abs,
}


def calls(cls: type) -> list[str]:
    return [name for name, _ in inspect.getmembers(cls, inspect.isfunction) if name[0] != "_"]


@pytest.mark.parametrize("name", calls(database.Database) + calls(admin.Admin))
def test_every_call_refuses_an_unknown_option_and_bytes(node: MemoryNode, name: str) -> None:
    db = MemoryDatabase(node)
    call = getattr(memory_admin(node) if hasattr(admin.Admin, name) else db, name)
    parameters = inspect.signature(call).parameters.values()
    named = [parameter for parameter in parameters if parameter.kind is not parameter.VAR_KEYWORD]
    valid = {one.name: REQUIRED.get(one.name, "list") for one in named if one.default is one.empty}
    sent = len(db.driver.sent)
    with pytest.raises(TypeError, match="unheard_of"):
        call(**valid, unheard_of=1)
    for wrong in {one.name for one in named} - {"value", "default", "data"}:
        with pytest.raises(client.WrongType, match=f"`{wrong}` takes") as caught:
            call(**{**valid, wrong: b"secret"})
        assert wrong == "type" or "secret" not in str(caught.value)
    assert len(db.driver.sent) == sent


@pytest.mark.parametrize(
    ("name", "arguments", "options"),
    [
        ("remove_matching", ["log/*"], {"to": "log/1"}),
        ("remove", ["k"], {"pattern": "*"}),
        ("remove", ["k"], {"ttl_ms": 1}),
        ("update", ["k", abs], {"if_version": "1"}),
        ("query", ["*"], {"from": "a"}),
        ("count", ["*"], {"limit": 1}),
        ("watch", ["*"], {"timeout": 1}),
        ("set", [b"user/1", 1], {}),
        ("set", ["k", 1], {"ttl_ms": True}),
        ("set", ["k", 1], {"ttl_ms": timedelta(1)}),
        ("set", ["k", 1], {"if_version": None}),
        ("set", ["k", 1], {"ephemeral": "no"}),
        ("get", ["k"], {"timeout": True}),
        ("get", ["k"], {"timeout": float("nan")}),
        ("get", ["k"], {"type": "Card"}),
        ("add", [None, 1], {}),
        ("increment", ["k", True], {}),
        ("increment", ["k", 1.5], {}),
        ("merge", ["k", None], {}),
        ("merge", ["k", [("a", 1)]], {}),
        ("get_many", ["ab"], {}),
        ("get_many", [["a", b"k"]], {}),
        ("get_many", [["a", ["b"]]], {}),
        ("set_many", [["ab"]], {}),
        ("set_many", [{b"k": 1}], {}),
        ("transaction", [{"key": "k", "value": 1}], {}),
        ("transaction", [[{"value": 1}]], {}),
        ("transaction", [[{"key": b"k", "value": 1}]], {}),
        ("transaction", [[{"key": "k", "value": 1, "timeout": 1}]], {}),
        ("transaction", [[{"key": "k", "op": None}]], {}),
        ("query", ["*"], {"order_by": "n", "from_": None}),
        ("watch", ["*"], {"order_by": "n", "to": None}),
        ("watch", ["*"], {"reverse": 0}),
        *(
            ("count", ["*"], {"order_by": "n", "equal": bound})
            for bound in (b"a", Decimal(1), timedelta(1), time(), datetime.min, 2**1024, Price.LOW)
        ),
    ],
)
def test_a_call_with_an_invalid_argument_raises_and_sends_nothing(
    node: MemoryNode, name: str, arguments: list[Any], options: dict[str, Any]
) -> None:
    db = MemoryDatabase(node)
    sent = len(db.driver.sent)
    with pytest.raises(TypeError):
        getattr(db, name)(*arguments, **options)
    db.driver.run()
    assert len(db.driver.sent) == sent


@pytest.mark.parametrize("adapter", [client, asyncio, twisted])
def test_the_settings_of_a_connection_are_checked(adapter: Any) -> None:
    wrong: list[dict[str, Any]] = [{"logs": False}, {"ca_file": 3}, {"max_message_bytes": "1"}]
    for options in wrong:
        with pytest.raises(TypeError, match=next(iter(options))):
            adapter.connect(URL, "board", **options)
        with pytest.raises(TypeError, match=next(iter(options))):
            adapter.Admin(URL, "nun", "password", **options)
    with pytest.raises(client.WrongType, match="`url` takes str or a list of str, not list"):
        adapter.connect([URL.encode()], "board")
    with pytest.raises(client.WrongType, match="`password` takes str, not None"):
        adapter.Admin(URL, "nun", None)
    adapter.Admin((URL,), "nun", "password", ca_file=Path("ca.pem"), timeout=1)


def test_a_token_is_not_ignored_in_favour_of_get_token() -> None:
    with pytest.raises(client.Invalid, match="not both"):
        client.connect(URL, "board", token="a", get_token=lambda: "b")


@pytest.mark.parametrize(
    "operation",
    [
        {"op": "increment", "value": 5},
        {"op": "check", "value": 5, "if_exists": True},
        {"op": "remove", "ttl_ms": 5},
        {"op": "merge", "value": 5},
        {"value": 5, "by": 5},
    ],
)
def test_a_field_that_an_operation_does_not_use_is_refused(
    node: MemoryNode, operation: Any
) -> None:
    db = MemoryDatabase(node)
    db.set("k", 1)
    with pytest.raises(client.Invalid, match="takes"):
        db.transaction([{"key": "k", **operation}])
    assert db.get("k") == 1


def test_none_for_a_flag_means_not_given(node: MemoryNode) -> None:
    db = MemoryDatabase(node)
    db.set("k", 1, ephemeral=None, keep_ttl=None)
    assert db.query("*", reverse=None, shallow=None) == {"k": 1}


def test_a_string_in_place_of_a_list_of_roles_is_refused() -> None:
    db: Any = object.__new__(TemporaryDatabase)
    with pytest.raises(client.WrongType, match="`roles` takes a list of str, not str"):
        db.visitor("ann", roles="moderator")


def test_subclasses_and_numpy_scalars_are_accepted_as_arguments(node: MemoryNode) -> None:
    db: Any = MemoryDatabase(node)
    key, two = numpy.str_("n"), numpy.int64(2)
    assert db.increment(key, two, timeout=numpy.float32(5)) == 2
    assert db.transaction([{"op": "increment", "key": key, "by": two}]).values == [4]
    assert db.query("*", order_by=".", from_=two, limit=two, reverse=numpy.True_) == {"n": 4}


def test_argument_checking_keeps_async_methods_coroutine_functions() -> None:
    assert inspect.iscoroutinefunction(asyncio.Database.get)
