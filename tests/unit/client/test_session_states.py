"""Every public call works in every state of a session, and leaves that state intact.

The calls are those of ``Database``, so a new one fails until it has a case here.
tests/integration/javascript/session_states.test.mjs does the same for the JavaScript client.
"""

import inspect
import logging
from collections.abc import Callable
from dataclasses import dataclass
from functools import wraps
from typing import Any, NamedTuple
from unittest.mock import ANY

import pytest

from nuntwist.client import Database, OutcomeUnknown, Written, bookkeeping, mistakes
from nuntwist.client.presence import EphemeralKeys
from nuntwist.client.requests import PendingRequest, RequestKind
from nuntwist.client.state import SubscriptionState
from nuntwist.client.values import Body, dropped_fields
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes import stored_files
from tests.support.memory_nodes.memory_client import MemoryDatabase
from tests.support.memory_nodes.plugins import Commands
from tests.support.memory_nodes.rules import Site
from tests.support.memory_nodes.session_app import session_app

STORED = {"k/count": 1, "k/card": {"a": 1}, "k/list": []}
GONE = "removed"


class Case(NamedTuple):
    """A use of a call, its result, and the keys of ``k/*`` that it changes."""

    use: Callable[[Any], object]
    result: object = ANY
    changes: dict[str, object] = {}  # noqa: RUF012 (it is never changed)


CASES = {
    "add": Case(lambda db: db.get(db.add("log/", 5)), 5),
    "anonymous_token": Case(lambda db: db.anonymous_token, None),
    "call": Case(lambda db: db.call("pay"), 2, {"k/count": 2}),
    "call of a plugin": Case(lambda db: db.call("append", "k/list", 5), 1, {"k/list": [5]}),
    "call that claims": Case(lambda db: db.call("claim", {"key": "k/new"}), None, {"k/new": 1}),
    "close": Case(lambda db: db.close(), None),
    "command": Case(lambda db: db.command("get k/count"), ["value 1"]),
    "count": Case(lambda db: db.count("k/*"), 3),
    "expires_at": Case(lambda db: db.expires_at("k/count"), None),
    "file_url": Case(lambda db: db.file_url("photos/1").startswith("http://node/"), True),
    "get": Case(lambda db: db.get("k/count"), 1),
    "get_many": Case(lambda db: db.get_many([*STORED, "k/new"]), STORED),
    "get_versioned": Case(lambda db: db.get_versioned("k/count").value, 1),
    "id": Case(lambda db: len(db.id), 32),
    "increment": Case(lambda db: db.increment("k/count"), 2, {"k/count": 2}),
    "increment, ephemeral": Case(lambda db: db.increment("k/new", ephemeral=True), 1, {"k/new": 1}),
    "listen": Case(lambda db: db.listen("k/*").close(), None),
    "merge": Case(lambda db: db.merge("k/card", {"b": 2}), ANY, {"k/card": {"a": 1, "b": 2}}),
    "now": Case(lambda db: db.now() > 0, True),
    "open_file": Case(lambda db: db.open_file("photos/1").read(), b"data"),
    "publish": Case(lambda db: db.publish("k/news", 1), None),
    "query": Case(lambda db: db.query("k/*"), STORED),
    "read_call": Case(lambda db: db.read_call("look", {"key": "k/count"}), 1),
    "remove": Case(lambda db: db.remove("k/count"), None, {"k/count": GONE}),
    "remove_matching": Case(lambda db: db.remove_matching("k/*"), 3, dict.fromkeys(STORED, GONE)),
    "roles": Case(lambda db: db.roles, ()),
    "set": Case(lambda db: db.set("k/new", 1, if_exists=False), ANY, {"k/new": 1}),
    "set, ephemeral": Case(lambda db: db.set("k/new", 1, ephemeral=True), ANY, {"k/new": 1}),
    "set_many": Case(lambda db: db.set_many({"k/a": 1, "k/b": 2}), None, {"k/a": 1, "k/b": 2}),
    "status": Case(lambda db: db.status in ("online", "offline"), True),
    "transaction": Case(
        lambda db: db.transaction(
            [
                {"op": "check", "key": "k/card", "if_exists": True},
                {"op": "increment", "key": "k/count"},
            ]
        ),
        Written(ANY, [2]),
        {"k/count": 2},
    ),
    "update": Case(lambda db: db.update("k/count", lambda count: count + 1), 2, {"k/count": 2}),
    "upload": Case(
        lambda db: db.upload("photos/2", b"new") == db.get_versioned("photos/2").version, True
    ),
    "user": Case(lambda db: db.user, None),
    "watch": Case(lambda db: dict(db.watch("k/*").next(5)), STORED),
    "watch of a query": Case(lambda db: list(db.watch("k/*", limit=1).next(5)), ["k/card"]),
    "watch_call": Case(lambda db: db.watch_call("look", {"key": "k/count"}).next(5).value, 1),
}
"""The first word of each name is a member of ``Database``."""

type Check = Callable[[MemoryDatabase], None]
"""Asserts with the help of another session that a state is intact."""


def keeps_key(take: Callable[[MemoryDatabase, str], object], key: str) -> Callable[[Any], Check]:
    def enter(db: MemoryDatabase) -> Check:
        take(db, key)
        taken = db.get_versioned(key)

        def check(other: MemoryDatabase) -> None:
            assert other.get_versioned(key) == taken

        return check

    return enter


def follows_key(
    watch: Callable[[MemoryDatabase], Any], value_of: Callable[[Any], object]
) -> Callable[[Any], Check]:
    def enter(db: MemoryDatabase) -> Check:
        stream = watch(db)
        stream.next(5)

        def check(other: MemoryDatabase) -> None:
            value = other.increment("k/0")
            db.driver.run()
            assert value_of(stream.next(5)) == value

        return check

    return enter


