"""A page on a slow line gets the newest state, and a fast or silent client is not slowed."""

import json
import math
import random
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Any
from unittest.mock import Mock

import pytest

from nuntwist import testing
from nuntwist.core.sessions.flow_control import (
    MAX_PINGS,
    PING_BYTES,
    QUEUE_SECONDS,
    UPLOAD_SECONDS,
    FlowControl,
)
from nuntwist.core.sessions.input import Reason
from nuntwist.core.sessions.output import BEHIND, Output
from nuntwist.core.watches import catch_up
from nuntwist.testing import PageConnection, client_frame, split_frames
from tests.support.cases import seeds
from tests.support.memory_nodes.line import PING, PONG, LinePage
from tests.support.memory_nodes.rules import Site, site_with_functions

SLOW = 50_000
"""400 kbit/s, in bytes a second."""
FAST = math.inf
BROWSER = b"User-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0"
RULES = """
auth.upload = "100MiB/minute"

[keys."board/{id}"]
list = "anyone"
write = "anyone"
publish = "anyone"
rate = "1000/second"
max_bytes = 200000

[keys."members/{user}"]
read = "{user}"

[keys."room/{id}"]
list = "exists members/{me}"

[functions.canvas]
call = "anyone"

[functions.draw]
call = "anyone"
"""
FUNCTIONS = """
from nuntwist.app import App
app = App()

@app.query
def canvas(context):
    return context.get("board/0")

@app.transaction
def draw(context):
    context.set("board/0", {"at": 0})
"""
WATCHES: dict[str, dict[str, Any]] = {
    "key": {"patterns": ["board/0"]},
    "pattern": {"patterns": ["board/*"]},
    "query": {"query": {"pattern": "board/*", "limit": 50}},
    "function": {"call": {"name": "canvas", "args": {}}},
}


class Board:
    """A node whose back end changes ``board/*``, and a visitor's page that watches it."""

    def __init__(self, rate: float, round_trip: float = 0.0, watch: str = "pattern") -> None:
        self.site: Site = site_with_functions(rules=RULES, code=FUNCTIONS)
        self.clock = self.site.node.clock
        self.counters = self.site.node.core.counters
        self.page = LinePage(self.site.visitor("ann"), rate, round_trip)
        self._shown_key = "result" if watch == "function" else "board/0"
        self.change(size=0)
        self.page.request("watch", **WATCHES[watch])
        self.clock.advance(1.0)

    def value(self, size: int) -> dict[str, Any]:
        return {"at": self.clock.seconds(), "text": "x" * size}

    def change(self, size: int = 10_000, keys: int = 1) -> None:
        self.site.set({f"board/{key}": self.value(size) for key in range(keys)})

    def publish(self, size: int = 1_000) -> None:
        self.site.back_end.call("publish", key="board/cursor", value="x" * size)

    @property
    def age(self) -> float:
        """How many seconds ago the value that the page shows was written."""
        return float(self.clock.seconds() - self.page.shown[self._shown_key]["at"])

    def run(self, seconds: float, act: Callable[[], object], per_second: int = 20) -> float:
        """Repeat an action, and return the greatest age of the page's data."""
        ages = []
        for _ in range(round(seconds * per_second)):
            act()
            self.clock.advance(1 / per_second)
            ages.append(self.age)
        return max(ages)

    def congest(self) -> None:
        """Send several strides, while the page responds to no ping."""
        self.page.answered_pings = "none"
        self.run(0.5, self.change)
        assert self.counters.congestion_waits == 1

    def use_up_reserve(self) -> None:
        """Have the congested page write, for which it is sent all changes one more time."""
        self.change(size=20_000)
        self.page.request("set", key="board/other", value=1)
        self.clock.advance(0.1)
        self.change()


