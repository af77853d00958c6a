"""A burst of writes disconnects no lagging page, and what a page lacks ends with its watch."""

from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.abstract import FileDescriptor
from twisted.internet.task import Clock

from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import SET, LogEntry
from nuntwist.core.sessions.backlogs import QUEUED_KEY_MEMORY, Backlog
from nuntwist.core.sessions.topics import KeyTopic
from nuntwist.core.watches import catch_up, chunk_cache, large_steps
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.memory_nodes.busy_node import send
from tests.support.memory_nodes.json_node import seen
from tests.support.memory_nodes.rules import Site
from tests.support.models.queries import Windows

RULES = """
[keys."rows/{id}"]
list = "anyone"
order_by = ["rank"]

[keys."rooms/{room}/{id}"]
list = "exists members/{room}/{me}"
"""
PATTERN = {"patterns": ["rows/*"]}
QUERY = {"query": {"pattern": "rows/*", "order_by": "rank", "limit": 400}}
STEP_MAX = catch_up.STEP_BYTES + chunk_cache.MAX_CHUNK


def rows(turn: int, prefix: str = "rows/", count: int = 400) -> dict[str, Any]:
    """Return rows of 500 bytes, whose order is reversed at each turn."""
    return {
        f"{prefix}{number:03}": {"rank": number * (-1) ** turn, "text": f"{turn:500}"}
        for number in range(count)
    }


def write(site: Site, values: dict[str, Any]) -> None:
    operations = [{"key": key, "value": value} for key, value in values.items()]
    assert "version" in site.back_end.call("transaction", operations=operations)


class SlowLine:
    """Makes the send buffer of a page full after each write, until the page reads.

    :ivar unread: the bytes that the node holds for the page.
    """

    def __init__(self, page: PageConnection) -> None:
        self.page = page
        self.unread = 0
        self._session = page.protocol.session
        self._session.write = self._write

    def _write(self, data: bytes) -> None:
        self.page.transport.write(data)
        self.unread += len(data)
        # This is where Twisted keeps the size of its buffer.
        self.page.transport._tempDataLen = self.unread
        self.page.protocol.pauseProducing()

    def read(self) -> None:
        self.unread = 0
        self.page.transport._tempDataLen = 0
        self.page.protocol.resumeProducing()

    def read_all(self) -> None:
        self.page.node.settle()
        while self.unread:
            self.read()
            self.page.node.settle()


def slow_crowd(site: Site, watch: dict[str, Any], size: int) -> list[SlowLine]:
    pages = [site.visitor(f"user{number}") for number in range(size)]
    for page in pages:
        assert "position" in page.call("watch", **watch)
    return [SlowLine(page) for page in pages]


def site_with(**limits: int) -> Site:
    site = Site(RULES, MemoryNode(limits=Limits(**limits)))
    write(site, rows(0))
    return site


@pytest.fixture
def only_small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catch_up, "LAST_BYTES", 0)


@pytest.mark.usefixtures("only_small_steps")
def test_the_lagging_pages_share_the_cost_of_their_backlog() -> None:
    site = site_with(output_total=300_000)
    crowd = slow_crowd(site, PATTERN, 3)
    for turn in (1, 2):
        write(site, rows(turn))
        site.node.settle()
    backlogs = site.node.core.pipeline.subscriptions.backlogs
    shares = [backlogs.share_of(line.page.protocol.session) for line in crowd]
    keys = 400 * (QUEUED_KEY_MEMORY + len("rows/000"))
    assert shares == pytest.approx([keys / 3] * 3, rel=0.05)


@pytest.mark.usefixtures("only_small_steps")
@pytest.mark.parametrize("watch", [PATTERN, QUERY], ids=["pattern", "live query"])
def test_a_lagging_page_costs_a_cursor(watch: dict[str, Any]) -> None:
    def memory_of_burst(crowd_size: int) -> int:
        site = site_with(output_total=100_000 * crowd_size)
        subscriptions = site.node.core.pipeline.subscriptions
        crowd = slow_crowd(site, watch, crowd_size)
        before = subscriptions.total
        # The pages fall behind by different amounts.
        for turn in (1, 2, 3):
            write(site, rows(turn))
            for line in crowd[::turn]:
                line.read()
            site.node.settle()
        growth = subscriptions.total - before
        assert len(site.node.core.pipeline.changes.catch_up.sessions) == crowd_size
        for line in crowd:
            line.read_all()
            assert seen(line.page) == rows(3)
            assert not line.page.closed
        return growth

    assert memory_of_burst(30) - memory_of_burst(10) <= 20 * 100


@pytest.mark.usefixtures("only_small_steps")
def test_a_lagging_live_query_gets_its_rows_before_one_change_of_their_order() -> None:
    site = site_with(output_total=100_000)
    page = site.visitor("ann")
    name = page.call("watch", **QUERY)["window"]
    windows = Windows(page)
    windows.shown(name)
    loaded = len(windows.messages)
    line = SlowLine(page)
    for turn in (1, 2, 3):
        write(site, rows(turn))
        line.read()
    line.read_all()
    assert windows.shown(name) == list(reversed(rows(3).items()))
    assert sum("windows" in message for message in windows.messages[loaded:]) == 1