def listener(db: MemoryDatabase) -> Check:
    messages = db.listen("k/*")

    def check(other: MemoryDatabase) -> None:
        other.publish("k/news", "hello")
        assert messages.next(5).value == "hello"

    return check


def pending_write(db: MemoryDatabase) -> Check:
    """Make a write that is submitted immediately before the next request."""
    outcomes: list[object] = []
    write = PendingRequest(
        "increment", {"key": "early", "by": 1}, RequestKind.WRITE, outcomes.append
    )
    connection = db.driver.connection
    submit = connection.submit

    def submit_both(request: PendingRequest) -> Any:
        del connection.submit
        submit(write)
        return submit(request)

    connection.submit = submit_both  # type: ignore[method-assign]

    def check(other: MemoryDatabase) -> None:
        assert db.get("early") == 1
        assert [type(outcome) for outcome in outcomes] == [Body]

    return check


STATES: dict[str, Callable[[MemoryDatabase], Check]] = {
    "ephemeral key": keeps_key(lambda db, key: db.set(key, 1, ephemeral=True), "own/presence"),
    "lock": keeps_key(lambda db, key: db.set(key, 1, ephemeral=True, if_exists=False), "own/lock"),
    "key of a function": keeps_key(lambda db, key: db.call("claim", {"key": key}), "own/claim"),
    "watch": follows_key(lambda db: db.watch("k/*"), lambda view: view["k/0"]),
    "live query": follows_key(lambda db: db.watch("k/*", limit=2), lambda view: view["k/0"]),
    "query function": follows_key(
        lambda db: db.watch_call("look", {"key": "k/0"}), lambda result: result.value
    ),
    "listener": listener,
    "pending write": pending_write,
}


def lose_next_response(db: MemoryDatabase) -> None:
    """Drop the connection when the node has run the next request."""
    driver = db.driver
    send = driver.send

    def send_and_drop(message: bytes) -> None:
        del driver.send
        send(message)
        driver.soon(lambda: driver.connection.lost("cut"))

    driver.send = send_and_drop  # type: ignore[method-assign]


NETWORKS: dict[str, Callable[[MemoryDatabase], None]] = {
    "online": lambda db: None,
    "offline": lambda db: db.driver.connection.lost("cut"),
    "lost response": lose_next_response,
}


@pytest.fixture
def node() -> MemoryNode:
    site = Site(stored_files.RULES, MemoryNode(plugins=[session_app("d"), Commands()]))
    stored_files.attach(site.node, "photos/1")
    return site.node


def connect(node: MemoryNode) -> MemoryDatabase:
    return MemoryDatabase(node, "d", token="t")


def test_each_public_member_has_a_case() -> None:
    members = {name for name in dir(Database) if not name.startswith("_")}
    assert {name.replace(",", "").split()[0] for name in CASES} == members


@pytest.mark.parametrize(
    ("state", "network"),
    [*((state, "online") for state in STATES), *(("all", network) for network in NETWORKS)],
)
def test_each_call_runs_once_and_keeps_the_state(
    node: MemoryNode, state: str, network: str
) -> None:
    other = connect(node)
    for name, case in CASES.items():
        print("the case:", name)
        other.remove_matching("k/*")
        other.remove_matching("own/*")
        other.set_many({**STORED, "early": 0})
        with connect(node) as db:
            checks = [enter(db) for each, enter in STATES.items() if state in (each, "all")]
            NETWORKS[network](db)
            if network == "lost response" and name in ("command", "publish"):
                # These are never sent twice.
                with pytest.raises(OutcomeUnknown):
                    case.use(db)
            else:
                assert case.use(db) == case.result
            after = dict.fromkeys(STORED, GONE) | other.query("k/*")
            assert after == STORED | case.changes
            if name != "close":
                db.get("k/count")
                for check in checks:
                    check(other)


METHODS = [
    pytest.param(part, name, id=f"{part.__name__}.{name}")
    for part in (EphemeralKeys, SubscriptionState)
    for name, member in vars(part).items()
    if inspect.isfunction(member) and not name.startswith("__")
]


@pytest.fixture
def logged(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> Any:
    """The log of a client whose internal errors are only logged, as they are outside the tests."""
    monkeypatch.setattr(logging.getLogger(bookkeeping.__name__), "filters", [])
    return caplog


@pytest.mark.parametrize(("part", "name"), METHODS)
def test_an_error_in_the_bookkeeping_is_logged_and_loses_no_response(
    node: MemoryNode, part: type, name: str, logged: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    method = getattr(part, name)
    is_broken = False
    planted: list[Exception] = []

    @wraps(method)
    def fail(*args: object, **kwargs: object) -> object:
        if not is_broken:
            return method(*args, **kwargs)
        planted.append(KeyError("planted"))
        raise planted[-1]

    monkeypatch.setattr(part, name, fail)
    db = connect(node)
    for enter in STATES.values():
        enter(db)
    is_broken = True
    for count, disturb in enumerate(NETWORKS.values(), 1):
        disturb(db)
        assert db.call("pay") == count
        assert db.set("own/presence", count, ephemeral=True)
    errors = [record.exc_info[1] for record in logged.records if record.exc_info]
    assert [error for error in errors if error in planted] == planted


def test_an_error_in_the_search_for_lost_fields_loses_no_response(
    node: MemoryNode, logged: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    @dataclass
    class Card:
        a: int

    db = connect(node)
    db.set("card", {"a": 1, "b": 2})
    monkeypatch.setattr(dropped_fields, "_paths", lambda *_: 1 / 0)
    with mistakes.collected():
        assert db.set("card", db.get("card", type=Card))
    assert "ZeroDivisionError" in logged.text
