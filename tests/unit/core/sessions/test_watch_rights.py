"""A lost right ends only the subscriptions that need it, and a gained right is announced."""

import json
from collections.abc import Callable
from typing import Any

import pytest

from nuntwist.core.protocol.calls.requests import TIMEOUT_MS, Concern
from nuntwist.core.sessions import subscriptions
from nuntwist.core.sessions.watch_rights import MAX_AWAITED
from nuntwist.core.watches import catch_up
from nuntwist.testing import PASSWORD, USER, Connection, PageConnection
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.rooms import KINDS, RULES, Rooms, watch_params
from tests.support.memory_nodes.rules import token_of
from tests.support.memory_nodes.signed_tokens import SECRET, signed
from tests.support.memory_sets.memory_set import MemorySet

IN_A = "members/a/signed:ann"
IN_B = "members/b/signed:ann"
ROOM_A = {"patterns": ["notes/a/*"]}


def heard(page: PageConnection) -> list[str]:
    """Return the event or the method of each notification since the last call."""
    page.messages()
    notifications, page.notifications = page.notifications, []
    return [message["params"].get("event", message["method"]) for message in notifications]


def member(site: Rooms, kind: str = "pattern") -> tuple[PageConnection, str]:
    """Return Ann, who watches the rooms a and b, and the name of her subscription to a."""
    site.set({IN_A: 1, IN_B: 1})
    ann = site.visitor("ann")
    assert "position" in ann.call("watch", patterns=["notes/b/*"])
    params = watch_params(kind, "a")
    name = ann.call("watch", **params).get("window") or params["patterns"][0]
    heard(ann)
    return ann, name


def outsider(site: Rooms) -> PageConnection:
    """Return Ann, who was refused the room a."""
    ann = site.visitor("ann")
    assert kind(ann.call("watch", **ROOM_A)) == "forbidden"
    return ann


# -- losing a right --------------------------------------------------------------------------------


@pytest.mark.parametrize("watched", KINDS)
def test_a_lost_right_ends_only_its_subscription_with_the_refusal(watched: str) -> None:
    site = Rooms()
    ann, name = member(site, watched)
    secret = {"op": "set", "key": "notes/a/1", "value": "secret"}
    site.back_end.call("transaction", operations=[secret, {"op": "remove", "key": IN_A}])
    (ended,) = ann.messages()
    refusal = ann.call("watch", **watch_params(watched, "a"))
    assert ended["params"] == {"patterns": [name], "reason": "rights", "error": refusal}
    site.back_end.call("publish", key="notes/a/1", value="secret")
    site.back_end.call("publish", key="notes/b/1", value=1)
    site.set({"notes/b/1": 1})
    assert heard(ann) == ["ended", "message", "changes"]
    assert site.node.core.counters.watches_taken == 1


@pytest.mark.parametrize("watched", KINDS)
def test_a_subscription_that_stays_allowed_is_not_disturbed(watched: str) -> None:
    site = Rooms()
    ann, _ = member(site, watched)
    site.set({"rooms/a": {"open": True}})
    site.remove(IN_A)
    site.set({IN_A: 1, "admins/signed:ann": 1, "rooms/a": {"open": False}})
    site.remove(IN_A)
    assert heard(ann) == []
    site.remove("admins/signed:ann")
    assert heard(ann) == ["ended"]


def test_a_ban_ends_each_subscription_and_its_end_is_announced_once() -> None:
    site = Rooms()
    ann, _ = member(site)
    assert "window" in ann.call("watch", call={"name": "report", "args": {}})
    site.set({"bans/signed:ann": 1})
    assert [kind(message["params"]["error"]) for message in ann.messages()] == ["forbidden"] * 3
    heard(ann)
    site.remove("bans/signed:ann")
    assert heard(ann) == ["granted"]


def test_a_visitor_who_leaves_a_room_gets_the_notice_before_the_response() -> None:
    site = Rooms()
    ann, _ = member(site, "function")
    ann.send(json.dumps({"id": 9, "method": "remove", "params": {"key": IN_A}}))
    assert [message.get("method", "response") for message in ann.messages()] == [
        "ended",
        "response",
    ]


def fill_the_line(page: PageConnection) -> None:
    """Let each write to a page fill its transport."""
    session = page.protocol.session
    write = session.write

    def write_and_pause(data: bytes) -> None:
        write(data)
        page.protocol.pauseProducing()

    session.write = write_and_pause


def read_all(site: Rooms, page: PageConnection) -> list[Any]:
    for _ in range(10):
        page.protocol.resumeProducing()
        site.node.clock.advance(0.01)
        site.node.settle()
    return page.messages()


BURST = {f"notes/a/{number}": "x" * 30_000 for number in range(20)}


