"""Each limit that refuses a visitor is logged once, with its setting."""

from collections.abc import Callable

import pytest
from twisted.logger import LogEvent, LogLevel, capturedLogs, formatEvent

from nuntwist.base.limits import Limits, Quota
from nuntwist.testing import MemoryNode, client_frame
from tests.support.memory_nodes.rules import Site, site_with_functions

RULES = '[keys."k/{id}"]\nwrite = "anyone"\nlist = "anyone"\n'
CODE = """
from nuntwist.app import App, Refused

app = App()

@app.query
def report(context) -> str:
    return "x" * 2_000_000

@app.transaction
def vote(context) -> None:
    raise Refused("one vote a day", "rate_limited")
"""


def warnings(events: list[LogEvent]) -> list[str]:
    ours = [event for event in events if not event["log_namespace"].endswith("Protocol")]
    return [formatEvent(event) for event in ours if event["log_level"] is LogLevel.warn]


@pytest.mark.parametrize(
    ("rules", "limits", "setting"),
    [
        (RULES + 'rate = "1/hour"', Limits(), "raise rate in the rules"),
        (RULES + "max_bytes = 10", Limits(), "raise max_bytes in the rules"),
        ('auth.upload = "1KiB/hour"\n' + RULES, Limits(), "raise [auth] upload"),
        ('auth.growth = "1KiB/hour"\n' + RULES, Limits(), "raise growth"),
        (RULES, Limits(quota=Quota(size=1_000)), "raise NUN_MAX_DATABASE_SIZE"),
    ],
)
def test_refused_writes(rules: str, limits: Limits, setting: str) -> None:
    visitor = Site(rules, MemoryNode(limits=limits)).visitor("ann")
    with capturedLogs() as events:
        for number in range(5):
            visitor.call("set", key=f"k/{number}", value="x" * 600)
    (warning,) = warnings(events)
    assert setting in warning
    assert "block" not in warning


def test_refused_guests_are_counted_in_the_next_warning() -> None:
    node = Site('auth.anonymous = "1/day"').node
    with capturedLogs() as events:
        for _ in range(5):
            node.page().call("login", database="d")
        node.clock.advance(61)
        node.page().call("login", database="d")
    first, second = warnings(events)
    assert (
        "raise [auth] anonymous in the rules. Refusals: 1, the last one from 192.168.1.1" in first
    )
    assert "Refusals: 4," in second


def test_a_fixed_limit_says_so() -> None:
    visitor = Site(RULES).visitor("ann")
    with capturedLogs() as events:
        visitor.call("watch", patterns=[f"k/{number}" for number in range(101)])
    (warning,) = warnings(events)
    assert "this limit is fixed" in warning


def test_a_watched_function_that_reaches_a_limit() -> None:
    visitor = site_with_functions(rules='functions.report.call = "anyone"', code=CODE).visitor(
        "ann"
    )
    with capturedLogs() as events:
        visitor.call("watch", call={"name": "report", "args": {}})
    assert any("raise NUN_MAX_LINE" in warning for warning in warnings(events))


def test_the_rate_of_a_function_is_a_limit_and_its_own_refusal_is_not() -> None:
    rules = '[functions.vote]\ncall = "anyone"\nrate = "1/hour"'
    visitor = site_with_functions(rules=rules, code=CODE).visitor("ann")
    with capturedLogs() as events:
        for _ in range(3):
            visitor.call("call", name="vote")
    (warning,) = warnings(events)
    assert "raise rate" in warning


@pytest.mark.parametrize(
    ("send", "advice"),
    [
        (lambda node: node.request(b"GET", b"", b"/", b"Cookie: " + b"x" * 20_000), "is fixed"),
        (
            lambda node: node.request(b"GET", b"", b"/v1/ws", b"Cookie: " + b"x" * 20_000),
            "is fixed",
        ),
        (lambda node: node.request(b"POST", bytes(9 << 20)), "max_bytes"),
        (lambda node: node.request(b"PUT", bytes(2_000), b"/v1/db/d/keys/k"), "NUN_MAX_LINE"),
        (lambda node: node.page().deliver(client_frame(bytes(2_000))), "NUN_MAX_LINE"),
    ],
)
def test_oversized_requests(send: Callable[[MemoryNode], object], advice: str) -> None:
    node = MemoryNode(limits=Limits(max_message_bytes=1_000))
    with capturedLogs() as events:
        send(node)
        send(node)
    (warning,) = warnings(events)
    assert advice in warning