def token_holder(board: Board, header: bytes) -> PageConnection:
    """Connect with another header in the handshake, and log in with the database's token."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(testing, "UPGRADE", testing.UPGRADE[:-2] + header + b"\r\n\r\n")
        return board.site.node.page("d", "t")


def bound(size: int) -> float:
    """Return the promised age on the slow line, for changed values of that many bytes."""
    return 2.0 + 3 * size / SLOW


# -- a slow line ---------------------------------------------------------------------------------


@pytest.mark.parametrize("watch", WATCHES)
@pytest.mark.parametrize("size", [3_000, 10_000, 100_000])
def test_a_page_on_a_slow_line_stays_current(watch: str, size: int) -> None:
    board = Board(SLOW, round_trip=0.1, watch=watch)
    board.change(size=0)
    assert board.run(15.0, lambda: board.change(size)) < bound(size)
    asked_at = board.clock.seconds()
    write = board.page.request("set", key="board/mine", value=1)
    board.run(bound(size), lambda: board.change(size))
    assert board.page.responses[write] < asked_at + bound(size)
    board.clock.advance(bound(size))
    last = board.site.value("board/0")
    assert last in (board.page.shown.get("board/0"), board.page.shown.get("result"))


@pytest.mark.parametrize("answered_pings", ["all", "newest"])
def test_many_busy_keys_are_shown_at_complete_positions(answered_pings: str) -> None:
    board = Board(SLOW)
    board.page.answered_pings = answered_pings
    assert board.run(20.0, lambda: board.change(keys=20), per_second=5) < bound(200_000)


def test_the_changes_behind_a_long_first_load_are_merged() -> None:
    board = Board(SLOW, watch="key")
    board.site.set({f"board/old-{number}": "x" * 10_000 for number in range(50)})
    load = board.page.request("watch", patterns=["board/*"])
    board.run(11.0, board.change)
    assert load in board.page.responses
    assert board.run(10.0, board.change) < 11.0
    assert board.run(5.0, board.change) < bound(10_000)


@pytest.mark.parametrize(("size", "per_second"), [(900, 60), (10_000, 20), (50_000, 20)])
def test_a_page_that_drags_a_value_does_not_fill_its_own_line(size: int, per_second: int) -> None:
    board = Board(SLOW)
    board.change(size)

    def drag() -> None:
        board.page.request("merge", key="board/0", value={"at": board.clock.seconds()})

    assert board.run(15.0, drag, per_second) < bound(size)


@pytest.mark.parametrize("rate", [SLOW * 8, FAST])
@pytest.mark.parametrize("was_busy", [False, True])
def test_only_the_beginning_of_a_stall_is_replayed(rate: float, was_busy: bool) -> None:
    board = Board(rate)
    board.run(3.0 if was_busy else 0.05, board.change)
    board.page.rate = 0
    board.page.changes.clear()
    board.run(5.0, board.change)
    board.page.rate = rate
    healed_at = board.clock.seconds()
    board.run(1.0, board.change)
    assert board.age < 0.3
    replayed = [change for change in board.page.changes if change["value"]["at"] < healed_at]
    assert len(replayed) <= 1.25 * 20


def test_a_page_with_a_small_share_of_a_line_queues_little() -> None:
    board = Board(2_000_000 / 8 / 30, round_trip=0.03)
    board.run(10.0, lambda: board.change(300, keys=2))
    assert board.run(20.0, lambda: board.change(300, keys=2)) < 0.7


@pytest.mark.parametrize("size", [0, 300, 5_000])
def test_a_short_pause_of_the_line_does_not_freeze_a_page(size: int) -> None:
    board = Board(FAST, round_trip=0.03)
    for _ in range(20):
        board.run(1.0, lambda: board.change(size))
        board.page.rate = 0
        board.run(0.6, lambda: board.change(size))
        board.page.rate = FAST
        assert board.run(1.0, lambda: board.change(size)) < 1.0
        assert board.age < 0.2


# -- a long upload -------------------------------------------------------------------------------


def upload(board: Board, size: int) -> Iterator[None]:
    """Send writes of ``size`` bytes at 400 kbit/s. Each step takes a twentieth of a second."""
    request = {"id": 1, "method": "set", "params": {"key": "board/big", "value": "x" * size}}
    frame = client_frame(json.dumps(request).encode())
    board.page.answered_pings = "none"
    unsent = b""
    while True:
        while len(unsent) < SLOW // 20:
            unsent += frame
        board.page.connection.deliver(unsent[: SLOW // 20])
        unsent = unsent[SLOW // 20 :]
        yield None


@pytest.mark.parametrize("size", [190_000, 20_000, 300])
def test_watches_and_messages_go_on_while_pongs_wait_behind_an_upload(size: int) -> None:
    board = Board(FAST, watch="key")
    board.page.request("watch", patterns=["board/cursor"])
    board.run(1.0, lambda: board.change(2_000))
    uploading = upload(board, size)

    def act() -> None:
        next(uploading)
        board.change(2_000)
        board.publish(500)

    assert board.run(10.0, act) < 0.8
    assert board.counters.congestion_waits > 10
    assert board.counters.messages_dropped == 0


@pytest.mark.parametrize(("rate", "size"), [(SLOW, 150_000), (SLOW // 4, 30_000)])
def test_an_upload_does_not_flood_a_line_that_is_slow_in_both_directions(
    rate: float, size: int
) -> None:
    board = Board(rate, watch="key")
    board.run(15.0, lambda: board.change(size), per_second=4)
    uploading = upload(board, 190_000)
    board.run(15.0, lambda: (next(uploading), board.change(size)))
    board.page.changes.clear()
    board.clock.advance(30.0)
    assert len(board.page.changes) <= 1


def test_a_change_that_waits_when_an_upload_begins_is_sent() -> None:
    board = Board(FAST, watch="key")
    board.congest()
    board.run(1.5, upload(board, 190_000).__next__)
    assert board.page.shown["board/0"] == board.site.value("board/0")


def test_a_few_short_requests_do_not_count_as_an_upload() -> None:
    board = Board(FAST)
    board.congest()

    def act() -> None:
        board.page.request("get", key="board/none")
        board.change()

    assert board.run(3.0, act) > 3.0


# -- published messages --------------------------------------------------------------------------


@pytest.mark.parametrize("size", [700, 3_000])
def test_a_lasting_excess_of_messages_is_dropped_and_starves_no_watch(size: int) -> None:
    board = Board(SLOW)

    def act() -> None:
        board.publish(size)
        board.change(size=0)

    board.run(12.0, act, per_second=60)
    assert board.run(8.0, act, per_second=60) < bound(0)
    assert (board.counters.messages_dropped > 0) == (size * 60 > SLOW)
    board.clock.advance(5.0)
    board.page.heard.clear()
    for _ in range(100):
        board.publish()
    board.clock.advance(3.0)
    assert len(board.page.heard) == 100


def test_a_distant_client_gets_a_whole_burst_of_messages() -> None:
    board = Board(FAST, round_trip=0.3)
    board.clock.advance(30.0)
    for _ in range(200):
        board.publish()
    board.clock.advance(1.0)
    assert len(board.page.heard) == 200


def test_a_browser_with_a_token_loses_no_message_to_a_late_pong() -> None:
    board = Board(SLOW)
    browser = LinePage(token_holder(board, BROWSER), SLOW)
    browser.request("watch", patterns=["board/cursor"])
    board.clock.advance(1.0)
    board.run(4.0, lambda: board.publish(5_000))
    board.clock.advance(10.0)
    assert (len(browser.heard), len(board.page.heard) < 80) == (80, True)


# -- clients that must not be slowed -------------------------------------------------------------


def new_keys(board: Board, count: int, size: int) -> Iterator[None]:
    for start in range(0, 1 << 30, count):
        lines = [f'set board/n{start + number} "{"x" * size}"' for number in range(count)]
        board.site.node.admin("use-db d t", "\n".join(lines)).close()
        board.change(size=0)
        yield None


@pytest.mark.parametrize(("count", "size"), [(5, 10_000), (500, 100)])
def test_a_distant_client_keeps_up_with_a_megabyte_a_second(count: int, size: int) -> None:
    board = Board(FAST, round_trip=0.3)
    stream = new_keys(board, count, size)
    board.run(0.6, stream.__next__)
    assert board.run(1.5, stream.__next__) < 0.7
    assert board.run(1.0, stream.__next__) < 0.25


@pytest.mark.parametrize("round_trip", [0.3, 0.8])
def test_a_distant_client_with_few_changes_gets_each_of_them(round_trip: float) -> None:
    board = Board(FAST, round_trip)
    board.clock.advance(1.0)
    board.change(size=0)
    board.clock.advance(1.0)
    board.run(20.0, lambda: board.change(1_000), per_second=10)
    assert (board.counters.congestion_waits, board.page.pings > 10) == (0, True)


def test_a_very_distant_client_soon_gets_each_of_many_changes() -> None:
    board = Board(FAST, round_trip=0.8)
    board.clock.advance(1.0)
    board.run(5.0, board.change)
    waits = board.counters.congestion_waits
    board.run(5.0, board.change)
    assert board.counters.congestion_waits == waits


def test_a_client_that_has_never_responded_gets_every_change() -> None:
    board = Board(FAST)
    silent = board.site.visitor("bob")
    silent.call("watch", patterns=["board/0"])
    silent.changes()
    board.run(2.0, board.change)
    assert len(silent.changes()) == 40


def test_many_waiting_keys_are_sent_before_they_would_close_the_session(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(catch_up, "MAX_WAITING_KEYS", 10)
    board = Board(FAST)
    board.congest()
    board.change(size=0, keys=11)
    board.clock.advance(0.1)
    assert "board/10" in board.page.shown


# -- nothing else waits for a pong ---------------------------------------------------------------


@pytest.mark.parametrize("watch", WATCHES)
@pytest.mark.parametrize(
    ("method", "params"),
    [
        ("get", {"key": "board/0"}),
        ("set", {"key": "board/0", "value": 1}),
        ("call", {"name": "draw", "args": {}}),
        ("publish", {"key": "board/cursor", "value": 1}),
        *(("watch", params) for params in WATCHES.values()),
    ],
)
def test_no_request_waits_for_a_pong(watch: str, method: str, params: dict[str, Any]) -> None:
    board = Board(FAST, watch=watch)
    board.congest()
    board.use_up_reserve()
    requests = [board.page.request(method, **params) for _ in range(3)]
    board.clock.advance(0.1)
    assert list(board.page.responses)[-3:] == requests


@pytest.mark.parametrize(("watch", "keys"), [("key", ["board/0"]), ("query", []), ("function", [])])
def test_a_congested_writer_learns_before_the_response_that_its_watches_lack_the_write(
    watch: str, keys: list[str]
) -> None:
    board = Board(FAST, watch=watch)
    board.congest()
    board.use_up_reserve()
    board.page.arrivals.clear()
    board.page.request("set", key="board/0", value="x" * 5_000)
    board.clock.advance(0.1)
    notification, response = board.page.arrivals
    assert "result" in response
    assert "position" not in notification["params"]
    assert [change["key"] for change in notification["params"]["changes"]] == keys


@pytest.mark.parametrize("watch", WATCHES)
def test_a_write_after_one_large_change_is_preceded_by_its_position(watch: str) -> None:
    board = Board(FAST, watch=watch)
    board.page.answered_pings = "none"
    board.change(100_000)
    board.clock.advance(0.1)
    board.page.arrivals.clear()
    board.page.request("set", key="board/0", value=board.value(0))
    board.clock.advance(0.1)
    assert "result" in board.page.arrivals[-1]
    assert board.age < 0.15


def test_a_page_stays_current_while_the_node_does_not_read_its_pongs() -> None:
    board = Board(FAST, round_trip=0.05)
    board.page.connection.protocol.session.input.block(Reason.CALL)
    board.page.request("get", key="board/0")
    board.run(0.1, board.change)
    assert board.run(5.0, lambda: (board.change(), board.publish())) < 0.5
    assert board.counters.messages_dropped == 0


def test_a_congested_visitor_leaves_a_room_and_keeps_its_other_watches() -> None:
    board = Board(FAST, watch="key")
    board.site.set({"members/signed:ann": True})
    board.page.request("watch", patterns=["room/*", "room/kept"])
    board.clock.advance(0.1)
    board.congest()
    board.site.set({"room/left": 1, "room/kept": 1})
    board.page.request("unwatch", patterns=["room/*"])
    board.clock.advance(0.1)
    board.page.answered_pings = "all"
    board.page.connection.protocol.ping()
    board.clock.advance(0.1)
    assert sorted(board.page.shown) == ["board/0", "room/kept"]
    assert "ended" not in [message.get("method") for message in board.page.arrivals]


def test_the_pong_to_a_heartbeat_ends_a_congestion() -> None:
    board = Board(FAST)
    board.congest()
    board.page.answered_pings = "newest"
    board.page.connection.protocol.ping()
    board.clock.advance(0.1)
    assert board.page.shown["board/0"] == board.site.value("board/0")


def test_a_closed_connection_leaves_no_catch_up_behind() -> None:
    board = Board(FAST)
    board.congest()
    board.page.connection.close()
    board.clock.advance(0.1)
    assert board.site.node.core.pipeline.changes.catch_up.sessions == {}


# -- pings and pongs -----------------------------------------------------------------------------


def test_the_watchers_of_a_key_are_not_all_pinged_at_the_same_change() -> None:
    board = Board(FAST)
    pages = [LinePage(board.site.visitor(f"user{number}"), FAST) for number in range(32)]
    for page in pages:
        page.request("watch", patterns=["board/0"])
    board.clock.advance(1.0)
    totals = [sum(page.pings for page in pages)]
    for _ in range(32):
        board.run(0.05, lambda: board.change(900))
        totals.append(sum(page.pings for page in pages))
    assert max(after - before for before, after in pairwise(totals)) <= 4
    assert totals[-1] >= 32 * 2


def test_only_a_watcher_of_the_json_dialect_is_pinged() -> None:
    board = Board(FAST)
    classic = board.site.node.ws()
    classic.ask("use-db d t;watch board/0")
    reader = LinePage(board.site.visitor("bob"), FAST)
    reader.request("watch", patterns=[])
    board.run(0.5, lambda: (board.change(), reader.request("get", key="board/0")))
    assert reader.pings == 0
    assert PING not in [opcode for opcode, _ in split_frames(classic.taken())[0]]


@pytest.mark.parametrize("watch", WATCHES)
@pytest.mark.parametrize(
    ("header", "is_pinged"),
    [
        (BROWSER, True),
        (b"User-Agent: Go-http-client/1.1", False),
        (b"Origin: http://test", False),
    ],
)
def test_of_the_holders_of_a_token_only_a_browser_is_pinged(
    header: bytes, is_pinged: bool, watch: str
) -> None:
    board = Board(FAST)
    client = LinePage(token_holder(board, header), FAST)
    client.request("watch", **WATCHES[watch])
    board.run(0.5, board.change)
    assert client.shown
    assert (client.pings > 0) == is_pinged


@pytest.mark.parametrize(("header", "is_pinged"), [(BROWSER, True), (b"User-Agent: node", False)])
def test_only_node_js_gets_no_ping_while_its_message_arrives(
    header: bytes, is_pinged: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(testing, "UPGRADE", testing.UPGRADE[:-2] + header + b"\r\n\r\n")
    board = Board(FAST)
    page = board.page
    page.answered_pings = "none"
    page.pings = 0
    request = {"id": 9, "method": "set", "params": {"key": "board/1", "value": board.value(900)}}
    data = client_frame(json.dumps(request).encode())
    page.connection.deliver(data[:100])
    board.run(0.5, board.change)
    assert (page.pings > 0) == is_pinged
    page.connection.deliver(data[100:])
    board.run(0.1, board.change)
    assert page.pings > 0


@pytest.mark.parametrize("cut", [1, 10, 22, 30])
def test_a_pong_is_understood_however_it_arrives(cut: int) -> None:
    board = Board(FAST)
    board.congest()
    session = board.page.connection.protocol.session
    request = {"jsonrpc": "2.0", "id": 1, "method": "get", "params": {"key": "board/x"}}
    pong = client_frame(session.output.flow.last_ping()[2:], PONG)
    data = pong + client_frame(json.dumps(request).encode())
    board.page.connection.deliver(data[:cut])
    board.page.connection.deliver(data[cut:])
    board.clock.advance(0.1)
    assert (session.output.congested, 1 in board.page.responses) == (False, True)


@pytest.mark.parametrize("payload", [b"", b"x" * 16, b"9" * 16, b"-1", b"0" * 16, b"1" * 125])
def test_a_pong_that_responds_to_no_ping_changes_nothing(payload: bytes) -> None:
    board = Board(FAST)
    board.congest()
    board.page.connection.deliver(client_frame(payload, PONG))
    assert board.page.connection.protocol.session.output.congested
    assert not board.page.connection.closed


class Line:
    """A ``FlowControl`` whose first ping was answered at once, with a clock and a writer.

    :ivar pings: the payloads of the pings that have no pong yet.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self.clock = Mock(side_effect=lambda: self.now)
        self.flow = FlowControl(self.clock, stagger=0)
        self.output = Output()
        first_ping = self.output.begin_pings(self.flow)
        assert self.output.pong(first_ping[2:])
        self.pings: list[bytes] = []

    def write(self, size: int) -> bool:
        """Write bytes, and return whether a ping follows them."""
        ping = self.output.with_ping(bytes(size))[size:]
        if ping:
            self.pings.append(ping[2:])
        return bool(ping)

    def respond(self) -> None:
        assert self.output.pong(self.pings.pop(0))