@pytest.mark.parametrize("watched", ["pattern", "query"])
def test_a_batch_gets_its_position_although_the_last_subscription_has_ended(watched: str) -> None:
    site = Rooms()
    ann, _ = member(site, watched)
    ann.call("unwatch", patterns=["notes/b/*"])
    fill_the_line(ann)
    writes = [{"op": "set", "key": key, "value": value} for key, value in BURST.items()]
    site.back_end.call("transaction", operations=writes)
    assert ["position" in message["params"] for message in ann.messages()] == [False]
    site.remove(IN_A)
    ended, last = read_all(site, ann)
    assert "error" in ended["params"]
    assert (last["params"]["changes"], "position" in last["params"]) == ([], True)


@pytest.mark.parametrize(("lost", "is_alone"), [(IN_A, False), (IN_B, True)])
def test_all_watches_end_only_if_the_forbidden_one_is_loading(
    monkeypatch: pytest.MonkeyPatch, lost: str, is_alone: bool
) -> None:
    monkeypatch.setattr(catch_up, "LAST_KEYS", 0)
    site = Rooms()
    ann, name = member(site)
    ann.call("unwatch", patterns=[name])
    site.set(dict(list(BURST.items())[:6]))
    fill_the_line(ann)
    assert ann.call("watch", **ROOM_A) is None
    site.remove(lost)
    ended, *chunks, response = read_all(site, ann)
    assert ["error" in ended["params"], bool(chunks), "result" in response] == [is_alone] * 3


def test_a_watch_is_not_resumed_across_the_time_without_its_right() -> None:
    site = Rooms()
    ann, _ = member(site)
    position = ann.call("watch", patterns=[])["position"]
    site.remove(IN_A)
    site.set({"notes/a/secret": 1})
    site.remove("notes/a/secret")
    site.set({IN_A: 1})
    assert ann.call("watch", **ROOM_A, since=position)["reset"]
    assert ann.changes() == []


def test_an_event_stream_gets_no_position_after_one_of_its_patterns_has_ended() -> None:
    site = Rooms()
    site.set({"rooms/a": {"open": True}, IN_B: 1})
    stream = Connection(site.node, site.node.site)
    stream.deliver(
        b"GET /v1/db/d/events?watch=notes/a/*&watch=notes/b/*&token=%b HTTP/1.0\r\n\r\n"
        % token_of("ann").encode()
    )
    assert b"event: ready" in stream.taken()
    site.set({IN_A: 1})
    site.remove("rooms/a")
    assert (stream.taken(), stream.closed) == (b"", False)
    with site.one_iteration():
        site.remove(IN_A)
        site.back_end.call("set", key="notes/b/1", value=1)
        site.node.core.pipeline.batches.commit()
        assert site.subscriptions.count == 0
    after_end = stream.taken().partition(b"event: ended\n")[2]
    assert b'"kind":"forbidden"' in after_end
    assert (b"id: " in after_end, stream.closed, site.subscriptions.total) == (False, True, 0)


def test_postponed_checks_leak_nothing_and_cost_no_other_watch_or_message(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(subscriptions, "AT_ONCE", 1)
    site = Rooms()
    site.set({"rooms/a": {"open": True}, "rooms/b": {"open": True}})
    pages = [site.visitor(f"user{number}") for number in range(6)]
    for page in pages:
        assert "position" in page.call("watch", patterns=["notes/a/*", "notes/b/*"])
    with site.one_iteration():
        site.remove("rooms/a")
        for key, value in (("notes/a/1", "secret"), ("notes/b/1", "public")):
            site.back_end.call("publish", key=key, value=value)
            site.back_end.call("set", key=key, value=value)
        assert len(site.subscriptions.rights.unchecked) == 5
    for page in pages:
        assert "secret" not in str(page.messages())
        assert sorted(heard(page)) == ["changes", "ended", "message"]
    assert site.subscriptions.count == 6


# -- gaining a right -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "params",
    [*(watch_params(watched, "a") for watched in KINDS), {"call": {"name": "report", "args": {}}}],
)
def test_a_refused_watch_is_announced_once_when_it_is_allowed(params: dict[str, Any]) -> None:
    site = Rooms()
    ann = site.visitor("ann")
    for _ in range(2):
        assert kind(ann.call("watch", **params)) == "forbidden"
    site.set({IN_B: 1, "rooms/a": {"open": False}, "bans/signed:ann": 1, IN_A: 1})
    assert heard(ann) == []
    site.remove("bans/signed:ann")
    assert (heard(ann), site.subscriptions.total) == (["granted"], 0)
    assert "position" in ann.call("watch", **params)


def test_only_the_newest_refused_rights_are_awaited() -> None:
    site = Rooms()
    ann = outsider(site)
    for room in ["b", *range(MAX_AWAITED - 1)]:
        ann.call("watch", patterns=[f"notes/{room}/*"])
    site.set({IN_A: 1})
    assert heard(ann) == []
    site.set({IN_B: 1})
    assert heard(ann) == ["granted"]


def test_an_awaited_right_takes_memory_but_is_no_watch() -> None:
    site = Rooms()
    ann = outsider(site)
    assert site.subscriptions.total == ann.protocol.session.watches.size > 0
    assert (site.subscriptions.count, site.subscriptions.watchers) == (0, 0)
    assert {session["watches"] for session in site.admin.call("sessions")["sessions"]} == {0}


