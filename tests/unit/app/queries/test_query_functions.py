"""Query functions on one node: read sets, sharing, rights, errors and the queue of reruns."""

import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from nuntwist.app import App, Id, QueryContext, Refused
from nuntwist.base.limits import Limits
from nuntwist.base.time_limit import Interrupted
from nuntwist.core.sessions.query_results import MAX_GROUPS
from nuntwist.model.queries.field_index import FieldIndex
from nuntwist.testing import PASSWORD, USER, MemoryNode, PageConnection
from tests.support.memory_nodes.busy_node import BusyClock, call, send
from tests.support.memory_nodes.rules import Site
from tests.support.memory_nodes.signed_tokens import signed
from tests.support.memory_sets.sites import World

RULES = """
[auth]
banned = "exists bans/{me}"
claims = ["plan"]
[functions.private]
call = "not exists muted/{me}"
rate = "5/hour"
[functions.public]
call = "anyone"
[keys."rooms/{room}/{id}"]
list = "exists members/{room}/{me}/*"
[keys.report]
read = "role staff"
[keys."n/{id}"]
list = "anyone"
write = "anyone"
"""


class QuerySite(Site):
    """A node whose queries ``private`` and ``public`` (which is shared) both run ``body``.

    :ivar runs: the argument ``room`` of each run so far.
    :ivar seconds: how long a run appears to take.
    :ivar cpu_share: the fraction of that time in which the node has a CPU.
    """

    def __init__(self, body: Callable[[Any], Any], **limits: Any) -> None:
        app = App("d")
        clock = BusyClock()
        self.runs: list[str] = []
        self.seconds = 0.0

        @app.query
        def private(context: QueryContext, room: Id = "a") -> Any:
            self.runs.append(room)
            clock.spend(self.seconds)
            return body(context)

        @app.query(shared="rooms/{room}/*")
        def public(context: QueryContext, room: Id = "a") -> Any:
            return private(context, room)

        super().__init__(RULES, MemoryNode(plugins=[app], clock=clock, limits=Limits(**limits)))
        self.cpu_share = 1.0
        self.node.core.plugin_calls.time_limit.cpu_time = lambda: clock.now * self.cpu_share
        self.set({"members/a/signed:ann/x": 1, "members/a/signed:bob/x": 1})

    def watcher(self, user: str = "ann", name: str = "private", **args: Any) -> PageConnection:
        page = self.visitor(user)
        assert "window" in (response := watch(page, name, **args)), response
        return page

    def fill(self, count: int) -> None:
        writes = [{"key": f"n/{number}", "value": {"at": number}} for number in range(count)]
        for start in range(0, count, 1_000):
            self.back_end.call("transaction", operations=writes[start : start + 1_000])


def watch(page: PageConnection, name: str = "private", **args: Any) -> Any:
    return page.call("watch", call={"name": name, "args": args})


def windows(page: PageConnection) -> list[Any]:
    page.messages()
    messages, page.notifications = page.notifications, []
    return [window for message in messages for window in message["params"].get("windows", ())]


def results(page: PageConnection) -> list[Any]:
    """Return the new values, and the messages of the new errors."""
    return [
        window["error"]["message"] if "error" in window else window["value"]
        for window in windows(page)
    ]