@pytest.mark.parametrize(("delay", "stride"), [(0.0, 32_768), (0.1, 24_576), (1.5, 1_638)])
def test_a_pong_corrects_the_stride_by_its_delay(delay: float, stride: int) -> None:
    line = Line()
    assert (line.write(PING_BYTES - 1), line.write(1)) == (False, True)
    line.now += delay
    line.respond()
    assert (line.write(stride - 1), line.write(1)) == (False, True)


def test_a_fast_client_gets_one_ping_a_second_and_few_writes_read_the_clock() -> None:
    line = Line()
    pings = 0
    for step in range(11_000):
        if step == 1_000:
            pings = 0
            line.clock.reset_mock()
        line.now += 0.001
        if line.write(1_000):
            line.respond()
            pings += 1
    assert 9 <= pings <= 11
    assert line.clock.call_count < 10_000 / 14


def test_a_write_pings_again_when_the_last_ping_is_unanswered_for_a_period() -> None:
    line = Line()
    line.write(PING_BYTES)
    line.now += QUEUE_SECONDS * 0.9
    assert (line.write(1), line.output.congested) == (False, False)
    line.now += QUEUE_SECONDS * 0.2
    assert (line.write(1), line.output.congested) == (True, True)


@pytest.mark.parametrize("seed", seeds(5))
def test_a_congested_connection_always_has_an_unanswered_ping(seed: int) -> None:
    rng = random.Random(seed)
    line = Line()
    congested_steps = 0
    for _ in range(3_000):
        line.now += rng.choice([0.0, 0.01, 0.1, 0.6])
        if line.pings and rng.random() < 0.5:
            line.respond()
        else:
            line.write(rng.choice([0, 10, 300, 5_000, 100_000]))
        assert line.pings or not line.output.congested
        congested_steps += line.output.congested
    assert 100 < congested_steps < 2_900