def test_a_backlog_forgets_only_the_keys_that_all_its_pages_have() -> None:
    topic = KeyTopic({}, is_pattern=True)
    backlog = Backlog(topic.sessions)
    backlog.cursors = {"fast": 0, "slow": 0}
    for sequence in range(1, 1_001):
        key = b"%d" % sequence
        topic.changes[key] = sequence, LogEntry(b"", 0, 0, 0, SET, 0, key)
        topic.mark(sequence)
        backlog.extend(topic)
        topic.passed(sequence)
        backlog.advance("fast", len(backlog.keys))
        backlog.advance("slow", len(backlog.keys) - 100)
    assert backlog.keys[backlog.start_of("slow") :] == [b"%d" % n for n in range(901, 1_001)]
    assert len(backlog.keys) < 130


@pytest.mark.parametrize(("crowd_size", "messages"), [(2, 1), (20, 4)])
def test_a_pass_sends_a_page_only_its_share_of_the_memory(crowd_size: int, messages: int) -> None:
    site = site_with(output_total=1_000_000)
    crowd = slow_crowd(site, PATTERN, crowd_size)
    for line in crowd:
        line.page.messages()
    write(site, rows(1))
    assert sum(line.unread for line in crowd) <= 1_000_000
    crowd[0].read_all()
    received = len(crowd[0].page.messages())
    assert received == 1 if messages == 1 else received >= messages


def test_a_step_waits_until_the_last_one_was_written() -> None:
    site = site_with(output_total=1_000)
    (line,) = slow_crowd(site, PATTERN, 1)
    write(site, rows(1))
    for _ in range(3):
        assert 0 < line.unread <= STEP_MAX
        line.read()
        site.node.settle()


@pytest.mark.parametrize("watch", [PATTERN, QUERY], ids=["pattern", "live query"])
def test_pages_take_turns_when_rows_change_faster_than_any_line(watch: dict[str, Any]) -> None:
    """The memory has room for the whole state of only a few pages at a time."""
    site = site_with(output_total=2_000_000)
    site.node.policy.output_memory.minimum = 2_000_000
    crowd = slow_crowd(site, watch, 40)
    for line in crowd:
        line.page.messages()
    for turn in range(1, 80):
        write(site, rows(turn))
        for line in crowd:
            # A line carries about one step in each turn.
            line.unread -= STEP_MAX
            if line.unread <= 0:
                line.read()
        site.node.clock.advance(0.1)
        site.node.settle()
    assert not any(line.page.closed for line in crowd)
    positions = [
        sum("position" in sent["params"] for sent in line.page.messages()) for line in crowd
    ]
    assert 1 <= min(positions) <= max(positions) <= min(positions) + 1


def test_a_page_catches_up_although_stalled_pages_hold_the_memory() -> None:
    site = site_with(output_total=10_000)
    (line,) = slow_crowd(site, PATTERN, 1)
    for turn in (1, 2):
        write(site, rows(turn))
    line.read_all()
    assert line.page.protocol.session in site.node.core.pipeline.changes.catch_up.sessions
    site.node.clock.advance(2 * large_steps.WAIT_SECONDS)
    line.read_all()
    assert seen(line.page) == rows(2)


@pytest.mark.usefixtures("only_small_steps")
def test_a_step_is_one_chunk_while_the_memory_for_output_is_half_full() -> None:
    site = site_with(output_total=1_000)
    (line,) = slow_crowd(site, PATTERN, 1)
    line.page.messages()
    memory = site.node.policy.output_memory
    memory.total = memory.limit // 2
    write(site, rows(1))
    for _ in range(5):
        assert len(line.page.messages()) == 1
        line.read()
        site.node.settle()


def test_the_send_buffer_is_small_only_while_a_page_lags() -> None:
    site = site_with(output_total=1_000)
    policy = site.node.policy
    policy.settings = replace(policy.settings, socket_unsent=16_000)
    (line,) = slow_crowd(site, PATTERN, 1)
    write(site, rows(1))
    assert line.page.transport.bufferSize == 0
    line.read_all()
    assert line.page.transport.bufferSize == FileDescriptor.bufferSize


ROOM_KEYS = list(rows(0, "rooms/a/", count=60))


