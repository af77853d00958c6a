"""Queries and live queries return the same results as ``sorted()`` on a plain dictionary."""

import json
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nuntwist.base.limits import Limits
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.memory_nodes.json_node import kind, node
from tests.support.memory_sets.forwarding_set import at, formed
from tests.support.memory_sets.memory_set import MemorySet
from tests.support.models.queries import Windows, expected

__all__ = ["node"]

KEYS = st.builds(
    "{}{}".format,
    st.sampled_from(["a/", "a/x/", "a/y/", "a/x/z/", "a", "b/", "é/"]),
    st.sampled_from(["", "1", "2", "10", "😀", "\uffff"]),
)
SCALARS = st.sampled_from(
    [None, False, True, -1.5, -0.0, 0, 1, 1.0, 2, 2**53, 2**53 + 1, "", "a", "a\0", "1", "😀"]
    + [10**40 + rest for rest in (0, 1)]
)
# Use only a few distinct values, so that a filter on two fields still matches some keys.
FEW = st.sampled_from([None, 10**40, "a\0\1"])
ARRAYS = st.lists(FEW | st.just([None]), max_size=4)
FILTERS = st.one_of(
    st.fixed_dictionaries({"s[]": FEW}, optional={"none": st.none(), "t.u": FEW}),
    st.dictionaries(st.sampled_from(["[]", "t.u[]"]), FEW, min_size=1, max_size=1),
    st.dictionaries(st.sampled_from(["s", "t.u", "none"]), FEW, max_size=3),
    st.dictionaries(st.sampled_from([".", "n", "n.m"]), SCALARS, min_size=1, max_size=1),
)
VALUES = st.one_of(
    ARRAYS,
    st.fixed_dictionaries(
        {"n": SCALARS, "s": ARRAYS, "t": st.fixed_dictionaries({"u": FEW | ARRAYS})}
    ),
    SCALARS,
    st.fixed_dictionaries({"n": SCALARS | st.just([1]) | st.fixed_dictionaries({"m": SCALARS})}),
    st.fixed_dictionaries({"n": SCALARS, "s": FEW, "t": st.fixed_dictionaries({"u": FEW})}),
)
RIGHTS = {
    None: lambda key: True,
    "r a/x/*,=a/1,b/*": lambda key: key.startswith(("a/x/", "b/")) or key == "a/1",
    "r *1,a/y/*": lambda key: key.endswith("1") or key.startswith("a/y/"),
    "r *|l a/x*,2": lambda key: key.startswith("a/x") or "2" in key,
}
WRITES = st.one_of(
    st.tuples(st.sampled_from(["set", "set", "classic", "ttl", "remove"]), KEYS, VALUES),
    st.tuples(st.just("transaction"), st.dictionaries(KEYS, VALUES, max_size=5), st.booleans()),
    st.tuples(st.just("pattern"), st.sampled_from(["a/x/*", "b*"]), st.none()),
    st.tuples(st.just("wait"), st.none(), st.none()),
)


@st.composite
def queries(draw: st.DrawFn) -> dict[str, Any]:
    query: dict[str, Any] = {"pattern": draw(st.sampled_from(["*", "a*", "a/*", "a/x/*"]))}
    shape = draw(st.sampled_from(["keys", "shallow", "member", "member"]))
    if shape == "member":
        query["order_by"] = draw(st.sampled_from([".", "n", "n.m"]))
    for name in draw(st.sampled_from([(), (), (), ("from",), ("to",), ("from", "to"), ("equal",)])):
        query[name] = draw(SCALARS if shape == "member" else KEYS)
    if shape != "shallow" and draw(st.booleans()):
        query["where"] = draw(FILTERS)
    if shape != "shallow" and draw(st.integers(0, 4)) == 0:
        return query | {"count": True}
    limit, reverse = draw(st.integers(1, 4)), draw(st.booleans())
    return query | {"limit": limit, "reverse": reverse, "shallow": shape == "shallow"}


def all_pages(page: PageConnection, query: dict[str, Any]) -> Any:
    """Follow the cursors of a query to its end."""
    response, found = page.call("get", **query), []
    if "count" in query:
        return response["count"]
    while True:
        part = [(one["key"], one["value"]) for one in response["entries"]]
        part += [(one["prefix"], one["count"]) for one in response.get("prefixes", ())]
        if query["shallow"]:
            part.sort(key=lambda pair: pair[0], reverse=query["reverse"])
        found += part
        assert response["more"] == ("next" in response)
        if not response["more"]:
            return found
        assert len(part) == query["limit"]
        response = page.call("get", **query, after=response["next"])