def test_a_result_follows_an_absent_key_and_is_sent_only_when_it_changes() -> None:
    site = QuerySite(lambda context: context.get(context.get("pointer", "x"), 0) // 10)
    page = site.watcher()
    assert results(page) == [0]
    site.set({"x": 1})
    assert (len(site.runs), results(page)) == (2, [])
    site.set({"y": 20, "pointer": "y", "x": 30, "yy": 1})
    assert (len(site.runs), results(page)) == (3, [2])


@pytest.mark.parametrize(("reverse", "far", "near"), [(False, 8, 0), (True, 1, 9)])
def test_a_write_beyond_the_limit_causes_no_run(reverse: bool, far: int, near: int) -> None:
    site = QuerySite(lambda c: list(c.query("n/*", order_by="at", limit=2, reverse=reverse)))
    site.fill(10)
    page = site.watcher()
    site.set({f"n/{far}": {"at": 5}})
    assert len(site.runs) == 1
    site.back_end.call("remove", key=f"n/{near}")
    assert [f"n/{near}" in keys for keys in results(page)] == [True, False]


@pytest.mark.parametrize("key", ["k/{}", "{}/k"])
def test_a_large_read_set_stays_exact_and_is_released(key: str) -> None:
    numbers = range(MAX_GROUPS + 1)
    site = QuerySite(lambda context: sum(context.get(key.format(n), 0) for n in numbers))
    subscriptions = site.node.core.pipeline.subscriptions
    page = site.watcher()
    assert len(subscriptions.groups) == 1
    site.set({key.format("1x"): 1, key.format(7): 2})
    assert (len(site.runs), results(page)) == (2, [0, 2])
    page.call("unwatch", call={"name": "private"})
    assert (len(subscriptions.groups), subscriptions.total, subscriptions.results) == (0, 0, {})


def test_users_with_equal_watches_get_their_own_results() -> None:
    site = QuerySite(lambda context: [context.user, context.get("n/1")])
    pages = {user: site.watcher(user) for user in ("ann", "bob")}
    for page in pages.values():
        page.call("watch", patterns=["n/*"])
    pipeline = site.node.core.pipeline
    send(site.back_end, "set", key="n/1", value=1)
    # Let the results change before the pass of the pattern, as when that pass is resting.
    pipeline.batches.commit()
    for result in pipeline.subscriptions.results.values():
        result.match()
    pipeline.changes.reruns.run_slice()
    site.node.clock.advance(0)
    for user, page in pages.items():
        assert results(page) == [[f"signed:{user}", None], [f"signed:{user}", 1]]


def test_a_shared_query_runs_once_for_those_who_may_list_its_pattern() -> None:
    site = QuerySite(lambda context: context.count("rooms/a/*"))
    pages = [site.watcher("ann", "public"), site.watcher("bob", "public"), site.back_end]
    watch(site.back_end, "public")
    site.set({"rooms/a/1": 1})
    assert [results(page) for page in pages] == [[0, 1]] * 3
    assert len(site.runs) == 2
    assert watch(pages[0], "public", room="b")["data"]["kind"] == "forbidden"
    assert site.visitor("eve").call("read_call", name="public")["data"]["kind"] == "forbidden"


@pytest.mark.parametrize(
    ("name", "write"),
    [
        ("private", {"key": "bans/signed:ann", "value": 1}),
        ("private", {"key": "muted/signed:ann", "value": 1}),
        ("public", {"key": "members/a/signed:ann/x", "op": "remove"}),
    ],
)
def test_a_subscriber_who_loses_a_right_is_cut_off(name: str, write: dict[str, Any]) -> None:
    site = QuerySite(lambda context: context.get("x"))
    page = site.watcher("ann", name)
    other = site.watcher("bob", name)
    site.back_end.call("transaction", operations=[{"key": "x", "value": 1}, write])
    assert (results(page), results(other)) == ([None], [None, 1])
    assert watch(page, name)["data"]["kind"] == "forbidden"


def test_require_and_refusals_recover() -> None:
    def body(context: QueryContext) -> Any:
        context.require("read", "rooms/a/1")
        if not context.get("open"):
            raise Refused("closed")
        return 1 / context.get("x", 0)

    site = QuerySite(body)
    page = site.watcher("eve")
    site.set({"members/a/signed:eve/x": 1, "open": True, "x": 2})
    forbidden, closed, failed, value = results(page)
    assert "do not allow read" in forbidden
    assert "the query private has failed" in failed
    assert (closed, value) == ("closed", 0.5)


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (lambda context: context.user, "context.user"),
        (lambda context: context.roles, "context.roles"),
        (lambda context: context.claims, "context.claims"),
        (lambda context: context.require("read", "n/1"), "context.require"),
        (lambda context: context.now, "pass the time as an argument"),
        (lambda context: context.set("x", 1), "use @app.transaction"),
        (lambda context: context.schedule("job"), "use @app.transaction"),
        (lambda context: "x" * (1 << 20), "too long"),
    ],
)
def test_a_misuse_is_explained(body: Callable[[Any], Any], message: str) -> None:
    assert message in QuerySite(body).back_end.call("read_call", name="public")["message"]


def test_a_wrong_request_is_refused() -> None:
    site = QuerySite(lambda context: 1)
    assert "readCall" in site.back_end.call("call", name="private")["message"]
    assert "no such query" in watch(site.back_end, "missing")["message"]
    assert "`Id`" in watch(site.back_end, room="a/b")["message"]
    site.node.admin("create-db e tok", "use-db d t", "set-permissions all r *")
    assert "permission list" in watch(site.node.page("d", "t"))["message"]
    assert "--app" in watch(site.node.page("e"))["message"]


@pytest.mark.parametrize("shared", ["a/{text}/*", "a/{missing}/*", "a/{me}/*", "a/b*", True])
def test_a_wrong_pattern_is_refused(shared: Any) -> None:
    def query(context: QueryContext, text: str) -> None:
        pass

    with pytest.raises((TypeError, ValueError), match="`shared` of the query"):
        App().query(shared=shared)(query)


