"""A subscription that has overtaken the writes that grant its right is requested again, and one
that loses its right ends alone."""

import json
from collections.abc import Callable
from typing import Any

import pytest
from msgspec import Raw

from nuntwist import client
from nuntwist.client.requests import MAX_IN_FLIGHT, PendingRequest, RequestKind
from nuntwist.client.waiting import AbortCall
from tests.support.memory_nodes.memory_client import MemoryDatabase
from tests.support.memory_nodes.rules import site_with_functions, token_of

RULES = """
[keys."members/{room}/{user}"]
write = "{user}"
[keys."messages/{room}/{id}"]
list = "exists members/{room}/{me}"
[keys."notes/{id}"]
list = "anyone"
write = "anyone"
[keys."slow/{id}"]
write = "anyone"
rate = "2/minute"
[functions.greeting]
call = "anyone"
[functions.checked]
call = "anyone"
"""
CODE = """
from nuntwist.app import App, Id, QueryContext, Refused
app = App()

@app.query(shared="messages/{room}/*")
def greeting(context: QueryContext, room: Id) -> str:
    return "hello"

@app.query
def checked(context: QueryContext) -> str:
    if not context.get(f"members/a/{context.user}"):
        raise Refused("You are not in this room.", "forbidden")
    return "hello"
"""
MEMBER = "members/a/signed:ann"
SUBSCRIPTIONS: dict[str, Callable[[client.Database], client.Stream[Any]]] = {
    "key": lambda db: db.watch("messages/a/1"),
    "pattern": lambda db: db.watch("messages/a/*"),
    "query": lambda db: db.watch("messages/a/*", limit=5),
    "listener": lambda db: db.listen("messages/a/*"),
    "function": lambda db: db.watch_call("greeting", {"room": "a"}),
    "function with its own check": lambda db: db.watch_call("checked"),
}


class Visitor(MemoryDatabase):
    """A visitor who can write without waiting."""

    def __init__(self, **settings: Any) -> None:
        self.site = site_with_functions(rules=RULES, code=CODE)
        self.site.set({"messages/a/1": "hello"})
        super().__init__(self.site.node, "d", token=token_of("ann"), **settings)

    def begin(self, key: str) -> AbortCall:
        params = {"key": key, "value": Raw(b"true")}
        request = PendingRequest("set", params, RequestKind.WRITE, lambda _: None)
        return self.driver.connection.submit(request)

    def begin_many(self) -> None:
        for number in range(3 * MAX_IN_FLIGHT):
            self.begin(f"notes/{number}")

    def begin_slow_backlog(self) -> None:
        """Go offline, and make writes of which the last waits for half a minute."""
        self.driver.cut()
        for number in range(3):
            self.begin(f"slow/{number}")
        self.driver.is_cut = False

    def count_watches(self, pattern: str) -> int:
        requests = [json.loads(text) for text in self.driver.sent]
        watches = [request["params"] for request in requests if request["method"] == "watch"]
        return sum(params.get("patterns") == [pattern] for params in watches)


@pytest.mark.parametrize("kind", SUBSCRIPTIONS)
def test_a_subscription_behind_many_writes_gets_the_right_that_they_grant(kind: str) -> None:
    db = Visitor()
    db.begin_many()
    db.begin(MEMBER)
    with SUBSCRIPTIONS[kind](db) as stream:
        if kind == "listener":
            db.site.back_end.call("publish", key="messages/a/2", value="hello")
        assert "hello" in repr(stream.next(1))


def test_a_watch_waits_for_a_rate_limit_and_delays_nothing_else() -> None:
    db = Visitor()
    db.begin_slow_backlog()
    db.begin(MEMBER)
    messages = db.watch("messages/a/*")
    notes = db.watch("notes/*")
    assert notes.next(1) == {}
    assert db.status == "online"
    with pytest.raises(client.Timeout):
        messages.next(5)
    assert messages.next(60) == {"messages/a/1": "hello"}
    assert db.count_watches("messages/a/*") == 2