class Model:
    """A database, and a plain dictionary with the same contents."""

    def __init__(self) -> None:
        self.node = MemoryNode()
        self.classic = self.node.admin("create-db board tok", "use-db board tok")
        self.writer = self.node.page("board")
        self.data: dict[str, Any] = {}
        self.ending: set[str] = set()

    def write(self, what: str, key: Any, value: Any) -> None:
        changed = {key: value} if what != "transaction" else key
        if what == "wait":
            self.node.clock.advance(2)
            changed = dict.fromkeys(self.ending)
        elif what == "pattern":
            changed = {one: None for one in self.data if one.startswith(key[:-1])}
            assert self.writer.call("remove", pattern=key)["removed"] == len(changed)
        elif what == "transaction":
            op = "remove" if value else "set"
            operations = [
                {"key": k, "value": v} if op == "set" else {"op": op, "key": k}
                for k, v in changed.items()
            ]
            self.writer.call(what, operations=operations)
            what = op
        elif what == "classic":
            self.classic.ask(f"set {key} {json.dumps(value)}")
        elif what == "remove":
            self.writer.call("remove", key=key)
        else:
            self.writer.call("set", key=key, value=value, ttl_ms=1000 if what == "ttl" else None)
        self.ending = self.ending - changed.keys() | ({key} if what == "ttl" else set())
        self.data |= changed
        for one in changed if what in ("wait", "pattern", "remove") else ():
            del self.data[one]


@settings(max_examples=150, deadline=None)
@given(
    before=st.dictionaries(KEYS, VALUES, min_size=8, max_size=25),
    writes=st.lists(WRITES, min_size=5, max_size=25),
    asked=st.lists(queries(), min_size=3, max_size=5),
    rights=st.sampled_from([None, *RIGHTS]),
)
def test_queries_and_live_queries_match_a_sorted_dictionary(
    before: dict[str, Any], writes: list[Any], asked: list[dict[str, Any]], rights: str | None
) -> None:
    model = Model()
    model.write("transaction", before, False)
    if rights:
        model.classic.ask(f"create-user ann secret\nset-permissions ann {rights}")
    page = model.node.page("board", "secret", user="ann") if rights else model.node.page("board")
    windows = Windows(page)
    names = [windows.watch(**query) for query in asked]
    for write in [None, *writes]:
        if write is not None:
            model.write(*write)
        seen = {key: value for key, value in model.data.items() if RIGHTS[rights](key)}
        count = len(windows.messages)
        for name, query in zip(names, asked, strict=True):
            whole = expected(seen, query)
            assert windows.shown(name) == (whole if "count" in query else whole[: query["limit"]])
        assert write is None or write[0] == "wait" or len(windows.messages) <= count + 1
    for query in asked:
        assert all_pages(page, query) == expected(seen, query)


def fill(page: PageConnection, count: int, prefix: str = "q/") -> None:
    for first in range(0, count, 1000):
        numbers = range(first, min(count, first + 1000))
        operations = [{"key": f"{prefix}{n:04}", "value": {"votes": n}} for n in numbers]
        assert "version" in page.call("transaction", operations=operations)


TOP: dict[str, Any] = {"pattern": "q/*", "order_by": "votes", "reverse": True, "limit": 3}


@pytest.mark.parametrize(
    ("params", "named"),
    [
        ({"order_by": ""}, "order_by"),
        ({"order_by": "a..b"}, "order_by"),
        ({"order_by": 1}, "order_by"),
        ({"order_by": "n", "shallow": True}, "shallow"),
        ({"order_by": "n", "after": "q/1"}, "after"),
        ({"order_by": "n", "from": [1]}, "from"),
        ({"order_by": "n", "to": "x" * 1024}, "to"),
        ({"order_by": "n", "equal": 1, "to": 2}, "equal"),
        ({"order_by": "n", "equal": 10**400}, "equal"),
        ({"from": 5}, "from"),
        ({"count": True, "limit": 5}, "limit"),
        ({"limit": 0}, "limit"),
        ({"where": 1}, "where"),
        ({"where": [["a", 1]]}, "where"),
        ({"where": dict.fromkeys("abcde", 1)}, "where"),
        ({"where": {"": 1}}, "where"),
        ({"where": {"a..b": 1}}, "where"),
        ({"where": {"a" * 257: 1}}, "where"),
        ({"where": {"a": [1]}}, "where"),
        ({"where": {"a": {"$gt": 1}}}, "where"),
        ({"where": {"a": "x" * 1024}}, "where"),
        ({"where": {"a": 10**400}}, "where"),
        ({"where": {"a": 1}, "shallow": True}, "where"),
        ({"filter": 1}, "filter"),
    ],
)
def test_an_invalid_query_parameter_is_named_in_the_error(
    node: MemoryNode, params: Any, named: str
) -> None:
    page, query = node.page("board"), {"pattern": "q/*", **params}
    for response in (page.call("get", **query), page.call("watch", query=query)):
        assert kind(response) == "invalid"
        assert named in response["message"]
    assert page.call("get", pattern="q/*", count=True)["count"] == 0


