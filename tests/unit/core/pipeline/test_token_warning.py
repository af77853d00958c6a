"""When a JSON session is asked to renew its signed token."""

import pytest

from nuntwist.core.pipeline.revocation import renewal_seconds
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.testing import PageConnection
from tests.support.memory_nodes.rules import BOARDS, Site
from tests.support.memory_nodes.signed_tokens import NOW, signed


def log_in(page: PageConnection, issued: object, expires: float) -> PageConnection:
    token = signed(permissions=None, iat=issued, exp=expires)
    assert page.call("login", database="d", token=token)["user"] == "signed:ana"
    return page


def warnings_of(page: PageConnection) -> list[int]:
    page.messages()
    return [int(notification["params"]["text"]) for notification in page.notifications]


@pytest.mark.parametrize(
    ("lifetime", "least", "most"), [(60, 24, 30), (300, 80, 110), (3600, 360, 900)]
)
def test_a_longer_token_is_renewed_earlier(lifetime: int, least: int, most: int) -> None:
    assert renewal_seconds(lifetime, 0) == least
    assert renewal_seconds(lifetime, 1) == most


@pytest.mark.parametrize(
    ("issued", "left"), [(NOW, 300), (NOW - 180, 120), (None, 300), ("x", 300), (NOW + 999, 300)]
)
def test_a_crowd_is_warned_early_and_at_different_times(issued: object, left: int) -> None:
    node = Site(BOARDS).node
    pages = [log_in(node.page(), issued, NOW + left) for _ in range(30)]
    for _ in range(left - 1):
        node.clock.advance(1)
    seconds = [warning for page in pages for warning in warnings_of(page)]
    assert len(seconds) == len(pages)
    assert len(set(seconds)) > 8
    assert all(80 <= warning <= 110 for warning in seconds)


def test_an_old_token_gets_an_immediate_warning_only_at_the_first_login() -> None:
    node = Site(BOARDS).node
    page = log_in(node.page(), NOW - 230, NOW + 70)
    node.clock.advance(1)
    assert warnings_of(page) == [69]
    log_in(page, NOW - 230, NOW + 70)
    node.clock.advance(34)
    assert warnings_of(page) == [69]


@pytest.mark.parametrize(
    ("addresses", "calm_at", "least", "most"),
    [(30, 300, 80, 110), (100, 230, 38, 70), (100, 300, 30, 31)],
)
def test_a_waiting_crowd_postpones_the_warning_but_a_flood_does_not(
    monkeypatch: pytest.MonkeyPatch, addresses: int, calm_at: int, least: int, most: int
) -> None:
    node = Site(BOARDS).node
    page = log_in(node.page(), NOW, NOW + 300)
    monkeypatch.setattr(Scheduler, "waiting_addresses", addresses)
    was_behind = False
    for second in range(299):
        monkeypatch.setattr(Scheduler, "is_overloaded", second < calm_at)
        node.clock.advance(1)
        was_behind |= node.core.pipeline.scheduler.is_behind_with_renewals
    assert was_behind == (addresses > 30)
    (left,) = warnings_of(page)
    assert least <= left <= most
