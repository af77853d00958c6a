"""Visitors' watches add a bounded amount of work to each write, and are ended in batches."""

from collections.abc import Callable
from itertools import pairwise

import pytest
from msgspec import Raw, json

from nuntwist.base.log_entry import PUBLISH, LogEntry
from nuntwist.core.commit.node_state import NodeRole
from nuntwist.core.protocol.calls.requests import Published
from nuntwist.core.sessions import subscriptions, topics
from nuntwist.core.watches import notifications
from nuntwist.testing import PageConnection
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.rules import Site, token_of

RULES = """
[keys."cards/{id}"]
list = "anyone"

[keys."rooms/{room}/{id}"]
list = "exists open/{room}"

[keys."open/{room}"]
list = "anyone"
"""
NAMES = ["x" * length for length in range(1, 41)]


def methods(page: PageConnection) -> list[str]:
    return [message["method"] for message in page.messages()]


def test_an_address_may_watch_only_a_few_lengths_of_partial_segments() -> None:
    site = Site(RULES)
    patterns = [f"cards/{name}*" for name in NAMES]
    ann = site.visitor("ann")
    bob = site.visitor("bob")
    other = site.visitor("other")
    other.protocol.session.identity.set_address("192.0.2.7")
    assert "position" in ann.call("watch", patterns=patterns[:8])
    assert kind(bob.call("watch", patterns=[patterns[8]])) == "too_large"
    assert "position" in bob.call("watch", patterns=["cards/y*", "cards/*", "cards/1"])
    assert "position" in other.call("watch", patterns=[patterns[8]])
    assert "position" in site.back_end.call("watch", patterns=patterns)
    ann.close()
    assert "position" in bob.call("watch", patterns=[patterns[8]])


def test_patterns_and_guards_of_many_lengths_need_few_lookups() -> None:
    site = Site(RULES)
    site.set({f"open/{name}": 1 for name in NAMES})
    page = site.visitor("ann")
    page.call("watch", patterns=[f"rooms/{name}/*" for name in NAMES])
    database = site.node.core.catalogue.by_name[b"d"]
    for lengths in (database.pattern_lengths, database.key_index._lengths):
        assert len(list(lengths.candidates(b"rooms/xx/1"))) == 3
    site.set({"rooms/xx/1": 1})
    assert methods(page) == ["changes"]
    site.back_end.call("remove", key="open/xx")
    assert methods(page) == ["ended"]


def test_nested_live_queries_share_few_groups() -> None:
    site = Site(RULES)
    page = site.visitor("ann")
    for name in NAMES[10:] + NAMES[:10]:
        page.call("watch", query={"pattern": f"cards/{name}*", "count": True})
    assert len(site.node.core.pipeline.subscriptions.groups) == topics.GROUP_LENGTHS + 1
    site.set({f"cards/{NAMES[29]}": 1})
    (message,) = page.messages()
    assert [window["count"] for window in message["params"]["windows"]] == [1] * 30


def full_room(monkeypatch: pytest.MonkeyPatch) -> tuple[Site, list[PageConnection]]:
    """Return six visitors with one watch each, on a node that ends only one watch per reactor
    iteration."""
    monkeypatch.setattr(subscriptions, "AT_ONCE", 1)
    site = Site(RULES)
    site.set({"open/1": 1})
    pages = [site.visitor(f"user{number}") for number in range(6)]
    for page in pages:
        assert "position" in page.call("watch", patterns=["rooms/1/*"])
    return site, pages


def disconnect_all(site: Site) -> None:
    for session in tuple(site.node.core.catalogue.by_name[b"d"].sessions):
        site.node.core.pipeline.session_manager.disconnect(session)


ENDS: dict[str, Callable[[Site], object]] = {
    "right": lambda site: site.back_end.call("remove", key="open/1"),
    "rules": lambda site: site.admin.call("set_rules", text=RULES + "#"),
    "cut off": lambda site: site.node.core.pipeline.state.end_json_watches(),
    "disconnect": disconnect_all,
}