def test_nothing_is_awaited_after_a_read_or_while_the_memory_is_full(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site = Rooms()
    ann = site.visitor("ann")
    assert kind(ann.call("get", pattern="notes/a/*")) == "forbidden"
    assert kind(ann.call("watch", patterns=["unknown/*"])) == "forbidden"
    monkeypatch.setattr(subscriptions, "ADMITTED_PERCENT", 0)
    assert kind(ann.call("watch", **ROOM_A)) == "forbidden"
    assert site.subscriptions.total == 0


BOB = {"id": 1, "method": "login", "params": {"database": "d", "token": token_of("bob")}}
ENDS: dict[str, Callable[[Rooms, PageConnection], object]] = {
    "disconnect": lambda site, ann: ann.close(),
    "expiry": lambda site, ann: site.node.clock.advance(4.0),
    "other roles": lambda site, ann: ann.call(
        "login", database="d", token=token_of("ann", "staff")
    ),
    "other user": lambda site, ann: ann.send(json.dumps(BOB)),
    "new rules": lambda site, ann: site.admin.call("set_rules", text=RULES + "#"),
    "dropped database": lambda site, ann: site.node.admin("drop-db d"),
    "cut off": lambda site, ann: site.node.core.pipeline.state.end_json_watches(),
}


@pytest.mark.parametrize("cause", ENDS)
def test_an_awaited_right_ends_with_the_session_the_login_and_the_database(cause: str) -> None:
    site = Rooms()
    expires = site.node.core.revoker.clock.wall() + 3
    ann = site.node.page("d", signed(sub="ann", permissions=None, exp=expires))
    ann.call("watch", **ROOM_A)
    assert site.subscriptions.total > 0
    ENDS[cause](site, ann)
    site.node.settle()
    assert (site.subscriptions.total, site.subscriptions.rights.awaited) == (0, {})


def test_an_awaited_right_outlasts_the_renewal_of_a_token() -> None:
    site = Rooms()
    ann = outsider(site)
    ann.call("login", database="d", token=token_of("ann"))
    site.set({IN_A: 1})
    assert heard(ann) == ["granted"]


# -- in a replica set ------------------------------------------------------------------------------


def replica_set(served_by: int) -> tuple[MemorySet, PageConnection, PageConnection]:
    """Return a replica set, the admin on its primary, and Ann, who was refused the room a."""
    nodes = MemorySet(size=5, concern=Concern(True, TIMEOUT_MS))
    nodes.run(2.0)
    assert nodes.primary() == 1
    for command in ("create-db d t", f"set-signing-keys keep {SECRET}"):
        nodes.nodes[1].admin(*(["use-db d t"] if "keys" in command else []), command)
        nodes.run(0.2)
    admin = nodes.nodes[1].page("d", PASSWORD, user=USER)
    admin.call("set_rules", text=RULES)
    nodes.run(0.2)
    ann = nodes.nodes[served_by].page("d", token_of("ann"))
    assert kind(ann.call("watch", **ROOM_A)) == "forbidden"
    return nodes, admin, ann


@pytest.mark.parametrize("served_by", [1, 2])
def test_a_right_is_announced_only_after_its_commit(served_by: int) -> None:
    nodes, admin, ann = replica_set(served_by)
    nodes.delay = 0.05
    admin.call("set", key=IN_A, value=1)
    nodes.run(0.09)
    assert heard(ann) == []
    nodes.run(0.3)
    assert heard(ann) == ["granted"]


@pytest.mark.parametrize("served_by", [1, 2])
def test_a_right_that_is_rolled_back_is_never_announced(served_by: int) -> None:
    nodes, admin, ann = replica_set(served_by)
    nodes.cut |= {pair for a in (1, 2) for b in (3, 4, 5) for pair in ((a, b), (b, a))}
    admin.call("set", key=IN_A, value=1)
    nodes.run(8.0)
    nodes.heal()
    nodes.run(8.0)
    assert nodes.nodes[served_by].page("d", "t").call("get", key=IN_A).get("value") is None
    notifications = heard(ann)
    assert "granted" not in notifications
    # The node no longer awaits the right, so the client must have a reason to watch again.
    assert ann.closed or notifications == ["ended"]


@pytest.mark.parametrize("is_held", [False, True])
def test_a_full_sync_disconnects_a_visitor_who_would_miss_the_notice(is_held: bool) -> None:
    nodes, admin, ann = replica_set(served_by=1)
    pipeline = nodes.nodes[1].node.core.pipeline
    if is_held:
        admin.call("set", key=IN_A, value=1)
        pipeline.batches.replace_state(lambda: lambda: 0)
    else:
        pipeline.session_manager.end_watches(ann.protocol.session.identity.database)
    nodes.run(0.1)
    assert (heard(ann), ann.closed) == ([], True)