def test_the_rate_counts_subscriptions_and_not_reruns() -> None:
    site = QuerySite(lambda context: context.count("n/*"))
    page = site.watcher()
    site.set({f"n/{number}": 1 for number in range(9)})
    assert results(page) == list(range(10))
    assert ["window" in watch(page, room=room) for room in "bcdef"] == [True] * 4 + [False]


def test_an_unchanged_result_is_not_sent_after_a_reconnect() -> None:
    site = QuerySite(lambda context: context.get("x"))
    (first,) = windows(site.watcher())
    for key, is_sent in (("other", False), ("x", True)):
        site.set({key: 1})
        page = site.visitor("ann")
        response = page.call(
            "watch", call={"name": "private"}, since=first["position"], digest=first["digest"]
        )
        (window,) = windows(page)
        assert ("value" in window) == is_sent
        assert (window["position"], response["reset"]) == (response["position"], False)


def test_a_token_with_other_claims_gets_another_result() -> None:
    site = QuerySite(lambda context: context.claims.get("plan"))
    page = site.watcher()
    token = signed(sub="ann", permissions=None, plan="gold", exp=1_767_312_000)
    page.call("login", database="d", token=token)
    watch(page)
    assert results(page) == [None, "gold"]


@pytest.mark.parametrize(
    ("claims", "expected"),
    [({"roles": ["staff"]}, [["staff"], None]), ({"plan": "gold"}, [[], "gold"])],
)
def test_two_sessions_of_a_user_share_no_result_if_their_tokens_differ(
    claims: dict[str, Any], expected: list[Any]
) -> None:
    site = QuerySite(lambda context: [sorted(context.roles), context.claims.get("plan")])
    privileged = site.node.page("d", signed(sub="ann", permissions=None, **claims))
    watch(privileged)
    assert results(site.watcher("ann")) == [[[], None]]
    assert results(privileged) == [expected]


def test_a_query_does_not_rerun_for_a_revoked_session() -> None:
    site = QuerySite(lambda context: context.get("x"))
    page = site.watcher()
    page.protocol.session.status.revoke()
    site.set({"x": 1})
    assert len(site.runs) == 1


@pytest.mark.parametrize("is_revoked", [False, True])
def test_a_query_that_waits_for_an_index_does_not_run_for_a_revoked_session(
    is_revoked: bool,
) -> None:
    def body(context: QueryContext) -> Any:
        if is_revoked:
            # The first run finds no index, so the session is revoked before the second.
            page.protocol.session.status.revoke()
        return list(context.query("n/*", order_by="at", limit=1))

    site = QuerySite(body)
    site.fill(3_000)
    page = site.visitor("ann")
    send(page, "read_call", name="private")
    site.node.clock.advance(1.0)
    assert len(site.runs) == (1 if is_revoked else 2)


def test_a_run_waits_for_a_large_index_even_if_the_function_catches_errors() -> None:
    def body(context: QueryContext) -> Any:
        with suppress(Exception):
            return list(context.query("n/*", order_by=context.get("by"), limit=1, reverse=True))
        return "failed"

    site = QuerySite(body)
    site.fill(3_000)
    site.set({"by": "missing"})
    page = site.watcher()
    site.set({"by": "at"})
    assert results(page) == [["n/999"], ["n/2999"]]


def test_a_query_cannot_pin_more_indexes_than_an_address_may_have() -> None:
    def body(context: QueryContext) -> Any:
        return [context.count(f"r{n}/*", where={"a": 1}) for n in range(context.get("rooms", 3))]

    site = QuerySite(body, indexes=8)
    page = site.watcher()
    assert "no room for all the indexes" in results(page)[0]
    site.set({"rooms": 2})
    site.node.clock.advance(1)
    assert results(page) == [[0, 0]]


def test_a_result_counts_as_memory_of_watches() -> None:
    site = QuerySite(lambda context: "x" * context.get("size", 1), watch_total=100_000)
    site.watcher()
    site.set({"size": 100_000})
    assert site.node.core.counters.watches_closed == 1
    assert site.node.core.pipeline.subscriptions.total == 0


def test_a_slow_query_backs_off_and_many_writes_cause_one_run() -> None:
    site = QuerySite(lambda context: context.count("n/*"))
    site.seconds = 0.11
    page = site.watcher()
    site.set({"n/1": 1, "n/2": 1})
    assert results(page) == [0]
    site.node.clock.advance(1.01)
    site.set({"n/3": 1})
    site.node.clock.advance(1.5)
    assert results(page) == [2]
    site.node.clock.advance(0.7)
    assert results(page) == [3]


