"""On linked sites, an expiry removes only the writes that had the TTL."""

from typing import Any

import pytest

from nuntwist.model.link_state import DUE_PREFIX
from tests.support.memory_sets.sites import MemorySite, World


def apart(*commands: str) -> tuple[World, MemorySite, MemorySite]:
    """Return two linked sites that have synced the commands and were then disconnected."""
    world = World()
    main, ship = world.site("main"), world.site("ship")
    ship.link(main)
    main.do("set other 1", "remove other", *commands)
    world.run()
    world.cut(ship)
    return world, main, ship


def write(site: MemorySite, method: str = "set", **params: Any) -> None:
    assert "version" in site.node.page("shop").call(method, key="seat", **params)
    site.world.run(0.1)


@pytest.mark.parametrize("has_ttl_last", [True, False])
@pytest.mark.parametrize("is_cut_again", [True, False])
@pytest.mark.parametrize("held", ["ben", "ann"])
def test_a_concurrent_value_without_a_ttl_survives_the_expiry(
    has_ttl_last: bool, is_cut_again: bool, held: str
) -> None:
    world, main, ship = apart()
    if has_ttl_last:
        write(main, value="ann")
    write(ship, value=held, ttl_ms=20_000)
    if not has_ttl_last:
        write(main, value="ann")
    world.heal()
    assert main.values() == ship.values() == {"seat": held if has_ttl_last else "ann"}
    assert bool(main.conflicts()) == (held != "ann")
    if is_cut_again:
        world.cut(ship)
    world.run(16.0)
    for _ in range(2):
        assert main.values() == ship.values() == {"seat": "ann"}
        assert main.conflicts() == ship.conflicts() == {}
        world.heal()


def test_each_of_two_values_has_its_own_deadline_also_after_a_restart() -> None:
    world, main, ship = apart()
    write(main, value="long", ttl_ms=40_000)
    write(ship, value="short", ttl_ms=20_000)
    world.heal()
    world.cut(ship)
    ship.stop()
    ship.start()
    world.run(20.0)
    assert main.values() == ship.values() == {"seat": "long"}
    world.run(20.0)
    assert main.values() == ship.values() == {}


def test_a_key_is_not_overdue_while_a_sibling_without_a_ttl_remains() -> None:
    world, main, ship = apart()
    write(main, value="ann")
    write(ship, value="ben", ttl_ms=20_000)
    world.heal()
    assert not main.database.is_overdue(b"seat", main.node.core.clock.wall() + 30.0)


@pytest.mark.parametrize("method", ["set", "increment"])
def test_a_concurrent_increment_without_a_ttl_survives_the_expiry(method: str) -> None:
    world, main, ship = apart("set seat 100")
    write(main, "increment", by=1)
    write(ship, method, ttl_ms=20_000, **{"value" if method == "set" else "by": 10})
    world.heal()
    assert main.values() == ship.values() == {"seat": "11" if method == "set" else "111"}
    world.run(16.0)
    assert main.values() == ship.values() == {"seat": "1"}


def test_the_ttl_of_an_increment_applies_to_all_writes_that_it_has_seen() -> None:
    world, main, ship = apart("set seat 100", "increment seat 1")
    write(ship, "increment", by=10, ttl_ms=10_000)
    world.heal()
    write(main, "increment", by=1, ttl_ms=20_000)
    write(main, "increment", by=1)
    world.run(15.0)
    assert main.values() == ship.values() == {"seat": "113"}
    world.run(5.0)
    assert main.values() == ship.values() == {}


def test_increments_that_an_expired_value_had_cancelled_do_not_return() -> None:
    world, main, ship = apart("increment seat 5")
    write(main, value=100, ttl_ms=20_000)
    write(ship, "increment", by=1)
    world.heal()
    world.run(16.0)
    assert main.values() == ship.values() == {"seat": "1"}


def test_a_relay_that_never_saw_a_membership_forwards_its_expiry_with_later_values() -> None:
    world = World()
    first, relay, last = (world.site(name) for name in ("first", "relay", "last"))
    for caller, called in ((relay, first), (last, first), (last, relay)):
        caller.link(called)
    for site in (first, relay, last):
        site.set_rules('[keys."docs/{id}"]\nlist = "exists members/{me}"')
    # The clock of the last site is an hour behind, so the membership does not expire there.
    last.skew = -3_600.0
    world.cut(relay)
    last.node.page("shop").call("set", key="members/cy", value=1, ttl_ms=3_605_000)
    world.run()
    world.cut(last)
    world.run(6.0)
    first.do("set docs/1 1")
    world.down.remove("relay")
    world.run(6.0)
    world.cut(first)
    world.down.remove("last")
    while "docs/1" not in last.values():
        world.run(0.0001)
    assert last.values() == {"docs/1": "1"}


def test_a_sibling_from_release_1_0_0_expires() -> None:
    world, main, ship = apart()
    write(ship, value="ben", ttl_ms=20_000)
    write(main, value="ann")
    world.heal()
    for one in (main, ship):
        # Remove the stored deadline, because release 1.0.0 stored none for a sibling (one of the
        # conflicting values of a key).
        site = one.node.node.links.parts.sites.of(one.database)
        assert site is not None
        site.store(DUE_PREFIX + b"seat", None)
        world.run()
        one.stop()
        one.start()
    assert main.conflicts() == ship.conflicts() == {"seat": ["ann", "ben"]}
    world.run(20.0)
    assert main.values() == ship.values() == {"seat": "ann"}
    assert main.conflicts() == ship.conflicts() == {}


@pytest.mark.parametrize("is_connected", [True, False])
def test_a_counter_that_both_sites_keep_incrementing_resets(is_connected: bool) -> None:
    world, main, ship = apart()
    if is_connected:
        world.heal()
    for _ in range(12):
        for site in (main, ship):
            site.node.page("shop").call("increment", key="seat", ttl_ms=10_000, keep_ttl=True)
        assert int(main.values()["seat"]) <= 8
        world.run(3)
    world.heal()
    world.run(11)
    assert main.values() == ship.values() == {}
