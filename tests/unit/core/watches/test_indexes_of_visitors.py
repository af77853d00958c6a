"""Visitors get an index for the pattern that they ask for, within the limits on indexes."""

from typing import Any

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.base.limits import Limits
from nuntwist.core.watches import index_cache
from nuntwist.model.queries.field_index import FieldIndex
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.rules import Site

RULES = """
[keys."rooms/{room}/{id}"]
list = "anyone"
order_by = ["at"]
where = [["by"]]

[keys."secrets/{id}"]
list = "role spy"
"""


def chat(**limits: Any) -> Site:
    site = Site(RULES, MemoryNode(limits=Limits(**limits)))
    site.set({f"rooms/{room}/{n}": {"at": -n, "by": n} for room in range(3) for n in (1, 12, 2)})
    site.set({"rooms/1/1/hidden": 1, "secrets/1": 1})
    return site


def sizes(site: Site) -> list[int]:
    return [len(one.index._items) for one in site.node.core.indexes._cached.values()]


def visitor(site: Site, address: int) -> PageConnection:
    page = site.visitor(f"user{address}")
    page.protocol.session.identity.peer = f"192.0.2.{address}:4000"
    return page


def watch(page: PageConnection, room: object) -> str:
    response = page.call("watch", query={"pattern": f"rooms/{room}/*", "order_by": "at"})
    return "window" if "window" in response else kind(response)


@pytest.mark.parametrize("query", [{}, {"order_by": "at"}, {"where": {"by": 1}}])
def test_visitors_share_an_index_of_only_the_room(query: dict[str, Any]) -> None:
    site = chat()
    for address in (1, 2):
        assert visitor(site, address).call("get", pattern="rooms/1/*", **query)["entries"]
    assert sizes(site) == [3]


def test_the_prefixes_within_a_segment_share_an_index() -> None:
    site = chat()
    page = visitor(site, 1)
    patterns = ["rooms/1/*", "rooms/1/1*", "rooms/1/12*", "rooms/1/3*", "r*", "room*"]
    counts = [page.call("get", pattern=pattern, count=True)["count"] for pattern in patterns]
    assert (counts, sizes(site)) == ([3, 2, 1, 0, 9, 9], [3, 9])
    page.call("watch", query={"pattern": "rooms/1/1*"})
    page.changes()
    site.set({"rooms/1/3": 1, "rooms/1/13/hidden": 1, "rooms/1/13": 1})
    assert [change["key"] for change in page.changes()] == ["rooms/1/13"]


def test_a_write_reaches_only_the_indexes_of_its_key(monkeypatch: pytest.MonkeyPatch) -> None:
    site, reached = chat(), list[bytes]()
    page = visitor(site, 1)
    assert {watch(page, room) for room in range(200)} == {"window"}
    monkeypatch.setattr(FieldIndex, "on_change", lambda index, *_: reached.append(index.prefix))
    site.set({"rooms/1/3": 1, "secrets/2": 1})
    assert reached == [b"rooms/1/"]


def test_index_builds_of_a_visitor_are_rate_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_cache, "WORK", 3 * index_cache.MIN_WORK)
    site = chat()
    page = visitor(site, 1)
    assert [watch(page, room) for room in "abcda"] == ["window"] * 3 + ["rate_limited", "window"]
    assert watch(visitor(site, 2), "d") == "window"


def test_unused_indexes_of_visitors_make_room() -> None:
    site = chat(indexes=8)
    page = visitor(site, 1)
    for room in range(20):
        assert "entries" in page.call("get", pattern=f"rooms/{room}/*", order_by="at")
    assert len(sizes(site)) == 2
    assert [watch(page, room) for room in range(3)] == ["window", "window", "too_large"]


def test_a_few_addresses_cannot_keep_all_indexes() -> None:
    site = chat(indexes=12)
    hoarders = {f"{a}.{n}": visitor(site, a) for a in range(4) for n in range(3)}
    assert {watch(page, room) for room, page in hoarders.items()} == {"window"}
    guest = visitor(site, 9)
    assert watch(guest, "0.0") == "window"

    def closed() -> list[str]:
        return [room for room, page in hoarders.items() if page.protocol.session.status.revoked]

    honest = visitor(site, 5)
    assert [watch(honest, room) for room in "abc"] == ["window", "window", "too_large"]
    assert closed() == ["0.1", "1.0"]
    assert watch(site.back_end, "d") == "window"
    assert (closed(), len(sizes(site))) == (["0.1", "1.0", "2.0"], 12)
    assert not guest.protocol.session.status.revoked


def test_closing_the_watchers_of_an_index_is_logged_once() -> None:
    site = chat(indexes=12)
    hoarders = {f"{a}.{n}": visitor(site, a) for a in range(4) for n in range(3)}
    assert {watch(page, room) for room, page in hoarders.items()} == {"window"}
    with capturedLogs() as events:
        assert [watch(site.back_end, room) for room in "ab"] == ["window", "window"]
    assert sum(page.protocol.session.status.revoked for page in hoarders.values()) == 2
    assert sum("its index was evicted" in formatEvent(event) for event in events) == 1


def test_eviction_prefers_an_index_of_the_hoarder_to_one_that_others_use() -> None:
    site = chat(indexes=12)
    visitor(site, 0).call("get", pattern="rooms/1/*", order_by="at")
    guest = visitor(site, 9)
    assert watch(guest, 1) == "window"
    hoarders = {f"{a}.{n}": visitor(site, a) for a in range(4) for n in range(a == 0, 3)}
    assert {watch(page, room) for room, page in hoarders.items()} == {"window"}
    assert watch(visitor(site, 5), "a") == "window"
    assert not guest.protocol.session.status.revoked
    assert [room for room, page in hoarders.items() if page.protocol.session.status.revoked] == [
        "0.1"
    ]


def fill(site: Site, room: str, count: int) -> None:
    site.set({f"rooms/{room}/{n}": {"at": "x" * 1_000} for n in range(count)})
    site.node.core.indexes._sweep()


@pytest.mark.parametrize("is_visitor", [True, False])
def test_a_visitor_cannot_keep_the_memory_of_all_indexes(is_visitor: bool) -> None:
    site = chat(index_total=20_000)
    pages = {"large": visitor(site, 1), "small": visitor(site, 1), "other": visitor(site, 2)}
    assert {watch(page, room) for room, page in pages.items()} == {"window"}
    for room, count in ("small", 1), ("other", 5), ("large", 15):
        fill(site, room, count)
    assert watch(visitor(site, 3) if is_visitor else site.back_end, 1) == "window"
    assert [room for room, page in pages.items() if page.protocol.session.status.revoked] == [
        "large"
    ]


def test_a_visitor_takes_no_memory_from_one_that_has_about_as_much() -> None:
    site, rooms = chat(index_total=20_000), ("a", "b")
    for room in rooms:
        fill(site, room, 12)
    first, second = visitor(site, 1), visitor(site, 2)
    assert (watch(first, "a"), watch(second, "b")) == ("window", "too_large")
    assert not first.protocol.session.status.revoked


def test_a_broad_index_examines_only_the_rooms_at_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_cache, "OF_KEY", 2 * index_cache.ADDRESS_DIVISOR)
    site, examined = chat(), list[object]()
    assert {watch(visitor(site, room), room) for room in range(3)} == {"window"}
    assert "entries" in visitor(site, 3).call("get", pattern="rooms/*")
    monkeypatch.setattr(index_cache.IndexCache, "_thin_out", lambda *one: examined.append(one))
    assert "entries" in visitor(site, 4).call("get", pattern="rooms/*", order_by="at")
    assert not examined
