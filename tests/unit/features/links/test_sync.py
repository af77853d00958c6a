"""Syncs resume over a connection that keeps breaking, and first send the keys that rules look
up."""

from collections.abc import Callable
from copy import deepcopy
from functools import partial
from typing import Any

import pytest

from nuntwist.base.limits import Limits
from nuntwist.features.links import interrupted_chunks, sync, tombstones
from nuntwist.features.links.key_groups import KeyGroups
from nuntwist.features.links.site import Site
from nuntwist.features.links.tombstones import HORIZON_SECONDS
from nuntwist.model.access.rules.parser import parse
from tests.support.cases import one_measured
from tests.support.memory_sets.sites import MemorySite, World

SLOW = 512_000 / 8
"""The speed of a 512 kbit/s connection, in bytes per second."""
RULES = """
[keys."docs/{d}"]
list = "exists members/{me} and not exists kicked/{me}"
[keys."comments/{d}/{c}"]
read = "exists %s/{d}"
"""


def pair(**options: Any) -> tuple[World, MemorySite, MemorySite]:
    world = World()
    main, ship = world.site("main", **options), world.site("ship", **options)
    main.do("set first 1")
    ship.link(main)
    return world, main, ship


def fill(site: MemorySite, prefix: str, count: int, size: int = 1) -> None:
    site.admin.ask("\n".join(f"set {prefix}{n:04} {'v' * size}" for n in range(count)))


def clean(site: MemorySite) -> None:
    site.admin.ask("\n".join(["set padding " + "v" * 100] * 100))
    site.do("snapshot false shop|$admin", "oplog-clean")


def lag_of(site: MemorySite) -> float:
    return float(site.report()["links"][0]["lag"])


def restart(site: MemorySite) -> None:
    site.stop()
    site.start()


def breaks_until(world: World, is_done: Callable[[], bool], each: Callable[[int], object]) -> int:
    """Break a 512 kbit/s connection every 10 seconds until ``is_done()``; return the attempts."""
    world.down.clear()
    world.rate = SLOW
    for number in range(1, 20):
        world.run(10.0)
        if is_done():
            return number
        world.break_lines(world.sites["ship"])
        each(number)
    raise AssertionError("the line makes no progress")


@pytest.mark.parametrize("is_full", [False, True], ids=["changes", "all keys"])
@pytest.mark.parametrize("event", one_measured(["nothing", "main", "ship", "clean"]))
def test_a_sync_resumes_where_it_stopped(is_full: bool, event: str) -> None:
    world, main, ship = pair()
    world.cut(ship)
    fill(main, "k", 2_000, 1_000)
    if is_full:
        clean(main)

    def each(number: int) -> None:
        fill(main, "k", 30, 1_000 + number)
        if event == "clean":
            clean(main)
        elif event != "nothing":
            restart(world.sites[event])

    # The transfer needs 44 seconds. If the sender trims its log, the sync restarts only once.
    assert breaks_until(world, lambda: len(ship.values()) > 2_000, each) <= 7
    world.rate = None
    world.run(30.0)
    assert (ship.values(), ship.database.links.contexts) == (main.values(), {})


def test_a_key_that_has_changed_often_is_sent_once_although_the_connection_breaks() -> None:
    world, main, ship = pair()
    world.cut(ship)
    for size in range(1_000, 1_005):
        fill(main, "k", 1_000, size)
    assert breaks_until(world, lambda: not lag_of(main), lambda number: None) == 3
    assert ship.values() == main.values()


def test_the_lag_falls_when_a_resumed_sync_is_complete() -> None:
    world, main, ship = pair()
    world.cut(ship)
    world.run(300.0)
    fill(main, "a", 1_000, 1_000)
    world.run(300.0)
    # Write new keys after each break, so that every sync needs more than one connection.
    breaks_until(
        world, lambda: "b2-0000" in ship.values(), lambda n: fill(main, f"b{n}-", 400, 1_000)
    )
    assert 0 < lag_of(main) < 60