def test_no_message_is_dropped_while_few_bytes_are_unconfirmed() -> None:
    line = Line()
    line.write(PING_BYTES)
    line.now += 10.0
    line.respond()
    for _ in range(8):
        line.now += 1.0
        line.write(1_024)
    assert (line.flow.is_congested, line.flow.drop_message()) == (True, False)
    line.write(1_024)
    assert line.flow.drop_message()


def test_a_pong_that_has_waited_behind_one_upload_does_not_freeze_the_next() -> None:
    line = Line()
    line.write(PING_BYTES)
    line.now += 16.0
    line.respond()
    line.write(2_000)
    line.now += UPLOAD_SECONDS
    assert (line.output.congested, line.flow.note_input(25_000)) == (True, True)


def test_the_unanswered_pings_are_limited_and_the_rest_is_confirmed_later() -> None:
    line = Line()
    for _ in range(3 * MAX_PINGS):
        line.write(PING_BYTES)
    assert len(line.pings) == MAX_PINGS
    assert line.output.pong(line.pings[-1])
    assert line.write(1)
    assert line.output.pong(line.pings[-1])
    assert line.flow.confirmed == 3 * MAX_PINGS * PING_BYTES + 1


def test_pongs_that_arrive_together_after_a_stall_do_not_raise_the_stride() -> None:
    line = Line()
    for _ in range(20):
        line.write(PING_BYTES)
    line.now = 10.0
    while line.pings:
        line.respond()
    line.write(PING_BYTES)
    assert line.output.congested


def test_queued_output_makes_a_reader_slow_even_if_its_socket_has_room() -> None:
    output = Output()
    output.add_ready(bytes(BEHIND))
    assert not output.must_skip_states
    output.add_ready(b"x")
    assert output.must_skip_states
