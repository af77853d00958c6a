"""How the CPU time of a node is shared between its clients."""

from itertools import pairwise
from statistics import median
from typing import Any

import pytest
from twisted.internet.error import ConnectionDone
from twisted.logger import capturedLogs, formatEvent
from twisted.python.failure import Failure

from nuntwist.base.limits import Limits
from nuntwist.core.pipeline.dispatch import Dispatcher
from nuntwist.core.scheduling.scheduler import CALM_SECONDS, PEER_SECONDS
from nuntwist.core.sessions.cpu_usage import HANDSHAKES
from nuntwist.model.queries.query import Selection
from nuntwist.testing import UPGRADE, Connection, MemoryNode
from tests.support.memory_nodes.busy_node import (
    MS,
    BusyClock,
    Caller,
    call,
    page_at,
    run,
    send,
    visitor_at,
)
from tests.support.memory_nodes.rules import Site

RULES = '[keys."{key}"]\nlist = "anyone"'
COSTS = {b"cheap": 0.05 * MS, b"dear": 20 * MS, b"some": 0.5 * MS}
HEALTH = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"


class Busy:
    """A node on which each read, even a refused one, takes the time that ``COSTS`` lists."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.clock = BusyClock()
        self.site = Site(RULES, MemoryNode(clock=self.clock))
        self.node = self.site.node
        self.clock.advance(10.0)
        self.clock.charge(patch, Dispatcher, "outcome", self._cost)

    @staticmethod
    def _cost(dispatcher: Any, client: Any, call: Any) -> float:
        return COSTS.get(call.arguments[0], 0.0) if call.operation == "get_json" else 0.0

    def reader(self, address: str, name: str, key: str, think: float = 0.0) -> Caller:
        return Caller(visitor_at(self.node, address, name), think, "get", key=key)


@pytest.fixture
def busy(monkeypatch: pytest.MonkeyPatch) -> Busy:
    return Busy(monkeypatch)


def share(callers: list[Caller], key: bytes, seconds: float) -> float:
    return sum(len(caller.waits) for caller in callers) * COSTS[key] / seconds


@pytest.mark.parametrize("think", [0.2 * MS, 13 * MS])
@pytest.mark.parametrize("address", ["10.0.1.1", "10.0.1.{n}", "10.0.0.1"])
def test_cheap_reads_stay_fast_while_attackers_send_expensive_ones(
    busy: Busy, address: str, think: float
) -> None:
    attackers = [busy.reader(address.format(n=n), f"eve{n}", "dear") for n in range(16)]
    honest = busy.reader("10.0.0.1", "ann", "cheap", think)
    run(busy.clock, 4.0, [*attackers, honest])
    assert median(honest.waits) < 10 * MS
    assert all(attacker.waits for attacker in attackers)


@pytest.mark.parametrize("key", ["dear", "some"])
@pytest.mark.parametrize("is_logged_in", [True, False])
def test_heavy_callers_get_at_most_half_while_the_back_end_is_active(
    busy: Busy, is_logged_in: bool, key: str
) -> None:
    pages = [
        visitor_at(busy.node, f"10.0.1.{n}", "eve") if is_logged_in else page_at(busy.node, "::1")
        for n in range(8)
    ]
    callers = [Caller(page, 0.0, "get", key=key) for page in pages]
    back_end = Caller(busy.site.back_end, 0.3, "get", key="cheap")
    run(busy.clock, 1.0, [*callers, back_end])
    for caller in callers:
        caller.waits.clear()
    run(busy.clock, 2.0, [*callers, back_end])
    assert 0.3 < share(callers, key.encode(), 2.0) <= 0.5
    assert busy.node.core.counters.heavy_pauses > 0


def test_a_heavy_caller_is_not_slowed_on_an_otherwise_idle_node(busy: Busy) -> None:
    alone = busy.reader("10.0.1.1", "eve", "dear")
    run(busy.clock, 2.0, [alone])
    assert share([alone], b"dear", 2.0) > 0.95
    assert busy.node.core.counters.heavy_pauses == 0


def test_many_users_of_one_address_get_no_more_than_one_user_of_another(busy: Busy) -> None:
    many = [busy.reader("10.0.1.1", f"eve{n}", "dear") for n in range(10)]
    one = busy.reader("10.0.2.1", "ann", "dear")
    run(busy.clock, 6.0, [*many, one])
    assert len(one.waits) > 0.7 * sum(len(caller.waits) for caller in many)


def test_a_heavy_user_is_still_heavy_after_reconnecting(busy: Busy) -> None:
    eve = busy.reader("10.0.1.1", "eve", "dear")
    run(busy.clock, 1.0, [eve])
    eve.page.close()
    scheduler = busy.node.core.pipeline.scheduler
    assert scheduler.is_heavy(
        visitor_at(busy.node, "10.0.1.1", "eve").protocol.session.identity.account
    )
    assert not scheduler.is_heavy(
        visitor_at(busy.node, "10.0.1.1", "ann").protocol.session.identity.account
    )


@pytest.mark.parametrize("path", [b"keys/dear", b"keys/dear?token=t"])
def test_a_request_over_http_is_charged_unless_it_has_the_token(busy: Busy, path: bytes) -> None:
    for _ in range(3):
        assert busy.node.request(b"GET", b"", b"/v1/db/d/" + path)[0].startswith(b"HTTP/1.1 404")
    scheduler, number = (
        busy.node.core.pipeline.scheduler,
        busy.site.admin.protocol.session.identity.database,
    )
    visitors = scheduler.accounts.of("192.168.1.1", (number.number, None))
    assert scheduler.is_heavy(visitors) == (b"token" not in path)
    assert not scheduler.is_heavy(scheduler.accounts.of("192.168.1.1"))


def test_an_overloaded_node_reports_it_and_serves_its_back_end_and_health_check(
    busy: Busy,
) -> None:
    node, clock = busy.node, busy.clock
    crowd = [visitor_at(node, "192.168.1.1", f"user{n}") for n in range(100)]
    newcomers = [page_at(node, "192.168.1.1") for _ in range(100)]
    probe, back_end = Connection(node, node.site), Caller(busy.site.back_end, 9, "get", key="cheap")
    with capturedLogs() as events:
        for page in crowd + newcomers:
            send(page, "get", key="dear")
        probe.protocol.dataReceived(HEALTH)
        run(clock, 0.15, [back_end])
        assert probe.taken().endswith(b"ok\n")
        assert back_end.waits
        clock.advance(10.0)
    assert all(page.messages() for page in crowd + newcomers)
    assert sum("is overloaded" in formatEvent(event) for event in events) == 1
    assert b"\nnuntwist_overloaded 1.0" in node.monitoring.text()
    clock.advance(CALM_SECONDS)
    assert b"\nnuntwist_overloaded 0.0" in node.monitoring.text()


@pytest.mark.parametrize(("bursts", "levels"), [(2, ["info"]), (6, ["info", "warn"])])
def test_only_a_lasting_overload_is_a_warning(busy: Busy, bursts: int, levels: list[str]) -> None:
    with capturedLogs() as events:
        for _ in range(bursts):
            busy.node.core.pipeline.scheduler._note_wait(2.0)
            busy.clock.advance(20.0)
    overloads = [event for event in events if "is overloaded" in formatEvent(event)]
    assert [event["log_level"].name for event in overloads] == levels


@pytest.mark.parametrize("port", ["frames", "site"])
def test_a_busy_node_admits_websockets_slowly_and_skips_those_that_have_closed(
    busy: Busy, port: str
) -> None:
    node = busy.node
    crowd = [visitor_at(node, "10.0.1.1", f"user{n}") for n in range(100)]
    returning = [Connection(node, getattr(node, port)) for _ in range(200)]
    for page in crowd:
        send(page, "get", key="dear")
    for one in returning:
        one.protocol.dataReceived(UPGRADE % b"/v1/ws")
    while not all(page.transport.value() for page in crowd[:50]):
        busy.clock.step(busy.clock.now + MS)
    assert 20 < sum(bool(one.transport.value()) for one in returning) < 60
    returning[-1].protocol.connectionLost(Failure(ConnectionDone()))
    busy.clock.advance(5.0)
    assert [one.taken()[:12] for one in returning] == [b"HTTP/1.1 101"] * 199 + [b""]


def test_calls_that_waited_for_the_same_index_run_one_by_one_and_are_charged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock = BusyClock()
    site = Site(RULES, MemoryNode(clock=clock, limits=Limits(keys_at_once=0)))
    clock.charge(monkeypatch, Selection, "names", lambda *_: 10 * MS)
    pages = [visitor_at(site.node, "10.0.1.1", "eve") for _ in range(20)]
    for page in pages:
        send(page, "get", pattern="*")
    longest = 0.0
    while not all(page.transport.value() for page in pages):
        began = clock.now
        clock.step(began + MS)
        longest = max(longest, clock.now - began)
    assert longest < 15 * MS
    assert site.node.core.pipeline.scheduler.is_heavy(pages[0].protocol.session.identity.account)


def test_a_visitor_has_a_lower_limit_on_watches_than_a_client_with_a_token() -> None:
    site = Site(RULES, MemoryNode(limits=Limits(visitor_watches=2)))
    assert "position" in site.back_end.call("watch", patterns=["a", "b", "c"])
    assert "limit is 2" in site.visitor("eve").call("watch", patterns=["a", "b", "c"])["message"]


@pytest.mark.parametrize(("waiting", "value"), [(0, None), (2_000, "Ann")])
def test_an_ephemeral_key_is_kept_while_its_client_may_be_queued_for_admission(
    busy: Busy, waiting: int, value: str | None
) -> None:
    node, page = busy.node, busy.node.page("d", "t", session="ann")
    page.call("set", key="here", value="Ann", ephemeral=True)
    scheduler = node.core.pipeline.scheduler
    for _ in range(waiting):
        scheduler.admit("10.0.1.1", lambda: busy.clock.spend(10 * MS))
    node.core.pipeline.session_manager.disconnect(page.protocol.session)
    run(busy.clock, 8.0, [])
    database = node.core.catalogue.by_name[b"d"]
    assert database.value(b"here") == (value and value.encode())


def test_a_pause_of_the_process_during_a_request_costs_its_visitor_little(
    busy: Busy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(COSTS, b"frozen", 60.0)
    page, scheduler = visitor_at(busy.node, "10.0.0.1", "ann"), busy.node.core.pipeline.scheduler
    scheduler.trusted_at = busy.clock.now + 60.0
    send(page, "get", key="frozen")
    assert 0.0 < scheduler.pause_of(page.protocol.session.identity.account) < 1.0


@pytest.mark.parametrize(("key", "each", "is_heavy"), [("dear", 1, True), ("some", 40, False)])
def test_long_tasks_of_many_users_make_new_users_of_their_address_heavy(
    busy: Busy, key: str, each: int, is_heavy: bool
) -> None:
    for number in range(100):
        page = visitor_at(busy.node, "10.0.1.1", f"user{number}")
        for _ in range(each):
            call(page, "get", key=key)
    scheduler = busy.node.core.pipeline.scheduler
    newcomer = scheduler.accounts.of("10.0.1.1", "new")
    assert scheduler.is_heavy(newcomer) == is_heavy
    assert not scheduler.is_heavy(scheduler.accounts.of("10.0.2.1", "new"))
    busy.clock.advance(10.0)
    assert not scheduler.is_heavy(newcomer)


def test_the_pause_of_heavy_callers_does_not_grow_with_their_number(busy: Busy) -> None:
    scheduler = busy.node.core.pipeline.scheduler
    for number in range(50):
        account = scheduler.accounts.of(f"10.0.1.{number}", "eve")
        busy.clock.spend(0.2)
        scheduler.trusted_at = busy.clock.now
        scheduler.charge(account, 0.2)
    assert 0.0 < scheduler.pause_of(account) < 0.5


def test_no_queue_runs_in_the_time_of_the_peers_after_a_slow_step(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    busy = Busy(monkeypatch)
    scheduler = busy.node.core.pipeline.scheduler
    starts = []

    def slow_step() -> None:
        starts.append(busy.clock.now)
        busy.clock.spend(1.0)

    for account in (None, None, scheduler.accounts.of("a"), scheduler.accounts.of("b")):
        scheduler.run_soon(account, slow_step)
    busy.clock.advance(10.0)
    intervals = [later - earlier for earlier, later in pairwise(starts)]
    assert intervals == pytest.approx([1.0 + PEER_SECONDS] * 3)


def test_a_flood_of_handshakes_has_priority_only_for_a_part_of_a_long_task(busy: Busy) -> None:
    scheduler = busy.node.core.pipeline.scheduler
    starts = []

    def long_task() -> None:
        starts.append(busy.clock.now)
        busy.clock.spend(0.4)

    for _ in range(3):
        scheduler.submit(None, long_task)
    for _ in range(2000):
        scheduler.submit(scheduler.accounts.of("a", HANDSHAKES), lambda: busy.clock.spend(MS))
    busy.clock.advance(10.0)
    intervals = [later - earlier for earlier, later in pairwise(starts)]
    assert intervals == pytest.approx([0.6, 0.6], abs=10 * MS)


def test_slow_steps_of_back_ends_do_not_starve_visitors(busy: Busy) -> None:
    scheduler = busy.node.core.pipeline.scheduler
    callers = []

    def slow_step(caller: str) -> None:
        callers.append(caller)
        busy.clock.spend(0.4)

    for address in "abc":
        scheduler.submit(None, lambda: slow_step("back end"))
        scheduler.submit(scheduler.accounts.of(address), lambda: slow_step("visitor"))
    busy.clock.advance(10.0)
    assert callers == ["back end", "visitor"] * 3


def test_handshakes_also_run_first_after_a_slow_step_that_was_never_queued(busy: Busy) -> None:
    scheduler = busy.node.core.pipeline.scheduler
    order = []
    scheduler.run_soon(None, lambda: busy.clock.spend(0.4))
    scheduler.submit(None, lambda: order.append("request"))
    scheduler.submit(scheduler.accounts.of("a", HANDSHAKES), lambda: order.append("handshake"))
    busy.clock.advance(1.0)
    assert order == ["handshake", "request"]