@pytest.mark.parametrize("sender", ["main", "ship"])
@pytest.mark.parametrize("is_changing", [False, True])
def test_a_value_of_a_megabyte_is_transferred_across_three_short_connections(
    sender: str, is_changing: bool
) -> None:
    world, main, ship = pair()
    world.cut(ship)
    source, target = (main, ship) if sender == "main" else (ship, main)
    source.do("set big " + "v" * 1_000_000, "set later 1")

    def each(number: int) -> None:
        if is_changing:
            source.do("set big " + str(number) * 1_000_000)

    assert breaks_until(world, lambda: "later" in target.values(), each) == 3
    assert target.values()["big"] == "v" * 1_000_000
    world.run(60.0)
    assert target.values() == source.values()


@pytest.mark.parametrize("name", ["main", "ship"])
def test_a_restart_repeats_only_the_value_that_was_in_flight(name: str) -> None:
    world, main, ship = pair()
    world.cut(ship)
    main.do("set a " + "a" * 1_000_000, "set b " + "b" * 1_000_000)

    def each(number: int) -> None:
        if number == 3:
            restart(world.sites[name])

    done = breaks_until(world, lambda: "b" in ship.values(), each)
    assert (done, ship.values()) == (6, main.values())


def test_a_link_that_breaks_in_a_long_sync_reconnects_at_once_to_the_same_url() -> None:
    world = World()
    main, ship = world.site("main"), world.site("ship")
    fill(main, "k", 1_000, 1_000)
    world.rate = SLOW
    ship.do("link-db shop ws://one,ws://two,ws://main peer secret")
    world.run(1.0)
    for _ in range(8):
        world.break_lines(ship)
        world.run(0.15)
        assert [line.called for line in world.lines] == [main]
        world.run(0.75)


def test_unfinished_chunks_are_freed_when_the_link_stays_down() -> None:
    world, main, ship = pair()
    world.rate = SLOW
    main.do("set big " + "v" * 1_000_000)
    world.run(5.0)
    (sender,), (receiver,) = (one.node.node.links._linked.values() for one in (main, ship))
    sent = next(iter(sender.callers.values())).interrupted
    received = next(iter(receiver.dialers.values())).status.interrupted
    world.cut(ship)
    world.run(60.0)
    assert (len(sent.sent), bool(received.received)) == (1, True)
    world.run(interrupted_chunks.SAVED_SECONDS)
    assert (sent.sent, received.received) == ({}, b"")


def test_the_lag_is_zero_only_when_the_writes_during_a_resumed_sync_have_arrived_too() -> None:
    world, main, ship = pair()
    world.cut(ship)
    fill(main, "k", 600, 1_000)
    breaks_until(world, lambda: not lag_of(main), lambda n: fill(main, "n", 600 * (n == 1), 1_000))
    assert ship.values() == main.values()


@pytest.mark.parametrize("is_regained", [False, True])
@pytest.mark.parametrize("is_full", [False, True])
def test_a_resumed_sync_skips_no_keys_after_its_sender_was_restored_from_an_old_copy(
    is_regained: bool, is_full: bool
) -> None:
    world, main, relay = pair()
    last = world.site("last")
    last.link(relay)
    world.cut(last)
    relay.stop()
    older = deepcopy(relay.files)
    relay.start()
    fill(main, "k", 600, 1_000)
    world.run(6.0)
    if is_full:
        clean(relay)
    world.cut(main)
    world.rate = SLOW
    world.down.remove("last")
    while len(last.values()) < 100:
        world.run(0.1)
    world.cut(last)
    world.rate = None
    relay.stop()
    relay.files = older
    relay.start()
    # Fill the log of the relay, so that the lost keys return to it at different log indexes.
    fill(relay, "own", 2_000)
    for name in ["main"] * is_regained + ["last"]:
        world.down.remove(name)
        world.run(6.0)
    world.heal()
    assert last.values() == relay.values() == main.values()
    assert len(last.values()) > 2_600


def test_a_start_message_over_the_size_limit_of_a_line_is_still_delivered() -> None:
    world, main, ship = pair(limits=Limits(max_message_bytes=2_000))
    site = main.node.node.links.parts.sites.of(main.database)
    assert site is not None
    for number in range(1_500):
        site.store(b"$$link_seen_%016d" % number, b"1")
    world.run(15.0)
    world.cut(ship)
    main.do("set k 1")
    world.heal()
    assert (ship.values(), ship.problem) == (main.values(), None)