def test_a_key_with_query_options_or_an_oversized_window_is_refused(node: MemoryNode) -> None:
    page = node.page("board")
    assert "`order_by`" in page.call("get", key="a", order_by="n")["message"]
    assert "`limit`" in page.call("watch", query=TOP | {"limit": 1001})["message"]
    assert "`query`" in page.call("watch", query=TOP, patterns=["a"])["message"]


def test_queries_hide_the_keys_of_the_node(node: MemoryNode) -> None:
    page = node.page("board", session="a-session-of-a-page")
    page.call("set", key="a", value=1, ttl_ms=5000, once=1)
    assert page.call("get", pattern="*", count=True)["count"] == 1
    assert [one["key"] for one in page.call("get", pattern="$*")["entries"]] == ["$connections"]
    assert kind(page.call("get", pattern="$$*", count=True)) == "forbidden"


def test_a_write_outside_a_window_sends_nothing(node: MemoryNode) -> None:
    writer, windows = node.page("board"), Windows(node.page("board"))
    fill(writer, 10)
    top = windows.watch(**TOP)
    windows.shown(top)
    writer.call("set", key="q/0001", value={"votes": 6})
    assert windows.page.messages() == []
    writer.call("set", key="q/0001", value={"votes": 8.5})
    windows.shown(top)
    last = windows.messages[-1]
    assert [one["key"] for one in last["changes"]] == ["q/0001"]
    assert last["windows"] == [{"id": top, "left": ["q/0007"], "placed": [[1, "q/0001"]]}]


def test_a_transaction_reaches_a_window_and_a_pattern_in_one_message(node: MemoryNode) -> None:
    writer, windows = node.page("board"), Windows(node.page("board"))
    windows.page.call("watch", patterns=["total"])
    top = windows.watch(**TOP)
    windows.shown(top)
    count = len(windows.messages)
    operations = [{"key": "q/1", "value": {"votes": 1}}, {"key": "total", "value": 1}]
    writer.call("transaction", operations=operations)
    assert windows.shown(top) == [("q/1", {"votes": 1})]
    (message,) = windows.messages[count:]
    assert {one["key"] for one in message["changes"]} == {"q/1", "total"}
    assert message["position"]


def test_sessions_share_a_window_until_the_last_one_leaves(node: MemoryNode) -> None:
    pages = [node.page("board") for _ in range(3)]
    query = {"pattern": "q/*", "limit": 5}
    for page in pages:
        page.call("watch", query=query)
    key_index, subscriptions = (
        node.core.catalogue.by_name[b"board"].key_index,
        node.core.pipeline.subscriptions,
    )
    assert len(key_index.followers[b"q/"]) == 1
    pages[0].call("unwatch", query=query)
    pages[1].close()
    for page in pages:
        page.changes()
    pages[0].call("set", key="q/1", value=1)
    assert (pages[0].changes(), len(pages[2].changes())) == ([], 1)
    pages[2].close()
    assert (key_index.followers, subscriptions.total) == ({}, 0)


def test_a_slow_reader_gets_only_the_current_window(node: MemoryNode) -> None:
    writer, windows = node.page("board"), Windows(node.page("board"))
    top = windows.watch(**TOP)
    windows.shown(top)
    count, (session,) = (
        len(windows.messages),
        node.core.catalogue.by_name[b"board"].watchers[top.encode()].values(),
    )
    for client in session:
        node.core.pipeline.session_manager.set_paused(client, True)
    for number in range(50):
        writer.call("set", key=f"q/{number}", value={"votes": number})
    for client in session:
        node.core.pipeline.session_manager.set_paused(client, False)
    node.settle()
    assert [key for key, _ in windows.shown(top)] == ["q/49", "q/48", "q/47"]
    (message,) = windows.messages[count:]
    assert message["windows"] == [
        {"id": top, "left": [], "placed": [[0, "q/49"], [1, "q/48"], [2, "q/47"]]}
    ]


def test_a_window_of_large_values_is_split_into_several_messages(node: MemoryNode) -> None:
    writer, windows = node.page("board"), Windows(node.page("board"))
    for number in range(4):
        writer.call("set", key=f"q/{number}", value={"votes": number, "text": "x" * 300_000})
    top = windows.watch(**TOP)
    assert [key for key, _ in windows.shown(top)] == ["q/3", "q/2", "q/1"]
    assert ["windows" in message for message in windows.messages] == [False, False, False, True]
    writer.call("remove", key="q/3")
    assert [key for key, _ in windows.shown(top)] == ["q/2", "q/1", "q/0"]