@pytest.mark.parametrize("cause", ENDS)
def test_many_watches_end_over_several_turns(cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    site, pages = full_room(monkeypatch)
    pipeline = site.node.core.pipeline
    counts = [pipeline.subscriptions.count]
    pump = pipeline.delivery.pump

    def count_and_pump() -> None:
        counts.append(pipeline.subscriptions.count)
        pump()

    monkeypatch.setattr(pipeline.delivery, "pump", count_and_pump)
    ENDS[cause](site)
    site.node.settle()
    assert max(before - after for before, after in pairwise(counts)) == 1
    for page in pages:
        assert methods(page) == ([] if cause == "disconnect" else ["ended"])
    if cause == "right":
        # The lost rights are awaited until they are granted.
        site.set({"open/1": 1})
    assert pipeline.subscriptions.total == 0


def test_a_suspended_visitor_is_sent_nothing_until_it_watches_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site, pages = full_room(monkeypatch)
    with monkeypatch.context() as patch:
        # All requests arrive in the same turn.
        patch.setattr(site.node, "settle", lambda: None)
        site.admin.call("set_rules", text=RULES + "#")
        site.back_end.call("set", key="rooms/1/secret", value=1)
        site.back_end.call("publish", key="rooms/1/secret", value=1)
        assert len(site.node.core.pipeline.subscriptions.suspended) == 5
        pages[-1].call("login", database="d", token=token_of("user5"))
        pages[-1].call("watch", patterns=["cards/*"])
    site.node.settle()
    for page in pages:
        page.messages()
        assert [message["method"] for message in page.notifications] == ["ended"]
    site.set({"cards/1": 1})
    assert methods(pages[-1]) == ["changes"]


def test_a_live_query_does_not_inherit_an_evicted_index(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subscriptions, "AT_ONCE", 1)
    site = Site(RULES)
    pages = [site.visitor(f"user{number}") for number in range(4)]
    for page in pages[1:]:
        page.call("watch", query={"pattern": "cards/*"})
    indexes = site.node.core.indexes
    (cached,) = indexes._cached.values()
    site.node.core.pipeline.subscriptions.close_watchers_of(cached.index)
    indexes._drop(cached)
    with monkeypatch.context() as patch:
        patch.setattr(site.node, "settle", lambda: None)
        pages[0].call("watch", query={"pattern": "cards/*"})
    site.set({"cards/1": 1})
    assert [change["key"] for change in pages[0].changes()] == ["cards/1"]


def test_a_secondary_drops_a_flood_of_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notifications, "TURN_MESSAGES", 12)
    monkeypatch.setattr(notifications, "FEW_DELIVERIES", 5)
    site, pages = full_room(monkeypatch)
    site.back_end.call("watch", patterns=["rooms/1/*"])
    node = site.node.node
    node.core.pipeline.node_state.set_role(NodeRole.SECONDARY)
    number = node.core.catalogue.by_name[b"d"].number
    message = json.encode(Published(value=Raw(b"1"), session="", user="eve"))
    for turn in (1, 2):
        for _ in range(5):
            node.core.pipeline.state.apply(
                LogEntry(message, 0, 1, 0, PUBLISH, number, b"rooms/1/a")
            )
        site.node.settle()
        assert methods(pages[0]) == ["message"] * 2
        assert methods(site.back_end) == ["message"] * 5
        assert node.core.counters.messages_dropped == 18 * turn


@pytest.mark.parametrize(
    ("sender", "key"), [("", b"rooms/1/a"), ("ann", b"cards/1")], ids=["back end", "small room"]
)
def test_a_flood_does_not_drop_other_messages(
    sender: str, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notifications, "TURN_MESSAGES", 12)
    monkeypatch.setattr(notifications, "FEW_DELIVERIES", 5)
    site, pages = full_room(monkeypatch)
    pages[0].call("watch", patterns=["cards/*"])
    node = site.node.node
    node.core.pipeline.node_state.set_role(NodeRole.SECONDARY)
    number = node.core.catalogue.by_name[b"d"].number
    for user, target in [("eve", b"rooms/1/a")] * 5 + [(sender, key)]:
        message = json.encode(Published(value=Raw(b"1"), session="", user=user))
        node.core.pipeline.state.apply(LogEntry(message, 0, 1, 0, PUBLISH, number, target))
    site.node.settle()
    assert [notification["params"]["from"] for notification in pages[0].messages()] == [
        "eve",
        "eve",
        sender,
    ]
