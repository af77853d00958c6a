"""Sending changes under load: they are merged for many watchers, who are charged the CPU time."""

import random
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from nuntwist.core.operations.writes.writer import Writer
from nuntwist.core.scheduling.pauses import Pauses
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.cpu_usage import level_above_now
from nuntwist.core.sessions.delivery import Delivery
from nuntwist.core.watches import catch_up, chunk_cache, send_changes, step_writer
from nuntwist.core.watches.notifications import Notifications
from nuntwist.model.queries import window
from nuntwist.model.queries.window import Window
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.memory_nodes.busy_node import MS, BusyClock, Caller, call, run, send, visitor_at
from tests.support.memory_nodes.held_threads import LateNode
from tests.support.memory_nodes.rules import BOARDS, Site
from tests.support.models.queries import Windows, expected

RULES = """
[keys."{room}/{id}"]
list = "anyone"
write = "anyone"
rate = "100000/minute"
order_by = ["votes"]
"""
TOP = {"pattern": "cards/*", "order_by": "votes", "reverse": True, "limit": 3}


class Hall:
    """A node on which sending to one watcher takes 0.1 ms, and refreshing a live query takes 1
    ms."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.clock = BusyClock()
        self.site = Site(RULES, MemoryNode(clock=self.clock))
        self.node, self._count = self.site.node, 0
        self.clock.charge(patch, Delivery, "send_event", lambda _, to, text: 0.1 * MS * len(to))
        self.clock.charge(patch, Window, "refresh", lambda *_: MS)

    def page(self, **watch: Any) -> PageConnection:
        self._count += 1
        page = visitor_at(self.node, f"10.0.{self._count // 250}.{self._count % 250}", "user")
        if watch:
            assert "position" in call(page, "watch", **watch)
            page.changes()
        return page

    def page_with_windows(self, number: int, pattern: str = "cards/*", **query: Any) -> Windows:
        page = self.page()
        for n in range(number):
            call(page, "watch", query={"pattern": pattern.format(n), "from": f"a{n}", **query})
        page.changes()
        return Windows(page)


@pytest.fixture
def hall(monkeypatch: pytest.MonkeyPatch) -> Hall:
    return Hall(monkeypatch)


def notifications(page: PageConnection) -> list[Any]:
    return [message["params"] for message in page.messages() if message.get("method") == "changes"]


@pytest.mark.parametrize(("watchers", "changes"), [(200, 2), (60, 1)])
def test_only_a_large_audience_may_use_the_idle_time_of_a_node(
    hall: Hall, watchers: int, changes: int
) -> None:
    crowd = [hall.page(patterns=["cards/*"]) for _ in range(watchers)]
    hall.site.set({"cards/1": 1, "cards/2": 2})
    hall.clock.advance(3 * MS)
    assert all(len(page.changes()) == changes for page in crowd)


def test_a_message_that_outlasts_a_step_is_not_built_again_for_each_watcher(
    hall: Hall, monkeypatch: pytest.MonkeyPatch
) -> None:
    crowd = [hall.page(patterns=["cards/*"]) for _ in range(100)]
    for number, page in enumerate(crowd[:2]):
        call(page, "watch", patterns=[f"own/{number}"])
    builds = Mock(return_value=10 * MS)
    hall.clock.charge(monkeypatch, Notifications, "changes", builds)
    operations = [{"key": key, "value": 1} for key in ("cards/1", "own/0", "own/1")]
    call(hall.site.back_end, "transaction", operations=operations)
    hall.clock.advance(2.0)
    assert all(page.changes() for page in crowd)
    assert builds.call_count == 3


def test_a_step_builds_few_long_messages(hall: Hall, monkeypatch: pytest.MonkeyPatch) -> None:
    own_keys = [f"own/{number}" for number in range(100)]
    crowd = [hall.page(patterns=["cards/*", key]) for key in own_keys]
    hall.clock.charge(monkeypatch, Notifications, "changes", lambda *_: 20 * MS)
    operations = [{"key": key, "value": 1} for key in ("cards/1", *own_keys)]
    send(hall.site.back_end, "transaction", operations=operations)
    began = hall.clock.now
    hall.node.core.pipeline.batches.commit()
    hall.node.core.pipeline.changes.run_passes()
    assert hall.clock.now - began < 50 * MS
    monkeypatch.undo()
    hall.clock.advance(2.0)
    assert all(len(page.changes()) == 2 for page in crowd)


def test_a_pause_does_not_end_early_while_its_messages_wait_for_a_commit(hall: Hall) -> None:
    journal: Any = SimpleNamespace(index=2, visible=1)
    ended = []
    Pauses(hall.node.core.pipeline.scheduler, journal).pause(1.0, lambda: ended.append(True))
    hall.clock.advance(0.5)
    assert not ended
    journal.visible = 2
    hall.clock.advance(5 * MS)
    assert ended


def test_a_pause_ends_early_on_a_shared_core_unless_the_node_waits_for_it_meanwhile(
    hall: Hall, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses = Pauses(hall.node.core.pipeline.scheduler, hall.node.core.pipeline.journal)
    began = hall.clock.now
    monkeypatch.setattr(hall.clock, "starved_seconds", lambda: min(hall.clock.now - began, 1.0))
    ends: list[float] = []
    for _ in range(2):
        pauses.pause(0.9, lambda: ends.append(hall.clock.now - began))
        hall.clock.advance(1.0)
    assert ends == pytest.approx([0.9, 1.0], abs=2 * MS)


def test_the_checks_of_many_pauses_do_not_keep_an_idle_node_busy(
    hall: Hall, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses = Pauses(hall.node.core.pipeline.scheduler, hall.node.core.pipeline.journal)
    hall.clock.charge(monkeypatch, hall.clock, "starved_seconds", lambda: 0.02 * MS)
    began = hall.clock.now
    ends: list[float] = []
    for _ in range(100):
        pauses.pause(0.1, lambda: ends.append(hall.clock.now - began))
    hall.clock.advance(0.2)
    assert len(ends) == 100
    assert max(ends) < 5 * MS


def test_a_turn_serves_one_slice_while_the_log_is_flushed_and_the_others_afterwards() -> None:
    node = LateNode()
    crowd = [node.page() for _ in range(3 * send_changes.SLICE)]
    for page in crowd:
        call(page, "login", database="d", token="t")
        call(page, "watch", patterns=["a"])
        page.changes()
    pipeline = node.core.pipeline
    writer = node.user()
    node.hold()
    writer.protocol.dataReceived(b"set a 2\n")
    pipeline.batches.commit()
    pipeline.changes.run_passes()
    assert len(pipeline.delivery.holding()) == 1 + send_changes.SLICE
    assert not any(page.transport.value() for page in crowd)
    node.threads.run_one()
    pipeline.changes.run_passes()
    assert all(page.transport.value() for page in crowd)
    assert all(len(page.changes()) == 1 for page in crowd)


@pytest.mark.parametrize(
    "other_work", ["requests", "processes", "keeps_clients_waiting", "has_paused_requests"]
)
def test_beside_other_work_a_large_audience_gets_a_bounded_share_of_the_time(
    hall: Hall, monkeypatch: pytest.MonkeyPatch, other_work: str
) -> None:
    crowd = [hall.page(patterns=["cards/*"]) for _ in range(300)]
    think = 2 * MS
    if other_work == "requests":
        think = 0.2 * MS
        hall.clock.charge(monkeypatch, Writer, "write", lambda *_: 1.5 * MS)
    elif hasattr(Scheduler, other_work):
        monkeypatch.setattr(Scheduler, other_work, True)
    else:
        monkeypatch.setattr(hall.clock, "starved_seconds", lambda: hall.clock.now * 0.6)
    voter = Caller(hall.site.back_end, think, "increment", key="cards/1")
    run(hall.clock, 0.3, [voter])
    voter.waits.clear()
    for page in crowd:
        page.messages()
    run(hall.clock, 1.0, [voter])
    hall.clock.advance(0.2)
    assert len(voter.waits) > 250
    for messages in map(notifications, crowd):
        assert 5 < len(messages) <= 0.4 / (300 * 0.1 * MS)
        assert messages[-1]["changes"][0]["value"] == hall.site.value("cards/1")


def test_the_first_change_is_sent_at_once_and_a_small_audience_waits_for_no_large_one(
    hall: Hall,
) -> None:
    crowd = [hall.page(patterns=["cards/*"]) for _ in range(100)]
    both = hall.page(patterns=["cards/*", "chat/*"])
    hall.site.set({"cards/1": 1})
    assert all(page.changes() for page in [*crowd, both])
    hall.site.set({"cards/1": 2, "chat/1": "hello"})
    assert not any(page.changes() for page in crowd)
    # One resume token covers all of a client's watches, so the change to chat/1 cannot be sent
    # without the delayed change to cards/1.
    assert {change["key"]: change["value"] for change in both.changes()} == {
        "cards/1": 2,
        "chat/1": "hello",
    }
    hall.clock.advance(0.1)
    assert all(page.changes()[0]["value"] == 2 for page in crowd)
    assert both.changes() == []


@pytest.mark.parametrize("clients_wait", [False, True])
def test_a_count_is_sent_less_often_while_clients_wait_for_their_handshake(
    hall: Hall, monkeypatch: pytest.MonkeyPatch, clients_wait: bool
) -> None:
    counting = [hall.page(query={"pattern": "cards/*", "count": True}) for _ in range(100)]
    listing = [hall.page(query=TOP) for _ in range(100)]
    monkeypatch.setattr(Scheduler, "keeps_clients_waiting", clients_wait)
    for votes in (1, 2):
        hall.site.set({f"cards/{votes}": {"votes": votes}})
        hall.clock.advance(0.05)
    assert len(notifications(listing[0])) == 2
    assert len(notifications(counting[0])) == (1 if clients_wait else 2)
    hall.clock.advance(send_changes.MAX_COUNT_REST)
    assert notifications(counting[1])[-1]["windows"][0]["count"] == 2


def test_a_writer_gets_its_own_change_before_its_response_and_the_audience(hall: Hall) -> None:
    writer, *crowd = [hall.page(query=TOP) for _ in range(100)]
    hall.site.set({"cards/1": {"votes": 1}})
    for page in (writer, *crowd):
        page.changes()
    send(writer, "set", key="cards/2", value={"votes": 2})
    hall.node.settle()
    change, response = writer.messages()
    assert change["params"]["windows"][0]["placed"] == [[0, "cards/2"]]
    assert "result" in response
    assert not any(page.changes() for page in crowd)


def test_a_new_watch_gets_no_change_from_before_its_beginning(hall: Hall) -> None:
    for _ in range(100):
        hall.page(patterns=["cards/*"])
    late = hall.page(patterns=["chat/*"])
    hall.site.set({"cards/secret": 1})
    hall.site.back_end.call("remove", key="cards/secret")
    call(late, "watch", patterns=["cards/*"])
    hall.clock.advance(0.1)
    assert late.changes() == []


def test_window_refreshes_are_charged_to_the_watchers_and_not_to_the_writer(hall: Hall) -> None:
    attackers = [hall.page_with_windows(100) for _ in range(5)]
    honest, writer = hall.page(query=TOP), hall.page()
    voter = Caller(writer, 9.0, "set", key="cards/1", value={"votes": 1})
    run(hall.clock, 0.03, [voter])
    assert voter.waits[0] < MS
    assert honest.changes()
    hall.clock.advance(2.0)
    # The five attackers have the same live queries, so each is charged a fifth of the 100 ms that
    # refreshing them takes.
    paid = hall.clock.now + level_above_now(0.001)
    assert writer.protocol.session.identity.account.level < paid
    for windows in attackers:
        assert windows.page.protocol.session.identity.account.level > paid
        *chunks, last = notifications(windows.page)
        assert sum(len(one["windows"]) for one in [*chunks, last]) == 100
        assert ["position" in one for one in [*chunks, last]] == [False] * len(chunks) + [True]


@pytest.mark.parametrize("has_token", [False, True])
def test_the_response_to_a_write_follows_all_window_updates_of_its_session(
    hall: Hall, has_token: bool
) -> None:
    page = hall.page_with_windows(40).page
    if has_token:
        hall.site.admin.call("set_rules", text="")
        page = hall.node.page("d", "t")
        for n in range(40):
            call(page, "watch", query={"pattern": "cards/*", "from": f"a{n}"})
    send(page, "set", key="cards/1", value=1)
    send(page, "get", key="cards/1")
    hall.clock.advance(1.0)
    *chunks, last, written, read = page.messages()
    assert sum(len(one["params"]["windows"]) for one in [*chunks, last]) == 40
    assert "position" in last["params"]
    assert (written["result"]["version"], read["result"]["value"]) == (read["result"]["version"], 1)


def test_a_client_whose_windows_never_catch_up_is_closed(hall: Hall) -> None:
    page = hall.page_with_windows(100).page
    writer = Caller(hall.site.back_end, MS, "increment", key="cards/1")
    run(hall.clock, catch_up.STARVED_SECONDS - 1, [writer])
    assert not page.closed
    run(hall.clock, 2.0, [writer])
    assert page.closed
    assert hall.node.core.counters.watchers_closed == 1


def test_a_client_with_a_thousand_slowly_changing_counts_stays_connected(hall: Hall) -> None:
    page = hall.page_with_windows(1_000, "room{}/*", count=True).page
    for second in range(15):
        hall.site.set({f"room{n * 99}/{second}": 1 for n in range(10)})
        hall.clock.advance(1.0)
        messages = notifications(page)
        assert [w["count"] for message in messages for w in message["windows"]] == [second + 1] * 10
        assert "position" in messages[-1]
    assert "the limit is 1000" in call(page, "watch", query=TOP)["message"]


@pytest.mark.parametrize("seed", range(12))
def test_sessions_that_have_seen_different_states_all_get_the_present_windows(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng, hall, data = random.Random(seed), Hall(monkeypatch), dict[str, Any]()
    for name, value in {"SLICE": 2, "LARGE_TOPIC": 2, "FEW_WINDOWS": 2}.items():
        monkeypatch.setattr(send_changes, name, value)
    monkeypatch.setattr(window, "SPARE_NAMES", 0)
    monkeypatch.setattr(window, "SPARE_ITEMS", 0)
    for module in (catch_up, step_writer):
        monkeypatch.setattr(module, "WINDOW_BYTES", 100)
    monkeypatch.setattr(catch_up, "STEP_BYTES", 100)
    monkeypatch.setattr(step_writer, "SHORT_REST", 50)
    monkeypatch.setattr(chunk_cache, "MAX_CHUNK", 100)
    # With some seeds, a catch-up must reach the newest state in steps, while the rows change.
    monkeypatch.setattr(catch_up, "LAST_BYTES", rng.choice([0, 1_000_000]))
    monkeypatch.setattr(send_changes, "MAX_LIVE", rng.choice([50, 1_000_000]))
    hall.clock.charge(monkeypatch, Delivery, "send_event", lambda *_: rng.uniform(0, 3 * MS))
    queries = [TOP, {"pattern": "cards/*", "limit": 4}, {"pattern": "cards/*", "count": True}]
    pages = [Windows(hall.page()) for _ in range(8)]
    watched = [
        (page, call(page.page, "watch", query=query)["window"], query)
        for page in pages
        for query in rng.sample(queries, rng.randint(1, 3))
    ]
    states = {}
    for _ in range(150):
        keys = {f"cards/{rng.randrange(10)}" for _ in range(rng.choice([1, 1, 2, 9]))}
        new = {key: rng.choice([None, {"votes": rng.randrange(9)}]) for key in sorted(keys)}
        operations = [
            {"op": "set", "key": key, "value": value} if value else {"op": "remove", "key": key}
            for key, value in new.items()
        ]
        writer = rng.choice(pages).page
        if writer.protocol.session.input.waiting or writer.protocol.session.input.queued:
            continue
        index = hall.node.core.journal.index
        send(writer, "transaction", operations=operations)
        while hall.node.core.journal.index == index and writer.protocol.session.input.queued:
            hall.clock.step(hall.clock.now + MS)
        data = {key: value for key, value in (data | new).items() if value}
        states[hall.node.core.journal.index] = data
        for _ in range(rng.randrange(3)):
            hall.clock.step(hall.clock.now + MS)
        for page, name, query in watched:
            shown, last = page.shown(name), page.messages[-1].get("position")
            if last and (state := states.get(int(last.split("-")[1]))) is not None:
                assert shown == response_of(state, query)
    hall.clock.advance(5.0)
    assert len(states) > 30
    for page, name, query in watched:
        assert page.shown(name) == response_of(data, query)
    tracker = hall.node.core.pipeline.subscriptions.tracker
    assert (tracker.scheduled, hall.node.core.pipeline.changes.catch_up.sessions) == (0, {})


def response_of(data: dict[str, Any], query: dict[str, Any]) -> Any:
    return len(data) if query.get("count") else expected(data, query)[: query["limit"]]


def test_a_slow_reader_of_a_busy_pattern_and_window_still_gets_positions(hall: Hall) -> None:
    page = hall.page(patterns=["big/*"])
    call(page, "watch", query=TOP)
    client, connections = page.protocol.session, hall.node.core.pipeline.session_manager
    write = client.write

    def fill_the_link(data: bytes) -> None:
        write(data)
        connections.set_paused(client, True)

    client.write = fill_the_link
    for turn in range(20):
        values = {f"big/{n}": f"{turn:1000}" for n in range(40)}
        hall.site.set({**values, "cards/1": {"votes": turn}})
        connections.set_paused(client, False)
        hall.clock.advance(0.01)
    assert sum("position" in one for one in notifications(page)) >= 5


def test_a_garbage_collection_during_a_pass_does_not_silence_the_topic(
    hall: Hall, monkeypatch: pytest.MonkeyPatch
) -> None:
    page, pauses = hall.page(patterns=["cards/*"]), [1.0]
    hall.clock.charge(monkeypatch, Delivery, "send_event", lambda *_: pauses.pop() if pauses else 0)
    hall.site.set({"cards/1": 1, "cards/2": 2})
    hall.clock.advance(0.02)
    assert len(page.changes()) == 2


def test_a_wait_for_the_core_during_a_pass_causes_no_pause(
    hall: Hall, monkeypatch: pytest.MonkeyPatch
) -> None:
    def wait_for_the_core(*_: object) -> float:
        hall.clock.now += 3 * MS
        return 0.0

    page = hall.page(patterns=["cards/*"])
    hall.clock.charge(monkeypatch, Delivery, "send_event", wait_for_the_core)
    hall.site.set({"cards/1": 1, "cards/2": 2})
    assert len(page.changes()) == 2


def test_an_unwatch_leaves_the_other_guarded_windows_of_a_session_that_is_behind() -> None:
    site = Site(BOARDS)
    site.set({"members/signed:ben/b/signed:ann/code": True})
    ann = site.visitor("ann")
    queries = [{"pattern": "cards/signed:ben/b/*", "limit": 1 + n} for n in range(20)]
    for query in queries:
        assert "window" in ann.call("watch", query=query)
    site.node.core.pipeline.changes.catch_up.fall_behind(ann.protocol.session)
    site.node.core.pipeline.dispatcher.operations["unwatch"].run(
        ann.protocol.session, next(iter(ann.protocol.session.watches.windows))
    )
    assert len(ann.protocol.session.watches.windows) == 19