def test_a_resumed_watch_waits_for_the_writes_that_were_made_offline() -> None:
    db = Visitor()
    db.set(MEMBER, True)
    messages = db.watch("messages/a/*")
    notes = db.watch("notes/*")
    assert messages.next(1) == {"messages/a/1": "hello"}
    assert notes.next(1) == {}
    db.begin_slow_backlog()
    db.site.back_end.call("remove", key=MEMBER)
    db.site.set({"messages/a/2": "again"})
    db.begin(MEMBER)
    assert messages.next(60) == {"messages/a/1": "hello", "messages/a/2": "again"}


def test_a_watch_without_pending_writes_is_refused_at_once() -> None:
    db = Visitor()
    db.set("notes/1", 1)
    with pytest.raises(client.Forbidden):
        db.watch("messages/a/*").next(1)
    assert db.count_watches("messages/a/*") == 1


def test_a_function_that_stays_forbidden_yields_its_error_and_later_its_result() -> None:
    db = Visitor()
    db.begin_many()
    results = db.watch_call("checked")
    assert isinstance(results.next(1).error, client.Forbidden)
    db.set(MEMBER, True)
    assert results.next(1).value == "hello"


def test_a_watch_is_retried_once_and_waits_for_no_later_write() -> None:
    db = Visitor()
    db.begin_slow_backlog()
    messages = db.watch("messages/a/*")
    db.driver.run(1)
    for number in range(3, 9):
        db.begin(f"slow/{number}")
    with pytest.raises(client.Forbidden):
        messages.next(40)
    assert db.count_watches("messages/a/*") == 2


def test_a_watch_does_not_wait_for_an_abandoned_write() -> None:
    db = Visitor()
    db.begin_slow_backlog()
    db.driver.run(1)
    give_up = db.begin(MEMBER)
    messages = db.watch("messages/a/*")
    db.driver.run(1)
    give_up()
    with pytest.raises(client.Forbidden):
        messages.next(40)


def test_a_read_that_has_skipped_a_long_pause_is_forbidden_at_its_timeout() -> None:
    db = Visitor()
    db.begin_slow_backlog()
    db.begin(MEMBER)
    db.driver.run(1)
    with pytest.raises(client.Forbidden):
        db.get("messages/a/1", timeout=5)
    assert db.get("messages/a/1", timeout=60) == "hello"


def test_a_closed_watch_is_not_retried() -> None:
    db = Visitor()
    db.begin_slow_backlog()
    messages = db.watch("messages/a/*")
    db.driver.run(1)
    messages.close()
    db.driver.run(40)
    assert db.count_watches("messages/a/*") == 1


def test_a_waiting_watch_survives_a_reconnect() -> None:
    db = Visitor()
    db.begin_slow_backlog()
    messages = db.watch("messages/a/*")
    db.driver.run(1)
    db.driver.cut()
    db.begin("slow/3")
    db.begin(MEMBER)
    db.driver.is_cut = False
    assert messages.next(90) == {"messages/a/1": "hello"}
    assert db.count_watches("messages/a/*") == 3


@pytest.mark.parametrize("kind", [kind for kind in SUBSCRIPTIONS if "own check" not in kind])
def test_a_lost_right_ends_the_streams_that_need_it_and_no_others(kind: str) -> None:
    db = Visitor()
    db.set(MEMBER, True)
    with (
        SUBSCRIPTIONS[kind](db) as first,
        SUBSCRIPTIONS[kind](db) as second,
        db.watch("notes/*") as notes,
    ):
        assert notes.next(1) == {}
        db.driver.sent.clear()
        db.site.back_end.call("remove", key=MEMBER)
        db.site.set({"notes/1": 1})
        assert notes.next(1) == {"notes/1": 1}
        for stream in (first, second):
            with pytest.raises(client.Forbidden):
                stream.next(1)
        assert [json.loads(text)["method"] for text in db.driver.sent] == ["unwatch"]


def test_a_granted_right_is_not_reported_as_an_event() -> None:
    events: list[str] = []
    db = Visitor(on_event=lambda event, _text: events.append(event))
    with pytest.raises(client.Forbidden):
        db.watch("messages/a/*").next(1)
    db.set(MEMBER, True)
    assert db.watch("messages/a/*").next(1) == {"messages/a/1": "hello"}
    assert events == []