@pytest.mark.parametrize("has_begun", [False, True])
@pytest.mark.parametrize(
    "watch",
    [{"patterns": ["rooms/a/*"]}, {"patterns": ROOM_KEYS}, {"query": {"pattern": "rooms/a/*"}}],
    ids=["pattern", "keys", "live query"],
)
def test_an_unwatch_in_a_burst_drops_only_the_keys_of_that_watch(
    watch: dict[str, Any], has_begun: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(catch_up, "STEP_BYTES", 1)
    site = site_with(output_total=1_000)
    site.set({"members/a/signed:ann": True})
    subscriptions = site.node.core.pipeline.subscriptions
    page = site.visitor("ann")
    page.call("watch", **PATTERN)
    before = subscriptions.total
    window = page.call("watch", **watch).get("window")
    line = SlowLine(page)
    if not has_begun:
        page.protocol.pauseProducing()
    write(site, rows(1, "rooms/a/") | rows(1))
    line.read()
    if has_begun:
        site.node.settle()
    session = page.protocol.session
    unwatch = site.node.core.pipeline.dispatcher.operations["unwatch"]
    unwatch.run(session, *(name.encode() for name in watch.get("patterns", [window])))
    earlier = page.changes()
    site.node.settle()
    line.read_all()
    messages = page.messages()
    assert {message["method"] for message in messages} == {"changes"}
    assert "position" in messages[-1]["params"]
    later = [change for message in messages for change in message["params"]["changes"]]
    assert not [change for change in later if change["key"].startswith("rooms/")]
    assert sum(change["value"] == rows(1).get(change["key"]) for change in later + earlier) == 400
    assert subscriptions.total == before


def test_a_key_with_the_name_of_a_pattern_does_not_outlast_that_watch() -> None:
    site = site_with()
    page = site.node.page("d", "t")
    page.call("watch", patterns=["odd/*"])
    page.protocol.pauseProducing()
    site.node.post("use-db d t; set odd/* 1; set odd/other 2")
    site.node.core.pipeline.dispatcher.operations["unwatch"].run(page.protocol.session, b"odd/*")
    page.protocol.resumeProducing()
    site.node.settle()
    assert page.changes() == []


def test_a_reader_of_single_rows_does_not_fragment_the_chunks_of_a_crowd() -> None:
    site = Site(RULES)
    values = {f"rows/{number:03}": f"{number:1100}" for number in range(200)}
    write(site, values)
    counters = site.node.core.counters

    def read_each_row(name: str) -> None:
        reader = site.visitor(name)
        for key in values:
            reader.call("watch", patterns=[key])

    def messages_of_load(name: str) -> int:
        page = site.visitor(name)
        page.send('{"id": 1, "method": "watch", "params": {"patterns": ["rows/*"]}}')
        return len(page.received())

    read_each_row("early")
    assert messages_of_load("ann") < 30
    site.node.clock.advance(chunk_cache.KEEP_SECONDS)
    messages_of_load("bob")
    read_each_row("late")
    misses = counters.chunk_cache_misses
    assert messages_of_load("cleo") < 30
    assert counters.chunk_cache_misses == misses


def test_a_page_that_waits_for_memory_is_served_when_it_begins_a_watch() -> None:
    site = site_with(output_total=10_000)
    (line,) = slow_crowd(site, PATTERN, 1)
    for turn in (1, 2):
        write(site, rows(turn))
    line.read_all()
    send(line.page, "watch", patterns=["rows/000"])
    line.read_all()
    assert "position" in line.page.messages()[-1]["result"]


def test_a_claim_that_never_fits_delays_later_ones_only_once() -> None:
    clock = Clock()
    delivery = Mock(spare_output=100)
    steps = large_steps.LargeSteps(
        delivery, Mock(seconds=clock.seconds, call_later=clock.callLater)
    )
    large, small = Mock(), Mock()
    for session, size in ((large, 200), (small, 50)):
        assert not steps.claim(session, size)
        steps.wait(session)
    clock.advance(large_steps.WAIT_SECONDS)
    assert not steps.claim(large, 200)
    assert steps.claim(small, 50)
    delivery.reserve.assert_called_once_with(50)


@pytest.mark.usefixtures("only_small_steps")
@pytest.mark.parametrize("pattern", ["rooms/a/*", "rooms/a/000", "rooms/a/00*"])
@pytest.mark.parametrize("event", ["unwatch", "revocation", "live query"])
def test_a_row_that_is_removed_before_the_position_does_not_reach_a_new_watch(
    event: str, pattern: str
) -> None:
    site = site_with(output_total=10_000)
    member = "members/a/signed:user0"
    site.set({member: True})
    query = {"query": {"pattern": "rooms/a/*"}}
    (line,) = slow_crowd(site, query if event == "live query" else {"patterns": ["rooms/a/*"]}, 1)
    write(site, rows(1, "rooms/a/"))
    assert "rooms/a/000" in [change["key"] for change in line.page.changes()]
    if event == "unwatch":
        send(line.page, "unwatch", patterns=["rooms/a/*"])
    elif event == "revocation":
        site.back_end.call("remove", key=member)
    site.back_end.call("remove", key="rooms/a/000")
    site.set({member: True})
    send(line.page, "watch", patterns=[pattern])
    line.read_all()
    *earlier, response = line.page.messages()
    assert response["result"]["reset"]
    assert any("position" in message.get("params", ()) for message in earlier)


@pytest.mark.usefixtures("only_small_steps")
def test_a_watch_of_other_keys_needs_no_position_of_its_own_in_a_burst() -> None:
    site = site_with(output_total=10_000)
    site.set({"members/a/signed:user0": True})
    (line,) = slow_crowd(site, QUERY, 1)
    write(site, rows(1))
    line.page.messages()
    send(line.page, "watch", patterns=["rooms/a/*"])
    line.read_all()
    *earlier, response = line.page.messages()
    assert "position" in response["result"]
    assert not any("position" in message["params"] for message in earlier)