def test_a_fast_query_on_a_throttled_cpu_does_not_back_off() -> None:
    site = QuerySite(lambda context: context.get("x"))
    site.seconds = 0.13
    site.cpu_share = 0.1
    page = site.watcher()
    for number in range(5):
        call(site.back_end, "set", key="x", value=number)
        site.node.clock.advance(0.5)
    assert results(page) == [None, *range(5)]


def test_a_query_that_is_interrupted_while_it_blocks_backs_off() -> None:
    def body(context: QueryContext) -> None:
        if len(site.runs) == 1:
            raise Interrupted("interrupted")

    site = QuerySite(body)
    site.cpu_share = 0.0
    page = site.watcher()
    site.node.clock.advance(0.9)
    assert results(page) == ["the query private was interrupted"]
    site.node.clock.advance(0.2)
    assert results(page) == [None]


@pytest.mark.parametrize("is_watched", [False, True])
def test_many_cold_indexes_are_not_built_within_one_run(
    monkeypatch: pytest.MonkeyPatch, is_watched: bool
) -> None:
    def body(context: QueryContext) -> int:
        began = clock.now
        try:
            return sum(len(context.query(f"r{n}/*", order_by="at", limit=1)) for n in range(100))
        finally:
            durations.append(clock.now - began)

    durations: list[float] = []
    site = QuerySite(body)
    site.set({f"r{number}/1": {"at": 1} for number in range(100)})
    clock: Any = site.node.clock
    clock.charge(monkeypatch, FieldIndex, "_read", lambda *_: 0.0012)
    page = site.visitor("ann")
    if is_watched:
        call(page, "watch", call={"name": "private"})
        (result,) = site.node.core.pipeline.subscriptions.results.values()
        assert (result.body, result.backoff) == (b'"value":100', 0)
    else:
        assert call(page, "read_call", name="private")["value"] == 100
    assert max(durations) < 0.05
    assert len(durations) <= 5


def test_the_results_of_one_user_do_not_delay_a_neighbour_at_the_same_address() -> None:
    site = QuerySite(lambda context: context.get("x"))
    site.set({f"members/r{number}/signed:ann/x": 1 for number in range(40)})
    page = site.visitor("ann")
    for number in range(40):
        assert "window" in watch(page, "public", room=f"r{number}")
    # The busy user cannot delay the neighbour's result by sharing it either.
    watch(page, "public")
    site.watcher("bob", "public")
    site.watcher("eve", room="own")
    site.seconds = 0.01
    for number in range(2):
        site.runs.clear()
        site.set({"x": number})
        site.node.clock.advance(2)
        assert "own" in site.runs[:3]
    assert "a" in site.runs[:3]


def test_reruns_take_a_third_of_the_time_and_serve_the_least_served_address_first() -> None:
    site = QuerySite(lambda context: context.get("x"))
    for number in range(40):
        watch(site.admin, room=f"r{number}")
    other = site.visitor("ann")
    other.protocol.session.identity.set_address("192.0.2.7")
    watch(other)
    site.runs.clear()
    site.seconds = 0.01
    site.set({"x": 1})
    site.node.clock.advance(0.3)
    assert site.runs[:2] == ["r0", "a"]
    assert 10 <= len(site.runs) <= 12


@pytest.mark.parametrize(
    ("name", "watchers", "seconds", "runs"),
    [
        ("public", 65, 0.003, 2),
        ("private", 65, 0.003, 1),
        ("public", 2, 0.003, 1),
        ("public", 65, 0.01, 1),
    ],
)
def test_only_a_short_rerun_for_a_large_audience_may_use_idle_time(
    name: str, watchers: int, seconds: float, runs: int
) -> None:
    site = QuerySite(lambda context: context.get("x"))
    for _ in range(watchers):
        watch(site.node.page("d", "t"), name)
    site.runs.clear()
    site.seconds = seconds
    for value in (1, 2):
        site.set({"x": value})
    site.node.clock.advance(0.005)
    assert len(site.runs) == runs


@pytest.mark.parametrize(("own_results", "is_complete"), [(1, True), (30, False)])
def test_a_response_waits_briefly_for_own_results(own_results: int, is_complete: bool) -> None:
    site = QuerySite(lambda context: context.get("x"))
    page = site.back_end
    for number in range(40):
        watch(site.admin, room=f"r{number}")
    for number in range(own_results):
        watch(page, room=f"r{number}")
    windows(page)
    site.seconds = 0.01
    site.node.page("d", "t").call("set", key="x", value=0)
    send(page, "set", key="x", value=1)
    site.node.clock.advance(0.215)
    messages = page.messages()
    before_response = ["result" in message for message in messages].index(True)
    sent = sum(len(message["params"]["windows"]) for message in messages[:before_response])
    assert sent > 0
    assert (sent == own_results) == is_complete