# -- looked-up keys --------------------------------------------------------------------------------


def with_rules(*sites: MemorySite, looked_up: str = "topics") -> None:
    for site in sites:
        site.set_rules(RULES % looked_up)


def early_documents(
    monkeypatch: pytest.MonkeyPatch, site: MemorySite, is_member: Callable[[], object]
) -> set[str]:
    """Return a set that collects leaked keys: the ``docs/later`` keys that the site receives while
    Ann still has access there."""
    early, merge = set[str](), Site.merge

    def checking(merging: Site, *arguments: Any) -> bool:
        is_copy = merge(merging, *arguments)
        if merging.database is site.database and is_member():
            early.update(key for key in site.values() if key.startswith("docs/later"))
        return is_copy

    monkeypatch.setattr(Site, "merge", checking)
    return early


@pytest.mark.parametrize("way", ["healthy", "cut", "full", "forgotten", "under way"])
@pytest.mark.parametrize("change", ["remove members/ann", "set kicked/ann 1"])
@pytest.mark.parametrize("looked_up", ["topics", "docs"])
def test_a_revocation_reaches_a_third_site_before_the_documents_written_after_it(
    way: str, change: str, looked_up: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, main, ship = pair()
    boat = world.site("boat")
    boat.link(ship)
    with_rules(main, ship, boat, looked_up=looked_up)
    main.do("set members/ann 1")
    world.run()

    def is_member(site: MemorySite) -> bool:
        return {"members/ann", "kicked/ann"} & site.values().keys() == {"members/ann"}

    early = [early_documents(monkeypatch, s, partial(is_member, s)) for s in (ship, boat)]
    if way != "healthy":
        world.cut(ship)
    if way == "under way":
        # The running sync lists these keys, but reads them only after they are written again.
        fill(main, "docs/a", 300, 1_000)
        fill(main, "docs/later", 150)
        main.admin.ask("\n".join(f"remove docs/later{number:04}" for number in range(150)))
        world.rate = SLOW
        world.down.clear()
        while "docs/a0000" not in ship.values():
            world.run(0.1)
    main.do(change)
    fill(main, "docs/later", 150)
    if way == "forgotten":
        site = main.node.node.links.parts.sites.of(main.database)
        assert site is not None
        list(tombstones.drop_old_tombstones(site, 4e9 + HORIZON_SECONDS))
        assert not main.database.links.valueless
    if way in ("full", "forgotten"):
        clean(main)
    world.heal()
    world.run(30.0)
    assert (early, boat.values()) == ([set(), set()], main.values())


@pytest.mark.parametrize("is_full", [False, True])
def test_a_relay_that_never_saw_a_membership_forwards_its_removal_first(
    is_full: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, main, relay = pair()
    last = world.site("last")
    last.link(main)
    last.link(relay)
    with_rules(main, relay, last)
    world.cut(relay)
    main.do("set members/ann 1")
    world.run()
    world.cut(last)
    early = early_documents(monkeypatch, last, lambda: "members/ann" in last.values())
    main.do("remove members/ann")
    fill(main, "docs/later", 150)
    if is_full:
        clean(main)
    world.down.remove("ship")
    world.run(6.0)
    world.cut(main)
    world.down.remove("last")
    world.run(6.0)
    assert (early, last.values()) == (set(), main.values())


def test_only_the_newest_removals_of_looked_up_keys_are_remembered(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(tombstones, "MAX_TOMBSTONES", 10)
    world, main, ship = pair()
    with_rules(main, ship)
    main.do("increment members/counter", "remove members/counter")
    for number in reversed(range(100)):
        main.do(f"set members/{number} 1", f"remove members/{number}")
        world.run(0.3)
    world.run(3.0)
    for one in (main, ship):
        left = set(one.database.links.valueless)
        assert {b"members/counter", *(b"members/%d" % number for number in range(10))} <= left
        assert len(left) <= 16
    assert any(one.node.core.counters.tombstones_forgotten for one in (main, ship))
    assert main.values() == ship.values() == {"first": "1"}


def test_only_the_removal_of_a_looked_up_key_is_remembered() -> None:
    world, main, ship = pair()
    with_rules(main, ship)
    main.do("set members/ann 1", "set docs/a 1", "remove members/ann", "remove docs/a")
    world.run(3.0)
    assert [list(one.database.links.valueless) for one in (main, ship)] == [[b"members/ann"]] * 2
    ship.do("set members/ann 2")
    world.run(3.0)
    assert (main.values()["members/ann"], main.conflicts()) == ("2", {})
    assert not main.database.links.valueless


@pytest.mark.parametrize("is_broken", [False, True])
def test_a_sync_begins_again_when_the_rules_look_up_other_keys(is_broken: bool) -> None:
    world, main, ship = pair()
    with_rules(main, ship)
    world.rate = SLOW
    fill(main, "docs/", 1_000, 1_000)
    world.run(2.0)
    if is_broken:
        world.break_lines(ship)
    with_rules(main, ship, looked_up="docs")
    problems = set()
    for _ in range(600):
        world.run(0.1)
        problems.add(main.problem)
    assert (sync.RULES_CHANGED in problems, ship.values()) == (not is_broken, main.values())


@pytest.mark.parametrize(
    ("condition", "key", "numbers"),
    [
        ("exists m/{d}/{me}", "m/1/ann", [0, 1]),
        ("exists m/{d}/{me}", "m/1/ann/more", [2]),
        ("exists m/{me}/*", "m/ann/a/b", [0, 1]),
        ("exists {d}/m.x", "1/m.x", [0, 1]),
        ("exists {d}/m.x", "1/mix", [2]),
        ("not exists closed", "closed", [0, 1]),
        ("exists m/{me} and not exists m/{d}", "m/ann", [0, 1]),
        ("exists m/{me} and not exists b/{me}", "m/ann", [0, 2]),
        ("anyone", "m/ann", [0]),
    ],
)
def test_the_lookups_in_the_rules_decide_which_groups_hold_a_key(
    condition: str, key: str, numbers: list[int]
) -> None:
    key_groups = KeyGroups(parse(f'[keys."docs/{{d}}"]\nread = "{condition}"')).in_order
    name = key.encode()
    assert [number for number, one in enumerate(key_groups) if one.takes(name)] == numbers
    assert all(any(low <= name < high for low, high in key_groups[at].ranges) for at in numbers)


@pytest.mark.parametrize(
    ("setting", "numbers"),
    [
        ("keys.a.read = 'x of m/{me} is 1'", [0, 1]),
        ("auth.banned = 'exists m/{me}'", [0, 1]),
        ("auth.superusers = 'x of m/{me} is 1'", [0, 1]),
        ("auth.superusers = 'exists m/{me}'", [0, 2]),
    ],
)
def test_a_key_whose_writing_can_revoke_a_right_is_sent_in_an_earlier_group(
    setting: str, numbers: list[int]
) -> None:
    others = "keys.b.read = 'exists granted and not exists revoked'"
    key_groups = KeyGroups(parse(f"{setting}\n{others}")).in_order
    assert [number for number, one in enumerate(key_groups) if one.takes(b"m/ann")] == numbers


@pytest.mark.parametrize("is_full", [False, True])
@pytest.mark.parametrize("change", ['set rooms/1 {"open":false}', "set kicked/ann 1"])
def test_a_changed_field_and_a_ban_arrive_before_later_documents(
    change: str, is_full: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, main, ship = pair()
    for site in (main, ship):
        site.set_rules(
            "auth.banned = 'exists kicked/{me}'\nkeys.'docs/{d}'.list = 'open of rooms/1 is true'"
        )
    main.do('set rooms/1 {"open":true}')
    world.run()
    _, key, value = change.split()
    early = early_documents(monkeypatch, ship, lambda: ship.values().get(key) != value)
    world.cut(ship)
    main.do(change)
    fill(main, "docs/later", 150)
    if is_full:
        clean(main)
    world.heal()
    world.run(30.0)
    assert (early, ship.values()) == (set(), main.values())
