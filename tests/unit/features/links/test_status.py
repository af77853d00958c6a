"""The status of a link for operators: its lag, and the clock skew between the sites."""

from types import SimpleNamespace
from typing import Any

import pytest
from twisted.logger import LogLevel, capturedLogs, formatEvent

from nuntwist.base.metrics import Counters
from nuntwist.features.links.status import TIME_BYTES, LinkStatus
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_sets.sites import MemorySite, World

YEAR = 365 * 86_400.0


def pair() -> tuple[World, MemorySite, MemorySite]:
    world = World()
    main, ship = world.site("main"), world.site("ship")
    ship.link(main)
    world.run(2.0)
    return world, main, ship


def link_of(site: MemorySite) -> Any:
    (link,) = site.report()["links"]
    return link


def warned(events: Any, words: str) -> int:
    return sum(
        words in formatEvent(event) for event in events if event["log_level"] >= LogLevel.warn
    )


@pytest.mark.parametrize("name", ["main", "ship"])
@pytest.mark.parametrize("seconds", [0.0, 100.0])
def test_the_lag_keeps_growing_across_a_restart(name: str, seconds: float) -> None:
    world, _, ship = pair()
    site = world.sites[name]
    world.cut(ship)
    world.run(10.0)
    site.do("set k 1")
    world.run(seconds)
    site.stop()
    world.run(50.0)
    site.start()
    assert link_of(site)["lag"] == pytest.approx(seconds + 50.0, abs=0.01)
    world.heal()
    world.run(2.0)
    site.stop()
    site.start()
    assert link_of(site)["lag"] == 0.0


def test_the_lag_is_stored_only_for_a_link_that_is_down_and_still_exists() -> None:
    world, main, ship = pair()
    main.do("set k 1")
    ship.do("set other 1")
    for _ in range(30):
        ship.do("set other 2")
        world.run(0.1)
        assert not ship.database.links.lags
    world.cut(ship)
    ship.do("set k 2")
    assert list(ship.database.links.lags) == ["ws://main"]
    ship.do("unlink-db shop ws://main")
    assert not ship.database.links.lags


@pytest.mark.parametrize("restarts", [False, True])
def test_a_clock_that_was_a_year_ahead_does_not_decide_conflicts_after_its_correction(
    restarts: bool,
) -> None:
    world, main, ship = pair()
    ship.skew = YEAR
    ship.do("set then 1")
    ship.skew = 0.0
    world.run()
    if restarts:
        ship.stop()
        ship.start()
    world.cut(ship)
    for first, second, key in ((ship, main, "a"), (main, ship, "b"), (ship, main, "then")):
        first.do(f"set {key} early")
        world.run()
        second.do(f"set {key} late")
    world.heal()
    assert main.values() == ship.values() == dict.fromkeys(("a", "b", "then"), "late")


def test_both_sites_warn_once_about_clock_skew() -> None:
    world, main, ship = pair()
    with capturedLogs() as events:
        ship.skew = 3_600.0
        world.run(60.0)
    assert (warned(events, "3600 s ahead of"), warned(events, "3600 s behind")) == (1, 1)
    assert [round(link_of(site)["clock_skew"]) for site in (main, ship)] == [3_600, -3_600]
    assert b'clock_skew_seconds{database="shop",link="ws://main"} -3' in ship.node.monitoring.text()
    ship.skew = 0.0
    world.run(25.0)
    assert [round(link_of(site)["clock_skew"]) for site in (main, ship)] == [0, 0]


def test_a_slow_connection_is_not_mistaken_for_clock_skew() -> None:
    now = [1_000.0]
    status = LinkStatus("shop", "ship", SimpleNamespace(wall=lambda: now[0]), Counters())
    status.sync_began(1)
    now[0] += 200.0
    status.compare_clocks((1_100_000).to_bytes(TIME_BYTES))
    assert status.clock_skew == 0.0


def test_a_restore_that_removes_links_is_logged() -> None:
    _, _, ship = pair()
    archive = backup(ship.node, "shop")
    with capturedLogs() as events:
        for _ in range(2):
            restore(ship.node.admin(), archive, "force")
    assert warned(events, "removed the links of the database shop") == 1
