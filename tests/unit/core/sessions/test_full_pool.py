"""What ordinary users see when the memory for watches or for output is full."""

import gc
import tracemalloc
from typing import Any

import pytest

from nuntwist.app import App, QueryContext
from nuntwist.base.limits import Limits
from nuntwist.client import TooLarge
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.memory_nodes.busy_node import call, visitor_at
from tests.support.memory_nodes.memory_client import MemoryDatabase
from tests.support.memory_nodes.rules import Site

RULES = '[functions.feed]\ncall = "anyone"\n[keys."posts/{id}"]\nlist = "anyone"'
OFFICE = "10.0.0.1"


def feed_site(limits: Limits) -> Site:
    """Return a node with a feed of 50 posts, with their authors' names and the reader's likes."""
    app = App("d")

    @app.query
    def feed(context: QueryContext, reader: int) -> Any:
        return [
            {
                "post": post,
                "author": context.get(f"users/{post['by']}"),
                "liked": context.get(f"likes/{reader:032}/{key}"),
            }
            for key, post in context.query("posts/*", limit=50).items()
        ]

    site = Site(RULES, MemoryNode(plugins=[app], limits=limits))
    site.node.core.plugin_calls.time_limit.cpu_time = lambda: 0.0
    site.set({f"posts/{number}": {"by": number, "text": "x" * 100} for number in range(50)})
    site.set({f"users/{number}": f"Author {number}" for number in range(50)})
    return site


def office(site: Site, users: int) -> list[PageConnection]:
    return [visitor_at(site.node, OFFICE, f"user{number}") for number in range(users)]


def watch_feed(page: PageConnection) -> Any:
    response = call(page, "watch", call={"name": "feed", "args": {"reader": id(page)}})
    page.notifications.clear()
    return response


def test_the_estimate_of_a_feed_is_close_to_its_memory() -> None:
    site = feed_site(Limits())
    first, *others = office(site, 31)
    subscriptions = site.node.core.pipeline.subscriptions
    watch_feed(first)
    alone = subscriptions.total
    tracemalloc.start()
    try:
        for page in others:
            watch_feed(page)
        gc.collect()
        measured, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    estimated = subscriptions.total - alone
    assert estimated == pytest.approx(measured, rel=0.25)
    assert estimated < len(others) * 85_000
    # The last subscriber is charged for all that it has shared with the others.
    for page in (first, *others[1:]):
        page.close()
    assert subscriptions.total == alone


def test_a_full_office_is_refused_and_only_a_newcomer_from_elsewhere_gets_room() -> None:
    site = feed_site(Limits(watch_total=1 << 20))
    pages = office(site, 20)
    refused = [page for page in pages if "window" not in watch_feed(page)]
    assert 0 < len(refused) == site.node.core.counters.watches_refused
    assert not any(page.protocol.session.watches.count for page in refused)
    assert not any(page.closed for page in pages)
    at_home = visitor_at(site.node, "10.0.1.1", "ann")
    assert "window" in watch_feed(at_home)
    returning = visitor_at(site.node, OFFICE, "user0")
    assert "memory for watches is full" in watch_feed(returning)["message"]
    assert site.node.core.counters.watches_closed == 1
    assert not at_home.closed


@pytest.mark.parametrize("target", [{"patterns": ["posts/*"]}, {"query": {"pattern": "posts/*"}}])
def test_a_refused_watch_leaves_earlier_ones_and_health_checks_working(target: Any) -> None:
    site = feed_site(Limits(watch_total=1_000))
    (page,) = office(site, 1)
    call(page, "watch", patterns=["posts/1"])
    assert call(page, "watch", **target)["data"]["kind"] == "too_large"
    assert "position" in call(page, "watch", patterns=[])
    assert page.protocol.session.watches.count == 1


def test_the_python_client_reports_a_watch_for_which_no_room_is_left() -> None:
    node = MemoryNode()
    node.admin("create-db board tok")
    db = MemoryDatabase(node)
    watch = db.watch("a")
    watch.next()
    node.core.pipeline.subscriptions.minimum = 0
    node.admin()
    with pytest.raises(TooLarge, match="memory for watches"):
        watch.next()
    db.set("a", 1)
    assert node.core.counters.watches_closed == 1


def test_a_stalled_reader_is_closed_before_a_slow_one_with_more_output() -> None:
    node = MemoryNode(limits=Limits(output_total=100_000))
    writer = node.admin("create-db d t", "use-db d t")
    stalled = node.admin("use-db d t", "watch a")
    slow = node.admin("use-db d t", "watch b")
    stalled.protocol.pauseProducing()
    writer.ask("set a " + "x" * 20_000)
    node.clock.advance(31)
    slow.protocol.pauseProducing()
    writer.ask("set b " + "x" * 40_000)
    assert (stalled.transport.aborted, slow.transport.aborted) == (True, False)


def test_a_client_that_reads_a_large_buffer_slowly_is_not_stalled() -> None:
    node = MemoryNode(limits=Limits(output_total=100_000))
    writer = node.admin("create-db d t", "use-db d t")
    stalled = node.admin("use-db d t", "watch a")
    slow = node.admin("use-db d t", "watch b")
    for client in (stalled, slow):
        client.transport.dataBuffer = bytes(100_000)
        client.protocol.pauseProducing()
    writer.ask("set a " + "x" * 20_000)
    node.clock.advance(31)
    slow.transport.offset = 50_000
    writer.ask("set b " + "x" * 40_000)
    assert (stalled.transport.aborted, slow.transport.aborted) == (True, False)