def test_a_change_of_rights_ends_a_live_query(node: MemoryNode) -> None:
    page = node.page("board")
    name = page.call("watch", query={"pattern": "q/*"})["window"]
    page.changes()
    node.admin("use-db board tok", "set-permissions all r other/*", "set q/1 1")
    assert [message["params"] for message in page.messages()] == [
        {"patterns": [name], "reason": "rights"}
    ]
    assert not node.core.catalogue.by_name[b"board"].key_index.followers


def test_a_session_has_a_limit_of_live_queries() -> None:
    node = MemoryNode(limits=Limits(windows=2))
    node.admin("create-db board tok")
    page = node.page("board")
    responses = [page.call("watch", query=TOP | {"limit": limit}) for limit in (1, 2, 2, 3)]
    assert ["window" in response for response in responses] == [True, True, True, False]
    assert kind(responses[3]) == "too_large"


def test_a_pattern_is_removed_a_thousand_keys_at_a_time(node: MemoryNode) -> None:
    page = node.page("board", session="a-session-of-a-page")
    fill(page, 1_200)
    page.call("set", key="r", value=1)
    first = page.call("remove", pattern="q/*", once=1)
    assert (first["removed"], first["more"]) == (1_000, True)
    assert page.call("remove", pattern="q/*", once=1, again=True) == first
    second = page.call("remove", pattern="q/*", once=2)
    assert (second["removed"], second["more"]) == (200, False)
    assert page.call("get", pattern="*", count=True)["count"] == 1
    assert kind(page.call("remove", pattern="r*", if_exists=True)) == "invalid"
    assert kind(page.call("remove")) == "invalid"


@pytest.mark.parametrize(
    ("pattern", "is_allowed"),
    [("a/*", True), ("a/b*", True), ("a*", False), ("*", False), ("z*", False), ("$*", False)],
)
def test_removing_a_pattern_needs_the_right_on_every_key_it_could_match(
    node: MemoryNode, pattern: str, is_allowed: bool
) -> None:
    node.admin("use-db board tok", "set a/b 1", "set-permissions all r *|x a/*,*z,$*")
    page = node.page("board")
    assert ("removed" in page.call("remove", pattern=pattern)) == is_allowed
    assert (page.call("get", key="a/b") == {}) == is_allowed


def test_the_session_that_fills_the_memory_with_windows_gives_way() -> None:
    node = MemoryNode(limits=Limits(watch_total=1 << 20))
    node.admin("create-db board tok")
    fill(node.page("board"), 1_000)
    sharing, greedy = [node.page("board") for _ in range(20)], node.page("board")
    assert all("window" in page.call("watch", query=TOP | {"limit": 1000}) for page in sharing)
    for limit in range(990, 1000):
        greedy.call("watch", query=TOP | {"limit": limit})
    assert node.core.counters.watches_refused
    assert not greedy.closed
    assert "window" in sharing[0].call("watch", query=TOP | {"limit": 999})
    assert node.core.counters.watches_closed == 1


def test_a_secondary_keeps_windows_and_forwards_the_removal_of_a_pattern() -> None:
    nodes = formed(MemorySet())
    windows = Windows(nodes.nodes[2].page("d", "t"))
    top, count = windows.watch(**TOP), windows.watch(pattern="q/*", count=True)
    at(nodes, 1).send("\n".join(f'set q/{n} {{"votes":{n}}}' for n in range(20)))
    nodes.run(1)
    assert [key for key, _ in windows.shown(top)] == ["q/19", "q/18", "q/17"]
    windows.page.call("remove", pattern="q/1*")
    nodes.run(1)
    assert [
        message["result"]["removed"] for message in windows.page.messages() if "id" in message
    ] == [11]
    assert [key for key, _ in windows.shown(top)] == ["q/9", "q/8", "q/7"]
    assert windows.shown(count) == 9


def test_the_memory_of_a_window_is_counted_by_its_contents(node: MemoryNode) -> None:
    page, subscriptions = node.page("board"), node.core.pipeline.subscriptions
    page.call("watch", query={"pattern": "q/*", "limit": 1000})
    assert subscriptions.total < 3_000
    fill(page, 500)
    assert subscriptions.total > 50_000
    page.call("unwatch", query={"pattern": "q/*", "limit": 1000})
    assert subscriptions.total == page.protocol.session.watches.size == 0


def test_a_cursor_stays_valid_when_the_keys_with_a_literal_star_are_gone(node: MemoryNode) -> None:
    page = node.page("board")
    keys = ["a*/1", "a*/2"]
    for key in keys:
        page.call("set", key=key, value=1)
    cursor = page.call("get", pattern="a*/*", limit=1)["next"]
    for key in keys:
        page.call("remove", key=key)
    assert page.call("get", pattern="a*/*", after=cursor)["entries"] == []