def test_a_result_is_not_shared_after_its_array_index_became_unreadable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site = QuerySite(lambda context: context.count("n/*", where={"[]": 1}))
    site.watcher("ann", "public")
    subscriptions = site.node.core.pipeline.subscriptions
    # Postpone the removal of the first subscriber, as happens when there are thousands.
    monkeypatch.setattr(subscriptions, "defer_end", lambda *_: True)
    site.set({"n/hidden": [1] * 300})
    page = site.watcher("bob", "public")
    assert "array in one of the keys is too large" in results(page)[0]
    site.set({"n/hidden": [1]})
    site.node.clock.advance(2)
    assert results(page) == [1]


@pytest.mark.parametrize("joins_first", [False, True])
def test_the_index_limit_of_one_address_does_not_block_a_shared_result(joins_first: bool) -> None:
    def body(context: QueryContext) -> Any:
        return context.get("open") and context.count(f"{site.runs[-1]}/*", where={"a": 1})

    site = QuerySite(body, indexes=8)
    other = site.visitor("bob")
    other.protocol.session.identity.peer = "192.0.2.7:1"
    other.protocol.session.identity.set_address("192.0.2.7")
    for room in "bc":
        site.back_end.call("watch", query={"pattern": f"{room}/*", "where": {"a": 1}, "limit": 1})
    site.watcher("ann", "public")
    if joins_first:
        watch(other, "public")
    site.set({"open": True})
    if joins_first:
        site.node.clock.advance(1.1)
    else:
        watch(other, "public")
    assert results(other)[-1] == 0


def test_new_subscribers_do_not_lengthen_the_pause_of_a_slow_result() -> None:
    site = QuerySite(lambda context: context.get("x"))
    site.seconds = 0.11
    page = site.watcher("ann", "public")
    for number in range(4):
        watch(site.back_end, "public")
        site.set({"x": number})
    site.node.clock.advance(1.1)
    assert results(page)[-1] == 3


def test_large_indexes_that_evict_each_other_are_not_built_again_and_again() -> None:
    site = QuerySite(lambda c: [c.count("n/*", where={field: 1}) for field in "abc"], indexes=8)
    site.fill(3_000)
    refusal = site.visitor("ann").call("read_call", name="private")
    assert "no room for all the indexes" in refusal["message"]
    assert "no room for all the indexes" in results(site.watcher())[0]
    assert len(site.runs) <= 6


def test_a_write_at_a_linked_site_changes_a_result() -> None:
    app = App("shop")

    @app.query
    def red(context: QueryContext) -> list[str]:
        return list(context.query("n/*", where={"tags[]": "red"}))

    world = World()
    here = world.site("here", plugins=[app])
    there = world.site("there")
    here.link(there)
    page = here.node.page("shop", PASSWORD, user=USER)
    watch(page, "red")
    there.do('set n/1 {"tags":["blue","red"]}')
    world.run()
    assert results(page) == [[], ["n/1"]]


def test_a_crowd_that_leaves_a_shared_result_leaves_no_large_tables_behind() -> None:
    site = QuerySite(lambda context: 1)
    page = site.watcher("ann", "public")
    crowd = [site.visitor("ann") for _ in range(30)]
    for number, other in enumerate(crowd):
        other.protocol.session.identity.set_address(f"192.0.2.{number}")
        assert "window" in watch(other, "public")
    for other in crowd:
        other.close()
    (topic,) = page.protocol.session.watches.results.values()
    assert sys.getsizeof(topic.sessions) < 600
    assert sys.getsizeof(topic.result.addresses) < 600


def test_a_caller_without_a_user_learns_the_remedy_at_each_entrance() -> None:
    node = QuerySite(lambda context: 1).node
    page = node.page("d", "")
    header = b"Content-Type: application/json"
    refusals = [
        page.call("call", name="public"),
        page.call("read_call", name="public"),
        watch(page, "public"),
        page.call("set", key="n/1", value=1),
        node.request(b"POST", '{"name":"public"}', b"/v1/db/d/read_call", header),
        node.request(b"GET", path=b"/v1/db/d/events?call=public"),
    ]
    for refusal in refusals:
        assert "`nun-db set-token` makes a new one" in str(refusal)
